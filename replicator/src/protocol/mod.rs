//! The replication protocol between the two nodes that hold a resource's data. [`message`] defines the messages, and
//! [`codec`] converts them to bytes and back.
//!
//! A connection begins with a [`preamble`]. Then frames follow, each with a fixed header ([`frame`]) and a payload,
//! which [`packing`] may compress. A connection that begins with one of the preambles of [`relay`] instead carries a
//! request of the control socket, a forwarded NBD client, or TLS. `docs/dev/protocol.md` describes every byte. No input
//! causes a panic: bytes that are not a valid frame give a [`FrameError`], and the connection is closed.

pub mod codec;
pub mod frame;
mod hello;
pub mod message;
pub mod packing;
pub mod preamble;
pub mod relay;

#[cfg(test)]
mod tests;

pub use codec::{Decoded, Encoded, Frame, decode, encode};
pub use frame::{FRAME_LEN_MAX, FrameError, HEADER_LEN, Header};
pub use message::{
    DataKind, DiskErrorCode, Hello, Message, MessageKind, RateOrder, ReplicaClaim, ResyncReply,
    SessionRefusal, WriteId, WriteTerms,
};
pub use preamble::{
    PREAMBLE_LEN, PREAMBLE_REPLY_LEN, Preamble, PreambleError, PreambleReply, PreambleStatus,
    VersionRange,
};
pub use relay::{ForwardPreamble, Opening, Purpose, RelayPreamble, SecurePreamble};

use crate::types::fixed::FieldLayout;

/// The fixed layouts of the protocol, by name: `docs/dev/protocol.md` is checked against them.
pub const FIXED_LAYOUTS: [(&str, &[FieldLayout]); 4] = [
    ("preamble", preamble::RawPreamble::FIELDS),
    ("preamble answer", preamble::RawPreambleReply::FIELDS),
    ("call preamble", relay::RawCall::FIELDS),
    ("frame header", frame::RawHeader::FIELDS),
];
