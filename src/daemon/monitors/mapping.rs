//! A background monitor for volumes that are mapped as block devices of this host. It has the `Mapper` reconnect,
//! enlarge or revoke the devices whenever their claims change. A claim is a device's exclusive right to write to its
//! volume, as shown on the board, the daemon's shared state.

use std::sync::Arc;
use std::time::Duration;

use replicator::types::{ResourceId, VolumeId};

use super::scheduler::{IDLE, Monitor, Node};
use crate::mapping::{Mapper, claims};
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use twinblk_policy::mapping::Volume;

/// The interval while there are devices. It covers what the board does not show: a step that has failed, or a device
/// that another program has closed or disconnected.
const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct MappingMonitor {
    mapper: Arc<Mapper>,
    /// The claims as they were before the last pass.
    claims: Vec<(ResourceId, VolumeId, Volume)>,
    interval: Duration,
}

impl MappingMonitor {
    pub(crate) fn new(mapper: &Arc<Mapper>) -> Self {
        Self {
            mapper: Arc::clone(mapper),
            claims: Vec::new(),
            interval: Duration::ZERO,
        }
    }
}

impl Monitor for MappingMonitor {
    fn interval(&self) -> Duration {
        self.interval
    }

    fn has_news(&self, _: &Daemon, board: &BoardState) -> bool {
        claims(board) != self.claims
    }

    fn run(&mut self, node: &Node) {
        self.claims = node.daemon.read(claims);
        self.interval = match self.mapper.reconcile() {
            true => INTERVAL,
            false => IDLE,
        };
    }
}
