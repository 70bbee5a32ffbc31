//! The *pump*: the follow-up steps that the replication engine runs after an input, and the fast path that skips them.
//! One table lists the steps, with the conditions under which each has work.
//!
//! [`Engine::pump`] runs all steps in order; each does what the input may have made possible, and is cheap if there is
//! nothing. During a mere stream of reads and writes there is nothing to do, some hundred thousand times a second, and
//! checking costs as much as the writes themselves. So once a pump has left no step with work, the engine is *calm*: it
//! handles inputs of the stream without a pump, until one of them leaves something waiting or reports a change, and for
//! [`CALM_TIME`] at most. A resync may run meanwhile: each of its own steps is followed by a pump.
//!
//! This is only a shortcut: with and without it the engine emits the same actions and ends in the same state. All tests
//! of the engine verify that on a copy of it (`tests/calm.rs`).
//!
//! The *stream* is the inputs of ordinary I/O: guests' reads and writes, successful disk completions, replicated writes
//! and their acknowledgements. Steps named `pump_*` continue work that waits, `tick_*` act on deadlines, and `report_*`
//! emit events for the quorum controller. In the table, `it` is the engine.
//!
//! Besides reads, writes and resyncs, the steps drive these procedures: `pump_serving` starts to serve after a
//! promotion; `pump_give_up` and `pump_leave` move a Primary onto the peer's disk; `pump_exchange` sends the bitmap for
//! a resync; `pump_switch` changes the protocol; `pump_drain` waits for the disk before a takeover; `pump_quiesce`
//! flushes before a handover; `pump_greeting` sends the handshake.

use core::time::Duration;

use super::{Action, Engine, GuestKind, Input, Outbox};
use crate::protocol::Message;
use crate::types::Instant;
use crate::types::time::earliest;

/// How long pumps are skipped at most: short compared with every deadline, long compared with a write.
const CALM_TIME: Duration = Duration::from_millis(1);

/// Makes the pump, the conditions for skipping it, and the next deadline from one table, so that they cannot drift
/// apart.
///
/// A row names a method of the engine, and then when that step may have work:
/// * `waits`: an input of the stream may have left work for it. Checked after each such input.
/// * `busy`: it is in the middle of something that only other inputs begin. Checked after each pump.
/// * `due`: the time at which it needs `Input::Tick`.
///
/// A step without any of them has work only after inputs that are not of the stream, or together with another step.
macro_rules! steps {
    ($engine:ident; $($step:ident {
        $(waits: $waits:expr,)?
        $(busy: $busy:expr,)?
        $(due: $due:expr,)?
    })*) => {
        impl Engine {
            /// Does everything that the input may have made possible.
            pub(super) fn pump(&mut self, out: &mut Outbox) {
                $(self.$step(out);)*
            }

            fn any_waits(&self) -> bool {
                let $engine = self;
                $($(if $waits { return true; })?)*
                false
            }

            fn any_busy(&self) -> bool {
                let $engine = self;
                $($(if $busy { return true; })?)*
                false
            }

            pub(super) fn first_due(&self) -> Option<Instant> {
                let $engine = self;
                [$($($due,)?)*].into_iter().flatten().min()
            }
        }
    };
}

steps! {
    it;
    tick_disk {
        busy: !it.disk.is_attached() || it.disk.is_late(),
        due: it.disk.stall_deadline(it.now, &it.config),
    }
    pump_serving {
        busy: it.authority.is_starting(),
    }
    pump_no_quorum {
        due: it.guests.no_quorum_deadline(it.now, &it.config, &it.authority, it.strict()),
    }
    pump_give_up {
        busy: it.leave.is_detach_pending(),
    }
    pump_requests {
        waits: it.guests.has_queued() || it.needs_round(),
        busy: it.rounds.is_awaited(),
        due: it.idle_round_deadline(),
    }
    tick_comparing {
        busy: it.disk.ops().comparing_ops() > 0,
        due: it.verify.read_deadline(&it.config),
    }
    pump_throttle {
        due: it.throttle.deadline(),
    }
    pump_verify {
        busy: it.verify.is_running() || it.verify.owes_digests(),
        due: it.verify.deadline(),
    }
    pump_repair {
        waits: it.repair.has_waiting(),
    }
    tick_integrity {
        due: it.disk.integrity_deadline(it.authority.is_taking_over()),
    }
    tick_session {
        due: it.session_deadline(),
    }
    pump_exchange {
        busy: it.peer.is_exchanging(),
    }
    tick_target {
        busy: it.peer.is_recording(),
        due: it.target_deadline(),
    }
    pump_own_resync {
        busy: it.peer.is_diskless_pair(),
        due: it.own_resync_deadline(),
    }
    pump_leave {}
    pump_invalidate {
        busy: it.invalidate.is_pending(),
    }
    pump_grow {
        busy: it.grow.is_running(),
    }
    pump_shorten {
        busy: it.shrink.is_running(),
    }
    pump_switch {}
    pump_congestion {
        waits: it.lag_is_due() || it.congestion.has_waiting(),
        due: it.congestion_deadline(),
    }
    pump_detach {}
    pump_drain {
        busy: it.authority.is_draining(),
    }
    pump_quiesce {
        busy: it.quiesce.holds_guests(),
    }
    pump_suspend {
        busy: it.guests.is_suspended(),
    }
    tidy_secondary {
        busy: !it.authority.is_active() && it.guests.has_writes(),
    }
    pump_greeting {
        busy: it.peer.is_idle(),
    }
    // The next two steps start metadata writes, so they follow all steps that wait for idle metadata.
    tick_samples {
        waits: it.disk.are_samples_due(it.now, it.authority.is_taking_over()),
        due: it.disk.samples_deadline(it.authority.is_taking_over()),
    }
    pump_writeback {
        busy: it.disk.ops().meta_ops() > 0,
    }
    report_facts {
        waits: !it.reports.knows_of_marks(&it.disk),
        busy: it.reports.has_told_doubt(),
    }
    report_lost_peer {
        busy: it.strict() && !it.peer.is_equal(),
        due: it.peer.equality_awaited_until().filter(|at| *at > it.now),
    }
}

impl Engine {
    /// Pumps after an input that has led to the actions from `first` on, unless the engine stays calm. `is_stream_input`: see
    /// [`is_stream_io`].
    pub(super) fn finish_input(&mut self, is_stream_input: bool, first: usize, out: &mut Outbox) {
        if is_stream_input && self.stays_calm(&out[first..]) {
            #[cfg(test)]
            self.assert_calm();
            return;
        }
        self.pump(out);
        self.note_calm();
    }

    /// Whether there is still nothing to check after an input of the stream that led to `actions`.
    fn stays_calm(&self, actions: &[Action]) -> bool {
        let is_plain_io = |action: &Action| {
            matches!(
                action,
                Action::Disk { .. } | Action::Send { .. } | Action::Complete { .. }
            )
        };
        self.now < self.calm_until && !self.any_waits() && actions.iter().all(is_plain_io)
    }

    /// Sets `calm_until` after a pump: zero if any step has work, else the next deadline or the earliest time at which
    /// the disk could count as slow, but at most [`CALM_TIME`] from now.
    fn note_calm(&mut self) {
        let calm = !self.any_waits() && !self.any_busy();
        self.calm_until = if calm {
            let next_check = earliest(
                self.next_deadline(),
                self.disk.earliest_stall_at(&self.config),
            );
            let until = self.now.plus(CALM_TIME);
            next_check.map_or(until, |deadline| deadline.min(until))
        } else {
            Instant::ZERO
        };
    }
}

/// Whether the input belongs to a mere stream of reads and writes. [`Engine::stays_calm`] sees what it changes.
pub(super) fn is_stream_io(input: &Input) -> bool {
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
