//! The last fault of some trials: a part of one disk fails, or loses writes without an error, while the guest writes.
//!
//! It comes alone, to a pair that is equal. Together with another fault it may cost the guest errors or old data, as the
//! failure model says, and the verdict could not tell these from mistakes.

use replicator::admin::Status;
use replicator::types::DiskState;
use testkit::clock::now;
use testkit::cluster::{A, B, RESOURCE};
use testkit::error::TestError;
use testkit::fault_disk::Fault;
use testkit::pattern::BLOCK_LEN;
use testkit::writer::{self, Writer};

use super::super::plan::{BadDisk, Who};
use super::{Trial, serving};

/// How often a disk spoils a place at least. Not how many: the writer avoids blocks whose last write was not answered.
const SPOILT_MIN: usize = 16;

impl Trial<'_> {
    /// Begins the fault, and waits until it has done harm. A disk that failed is healed and attached again; one that
    /// lies goes on until [`Self::repair`], or later writes would hide what it did.
    pub(super) fn spoil(
        &mut self,
        seed: u64,
        bad: BadDisk,
        writer: &Writer,
    ) -> Result<(), TestError> {
        self.cluster.wait_up_to_date()?;
        let equal = now();
        self.wait_for_a_write_after(equal, writer)?;
        let node = match bad.of {
            Who::Serving => serving(writer),
            Who::Peer | Who::Arbitrator => A + B - serving(writer),
        };
        let first = writer::region_start(seed, self.blocks, 0);
        let byte = |block: u64| usize::try_from(block).unwrap_or(0) * BLOCK_LEN;
        let bytes = byte(first)..byte(first + bad.blocks);
        self.cluster.break_data(node, bad.fault, bytes);
        if bad.fault != Fault::Fail {
            return self.wait("the disk has spoilt writes", |trial| {
                trial.look_after(writer)?;
                Ok((trial.cluster.spoilt_count() >= SPOILT_MIN).then_some(()))
            });
        }
        self.wait("the replica has failed and left the view", |trial| {
            trial.look_after(writer)?;
            Ok(trial.cluster.query_status(node).filter(is_out).map(drop))
        })?;
        self.wait_for_a_write_after(now(), writer)?;
        self.cluster.set_disk(node, None);
        self.cluster.verb(node, &["attach", RESOURCE]).map(drop)
    }

    /// Heals the disks, and has `verify --repair` mend what differs; nobody writes any more. Returns how many blocks
    /// these were, and fails unless it has found exactly so many.
    pub(super) fn repair(&mut self, primary: usize) -> Result<u64, TestError> {
        for node in [A, B] {
            self.cluster.set_disk(node, None);
        }
        let differing = self.cluster.differing_blocks();
        // The repair would hide what an earlier fault has left.
        if let Some(block) = differing.difference(&self.cluster.spoilt_blocks()).next() {
            return Err(TestError::Differs { block: *block });
        }
        let differing = differing.len() as u64;
        self.cluster
            .verb(primary, &["verify", RESOURCE, "--repair", "--wait"])?;
        let found_bytes = self
            .cluster
            .query_status(primary)
            .as_ref()
            .and_then(found_bytes);
        if found_bytes != Some(differing * BLOCK_LEN as u64) {
            return Err(TestError::Verify {
                differing,
                found_bytes,
            });
        }
        Ok(differing)
    }
}

/// Whether the node's own disk has failed, and the view counts on the other one alone.
fn is_out(status: &Status) -> bool {
    status.resources.first().is_some_and(|resource| {
        resource.disk(0) == Some(DiskState::Failed) && resource.in_sync.len() == 1
    })
}

/// How many bytes differed in the last verify.
fn found_bytes(status: &Status) -> Option<u64> {
    let peer = status.resources.first()?.peers.first()?;
    Some(peer.volumes.first()?.last_verify.as_ref()?.differing_bytes)
}
