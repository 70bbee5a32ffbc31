//! The JSON report of `twinadm dump-md`, and the wording of problems with a replica's metadata. No I/O.
//!
//! The schema is `twinblk.metadata/1`, documented in docs/dev/on-disk-format.md. Within `/1` fields are only added.
//! `null` means
//! unknown or not applicable. Ids are 32 hexadecimal digits, sizes are bytes, and offsets count from the start of the
//! metadata area.
//!
//! An area has two copies of the superblock, an activity log and a dirty bitmap, as in DRBD. [`Wanted`] is the replica
//! that the configuration expects there, and [`Inspection`] is what was read. A *view* is a numbered state of the
//! resource that the voters have agreed on.

use replicator::meta::inspect::{Choice, Contents, CopyContent, LogContent};
use replicator::meta::layout::SUPERBLOCK_OFFSETS;
use replicator::meta::superblock::{CopyIndex, FORMAT_VERSION, SuperblockError};
use replicator::meta::{Features, Inspection, MetaError, ReplicaState, Superblock};
use replicator::types::{BlockCount, EXTENT_LEN, ExtentNr, VolumeId};
use serde::Serialize;
use twinblk_api::{Code, ErrorReport};

use crate::tasks::replica::create_md::begin_zeroed_advice;
pub(crate) use crate::tasks::replica::wanted::Wanted;

/// Value of [`Metadata::schema`].
const SCHEMA: &str = "twinblk.metadata/1";

/// The whole report. `meta` and `offset` locate the area, and `choice` says why one superblock copy was chosen.
#[derive(Debug, Serialize)]
pub(crate) struct Metadata {
    pub(crate) schema: &'static str,
    pub(crate) volume: String,
    pub(crate) node: String,
    pub(crate) meta: String,
    pub(crate) offset: u64,
    pub(crate) area_bytes: u64,
    pub(crate) in_use: bool,
    pub(crate) superblocks: [CopyReport; 2],
    pub(crate) choice: Option<&'static str>,
    pub(crate) replica: Option<Replica>,
    pub(crate) activity_log: Option<Log>,
    pub(crate) bitmap: Option<Bitmap>,
    pub(crate) problem: Option<String>,
}

/// One superblock copy. `counts` is set for the copy that an attach would use.
#[derive(Debug, Serialize)]
pub(crate) struct CopyReport {
    pub(crate) copy: u8,
    pub(crate) offset: u64,
    /// `whole`, `empty`, `foreign`, `damaged`, `too-new`, `beyond-end`.
    pub(crate) content: &'static str,
    pub(crate) format: Option<u16>,
    pub(crate) sequence: Option<u64>,
    pub(crate) replica: Option<String>,
    pub(crate) counts: bool,
}

/// The content of the chosen superblock. `ours` means that it belongs to the configured resource, volume and node.
/// `data_generation` is the id of the data's history, and `bitmap_base` the replica that the bitmap is relative to.
/// `in_sync_from` is the view from which a finished resync counts, provided that the voters have committed it.
#[derive(Debug, Serialize)]
pub(crate) struct Replica {
    pub(crate) id: String,
    pub(crate) ours: bool,
    pub(crate) resource: String,
    pub(crate) volume: u16,
    pub(crate) node_index: u8,
    pub(crate) state: &'static str,
    pub(crate) in_sync_since: Option<u64>,
    pub(crate) last_view: Option<u64>,
    pub(crate) in_sync_from: Option<u64>,
    pub(crate) data_generation: Option<String>,
    pub(crate) bitmap_base: Option<String>,
    pub(crate) boot_id: String,
    pub(crate) size_bytes: u64,
    pub(crate) needed_bytes: u64,
    pub(crate) flags: Flags,
    pub(crate) features: FeatureBits,
    /// `off` or `crc32c`.
    pub(crate) integrity: &'static str,
    /// In the order of the volumes.
    pub(crate) disks: Vec<Disk>,
}

/// The disk with which the metadata were last used.
#[derive(Debug, Serialize)]
pub(crate) struct Disk {
    pub(crate) volume: u16,
    pub(crate) identity: Option<String>,
}

/// The superblock's flags, under the names that they have in [`Superblock`]:
///
/// - `open`: the replica is attached, or was when its node crashed.
/// - `full_sync_needed`: the bitmap is not trusted, and every block counts as dirty.
/// - `bits_coarse`: some dirty bits are guesses, as after a crash, so their blocks may be equal.
/// - `zero_proven`: the disks were all zeroes at `create-md`, and the bitmap is still relative to that.
/// - `unwritten_bits_set`: bitmap pages that were never written count as all dirty.
/// - `may_be_ahead`, `may_be_behind`: under protocol A, acknowledged writes may be missing on the peer, or here.
/// - `put_back`: the metadata are older than the node's record of them, as after a restore from a backup.
#[derive(Debug, Serialize)]
pub(crate) struct Flags {
    pub(crate) open: bool,
    pub(crate) full_sync_needed: bool,
    pub(crate) bits_coarse: bool,
    pub(crate) zero_proven: bool,
    pub(crate) unwritten_bits_set: bool,
    pub(crate) may_be_ahead: bool,
    pub(crate) may_be_behind: bool,
    pub(crate) put_back: bool,
}

#[derive(Debug, Serialize)]
pub(crate) struct FeatureBits {
    pub(crate) compat: String,
    pub(crate) ro_compat: String,
    pub(crate) incompat: String,
}

/// The activity log: the extents that may have had writes in flight.
#[derive(Debug, Serialize)]
pub(crate) struct Log {
    /// `whole`, `none`, `lost`, `cut-off`.
    pub(crate) content: &'static str,
    pub(crate) why: Option<String>,
    pub(crate) slots: u16,
    pub(crate) slots_used: Option<u64>,
    pub(crate) pages: u32,
    pub(crate) newest: Option<u64>,
    pub(crate) extent_bytes: u64,
    /// Runs of consecutive extents, ascending.
    pub(crate) extents: Vec<Run>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Run {
    pub(crate) first: u32,
    pub(crate) count: u32,
}

/// The dirty bitmap. `marked_on_disk_*` counts the stored bits, and `marked_*` the blocks that count as dirty after
/// recovery.
#[derive(Debug, Serialize)]
pub(crate) struct Bitmap {
    pub(crate) pages: u32,
    pub(crate) written: u32,
    pub(crate) unwritten: u32,
    pub(crate) damaged: u32,
    pub(crate) missing: u32,
    /// Numbers of the first damaged pages.
    pub(crate) damaged_pages: Vec<u32>,
    pub(crate) block_bytes: u64,
    pub(crate) blocks_per_page: u64,
    pub(crate) marked_on_disk_blocks: u64,
    pub(crate) marked_on_disk_bytes: u64,
    pub(crate) marked_blocks: u64,
    pub(crate) marked_bytes: u64,
    pub(crate) all_marked: bool,
}

impl Metadata {
    pub(crate) fn new(wanted: &Wanted, inspection: &Inspection, in_use: bool) -> Self {
        let contents = inspection.contents.as_ref();
        let counting = contents.map(|contents| counting(contents.choice));
        let copy = |at: usize| copy_report(at, &inspection.copies[at], counting == Some(at));
        Self {
            schema: SCHEMA,
            volume: wanted.label.clone(),
            node: wanted.node_name.clone(),
            meta: wanted.place.path.display().to_string(),
            offset: wanted.place.origin.0,
            area_bytes: inspection.area.0,
            in_use,
            superblocks: [copy(0), copy(1)],
            choice: contents.map(|contents| choice_words(contents.choice)),
            replica: contents.map(|contents| Replica::new(wanted, contents)),
            activity_log: contents.map(Log::new),
            bitmap: contents.map(Bitmap::new),
            problem: problem(wanted, inspection).map(|report| report.why),
        }
    }
}

/// Index of the superblock copy that counts.
fn counting(choice: Choice) -> usize {
    match choice {
        Choice::Same | Choice::Newer(CopyIndex::First) | Choice::OnlyWhole(CopyIndex::First) => 0,
        Choice::Newer(CopyIndex::Second) | Choice::OnlyWhole(CopyIndex::Second) => 1,
    }
}

fn choice_words(choice: Choice) -> &'static str {
    match choice {
        Choice::Newer(_) => "newer",
        Choice::Same => "both-same",
        Choice::OnlyWhole(_) => "only-whole",
    }
}

fn copy_report(at: usize, copy: &CopyContent, counts: bool) -> CopyReport {
    let (content, format) = match copy {
        CopyContent::Beyond => ("beyond-end", None),
        CopyContent::Whole(_) => ("whole", Some(FORMAT_VERSION)),
        CopyContent::Not(SuperblockError::Empty) => ("empty", None),
        CopyContent::Not(SuperblockError::Foreign) => ("foreign", None),
        CopyContent::Not(SuperblockError::TooNew { version, .. }) => ("too-new", Some(*version)),
        CopyContent::Not(_) => ("damaged", None),
    };
    let whole = match copy {
        CopyContent::Whole(superblock) => Some(superblock),
        CopyContent::Beyond | CopyContent::Not(_) => None,
    };
    CopyReport {
        copy: if at == 0 { 1 } else { 2 },
        offset: SUPERBLOCK_OFFSETS[at].0,
        content,
        format,
        sequence: whole.map(|copy| copy.sequence),
        replica: whole.map(|copy| id_text(copy.replica.0)),
        counts,
    }
}

impl Replica {
    pub(crate) fn new(wanted: &Wanted, contents: &Contents) -> Self {
        let superblock = &contents.superblock;
        let resource = if wanted.names.contains(&superblock.resource) {
            wanted.resource_name.clone()
        } else {
            // The metadata have only the hash of the name.
            format!("0x{:016x}", superblock.resource.0)
        };
        let in_sync_since = match superblock.state {
            ReplicaState::InSync { since } => Some(since.0),
            _ => None,
        };
        Self {
            id: id_text(superblock.replica.0),
            ours: wanted.fits(superblock),
            resource,
            volume: superblock.volume.0,
            node_index: superblock.node.raw(),
            state: state_word(superblock.state),
            in_sync_since,
            // 0 means that the replica has seen no view.
            last_view: Some(superblock.last_view.0).filter(|view| *view > 0),
            in_sync_from: superblock.in_sync_from.map(|view| view.0),
            data_generation: superblock.data_generation.map(|id| id_text(id.0)),
            bitmap_base: superblock.bitmap_base.map(|id| id_text(id.0)),
            boot_id: id_text(superblock.boot_id),
            size_bytes: superblock.size.bytes().0,
            needed_bytes: contents.layout.total().0,
            flags: Flags {
                open: superblock.open,
                full_sync_needed: superblock.full_sync_needed,
                bits_coarse: superblock.bits_coarse,
                zero_proven: superblock.zero_proven,
                unwritten_bits_set: superblock.unwritten_bits_set,
                may_be_ahead: superblock.may_be_ahead,
                may_be_behind: superblock.may_be_behind,
                put_back: superblock.put_back,
            },
            features: FeatureBits::new(superblock.all_features()),
            integrity: if superblock.options.integrity {
                "crc32c"
            } else {
                "off"
            },
            disks: Disk::all(superblock),
        }
    }
}

impl Disk {
    fn all(superblock: &Superblock) -> Vec<Self> {
        let volumes = match &superblock.row {
            Some(row) => row.ids().collect(),
            None => vec![superblock.volume],
        };
        let of = |(nr, volume): (usize, VolumeId)| {
            let known = superblock
                .devices
                .get(nr)
                .filter(|device| device.is_known());
            Self {
                volume: volume.0,
                identity: known.map(ToString::to_string),
            }
        };
        volumes.into_iter().enumerate().map(of).collect()
    }
}

fn state_word(state: ReplicaState) -> &'static str {
    match state {
        ReplicaState::Blank => "Blank",
        ReplicaState::InSync { .. } => "InSync",
        ReplicaState::Outdated => "Outdated",
        ReplicaState::SyncTarget => "SyncTarget",
        ReplicaState::Failed => "Failed",
    }
}

/// The state, with its view if it has one: `Outdated`, `InSync since view 3`.
pub(crate) fn state_words(state: ReplicaState) -> String {
    match state {
        ReplicaState::InSync { since } => format!("InSync since view {since}"),
        other => state_word(other).to_owned(),
    }
}

impl FeatureBits {
    fn new(features: Features) -> Self {
        let bits = |word: u64| format!("0x{word:x}");
        Self {
            compat: bits(features.compat),
            ro_compat: bits(features.ro_compat),
            incompat: bits(features.incompat),
        }
    }
}

impl Log {
    fn new(contents: &Contents) -> Self {
        let (content, why, newest, listed) = match &contents.activity_log {
            LogContent::Absent => ("none", None, None, &[][..]),
            LogContent::Whole { newest, listed } => ("whole", None, Some(*newest), &listed[..]),
            LogContent::Lost(error) => ("lost", Some(error.to_string()), None, &[][..]),
            LogContent::CutOff => ("cut-off", None, None, &[][..]),
        };
        let used = listed.len() as u64;
        Self {
            content,
            why,
            slots: contents.superblock.options.al_slots,
            slots_used: newest.map(|_| used),
            pages: contents.layout.ring_pages(),
            newest,
            extent_bytes: EXTENT_LEN,
            extents: runs(listed),
        }
    }
}

/// Joins consecutive extents into runs.
fn runs(ascending: &[ExtentNr]) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for extent in ascending {
        match runs.last_mut() {
            Some(run) if run.first + run.count == extent.0 => run.count += 1,
            _ => runs.push(Run {
                first: extent.0,
                count: 1,
            }),
        }
    }
    runs
}

impl Bitmap {
    fn new(contents: &Contents) -> Self {
        let bitmap = &contents.bitmap;
        let bytes = |blocks: BlockCount| blocks.bytes().0;
        Self {
            pages: contents.layout.bitmap_pages(),
            written: bitmap.written,
            unwritten: bitmap.unwritten,
            damaged: bitmap.damaged,
            missing: bitmap.missing,
            damaged_pages: bitmap.damaged_pages.iter().map(|page| page.0).collect(),
            block_bytes: contents.layout.options().granularity.bytes().0,
            blocks_per_page: contents.layout.blocks_per_bitmap_page().0,
            marked_on_disk_blocks: bitmap.marked_on_disk.0,
            marked_on_disk_bytes: bytes(bitmap.marked_on_disk),
            marked_blocks: bitmap.marked.0,
            marked_bytes: bytes(bitmap.marked),
            all_marked: contents.all_marked,
        }
    }
}

/// An id as 32 hexadecimal digits, as it is printed everywhere.
pub(crate) fn id_text(id: u128) -> String {
    format!("{id:032x}")
}

/// What is wrong with the metadata; `None` if they are whole and belong to this replica.
pub(crate) fn problem(wanted: &Wanted, inspection: &Inspection) -> Option<ErrorReport> {
    let path = &wanted.place;
    let name = &wanted.resource_name;
    Some(match inspection.refusal {
    Some(MetaError::NoMetadata) => Code::NoMetadata.error(
        format!("{path} holds no metadata"),
        "both superblock places are empty: create-md was never run, or did not finish",
    ),
    Some(MetaError::NotOurs) => Code::ForeignSignature.error(
        format!("{path} holds something else"),
        "there is no superblock of twinblk in either place",
    ),
    Some(MetaError::TooNew { version, features }) => Code::MetadataTooNew.error(
        format!("{path} was made by a newer version"),
        format!(
            "it has format {version}, features ro-compat 0x{:x} incompat 0x{:x}; this program reads format {FORMAT_VERSION} without features",
            features.ro_compat, features.incompat
        ),
    ),
    Some(refusal) => {
        let what = format!("the metadata in {path} is damaged and cannot be used");
        let report = Code::MetadataDamaged.error(what, refusal_words(inspection, refusal));
        match refusal {
            MetaError::BeginZeroed => report.steps(begin_zeroed_advice(name)),
            _ => report,
        }
    }
    None if inspection.is_damaged() => {
        let what = format!("the metadata in {path} is damaged");
        let next = format!("it can still be used, and this repairs it: twinadm up {name}");
        Code::MetadataDamaged.error(what, damage_words(inspection)).next(next)
    }
    None => return foreign_replica_error(wanted, inspection),
})
}

/// The error for an area that cannot be opened. `treated` is the action that is refused, such as "erased".
pub(super) fn refusal(wanted: &Wanted, inspection: &Inspection, treated: &str) -> ErrorReport {
    let what = format!("{} is not {treated}", wanted.place);
    match problem(wanted, inspection) {
        Some(problem) => ErrorReport { what, ..problem },
        None => Code::MetadataDamaged.error(what, "it cannot be opened"),
    }
}

fn foreign_replica_error(wanted: &Wanted, inspection: &Inspection) -> Option<ErrorReport> {
    let superblock = &inspection.contents.as_ref()?.superblock;
    if wanted.fits(superblock) {
        return None;
    }
    let resource = "resource (or to other volumes of this one)";
    let mut differs = Vec::new();
    differs.extend((!wanted.names.contains(&superblock.resource)).then_some(resource));
    differs.extend((superblock.volume != wanted.volume).then_some("volume"));
    differs.extend((superblock.node != wanted.node).then_some("node"));
    let what = format!("{} holds the metadata of another replica", wanted.place);
    let why = format!("it belongs to another {}", differs.join(" and "));
    Some(Code::MetadataForeign.error(what, why))
}

fn refusal_words(inspection: &Inspection, refusal: MetaError) -> String {
    match (refusal, &inspection.copies) {
        (MetaError::Damaged, [CopyContent::Whole(a), CopyContent::Whole(b)])
            if a.replica != b.replica =>
        {
            "its two superblock copies belong to different replicas".to_owned()
        }
        (MetaError::Damaged, [CopyContent::Whole(_), CopyContent::Whole(_)]) => {
            "its two superblock copies have the same sequence but different contents".to_owned()
        }
        (refusal, _) => refusal.to_string(),
    }
}

/// Everything that is lost, the most important part first.
fn damage_words(inspection: &Inspection) -> String {
    let mut lost = Vec::new();
    for (at, copy) in inspection.copies.iter().enumerate() {
        if !matches!(copy, CopyContent::Whole(_)) {
            let nth = if at == 0 { "first" } else { "second" };
            lost.push(format!("the {nth} superblock copy is damaged"));
        }
    }
    if let Some(contents) = &inspection.contents {
        if let LogContent::Lost(error) = contents.activity_log {
            lost.push(format!("{error}: every block counts as out of sync"));
        }
        match contents.bitmap.damaged {
            0 => {}
            1 => lost.push("1 bitmap page is damaged: its blocks count as out of sync".to_owned()),
            many => lost.push(format!(
                "{many} bitmap pages are damaged: their blocks count as out of sync"
            )),
        }
        if contents.lost_bitmap_pages() > 0 {
            lost.push("the disk lost bitmap pages: every block counts as out of sync".to_owned());
        }
    }
    lost.join("; ")
}
