//! The transmission phase: requests in, replies out in any order.
//!
//! One request is taken through these stages; a rejected one is answered after its payload was
//! skipped by the same reader, so that the stream stays in step:
//!
//! ```text
//! Header ──valid──▶ Held ──slot, bytes, buffer──▶ submitted          (no payload)
//!   │                                       └──▶ Payload ──full──▶ submitted
//!   │                                              │  ▲
//!   │                                              ▼  │ the caller receives into the buffer
//!   │                                              Lent
//!   ├──rejected──▶ Skip ──▶ error reply
//!   └──DISC, end of stream──▶ Draining ──nothing in flight──▶ closed
//! ```

// SPDX-License-Identifier: MIT OR Apache-2.0

use super::content::{self, Part};
use super::in_flight::{Answer, InFlight, Pending, RequestHandle};
use super::limits::{DIRECT_RECEIVE_LEN_MIN, DIRECT_RECEIVE_TAIL_MIN};
use super::output::{Request, RequestKind, Wire};
use super::validate::{self, Fault, Plan, WriteRange};
use super::{Attachment, BufferPool, CloseReason, Completion, DirectReceive, Pause};
use crate::proto::constants::command;
use crate::proto::reply::{Content, ReplyStyle, ReplyTo};
use crate::proto::request::RequestHeader;
use crate::proto::wire::Gather;

/// The transmission phase of one connection. `attachment` is what the handshake negotiated, and `header` collects the
/// bytes of the next request header.
#[derive(Debug)]
pub(super) struct Transmission<B> {
    attachment: Attachment,
    header: Gather,
    stage: Stage<B>,
    in_flight: InFlight,
}

/// How far the current request has been received; see the diagram above. In `Held` it is valid, and waits for a slot or
/// for memory. In `Lent` the caller has the payload buffer, and receives into it without a copy.
#[derive(Debug)]
enum Stage<B> {
    Header,
    Held {
        to: ReplyTo,
        plan: Plan<B>,
    },
    Payload(Incoming<B>),
    Lent(WriteHead),
    Skip {
        missing: u64,
        to: ReplyTo,
        fault: Fault,
    },
    Draining(CloseReason),
}

/// A write whose payload is still arriving.
#[derive(Debug)]
struct Incoming<B> {
    head: WriteHead,
    data: B,
    filled: usize,
}

#[derive(Debug, Clone, Copy)]
struct WriteHead {
    handle: RequestHandle,
    offset: u64,
    len: usize,
    fua: bool,
}

/// State of the phase after the bytes given so far.
#[derive(Debug)]
pub(super) enum Progress {
    NeedsInput,
    Paused(Pause),
    Close(CloseReason),
}

/// Whether the stage machine goes on.
enum Turn {
    Again,
    Stop(Progress),
}

impl<B: AsRef<[u8]> + AsMut<[u8]>> Transmission<B> {
    pub(super) fn new(attachment: Attachment) -> Self {
        Self {
            attachment,
            header: Gather::default(),
            stage: Stage::Header,
            in_flight: InFlight::default(),
        }
    }

    pub(super) const fn attachment(&self) -> &Attachment {
        &self.attachment
    }

    pub(super) fn grow(&mut self, size: u64) {
        self.attachment.size = self.attachment.size.max(size);
    }

    pub(super) const fn in_flight_count(&self) -> usize {
        self.in_flight.count()
    }

    pub(super) const fn awaited_len(&self) -> usize {
        match &self.stage {
            Stage::Payload(Incoming { head, .. }) | Stage::Lent(head) => head.len,
            _ => 0,
        }
    }

    pub(super) const fn is_draining(&self) -> bool {
        matches!(self.stage, Stage::Draining(_))
    }

    /// Takes bytes off the front of `input` until they run out or no further request fits.
    pub(super) fn advance<P: BufferPool<Buffer = B>, R>(
        &mut self,
        input: &mut &[u8],
        pool: &mut P,
        wire: &mut Wire<'_, B, R>,
    ) -> Progress {
        loop {
            let turn = match std::mem::replace(&mut self.stage, Stage::Header) {
                Stage::Header => self.on_header(input, pool.reserved(), wire),
                Stage::Held { to, plan } => self.on_held(to, plan, input.len(), pool, wire),
                Stage::Payload(incoming) => self.on_payload(incoming, input, wire),
                Stage::Skip { missing, to, fault } => self.on_skip(missing, to, fault, input, wire),
                Stage::Lent(head) => {
                    self.stage = Stage::Lent(head);
                    Turn::Stop(Progress::Paused(Pause::DirectReceive))
                }
                Stage::Draining(reason) => {
                    // A client must not send anything after DISC; what it sends is ignored.
                    *input = &[];
                    self.drain(reason)
                }
            };
            if let Turn::Stop(progress) = turn {
                return progress;
            }
        }
    }

    fn on_header<R>(
        &mut self,
        input: &mut &[u8],
        reserved: usize,
        wire: &mut Wire<'_, B, R>,
    ) -> Turn {
        if !wire.has_room(reserved) {
            return Turn::Stop(Progress::Paused(Pause::Unsent));
        }
        let format = self.attachment.style.request_format();
        if !self.header.fill(input, format.header_len()) {
            return Turn::Stop(Progress::NeedsInput);
        }
        let parsed = RequestHeader::parse(format, self.header.bytes());
        self.header.clear();
        match parsed {
            Err(magic) => Turn::Stop(Progress::Close(CloseReason::BadRequestMagic { magic })),
            Ok(header) => self.validate_request(&header, wire),
        }
    }

    fn validate_request<R>(&mut self, header: &RequestHeader, wire: &mut Wire<'_, B, R>) -> Turn {
        if header.command == command::DISC {
            self.stage = Stage::Draining(CloseReason::Disconnected);
            return Turn::Again;
        }
        let format = self.attachment.style.request_format();
        let payload_len = header.payload_len(format);
        if payload_len > u64::from(format.payload_len_max()) {
            return Turn::Stop(Progress::Close(CloseReason::PayloadTooLong {
                len: payload_len,
            }));
        }
        let to = ReplyTo {
            cookie: header.cookie,
            offset: header.offset,
        };
        match validate::plan(header, &self.attachment) {
            // There is nothing to execute, as for an empty range or CACHE.
            Ok(None) => wire.send(self.attachment.style.done(to)),
            Ok(Some(plan)) => self.stage = Stage::Held { to, plan },
            Err(fault) => {
                self.stage = Stage::Skip {
                    missing: payload_len,
                    to,
                    fault,
                }
            }
        }
        Turn::Again
    }

    /// Admits a request once a slot, its bytes and a buffer or room are available. `arrived_len`: bytes behind its
    /// header that have already arrived.
    fn on_held<P: BufferPool<Buffer = B>, R>(
        &mut self,
        to: ReplyTo,
        plan: Plan<B>,
        arrived_len: usize,
        pool: &mut P,
        wire: &mut Wire<'_, B, R>,
    ) -> Turn {
        let bytes = plan.data_len();
        if !self.in_flight.has_slot() {
            return self.hold(to, plan, Pause::Requests);
        }
        if !self.in_flight.has_room_for(bytes) {
            return self.hold(to, plan, Pause::RequestBytes);
        }
        let len = usize::try_from(bytes).unwrap_or(usize::MAX);
        match plan {
            Plan::Write(write) => {
                // If the payload is incomplete, a slow client may hold the buffer for long, which the pool must know.
                let data = match arrived_len >= len {
                    true => pool.take(len),
                    false => pool.take_ahead(len),
                };
                match data {
                    Some(data) => self.begin_write(to, write, data),
                    None => self.hold(to, plan, Pause::Pool),
                }
            }
            Plan::Submit { kind, answer } => {
                let room = kind.reply_room();
                if room > 0 && !pool.reserve_read(room) {
                    return self.hold(to, Plan::Submit { kind, answer }, Pause::Pool);
                }
                let handle = self.in_flight.insert(Pending { to, answer, bytes });
                self.submit(handle, kind, wire)
            }
        }
    }

    /// Keeps a request until what it lacks is there.
    fn hold(&mut self, to: ReplyTo, plan: Plan<B>, pause: Pause) -> Turn {
        self.stage = Stage::Held { to, plan };
        Turn::Stop(Progress::Paused(pause))
    }

    /// Admits a write, whose payload goes to `data`.
    fn begin_write(&mut self, to: ReplyTo, write: WriteRange, data: B) -> Turn {
        let WriteRange { offset, len, fua } = write;
        if u32::try_from(data.as_ref().len()) != Ok(len) {
            return bug("the pool gave a buffer of another length");
        }
        let handle = self.in_flight.insert(Pending {
            to,
            answer: Answer::Done,
            bytes: len,
        });
        let head = WriteHead {
            handle,
            offset,
            len: data.as_ref().len(),
            fua,
        };
        self.stage = Stage::Payload(Incoming {
            head,
            data,
            filled: 0,
        });
        Turn::Again
    }

    fn submit<R>(
        &self,
        handle: RequestHandle,
        kind: RequestKind<B>,
        wire: &mut Wire<'_, B, R>,
    ) -> Turn {
        wire.submit(Request {
            handle,
            export: self.attachment.export,
            kind,
        });
        Turn::Again
    }

    fn on_payload<R>(
        &mut self,
        mut incoming: Incoming<B>,
        input: &mut &[u8],
        wire: &mut Wire<'_, B, R>,
    ) -> Turn {
        let tail = &mut incoming.data.as_mut()[incoming.filled..];
        let len = tail.len().min(input.len());
        let (head, rest) = input.split_at(len);
        tail[..len].copy_from_slice(head);
        *input = rest;
        incoming.filled += len;
        self.submit_if_full(incoming, wire)
    }

    fn submit_if_full<R>(&mut self, incoming: Incoming<B>, wire: &mut Wire<'_, B, R>) -> Turn {
        if incoming.filled < incoming.data.as_ref().len() {
            self.stage = Stage::Payload(incoming);
            return Turn::Stop(Progress::NeedsInput);
        }
        let WriteHead {
            handle,
            offset,
            fua,
            ..
        } = incoming.head;
        let kind = RequestKind::Write {
            offset,
            data: incoming.data,
            fua,
        };
        self.submit(handle, kind, wire)
    }

    fn on_skip<R>(
        &mut self,
        missing: u64,
        to: ReplyTo,
        fault: Fault,
        input: &mut &[u8],
        wire: &mut Wire<'_, B, R>,
    ) -> Turn {
        let arrived_len = u64::try_from(input.len()).unwrap_or(u64::MAX).min(missing);
        *input = &input[usize::try_from(arrived_len).unwrap_or(input.len())..];
        if arrived_len < missing {
            self.stage = Stage::Skip {
                missing: missing - arrived_len,
                to,
                fault,
            };
            return Turn::Stop(Progress::NeedsInput);
        }
        wire.send(self.attachment.style.error(to, fault.error, fault.text));
        Turn::Again
    }

    /// Takes no more requests; ends when none is in flight.
    fn drain(&mut self, reason: CloseReason) -> Turn {
        if self.in_flight.is_empty() {
            return Turn::Stop(Progress::Close(reason));
        }
        self.stage = Stage::Draining(reason);
        Turn::Stop(Progress::NeedsInput)
    }

    /// The client will send no more: a request that is not whole is dropped, the others finish.
    pub(super) fn handle_eof(&mut self) -> Progress {
        let reason = match std::mem::replace(&mut self.stage, Stage::Header) {
            Stage::Payload(Incoming { head, .. }) | Stage::Lent(head) => {
                self.in_flight.remove(head.handle);
                CloseReason::PeerClosed
            }
            Stage::Draining(reason) => reason,
            Stage::Header | Stage::Held { .. } | Stage::Skip { .. } => CloseReason::PeerClosed,
        };
        match self.drain(reason) {
            Turn::Stop(progress) => progress,
            Turn::Again => Progress::NeedsInput,
        }
    }

    pub(super) fn begin_direct_receive(&mut self) -> Option<DirectReceive<B>> {
        let Stage::Payload(incoming) = &self.stage else {
            return None;
        };
        let len = incoming.data.as_ref().len();
        if len < DIRECT_RECEIVE_LEN_MIN || len - incoming.filled < DIRECT_RECEIVE_TAIL_MIN {
            return None;
        }
        match std::mem::replace(&mut self.stage, Stage::Header) {
            Stage::Payload(Incoming { head, data, filled }) => {
                self.stage = Stage::Lent(head);
                Some(DirectReceive { data, filled })
            }
            other => {
                self.stage = other;
                None
            }
        }
    }

    pub(super) fn end_direct_receive<R>(
        &mut self,
        receive: DirectReceive<B>,
        received: usize,
        wire: &mut Wire<'_, B, R>,
    ) -> Progress {
        let Stage::Lent(head) = self.stage else {
            return Progress::Close(CloseReason::Bug(
                "a direct receive ended that had not begun",
            ));
        };
        let DirectReceive { data, filled } = receive;
        let filled = filled.saturating_add(received);
        if filled > data.as_ref().len() {
            return Progress::Close(CloseReason::Bug("a direct receive exceeded its buffer"));
        }
        self.stage = Stage::Header;
        match self.submit_if_full(Incoming { head, data, filled }, wire) {
            Turn::Stop(progress) => progress,
            Turn::Again => Progress::NeedsInput,
        }
    }

    /// Sends the reply for a request that the caller has executed. Closes a draining connection after its last request.
    pub(super) fn complete<R: AsRef<[u8]> + Clone>(
        &mut self,
        handle: RequestHandle,
        completion: Completion<R>,
        wire: &mut Wire<'_, B, R>,
    ) -> Progress {
        let Some(pending) = self.in_flight.remove(handle) else {
            return Progress::Close(CloseReason::Bug("a completion for no request in flight"));
        };
        let (style, to) = (self.attachment.style, pending.to);
        match (pending.answer, completion) {
            (_, Completion::Failed(error)) => wire.send(style.error(to, error, error.text())),
            (Answer::Done, Completion::Done) => wire.send(style.done(to)),
            (Answer::Data { len, whole }, Completion::Data(data)) => {
                if u32::try_from(data.as_ref().len()) != Ok(len) {
                    return Progress::Close(CloseReason::Bug("a read completed at wrong length"));
                }
                // After a last chunk with content, QEMU 10.0 completes the read only with the next reply, which may wait
                // for the link. An empty last chunk avoids that, but would cost a queue of reads a sixth of its rate.
                // So it is sent only while a write, flush or trim is in flight, whose reply may wait for the
                // replication peer.
                let ends_empty = style != ReplyStyle::Simple && self.in_flight.has_updates();
                send_content(style, to, &data, whole, ends_empty, wire);
            }
            (Answer::Status { contexts, len, one }, Completion::Status(status)) => {
                let mut contexts = contexts.iter().peekable();
                while let Some((id, _)) = contexts.next() {
                    let extents = status.answer(id, len, one);
                    wire.send(style.block_status(to, id, &extents, contexts.peek().is_none()));
                }
            }
            (Answer::Done | Answer::Data { .. } | Answer::Status { .. }, _) => {
                return Progress::Close(CloseReason::Bug("a completion of the wrong kind"));
            }
        }
        match self.stage {
            Stage::Draining(reason) if self.in_flight.is_empty() => Progress::Close(reason),
            _ => Progress::NeedsInput,
        }
    }
}

/// Sends the reply to a read. With structured replies, runs of zeroes become hole chunks, unless the client wants the
/// data `whole` (the DF flag). `ends_empty`: DONE goes into an extra, empty chunk.
fn send_content<B, R: AsRef<[u8]> + Clone>(
    style: ReplyStyle,
    to: ReplyTo,
    data: &R,
    whole: bool,
    ends_empty: bool,
    wire: &mut Wire<'_, B, R>,
) {
    let bytes = data.as_ref();
    for Part { range, is_hole } in
        content::parts(to.offset, bytes, whole || style == ReplyStyle::Simple)
    {
        wire.send(style.content(
            to,
            Content {
                offset: to.offset + range.start as u64,
                len: u32::try_from(range.len()).expect("a read has at most 64 MiB"),
                is_hole,
                is_last: !ends_empty && range.end == bytes.len(),
            },
        ));
        if !is_hole {
            wire.send_payload(data.clone(), range);
        }
    }
    if ends_empty {
        wire.send(style.done(to));
    }
}

const fn bug(what: &'static str) -> Turn {
    Turn::Stop(Progress::Close(CloseReason::Bug(what)))
}
