//! What a check of the guest's process and domain changes.

use core::time::Duration;

use replicator::types::Instant;

use super::migrating::{Migration, Reception};
use super::{GOES_ON_FOR, Guest, LOOK_AGAIN, LOOK_EVERY, LOOK_EVERY_AWAY, Process};
use crate::guests::facts::{
    DomainState, Fault, Order, PauseReason, ProcessId, ResourceRole, Seen, State, Stop,
};

impl Process {
    /// Takes the result of a check that found this process again.
    fn note_same(&mut self, now: Instant, run: Option<DomainState>, guarded: Option<bool>) {
        // Otherwise its guardian was killed or ran out of memory, and it needs another one.
        self.guarded &= guarded != Some(false);
        let Some(run) = run else { return };
        self.note_run(run);
        let (tries, last) = &mut self.io_tries;
        if run == DomainState::Running && now.since(*last) >= GOES_ON_FOR {
            *tries = 0;
        }
    }
}

impl Guest {
    /// Takes the result of a check that was made after the order `after`.
    pub(super) fn note_seen(&mut self, seen: Seen, after: Order) {
        let is_first_look = !core::mem::replace(&mut self.looked, true);
        let is_first_answer = self.note_answer(&seen.domain);
        self.astray = seen.astray;
        if let Some(process) = &mut self.process {
            process.disk_error = seen.disk_error;
        }
        // The guest runs, so what the hypervisor saves from now on is as new as the volume.
        self.saved_is_stale &= seen.process.is_none();
        match (seen.process, &mut self.process) {
            (Some(id), Some(known)) if known.id == id => {
                known.note_same(self.now, seen.domain.ok(), seen.guarded);
            }
            (Some(id), _) => {
                self.adopt(id, seen.domain.ok(), is_first_look, after);
            }
            (None, _) => self.note_no_process(&seen.domain, is_first_answer),
        }
        self.look_at = self.now.plus(self.look_pause());
    }

    /// Notes whether the hypervisor answers and knows the domain. Returns whether this is its first answer.
    fn note_answer(&mut self, domain: &Result<DomainState, Fault>) -> bool {
        self.misses = if domain.is_ok() {
            0
        } else {
            self.misses.saturating_add(1)
        };
        if self.misses > 0 {
            // A second check at once would miss it, too.
            self.doubts = 0;
        }
        // A single miss may only mean that the hypervisor is restarting.
        self.known_there = match self.misses {
            0 => true,
            1 => self.known_there,
            _ => false,
        };
        self.silent = matches!(domain, Err(fault) if *fault != Fault::NoDomain);
        !self.silent && !core::mem::replace(&mut self.answered, true)
    }

    /// Begins to watch a process that was not known yet; `run`: what the hypervisor says, if it has answered.
    fn adopt(
        &mut self,
        id: ProcessId,
        run: Option<DomainState>,
        is_first_look: bool,
        after: Order,
    ) {
        let fresh = after == Order::Create || self.late_create.is_some();
        let born = self.birth(is_first_look, after);
        let (born, migration, assumed) = match self.reception {
            Reception::None => (born, Migration::None, DomainState::Running),
            _ => (
                None,
                Migration::Incoming,
                DomainState::Paused(PauseReason::Other),
            ),
        };
        let mut process = Process {
            id,
            born,
            run: assumed,
            fresh,
            migration,
            guarded: false,
            unguarded: None,
            frozen: (born != Some(0)).then_some(false),
            killed: None,
            pause_until: self.now,
            io_tries: (0, self.now),
            disk_error: None,
        };
        process.note_run(run.unwrap_or(assumed));
        self.process = Some(process);
        // The previous daemon process may have asked this very guest.
        if !is_first_look {
            self.asked_to_go = None;
        }
        self.answered = true;
        self.blocked = None;
        self.retry = None;
        self.was_away = false;
        self.by_hand = false;
        self.ended = false;
        self.ordered_off = false;
        self.late = None;
        self.in_hand = false;
        self.unexplained_since = None;
    }

    /// Notes that the guest does not run; `is_first_answer`: the hypervisor has answered for the first time.
    fn note_no_process(&mut self, domain: &Result<DomainState, Fault>, is_first_answer: bool) {
        if self.process.is_some() {
            self.note_gone();
        }
        match domain {
            Ok(DomainState::Off(how)) if is_first_answer && how.is_meant() => {
                self.note_earlier_end(*how);
            }
            // It has only just ended. The next answer says how, and counts as the first one.
            Ok(DomainState::ShuttingDown) if is_first_answer => self.answered = false,
            _ => {}
        }
        self.note_end(domain);
    }

    /// Number of the activation that a newly found process belongs to; `after`: the order that was just carried out.
    fn birth(&mut self, first_look: bool, after: Order) -> Option<u64> {
        let late = self.late_create.take();
        match self.role {
            _ if after == Order::Create => self.created_in,
            _ if late.is_some() => late,
            _ if first_look => Some(0),
            ResourceRole::Primary(activation) => Some(activation.number),
            ResourceRole::Secondary { .. } if self.settings.forwards => None,
            // A guest does not start without its disk, so this one had it while this node still served.
            ResourceRole::Secondary { .. } => Some(self.newest),
        }
    }

    /// Whether no change is expected, and nothing waits for the next check.
    pub(super) fn is_settled(&self) -> bool {
        let lasts = matches!(
            self.state(),
            State::Running { .. }
                | State::Paused(PauseReason::Other)
                | State::Off
                | State::OffByHand
                | State::Ended
                | State::Left
        );
        let is_expected = self.unexplained_since.is_some() || self.reception != Reception::None;
        lasts && self.stop == Stop::No && !is_expected
    }

    fn look_pause(&self) -> Duration {
        let changing = self
            .process
            .as_ref()
            .is_some_and(|it| it.run != DomainState::Running);
        match self.role {
            // An order to stop waits for a check that is made after it.
            _ if self.stop != Stop::No && !self.stopping.looked => Duration::ZERO,
            // So does the start of a guest after a migration that was given up.
            _ if matches!(self.reception, Reception::Abandoned(_)) => Duration::ZERO,
            _ if self.reception != Reception::None => LOOK_AGAIN,
            _ if changing || self.unexplained_since.is_some() => LOOK_AGAIN,
            // Somebody may start the guest with its old saved memory.
            _ if self.saved_is_stale && self.known_there => LOOK_AGAIN,
            ResourceRole::Primary(_) => LOOK_EVERY,
            ResourceRole::Secondary { .. } if self.misses == 1 => LOOK_EVERY,
            ResourceRole::Secondary { .. } => LOOK_EVERY_AWAY,
        }
    }
}
