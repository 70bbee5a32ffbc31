//! Reads a replica's metadata area (the file or device range with its superblocks, activity log and bitmap) without
//! changing it or keeping a lock. So it also works while the daemon has the replica attached, as for `dump-md`.

use std::io;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg, OFlag};
use replicator::meta::{Inspection, Inspector};
use twinblk_api::{Code, ErrorReport};
pub(crate) use twinblk_host::bad_sectors::read;
use twinblk_host::config::MetaPlace;
use twinblk_host::files::open_with;
use twinblk_host::meta_area::MetaArea;

use crate::tasks::replica::create_md::{failed, is_device};

/// How often a damaged area that is in use is read: a page that was caught half written is whole the next time.
const LOOKS_MAX: u32 = 3;

/// The result of reading an area.
pub(crate) struct Seen {
    pub(crate) inspection: Inspection,
    /// Its lock was held meanwhile, so parts may be from different moments.
    pub(crate) in_use: bool,
}

/// An open area.
pub(crate) struct Area {
    area: MetaArea,
    path: PathBuf,
}

impl Area {
    /// Opens the area without a lock, so it can be read while it is in use, and keeps no other program out.
    pub(crate) fn open(place: &MetaPlace) -> Result<Self, ErrorReport> {
        let path = &place.path;
        let refuse = |error: &io::Error| match error.kind() {
            io::ErrorKind::NotFound => missing(path),
            _ => failed(path, error),
        };
        check_kind(path, &std::fs::metadata(path).map_err(|e| refuse(&e))?)?;
        // If it was replaced by a pipe since the check, opening it must not wait.
        let file = open_with(path, OFlag::O_NONBLOCK).map_err(|error| refuse(&error))?;
        check_kind(path, &file.metadata().map_err(|e| refuse(&e))?)?;
        Ok(Self {
            area: MetaArea::new(file, place.origin),
            path: path.to_owned(),
        })
    }

    /// Reads the whole area, again if it is damaged while it is in use.
    pub(crate) fn look(&self) -> Result<Seen, ErrorReport> {
        let mut looks = 1;
        loop {
            let before = self.is_locked();
            let inspection = inspect(&self.area).map_err(|error| self.unreadable(&error))?;
            let in_use = before || self.is_locked();
            if !in_use || !inspection.is_damaged() || looks == LOOKS_MAX {
                return Ok(Seen { inspection, in_use });
            }
            looks += 1;
        }
    }

    /// Whether an attached replica, or a program that changes the area, holds its lock. The lock that this takes
    /// is released at once; a program that needs its own at that moment tries again.
    fn is_locked(&self) -> bool {
        let Ok(again) = self.area.file().try_clone() else {
            return false;
        };
        // An attached replica holds an exclusive lock on a file, but only a shared one on a block device. So test with
        // the weakest lock that conflicts with it.
        let kind = match again.metadata().is_ok_and(|found| found.is_file()) {
            true => FlockArg::LockSharedNonblock,
            false => FlockArg::LockExclusiveNonblock,
        };
        matches!(Flock::lock(again, kind), Err((_, Errno::EWOULDBLOCK)))
    }

    fn unreadable(&self, error: &io::Error) -> ErrorReport {
        let what = format!("{} cannot be read", self.path.display());
        match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                let why = "it became shorter while it was read";
                Code::DeviceFailed.error(what, why)
            }
            _ => twinblk_host::system_error::report(what, error),
        }
    }
}

/// Reads the area at `place`, which may be in use.
pub(crate) fn inspect_at(place: &MetaPlace) -> Result<Inspection, ErrorReport> {
    Ok(Area::open(place)?.look()?.inspection)
}

/// Reads the whole area once.
pub(crate) fn inspect(file: &MetaArea) -> io::Result<Inspection> {
    let mut inspector = Inspector::new(file.measure()?);
    let mut buffer = Vec::new();
    while let Some(range) = inspector.next_read() {
        buffer.resize(usize::try_from(range.len().0).unwrap_or(0), 0);
        read(file, &mut buffer, range.offset().0)?;
        inspector.feed(&buffer);
    }
    Ok(inspector.finish())
}

fn check_kind(path: &Path, metadata: &std::fs::Metadata) -> Result<(), ErrorReport> {
    let kind = metadata.file_type();
    if kind.is_file() || kind.is_block_device() {
        return Ok(());
    }
    let what = format!("{} cannot hold metadata", path.display());
    let why = "it is neither a regular file nor a block device";
    Err(Code::DeviceUnusable.error(what, why))
}

/// The error for a path where nothing exists. A missing device should have been made; a missing file only means that
/// there are no metadata yet.
pub(crate) fn missing(path: &Path) -> ErrorReport {
    let what = format!("{} does not exist", path.display());
    if is_device(path) {
        let why = "it is named as `meta` in the resource's file";
        Code::DeviceUnusable.error(what, why)
    } else {
        Code::NoMetadata.error(what, "no metadata was created there")
    }
}

/// Random id of this boot; `None` if the kernel does not say.
pub(crate) fn boot_id() -> Option<u128> {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let digits: String = text.trim().split('-').collect();
    u128::from_str_radix(&digits, 16).ok()
}
