//! The server's side of one connection.
//!
//! [`Session`] speaks NBD without doing any I/O. The caller passes in the client's bytes and the completions of
//! requests, and finds in an [`Outbox`] what it has to send or execute. It owns the state of the handshake and the
//! requests in flight, and does not know what executes them. Invariant: the outputs depend only on the bytes and
//! completions and their order, never on how the bytes were split.

// SPDX-License-Identifier: MIT OR Apache-2.0

mod block_status;
mod content;
mod in_flight;
pub mod limits;
mod long_option;
mod negotiation;
mod output;
mod transmission;
mod validate;

use core::time::Duration;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::export::{Access, Export, ExportIndex, ExportList, ExportRefusal};
use crate::proto::error::NbdError;
use crate::proto::handshake;
use crate::proto::reply::ReplyStyle;
pub use block_status::{BlockStatus, Contexts};
pub use in_flight::RequestHandle;
use negotiation::{Negotiation, Security};
use output::Wire;
pub use output::{Outbox, Output, Request, RequestKind};
use transmission::Transmission;

/// Time a client has from connecting to the end of its handshake; the caller keeps the deadline and closes the
/// connection when [`Session::phase`] is still [`Phase::Handshake`] by then. QEMU's server allows the same time.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The memory that requests may take: where write payloads are received into, and room for what is
/// read.
pub trait BufferPool {
    /// A buffer. Dropping it returns it to the pool.
    type Buffer: AsRef<[u8]> + AsMut<[u8]>;

    /// A buffer of exactly `len` bytes (1 to 64 MiB), content arbitrary. `None` when the pool is
    /// exhausted: the session then pauses with [`Pause::Pool`] until it is called again.
    fn take(&mut self, len: usize) -> Option<Self::Buffer>;

    /// Like [`Self::take`], for a payload that has not arrived completely: the buffer stays in use until the
    /// client has sent the rest.
    fn take_ahead(&mut self, len: usize) -> Option<Self::Buffer> {
        self.take(len)
    }

    /// Reserves `len` bytes for the reply to a read or a block status, before that is submitted. `false` pauses the
    /// session like an exhausted pool. The room stays in use until the reply has left for the client, the request has
    /// failed, or the connection is gone; the caller keeps count of that.
    fn reserve_read(&mut self, len: usize) -> bool {
        let _ = len;
        true
    }

    /// Bytes that this connection holds through [`Self::reserve_read`]. The session pauses with [`Pause::Unsent`] if
    /// its unsent replies exceed them by [`limits::UNRESERVED_BYTES_MAX`]. The default, `usize::MAX`, means no limit.
    fn reserved(&self) -> usize {
        usize::MAX
    }
}

/// How a submitted request ended. `R` is the caller's data for reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Completion<R> {
    /// A write, flush, trim or write-zeroes succeeded.
    Done,
    /// A read succeeded with all its bytes.
    Data(R),
    /// What the caller knows for a block status.
    Status(BlockStatus),
    /// The request failed. The guest sees this at once; during a role change hold the request or
    /// close the connection instead.
    Failed(NbdError),
}

/// Why a connection ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CloseReason {
    /// The client aborted the handshake.
    #[error("client aborted the handshake")]
    Aborted,
    /// The client disconnected properly; everything outstanding was answered.
    #[error("client disconnected")]
    Disconnected,
    /// The client's stream ended without a disconnect.
    #[error("connection closed by the client")]
    PeerClosed,
    /// EXPORT_NAME for an export that may not be served now; that option has no error reply.
    #[error("refused: this node may not serve now")]
    Refused,
    /// EXPORT_NAME for an export that does not exist.
    #[error("client asked for an unknown export by EXPORT_NAME")]
    UnknownExport,
    /// EXPORT_NAME after extended headers, which exclude it.
    #[error("client used EXPORT_NAME with extended headers")]
    ExportNameWithExtendedHeaders,
    /// Client flags that were not offered.
    #[error("unknown client flags {flags:#x}")]
    UnknownClientFlags {
        /// All flags that the client sent.
        flags: u32,
    },
    /// An option without its magic.
    #[error("option without magic")]
    BadOptionMagic,
    /// EXPORT_NAME, which has no error reply, before the TLS that this connection must have.
    #[error("client used EXPORT_NAME before TLS")]
    TlsRequired,
    /// Bytes in clear text after STARTTLS: injected on the way, or from a client that does not wait. If they
    /// were accepted, an attacker could speak in the client's name (CVE-2021-3716).
    #[error("clear text behind STARTTLS")]
    ClearTextBehindStartTls,
    /// Options that were too long, with more than [`limits::OPTION_SKIP_MAX`] bytes in all.
    #[error("option of {len} bytes, limit {}", limits::OPTION_SKIP_MAX)]
    OptionTooLong {
        /// Length of the last one in bytes.
        len: u32,
    },
    /// More options than [`limits::OPTION_COUNT_MAX`] and [`limits::OPTION_COUNT_PER_EXPORT`] allow.
    #[error("too many options")]
    TooManyOptions,
    /// An option other than EXPORT_NAME from a client that did not choose fixed newstyle.
    #[error("option in plain newstyle negotiation")]
    OptionInPlainNewstyle,
    /// A request without its magic.
    #[error("request magic is {magic:#010x}")]
    BadRequestMagic {
        /// The number that was there instead.
        magic: u32,
    },
    /// A payload above what is accepted.
    #[error("payload of {len} bytes, more than is accepted")]
    PayloadTooLong {
        /// Length of the payload in bytes.
        len: u64,
    },
    /// The caller broke the session's contract, or the session has a bug. Only this connection is closed.
    #[error("bug in the server: {0}")]
    Bug(&'static str),
}

/// Why a session takes no further bytes for now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pause {
    /// [`limits::REQUEST_COUNT_MAX`] requests are in flight.
    Requests,
    /// [`limits::REQUEST_BYTES_MAX`] bytes are in flight.
    RequestBytes,
    /// [`limits::UNSENT_BYTES_MAX`] bytes wait for the client to read.
    Unsent,
    /// The buffer pool is exhausted.
    Pool,
    /// The caller receives into a payload, see [`Session::begin_direct_receive`].
    DirectReceive,
}

/// Phase of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The client negotiates; the handshake deadline runs.
    Handshake,
    /// Attached to an export.
    Transmission(ExportIndex),
    /// The client has disconnected; requests in flight finish.
    Draining(ExportIndex),
    /// [`Output::Close`] was emitted.
    Closed,
}

/// A write payload lent to the caller, to receive into it without a copy.
///
/// The caller owns it until [`Session::end_direct_receive`], so that a kernel may write into it even if the
/// session ends meanwhile.
#[derive(Debug)]
pub struct DirectReceive<B> {
    data: B,
    filled: usize,
}

impl<B> DirectReceive<B> {
    /// The buffer and how many bytes at its front are filled, for a kernel that takes buffers by
    /// value.
    pub fn into_parts(self) -> (B, usize) {
        (self.data, self.filled)
    }

    /// Puts together again what [`Self::into_parts`] returned.
    pub const fn from_parts(data: B, filled: usize) -> Self {
        Self { data, filled }
    }
}

impl<B: AsMut<[u8]>> DirectReceive<B> {
    /// The missing part of the payload; never empty. Receive the next bytes to its front.
    pub fn tail(&mut self) -> &mut [u8] {
        &mut self.data.as_mut()[self.filled..]
    }
}

/// What the handshake agreed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Attachment {
    export: ExportIndex,
    size: u64,
    access: Access,
    style: ReplyStyle,
    contexts: Contexts,
}

/// The server's side of one connection. `B` is the caller's buffer for write payloads.
///
/// The caller's part:
///
/// - Drain the [`Outbox`] after each call, in order. After [`Output::Close`] send what is queued,
///   shut the sending side down, and close; completions that still arrive may be given or dropped.
/// - Receive only while [`Self::can_receive`]. Bytes that [`Self::handle_bytes`] did not take are
///   kept and given again.
/// - While [`Self::pause`] is `Some`, call [`Self::handle_bytes`] with the kept bytes (none, if
///   there are none) after each [`Self::complete`], [`Self::note_sent`] or returned buffer.
/// - Report every byte that left with [`Self::note_sent`], or the session stalls.
/// - After [`Output::StartTls`] everything goes through TLS in both directions, except output emitted
///   before it. The session itself takes and emits the bytes inside TLS.
/// - Answer each [`Output::Submit`] once. To cut a client off, drop session and socket.
#[derive(Debug)]
pub struct Session<B> {
    exports: ExportList,
    state: State<B>,
    /// Bytes of output that the caller has not yet reported as sent to the client.
    unsent: usize,
    pause: Option<Pause>,
}

#[derive(Debug)]
enum State<B> {
    Negotiating(Negotiation),
    Transmitting(Transmission<B>),
    Closed,
}

/// What handling one input means for the session as a whole: it stays in its phase, perhaps paused, or it enters the
/// transmission phase, begins TLS, or closes.
enum Step {
    Stay(Option<Pause>),
    Attach(Attachment),
    StartTls,
    Close(CloseReason),
}

impl<B: AsRef<[u8]> + AsMut<[u8]>> Session<B> {
    /// Begins a connection in clear text: emits the greeting.
    ///
    /// If a client asks for an export with an [`ExportRefusal`], INFO and GO are answered with ERR_POLICY and its text,
    /// and EXPORT_NAME by closing the connection.
    pub fn new<R>(exports: ExportList, out: &mut Outbox<B, R>) -> Self {
        Self::begin(exports, Security::Clear, out)
    }

    /// Begins a connection that must have TLS: emits the greeting. Until [`Output::StartTls`] every option but
    /// STARTTLS and ABORT is refused. [`Self::note_secured`] then brings the exports.
    pub fn new_awaiting_tls<R>(out: &mut Outbox<B, R>) -> Self {
        Self::begin(ExportList::empty(), Security::TlsWanted, out)
    }

    fn begin<R>(exports: ExportList, security: Security, out: &mut Outbox<B, R>) -> Self {
        let mut session = Self {
            exports,
            state: State::Negotiating(Negotiation::new(security)),
            unsent: 0,
            pause: None,
        };
        session.wire(out).send(handshake::greeting());
        session
    }

    /// Notes that the TLS that [`Output::StartTls`] asked for is established, and which exports this client may
    /// ask for. Everything that was negotiated before is forgotten. Bytes that the session is given before this
    /// call close the connection.
    pub fn note_secured<R>(&mut self, exports: ExportList, out: &mut Outbox<B, R>) {
        match &mut self.state {
            State::Negotiating(negotiation) if negotiation.is_starting_tls() => {
                negotiation.restart_secured();
                self.exports = exports;
            }
            State::Closed => {}
            State::Negotiating(_) | State::Transmitting(_) => {
                self.apply(Step::Close(CloseReason::Bug("TLS without STARTTLS")), out);
            }
        }
    }

    /// Refuses exports that were offered before. Has no effect once the client is attached to one.
    pub fn refuse(&mut self, refusals: Vec<(ExportIndex, ExportRefusal)>) {
        if matches!(self.state, State::Negotiating(_)) && !refusals.is_empty() {
            self.exports = self.exports.refusing(refusals);
        }
    }

    /// Accepts requests up to `size` bytes from now on, if that is more. The protocol cannot tell the client.
    pub fn grow(&mut self, size: u64) {
        if let State::Transmitting(transmission) = &mut self.state {
            transmission.grow(size);
        }
    }

    /// Whether this export is refused.
    pub fn refuses(&self, export: ExportIndex) -> bool {
        let export = self.exports.get(export);
        export.is_some_and(|it| it.refusal.is_some())
    }

    /// An export as it was offered to this client, also once it is attached; `None` if there is no such export.
    pub fn export(&self, export: ExportIndex) -> Option<&Export> {
        self.exports.get(export)
    }

    /// The refusal that INFO or GO was last answered with. Returns each answer once, and only while the handshake goes
    /// on.
    pub fn take_refusal(&mut self) -> Option<&ExportRefusal> {
        let State::Negotiating(negotiation) = &mut self.state else {
            return None;
        };
        let export = self.exports.get(negotiation.take_refused()?)?;
        export.refusal.as_ref()
    }

    /// Notes that the server is shutting down. A client that is still in the handshake gets ERR_SHUTDOWN for further
    /// options.
    pub const fn note_shutdown(&mut self) {
        if let State::Negotiating(negotiation) = &mut self.state {
            negotiation.note_shutdown();
        }
    }

    /// Takes bytes from the client and returns how many it took. It takes all of them unless [`Self::pause`] is
    /// `Some` afterwards; then give the rest again later.
    pub fn handle_bytes<P: BufferPool<Buffer = B>, R>(
        &mut self,
        bytes: &[u8],
        pool: &mut P,
        out: &mut Outbox<B, R>,
    ) -> usize {
        let mut input = bytes;
        loop {
            let mut wire = Wire {
                unsent: &mut self.unsent,
                out,
            };
            let step = match &mut self.state {
                State::Negotiating(negotiation) => catch_panic(|| {
                    negotiation
                        .advance(&self.exports, &mut input, pool.reserved(), &mut wire)
                        .into()
                }),
                State::Transmitting(transmission) => {
                    catch_panic(|| transmission.advance(&mut input, pool, &mut wire).into())
                }
                State::Closed => return bytes.len(),
            };
            if !self.apply(step, out) {
                return bytes.len() - input.len();
            }
        }
    }

    /// Notes that the client's stream has ended. Requests in flight still finish; then the session closes. Give
    /// bytes kept from a pause first, and end a direct receive first.
    pub fn handle_eof<R>(&mut self, out: &mut Outbox<B, R>) {
        let step = match &mut self.state {
            State::Negotiating(_) => Step::Close(CloseReason::PeerClosed),
            State::Transmitting(transmission) => catch_panic(|| transmission.handle_eof().into()),
            State::Closed => return,
        };
        self.apply(step, out);
    }

    /// Ends a submitted request and emits its reply.
    ///
    /// A handle that is not in flight, data of another length than was asked for, or an answer of
    /// the wrong kind closes this connection with [`CloseReason::Bug`].
    pub fn complete<R: AsRef<[u8]> + Clone>(
        &mut self,
        handle: RequestHandle,
        completion: Completion<R>,
        out: &mut Outbox<B, R>,
    ) {
        let mut wire = Wire {
            unsent: &mut self.unsent,
            out,
        };
        let step = match &mut self.state {
            State::Transmitting(transmission) => {
                match catch_panic(|| transmission.complete(handle, completion, &mut wire).into()) {
                    Step::Close(reason) => Step::Close(reason),
                    // A completion does not lift a pause by itself: the kept bytes come first.
                    _ => return,
                }
            }
            State::Negotiating(_) => {
                Step::Close(CloseReason::Bug("a completion during the handshake"))
            }
            State::Closed => return,
        };
        self.apply(step, out);
    }

    /// Notes that `len` bytes of the output have left for the client.
    pub const fn note_sent(&mut self, len: usize) {
        self.unsent = self.unsent.saturating_sub(len);
    }

    /// Lends out the payload being received, when it is long and enough of it is missing
    /// ([`limits::DIRECT_RECEIVE_LEN_MIN`], [`limits::DIRECT_RECEIVE_TAIL_MIN`]). Ask when all
    /// bytes received so far were taken.
    pub fn begin_direct_receive<R>(&mut self, out: &mut Outbox<B, R>) -> Option<DirectReceive<B>> {
        let State::Transmitting(transmission) = &mut self.state else {
            return None;
        };
        let mut lent = None;
        let step = catch_panic(|| {
            lent = transmission.begin_direct_receive();
            Step::Stay(lent.as_ref().map(|_| Pause::DirectReceive))
        });
        // When nothing is lent, a pause for another reason stays.
        if !matches!(step, Step::Stay(None)) {
            self.apply(step, out);
        }
        lent
    }

    /// Takes the payload back with `received` more bytes at the front of its tail; `received` may be 0. On a
    /// closed session the buffer is just dropped.
    pub fn end_direct_receive<R>(
        &mut self,
        receive: DirectReceive<B>,
        received: usize,
        out: &mut Outbox<B, R>,
    ) {
        let mut wire = Wire {
            unsent: &mut self.unsent,
            out,
        };
        let step = match &mut self.state {
            State::Transmitting(transmission) => catch_panic(|| {
                transmission
                    .end_direct_receive(receive, received, &mut wire)
                    .into()
            }),
            State::Negotiating(_) => {
                Step::Close(CloseReason::Bug("a direct receive during the handshake"))
            }
            State::Closed => return,
        };
        self.apply(step, out);
    }

    /// Whether the caller should receive from the client now.
    pub const fn can_receive(&self) -> bool {
        let open = match &self.state {
            State::Negotiating(_) => true,
            State::Transmitting(transmission) => !transmission.is_draining(),
            State::Closed => false,
        };
        open && self.pause.is_none()
    }

    /// Why no bytes are taken now, as of the last call that took bytes.
    pub const fn pause(&self) -> Option<Pause> {
        self.pause
    }

    /// Phase of the connection.
    pub const fn phase(&self) -> Phase {
        match &self.state {
            State::Negotiating(_) => Phase::Handshake,
            State::Transmitting(transmission) if transmission.is_draining() => {
                Phase::Draining(transmission.attachment().export)
            }
            State::Transmitting(transmission) => {
                Phase::Transmission(transmission.attachment().export)
            }
            State::Closed => Phase::Closed,
        }
    }

    /// Number of requests admitted and not completed, including the write that is being received.
    pub const fn in_flight_count(&self) -> usize {
        match &self.state {
            State::Transmitting(transmission) => transmission.in_flight_count(),
            State::Negotiating(_) | State::Closed => 0,
        }
    }

    /// Length of the buffer that waits for the rest of its payload, if there is one.
    pub const fn awaited_len(&self) -> usize {
        match &self.state {
            State::Transmitting(transmission) => transmission.awaited_len(),
            State::Negotiating(_) | State::Closed => 0,
        }
    }

    /// Bytes emitted and not reported as sent.
    pub const fn unsent_bytes(&self) -> usize {
        self.unsent
    }

    const fn wire<'a, R>(&'a mut self, out: &'a mut Outbox<B, R>) -> Wire<'a, B, R> {
        Wire {
            unsent: &mut self.unsent,
            out,
        }
    }

    /// Applies a step; returns whether the rest of the input should be handled in the new state.
    fn apply<R>(&mut self, step: Step, out: &mut Outbox<B, R>) -> bool {
        match step {
            Step::Stay(pause) => {
                self.pause = pause;
                false
            }
            Step::Attach(attachment) => {
                self.state = State::Transmitting(Transmission::new(attachment));
                true
            }
            Step::StartTls => {
                self.pause = None;
                out.push(Output::StartTls);
                true
            }
            Step::Close(reason) => {
                self.state = State::Closed;
                self.pause = None;
                out.push(Output::Close(reason));
                true
            }
        }
    }
}

/// Carries out a step. A panic in it is a bug that closes this connection, and no other.
fn catch_panic(step: impl FnOnce() -> Step) -> Step {
    // Unwind safety: the state that a panic leaves inconsistent is dropped when the session closes.
    catch_unwind(AssertUnwindSafe(step))
        .unwrap_or(Step::Close(CloseReason::Bug("the session panicked")))
}

impl From<negotiation::Progress> for Step {
    fn from(progress: negotiation::Progress) -> Self {
        match progress {
            negotiation::Progress::NeedsInput => Self::Stay(None),
            negotiation::Progress::Paused(pause) => Self::Stay(Some(pause)),
            negotiation::Progress::Attached(attachment) => Self::Attach(attachment),
            negotiation::Progress::StartTls => Self::StartTls,
            negotiation::Progress::Close(reason) => Self::Close(reason),
        }
    }
}

impl From<transmission::Progress> for Step {
    fn from(progress: transmission::Progress) -> Self {
        match progress {
            transmission::Progress::NeedsInput => Self::Stay(None),
            transmission::Progress::Paused(pause) => Self::Stay(Some(pause)),
            transmission::Progress::Close(reason) => Self::Close(reason),
        }
    }
}
