//! The UDP datagram that measures loss and round-trip time on one network path between two nodes, and its echo
//! (docs/dev/protocol.md#probes). The receiver sends each probe back; padding makes some probes large, to detect an MTU
//! mismatch.
//!
//! A probe has its own magic number, so a node of version 0.4.0 drops it silently. Sender, receiver and cluster are at
//! the same offsets as in a heartbeat (*beacon*), so the same code dispatches both and appends their *seal*, an HMAC.

use replicator::types::{Instant, NodeId};

use super::Grade;
use crate::controller::wire::codec::{CodecError, Put, Reader};

const MAGIC: &[u8] = b"TBKP";
const ECHO: u8 = 1;
const UNANSWERED: u8 = 2;
const BUSY: u8 = 4;
/// The encoding of `return_path: None`.
const ALL_PATHS: u8 = u8::MAX;

/// A probe or its echo, without seal and padding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    /// Whether it answers a probe.
    pub is_echo: bool,
    /// The prober gets no answers to its beacons. The arbitrator sends no beacons, so only this flag tells it that its
    /// answers are lost.
    pub is_unanswered: bool,
    /// In an echo: the sender may have enough traffic to fill a queue, so a delay or loss may be mere congestion.
    pub is_busy: bool,
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// Index of the probed address.
    pub path: u8,
    /// Index of the prober's address that gets the echo; `None`: all of them.
    pub return_path: Option<u8>,
    /// Hash of the cluster's name.
    pub cluster: u64,
    /// When the probe left, by the prober's clock.
    pub sent: Instant,
    /// Changes when the sender has been away for a reason other than the network, such as a restart. The prober then
    /// does not count its pending probes as lost.
    pub epoch: u64,
    /// Bytes of the datagram, with seal and padding.
    pub len: u16,
    /// The longest datagram that the sender can send on this path in one packet.
    pub len_max: u16,
    /// The sender's own verdict on this path: good, recovering or bad.
    pub grade: Grade,
}

impl Probe {
    /// Bytes of the encoding.
    pub const ENCODED_LEN: usize = 40;
    /// Bytes of a small probe: the encoding, and room for its seal.
    pub const SMALL_LEN: u16 = 72;

    /// Whether a datagram claims to be a probe.
    pub fn has_magic(datagram: &[u8]) -> bool {
        datagram.starts_with(MAGIC)
    }

    /// The bytes to seal.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        out.put_u8(
            u8::from(self.is_echo) * ECHO
                + u8::from(self.is_unanswered) * UNANSWERED
                + u8::from(self.is_busy) * BUSY,
        );
        out.put_u8(self.from.raw());
        out.put_u8(self.to.raw());
        out.put_u8(self.path);
        out.put_u8(self.return_path.unwrap_or(ALL_PATHS));
        out.put_u64(self.cluster);
        out.put_u64(self.sent.0);
        out.put_u64(self.epoch);
        out.extend(self.len.to_le_bytes());
        out.extend(self.len_max.to_le_bytes());
        out.put_u8(self.grade as u8);
        out.resize(Self::ENCODED_LEN, 0);
        out
    }

    /// Ignores unknown flags, and whatever follows the known fields.
    ///
    /// # Errors
    /// If the bytes are no probe.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(bytes.strip_prefix(MAGIC).ok_or(CodecError::Magic)?);
        let flags = reader.u8()?;
        Ok(Self {
            is_echo: flags & ECHO != 0,
            is_unanswered: flags & UNANSWERED != 0,
            is_busy: flags & BUSY != 0,
            from: reader.node("from")?,
            to: reader.node("to")?,
            path: reader.u8()?,
            return_path: Some(reader.u8()?).filter(|path| *path != ALL_PATHS),
            cluster: reader.u64()?,
            sent: Instant(reader.u64()?),
            epoch: reader.u64()?,
            len: reader.u16()?,
            len_max: reader.u16()?,
            grade: Grade::from_raw(reader.u8()?),
        })
    }
}
