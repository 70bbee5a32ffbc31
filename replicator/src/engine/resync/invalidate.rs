//! Gives this replica's data up, by an operator's order: everything is copied from the peer again.
//!
//! A replica that the view names in `in_sync` counts: it may be promoted, and writes were acknowledged because it has
//! them. So the view changes first. The Secondary asks the Primary to leave it out, and goes on as a whole replica
//! meanwhile. It gives its data up only once it knows of a view without it, and no Add that it prepared can still
//! follow. One superblock write then makes it a stranger: a resync target without a lineage, whose marks have no
//! base. The next handshake copies everything, by the rules for a replaced disk.
//!
//! The order is only in memory. A crash before the record leaves a replica as good as its view says, a crash after it
//! a resync target.

use crate::engine::disk::ops::MetaThen;
use crate::engine::{Action, CloseReason, Engine, Event, Outbox};
use crate::meta::ReplicaState;
use crate::protocol::Message;
use crate::types::{SessionId, ViewNumber};

/// State of an order to give this replica's data up.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Invalidate {
    /// Ordered, and not being recorded yet.
    wanted: bool,
    /// The order has waited because a view named this replica. Since it was checked, the Primary may have lost its
    /// disk.
    waited: bool,
    /// Compare before copying: most data are probably the same as the peer's.
    compare: bool,
    /// The order is being recorded, and can no longer be taken back.
    recording: bool,
    /// The session in which the Primary was last asked for a Remove, and the newest view known then. It is asked
    /// again if either changes: an Add that was on its way may have named this replica again.
    asked: Option<(SessionId, ViewNumber)>,
    /// How often this replica's data were given up durably since the engine began.
    recorded: u64,
}

impl Engine {
    /// Gives this Secondary's data up, now or as soon as the view allows it.
    pub(crate) fn begin_invalidate(&mut self, out: &mut Outbox) {
        self.invalidate.wanted = true;
        self.invalidate.waited = false;
        self.invalidate.compare = false;
        self.invalidate.asked = None;
        out.push(Action::Event(Event::Changed));
    }

    /// Makes the resync that follows compare every block first.
    pub(crate) fn compare_when_invalid(&mut self) {
        self.invalidate.compare = true;
    }

    /// Takes the order back, unless it is already being recorded.
    pub(crate) fn end_invalidate(&mut self, out: &mut Outbox) {
        self.invalidate.wanted = false;
        out.push(Action::Event(Event::Changed));
    }

    /// Whether an order waits for a view without this replica, or is being recorded.
    pub(crate) fn invalidate_is_pending(&self) -> bool {
        self.invalidate.wanted || self.invalidate.recording
    }

    /// How often this replica's data were given up durably since the engine began.
    pub(crate) fn invalidations(&self) -> u64 {
        self.invalidate.recorded
    }

    pub(crate) fn pump_invalidate(&mut self, out: &mut Outbox) {
        if !self.invalidate.wanted {
            return;
        }
        if self.authority.is_active() || !self.disk.is_attached() {
            // Guests read this replica, or there is none.
            self.invalidate.wanted = false;
        } else if !self.is_left_out() {
            self.invalidate.waited = true;
            self.ask_to_be_left_out(out);
        } else if self
            .peer
            .primary_has_disk()
            .unwrap_or(!self.invalidate.waited)
        {
            self.invalidate.wanted = false;
            self.record_invalid(out);
        }
    }

    /// Whether the newest known view leaves this replica out, and no newer one can name it yet. The view is known by
    /// gossip, or from the hello of the Primary that serves in it. Only an Add could name this replica again, and
    /// that needs a record by this very replica first (R19): it has none for a newer view.
    fn is_left_out(&self) -> bool {
        let node = self.config.node;
        let known = self
            .authority
            .view()
            .map(|view| (view.number, view.in_sync));
        let told = self
            .peer
            .hello()
            .and_then(|peer| Some((peer.active?, peer.in_sync)));
        let newest = known.into_iter().chain(told).max_by_key(|(view, _)| *view);
        let Some((view, in_sync)) = newest else {
            return false;
        };
        let Some(replica) = self.disk.replica() else {
            return false;
        };
        let superblock = replica.superblock.current();
        let recorded = match superblock.state {
            ReplicaState::InSync { since } => since,
            _ => ViewNumber::NONE,
        };
        let promised = superblock.in_sync_from.unwrap_or(ViewNumber::NONE);
        let heard_of = superblock.last_view.max(recorded).max(promised);
        !in_sync.contains(node) && (heard_of <= view || self.follows_others())
    }

    fn ask_to_be_left_out(&mut self, out: &mut Outbox) {
        let known = self.authority.view_number();
        let Some(session) = self.peer.session() else {
            return;
        };
        let asked = (session.id, known);
        if self.invalidate.asked != Some(asked) && session.is_replica() && !self.peer.is_recording()
        {
            self.invalidate.asked = Some(asked);
            self.peer.send(Message::Invalidate, out);
        }
    }

    fn record_invalid(&mut self, out: &mut Outbox) {
        self.end_session(CloseReason::DiskChanged, out);
        // This replica gives its lineage up, which may be why the session was refused.
        self.peer.forget_refusal();
        self.invalidate.recording = true;
        if self.invalidate.compare {
            self.disk.set_coarse(true);
        }
        let devices = self.disk.take_devices();
        let known = self.known_view();
        self.disk.record(
            self.now,
            |superblock| {
                superblock.devices = devices;
                // Lower only if this node had decided alone (`follows_others`).
                superblock.last_view = superblock.last_view.min(known);
                superblock.state = match superblock.state {
                    // A failed replica gets a full resync as well, and only a complete one clears that state.
                    ReplicaState::Failed => ReplicaState::Failed,
                    _ => ReplicaState::SyncTarget,
                };
                superblock.in_sync_from = None;
                superblock.bitmap_base = None;
                superblock.data_generation = None;
                superblock.zero_proven = false;
                superblock.assumed_equal = false;
            },
            MetaThen::Invalidated,
            out,
        );
    }

    /// The record has ended. If it failed, the replica fails as well.
    pub(crate) fn on_invalidated(&mut self, durable: bool, out: &mut Outbox) {
        self.invalidate.recording = false;
        self.invalidate.recorded += u64::from(durable);
        out.push(Action::Event(Event::Changed));
    }

    /// Primary: has the controller remove the Secondary from `in_sync`. It stays equal until then, or until its
    /// session ends.
    pub(crate) fn leave_peer_out(&mut self, out: &mut Outbox) {
        // A Secondary that the view leaves out already will hear of that. A Primary whose own disk failed has no
        // other replica, and cannot propose a Remove (R18).
        if self.authority.peer_in_sync() && self.local_usable() {
            out.push(Action::Event(Event::PeerGivesUpData));
        }
    }
}
