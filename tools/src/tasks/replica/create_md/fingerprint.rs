//! `twinadm create-md --assume-clean`: computes a fingerprint of a replica's data from samples. The option skips the
//! first resync for disks that are equal already, as after DRBD.
//!
//! Each node derives the fingerprint from its own disks, and the daemons compare the two. They nearly always differ if
//! the disks have different sizes or generations of DRBD, or if one was mounted since. Equal fingerprints prove
//! nothing, so a comparison of every block begins automatically.

use replicator::types::{BLOCK_LEN, ReplicaId};
use twinblk_api::{Code, ErrorReport};

use super::decide::{Wanted, volume_size};
use super::probe::{Disk, failed};

/// Number of blocks at the beginning that are all read: partition tables, and the superblock of a filesystem
/// that begins there, which is written at every mount.
const HEAD_BLOCKS: u64 = 4096;
/// Number of blocks at the end that are all read.
const TAIL_BLOCKS: u64 = 256;
/// About how many single blocks are read in between, at equal distances.
const SAMPLES: u64 = 1024;

/// The id of the data on all volumes, in the order of their numbers.
pub(super) fn of_disks(wanted: &Wanted, disks: &[Disk]) -> Result<ReplicaId, ErrorReport> {
    let mut hasher = blake3::Hasher::new();
    for (volume, disk) in wanted.volumes.iter().zip(disks) {
        let facts = disk.facts();
        // `apart` is the reason, if DRBD's metadata on this disk say that the other node's data may differ.
        if let Some(apart) = facts.drbd.and_then(|drbd| drbd.apart) {
            let (path, node) = (volume.disk.display(), &wanted.node_name);
            let what = format!("{path} on {node} may differ from the other node's");
            let name = &wanted.resource_name;
            let steps = [
                format!(
                    "to copy this disk over the other one, here: twinadm create-md {name} && \
                     twinadm up {name}"
                ),
                format!(
                    "the same on the other node; if it has metadata already: twinadm down {name} && twinadm \
                     create-md {name} --force && twinadm up {name}"
                ),
                format!(
                    "then, on the node that was DRBD's last Primary: twinadm primary {name} --force"
                ),
            ];
            return Err(Code::EqualityDoubtful.error(what, apart).steps(steps));
        }
        let blocks = volume_size(wanted, volume, &facts)?.0;
        let generation = facts.drbd.map_or(0, |drbd| drbd.generation);
        hasher.update(&blocks.to_le_bytes());
        hasher.update(&generation.to_le_bytes());
        let mut block = [0; 4096];
        for nr in sampled_blocks(blocks) {
            let read = disk.read(&mut block, nr * BLOCK_LEN);
            read.map_err(|error| failed(&volume.disk, &error))?;
            hasher.update(&block);
        }
    }
    let mut id = [0; 16];
    id.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    // The fingerprint is stored in the place of a replica id, which is never 0.
    Ok(ReplicaId(u128::from_le_bytes(id).max(1)))
}

/// Numbers of the blocks that are read, each once, in ascending order.
fn sampled_blocks(blocks: u64) -> impl Iterator<Item = u64> {
    let head = blocks.min(HEAD_BLOCKS);
    let tail = blocks.saturating_sub(TAIL_BLOCKS).max(head);
    let step = ((tail - head) / SAMPLES).max(1);
    let samples = (head..tail).step_by(usize::try_from(step).unwrap_or(usize::MAX));
    (0..head).chain(samples).chain(tail..blocks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_disks_are_read_whole_and_large_ones_here_and_there() {
        for blocks in [1, 4096, 4097, 5000] {
            assert!(sampled_blocks(blocks).eq(0..blocks), "{blocks}");
        }
        let terabyte: Vec<_> = sampled_blocks(1 << 28).collect();
        assert!(terabyte.is_sorted_by(|a, b| a < b) && terabyte.len() < 5400);
        assert_eq!((terabyte[0], terabyte.last()), (0, Some(&((1 << 28) - 1))));
    }
}
