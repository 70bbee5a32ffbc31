//! Judges what dead nodes have left: no log has a panic, both metadata areas open, and each block in which the disks
//! differ is marked in one of them.
//!
//! The last is the simulator's *dirty superset*, which holds after a crash at any moment. So it does not matter if a
//! write of a dead process is still on its way: with it or without, this is something that a crash can leave.

use std::{fs, io};

use replicator::meta::{Loader, Recovered, ReplicaState, Superblock};
use replicator::types::{BlockIndex, ByteLen};

use testkit::cluster::{A, B, Cluster, Image, NAMES};
use testkit::error::{Result, TestError};
use testkit::pattern::BLOCK_LEN;

/// What Rust says of each panic, also of an assertion that failed.
const PANIC_WORDS: &str = "panicked at";

/// Bytes that are compared at once.
const PIECE_LEN: u64 = 1 << 20;

/// Judges a cluster whose data nodes are dead at any moment of their work. Returns how many blocks differ; `None` if
/// marks say nothing about that.
pub(crate) fn of_crash(cluster: &Cluster) -> Result<Option<u64>> {
    let ([data_a, meta_a], [data_b, meta_b]) = (cluster.images(A)?, cluster.images(B)?);
    let meta = [open(NAMES[A], &meta_a)?, open(NAMES[B], &meta_b)?];
    check_marks(&[data_a, data_b], &meta)
}

/// Judges a cluster at the end of its trial. That the disks are equal then, as status has said, is up to the verdict.
pub(crate) fn of_end(cluster: &Cluster) -> Result<()> {
    for (node, name) in NAMES.iter().enumerate() {
        let log = fs::read(cluster.log(node))?;
        check_log(name, &String::from_utf8_lossy(&log))?;
    }
    open(NAMES[A], &cluster.images(A)?[1])?;
    open(NAMES[B], &cluster.images(B)?[1]).map(drop)
}

/// A panic ends its process, which is noticed. But a kill may come first, and some threads catch theirs.
fn check_log(node: &str, log: &str) -> Result<()> {
    let mut lines = log.lines().skip_while(|line| !line.contains(PANIC_WORDS));
    match lines.next() {
        None => Ok(()),
        Some(place) => Err(TestError::Violation(format!(
            "the log of {node} says: {place} {}",
            lines.next().unwrap_or_default()
        ))),
    }
}

/// The metadata as an attach would find them: the extents of the activity log are marked in the bitmap.
fn open(node: &str, meta: &Image) -> Result<Recovered> {
    let mut loader = Loader::new(ByteLen(meta.size()?));
    while let Some(range) = loader.next_read() {
        loader.feed(&meta.read(range.offset().0, range.len().0)?);
    }
    let refused = |why| TestError::Violation(format!("the metadata of {node} do not open: {why}"));
    loader.finish().map_err(refused)
}

fn check_marks(data: &[Image; 2], meta: &[Recovered; 2]) -> Result<Option<u64>> {
    let [a, b] = meta.each_ref().map(|it| it.superblock.current());
    if !do_marks_count(a, b) {
        return Ok(None);
    }
    let differing = differing(data, a.size.bytes().0)?;
    let is_marked = |block: &&u64| meta.iter().any(|it| it.bitmap.is_set(BlockIndex(**block)));
    match differing.iter().find(|block| !is_marked(block)) {
        None => Ok(Some(differing.len() as u64)),
        Some(block) => Err(TestError::Violation(format!(
            "with both nodes dead, block {block} differs, and no bitmap or activity log has it"
        ))),
    }
}

/// Whether only what is marked would be copied when these two meet.
fn do_marks_count(a: &Superblock, b: &Superblock) -> bool {
    let knows = |one: &Superblock, other: &Superblock| one.bitmap_base == Some(other.replica);
    let knows_blank = |one: &Superblock, blank: &Superblock| {
        knows(one, blank) || one.bitmap_base.is_none() && one.zero_proven && blank.zero_proven
    };
    match (a.state, b.state) {
        (ReplicaState::Failed, _)
        | (_, ReplicaState::Failed)
        | (ReplicaState::Blank, ReplicaState::Blank) => false,
        (ReplicaState::Blank, _) => knows_blank(b, a),
        (_, ReplicaState::Blank) => knows_blank(a, b),
        _ => knows(a, b) && knows(b, a),
    }
}

/// The blocks of the first `len` bytes in which two disks differ.
pub(crate) fn differing([a, b]: &[Image; 2], len: u64) -> io::Result<Vec<u64>> {
    let mut blocks = Vec::new();
    for offset in (0..len.div_ceil(PIECE_LEN)).map(|nr| nr * PIECE_LEN) {
        let len = PIECE_LEN.min(len - offset);
        let (a, b) = (a.read(offset, len)?, b.read(offset, len)?);
        let pairs = (offset / BLOCK_LEN as u64..).zip(a.chunks(BLOCK_LEN).zip(b.chunks(BLOCK_LEN)));
        blocks.extend(pairs.filter(|(_, (a, b))| a != b).map(|(nr, _)| nr));
    }
    Ok(blocks)
}

#[cfg(test)]
mod tests {
    use replicator::meta::MetaOptions;
    use replicator::meta::{BitmapPageNr, MetaPage, NewReplica, format};
    use replicator::types::{BlockCount, BlockRange, NodeId, ReplicaId, ResourceId, VolumeId};

    use super::*;

    /// More than one piece, and not a whole number of them.
    const BLOCKS: usize = 300;

    fn put(area: &mut [u8], page: &MetaPage) {
        let start = usize::try_from(page.offset.0).unwrap();
        area[start..start + BLOCK_LEN].copy_from_slice(&page.bytes);
    }

    /// The metadata of replica `own`, with these marks against replica `base`.
    fn area(own: u128, base: u128, marks: &[u64]) -> Vec<u8> {
        let superblock = Superblock {
            state: ReplicaState::Outdated,
            bitmap_base: Some(ReplicaId(base)),
            ..Superblock::blank(NewReplica {
                resource: ResourceId::of_name("vm"),
                volume: VolumeId(0),
                node: NodeId::A,
                replica: ReplicaId(own),
                size: BlockCount(BLOCKS as u64),
                options: MetaOptions::with_slots(64),
                zero_proven: true,
            })
        };
        let mut area = vec![0; 2 << 20];
        for page in format(&superblock).unwrap().pages {
            put(&mut area, &page);
        }
        let mut bitmap = open("a", &Image::Memory(area.clone())).unwrap().bitmap;
        for block in marks {
            bitmap.set(BlockRange::new(BlockIndex(*block), BlockCount(1)));
        }
        put(&mut area, &bitmap.write_page(BitmapPageNr(0)));
        area
    }

    /// The judgement on disks that differ in blocks 3 and 299.
    fn judged(areas: [Vec<u8>; 2]) -> Result<Option<u64>, String> {
        let mut data = [(); 2].map(|()| vec![0; BLOCKS * BLOCK_LEN]);
        data[0][3 * BLOCK_LEN] = 1;
        data[1][BLOCKS * BLOCK_LEN - 1] = 1;
        let meta = areas.map(|it| open("a", &Image::Memory(it)).unwrap());
        check_marks(&data.map(Image::Memory), &meta).map_err(|it| it.to_string())
    }

    #[test]
    fn a_block_that_differs_needs_a_mark_on_either_side() {
        assert_eq!(judged([area(1, 2, &[299]), area(2, 1, &[3])]), Ok(Some(2)));
        let found = judged([area(1, 2, &[3, 298]), area(2, 1, &[])]).unwrap_err();
        assert!(found.contains("block 299 differs"), "{found}");
    }

    #[test]
    fn strangers_need_no_marks_since_they_copy_everything() {
        assert_eq!(judged([area(1, 2, &[]), area(2, 7, &[])]), Ok(None));
    }

    #[test]
    fn metadata_without_a_whole_superblock_are_found() {
        let mut area = area(1, 2, &[]);
        area.chunks_mut(BLOCK_LEN).for_each(|page| page[100] ^= 1);
        let found = open("b", &Image::Memory(area)).unwrap_err().to_string();
        assert!(found.contains("metadata of b do not open"), "{found}");
    }

    #[test]
    fn a_panic_is_found_though_the_log_goes_on() {
        let log = "INFO up\nshard: panicked at a.rs:1:2:\nassertion failed: x\nINFO up\n";
        let found = check_log("b", log).unwrap_err().to_string();
        assert!(found.ends_with("a.rs:1:2: assertion failed: x"), "{found}");
        assert!(check_log("b", "INFO up\nERROR the disk failed\n").is_ok());
    }
}
