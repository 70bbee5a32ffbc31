//! Reads from real disks what is needed to decide whether a disk is the one that a replica's metadata belong to.
//!
//! The metadata record the identity of each disk and samples of its blocks ([`Evidence`]). The comparison itself does
//! no I/O, and asks a [`Candidate`]; [`OfferedDisk`] implements that for a file or block device. An attach and `twinadm
//! repair-md` both use it, so they judge a disk alike.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use replicator::meta::evidence::{Candidate, Evidence};
use replicator::meta::page::PageBytes;
use replicator::meta::{PAGE_LEN, Superblock};
use replicator::types::{BLOCK_LEN, BlockCount, BlockIndex, DeviceIdentity};

use crate::config::MetaPlace;
use crate::disk_identity;
use crate::disk_owner::is_blank;
use crate::files::{entries, open_with};

/// The samples that the metadata at `meta` record. A page that cannot be read counts as damaged.
pub fn recorded(superblock: &Superblock, meta: &MetaPlace) -> Evidence {
    Evidence::new(superblock, |offset| {
        read_page(&meta.path, meta.origin.0 + offset.0).ok()
    })
}

/// A file or block device to examine.
#[derive(Debug)]
pub struct OfferedDisk<'p> {
    configured: &'p Path,
    opened: PathBuf,
    identity: DeviceIdentity,
}

impl<'p> OfferedDisk<'p> {
    /// A disk that the configuration names by `configured`. It is read through the path `opened`, which may be
    /// `/proc/self/fd/N` of a disk that is open already.
    pub fn new(configured: &'p Path, opened: PathBuf, identity: DeviceIdentity) -> Self {
        Self {
            configured,
            opened,
            identity,
        }
    }

    /// The disk at `other`, as if the configured path led to it. This lets the comparison test whether another disk
    /// matches the samples, too. `None` unless `other` is a file or block device, since opening a FIFO would block.
    pub fn in_place_of(&self, other: &Path) -> Option<Self> {
        let kind = fs::metadata(other).ok()?.file_type();
        (kind.is_file() || kind.is_block_device())
            .then(|| Self::new(self.configured, other.to_owned(), disk_identity::at(other)))
    }
}

impl Candidate for OfferedDisk<'_> {
    fn identity(&self) -> DeviceIdentity {
        self.identity.clone()
    }

    fn path(&self) -> &[u8] {
        self.configured.as_os_str().as_bytes()
    }

    fn read(&self, block: BlockIndex) -> Option<PageBytes> {
        read_page(&self.opened, block.0 * BLOCK_LEN).ok()
    }

    fn is_blank(&self, blocks: BlockCount) -> Option<bool> {
        is_blank(&self.opened, blocks.bytes()).ok()
    }

    /// A checksum of the hardware path at which the disk is plugged in; 0 if that is unknown, as for a file.
    fn location(&self) -> u32 {
        disk_identity::location(&self.opened).unwrap_or(0)
    }

    /// All block devices that are plugged in at `location`.
    fn disks_at(&self, location: u32) -> Vec<Self> {
        let devices = entries(Path::new("/sys/class/block"));
        let paths = devices.filter_map(|device| Some(Path::new("/dev").join(device.file_name()?)));
        paths
            .filter(|path| disk_identity::location(path) == Some(location))
            .filter_map(|path| self.in_place_of(&path))
            .collect()
    }
}

/// Reads past the page cache where possible, since that may still hold the content of the previous disk.
fn read_page(path: &Path, offset: u64) -> io::Result<PageBytes> {
    #[repr(align(4096))]
    struct Aligned(PageBytes);

    let mut page = Aligned([0; PAGE_LEN]);
    let mut read = |flags| open_with(path, flags)?.read_exact_at(&mut page.0, offset);
    match read(OFlag::O_DIRECT) {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => read(OFlag::empty())?,
        result => result?,
    }
    Ok(page.0)
}
