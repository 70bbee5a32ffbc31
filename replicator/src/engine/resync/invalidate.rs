//! Discards this replica's data by an operator's order, like DRBD's `invalidate`: everything is copied from the peer
//! again.
//!
//! A replica that the view lists in `in_sync` may be promoted, and writes were acknowledged because it has them. So the
//! view changes first. The Secondary sends `Invalidate` to ask the Primary for a Remove, and goes on replicating
//! meanwhile. It gives its data up only once it knows of a view without it, and no Add that it prepared can still
//! follow. One superblock write, the *record*, then makes it a resync target without a lineage, whose marks have no
//! base. The next handshake copies everything, as for a replaced disk.
//!
//! The order is only in memory. A crash before the record leaves a replica as good as its view says, a crash after it
//! a resync target.
//!
//! A *session* is one replication connection to the peer; it begins with a *hello* from each side.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. An *Add*
//! is the view change that lists a replica as in sync. A *Remove* is the view change that drops the peer from the
//! in-sync replicas. A *lineage* is a data generation: an id that changes when the data get a history of their own, as
//! with a forced promotion. A *mark* is a dirty bit in the bitmap. A bitmap's *base* is what its marks are relative to:
//! zeroes, or a certain replica.

use crate::engine::disk::LocalDisk;
use crate::engine::replication::PeerLink;
use crate::engine::role::authority::Authority;
use crate::engine::role::split_brain::follows_others;
use crate::engine::{Action, EngineConfig, Event, Outbox};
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

impl Invalidate {
    /// Gives this Secondary's data up, now or as soon as the view allows it.
    pub(crate) fn begin(&mut self, out: &mut Outbox) {
        self.wanted = true;
        self.waited = false;
        self.compare = false;
        self.asked = None;
        out.push(Action::Event(Event::Changed));
    }

    /// Makes the resync that follows compare every block first.
    pub(super) fn compare_first(&mut self) {
        self.compare = true;
    }

    /// Takes the order back, unless it is already being recorded.
    pub(crate) fn cancel(&mut self, out: &mut Outbox) {
        self.wanted = false;
        out.push(Action::Event(Event::Changed));
    }

    /// Whether an order waits for a view without this replica, or is being recorded.
    pub(crate) fn is_pending(&self) -> bool {
        self.wanted || self.recording
    }

    /// How often this replica's data were given up durably since the engine began.
    pub(crate) fn count(&self) -> u64 {
        self.recorded
    }

    /// The record has ended. If it failed, the replica fails as well.
    pub(crate) fn on_recorded(&mut self, durable: bool, out: &mut Outbox) {
        self.recording = false;
        self.recorded += u64::from(durable);
        out.push(Action::Event(Event::Changed));
    }

    /// Asks the Primary for a Remove of this replica, once for each session and view.
    fn ask_to_be_left_out(&mut self, authority: &Authority, peer: &PeerLink, out: &mut Outbox) {
        let known = authority.view_number();
        let Some(session) = peer.session() else {
            return;
        };
        let asked = (session.id, known);
        if self.asked != Some(asked) && session.is_replica() && !peer.is_recording() {
            self.asked = Some(asked);
            peer.send(Message::Invalidate, out);
        }
    }

    /// Takes the order a step further, and returns whether it is to be recorded now. Even outside the view, the data
    /// are kept while the Primary is known to have no disk, since they may be the best copy left. They are also kept if
    /// the order had to wait and no Primary is connected, since its disk may have failed meanwhile.
    pub(super) fn advance(
        &mut self,
        config: &EngineConfig,
        authority: &Authority,
        peer: &PeerLink,
        disk: &LocalDisk,
        out: &mut Outbox,
    ) -> bool {
        if !self.wanted {
            return false;
        }
        if authority.is_active() || !disk.is_attached() {
            // Guests read this replica, or there is none.
            self.wanted = false;
        } else if !is_left_out(config, authority, peer, disk) {
            self.waited = true;
            self.ask_to_be_left_out(authority, peer, out);
        } else if peer.primary_has_disk().unwrap_or(!self.waited) {
            self.wanted = false;
            return true;
        }
        false
    }

    /// The order can no longer be taken back. Returns whether the resync is to compare before it copies.
    pub(super) fn begin_recording(&mut self) -> bool {
        self.recording = true;
        self.compare
    }
}

/// Whether the newest known view leaves this replica out, and no newer one can name it yet. The view is known by
/// gossip, or from the hello of the Primary that serves in it. Only an Add could name this replica again, and
/// that needs a record by this very replica first (R19): it has none for a newer view.
fn is_left_out(
    config: &EngineConfig,
    authority: &Authority,
    peer: &PeerLink,
    disk: &LocalDisk,
) -> bool {
    let node = config.node;
    let known = authority.view().map(|view| (view.number, view.in_sync));
    let from_hello = peer
        .hello()
        .and_then(|peer| Some((peer.active?, peer.in_sync)));
    let newest = known
        .into_iter()
        .chain(from_hello)
        .max_by_key(|(view, _)| *view);
    let Some((view, in_sync)) = newest else {
        return false;
    };
    let Some(replica) = disk.replica() else {
        return false;
    };
    let superblock = replica.superblock.current();
    let recorded = match superblock.state {
        ReplicaState::InSync { since } => since,
        _ => ViewNumber::NONE,
    };
    // A view for which this replica has prepared an Add, which may have been decided since.
    let promised = superblock.in_sync_from.unwrap_or(ViewNumber::NONE);
    let newest_recorded = superblock.last_view.max(recorded).max(promised);
    // A newer view in the superblock does not count if this node had decided it alone, by force, and follows the
    // majority again.
    !in_sync.contains(node) && (newest_recorded <= view || follows_others(authority, disk))
}
