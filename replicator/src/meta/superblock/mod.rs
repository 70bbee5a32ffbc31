//! The superblock: the identity of a replica, and its state.
//!
//! There are two copies, written in turn, each durable before the other is written. So if a crash damages the
//! one being written, the other is whole. The newest valid copy counts. Nothing here ever answers "blank" for
//! an area that is merely damaged.
//!
//! Terms in the fields: a *view* is the cluster's numbered, majority-agreed record of which node is Primary and which
//! replicas are `in_sync`; the *register* is the consensus on it, and an *Add* the change of view that puts a resynced
//! replica back. The *row* lays the resource's volumes end to end, in *segments*. A *mark* is a set bit of the dirty
//! bitmap. A *lineage*, or data generation, is an id that changes when the history of the data forks. It is random if
//! it comes from a view; a replica that diverges by itself derives one from its own id. A replica is *new* if it was
//! never served or synced: its state is `Blank`, or `Failed` with `failed_new`. R10 and similar numbers refer to
//! docs/dev/rules.md.
//!
//! *Samples* are checksums of a few sectors, by which an attach recognises a disk. `Sampling` says how they apply: the
//! disk must match them (`Kept`), any content is accepted (`Waived`), or any content is accepted unless all data are
//! gone (`Stale`). That state is stored in *autoclear* feature bits. As in qcow2, they are cleared when a version that
//! does not know them writes the superblock, since such a version does not update the samples.

mod autoclear;
mod devices;
mod fresh;
mod segments;
#[cfg(test)]
mod tests;
mod writer;

use thiserror::Error;
use zerocopy::little_endian::{U16, U32, U64, U128};
use zerocopy::{FromBytes, IntoBytes};

use crate::meta::layout::{Layout, SUPERBLOCK_OFFSETS};
use crate::meta::options::{Granularity, MetaOptions};
use crate::meta::page::{PageBytes, ZERO_PAGE, is_sealed, seal};
use crate::types::fixed::fixed_layout;
use crate::types::{
    BlockCount, BlockIndex, DataGeneration, DeviceIdentity, NodeId, ReplicaId, ResourceId,
    ViewNumber, VolumeId, VolumeRow,
};

pub(crate) use autoclear::Sampling;
pub(crate) use devices::RawDevices;
pub use devices::trim as trim_devices;
pub(crate) use segments::RawSegments;
pub use writer::SuperblockWriter;

/// First bytes of every superblock copy.
pub const MAGIC: [u8; 8] = *b"twinblk\x01";
/// Last bytes of every sector of a superblock copy. They distinguish a copy that lost one sector in a crash
/// from a page that another program has overwritten or zeroed.
pub(crate) const SECTOR_MARK: [u8; 8] = MAGIC;
/// Version of the format this code writes and the newest it reads.
pub const FORMAT_VERSION: u16 = 1;

/// State of a replica as recorded on its own disk. The committed view decides; this state can only forbid a
/// promotion (R10).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReplicaState {
    /// Made by `create-md`; never written through twinblk and never synced.
    Blank,
    /// The view `since` named it in `in_sync`, and nothing that changed this is known.
    InSync {
        /// The first view that named it.
        since: ViewNumber,
    },
    /// Consistent, but it may lack newer writes.
    Outdated,
    /// A resync was going on: the data are part old and part new, and must not be served.
    SyncTarget,
    /// A write, flush or metadata write failed; only a full resync makes it a replica again.
    Failed,
}

/// Feature bits. An unknown `compat` bit is harmless, an unknown `ro_compat` or `incompat` bit
/// makes the area [`SuperblockError::TooNew`]: an attached replica is always written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Features {
    pub compat: u64,
    pub ro_compat: u64,
    pub incompat: u64,
}

/// A bit stands for more than a block: `granularity` is not 0.
const INCOMPAT_GRANULARITY: u64 = 1 << 0;
/// There is an integrity map, between the pages of the bitmap.
const INCOMPAT_INTEGRITY: u64 = 1 << 1;
/// The row has segments that continue or remove a volume.
const INCOMPAT_SEGMENTS: u64 = 1 << 2;
/// The `ro_compat` and `incompat` bits this code knows. They follow from the options and the row.
const KNOWN_FEATURES: Features = Features {
    compat: 0,
    ro_compat: 0,
    incompat: INCOMPAT_GRANULARITY | INCOMPAT_INTEGRITY | INCOMPAT_SEGMENTS,
};

/// Content of a superblock.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Superblock {
    /// Grows with each write; the copy with the greater one counts.
    pub sequence: u64,
    /// Identity of the resource and its volumes, made by [`VolumeRow::identity`].
    pub resource: ResourceId,
    /// Number of the volume; the first one if there are several.
    pub volume: VolumeId,
    /// Where each volume starts. `None` with one volume, and in metadata made before this was recorded.
    pub row: Option<VolumeRow>,
    /// The node this replica was made for.
    pub node: NodeId,
    /// Identity of the replica's data.
    pub replica: ReplicaId,
    /// Lineage of the data; `None` while blank.
    pub data_generation: Option<DataGeneration>,
    /// Size of all volumes together.
    pub size: BlockCount,
    /// What the rest of the area holds.
    pub options: MetaOptions,
    /// Generation of the integrity map (the block checksums). Only map pages of this generation are valid; 0: none is.
    pub map_era: u128,
    /// State of the replica.
    pub state: ReplicaState,
    /// Every block read as zero when the metadata was made, and the bitmap is still relative to that.
    pub zero_proven: bool,
    /// The replica that the bitmap is relative to. `None`: a device full of zeroes if `zero_proven`, else
    /// nothing, so that every block counts as different. After `create-md --assume-clean`, until the first resync: a
    /// digest of what its device held ([`Self::assumed_to_hold`]).
    pub bitmap_base: Option<ReplicaId>,
    /// The newest view this replica took part in.
    pub last_view: ViewNumber,
    /// The view from which on this replica is in sync, recorded before the Add is accepted (R19). It counts
    /// only if the register agrees.
    pub in_sync_from: Option<ViewNumber>,
    /// The newest view in which this replica was served and was the only one in `in_sync`. It may then hold writes that
    /// the peer lacks, so a later view that leaves it out reveals a split brain. `None` once an Add of the peer or a
    /// resync of this replica has begun, or if no such view is known.
    pub only_copy_in: Option<ViewNumber>,
    /// Attached, and possibly with unflushed writes. Found at attach, it means a crash.
    pub open: bool,
    /// Random id of the boot in which it was last opened.
    pub boot_id: u128,
    /// The bitmap cannot be believed: at load every bit counts as set.
    pub full_sync_needed: bool,
    /// Some bits come from an activity log after a crash or from a damaged page, so blocks may be
    /// equal.
    pub bits_coarse: bool,
    /// Bitmap pages never written since `create-md` (all zero) have every bit set, not clear.
    pub unwritten_bits_set: bool,
    /// At least this many bitmap pages were written. If fewer are found that are not zero, the disk has lost some.
    pub bitmap_pages_written: u32,
    /// It served under protocol A with a peer in `in_sync`: writes may have been acknowledged that the peer never got.
    pub may_be_ahead: bool,
    /// It took writes under protocol A: the Primary may have acknowledged writes that are missing here.
    pub may_be_behind: bool,
    /// An operator said that it holds the same data as the other replica, and the two have not been compared yet.
    pub assumed_equal: bool,
    /// The metadata are older than this node's own record of them, so they and the disks were restored from a backup.
    /// Nothing in them is trusted until a full resync, or until an operator accepts this state.
    pub put_back: bool,
    /// In state Failed: it was new when its disk failed, so it [still is](Self::is_new).
    pub failed_new: bool,
    /// The devices that the replica was last used with, in the order of the volumes. Unknown ones at the end
    /// are left out.
    pub devices: Vec<DeviceIdentity>,
    /// Feature bits that follow from no other field. Unknown ones are kept as found.
    pub features: Features,
}

/// What `create-md` decides about a new replica; the rest of its superblock follows from this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewReplica {
    /// Identity of the resource and its volumes, made by [`VolumeRow::identity`].
    pub resource: ResourceId,
    /// Number of the volume; the first one if there are several.
    pub volume: VolumeId,
    /// The node that the replica is made for.
    pub node: NodeId,
    /// Random identity of its data.
    pub replica: ReplicaId,
    /// Size of all volumes together.
    pub size: BlockCount,
    /// What the rest of the area holds.
    pub options: MetaOptions,
    /// Every block of its device reads as zero.
    pub zero_proven: bool,
}

impl Superblock {
    /// The superblock of a replica that was never in a view.
    pub fn blank(new: NewReplica) -> Self {
        Self {
            sequence: 1,
            resource: new.resource,
            volume: new.volume,
            row: None,
            node: new.node,
            replica: new.replica,
            data_generation: None,
            size: new.size,
            options: new.options,
            map_era: 0,
            state: ReplicaState::Blank,
            zero_proven: new.zero_proven,
            bitmap_base: None,
            last_view: ViewNumber::NONE,
            in_sync_from: None,
            only_copy_in: None,
            open: false,
            boot_id: 0,
            full_sync_needed: false,
            bits_coarse: false,
            // Not known to be zero: every block counts as different until it has been copied once.
            unwritten_bits_set: !new.zero_proven,
            bitmap_pages_written: 0,
            may_be_ahead: false,
            may_be_behind: false,
            assumed_equal: false,
            put_back: false,
            failed_new: false,
            devices: Vec::new(),
            features: Features::default(),
        }
    }

    /// Declares that the replica holds the same data as the other one (`create-md --assume-clean`). `content` is a
    /// digest that `create-md` makes on each node from what it finds, so disks that differ seldom share it.
    #[must_use]
    pub fn assumed_to_hold(mut self, content: ReplicaId) -> Self {
        self.bitmap_base = Some(content);
        self.assumed_equal = true;
        self.zero_proven = false;
        self.unwritten_bits_set = false;
        self
    }

    /// Forgets in which boot the replica was last opened. If it is not closed in order, the next attach counts writes
    /// that were not flushed as lost, as after a power cut.
    pub(crate) fn forget_boot(&mut self) {
        self.boot_id = 0;
    }

    /// Records that blocks may have changed without their checksums: otherwise good data would be refused.
    pub fn forget_checksums(&mut self) {
        self.map_era = 0;
    }

    /// Records that the disks were changed on purpose: the next attach accepts any content, and takes new *samples*,
    /// the checksums of a few sectors by which a disk is recognised.
    pub fn forget_content(&mut self) {
        self.forget_checksums();
        self.set_sampling(Sampling::Waived);
    }

    /// Records that others wrote to the disk while it was not attached: no mark says what differs since. A new
    /// replica is [protected](Self::protected), and no longer counts as zeroed or as equal to the other one.
    /// `is_only_copy`: the newest view counts on no other replica.
    pub fn note_outside_writes(&mut self, is_only_copy: bool) {
        let has_samples = matches!(self.sampling(), Sampling::Kept | Sampling::Stale);
        self.forget_content();
        if is_only_copy && has_samples {
            self.set_sampling(Sampling::Stale);
        }
        if self.is_new() {
            // A base that no other replica has protects the disk from being overwritten as an empty one.
            self.bitmap_base = Some(self.replica);
            self.zero_proven = false;
            self.assumed_equal = false;
            self.full_sync_needed = true;
            return;
        }
        if !is_only_copy {
            // A lineage that no other replica has: neither is copied over the other before an operator has decided.
            self.data_generation = Some(DataGeneration(self.replica.0));
            if matches!(self.state, ReplicaState::InSync { .. }) {
                self.state = ReplicaState::Outdated;
            }
            self.in_sync_from = None;
        }
        self.bitmap_base = None;
        self.zero_proven = false;
        self.assumed_equal = false;
        self.full_sync_needed = true;
        self.bits_coarse = true;
    }

    /// Gives the replica a lineage that no other one has: neither is copied over the other before an operator has
    /// decided. Unlike after [outside writes](Self::note_outside_writes), its marks still cover what it wrote.
    pub(crate) fn take_own_lineage(&mut self) {
        self.data_generation = Some(Self::own_lineage(self.replica));
    }

    /// The lineage that [`Self::take_own_lineage`] gives to `replica`.
    pub fn own_lineage(replica: ReplicaId) -> DataGeneration {
        DataGeneration(!replica.0)
    }

    /// Whether only `replica` can have this lineage. Such lineages are derived from its id: the id itself after others
    /// wrote to its disk, and its complement after a split brain.
    pub(crate) fn is_unshared(lineage: DataGeneration, replica: ReplicaId) -> bool {
        lineage == DataGeneration(replica.0) || lineage == Self::own_lineage(replica)
    }

    /// Whether the replica has had a lineage of its own since [others wrote to its disk](Self::note_outside_writes).
    pub fn has_outside_writes(&self) -> bool {
        self.data_generation == Some(DataGeneration(self.replica.0))
    }
}

/// Why a page is not a valid superblock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
pub enum SuperblockError {
    /// All zero: never written.
    #[error("the page is empty")]
    Empty,
    /// The page holds something else than a superblock.
    #[error("the page holds other data")]
    Foreign,
    /// A superblock, but its checksum or a value in it is wrong.
    #[error("the page is damaged")]
    Damaged,
    /// A whole superblock, but made by a newer version.
    #[error("made by a newer version (format {version}, features {features:?})")]
    TooNew {
        /// Format version of the superblock.
        version: u16,
        /// Feature bits of the superblock.
        features: Features,
    },
}

/// Why an area has no usable superblock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
pub enum ChooseError {
    /// Both places are empty: `create-md` never finished here.
    #[error("no metadata")]
    NoMetadata,
    /// The area holds something else, or the first copy was overwritten with something else.
    #[error("the area holds other data")]
    NotOurs,
    /// The first copy is zeroed, as LVM does with a new volume, and the second is of a replica that was in use,
    /// perhaps with other disks than these.
    #[error("the beginning of the area was zeroed, and what follows is older metadata")]
    BeginZeroed,
    /// There was a superblock, but no whole copy of it is left.
    #[error("both superblock copies are damaged")]
    Damaged,
    /// A copy was made by a newer version.
    #[error("made by a newer version (format {version}, features {features:?})")]
    TooNew {
        /// Format version of that copy.
        version: u16,
        /// Feature bits of that copy.
        features: Features,
    },
}

fixed_layout! {
    /// First bytes of a superblock copy. The rest of the page holds the devices and the sectors' marks.
    struct RawSuperblock {
        magic: [u8; 8],
        version: U16,
        reserved: U16,
        crc: U32,
        sequence: U64,
        features_compat: U64,
        features_ro_compat: U64,
        features_incompat: U64,
        resource: U64,
        volume: U16,
        node: u8,
        state: u8,
        flags: U32,
        replica: U128,
        data_generation: U128,
        bitmap_base: U128,
        boot_id: U128,
        size_blocks: U64,
        in_sync_since: U64,
        last_view: U64,
        in_sync_from: U64,
        al_slots: U16,
        granularity: u8,
        reserved_2: u8,
        al_pages: U32,
        al_offset: U64,
        bitmap_offset: U64,
        bitmap_pages: U32,
        volume_count: U32,
        volume_numbers: [U16; VolumeRow::VOLUMES_MAX],
        volume_starts: [U64; VolumeRow::VOLUMES_MAX],
        bitmap_pages_written: U32,
        only_copy_in: U64,
        map_era: U128,
    }
}

const CRC_AT: usize = core::mem::offset_of!(RawSuperblock, crc);
/// Bytes in a sector, the unit in which a device writes.
const SECTOR_LEN: usize = 512;
/// Place of the mark in each sector.
const MARK_AT: usize = SECTOR_LEN - SECTOR_MARK.len();
/// Last bytes of a boot sector, with or without a partition table.
const BOOT_SIGNATURE: [u8; 2] = [0x55, 0xaa];

const FLAG_ZERO_PROVEN: u32 = 1 << 0;
const FLAG_OPEN: u32 = 1 << 1;
const FLAG_FULL_SYNC_NEEDED: u32 = 1 << 2;
const FLAG_BITS_COARSE: u32 = 1 << 3;
const FLAG_UNWRITTEN_BITS_SET: u32 = 1 << 4;
const FLAG_MAY_BE_AHEAD: u32 = 1 << 5;
const FLAG_MAY_BE_BEHIND: u32 = 1 << 6;
const FLAG_ASSUMED_EQUAL: u32 = 1 << 7;
const FLAG_PUT_BACK: u32 = 1 << 8;
const FLAG_FAILED_NEW: u32 = 1 << 9;
/// All known flags. A page with any other flag is too new: the flag may mean that the data must not be believed.
const KNOWN_FLAGS: u32 = (FLAG_FAILED_NEW << 1) - 1;

impl Superblock {
    /// The layout of this replica's metadata; `None` if size or slots are out of range.
    pub fn layout(&self) -> Option<Layout> {
        Layout::for_volume(self.size, self.options)
    }

    /// The feature bits as they are on the disk.
    pub fn all_features(&self) -> Features {
        let bit = |set: bool, bit: u64| if set { bit } else { 0 };
        let is_coarse = self.options.granularity != Granularity::BLOCK;
        let has_segments = self.row.as_ref().is_some_and(|it| !it.is_plain());
        let known = bit(is_coarse, INCOMPAT_GRANULARITY)
            | bit(self.options.integrity, INCOMPAT_INTEGRITY)
            | bit(has_segments, INCOMPAT_SEGMENTS);
        Features {
            incompat: self.features.incompat | known,
            ..self.features
        }
    }

    /// Encodes the superblock as a page of 4096 bytes.
    ///
    /// # Panics
    /// If size or slots are out of range. `create-md` checks them, and so does the code that enlarges a volume.
    pub fn encode(&self) -> PageBytes {
        let layout = self
            .layout()
            .expect("whoever made or enlarged it checked size and slots");
        let (state, in_sync_since) = encode_state(self.state);
        let flag = |set: bool, bit: u32| if set { bit } else { 0 };
        let starts = self.row.as_ref().map_or(&[][..], VolumeRow::starts);
        let mut volume_numbers = [U16::ZERO; VolumeRow::VOLUMES_MAX];
        let mut volume_starts = [U64::ZERO; VolumeRow::VOLUMES_MAX];
        for (nr, (volume, start)) in starts.iter().enumerate() {
            volume_numbers[nr] = volume.0.into();
            volume_starts[nr] = start.0.into();
        }
        let raw = RawSuperblock {
            magic: MAGIC,
            version: FORMAT_VERSION.into(),
            reserved: 0.into(),
            crc: 0.into(),
            sequence: self.sequence.into(),
            features_compat: self.features.compat.into(),
            features_ro_compat: self.features.ro_compat.into(),
            features_incompat: self.all_features().incompat.into(),
            resource: self.resource.0.into(),
            volume: self.volume.0.into(),
            node: self.node.raw(),
            state,
            flags: (flag(self.zero_proven, FLAG_ZERO_PROVEN)
                | flag(self.open, FLAG_OPEN)
                | flag(self.full_sync_needed, FLAG_FULL_SYNC_NEEDED)
                | flag(self.bits_coarse, FLAG_BITS_COARSE)
                | flag(self.unwritten_bits_set, FLAG_UNWRITTEN_BITS_SET)
                | flag(self.may_be_ahead, FLAG_MAY_BE_AHEAD)
                | flag(self.may_be_behind, FLAG_MAY_BE_BEHIND)
                | flag(self.assumed_equal, FLAG_ASSUMED_EQUAL)
                | flag(self.put_back, FLAG_PUT_BACK)
                | flag(self.failed_new, FLAG_FAILED_NEW))
            .into(),
            replica: self.replica.0.into(),
            data_generation: self.data_generation.map_or(0, |id| id.0).into(),
            bitmap_base: self.bitmap_base.map_or(0, |id| id.0).into(),
            boot_id: self.boot_id.into(),
            size_blocks: self.size.0.into(),
            in_sync_since: in_sync_since.0.into(),
            last_view: self.last_view.0.into(),
            in_sync_from: self.in_sync_from.unwrap_or(ViewNumber::NONE).0.into(),
            al_slots: self.options.al_slots.into(),
            granularity: self.options.granularity.shift(),
            reserved_2: 0,
            al_pages: layout.ring_pages().into(),
            al_offset: crate::meta::layout::ACTIVITY_LOG_OFFSET.0.into(),
            bitmap_offset: crate::meta::layout::BITMAP_OFFSET.0.into(),
            bitmap_pages: layout.bitmap_pages().into(),
            volume_count: u32::try_from(starts.len()).expect("16 at most").into(),
            volume_numbers,
            volume_starts,
            bitmap_pages_written: self.bitmap_pages_written.into(),
            only_copy_in: self.only_copy_in.unwrap_or(ViewNumber::NONE).0.into(),
            map_era: self.map_era.into(),
        };
        let mut page = ZERO_PAGE;
        page[..size_of::<RawSuperblock>()].copy_from_slice(raw.as_bytes());
        mark_sectors(&mut page);
        autoclear::put(&mut page, self.features.compat);
        devices::put(&mut page, &self.devices);
        if let Some(row) = self.row.as_ref().filter(|it| !it.is_plain()) {
            segments::put(&mut page, row);
        }
        seal(&mut page, CRC_AT);
        page
    }

    /// Decodes a page.
    ///
    /// # Errors
    /// If the page is not a whole superblock that this version understands.
    pub fn decode(page: &PageBytes) -> Result<Self, SuperblockError> {
        if *page == ZERO_PAGE {
            return Err(SuperblockError::Empty);
        }
        let (raw, _) =
            RawSuperblock::read_from_prefix(page).map_err(|_| SuperblockError::Damaged)?;
        if raw.magic != MAGIC {
            return Err(match lost_its_first_sector(page) {
                true => SuperblockError::Damaged,
                false => SuperblockError::Foreign,
            });
        }
        // Magic, version and checksum are in the same place in every version, so only whole pages are reported
        // as too new.
        if !is_sealed(page, CRC_AT) {
            return Err(SuperblockError::Damaged);
        }
        let features = Features {
            compat: autoclear::valid(page, raw.features_compat.get()),
            ro_compat: raw.features_ro_compat.get(),
            incompat: raw.features_incompat.get(),
        };
        let unknown = features.ro_compat & !KNOWN_FEATURES.ro_compat
            | features.incompat & !KNOWN_FEATURES.incompat;
        let unknown_flags = raw.flags.get() & !KNOWN_FLAGS;
        if raw.version.get() > FORMAT_VERSION || unknown != 0 || unknown_flags != 0 {
            return Err(SuperblockError::TooNew {
                version: raw.version.get(),
                features,
            });
        }
        let mut superblock = Self::from_raw(&raw, features).ok_or(SuperblockError::Damaged)?;
        if features.incompat & INCOMPAT_SEGMENTS != 0 {
            let row = superblock.row.and_then(|it| segments::get(page, &it));
            superblock.row = Some(row.ok_or(SuperblockError::Damaged)?);
        }
        Ok(Self {
            devices: devices::get(page),
            ..superblock
        })
    }

    /// `None` if a value is out of range. Since the checksum is right, that is a bug or an attack.
    fn from_raw(raw: &RawSuperblock, features: Features) -> Option<Self> {
        let flags = raw.flags.get();
        let superblock = Self {
            sequence: raw.sequence.get(),
            resource: ResourceId(raw.resource.get()),
            volume: VolumeId(raw.volume.get()),
            row: row_of(raw)?,
            node: NodeId::from_raw(raw.node).filter(|node| node.is_data())?,
            replica: some_unless_zero(raw.replica.get()).map(ReplicaId)?,
            data_generation: some_unless_zero(raw.data_generation.get()).map(DataGeneration),
            size: BlockCount(raw.size_blocks.get()),
            options: options_of(raw)?,
            map_era: raw.map_era.get(),
            state: decode_state(raw.state, ViewNumber::from_raw(raw.in_sync_since.get())?)?,
            zero_proven: flags & FLAG_ZERO_PROVEN != 0,
            bitmap_base: some_unless_zero(raw.bitmap_base.get()).map(ReplicaId),
            last_view: ViewNumber::from_raw(raw.last_view.get())?,
            in_sync_from: Some(ViewNumber::from_raw(raw.in_sync_from.get())?)
                .filter(|view| *view != ViewNumber::NONE),
            only_copy_in: Some(ViewNumber::from_raw(raw.only_copy_in.get())?)
                .filter(|view| *view != ViewNumber::NONE),
            open: flags & FLAG_OPEN != 0,
            boot_id: raw.boot_id.get(),
            full_sync_needed: flags & FLAG_FULL_SYNC_NEEDED != 0,
            bits_coarse: flags & FLAG_BITS_COARSE != 0,
            unwritten_bits_set: flags & FLAG_UNWRITTEN_BITS_SET != 0,
            bitmap_pages_written: raw.bitmap_pages_written.get(),
            may_be_ahead: flags & FLAG_MAY_BE_AHEAD != 0,
            may_be_behind: flags & FLAG_MAY_BE_BEHIND != 0,
            assumed_equal: flags & FLAG_ASSUMED_EQUAL != 0,
            put_back: flags & FLAG_PUT_BACK != 0,
            failed_new: flags & FLAG_FAILED_NEW != 0,
            devices: Vec::new(),
            features: Features {
                incompat: features.incompat & !KNOWN_FEATURES.incompat,
                ..features
            },
        };
        let layout = superblock.layout()?;
        // No superblock is written that often. A forged sequence must not make the next write overflow.
        let may_grow = superblock.sequence < u64::MAX / 2;
        let same_places = raw.version.get() == FORMAT_VERSION
            && raw.al_pages.get() == layout.ring_pages()
            && raw.al_offset.get() == crate::meta::layout::ACTIVITY_LOG_OFFSET.0
            && raw.bitmap_offset.get() == crate::meta::layout::BITMAP_OFFSET.0
            && raw.bitmap_pages.get() == layout.bitmap_pages();
        (may_grow && same_places).then_some(superblock)
    }
}

/// Stands for a page that the disk cannot read. It counts as damaged if it is taken for a superblock copy or a
/// part of the activity log or bitmap, and never as empty or as another program's.
pub fn unreadable_page() -> PageBytes {
    let mut page = ZERO_PAGE;
    mark_sectors(&mut page);
    page
}

fn mark_sectors(page: &mut PageBytes) {
    for sector in page.as_chunks_mut::<SECTOR_LEN>().0 {
        sector[MARK_AT..].copy_from_slice(&SECTOR_MARK);
    }
}

/// Whether a page without magic is a superblock copy whose first sector was torn in a crash, and not something
/// that another program wrote. All other sectors must be ours, except one that a second crash tore before the
/// page was whole again. After a first write into a zeroed area (`create-md`), some may still be zero.
fn lost_its_first_sector(page: &PageBytes) -> bool {
    let (first, rest) = page.split_at(SECTOR_LEN);
    if first.ends_with(&BOOT_SIGNATURE) {
        // Another program may have written only a partition table.
        return false;
    }
    // Counts the sectors that look like a superblock's, that are all zero, and that are neither.
    let (mut ours, mut zero, mut others) = (0, 0, 0);
    for sector in rest.as_chunks::<SECTOR_LEN>().0 {
        let (body, mark) = sector.split_at(MARK_AT);
        let empty = body.iter().all(|byte| *byte == 0);
        match () {
            () if (empty && mark == SECTOR_MARK) || devices::is_ours(sector) => ours += 1,
            () if empty && mark == [0; 8] => zero += 1,
            () => others += 1,
        }
    }
    // At most one further sector is torn, or this was the first write into a zeroed area.
    zero + others <= 1 || (others == 0 && ours > 0)
}

/// The recorded options; `None` if they are out of range.
fn options_of(raw: &RawSuperblock) -> Option<MetaOptions> {
    let has = |bit: u64| raw.features_incompat.get() & bit != 0;
    let shift = if has(INCOMPAT_GRANULARITY) {
        raw.granularity
    } else {
        0
    };
    Some(MetaOptions {
        al_slots: raw.al_slots.get(),
        granularity: Granularity::from_shift(shift)?,
        integrity: has(INCOMPAT_INTEGRITY),
    })
}

/// The recorded row of volumes. `Some(None)`: none is recorded; `None`: the record is not a valid row.
fn row_of(raw: &RawSuperblock) -> Option<Option<VolumeRow>> {
    let count = usize::try_from(raw.volume_count.get()).ok()?;
    let numbers = raw.volume_numbers.get(..count)?.iter();
    let starts = numbers.zip(&raw.volume_starts);
    let starts = starts.map(|(nr, start)| (VolumeId(nr.get()), BlockIndex(start.get())));
    match count {
        0 => Some(None),
        _ => VolumeRow::from_starts(starts.collect()).map(Some),
    }
}

fn some_unless_zero(raw: u128) -> Option<u128> {
    (raw != 0).then_some(raw)
}

fn encode_state(state: ReplicaState) -> (u8, ViewNumber) {
    match state {
        ReplicaState::Blank => (1, ViewNumber::NONE),
        ReplicaState::InSync { since } => (2, since),
        ReplicaState::Outdated => (3, ViewNumber::NONE),
        ReplicaState::SyncTarget => (4, ViewNumber::NONE),
        ReplicaState::Failed => (5, ViewNumber::NONE),
    }
}

fn decode_state(raw: u8, since: ViewNumber) -> Option<ReplicaState> {
    match raw {
        1 => Some(ReplicaState::Blank),
        2 => Some(ReplicaState::InSync { since }),
        3 => Some(ReplicaState::Outdated),
        4 => Some(ReplicaState::SyncTarget),
        5 => Some(ReplicaState::Failed),
        _ => None,
    }
}

/// One of the two superblock copies, by its place in the metadata area.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyIndex {
    /// At the start of the area.
    First,
    /// 508 KiB from the start of the area.
    Second,
}

impl CopyIndex {
    fn other(self) -> Self {
        match self {
            Self::First => Self::Second,
            Self::Second => Self::First,
        }
    }

    /// Offset of the copy in the metadata area.
    pub fn offset(self) -> crate::types::ByteOffset {
        match self {
            Self::First => SUPERBLOCK_OFFSETS[0],
            Self::Second => SUPERBLOCK_OFFSETS[1],
        }
    }
}

/// Chooses the newest valid copy, and returns it with its index.
///
/// A crash tears only one copy, and then the other one counts. But if the first copy was zeroed or overwritten
/// with something else, the second is left over from a replica that was given up. Opening it would destroy a
/// filesystem that is there now, or combine the metadata with disks that they do not describe.
///
/// # Errors
/// If no copy counts, or if one was made by a newer version.
pub fn choose(
    first: &PageBytes,
    second: &PageBytes,
) -> Result<(Superblock, CopyIndex), ChooseError> {
    use SuperblockError as E;
    match (Superblock::decode(first), Superblock::decode(second)) {
        // A newer version wrote one copy, so the older copy may be out of date.
        (Err(E::TooNew { version, features }), _) | (_, Err(E::TooNew { version, features })) => {
            Err(ChooseError::TooNew { version, features })
        }
        (Ok(a), Ok(b)) => choose_of_two(a, b),
        (Ok(a), Err(_)) => Ok((a, CopyIndex::First)),
        (Err(E::Foreign), Ok(_)) => Err(ChooseError::NotOurs),
        // A blank copy claims nothing: an interrupted `create-md` leaves it.
        (Err(E::Empty), Ok(b)) if b.state != ReplicaState::Blank => Err(ChooseError::BeginZeroed),
        (Err(_), Ok(b)) => Ok((b, CopyIndex::Second)),
        (Err(E::Empty), Err(E::Empty)) => Err(ChooseError::NoMetadata),
        (Err(E::Foreign), Err(E::Foreign | E::Empty)) | (Err(E::Empty), Err(E::Foreign)) => {
            Err(ChooseError::NotOurs)
        }
        (Err(_), Err(_)) => Err(ChooseError::Damaged),
    }
}

fn choose_of_two(a: Superblock, b: Superblock) -> Result<(Superblock, CopyIndex), ChooseError> {
    // Only `create-md` writes both copies with one sequence, and then they are equal. Copies of two replicas
    // (half of an old image was copied over) are damage.
    let mixed = a.replica != b.replica || (a.sequence == b.sequence && a != b);
    match () {
        () if mixed => Err(ChooseError::Damaged),
        () if b.sequence > a.sequence => Ok((b, CopyIndex::Second)),
        () => Ok((a, CopyIndex::First)),
    }
}

const _: () = assert!(size_of::<RawSuperblock>() <= MARK_AT);
