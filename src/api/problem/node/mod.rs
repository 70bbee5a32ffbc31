//! Rules that find the problems of a node or of the cluster, such as a blocked port or a full state directory. `status`
//! lists these separately: even if one names a resource, it never becomes that resource's main `problem`.

pub(super) mod guest_state;
pub(super) mod host;
pub(super) mod links;
pub(super) mod lossy;
pub(super) mod upkeep;
