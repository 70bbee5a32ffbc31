//! Who is Primary, and which replicas the view counts on.
//!
//! `authority` has the state, and `activation` acts on what the controller decides. A replica joins `in_sync` by an
//! `add`, and the Primary's own goes by a `leave`.

pub(super) mod activation;
pub(super) mod add;
pub(super) mod authority;
pub(super) mod leave;
pub(super) mod quiesce;
pub(super) mod reports;
pub(super) mod split_brain;
