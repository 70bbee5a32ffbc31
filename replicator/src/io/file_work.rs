//! File operations by ordinary blocking system calls, for both I/O backends. They run either *inline*, on the event
//! loop's thread, if the file is in memory, or on a pool of threads ([`super::file_pool`]).
//!
//! This is used where io_uring does not help: it is forbidden, it lacks the operation, or the file has no asynchronous
//! direct I/O, so that each operation would occupy one of io_uring's kernel threads anyway.

use std::ops::Range;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::stat::fstat;
use nix::sys::statfs::fstatfs;
use nix::sys::uio::{pread, pwrite};
use nix::unistd::{Whence, fdatasync, lseek};

use super::disk::of_flush;
use super::file_pool::Pool;
use super::op::{Completion, Done, FileRoute, IoFile, Op, Token, ZeroMode};
use super::probe::ZFS_MAGIC;
use super::waker::Waker;
use super::zeroed::KnownExtent;
use super::{sys, thin};

/// Runs file operations of both kinds and collects their completions.
pub(super) struct FileWork {
    waker: Waker,
    inline: Vec<(Token, Op)>,
    /// Total length of the operations in `inline`.
    inline_bytes: usize,
    /// Created when the first operation needs a thread.
    pool: Option<Pool>,
    /// Operations in the pool whose completions have not been collected.
    in_pool: usize,
}

impl FileWork {
    pub(super) fn new(waker: Waker) -> Self {
        Self {
            waker,
            inline: Vec::new(),
            inline_bytes: 0,
            pool: None,
            in_pool: 0,
        }
    }

    pub(super) fn submit(&mut self, token: Token, op: Op, route: FileRoute) {
        if route == FileRoute::Inline {
            self.inline_bytes += op.wanted();
            self.inline.push((token, op));
        } else {
            self.in_pool += 1;
            self.pool
                .get_or_insert_with(|| Pool::new(&self.waker, Box::new(execute)))
                .push(token, op);
        }
    }

    pub(super) fn in_flight(&self) -> usize {
        self.inline.len() + self.in_pool
    }

    /// Bytes that `run_inline` will move; everything else waits meanwhile.
    pub(super) fn inline_bytes(&self) -> usize {
        self.inline_bytes
    }

    /// Number of operations that `run_inline` will carry out.
    pub(super) fn inline_len(&self) -> usize {
        self.inline.len()
    }

    /// Removes one inline operation, so that it can be carried out in another way.
    pub(super) fn take_inline(&mut self) -> Option<(Token, Op)> {
        let (token, op) = self.inline.pop()?;
        self.inline_bytes -= op.wanted();
        Some((token, op))
    }

    pub(super) fn run_inline(&mut self, done: &mut Vec<Completion>) {
        self.inline_bytes = 0;
        done.extend(self.inline.drain(..).map(|(token, op)| execute(token, op)));
    }

    pub(super) fn collect(&mut self, done: &mut Vec<Completion>) {
        if let Some(pool) = self.pool.as_ref().filter(|_| self.in_pool > 0) {
            let before = done.len();
            pool.collect(done);
            self.in_pool -= done.len() - before;
        }
    }
}

/// Carries out a file operation completely, on this thread.
fn execute(token: Token, mut op: Op) -> Completion {
    let result = match &mut op {
        Op::Read { file, offset, buf } => read_all(file, *offset, buf.as_mut()),
        Op::Write {
            file,
            offset,
            payload,
            durable,
        } => write_all(file, *offset, payload).and_then(|count| {
            if *durable {
                sync(file).map(|()| count).map_err(of_flush)
            } else {
                Ok(count)
            }
        }),
        Op::Sync { file } => sync(file).map(|()| 0),
        Op::Zero {
            file,
            offset,
            len,
            mode,
        } => zero(file, *offset, *len, *mode).map(|()| 0),
        Op::FindExtents {
            file,
            offset,
            len,
            count_max,
            data_step,
            found,
        } => find_extents(file, *offset, *len, *count_max, *data_step, found).map(|()| found.len()),
        Op::Recv { .. }
        | Op::Send { .. }
        | Op::Accept { .. }
        | Op::Connect { .. }
        | Op::Readable { .. } => {
            unreachable!("a socket operation has no file route")
        }
    };
    Completion {
        token,
        op,
        result: result.map(Done::Count),
    }
}

pub(super) fn read_all(file: &IoFile, offset: u64, buf: &mut [u8]) -> Result<usize, Errno> {
    repeat(buf.len(), |moved| {
        pread(file, &mut buf[moved..], position(offset, moved)?)
    })
}

pub(super) fn write_all(file: &IoFile, offset: u64, bytes: &[u8]) -> Result<usize, Errno> {
    repeat(bytes.len(), |moved| {
        pwrite(file, &bytes[moved..], position(offset, moved)?)
    })
}

fn sync(file: &IoFile) -> Result<(), Errno> {
    fdatasync(file)
}

fn zero(file: &IoFile, offset: u64, len: u64, mode: ZeroMode) -> Result<(), Errno> {
    if mode == ZeroMode::Discard {
        return thin::zero(file, offset, len);
    }
    let len = i64::try_from(len).map_err(|_| Errno::EFBIG)?;
    fallocate(file, zero_flags(mode), position(offset, 0)?, len)
}

/// Lists the extents of a range. Each step asks where the next data begins, so only what the filesystem calls a
/// hole counts as zeroes. A write that lands meanwhile may be seen or not, as by any other reader.
fn find_extents(
    file: &IoFile,
    offset: u64,
    len: u64,
    count_max: usize,
    data_step: Option<u64>,
    found: &mut Vec<KnownExtent>,
) -> Result<(), Errno> {
    // Several releases of ZFS report holes in place of data that were just written, and a backup would lack them.
    if fstatfs(file)?.filesystem_type().0 == ZFS_MAGIC {
        return Err(Errno::EOPNOTSUPP);
    }
    let end = offset.checked_add(len).ok_or(Errno::EFBIG)?;
    let mut at = offset;
    while at < end && found.len() < count_max {
        let data = match lseek(file, position(at, 0)?, Whence::SeekData) {
            // No data from here to the end of the file. What a truncated file has lost is no hole.
            Err(Errno::ENXIO) => fstat(file)?.st_size,
            result => result?,
        };
        let data = u64::try_from(data).unwrap_or(at).clamp(at, end);
        if data > at {
            add_zeroes(file, at..data, count_max, found);
            at = data;
            continue;
        }
        let hole = match data_step {
            Some(step) => at.saturating_add(step),
            None => u64::try_from(lseek(file, position(at, 0)?, Whence::SeekHole)?).unwrap_or(end),
        };
        let hole = hole.clamp(at + 1, end);
        found.push(KnownExtent {
            len: hole - at,
            is_zero: false,
            is_unmapped: false,
        });
        at = hole;
    }
    Ok(())
}

/// Adds the extents of a range without data. Some of its zeroes may take space, but `SEEK_HOLE` calls all of them
/// holes.
fn add_zeroes(file: &IoFile, mut rest: Range<u64>, count_max: usize, found: &mut Vec<KnownExtent>) {
    while !rest.is_empty() && found.len() < count_max {
        // If the filesystem does not tell, nothing counts as allocated.
        let allocated = sys::first_allocated(file, &rest).ok().flatten();
        let allocated = allocated.unwrap_or(rest.end..rest.end);
        let is_unmapped = allocated.start > rest.start;
        let end = if is_unmapped {
            allocated.start
        } else {
            allocated.end
        };
        found.push(KnownExtent {
            len: end - rest.start,
            is_zero: true,
            is_unmapped,
        });
        rest.start = end;
    }
}

/// The flags of `fallocate(2)` for `mode`.
pub(super) fn zero_flags(mode: ZeroMode) -> FallocateFlags {
    let what = match mode {
        ZeroMode::Punch => FallocateFlags::FALLOC_FL_PUNCH_HOLE,
        ZeroMode::Zero => FallocateFlags::FALLOC_FL_ZERO_RANGE,
        ZeroMode::Discard => {
            unreachable!("thin volumes are zeroed by threads, and not by fallocate")
        }
    };
    what | FallocateFlags::FALLOC_FL_KEEP_SIZE
}

fn position(offset: u64, moved: usize) -> Result<i64, Errno> {
    offset
        .checked_add(moved as u64)
        .and_then(|position| i64::try_from(position).ok())
        .ok_or(Errno::EFBIG)
}

/// Repeats `step` until `wanted` bytes are moved or one step moves nothing.
fn repeat(
    wanted: usize,
    mut step: impl FnMut(usize) -> Result<usize, Errno>,
) -> Result<usize, Errno> {
    let mut moved = 0;
    while moved < wanted {
        match step(moved) {
            Ok(0) => break,
            Ok(count) => moved += count,
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(moved)
}
