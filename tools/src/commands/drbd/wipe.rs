//! `twinadm wipe-drbd-md`: after a migration from DRBD, erases the superblock of DRBD's internal metadata, which lies
//! on the backing disk beyond the end of the twinblk volume.
//!
//! The replica must be attached. While it is not, the daemon counts every write to its disk as a foreign change of the
//! data, and would refuse the replica afterwards.

use std::fs::{File, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

use replicator::types::{ByteLen, DiskState};
use twinblk_api::{Code, ErrorReport, ResourceStatus, exit};

use crate::cli;
use crate::client::local;
use crate::client::orders::{put_plan, selected};
use crate::context::{Context, Failure};
use crate::drbd::metadata::{SUPERBLOCK_LEN, decode, internal_superblock};
use crate::tasks::replica::create_md::failed;

/// Erases the superblocks on this node's disks of the selected volumes.
///
/// # Errors
/// If a replica is not attached, a disk cannot be used, or this is not confirmed.
pub(crate) fn wipe(context: &Context, arguments: &cli::Volumes) -> Result<u8, Failure> {
    local::node_name(context, "wipe-drbd-md")?;
    let mut steps = Vec::new();
    for selector in &arguments.volumes {
        let status = selected(context, Some(selector))?;
        for resource in &status.resources {
            for (disk, size) in attached_disks(&status.node, resource)? {
                steps.extend(wipe_disk(context, disk, size)?);
            }
        }
    }
    context.note(serde_json::json!({ "changed": !steps.is_empty() }));
    match context.dry_run {
        true => put_plan(context, &steps),
        false => Ok(exit::OK),
    }
}

/// The disks that the daemon has open, each with the present size of its volume.
fn attached_disks<'r>(
    node: &str,
    resource: &'r ResourceStatus,
) -> Result<Vec<(&'r Path, u64)>, ErrorReport> {
    let disks = resource.volumes.iter().map(|volume| {
        let is_attached = resource.up && volume.disk == Some(DiskState::UpToDate);
        let disk = volume.disk_path.as_deref().filter(|_| is_attached);
        disk.map(Path::new).zip(volume.size_bytes)
    });
    disks.collect::<Option<_>>().ok_or_else(|| {
        let name = &resource.name;
        let what = format!("DRBD's metadata of {name} is kept on {node}");
        let why = "the resource must be up here, with a disk that is UpToDate";
        let next = format!("twinadm up {name} && twinadm wait-sync {name}");
        Code::NotUp.error(what, why).next(next)
    })
}

/// Erases DRBD's superblock on `disk`, whose volume has `size` bytes, after a confirmation. Returns a description of
/// that step, which a dry run only plans; `None` if there is no superblock.
fn wipe_disk(context: &Context, disk: &Path, size: u64) -> Result<Option<String>, ErrorReport> {
    let path = disk.display();
    let Some(at) = find_behind(disk, size).map_err(|error| failed(disk, &error))? else {
        if !context.dry_run {
            context.tell_result(&format!("{path} has no metadata of DRBD"));
        }
        return Ok(None);
    };
    let step = format!("erase DRBD's metadata on {path}");
    if context.dry_run {
        return Ok(Some(step));
    }
    if !context.agrees(&step) {
        let what = format!("DRBD's metadata on {path} is kept: this was not confirmed");
        let why = "without it, going back to DRBD needs new metadata and a full resync";
        let report = Code::NeedsYes.error(what, why);
        return Err(report.next("run the same command with --yes"));
    }
    let erase = || {
        let file = OpenOptions::new().write(true).open(disk)?;
        file.write_all_at(&[0; SUPERBLOCK_LEN], at)?;
        file.sync_all()
    };
    erase().map_err(|error| failed(disk, &error))?;
    context.tell_result(&format!("DRBD's metadata on {path} is erased"));
    Ok(Some(step))
}

/// Offset of DRBD's superblock, if it lies behind the first `size` bytes. Within them it is a guest's own.
fn find_behind(disk: &Path, size: u64) -> io::Result<Option<u64>> {
    let mut file = File::open(disk)?;
    let len = ByteLen(file.seek(SeekFrom::End(0))?);
    let Some(at) = internal_superblock(len).filter(|at| *at >= size) else {
        return Ok(None);
    };
    let mut page = [0; SUPERBLOCK_LEN];
    file.read_exact_at(&mut page, at)?;
    Ok(decode(&page).map(|_| at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_never_permits_erasing_drbds_metadata() {
        test_common::assert_unknown_never_permits(|[is_up_to_date, is_behind, is_drbds]| {
            let directory = test_common::TestDir::new("wipe-drbd");
            let disk = directory.join("disk");
            if let Some(is_drbds) = is_drbds {
                let mut bytes = [0; 8192];
                bytes[4096 + 7] = 8;
                bytes[4096 + 60..][..4].copy_from_slice(&[
                    0x83,
                    0x74,
                    2,
                    0x6b * u8::from(is_drbds),
                ]);
                std::fs::write(&disk, bytes).unwrap();
            }
            let mut resource = crate::render::samples::healthy().resources.remove(1);
            let volume = &mut resource.volumes[0];
            volume.disk_path = Some(disk.display().to_string());
            volume.size_bytes = is_behind.map(|is_behind| if is_behind { 4096 } else { 8192 });
            volume.disk = is_up_to_date.map(|is_up_to_date| match is_up_to_date {
                true => DiskState::UpToDate,
                false => DiskState::Outdated,
            });
            let mut disks = attached_disks("kvm-a", &resource).into_iter().flatten();
            disks.any(|(disk, size)| matches!(find_behind(disk, size), Ok(Some(_))))
        });
    }
}
