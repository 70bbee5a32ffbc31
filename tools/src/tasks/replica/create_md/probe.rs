//! Opens, locks and examines the data disks and the metadata area of a replica for `twinadm create-md`: their length,
//! whether they are all zeroes, and whether they hold metadata of DRBD or of twinblk.
//!
//! The lock is `flock`, and also `O_EXCL` on a block device; it keeps the daemon from attaching the replica meanwhile.
//! Only [`Disk::make_zero`] changes anything. Other commands use the helpers for locking, for finding data, and for
//! wording errors, too.

use std::fs::{File, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, FileTypeExt, OpenOptionsExt};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg, OFlag};
use replicator::meta::layout::{ACTIVITY_LOG_OFFSET, SUPERBLOCK_OFFSETS};
use replicator::meta::superblock::{ChooseError, ReplicaState};
use replicator::meta::{PAGE_LEN, Superblock, probe as probe_superblocks};
use replicator::types::{ByteLen, DeviceIdentity};
use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::MetaPlace;
use twinblk_host::image::{CHUNK_LEN, chunk_len};
use twinblk_host::meta_area::MetaArea;
use twinblk_host::wait::{Timeout, Wait};
use twinblk_host::{disk_identity, image};

use super::decide::{Content, DiskFacts, DrbdFacts, MetaFacts};
use super::is_device;
use super::users::{busy_error, check_no_writer};
use super::zeroing::make_zero;
use crate::drbd::metadata;
use crate::tasks::replica::metadata::{is_erased_remnant, read};

/// A locked data device.
pub(super) struct Disk {
    /// Held until the metadata are written, so that nothing else attaches the disk meanwhile.
    lock: Flock<File>,
    facts: DiskFacts,
}

impl Disk {
    /// Opens and locks the disk. `end` is the offset at which internal metadata begin; nothing beyond it counts as
    /// data.
    pub(super) fn open(path: &Path, end: ByteLen) -> Result<Self, ErrorReport> {
        let lock = open_locked(path, false)?.ok_or_else(|| missing(path))?;
        check_no_writer(path, None)?;
        let facts = disk_facts(&lock, end).map_err(|error| failed(path, &error))?;
        Ok(Self { lock, facts })
    }

    pub(super) fn facts(&self) -> DiskFacts {
        self.facts
    }

    /// The identity of the device, whatever its path.
    pub(super) fn identity(&self) -> DeviceIdentity {
        disk_identity::of(&*self.lock)
    }

    /// Offset of the first byte behind `size` that is not zero.
    pub(super) fn first_byte_behind(&self, size: ByteLen) -> io::Result<Option<u64>> {
        first_byte(&self.lock, size.0, self.facts.len)
    }

    /// Zeroes the disk if the device can do that quickly. Returns whether it certainly reads as zeroes; its
    /// data may be lost in either case.
    pub(super) fn make_zero(&self) -> bool {
        make_zero(&self.lock)
    }

    pub(super) fn read(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.lock.read_exact_at(bytes, offset)
    }
}

fn disk_facts(mut file: &File, end: ByteLen) -> io::Result<DiskFacts> {
    let whole = ByteLen(file.seek(SeekFrom::End(0))?);
    let len = whole.min(end);
    Ok(DiskFacts {
        len,
        zero: proves_zero(file, len)?,
        // Look at the disk's real end. In front of internal metadata lies guest data, which may itself be a DRBD disk.
        drbd: drbd_facts(file, whole)?,
    })
}

/// Examines a disk that will be used. With `held`, this node's daemon has locked it for the same replica.
pub(super) fn facts_of(path: &Path, end: ByteLen, held: bool) -> Result<DiskFacts, ErrorReport> {
    if !held {
        return Ok(Disk::open(path, end)?.facts());
    }
    let look = || disk_facts(&File::open(path)?, end);
    look().map_err(|error| failed(path, &error))
}

/// Length of the data on a disk: all of it, or DRBD's device if the disk ends with DRBD's metadata.
pub(crate) fn data_len(path: &Path) -> Result<ByteLen, ErrorReport> {
    let look = || {
        let mut file = File::open(path)?;
        let len = ByteLen(file.seek(SeekFrom::End(0))?);
        Ok((len, drbd_facts(&file, len)?))
    };
    let (len, drbd) = look().map_err(|error| failed(path, &error))?;
    match drbd {
        None => Ok(len),
        Some(drbd) => match drbd.state.fault() {
            None => Ok(drbd.device),
            Some(why) => {
                let what = format!("the data of {} must not be served", path.display());
                Err(Code::DrbdNotUpToDate.error(what, why))
            }
        },
    }
}

/// What DRBD's metadata at the end of the disk say, if there are any.
fn drbd_facts(file: &File, len: ByteLen) -> io::Result<Option<DrbdFacts>> {
    let Some(at) = metadata::internal_superblock(len) else {
        return Ok(None);
    };
    let mut page = [0; metadata::SUPERBLOCK_LEN];
    file.read_exact_at(&mut page, at)?;
    let Some(superblock) = metadata::decode(&page) else {
        return Ok(None);
    };
    let Some((device, metadata_bytes_before)) =
        superblock.device(len).zip(superblock.metadata_bytes_before)
    else {
        return Ok(None);
    };
    let mut facts = DrbdFacts {
        device,
        state: superblock.state,
        generation: superblock.generation,
        apart: superblock.apart(),
    };
    // DRBD began a new generation when its peer left. If its bitmap is empty, nothing was written since, so the data
    // still equal the peer's generation.
    if let Some(generation) = metadata::bitmap_generation(&page) {
        let bitmap = at.saturating_sub(metadata_bytes_before);
        let end = ByteLen(at.min(bitmap + metadata::bitmap_len(device)));
        if first_byte(file, bitmap, end)?.is_none() {
            (facts.generation, facts.apart) = (generation, None);
        }
    }
    Ok(Some(facts))
}

/// Whether the disk certainly reads as zeroes. Without reading it, only a file that is a single hole proves
/// that.
fn proves_zero(file: &File, len: ByteLen) -> io::Result<bool> {
    Ok(file.metadata()?.is_file() && next_data(file, 0, len.0)?.is_none())
}

/// A metadata area, locked if it exists.
pub(super) enum Meta {
    /// There is none; a file can be made there.
    Missing,
    Existing(MetaArea),
}

impl Meta {
    /// Opens and locks the area, if it exists. An internal one has the lock of its [`Disk`].
    pub(super) fn open(place: &MetaPlace) -> Result<Self, ErrorReport> {
        let path = &place.path;
        if place.is_internal() {
            let file = OpenOptions::new().read(true).write(true).open(path);
            let file = file.map_err(|error| failed(path, &error))?;
            return Ok(Self::Existing(MetaArea::new(file, place.origin)));
        }
        match lock_area(place, true)? {
            Some(area) => Ok(Self::Existing(area)),
            // A file in /dev would be lost at the next boot: the path must mean a volume that is missing.
            None if is_device(path) => Err(missing(path)),
            None => Ok(Self::Missing),
        }
    }

    /// Examines an area that an attached replica may have locked.
    pub(super) fn look(place: &MetaPlace, needed: ByteLen) -> Result<MetaFacts, ErrorReport> {
        let path = &place.path;
        match Self::open(place) {
            Ok(meta) => meta.facts(needed),
            Err(report) if report.id == Code::DeviceInUse => {
                let look = || meta_facts(&MetaArea::new(File::open(path)?, place.origin), needed);
                look().map_err(|error| failed(path, &error))
            }
            Err(report) => Err(report),
        }
    }

    /// What the area holds. A file is read completely, a device only in its first `needed` bytes: what lies
    /// behind them is not touched, and may be large.
    pub(super) fn facts(&self, needed: ByteLen) -> Result<MetaFacts, ErrorReport> {
        match self {
            Self::Missing => Ok(MetaFacts::Missing),
            Self::Existing(lock) => meta_facts(lock, needed).map_err(|error| {
                let what = "the metadata area cannot be read";
                twinblk_host::system_error::report(what, &error)
            }),
        }
    }
}

/// Classifies the content of a metadata area: by its superblocks, or else by its first byte that is not zero.
fn meta_facts(area: &MetaArea, needed: ByteLen) -> io::Result<MetaFacts> {
    let (file, origin, len) = (area.file(), area.origin().0, area.measure()?);
    let looked_at = if file.metadata()?.is_file() {
        len
    } else {
        len.min(needed)
    };
    let content = match superblock(area, len)? {
        Some(Ok(found)) => Content::Ours {
            resource: found.resource,
            volume: found.volume,
            node: found.node,
            replica: found.replica,
            blank: found.state == ReplicaState::Blank,
        },
        Some(Err(ChooseError::Damaged | ChooseError::TooNew { .. })) => Content::OursUnreadable,
        Some(Err(ChooseError::BeginZeroed)) => Content::BeginZeroed,
        _ => match first_byte(file, origin, ByteLen(origin + looked_at.0))? {
            None => Content::Zeroes,
            Some(offset)
                if offset >= origin + ACTIVITY_LOG_OFFSET.0
                    && is_erased_remnant(area, looked_at.0)? =>
            {
                Content::Rest
            }
            Some(offset) => Content::Foreign { offset },
        },
    };
    Ok(MetaFacts::Existing { len, content })
}

/// What the two copies of the superblock hold; `None` if the area ends before them.
fn superblock(
    file: &MetaArea,
    len: ByteLen,
) -> io::Result<Option<Result<Superblock, ChooseError>>> {
    let mut pages = [[0; PAGE_LEN]; 2];
    for (page, offset) in pages.iter_mut().zip(SUPERBLOCK_OFFSETS) {
        let end = offset.0 + PAGE_LEN as u64;
        if end > len.0 {
            return Ok(None);
        }
        read(file, page, offset.0)?;
    }
    Ok(Some(probe_superblocks(&pages[0], &pages[1])))
}

/// Offset of the first byte at or after `from` that is not zero. Holes are skipped, not read.
pub(crate) fn first_byte(file: &File, mut from: u64, len: ByteLen) -> io::Result<Option<u64>> {
    let mut chunk = vec![0; CHUNK_LEN];
    while let Some(at) = next_data(file, from, len.0)? {
        let read = file.read_at(&mut chunk[..chunk_len(at, len.0)], at)?;
        if read == 0 {
            // Another program, which takes no lock, has shortened the file.
            return Ok(None);
        }
        if let Some(place) = chunk[..read].iter().position(|byte| *byte != 0) {
            return Ok(Some(at + place as u64));
        }
        from = at + read as u64;
    }
    Ok(None)
}

/// The next offset at or after `from` that may hold something other than zeroes.
fn next_data(file: &File, from: u64, len: u64) -> io::Result<Option<u64>> {
    Ok(image::next_data(file, from)?.filter(|found| *found < len))
}

/// Opens and locks a regular file or block device; `None` if it does not exist.
pub(crate) fn open_locked(path: &Path, write: bool) -> Result<Option<Flock<File>>, ErrorReport> {
    let kind = match std::fs::metadata(path) {
        Ok(metadata) => metadata.file_type(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed(path, &error)),
    };
    if !kind.is_file() && !kind.is_block_device() {
        let what = format!("{} cannot be used", path.display());
        let why = "it is neither a regular file nor a block device";
        return Err(Code::DeviceUnusable.error(what, why));
    }
    // On a block device O_EXCL keeps mounts, LVM, md and other users out.
    let flags = if kind.is_block_device() {
        OFlag::O_EXCL
    } else {
        OFlag::empty()
    };
    let file = OpenOptions::new()
        .read(true)
        .write(write)
        .custom_flags(flags.bits())
        .open(path)
        .map_err(|error| failed(path, &error))?;
    lock(file, path).map(Some)
}

/// Like [`open_locked`], for a metadata area.
pub(crate) fn lock_area(place: &MetaPlace, write: bool) -> Result<Option<MetaArea>, ErrorReport> {
    let lock = open_locked(&place.path, write)?;
    Ok(lock.map(|lock| MetaArea::locked(lock, place.origin)))
}

/// Takes the lock that keeps a replica from being attached.
pub(super) fn lock(mut file: File, path: &Path) -> Result<Flock<File>, ErrorReport> {
    // For a block device, retry: `O_EXCL` has shown that no replica has it, so the holder of the lock is probably udev,
    // which probes a disk each time that a writer closes it.
    let is_file = file.metadata().is_ok_and(|found| found.is_file());
    let mut wait = Wait::new(Timeout::Thread);
    loop {
        file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Ok(lock),
            Err((file, Errno::EWOULDBLOCK)) if !is_file && wait.pause().is_ok() => file,
            Err((_, errno)) => return Err(failed(path, &errno.into())),
        };
    }
}

fn missing(path: &Path) -> ErrorReport {
    let what = format!("{} does not exist", path.display());
    Code::DeviceUnusable.error(what, "it is named in the resource's file")
}

/// A report about a device that could not be opened, locked or read.
pub(crate) fn failed(disk: &Path, error: &io::Error) -> ErrorReport {
    let path = disk.display();
    match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EBUSY | Errno::EWOULDBLOCK) => busy_error(disk),
        Some(Errno::EACCES | Errno::EPERM | Errno::EROFS) => {
            Code::Permission.error(format!("you may not use {path}"), error.to_string())
        }
        _ => twinblk_host::system_error::report(format!("{path} cannot be used"), error),
    }
}
