//! The I/O operations ([`Op`]) and their completions, which are the same for both backends, io_uring (the *ring*) and
//! `poll(2)` with threads. This file also has the handles that operations work on: [`IoFile`], and [`Socket`] with its
//! queries of TCP's state.
//!
//! An operation owns what it uses: its descriptor (a counted handle) and its memory. Both come
//! back with the completion, so neither can be closed or reused while the kernel works on them.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{MsgFlags, Shutdown, SockaddrStorage, send, setsockopt, sockopt};

use super::buffer::AlignedBuf;
use super::fua::FuaSupport;
use super::nowait::Nowait;
use super::send_batch::SendBatch;
use super::sys;
use super::zeroed::KnownExtent;
use crate::types::Payload;
use crate::types::slab::Key;

/// The submitter's name for an operation; comes back with its completion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// The backend's name for an operation in flight, for [`super::Backend::cancel`]. The default names an operation
/// that cannot be cancelled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpKey(pub(super) Key);

/// How operations on one file are carried out; decided when it is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileRoute {
    /// On the ring, if there is one: a block device, or a file with asynchronous direct I/O.
    Ring,
    /// By threads: on the ring, each operation would occupy a kernel thread anyway.
    Threads,
    /// At once, by the event loop itself: the file is in memory.
    Inline,
}

/// An open file or block device.
#[derive(Clone, Debug)]
pub struct IoFile {
    pub(super) open: Arc<OpenFile>,
    /// How operations on it are carried out.
    pub route: FileRoute,
}

/// What all handles of a file share.
#[derive(Debug)]
pub(super) struct OpenFile {
    pub(super) fd: OwnedFd,
    /// The latency meter and the lock that the file shares with its health probes.
    pub(super) probes: Arc<super::probe::Shared>,
    /// Whether reads and writes may be tried with `RWF_NOWAIT`.
    nowait: Nowait,
    fua: FuaSupport,
}

impl IoFile {
    /// Takes an open descriptor.
    pub fn new(fd: OwnedFd, route: FileRoute) -> Self {
        Self::with_nowait(fd, route, Nowait::trusted())
    }

    pub(super) fn with_nowait(fd: OwnedFd, route: FileRoute, nowait: Nowait) -> Self {
        let fua = FuaSupport::of(fd.as_fd());
        let open = Arc::new(OpenFile {
            fd,
            probes: Arc::default(),
            nowait,
            fua,
        });
        Self { open, route }
    }

    /// Whether its durable writes may rely on FUA.
    pub fn fua(&self) -> &FuaSupport {
        &self.open.fua
    }

    pub(super) fn raw(&self) -> RawFd {
        self.open.fd.as_raw_fd()
    }
}

impl AsFd for IoFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.open.fd.as_fd()
    }
}

/// What TCP has measured on a connection.
#[derive(Clone, Copy, Debug)]
pub struct TcpPath {
    /// The round trip without queues.
    pub least_round_trip: Duration,
    /// The recent round trip.
    pub round_trip: Duration,
    /// The time so far in which bytes were not acknowledged; it wraps around.
    pub busy_micros: u32,
    /// Bytes of a segment.
    pub segment_len: u64,
}

/// An open socket; closed when the last handle and the last operation on it are gone.
#[derive(Clone, Debug)]
pub struct Socket {
    fd: Arc<OwnedFd>,
}

impl Socket {
    pub(super) fn new(fd: OwnedFd) -> Self {
        Self { fd: Arc::new(fd) }
    }

    pub(super) fn raw(&self) -> RawFd {
        self.fd.as_raw_fd()
    }

    /// Another handle of the socket, with a descriptor of its own.
    ///
    /// # Errors
    /// If no descriptor is left.
    pub fn try_clone(&self) -> std::io::Result<OwnedFd> {
        self.fd.try_clone()
    }

    /// Closes the sending direction. The other end still receives everything that was sent, and then the end of
    /// the stream.
    pub fn end_sending(&self) {
        if let Err(errno) = nix::sys::socket::shutdown(self.raw(), Shutdown::Write) {
            tracing::trace!(%errno, "ending one direction of a socket");
        }
    }

    /// Whether the other end has stopped sending. Over TCP, an end that is gone looks just like this. Reads
    /// nothing and does not wait.
    pub fn has_ended(&self) -> bool {
        self.is_any(PollFlags::from_bits_retain(nix::libc::POLLRDHUP))
    }

    /// Whether the other end of a Unix socket is closed, and has not only stopped sending. Over TCP, true only
    /// once both ends are closed.
    pub fn has_hung_up(&self) -> bool {
        self.is_any(PollFlags::empty())
    }

    /// Bytes sent by TCP that the other host has not acknowledged; it never acknowledges any for a closed
    /// socket. `u64::MAX` if the kernel does not say.
    pub fn unacknowledged_len(&self) -> u64 {
        sys::unacknowledged_len(self).unwrap_or(u64::MAX)
    }

    /// About how many bytes wait on this host for the link, in TCP and in the network device; 0 if the kernel does not
    /// say. Bytes on their way do not count, since a long link has many although it is not full.
    pub fn backlog_len(&self) -> usize {
        sys::unsent_len(self).unwrap_or(0) + sys::queued_packets_len(self).unwrap_or(0)
    }

    /// What TCP has measured; `None` if the kernel does not say.
    pub fn tcp_path(&self) -> Option<TcpPath> {
        let info = sys::tcp_info(self).ok()?;
        // `info` is `struct tcp_info` as 32-bit words: 37 is `tcpi_min_rtt`, 17 `tcpi_rtt`, 42 and 43 `tcpi_busy_time`,
        // of which the low half is used, and 4 `tcpi_snd_mss`. A least round trip of 0 or `u32::MAX` means that there
        // is no measurement.
        (1..u32::MAX).contains(&info[37]).then(|| TcpPath {
            least_round_trip: Duration::from_micros(info[37].into()),
            round_trip: Duration::from_micros(info[17].into()),
            busy_micros: info[42 + usize::from(cfg!(target_endian = "big"))],
            segment_len: info[4].into(),
        })
    }

    /// Limits the bytes that the other host has not acknowledged; `None`: the kernel chooses. Does nothing without
    /// `CAP_NET_ADMIN`, or on a kernel that could not lift the limit again.
    pub fn limit_send_buffer(&self, len: Option<u64>) {
        // The kernel doubles the value.
        let half = len.map(|it| (it / 2).min(1 << 29) as usize);
        let limit = |half| setsockopt(self, sockopt::SndBufForce, &half);
        if let Err(errno) = sys::unlock_buffers(self).and_then(|()| half.map_or(Ok(()), limit)) {
            tracing::trace!(%errno, "limiting the send buffer of a socket");
        }
    }

    /// Whether the socket has any of the poll `events` now.
    fn is_any(&self, events: PollFlags) -> bool {
        let mut fds = [PollFd::new(self.as_fd(), events)];
        // `poll` also reports hang-ups and errors that were not asked for; they count as the end, too.
        poll(&mut fds, PollTimeout::ZERO).is_ok_and(|count| count > 0)
    }

    /// Sends a few last bytes if the socket has room for them; no other send may be in flight. Does not wait.
    pub fn send_now(&self, bytes: &[u8]) {
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        if let Err(errno) = send(self.raw(), bytes, flags) {
            tracing::trace!(%errno, "last bytes to a socket");
        }
    }

    /// Ends the connection: what is in flight on it completes soon (a receive with 0 bytes, a send with an
    /// error). The bytes of completed sends still go out, unless received bytes were left unread: then TCP
    /// resets the connection and drops them.
    pub fn shutdown(&self) {
        // ENOTCONN: the peer was faster. Nothing else can happen to an open socket.
        if let Err(errno) = nix::sys::socket::shutdown(self.raw(), Shutdown::Both) {
            tracing::trace!(%errno, "shutting a socket down");
        }
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// How a range of a file is made to read as zeroes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ZeroMode {
    /// Deallocate it (`FALLOC_FL_PUNCH_HOLE`); on a block device: discard where that zeroes.
    Punch,
    /// Keep it allocated (`FALLOC_FL_ZERO_RANGE`).
    Zero,
    /// Free the whole chunks of a thin volume in it, and write what is not zero then; always on a thread, since that
    /// takes several steps.
    Discard,
}

/// An operation. Offsets and lengths are in bytes.
#[derive(Debug)]
pub enum Op {
    /// Fill `buf` from `offset`. Completes with the count, which is less only at the end of file.
    Read {
        /// File to read.
        file: IoFile,
        /// Position in the file, in bytes.
        offset: u64,
        /// Buffer to fill.
        buf: AlignedBuf,
    },
    /// Write the payload at `offset`. Completes with the count.
    Write {
        /// File to write to.
        file: IoFile,
        /// Position in the file, in bytes.
        offset: u64,
        /// Bytes to write, aligned as the file needs it.
        payload: Payload,
        /// Whether the write must be durable when it completes.
        durable: bool,
    },
    /// Make every completed write durable.
    Sync {
        /// File to sync.
        file: IoFile,
    },
    /// Make a range read as zeroes. `EOPNOTSUPP` where the file cannot.
    Zero {
        /// File to change.
        file: IoFile,
        /// Start of the range, in bytes.
        offset: u64,
        /// Length of the range in bytes.
        len: u64,
        /// Whether the range stays allocated.
        mode: ZeroMode,
    },
    /// Find what a range has of data, of zeroes and of holes (`SEEK_DATA`, `SEEK_HOLE`, `FS_IOC_FIEMAP`); always on a
    /// thread, since it may have to read the filesystem's own blocks. Completes with the count of extents.
    FindExtents {
        /// File to examine.
        file: IoFile,
        /// Start of the range, in bytes.
        offset: u64,
        /// Length of the range in bytes.
        len: u64,
        /// The search may stop after this many extents.
        count_max: usize,
        /// If set, this many bytes count as data wherever data begin. Otherwise the end of the data is searched for,
        /// which takes time in proportion to the rest of the file, however short the range is.
        data_step: Option<u64>,
        /// The extents found, from `offset` on; empty at first.
        found: Vec<KnownExtent>,
    },
    /// Receive into `buf[start..end]`. Completes with the count; 0 is the end of the stream.
    Recv {
        /// Socket to receive from.
        socket: Socket,
        /// Buffer to receive into.
        buf: AlignedBuf,
        /// First byte to fill.
        start: usize,
        /// One past the last byte to fill.
        end: usize,
        /// Complete only when full, or at the end of the stream, or on an error.
        fill: bool,
    },
    /// Send the whole batch. Completes with its length or an error, never in part.
    Send {
        /// Socket to send on.
        socket: Socket,
        /// Bytes to send.
        batch: SendBatch,
    },
    /// Take one connection. Completes with [`Done::Accepted`].
    Accept {
        /// The listening socket.
        listener: Socket,
    },
    /// Connect a fresh socket.
    Connect {
        /// The fresh socket.
        socket: Socket,
        /// Address to connect to.
        address: Box<SockaddrStorage>,
    },
    /// Wait until a descriptor is readable. Reads nothing, and can be cancelled like an operation on a socket.
    Readable {
        /// Any descriptor that can be polled; its flags stay as they are.
        fd: Arc<OwnedFd>,
    },
}

impl Op {
    /// The file that the operation works on; `None` for socket operations.
    pub(super) fn file(&self) -> Option<&IoFile> {
        match self {
            Self::Read { file, .. }
            | Self::Write { file, .. }
            | Self::Sync { file }
            | Self::Zero { file, .. }
            | Self::FindExtents { file, .. } => Some(file),
            Self::Recv { .. }
            | Self::Send { .. }
            | Self::Accept { .. }
            | Self::Connect { .. }
            | Self::Readable { .. } => None,
        }
    }

    /// Whether a read or write may be tried with NOWAIT. `None` for other operations: a ring always leaves flushes and
    /// zeroing to its workers.
    pub(super) fn nowait(&self) -> Option<&Nowait> {
        match self {
            Self::Read { file, .. } | Self::Write { file, .. } => Some(&file.open.nowait),
            _ => None,
        }
    }

    /// The file's FUA support, if this is a durable write that goes through io_uring. `None` for any other operation.
    pub(super) fn fua(&self) -> Option<&FuaSupport> {
        match self {
            Self::Write {
                file,
                durable: true,
                ..
            } if file.route == FileRoute::Ring => Some(file.fua()),
            _ => None,
        }
    }

    /// How the operation is carried out; `None` for socket operations.
    pub(super) fn route(&self) -> Option<FileRoute> {
        match self {
            Self::FindExtents { .. }
            | Self::Zero {
                mode: ZeroMode::Discard,
                ..
            } => Some(FileRoute::Threads),
            // `Never` is set for files on disks, and for md devices. A ring runs `fallocate` in 64 queues by a hash of
            // the inode, where a hung file would hold up others.
            Self::Zero { file, .. } if matches!(file.open.nowait, Nowait::Never) => {
                Some(FileRoute::Threads)
            }
            // FUA cannot be trusted on this disk, so a thread writes and then calls `fdatasync`.
            _ if self.fua().is_some_and(|fua| !fua.is_trusted()) => Some(FileRoute::Threads),
            _ => self.file().map(|file| file.route),
        }
    }

    /// How many bytes complete the operation. It also ends when a step moves none, or fails.
    pub(super) fn wanted(&self) -> usize {
        match self {
            Self::Read { buf, .. } => buf.len(),
            Self::Write { payload, .. } => payload.len(),
            Self::Send { batch, .. } => batch.len(),
            Self::Recv {
                start,
                end,
                fill: true,
                ..
            } => end - start,
            Self::Recv { fill: false, .. } => 1,
            Self::Sync { .. }
            | Self::Zero { .. }
            | Self::FindExtents { .. }
            | Self::Accept { .. }
            | Self::Connect { .. }
            | Self::Readable { .. } => 0,
        }
    }
}

/// What an operation achieved.
#[derive(Debug)]
pub enum Done {
    /// Number of bytes moved or extents found; 0 for operations without either.
    Count(usize),
    /// A connection, ready for this backend's operations.
    Accepted(Socket),
}

/// The end of an operation: exactly one for each that was submitted.
#[derive(Debug)]
pub struct Completion {
    /// The token that the operation was submitted with.
    pub token: Token,
    /// The operation with everything it owned.
    pub op: Op,
    /// How it ended.
    pub result: Result<Done, Errno>,
}

impl Completion {
    /// Number of bytes moved or extents found; 0 for an accepted connection.
    ///
    /// # Errors
    /// The operation's errno.
    pub fn count(&self) -> Result<usize, Errno> {
        match &self.result {
            Ok(Done::Count(count)) => Ok(*count),
            Ok(Done::Accepted(_)) => Ok(0),
            Err(errno) => Err(*errno),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::tests::scratch::Scratch;

    #[test]
    fn a_durable_write_to_an_unknown_filesystem_does_not_rely_on_its_flag() {
        let scratch = Scratch::in_memory();
        let file = std::fs::File::open(scratch.file("data", 4096)).unwrap();
        let file = IoFile::new(file.into(), FileRoute::Ring);
        let write = |durable| Op::Write {
            file: file.clone(),
            offset: 0,
            payload: vec![1; 4096].into(),
            durable,
        };
        assert_eq!(write(false).route(), Some(FileRoute::Ring));
        assert_eq!(write(true).route(), Some(FileRoute::Threads));
    }
}
