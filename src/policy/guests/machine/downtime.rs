//! Tracks why a guest (a virtual machine) is off, to decide whether twinblk restarts it or leaves that to an operator.
//!
//! A guest that crashed, or that twinblk killed, is restarted. One that was switched off on purpose stays off, and so
//! does one whose *volume* (its replicated disk) somebody is repairing. Those reasons are forgotten once the peer node
//! has served the volume.
//!
//! The difficult case is a *late shutdown*. A move to the peer asks the guest to shut down, and gives up after five
//! minutes because the guest is installing updates. Ten minutes later the guest powers off. That looks like a
//! deliberate shutdown, but nobody wanted the guest off, so it is restarted after a short delay.
//!
//! An *activation* is one uninterrupted term of this node as Primary, the node that serves the volume. While an
//! operator has *frozen automation*, a guest that ends by itself is not restarted. A node in *standby* is being emptied
//! of guests, for example before a reboot.

use core::time::Duration;

use replicator::types::Instant;

use super::Memo;
use super::authority::Authority;
use super::migration::Migration;
use crate::guests::facts::{Blocked, DomainState, Ended, Fault, PrimaryChange, State};

/// A shutdown within this time after a request counts as the response to it, even if the command has timed out.
/// Installing updates can take this long.
const LATE_SHUTDOWN_WINDOW: Duration = Duration::from_secs(30 * 60);
/// Like [`LATE_SHUTDOWN_WINDOW`], on a node in standby. A later shutdown there is caused by an operator or by a reboot
/// of the host. If the guest were restarted, it would be killed with its host.
const LATE_SHUTDOWN_WINDOW_IN_STANDBY: Duration = Duration::from_secs(60);
/// An exit within this time after twinblk has told the hypervisor to destroy the guest is the result of that. libvirt
/// waits 15 s for QEMU to obey SIGTERM, and then for SIGKILL to work.
const DESTROY_WINDOW: Duration = Duration::from_secs(60);
/// Delay before a guest that shut down late is restarted. The move that requested the shutdown can continue meanwhile,
/// and anybody who wanted the guest off is using its disk by then.
const RESTART_DELAY: Duration = Duration::from_secs(20);
/// Upper limit of that delay, which is extended while other resources are moved first.
const RESTART_DELAY_MAX: Duration = Duration::from_secs(300);
/// How long to wait for the hypervisor to say why a guest is off. The hypervisor itself may still be starting.
pub(super) const EXIT_REASON_TIMEOUT: Duration = Duration::from_secs(30);
/// A client that uses the volume for this long while the guest does not run is repairing or restoring it. A guest that
/// ended, or could not be created, leaves a connection only for a moment.
const REPAIR_THRESHOLD: Duration = Duration::from_secs(3);

/// A guest that ended after the command that requested its shutdown had timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LateShutdown {
    /// The hypervisor has not said yet how it ended.
    Unconfirmed,
    /// It shut down.
    Confirmed {
        /// When it is started again.
        start: Instant,
        /// Upper limit of `start`, which is postponed while other resources are moved.
        latest: Instant,
    },
}

impl LateShutdown {
    /// The restart times of a guest that shut down at `end`.
    fn since(end: Instant) -> Self {
        Self::Confirmed {
            start: end.plus(RESTART_DELAY),
            latest: end.plus(RESTART_DELAY_MAX),
        }
    }
}

/// How the guest's process has ended, as far as this node knows without the hypervisor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exit {
    /// A stop request was waiting for the exit.
    Ordered,
    /// twinblk has killed it.
    Killed,
    /// Neither of the above.
    Unexpected {
        /// The guest stays off for as long as automation is frozen.
        stays_off: bool,
        /// The hypervisor had last reported the guest as shutting down.
        was_shutting_down: bool,
    },
}

/// What is known about the time since the guest last ran.
#[derive(Clone, Debug, Default)]
pub(super) struct Downtime {
    /// When the guest was last asked to shut down. An exit soon afterwards is attributed to that request.
    shutdown_requested_at: Option<Instant>,
    /// When the hypervisor was last told to destroy the guest. Its report does not say who has told it.
    destroyed_at: Option<Instant>,
    /// When the process exited unexpectedly; cleared once the hypervisor has said why.
    unexplained_since: Option<Instant>,
    /// Somebody has switched the guest off on purpose.
    switched_off: bool,
    /// The guest has ended by itself in this activation, and was not created again since. This keeps it off while
    /// automation is frozen.
    ended: bool,
    /// A stop request ended its last process.
    stopped_on_request: bool,
    /// Set after a late shutdown, which delays the restart.
    late: Option<LateShutdown>,
    /// The guest has not run here since the peer served its volume, the volume was created, or an operator ran `twinadm
    /// start`. So the way it last ended here does not keep it off.
    was_away: bool,
    /// Since when another client has been using the volume, which delays the restart.
    used_since: Option<Instant>,
    /// Somebody used the volume for long enough to repair or restore it, so only an operator starts the guest.
    under_repair: bool,
}

impl Downtime {
    /// Restores the fields that the previous daemon process saved.
    pub(super) fn recall(&mut self, memo: &Memo) {
        self.switched_off = memo.by_hand;
        self.under_repair = memo.in_hand;
        self.was_away = memo.was_away;
        self.shutdown_requested_at = memo.asked_to_go;
        self.destroyed_at = memo.destroyed_at;
    }

    /// The fields that have to survive a restart of the daemon.
    pub(super) fn memo(&self) -> Memo {
        Memo {
            by_hand: self.switched_off,
            in_hand: self.under_repair,
            was_away: self.was_away,
            asked_to_go: self.shutdown_requested_at,
            destroyed_at: self.destroyed_at,
            ..Memo::default()
        }
    }

    /// Notes that this node has become Primary; `change` is `None` if it was the previous Primary, too. `has_stop` says
    /// that a stop request keeps the guest off, and `was_given_up` that its start had been given up.
    pub(super) fn begin_activation(
        &mut self,
        change: PrimaryChange,
        automation_frozen: bool,
        has_stop: bool,
        was_given_up: bool,
    ) {
        // Whether a command has stopped the guest, such as a failed move or `twinadm secondary`. A guest whose start
        // had been given up was not running, so the command did not stop it.
        let was_stopped = (has_stop || self.stopped_on_request) && !self.ended && !was_given_up;
        // A change of the Primary makes the cause of an earlier exit irrelevant. Without such a change, the exit may
        // still turn out to be a deliberate shutdown.
        if change != PrimaryChange::None {
            self.late = None;
            self.unexplained_since = None;
        }
        // If the Primary has not changed, no operator asked for this activation. With frozen automation, a guest that
        // is off then stays off, unless a command had stopped it.
        self.ended = automation_frozen && change == PrimaryChange::None && !was_stopped;
    }

    /// Notes that the peer serves the volume, or has served it, which ends an operator's decision to keep the guest off
    /// here. The decision is dropped now, because this daemon may be killed after the next takeover, and the next
    /// daemon process would not know of that takeover.
    pub(super) fn note_peer_served(&mut self, has_process: bool) {
        self.switched_off = false;
        self.under_repair = false;
        self.was_away |= !has_process;
    }

    /// Forgets why it is off, for an operator's command to start it.
    pub(super) fn reset(&mut self) {
        *self = Self {
            was_away: true,
            ..Self::default()
        };
    }

    /// Treats a guest that was switched off like one that has crashed, for `restart = "always"`. Returns whether it was
    /// switched off.
    pub(super) fn override_switch_off(&mut self) -> bool {
        self.ended |= self.switched_off;
        core::mem::take(&mut self.switched_off)
    }

    /// Notes that the guest is being created.
    pub(super) fn note_start(&mut self) {
        (self.late, self.destroyed_at) = (None, None);
    }

    /// Notes that a new process was found.
    pub(super) fn note_process(&mut self, is_first_probe: bool) {
        *self = Self {
            // A process that the first probe finds may predate this daemon, so the saved requests apply to it.
            shutdown_requested_at: self.shutdown_requested_at.filter(|_| is_first_probe),
            destroyed_at: self.destroyed_at.filter(|_| is_first_probe),
            used_since: self.used_since,
            ..Self::default()
        };
    }

    pub(super) fn note_shutdown_request(&mut self, now: Instant) {
        self.shutdown_requested_at = Some(now);
    }

    pub(super) fn note_destroy(&mut self, now: Instant) {
        self.destroyed_at = Some(now);
    }

    /// Whether an exit now is twinblk's doing, even if the command or the daemon that has ordered it has ended.
    pub(super) fn is_being_destroyed(&self, now: Instant) -> bool {
        (self.destroyed_at).is_some_and(|at| now.since(at) < DESTROY_WINDOW)
    }

    /// Notes the end of the process; `standby`: this node is in standby.
    pub(super) fn note_exit(&mut self, now: Instant, exit: Exit, standby: bool) {
        self.stopped_on_request = exit == Exit::Ordered;
        // An activation that began while the guest ran may have set `ended`, as if the guest were off.
        self.ended &= !self.stopped_on_request;
        let Exit::Unexpected {
            stays_off,
            was_shutting_down,
        } = exit
        else {
            // twinblk ended the guest, so it is restarted on whichever node serves the volume.
            return;
        };
        self.ended |= stays_off;
        if self.was_asked(now, standby) {
            self.late = Some(LateShutdown::Unconfirmed);
            self.unexplained_since = Some(now);
        } else if was_shutting_down {
            // The hypervisor had reported the shutdown, and may be gone with the guest: the whole host may be going
            // down.
            self.switched_off = true;
        } else {
            self.unexplained_since = Some(now);
        }
    }

    /// Whether the guest was asked to shut down so recently that an exit now counts as its response.
    pub(super) fn was_asked(&self, now: Instant, standby: bool) -> bool {
        let within = match standby {
            true => LATE_SHUTDOWN_WINDOW_IN_STANDBY,
            false => LATE_SHUTDOWN_WINDOW,
        };
        let asked = self.shutdown_requested_at;
        asked.is_some_and(|at| now.since(at) < within)
    }

    /// Notes a deliberate end from before this daemon started, which no stop request was waiting for. `stays` says that
    /// the volume has not moved here from the peer since.
    pub(super) fn note_earlier_end(
        &mut self,
        now: Instant,
        how: Ended,
        stays: bool,
        standby: bool,
    ) {
        if self.was_away || self.is_being_destroyed(now) {
            return;
        }
        // This is a late shutdown, unless the previous daemon process recorded it as deliberate.
        if stays && how == Ended::ByHand && !self.switched_off && self.was_asked(now, standby) {
            self.late = Some(LateShutdown::since(now));
        } else {
            self.switched_off = stays;
        }
    }

    /// Classifies an unexplained exit by the hypervisor's report. Returns whether the guest has crashed.
    /// `Ended::ByHand` is a clean shutdown, and `is_meant` also covers a guest that somebody has destroyed, saved or
    /// migrated.
    pub(super) fn explain(
        &mut self,
        now: Instant,
        domain: &Result<DomainState, Fault>,
        migration: &Migration,
        authority: &Authority,
    ) -> bool {
        // A hypervisor that has not noticed yet is asked again, and so is one that does not answer.
        let is_answer_final = |since: &mut Instant| match domain {
            Ok(state) => matches!(state, DomainState::Off(_)),
            Err(_) => now.since(*since) >= EXIT_REASON_TIMEOUT,
        };
        let Some(since) = self.unexplained_since.take_if(is_answer_final) else {
            return false;
        };
        let was_asked = self.late.take().is_some();
        // An exit is no crash if twinblk's migration, a shutdown request, an operator, or a kill for an expired lease
        // has caused it.
        match domain {
            Ok(DomainState::Off(how)) if migration.caused_exit(*how) => self.ended = false,
            Ok(DomainState::Off(Ended::ByHand)) if was_asked => {
                self.late = Some(LateShutdown::since(now))
            }
            Ok(DomainState::Off(how)) if how.is_meant() => self.switched_off = true,
            _ if authority.may_have_been_fenced_at(since) => {}
            _ => {
                self.ended = true;
                return true;
            }
        }
        false
    }

    /// Notes whether another client uses the volume while the guest is off. After sustained use only an operator starts
    /// the guest, so that it does not boot between two steps of a repair. Use counts only while the start is given up,
    /// or after a late shutdown.
    pub(super) fn note_use(&mut self, now: Instant, is_used: bool, is_given_up: bool) {
        self.under_repair |= self
            .used_since
            .is_some_and(|since| now.since(since) >= REPAIR_THRESHOLD);
        let waits = is_given_up || self.late.is_some();
        self.used_since = (waits && is_used).then_some(self.used_since.unwrap_or(now));
    }

    /// Postpones the restart after a late shutdown while another resource is being moved. The other guest may need a
    /// minute to shut down, and this one is moved after it.
    pub(super) fn postpone_restart(&mut self, now: Instant) {
        if let Some(LateShutdown::Confirmed { start, latest }) = &mut self.late {
            *start = now.plus(RESTART_DELAY).min(*latest);
        }
    }

    /// When a guest that shut down late is started again.
    pub(super) fn late_restart_at(&self) -> Option<Instant> {
        match self.late {
            Some(LateShutdown::Confirmed { start, .. }) => Some(start),
            Some(LateShutdown::Unconfirmed) | None => None,
        }
    }

    pub(super) fn is_switched_off(&self) -> bool {
        self.switched_off
    }

    pub(super) fn is_unexplained(&self) -> bool {
        self.unexplained_since.is_some()
    }

    /// Whether a tool uses its volume.
    pub(super) fn is_used(&self) -> bool {
        self.used_since.is_some()
    }

    pub(super) fn is_under_repair(&self) -> bool {
        self.under_repair
    }

    /// Whether the guest's start has to wait: for the cause of its exit, for another client of its volume, or for the
    /// delay after a late shutdown.
    pub(super) fn delays_start(&self, now: Instant) -> bool {
        self.is_unexplained() || self.is_used() || self.late_restart_at().is_some_and(|at| now < at)
    }

    /// The state to report if only an operator may start the guest here; `None` if twinblk may.
    pub(super) fn manual_start_state(&self, automation_frozen: bool) -> Option<State> {
        if self.switched_off {
            Some(State::OffByHand)
        } else if self.under_repair {
            Some(State::Blocked(Blocked::UnderRepair))
        } else {
            (automation_frozen && self.ended).then_some(State::Ended)
        }
    }

    pub(super) fn check_invariants(&self, has_process: bool) {
        assert!(self.late != Some(LateShutdown::Unconfirmed) || self.is_unexplained());
        if has_process {
            assert!(
                !self.switched_off && !self.was_away && !self.is_unexplained() && !self.is_used()
            );
            assert_eq!(self.late, None);
        }
    }
}
