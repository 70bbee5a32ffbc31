//! Finds out why a guest ended, and whether it is started again.

use core::time::Duration;

use replicator::types::Instant;

use super::migrating::Migration;
use super::{CRASH_WINDOW, CRASHES_MAX, Guest};
use crate::guests::facts::{Blocked, DomainState, Ended, Fault, PrimaryChange, ResourceRole, Stop};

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

/// How long a killed guest may take to end: the kernel has to free its memory.
const DIES_WITHIN: Duration = Duration::from_secs(10);

/// A guest that ended after the order to shut down had given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Late {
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

impl Guest {
    /// Whether it shut down as requested, but later than the order waited, and is about to be started again. Until
    /// then, the other node can have it.
    #[must_use]
    pub fn went_late(&self) -> bool {
        let is_off = self.process.is_none() && self.settings.starts;
        // Somebody who uses its volume wants it here.
        let is_free = self.used_since.is_none() && !self.is_left_off();
        is_off && is_free && self.late_until().is_some()
    }

    pub(super) fn late_until(&self) -> Option<Instant> {
        match self.late {
            Some(Late::Until { start, .. }) => Some(start),
            Some(Late::Perhaps) | None => None,
        }
    }

    /// Puts off the restart of a guest that shut down late while another resource is moved: that one may need a minute
    /// to shut down, and this one has its turn after it.
    pub(super) fn hold_late(&mut self) {
        if let Some(Late::Until { start, latest }) = &mut self.late
            && self.moves
        {
            *start = self.now.plus(LATE_PAUSE).min(*latest);
        }
    }

    /// Handles the end of the process; the reason for it decides what becomes of the guest.
    pub(super) fn note_gone(&mut self) {
        let Some(process) = self.process.take() else {
            return;
        };
        self.look_at = self.now;
        self.doubts = 0;
        if process.migration == Migration::Incoming {
            // It has never been this node's guest.
            return;
        }
        let asked = self.was_asked();
        let killed = process.killed.is_some() || self.is_outlived();
        // With frozen automation and no order that waits for its end, the guest stays off: somebody may be working on
        // its disk.
        self.ended |= self.still && self.stop == Stop::No && !killed;
        // During a migration it may also be switched off, or crash: the hypervisor says which.
        let awaited = !matches!(self.stop, Stop::No | Stop::Migrates) && !self.stopping.failed;
        // An activation that began while it ran may have taken it for one that is off.
        self.ended &= !awaited;
        self.ordered_off = awaited;
        if killed || awaited {
            // It was ended by twinblk, so it starts again wherever the volume stays.
        } else if asked {
            self.late = Some(Late::Perhaps);
            self.unexplained_since = Some(self.now);
        } else if process.run == DomainState::ShuttingDown {
            // The hypervisor had reported the shutdown, and may be gone with the guest: the whole host may be going
            // down.
            self.by_hand = true;
        } else {
            self.unexplained_since = Some(self.now);
        }
    }

    /// Whether it was asked to shut down so recently that this is why it ends now.
    fn was_asked(&self) -> bool {
        let within = match self.standby {
            true => GOES_WITHIN_IN_STANDBY,
            false => GOES_WITHIN,
        };
        let asked = self.asked_to_go;
        asked.is_some_and(|at| self.now.since(at) < within)
    }

    /// Forgets that people wanted it off here: that ends when the other node has the volume. This daemon may be killed
    /// after the next takeover, and its successor would not know that there was one.
    pub(super) fn note_away(&mut self) {
        self.by_hand = false;
        self.in_hand = false;
        self.departs = false;
        self.was_away |= self.process.is_none();
    }

    /// Notes how it ended before this daemon started, if that was not by an order that awaited its end.
    pub(super) fn note_earlier_end(&mut self, how: Ended) {
        if self.was_away || self.has_departed(how) {
            return;
        }
        let stays = match self.role {
            ResourceRole::Secondary { .. } => true,
            ResourceRole::Primary(activation) => activation.change == PrimaryChange::None,
        };
        // The previous daemon process would have known if this was by hand all the same.
        if stays && how == Ended::ByHand && !self.by_hand && self.was_asked() {
            self.late = Some(Late::since(self.now));
        } else {
            self.by_hand = stays;
        }
    }

    /// Takes what the hypervisor says about how a guest ended.
    pub(super) fn note_end(&mut self, domain: &Result<DomainState, Fault>) {
        let Some(since) = self.unexplained_since else {
            return;
        };
        // A hypervisor that has not noticed yet is asked again, and so is one that does not answer.
        let noticed = match domain {
            Ok(state) => matches!(state, DomainState::Off(_)),
            Err(_) => self.now.since(since) >= EXPLANATION_PATIENCE,
        };
        if !noticed {
            return;
        }
        self.unexplained_since = None;
        let was_asked = self.late.take().is_some();
        let outlived_at = self.outlived_at;
        let was_killed = outlived_at.is_some_and(|at| since.since(at) < DIES_WITHIN);
        match domain {
            Ok(DomainState::Off(how)) if self.has_departed(*how) => self.ended = false,
            Ok(DomainState::Off(Ended::ByHand)) if was_asked => {
                self.late = Some(Late::since(self.now));
            }
            Ok(DomainState::Off(how)) if how.is_meant() => self.by_hand = true,
            _ if was_killed => {}
            _ => self.note_crash(),
        }
    }

    fn note_crash(&mut self) {
        self.ended = true;
        self.crashes.push_back(self.now);
        while self
            .crashes
            .front()
            .is_some_and(|at| self.now.since(*at) > CRASH_WINDOW)
        {
            self.crashes.pop_front();
        }
        if self.crashes.len() > CRASHES_MAX {
            self.crashes.clear();
            self.blocked = Some(Blocked::Flapping);
        }
    }
}
