//! Searches for holes in real files and devices. No block with data may ever be reported.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::fcntl::{FallocateFlags, fallocate};

use super::queues::{LEN, Rig, blocks, each, one_disk};
use super::scratch::{Scratch, reopen};
use crate::engine::{DiskCommand, DiskReply};
use crate::io::disk::DiskKind;
use crate::io::{Backend, BufferPool, DiskQueue, Holes, Portable, Survey, Token, Unmapping};
use crate::types::{BLOCK_LEN, BlockCount, BlockRange, HoleMap, Instant, VolumeId, VolumeRow};

const BLOCKS: u64 = LEN / BLOCK_LEN;

fn rig<'a>(backend: &'a mut dyn Backend, path: &Path) -> Rig<'a> {
    let queue = one_disk(path, BufferPool::new(), Token(1 << 40));
    Rig { backend, queue }
}

fn open(path: &Path) -> File {
    File::options().write(true).open(path).unwrap()
}

impl Rig<'_> {
    fn search(&mut self, range: BlockRange, since: Instant) -> HoleMap {
        match self.run(DiskCommand::FindHoles { range, since }) {
            Ok(DiskReply::Holes(map)) => map,
            other => panic!("a search is answered with {other:?}"),
        }
    }

    fn holes(&mut self) -> Vec<BlockRange> {
        self.search(blocks(0, BLOCKS), Instant::ZERO).holes
    }

    fn is_hole(&mut self, nr: u64) -> bool {
        self.holes().iter().any(|it| it.contains(blocks(nr, 1)))
    }

    fn write_block(&mut self, nr: u64) {
        let (range, payload) = (blocks(nr, 1), vec![7; 4096].into());
        self.run(DiskCommand::Write { range, payload }).unwrap();
    }

    fn trim(&mut self, range: BlockRange) {
        let may_unmap = true;
        self.run(DiskCommand::Zeroes { range, may_unmap }).unwrap();
    }
}

/// As in <https://github.com/openzfs/zfs/issues/15526>, where a search right after a write found a hole.
#[test]
fn a_block_that_was_just_written_is_never_a_hole() {
    each(|backend, path| {
        let mut rig = rig(backend, path);
        let reports_holes = rig.queue.disk(0).unwrap().reports_holes;
        for nr in (0..BLOCKS).step_by(131) {
            assert_eq!(rig.is_hole(nr), reports_holes, "block {nr}");
            rig.write_block(nr);
            assert!(!rig.is_hole(nr), "block {nr}");
            rig.trim(blocks(nr, 1));
        }
    });
}

/// As in <https://github.com/lilydjwg/fiemap-rs/issues/9>: the extent map calls such data unwritten, or lacks them.
#[test]
fn data_that_are_only_in_the_page_cache_are_no_hole_even_in_reserved_space() {
    for scratch in [Scratch::on_disk(), Scratch::in_memory()] {
        let path = scratch.file("data", LEN);
        let mut backend = Portable::new().unwrap();
        let (mut rig, file) = (rig(&mut backend, &path), open(&path));
        fallocate(&file, FallocateFlags::empty(), 0, 2 << 20).unwrap();
        for nr in [300, 800] {
            file.write_all_at(b"data", nr * BLOCK_LEN + 100).unwrap();
            assert!(!rig.is_hole(nr), "block {nr}");
        }
        assert_eq!(rig.is_hole(0), rig.queue.disk(0).unwrap().reports_holes);
    }
}

#[test]
fn the_lost_end_of_a_truncated_file_is_no_hole() {
    let scratch = Scratch::in_memory();
    let path = scratch.file("data", LEN);
    let mut backend = Portable::new().unwrap();
    let mut rig = rig(&mut backend, &path);
    open(&path).set_len(100 * BLOCK_LEN + 1).unwrap();
    assert_eq!(rig.holes(), [blocks(0, 100)]);
}

/// As in <https://github.com/longhorn/longhorn/issues/2507>, a large replica with many extents.
#[test]
fn a_search_has_a_bounded_effort_and_the_next_one_goes_on() {
    const PIECES: u64 = 1500;
    const STRIDE: u64 = 1 << 19;
    let scratch = Scratch::in_memory();
    let path = scratch.file("data", PIECES * STRIDE * BLOCK_LEN);
    let file = open(&path);
    for nr in 0..PIECES {
        file.write_all_at(b"data", nr * STRIDE * BLOCK_LEN).unwrap();
    }
    let mut backend = Portable::new().unwrap();
    let mut rig = rig(&mut backend, &path);
    let (mut rest, mut holes) = (blocks(0, PIECES * STRIDE), Vec::new());
    for _ in 0..3 {
        assert!(!rest.is_empty());
        let map = rig.search(rest, Instant::ZERO);
        rest = BlockRange::between(map.range.end(), rest.end());
        holes.extend(map.holes);
    }
    assert!(rest.is_empty(), "{rest:?}");
    let expected = (0..PIECES).map(|nr| blocks(nr * STRIDE + 128, STRIDE - 128));
    assert_eq!(holes, Vec::from_iter(expected));
}

#[test]
fn a_search_ends_with_its_volume_and_counts_blocks_of_the_row() {
    let scratch = Scratch::in_memory();
    let paths = ["first", "second"].map(|name| scratch.file(name, LEN));
    let disks = paths.iter().map(|path| reopen(path)).collect();
    let row = VolumeRow::new(&[0, 1].map(|nr| (VolumeId(nr), BlockCount(500)))).unwrap();
    let queue = DiskQueue::new(row, disks, BufferPool::new(), Token(1 << 40));
    let backend = &mut Portable::new().unwrap();
    let mut rig = Rig { backend, queue };
    rig.write_block(510);
    let first = rig.search(blocks(7, 993), Instant::ZERO);
    assert_eq!(first.range, blocks(7, 493));
    assert_eq!(first.holes, [first.range]);
    let second = rig.search(blocks(500, 500), Instant::ZERO);
    assert_eq!(second.holes, [blocks(500, 10), blocks(638, 362)]);
}

#[test]
fn a_block_device_has_only_the_holes_of_a_recent_survey_that_nobody_has_written() {
    each(|backend, path| {
        let mut rig = rig(backend, path);
        let disk = rig.queue.disk(0).unwrap();
        if disk.kind() == DiskKind::File {
            return;
        }
        let number = disk.number().device();
        rig.trim(blocks(0, BLOCKS));
        assert_eq!(rig.holes(), [], "another program may have written since");

        let thin = Unmapping::Thin { chunk_len: 1 << 16 };
        rig.queue.note_unmapping(number, thin);
        rig.queue.begin_survey(0, 1, Instant(100));
        rig.write_block(33);
        assert_eq!(rig.holes(), []);
        let mut holes = Holes::all(LEN);
        holes.fill(&(0..1));
        rig.queue.end_survey(1, &mut Some(holes), Instant::NEVER);
        rig.write_block(BLOCKS - 1);
        let all = blocks(0, BLOCKS);
        let expected = [blocks(16, 16), blocks(48, BLOCKS - 64)];
        assert_eq!(rig.search(all, Instant(100)).holes, expected);

        assert_eq!(rig.search(all, Instant(101)).holes, []);
        rig.queue.expire_survey(0, Instant(101));
        assert_eq!(rig.queue.survey(0), Some(Survey::Due(Instant::ZERO)));
        rig.queue.begin_survey(0, 2, Instant(200));
        let mut holes = Holes::all(LEN);
        holes.fill(&(0..LEN / 2));
        rig.queue.end_survey(2, &mut Some(holes), Instant::NEVER);
        assert_eq!(rig.holes(), [blocks(BLOCKS / 2, BLOCKS / 2)]);
    });
}
