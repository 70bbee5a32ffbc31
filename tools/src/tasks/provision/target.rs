//! Examines and creates one disk or metadata area: a logical volume, or a file. Every command that makes new disks does
//! it through [`DiskTarget`].
//!
//! If nothing is at the path, it is created. Something that exists is used only if the user has named it or an
//! interrupted command has made it, and a disk must also be blank. Until the resource uses it, a new disk has the "new"
//! mark, by which a repeated command recognizes it as its own: an LVM tag, or a marker file beside an image.

use std::fs::{self, File, OpenOptions};
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use replicator::types::ByteLen;
use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::size_text;
use twinblk_host::files::{self, check_not_wider, create_dir_all, is_too_large, nearest_existing};
use twinblk_host::lvm::{self, Volume};

use super::space::{Space, check_place};
use crate::context::Context;
use crate::tasks::advice::shell_path;
use crate::tasks::replica::create_md::{failed, first_byte, is_device, write_zeroes};

/// Bytes that are zeroed at both ends of a new volume, and checked when it is found again: filesystems,
/// partition tables, RAID, DRBD and twinblk leave their signatures there.
const END_LEN: u64 = 1 << 20;

/// A disk or metadata area of `size` bytes that should exist at `path`.
#[derive(Clone, Debug)]
pub(super) struct DiskTarget {
    pub(super) path: PathBuf,
    pub(super) size: u64,
    /// The logical volume, if the path names one.
    volume: Option<Volume>,
    /// The thin pool of a new logical volume.
    thin_pool: Option<String>,
    /// It is a metadata area, and not the disk of a volume.
    pub(super) is_meta: bool,
    /// The path of an image's "new" mark. `None` if the configuration names the image before it is made.
    marker_file: Option<PathBuf>,
    /// Where internal metadata begin.
    meta_origin: Option<u64>,
}

/// What exists at the path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TargetState {
    /// Nothing.
    Free,
    /// Something that may be used as it is.
    Ready,
}

impl DiskTarget {
    pub(super) fn disk(path: &Path, size: u64) -> Self {
        Self {
            path: path.to_path_buf(),
            size,
            volume: Volume::of(path),
            thin_pool: None,
            is_meta: false,
            marker_file: None,
            meta_origin: None,
        }
    }

    pub(super) fn meta(path: &Path, size: u64) -> Self {
        Self {
            is_meta: true,
            ..Self::disk(path, size)
        }
    }

    /// The same, with `len` more bytes for metadata.
    pub(super) fn with_internal_meta(self, len: u64) -> Self {
        Self {
            size: self.size.saturating_add(len),
            meta_origin: Some(self.size),
            ..self
        }
    }

    /// The same, for a disk that is made before the configuration names it.
    pub(super) fn with_marker_file(mut self) -> Self {
        self.marker_file = Some(files::with_suffix(&self.path, ".twinblk-new"));
        self
    }

    /// The same, but made in this thin pool of its volume group.
    pub(super) fn in_thin_pool(self, pool: Option<&str>) -> Result<Self, ErrorReport> {
        if let Some(pool) = pool.filter(|name| self.volume.is_none() || !lvm::is_name(name)) {
            let what = format!("{} cannot be created in {pool}", self.path.display());
            let why = "that is no thin pool of its volume group";
            return Err(Code::BadValue.error(what, why));
        }
        let thin_pool = pool.map(str::to_owned);
        Ok(Self { thin_pool, ..self })
    }

    /// Refuses to make a disk in a place that is missing or in memory. Metadata follow their disk.
    pub(super) fn check_place(&self, context: &Context) -> Result<(), ErrorReport> {
        match self.is_meta {
            true => Ok(()),
            false => check_place(context, &self.path),
        }
    }

    /// Where it takes space if it is made, and how many bytes.
    pub(super) fn need(&self) -> (Space, u64) {
        let space = Space::of(&self.path, self.thin_pool.as_deref());
        (space, self.size)
    }

    /// Checks what is at the path, without changing it. `is_named` permits an existing disk, because the user has named
    /// it or an interrupted command has created it. That disk must still be blank.
    pub(super) fn look(&self, is_named: bool) -> Result<TargetState, ErrorReport> {
        // What LVM has under this name: nothing, a volume with the "new" mark, or another volume. A path that is no
        // logical volume counts as `Other`, so only the filesystem decides about it.
        let found = match &self.volume {
            Some(volume) => volume.lookup(self.size)?,
            None => lvm::Found::Other,
        };
        match fs::metadata(&self.path) {
            Ok(_) if self.is_empty_file() => return self.check_file_can_be_created(),
            Ok(kind) if kind.is_file() || kind.file_type().is_block_device() => {}
            Ok(_) => return Err(self.exists_error("it is neither a file nor a block device")),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return match found {
                    lvm::Found::Nothing => Ok(TargetState::Free),
                    _ => self.check_file_can_be_created(),
                };
            }
            Err(error) => return Err(failed(&self.path, &error)),
        }
        let is_new = self.volume.is_some() && found == lvm::Found::New;
        if found == lvm::Found::NewOfOtherSize {
            return Err(
                self.exists_error("a command that was interrupted created it, with another size")
            );
        }
        // `remove` erases the metadata of a resource and leaves their place, which the next one may use.
        let is_erased = || -> Result<bool, ErrorReport> {
            Ok(self.is_meta && self.disk_len()? >= self.size && self.first_data(false)?.is_none())
        };
        let is_marked = is_new || self.marker_file.as_deref().is_some_and(Path::exists);
        if !is_marked && !is_named && !is_erased()? {
            return Err(self.exists_error("it was not created by an interrupted command"));
        }
        // `create-md` checks what a metadata area holds.
        if self.is_meta {
            return Ok(TargetState::Ready);
        }
        let len = self.disk_len()?;
        if len < self.size {
            let what = format!("{} has {}", self.path.display(), size_text(len));
            let why = format!("the volume needs {}", size_text(self.size));
            return Err(Code::DeviceTooSmall.error(what, why));
        }
        match self.first_data(is_new)? {
            None => Ok(TargetState::Ready),
            Some(at) => Err(self.exists_error(&format!("byte {at} of it is not zero"))),
        }
    }

    /// Whether the path is a file of length 0, as a command leaves it that ends before it sets the length. It counts as
    /// free.
    pub(super) fn is_empty_file(&self) -> bool {
        let found = fs::symlink_metadata(&self.path);
        self.is_sparse_file() && found.is_ok_and(|file| file.is_file() && file.len() == 0)
    }

    /// Whether this is a disk image file, which takes no space until it is written to.
    pub(super) fn is_sparse_file(&self) -> bool {
        self.volume.is_none() && !self.is_meta
    }

    fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    /// Returns `Free` if an image file can be created at the path, which is missing or an empty file. Refuses
    /// otherwise, also for a logical volume that exists without a device node.
    fn check_file_can_be_created(&self) -> Result<TargetState, ErrorReport> {
        let path = self.path.display();
        let why = match nearest_existing(self.directory()).is_dir() {
            _ if self.volume.is_some() => "LVM has a volume of that name that is not active",
            _ if is_device(&self.path) => "only logical volumes and files can be created here",
            true if is_too_large(self.directory(), self.size) => {
                let what = format!("{path} cannot have {}", size_text(self.size));
                let why = "its filesystem allows no file of that size";
                let report = Code::DeviceUnusable.error(what, why);
                return Err(report.next("name another place or a smaller size"));
            }
            true => return Ok(TargetState::Free),
            false => "a part of its path is not a directory",
        };
        let what = format!("{path} does not exist, and cannot be created");
        Err(Code::DeviceUnusable.error(what, why))
    }

    fn disk_len(&self) -> Result<u64, ErrorReport> {
        let len = File::open(&self.path).and_then(|mut file| file.seek(SeekFrom::End(0)));
        len.map_err(|error| failed(&self.path, &error))
    }

    /// The offset of the first byte that is not zero. With `is_new`, for a logical volume that still has the "new"
    /// mark, only the ends are read, since only these were zeroed.
    fn first_data(&self, is_new: bool) -> Result<Option<u64>, ErrorReport> {
        let len = self.disk_len()?;
        let (head_end, tail_start) = if is_new { end_bounds(len) } else { (len, len) };
        let look = || {
            let file = File::open(&self.path)?;
            match first_byte(&file, 0, ByteLen(head_end))? {
                None if is_new => first_byte(&file, tail_start, ByteLen(len)),
                found => Ok(found),
            }
        };
        look().map_err(|error| failed(&self.path, &error))
    }

    fn exists_error(&self, why: &str) -> ErrorReport {
        let path = self.path.display();
        let what = format!("{path} exists already, and is not overwritten");
        let check =
            "check what it is; twinblk never deletes it, so delete it yourself if it is not needed";
        Code::DiskExists
            .error(what, why)
            .next("use another name for the resource, or another place")
            .next(check)
    }

    /// The equivalent shell command, for the plan.
    pub(super) fn command(&self) -> Option<String> {
        match &self.volume {
            Some(volume) => Some(volume.create_command(self.size, self.thin_pool.as_deref())),
            // `create-md` makes files for metadata.
            None if self.is_meta => None,
            None => Some(format!(
                "truncate -s {} {}",
                self.size,
                shell_path(&self.path)
            )),
        }
    }

    /// Creates the disk. If something has appeared there since the check, that is an error.
    pub(super) fn make(&self) -> Result<(), ErrorReport> {
        match &self.volume {
            Some(volume) => {
                volume.create(self.size, self.thin_pool.as_deref())?;
                self.zero_ends()
            }
            None if self.is_meta => create_dir_all(self.directory(), 0o777),
            None => {
                if let Some(marker) = &self.marker_file {
                    let marked = File::create(marker).and_then(|_| files::sync_parent(marker));
                    marked.map_err(|error| failed(marker, &error))?;
                }
                self.make_file()
            }
        }
        .map_err(|error| failed(&self.path, &error))
    }

    /// Creates a sparse file, and syncs it and its directory: once the configuration names a disk, the replica cannot
    /// attach without it.
    fn make_file(&self) -> std::io::Result<()> {
        if self.is_empty_file() {
            fs::remove_file(&self.path)?;
        }
        let mut options = File::options();
        let file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&self.path)?;
        let made = check_not_wider(&file, 0o600).and_then(|()| file.set_len(self.size));
        if let Err(error) = made.and_then(|()| file.sync_all()) {
            fs::remove_file(&self.path).ok();
            return Err(error);
        }
        File::open(self.directory())?.sync_all()
    }

    /// Zeroes the ends of a new volume. LVM zeroes only the first 4 KiB, but old metadata of ours have a
    /// second superblock, and DRBD's are at the end.
    fn zero_ends(&self) -> std::io::Result<()> {
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(OFlag::O_EXCL.bits())
            .open(&self.path)?;
        let len = file.seek(SeekFrom::End(0))?;
        let (from, until) = end_bounds(len);
        // A metadata area is small, and is zeroed completely.
        write_zeroes(&file, 0..if self.is_meta { len } else { from })?;
        write_zeroes(&file, until.min(self.meta_origin.unwrap_or(len))..len)?;
        file.sync_all()
    }

    /// Removes the "new" mark, since the resource uses the disk.
    pub(super) fn finish(&self) -> Result<(), ErrorReport> {
        if let Some(volume) = &self.volume
            && let lvm::Found::New | lvm::Found::NewOfOtherSize = volume.lookup(self.size)?
        {
            volume.commit()?;
        }
        let removed = self.marker_file.as_deref().map_or(Ok(()), files::remove);
        removed.map_err(|error| failed(&self.path, &error))
    }
}

/// The offsets at which the leading [`END_LEN`] bytes of a disk end, and at which the trailing ones begin.
fn end_bounds(len: u64) -> (u64, u64) {
    let from = len.min(END_LEN);
    (from, len.saturating_sub(END_LEN).max(from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_never_permits_creating_a_volume_over_data() {
        test_common::assert_unknown_never_permits(|[is_empty, is_named]| {
            let dir = test_common::TestDir::new("target");
            let path = dir.join("web.img");
            match is_empty {
                Some(is_empty) => fs::write(&path, [u8::from(!is_empty); 4096]).unwrap(),
                // A link to itself cannot be read, not even by root.
                None => std::os::unix::fs::symlink(&path, &path).unwrap(),
            }
            DiskTarget::disk(&path, 4096)
                .look(is_named == Some(true))
                .is_ok()
        });
    }
}
