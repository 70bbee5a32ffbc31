//! A background monitor that publishes, as problems in `status`, which managed guests were renamed or undefined in
//! libvirt, or have a libvirt snapshot that lacks their twinblk volumes. `LostDomains` and `without_volumes` do the
//! checks.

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
        if let Some(mut found) = self.lost.check(&node.daemon) {
            for resource in node.daemon.resources().all() {
                found.extend(without_volumes(&node.daemon, &resource));
            }
            self.publisher.set(|step| step.lost_domains(), found);
        }
    }
}
