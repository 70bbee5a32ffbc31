//! The report of `twinadm show-gi`: which replica has the newest data, and why. Its JSON schema,
//! `twinblk.generations/1`, is documented in docs/dev/on-disk-format.md. Does no I/O.
//!
//! DRBD infers the answer from two sets of UUIDs. Here it is decided by the *view*: the numbered record of the Primary
//! and the in-sync replicas, on which the two hosts and the arbitrator (the *voters*) agree. The identifiers in the
//! metadata can only forbid a resync. So each is shown with DRBD's word for it, and with what it does *not* decide.
//!
//! A *mark* is a dirty bit. The bitmap's *base* is what the marks are relative to: another replica, or a disk of
//! zeroes. Marks are *coarse* if they may cover blocks that are equal, as after a crash. [`Wanted`] is the replica as
//! configured, and [`Contents`] is what was read from its metadata.

use replicator::meta::inspect::{Contents, LogContent};
use replicator::meta::{ReplicaState, Superblock};
use replicator::types::{ConnectionState, DiskState, Role};
use serde::Serialize;
use twinblk_api::{PeerStatus, ResourceStatus};

use crate::tasks::replica::metadata::report::{Replica, Wanted, id_text};
use twinblk_api::text::size;

/// Value of [`Generations::schema`].
const SCHEMA: &str = "twinblk.generations/1";

/// What is known besides the metadata.
pub(super) struct LiveState<'a> {
    /// The lock of the metadata is held: a daemon may know more than the disk.
    pub(super) in_use: bool,
    /// Id of this boot; `None` if the kernel does not say.
    pub(super) boot_id: Option<u128>,
    /// What this node's daemon says about the resource, if one answers.
    pub(super) status: Option<&'a ResourceStatus>,
}

/// The whole report for one replica. `explanation` has the sentences that interpret the other fields.
#[derive(Debug, Serialize)]
pub(super) struct Generations {
    pub(super) schema: &'static str,
    pub(super) volume: String,
    pub(super) node: String,
    pub(super) meta: String,
    pub(super) in_use: bool,
    pub(super) replica: Replica,
    pub(super) claim: Claim,
    pub(super) view: Option<View>,
    pub(super) peer: Option<Peer>,
    pub(super) explanation: Vec<String>,
}

/// What the replica would claim in a handshake, as far as its disk shows.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Claim {
    pub(super) replica: String,
    pub(super) data_generation: Option<String>,
    pub(super) size_bytes: u64,
    pub(super) blank: bool,
    /// Every block read as zero when the metadata were created, and the bitmap is still relative to that.
    pub(super) zero_proven: bool,
    pub(super) bitmap_base: Option<String>,
    pub(super) dirty_blocks: u64,
    pub(super) dirty_bytes: u64,
    pub(super) marks_are_coarse: bool,
    pub(super) inconsistent: bool,
    /// Completed writes may be missing. `None`: the replica was in use, and the id of this boot is not known.
    pub(super) lost_volatile: Option<bool>,
}

/// The newest view that this node's daemon knows.
#[derive(Debug, Serialize)]
pub(super) struct View {
    pub(super) number: u64,
    pub(super) primary: Option<String>,
    pub(super) in_sync: Vec<String>,
}

/// What the daemon knows of the peer.
#[derive(Debug, Serialize)]
pub(super) struct Peer {
    pub(super) node: String,
    pub(super) connection: ConnectionState,
    pub(super) role: Role,
    pub(super) disk: Option<DiskState>,
    pub(super) out_of_sync_bytes: Option<u64>,
    pub(super) refused: Option<String>,
}

impl Generations {
    pub(super) fn new(wanted: &Wanted, contents: &Contents, live: &LiveState<'_>) -> Self {
        let claim = Claim::new(contents, live);
        let view = live.status.and_then(View::of);
        let peer = live.status.and_then(|status| status.peers.first());
        let peer = peer.map(|peer| Peer::of(wanted, peer));
        Self {
            schema: SCHEMA,
            volume: wanted.label.clone(),
            node: wanted.node_name.clone(),
            meta: wanted.place.path.display().to_string(),
            in_use: live.in_use,
            replica: Replica::new(wanted, contents),
            explanation: explanation(
                wanted,
                &contents.superblock,
                &claim,
                view.as_ref(),
                peer.as_ref(),
            ),
            claim,
            view,
            peer,
        }
    }
}

impl Claim {
    /// The claim that `replicator::engine` makes after an attach.
    fn new(contents: &Contents, live: &LiveState<'_>) -> Self {
        let superblock = &contents.superblock;
        let state = superblock.state;
        let failed = state == ReplicaState::Failed;
        // A failed disk may have lost writes that its bitmap does not mark, so the next resync must not rely on it. A
        // new replica, which was never served or resynced, has had no such writes, and keeps its base.
        let base = superblock
            .bitmap_base
            .filter(|_| !failed || superblock.is_new());
        // `in_sync_from` is set once a resync has copied everything.
        let is_half_copied = state == ReplicaState::SyncTarget && superblock.in_sync_from.is_none();
        Self {
            replica: id_text(superblock.replica.0),
            data_generation: superblock.data_generation.map(|id| id_text(id.0)),
            size_bytes: superblock.size.bytes().0,
            blank: state == ReplicaState::Blank,
            zero_proven: superblock.zero_proven && !failed,
            bitmap_base: base.map(|id| id_text(id.0)),
            dirty_blocks: contents.bitmap.marked.0,
            dirty_bytes: contents.bitmap.marked.bytes().0,
            marks_are_coarse: marks_are_coarse(contents),
            inconsistent: failed || is_half_copied,
            lost_volatile: lost_volatile(contents, live),
        }
    }
}

/// Whether the activity log lists extents, in which writes may have been in flight.
fn has_active_extents(contents: &Contents) -> bool {
    matches!(&contents.activity_log, LogContent::Whole { listed, .. } if !listed.is_empty())
}

/// Whether the dirty bits may cover blocks that are equal: after a crash, a request for a full resync, or damage to the
/// bitmap.
fn marks_are_coarse(contents: &Contents) -> bool {
    contents.superblock.bits_coarse
        || contents.all_marked
        || has_active_extents(contents)
        || contents.bitmap.damaged > 0
}

/// Whether completed but unflushed writes may be missing. They may if the superblock still says `open`, which means
/// attached, and records another boot than this one. Under protocols A and B a restart of the daemon is enough to lose
/// them, so such a replica records [`NO_BOOT`], which differs from every boot. While its daemon still holds it
/// (`in_use`), it has lost nothing.
fn lost_volatile(contents: &Contents, live: &LiveState<'_>) -> Option<bool> {
    let superblock = &contents.superblock;
    if !superblock.open || (live.in_use && superblock.boot_id == NO_BOOT) {
        return Some(false);
    }
    live.boot_id.map(|boot| boot != superblock.boot_id)
}

/// The boot id in a superblock whose replica loses unflushed writes already when its daemon ends.
const NO_BOOT: u128 = 0;

impl View {
    fn of(status: &ResourceStatus) -> Option<Self> {
        Some(Self {
            number: status.view?,
            primary: status.view_primary.clone(),
            in_sync: status.in_sync.clone(),
        })
    }
}

impl Peer {
    fn of(wanted: &Wanted, status: &PeerStatus) -> Self {
        let volume = status.volume(wanted.volume.0);
        // The marks of all volumes are in one bitmap.
        let marked = status.volumes.iter().map(|volume| volume.out_of_sync_bytes);
        Self {
            node: status.node.clone(),
            connection: status.connection,
            role: status.role,
            disk: volume.map(|volume| volume.disk),
            out_of_sync_bytes: marked.sum(),
            refused: status.refused.clone(),
        }
    }
}

// --- In words -------------------------------------------------------------------------------

fn explanation(
    wanted: &Wanted,
    superblock: &Superblock,
    claim: &Claim,
    view: Option<&View>,
    peer: Option<&Peer>,
) -> Vec<String> {
    let mut sentences = vec![
        state_words(superblock),
        generation_words(superblock),
        marks_words(superblock, claim),
    ];
    sentences.extend(volatile_words(claim));
    sentences.push(view_words(wanted, superblock, view));
    sentences.extend(peer.and_then(|peer| {
        peer.refused
            .as_ref()
            .map(|why| format!("{} is refused: {why}.", peer.node))
    }));
    sentences
}

fn state_words(superblock: &Superblock) -> String {
    match (superblock.state, superblock.in_sync_from) {
        (ReplicaState::Blank, _) => {
            "Blank: no data of the resource was ever written here, so every replica that has data is newer (DRBD: \
             just created)."
                .to_owned()
        }
        (ReplicaState::InSync { since }, _) => format!(
            "InSync: since view {since} it holds every acknowledged write, as far as this disk knows; a later view \
             may have excluded it without a record on this disk (DRBD: Consistent)."
        ),
        (ReplicaState::Outdated, _) => {
            "Outdated: complete, but the other replica continued without it; it cannot serve before a resync."
                .to_owned()
        }
        (ReplicaState::SyncTarget, None) => {
            "SyncTarget: a resync to it did not finish, so it is part old and part new; it cannot serve before a \
             resync has finished (DRBD: Inconsistent)."
                .to_owned()
        }
        (ReplicaState::SyncTarget, Some(view)) => format!(
            "SyncTarget, everything copied: it was about to join view {view}, and counts as in \
             sync only if the voters agreed to that view."
        ),
        (ReplicaState::Failed, _) => {
            "Failed: a write, flush or metadata write on it failed; only a full resync makes it usable again."
                .to_owned()
        }
    }
}

fn generation_words(superblock: &Superblock) -> String {
    match superblock.data_generation {
        None => "No data generation: it may be resynced from any replica.".to_owned(),
        Some(_) => "The data generation identifies the history of the data. Unlike DRBD's current UUID it does not \
                    change at each promotion. Two replicas with the same one can resync; with different ones they \
                    refuse each other (DRBD: split brain or unrelated data)."
            .to_owned(),
    }
}

/// The sentence that says what the dirty bitmap is relative to, and when it is enough for a resync.
fn marks_words(superblock: &Superblock, claim: &Claim) -> String {
    // A *protected* replica is a new one whose disk already held data, which must not be overwritten before an operator
    // decides. Its bitmap base records that, and stays valid after a failure.
    if superblock.state == ReplicaState::Failed && !superblock.is_protected() {
        return "Its bitmap is not used: a resync copies everything.".to_owned();
    }
    let coarse = if claim.marks_are_coarse && claim.dirty_blocks > 0 {
        "; some of them may be equal, so digests are compared first"
    } else {
        ""
    };
    let marked = format!(
        "{} blocks ({}) are marked",
        claim.dirty_blocks,
        size(claim.dirty_bytes)
    );
    match superblock.bitmap_base {
        None => format!(
            "{marked} as differing from a disk full of zeroes{coarse}. That is enough only between replicas whose \
             disks were proven to be all zeroes; otherwise everything is copied (DRBD: day-0 bitmap)."
        ),
        Some(base) => format!(
            "{marked} as differing from replica {}{coarse}. That is enough only for a resync with that replica, and \
             only if its bitmap is relative to this one; otherwise everything is copied (DRBD: bitmap UUID).",
            id_text(base.0)
        ),
    }
}

fn volatile_words(claim: &Claim) -> Option<String> {
    match claim.lost_volatile {
        Some(false) => None,
        Some(true) => Some(
            "It was in use when its host went down (below protocol C: when its daemon did): writes that were \
             completed but not flushed may be missing, and it reports this to the peer."
                .to_owned(),
        ),
        None => Some(
            "It was in use when its daemon ended; whether its host has restarted since then is not known here."
                .to_owned(),
        ),
    }
}

/// The sentence that says which node has the newest data according to `view`.
fn view_words(wanted: &Wanted, superblock: &Superblock, view: Option<&View>) -> String {
    let Some(view) = view else {
        return "The newest data is on the nodes that are in sync in the newest view accepted by a majority of the \
                voters. The metadata alone does not show that; ask a running daemon: twinadm status."
            .to_owned();
    };
    let (number, node) = (view.number, &wanted.node_name);
    let names = view.in_sync.join(" and ");
    // A daemon that was cut off may not have heard of the newest view, and says so in `status`.
    let newest = format!("The newest view known here is {number}, in sync: {names}.");
    if !view.in_sync.contains(node) {
        return format!("{newest} So {names} is newer, and {node} is resynced from there.");
    }
    let is_blank = superblock.state == ReplicaState::Blank;
    if is_blank {
        format!(
            "{newest} It refers to another replica of {node}: this one is blank, and new to it."
        )
    } else if view.in_sync.len() > 1 {
        format!(
            "{newest} So both are newest; blocks that are still marked are copied from the Primary."
        )
    } else {
        format!("{newest} So {node} is newest, and the peer is resynced from here.")
    }
}

#[cfg(test)]
mod tests {
    use replicator::meta::MetaOptions;
    use replicator::meta::inspect::{BitmapContent, Choice};
    use replicator::meta::{Layout, NewReplica};
    use replicator::types::{
        BlockCount, DataGeneration, ExtentNr, NodeId, ReplicaId, ResourceId, ViewNumber, VolumeId,
    };

    use super::*;
    use crate::render::samples;
    use crate::tasks::replica::metadata::wipe::tests::wanted;

    fn contents(change: impl FnOnce(&mut Contents)) -> Contents {
        let size = BlockCount(1024);
        let superblock = Superblock {
            sequence: 9,
            data_generation: Some(DataGeneration(3)),
            state: ReplicaState::InSync {
                since: ViewNumber(3),
            },
            bitmap_base: Some(ReplicaId(2)),
            last_view: ViewNumber(7),
            boot_id: 5,
            unwritten_bits_set: false,
            ..Superblock::blank(NewReplica {
                resource: ResourceId::of_name("vm-web"),
                volume: VolumeId(0),
                node: NodeId::A,
                replica: ReplicaId(1),
                size,
                options: MetaOptions::with_slots(64),
                zero_proven: false,
            })
        };
        let mut contents = Contents {
            superblock,
            choice: Choice::Same,
            layout: Layout::for_volume(size, MetaOptions::with_slots(64)).unwrap(),
            activity_log: LogContent::Whole {
                newest: 0,
                listed: Vec::new(),
            },
            bitmap: BitmapContent::default(),
            all_marked: false,
        };
        change(&mut contents);
        contents
    }

    fn live(status: Option<&ResourceStatus>) -> LiveState<'_> {
        LiveState {
            in_use: false,
            boot_id: Some(5),
            status,
        }
    }

    fn last_words(contents: &Contents, status: Option<&ResourceStatus>) -> String {
        let shown = Generations::new(&wanted(), contents, &live(status));
        shown.explanation.last().unwrap().clone()
    }

    #[test]
    fn the_view_decides_and_without_a_daemon_nothing_does() {
        let closed = contents(|_| {});
        assert!(last_words(&closed, None).contains("metadata alone does not show"));
        let mut status = samples::healthy().resources.remove(1);
        status.view = Some(7);
        status.in_sync = vec!["kvm-a".to_owned(), "kvm-b".to_owned()];
        assert!(last_words(&closed, Some(&status)).contains("both are newest"));
        status.in_sync = vec!["kvm-a".to_owned()];
        assert!(last_words(&closed, Some(&status)).contains("So kvm-a is newest"));
        let blank = contents(|it| it.superblock.state = ReplicaState::Blank);
        assert!(last_words(&blank, Some(&status)).contains("new to it"));
        status.in_sync = vec!["kvm-b".to_owned()];
        assert!(last_words(&closed, Some(&status)).contains("So kvm-b is newer"));
        status.peers[0].refused = Some("the data diverged".to_owned());
        assert_eq!(
            last_words(&closed, Some(&status)),
            "kvm-b is refused: the data diverged."
        );
    }

    #[test]
    fn a_failed_replica_claims_no_base_and_is_inconsistent() {
        let failed = contents(|it| it.superblock.state = ReplicaState::Failed);
        let claim = Claim::new(&failed, &live(None));
        assert!(claim.inconsistent && claim.bitmap_base.is_none());
    }

    #[test]
    fn a_sync_target_is_inconsistent_until_everything_was_copied() {
        let claim = |from| {
            let target = contents(|it| {
                it.superblock.state = ReplicaState::SyncTarget;
                it.superblock.in_sync_from = from;
            });
            Claim::new(&target, &live(None)).inconsistent
        };
        assert!(claim(None) && !claim(Some(ViewNumber(8))));
    }

    #[test]
    fn marks_are_coarse_after_a_crash_and_never_from_the_bitmap_alone() {
        let coarse = |change: fn(&mut Contents)| marks_are_coarse(&contents(change));
        assert!(!coarse(|it| it.bitmap.marked = BlockCount(5)));
        assert!(coarse(|it| it.all_marked = true));
        assert!(coarse(|it| it.bitmap.damaged = 1));
        assert!(coarse(|it| it.superblock.bits_coarse = true));
        assert!(coarse(|it| it.activity_log = LogContent::Whole {
            newest: 1,
            listed: vec![ExtentNr(0)],
        }));
    }

    /// Closed in order: nothing is lost. Left open in another boot, or without a boot id and a daemon: writes
    /// may be lost.
    #[test]
    fn what_was_in_memory_is_lost_by_boot_and_below_c_by_restart() {
        let ask = |open, recorded, boot_id, in_use| {
            let found =
                contents(|it| (it.superblock.open, it.superblock.boot_id) = (open, recorded));
            let live = LiveState {
                boot_id,
                in_use,
                ..live(None)
            };
            lost_volatile(&found, &live)
        };
        assert_eq!(ask(false, 5, Some(6), false), Some(false));
        assert_eq!(ask(true, 5, Some(6), false), Some(true));
        assert_eq!(ask(true, 5, Some(5), false), Some(false));
        assert_eq!(ask(true, NO_BOOT, Some(5), false), Some(true));
        assert_eq!(ask(true, NO_BOOT, Some(5), true), Some(false));
        assert_eq!(ask(true, 5, None, false), None);
    }
}
