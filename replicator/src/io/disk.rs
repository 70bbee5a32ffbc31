//! Opens a backing device, a regular file or a block device, and holds it as a [`Disk`]. This file also measures and
//! enlarges such a device, and translates its errno values for the replication engine.
//!
//! Makes sure of two things before the first operation: nothing else uses the device, and no operation of an earlier
//! process can still land on it (R14). Both come from a claim of the open file, which operations in flight keep alive
//! even after their process was killed: an exclusive `flock` on a regular file, and `O_EXCL` on a block device, which
//! also keeps mounts out.
//!
//! A block device gets only a shared `flock`. udev takes one for each event of a whole disk, and would retry for minutes
//! behind an exclusive one. Partitioning tools ask for the exclusive lock, and stay out. QEMU heeds neither, so both
//! kinds also get [its locks](super::qemu_lock).

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, FcntlArg, OFlag, fallocate, fcntl};
use nix::libc;
use nix::sys::stat::fstat;
use nix::sys::statfs::{EXT4_SUPER_MAGIC, TMPFS_MAGIC, fstatfs};
use nix::unistd::ftruncate;
use thiserror::Error;

use super::buffer::{BUFFER_ALIGN, BufferPool};
use super::nowait::Nowait;
use super::op::{FileRoute, IoFile};
use super::unmapping::{self, Unmapping};
use super::{BackendKind, qemu_lock, sys, thin, write_cache};
use crate::types::{BLOCK_LEN, ByteLen, ByteOffset, DeviceIdentity, DiskError};

/// Magic of ramfs; nix has no name for it (linux/magic.h).
const RAMFS_MAGIC: i64 = 0x8584_58f6;
/// Magic of XFS; nix has no name for it with musl (linux/magic.h).
pub(super) const XFS_MAGIC: i64 = 0x5846_5342;

/// Why a device cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum OpenError {
    /// Another process, a mount, or operations of an earlier process use it. Worth trying again.
    #[error(
        "{path} is in use: mounted, opened by another program, or still being written to by a process that ended"
    )]
    InUse {
        /// Path of the device.
        path: PathBuf,
    },
    /// Something has it open for writing without having asked for a lock, as a guest's QEMU or a loop device does.
    #[error("{by} has {path} open for writing")]
    WrittenTo {
        /// Path of the device.
        path: PathBuf,
        /// The process or loop device, in words.
        by: String,
    },
    /// The metadata of another resource record this disk as theirs, and the metadata of the resource that it was opened
    /// for do not record it.
    #[error("{path} is the disk of {owner}, according to its metadata")]
    OfOther {
        /// Path of the device.
        path: PathBuf,
        /// Name of the other resource.
        owner: String,
    },
    /// It is not the disk that the metadata were last used with, and it is not empty.
    #[error(
        "{}, with {content} on it (repair-md, if that holds the same data)",
        match found.is_other_than(expected) {
            true => format!("its metadata was last used with {expected}, but {} is {found}", path.display()),
            false => format!("{} is not recognised by its content as the disk that was last used", path.display()),
        }
    )]
    Exchanged {
        /// Path of the device.
        path: PathBuf,
        /// The identity that the metadata record.
        expected: DeviceIdentity,
        /// The disk that is there.
        found: DeviceIdentity,
        /// What is on it, in words.
        content: &'static str,
    },
    /// No such file.
    #[error("{path} does not exist")]
    NotFound {
        /// Path of the device.
        path: PathBuf,
    },
    /// This process may not read and write it.
    #[error("no permission to read and write {path}")]
    Permission {
        /// Path of the device.
        path: PathBuf,
    },
    /// It is a directory, socket, pipe or character device.
    #[error("{path} is neither a regular file nor a block device")]
    NotADisk {
        /// Path of the device.
        path: PathBuf,
    },
    /// The filesystem has no direct I/O, so a failed write could look like a good one later.
    #[error("the filesystem of {path} has no direct I/O (O_DIRECT)")]
    NoDirectIo {
        /// Path of the device.
        path: PathBuf,
    },
    /// Its sectors are larger than a block.
    #[error(
        "{path} has sectors of {sector_len} bytes; at most {} are supported",
        BLOCK_LEN
    )]
    SectorTooLarge {
        /// Path of the device.
        path: PathBuf,
        /// Its logical sector size in bytes.
        sector_len: u32,
    },
    /// It is shorter than the volume that belongs on it.
    #[error("{path} has {} bytes, but its volume has {}", len.0, needed.0)]
    TooShort {
        /// Path of the device.
        path: PathBuf,
        /// Length of the device.
        len: ByteLen,
        /// Length of the volume.
        needed: ByteLen,
    },
    /// The kernel has not finished opening it yet.
    #[error("{path} does not answer: opening it takes too long")]
    NoAnswer {
        /// Path of the device.
        path: PathBuf,
    },
    /// Any other error of the kernel.
    #[error("{path}: {}", errno.desc())]
    Os {
        /// Path of the device.
        path: PathBuf,
        /// The error.
        errno: Errno,
    },
    /// LVM has postponed the merge of a snapshot into it, or does not say whether it has.
    #[error("LVM may overwrite {path} with older data at the next boot: {cause}")]
    MergePostponed {
        /// Path of the device.
        path: PathBuf,
        /// What LVM says, in words.
        cause: String,
    },
}

impl OpenError {
    /// Whether a later attempt may succeed without anybody changing anything.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::InUse { .. } | Self::WrittenTo { .. })
    }

    /// Whether an administrator must decide what the disk holds, so that a retry cannot help.
    pub fn needs_administrator(&self) -> bool {
        matches!(self, Self::OfOther { .. } | Self::Exchanged { .. })
    }

    fn from_io(path: &Path, error: &io::Error) -> Self {
        let path = path.to_owned();
        match error.raw_os_error().map(Errno::from_raw) {
            Some(Errno::ENOENT | Errno::ENOTDIR) => Self::NotFound { path },
            Some(Errno::EACCES | Errno::EPERM | Errno::EROFS) => Self::Permission { path },
            Some(Errno::EBUSY | Errno::EWOULDBLOCK) => Self::InUse { path },
            Some(Errno::EINVAL) => Self::NoDirectIo { path },
            errno => Self::Os {
                path,
                errno: errno.unwrap_or(Errno::EIO),
            },
        }
    }
}

/// Kind of a backing device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskKind {
    /// A regular file.
    File,
    /// A block device.
    BlockDevice,
}

/// Number by which the kernel knows a file or device, under any path. No other one has it while this one is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskNumber {
    File { device: u64, inode: u64 },
    BlockDevice(u64),
}

impl DiskNumber {
    /// The block device itself, or the device of the file's filesystem.
    pub fn device(self) -> u64 {
        let (Self::BlockDevice(device) | Self::File { device, .. }) = self;
        device
    }

    /// Number of the file or device with this metadata.
    pub fn of(found: &std::fs::Metadata) -> Self {
        match found.file_type().is_block_device() {
            true => Self::BlockDevice(found.rdev()),
            false => Self::File {
                device: found.dev(),
                inode: found.ino(),
            },
        }
    }
}

/// An open, exclusively held backing device.
#[derive(Clone, Debug)]
pub struct Disk {
    file: IoFile,
    number: DiskNumber,
    kind: DiskKind,
    len: ByteLen,
    /// `origin` and `limit` delimit the part of the device that this handle covers: all of it, unless it was
    /// [split](Self::split_off) into data and internal metadata.
    origin: ByteOffset,
    limit: ByteLen,
    /// Whether and how the device frees the space of trimmed blocks.
    unmapping: Unmapping,
    /// The device had no volatile write cache when it was last checked. Never true of a file, whose flushes commit
    /// allocations.
    pub(super) is_write_through: bool,
    /// It is a file whose filesystem is trusted to name only true holes.
    pub(super) reports_holes: bool,
    /// The result of the last [`Self::inspect_pool`] of any clone.
    exposes_old_data: Arc<AtomicBool>,
    /// Held while a clone sets the file's length, so that a shorter request cannot undo a longer one.
    lengthening: Arc<Mutex<()>>,
}

impl Disk {
    /// Opens and locks `path` for reading and writing, past the page cache.
    ///
    /// Does not wait: while the device is in use it fails with [`OpenError::InUse`], and the caller
    /// tries again.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        let error = |error: &io::Error| OpenError::from_io(path, error);
        let kind = kind_of(&std::fs::metadata(path).map_err(|e| error(&e))?).ok_or_else(|| {
            OpenError::NotADisk {
                path: path.to_owned(),
            }
        })?;
        let (file, in_memory) = open_direct(path, kind).map_err(|e| error(&e))?;
        // Another file may have been put in place of the path since it was examined.
        let found = file.metadata().map_err(|e| error(&e))?;
        if kind_of(&found) != Some(kind) {
            return Err(OpenError::InUse {
                path: path.to_owned(),
            });
        }
        let lock = match kind {
            DiskKind::File => libc::LOCK_EX,
            DiskKind::BlockDevice => libc::LOCK_SH,
        };
        sys::try_lock(&file, lock).map_err(|errno| error(&errno.into()))?;
        // A failure is only logged. QEMU's own locks fail on such a filesystem, too, so a plain image would be no
        // safer.
        if let Err(error) =
            qemu_lock::deny_writers(&file).and_then(|()| qemu_lock::announce_writer(&file))
        {
            tracing::warn!(%error, "{} cannot be locked against QEMU's tools", path.display());
        }
        // Reads must not update the atime, by which a `touch` is later told from a write by another program. Only the
        // file's owner may set `O_NOATIME`, so a failure is ignored.
        if let Ok(flags) = fcntl(&file, FcntlArg::F_GETFL) {
            let flags = OFlag::from_bits_retain(flags) | OFlag::O_NOATIME;
            fcntl(&file, FcntlArg::F_SETFL(flags)).ok();
        }
        let len = match kind {
            DiskKind::File => file.metadata().map_err(|e| error(&e))?.size(),
            DiskKind::BlockDevice => {
                check_sectors(path, &file)?;
                sys::block_device_len(&file).map_err(|errno| error(&errno.into()))?
            }
        };
        let number = DiskNumber::of(&found);
        // Choose how operations are run (io_uring, inline for a file in memory, or worker threads), and whether a
        // non-blocking attempt with `RWF_NOWAIT` comes first.
        let (route, nowait) = match number {
            DiskNumber::BlockDevice(number) => (FileRoute::Ring, Nowait::of_device(number)),
            DiskNumber::File { .. } if in_memory => (FileRoute::Inline, Nowait::trusted()),
            DiskNumber::File { .. } => (probe_route(&file), Nowait::Never),
        };
        let unmapping = match number {
            DiskNumber::File { .. } => Unmapping::Punch,
            DiskNumber::BlockDevice(number) => unmapping::of_device(number),
        };
        let disk = Self {
            reports_holes: kind == DiskKind::File && reports_true_holes(&file),
            exposes_old_data: Arc::default(),
            file: IoFile::with_nowait(OwnedFd::from(file), route, nowait),
            number,
            kind,
            len: ByteLen(len),
            origin: ByteOffset(0),
            limit: ByteLen::ALL,
            unmapping,
            is_write_through: matches!(number, DiskNumber::BlockDevice(it) if write_cache::is_write_through(it)),
            lengthening: Arc::default(),
        };
        disk.inspect_pool();
        Ok(disk)
    }

    /// Finds out whether the device is in a thin pool that does not zero new chunks, where a write can expose old data
    /// beside it. `lvchange` can change that at any time. A write-through device is skipped, since no thin volume is
    /// write-through. May block.
    pub fn inspect_pool(&self) {
        if let (DiskNumber::BlockDevice(number), false) = (self.number, self.is_write_through) {
            let exposes = thin::exposes_old_data(number);
            self.exposes_old_data.store(exposes, Ordering::Relaxed);
        }
    }

    pub(super) fn exposes_old_data(&self) -> bool {
        self.exposes_old_data.load(Ordering::Relaxed)
    }

    /// Makes this only the first `at` bytes of the device, and returns the rest, which grows with the device. Both hold
    /// the lock.
    #[must_use]
    pub fn split_off(&mut self, at: ByteOffset) -> Self {
        let rest = Self {
            len: ByteLen(self.len.0.saturating_sub(at.0)),
            origin: at,
            ..self.clone()
        };
        self.limit = ByteLen(at.0);
        self.len = self.len.min(self.limit);
        rest
    }

    /// Where it begins in its [file](Self::file).
    pub fn origin(&self) -> ByteOffset {
        self.origin
    }

    /// Length in bytes when it was opened.
    pub fn len(&self) -> ByteLen {
        self.len
    }

    /// Length in bytes now: the device may have been extended.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn measure(&self) -> Result<ByteLen, Errno> {
        let len = match self.kind {
            DiskKind::BlockDevice => sys::block_device_len(&self.file)?,
            DiskKind::File => {
                let len = fstat(&self.file)?.st_size;
                u64::try_from(len).map_err(|_| Errno::EOVERFLOW)?
            }
        };
        Ok(ByteLen(len.saturating_sub(self.origin.0)).min(self.limit))
    }

    /// Makes a regular file at least `len` bytes long and reserves space for all of it, so that no write inside
    /// can find the filesystem full. Does nothing to a block device. If there is not enough space, the file
    /// keeps its length. Takes time in proportion to the new space.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn lengthen(&self, len: ByteLen) -> Result<(), Errno> {
        if self.kind == DiskKind::BlockDevice {
            return Ok(());
        }
        let _alone = self
            .lengthening
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let before = self.measure()?;
        let signed = |bytes: u64| i64::try_from(bytes).map_err(|_| Errno::EFBIG);
        let (origin, new) = (
            signed(self.origin.0)?,
            signed(self.origin.0.saturating_add(len.0))?,
        );
        let stat = fstat(&self.file)?;
        let old = stat.st_size;
        let has_holes = stat.st_blocks.saturating_mul(512) < old;
        // A sparse file is allocated from the start of this part, any other only behind its end.
        let from = if has_holes { origin } else { old.max(origin) };
        if from >= new {
            return Ok(());
        }
        // Checked first, because filesystems use up all their free space before they report that it was not enough.
        if !self.has_space_for(len)? {
            return Err(Errno::ENOSPC);
        }
        let reserved = self.reserve(from, new);
        // With internal metadata the administrator may have extended the file meanwhile.
        let old = fstat(&self.file)?.st_size;
        match reserved {
            // This filesystem cannot reserve space. The file is long enough already, and its creator is
            // responsible for its space.
            Err(Errno::EOPNOTSUPP) if before >= len => return Ok(()),
            Err(errno) => {
                // Frees the space that was reserved beyond the end of the file.
                ftruncate(&self.file, old).ok();
                return Err(errno);
            }
            Ok(()) => {}
        }
        match old < new {
            true => ftruncate(&self.file, new),
            false => Ok(()),
        }
    }

    /// Reserves space in slices, because writes to the file wait for each call.
    fn reserve(&self, from: i64, to: i64) -> Result<(), Errno> {
        const SLICE: u32 = 8 << 20;
        for at in (from..to).step_by(SLICE as usize) {
            let len = (to - at).min(SLICE.into());
            fallocate(&self.file, FallocateFlags::FALLOC_FL_KEEP_SIZE, at, len)?;
        }
        Ok(())
    }

    /// Like [`Self::lengthen`], and [`Self::len`] is the new length afterwards.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn grow_to(&mut self, len: ByteLen) -> Result<(), Errno> {
        self.lengthen(len)?;
        self.len = self.measure()?;
        Ok(())
    }

    /// Whether the filesystem has enough free space to allocate `len` bytes, counting those that this file has already.
    fn has_space_for(&self, len: ByteLen) -> Result<bool, Errno> {
        /// Bytes in a unit of `st_blocks`.
        const UNIT: u64 = 512;
        let filesystem = fstatfs(&self.file)?;
        let unit = u64::try_from(filesystem.block_size()).unwrap_or(0);
        let free = filesystem.blocks_available().saturating_mul(unit);
        let own = u64::try_from(fstat(&self.file)?.st_blocks).unwrap_or(0) * UNIT;
        // With metadata in the same file, most of the file's blocks belong to the data, not to this part of it.
        let own = own.min(self.measure()?.0);
        Ok(len.0.saturating_sub(own) <= free)
    }

    /// Whether its length is 0.
    pub fn is_empty(&self) -> bool {
        self.len.0 == 0
    }

    /// Number by which the kernel knows the device.
    pub fn number(&self) -> DiskNumber {
        self.number
    }

    /// Kind of the device.
    pub fn kind(&self) -> DiskKind {
        self.kind
    }

    /// Whether the device frees unmapped space, as last determined.
    pub fn unmapping(&self) -> Unmapping {
        self.unmapping
    }

    /// Finds out whether a file frees unmapped space, which is assumed until then. This changes the file's times, so
    /// [`Self::open`] leaves it to the caller, who may want to look at them first.
    pub fn probe_unmapping(&mut self) {
        if self.kind == DiskKind::File {
            self.unmapping = unmapping::of_file(&self.file, self.len.0);
        }
    }

    pub(super) fn set_unmapping(&mut self, unmapping: Unmapping) {
        self.unmapping = unmapping;
    }

    /// The handle for operations on the device.
    pub fn file(&self) -> &IoFile {
        &self.file
    }

    /// The mechanism that carries out its operations if the event loop uses `of_loop`.
    pub fn backend(&self, of_loop: BackendKind) -> BackendKind {
        of_loop.for_route(self.file.route)
    }
}

fn kind_of(metadata: &std::fs::Metadata) -> Option<DiskKind> {
    let kind = metadata.file_type();
    if kind.is_file() {
        Some(DiskKind::File)
    } else {
        kind.is_block_device().then_some(DiskKind::BlockDevice)
    }
}

/// Opens a file or device past the page cache. The returned flag says that the file is in memory anyway.
fn open_direct(path: &Path, kind: DiskKind) -> io::Result<(File, bool)> {
    let exclusive = if kind == DiskKind::BlockDevice {
        libc::O_EXCL
    } else {
        0
    };
    let open = |flags| {
        OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(flags)
            .open(path)
    };
    match open(exclusive | libc::O_DIRECT) {
        Ok(file) => {
            // A device's node lies in devtmpfs, which calls itself tmpfs; the device does not.
            let in_memory = kind == DiskKind::File && is_in_memory(&file);
            Ok((file, in_memory))
        }
        // Before Linux 6.6 tmpfs has no O_DIRECT; its page cache is the disk, there is nothing that
        // could be bypassed.
        Err(error) if kind == DiskKind::File && error.raw_os_error() == Some(libc::EINVAL) => {
            match open(exclusive) {
                Ok(file) if is_in_memory(&file) => Ok((file, true)),
                Ok(_) | Err(_) => Err(error),
            }
        }
        Err(error) => Err(error),
    }
}

fn is_in_memory(file: &File) -> bool {
    fstatfs(file).is_ok_and(|fs| {
        let magic = fs.filesystem_type();
        magic == TMPFS_MAGIC || magic.0 == RAMFS_MAGIC
    })
}

/// Whether `SEEK_DATA` is known to miss no completed write on the file's filesystem. ZFS, for one, has reported holes in
/// place of data that it had not stored yet, and network filesystems depend on their server.
fn reports_true_holes(file: &File) -> bool {
    fstatfs(file).is_ok_and(|fs| {
        let magic = fs.filesystem_type();
        magic == EXT4_SUPER_MAGIC || magic == TMPFS_MAGIC || magic.0 == XFS_MAGIC
    })
}

fn check_sectors(path: &Path, file: &File) -> Result<(), OpenError> {
    let sector_len = sys::block_device_sector_len(file).map_err(|errno| OpenError::Os {
        path: path.to_owned(),
        errno,
    })?;
    if u64::from(sector_len) > BLOCK_LEN {
        return Err(OpenError::SectorTooLarge {
            path: path.to_owned(),
            sector_len,
        });
    }
    Ok(())
}

/// Finds out whether a filesystem has asynchronous direct I/O, of which `RWF_NOWAIT` is the sign. Without it a ring would
/// write one request at a time. Only the error for "not supported" means no; a file that would wait, or fails, has it.
fn probe_route(file: &File) -> FileRoute {
    let mut buffer = BufferPool::new().take(BUFFER_ALIGN);
    match sys::read_nowait(file, buffer.as_mut()) {
        Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => FileRoute::Threads,
        Ok(_) | Err(_) => FileRoute::Ring,
    }
}

/// The error that the engine gets for an errno.
pub fn disk_error(errno: Errno) -> DiskError {
    match errno {
        // After a timeout of the kernel's, the operation has ended as with any other error; after the engine's
        // own timeout, it may still land. ENODATA is what the kernel calls a sector that a disk cannot read.
        Errno::EIO
        | Errno::ENODATA
        | Errno::EREMOTEIO
        | Errno::EBADMSG
        | Errno::EILSEQ
        | Errno::ETIMEDOUT => DiskError::Io,
        Errno::ENOSPC | Errno::EDQUOT | Errno::EFBIG => DiskError::NoSpace,
        Errno::ENODEV | Errno::ENXIO | Errno::ENOTCONN | Errno::ESTALE => DiskError::Gone,
        Errno::EROFS | Errno::EPERM | Errno::EACCES | Errno::EBADF => DiskError::ReadOnly,
        other => DiskError::Other(other as i32),
    }
}

/// Adjusts the errno of a failed flush. A flush that lacks space has lost writes that it should have made durable, so
/// it becomes `EIO`: `NoSpace` would mean that a write was merely refused.
pub(super) fn of_flush(errno: Errno) -> Errno {
    match disk_error(errno) {
        DiskError::NoSpace => Errno::EIO,
        _ => errno,
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::scratch::{Scratch, loop_device, reopen};
    use super::*;

    #[test]
    fn a_device_in_use_is_refused_until_its_last_operation_lets_go() {
        let scratch = Scratch::on_disk();
        let path = scratch.file("a.img", 1 << 20);
        let disk = Disk::open(&path).unwrap();
        assert_eq!(disk.len(), ByteLen(1 << 20));
        let in_flight = disk.file().clone();
        drop(disk);
        assert!(Disk::open(&path).unwrap_err().is_transient());
        drop(in_flight);
        reopen(&path);
    }

    #[test]
    fn a_file_is_measured_again_and_lengthened_but_never_shortened() {
        let scratch = Scratch::on_disk();
        let path = scratch.file("a.img", 8192);
        let disk = Disk::open(&path).unwrap();
        scratch.file("a.img", 16_384);
        assert_eq!(disk.measure(), Ok(ByteLen(16_384)));
        disk.lengthen(ByteLen(4096)).unwrap();
        assert_eq!(disk.measure(), Ok(ByteLen(16_384)));
        disk.lengthen(ByteLen(1 << 20)).unwrap();
        assert_eq!(disk.measure(), Ok(ByteLen(1 << 20)));
    }

    #[test]
    fn a_lengthened_file_has_its_space_and_one_without_stays_as_it_is() {
        let scratch = Scratch::on_disk();
        // All of it a hole.
        let path = scratch.file("a.img", 1 << 20);
        let disk = Disk::open(&path).unwrap();
        let space = || std::fs::metadata(&path).unwrap().blocks() * 512;
        assert!(space() < 1 << 20);
        disk.lengthen(ByteLen(1 << 20)).unwrap();
        assert!(space() >= 1 << 20, "as long as before, and no hole");
        disk.lengthen(ByteLen(2 << 20)).unwrap();
        assert!(space() >= 2 << 20);
        // No filesystem has that much space, though a sparse file would fit.
        disk.lengthen(ByteLen(8 << 40)).unwrap_err();
        assert_eq!(disk.measure(), Ok(ByteLen(2 << 20)));
    }

    #[test]
    fn only_the_end_of_a_split_file_grows_and_gets_space() {
        let scratch = Scratch::on_disk();
        let path = scratch.file("a.img", 9 << 20);
        let mut data = Disk::open(&path).unwrap();
        let mut end = data.split_off(ByteOffset(8 << 20));
        assert_eq!((data.len().0, end.len().0), (8 << 20, 1 << 20));
        end.grow_to(ByteLen(2 << 20)).unwrap();
        assert_eq!(
            (data.measure(), end.len()),
            (Ok(data.len()), ByteLen(2 << 20))
        );
        assert!(std::fs::metadata(&path).unwrap().blocks() * 512 < 3 << 20);
        drop(data);
        assert!(Disk::open(&path).unwrap_err().is_transient());
    }

    #[test]
    fn only_a_write_lacks_space() {
        assert_eq!(disk_error(Errno::EDQUOT), DiskError::NoSpace);
        assert_eq!(disk_error(of_flush(Errno::EDQUOT)), DiskError::Io);
        assert_eq!(disk_error(of_flush(Errno::ENODEV)), DiskError::Gone);
    }

    #[test]
    fn what_is_no_disk_is_refused_with_its_name() {
        let scratch = Scratch::on_disk();
        let missing = Disk::open(&scratch.path("missing")).unwrap_err();
        assert!(matches!(missing, OpenError::NotFound { .. }), "{missing}");
        assert!(missing.to_string().contains("missing"));
        let directory = Disk::open(Path::new("/")).unwrap_err();
        assert!(
            matches!(directory, OpenError::NotADisk { .. }),
            "{directory}"
        );
        let null = Disk::open(Path::new("/dev/null")).unwrap_err();
        assert!(matches!(null, OpenError::NotADisk { .. }), "{null}");
    }

    #[test]
    fn files_in_memory_are_worked_on_at_once_and_files_on_disk_by_the_ring() {
        let memory = Scratch::in_memory();
        let disk = Disk::open(&memory.file("a.img", 8192)).unwrap();
        assert_eq!(disk.backend(BackendKind::IoUring), BackendKind::Portable);
        let on_disk = Scratch::on_disk();
        let disk = Disk::open(&on_disk.file("a.img", 8192)).unwrap();
        if disk.file().route == FileRoute::Ring {
            assert_eq!(disk.backend(BackendKind::IoUring), BackendKind::IoUring);
        }
        assert_eq!(disk.backend(BackendKind::Portable), BackendKind::Portable);
    }

    #[test]
    fn a_filesystem_that_is_not_listed_is_not_asked_for_holes() {
        let in_memory = Scratch::in_memory();
        let reports = |path: &Path| reports_true_holes(&File::open(path).unwrap());
        assert!(reports(&in_memory.file("a.img", 8192)));
        assert!(!reports(Path::new("/proc/self/status")));
    }

    #[test]
    fn a_block_device_is_no_file_in_memory_although_its_node_is() {
        let scratch = Scratch::on_disk();
        let Some(device) = loop_device(&scratch.file("a.img", 1 << 20)) else {
            return;
        };
        let disk = Disk::open(device.path()).unwrap();
        assert_ne!(disk.file().route, FileRoute::Inline);
    }

    #[test]
    fn a_block_device_is_held_exclusively_but_udev_gets_its_lock() {
        let scratch = Scratch::on_disk();
        let Some(device) = loop_device(&scratch.file("a.img", 1 << 20)) else {
            return;
        };
        let disk = Disk::open(device.path()).unwrap();
        assert_eq!(
            (disk.kind(), disk.len()),
            (DiskKind::BlockDevice, ByteLen(1 << 20))
        );
        assert!(Disk::open(device.path()).unwrap_err().is_transient());
        let lock = |kind| sys::try_lock(&File::open(device.path()).unwrap(), kind);
        assert_eq!(lock(libc::LOCK_SH), Ok(()));
        assert_eq!(lock(libc::LOCK_EX), Err(Errno::EWOULDBLOCK));
    }
}
