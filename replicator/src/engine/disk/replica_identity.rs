//! Decides whether a replica may be attached where this node had another one. A disk that was swapped by mistake must
//! not pass for the replica that the view counts on, and a dead disk must not block its replacement.
//!
//! The view names replicas by id, so a new one inherits nothing: the peer does not trust it, the view leaves it out,
//! and everything is copied to it (`replication/handshake.rs`). Invariant: attaching a replica never hides that another
//! one alone holds acknowledged writes.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. The *voter
//! store* is this node's quorum state, a file on the host's root disk.
//!
//! The *only copy* is the one replica that a view lists as in sync. A *blank* replica has fresh metadata, and has never
//! held data.

use crate::engine::resize::volumes::{has_all, row_of_replica};
use crate::engine::{AttachError, AttachRequest, EngineConfig};
use crate::meta::{MetaError, ReplicaState, Superblock};
use crate::types::{BlockCount, CacheLoss, DiskError, InSync, NodeId, ReplicaId, View};

/// What this node knows about its replicas, apart from their metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KnownReplicas {
    /// The replica attached last; `None` if none is recorded.
    pub last: Option<ReplicaId>,
    /// This node's replica, as the newest view names it.
    pub named: Option<ReplicaId>,
    /// Size of the resource in the newest view, in blocks; `None` if not known.
    pub blocks: Option<u64>,
    /// The newest view counts on no other replica: no other node holds the writes acknowledged last.
    pub only_copy: bool,
    /// The newest view was forced, and no replica was added since. It may name a replica that founded the resource and
    /// was never used.
    pub forced: bool,
    /// How often the superblock of the replica attached last was written, at least.
    pub written: u64,
    /// What the replica attached last may have lost from its disk's volatile cache. `None`: no such failure is
    /// recorded.
    pub cache_lost: Option<CacheLoss>,
}

/// How a replica relates to the one that was attached here before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// The same one as before, or the first one known here.
    Known,
    /// A new replica in place of another one. What is remembered of the old one, such as a failure, does not apply.
    Successor,
    /// The replica that the view names, back after another one was attached in its place. Whether it had failed is no
    /// longer recorded, so it counts as failed.
    Returned,
    /// Like [`Self::Returned`], but no other node has its data. It may serve even if it had failed, but counts as one
    /// that may lack writes, as if its host had lost power (R17).
    OnlyCopy,
}

impl KnownReplicas {
    /// What `node` knows from the newest view in its voter store. A view that removed the resource does not count.
    pub fn of(node: NodeId, last: Option<ReplicaId>, view: Option<&View>) -> Self {
        let view = view.filter(|view| !view.is_end());
        Self {
            last,
            // The arbitrator stores views, but has no replica.
            named: view.and_then(|view| *view.replicas.get(node.index())?),
            blocks: view
                .filter(|_| node.is_data())
                .map(|view| view.size_blocks)
                .filter(|blocks| *blocks > 0),
            only_copy: node.is_data() && view.is_some_and(|it| it.in_sync == InSync::only(node)),
            forced: node.is_data() && view.is_some_and(|it| it.forced),
            written: 0,
            cache_lost: None,
        }
    }

    /// Decides whether `replica` may be attached; `blank`: it has never held data.
    fn arrival(self, replica: ReplicaId, blank: bool) -> Result<Arrival, AttachError> {
        let named = self.named == Some(replica);
        match self.last {
            Some(last) if last == replica => Ok(Arrival::Known),
            Some(_) if named && self.only_copy => Ok(Arrival::OnlyCopy),
            Some(_) if named => Ok(Arrival::Returned),
            // A blank replica must not replace the only copy. That also holds on a new host: the copy may still be in
            // the old one.
            _ if blank && self.only_copy && !named => Err(AttachError::OnlyCopyMissing),
            None => Ok(Arrival::Known),
            Some(_) if blank => Ok(Arrival::Successor),
            // The replica holds data, but is neither the last one attached nor the one in the view: a wrong disk.
            Some(_) => Err(AttachError::OtherReplica),
        }
    }
}

/// The reason to refuse an attach whose metadata cannot be opened.
pub(super) fn attach_error(error: MetaError) -> AttachError {
    match error {
        MetaError::NoMetadata => AttachError::NoMetadata,
        MetaError::NotOurs => AttachError::Foreign,
        MetaError::Unreadable => AttachError::Disk(DiskError::Io),
        MetaError::BeginZeroed => AttachError::BeginZeroed,
        MetaError::TooNew { .. } => AttachError::TooNew,
        _ => AttachError::Damaged,
    }
}

/// Checks that the metadata are of a replica of this node that may be attached, and says how it arrives.
pub(super) fn check_identity(
    config: &EngineConfig,
    superblock: &Superblock,
    request: &AttachRequest,
) -> Result<Arrival, AttachError> {
    // The volumes in the metadata must match the configured ones, up to the size in the newest view.
    let blocks = request.known.blocks.map_or(superblock.size, BlockCount);
    let same_volumes = row_of_replica(config, superblock, blocks).is_some();
    let own = superblock.volume == config.volume && superblock.node == config.node;
    if !own || !same_volumes {
        return Err(AttachError::Foreign);
    }
    let blank = superblock.state == ReplicaState::Blank;
    let arrival = request.known.arrival(superblock.replica, blank)?;
    let device = BlockCount::whole_blocks_in(request.device_len);
    if !has_all(superblock, device, blocks) {
        return Err(AttachError::DeviceTooSmall);
    }
    Ok(arrival)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{DataGeneration, ViewCause, ViewNumber, VoterSet};

    const OLD: ReplicaId = ReplicaId(1);
    const NEW: ReplicaId = ReplicaId(2);
    const OTHER: ReplicaId = ReplicaId(3);

    fn known(last: ReplicaId, only_copy: bool) -> KnownReplicas {
        KnownReplicas {
            last: Some(last),
            named: Some(OLD),
            blocks: None,
            only_copy,
            forced: false,
            written: 0,
            cache_lost: None,
        }
    }

    #[test]
    fn a_new_disk_takes_the_place_of_one_whose_data_the_peer_has() {
        assert_eq!(known(OLD, false).arrival(NEW, true), Ok(Arrival::Successor));
        // The next new disk, too, if the first one dies before anything was copied to it.
        assert_eq!(
            known(NEW, false).arrival(OTHER, true),
            Ok(Arrival::Successor)
        );
        // After the whole host was replaced nothing is known.
        let nothing = KnownReplicas::default();
        assert_eq!(nothing.arrival(NEW, true), Ok(Arrival::Known));
    }

    #[test]
    fn a_view_names_a_replica_of_each_data_node_and_none_of_the_arbitrator() {
        let view = View {
            number: ViewNumber(3),
            primary: NodeId::A,
            in_sync: InSync::only(NodeId::A),
            data_generation: DataGeneration(1),
            replicas: [Some(OLD), Some(NEW)],
            voters: VoterSet::default(),
            size_blocks: 1,
            held: false,
            lossy: false,
            forced: false,
            cause: ViewCause::Removed,
        };
        let of = |node| KnownReplicas::of(node, None, Some(&view));
        assert_eq!(
            (of(NodeId::A).named, of(NodeId::A).only_copy),
            (Some(OLD), true)
        );
        assert_eq!(
            (of(NodeId::B).named, of(NodeId::B).only_copy),
            (Some(NEW), false)
        );
        assert_eq!(of(NodeId::ARBITRATOR), KnownReplicas::default());
        let end = View {
            cause: ViewCause::Ended,
            ..view
        };
        let after = KnownReplicas::of(NodeId::A, Some(OLD), Some(&end));
        assert_eq!(after.arrival(NEW, true), Ok(Arrival::Successor));
    }

    #[test]
    fn nothing_takes_the_place_of_the_only_copy() {
        let refused = Err(AttachError::OnlyCopyMissing);
        assert_eq!(known(OLD, true).arrival(NEW, true), refused);
        // Also if the whole host is new, and only the other voters know which replica was here.
        let host = KnownReplicas {
            last: None,
            ..known(OLD, true)
        };
        assert_eq!(host.arrival(NEW, true), refused);
        assert_eq!(host.arrival(OLD, false), Ok(Arrival::Known));
        assert_eq!(host.arrival(OLD, true), Ok(Arrival::Known), "just founded");
        assert_eq!(known(OLD, true).arrival(OLD, false), Ok(Arrival::Known));
    }

    #[test]
    fn a_disk_with_another_past_is_refused_and_the_one_of_the_view_may_return() {
        let refused = Err(AttachError::OtherReplica);
        for (only_copy, as_what) in [(true, Arrival::OnlyCopy), (false, Arrival::Returned)] {
            assert_eq!(known(OLD, only_copy).arrival(OTHER, false), refused);
            assert_eq!(known(NEW, only_copy).arrival(OLD, false), Ok(as_what));
        }
    }
}
