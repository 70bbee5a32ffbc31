//! A background monitor that corrects a guest's clock, through its QEMU guest agent, after twinblk has paused the guest
//! or stopped its process.
//!
//! A check is requested by another monitor at the end of a pause, or here when the guest's count of thaws (ends of such
//! a stop) has grown. The first attempt may fail: libvirt is restarting, or a backup has frozen the filesystems, during
//! which the agent refuses everything. So a check is repeated for some minutes. No guest waits for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{Instant, ResourceId};

use super::scheduler::{IDLE, Monitor, Node};
use crate::report::decisions::note_local;
use crate::report::errors::guest_fault;
use crate::state::board::{Board, BoardState};
use crate::state::daemon::Daemon;
use crate::state::guest_disks::halt_of;
use crate::workloads::hypervisor::guest_clock::advance_clock;
use crate::workloads::hypervisor::running_guest::Control;
use twinblk_datapath::is_guest;
use twinblk_os::guarded::Guarded;
use twinblk_os::threads::in_parallel;

/// Each failure adds this to the delay, so that all attempts together span five minutes.
const RETRY_STEP: Duration = Duration::from_secs(1);
const FAILURES_MAX: u32 = 25;

/// An agent that does not answer occupies one of libvirt's workers.
const PARALLEL_MAX: usize = 4;

/// The guests whose clocks have to be checked, by the id of their QEMU process.
#[derive(Clone, Default)]
pub(crate) struct ClockChecks(Arc<Guarded<BTreeMap<i32, Check>>>);

struct Check {
    resource: ResourceId,
    control: Control,
    due: Instant,
    failures: u32,
}

impl ClockChecks {
    pub(super) fn request(&self, board: &Board, pid: i32, resource: ResourceId, control: Control) {
        let check = Check {
            resource,
            control,
            due: clock::now(),
            failures: 0,
        };
        self.0.lock().insert(pid, check);
        board.announce();
    }
}

pub(crate) struct ClockMonitor {
    checks: ClockChecks,
    /// The number of thaws of each guest for which a check was requested.
    thaws: BTreeMap<ResourceId, u64>,
}

impl ClockMonitor {
    pub(crate) fn new(checks: ClockChecks) -> Self {
        Self {
            checks,
            thaws: BTreeMap::new(),
        }
    }

    /// A guest that was thawed since the last pass: its resource, its number of thaws, and its process.
    fn next_thawed(&self, board: &BoardState) -> Option<(ResourceId, u64, i32)> {
        board.resources.iter().find_map(|(id, known)| {
            let (thaws, pid) = (known.guest.exits.thaws, known.guest.shown.as_ref()?.pid?);
            (thaws != self.thaws.get(id).copied().unwrap_or(0)).then_some((*id, thaws, pid))
        })
    }
}

/// Tries once to set the guest's clock. Returns whether the check is over, and `false` if it has to be repeated.
fn attempt(node: &Node, pid: i32, check: &Check) -> bool {
    // The guest has ended.
    if !is_guest(pid) {
        return true;
    }
    let (daemon, id) = (&node.daemon, check.resource);
    // twinblk has paused or frozen the guest again, so its agent cannot answer.
    if daemon.read(|board| halt_of(board, id)).is_some() {
        return false;
    }
    let text = match advance_clock(&check.control, pid) {
        // The clock is not behind, or the guest has no agent, or runs with another date on purpose.
        Ok(None) => return true,
        Ok(Some(seconds)) => {
            format!("the guest's clock was {seconds} s behind, and its agent has set it")
        }
        Err(_) if check.failures < FAILURES_MAX => return false,
        Err(fault) => format!(
            "the guest's clock may be behind, and cannot be set: {}",
            guest_fault(&fault)
        ),
    };
    tracing::info!(resource = daemon.resource_name(id), "{text}");
    note_local(daemon, &node.history, id, "guest", text);
    true
}

impl Monitor for ClockMonitor {
    fn interval(&self) -> Duration {
        let next = self.checks.0.lock().values().map(|check| check.due).min();
        next.map_or(IDLE, |due| due.since(clock::now()))
    }

    fn has_news(&self, _: &Daemon, board: &BoardState) -> bool {
        self.interval().is_zero() || self.next_thawed(board).is_some()
    }

    fn run(&mut self, node: &Node) {
        while let Some((id, thaws, pid)) = node.daemon.read(|board| self.next_thawed(board)) {
            self.thaws.insert(id, thaws);
            if let Some(resource) = node.daemon.resources().with_id(id)
                && let Some(guest) = &resource.guest
            {
                self.checks.request(
                    &node.daemon.board,
                    pid,
                    id,
                    Control::of(guest, &node.daemon.libvirt()),
                );
            }
        }
        let mut checks = self.checks.0.lock();
        let mut order = Vec::from_iter(checks.iter().map(|(pid, check)| (check.due, *pid)));
        order.sort_unstable();
        let due = order
            .iter()
            .take(PARALLEL_MAX)
            .filter(|(due, _)| *due <= clock::now());
        let due = Vec::from_iter(due.filter_map(|(_, pid)| checks.remove_entry(pid)));
        drop(checks);
        let results = in_parallel("guest-clock", &due, |(pid, check)| {
            attempt(node, *pid, check)
        });
        for ((pid, mut check), is_over) in due.into_iter().zip(results) {
            if !is_over.unwrap_or(false) && check.failures < FAILURES_MAX {
                check.failures += 1;
                check.due = clock::now().plus(RETRY_STEP * check.failures);
                self.checks.0.lock().entry(pid).or_insert(check);
            }
        }
    }
}
