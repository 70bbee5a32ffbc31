//! Decides what two replicas do when they meet: one pure function, a table of named rules.
//!
//! The view says which replica is newest; nothing is inferred from identifiers. (DRBD infers it from sets of UUIDs, and
//! needs 24 rules for that.) Each side applies the function, [`decide`], to both hellos. Since all that it depends on
//! is in the hellos, both sides reach mirrored decisions.
//!
//! A *hello* is the first message on a replication connection, and its *claim* describes the sender's replica.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. A *mark*
//! is a dirty bit in the bitmap. A bitmap's *base* is what its marks are relative to: zeroes, or a certain replica. A
//! *lineage* is a data generation: an id that changes when the data get a history of their own, as with a forced
//! promotion. A node *seals* a view before it takes over: it refuses that view and all earlier ones for good.
//!
//! The Primary's view *counts on* a node that it lists in `in_sync`. A replica is *blank* if it has never held data,
//! and *whole* if it is complete and consistent.
//!
//! Numbered rules and promises are in docs/dev/rules.md.

use crate::engine::Engine;
use crate::meta::Superblock;
use crate::protocol::{Hello, ReplicaClaim, SessionRefusal};
use crate::types::{ReplicationProtocol, ViewNumber};

/// What this side does in the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncDecision {
    /// No session with this peer.
    Refuse(SessionRefusal),
    /// Stay connected and wait: no node is Primary, or there is nothing to replicate now.
    Idle,
    /// This side is the Primary, and the peer, which is in `in_sync`, has everything.
    MirrorSource,
    /// This side is the Secondary, is in `in_sync`, and has everything.
    MirrorTarget,
    /// This side is the Primary, and the peer lacks something or is not in `in_sync` yet.
    SyncSource(Sync),
    /// This side is the Secondary, and lacks something or is not in `in_sync` yet.
    SyncTarget(Sync),
    /// This side is the Primary without a disk, or with one that is only being copied to: the peer serves its reads and
    /// takes its writes.
    ForwardSource,
    /// This side is the Secondary, with the only good replica for a Primary without a disk.
    ForwardTarget,
}

/// How a resync goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sync {
    /// Every block is marked, because the bitmaps say nothing about this pair of replicas.
    pub full: bool,
    /// Some marked blocks may be equal (activity log after a crash): compare digests before copying.
    pub coarse: bool,
    /// Both replicas are in `in_sync`: guests wait until they are equal (R15, R16).
    pub equalise: bool,
}

/// The rule that led to a decision, for logs, `events2` and tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The peer is not the other replica of this resource.
    Foreign,
    /// The Secondary's replica is smaller than the Primary's volumes.
    SizeMismatch,
    /// Both nodes act as Primary.
    BothActive,
    /// The Secondary has sealed the Primary's view, or knows a newer one.
    Sealed,
    /// The replicas have different lineages: a split brain.
    Diverged,
    /// Neither node is Primary.
    NoPrimary,
    /// The Primary has no replica that is in sync. It uses the peer's, if that is in sync and whole.
    PrimaryDiskless,
    /// The Secondary has no replica attached.
    SecondaryDiskless,
    /// Both are in sync, and no block is marked.
    BothInSync,
    /// Both are in sync, but blocks are marked, as after a crash. Guests wait until those are equal.
    BothInSyncMarked,
    /// As `BothInSyncMarked` under protocol A: the peer must leave `in_sync` before the resync.
    PeerBehind,
    /// The peer is in `in_sync` and whole, but the bitmaps do not apply to it. It must leave `in_sync` first.
    LeavesFirst,
    /// The Primary postpones the resync of a peer that could not keep up.
    LeftBehind,
    /// The Secondary postpones the resync until those of other resources are done.
    AwaitsTurn,
    /// Each bitmap is relative to the other replica: only marked blocks are copied.
    BitmapBaseMatches,
    /// The target is blank and all zeroes, as the source once was: only marked blocks are copied.
    BlankZeroes,
    /// An operator declared the disks equal (`--assume-clean`): only marked blocks are copied.
    AssumedEqual,
    /// The data on a new target are protected, or were declared equal to something other than the source.
    NotAsSaid,
    /// The bitmaps are not relative to this pair of replicas: a full resync.
    BitmapBaseUnknown,
    /// The target has been used, but has no lineage: a full resync.
    NoLineage,
}

impl Rule {
    /// Name of the rule, as users and programs see it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Foreign => "foreign",
            Self::SizeMismatch => "size-mismatch",
            Self::BothActive => "both-active",
            Self::Sealed => "sealed",
            Self::Diverged => "diverged",
            Self::NoPrimary => "no-primary",
            Self::PrimaryDiskless => "primary-diskless",
            Self::SecondaryDiskless => "secondary-diskless",
            Self::BothInSync => "both-in-sync",
            Self::BothInSyncMarked => "both-in-sync-marked",
            Self::PeerBehind => "peer-behind",
            Self::LeavesFirst => "leaves-first",
            Self::LeftBehind => "left-behind",
            Self::AwaitsTurn => "awaits-turn",
            Self::BitmapBaseMatches => "bitmap-base-matches",
            Self::BlankZeroes => "blank-zeroes",
            Self::AssumedEqual => "assumed-equal",
            Self::NotAsSaid => "not-as-said",
            Self::BitmapBaseUnknown => "bitmap-base-unknown",
            Self::NoLineage => "no-lineage",
        }
    }

    /// The rule by which a session is refused for this reason, whichever side refused it.
    pub(super) fn of_refusal(refusal: SessionRefusal) -> Option<Self> {
        Some(match refusal {
            SessionRefusal::Foreign => Self::Foreign,
            SessionRefusal::Diverged => Self::Diverged,
            SessionRefusal::SizeMismatch => Self::SizeMismatch,
            SessionRefusal::BothActive => Self::BothActive,
            SessionRefusal::Sealed => Self::Sealed,
            SessionRefusal::NotAsSaid => Self::NotAsSaid,
            // Only in the protocol: no rule refuses for this reason.
            SessionRefusal::UnknownReplica => return None,
        })
    }
}

/// Decides what the side that sent `local` does with the side that sent `peer`, and by which rule. The caller has
/// checked that both hellos describe the same volumes. A hello's `active` is the view in which its sender serves as
/// Primary, or `None` on a Secondary.
pub fn decide(local: &Hello, peer: &Hello) -> (SyncDecision, Rule) {
    if peer.volume != local.volume || peer.node == local.node {
        return (SyncDecision::Refuse(SessionRefusal::Foreign), Rule::Foreign);
    }
    match (local.active, peer.active) {
        (Some(_), Some(_)) => (
            SyncDecision::Refuse(SessionRefusal::BothActive),
            Rule::BothActive,
        ),
        (None, None) => (SyncDecision::Idle, Rule::NoPrimary),
        (Some(active), None) if is_superseded(active, peer) => {
            (SyncDecision::Refuse(SessionRefusal::Sealed), Rule::Sealed)
        }
        (None, Some(active)) if is_superseded(active, local) => {
            (SyncDecision::Refuse(SessionRefusal::Sealed), Rule::Sealed)
        }
        (Some(_), None) => decide_pair(local, peer, Side::Source),
        (None, Some(_)) => decide_pair(peer, local, Side::Target),
    }
}

/// Whether a Primary active in this view must not write to the Secondary any more, because that one has sealed the
/// view or knows of a newer one. A Primary that was cut off may not know.
fn is_superseded(active: ViewNumber, secondary: &Hello) -> bool {
    crate::rare!("a Primary greets a peer that has sealed its view (R22)", if active <= secondary.seal);
    active <= secondary.seal || active < secondary.view
}

/// Which side of the pair decides.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Source,
    Target,
}

impl Side {
    fn pick(self, source: SyncDecision, target: SyncDecision) -> SyncDecision {
        if self == Self::Source { source } else { target }
    }
}

/// Decides between a Primary and a Secondary that may work together, for the one on this `side`.
fn decide_pair(primary: &Hello, secondary: &Hello, side: Side) -> (SyncDecision, Rule) {
    // Whether the Primary's view counts on the Secondary.
    let is_listed_in_sync = primary.in_sync.contains(secondary.node);
    let Some(target) = &secondary.replica else {
        return (SyncDecision::Idle, Rule::SecondaryDiskless);
    };
    // A replica that the Primary's own view leaves out is no resync source, even while it is resynced from the peer.
    let own = primary.replica.as_ref();
    let Some(source) = own.filter(|_| primary.in_sync.contains(primary.node)) else {
        // Only a peer on which the Primary's own view counts may serve for it (promise 3): it must have the replica
        // that the view names, and every acknowledged write, or guests would go on without noticing a loss (F12).
        crate::rare!("a Primary has no disk");
        // An unshared lineage exists only on this replica: another program wrote to its disk, or it served in a split
        // brain.
        let is_unshared = |lineage| Superblock::is_unshared(lineage, target.replica);
        if is_listed_in_sync && target.data_generation.is_some_and(is_unshared) {
            // The Primary's hello does not say which history its guests know, but it is not this one.
            return (
                SyncDecision::Refuse(SessionRefusal::Diverged),
                Rule::Diverged,
            );
        }
        let whole = !target.blank && !target.inconsistent && !target.lost_volatile;
        let decision = if is_listed_in_sync && whole {
            side.pick(SyncDecision::ForwardSource, SyncDecision::ForwardTarget)
        } else {
            SyncDecision::Idle
        };
        return (decision, Rule::PrimaryDiskless);
    };
    if source.size_blocks > target.size_blocks {
        return (
            SyncDecision::Refuse(SessionRefusal::SizeMismatch),
            Rule::SizeMismatch,
        );
    }
    // A replica without a lineage holds no data of another one: it is blank, failed while it was, or was given up.
    let has_other_lineage =
        target.data_generation.is_some() && target.data_generation != source.data_generation;
    if has_other_lineage && !is_unfinished_copy(source, target) {
        crate::rare!("two histories meet");
        return (
            SyncDecision::Refuse(SessionRefusal::Diverged),
            Rule::Diverged,
        );
    }
    // A new replica that names itself as its base holds data that `create-md` found and protected. `blank` is not
    // checked, since a disk failure clears it.
    let is_protected =
        target.data_generation.is_none() && target.bitmap_base == Some(target.replica);
    let is_new = target.blank || target.data_generation.is_none();
    if is_protected || (is_new && !matches_assume_clean(source, target)) {
        // `create-md --assume-clean` promised that nothing is copied to this replica, or its data are protected: it
        // may hold the newer data.
        return (
            SyncDecision::Refuse(SessionRefusal::NotAsSaid),
            Rule::NotAsSaid,
        );
    }
    if primary.defers_resync && !is_listed_in_sync {
        // The peer could not keep up, and guests must not wait for it: it catches up later.
        crate::rare!("a peer is left behind for a while");
        return (SyncDecision::Idle, Rule::LeftBehind);
    }
    // The view lists nodes, not disks. So a listed node's replica is trusted only if it is consistent, and both bitmaps
    // are relative to each other (R10).
    let trusted = is_listed_in_sync
        && !target.inconsistent
        && !target.blank
        && matches!(bitmap_base(source, target), Base::Same);
    let marked = source.dirty_blocks > 0 || target.dirty_blocks > 0;
    if trusted && !marked {
        return (
            side.pick(SyncDecision::MirrorSource, SyncDecision::MirrorTarget),
            Rule::BothInSync,
        );
    }
    if trusted && primary.protocol == ReplicationProtocol::A {
        // The peer holds a prefix of the acknowledged writes. It would not while it is made equal block by block, so
        // it leaves `in_sync` first.
        crate::rare!("a survivor stays a prefix: it leaves first (R16)");
        return (SyncDecision::Idle, Rule::PeerBehind);
    }
    let is_whole = target.data_generation.is_some() && !target.blank && !target.inconsistent;
    if is_listed_in_sync && !trusted && is_whole {
        // The target's node may have begun a takeover, and then lost its quorum state, including the seal. If that
        // takeover is still decided, no other replica counts. So this one stays whole until the Primary's view leaves
        // it out.
        crate::rare!("a whole replica leaves before it is compared");
        return (SyncDecision::Idle, Rule::LeavesFirst);
    }
    let (sync, rule) = plan_sync(source, target, trusted);
    let to_copy = source.dirty_blocks.saturating_add(target.dirty_blocks);
    let is_brief = !sync.full && to_copy <= Engine::BRIEF_BLOCKS;
    if secondary.defers_resync && !is_brief && !is_listed_in_sync {
        // The Secondary lets the resyncs of other resources go first, unless this one is small. Until then the target
        // stays whole, so it gets no new writes either.
        return (SyncDecision::Idle, Rule::AwaitsTurn);
    }
    (
        side.pick(
            SyncDecision::SyncSource(sync),
            SyncDecision::SyncTarget(sync),
        ),
        rule,
    )
}

/// Whether a new target's `--assume-clean` declaration fits the source. It does if there is none, if both were given
/// the same one, or if an earlier session has made this target the source's base.
fn matches_assume_clean(source: &ReplicaClaim, target: &ReplicaClaim) -> bool {
    let base = source.bitmap_base;
    target.bitmap_base.is_none() || base == target.bitmap_base || base == Some(target.replica)
}

/// Whether the target is only partly copied from this very source, so that it has no history of its own. If the source
/// was promoted by force meanwhile, the marks still cover every difference, and the copy goes on.
fn is_unfinished_copy(source: &ReplicaClaim, target: &ReplicaClaim) -> bool {
    // A lineage derived from the target's own id shows that it served in a split brain before the copying began
    // (`role/split_brain.rs`).
    let has_own_lineage = target.data_generation == Some(Superblock::own_lineage(target.replica));
    target.inconsistent && !has_own_lineage && matches!(bitmap_base(source, target), Base::Same)
}

/// How the target is made equal to the source, and by which rule. `trusted`: the Primary's view counts on the target,
/// and the marks cover all that it lacks.
fn plan_sync(source: &ReplicaClaim, target: &ReplicaClaim, trusted: bool) -> (Sync, Rule) {
    let (full, rule) = match bitmap_base(source, target) {
        _ if trusted => (false, Rule::BothInSyncMarked),
        Base::Same => (false, Rule::BitmapBaseMatches),
        Base::Zeroes => (false, Rule::BlankZeroes),
        Base::Assumed => (false, Rule::AssumedEqual),
        // Not new, but without a lineage: its data were given up by order, it failed while it was new, or its node died
        // while everything was copied to it (`resync/primary_target.rs`).
        Base::Unknown if !target.blank && target.data_generation.is_none() => {
            (true, Rule::NoLineage)
        }
        Base::Unknown => (true, Rule::BitmapBaseUnknown),
    };
    let sync = Sync {
        full,
        coarse: source.marks_are_coarse || target.marks_are_coarse,
        equalise: trusted,
    };
    (sync, rule)
}

/// What the two bitmaps are relative to.
enum Base {
    /// Each bitmap is relative to the other replica: the union of the marks covers every difference.
    Same,
    /// The source's bitmap is relative to a device full of zeroes, which the blank target is proven to be.
    Zeroes,
    /// The source's bitmap is relative to data that the blank target was declared to hold, too (`create-md
    /// --assume-clean`).
    Assumed,
    /// The bitmaps are relative to something else: their marks prove nothing.
    Unknown,
}

/// Finds out what the two bitmaps are relative to, and so whether copying only the marked blocks is enough.
fn bitmap_base(source: &ReplicaClaim, target: &ReplicaClaim) -> Base {
    if target.blank && source.bitmap_base == Some(target.replica) {
        // An earlier session recorded the base at the source, and ended before the target recorded its own.
        return Base::Same;
    }
    if target.blank && target.bitmap_base.is_some() && target.bitmap_base == source.bitmap_base {
        return Base::Assumed;
    }
    if target.blank {
        let zeroes = source.bitmap_base.is_none() && source.zero_proven && target.zero_proven;
        return if zeroes { Base::Zeroes } else { Base::Unknown };
    }
    let mutual =
        source.bitmap_base == Some(target.replica) && target.bitmap_base == Some(source.replica);
    if mutual { Base::Same } else { Base::Unknown }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{DataGeneration, InSync, NodeId, Places, ReplicaId, ResourceId, VolumeId};

    fn claim(id: u128, other: u128) -> ReplicaClaim {
        ReplicaClaim {
            replica: ReplicaId(id),
            data_generation: Some(DataGeneration(1)),
            size_blocks: 100,
            blank: false,
            zero_proven: false,
            bitmap_base: Some(ReplicaId(other)),
            dirty_blocks: 0,
            marks_are_coarse: false,
            inconsistent: false,
            lost_volatile: false,
        }
    }

    fn blank(id: u128) -> ReplicaClaim {
        ReplicaClaim {
            data_generation: None,
            blank: true,
            zero_proven: true,
            bitmap_base: None,
            ..claim(id, 0)
        }
    }

    fn hello(node: NodeId, replica: Option<ReplicaClaim>, active: Option<u64>) -> Hello {
        Hello {
            node,
            resource: ResourceId(5),
            volume: VolumeId(0),
            replica,
            view: ViewNumber(3),
            in_sync: InSync::BOTH,
            active: active.map(ViewNumber),
            seal: ViewNumber::NONE,
            boot_id: 0,
            incarnation: 0,
            protocol: ReplicationProtocol::C,
            defers_resync: false,
            unmaps: Places::ALL,
        }
    }

    fn mirrored(source: SyncDecision) -> SyncDecision {
        match source {
            SyncDecision::MirrorSource => SyncDecision::MirrorTarget,
            SyncDecision::SyncSource(sync) => SyncDecision::SyncTarget(sync),
            SyncDecision::ForwardSource => SyncDecision::ForwardTarget,
            other => other,
        }
    }

    /// The Primary's decision, after checking that the Secondary reaches the mirrored one.
    fn decision(primary: &Hello, secondary: &Hello) -> (SyncDecision, Rule) {
        let (source, rule) = decide(primary, secondary);
        assert_eq!(decide(secondary, primary), (mirrored(source), rule));
        if let SyncDecision::Refuse(refusal) = source {
            assert_eq!(Rule::of_refusal(refusal), Some(rule));
        }
        (source, rule)
    }

    #[test]
    fn both_in_sync_and_nothing_marked_mirror_at_once() {
        let (a, b) = (
            hello(NodeId::A, Some(claim(1, 2)), Some(3)),
            hello(NodeId::B, Some(claim(2, 1)), None),
        );
        assert_eq!(
            decision(&a, &b),
            (SyncDecision::MirrorSource, Rule::BothInSync)
        );
    }

    #[test]
    fn a_mark_on_either_side_overrides_in_sync() {
        // DRBD issue 145: a survivor's bits were dropped because the decision was "no sync".
        for marked in 0..2 {
            let mut a = hello(NodeId::A, Some(claim(1, 2)), Some(3));
            let mut b = hello(NodeId::B, Some(claim(2, 1)), None);
            let side = if marked == 0 { &mut a } else { &mut b };
            side.replica.as_mut().unwrap().dirty_blocks = 1;
            let sync = Sync {
                full: false,
                coarse: false,
                equalise: true,
            };
            assert_eq!(
                decision(&a, &b),
                (SyncDecision::SyncSource(sync), Rule::BothInSyncMarked)
            );
        }
    }

    #[test]
    fn a_replica_left_behind_is_a_target_even_with_an_empty_bitmap() {
        let mut a = hello(NodeId::A, Some(claim(1, 2)), Some(3));
        a.in_sync = InSync::only(NodeId::A);
        let b = hello(NodeId::B, Some(claim(2, 1)), None);
        let sync = Sync {
            full: false,
            coarse: false,
            equalise: false,
        };
        assert_eq!(
            decision(&a, &b),
            (SyncDecision::SyncSource(sync), Rule::BitmapBaseMatches)
        );
    }

    #[test]
    fn a_replaced_replica_gets_everything() {
        let mut a = hello(NodeId::A, Some(claim(1, 2)), Some(3));
        a.in_sync = InSync::only(NodeId::A);
        let b = hello(NodeId::B, Some(blank(9)), None);
        let sync = Sync {
            full: true,
            coarse: false,
            equalise: false,
        };
        assert_eq!(
            decision(&a, &b),
            (SyncDecision::SyncSource(sync), Rule::BitmapBaseUnknown)
        );
    }

    #[test]
    fn two_blank_replicas_proven_zero_copy_nothing_but_the_marks() {
        let mut founded = blank(1);
        founded.blank = false;
        founded.data_generation = Some(DataGeneration(1));
        let mut a = hello(NodeId::A, Some(founded), Some(3));
        a.in_sync = InSync::only(NodeId::A);
        let b = hello(NodeId::B, Some(blank(2)), None);
        let sync = Sync {
            full: false,
            coarse: false,
            equalise: false,
        };
        assert_eq!(
            decision(&a, &b),
            (SyncDecision::SyncSource(sync), Rule::BlankZeroes)
        );
    }

    #[test]
    fn a_blank_disk_under_a_trusted_name_is_a_stranger() {
        let a = hello(NodeId::A, Some(claim(1, 2)), Some(3));
        let b = hello(NodeId::B, Some(blank(9)), None);
        let sync = Sync {
            full: true,
            coarse: false,
            equalise: false,
        };
        assert_eq!(
            decision(&a, &b),
            (SyncDecision::SyncSource(sync), Rule::BitmapBaseUnknown)
        );
    }

    /// Story: a node lost its voter store, so nothing vouches for the marks of its replica.
    #[test]
    fn a_whole_replica_is_compared_only_after_it_has_left_the_view() {
        let mut a = hello(NodeId::A, Some(claim(1, 2)), Some(3));
        let mut b = hello(NodeId::B, Some(claim(2, 1)), None);
        b.replica.as_mut().unwrap().bitmap_base = None;
        assert_eq!(decision(&a, &b), (SyncDecision::Idle, Rule::LeavesFirst));
        a.in_sync = InSync::only(NodeId::A);
        let sync = Sync {
            full: true,
            coarse: false,
            equalise: false,
        };
        assert_eq!(
            decision(&a, &b),
            (SyncDecision::SyncSource(sync), Rule::BitmapBaseUnknown)
        );
    }

    #[test]
    fn a_disk_that_was_said_to_be_equal_and_is_not_is_never_a_target() {
        let said = Some(ReplicaId(7));
        for base in [
            None,
            Some(ReplicaId(2)),
            Some(ReplicaId(7)),
            Some(ReplicaId(9)),
        ] {
            for in_sync in [InSync::BOTH, InSync::only(NodeId::A)] {
                let source = ReplicaClaim {
                    bitmap_base: base,
                    ..claim(1, 0)
                };
                let target = ReplicaClaim {
                    bitmap_base: said,
                    ..blank(9)
                };
                let mut a = hello(NodeId::A, Some(source), Some(3));
                a.in_sync = in_sync;
                let b = hello(NodeId::B, Some(target), None);
                let (decision, rule) = decision(&a, &b);
                // Equal as declared, or an earlier session began with this very replica.
                if base == said || base == Some(ReplicaId(9)) {
                    assert!(
                        matches!(decision, SyncDecision::SyncSource(sync) if !sync.full)
                            || decision == SyncDecision::MirrorSource
                    );
                } else {
                    let refused = SyncDecision::Refuse(SessionRefusal::NotAsSaid);
                    assert_eq!((decision, rule), (refused, Rule::NotAsSaid));
                }
            }
        }
    }

    #[test]
    fn another_lineage_is_refused_by_both() {
        let a = hello(NodeId::A, Some(claim(1, 2)), Some(3));
        let mut b = hello(NodeId::B, Some(claim(2, 1)), None);
        b.replica.as_mut().unwrap().data_generation = Some(DataGeneration(2));
        assert_eq!(
            decision(&a, &b),
            (
                SyncDecision::Refuse(SessionRefusal::Diverged),
                Rule::Diverged
            )
        );
    }

    #[test]
    fn an_unfinished_copy_has_no_history_of_its_own() {
        let mut a = hello(NodeId::A, Some(claim(1, 2)), Some(3));
        a.in_sync = InSync::only(NodeId::A);
        let unfinished = ReplicaClaim {
            data_generation: Some(DataGeneration(2)),
            inconsistent: true,
            ..claim(2, 1)
        };
        let sync = Sync {
            full: false,
            coarse: false,
            equalise: false,
        };
        let b = hello(NodeId::B, Some(unfinished.clone()), None);
        assert_eq!(
            decision(&a, &b),
            (SyncDecision::SyncSource(sync), Rule::BitmapBaseMatches)
        );
        // Copied from another replica, failed, written to by others, or served apart before: it may hold what nobody
        // else has.
        let (copied, own) = (
            unfinished.data_generation,
            Superblock::own_lineage(ReplicaId(2)),
        );
        for (bitmap_base, data_generation) in [
            (None, copied),
            (Some(ReplicaId(9)), copied),
            (unfinished.bitmap_base, Some(own)),
        ] {
            let other = ReplicaClaim {
                bitmap_base,
                data_generation,
                ..unfinished.clone()
            };
            let b = hello(NodeId::B, Some(other), None);
            assert_eq!(decision(&a, &b).1, Rule::Diverged);
        }
    }

    #[test]
    fn only_a_long_resync_of_a_replica_that_does_not_count_waits_for_its_turn() {
        let brief = Engine::BRIEF_BLOCKS;
        for (in_sync, marked, waits) in [
            (InSync::only(NodeId::A), brief + 1, true),
            (InSync::only(NodeId::A), brief, false),
            (InSync::BOTH, brief + 1, false),
        ] {
            let mut a = hello(NodeId::A, Some(claim(1, 2)), Some(3));
            a.in_sync = in_sync;
            a.replica.as_mut().unwrap().dirty_blocks = marked;
            let mut b = hello(NodeId::B, Some(claim(2, 1)), None);
            b.defers_resync = true;
            let (decision, rule) = decision(&a, &b);
            assert_eq!(rule == Rule::AwaitsTurn, waits);
            assert_eq!(decision == SyncDecision::Idle, waits);
        }
    }

    #[test]
    fn a_blank_replica_that_failed_is_no_stranger() {
        let mut a = hello(NodeId::A, Some(claim(1, 2)), Some(3));
        a.in_sync = InSync::only(NodeId::A);
        let failed = ReplicaClaim {
            blank: false,
            zero_proven: false,
            inconsistent: true,
            ..blank(2)
        };
        let b = hello(NodeId::B, Some(failed), None);
        let (decision, rule) = decision(&a, &b);
        assert!(
            matches!(decision, SyncDecision::SyncSource(sync) if sync.full),
            "{decision:?}"
        );
        assert_eq!(rule, Rule::NoLineage);
    }

    #[test]
    fn a_sealed_view_gets_no_session() {
        let a = hello(NodeId::A, Some(claim(1, 2)), Some(3));
        let mut b = hello(NodeId::B, Some(claim(2, 1)), None);
        b.seal = ViewNumber(3);
        assert_eq!(
            decision(&a, &b),
            (SyncDecision::Refuse(SessionRefusal::Sealed), Rule::Sealed)
        );
    }

    #[test]
    fn a_primary_of_an_older_view_than_the_other_knows_gets_no_session() {
        // The Primary was cut off and did not hear of the takeover. Its successor has restarted, and looks like any
        // Secondary except for the view that it served in.
        let a = hello(NodeId::A, Some(claim(1, 2)), Some(3));
        let mut b = hello(NodeId::B, Some(claim(2, 1)), None);
        b.view = ViewNumber(4);
        assert_eq!(
            decision(&a, &b),
            (SyncDecision::Refuse(SessionRefusal::Sealed), Rule::Sealed)
        );
    }

    #[test]
    fn a_diskless_primary_is_served_only_by_a_trusted_peer() {
        let mut a = hello(NodeId::A, None, Some(3));
        let b = hello(NodeId::B, Some(claim(2, 1)), None);
        assert_eq!(
            decision(&a, &b),
            (SyncDecision::ForwardSource, Rule::PrimaryDiskless)
        );
        a.in_sync = InSync::only(NodeId::A);
        assert_eq!(
            decision(&a, &b),
            (SyncDecision::Idle, Rule::PrimaryDiskless)
        );
    }

    #[test]
    fn a_primary_whose_new_disk_is_copied_to_is_served_like_one_without() {
        let copied_to = ReplicaClaim {
            inconsistent: true,
            bitmap_base: None,
            ..claim(3, 0)
        };
        let mut a = hello(NodeId::A, Some(copied_to), Some(3));
        a.in_sync = InSync::only(NodeId::B);
        let b = hello(NodeId::B, Some(claim(2, 1)), None);
        assert_eq!(
            decision(&a, &b),
            (SyncDecision::ForwardSource, Rule::PrimaryDiskless)
        );
    }

    #[test]
    fn a_diskless_primary_is_not_served_from_a_history_that_only_the_peer_has() {
        let a = hello(NodeId::A, None, Some(3));
        for lineage in [DataGeneration(2), Superblock::own_lineage(ReplicaId(2))] {
            let mut b = hello(NodeId::B, Some(claim(2, 1)), None);
            b.replica.as_mut().unwrap().data_generation = Some(lineage);
            assert_eq!(
                decision(&a, &b),
                (
                    SyncDecision::Refuse(SessionRefusal::Diverged),
                    Rule::Diverged
                )
            );
        }
    }
}
