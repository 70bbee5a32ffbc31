//! Tracks the process of a guest (a virtual machine): when it started, whether it runs, and which signals it was sent.
//! From that it decides whether a paused guest is resumed, and avoids repeating signals. It does no I/O: a
//! [`GuestAction`] is an action for the daemon to carry out.
//!
//! The reason for a pause matters. A guest that twinblk created paused is resumed, and one that an operator paused is
//! not, unless a command needs it to run. A guest that paused on an I/O error is resumed at once; if the error repeats,
//! as with a bad sector, the retries back off to one a minute.
//!
//! The *resource* is the guest's set of replicated disks. An *activation* is one numbered term of this node as Primary,
//! the node that serves the resource. A *guardian* is a separate process that kills the guest if this node is cut off,
//! even if the daemon hangs. The target process of a live migration stays paused until the source has *released* it, by
//! confirming that its own process runs no more.

use core::time::Duration;

use replicator::types::Instant;

use super::{PROBE_INTERVAL, RECHECK_INTERVAL};
use crate::guests::condition::{Condition, DomainStatus};
use crate::guests::facts::{
    ActivationFacts, DomainState, Fault, GuestAction, IoErrors, KillReason, PauseReason, ProcessId,
    State,
};

/// A process that still exists this long after it was killed is killed again, so that `status` stays current.
const KILL_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A guest that pauses again within this time after it was resumed from an I/O error has hit the same error. After
/// `IO_TRIES` such attempts, the delay between them doubles, up to `IO_PAUSE_MAX`.
const IO_RECOVERY_TIME: Duration = Duration::from_secs(10);
const IO_TRIES: u32 = 3;
const IO_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The role of a process in a live migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// It was started on this host.
    Local,
    /// It is the target of a migration, and has not been released.
    Incoming,
    /// It arrived by migration, and has been released.
    Arrived,
    /// Its guest has migrated to the other host. It is exiting, so it gets no more signals or orders.
    Departed,
}

/// Whether a process has its guardian.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Guard {
    Missing,
    /// The last try to start one has failed.
    Failed(Fault),
    Present,
}

/// What a command wants of a guest that has a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    /// Resume or wake it, once.
    Resume,
    /// Start it again as soon as this process has ended.
    Replace,
}

/// The guest's process.
#[derive(Clone, Debug)]
pub(super) struct Process {
    id: ProcessId,
    /// Number of the activation in which the process was started or found; 0 if it predates this daemon. `None` marks a
    /// *foreign* process: somebody started it while this node was not Primary, so it is left alone.
    started_in: Option<u64>,
    domain_state: DomainState,
    /// The condition that the last probe found.
    probed: Condition,
    /// The kernel is ending it.
    is_exiting: bool,
    /// When it was first asked to shut down, and until when it had time for that.
    shutdown_request: Option<(Instant, Instant)>,
    demand: Option<Demand>,
    /// It was created paused, or arrived so, and has never run here: nobody has paused it on purpose.
    fresh: bool,
    origin: Origin,
    guard: Guard,
    /// Whether the daemon has frozen the process; `None`: the previous daemon process may have frozen it.
    frozen: Option<bool>,
    killed: Option<(KillReason, Instant)>,
    /// Back-off: the hypervisor gets no order for it before this time.
    pause_until: Instant,
    /// How many times in a row it was resumed after a disk error.
    io_tries: u32,
    /// When the last of those attempts was made.
    io_tried_at: Instant,
    /// Which disk has which error, in the hypervisor's words.
    disk_error: Option<IoErrors>,
}

impl Process {
    /// A process that was just found. `domain_state`: what the hypervisor says, if it has answered.
    pub(super) fn new(
        now: Instant,
        id: ProcessId,
        origin: Origin,
        started_in: Option<u64>,
        fresh: bool,
        domain_state: Option<DomainState>,
    ) -> Self {
        let (started_in, assumed) = match origin {
            Origin::Incoming => (None, DomainState::Paused(PauseReason::Other)),
            Origin::Local if fresh => (started_in, DomainState::Paused(PauseReason::Starting)),
            Origin::Local | Origin::Arrived | Origin::Departed => {
                (started_in, DomainState::Running)
            }
        };
        let mut process = Self {
            id,
            started_in,
            domain_state: assumed,
            probed: DomainStatus::from(assumed).condition,
            is_exiting: false,
            shutdown_request: None,
            demand: None,
            fresh,
            origin,
            guard: Guard::Missing,
            // A process from before this daemon (activation 0) may have been left frozen.
            frozen: (started_in != Some(0)).then_some(false),
            killed: None,
            pause_until: now,
            io_tries: 0,
            io_tried_at: now,
            disk_error: None,
        };
        process.set_domain_state(domain_state.unwrap_or(assumed));
        process
    }

    pub(super) fn id(&self) -> ProcessId {
        self.id
    }

    pub(super) fn started_in(&self) -> Option<u64> {
        self.started_in
    }

    pub(super) fn is_foreign(&self) -> bool {
        self.started_in.is_none()
    }

    pub(super) fn is_fresh(&self) -> bool {
        self.fresh
    }

    /// Whether it was created here, and has never run: it has no memory worth keeping.
    pub(super) fn is_unbooted(&self) -> bool {
        self.fresh && self.origin == Origin::Local
    }

    pub(super) fn is_incoming(&self) -> bool {
        self.origin == Origin::Incoming
    }

    pub(super) fn has_departed(&self) -> bool {
        self.origin == Origin::Departed
    }

    pub(super) fn note_departed(&mut self) {
        self.origin = Origin::Departed;
    }

    pub(super) fn is_guarded(&self) -> bool {
        self.guard == Guard::Present
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.frozen == Some(true)
    }

    pub(super) fn killed(&self) -> Option<KillReason> {
        self.killed.map(|(why, _)| why)
    }

    pub(super) fn domain_state(&self) -> DomainState {
        self.domain_state
    }

    pub(super) fn runs(&self) -> bool {
        self.domain_state == DomainState::Running && !self.has_departed()
    }

    /// The guest's condition; `None` while a start or a migration keeps it paused. A guest that still runs after the
    /// deadline of a shutdown request is `Deaf`.
    pub(super) fn condition(&self, now: Instant) -> Option<Condition> {
        use PauseReason::{Migration, Starting};
        Some(match (self.probed, self.shutdown_request) {
            _ if self.killed.is_some() || self.has_departed() => Condition::Exiting,
            (Condition::Paused, _) if self.is_incoming() => return None,
            (Condition::Paused, _)
                if matches!(self.domain_state, DomainState::Paused(Starting | Migration)) =>
            {
                return None;
            }
            (Condition::Running | Condition::ShuttingDown, Some((_, until))) if now < until => {
                Condition::ShuttingDown
            }
            (Condition::Running | Condition::ShuttingDown, Some(_)) => Condition::Deaf,
            (probed, _) => probed,
        })
    }

    /// Records the condition that a probe found.
    pub(super) fn note_condition(&mut self, condition: Condition) {
        // As in `set_domain_state`, "off" is an answer from before the process existed. An exit is final, whatever a
        // probe that began before it says.
        if condition != Condition::Off && !self.is_exiting {
            self.probed = condition;
        }
        if condition.runs() {
            self.demand = None;
        }
    }

    /// Notes that the kernel is ending it.
    pub(super) fn note_exiting(&mut self) {
        (self.probed, self.is_exiting) = (Condition::Exiting, true);
    }

    /// Notes a shutdown request with the deadline `until`. A repetition with the same deadline keeps the time of the
    /// first request.
    pub(super) fn note_asked(&mut self, now: Instant, until: Instant) {
        if self
            .shutdown_request
            .is_none_or(|(_, earlier)| earlier != until)
        {
            self.shutdown_request = Some((now, until));
        }
    }

    /// When it was asked to shut down by the latest request.
    pub(super) fn asked_at(&self) -> Option<Instant> {
        self.shutdown_request.map(|(at, _)| at)
    }

    pub(super) fn demand(&self) -> Option<Demand> {
        self.demand
    }

    pub(super) fn set_demand(&mut self, demand: Option<Demand>) {
        self.demand = demand;
    }

    /// Whether the hypervisor may be given an order for it now.
    pub(super) fn takes_orders(&self, now: Instant) -> bool {
        self.killed.is_none() && !self.has_departed() && now >= self.pause_until
    }

    /// Records a probe that found this process again.
    pub(super) fn note_probe(
        &mut self,
        now: Instant,
        domain_state: Option<DomainState>,
        guarded: Option<bool>,
    ) {
        // Its guardian may have been killed or have run out of memory; then it needs another one.
        if guarded == Some(false) && self.is_guarded() {
            self.guard = Guard::Missing;
        }
        let Some(domain_state) = domain_state else {
            return;
        };
        self.set_domain_state(domain_state);
        if domain_state == DomainState::Running && now.since(self.io_tried_at) >= IO_RECOVERY_TIME {
            self.io_tries = 0;
        }
    }

    /// Records the hypervisor's state. Any pause of a process that has never run counts as its initial pause, unless an
    /// I/O error caused it.
    fn set_domain_state(&mut self, domain_state: DomainState) {
        self.fresh &= domain_state != DomainState::Running;
        self.domain_state = match domain_state {
            DomainState::Paused(PauseReason::Other | PauseReason::Migration) if self.fresh => {
                DomainState::Paused(PauseReason::Starting)
            }
            // An answer from before the process existed, or after it had ended.
            DomainState::Off(_) => return,
            domain_state => domain_state,
        };
    }

    pub(super) fn note_disk_error(&mut self, error: Option<IoErrors>) {
        self.disk_error = error;
    }

    /// Records the result of starting its guardian.
    pub(super) fn note_guard(&mut self, now: Instant, result: Result<(), Fault>) {
        (self.guard, self.pause_until) = match result {
            // A guest that was created paused and is guarded now may run at once.
            Ok(()) => (Guard::Present, now),
            Err(fault) => (Guard::Failed(fault), now.plus(PROBE_INTERVAL)),
        };
    }

    /// Assigns a foreign process to the activation that begins.
    pub(super) fn begin_activation(&mut self, activation: ActivationFacts) {
        // A foreign guest has used its disks through the peer. If acknowledged writes were lost, it counts as older
        // than this activation, and is therefore killed.
        self.started_in
            .get_or_insert(activation.number - u64::from(activation.lossy));
    }

    /// Makes the target of a migration the guest of this activation, which is resumed unless it `stays_paused`. Returns
    /// `false` if the process is no such target, or was killed.
    pub(super) fn arrive(&mut self, activation: u64, stays_paused: bool) -> bool {
        let is_waiting = self.is_incoming() && self.killed.is_none();
        if is_waiting {
            self.started_in = Some(activation);
            self.origin = Origin::Arrived;
            self.fresh = !stays_paused;
            self.set_domain_state(match stays_paused {
                true => DomainState::Paused(PauseReason::Other),
                false => self.domain_state,
            });
        }
        is_waiting
    }

    /// Returns whether the guest has to be resumed now, and counts the attempt. `starts` says that twinblk starts this
    /// guest, and `departs` that twinblk has begun to migrate it away.
    pub(super) fn begin_resume(&mut self, now: Instant, starts: bool, departs: bool) -> bool {
        let is_demanded = self.demand == Some(Demand::Resume);
        match self.domain_state {
            // A process that may be frozen has to be thawed first.
            _ if self.frozen != Some(false) => false,
            DomainState::Paused(PauseReason::Starting) => match self.origin {
                Origin::Arrived => self.fresh || is_demanded,
                _ => starts || is_demanded,
            },
            DomainState::Paused(PauseReason::Other) => is_demanded,
            // The migration failed in its last moment. The hypervisor cannot know that the target never ran.
            DomainState::Paused(PauseReason::Migration) => departs,
            // The disk was unavailable, and is served again.
            DomainState::Paused(PauseReason::IoError) => {
                let retry_at = self.io_tried_at.plus(self.io_retry_delay());
                let is_due = is_demanded || self.io_tries == 0 || now >= retry_at;
                if is_due {
                    (self.io_tries, self.io_tried_at) = (self.io_tries + 1, now);
                }
                is_due
            }
            _ => false,
        }
    }

    /// Notes that the order to resume the guest has ended. `was_lost` says that the hypervisor did not answer, so the
    /// attempt does not count towards the backoff for I/O errors.
    pub(super) fn note_resume(&mut self, now: Instant, was_lost: bool) {
        self.io_tries = self.io_tries.saturating_sub(was_lost.into());
        self.demand.take_if(|demand| *demand == Demand::Resume);
        self.pause_until = now.plus(RECHECK_INTERVAL);
    }

    /// Returns the signal that freezes or thaws the process; `None` if none is needed.
    pub(super) fn set_frozen(&mut self, frozen: bool) -> Option<GuestAction> {
        if self.killed.is_some()
            || self.has_departed()
            || self.frozen.replace(frozen) == Some(frozen)
        {
            return None;
        }
        Some(match frozen {
            true => GuestAction::Freeze(self.id),
            false => GuestAction::Thaw(self.id),
        })
    }

    /// Returns the signal that kills the process; `None` if it was sent only a moment ago.
    pub(super) fn kill(&mut self, now: Instant, why: KillReason) -> Option<GuestAction> {
        if self.kill_again_at().is_some_and(|at| now < at) {
            return None;
        }
        self.killed = Some((why, now));
        Some(GuestAction::Kill(self.id))
    }

    fn kill_again_at(&self) -> Option<Instant> {
        self.killed.map(|(_, at)| at.plus(KILL_RETRY_INTERVAL))
    }

    pub(super) fn deadlines(&self) -> [Option<Instant>; 2] {
        [self.kill_again_at(), Some(self.pause_until)]
    }

    /// The state to report while twinblk neither signals nor stops the guest. `disk_mismatch` is set if its disk is not
    /// the resource.
    pub(super) fn state(&self, now: Instant, disk_mismatch: Option<&Fault>) -> State {
        let unguarded = match &self.guard {
            Guard::Failed(fault) => Some(fault.clone()),
            Guard::Missing | Guard::Present => None,
        };
        match (self.domain_state, disk_mismatch) {
            (DomainState::Paused(PauseReason::Starting), _) => match unguarded {
                None => State::Starting,
                Some(fault) => State::WaitingToRetry {
                    until: self.pause_until,
                    fault,
                },
            },
            _ if self.has_persistent_io_error(now) => State::DiskFails {
                astray: disk_mismatch.cloned(),
                error: self.disk_error.clone(),
            },
            (DomainState::Paused(why), _) => State::Paused(why),
            // Unreplicated writes take precedence over a missing guardian: the peer has to learn of them, or it would
            // boot the guest from stale data.
            (_, Some(fault)) => State::Unmirrored(fault.clone()),
            (_, None) => State::Running { unguarded },
        }
    }

    /// How long it is left paused after another disk error.
    fn io_retry_delay(&self) -> Duration {
        let doublings = self.io_tries.saturating_sub(IO_TRIES);
        IO_PAUSE_MAX.min(RECHECK_INTERVAL * 2_u32.saturating_pow(doublings))
    }

    /// Whether its disk keeps returning errors although the resource is served.
    fn has_persistent_io_error(&self, now: Instant) -> bool {
        let has_stopped = self.domain_state == DomainState::Paused(PauseReason::IoError);
        self.io_tries >= IO_TRIES && (has_stopped || now.since(self.io_tried_at) < IO_RECOVERY_TIME)
    }

    pub(super) fn check_invariants(&self) {
        assert!(!matches!(self.domain_state, DomainState::Off(_)));
        assert!(self.origin != Origin::Arrived || self.started_in.is_some());
    }
}
