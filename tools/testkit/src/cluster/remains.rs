//! What dead nodes leave: their disks and their logs. Looking at these changes nothing for a node that starts again.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use nix::fcntl::OFlag;

use super::{Cluster, NAMES, NODES};
use crate::pattern::BLOCK_LEN;

/// The bytes of a disk.
pub enum Image {
    Memory(Vec<u8>),
    /// Opened for direct I/O, as the daemons do: so nothing of it stays in the page cache.
    Direct(File),
}

impl Image {
    fn open(path: &Path) -> io::Result<Self> {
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

    /// Reads whole blocks, into `buffer` if they are not in memory.
    pub fn read<'a>(
        &'a self,
        offset: u64,
        len: u64,
        buffer: &'a mut Vec<u8>,
    ) -> io::Result<&'a [u8]> {
        let number = |it| usize::try_from(it).map_err(io::Error::other);
        let len = number(len)?;
        match self {
            Self::Memory(bytes) => {
                let start = number(offset)?;
                let part = bytes.get(start..start + len);
                part.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
            }
            Self::Direct(file) => {
                buffer.resize(len + BLOCK_LEN, 0);
                let address = buffer.as_ptr().addr();
                let start = address.next_multiple_of(BLOCK_LEN) - address;
                let aligned = &mut buffer[start..start + len];
                file.read_exact_at(aligned, offset)?;
                Ok(aligned)
            }
        }
    }
}

impl Cluster {
    /// The data of a data node.
    pub fn data_image(&self, node: usize) -> io::Result<Image> {
        match self.disks.get(node) {
            Some([data, _]) => Ok(Image::Memory(data.bytes())),
            None => Image::open(&self.disk(node)),
        }
    }

    /// Its metadata.
    pub fn meta_image(&self, node: usize) -> io::Result<Image> {
        match self.disks.get(node) {
            Some([_, meta]) => Ok(Image::Memory(meta.bytes())),
            None => Image::open(&self.meta(node)),
        }
    }

    /// The name of each node, and what all its processes have logged.
    pub fn full_logs(&self) -> io::Result<Vec<(&'static str, String)>> {
        let log = |node: usize| {
            let bytes = fs::read(self.log(node))?;
            Ok((NAMES[node], String::from_utf8_lossy(&bytes).into_owned()))
        };
        (0..NODES).map(log).collect()
    }

    /// The end of each node's log, for the message of a failure.
    pub fn logs(&self) -> String {
        let tail = |node: usize| {
            let text = fs::read_to_string(self.log(node)).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            let last = lines[lines.len().saturating_sub(25)..].join("\n");
            format!("-- {}\n{last}\n", NAMES[node])
        };
        (0..NODES).map(tail).collect()
    }
}
