//! Online changes to the size and the number of a resource's volumes.
//!
//! The replication engine treats all volumes as one address space, the *row*. How far the row is served is part of the
//! *view*, the cluster's majority-agreed state, so a change takes effect atomically on both nodes.
//!
//! - `grow` enlarges a volume or adds one, and `shrink` removes the last one.
//! - `volumes` checks that configuration, metadata and peer agree on the volumes.
//! - `routing` translates offsets in a volume into offsets in the row.

pub(super) mod grow;
pub(super) mod routing;
pub(super) mod shrink;
pub(super) mod volumes;
