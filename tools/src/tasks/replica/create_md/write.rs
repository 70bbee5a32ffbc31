//! The last step of `twinadm create-md`: writes the metadata of a new replica into its area, which is a new file, or an
//! existing file or device. The area has two copies of the superblock, an activity log and a dirty bitmap.
//!
//! Invariant: after a crash at any moment the area holds no replica, the complete old one, or the complete new one.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use replicator::meta::layout::SUPERBLOCK_OFFSETS;
use replicator::meta::{FormatPlan, NewReplica, PAGE_LEN, Superblock, format};
use replicator::types::{ByteOffset, DeviceIdentity, ReplicaId};
use twinblk_api::{Code, ErrorReport};
use twinblk_host::files::{create_private, sync_parent};
use twinblk_host::meta_area::MetaArea;

use super::decide::{Recipe, Wanted};
use super::probe::{Meta, failed, lock};

/// Zeroes for one write.
static ZEROES: [u8; 1 << 16] = [0; 1 << 16];

/// Writes the metadata, and returns the id of the new replica.
pub(super) fn write(
    wanted: &Wanted,
    recipe: &Recipe,
    devices: Vec<DeviceIdentity>,
    meta: Meta,
) -> Result<ReplicaId, ErrorReport> {
    let path = &wanted.place.path;
    let failed = |error: io::Error| failed(path, &error);
    let replica = random_replica().map_err(failed)?;
    let superblock = Superblock {
        devices,
        ..superblock(wanted, recipe, replica)
    };
    let plan = format(&superblock).map_err(|error| {
        Code::DeviceUnusable.error("no metadata can be created", error.to_string())
    })?;
    match meta {
        Meta::Existing(file) => write_over(&file, &plan).map_err(failed)?,
        Meta::Missing => write_new(path, recipe, &plan)?,
    }
    Ok(replica)
}

fn superblock(wanted: &Wanted, recipe: &Recipe, replica: ReplicaId) -> Superblock {
    let new = Superblock::blank(NewReplica {
        resource: wanted.resource,
        volume: wanted.volume,
        node: wanted.node,
        replica,
        size: recipe.size,
        options: recipe.options,
        zero_proven: recipe.zero_proven,
    });
    // The superblock also records how the disks' present data are treated: as equal to the peer's (`--assume-clean`),
    // as protected from a resync until an operator decides, or as free to be overwritten.
    match recipe.same {
        Some(content) => new.assumed_to_hold(content),
        None if recipe.protects => new.protected(),
        None if recipe.is_expendable => new.expendable(),
        None => new,
    }
}

/// Creates the metadata file, and removes it again if writing fails.
fn write_new(path: &Path, recipe: &Recipe, plan: &FormatPlan) -> Result<(), ErrorReport> {
    let failed = |error: io::Error| failed(path, &error);
    let file = create_private(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => no_directory(path),
        _ => failed(error),
    })?;
    let file = MetaArea::locked(lock(file, path)?, ByteOffset(0));
    let written = reserve(file.file(), recipe.needed.0).and_then(|()| {
        file.sync_all()?;
        write_pages(&file, plan)
    });
    written.and_then(|()| sync_parent(path)).map_err(|error| {
        // The file is ours and useless, and a second attempt must not find it.
        drop(fs::remove_file(path));
        failed(error)
    })
}

fn no_directory(path: &Path) -> ErrorReport {
    let what = format!("{} cannot be created", path.display());
    let next = "create the directory, or correct the path in the resource's file";
    Code::DeviceUnusable
        .error(what, "its directory does not exist")
        .next(next)
}

/// Gives the file this length and allocates all of it: metadata that met a full filesystem later would fail
/// the whole replica.
fn reserve(file: &File, len: u64) -> io::Result<()> {
    let end = i64::try_from(len).map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?;
    match fallocate(file, FallocateFlags::empty(), 0, end) {
        // This filesystem cannot reserve space.
        Err(Errno::EOPNOTSUPP) => file.set_len(len),
        reserved => reserved.map_err(io::Error::from),
    }
}

/// Overwrites an existing area, beginning with both copies of the superblock. If an old copy were left beside
/// a zeroed activity log, a crash would leave an old replica that had forgotten what it must resync.
pub(crate) fn write_over(file: &MetaArea, plan: &FormatPlan) -> io::Result<()> {
    for offset in SUPERBLOCK_OFFSETS {
        file.write_all_at(&ZEROES[..PAGE_LEN], offset.0)?;
    }
    file.sync_all()?;
    write_zeroes(file, plan.zero.offset().0..plan.zero.end().0)?;
    file.sync_all()?;
    write_pages(file, plan)
}

pub(crate) fn write_zeroes(file: &impl FileExt, range: Range<u64>) -> io::Result<()> {
    for at in range.clone().step_by(ZEROES.len()) {
        let rest = usize::try_from(range.end - at).unwrap_or(ZEROES.len());
        file.write_all_at(&ZEROES[..rest.min(ZEROES.len())], at)?;
    }
    Ok(())
}

fn write_pages(file: &MetaArea, plan: &FormatPlan) -> io::Result<()> {
    for page in &plan.pages {
        file.write_all_at(&page.bytes, page.offset.0)?;
    }
    file.sync_all()
}

/// A random id, never 0.
fn random_replica() -> io::Result<ReplicaId> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(ReplicaId(u128::from_le_bytes(bytes).max(1)))
}
