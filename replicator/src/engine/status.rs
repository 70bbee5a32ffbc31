//! Read-only queries on the replication engine: its status for `twinadm` and metrics ([`Snapshot`], a copy of the state
//! with DRBD's names for disk and replication states), the facts from which the quorum controller decides on promotions
//! ([`ReplicaFacts`]), and the dirty bitmap for NBD block status.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. A *mark*
//! is a dirty bit in the bitmap. A *session* is one replication connection to the peer; it begins with a *hello* from
//! each side. A *claim* is what a node's hello says about its replica. A *lineage* is a data generation: an id that
//! changes when the data get a history of their own, as with a forced promotion.
//!
//! A replica is *doubted* if its disk may not be the one that its metadata describe; a disk is *doubtful* if it has not
//! answered for a while. A resync *awaits its turn* while those of other resources go first. A session's `Phase` is
//! `Sync…` during a resync, `Mirror…` once the replicas are equal, and `Forward…` while a Primary without a usable disk
//! serves from the peer's. `…Source` is always the Primary's side. An *own resync* copies from the peer to such a
//! Primary's new disk. `authority.is_active()` means that this node is Primary.

use super::disk::AttachState;
use super::replication::session::{Phase, Session};
use super::verify::assume_clean::equality;
use super::{Engine, MarkRun, Memory, Progress, ReplicaFacts, Snapshot};
use crate::meta::{ReplicaState, Superblock};
use crate::types::{
    BlockCount, BlockRange, DiskState, NodeId, ReplicationState, Role, View, ViewNumber,
};

impl Engine {
    /// Role of this node: Primary only while it serves guests. Cheap, unlike a whole snapshot.
    pub fn role(&self) -> Role {
        match self.authority.is_serving() {
            true => Role::Primary,
            false => Role::Secondary,
        }
    }

    /// The newest view that this node has heard of. Cheap, unlike a whole snapshot.
    pub fn view_number(&self) -> ViewNumber {
        self.authority.view_number()
    }

    /// The whole state, for status and metrics.
    pub fn snapshot(&self) -> Snapshot {
        let peer = self.peer.hello();
        Snapshot {
            role: self.role(),
            disk: self.disk_state(),
            connection: self.peer.connection_state(),
            disconnected_at: self.peer.disconnected_at(),
            link_stalled: self.peer.is_stalled(self.strict()),
            refused: self.peer.refusal(),
            protocol: self.protocol_in_force(),
            replication: self.replication_state(),
            peer_role: match peer {
                None => Role::Unknown,
                Some(hello) if hello.active.is_some() => Role::Primary,
                Some(_) => Role::Secondary,
            },
            peer_disk: self.peer_disk_state(),
            view: self.view_number(),
            out_of_sync_blocks: self.disk.dirty_blocks() + self.own_resync_left(),
            resync: self.awaited_resync().or(self.resync.progress()),
            sync_paused: self.resync.orders().is_paused(),
            peer_sync_paused: self.peer.has_paused_resync(),
            sync_waits: self.resync.orders().waits(),
            resync_rate: self.resync.orders().rate(&self.config),
            resync_pace: self.reported_pace(),
            throttled: self.throttled(),
            outside_writes: self
                .disk
                .superblock()
                .is_some_and(|it| it.has_outside_writes()),
            unclean_end: self.disk.replica().and_then(|replica| replica.unclean_end),
            blank: self.disk.superblock().is_some_and(|it| it.is_new()),
            invalidate_pending: self.invalidate.is_pending(),
            invalidations: self.invalidate.count(),
            snapshot_accepted: self.target_snapshot.accepted(),
            rule: self.peer.rule(),
            equality: equality(&self.config, &self.peer, &self.disk, self.claim()),
            verify: self.verify.report().cloned(),
            verifies_begun: self.verify.begun(),
            held: self.held_reason(),
            room: self.grow.room(),
            grow: self.grow.report(),
            shortenings: self.shrink.count(),
            integrity: self.checks_integrity(),
            write_through: self.disk.replica().map(|_| self.disk.is_write_through()),
            suspension: self.guests.suspension(),
            resumes: self.guests.resumes(),
            size_blocks: Some(self.volume_blocks().0).filter(|blocks| *blocks > 0),
            rtt: self.peer.session().and_then(|session| session.rtt),
            lag_bytes: self.write_log.ahead_bytes(),
            lag_since: self.guests.ahead_since(&self.write_log),
            marked_since: self.reports.marked_since(),
            inflight: self.guests.inflight(),
            counters: self.disk.complete_counters(self.counters),
            waits: self.waits.clone(),
        }
    }

    /// Number of requests, writes and reads in memory, for guests here and for the peer. It is 0 once all have ended:
    /// one that stayed would never be freed.
    pub fn under_way(&self) -> usize {
        self.guests.under_way()
            + self.resync.under_way()
            + self.own_resync.copies()
            + self.secondary.len()
    }

    /// What the controller must know of the local replica; `None` while none is attached.
    pub fn replica_facts(&self) -> Option<ReplicaFacts> {
        if !self.disk.is_attached() {
            return None;
        }
        let replica = self.disk.replica()?;
        let superblock = replica.superblock.current();
        let own = replica.bitmap.size().0;
        let theirs = self.peer.claim().map(|claim| claim.size_blocks);
        let has_lineage = superblock.data_generation.is_some();
        let is_in_sync = matches!(superblock.state, ReplicaState::InSync { .. });
        // Only after a clean close is the disk known to hold every write up to the superblock's last view.
        let served_in = match replica.was_closed {
            true => superblock.last_view,
            false => ViewNumber::NONE,
        };
        let size_blocks = match theirs {
            _ if has_lineage => self.volume_blocks().0,
            // A new resource gets the size of the smaller replica. Not if this disk holds existing data, whose end
            // would be cut off: the handshake refuses a smaller peer then.
            Some(theirs) if !superblock.is_protected() => own.min(theirs),
            Some(_) | None => own,
        };
        Some(ReplicaFacts {
            replica: superblock.replica,
            data_generation: superblock.data_generation,
            eligible: self.disk.eligible(),
            size_blocks,
            blank: superblock.state == ReplicaState::Blank,
            failed_new: superblock.state == ReplicaState::Failed && superblock.is_new(),
            protected: superblock.is_protected(),
            stranger: self
                .authority
                .view()
                .is_some_and(|view| is_stranger(view, self.config.node, superblock)),
            lost_volatile: replica.lost_volatile,
            unclean: !replica.bitmap.is_empty(),
            other_device: replica.doubted,
            outside_writes: superblock.has_outside_writes(),
            doubtful: self.disk.is_doubtful(self.now, &self.config),
            behind: superblock.may_be_behind,
            ahead: superblock.may_be_ahead,
            // In sync, but with a bitmap that is relative to no replica, as after the loss of this node's quorum state.
            unvouched: (is_in_sync && superblock.bitmap_base.is_none()).then_some(served_in),
        })
    }

    /// Whether guests read the local replica, so that it can be asked what the volume holds.
    pub fn reads_are_local(&self) -> bool {
        self.authority.is_active() && self.local_usable()
    }

    /// Splits `range` into alternating runs of marked and unmarked blocks, at most `count_max`. Marked: the peer
    /// may lack them. `None` without a local replica, which keeps the marks. Writes on their way to the peer are
    /// not marked.
    pub fn marks(&self, range: BlockRange, count_max: usize) -> Option<Vec<MarkRun>> {
        // While everything is copied to this disk, it is not the peer that lacks something.
        let replica = self
            .disk
            .replica()
            .filter(|_| !self.own_resync.is_running());
        let bitmap = &replica?.bitmap;
        let mut runs = Vec::new();
        let mut at = range.start();
        while at < range.end() && runs.len() < count_max {
            let marked = bitmap.next_run(at, range.count());
            let (start, end) = marked.map_or((range.end(), range.end()), |run| {
                (run.start().min(range.end()), run.end().min(range.end()))
            });
            let is_marked = start == at;
            let stop = if is_marked { end } else { start };
            runs.push(MarkRun {
                count: BlockRange::between(at, stop).count(),
                is_marked,
            });
            at = stop;
        }
        Some(runs)
    }

    /// Number of marked blocks in `range`, which the peer may lack, or which have yet to be copied to this Primary's
    /// own disk; 0 without a local replica.
    pub fn marked_blocks(&self, range: BlockRange) -> BlockCount {
        let replica = self.disk.replica();
        let marked = replica.map_or(0, |replica| replica.bitmap.count_in(range).0);
        BlockCount((marked + self.own_resync.left_in(range)).min(range.count().0))
    }

    /// Size of all volumes together: as the view says, but never more than the replica has.
    pub fn volume_blocks(&self) -> BlockCount {
        let own = self.disk.replica().map(|_| self.disk.replica_blocks().0);
        let agreed = self
            .authority
            .view()
            .map(|view| view.size_blocks)
            .filter(|size| *size > 0);
        BlockCount(match (agreed, own) {
            (Some(agreed), Some(own)) => agreed.min(own),
            (Some(only), None) | (None, Some(only)) => only,
            (None, None) => 0,
        })
    }

    /// State of the local replica. Cheap, unlike a whole snapshot.
    pub fn disk_state(&self) -> DiskState {
        match self.disk.state() {
            AttachState::Diskless => DiskState::Diskless,
            AttachState::Attaching => DiskState::Attaching,
            AttachState::Failed => DiskState::Failed,
            // Callers that wait for `Diskless` rely on the last write having ended.
            AttachState::Detaching | AttachState::LettingGo => DiskState::Detaching,
            AttachState::Attached => self.attached_state(),
        }
    }

    fn attached_state(&self) -> DiskState {
        let is_listed_in_sync = self.authority.view_names(self.config.node);
        match self.disk.replica_state() {
            _ if self.disk.is_doubted() => DiskState::Inconsistent,
            Some(ReplicaState::InSync { .. }) => match is_listed_in_sync {
                Some(true) => DiskState::UpToDate,
                Some(false) => DiskState::Outdated,
                None => DiskState::Consistent,
            },
            Some(ReplicaState::Outdated) => DiskState::Outdated,
            Some(ReplicaState::Blank | ReplicaState::SyncTarget | ReplicaState::Failed) | None => {
                DiskState::Inconsistent
            }
        }
    }

    /// The state of the peer's replica, from its hello and the newest view.
    fn peer_disk_state(&self) -> DiskState {
        let session = self.peer.session();
        let Some(hello) = self.peer.hello() else {
            return DiskState::DUnknown;
        };
        // The view names nodes, not disks: a new disk in a named node holds nothing until it has been made equal.
        let claim = hello.replica.as_ref();
        let is_whole = claim.is_none_or(|it| !it.blank && !it.inconsistent)
            || session.is_some_and(Session::is_equal);
        // A peer without a disk counts as up to date only if it is Primary (`active`), and the view still lists it.
        if self.authority.view_names(hello.node) == Some(true)
            && (hello.replica.is_some() || hello.active.is_some())
            && is_whole
        {
            return DiskState::UpToDate;
        }
        match &hello.replica {
            None => DiskState::Diskless,
            Some(claim) if claim.blank || claim.inconsistent => DiskState::Inconsistent,
            Some(_) if self.peer.is_copying_to_peer() => DiskState::Inconsistent,
            Some(_) if self.authority.view().is_none() => DiskState::Consistent,
            Some(_) => DiskState::Outdated,
        }
    }

    /// The resync that its target has put off until it has its turn.
    fn awaited_resync(&self) -> Option<Progress> {
        let session = self.peer.session().filter(|_| self.peer.awaits_turn())?;
        Some(Progress {
            total_blocks: self.marked_blocks_on_both(),
            rule: session.rule,
            // Nothing has been requested since the session began.
            began: session.last_peer_progress,
            ..Progress::default()
        })
    }

    fn replication_state(&self) -> ReplicationState {
        match self.peer.phase() {
            // The resync waits for a snapshot of this disk. It is shown as starting, so that the scheduler does not
            // give its turn to another resource.
            None | Some(Phase::Greeting) if self.target_snapshot.is_awaited() => {
                ReplicationState::WFBitMapT
            }
            Some(Phase::Idle) if self.peer.awaits_turn() && self.authority.is_active() => {
                ReplicationState::PausedSyncS
            }
            Some(Phase::Idle) if self.peer.awaits_turn() => ReplicationState::PausedSyncT,
            Some(Phase::Idle) if self.peer.is_left_behind() && self.authority.is_active() => {
                ReplicationState::Ahead
            }
            Some(Phase::Idle) if self.peer.is_left_behind() => ReplicationState::Behind,
            None | Some(Phase::Greeting | Phase::Idle) => ReplicationState::Off,
            Some(Phase::SyncSource(source)) if source.is_exchanging() => {
                ReplicationState::WFBitMapS
            }
            Some(Phase::SyncSource(_)) if self.sync_is_paused() => ReplicationState::PausedSyncS,
            Some(Phase::SyncSource(_)) => ReplicationState::SyncSource,
            Some(Phase::SyncTarget(target)) if !target.pulling => ReplicationState::WFBitMapT,
            Some(Phase::SyncTarget(_)) if self.sync_is_paused() => ReplicationState::PausedSyncT,
            Some(Phase::SyncTarget(_)) => ReplicationState::SyncTarget,
            Some(Phase::ForwardSource) if self.own_resync.is_running() && self.sync_is_paused() => {
                ReplicationState::PausedSyncT
            }
            Some(Phase::ForwardSource) if self.own_resync.is_running() => {
                ReplicationState::SyncTarget
            }
            Some(Phase::MirrorSource) if self.verify.is_running() => ReplicationState::VerifyS,
            Some(Phase::MirrorTarget) if self.peer.verifies() => ReplicationState::VerifyT,
            Some(_) => ReplicationState::Established,
        }
    }

    /// Whether reads of the attached replica are verified against stored checksums.
    pub fn checks_integrity(&self) -> bool {
        self.disk.has_integrity_map()
    }

    /// Bytes of write payloads that `suspend-io` holds, including writes that wait behind a paused request for zeroes.
    pub fn suspended_bytes(&self) -> usize {
        self.guests.suspended_bytes()
    }

    /// Whether the peer's disk of the volume at position `place` frees space on a trim, as the peer last reported. Any
    /// other disk may have to write zeroes out.
    pub fn peer_unmaps(&self, place: usize) -> bool {
        self.guests.peer_unmaps().has(place)
    }

    /// Counts the requests, payload bytes and table entries that the engine holds in memory now.
    pub fn memory(&self) -> Memory {
        let session = self.peer.session();
        let mut memory = Memory {
            session: session.map(|it| it.id),
            resync_bytes: self.resync.target_bytes(),

            unretired: self.write_log.unretired_len(),
            peer_work: self.secondary.len(),
            deferred: session.map_or(0, |it| it.deferred.len()),
            resync_requests: self.resync.requests().max(self.own_resync.copies()),
            resync_reads: self.resync.reads(),
            map_pages: self.disk.map_pages(),
            ..Memory::default()
        };
        self.guests.count_memory(&mut memory);
        self.secondary.count_memory(&self.peer, &mut memory);
        memory
    }
}

/// Whether a replica is left over from another resource of the same name: it is older than the view, which never
/// counted on it, and it has another history. Not if the view was forced or decided by one node alone: then the
/// other history may be the one to keep, and an operator has to choose.
fn is_stranger(view: &View, node: NodeId, superblock: &Superblock) -> bool {
    let since = match superblock.state {
        ReplicaState::InSync { since } => since,
        _ => ViewNumber::NONE,
    };
    let heard_of = superblock.last_view.max(since);
    // The replica has heard of this view by now, or only of older ones.
    let is_behind = heard_of > ViewNumber::NONE && heard_of <= view.number;
    let is_agreed = !view.forced && heard_of.era() == view.number.era();
    let is_named = view.replicas.get(node.index()) == Some(&Some(superblock.replica));
    let lineage = superblock.data_generation;
    let is_other = lineage.is_some_and(|own| own != view.data_generation);
    is_behind && is_agreed && !is_named && is_other && !superblock.has_outside_writes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::MetaOptions;
    use crate::meta::NewReplica;
    use crate::types::{
        DataGeneration, InSync, ReplicaId, ResourceId, ViewCause, VolumeId, VoterSet,
    };

    /// Story: a node that was cut off was promoted alone by force, and outranks the new guest's disk when it is
    /// heard again. That disk is the good one: nobody may be advised to erase it.
    #[test]
    fn only_what_is_older_than_an_agreed_view_is_left_over() {
        let view = View {
            number: ViewNumber(12),
            primary: NodeId::B,
            in_sync: InSync::only(NodeId::B),
            data_generation: DataGeneration(2),
            replicas: [None, Some(ReplicaId(7))],
            voters: VoterSet::default(),
            size_blocks: 8,
            held: false,
            lossy: false,
            forced: false,
            cause: ViewCause::Removed,
        };
        let mut old = Superblock::blank(NewReplica {
            resource: ResourceId(1),
            volume: VolumeId(0),
            node: NodeId::A,
            replica: ReplicaId(1),
            size: BlockCount(8),
            options: MetaOptions::with_slots(0),
            zero_proven: false,
        });
        old.data_generation = Some(DataGeneration(3));
        old.state = ReplicaState::InSync {
            since: ViewNumber(5),
        };
        assert!(is_stranger(&view, NodeId::A, &old));
        let forced = View {
            forced: true,
            ..view
        };
        let alone = View {
            number: ViewNumber(ViewNumber::ERA_LEN),
            ..view
        };
        let named = View {
            replicas: [Some(ReplicaId(1)), None],
            ..view
        };
        for other in [forced, alone, named] {
            assert!(!is_stranger(&other, NodeId::A, &old), "{other:?}");
        }
        let mut written = old.clone();
        written.note_outside_writes(false);
        assert!(
            !is_stranger(&view, NodeId::A, &written),
            "a guest's newest data may be on it"
        );
        old.last_view = ViewNumber(13);
        assert!(!is_stranger(&view, NodeId::A, &old), "it knows more");
    }
}
