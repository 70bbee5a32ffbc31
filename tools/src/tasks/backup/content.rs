//! The two sources from which a backup reads a volume. Both implement [`Content`], which lists the ranges worth reading
//! and reads them.
//!
//! - [`Disk`]: a snapshot on this host, as a file or block device. For an LVM thin snapshot, a [`Delta`] from
//!   `thin_delta` tells which ranges are mapped or changed; otherwise only holes are skipped.
//! - [`Export`]: an NBD export of the daemon or of QEMU, for a volume without snapshots. Holes are found by NBD block
//!   status.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use twinblk_api::{Code, ErrorReport};
use twinblk_host::files::open_direct;
use twinblk_host::guarded::Guarded;
use twinblk_host::image;

use super::copy::Content;
use super::error::Result;
use super::extents::{self, Extents};
use super::thin::Delta;
use crate::client::nbd::Nbd;
use crate::tasks::advice::cannot;

/// A file or a device.
pub(super) struct Disk {
    file: File,
    path: PathBuf,
    delta: Option<Delta>,
}

impl Disk {
    /// Opens it past the page cache, whose readahead would also read what has not changed.
    pub(super) fn open(path: &Path, delta: Option<Delta>) -> Result<Self> {
        Ok(Self {
            file: open_direct(path).map_err(cannot("read", path))?,
            path: path.to_owned(),
            delta,
        })
    }

    fn next_data(&self, from: u64) -> Result<Option<Range<u64>>> {
        image::next_extent(&self.file, from).map_err(cannot("read", &self.path))
    }
}

impl Content for Disk {
    fn extents(&self, size: u64) -> Result<Extents<'_>> {
        match &self.delta {
            Some(delta) => delta.extents(size),
            None => Ok(extents::allocated(size, |from| self.next_data(from))),
        }
    }

    fn read_at(&self, offset: u64, data: &mut [u8]) -> Result<()> {
        self.file
            .read_exact_at(data, offset)
            .map_err(cannot("read", &self.path))
    }
}

/// A volume as a guest reads it: the daemon checks its checksums, and gets a bad block from the peer.
pub(super) struct Export {
    volume: u16,
    /// At least one. A range is skipped only if each connection, asked in turn, reports a hole: QEMU's answer can be
    /// wrong once, if it races with a discard of the guest.
    connections: Guarded<Vec<Nbd>>,
    /// The first error of a read. The reads that were queued behind it get it, too, instead of a timeout each.
    failure: OnceLock<ErrorReport>,
}

impl Export {
    pub(super) fn new(volume: u16, connections: Vec<Nbd>) -> Self {
        Self {
            volume,
            connections: Guarded::new(connections),
            failure: OnceLock::new(),
        }
    }

    pub(super) fn size(&self) -> u64 {
        self.connections.lock()[0].size()
    }

    fn unreadable(&self, error: &io::Error) -> ErrorReport {
        Code::BackupRefused
            .error(
                format!("cannot read volume {}", self.volume),
                error.to_string(),
            )
            .next("twinadm status shows the state of its disks")
    }
}

impl Content for Export {
    fn extents(&self, size: u64) -> Result<Extents<'_>> {
        Ok(extents::allocated(size, |from| {
            let found: io::Result<Vec<_>> = self
                .connections
                .lock()
                .iter_mut()
                .map(|it| it.next_data(from))
                .collect();
            Ok(found
                .map_err(|it| self.unreadable(&it))?
                .into_iter()
                .flatten()
                .min_by_key(|it| it.start))
        }))
    }

    fn read_at(&self, offset: u64, data: &mut [u8]) -> Result<()> {
        let mut connections = self.connections.lock();
        if self.failure.get().is_none()
            && let Err(error) = connections[0].read_at(offset, data)
        {
            self.failure.get_or_init(|| self.unreadable(&error));
        }
        self.failure.get().cloned().map_or(Ok(()), Err)
    }
}
