//! Consensus on a resource's *view*: the numbered record of which node is Primary and which replicas are in sync.
//!
//! Three voters, the two data nodes and an arbitrator, agree on each new view by majority. If the link between the data
//! nodes breaks and each wants to continue without the other, only one of them gets its view committed.
//!
//! - `register`: the Paxos-style compare-and-set register that holds the view.
//! - `bypass`: how a round avoids a view that is no longer wanted.
//! - `view`: the allowed changes from one view to the next.
//! - `decision`: how a node reacts to the result of a round.
//! - `record`: the state that a voter keeps on disk.
//! - `store`: delays a voter's replies until that state is durable.

pub(crate) mod bypass;
pub mod decision;
pub mod record;
pub mod register;
pub(super) mod store;
pub mod view;
