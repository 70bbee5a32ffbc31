//! What this node knows about its readiness for a guest or service, and its record of a failed live migration.
//!
//! *Readiness* is whether a host could start a guest or service in a failover, or receive it by live migration. A
//! monitor on each host checks that regularly, and puts its findings on the board, the daemon's shared state. The
//! functions here collect them, together with those that the peer has reported.

use twinblk_api::{Code, Problem, ReadinessReport};

use super::board::{Board, BoardState, Presence};
use super::daemon::Daemon;
use super::guest_state::probes_of_heard;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull, StateFile};

/// The readiness problems of all resources that are up here, followed by those that only the peer has found.
pub(crate) fn problems(board: &BoardState) -> Vec<&Problem> {
    let up = board
        .resources
        .values()
        .filter(|known| known.presence == Presence::Running);
    let reports = up.map(|known| &known.guest.readiness);
    let mut all: Vec<_> = reports.flat_map(problems_in).collect();
    for theirs in probes_of_heard(board).flat_map(|probed| &probed.readiness) {
        if all.iter().all(|own| own.what != theirs.what) {
            all.push(theirs);
        }
    }
    all
}

pub(crate) fn problems_in(report: &ReadinessReport) -> impl Iterator<Item = &Problem> {
    let blockers = report.migration_blockers.iter().flatten();
    report
        .obstacles
        .iter()
        .chain(&report.warnings)
        .chain(blockers)
}

/// Why the guest of `resource` could not migrate live, when that was last checked on either host.
pub(crate) fn migration_blockers(board: &Board, resource: &str) -> Vec<Problem> {
    let is_blocker = |problem: &&Problem| {
        problem.is(Code::MigrationBlocked) && problem.resource.as_deref() == Some(resource)
    };
    board.read(|board| {
        problems(board)
            .into_iter()
            .filter(is_blocker)
            .cloned()
            .collect()
    })
}

/// Why libvirt refused the last live migration of a resource's guest: a file in the state directory.
pub(crate) struct FailedMigration(StateFile<String>);

impl FailedMigration {
    pub(crate) fn of(daemon: &Daemon, resource: &str) -> Self {
        let kind = Kind::new(Format::TEXT, OnDamage::Replace, OnFull::Fail);
        Self(kind.at(daemon.state_dir(), &format!("failed-migration.{resource}")))
    }

    pub(crate) fn record(&self, why: &str) {
        if let Err(error) = self.0.write(&why.to_owned()) {
            tracing::warn!(%error, "a failed migration is not recorded");
        }
    }

    /// The recorded reason; `None` if no migration has failed. An unreadable record still counts as a failure.
    pub(crate) fn why(&self) -> Option<String> {
        let unknown = |error| format!("the record of the reason cannot be read: {error}");
        self.0
            .read()
            .unwrap_or_else(|error| self.0.path().exists().then(|| unknown(error)))
    }

    /// Deletes the record. Returns whether there was one, and it is gone now.
    pub(crate) fn forget(&self) -> bool {
        self.0.path().exists() && self.0.remove().is_ok()
    }
}
