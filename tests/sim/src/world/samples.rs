//! Disks without an identity, which a node can recognise only by the recorded samples of their content
//! (docs/dev/design.md#disk-identity).

use replicator::meta::evidence::{Candidate, DiskTrust, Evidence};
use replicator::meta::layout::SUPERBLOCK_OFFSETS;
use replicator::meta::page::PageBytes;
use replicator::meta::{SAMPLES_OFFSETS, Superblock, probe};
use replicator::types::{BLOCK_LEN, BlockCount, BlockIndex, DeviceIdentity, NodeId};

use super::World;
use crate::checkers::Violation;
use crate::disk::{Device, bytes_of};
use crate::plan::{FaultWhat, LOAD_FROM, SAMPLES_FROM};

/// One volume's disk.
struct Offered<'w> {
    data: &'w Device,
    pages: Vec<core::ops::Range<u64>>,
    identity: DeviceIdentity,
}

fn page_of(device: &Device, page: u64) -> PageBytes {
    bytes_of(device.current(page))
        .try_into()
        .expect("a whole page")
}

impl Candidate for Offered<'_> {
    fn identity(&self) -> DeviceIdentity {
        self.identity.clone()
    }

    fn path(&self) -> &[u8] {
        b"/dev/vdb"
    }

    fn read(&self, block: BlockIndex) -> Option<PageBytes> {
        let page = self
            .pages
            .iter()
            .cloned()
            .flatten()
            .nth(usize::try_from(block.0).ok()?)?;
        Some(page_of(self.data, page))
    }

    fn is_blank(&self, blocks: BlockCount) -> Option<bool> {
        let is_zero = |block| {
            self.read(BlockIndex(block))
                .is_none_or(|bytes| bytes == bytes_of(&None))
        };
        Some((0..blocks.0).all(is_zero))
    }
}

fn is_silent(fault: &FaultWhat) -> bool {
    use FaultWhat::{Beyond, LoseWrite, Restore, Rot};
    matches!(
        fault,
        Rot { .. } | LoseWrite { .. } | Restore(_) | Beyond(_)
    )
}

impl World {
    fn takes_samples(&self) -> bool {
        (SAMPLES_FROM..LOAD_FROM).contains(&self.plan.seed)
    }

    /// Whether the disks of this run have no identity. Not if their data may change silently: such a disk is rightly
    /// refused, and only an operator who checks its content could help.
    pub(super) fn is_anonymous(&self) -> bool {
        let mut faults = self.plan.faults.iter();
        self.takes_samples()
            && self.plan.seed % 2 == 1
            && !faults.any(|fault| is_silent(&fault.what))
    }

    fn newest_superblock(&self, node: NodeId) -> Option<Superblock> {
        let meta = &self.nodes[node.index()].meta;
        let [first, second] = SUPERBLOCK_OFFSETS.map(|offset| page_of(meta, offset.0 / BLOCK_LEN));
        probe(&first, &second).ok()
    }

    /// Whether the metadata hold the checksum of a sector of that volume, whatever their cache loses. The bytes are read
    /// as docs/dev/on-disk-format.md describes them, so that a planted bug cannot prevent the exchange that shows it.
    pub(super) fn has_checksum(&self, node: NodeId, place: usize) -> bool {
        let (meta, nr) = (
            &self.nodes[node.index()].meta,
            SAMPLES_OFFSETS[0].0 / BLOCK_LEN,
        );
        let slot = &page_of(meta, nr)[place * 256..][..108];
        let loaded = self.load_metadata(node);
        let Ok(superblock) = loaded
            .as_ref()
            .as_ref()
            .map(|found| found.superblock.current())
        else {
            return false;
        };
        let crc = crc32c::crc32c_append(
            crc32c::crc32c(&superblock.replica.0.to_le_bytes()),
            &slot[4..],
        );
        let counts = !superblock.is_new() && slot[..4] == crc.to_le_bytes();
        counts
            && !meta.is_volatile(nr)
            && slot[76..].chunks(4).any(|content| content[1..] != [0; 3])
    }

    /// Whether the samples at `place` are still those of an earlier disk.
    pub(super) fn is_rejected(&self, node: NodeId, place: usize) -> bool {
        self.examine(node)
            .is_some_and(|(_, rejected)| rejected.contains(&place))
    }

    /// What the node's metadata make of its disks, and the places of those that they do not trust.
    fn examine(&self, node: NodeId) -> Option<(Evidence, Vec<usize>)> {
        let target = &self.nodes[node.index()];
        let superblock = self.newest_superblock(node)?;
        let mut evidence = Evidence::new(&superblock, |offset| {
            Some(page_of(&target.meta, offset.0 / BLOCK_LEN))
        });
        let identities = self.identities(node);
        let rejected = target.row.disk_places().filter(|&place| {
            let (pages, identity) = (target.pages_of(place), identities[place].clone());
            let disk = Offered {
                data: &target.data,
                pages,
                identity,
            };
            evidence.examine(&superblock, &target.row, place, &disk) != DiskTrust::Trusted
        });
        let rejected = rejected.collect();
        Some((evidence, rejected))
    }

    /// Gives the engine the evidence for its next attach. A disk that nobody has touched must be recognised.
    pub(super) fn offer_evidence(&mut self, node: NodeId) {
        let target = &self.nodes[node.index()];
        let examined = self.takes_samples().then(|| self.examine(node));
        let Some((evidence, rejected)) = examined.flatten() else {
            return;
        };
        let is_touched = target.exchanged.is_foreign || !target.exchanged.numbers.is_empty();
        if !rejected.is_empty() && !self.verified.rotten.is_empty() {
            // Silent corruption may have hit the samples. The run goes on as after a downgrade, so that a verify must
            // find it.
            return;
        }
        if !rejected.is_empty() && !is_touched {
            let detail = format!("{node:?} rejects its own disks {rejected:?}");
            self.fail(Violation::new("samples are true", detail));
        }
        if let Some(side) = self.node(node).engine_side() {
            side.engine.set_evidence(evidence);
        }
    }
}
