//! Why a guest is off, and whether that leaves it to people to start it again.

use core::time::Duration;

use replicator::types::Instant;

use super::Memo;
use super::authority::Authority;
use super::migration::Migration;
use crate::guests::facts::{Blocked, DomainState, Ended, Fault, PrimaryChange, State};

/// A guest that shuts down within this time after a request is taken to have followed it, even if the order has given
/// up waiting. Installing updates can take this long.
const GOES_WITHIN: Duration = Duration::from_secs(30 * 60);
/// Like [`GOES_WITHIN`], on a node in standby. There, a guest that shuts down later is switched off by people or by a
/// reboot of the host: if it were started again, it would be killed with its host.
const GOES_WITHIN_IN_STANDBY: Duration = Duration::from_secs(60);
/// Pause before a guest that shut down late is started again. A move that had asked it can go on meanwhile, and
/// anybody who wanted it off is using its disk by then.
const LATE_PAUSE: Duration = Duration::from_secs(20);
/// Longest such pause, while other resources are moved first.
const LATE_PAUSE_MAX: Duration = Duration::from_secs(300);
/// How long to wait for the hypervisor to say why a guest is off: it may only be starting itself.
const EXPLANATION_PATIENCE: Duration = Duration::from_secs(30);
/// A client that uses the volume for this long while the guest does not run is repairing or restoring it. A guest that
/// ended, or could not be created, leaves a connection only for a moment.
const HAND_PATIENCE: Duration = Duration::from_secs(3);

/// A guest that ended after the order to shut down had given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Late {
    /// The hypervisor has not said yet how it ended.
    Perhaps,
    /// It shut down.
    Until {
        /// When it is started again.
        start: Instant,
        /// Latest value of `start`, which is put off while other resources are moved.
        latest: Instant,
    },
}

impl Late {
    /// Of a guest that shut down at `end`.
    fn since(end: Instant) -> Self {
        Self::Until {
            start: end.plus(LATE_PAUSE),
            latest: end.plus(LATE_PAUSE_MAX),
        }
    }
}

/// How the guest's process has ended, as far as this node knows without the hypervisor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exit {
    /// An order waited for it.
    Ordered,
    /// twinblk has killed it.
    Killed,
    Unexpected {
        /// It stays off for as long as automation is frozen.
        stays_off: bool,
        was_shutting_down: bool,
    },
}

/// What is known about the time since the guest last ran.
#[derive(Clone, Debug, Default)]
pub(super) struct Downtime {
    /// When its last process was last asked to shut down: if it ends soon after that, nobody else wanted it off.
    asked_to_go: Option<Instant>,
    /// When its process ended by itself, as long as the hypervisor has not said why.
    unexplained_since: Option<Instant>,
    /// Somebody switched it off.
    by_hand: bool,
    /// It ended by itself in this activation and was not created again since.
    ended: bool,
    /// An order ended its last process.
    ordered_off: bool,
    /// It ended after the order that had asked it to shut down had given up. It is started here again only after a
    /// pause.
    late: Option<Late>,
    /// The guest has not run here since its volume was on the other node, or was new, or since `start`. So how it once
    /// ended here does not keep it off.
    was_away: bool,
    /// Since when a tool that uses its volume keeps it from being started again.
    used_since: Option<Instant>,
    /// Somebody used its volume for long enough to repair or restore it, so only people start it.
    in_hand: bool,
}

impl Downtime {
    pub(super) fn recall(&mut self, memo: &Memo) {
        self.by_hand = memo.by_hand;
        self.in_hand = memo.in_hand;
        self.was_away = memo.was_away;
        self.asked_to_go = memo.asked_to_go;
    }

    /// Its part of a memo.
    pub(super) fn memo(&self) -> Memo {
        Memo {
            by_hand: self.by_hand,
            in_hand: self.in_hand,
            was_away: self.was_away,
            asked_to_go: self.asked_to_go,
            ..Memo::default()
        }
    }

    /// `still`: automation is frozen; `has_stop`: an order keeps the guest off; `was_given_up`: its starts were.
    pub(super) fn begin_activation(
        &mut self,
        change: PrimaryChange,
        still: bool,
        has_stop: bool,
        was_given_up: bool,
    ) {
        // An order had stopped it: one that failed, or `secondary`. One that was given up before had not run.
        let was_stopped = (has_stop || self.ordered_off) && !self.ended && !was_given_up;
        if change != PrimaryChange::None {
            self.late = None;
            // Only then: why it has just ended may still turn out to be that somebody switched it off.
            self.unexplained_since = None;
        }
        // Nobody ordered this activation, so with frozen automation a guest that is off now stays off. But if it was
        // stopped by an order, it starts again.
        self.ended = still && change == PrimaryChange::None && !was_stopped;
    }

    /// Forgets that people wanted it off here: that ends when the other node has the volume. This daemon may be killed
    /// after the next takeover, and its successor would not know that there was one.
    pub(super) fn note_away(&mut self, has_process: bool) {
        self.by_hand = false;
        self.in_hand = false;
        self.was_away |= !has_process;
    }

    /// Forgets why it is off, for an operator's command to start it.
    pub(super) fn reset(&mut self) {
        *self = Self {
            was_away: true,
            ..Self::default()
        };
    }

    /// Notes that the guest is being created.
    pub(super) fn note_start(&mut self) {
        self.late = None;
    }

    /// Notes that a new process was found.
    pub(super) fn note_process(&mut self, is_first_look: bool) {
        *self = Self {
            // The previous daemon process may have asked this very guest.
            asked_to_go: self.asked_to_go.filter(|_| is_first_look),
            used_since: self.used_since,
            ..Self::default()
        };
    }

    pub(super) fn note_asked_to_go(&mut self, now: Instant) {
        self.asked_to_go = Some(now);
    }

    /// Notes the end of the process; `standby`: this node is in standby.
    pub(super) fn note_exit(&mut self, now: Instant, exit: Exit, standby: bool) {
        self.ordered_off = exit == Exit::Ordered;
        // An activation that began while it ran may have taken it for one that is off.
        self.ended &= !self.ordered_off;
        let Exit::Unexpected {
            stays_off,
            was_shutting_down,
        } = exit
        else {
            // It was ended by twinblk, so it starts again wherever the volume stays.
            return;
        };
        self.ended |= stays_off;
        if self.was_asked(now, standby) {
            self.late = Some(Late::Perhaps);
            self.unexplained_since = Some(now);
        } else if was_shutting_down {
            // The hypervisor had reported the shutdown, and may be gone with the guest: the whole host may be going
            // down.
            self.by_hand = true;
        } else {
            self.unexplained_since = Some(now);
        }
    }

    /// Whether it was asked to shut down so recently that this is why it ends now.
    fn was_asked(&self, now: Instant, standby: bool) -> bool {
        let within = match standby {
            true => GOES_WITHIN_IN_STANDBY,
            false => GOES_WITHIN,
        };
        let asked = self.asked_to_go;
        asked.is_some_and(|at| now.since(at) < within)
    }

    /// Notes how it ended before this daemon started, if that was not by an order that awaited its end. `stays`: the
    /// volume has not come from the other node since.
    pub(super) fn note_earlier_end(
        &mut self,
        now: Instant,
        how: Ended,
        stays: bool,
        standby: bool,
    ) {
        if self.was_away {
            return;
        }
        // The previous daemon process would have known if this was by hand all the same.
        if stays && how == Ended::ByHand && !self.by_hand && self.was_asked(now, standby) {
            self.late = Some(Late::since(now));
        } else {
            self.by_hand = stays;
        }
    }

    /// Takes what the hypervisor says about how a guest ended. Returns whether it has crashed.
    pub(super) fn explain(
        &mut self,
        now: Instant,
        domain: &Result<DomainState, Fault>,
        migration: &Migration,
        authority: &Authority,
    ) -> bool {
        // A hypervisor that has not noticed yet is asked again, and so is one that does not answer.
        let is_noticed = |since: &mut Instant| match domain {
            Ok(state) => matches!(state, DomainState::Off(_)),
            Err(_) => now.since(*since) >= EXPLANATION_PATIENCE,
        };
        let Some(since) = self.unexplained_since.take_if(is_noticed) else {
            return false;
        };
        let was_asked = self.late.take().is_some();
        match domain {
            Ok(DomainState::Off(how)) if migration.has_ended_it(*how) => self.ended = false,
            Ok(DomainState::Off(Ended::ByHand)) if was_asked => self.late = Some(Late::since(now)),
            Ok(DomainState::Off(how)) if how.is_meant() => self.by_hand = true,
            _ if authority.was_outlived_at(since) => {}
            _ => {
                self.ended = true;
                return true;
            }
        }
        false
    }

    /// Notes whether people are working on its volume while it does not run: only people start it from then on, even
    /// between two steps of their work. That counts only while its starts are given up, or it shut down late.
    pub(super) fn note_use(&mut self, now: Instant, is_used: bool, is_given_up: bool) {
        self.in_hand |= self
            .used_since
            .is_some_and(|since| now.since(since) >= HAND_PATIENCE);
        let waits = is_given_up || self.late.is_some();
        self.used_since = (waits && is_used).then_some(self.used_since.unwrap_or(now));
    }

    /// Puts off the restart of a guest that shut down late while another resource is moved: that one may need a minute
    /// to shut down, and this one has its turn after it.
    pub(super) fn put_off_restart(&mut self, now: Instant) {
        if let Some(Late::Until { start, latest }) = &mut self.late {
            *start = now.plus(LATE_PAUSE).min(*latest);
        }
    }

    /// When a guest that shut down late is started again.
    pub(super) fn late_until(&self) -> Option<Instant> {
        match self.late {
            Some(Late::Until { start, .. }) => Some(start),
            Some(Late::Perhaps) | None => None,
        }
    }

    pub(super) fn is_unexplained(&self) -> bool {
        self.unexplained_since.is_some()
    }

    /// Whether a tool uses its volume.
    pub(super) fn is_used(&self) -> bool {
        self.used_since.is_some()
    }

    pub(super) fn is_in_hand(&self) -> bool {
        self.in_hand
    }

    /// Whether its start has to wait for now.
    pub(super) fn holds_back(&self, now: Instant) -> bool {
        self.is_unexplained() || self.is_used() || self.late_until().is_some_and(|at| now < at)
    }

    /// The state of a guest that only people start here; `None` if twinblk may. `still`: automation is frozen.
    pub(super) fn left_off(&self, still: bool) -> Option<State> {
        if self.by_hand {
            Some(State::OffByHand)
        } else if self.in_hand {
            Some(State::Blocked(Blocked::InHand))
        } else {
            (still && self.ended).then_some(State::Ended)
        }
    }

    pub(super) fn check_invariants(&self, has_process: bool) {
        assert!(self.late != Some(Late::Perhaps) || self.is_unexplained());
        if has_process {
            assert!(!self.by_hand && !self.was_away && !self.is_unexplained() && !self.is_used());
            assert_eq!(self.late, None);
        }
    }
}
