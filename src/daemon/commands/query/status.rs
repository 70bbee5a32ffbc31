//! Assembles `twinadm status`. Most of it comes from the board, the shared state in which the daemon's threads publish
//! what they know. This file adds where each resource is meant to run, its idle clients, and the state of the warden,
//! the separate process that feeds the hardware watchdog.

use std::sync::Arc;

use twinblk_api::{Status, WatchdogStatus};

use crate::commands::backup::{last_backup, last_backup_or_zero, offsite};
use crate::commands::local::Local;
use crate::commands::resource::idle_clients::idle_clients;
use crate::commands::role::manual_placement::place_of;
use crate::report::current::{board_status, brief_status};
use crate::report::metrics::{About, Source};
use crate::state::daemon::Daemon;
use crate::state::placement::PlacementFile;
use crate::tasks::report::with_operations;
use crate::workloads::watchdog::Warden;

/// Assembles this node's status, for clients, metrics and hooks. It changes nothing.
pub(crate) struct Reporter {
    daemon: Arc<Daemon>,
    placement_file: Arc<PlacementFile>,
    warden: Arc<Warden>,
}

impl Reporter {
    pub(crate) fn new(
        daemon: &Arc<Daemon>,
        placement_file: &Arc<PlacementFile>,
        warden: &Arc<Warden>,
    ) -> Self {
        Self {
            daemon: Arc::clone(daemon),
            placement_file: Arc::clone(placement_file),
            warden: Arc::clone(warden),
        }
    }

    /// The status of one resource, or of all.
    pub(crate) fn status(&self, resource: Option<&str>) -> Status {
        let mut status = self.completed(board_status(&self.daemon, resource));
        status.cluster.watchdog = self.watchdog();
        status
    }

    /// The status of one resource, without a look at the others.
    pub(crate) fn brief(&self, name: &str) -> Status {
        self.completed(brief_status(&self.daemon, name))
    }

    /// Adds to each resource what is not on the board.
    fn completed(&self, mut status: Status) -> Status {
        for shown in &mut status.resources {
            let resource = self.daemon.resources().named(&shown.name);
            let local = resource
                .as_ref()
                .map(|resource| Local::new(&self.daemon, resource));
            shown.placement = local.and_then(|local| place_of(local, &self.placement_file));
            shown.last_backup_unix_seconds = last_backup_or_zero(&self.daemon, &shown.name);
            shown.offsite_backup_unix_seconds = offsite::copied_until(&self.daemon, &shown.name);
            let idle = local.map_or_else(Vec::new, idle_clients);
            let processes = idle.iter().filter_map(|client| client.pid);
            shown.idle_clients = processes.map(|pid| format!("process {pid}")).collect();
        }
        status
    }

    /// State of the watchdog that resets this host when it hangs with running guests. `None` without guests.
    pub(crate) fn watchdog(&self) -> Option<WatchdogStatus> {
        let mut all = self.daemon.resources().all().into_iter();
        all.any(|it| it.guest.is_some())
            .then(|| self.warden.status())
            .flatten()
    }
}

impl Source for Reporter {
    fn status(&self) -> Status {
        self.status(None)
    }

    fn report(&self) -> Status {
        let mut status = with_operations(&self.daemon, self.status(None), None);
        status.by_cause = status.problems_by_cause();
        status
    }

    fn last_backup(&self, resource: &str) -> Option<u64> {
        last_backup(&self.daemon, resource)
    }

    fn about(&self) -> About {
        About {
            program: self.daemon.program(),
            started: self.daemon.started(),
        }
    }
}
