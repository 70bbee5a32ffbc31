//! Pauses a managed guest whose disk requests have been held for long, so that they do not time out inside the guest.
//! This background monitor collects the facts from the board (the daemon's shared state), and
//! [`twinblk_policy::held_io`] decides.
//!
//! QEMU's pause stops the processors at once, but then waits for the requests, and libvirt reports the guest as running
//! meanwhile. That cannot be told from a libvirt that hangs, so the process also gets SIGSTOP. It gets SIGCONT when the
//! requests are answered. QEMU then delivers the answers, and `ResumeMonitor` ends the pause.
//!
//! Requests are *held* while the replication engine does not answer them, for example because a disk hangs. A *lease*
//! is the peer's promise not to take over, without which the guest must not run. A [`Step`] is the next action for one
//! guest: `Pause` asks the hypervisor, `Stop` sends SIGSTOP, `Resume` sends SIGCONT, and `Leave` does nothing.
//!
//! Neither step depends on this daemon process: the pause is recorded, and each new daemon sends its guests SIGCONT.
//!
//! Results are published on the board. The parameter `step` of the closures that do so is the locked board.

use std::collections::BTreeMap;
use std::time::Duration;

use nix::sys::signal::Signal;
use replicator::engine::HeldReason;
use replicator::io::clock;
use replicator::io::pidfd::PidFd;
use replicator::types::{GuestPhase, Instant, ResourceId, Role};
use twinblk_api::UndoAction;
use twinblk_api::text::duration;

use super::guest_clock::ClockChecks;
use super::scheduler::{IDLE, Monitor, Node};
use crate::report::decisions::note_local;
use crate::state::board::{BoardState, Publisher, subject};
use crate::state::daemon::Daemon;
use crate::state::guest_disks::{Unconnected, waiting_since};
use crate::workloads::hypervisor::late_reply;
use crate::workloads::hypervisor::running_guest::Control;
use crate::workloads::pause_record::{Pause, Pauses};
use twinblk_host::config::GuestConfig;
use twinblk_host::wait::{Deadline, Timeout, Wait, within};
use twinblk_os::log::message_ids;
use twinblk_os::threads::{in_parallel, in_pool};
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::held_io::{Facts, PAUSE_AFTER, PAUSE_TIME_MAX, Step, next_step};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Each unconfirmed pause occupies one of libvirt's workers, of which it has 20. Further guests get only the signal.
const HYPERVISOR_PAUSES_MAX: usize = 8;

pub(crate) struct HeldIoMonitor {
    publisher: Publisher<subject::HeldIo>,
    clocks: ClockChecks,
    guests: BTreeMap<ResourceId, Tracked>,
}

/// A guest whose requests are held, or that twinblk has paused. `pause` has the time at which this monitor paused it,
/// and a handle for signals.
#[derive(Default)]
struct Tracked {
    pid: i32,
    /// Since when the guest may run here without interruption: this node is Primary with a lease, and is not stopping.
    allowed_since: Option<Instant>,
    /// Since when [`Observation::is_locked_out`] has been true.
    locked_out_since: Option<Instant>,
    pause: Option<(Instant, PidFd)>,
    was_interrupted: bool,
}

/// What the board says about a guest that has a process.
struct Observation {
    pid: i32,
    phase: GuestPhase,
    /// Since when a request of the guest has been waiting for its answer.
    waiting_since: Option<Instant>,
    /// I/O is held while the guest lacks a connection, so its requests wait in QEMU, where nobody sees them.
    is_locked_out: bool,
    /// It is paused for an I/O error, a migration or a task.
    is_interrupted: bool,
}

impl Observation {
    fn of(board: &BoardState, id: ResourceId) -> Option<Self> {
        let shown = board.guest(id)?;
        let (pid, phase) = (shown.pid?, shown.phase());
        let held = board.engine(id).and_then(|engine| engine.held);
        let is_paused_by_task = board.operations.records.iter().any(|record| {
            let mut undos = record.undo.iter();
            undos.any(|undo| undo.action == UndoAction::Resume)
                && ResourceId::of_name(&record.resource) == id
        });
        Some(Self {
            pid,
            phase,
            waiting_since: waiting_since(board, pid),
            // `User` is an operator's `suspend-io`, which holds only writes, and lets the guest connect.
            is_locked_out: held.is_some_and(|reason| reason != HeldReason::User)
                && Unconnected::of(board, id).is_some(),
            is_interrupted: is_paused_by_task
                || matches!(phase, GuestPhase::PausedIo | GuestPhase::Incoming),
        })
    }

    fn needs_tracking(&self) -> bool {
        self.waiting_since.is_some() || self.is_locked_out || self.is_interrupted
    }
}

impl Tracked {
    /// Decides the next step, and sends its signal. The caller has the board locked, so that no daemon restart can
    /// begin meanwhile and have its own SIGSTOP undone.
    fn step(
        &mut self,
        board: &BoardState,
        id: ResourceId,
        seen: &Observation,
        lease_end: Option<Instant>,
    ) -> Step {
        let now = clock::now();
        // The guest may run only on a Primary with a valid lease, and not while the daemon restarts (`again`) or stops.
        let is_allowed = lease_end > Some(now)
            && !(board.again || board.stopping)
            && board.engine(id).map(|engine| engine.role) == Some(Role::Primary)
            && !matches!(
                seen.phase,
                GuestPhase::Frozen | GuestPhase::Killing | GuestPhase::Incoming
            );
        self.allowed_since = is_allowed.then_some(self.allowed_since.unwrap_or(now));
        self.locked_out_since = seen
            .is_locked_out
            .then_some(self.locked_out_since.unwrap_or(now));
        let age = |since: Option<Instant>| since.map(|since| now.since(since));
        let step = next_step(Facts {
            waited: age(seen.waiting_since).max(age(self.locked_out_since)),
            allowed_for: age(self.allowed_since),
            runs: board.known(id).guest.condition.is_some_and(Condition::runs),
            is_paused: self.pause.is_some(),
        });
        match step {
            Step::Stop => self.signal(Signal::SIGSTOP),
            Step::Resume => self.signal(Signal::SIGCONT),
            Step::Leave | Step::Pause => {}
        }
        step
    }

    fn signal(&self, signal: Signal) {
        if let Some((_, process)) = &self.pause {
            // This fails only if the guest has just ended.
            process.signal(signal).ok();
        }
    }
}

impl HeldIoMonitor {
    pub(crate) fn new(publisher: Publisher<subject::HeldIo>, clocks: ClockChecks) -> Self {
        Self {
            publisher,
            clocks,
            guests: BTreeMap::new(),
        }
    }

    /// Takes the next step for one guest. Returns the pause that its hypervisor has to be asked for, if any.
    fn follow(&mut self, node: &Node, id: ResourceId, guest: &GuestConfig) -> Option<Pause> {
        let lease_end = node.daemon.resources().guards_of(id)?.until();
        let tracked = self.guests.get_mut(&id)?;
        let (step, seen) = node.daemon.read(|board| {
            let seen = Observation::of(board, id).filter(|seen| seen.pid == tracked.pid)?;
            Some((tracked.step(board, id, &seen, lease_end), seen))
        })?;
        let (domain, control) = (&guest.domain, Control::of(guest, &node.daemon.libvirt()));
        let was_interrupted = std::mem::replace(&mut tracked.was_interrupted, seen.is_interrupted);
        // The guest's clock has stood still during the pause, so have it checked.
        if step == Step::Resume || was_interrupted && !seen.is_interrupted {
            self.clocks
                .request(&node.daemon.board, seen.pid, id, control.clone());
        }
        let (kind, text) = match step {
            Step::Leave | Step::Stop => return None,
            Step::Pause => {
                tracked.pause = Some((clock::now(), PidFd::open(seen.pid).ok()?));
                let time = duration(PAUSE_AFTER.as_secs());
                let text = format!("{domain} is paused, because its I/O has been held for {time}");
                ("pause", text)
            }
            Step::Resume => {
                let time = duration(clock::now().since(tracked.pause.take()?.0).as_secs());
                (
                    "resume",
                    format!("the I/O of {domain} continues, which ends its pause after {time}"),
                )
            }
        };
        self.publisher
            .set(|step| step.is_paused(id), step == Step::Pause);
        let resource = node.daemon.resource_name(id);
        tracing::warn!(message_id = message_ids::GUEST, resource, "{text}");
        note_local(&node.daemon, &node.history, id, kind, text);
        // Ask the hypervisor only for a guest that simply runs. A migration would mistake the pause for the
        // administrator's and keep it, and a shutdown would undo it.
        let is_steady = seen.phase.is_running() && seen.phase != GuestPhase::Migrating;
        let paused = self.guests.values().filter(|guest| guest.pause.is_some());
        if step != Step::Pause || !is_steady || paused.count() > HYPERVISOR_PAUSES_MAX {
            return None;
        }
        Pause::new(seen.pid, domain.clone(), control, vec![resource], true).ok()
    }

    /// Starts tracking the guests that need it, and drops the others. A dropped guest gets SIGCONT if it was paused.
    fn track(&mut self, node: &Node) {
        let seen = node.daemon.read(|board| {
            let ids = board.resources.keys();
            BTreeMap::from_iter(ids.filter_map(|id| Some((*id, Observation::of(board, *id)?))))
        });
        self.guests.retain(|id, tracked| {
            let Some(seen) = seen.get(id).filter(|seen| seen.pid == tracked.pid) else {
                // The guest has ended, or twinblk no longer manages it.
                tracked.signal(Signal::SIGCONT);
                self.publisher.set(|step| step.is_paused(*id), false);
                return false;
            };
            seen.needs_tracking() || tracked.pause.is_some() || tracked.was_interrupted
        });
        for (id, seen) in seen.into_iter().filter(|(_, seen)| seen.needs_tracking()) {
            self.guests.entry(id).or_default().pid = seen.pid;
        }
    }
}

/// Asks the hypervisors to pause the guests. A guest whose QMP monitor is busy is skipped, since the administrator may
/// be pausing it already. Failures are ignored: SIGSTOP follows anyway.
fn request_pauses(pauses: &Pauses, due: &[Pause]) {
    // If libvirt restarts before QEMU confirms a pause, that late reply must be discarded. Arrange this for every
    // guest, since the administrator or an earlier daemon may have asked for a pause already.
    for pause in due {
        late_reply::intercept(&pause.control, pause.pid);
    }
    let deadline = Deadline::after(PAUSE_TIME_MAX);
    let Ok(_lock) = within(deadline, || pauses.lock_to_pause(Wait::new(Timeout::Brief))) else {
        return;
    };
    in_parallel("held-io", due, |pause| {
        within(deadline, || {
            let is_ready = || pause.control.is_running_undisturbed() == Ok(true);
            if Wait::new(Timeout::Brief).slow().until(is_ready) && pauses.add(pause).is_ok() {
                pause.control.pause().ok();
            }
        });
    });
}

impl Monitor for HeldIoMonitor {
    fn interval(&self) -> Duration {
        match self.guests.is_empty() {
            true => IDLE,
            false => CHECK_INTERVAL,
        }
    }

    fn has_news(&self, _: &Daemon, board: &BoardState) -> bool {
        let mut others = board
            .resources
            .keys()
            .filter(|id| !self.guests.contains_key(id));
        others.any(|id| Observation::of(board, *id).is_some_and(|seen| seen.needs_tracking()))
    }

    fn run(&mut self, node: &Node) {
        self.track(node);
        let ids = Vec::from_iter(self.guests.keys().copied());
        let due = Vec::from_iter(ids.into_iter().filter_map(|id| {
            let resource = node.daemon.resources().with_id(id)?;
            let guest = resource.guest.as_ref();
            self.follow(node, id, guest.filter(|guest| guest.service.is_none())?)
        }));
        if !due.is_empty() {
            // Ask from another thread. The disk that hangs may also hold `virsh`, and no timeout covers the start of a
            // program.
            let pauses = Pauses::of(node.daemon.run_dir());
            for ended in in_pool("held-io", 1, [move || request_pauses(&pauses, &due)]) {
                Wait::new(PAUSE_TIME_MAX).recv(&ended).known();
            }
        }
    }
}
