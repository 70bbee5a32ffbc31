//! Lets a guest's commits pass streams of large writes (docs/dev/design.md#commits-beside-a-stream).
//!
//! A file copy keeps 32 MiB in flight, which a link of 1 Gbit/s needs 280 ms for. If all of it were sent at once, a
//! small write would wait that long, and its flush again. So large writes wait in the `backlog`, before they lock
//! blocks, enter the activity log or count for a flush, and begin in parts as the `window` has room. Small writes,
//! reads and flushes pass them: a flush covers only writes that were answered.
//!
//! Two rules keep the backlog out of everything else:
//! * A request that overlaps a write in it makes that write begin first. The locks then keep their order.
//! * When the gate closes or writes are suspended, all of it begins. Nothing could pass it then, and whatever waits for
//!   admitted writes finds them under way. Only a gate that waits for the peer to catch up leaves the backlog as it is.
//!
//! A *commit* is a FLUSH or a write with FUA. The *window* limits the bytes of large writes under way; it is *narrow*
//! while guests commit beside a stream, or other resources (*neighbours*) use the link, and *wide* otherwise.
//!
//! The *gate* is the check, at admission and before each reply, that this node may serve. A *part* is a block-aligned
//! slice of a guest's write that is locked and replicated on its own.

use core::ops::Range;
use core::time::Duration;

use super::admission::Asks;
use super::backlog::Cut;
use super::gate::Closed;
use super::link_use::{LinkUse, Neighbours};
use super::window::{Trip, Width, Window};
use super::zeroing::bytes_of;
use super::{GuestIo, payload_len};
use crate::engine::{Engine, GuestKind, GuestRequest, Input, Outbox};
use crate::protocol::Message;
use crate::types::slab::Key;
use crate::types::{CongestionPolicy, Instant, ReplicationProtocol};

/// Longest write that never waits for the window: a few pages of a database, or of a journal.
const SMALL_LEN_MAX: usize = 32 << 10;
/// Longest write with FUA that counts as a commit, if it does not continue a stream: a record of a database's log.
const RECORD_LEN_MAX: usize = 256 << 10;
/// For how long the window stays narrow after a commit has met a large write, or a neighbour has used the link. Many
/// programs commit once a second.
const NARROW_FOR: Duration = Duration::from_secs(2);

/// The window for large writes, and whether guests commit beside them.
#[derive(Clone, Debug, Default)]
pub(super) struct Pacing {
    window: Window,
    /// The request of the newest large write, and the offset behind it.
    newest: Key,
    newest_end: u64,
    narrow_until: Instant,
    neighbours: Neighbours,
}

impl Engine {
    /// Exchanges statistics with the other resources of this host. `host` is the sum of all reports that their engines
    /// have returned from this method. Returns this resource's use of the link since the last call.
    pub fn trade_link_use(&mut self, host: LinkUse) -> LinkUse {
        self.guests.pacing.neighbours.trade(host)
    }

    /// Whether the socket has to keep this resource's queue on the link short: neighbours use the link, and no window
    /// applies, as in a resync.
    pub fn yields_link(&self) -> bool {
        self.guests.shares_link(self.now) && self.window_width().is_none()
    }

    /// The window that applies now; `None`: large writes begin at once.
    fn window_width(&self) -> Option<Width> {
        // A gate that is closed only by the peer's lag counts as open. A stream that bypassed the window whenever the
        // peer lags would keep it lagging.
        let is_open = match self.may_admit() {
            Err(Closed::Busy) => !self.guests.is_full(),
            gate => gate.is_ok(),
        };
        if !self.is_mirrored() || !is_open || self.guests.is_suspended() {
            return None;
        }
        let has_commits = self.now < self.guests.pacing.narrow_until;
        let terms = self.config.ahead;
        // Protocols A and B are chosen so that writes do not wait for the link, or for the peer's disk.
        match (self.protocol_now(), has_commits) {
            (ReplicationProtocol::A | ReplicationProtocol::B, false) => None,
            // With `flush-sync = false` a commit does not cross the link, so a window gains nothing. And only the
            // congestion policy `Block` allows slowing a guest to the link's speed.
            (ReplicationProtocol::A, true)
                if !terms.flush_sync || terms.beyond != CongestionPolicy::Block =>
            {
                None
            }
            (_, true) => Some(Width::Narrow),
            (_, false) if self.guests.shares_link(self.now) => Some(Width::Narrow),
            (_, false) => Some(Width::Wide),
        }
    }

    /// Puts a large write into the backlog, and returns any other request.
    pub(super) fn hold_if_large(
        &mut self,
        guest: GuestRequest,
        out: &mut Outbox,
    ) -> Option<GuestRequest> {
        match guest.kind {
            GuestKind::Write {
                offset,
                payload,
                fua,
            } if payload.len() > SMALL_LEN_MAX => {
                self.counters.writes += 1;
                self.counters.written_bytes += payload.len() as u64;
                let guests = &mut self.guests;
                guests.note_large(self.now, offset.0, payload.len(), fua);
                // The rest in the backlog counts as one part, so that the request is not answered before it.
                let request = guests.begin_request(self.now, guest.request, Asks::Write, 1);
                guests.pacing.newest = request;
                let backlog = &mut guests.queues.backlog;
                backlog.push(self.now, request, offset, payload, fua);
                self.flush_stream(out);
                self.pump_backlog(out);
                None
            }
            _ => {
                self.guests.note_passing(self.now, &guest.kind);
                Some(guest)
            }
        }
    }

    /// Begins the writes in the backlog that `kind` overlaps. Returns whether it may follow: it may not while some of
    /// their parts wait for room, since those have no lock yet.
    pub(super) fn begin_overlapped(&mut self, kind: &GuestKind, out: &mut Outbox) -> bool {
        if self.guests.queues.backlog.is_empty() || !self.guests.release_backlog(&bytes_of(kind)) {
            return true;
        }
        crate::rare!("a request overlaps a large write that waits");
        self.pump_waiting_parts(out);
        self.guests.queues.waiting_parts.is_empty()
    }

    /// Begins parts from the backlog, as far as the window has room.
    pub(super) fn pump_backlog(&mut self, out: &mut Outbox) {
        while !self.guests.queues.backlog.is_empty() {
            let Some(width) = self.window_width() else {
                crate::rare!("the gate closes on large writes that wait", if self.may_admit().is_err());
                // No window applies any more, so the whole backlog begins.
                self.guests.release_backlog(&(0..u64::MAX));
                return self.pump_waiting_parts(out);
            };
            if self.now < self.guests.pacing.narrow_until && self.rounds.has_guests() {
                // Keep the window narrow while a FLUSH is still waiting. The first commit waits for everything that the
                // peer lags behind, which may take longer than `NARROW_FOR`.
                self.guests.pacing.narrow_until = self.now.plus(NARROW_FOR);
            }
            let Some(cut) = self.guests.next_in_backlog(self.now, width) else {
                crate::rare!("a large write waits for the window");
                crate::rare!("a large write waits for the sake of neighbours", if width == Width::Narrow && self.now >= self.guests.pacing.narrow_until);
                crate::rare!("a write under protocol A waits for the window", if self.protocol_now() == ReplicationProtocol::A);
                return;
            };
            let bytes = cut.part.content.payload_len();
            let held_since = (cut.since < self.now).then_some(cut.since);
            let key = self.begin_write(cut.request, cut.part, cut.fua, out);
            let pacing = &mut self.guests.pacing;
            let host = &pacing.neighbours.host;
            pacing.window.add(key, bytes, width, held_since, host);
        }
    }

    /// Tells the window how long the write `key` spent on the link: its round trip since `sent`, less the time that the
    /// peer's disk `took`, and less the round trip of an idle link.
    pub(super) fn note_transit(&mut self, key: Key, sent: Instant, took: Duration) {
        // Zero means that the peer reports no disk time. The link then counts as idle, so the window grows.
        let transit = match took.is_zero() {
            true => Duration::ZERO,
            false => self.now.since(sent).saturating_sub(took),
        };
        let trip = Trip {
            sent,
            transit: transit.saturating_sub(self.peer.least_round_trip()),
            acked: self.now,
        };
        self.guests.pacing.window.note_ack(key, trip);
    }
}

impl GuestIo {
    /// Notes an input which shows that data have crossed the link. Both directions count, since the acknowledgement of
    /// a commit queues behind the other host's streams.
    pub(crate) fn note_link_use(&mut self, now: Instant, input: &Input) {
        if let Input::Received { message, .. } = input
            && let Message::Data { .. }
            | Message::WriteAck { .. }
            | Message::ResyncData { .. }
            | Message::ResyncAck { .. } = message
        {
            self.pacing.neighbours.note_use(now);
        }
    }

    fn shares_link(&self, now: Instant) -> bool {
        self.pacing.neighbours.have_used_link(now, NARROW_FOR)
    }

    /// Notes a large write that is about to join the backlog.
    fn note_large(&mut self, now: Instant, offset: u64, len: usize, fua: bool) {
        // A guest with a write-through disk sends no FLUSH, and sets FUA on every write. So a large FUA write counts as
        // a commit only if it is fairly short, and does not continue the previous one.
        let end = core::mem::replace(&mut self.pacing.newest_end, offset + len as u64);
        if fua && len <= RECORD_LEN_MAX && offset != end && self.has_stream() {
            self.pacing.narrow_until = now.plus(NARROW_FOR);
        }
        if self.queues.backlog.is_empty() {
            // The window is updated only while there is a backlog, so catch up on the parts that have ended since.
            // Their end times are not known.
            self.slide_window(None);
        }
    }

    /// Removes the ended parts from the window, and adds their use of the link to the next report for the neighbours.
    fn slide_window(&mut self, ended_at: Option<Instant>) {
        let (window, neighbours) = (&mut self.pacing.window, &mut self.pacing.neighbours);
        let has_ended = |write| self.writes.get(write).is_none();
        let report = window.slide(ended_at, &neighbours.host, has_ended);
        neighbours.report.add(report);
    }

    /// Notes a request that does not wait for the window.
    fn note_passing(&mut self, now: Instant, kind: &GuestKind) {
        if let GuestKind::Write { payload, .. } = kind {
            self.queues.backlog.note_passed(payload.len() as u64);
        }
        // A guest that flushes only after its large writes have ended gains nothing by shorter parts.
        let commits = matches!(kind, GuestKind::Flush | GuestKind::Write { fua: true, .. });
        if commits && self.has_stream() {
            self.pacing.narrow_until = now.plus(NARROW_FOR);
        }
    }

    /// Whether a large write is not answered yet. Under protocol A it mostly waits at the gate.
    fn has_stream(&self) -> bool {
        let is_large = |guest| payload_len(guest) > SMALL_LEN_MAX as u64;
        self.requests.get(self.pacing.newest).is_some() || self.queues.held.iter().any(is_large)
    }

    /// Takes the part that may begin now out of the backlog.
    fn next_in_backlog(&mut self, now: Instant, width: Width) -> Option<Cut> {
        self.slide_window(Some(now));
        let (window, backlog) = (&self.pacing.window, &mut self.queues.backlog);
        let part_len = window.part_len(width);
        // A full window still lets one part through once small writes have bypassed it by that much.
        if window.is_full(width) && !backlog.is_owed(part_len) {
            return None;
        }
        let cut = backlog.cut_next(part_len)?;
        self.count_cut(&cut);
        Some(cut)
    }

    /// Moves parts from the backlog to the waiting ones, until it has none of `bytes` left. Returns whether it had any.
    fn release_backlog(&mut self, bytes: &Range<u64>) -> bool {
        let before = self.queues.waiting_parts.len();
        while let Some(cut) = self.queues.backlog.cut_overlapping(bytes) {
            self.count_cut(&cut);
            let part = (cut.request, cut.part, cut.fua);
            self.queues.waiting_parts.push_back(part);
        }
        self.queues.waiting_parts.len() > before
    }

    /// Counts a part that leaves the backlog in its request. The last part is not counted, since the request has had
    /// one placeholder part for its rest.
    fn count_cut(&mut self, cut: &Cut) {
        if !cut.is_last
            && let Some(request) = self.requests.get_mut(cut.request)
        {
            request.add_part();
        }
    }

    pub(super) fn check_pacing(&self) {
        self.pacing.window.check_invariants();
        let mut held = self.queues.backlog.iter();
        assert!(
            held.all(|(request, _)| self.requests.get(request).is_some()),
            "a write would begin after its request was given up (R9)"
        );
    }
}
