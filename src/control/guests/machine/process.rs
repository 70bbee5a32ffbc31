//! The guest's process: whose it is, whether it runs, and which signals it has got.

use core::time::Duration;

use replicator::types::Instant;

use super::{LOOK_AGAIN, LOOK_EVERY};
use crate::guests::facts::{
    ActivationFacts, DomainState, Fault, KillReason, Order, PauseReason, ProcessId, State,
};

/// A process that still exists this long after it was killed is killed again, so that `status` stays current.
const KILL_AGAIN: Duration = Duration::from_secs(1);
/// A guest that stops again within this time after it was resumed from a disk error has met the same error. After
/// `IO_TRIES` such tries, the pauses between them grow, up to `IO_PAUSE_MAX`.
const GOES_ON_FOR: Duration = Duration::from_secs(10);
const IO_TRIES: u32 = 3;
const IO_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Whether a process came by a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// It did not.
    Local,
    /// It is the target of one, and was not released.
    Incoming,
    /// It was released.
    Arrived,
}

/// Whether a process has its guardian.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Guard {
    Missing,
    /// The last try to start one has failed.
    Failed(Fault),
    Present,
}

/// The guest's process.
#[derive(Clone, Debug)]
pub(super) struct Process {
    id: ProcessId,
    /// Number of the activation in which it was started or found; 0: before this daemon started. `None`: somebody
    /// started it while this node did not serve, so it is left alone.
    born: Option<u64>,
    run: DomainState,
    /// It was created paused, or arrived so, and has never run here: nobody has paused it on purpose.
    fresh: bool,
    origin: Origin,
    guard: Guard,
    /// Whether it is frozen; `None`: the previous daemon process may have frozen it.
    frozen: Option<bool>,
    killed: Option<(KillReason, Instant)>,
    /// Back-off: the hypervisor gets no order for it before this time.
    pause_until: Instant,
    /// How many times in a row it was resumed after a disk error, and when last.
    io_tries: (u32, Instant),
    /// Which disk has which error, in the hypervisor's words.
    disk_error: Option<String>,
}

impl Process {
    /// A process that was just found. `run`: what the hypervisor says, if it has answered.
    pub(super) fn new(
        now: Instant,
        id: ProcessId,
        origin: Origin,
        born: Option<u64>,
        fresh: bool,
        run: Option<DomainState>,
    ) -> Self {
        let (born, assumed) = match origin {
            Origin::Incoming => (None, DomainState::Paused(PauseReason::Other)),
            Origin::Local | Origin::Arrived => (born, DomainState::Running),
        };
        let mut process = Self {
            id,
            born,
            run: assumed,
            fresh,
            origin,
            guard: Guard::Missing,
            frozen: (born != Some(0)).then_some(false),
            killed: None,
            pause_until: now,
            io_tries: (0, now),
            disk_error: None,
        };
        process.note_run(run.unwrap_or(assumed));
        process
    }

    pub(super) fn id(&self) -> ProcessId {
        self.id
    }

    pub(super) fn born(&self) -> Option<u64> {
        self.born
    }

    pub(super) fn is_foreign(&self) -> bool {
        self.born.is_none()
    }

    pub(super) fn is_fresh(&self) -> bool {
        self.fresh
    }

    pub(super) fn is_incoming(&self) -> bool {
        self.origin == Origin::Incoming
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

    pub(super) fn run(&self) -> DomainState {
        self.run
    }

    pub(super) fn runs(&self) -> bool {
        self.run == DomainState::Running
    }

    /// Whether the hypervisor may be given an order for it now.
    pub(super) fn takes_orders(&self, now: Instant) -> bool {
        self.killed.is_none() && now >= self.pause_until
    }

    /// Takes the result of a check that found this process again.
    pub(super) fn note_same(
        &mut self,
        now: Instant,
        run: Option<DomainState>,
        guarded: Option<bool>,
    ) {
        // Its guardian may have been killed or have run out of memory; then it needs another one.
        if guarded == Some(false) && self.is_guarded() {
            self.guard = Guard::Missing;
        }
        let Some(run) = run else { return };
        self.note_run(run);
        let (tries, last) = &mut self.io_tries;
        if run == DomainState::Running && now.since(*last) >= GOES_ON_FOR {
            *tries = 0;
        }
    }

    fn note_run(&mut self, run: DomainState) {
        self.fresh &= run != DomainState::Running;
        self.run = match run {
            DomainState::Paused(PauseReason::Other | PauseReason::Migration) if self.fresh => {
                DomainState::Paused(PauseReason::Starting)
            }
            // An answer from before the process existed, or after it had ended.
            DomainState::Off(_) => return,
            run => run,
        };
    }

    pub(super) fn note_disk_error(&mut self, error: Option<String>) {
        self.disk_error = error;
    }

    /// Takes the result of the order to guard it.
    pub(super) fn note_guard(&mut self, now: Instant, result: Result<(), Fault>) {
        (self.guard, self.pause_until) = match result {
            // A guest that was created paused and is guarded now may run at once.
            Ok(()) => (Guard::Present, now),
            Err(fault) => (Guard::Failed(fault), now.plus(LOOK_EVERY)),
        };
    }

    pub(super) fn begin_activation(&mut self, activation: ActivationFacts) {
        // This guest has used the volume through the other node. After a loss of writes it counts as older than
        // this activation, and is killed.
        self.born
            .get_or_insert(activation.number - u64::from(activation.lossy));
    }

    /// Makes the target of a migration the guest of this activation. Returns `false` if it is none, or was killed.
    pub(super) fn arrive(&mut self, activation: u64) -> bool {
        let is_waiting = self.is_incoming() && self.killed.is_none();
        if is_waiting {
            self.born = Some(activation);
            self.origin = Origin::Arrived;
            self.fresh = true;
            self.note_run(self.run);
        }
        is_waiting
    }

    /// Whether it has to be resumed now; that then counts as a try. `starts`: twinblk starts this guest; `departs`: it
    /// has begun to migrate it away.
    pub(super) fn begin_resume(&mut self, now: Instant, starts: bool, departs: bool) -> bool {
        match self.run {
            _ if self.frozen != Some(false) => false,
            DomainState::Paused(PauseReason::Starting) => starts || self.origin == Origin::Arrived,
            // The migration failed in its last moment. The hypervisor cannot know that the target never ran.
            DomainState::Paused(PauseReason::Migration) => departs,
            // Its disk was away, and is back.
            DomainState::Paused(PauseReason::IoError) => {
                let (tries, last) = self.io_tries;
                let is_due = tries == 0 || now >= last.plus(self.io_pause());
                if is_due {
                    self.io_tries = (tries + 1, now);
                }
                is_due
            }
            _ => false,
        }
    }

    /// Notes that the order to resume it has ended.
    pub(super) fn note_resume(&mut self, now: Instant) {
        self.pause_until = now.plus(LOOK_AGAIN);
    }

    /// The signal that makes it frozen or not; `None` if none is needed.
    pub(super) fn set_frozen(&mut self, frozen: bool) -> Option<Order> {
        if self.killed.is_some() || self.frozen.replace(frozen) == Some(frozen) {
            return None;
        }
        Some(match frozen {
            true => Order::Freeze(self.id),
            false => Order::Thaw(self.id),
        })
    }

    /// The signal that kills it; `None` if it has just got that.
    pub(super) fn kill(&mut self, now: Instant, why: KillReason) -> Option<Order> {
        if self.kill_again_at().is_some_and(|at| now < at) {
            return None;
        }
        self.killed = Some((why, now));
        Some(Order::Kill(self.id))
    }

    fn kill_again_at(&self) -> Option<Instant> {
        self.killed.map(|(_, at)| at.plus(KILL_AGAIN))
    }

    pub(super) fn deadlines(&self) -> [Option<Instant>; 2] {
        [self.kill_again_at(), Some(self.pause_until)]
    }

    /// The state to show while twinblk neither signals nor stops it. `astray`: why its disk is not the resource.
    pub(super) fn state(&self, now: Instant, astray: Option<&Fault>) -> State {
        let unguarded = match &self.guard {
            Guard::Failed(fault) => Some(fault.clone()),
            Guard::Missing | Guard::Present => None,
        };
        match (self.run, astray) {
            (DomainState::Paused(PauseReason::Starting), _) => match unguarded {
                None => State::Starting,
                Some(fault) => State::WaitingToRetry {
                    until: self.pause_until,
                    fault,
                },
            },
            _ if self.fails_again(now) => State::DiskFails {
                astray: astray.cloned(),
                error: self.disk_error.clone(),
            },
            (DomainState::Paused(why), _) => State::Paused(why),
            // The other node has to know it in any case: it would boot the guest from older data.
            (_, Some(fault)) => State::Unmirrored(fault.clone()),
            (_, None) => State::Running { unguarded },
        }
    }

    /// How long it is left paused after another disk error.
    fn io_pause(&self) -> Duration {
        let doublings = self.io_tries.0.saturating_sub(IO_TRIES);
        IO_PAUSE_MAX.min(LOOK_AGAIN * 2_u32.saturating_pow(doublings))
    }

    /// Whether its disk keeps returning errors although the resource is served.
    fn fails_again(&self, now: Instant) -> bool {
        let (tries, last) = self.io_tries;
        let has_stopped = self.run == DomainState::Paused(PauseReason::IoError);
        tries >= IO_TRIES && (has_stopped || now.since(last) < GOES_ON_FOR)
    }

    pub(super) fn check_invariants(&self) {
        assert!(!matches!(self.run, DomainState::Off(_)));
        assert!(self.origin != Origin::Arrived || self.born.is_some());
    }
}
