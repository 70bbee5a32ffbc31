//! Makes, reads, repairs and erases the metadata of this host's replicas.

pub(crate) mod beside;
pub(crate) mod create_md;
pub(crate) mod metadata;
pub(crate) mod ownership;
mod wanted;
