//! An open metadata area of a replica, for programs that read or change it outside the daemon's replication engine. The
//! area is a file or device of its own, or is *internal*: it then follows the data on the first volume's disk. Offsets
//! count from the beginning of the area, so callers need not distinguish the two.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::FileExt;

use nix::fcntl::Flock;
use replicator::types::{ByteLen, ByteOffset};

/// The part of a file or device from `origin` to its end.
#[derive(Debug)]
pub struct MetaArea {
    file: Handle,
    origin: ByteOffset,
}

#[derive(Debug)]
enum Handle {
    Plain(File),
    Locked(Flock<File>),
}

impl MetaArea {
    /// The area that begins at `origin` of `file`.
    pub fn new(file: File, origin: ByteOffset) -> Self {
        let file = Handle::Plain(file);
        Self { file, origin }
    }

    /// Like [`Self::new`]. The lock is held as long as the area is open.
    pub fn locked(file: Flock<File>, origin: ByteOffset) -> Self {
        let file = Handle::Locked(file);
        Self { file, origin }
    }

    /// The whole file or device.
    pub fn file(&self) -> &File {
        match &self.file {
            Handle::Plain(file) => file,
            Handle::Locked(file) => file,
        }
    }

    /// Where the area begins in [`Self::file`].
    pub fn origin(&self) -> ByteOffset {
        self.origin
    }

    /// Its length now.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn measure(&self) -> io::Result<ByteLen> {
        let end = self.file().seek(SeekFrom::End(0))?;
        Ok(ByteLen(end.saturating_sub(self.origin.0)))
    }

    /// Makes what was written durable.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn sync_all(&self) -> io::Result<()> {
        self.file().sync_all()
    }
}

impl FileExt for MetaArea {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file().read_at(bytes, self.origin.0 + offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.file().write_at(bytes, self.origin.0 + offset)
    }
}
