//! Tests a disk with a read that reaches its hardware (a *probe*), and records the latency of all its other requests in
//! a *meter*.
//!
//! A hole of a sparse file or a thin volume reads as zeroes even if the disk is dead, so a probe avoids holes.
//!
//! Invariant: a probe neither writes nor flushes. A disk reports a lost write cache only once, and the replication
//! engine must get that error, or it would take the lost writes for durable.

use std::fs::{self, File};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::{O_DIRECT, O_NONBLOCK, S_IFBLK, S_IFMT};
use nix::sys::stat::{fstat, major, minor};
use nix::sys::statfs::fstatfs;
use nix::sys::uio::pread;
use nix::unistd::{Whence, lseek};

use super::op::OpenFile;
use super::{
    Backend, BackendKind, Completion, Disk, DiskNumber, Op, OpKey, Socket, Token, Wait, Waker,
    clock, thin,
};
use crate::types::Instant;
use crate::types::disk_meter::{DiskMeter, RequestKind, Window};

const PAGE_LEN: i64 = 4096;
/// A read that takes longer than this has reached the hardware, even if it returned zeroes.
const HOLE_TIME_MAX: Duration = Duration::from_millis(50);
/// Magic of ZFS. A probe does not use `SEEK_DATA` there, since ZFS first commits a transaction if the file has changed.
pub(super) const ZFS_MAGIC: i64 = 0x2fc1_2fc1;

/// Aligned for direct I/O.
#[repr(align(4096))]
struct Page([u8; 4096]);

/// What an open file shares with its probes.
#[derive(Debug, Default)]
pub(super) struct Shared {
    meter: Mutex<DiskMeter>,
    /// Held while a probe keeps the file open.
    probing: Mutex<()>,
}

#[derive(Clone, Debug)]
enum Source {
    Open(Weak<OpenFile>),
    Path(PathBuf),
}

/// Probes one disk, and reads its meter. It keeps the disk open only during a probe.
#[derive(Clone, Debug)]
pub struct DiskProbe {
    source: Source,
    shared: Arc<Shared>,
    /// The file or device.
    pub number: DiskNumber,
}

impl DiskProbe {
    /// For a disk that is open.
    pub fn of(disk: &Disk) -> Self {
        let open = &disk.file().open;
        Self {
            source: Source::Open(Arc::downgrade(open)),
            shared: Arc::clone(&open.probes),
            number: disk.number(),
        }
    }

    /// For a file that each probe opens; `None` if it does not exist.
    pub fn at(path: PathBuf) -> Option<Self> {
        let number = DiskNumber::of(&fs::metadata(&path).ok()?);
        Some(Self {
            source: Source::Path(path),
            shared: Arc::default(),
            number,
        })
    }

    /// Makes one probe, which takes as long as the disk does. It succeeds on a disk that has been closed.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn run(&self) -> Result<(), Errno> {
        let _probing = lock(&self.shared.probing);
        lock(&self.shared.meter).begin(clock::now(), RequestKind::Probe);
        let result = match &self.source {
            Source::Open(file) => file.upgrade().map_or(Ok(()), |file| read(file.fd.as_fd())),
            Source::Path(path) => read_path(path),
        };
        lock(&self.shared.meter).end(clock::now(), RequestKind::Probe, 0);
        result
    }

    /// Whether a probe waits for the disk.
    pub fn is_running(&self) -> bool {
        self.shared.probing.try_lock().is_err()
    }

    /// Returns the statistics of the requests since the last call, and resets them.
    pub fn take_window(&self, now: Instant) -> Window {
        lock(&self.shared.meter).take(now)
    }
}

/// Drops `disks`, and waits until no probe keeps them open and locked.
pub fn close(disks: impl IntoIterator<Item = Disk>) {
    let probes = Vec::from_iter(disks.into_iter().map(|disk| DiskProbe::of(&disk)));
    for probe in probes {
        drop(lock(&probe.shared.probing));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Probes a file or device without locking it. It succeeds on a filesystem without direct I/O.
///
/// # Errors
/// The kernel's error.
pub fn read_path(path: &Path) -> Result<(), Errno> {
    match open(path).and_then(|file| read(file.as_fd())) {
        Err(Errno::EINVAL) => Ok(()),
        result => result,
    }
}

fn open(path: &Path) -> Result<File, Errno> {
    // Without `O_NONBLOCK`, a FIFO in place of the file would wait for a writer.
    let opened = File::options()
        .read(true)
        .custom_flags(O_DIRECT | O_NONBLOCK)
        .open(path);
    opened.map_err(|error| error.raw_os_error().map_or(Errno::EIO, Errno::from_raw))
}

/// Reads a random page of `file`. If that may be a hole, reads a page that needs the hardware: the file's next data, or
/// a page of the device beneath it (for a thin volume, the pool's data device).
fn read(file: BorrowedFd<'_>) -> Result<(), Errno> {
    let offset = random_offset(file)?;
    if reaches_disk(file, offset)? {
        return Ok(());
    }
    let stat = fstat(file)?;
    let below = if stat.st_mode & S_IFMT == S_IFBLK {
        // A device that has lost its medium or its server has no length, and reads of it do not fail.
        if lseek(file, 0, Whence::SeekEnd)? == 0 {
            return Err(Errno::ENXIO);
        }
        thin::data_device(stat.st_rdev)
    } else if fstatfs(file)?.filesystem_type().0 == ZFS_MAGIC {
        None
    } else {
        match lseek(file, offset, Whence::SeekData).or_else(|_| lseek(file, 0, Whence::SeekData)) {
            Ok(data) if data == offset => return Ok(()),
            Ok(data) => return reaches_disk(file, data).map(drop),
            // The whole file is a hole: probe the device of its filesystem.
            Err(Errno::ENXIO) => Some(thin::data_device(stat.st_dev).unwrap_or(stat.st_dev)),
            Err(errno) => return Err(errno),
        }
    };
    match below.and_then(open_device) {
        Some(device) => reaches_disk(device.as_fd(), random_offset(device.as_fd())?).map(drop),
        // Of all blocks, the first is most likely to be allocated.
        None => reaches_disk(file, 0).map(drop),
    }
}

/// A random page of `file`, since a drive would answer a repeated read from its cache.
fn random_offset(file: BorrowedFd<'_>) -> Result<i64, Errno> {
    let pages = lseek(file, 0, Whence::SeekEnd)? / PAGE_LEN;
    let random = clock::now().0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16;
    Ok(i64::try_from(random).unwrap_or(0) % pages.max(1) * PAGE_LEN)
}

/// Reads the page that has `offset`. Returns `false` if it may be a hole.
fn reaches_disk(file: BorrowedFd<'_>, offset: i64) -> Result<bool, Errno> {
    let (mut page, begun) = (Page([0; 4096]), clock::now());
    pread(file, &mut page.0, offset - offset % PAGE_LEN)?;
    Ok(page.0 != [0; 4096] || clock::now().since(begun) > HOLE_TIME_MAX)
}

fn open_device(number: u64) -> Option<File> {
    let link = fs::read_link(format!(
        "/sys/dev/block/{}:{}",
        major(number),
        minor(number)
    ))
    .ok()?;
    let device = open(&Path::new("/dev").join(link.file_name()?)).ok()?;
    (device.metadata().ok()?.rdev() == number).then_some(device)
}

/// Wraps a backend, and records the start of each disk operation in that disk's latency meter. The caller must pass
/// each completion to [`note_completion`].
pub struct Metered<'a> {
    now: Instant,
    backend: &'a mut dyn Backend,
}

impl<'a> Metered<'a> {
    /// For the operations that are submitted `now`.
    pub fn new(now: Instant, backend: &'a mut dyn Backend) -> Self {
        Self { now, backend }
    }
}

/// Stops the time of an operation that was submitted through [`Metered`].
pub fn note_completion(now: Instant, op: &Op) {
    if let Some((meter, kind, len)) = request_of(op) {
        lock(meter).end(now, kind, len as u64);
    } else if let Op::Zero { file, len, .. } = op {
        lock(&file.open.probes.meter).note_zeroes(now, *len);
    }
}

/// The meter, kind and length under which `op` is timed. A durable write counts as a flush. `None` if it is not timed.
fn request_of(op: &Op) -> Option<(&Mutex<DiskMeter>, RequestKind, usize)> {
    let (file, kind, len) = match op {
        Op::Write {
            file,
            payload,
            durable,
            ..
        } => match durable {
            true => (file, RequestKind::Flush, payload.len()),
            false => (file, RequestKind::Write, payload.len()),
        },
        Op::Read { file, buf, .. } => (file, RequestKind::Read, buf.len()),
        Op::Sync { file } => (file, RequestKind::Flush, 0),
        _ => return None,
    };
    Some((&file.open.probes.meter, kind, len))
}

impl Backend for Metered<'_> {
    fn submit(&mut self, token: Token, op: Op) -> OpKey {
        if let Some((meter, kind, _)) = request_of(&op) {
            lock(meter).begin(self.now, kind);
        }
        self.backend.submit(token, op)
    }

    fn kind(&self) -> BackendKind {
        self.backend.kind()
    }

    fn waker(&self) -> Waker {
        self.backend.waker()
    }

    fn adopt(&self, fd: OwnedFd) -> Result<Socket, Errno> {
        self.backend.adopt(fd)
    }

    fn cancel(&mut self, key: OpKey) {
        self.backend.cancel(key);
    }

    fn turn(&mut self, wait: Wait, done: &mut Vec<Completion>) -> Result<(), Errno> {
        self.backend.turn(wait, done)
    }

    fn in_flight(&self) -> usize {
        self.backend.in_flight()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::tests::scratch::{Scratch, reopen};

    #[test]
    fn a_closed_disk_is_free_although_it_is_probed_all_the_time() {
        let scratch = Scratch::on_disk();
        let path = scratch.path("a.img");
        fs::write(&path, [1; 8192]).unwrap();
        for _ in 0..10 {
            let disk = reopen(&path);
            let (probe, open) = (DiskProbe::of(&disk), Arc::downgrade(&disk.file().open));
            std::thread::scope(|threads| {
                threads.spawn(|| (0..20).for_each(|_| probe.run().unwrap()));
                probe.run().unwrap();
                close([disk]);
                assert_eq!(open.strong_count(), 0);
            });
        }
    }
}
