//! The load generator of `twinadm bench`: issues direct I/O to a file or device from one thread for each unit of queue
//! depth, and records the latency of each request.
//!
//! Existing data never change. A [`Target`] is read only, is a scratch file, or is rewritten with its own bytes.

use std::fs::{File, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;
use std::{fmt, thread};

use nix::fcntl::OFlag;
use replicator::types::{Histogram, SplitMix64};
use twinblk_host::files::open_with;

use crate::context::clock::now;

/// Alignment in bytes that is enough for direct I/O on any disk.
const ALIGN: usize = 4096;
/// Bytes per write while a new file is filled.
const FILL_LEN: usize = 1 << 20;

/// What one request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Read,
    Write,
    /// Each write is made durable before the next one begins.
    WriteFlush,
}

/// One case to measure: which requests, of what size, and how many at once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Job {
    pub(crate) name: &'static str,
    pub(super) kind: Kind,
    pub(crate) block_len: usize,
    pub(crate) depth: usize,
}

impl Job {
    pub(crate) const fn new(
        name: &'static str,
        kind: Kind,
        block_len: usize,
        depth: usize,
    ) -> Self {
        Self {
            name,
            kind,
            block_len,
            depth,
        }
    }

    pub(crate) fn writes(&self) -> bool {
        self.kind != Kind::Read
    }

    /// Byte offset of request number `turn` of `thread` on a target of `len` bytes; the same in every run.
    pub(crate) fn offset(&self, thread: u64, turn: u64, len: u64) -> u64 {
        let blocks = (len / self.block_len as u64).max(1);
        let block = if self.is_sequential() {
            // The threads of a stream take turns, so that none writes what another has just put into a cache.
            turn * self.depth as u64 + thread
        } else {
            SplitMix64::first(thread << 40 | turn)
        };
        block % blocks * self.block_len as u64
    }

    /// Blocks larger than 4 KiB are accessed in order, others at random.
    fn is_sequential(&self) -> bool {
        self.block_len > ALIGN
    }
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.kind {
            Kind::Read => "reads",
            Kind::Write => "writes",
            Kind::WriteFlush => "writes, each flushed",
        };
        let order = if self.is_sequential() {
            "in order"
        } else {
            "at random"
        };
        let (kib, depth) = (self.block_len / 1024, self.depth);
        write!(f, "{what} of {kib} KiB {order}, {depth} at a time")
    }
}

/// Latencies of all requests of one case, and how long it was measured.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measured {
    pub(crate) latencies: Histogram,
    pub(crate) time: Duration,
}

/// The file or device that is measured.
#[derive(Debug)]
pub(crate) struct Target {
    file: File,
    len: u64,
    writes: Writes,
}

/// What may be written to a [`Target`].
#[derive(Debug)]
enum Writes {
    Nothing,
    /// The file was created for the measurement. It is unlinked already, and disappears with the process.
    Anything,
    /// The bytes that are there already, of which this is a copy.
    Same(Buffer),
}

impl Target {
    /// Opens an existing path for reading only; if there is none, creates a file of `size` bytes.
    pub(crate) fn open(path: &Path, size: u64) -> io::Result<Self> {
        let direct = OFlag::O_DIRECT.bits();
        match open_with(path, OFlag::O_DIRECT) {
            Ok(mut file) => {
                let len = file.seek(SeekFrom::End(0))?;
                if len < FILL_LEN as u64 {
                    return Err(io::Error::other("it is shorter than 1 MiB"));
                }
                Ok(Self {
                    file,
                    len,
                    writes: Writes::Nothing,
                })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let file = OpenOptions::new()
                    .read(true)
                    .write(true)
                    .create_new(true)
                    .custom_flags(direct)
                    .open(path)?;
                std::fs::remove_file(path)?;
                let target = Self {
                    file,
                    len: size - size % FILL_LEN as u64,
                    writes: Writes::Anything,
                };
                target.fill()?;
                Ok(target)
            }
            Err(error) => Err(error),
        }
    }

    /// Opens an existing path, whose first `len` bytes are written again as they are. Nobody else may write them
    /// meanwhile.
    pub(crate) fn rewriting(path: &Path, len: usize) -> io::Result<Self> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(OFlag::O_DIRECT.bits())
            .open(path)?;
        let mut region = Buffer::new(len);
        file.read_exact_at(region.bytes_mut(), 0)?;
        Ok(Self {
            file,
            len: len as u64,
            writes: Writes::Same(region),
        })
    }

    pub(crate) fn may_write(&self) -> bool {
        !matches!(self.writes, Writes::Nothing)
    }

    /// Writes one block at `at`: `noise`, or the original bytes if the target's data must stay.
    fn write(&self, noise: &Buffer, at: u64) -> io::Result<()> {
        let bytes = match &self.writes {
            Writes::Same(region) => (usize::try_from(at).ok())
                .and_then(|start| region.bytes().get(start..start + noise.len))
                .ok_or(io::ErrorKind::InvalidInput)?,
            Writes::Nothing | Writes::Anything => noise.bytes(),
        };
        self.file.write_all_at(bytes, at)
    }

    /// Writes the whole file once: blocks that were never written are slower to write and faster to read than
    /// those of a volume.
    fn fill(&self) -> io::Result<()> {
        let mut buffer = Buffer::new(FILL_LEN);
        for (seed, at) in (0..).zip((0..self.len).step_by(FILL_LEN)) {
            buffer.scramble(seed);
            self.file.write_all_at(buffer.bytes(), at)?;
        }
        self.file.sync_all()
    }

    /// Keeps `job.depth` requests under way for `time`.
    pub(crate) fn run(&self, job: &Job, time: Duration) -> io::Result<Measured> {
        let began = now();
        let end = began + time;
        let results: Vec<io::Result<Histogram>> = thread::scope(|scope| {
            let threads: Vec<_> = (0..job.depth)
                .map(|index| scope.spawn(move || self.one_thread(job, index as u64, end)))
                .collect();
            let died = || io::Error::other("a thread of the measurement panicked");
            threads
                .into_iter()
                .map(|thread| thread.join().unwrap_or_else(|_| Err(died())))
                .collect()
        });
        let mut measured = Measured {
            latencies: Histogram::default(),
            time: now().duration_since(began),
        };
        for result in results {
            measured.latencies.merge(&result?);
        }
        Ok(measured)
    }

    /// Issues one request after another as `thread` until `end`, and returns their latencies.
    fn one_thread(&self, job: &Job, thread: u64, end: std::time::Instant) -> io::Result<Histogram> {
        let mut latencies = Histogram::default();
        let mut buffer = Buffer::new(job.block_len);
        buffer.scramble(thread);
        let mut turn = 0_u64;
        loop {
            let at = job.offset(thread, turn, self.len);
            turn += 1;
            let started = now();
            match job.kind {
                Kind::Read => self.file.read_exact_at(buffer.bytes_mut(), at)?,
                Kind::Write => self.write(&buffer, at)?,
                Kind::WriteFlush => {
                    self.write(&buffer, at)?;
                    self.file.sync_data()?;
                }
            }
            let done = now();
            let nanos = done.duration_since(started).as_nanos();
            latencies.add(u64::try_from(nanos).unwrap_or(u64::MAX));
            if done >= end {
                return Ok(latencies);
            }
        }
    }
}

/// Memory aligned for direct I/O.
#[derive(Debug)]
pub(crate) struct Buffer {
    memory: Vec<u8>,
    start: usize,
    len: usize,
}

impl Buffer {
    pub(crate) fn new(len: usize) -> Self {
        let memory = vec![0; len + ALIGN];
        let start = memory.as_ptr().align_offset(ALIGN);
        Self { memory, start, len }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.memory[self.start..self.start + self.len]
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..self.start + self.len]
    }

    /// Fills the buffer with bytes that a disk can neither compress nor take for zeroes.
    pub(crate) fn scramble(&mut self, seed: u64) {
        for (index, word) in (0_u64..).zip(self.bytes_mut().as_chunks_mut::<8>().0) {
            *word = SplitMix64::first(seed << 32 | index).to_le_bytes();
        }
    }
}

#[cfg(test)]
mod tests {
    use test_common::TestDir;

    use super::*;

    #[test]
    fn the_requests_of_a_stream_are_in_order_and_do_not_overlap() {
        let job = Job::new("stream", Kind::Write, 1 << 20, 2);
        let mebibyte = |(thread, turn)| job.offset(thread, turn, 3 << 20) >> 20;
        assert_eq!([(0, 0), (1, 0), (0, 1), (1, 1)].map(mebibyte), [0, 1, 2, 0]);
    }

    #[test]
    fn a_disk_that_is_rewritten_keeps_its_data() {
        // Direct I/O needs a disk, and /tmp may be memory.
        let dir = TestDir::under(Path::new("/var/tmp"), "rewriting");
        let path = dir.join("disk");
        let mut data = Buffer::new(256 << 10);
        data.scramble(7);
        std::fs::write(&path, data.bytes()).unwrap();
        let target = Target::rewriting(&path, 128 << 10).unwrap();
        for (kind, block_len) in [(Kind::WriteFlush, 4096), (Kind::Write, 64 << 10)] {
            let measured = target.run(&Job::new("job", kind, block_len, 4), Duration::ZERO);
            assert!(measured.unwrap().latencies.total() >= 4);
        }
        let beyond = Job::new("job", Kind::Write, 256 << 10, 1);
        target.run(&beyond, Duration::ZERO).unwrap_err();
        assert!(std::fs::read(&path).unwrap() == data.bytes());
    }
}
