//! The checks of `twinadm create-md` that protect the existing data on a replica's disks.
//!
//! `create-md` writes only metadata, but those decide the [`Fate`] of the data. If the resource was served before, a
//! new replica gets a full resync from the other node, which overwrites its disks. So a disk is refused unless it was
//! this replica's already, is empty, or is named with `--yes-overwrite`. For a new resource, this finds out whether the
//! disks hold data, which the metadata then protect from a resync.

use std::path::{Path, PathBuf};

use replicator::meta::Superblock;
use replicator::meta::evidence::DiskTrust;
use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::size_text;
use twinblk_host::disk_evidence::{self, OfferedDisk};
use twinblk_host::disk_identity;
use twinblk_host::disk_owner::{Content, content_of, is_blank};

use super::decide::Wanted;
use super::probe::{Disk, failed};
use super::{ReplicaToCreate, is_same};
use crate::tasks::advice::shell_path;
use crate::tasks::replica::ownership::{NewOwner, Overwrite, check, check_owner, check_resources};
use crate::tasks::resource::own_superblock;

/// What will become of the data on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// They stay until somebody decides which node's data count: by the first `primary`, or by `repair-md`.
    Kept,
    /// The other node's data are copied over them as soon as the resource is up.
    Overwritten,
}

/// Whether a disk was this replica's already.
enum Ownership {
    Own,
    /// The system cannot identify the disk.
    LikelyOwn,
    Unknown,
}

/// Refuses disks that others may need, before metadata are made for them. A disk that the existing metadata name is
/// accepted: it was this replica's. If the system cannot identify a disk that probably was, it is refused only if
/// another owner is known.
///
/// `again` is the command line, for advice. `held` is `None` for `create-md` itself. A command that may name a new
/// disk, such as `replace-disk`, passes the disks that this node's daemon has open for the replica.
pub(super) fn check_disks(
    to: &ReplicaToCreate<'_>,
    fate: Fate,
    (again, yes_overwrite): (&str, &[PathBuf]),
    held: Option<&[PathBuf]>,
) -> Result<(), ErrorReport> {
    let (config, wanted) = (to.config, &to.wanted);
    let new_owner = NewOwner {
        config,
        node: wanted.node,
        resource: Some(to.resource),
        recorded: to.recorded,
    };
    let order = Overwrite {
        with: &format!("the data of {}", config.node_name(wanted.node.peer())),
        again,
        yes_overwrite,
    };
    let own = own_superblock(to.resource, wanted.node);
    for (place, disk) in wanted.disks() {
        match (ownership(wanted, own.as_ref(), place, disk, held), fate) {
            (Ownership::Own, _) => {}
            // Data that are kept only must not be another resource's. Before an overwrite, `check_owner` also refuses a
            // guest's disk, and `check` any disk that holds data.
            (_, Fate::Kept) => check_resources(new_owner, disk)?,
            (Ownership::LikelyOwn, Fate::Overwritten) => check_owner(new_owner, disk, order)?,
            (Ownership::Unknown, Fate::Overwritten) => {
                check(new_owner, disk, order).map_err(|report| {
                    // Without metadata, the replica's own disk looks like a stranger's, so add advice for that case.
                    let is_asked = report.id == Code::DiskNotEmpty;
                    match is_asked && own.is_none() && held.is_none() {
                        true => report.next(lost_metadata_advice(&to.resource.name)),
                        false => report,
                    }
                })?
            }
        }
    }
    Ok(())
}

/// Whether `disk` was this replica's disk for the volume at position `place`, according to the existing metadata `own`
/// and the `held` disks.
fn ownership(
    wanted: &Wanted,
    own: Option<&Superblock>,
    place: usize,
    disk: &Path,
    held: Option<&[PathBuf]>,
) -> Ownership {
    // Metadata that still protect pre-existing data prove no ownership: nobody has agreed yet to lose that data.
    let Some(own) = own.filter(|own| !own.is_protected()) else {
        return Ownership::Unknown;
    };
    let found = disk_identity::at(disk);
    // The metadata record samples of the disk's contents, by which a foreign disk is recognized. They are not compared
    // for a disk that the daemon has open, since it may change meanwhile.
    let is_open = held.is_some_and(|held| held.iter().any(|open| is_same(open, disk)));
    let offered = OfferedDisk::new(disk, disk.to_owned(), found.clone());
    let verdict =
        || disk_evidence::recorded(own, &wanted.place).examine(own, &wanted.row, place, &offered);
    if !is_open && verdict() == DiskTrust::Foreign {
        return Ownership::Unknown;
    }
    let known = own.devices.get(place);
    if found.is_known() && known == Some(&found) {
        return Ownership::Own;
    }
    let may_be_same_disk = known.is_none_or(|known| !found.is_other_than(known));
    match may_be_same_disk && (held.is_none() || is_open) {
        true => Ownership::LikelyOwn,
        false => Ownership::Unknown,
    }
}

/// Whether the disks of a new replica hold data that somebody may need, apart from those that the user named in
/// `yes_overwrite` together with `--force`.
///
/// Refuses data that reach beyond the volume's `size`: guests would miss their end, and a later `resize` would
/// overwrite it with zeroes. Only the user knows whether they are part of the data, or for example old metadata of
/// DRBD, so a disk in `yes_overwrite` is accepted.
pub(super) fn holds_data(
    wanted: &Wanted,
    disks: &[Disk],
    (yes_overwrite, force): (&[PathBuf], bool),
) -> Result<bool, ErrorReport> {
    let mut holds = false;
    for (volume, disk) in wanted.volumes.iter().zip(disks) {
        let failed = |error| failed(&volume.disk, &error);
        let is_named = yes_overwrite.contains(&volume.disk);
        let content = match content_of(&volume.disk).map_err(failed)? {
            Content::Known(content) => content,
            _ if is_blank(&volume.disk, disk.facts().len).map_err(failed)? => continue,
            // Plain dm-crypt and raw databases have no signature.
            Content::Nothing | Content::Unknown => "data",
        };
        holds |= !(is_named && force);
        // On a DRBD disk, the bytes beyond the volume's size are known to be DRBD's metadata.
        let is_known = is_named || disk.facts().drbd.is_some();
        let Some(size) = volume.size.filter(|_| !is_known) else {
            continue;
        };
        if let Some(at) = disk.first_byte_behind(size).map_err(failed)? {
            let (path, len) = (volume.disk.display(), size_text(disk.facts().len.0));
            let disk = shell_path(&volume.disk);
            let then = match force {
                true => "after which the first `primary` of the other node may overwrite the disk",
                false => "which writes nothing to the disk",
            };
            let what = format!("the end of {path} would not be part of {}", wanted.label);
            let why = format!(
                "{content} is on it, and there is data behind the configured `size` of {}: byte {at} is not zero",
                size_text(size.0)
            );
            let report = Code::DiskNotEmpty.error(what, why)
                .next(format!(
                    "if that is part of the data: size = \"{len}\" in the file of {}, on both nodes",
                    wanted.label
                ))
                .next(format!(
                    "if it is not, such as old metadata of DRBD: run the same command with --yes-overwrite={disk}, \
                     {then}"
                ));
            return Err(match force {
                true => report,
                false => report.next(format!(
                    "if you need nothing on the disk: run the same command with --force --yes-overwrite={disk}"
                )),
            });
        }
    }
    Ok(holds)
}

/// Refuses internal metadata on a disk with recognized content, such as a filesystem. That may extend to the end of the
/// disk, even if the end is all zeroes so far.
pub(super) fn check_internal_meta_disk_empty(wanted: &Wanted) -> Result<(), ErrorReport> {
    let disk = &wanted.place.path;
    if !wanted.place.is_internal() {
        return Ok(());
    }
    let Content::Known(content) = content_of(disk).map_err(|error| failed(disk, &error))? else {
        return Ok(());
    };
    let path = disk.display();
    let what = format!("{path} cannot have internal metadata");
    let why = format!("{content} is on it, which may need the end of the disk");
    Err(Code::DiskNotEmpty
        .error(what, why)
        .next("to keep the data: write the path of another device or file as `meta`")
        .next(format!(
            "if you need nothing on the disk: wipefs -a {}",
            shell_path(disk)
        )))
}

/// Advice for a disk whose metadata are lost: nothing distinguishes it from a stranger's, and it may be the last good
/// copy.
fn lost_metadata_advice(name: &str) -> String {
    format!(
        "if it is the disk of {name}, and only its metadata is lost: run the command above, then, before `up`: \
         twinadm repair-md {name}"
    )
}
