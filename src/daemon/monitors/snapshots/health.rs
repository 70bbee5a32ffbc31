//! A background monitor that reports, as problems in `status`, the named snapshots (those of `twinadm snapshot`) that
//! are filling up, invalid or incomplete. Only a thick snapshot fills up by itself; the others take their space from a
//! pool, which `PoolMonitor` watches.
//!
//! It asks LVM or the filesystem through a `twinadm` process: for all resources periodically, and for one resource when
//! its snapshot records change. Without snapshots it runs no program, and sleeps.
//!
//! Results are published on the *board*, the daemon's shared state. The parameter `step` of the closures that do so is
//! the locked board.

use std::time::Duration;

use replicator::io::clock;
use replicator::types::Instant;
use twinblk_api::{Code, Problem, SnapshotInfo, SnapshotKind, SnapshotState};

use twinblk_host::snapshot::named::FILLING_PERCENT;

use crate::commands::snapshot::local::inspect;
use crate::commands::snapshot::records::Records;
use crate::monitors::scheduler::{IDLE, Monitor, Node};
use crate::state::board::{BoardState, Publisher, subject};
use crate::state::daemon::Daemon;

const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// A snapshot that is incomplete for longer is not being taken any more.
const CREATION_TIME_MAX: Duration = Duration::from_secs(900);

pub(crate) struct SnapshotHealth {
    publisher: Publisher<subject::SnapshotHealth>,
    /// `snapshot_changes` of the board at the last pass.
    seen: Option<u64>,
    has_snapshots: bool,
    /// When all resources are checked next. Until then only a resource whose records have changed is checked.
    all_due: Instant,
}

impl SnapshotHealth {
    pub(crate) fn new(publisher: Publisher<subject::SnapshotHealth>) -> Self {
        Self {
            publisher,
            seen: None,
            has_snapshots: false,
            all_due: Instant::ZERO,
        }
    }
}

/// Whether an incomplete snapshot may still be being taken: it was begun recently, and since this daemon started.
fn may_be_in_progress(daemon: &Daemon, info: &SnapshotInfo) -> bool {
    let at = Duration::from_millis(info.unix_millis);
    info.state == SnapshotState::Incomplete
        && at.as_secs_f64() > daemon.started()
        && at.saturating_add(CREATION_TIME_MAX) > Duration::from_millis(clock::unix_millis())
}

impl Monitor for SnapshotHealth {
    fn interval(&self) -> Duration {
        match self.has_snapshots {
            true => self.all_due.since(clock::now()),
            false => IDLE,
        }
    }

    fn has_news(&self, _: &Daemon, board: &BoardState) -> bool {
        self.seen != Some(board.snapshot_changes)
    }

    fn run(&mut self, node: &Node) {
        let seen = self
            .seen
            .replace(node.daemon.read(|board| board.snapshot_changes));
        let are_all_due = clock::now() >= self.all_due;
        self.has_snapshots = false;
        for resource in node.daemon.resources().all() {
            let (id, name) = (resource.id(), &resource.name);
            let recorded = Records::new(&node.daemon, name).snapshots();
            self.has_snapshots |= !recorded.as_ref().is_ok_and(Vec::is_empty);
            // The value that `snapshot_changes` had when this resource's records last changed.
            let changed = node
                .daemon
                .read(|board| Some(board.resources.get(&id)?.snapshots.changed));
            // Skip a resource whose records are unchanged, unless all are due. Also skip it while a snapshot is being
            // taken: LVM runs one command at a time, and a frozen guest may be waiting for it.
            let is_in_progress = |info: &SnapshotInfo| may_be_in_progress(&node.daemon, info);
            if !are_all_due && changed <= seen || recorded.iter().flatten().any(is_in_progress) {
                continue;
            }
            // Without a timeout, so that processes do not pile up while LVM hangs.
            let found: Vec<_> = match inspect(&node.daemon, name, Duration::MAX) {
                Ok(all) => {
                    let old = all.iter().filter(|info| !is_in_progress(info));
                    let here = node.daemon.name();
                    old.filter_map(|info| problem(here, name, info)).collect()
                }
                Err(report) => {
                    let what =
                        format!("the snapshots of {name} cannot be checked: {}", report.what);
                    let problem = Problem::new(Code::SnapshotAtRisk, what);
                    vec![problem.why(report.why).about(name)]
                }
            };
            self.publisher.set(|step| step.at_risk(id), found);
        }
        if are_all_due {
            self.all_due = clock::now().plus(CHECK_INTERVAL);
        }
    }
}

/// The problem to show for a snapshot. `None` if it is ready.
fn problem(node: &str, resource: &str, info: &SnapshotInfo) -> Option<Problem> {
    let subject = format!("the snapshot {} of {resource} on {node}", info.name);
    let remove = format!("twinadm snapshot remove {resource} {}", info.name);
    let problem = |what| Problem::new(Code::SnapshotAtRisk, format!("{subject} {what}"));
    let problem = match info.state {
        SnapshotState::Ready => return None,
        SnapshotState::Filling => {
            let thick = (info.volumes.iter()).filter(|volume| volume.kind == SnapshotKind::Thick);
            let fullest = thick.max_by_key(|volume| volume.used_percent)?;
            let used = fullest
                .used_percent
                .filter(|used| *used >= FILLING_PERCENT)?;
            let free = format!(
                "on {node}: free some space in {}, or extend that with vgextend",
                fullest.pool
            );
            problem(format!("is {used} % full"))
                .why("it grows only while its volume group has room, and becomes invalid when it is full")
                .steps([free, format!("or: {remove}")])
        }
        SnapshotState::Invalid => problem("is invalid".to_owned())
            .why(match info.volumes.is_empty() {
                true => "its record is damaged",
                false => "it has overflowed, or its storage is missing or not active",
            })
            .steps([remove]),
        SnapshotState::Incomplete => problem("is incomplete".to_owned())
            .why("the command that took or removed it was interrupted")
            .steps([remove]),
    };
    Some(problem.about(resource))
}
