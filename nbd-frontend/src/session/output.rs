//! The outputs of a *session*, the server's side of one NBD connection. A session does no I/O, so it asks its caller to
//! send bytes, to begin TLS, to close the connection, or to have a request executed by the *engine*, the storage behind
//! the export.

// SPDX-License-Identifier: MIT OR Apache-2.0

use core::ops::Range;

use super::CloseReason;
use super::block_status::Contexts;
use super::in_flight::RequestHandle;
use super::limits::{UNRESERVED_BYTES_MAX, UNSENT_BYTES_MAX};
use crate::export::ExportIndex;
use crate::proto::wire::WireBytes;

/// A request for the engine. It must be answered exactly once by
/// [`Session::complete`](super::Session::complete), in any order, unless the session was closed.
#[derive(Debug, PartialEq, Eq)]
pub struct Request<B> {
    /// Identifies the request in its completion. Cookies cannot do this: two requests may have the same one.
    pub handle: RequestHandle,
    /// The export the connection is attached to.
    pub export: ExportIndex,
    /// What to do.
    pub kind: RequestKind<B>,
}

/// What a request does. Ranges lie inside the export and are not empty; they need not be aligned.
#[derive(Debug, PartialEq, Eq)]
pub enum RequestKind<B> {
    /// Answer with [`Completion::Data`](super::Completion::Data) of exactly `len` bytes.
    Read {
        /// First byte.
        offset: u64,
        /// Length in bytes, at most 64 MiB.
        len: u32,
    },
    /// Write all of `data`.
    Write {
        /// First byte.
        offset: u64,
        /// The payload, as long as the write.
        data: B,
        /// Complete only when durable.
        fua: bool,
    },
    /// Complete when every write completed before this was submitted, on any connection, is
    /// durable.
    Flush,
    /// The range's content is no longer needed.
    Trim {
        /// First byte.
        offset: u64,
        /// Length in bytes.
        len: u64,
        /// Complete only when durable.
        fua: bool,
    },
    /// The range must read as zeroes.
    WriteZeroes {
        /// First byte.
        offset: u64,
        /// Length in bytes.
        len: u64,
        /// The range must stay allocated.
        no_hole: bool,
        /// Fail with [`NbdError::NotSupported`](crate::NbdError::NotSupported), at once and with
        /// nothing changed, unless this is faster than writing as many bytes.
        fast: bool,
        /// Complete only when durable.
        fua: bool,
    },
    /// Answer with [`Completion::Status`](super::Completion::Status).
    BlockStatus {
        /// First byte.
        offset: u64,
        /// Length in bytes.
        len: u64,
        /// Metadata contexts that the client asks about; not empty.
        contexts: Contexts,
        /// Only the first extent of each context is wanted.
        one: bool,
    },
}

impl<B> RequestKind<B> {
    /// Bytes that were reserved for its reply by [`BufferPool::reserve_read`](super::BufferPool::reserve_read); 0 if
    /// that has no data.
    pub const fn reply_room(&self) -> usize {
        match self {
            Self::Read { len, .. } => *len as usize,
            Self::BlockStatus { .. } => super::limits::STATUS_REPLY_LEN_MAX,
            Self::Write { .. } | Self::Flush | Self::Trim { .. } | Self::WriteZeroes { .. } => 0,
        }
    }
}

/// One thing for the caller to do. `B` is its buffer for write payloads, `R` its data for reads.
#[derive(Debug)]
pub enum Output<B, R> {
    /// Send these bytes.
    Send(WireBytes),
    /// Send these bytes of a completed read's data, right after the `Send` before it.
    SendPayload(R, Range<usize>),
    /// Execute this request.
    Submit(Request<B>),
    /// Send all earlier output as it is, then begin TLS as the server; see
    /// [`Session::note_secured`](super::Session::note_secured).
    StartTls,
    /// Send all earlier output, then close the connection. Nothing follows.
    Close(CloseReason),
}

/// The caller's queue of outputs, in order. A session only appends; the caller drains it after each
/// call and reuses it, so that steady traffic allocates nothing.
#[derive(Debug)]
pub struct Outbox<B, R>(Vec<Output<B, R>>);

impl<B, R> Outbox<B, R> {
    /// An empty queue.
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// Takes all outputs in order and leaves the queue empty.
    pub fn drain(&mut self) -> std::vec::Drain<'_, Output<B, R>> {
        self.0.drain(..)
    }

    /// Whether there is nothing to do.
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn push(&mut self, output: Output<B, R>) {
        self.0.push(output);
    }
}

impl<B, R> Default for Outbox<B, R> {
    fn default() -> Self {
        Self::new()
    }
}

/// The outgoing side of a connection while one input is handled: counts what is sent.
pub(super) struct Wire<'a, B, R> {
    pub(super) unsent: &'a mut usize,
    pub(super) out: &'a mut Outbox<B, R>,
}

impl<B, R> Wire<'_, B, R> {
    pub(super) fn send(&mut self, bytes: WireBytes) {
        *self.unsent = self.unsent.saturating_add(bytes.len());
        self.out.push(Output::Send(bytes));
    }

    pub(super) fn send_payload(&mut self, payload: R, range: Range<usize>) {
        *self.unsent = self.unsent.saturating_add(range.len());
        self.out.push(Output::SendPayload(payload, range));
    }

    pub(super) fn submit(&mut self, request: Request<B>) {
        self.out.push(Output::Submit(request));
    }

    /// Whether the session may take further input, or must wait until the client has read its replies. `reserved` is
    /// the memory in bytes that the caller's buffer pool has set aside for replies with data. The unsent output may
    /// exceed that only by a small allowance, and has a fixed limit besides.
    pub(super) fn has_room(&self, reserved: usize) -> bool {
        *self.unsent <= UNSENT_BYTES_MAX.min(reserved.saturating_add(UNRESERVED_BYTES_MAX))
    }
}
