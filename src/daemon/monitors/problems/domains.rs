//! A background monitor that reports two faults of managed guests as problems in `status`. `LostDomains` finds the
//! guests that were renamed or undefined in libvirt, and so could not be started. `without_volumes` finds libvirt
//! snapshots that lack the guest's twinblk volumes.
//!
//! Results are published on the *board*, the daemon's shared state. The parameter `step` of the closures that do so is
//! the locked board.

use std::time::Duration;

use crate::commands::guest::libvirt_snapshots::without_volumes;
use crate::commands::guest::lost_domains::LostDomains;
use crate::monitors::scheduler::{Monitor, Node};
use crate::state::board::{Publisher, subject};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct DomainMonitor {
    publisher: Publisher<subject::Domains>,
    lost: LostDomains,
}

impl DomainMonitor {
    pub(crate) fn new(publisher: Publisher<subject::Domains>) -> Self {
        Self {
            publisher,
            lost: LostDomains::default(),
        }
    }
}

impl Monitor for DomainMonitor {
    fn interval(&self) -> Duration {
        CHECK_INTERVAL
    }

    fn run(&mut self, node: &Node) {
        // `None`: libvirt does not answer, so the last findings stay.
        if let Some(mut found) = self.lost.check(&node.daemon) {
            for resource in node.daemon.resources().all() {
                found.extend(without_volumes(&node.daemon, &resource));
            }
            self.publisher.set(|step| step.lost_domains(), found);
        }
    }
}
