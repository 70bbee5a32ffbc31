//! The steady state: reads and writes stream by, and nothing waits.
//!
//! After each input [`Engine::pump`] checks everything that the input may have made possible. During a mere stream of
//! reads and writes there is nothing to do, some hundred thousand times a second, and checking costs as much as the
//! writes themselves. So once a full check has found nothing, the engine is *calm*: it handles inputs of the stream
//! without checking, until one of them leaves something waiting or reports a change, and for [`Engine::CALM_TIME`] at
//! most. A resync may run meanwhile: each of its own steps is followed by a full check.
//!
//! This is only a shortcut: with and without it the engine emits the same actions and ends in the same state. All
//! tests of the engine verify that on a copy of it (`tests/calm.rs`).

use core::time::Duration;

use super::replication::session::Phase;
use super::{Action, Engine, GuestKind, Input};
use crate::protocol::Message;
use crate::types::Instant;
use crate::types::time::earliest;

impl Engine {
    /// How long checks are skipped at most: short compared with every deadline, long compared with a write.
    const CALM_TIME: Duration = Duration::from_millis(1);

    /// Whether the input belongs to a mere stream of reads and writes. [`Self::stays_calm`] sees what it changes.
    pub(super) fn is_of_stream(input: &Input) -> bool {
        match input {
            Input::Guest(guest) => {
                matches!(guest.kind, GuestKind::Write { .. } | GuestKind::Read { .. })
            }
            Input::DiskDone { result, .. } => result.is_ok(),
            Input::Received { message, .. } => matches!(
                message,
                Message::Data { .. } | Message::WriteAck { .. } | Message::ReceiveAck { .. }
            ),
            _ => false,
        }
    }

    /// Whether there is still nothing to check after an input of the stream that led to `actions`.
    pub(super) fn stays_calm(&self, actions: &[Action]) -> bool {
        let streams = |action: &Action| {
            matches!(
                action,
                Action::Disk { .. } | Action::Send { .. } | Action::Complete { .. }
            )
        };
        self.now < self.calm_until && self.nobody_waits() && actions.iter().all(streams)
    }

    /// After a full check: sets until when none is needed.
    pub(super) fn note_calm(&mut self) {
        let calm = self.nobody_waits() && self.nothing_goes_on();
        self.calm_until = if calm {
            let asked = earliest(self.next_deadline(), self.disk.prompt_until(&self.config));
            let until = self.now.plus(Self::CALM_TIME);
            asked.map_or(until, |deadline| deadline.min(until))
        } else {
            Instant::ZERO
        };
    }

    /// Whether nothing waits that an input of the stream may have left waiting.
    fn nobody_waits(&self) -> bool {
        let repairs = self.repair.has_waiting();
        let rounds = !self.rounds.is_running()
            && !self.rounds.is_starved()
            && !self.write_log.unretired_is_long();
        // The first mark must be reported to the controller.
        let told = self.reports.knows_of_marks(&self.disk);
        let lag = !self.lag_is_due() && !self.congestion.has_waiting();
        !self.guests.has_queued() && !repairs && rounds && told && lag
    }

    /// Whether nothing is under way that changes only by other inputs or with time.
    fn nothing_goes_on(&self) -> bool {
        let replicates = self
            .peer
            .session()
            .is_none_or(|session| match &session.phase {
                Phase::MirrorSource | Phase::MirrorTarget => true,
                Phase::SyncSource(source) => !source.is_exchanging(),
                Phase::SyncTarget(target) => target.pulling,
                _ => false,
            });
        let serves = match self.authority.is_active() {
            true => self.authority.is_serving() && (!self.strict() || self.peer.is_equal()),
            false => !self.guests.has_writes(),
        };
        let orders = self.quiesce.holds_guests()
            || self.leave.gives_up_disk()
            || self.authority.is_draining()
            || self.peer.is_recording()
            || self.rounds.is_awaited()
            || self.guests.is_suspended()
            || self.invalidate.is_pending()
            || self.grow.is_running()
            || self.shrink.is_running();
        let compares = self.verify.is_running()
            || self.disk.ops().comparing_ops() > 0
            || self.verify.owes_digests();
        let disk = self.disk.is_attached() && !self.disk.is_late();
        replicates && serves && disk && !orders && !compares && self.disk.ops().meta_ops() == 0
    }
}
