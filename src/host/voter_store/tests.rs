//! Tests the store with crashes at every step, and what it must refuse.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use nix::errno::Errno;
use replicator::types::{ReplicaId, ResourceId, ViewNumber, VoterId};

use super::file::{Entries, OpenStoreError, StoreFile, StoreIdentity, VoterStore, fresh_bytes};
use super::layout::{self, ENTRY_LEN, SECTOR_LEN};
use test_common::TestDir;
use twinblk_quorum::controller::VoterRecord;

/// A file whose writes are durable only after a sync, and which dies after a number of steps.
struct CrashingFile {
    durable: RefCell<Vec<u8>>,
    /// What reads return: everything written, whether it reached the disk or not.
    pages: RefCell<Vec<u8>>,
    /// Writes that have not reached the disk yet.
    pending: RefCell<Vec<(usize, Vec<u8>)>>,
    /// Sectors that the disk cannot read.
    unreadable: RefCell<Vec<usize>>,
    /// How often it was read.
    reads: Cell<usize>,
    syncs: Cell<usize>,
    steps_left: Cell<usize>,
}

impl CrashingFile {
    fn new(durable: Vec<u8>, steps_left: usize) -> Self {
        Self {
            pages: RefCell::new(durable.clone()),
            durable: RefCell::new(durable),
            pending: RefCell::default(),
            unreadable: RefCell::default(),
            reads: Cell::default(),
            syncs: Cell::default(),
            steps_left: Cell::new(steps_left),
        }
    }

    /// The file after a failed sync as the next process finds it: the disk holds `durable`, the
    /// pages stay readable, and nothing is left to be written.
    fn with_lost_writes(&self, durable: Vec<u8>, steps_left: usize) -> Self {
        Self {
            pages: self.pages.clone(),
            ..Self::new(durable, steps_left)
        }
    }

    fn step(&self) -> io::Result<()> {
        match self.steps_left.get().checked_sub(1) {
            Some(left) => {
                self.steps_left.set(left);
                Ok(())
            }
            None => Err(io::Error::other("power cut")),
        }
    }

    /// Every image the disk may hold now: each pending sector write absent, whole, or torn either
    /// way in the middle.
    fn images(&self) -> Vec<Vec<u8>> {
        self.images_with(|len| vec![0..len, 0..len / 2, len / 2..len])
    }

    /// Like [`Self::images`], but without torn sectors.
    fn untorn_images(&self) -> Vec<Vec<u8>> {
        self.images_with(|len| core::iter::once(0..len).collect())
    }

    fn images_with(&self, parts: impl Fn(usize) -> Vec<Range<usize>>) -> Vec<Vec<u8>> {
        let mut images = vec![self.durable.borrow().clone()];
        for (at, bytes) in self.pending.borrow().iter() {
            let parts = parts(bytes.len());
            let written: Vec<_> = images
                .iter()
                // Writing the same bytes again makes no new image, however much of them arrives.
                .filter(|image| image.get(*at..at + bytes.len()) != Some(bytes))
                .flat_map(|image| {
                    parts
                        .iter()
                        .map(|part| overlay(image, at + part.start, &bytes[part.clone()]))
                })
                .collect();
            images.extend(written);
        }
        images
    }
}

fn overlay(image: &[u8], at: usize, bytes: &[u8]) -> Vec<u8> {
    let mut image = image.to_vec();
    image.resize(image.len().max(at + bytes.len()), 0);
    image[at..at + bytes.len()].copy_from_slice(bytes);
    image
}

impl StoreFile for &CrashingFile {
    fn length(&self) -> io::Result<u64> {
        Ok(self.pages.borrow().len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<()> {
        self.reads.set(self.reads.get() + 1);
        let at = usize::try_from(at).unwrap();
        let sectors = at / SECTOR_LEN..(at + buffer.len()).div_ceil(SECTOR_LEN);
        let unreadable = self.unreadable.borrow();
        if unreadable.iter().any(|it| sectors.contains(it)) {
            return Err(Errno::EIO.into());
        }
        buffer.copy_from_slice(&self.pages.borrow()[at..at + buffer.len()]);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.step()?;
        let at = usize::try_from(at).unwrap();
        let pages = overlay(&self.pages.borrow(), at, bytes);
        self.pages.replace(pages);
        self.pending.borrow_mut().push((at, bytes.to_vec()));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.step()?;
        self.syncs.set(self.syncs.get() + 1);
        let mut durable = self.durable.borrow_mut();
        for (at, bytes) in self.pending.borrow_mut().drain(..) {
            *durable = overlay(&durable, at, &bytes);
        }
        Ok(())
    }
}

fn identity() -> StoreIdentity {
    StoreIdentity {
        cluster: "lab".to_owned(),
        node: "kvm-a".to_owned(),
        fresh_voter: VoterId(77),
    }
}

fn record(round: u32) -> VoterRecord {
    VoterRecord {
        seal: ViewNumber(u64::from(round)),
        replica: Some(ReplicaId(u128::from(round))),
        up: round.is_multiple_of(2),
        ..VoterRecord::default()
    }
}

type Records = BTreeMap<ResourceId, VoterRecord>;

fn batch(rounds: &[(u64, u32)]) -> Records {
    rounds
        .iter()
        .map(|(id, round)| (ResourceId(*id), record(*round)))
        .collect()
}

fn records<F: StoreFile>(entries: &Entries<F>) -> Records {
    entries
        .records()
        .map(|(id, record)| (id, *record))
        .collect()
}

const ONE: u64 = 1;
const TWO: u64 = 2;
const THREE: u64 = 3;

/// Batches of records. Each is acknowledged before the next is written.
fn script() -> [Records; 4] {
    [
        batch(&[(ONE, 1)]),
        batch(&[(ONE, 2)]),
        batch(&[(ONE, 3), (TWO, 3)]),
        batch(&[(TWO, 4), (ONE, 4)]),
    ]
}

/// Story: power is cut between any two steps of the script, with any mix of lost, whole and torn
/// sectors. The next start must know everything acknowledged, and of what was not acknowledged
/// each record either whole or not at all; and it must be able to go on.
#[test]
fn after_a_crash_at_any_step_everything_acknowledged_is_read_again() {
    let mut images_checked = 0;
    for steps in 0.. {
        let file = CrashingFile::new(fresh_bytes(&identity()), steps);
        let mut entries = Entries::load(&file).unwrap();
        let (mut acknowledged, mut attempted) = (Records::new(), Records::new());
        let mut lives = 0;
        let mut crashed = entries.begin_incarnation().is_err();
        if !crashed {
            lives = 1;
        }
        for batch in script() {
            if crashed {
                break;
            }
            attempted.clone_from(&acknowledged);
            attempted.extend(&batch);
            crashed = entries.write(batch).is_err();
            if !crashed {
                acknowledged.clone_from(&attempted);
            }
        }
        for image in file.images() {
            images_checked += 1;
            check_image(image, &acknowledged, &attempted, lives);
        }
        if !crashed {
            assert!(steps > 15, "the script has more steps than {steps}");
            assert!(images_checked > 500, "only {images_checked} images");
            return;
        }
    }
}

/// Story: power fails while the store is written, and the disk returns an error for the sector under its head until it
/// is written again. Two such sectors may hold both copies of what was acknowledged last: then the start must fail.
#[test]
fn a_sector_that_cannot_be_read_costs_nothing_and_two_never_bring_back_an_older_record() {
    let file = CrashingFile::new(fresh_bytes(&identity()), usize::MAX);
    let mut entries = Entries::load(&file).unwrap();
    entries.begin_incarnation().unwrap();
    let mut acknowledged = Records::new();
    for batch in script() {
        acknowledged.extend(&batch);
        entries.write(batch).unwrap();
        let sectors = file.pages.borrow().len() / SECTOR_LEN;
        for (one, other) in (0..sectors).flat_map(|one| (0..=one).map(move |other| (one, other))) {
            file.unreadable.replace(vec![one, other]);
            match Entries::load(&file) {
                Ok(found) => assert_eq!(records(&found), acknowledged, "{one} {other}"),
                Err(error) => assert_ne!(one, other, "{error:?}"),
            }
        }
        file.unreadable.borrow_mut().clear();
    }
}

/// A dying disk may try for seconds to read each sector. The start must say that before anybody ends it.
#[test]
fn a_store_of_which_nothing_can_be_read_is_soon_given_up() {
    let sectors = 1000;
    let file = CrashingFile::new(vec![0; sectors * SECTOR_LEN], usize::MAX);
    file.unreadable.replace((0..sectors).collect());
    assert!(Entries::load(&file).is_err());
    assert!(file.reads.get() <= 5, "{}", file.reads.get());
}

fn check_image(image: Vec<u8>, acknowledged: &Records, attempted: &Records, lives: u32) {
    let file = CrashingFile::new(image, usize::MAX);
    let mut entries = Entries::load(&file).expect("a crash never makes the store unreadable");
    assert_eq!(entries.node().voter, VoterId(77));
    assert!(entries.node().incarnation >= lives);
    let found = records(&entries);
    for (id, record) in acknowledged {
        let known = found.get(id);
        assert!(
            known == Some(record) || known == attempted.get(id),
            "{id:?}: {known:?}"
        );
    }
    for (id, record) in &found {
        let known = [acknowledged.get(id), attempted.get(id)];
        assert!(
            known.contains(&Some(record)),
            "{id:?} holds {record:?}, never written"
        );
    }
    entries.begin_incarnation().unwrap();
    entries.write(batch(&[(ONE, 9), (THREE, 9)])).unwrap();
    let again = records(&Entries::load(&file).unwrap());
    assert_eq!(again[&ResourceId(ONE)], record(9));
    assert_eq!(again[&ResourceId(THREE)], record(9));
    assert_eq!(again.get(&ResourceId(TWO)), found.get(&ResourceId(TWO)));
}

/// Runs the script until a step fails. Returns what was acknowledged by then; `None` if no step failed.
fn run_script(file: &CrashingFile) -> Option<Records> {
    let mut acknowledged = Records::new();
    let mut entries = Entries::load(file).unwrap();
    entries.begin_incarnation().ok()?;
    for batch in script() {
        if entries.write(batch.clone()).is_err() {
            return Some(acknowledged);
        }
        acknowledged.extend(batch);
    }
    None
}

/// Story: a sync fails. The disk has any part of what was written, but the pages can still be read, and nothing will
/// ever write them again. The process restarts on the same machine and answers according to what it reads ("that
/// very view was accepted already"). Then power is cut. What it answered must still be there, and so must everything
/// that the earlier process acknowledged, even if power fails during the start.
#[test]
fn what_a_start_read_after_a_failed_sync_survives_a_power_cut() {
    let (mut starts, mut recovered) = (0, 0);
    for failing in 0.. {
        let file = CrashingFile::new(fresh_bytes(&identity()), failing);
        let failed = run_script(&file);
        let Some(acknowledged) = failed else {
            // The script failed before the first record, or not at all.
            match starts {
                0 => continue,
                _ => break,
            }
        };
        for durable in file.untorn_images() {
            for steps in 0.. {
                let file = file.with_lost_writes(durable.clone(), steps);
                let mut entries = Entries::load(&file).unwrap();
                let begun = entries.begin_incarnation().is_ok();
                starts += 1;
                let answered = match begun {
                    true => records(&entries),
                    false => acknowledged.clone(),
                };
                recovered += usize::from(begun && answered != acknowledged);
                for image in file.images() {
                    let file = CrashingFile::new(image, 0);
                    let entries = Entries::load(&file).expect("readable after the power cut");
                    let found = records(&entries);
                    for (id, record) in &answered {
                        let newer = |it: &VoterRecord| !begun && it.seal > record.seal;
                        let kept = found.get(id).is_some_and(|it| it == record || newer(it));
                        assert!(
                            kept,
                            "step {failing}, {steps}: {id:?} is {:?}",
                            found.get(id)
                        );
                    }
                }
                if begun {
                    break;
                }
            }
        }
    }
    assert!(starts > 500, "only {starts} starts");
    assert!(
        recovered > 10,
        "only {recovered} read what was not acknowledged"
    );
}

/// Story: an earlier program wrote the records in a format that this one would not choose. Power is cut at any step
/// of the first start.
#[test]
fn records_of_another_format_survive_a_power_cut_at_the_first_start() {
    let file = CrashingFile::new(fresh_bytes(&identity()), usize::MAX);
    let mut entries = Entries::load(&file).unwrap();
    entries.begin_incarnation().unwrap();
    for round in 1..=2 {
        entries.write(batch(&[(ONE, round)])).unwrap();
    }
    let mut before = file.durable.borrow().clone();
    let mut payload = ONE.to_le_bytes().to_vec();
    payload.extend(record(2).encode());
    payload[8] = 2;
    payload.extend([0; 8]);
    let sector = layout::encode(1, 2, &payload);
    for at in layout::copies_of(2) {
        before = overlay(&before, ENTRY_LEN + at, &sector);
    }
    for steps in 0.. {
        let file = CrashingFile::new(before.clone(), steps);
        let begun = Entries::load(&file).unwrap().begin_incarnation();
        for image in file.images() {
            let found = Entries::load(&CrashingFile::new(image, 0)).map(|it| records(&it));
            assert_eq!(found, Ok(batch(&[(ONE, 2)])), "step {steps}");
        }
        if begun.is_ok() {
            break;
        }
    }
}

#[test]
fn a_start_whose_records_cannot_be_made_durable_fails() {
    let file = CrashingFile::new(fresh_bytes(&identity()), usize::MAX);
    let mut entries = Entries::load(&file).unwrap();
    entries.write(batch(&[(ONE, 1)])).unwrap_err();
    entries.begin_incarnation().unwrap();
    entries.write(batch(&[(ONE, 1)])).unwrap();
    for steps in 0..7 {
        file.steps_left.set(steps);
        let mut entries = Entries::load(&file).unwrap();
        entries.begin_incarnation().unwrap_err();
        file.steps_left.set(usize::MAX);
        entries.test_write().unwrap_err();
        entries.write(batch(&[(ONE, 1)])).unwrap_err();
    }
}

#[test]
fn after_a_failed_write_nothing_is_acknowledged_any_more() {
    let file = CrashingFile::new(fresh_bytes(&identity()), usize::MAX);
    let mut entries = Entries::load(&file).unwrap();
    entries.begin_incarnation().unwrap();
    entries.write(batch(&[(ONE, 0)])).unwrap();
    file.steps_left.set(1);
    entries.write(batch(&[(ONE, 1)])).unwrap_err();
    file.steps_left.set(usize::MAX);
    entries.write(batch(&[(ONE, 1)])).unwrap_err();
    assert_eq!(file.steps_left.get(), usize::MAX, "it was not even tried");
}

/// Story: the disk fails at any step of a write, and the kernel forgets the pages that did not reach it. It works again,
/// and power fails at any later step.
#[test]
fn a_store_whose_disk_works_again_goes_on_and_never_risks_an_acknowledged_record() {
    let [old, failed, new] = [
        &[(ONE, 1)][..],
        &[(ONE, 2), (TWO, 2)],
        &[(ONE, 3), (THREE, 3)],
    ]
    .map(batch);
    for (failing, lands) in (0..10).flat_map(|step| [(step, false), (step, true)]) {
        let recovers = (0..20).any(|steps| {
            let file = CrashingFile::new(fresh_bytes(&identity()), usize::MAX);
            let mut entries = Entries::load(&file).unwrap();
            entries.begin_incarnation().unwrap();
            entries.write(old.clone()).unwrap();
            file.steps_left.set(failing);
            entries.write(failed.clone()).unwrap_err();
            if lands {
                file.durable.replace(file.pages.borrow().clone());
            }
            file.pending.take();
            file.steps_left.set(steps);
            let is_back = entries.test_write().is_ok();
            let is_written = entries.write(new.clone()).is_ok();
            // The worst case: every sector under way is destroyed.
            let mut image = file.durable.take();
            for (at, bytes) in file.pending.take() {
                image = overlay(&image, at, &vec![0xff; bytes.len()]);
            }
            let found = records(&Entries::load(&CrashingFile::new(image, 0)).unwrap());
            let seals = match (is_written, is_back) {
                (true, _) => [3, 3],
                (false, true) => [1, 3],
                (false, false) => [1, 2],
            };
            assert!(
                seals.contains(&found[&ResourceId(ONE)].seal.0),
                "{failing} {steps}"
            );
            is_written && found == new
        });
        assert!(recovers, "step {failing}");
    }
}

#[test]
fn votes_on_two_hundred_resources_cost_one_sync() {
    let file = CrashingFile::new(fresh_bytes(&identity()), usize::MAX);
    let mut entries = Entries::load(&file).unwrap();
    entries.begin_incarnation().unwrap();
    let all = |round| batch(&(1..=200).map(|id| (id, round)).collect::<Vec<_>>());
    entries.write(all(1)).unwrap();
    let before = file.syncs.get();
    entries.write(all(2)).unwrap();
    assert_eq!(file.syncs.get() - before, 1);
}

/// Story: an idle store is tested, and its disk becomes full, or power is cut.
#[test]
fn a_test_writes_as_much_as_a_vote_on_everything_and_changes_nothing() {
    for steps in 0.. {
        let file = CrashingFile::new(fresh_bytes(&identity()), usize::MAX);
        let mut entries = Entries::load(&file).unwrap();
        entries.begin_incarnation().unwrap();
        for round in 1..=2 {
            entries.write(batch(&[(ONE, round)])).unwrap();
        }
        file.steps_left.set(steps);
        let tried = entries.test_write();
        for image in file.images() {
            let found = Entries::load(&CrashingFile::new(image, 0)).map(|it| records(&it));
            assert_eq!(found, Ok(batch(&[(ONE, 2)])), "step {steps}");
        }
        file.steps_left.set(usize::MAX);
        entries.write(batch(&[(ONE, 3)])).unwrap();
        let durable = file.durable.borrow().clone();
        let after = Entries::load(&CrashingFile::new(durable, 0)).map(|it| records(&it));
        assert_eq!(after, Ok(batch(&[(ONE, 3)])), "step {steps}");
        if tried.is_ok() {
            assert_eq!(steps, 5, "two copies of both records, and one sync");
            return;
        }
    }
}

/// Story: the disk is full when a resource is founded, and somebody makes room a minute later.
#[test]
fn a_resource_that_found_no_room_is_taken_once_there_is_some() {
    let file = CrashingFile::new(fresh_bytes(&identity()), usize::MAX);
    let mut entries = Entries::load(&file).unwrap();
    entries.begin_incarnation().unwrap();
    entries.write(batch(&[(ONE, 1)])).unwrap();
    for steps in 0..2 {
        file.steps_left.set(steps);
        entries.write(batch(&[(TWO, 1)])).unwrap_err();
        file.steps_left.set(usize::MAX);
        entries.write(batch(&[(ONE, 2)])).unwrap();
    }
    entries.write(batch(&[(TWO, 3)])).unwrap();
    let again = records(&Entries::load(&file).unwrap());
    assert_eq!(again, batch(&[(ONE, 2), (TWO, 3)]));
}

#[test]
fn a_counted_record_that_vanished_is_damage_and_not_a_blank_voter() {
    let file = CrashingFile::new(fresh_bytes(&identity()), usize::MAX);
    let mut entries = Entries::load(&file).unwrap();
    entries.begin_incarnation().unwrap();
    entries.write(batch(&[(ONE, 1)])).unwrap();
    Entries::load(&file).unwrap().begin_incarnation().unwrap();
    let whole = file.durable.borrow().clone();
    let read = |len: usize| {
        let shortened = CrashingFile::new(whole[..len].to_vec(), 0);
        Entries::load(&shortened).map(|it| records(&it))
    };
    assert_eq!(
        read(whole.len() - 1),
        Ok(batch(&[(ONE, 1)])),
        "one lost copy hurts nobody"
    );
    assert!(read(SECTOR_LEN * 4).is_err());
    assert!(read(SECTOR_LEN).is_err());
}

#[test]
fn a_store_from_a_backup_is_refused_until_it_is_removed_or_vouched_for() {
    let dir = TestDir::new("store-copied");
    let (path, note) = (dir.join(super::STORE_FILE), dir.join(super::ORIGIN_FILE));
    let restore = || {
        std::fs::copy(&path, dir.join("backup")).unwrap();
        std::fs::rename(dir.join("backup"), &path).unwrap();
    };
    let open = |voter| {
        let fresh_voter = VoterId(voter);
        VoterStore::open(
            &dir,
            &StoreIdentity {
                fresh_voter,
                ..identity()
            },
        )
    };
    drop(open(1).unwrap());
    // An overlay filesystem gives its files no identity.
    assert_eq!(note.exists(), crate::disk_identity::at(&path).is_known());
    if !note.exists() {
        return;
    }
    restore();
    assert!(matches!(open(2), Err(OpenStoreError::Copied { .. })));
    assert!(VoterStore::check(&dir, &identity()).is_err());
    std::fs::remove_file(&note).unwrap();
    assert_eq!(open(2).unwrap().node().voter, VoterId(1));
    restore();
    assert!(open(2).is_err());
    std::fs::remove_file(&path).unwrap();
    assert_eq!(open(2).unwrap().node().voter, VoterId(2));
    assert_eq!(open(3).unwrap().node().voter, VoterId(2));
}

#[test]
fn a_missing_store_is_made_and_the_next_start_is_another_life_of_the_same_voter() {
    let dir = TestDir::new("store-made");
    let state = dir.join("deep/state");
    let mut first = VoterStore::open(&state, &identity()).unwrap();
    assert!(first.was_created());
    first.write(batch(&[(ONE, 1)])).unwrap();
    let incarnation = first.node().incarnation;
    drop(first);
    let other = StoreIdentity {
        fresh_voter: VoterId(78),
        ..identity()
    };
    let second = VoterStore::open(&state, &other).unwrap();
    assert!(!second.was_created());
    assert_eq!(second.node().voter, VoterId(77));
    assert_eq!(second.node().incarnation, incarnation + 1);
    assert_eq!(second.records().count(), 1);
}

/// Votes and grants recorded before a store was replaced name an incarnation of the old store: the new one must not
/// have it, too.
#[test]
fn a_store_made_anew_repeats_no_life_of_the_one_before() {
    let lives = |fresh_voter| {
        let identity = StoreIdentity {
            fresh_voter: VoterId(fresh_voter),
            ..identity()
        };
        let dir = TestDir::new("store-lives");
        [(); 3].map(|()| {
            let store = VoterStore::open(&dir, &identity).unwrap();
            store.node().incarnation
        })
    };
    let (old, new) = (lives(0x1234_5678_9abc_def0_8899), lives(u128::MAX));
    assert!(
        new.iter().all(|life| !old.contains(life)),
        "{old:?} {new:?}"
    );
    assert_eq!(new[2], new[0] + 2, "and none is the last");
}

#[test]
fn a_state_directory_in_use_or_of_another_node_is_refused() {
    let dir = TestDir::new("store-refused");
    VoterStore::check(&dir, &identity()).unwrap();
    let first = VoterStore::open(&dir, &identity()).unwrap();
    let second = VoterStore::open(&dir, &identity()).unwrap_err();
    assert!(matches!(second, OpenStoreError::Locked { .. }), "{second}");
    VoterStore::check(&dir, &identity()).unwrap();
    drop(first);
    let other = StoreIdentity {
        node: "kvm-b".to_owned(),
        ..identity()
    };
    let foreign = VoterStore::open(&dir, &other).unwrap_err();
    let checked = VoterStore::check(&dir, &other).unwrap_err();
    for foreign in [foreign, checked] {
        assert!(
            matches!(foreign, OpenStoreError::Foreign { .. }),
            "{foreign}"
        );
    }
}

#[test]
fn a_damaged_store_is_an_error_that_changes_nothing() {
    let dir = TestDir::new("store-damaged");
    drop(VoterStore::open(&dir, &identity()).unwrap());
    let path = dir.join("voter-store");
    let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
    file.write_all_at(&vec![0xff; SECTOR_LEN * 4], 0).unwrap();
    let before = std::fs::read(&path).unwrap();
    let damaged = VoterStore::open(&dir, &identity()).unwrap_err();
    assert!(
        matches!(damaged, OpenStoreError::Damaged { .. }),
        "{damaged}"
    );
    assert_eq!(std::fs::read(&path).unwrap(), before);
}

/// Nothing in the store is lost, so its vote must not be given up.
#[test]
fn a_store_of_a_newer_program_is_not_called_damaged() {
    let dir = TestDir::new("store-newer");
    drop(VoterStore::open(&dir, &identity()).unwrap());
    let path = dir.join("voter-store");
    let file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
    let sector = layout::encode(0, 9, b"\xff what only it knows");
    for at in layout::copies_of(9) {
        file.write_all_at(&sector, at as u64).unwrap();
    }
    let newer = VoterStore::open(&dir, &identity()).unwrap_err();
    assert!(matches!(newer, OpenStoreError::Newer { .. }), "{newer}");
}
