//! Keeps a replica's metadata truthful while `twinadm undo-resync` restores its disks from the LVM snapshots that were
//! taken before a resync.
//!
//! Before the first block changes, the metadata record durably that everything may differ from any peer, since the
//! resync has cleared the dirty bits of blocks that will be old again. At the end the replica is recorded as outdated.
//! The area stays locked from the first record to the last. Otherwise a resync could begin meanwhile and break off, and
//! the replica would count as consistent.

use std::io;

use replicator::meta::inspect::Contents;
use replicator::meta::{Inspection, ReplicaState, note_undone_resync};
use twinblk_api::{Code, ErrorReport};
use twinblk_host::meta_area::MetaArea;

use super::area;
use super::repair::{open, write};
use super::report::Wanted;
use super::wipe::check_copies;
use crate::tasks::replica::create_md::{failed, lock_area};

/// The metadata of a replica that is being restored. They are locked against all others while this exists.
pub(crate) struct Undo {
    wanted: Wanted,
    lock: MetaArea,
}

/// What the metadata say about restoring a replica to its state before a resync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RestoreState {
    /// A resync has written to it and did not finish.
    Target,
    /// An interrupted `undo-resync` has begun to restore it, and no resync has written to it since.
    BeingRestored,
    /// It has been restored, and nothing was copied to it since.
    Restored,
    /// The resync has copied everything, so the replica is newer than any snapshot.
    ResyncComplete,
    /// No resync has written to it.
    Other,
}

/// Whether an earlier `undo-resync` has begun to restore the replica, with no resync since.
///
/// # Errors
/// If the replica is not the target of a resync, or its metadata cannot be read.
pub(crate) fn has_restore_begun(wanted: &Wanted) -> Result<bool, ErrorReport> {
    has_begun(wanted, &area::inspect_at(&wanted.place)?)
}

/// Whether [`Undo::end`] was recorded, with no resync since.
pub(crate) fn has_restore_ended(wanted: &Wanted) -> Result<bool, ErrorReport> {
    let contents = area::inspect_at(&wanted.place)?.contents;
    Ok(contents.as_ref().map(restore_state) == Some(RestoreState::Restored))
}

impl Undo {
    /// Locks the metadata; changes nothing yet.
    ///
    /// # Errors
    /// If something uses them, or the replica is not the target of a resync.
    pub(crate) fn open(wanted: Wanted) -> Result<Self, ErrorReport> {
        let path = &wanted.place.path;
        let lock = lock_area(&wanted.place, true)?.ok_or_else(|| area::missing(path))?;
        let undo = Self { wanted, lock };
        undo.has_begun()?;
        Ok(undo)
    }

    /// Records that the disks are about to change.
    ///
    /// # Errors
    /// If it cannot be written.
    pub(crate) fn begin(&self) -> Result<(), ErrorReport> {
        self.has_begun()?;
        self.note(ReplicaState::SyncTarget)
    }

    /// Records that the disks have their earlier state again.
    ///
    /// # Errors
    /// If [`Self::begin`] has not been recorded, or it cannot be written.
    pub(crate) fn end(&self) -> Result<(), ErrorReport> {
        match self.has_begun()? {
            true => self.note(ReplicaState::Outdated),
            false => Err(refused("a resync wrote to it while it was being restored")),
        }
    }

    /// Whether the restore has begun, like [`has_restore_begun`].
    ///
    /// # Errors
    /// If the replica is not the target of a resync any more, or its metadata cannot be read.
    pub(crate) fn has_begun(&self) -> Result<bool, ErrorReport> {
        let seen = area::inspect(&self.lock);
        let seen = seen.map_err(|error| failed(&self.wanted.place.path, &error))?;
        has_begun(&self.wanted, &seen)
    }

    /// Durably writes a superblock with this `state`, which also says that a full resync is needed.
    fn note(&self, state: ReplicaState) -> Result<(), ErrorReport> {
        let note = || -> io::Result<()> {
            // What is read may only be in the disk's cache, if a process was killed before it flushed.
            self.lock.sync_all()?;
            let mut opened = open(&self.lock, &area::inspect(&self.lock)?)?;
            let page = opened
                .superblock
                .next_write(|superblock| note_undone_resync(superblock, state));
            write(&self.lock, &page)?;
            self.lock.sync_all()
        };
        note().map_err(|error| failed(&self.wanted.place.path, &error))
    }
}

/// Whether a restore has begun (`true`) or may begin (`false`). Refuses every other state.
fn has_begun(wanted: &Wanted, seen: &Inspection) -> Result<bool, ErrorReport> {
    check_copies(wanted, seen, WHAT)?;
    let name = &wanted.resource_name;
    let says = |what: &str| refused(&format!("its metadata says that {what}"));
    let contents = seen.contents.as_ref();
    match contents.map_or(RestoreState::Other, restore_state) {
        RestoreState::Target => Ok(false),
        RestoreState::BeingRestored => Ok(true),
        RestoreState::Restored => {
            Err(says("it was restored already").next(format!("twinadm up {name}")))
        }
        RestoreState::ResyncComplete => Err(says("it has everything that the source had").next(
            format!("twinadm up {name}, then twinadm primary {name} --force"),
        )),
        RestoreState::Other => Err(says("it is not in the middle of a resync")),
    }
}

const WHAT: &str = "the replica is not restored";

fn refused(why: &str) -> ErrorReport {
    Code::NoWayBack.error(WHAT, why)
}

fn restore_state(contents: &Contents) -> RestoreState {
    let superblock = &contents.superblock;
    // `Undo` sets `full_sync_needed` and clears `bitmap_base` (the replica that the dirty bitmap is relative to). A
    // resync durably clears `full_sync_needed` before its first block, and sets the base unless it copies everything.
    // So `untouched` means that no resync has written since `Undo` did.
    let untouched = superblock.full_sync_needed && superblock.bitmap_base.is_none();
    let marked = contents.all_marked || contents.bitmap.marked.0 > 0;
    match superblock.state {
        ReplicaState::Outdated if untouched => RestoreState::Restored,
        ReplicaState::SyncTarget if untouched => RestoreState::BeingRestored,
        // The resync has ended. The voters may already count the replica as in sync, and guests' writes may have been
        // acknowledged on that basis.
        ReplicaState::SyncTarget if superblock.in_sync_from.is_some() => {
            RestoreState::ResyncComplete
        }
        // No block is dirty relative to the source, so everything was copied, although the end is not recorded yet.
        ReplicaState::SyncTarget if superblock.bitmap_base.is_some() && !marked => {
            RestoreState::ResyncComplete
        }
        ReplicaState::SyncTarget => RestoreState::Target,
        _ => RestoreState::Other,
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use replicator::meta::MetaOptions;
    use replicator::meta::superblock::NewReplica;
    use replicator::meta::{Superblock, format};
    use replicator::types::{BlockCount, NodeId, ReplicaId, ResourceId, ViewNumber, VolumeId};

    use super::*;
    use test_common::TestDir;

    /// A file with the metadata of a replica whose resync broke off, slightly changed.
    struct Lab {
        wanted: Wanted,
        _dir: TestDir,
    }

    impl Lab {
        fn new(name: &str, change: impl FnOnce(&mut Superblock)) -> Self {
            let dir = TestDir::new(name);
            let wanted = Wanted {
                names: vec![ResourceId(1)],
                resource_name: "web".to_owned(),
                label: "web/0".to_owned(),
                volume: VolumeId(0),
                further: false,
                node: NodeId::B,
                node_name: "kvm-b".to_owned(),
                place: twinblk_host::config::MetaPlace::external(dir.join("meta")),
                ..super::super::wipe::tests::wanted()
            };
            let mut superblock = Superblock::blank(NewReplica {
                resource: ResourceId(1),
                volume: VolumeId(0),
                node: NodeId::B,
                replica: ReplicaId(2),
                size: BlockCount(100),
                options: MetaOptions::with_slots(1024),
                zero_proven: false,
            });
            superblock.state = ReplicaState::SyncTarget;
            superblock.bitmap_base = Some(ReplicaId(1));
            superblock.unwritten_bits_set = true;
            change(&mut superblock);
            let plan = format(&superblock).unwrap();
            let file = File::create(&wanted.place.path).unwrap();
            file.set_len(plan.zero.len().0).unwrap();
            let file = MetaArea::new(file, wanted.place.origin);
            plan.pages.iter().for_each(|it| write(&file, it).unwrap());
            Self { wanted, _dir: dir }
        }

        fn undo(&self) -> Result<Undo, ErrorReport> {
            Undo::open(self.wanted.clone())
        }
    }

    fn superblock(undo: &Undo) -> Superblock {
        let seen = area::inspect(&undo.lock).unwrap();
        seen.contents.unwrap().superblock
    }

    #[test]
    fn whoever_comes_copies_everything_whenever_it_breaks_off() {
        let lab = Lab::new("undo-breaks-off", |_| {});
        let undo = lab.undo().unwrap();
        assert_eq!(undo.has_begun(), Ok(false), "a resync that was cut");
        for state in [ReplicaState::SyncTarget, ReplicaState::Outdated] {
            match state {
                ReplicaState::Outdated => undo.end().unwrap(),
                _ => undo.begin().unwrap(),
            }
            let said = superblock(&undo);
            assert_eq!((said.state, said.bitmap_base), (state, None));
            assert!(said.full_sync_needed);
        }
        let again = undo.has_begun().unwrap_err();
        assert_eq!(again.next, ["twinadm up web"], "{again:?}");
    }

    /// The other host comes back while LVM is at work, and its resync begins and breaks off: the disk is half
    /// old and half new.
    #[test]
    fn a_replica_that_was_written_to_meanwhile_is_never_called_whole() {
        let lab = Lab::new("undo-written-to", |_| {});
        let undo = lab.undo().unwrap();
        assert!(undo.end().is_err(), "it never began");
        undo.begin().unwrap();
        assert!(lab.undo().is_err(), "nobody else gets at it");
        let mut opened = open(&undo.lock, &area::inspect(&undo.lock).unwrap()).unwrap();
        let page = opened.superblock.next_write(|superblock| {
            superblock.full_sync_needed = false;
            superblock.bitmap_base = Some(ReplicaId(1));
        });
        write(&undo.lock, &page).unwrap();
        assert!(undo.end().is_err());
        assert_eq!(superblock(&undo).state, ReplicaState::SyncTarget);
    }

    /// Guests may have got answers because this replica has their writes, before it heard of the view that
    /// says so.
    #[test]
    fn a_replica_that_has_everything_does_not_go_back() {
        let promised = Lab::new("undo-promised", |it| it.in_sync_from = Some(ViewNumber(9)));
        let copied = Lab::new("undo-copied", |it| it.unwritten_bits_set = false);
        for lab in [promised, copied] {
            let report = lab.undo().err().expect("it has everything");
            assert!(report.next[0].contains("--force"), "{report:?}");
        }
        let given_up = Lab::new("undo-given-up", |it| {
            (it.unwritten_bits_set, it.bitmap_base) = (false, None);
        });
        assert!(given_up.undo().is_ok(), "nothing says what it has");
    }
}
