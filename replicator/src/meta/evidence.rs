//! Decides from identity and content whether a disk is the one that the metadata describe
//! (docs/dev/design.md#disk-identity).
//!
//! The *identity* is what the system reports, such as a serial number. A *sample* is the recorded state of one sector:
//! a checksum, or that it is zero. The samples of one volume are stored in a `Slot`. A volume's *place* is its position
//! in the *row*, the resource's volumes laid end to end.
//!
//! Example: a disk without a serial number is replaced by a blank one, and the metadata are on another device. Only
//! the recorded samples of its content show that this disk must neither serve nor be copied to the peer.
//!
//! Busy clones of one template may match each other's samples. So the metadata also record where a disk was plugged
//! in, and where doubt remains, the replica is compared with the peer's.
//!
//! The daemon gathers the [`Evidence`] before an attach, on a thread that may block, and gives it to
//! `Engine::set_evidence`. From then on the engine keeps the samples true.
//!
//! The superblock says how far the samples can be believed ([`Sampling`]). They are `Kept` up to date, `Absent` after
//! an older version, or `Waived` after a deliberate change of the content. They are `Stale` after another program wrote
//! to the only copy, and `Pending` while a full resync has just adopted other disks. A *rival* is another disk of the
//! host that might be the replica's.

#[cfg(test)]
mod tests;

use crate::meta::Superblock;
use crate::meta::page::PageBytes;
use crate::meta::samples::volume::VolumeSamples;
use crate::meta::samples::{self, Content, SECTOR_LEN, SECTORS_PER_BLOCK, Sample, Slot};
use crate::meta::superblock::Sampling;
use crate::types::{BlockCount, BlockIndex, ByteOffset, DeviceIdentity, ReplicaId, VolumeRow};

/// The search for first samples ends with this many.
const FIRST_SAMPLES: usize = 4;
/// The sectors with a partition table and with ext4's superblock. Zeroes there tell an empty volume from a used disk.
const SIGNATURE_SECTORS: [u64; 2] = [0, 2];
/// Blocks that are searched for first samples, besides evenly spaced ones: those at 0, 4 KiB, 64 KiB and 1 MiB.
const LIKELY_BLOCKS: [u64; 4] = [0, 1, 16, 256];
const SPACED_BLOCKS: u64 = 16;

/// A data disk that is offered for a replica.
pub trait Candidate: Sized {
    /// Its identity according to the system.
    fn identity(&self) -> DeviceIdentity;
    /// Its configured path.
    fn path(&self) -> &[u8];
    /// Reads a block; `None` if that fails.
    fn read(&self, block: BlockIndex) -> Option<PageBytes>;
    /// Whether no data is found in its first `blocks`; `None` if it cannot be read.
    fn is_blank(&self, blocks: BlockCount) -> Option<bool>;
    /// Checksum of the place where it is plugged in, which stays when names are exchanged; 0 if that is unknown.
    fn location(&self) -> u32 {
        0
    }
    /// The disks of its host that have this location now.
    fn disks_at(&self, _location: u32) -> Vec<Self> {
        Vec::new()
    }
}

/// A disk's identity, compared with the recorded one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Identity {
    Same,
    Other,
    /// No identity was recorded, and the disk has none.
    Absent,
    /// No identity was recorded, but the disk has one now.
    Gained,
    /// An identity was recorded, but the disk has none that can be compared with it.
    Lost,
}

impl Identity {
    fn of(recorded: &DeviceIdentity, found: &DeviceIdentity) -> Self {
        match (recorded.is_unique(), found.is_unique()) {
            _ if found.is_other_than(recorded) => Self::Other,
            (true, true) if recorded == found => Self::Same,
            (true, _) => Self::Lost,
            (false, true) => Self::Gained,
            (false, false) => Self::Absent,
        }
    }
}

/// A disk's content, compared with the recorded samples.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    /// The metadata claim nothing about the content.
    Waived,
    /// A checksum matches, and no sample differs.
    Matches,
    /// The samples show no data, and neither does the disk.
    Empty,
    /// No sample differs, but no checksum is recorded either.
    Inconclusive,
    /// An older version has left no samples, and the disk holds data.
    Unsampled,
    /// An older version has left no samples, and no data is found on the disk.
    UnsampledBlank,
    /// The record of the samples is damaged.
    SamplesLost,
    Unreadable,
    /// Exactly one sample differs and the disk holds data, which a bad sector would explain.
    OneSampleDiffers,
    /// Several samples differ, or the data are gone.
    Differs,
}

/// Whether the disk counts as the replica's. `is_moved`: its configured path has changed.
fn is_trusted(identity: Identity, content: Comparison, is_moved: bool) -> bool {
    use Comparison::{
        Differs, Empty, Inconclusive, Matches, OneSampleDiffers, SamplesLost, Unreadable,
        Unsampled, UnsampledBlank, Waived,
    };
    match (identity, content) {
        // Differing content overrules an equal identity, which survives a snapshot rollback, and which a copied
        // partition table or `vgcfgrestore` gives to a new disk.
        (Identity::Other, _) | (_, Differs) => false,
        (_, Waived | Matches) | (Identity::Same, Empty) => true,
        // A changed path suggests another disk, so the weaker evidence below is not enough.
        _ if is_moved => false,
        // One bad sector must not cost a replica that is known to be the same disk.
        (Identity::Same, _) | (_, Empty) => true,
        // An unchanged disk would look exactly like this, and it must be accepted without an operator.
        (Identity::Absent, Inconclusive) | (Identity::Absent | Identity::Gained, Unsampled) => true,
        (
            _,
            Inconclusive | Unsampled | UnsampledBlank | SamplesLost | Unreadable | OneSampleDiffers,
        ) => false,
    }
}

/// A recorded sample, and the present content of its sector; `None` if that cannot be read.
type Reading = (Sample, Option<Content>);

fn has_equal_checksum(&(sample, found): &Reading) -> bool {
    matches!(sample.content, Content::Data(_)) && found == Some(sample.content)
}

/// Summarises the readings of one disk. `is_blank` searches the disk for data, and is called only if needed.
fn compare(readings: &[Reading], is_blank: impl Fn() -> Option<bool>) -> Comparison {
    let differs =
        |(sample, found): &Reading| found.is_some_and(|found| !sample.content.admits(found));
    let has_data = readings
        .iter()
        .any(|(sample, _)| sample.content != Content::Zero);
    let differing = readings.iter().filter(|reading| differs(reading)).count();
    if differing == 1 && is_blank() == Some(false) {
        Comparison::OneSampleDiffers
    } else if differing > 0 {
        Comparison::Differs
    } else if readings.iter().any(has_equal_checksum) {
        Comparison::Matches
    } else if readings.iter().any(|(_, found)| found.is_none()) {
        Comparison::Unreadable
    } else if !has_data && is_blank() == Some(true) {
        Comparison::Empty
    } else {
        Comparison::Inconclusive
    }
}

/// Whether `rival` could be the disk with the `recorded` identity and the samples of `slot`.
fn could_be(
    recorded: &DeviceIdentity,
    slot: &Slot,
    blocks: BlockCount,
    rival: &impl Candidate,
) -> bool {
    let identity = Identity::of(recorded, &rival.identity());
    if matches!(identity, Identity::Other | Identity::Gained) {
        return false;
    }
    let readings = read_samples(&slot.samples, blocks, rival);
    let content = compare(&readings, || rival.is_blank(blocks));
    matches!(
        content,
        Comparison::Matches | Comparison::Inconclusive | Comparison::Empty
    )
}

/// The result for one disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskTrust {
    /// It is the replica's disk.
    Trusted,
    /// It is not trusted, but has much of the replica's data: it is a copy, or an older state.
    Related,
    /// Only its content could prove that it is the replica's, and that cannot be read.
    Unreadable,
    /// Nothing connects it with the replica.
    Foreign,
}

/// What the disks of a replica have shown before an attach.
#[derive(Clone, Debug)]
pub struct Evidence {
    pub(crate) replica: ReplicaId,
    pub(crate) volumes: Vec<VolumeSamples>,
}

impl Evidence {
    /// Starts from the replica's metadata. `read` returns a page of them, or `None` if that fails.
    pub fn new(superblock: &Superblock, read: impl Fn(ByteOffset) -> Option<PageBytes>) -> Self {
        let mut slots = match superblock.sampling() {
            Sampling::Kept | Sampling::Stale | Sampling::Pending => {
                samples::decode(&samples::SAMPLES_OFFSETS.map(read), superblock.replica)
            }
            Sampling::Absent | Sampling::Waived => Vec::new(),
        };
        slots.truncate(
            slots
                .iter()
                .rposition(Option::is_some)
                .map_or(0, |last| last + 1),
        );
        Self {
            replica: superblock.replica,
            volumes: slots.into_iter().map(VolumeSamples::unexamined).collect(),
        }
    }

    /// Whether a trusted `disk` may still be another one than that of the volume at `place`: it has no identity, and it
    /// is plugged in elsewhere, or one of the `rivals` matches the samples as well. Ask before [`Self::examine`].
    pub fn is_ambiguous<C: Candidate>(
        &self,
        (superblock, row, place): (&Superblock, &VolumeRow, usize),
        disk: &C,
        mut rivals: impl Iterator<Item = C>,
        is_same_boot: bool,
    ) -> bool {
        let recorded = superblock.devices.get(place).cloned().unwrap_or_default();
        let blocks = row.mapped_blocks(place, superblock.size);
        let slot = self.volumes.get(place).and_then(VolumeSamples::slot);
        let is_identified = Identity::of(&recorded, &disk.identity()) == Identity::Same;
        let Some(slot) = slot.filter(|_| !is_identified) else {
            return false;
        };
        // A recorded location of 0 means unknown.
        let is_relocated = ![0, disk.location()].contains(&slot.location);
        // Device names do not change when only the daemon restarts, and such a restart must not cost the Primary its
        // role. Without a recorded location, this is assumed only after a clean stop.
        let is_restart = is_same_boot && !is_relocated && (slot.location != 0 || !superblock.open);
        if is_restart || (!slot.has_data() && disk.is_blank(blocks) == Some(true)) {
            return false;
        }
        is_relocated || rivals.any(|rival| could_be(&recorded, &slot, blocks, &rival))
    }

    /// Examines the disk of the volume at `place` in `row`.
    pub fn examine(
        &mut self,
        superblock: &Superblock,
        row: &VolumeRow,
        place: usize,
        disk: &impl Candidate,
    ) -> DiskTrust {
        let volume = VolumeSamples::at(&mut self.volumes, place);
        let blocks = row.mapped_blocks(place, superblock.size);
        let recorded = superblock.devices.get(place).cloned().unwrap_or_default();
        let identity = Identity::of(&recorded, &disk.identity());
        // The content is not checked if the replica has no data yet, or its samples are known to be out of date. Stale
        // samples are still good enough to expose a disk that has been erased.
        let is_waived = superblock.is_new()
            || blocks.0 == 0
            || match superblock.sampling() {
                Sampling::Absent | Sampling::Kept => false,
                Sampling::Waived => true,
                Sampling::Pending => identity == Identity::Same,
                Sampling::Stale => !volume
                    .slot()
                    .is_some_and(|slot| is_erased(&slot, blocks, disk)),
            };
        let slot = volume.slot().filter(|_| !is_waived);
        let readings = slot
            .as_ref()
            .map_or_else(Vec::new, |slot| read_samples(&slot.samples, blocks, disk));

        let path = crc32c::crc32c(disk.path());
        // The configured path has changed. A recorded checksum of 0 means unknown.
        let is_moved = slot
            .as_ref()
            .is_some_and(|slot| ![0, path].contains(&slot.path));
        let content = match &slot {
            _ if is_waived => Comparison::Waived,
            Some(slot) if slot.is_lost => Comparison::SamplesLost,
            // Searching the disk for data would not change the verdict.
            _ if identity == Identity::Same && !is_moved && readings.is_empty() => {
                Comparison::Inconclusive
            }
            Some(_) => compare(&readings, || disk.is_blank(blocks)),
            None => match disk.is_blank(blocks) {
                Some(true) => Comparison::UnsampledBlank,
                Some(false) => Comparison::Unsampled,
                None => Comparison::Unreadable,
            },
        };
        let equal = readings
            .iter()
            .filter(|reading| has_equal_checksum(reading))
            .count();
        // Two unrelated disks may share a sector, such as a header.
        let is_related = 2 * equal > readings.len() || (equal > 0 && identity == Identity::Same);
        if content == Comparison::OneSampleDiffers {
            tracing::warn!(
                place,
                "a sampled sector of a disk differs from what was written; `twinadm verify` finds it"
            );
        }
        // An identified disk needs no location, and asking for one would only cost time.
        let location = match disk.identity().is_unique() {
            true => 0,
            false => disk.location(),
        };
        // Device names were swapped: the same path now leads to a disk that is plugged in elsewhere, while a disk that
        // fits the samples is still at the recorded location.
        let is_exchanged = slot.is_some_and(|slot| {
            let has_its_samples = |rival| could_be(&recorded, &slot, blocks, rival);
            identity != Identity::Same
                && !is_moved
                && content != Comparison::Empty
                && ![0, disk.location()].contains(&slot.location)
                && disk.disks_at(slot.location).iter().any(has_its_samples)
        });
        if is_exchanged {
            let path = String::from_utf8_lossy(disk.path());
            tracing::warn!(
                "{path} leads to another disk than before, and the earlier one is still there; name disks by /dev/disk/by-path"
            );
        }
        let verdict = match is_trusted(identity, content, is_moved) {
            // A swapped disk must not be overwritten as a related copy: it may be the only replica of another resource.
            _ if is_exchanged => DiskTrust::Foreign,
            true => DiskTrust::Trusted,
            false if is_related => DiskTrust::Related,
            false if content == Comparison::Unreadable => DiskTrust::Unreadable,
            false => DiskTrust::Foreign,
        };

        volume.begin((path, location), verdict == DiskTrust::Trusted);
        // A trusted disk keeps its recorded samples. New ones are searched for unless one of their checksums has
        // matched. A rejected disk needs its own, too, since a resync does not write the blocks that are equal.
        let is_accepted = verdict == DiskTrust::Trusted;
        if is_accepted {
            for (sample, found) in readings {
                volume.resume(sample, found);
            }
        }
        if !(is_accepted && equal > 0) {
            // After a crash, or a copy by another program, what is read here may only be in the disk's cache.
            let is_flushed = is_accepted && !superblock.open && !is_waived;
            for sample in first_samples(blocks, disk, identity != Identity::Same) {
                volume.add_found(sample, is_flushed);
            }
        }
        verdict
    }
}

fn sectors_of(block: u64, bytes: &PageBytes) -> impl Iterator<Item = Sample> {
    let sectors = (block * SECTORS_PER_BLOCK..).zip(bytes.as_chunks::<SECTOR_LEN>().0);
    sectors.map(|(sector, bytes)| Sample {
        sector,
        content: Content::of(bytes),
    })
}

fn read_samples(samples: &[Sample], blocks: BlockCount, disk: &impl Candidate) -> Vec<Reading> {
    let read = |sector: u64| {
        let block = sector / SECTORS_PER_BLOCK;
        let bytes = disk.read(BlockIndex(block))?;
        let found = sectors_of(block, &bytes).find(|found| found.sector == sector)?;
        Some(found.content)
    };
    let inside = samples
        .iter()
        .filter(|sample| sample.sector / SECTORS_PER_BLOCK < blocks.0);
    inside
        .map(|sample| (*sample, read(sample.sector)))
        .collect()
}

/// Whether the disk held data, and now has only zeroes in every sampled sector and wherever else it is searched.
fn is_erased(slot: &Slot, blocks: BlockCount, disk: &impl Candidate) -> bool {
    let is_zero = |(_, found): &Reading| *found == Some(Content::Zero);
    slot.has_data()
        && read_samples(&slot.samples, blocks, disk)
            .iter()
            .all(is_zero)
        && disk.is_blank(blocks) != Some(false)
}

/// Searches the disk for samples of data that no write has shown to the engine, as on an adopted disk. `with_zeroes`
/// also records empty signature sectors. The search ends at a read error, since a failing disk may take seconds for
/// each.
fn first_samples(blocks: BlockCount, disk: &impl Candidate, with_zeroes: bool) -> Vec<Sample> {
    let spaced = (1..=SPACED_BLOCKS).map(|nr| blocks.0.saturating_sub(1) * nr / SPACED_BLOCKS);
    let mut found = Vec::new();
    for block in LIKELY_BLOCKS
        .into_iter()
        .chain(spaced)
        .filter(|block| *block < blocks.0)
    {
        let Some(bytes) = disk.read(BlockIndex(block)) else {
            break;
        };
        let sectors = || sectors_of(block, &bytes);
        match sectors().find(|sample| sample.content != Content::Zero) {
            Some(sample) => found.push(sample),
            None if with_zeroes => {
                found.extend(sectors().filter(|sample| SIGNATURE_SECTORS.contains(&sample.sector)))
            }
            None => {}
        }
        if found.len() >= FIRST_SAMPLES {
            break;
        }
    }
    found
}
