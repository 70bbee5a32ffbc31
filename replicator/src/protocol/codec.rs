//! Converts the messages of the replication protocol to frames and back. A frame is a fixed 64-byte header and an
//! optional payload. The header has generic [`Fields`] (flags, id, start, count, detail), and this file defines what
//! each kind of message stores in them. It also names the *session*, one connection between the nodes, and the number
//! of the sender's *view*, the agreed record of who is Primary.
//!
//! When encoding, payloads are passed as handles and never copied. When decoding, the caller decides where a payload is
//! received ([`Header::payload_len`]) and hands it over.

use core::num::NonZeroU64;
use core::time::Duration;

use super::frame::{DIGEST_LEN, Fields, FrameError, HEADER_LEN, HOLE_LEN, Header, flag};
use super::hello;
use super::message::{
    DataKind, DiskErrorCode, Hello, Message, MessageKind, RateOrder, ResyncReply, SessionRefusal,
    WriteId, WriteTerms,
};
use crate::types::{
    BlockIndex, BlockRange, HoleMap, Payload, Places, ReplicationProtocol, ResyncRate, SessionId,
    ViewNumber, WriteEpoch,
};

/// A message on its way out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Encoded {
    /// The header, sent first.
    pub header: [u8; HEADER_LEN],
    /// The payload, sent right after the header.
    pub payload: Option<Payload>,
}

/// A frame on its way in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The session it was sent in.
    pub session: SessionId,
    /// The sender's view at that time.
    pub view: ViewNumber,
    /// The message.
    pub message: Message,
}

/// Answer of [`decode`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decoded {
    /// The bytes end inside a frame. This many bytes, counted from its start, are needed to go on.
    Incomplete {
        /// At most [`super::frame::FRAME_LEN_MAX`].
        needed: usize,
    },
    /// A frame, and how many bytes it took.
    Frame {
        /// The frame; its payload is a copy.
        frame: Frame,
        /// Bytes to skip.
        len: usize,
    },
}

/// Encodes a message as a frame.
///
/// # Panics
/// If a payload is larger than [`Message::MAX_PAYLOAD`]: the engine makes no such message.
pub fn encode(session: SessionId, view: ViewNumber, message: &Message) -> Encoded {
    let (fields, payload) = parts_of(message);
    let bytes: &[u8] = payload.as_deref().unwrap_or_default();
    assert!(
        bytes.len() <= Message::MAX_PAYLOAD,
        "{:?} with a payload of {} bytes",
        message.kind(),
        bytes.len()
    );
    Encoded {
        header: Header::new(session, view, message.kind(), fields, bytes).encode(),
        payload: payload.filter(|payload| !payload.is_empty()),
    }
}

/// Decodes the first frame in `bytes`, with a copy of its payload. For streams whose payloads are small; large
/// ones go through [`Header::parse`] and [`Message::from_parts`] without a copy.
///
/// # Errors
/// If the bytes are not a valid frame. Then the rest of the stream cannot be decoded either.
pub fn decode(bytes: &[u8]) -> Result<Decoded, FrameError> {
    let Some((header, rest)) = bytes.split_first_chunk::<HEADER_LEN>() else {
        return Ok(Decoded::Incomplete { needed: HEADER_LEN });
    };
    let header = Header::parse(header)?;
    let len = HEADER_LEN + header.payload_len();
    let Some(payload) = rest.get(..header.payload_len()) else {
        return Ok(Decoded::Incomplete { needed: len });
    };
    let frame = Frame {
        session: header.session(),
        view: header.view(),
        message: Message::from_parts(&header, Payload::from(payload.to_vec()))?,
    };
    Ok(Decoded::Frame { frame, len })
}

/// A duration as header fields have it: in microseconds, and the greatest value for longer ones.
fn micros(duration: Duration) -> u32 {
    u32::try_from(duration.as_micros()).unwrap_or(u32::MAX)
}

/// What a message puts into the header, and its payload.
fn parts_of(message: &Message) -> (Fields, Option<Payload>) {
    let id = |id: u64| Fields {
        id,
        ..Fields::default()
    };
    let ranged = |write: WriteId, range: BlockRange| Fields {
        id: write.0,
        start: range.start().0,
        count: range.count().0,
        ..Fields::default()
    };
    match message {
        // `id` carries a bit for each volume on which the sender can unmap blocks.
        Message::Hello(hello) => {
            let defers = if hello.defers_resync {
                flag::DEFERS_RESYNC
            } else {
                0
            };
            let flags = protocol_flag(hello.protocol) | defers;
            let fields = with_flags(id(hello.unmaps.bits()), flags);
            (fields, Some(hello::encode(hello).into()))
        }
        Message::Refused(refusal) => (with_detail(Fields::default(), code_of(*refusal)), None),
        Message::BitmapChunk { first_block, bits } => {
            let fields = Fields {
                start: *first_block,
                ..Fields::default()
            };
            (fields, Some(bits.clone()))
        }
        Message::Data {
            write,
            range,
            kind,
            terms,
        } => {
            let (flags, payload) = match kind {
                DataKind::Write(payload) => (0, Some(payload.clone())),
                DataKind::Zeroes { may_unmap: false } => (flag::ZEROES, None),
                DataKind::Zeroes { may_unmap: true } => (flag::ZEROES | flag::MAY_UNMAP, None),
            };
            let flags = flags | flags_of(*terms);
            (with_flags(ranged(*write, *range), flags), payload)
        }
        Message::WriteAck { write, took } => (with_detail(id(write.0), micros(*took)), None),
        Message::ReceiveAck { write } => (id(write.0), None),
        Message::ResyncControl {
            paused,
            waits,
            rate,
        } => {
            // `id` carries the requested rate, and `detail` the serial number of that request; 0 without one.
            let fields = Fields {
                id: rate.map_or(0, |order| rate_number(order.rate)),
                detail: rate.map_or(0, |order| order.number),
                ..Fields::default()
            };
            let paused = if *paused { flag::PAUSED } else { 0 };
            let flags = paused | if *waits { flag::WAITS } else { 0 };
            (with_flags(fields, flags), None)
        }
        Message::ResyncAdvice { pace, latency } => {
            let pace = pace.map_or(0, NonZeroU64::get);
            (with_detail(id(pace), micros(*latency)), None)
        }
        Message::NegAck { write, error } => (with_detail(id(write.0), error.0.into()), None),
        Message::Barrier { epoch } | Message::BarrierAck { epoch } => (id(epoch.0), None),
        Message::ReadRequest { read, range } => (ranged(*read, *range), None),
        Message::ReadReply { read, range, data } => match data {
            Ok(payload) => (ranged(*read, *range), Some(payload.clone())),
            Err(error) => {
                let fields = with_detail(ranged(*read, *range), error.0.into());
                (with_flags(fields, flag::ERROR), None)
            }
        },
        Message::ResyncRequest {
            id: request,
            range,
            digests,
        } => {
            // `detail` carries the length of one block's digest, or 0 if the request has no digests.
            let digest_len = if digests.is_empty() { 0 } else { DIGEST_LEN };
            let detail = u32::try_from(digest_len).expect("16");
            let fields = with_detail(ranged(*request, *range), detail);
            (fields, Some(digests.clone()))
        }
        Message::ResyncData {
            id: request,
            range,
            reply,
            last,
        } => {
            let (flags, payload) = match reply {
                ResyncReply::Data(payload) => (0, Some(payload.clone())),
                ResyncReply::Zeroes => (flag::ZEROES, None),
                ResyncReply::Same => (flag::SAME, None),
                ResyncReply::Unreadable => (flag::ERROR, None),
            };
            let last = if *last { flag::LAST } else { 0 };
            (with_flags(ranged(*request, *range), flags | last), payload)
        }
        Message::VerifyState { running, same } => {
            let running = if *running { flag::RUNNING } else { 0 };
            let same = if *same { flag::SAME } else { 0 };
            (with_flags(Fields::default(), running | same), None)
        }
        Message::VerifyRequest {
            id: request,
            range,
            in_turn,
        } => {
            let flags = if *in_turn { flag::IN_TURN } else { 0 };
            (with_flags(ranged(*request, *range), flags), None)
        }
        Message::VerifyDigests {
            id: request,
            range,
            digests,
        } => match digests {
            Ok(digests) => (ranged(*request, *range), Some(digests.clone())),
            Err(error) => {
                let fields = with_detail(ranged(*request, *range), error.0.into());
                (with_flags(fields, flag::ERROR), None)
            }
        },
        Message::ResyncAck { id: request, range } => (ranged(*request, *range), None),
        Message::Grow {
            id: request,
            range,
            joins,
        } => (with_detail(ranged(*request, *range), *joins), None),
        Message::Grown {
            id: request,
            range,
            result,
        } => {
            let fields = ranged(*request, *range);
            let fields = match result {
                Ok(()) => fields,
                Err(error) => with_flags(with_detail(fields, error.0.into()), flag::ERROR),
            };
            (fields, None)
        }
        Message::PrepareAdd { view }
        | Message::AddReady { view }
        | Message::LeaveMarks { view }
        | Message::LeaveReady { view } => (id(view.0), None),
        Message::Configured { protocol, unmaps } => {
            let flags = protocol_flag(*protocol);
            (with_flags(id(unmaps.bits()), flags), None)
        }
        Message::PrepareProtocol { protocol } | Message::ProtocolReady { protocol } => {
            let flags = protocol_flag(*protocol);
            (with_flags(Fields::default(), flags), None)
        }
        Message::HolesRequest { range } => (ranged(WriteId(0), *range), None),
        Message::Holes(HoleMap { range, holes }) => {
            // The payload has the first block and the end of each hole, and `detail` the number of holes.
            let edges = holes.iter().flat_map(|it| [it.start().0, it.end().0]);
            let list = Vec::from_iter(edges.flat_map(u64::to_le_bytes));
            let count = u32::try_from(holes.len()).expect("at most HOLES_MAX");
            let fields = with_detail(ranged(WriteId(0), *range), count);
            (fields, Some(list.into()))
        }
        Message::BitmapEnd
        | Message::ResyncReady
        | Message::Invalidate
        | Message::Ping
        | Message::Pong
        | Message::Goodbye => (Fields::default(), None),
    }
}

fn with_flags(fields: Fields, flags: u16) -> Fields {
    Fields { flags, ..fields }
}

fn with_detail(fields: Fields, detail: u32) -> Fields {
    Fields { detail, ..fields }
}

impl Message {
    /// Decodes a message from its header and the payload that followed it.
    ///
    /// # Errors
    /// If the payload is not the one that the header announces, or a value is invalid.
    pub fn from_parts(header: &Header, payload: Payload) -> Result<Self, FrameError> {
        let (kind, fields) = (header.kind(), &header.fields);
        if !header.matches(&payload) {
            crate::rare!("the payload of a frame is damaged");
            return Err(FrameError::PayloadChecksum { kind });
        }
        let bad = |field: &'static str| FrameError::Value { kind, field };
        let error = || {
            u8::try_from(fields.detail)
                .map(DiskErrorCode)
                .map_err(|_| bad("error"))
        };
        let id = WriteId(fields.id);
        let range = fields.range();
        let epoch = WriteEpoch(fields.id);
        let view = || ViewNumber::from_raw(fields.id).ok_or(bad("view"));
        let protocol = || protocol_of(fields).ok_or(bad("flags"));
        Ok(match kind {
            MessageKind::Hello => {
                let hello = hello::decode(&payload, protocol()?).ok_or(bad("hello"))?;
                let defers_resync = fields.has(flag::DEFERS_RESYNC);
                Self::Hello(Box::new(Hello {
                    defers_resync,
                    unmaps: Places::from_bits(fields.id),
                    ..hello
                }))
            }
            MessageKind::Refused => Self::Refused(refusal_of(fields.detail).ok_or(bad("refusal"))?),
            // A chunk consists of whole 64-bit words of the bitmap, so it begins at a multiple of 64 blocks.
            MessageKind::BitmapChunk => Self::BitmapChunk {
                first_block: Some(fields.start)
                    .filter(|block| block.is_multiple_of(64))
                    .ok_or(bad("first block"))?,
                bits: payload,
            },
            MessageKind::BitmapEnd => Self::BitmapEnd,
            MessageKind::ResyncReady => Self::ResyncReady,
            MessageKind::Data => Self::Data {
                write: id,
                range,
                kind: data_kind(fields, payload).ok_or(bad("flags"))?,
                terms: terms_of(fields).ok_or(bad("flags"))?,
            },
            MessageKind::WriteAck => Self::WriteAck {
                write: id,
                took: Duration::from_micros(fields.detail.into()),
            },
            MessageKind::NegAck => Self::NegAck {
                write: id,
                error: error()?,
            },
            MessageKind::Barrier => Self::Barrier { epoch },
            MessageKind::BarrierAck => Self::BarrierAck { epoch },
            MessageKind::ReadRequest => Self::ReadRequest { read: id, range },
            MessageKind::ReadReply => Self::ReadReply {
                read: id,
                range,
                data: if fields.has(flag::ERROR) {
                    Err(error()?)
                } else {
                    Ok(payload)
                },
            },
            MessageKind::ResyncRequest => Self::ResyncRequest {
                id,
                range,
                digests: payload,
            },
            MessageKind::ResyncData => Self::ResyncData {
                id,
                range,
                reply: resync_reply(fields, payload).ok_or(bad("flags"))?,
                last: fields.has(flag::LAST),
            },
            MessageKind::ResyncAck => Self::ResyncAck { id, range },
            MessageKind::PrepareAdd => Self::PrepareAdd { view: view()? },
            MessageKind::AddReady => Self::AddReady { view: view()? },
            MessageKind::LeaveMarks => Self::LeaveMarks { view: view()? },
            MessageKind::LeaveReady => Self::LeaveReady { view: view()? },
            MessageKind::Ping => Self::Ping,
            MessageKind::Pong => Self::Pong,
            MessageKind::Goodbye => Self::Goodbye,
            MessageKind::Invalidate => Self::Invalidate,
            MessageKind::VerifyState => Self::VerifyState {
                running: fields.has(flag::RUNNING),
                same: fields.has(flag::SAME),
            },
            MessageKind::VerifyRequest => Self::VerifyRequest {
                id,
                range,
                in_turn: fields.has(flag::IN_TURN),
            },
            MessageKind::VerifyDigests => Self::VerifyDigests {
                id,
                range,
                digests: if fields.has(flag::ERROR) {
                    Err(error()?)
                } else {
                    Ok(payload)
                },
            },
            MessageKind::Grow => Self::Grow {
                id,
                range,
                joins: fields.detail,
            },
            MessageKind::Grown => Self::Grown {
                id,
                range,
                result: if fields.has(flag::ERROR) {
                    Err(error()?)
                } else {
                    Ok(())
                },
            },
            MessageKind::ReceiveAck => Self::ReceiveAck { write: id },
            MessageKind::Configured => Self::Configured {
                protocol: protocol()?,
                unmaps: Places::from_bits(fields.id),
            },
            MessageKind::PrepareProtocol => Self::PrepareProtocol {
                protocol: protocol()?,
            },
            MessageKind::ProtocolReady => Self::ProtocolReady {
                protocol: protocol()?,
            },
            MessageKind::HolesRequest => Self::HolesRequest { range },
            MessageKind::Holes => Self::Holes(holes_of(fields, &payload).ok_or(bad("holes"))?),
            MessageKind::ResyncAdvice => Self::ResyncAdvice {
                pace: NonZeroU64::new(fields.id),
                latency: Duration::from_micros(fields.detail.into()),
            },
            MessageKind::ResyncControl => Self::ResyncControl {
                paused: fields.has(flag::PAUSED),
                waits: fields.has(flag::WAITS),
                rate: rate_of(fields.id).map(|rate| RateOrder {
                    number: fields.detail,
                    rate,
                }),
            },
        })
    }
}

/// Decodes the payload of a `Holes` message: the unallocated block ranges that the peer has found in the searched
/// range. Returns `None` unless `list` has the announced number of holes, in ascending order and within that range.
fn holes_of(fields: &Fields, list: &[u8]) -> Option<HoleMap> {
    let mut map = HoleMap::none(fields.range());
    let mut rest = map.range;
    for edges in list.as_chunks::<HOLE_LEN>().0 {
        let start = BlockIndex(u64::from_le_bytes(*edges.first_chunk()?));
        let end = BlockIndex(u64::from_le_bytes(*edges.last_chunk()?));
        let hole = Some(BlockRange::between(start, end));
        map.holes
            .push(hole.filter(|it| !it.is_empty() && rest.contains(*it))?);
        rest = BlockRange::between(end, rest.end());
    }
    (u32::try_from(map.holes.len()) == Ok(fields.detail)).then_some(map)
}

/// Number that stands for [`ResyncRate::Auto`].
const RATE_AUTO: NonZeroU64 = NonZeroU64::new(u64::MAX - 1).expect("not 0");

/// Encodes a resync rate. 0 is reserved for "no rate was requested", and the greatest number means "no limit".
fn rate_number(rate: ResyncRate) -> u64 {
    match rate {
        ResyncRate::Unlimited => u64::MAX,
        ResyncRate::Auto => RATE_AUTO.get(),
        ResyncRate::BytesPerSecond(rate) => rate.get(),
    }
}

fn rate_of(number: u64) -> Option<ResyncRate> {
    NonZeroU64::new(number).map(|number| match number {
        NonZeroU64::MAX => ResyncRate::Unlimited,
        RATE_AUTO => ResyncRate::Auto,
        rate => ResyncRate::BytesPerSecond(rate),
    })
}

fn flags_of(terms: WriteTerms) -> u16 {
    let when = |asked: bool, flag: u16| if asked { flag } else { 0 };
    protocol_flag(terms.protocol)
        | when(terms.fua, flag::FUA)
        | when(terms.after_earlier, flag::AFTER_EARLIER)
}

fn protocol_flag(protocol: ReplicationProtocol) -> u16 {
    match protocol {
        ReplicationProtocol::A => flag::PROTOCOL_A,
        ReplicationProtocol::B => flag::PROTOCOL_B,
        ReplicationProtocol::C => 0,
    }
}

fn protocol_of(fields: &Fields) -> Option<ReplicationProtocol> {
    match (fields.has(flag::PROTOCOL_A), fields.has(flag::PROTOCOL_B)) {
        (false, false) => Some(ReplicationProtocol::C),
        (true, false) => Some(ReplicationProtocol::A),
        (false, true) => Some(ReplicationProtocol::B),
        (true, true) => None,
    }
}

fn terms_of(fields: &Fields) -> Option<WriteTerms> {
    Some(WriteTerms {
        fua: fields.has(flag::FUA),
        protocol: protocol_of(fields)?,
        after_earlier: fields.has(flag::AFTER_EARLIER),
    })
}

/// Decodes what a `Data` message writes. Returns `None` if it has `MAY_UNMAP` without `ZEROES`.
fn data_kind(fields: &Fields, payload: Payload) -> Option<DataKind> {
    let may_unmap = fields.has(flag::MAY_UNMAP);
    match (fields.has(flag::ZEROES), may_unmap) {
        (true, _) => Some(DataKind::Zeroes { may_unmap }),
        (false, false) => Some(DataKind::Write(payload)),
        (false, true) => None,
    }
}

/// `None` if the flags name more than one kind of reply.
fn resync_reply(fields: &Fields, payload: Payload) -> Option<ResyncReply> {
    match fields.flags & !flag::LAST {
        0 => Some(ResyncReply::Data(payload)),
        flag::ZEROES => Some(ResyncReply::Zeroes),
        flag::SAME => Some(ResyncReply::Same),
        flag::ERROR => Some(ResyncReply::Unreadable),
        _ => None,
    }
}

/// Refusals with their numbers on the wire, for the format document.
pub const REFUSALS: [(u32, SessionRefusal); 7] = [
    (1, SessionRefusal::Foreign),
    (2, SessionRefusal::Diverged),
    (3, SessionRefusal::SizeMismatch),
    (4, SessionRefusal::BothActive),
    (5, SessionRefusal::Sealed),
    (6, SessionRefusal::UnknownReplica),
    (7, SessionRefusal::NotAsSaid),
];

fn code_of(refusal: SessionRefusal) -> u32 {
    REFUSALS
        .iter()
        .find_map(|(code, known)| (*known == refusal).then_some(*code))
        .expect("every refusal is in the table")
}

fn refusal_of(code: u32) -> Option<SessionRefusal> {
    REFUSALS
        .iter()
        .find_map(|(known, refusal)| (*known == code).then_some(*refusal))
}
