//! The replication engine's side of role changes: which node is Primary, and which replicas are in sync. The quorum
//! controller decides both, as numbered *views* on which a majority agrees.
//!
//! - `authority` holds the state, `activation` acts on the controller's decisions, and `reports` informs the
//!   controller.
//! - `add` prepares a replica's return to the in-sync set, and `leave` the exit of the Primary's own.
//! - `quiesce` stops guests' I/O before a handover.
//! - `split_brain` detects replicas that have diverged.

pub(super) mod activation;
pub(super) mod add;
pub(super) mod authority;
pub(super) mod leave;
pub(super) mod quiesce;
pub(super) mod reports;
pub(super) mod split_brain;
