//! A blocking, pipelined NBD client on a Unix socket, for the exports of twinblkd and of QEMU.
//!
//! It receives while it sends, since a server stops reading when its replies are not taken. A system call that a
//! signal interrupts, as after Ctrl-Z, is repeated.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use twinblk_host::wait::Timeout;

use nbd_frontend::proto::constants::status;
use nbd_frontend::proto::reply::ReplyStyle;
use nbd_frontend::{Client, ClientCommand, ClientReply, NbdError};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// Length of one read or write.
const REQUEST_LEN: usize = 256 << 10;
const QUEUE_DEPTH: usize = 16;

/// Longest range of one write-zeroes request. A disk that cannot unmap writes the zeroes, and must finish within the
/// timeout.
const ZEROES_LEN_MAX: u64 = 16 << 20;

/// Range of one block status request.
const STATUS_LEN_MAX: u64 = 64 << 30;

/// Most bytes of one data extent that are believed. A busy server reports the whole rest of a range as data, so the
/// block status is requested again after this many bytes.
const DATA_LEN_MAX: u64 = 256 << 20;

/// A connection to one export. `client` is the protocol's state machine, which does no I/O.
pub(crate) struct Nbd {
    stream: UnixStream,
    client: Client,
    timeout: Duration,
    buffer: Vec<u8>,
    /// Requests whose replies have not been taken.
    in_flight: usize,
    /// The range that the last block status reply covers.
    mapped: Range<u64>,
    /// The parts of `mapped` that may be non-zero, in ascending order.
    data: Vec<Range<u64>>,
}

impl Nbd {
    /// `timeout`: how long the server may be silent.
    pub(crate) fn connect(socket: &Path, export: &str, timeout: Duration) -> io::Result<Self> {
        let stream = UnixStream::connect(socket)?;
        stream.set_nonblocking(true)?;
        let mut nbd = Self {
            stream,
            client: Client::new(export, ReplyStyle::Extended).with_allocation(),
            timeout,
            buffer: vec![0; REQUEST_LEN],
            in_flight: 0,
            mapped: 0..0,
            data: Vec::new(),
        };
        nbd.wait_for(|client| client.export().copied())?;
        Ok(nbd)
    }

    pub(crate) fn size(&self) -> u64 {
        self.client.export().map_or(0, |export| export.size)
    }

    /// Fills `buffer` from `offset`, after all queued writes have been acknowledged.
    pub(crate) fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.try_read_at(offset, buffer)?.map_err(server_error)
    }

    /// Like [`Self::read_at`], but returns an error that the server reports for this range as the inner error. The
    /// connection is still usable then.
    pub(crate) fn try_read_at(
        &mut self,
        offset: u64,
        buffer: &mut [u8],
    ) -> io::Result<Result<(), NbdError>> {
        self.drain()?;
        let mut pieces = buffer.chunks_mut(REQUEST_LEN).zip(offsets(offset));
        let (mut pending, mut result) = (BTreeMap::new(), Ok(()));
        loop {
            for (piece, offset) in pieces.by_ref().take(QUEUE_DEPTH - pending.len()) {
                let len = u32::try_from(piece.len()).map_err(io::Error::other)?;
                pending.insert(self.submit(ClientCommand::Read { offset, len })?, piece);
            }
            if pending.is_empty() {
                return Ok(result);
            }
            let reply = self.reply()?;
            let piece = pending
                .remove(&reply.cookie)
                .ok_or(ErrorKind::InvalidData)?;
            result = result.and(reply.result.map(|data| piece.copy_from_slice(&data)));
        }
    }

    /// The first range at or after `offset` that may be non-zero. The next one may adjoin it.
    pub(crate) fn next_data(&mut self, mut offset: u64) -> io::Result<Option<Range<u64>>> {
        while offset < self.size() {
            if !self.client.has_allocation() {
                return Ok(Some(offset..self.size()));
            }
            if !self.mapped.contains(&offset) {
                self.map_from(offset)?;
            }
            let passed = self.data.partition_point(|range| range.end <= offset);
            match self.data.get(passed) {
                Some(data) => return Ok(Some(data.start.max(offset)..data.end)),
                None => offset = self.mapped.end,
            }
        }
        Ok(None)
    }

    /// Asks for the block status from `offset` on, and caches the answer in `mapped` and `data`.
    fn map_from(&mut self, offset: u64) -> io::Result<()> {
        self.drain()?;
        let len = (self.size() - offset).min(STATUS_LEN_MAX);
        (self.client.submit_block_status(offset, len)).map_err(io::Error::other)?;
        let (_, extents) = self.wait_for(Client::next_block_status)?;
        self.mapped = offset..offset;
        self.data.clear();
        for extent in extents.map_err(server_error)? {
            let start = self.mapped.end;
            if extent.status & status::ZERO != 0 {
                self.mapped.end += extent.len;
                continue;
            }
            self.mapped.end += extent.len.min(DATA_LEN_MAX);
            self.data.push(start..self.mapped.end);
            if extent.len > DATA_LEN_MAX {
                break;
            }
        }
        Ok(())
    }

    /// Whether the whole export reads as zeroes.
    pub(crate) fn is_blank(&mut self) -> io::Result<bool> {
        let zeroes = vec![0; REQUEST_LEN * QUEUE_DEPTH];
        let (mut buffer, mut offset) = (zeroes.clone(), 0);
        while let Some(data) = self.next_data(offset)? {
            let len = usize::try_from(data.end - data.start).unwrap_or(usize::MAX);
            let len = len.min(zeroes.len());
            self.read_at(data.start, &mut buffer[..len])?;
            if buffer[..len] != zeroes[..len] {
                return Ok(false);
            }
            offset = data.start + len as u64;
        }
        Ok(true)
    }

    /// Queues a write. A later call, at the latest [`Self::drain`], reports its failure.
    pub(crate) fn write_at(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        let (mut pieces, fua) = (data.chunks(REQUEST_LEN).zip(offsets(offset)), false);
        // The cached block status is stale up to the end of this write.
        self.mapped.start = self.mapped.start.max(offset + data.len() as u64);
        pieces.try_for_each(|(data, offset)| self.queue(ClientCommand::Write { offset, data, fua }))
    }

    /// Like [`Self::write_at`], for zeroes that need no space.
    pub(crate) fn zero(&mut self, mut range: Range<u64>) -> io::Result<()> {
        while !range.is_empty() {
            let len = (range.end - range.start).min(ZEROES_LEN_MAX);
            self.queue(ClientCommand::WriteZeroes {
                offset: range.start,
                len: u32::try_from(len).map_err(io::Error::other)?,
                no_hole: false,
                fua: false,
            })?;
            range.start += len;
        }
        Ok(())
    }

    /// Waits until all writes are acknowledged. They are not durable yet.
    pub(crate) fn drain(&mut self) -> io::Result<()> {
        (0..self.in_flight).try_for_each(|_| self.success().map(drop))
    }

    /// Sends a write, first waiting for one reply if the queue is full.
    fn queue(&mut self, command: ClientCommand<'_>) -> io::Result<()> {
        if self.in_flight >= QUEUE_DEPTH {
            self.success()?;
        }
        self.submit(command)?;
        self.send()
    }

    /// Returns the request's cookie. It is sent by the next call that waits.
    pub(crate) fn submit(&mut self, command: ClientCommand<'_>) -> io::Result<u64> {
        let cookie = self.client.submit(command).map_err(io::Error::other)?;
        self.in_flight += 1;
        Ok(cookie)
    }

    /// The cookie of the next reply, unless that is an error.
    pub(crate) fn success(&mut self) -> io::Result<u64> {
        let ClientReply { cookie, result } = self.reply()?;
        result.map(|_| cookie).map_err(server_error)
    }

    fn reply(&mut self) -> io::Result<ClientReply> {
        let reply = self.wait_for(Client::next_reply)?;
        self.in_flight -= 1;
        Ok(reply)
    }

    /// Sends and receives until `take` gets a value out of the protocol's state machine.
    fn wait_for<T>(&mut self, take: impl Fn(&mut Client) -> Option<T>) -> io::Result<T> {
        loop {
            if let Some(taken) = take(&mut self.client) {
                return Ok(taken);
            }
            self.send()?;
            match take(&mut self.client) {
                Some(taken) => return Ok(taken),
                None => self.receive(PollFlags::empty())?,
            }
        }
    }

    fn send(&mut self) -> io::Result<()> {
        let output = self.client.take_output();
        let mut rest = &output[..];
        while !rest.is_empty() {
            match self.stream.write(rest) {
                Ok(len) => rest = &rest[len..],
                Err(error) if is_transient(&error) => self.receive(PollFlags::POLLOUT)?,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Waits for input or for `events`, and takes what has arrived.
    fn receive(&mut self, events: PollFlags) -> io::Result<()> {
        let socket = PollFd::new(self.stream.as_fd(), events | PollFlags::POLLIN);
        let timeout = PollTimeout::try_from(self.timeout).unwrap_or(PollTimeout::MAX);
        match poll(&mut [socket], timeout) {
            Ok(0) => {
                return Err(io::Error::new(
                    ErrorKind::TimedOut,
                    "the NBD server does not answer",
                ));
            }
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        match self.stream.read(&mut self.buffer) {
            Ok(0) => Err(io::Error::new(
                ErrorKind::ConnectionReset,
                "the NBD server closed the connection: perhaps it no longer serves the volume",
            )),
            Ok(len) => (self.client.handle_bytes(&self.buffer[..len])).map_err(io::Error::other),
            Err(error) if is_transient(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

impl Drop for Nbd {
    /// Waits for the server to close, so that the next command does not find this client attached.
    fn drop(&mut self) {
        self.timeout = self.timeout.min(Timeout::Brief.get());
        // After a failed send, the server would take the disconnect for the rest of a payload.
        if self.in_flight == 0 {
            self.client.disconnect();
            self.send()
                .and_then(|()| self.receive(PollFlags::empty()))
                .ok();
        }
    }
}

fn offsets(first: u64) -> impl Iterator<Item = u64> {
    (first..).step_by(REQUEST_LEN)
}

fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

fn server_error(error: NbdError) -> io::Error {
    io::Error::other(error.to_string())
}
