//! Frames on their way: the production codec, both ways. As in the daemon, a payload is not copied.

use replicator::protocol::{Encoded, HEADER_LEN, Header, Message};
use replicator::types::{Payload, SessionId};

/// Length of a frame in bytes.
pub(super) fn len(frame: &Encoded) -> usize {
    HEADER_LEN + frame.payload.as_ref().map_or(0, |payload| payload.len())
}

/// Flips one bit of the byte `at` of a frame.
pub(super) fn flip(frame: &mut Encoded, at: usize, bit: u64) {
    match (at.checked_sub(HEADER_LEN), &mut frame.payload) {
        (Some(at), Some(payload)) => {
            let mut bytes = payload.to_vec();
            bytes[at] ^= 1 << bit;
            *payload = Payload::from(bytes);
        }
        _ => frame.header[at] ^= 1 << bit,
    }
}

/// The message, if this is a whole frame of this session.
pub(super) fn decode(session: SessionId, frame: Encoded) -> Result<Message, String> {
    let header = Header::parse(&frame.header).map_err(|error| error.to_string())?;
    let payload = frame.payload.unwrap_or_default();
    if header.payload_len() != payload.len() || header.session() != session {
        return Err(format!("{header:?} with {} bytes", payload.len()));
    }
    Message::from_parts(&header, payload).map_err(|error| error.to_string())
}
