//! Tests of whole clusters of controllers, and what unit tests share.

pub(super) mod fixtures;
mod scenarios;
pub(super) mod world;
