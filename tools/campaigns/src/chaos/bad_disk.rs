//! The last fault of some trials: a part of one disk fails, or loses writes without an error, while the guest writes.
//!
//! It comes alone, to a pair that is equal. Together with another fault it may cost the guest errors or old data, as the
//! failure model says, and the verdict could not tell these from mistakes.

use replicator::types::DiskState;
use testkit::clock::now;
use testkit::cluster::{A, B, Cluster, RESOURCE, VOLATILE_DISK_LEN, peer_volume};
use testkit::error::{Result, ensure};
use testkit::fault_disk::{Fault, size};
use testkit::pattern::BLOCK_LEN;
use testkit::writer::{self, Writer};
use twinblk_api::Status;

use super::plan::BadDisk;
use crate::post_mortem;

/// How often a disk spoils a place at least. Not how many: the writer avoids blocks whose last write was not answered.
const SPOILT_MIN: usize = 16;

/// Begins the fault, and waits until it has done harm. A disk that failed is healed and attached again; one that lies
/// goes on until [`repair`], or later writes would hide what it did.
pub(super) fn spoil(cluster: &mut Cluster, seed: u64, bad: BadDisk, writer: &Writer) -> Result<()> {
    cluster.wait_up_to_date()?;
    cluster.wait_for_write(writer, now())?;
    let node = bad.of.node(writer.serving());
    let first = writer::region_start(seed, VOLATILE_DISK_LEN / BLOCK_LEN as u64, 0);
    let bytes = size(first) * BLOCK_LEN..size(first + bad.blocks) * BLOCK_LEN;
    cluster.fault_disks(node)[0].break_bytes(bad.fault, bytes);
    if bad.fault != Fault::Fail {
        return cluster.wait_writing(writer, "the disk has spoilt writes", |cluster| {
            (cluster.fault_disks(node)[0].spoilt().len() >= SPOILT_MIN).then_some(())
        });
    }
    cluster.wait_writing(writer, "the failed replica has left the view", |cluster| {
        cluster.query_status(node).filter(is_out)
    })?;
    cluster.wait_for_write(writer, now())?;
    cluster.set_disk(node, None);
    cluster.verb(node, &["attach", RESOURCE]).map(drop)
}

/// Heals the disks, and has `verify --repair` mend what differs; nobody writes any more. Returns how many blocks these
/// were, and fails unless it has found exactly so many.
pub(super) fn repair(cluster: &Cluster, primary: usize) -> Result<u64> {
    cluster.set_disk(A, None);
    cluster.set_disk(B, None);
    let ([a, _], [b, _]) = (cluster.images(A)?, cluster.images(B)?);
    let differing = post_mortem::differing(&[a, b], VOLATILE_DISK_LEN)?;
    // The repair would hide what an earlier fault has left.
    let spoilt = cluster.spoilt_blocks();
    for &block in &differing {
        let otherwise = format!("the replicas differ in block {block}, which no disk has spoilt");
        ensure(spoilt.contains(&size(block)), otherwise)?;
    }
    cluster.verb(primary, &["verify", RESOURCE, "--repair", "--wait"])?;
    let status = cluster.query_status(primary);
    let peer = status.as_ref().and_then(peer_volume);
    let found = peer.and_then(|peer| Some(peer.last_verify.as_ref()?.differing_bytes));
    let count = differing.len() as u64;
    let otherwise = format!("{count} blocks differed, but verify found {found:?} bytes");
    ensure(found == Some(count * BLOCK_LEN as u64), otherwise)?;
    Ok(count)
}

/// Whether the node's own disk has failed, and the view counts on the other one alone.
fn is_out(status: &Status) -> bool {
    status.resources.first().is_some_and(|resource| {
        resource.disk(0) == Some(DiskState::Failed) && resource.in_sync.len() == 1
    })
}
