//! Publishes which managed guests were renamed or undefined in libvirt.

use std::sync::Arc;
use std::time::Duration;

use crate::daemon::commands::guest::lost_domains::LostDomains;
use crate::daemon::monitors::scheduler::Monitor;
use crate::daemon::state::board::{Board, Publisher, subject};
use crate::daemon::state::settings::Settings;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct DomainMonitor {
    settings: Arc<Settings>,
    board: Board,
    publisher: Publisher<subject::Domains>,
    lost: LostDomains,
}

impl DomainMonitor {
    pub(crate) fn new(
        settings: &Arc<Settings>,
        board: &Board,
        publisher: Publisher<subject::Domains>,
    ) -> Self {
        Self {
            settings: Arc::clone(settings),
            board: board.clone(),
            publisher,
            lost: LostDomains::default(),
        }
    }
}

impl Monitor for DomainMonitor {
    fn name(&self) -> &'static str {
        "domains"
    }

    fn interval(&self) -> Duration {
        CHECK_INTERVAL
    }

    fn run(&mut self) {
        if let Some(found) = self.lost.check(&self.settings, &self.board) {
            self.publisher.set(|step| step.lost_domains(), found);
        }
    }
}
