//! Decides whether `twinadm create-md` may write new metadata for a replica, and with which size and options. No I/O.
//!
//! The inputs are the replica as the configuration describes it ([`Wanted`]), and what was found on its data disks and
//! in its metadata area. The area is a separate file or device, or, for internal metadata, the end of the first disk.
//! The result is a [`Recipe`], or a refusal: a disk is too small, DRBD's metadata contradict the configuration, or the
//! area holds something that must not be lost.
//!
//! A resource is "founded" once it has been served; from then on the voters have recorded its size.

use std::fmt::Display;
use std::path::Path;

use replicator::meta::{Layout, MetaOptions};
use replicator::types::{BlockCount, ByteLen, NodeId, ReplicaId, ResourceId, VolumeId};
use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::{MetaPlace, size_text};
use twinblk_host::disk_users::is_device;

use crate::drbd::metadata::DataState;
use crate::tasks::advice::shell_path;
pub(super) use crate::tasks::replica::wanted::{Wanted, WantedVolume};
use twinblk_api::text::size;

/// What is known of the data device.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskFacts {
    pub(super) len: ByteLen,
    /// Every byte of the disk is known to read as zero.
    pub(super) zero: bool,
    /// What DRBD's metadata at its end say, if there are any.
    pub(super) drbd: Option<DrbdFacts>,
}

/// What DRBD's metadata on a disk say.
#[derive(Clone, Copy, Debug)]
pub(super) struct DrbdFacts {
    /// Size of DRBD's device; the metadata begin behind it.
    pub(super) device: ByteLen,
    /// Whether its data are whole and up to date.
    pub(super) state: DataState,
    /// Generation of the data: the same on nodes that hold the same.
    pub(super) generation: u64,
    /// Why the other node's data may differ, if DRBD's metadata say so.
    pub(super) apart: Option<&'static str>,
}

/// What is known of the metadata area.
#[derive(Clone, Copy, Debug)]
pub(super) enum MetaFacts {
    /// Nothing exists at the path, and a file can be made there.
    Missing,
    /// The path exists.
    Existing { len: ByteLen, content: Content },
}

impl MetaFacts {
    pub(super) fn content(&self) -> Content {
        match *self {
            Self::Missing => Content::Zeroes,
            Self::Existing { content, .. } => content,
        }
    }

    /// Whether metadata of any replica is there.
    pub(super) fn has_ours(&self) -> bool {
        matches!(
            self.content(),
            Content::Ours { .. } | Content::OursUnreadable | Content::BeginZeroed
        )
    }
}

/// What an area holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// Zeroes, as far as the area will be used.
    Zeroes,
    /// The metadata of a replica of this resource, volume and node; `blank` if it never held data.
    Ours {
        resource: ResourceId,
        volume: VolumeId,
        node: NodeId,
        replica: ReplicaId,
        blank: bool,
    },
    /// Metadata of ours that cannot be read: damaged, or of a newer version.
    OursUnreadable,
    /// The rest of older metadata whose beginning was zeroed, as LVM does with a new volume.
    BeginZeroed,
    /// The remains of metadata whose superblocks were erased by an interrupted `create-md` or `wipe-md`.
    Rest,
    /// Something else; `offset` is that of the first byte that is not zero.
    Foreign { offset: u64 },
}

impl Content {
    /// Whether these are the metadata of `wanted`.
    pub(super) fn is_of(self, wanted: &Wanted) -> bool {
        matches!(self, Self::Ours { resource, volume, node, .. } if wanted.is(resource, volume, node))
    }
}

/// Which existing metadata in the area may be overwritten. To "forget" a replica is to overwrite its metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Forget {
    /// None.
    Nothing,
    /// Those of this replica, if it never held anything.
    Blank,
    /// Those of this replica, and any that cannot be read.
    Own,
    /// Those of any replica.
    Any,
}

/// The room of a metadata file that does not exist yet.
const ANY_ROOM: ByteLen = ByteLen(u64::MAX);

/// What `create-md` will do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Recipe {
    pub(super) size: BlockCount,
    pub(super) options: MetaOptions,
    /// Length of the metadata.
    pub(super) needed: ByteLen,
    /// Whether all disks are known to be all zeroes, so that no first resync is needed.
    pub(super) zero_proven: bool,
    /// With `--assume-clean`: the id of the data that both disks are said to hold.
    pub(super) same: Option<ReplicaId>,
    /// The disks hold data, which the metadata protect from a resync until an operator has decided whose data count.
    pub(super) protects: bool,
    /// Unrecognised data on the disks may be overwritten without a further question.
    pub(super) is_expendable: bool,
    /// The metadata file does not exist yet.
    pub(super) make_file: bool,
    /// The area holds the metadata of a replica, which will be lost.
    pub(super) forget: bool,
}

/// Size of all volumes together and length of their metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sizes {
    pub(super) volumes: BlockCount,
    pub(super) meta: ByteLen,
}

/// Sizes of all volumes together and of their metadata, with one disk for each volume; or why a disk cannot be used.
pub(super) fn sizes(wanted: &Wanted, disks: &[DiskFacts]) -> Result<Sizes, ErrorReport> {
    // The metadata cover one address space (`row`) with all volumes. Removed volumes leave holes in it, which count,
    // too.
    let mut volumes = wanted.row.hole_blocks();
    for (volume, disk) in wanted.volumes.iter().zip(disks) {
        let own = volume_size(wanted, volume, disk)?;
        volumes = BlockCount(volumes.0.saturating_add(own.0));
    }
    match Layout::for_volume(volumes, wanted.options.for_new_area(volumes, ANY_ROOM)) {
        Some(layout) => Ok(Sizes {
            volumes,
            meta: layout.total(),
        }),
        None => Err(too_large(wanted, volumes)),
    }
}

/// Refuses disks that are smaller than the size `founded`, which the voters have recorded for a resource that was
/// served. Without `size` in the files nothing else shows this, and the peer would never accept the replica. Also
/// refuses internal metadata if the configured size differs from the recorded one.
pub(super) fn check_founded(
    wanted: &Wanted,
    sizes: Sizes,
    founded: Option<ByteLen>,
) -> Result<(), ErrorReport> {
    let has = BlockCount(sizes.volumes.0 - wanted.row.hole_blocks().0).bytes();
    // With several volumes, the files may list more than the voters have recorded, since a volume can be configured
    // before it is added. With a single volume, the sizes must be equal.
    let is_other_size =
        |agreed: &ByteLen| *agreed > has || *agreed < has && wanted.volumes.len() == 1;
    if let Some(present) =
        founded.filter(|agreed| wanted.place.is_internal() && is_other_size(agreed))
    {
        return Err(misplaced_internal_error(wanted, has, present));
    }
    let Some(needed) = founded.filter(|agreed| *agreed > has) else {
        return Ok(());
    };
    let (label, node) = (&wanted.label, &wanted.node_name);
    let (has_text, needed_text) = (size(has.0), size(needed.0));
    let what =
        format!("{label} has {needed_text}, but there is only room for {has_text} on {node}");
    let why = "the resource was created with the other node's disk, which is larger";
    let missing = needed.0 - has.0;
    let last = wanted.volumes.last().map(|volume| volume.disk.as_path());
    let report = Code::DeviceTooSmall.error(what, why);
    if wanted
        .volumes
        .last()
        .is_some_and(|volume| volume.size.is_some())
    {
        // The configured `size` is older than a `resize`, so a larger disk would change nothing.
        return Err(
            report.next("write the volume's present size as `size` into its file, on every node")
        );
    }
    Err(report.steps(last.map(|disk| enlarge(disk, format!("+{missing}")))))
}

/// Internal metadata begin at the volume's `size`. With a wrong size they would be written into the guest's data, or
/// behind the old metadata.
fn misplaced_internal_error(wanted: &Wanted, listed: ByteLen, present: ByteLen) -> ErrorReport {
    let (label, present) = (&wanted.label, size_text(present.0));
    let what = format!("the internal metadata of {label} would be at the wrong place");
    let listed = size_text(listed.0);
    let why = format!("it has {present}, but its file says {listed}");
    let manual = "/usr/share/doc/twinblk/metadata.md, \"Internal metadata\"";
    Code::DeviceUnusable
        .error(what, why)
        .next("write `size` as it was, on every node")
        .next(format!(
            "to let it grow: move its metadata out first ({manual})"
        ))
}

/// Decides what to do, or why it must not be done.
pub(super) fn decide(
    wanted: &Wanted,
    sizes: Sizes,
    disks: &[DiskFacts],
    meta: &MetaFacts,
    may_forget: Forget,
) -> Result<Recipe, ErrorReport> {
    let room = match *meta {
        MetaFacts::Missing => ANY_ROOM,
        MetaFacts::Existing { len, .. } => len,
    };
    let options = wanted.options.for_new_area(sizes.volumes, room);
    let needed =
        Layout::for_volume(sizes.volumes, options).map_or(sizes.meta, |layout| layout.total());
    // The content is checked first: "too small" would suggest enlarging a device that belongs to something else.
    let forget = check_content(wanted, meta.content(), may_forget)?;
    if room < needed {
        return Err(area_too_small(wanted, room, needed));
    }
    let zero_proven = disks.iter().all(|disk| disk.zero);
    Ok(Recipe {
        size: sizes.volumes,
        options,
        needed,
        zero_proven,
        same: None,
        protects: false,
        is_expendable: false,
        make_file: matches!(meta, MetaFacts::Missing),
        forget,
    })
}

/// The size of a volume: `size` of the configuration, or all whole blocks of the disk. In the second case the smaller
/// of the two disks counts once both nodes have met.
pub(super) fn volume_size(
    wanted: &Wanted,
    volume: &WantedVolume,
    disk: &DiskFacts,
) -> Result<BlockCount, ErrorReport> {
    let path = volume.disk.display();
    let node = &wanted.node_name;
    let whole = BlockCount::whole_blocks_in(disk.len);
    if let Some(drbd) = disk.drbd {
        check_drbd(wanted, volume, &drbd, whole)?;
    }
    match volume.size {
        None if whole.0 > 0 => Ok(whole),
        None => Err(Code::DeviceTooSmall.error(
            format!("{path} on {node} has {} bytes", disk.len.0),
            "a volume has at least one block of 4 KiB",
        )),
        Some(size) if disk.len >= size => Ok(BlockCount::whole_blocks_in(size)),
        Some(wanted_size) => {
            let (has, wants) = (size(disk.len.0), size_text(wanted_size.0));
            let what = format!("{path} is {has} on {node} but `size` is {wants}");
            let why = format!("{} bytes are missing", wanted_size.0 - disk.len.0);
            Err(Code::DeviceTooSmall
                .error(what, why)
                .next(enlarge(&volume.disk, wanted_size.0)))
        }
    }
}

/// Accepts a disk with DRBD's metadata only if its data are up to date and the volume is exactly as large as DRBD's
/// device. If it were larger, guests would overwrite these metadata, and with them the way back; if it were smaller,
/// the end of the data would be missing, and a later `resize` would zero it.
fn check_drbd(
    wanted: &Wanted,
    volume: &WantedVolume,
    drbd: &DrbdFacts,
    whole: BlockCount,
) -> Result<(), ErrorReport> {
    let (path, node) = (volume.disk.display(), &wanted.node_name);
    let wipefs = format!("wipefs -a -t drbd {}", shell_path(&volume.disk));
    let wipe = format!("if nothing of DRBD is needed any more: {wipefs}");
    if let Some(why) = drbd.state.fault() {
        let what = format!("the data of {path} on {node} must not be served");
        return Err(Code::DrbdNotUpToDate
            .error(what, why)
            .next(
                "let DRBD finish its resync first: drbdadm status must show UpToDate on both sides",
            )
            .next(format!("to copy the other node's data over it: {wipefs}")));
    }
    let what = format!("{path} on {node} ends with DRBD's metadata");
    if wanted.place.is_internal() && wanted.place.path == volume.disk {
        let why = "internal metadata would overwrite them, and with them the way back";
        return Err(Code::DrbdMetadata
            .error(what, why)
            .next("to keep the data: write the path of another device or file as `meta`")
            .next(wipe));
    }
    let size = volume.size.unwrap_or(whole.bytes());
    if size == drbd.device {
        return Ok(());
    }
    let (has, wants) = (size_text(drbd.device.0), size_text(size.0));
    let why = format!("DRBD's device uses {has} of it, but the volume would have {wants}");
    Err(Code::DrbdMetadata
        .error(what, why)
        .next(format!(
            "to continue with its data: size = \"{has}\" in the file of {}, on both nodes",
            wanted.resource_name
        ))
        .next(wipe))
}

/// Refuses unless `may_forget` allows overwriting what the metadata area holds. Returns whether a replica's metadata
/// will be lost.
fn check_content(
    wanted: &Wanted,
    content: Content,
    may_forget: Forget,
) -> Result<bool, ErrorReport> {
    let (name, path) = (&wanted.resource_name, &wanted.place);
    let exists =
        |held: &str, why: &str| Code::MetadataExists.error(format!("{path} holds {held}"), why);
    let force = format!("twinadm create-md {name} --force");
    let keep_or_force = |held, why| {
        exists(held, why).steps([
            format!("to keep it: twinadm up {name}"),
            format!("to replace it, and lose its record of what is in sync: {force}"),
        ])
    };
    match content {
        Content::Zeroes => Ok(false),
        // There is no replica any more that could be lost.
        Content::Rest if may_forget != Forget::Nothing => Ok(false),
        Content::Ours { .. } if may_forget == Forget::Any => Ok(true),
        Content::OursUnreadable | Content::BeginZeroed
            if matches!(may_forget, Forget::Own | Forget::Any) =>
        {
            Ok(true)
        }
        Content::Ours { blank, .. } if content.is_of(wanted) => {
            if may_forget == Forget::Own || (may_forget == Forget::Blank && blank) {
                return Ok(true);
            }
            Err(keep_or_force(
                "this replica's metadata already",
                "it was created before",
            ))
        }
        Content::Ours { .. } => Err(keep_or_force(
            "the metadata of another replica",
            "it belongs to another resource or node, or to other volumes of this one",
        )),
        Content::OursUnreadable => Err(keep_or_force(
            "metadata that cannot be read",
            "it is damaged or was made by a newer version",
        )),
        // The advice does not offer `up`: metadata that an earlier volume left may describe disks that are gone.
        Content::BeginZeroed => {
            let why = "its beginning was zeroed, as lvcreate does: the rest may describe other disks than these";
            Err(exists("the rest of older metadata", why).steps(begin_zeroed_advice(name)))
        }
        Content::Rest => Err(exists(
            "the rest of erased metadata",
            "an earlier create-md or wipe-md was interrupted: no replica is left there",
        )
        .next(format!("to create new metadata over it: {force}"))),
        Content::Foreign { offset } => Err(Code::ForeignSignature
            .error(
                format!("{path} holds something else"),
                format!("byte {offset} is not zero, and it is not metadata of twinblk"),
            )
            .next("name another path as `meta`; a file that does not exist is created")
            .next(format!(
                "if nothing on it is needed, zero it yourself: {}",
                wipe(&wanted.place)
            ))),
    }
}

/// What to do about an area whose beginning was zeroed. Only somebody who knows the disks can choose.
pub(crate) fn begin_zeroed_advice(resource: &str) -> [String; 2] {
    [
        format!("if its volumes were created again: twinadm create-md {resource} --force"),
        format!(
            "if they are the same as before, and a power cut damaged the beginning: twinadm repair-md {resource} --yes"
        ),
    ]
}

fn area_too_small(wanted: &Wanted, len: ByteLen, needed: ByteLen) -> ErrorReport {
    let meta = &wanted.place;
    let what = format!("{meta} is too small for the metadata");
    let why = format!(
        "it has {} bytes and {} are needed ({})",
        len.0,
        needed.0,
        size(needed.0)
    );
    Code::MetadataTooSmall
        .error(what, why)
        .next(enlarge(&meta.path, meta.origin.0 + needed.0))
}

fn too_large(wanted: &Wanted, size: BlockCount) -> ErrorReport {
    let what = format!("{} cannot be that large", wanted.label);
    let why = format!(
        "{} blocks of 4 KiB are more than metadata can describe",
        size.0
    );
    Code::DeviceUnusable
        .error(what, why)
        .next("write a `size` of at most 64TiB")
}

fn enlarge(path: &Path, bytes: impl Display) -> String {
    if is_device(path) {
        format!("lvextend -L {bytes}b {}", shell_path(path))
    } else {
        format!("truncate -s {bytes} {}", shell_path(path))
    }
}

/// The shell command that erases the metadata area, for advice.
fn wipe(meta: &MetaPlace) -> String {
    let (path, origin) = (shell_path(&meta.path), meta.origin.0);
    match (meta.is_internal(), is_device(&meta.path)) {
        (true, true) => format!("blkdiscard -z -o {origin} {path}"),
        (true, false) => format!("truncate -s {origin} {path}"),
        (false, true) => format!("blkdiscard -z {path}"),
        (false, false) => format!("rm {path}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use replicator::types::VolumeRow;

    const MIB: u64 = 1 << 20;

    fn wanted(size: Option<u64>) -> Wanted {
        Wanted {
            resource: ResourceId(1),
            names: vec![ResourceId(1)],
            volume: VolumeId(0),
            node: NodeId::A,
            label: "vm-web/0".to_owned(),
            node_name: "kvm-a".to_owned(),
            volumes: vec![WantedVolume {
                disk: "/x/a.img".into(),
                size: size.map(ByteLen),
            }],
            row: VolumeRow::only(VolumeId(0)),
            options: MetaOptions::default(),
            place: MetaPlace::external("/x/a.md"),
            resource_name: "vm-web".to_owned(),
            further: false,
        }
    }

    fn decide_with(
        wanted: &Wanted,
        disk: &DiskFacts,
        meta: &MetaFacts,
        force: bool,
    ) -> Result<Recipe, ErrorReport> {
        let may_forget = if force { Forget::Any } else { Forget::Nothing };
        let disks = [*disk];
        decide(wanted, sizes(wanted, &disks)?, &disks, meta, may_forget)
    }

    fn ours(resource: u64) -> Content {
        Content::Ours {
            resource: ResourceId(resource),
            volume: VolumeId(0),
            node: NodeId::A,
            replica: ReplicaId(1),
            blank: false,
        }
    }

    fn disk(len: u64) -> DiskFacts {
        DiskFacts {
            len: ByteLen(len),
            zero: true,
            drbd: None,
        }
    }

    fn existing(len: u64, content: Content) -> MetaFacts {
        MetaFacts::Existing {
            len: ByteLen(len),
            content,
        }
    }

    #[test]
    fn a_missing_file_is_made_at_the_size_it_needs() {
        let recipe = decide_with(
            &wanted(Some(64 * MIB)),
            &disk(64 * MIB),
            &MetaFacts::Missing,
            false,
        )
        .unwrap();
        assert!(recipe.make_file && recipe.zero_proven && !recipe.forget);
        assert_eq!(recipe.size.bytes().0, 64 * MIB);
        assert_eq!(
            recipe.needed,
            Layout::for_volume(recipe.size, MetaOptions::with_slots(1024))
                .unwrap()
                .total()
        );
    }

    #[test]
    fn without_a_size_the_disk_counts_in_whole_blocks() {
        let recipe =
            decide_with(&wanted(None), &disk(MIB + 4095), &MetaFacts::Missing, false).unwrap();
        assert_eq!(recipe.size.bytes().0, MIB);
        let tiny = decide_with(&wanted(None), &disk(4095), &MetaFacts::Missing, false).unwrap_err();
        assert_eq!(tiny.id, "E0117");
    }

    #[test]
    fn several_volumes_are_as_large_as_they_are_together_and_zero_only_all_of_them() {
        let volume = |size: Option<u64>| WantedVolume {
            disk: "/x/log.img".into(),
            size: size.map(ByteLen),
        };
        let mut wanted = wanted(Some(2 * MIB));
        wanted.volumes.push(volume(None));
        let made = |second: DiskFacts| {
            let disks = [disk(3 * MIB), second];
            let sizes = sizes(&wanted, &disks).unwrap();
            decide(&wanted, sizes, &disks, &MetaFacts::Missing, Forget::Nothing).unwrap()
        };
        let both = made(disk(MIB));
        assert_eq!((both.size.bytes().0, both.zero_proven), (3 * MIB, true));
        let with_data = DiskFacts {
            zero: false,
            ..disk(MIB)
        };
        assert!(!made(with_data).zero_proven);
        wanted.volumes[1] = volume(Some(MIB));
        let refused = sizes(&wanted, &[disk(3 * MIB), disk(4096)]).unwrap_err();
        assert_eq!(refused.id, "E0117");
        assert!(refused.what.contains("/x/log.img"), "{}", refused.what);
    }

    #[test]
    fn a_disk_smaller_than_size_is_refused_with_the_command_that_mends_it() {
        let refused = decide_with(
            &wanted(Some(2 * MIB)),
            &disk(MIB),
            &MetaFacts::Missing,
            false,
        )
        .unwrap_err();
        assert_eq!((refused.id.code(), refused.exit), ("E0117", 3));
        assert_eq!(refused.next, ["truncate -s 2097152 /x/a.img"]);
    }

    #[test]
    fn a_disk_that_is_smaller_than_the_founded_volume_is_refused_before_it_has_metadata() {
        let wanted = wanted(None);
        let sizes = sizes(&wanted, &[disk(24 * MIB)]).unwrap();
        for fits in [None, Some(16), Some(24)] {
            assert!(check_founded(&wanted, sizes, fits.map(|it| ByteLen(it * MIB))).is_ok());
        }
        let refused = check_founded(&wanted, sizes, Some(ByteLen(32 * MIB))).unwrap_err();
        assert_eq!(refused.next, ["truncate -s +8388608 /x/a.img"]);
    }

    #[test]
    fn a_disk_of_drbd_is_taken_as_large_as_it_was_and_only_if_it_is_whole() {
        let made = |size, state| {
            let disk = DiskFacts {
                zero: false,
                drbd: Some(DrbdFacts {
                    device: ByteLen(MIB),
                    state,
                    generation: 1,
                    apart: None,
                }),
                ..disk(2 * MIB)
            };
            decide_with(&wanted(size), &disk, &MetaFacts::Missing, false)
        };
        let whole = made(Some(MIB), DataState::UpToDate).unwrap();
        assert_eq!(whole.size.bytes().0, MIB);
        for size in [None, Some(MIB + 4096), Some(MIB - 4096)] {
            let refused = made(size, DataState::UpToDate).unwrap_err();
            assert_eq!((refused.id.code(), refused.exit), ("E0461", 4));
            assert!(refused.next[0].contains("size = \"1MiB\""), "{refused:?}");
            assert!(refused.next[1].contains("wipefs -a -t drbd /x/a.img"));
        }
        for state in [DataState::Inconsistent, DataState::Outdated] {
            let refused = made(Some(MIB), state).unwrap_err();
            assert_eq!((refused.id.code(), refused.exit), ("E0470", 4));
        }
    }

    #[test]
    fn metadata_of_ours_needs_force_and_foreign_bytes_do_not_yield_to_it() {
        let try_it = |content, force| {
            decide_with(
                &wanted(Some(MIB)),
                &disk(MIB),
                &existing(16 * MIB, content),
                force,
            )
        };
        for ours in [ours(1), ours(2), Content::OursUnreadable] {
            assert_eq!(try_it(ours, false).unwrap_err().exit, 4);
            assert!(try_it(ours, true).unwrap().forget);
        }
        for force in [false, true] {
            let refused = try_it(Content::Foreign { offset: 1080 }, force).unwrap_err();
            assert_eq!((refused.id.code(), refused.exit), ("E0402", 4));
        }
        assert!(!try_it(Content::Zeroes, false).unwrap().forget);
    }

    #[test]
    fn a_disk_that_is_replaced_takes_no_metadata_of_others() {
        let blank = Content::Ours {
            resource: ResourceId(1),
            volume: VolumeId(0),
            node: NodeId::A,
            replica: ReplicaId(1),
            blank: true,
        };
        let cases = [
            // For metadata of this replica with data, of this replica without data, of another resource, and
            // unreadable ones.
            (Forget::Own, [true, true, false, true]),
            (Forget::Blank, [false, true, false, false]),
        ];
        for (may_forget, expected) in cases {
            let contents = [ours(1), blank, ours(2), Content::OursUnreadable];
            let forgets = contents.map(|content| {
                let may = check_content(&wanted(None), content, may_forget);
                may.is_ok_and(|forgets| forgets)
            });
            assert_eq!(forgets, expected, "{may_forget:?}");
        }
    }

    /// Story: Ctrl-C while `replace-disk` overwrites the old metadata; then the same command again.
    #[test]
    fn the_rest_of_erased_metadata_stops_no_command_that_replaces_metadata() {
        let check = |may_forget| check_content(&wanted(None), Content::Rest, may_forget);
        assert_eq!(check(Forget::Nothing).unwrap_err().id, "E0401");
        for may_forget in [Forget::Blank, Forget::Own, Forget::Any] {
            assert_eq!(check(may_forget), Ok(false), "{may_forget:?}");
        }
    }

    #[test]
    fn an_area_that_is_too_small_is_refused_after_its_content_was_looked_at() {
        let small = |content| {
            decide_with(
                &wanted(Some(MIB)),
                &disk(MIB),
                &existing(4096, content),
                true,
            )
        };
        assert_eq!(small(Content::Zeroes).unwrap_err().id, "E0403");
        assert_eq!(
            small(Content::Foreign { offset: 0 }).unwrap_err().id,
            "E0402"
        );
    }

    #[test]
    fn unknown_never_permits_overwriting_a_metadata_area() {
        for unknown in [
            Content::OursUnreadable,
            Content::BeginZeroed,
            Content::Foreign { offset: 0 },
        ] {
            test_common::assert_unknown_never_permits(|[is_free, is_forced]| {
                let content =
                    is_free.map_or(
                        unknown,
                        |is_free| if is_free { Content::Zeroes } else { ours(1) },
                    );
                decide_with(
                    &wanted(None),
                    &disk(MIB),
                    &existing(64 * MIB, content),
                    is_forced == Some(true),
                )
                .is_ok()
            });
        }
    }
}
