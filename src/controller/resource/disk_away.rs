//! A node without its disk, beside a replica that lost acknowledged writes: does that disk have them?
//! (docs/design.md#a-disk-missing-after-a-power-cut)
//!
//! The disk alone can answer with certainty, once it is attached. Until then its node answers from its voter store. If
//! that shows that the disk lost its cache as well, the other node waits for it no longer than for a silent host.
//!
//! Invariant: the node says so only if the replica, attached now, would say the same of itself.

use replicator::types::{NodeId, OpId, ReplicaMark, View};

use super::{Context, Me, Resource};
use crate::controller::consensus::record::{Life, VoterRecord};
use crate::controller::consensus::store::{Dependent, Store};
use crate::controller::output::{Blocker, Keeper};
use crate::controller::wire::message::BeaconEntry;

/// The disk that the peer was last heard without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerDiskAway {
    /// It may have kept acknowledged writes that are missing here. Nodes of an older version never say more.
    MayHaveKept,
    /// It lost its cache when its host last went down, or when it failed.
    LostItsCache,
}

impl PeerDiskAway {
    /// What the peer's beacon says; `None` if its disk is attached.
    pub(super) fn of(entry: &BeaconEntry) -> Option<Self> {
        match (entry.attached, entry.cache_lost) {
            (true, _) => None,
            (false, true) => Some(Self::LostItsCache),
            (false, false) => Some(Self::MayHaveKept),
        }
    }
}

impl Me {
    /// This process.
    pub(super) fn life(&self) -> Life {
        Life {
            boot_id: self.boot_id,
            incarnation: self.incarnation,
        }
    }
}

/// The store of a resource when this process starts. If the disk lost its cache before that, this process counts as
/// the one that opened it.
pub(super) fn store_at_start(record: VoterRecord, me: &Me) -> Store {
    let mut store = Store::new(record);
    if record.lost_cache_before(me.life()) {
        store.change(|record| record.begin_without_cache(me.life()));
    }
    store
}

impl Resource {
    /// Records what the engine reports about this node's replica.
    pub(super) fn on_mark(&mut self, me: &Me, op: OpId, mark: ReplicaMark) {
        let opened_in = matches!(mark, ReplicaMark::Opened(_)).then(|| me.life());
        let version = self.store.change(|record| {
            record.note(mark);
            record.opened_in = opened_in.or(record.opened_in);
        });
        self.store.when_durable(version, Dependent::Mark { op });
    }

    /// Whether this node's replica is away, and lost its cache before this process began. Only the replica that the view
    /// names: another one may have been in use since, and that one still has everything.
    pub(super) fn is_away_without_cache(&self, me: &Me) -> bool {
        let record = self.record();
        let named = (record.newest()).and_then(|view| *view.replicas.get(me.node.index())?);
        self.cache_lost && self.replica.is_none() && named.is_some() && named == record.replica
    }

    /// Whether the peer was last heard without a disk that may have kept what this replica lost.
    pub(super) fn peer_may_have_kept(&self, me: &Me) -> bool {
        match self.peer_disk_away {
            None => false,
            Some(PeerDiskAway::MayHaveKept) => true,
            // That disk has at least what was flushed. So does this one, unless it was restored from a backup.
            Some(PeerDiskAway::LostItsCache) if self.may_be_from_backup() => true,
            Some(PeerDiskAway::LostItsCache) => {
                let newest = self.record().newest();
                newest.is_some_and(|view| self.is_ahead(view, me.node.peer()))
            }
        }
    }

    /// Whether nothing shows how old this replica is, because its node's voter store was lost.
    fn may_be_from_backup(&self) -> bool {
        let replica = self.replica.as_ref();
        replica.is_some_and(|facts| facts.unvouched.is_some())
    }

    /// Whether the disk of `node` may have writes that were never sent to the other one: under protocol A that of the
    /// last Primary, whether or not it lost its cache.
    fn is_ahead(&self, view: &View, node: NodeId) -> bool {
        self.answers_ahead() && view.primary == node
    }

    /// The node for whose disk the other one waits, while neither serves. `blockers` are those of this node.
    pub(super) fn awaited_disk(&self, cx: &Context<'_>, blockers: &[Blocker]) -> Option<NodeId> {
        if !cx.me.node.is_data() {
            return None;
        }
        let (node, peer) = (cx.me.node, cx.me.node.peer());
        let keeper = Keeper::Diskless;
        let waits = [false, true].map(|ahead| Blocker::PeerKeptMore { ahead, keeper });
        if blockers.iter().any(|it| waits.contains(it)) {
            return Some(peer);
        }
        let claim = self.fresh_claim(cx)?;
        let view = self.record().standing()?;
        let lacks = claim.attached && claim.eligible && !claim.kept && !claim.active;
        let counts = view.in_sync.contains(node) && view.in_sync.contains(peer);
        let may_have_kept = !self.is_away_without_cache(cx.me) || self.is_ahead(view, node);
        (lacks && counts && self.replica.is_none() && may_have_kept).then_some(node)
    }
}
