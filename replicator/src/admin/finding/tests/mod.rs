//! Stories of single findings. `tools/src/cli/tests/advice.rs` checks properties of generated statuses.

mod combined;
mod guests;
mod outages;
mod resources;

use crate::admin::samples::healthy;
use crate::admin::text::{Detail, status_text};
use crate::admin::*;
use crate::types::{
    Ailment, ConnectionState, DiskState, Failover, ReplicationProtocol, ReplicationState, Role,
};
