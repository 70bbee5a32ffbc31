//! What dead nodes leave: their disks and their logs. Looking at these changes nothing for a node that starts again.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use nix::fcntl::OFlag;

use super::{Cluster, NAMES, NODES};
use crate::fault_disk::size;
use crate::pattern::BLOCK_LEN;

/// The bytes of a disk.
pub enum Image {
    Memory(Vec<u8>),
    /// Opened for direct I/O, as the daemons do: so nothing of it stays in the page cache.
    Direct(File),
}

impl Image {
    pub fn open(path: &Path) -> io::Result<Self> {
        let mut options = File::options();
        options.read(true).custom_flags(OFlag::O_DIRECT.bits());
        options.open(path).map(Self::Direct)
    }

    pub fn size(&self) -> io::Result<u64> {
        match self {
            Self::Memory(bytes) => Ok(bytes.len() as u64),
            Self::Direct(file) => Ok(file.metadata()?.len()),
        }
    }

    /// Reads whole blocks.
    pub fn read(&self, offset: u64, len: u64) -> io::Result<Vec<u8>> {
        let [start, len] = [offset, len].map(size);
        match self {
            Self::Memory(bytes) => {
                let part = bytes.get(start..start + len);
                Ok(part.ok_or(io::ErrorKind::UnexpectedEof)?.to_vec())
            }
            Self::Direct(file) => {
                let mut buffer = vec![0; len + BLOCK_LEN];
                let padding = buffer.as_ptr().align_offset(BLOCK_LEN);
                let aligned = &mut buffer[padding..padding + len];
                file.read_exact_at(aligned, offset)?;
                Ok(aligned.to_vec())
            }
        }
    }
}

impl Cluster {
    /// The data and the metadata of a data node.
    pub fn images(&self, node: usize) -> io::Result<[Image; 2]> {
        Ok(match self.disks.get(node) {
            Some(disks) => disks.each_ref().map(|disk| Image::Memory(disk.bytes())),
            None => [
                Image::open(&self.disk(node))?,
                Image::open(&self.meta(node))?,
            ],
        })
    }

    /// What all processes of a node have logged; empty before its first start.
    pub fn log_text(&self, node: usize) -> String {
        String::from_utf8_lossy(&fs::read(self.log(node)).unwrap_or_default()).into_owned()
    }

    /// The end of each node's log, for the message of a failure.
    pub fn logs(&self) -> String {
        let tail = |node: usize| {
            let text = self.log_text(node);
            let lines: Vec<&str> = text.lines().collect();
            let last = lines[lines.len().saturating_sub(25)..].join("\n");
            format!("-- {}\n{last}\n", NAMES[node])
        };
        (0..NODES).map(tail).collect()
    }
}
