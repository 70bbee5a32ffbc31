//! The header of the UDP datagrams that carry heartbeats and failover votes between nodes: sender, receiver, and the
//! protocol versions that the sender speaks. The *voter id* identifies the sender's durable store of votes, and the
//! *incarnation* counts the starts of its process, so that a receiver can detect restarts and replays.
//!
//! Invariant: the header never changes, whatever follows it. So during an upgrade an old node can tell a newer node's
//! datagram from garbage, and knows who sent it. All fields are little-endian, without padding:
//!
//! ```text
//! 0   magic "TBKC"                      4   17  boot id                16
//! 4   version of what follows           1   33  voter id of the sender 16
//! 5   from                              1   49  incarnation of sender   4
//! 6   to                                1   53  sequence number         8
//! 7   oldest version the sender speaks  1   61  crc32c of all other     4
//! 8   newest                            1   65  parts, see `message.rs`
//! 9   cluster hash                      8
//! ```

use core::fmt;

use replicator::types::{NodeId, VoterId};

use super::codec::{CodecError, Put, Reader};

const MAGIC: [u8; 4] = *b"TBKC";
const CRC_OFFSET: usize = 61;
/// Length of the header in bytes; the parts follow.
pub const HEADER_LEN: usize = CRC_OFFSET + 4;
const _: () = assert!(HEADER_LEN == 4 + 5 + 8 + 16 + 16 + 4 + 8 + 4);

/// Header of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Version in which the parts are written.
    pub version: u8,
    /// Versions that the sender speaks.
    pub speaks: Versions,
    /// Hash of the cluster's name. Datagrams of other clusters are dropped.
    pub cluster: u64,
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// Random id of the boot of the sender's host.
    pub boot_id: u128,
    /// Id of the sender's voter store.
    pub voter: VoterId,
    /// Number of the start of the sender's process: one more at each. A new voter store begins at a random number.
    pub incarnation: u32,
    /// Counts the datagrams since that start. Copies in several versions share one number.
    pub seq: u64,
}

/// A range of versions of datagrams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    /// Oldest version in the range.
    pub oldest: u8,
    /// Newest version in the range.
    pub newest: u8,
}

impl Versions {
    /// Versions that this program speaks.
    pub const OURS: Self = Self {
        oldest: 3,
        newest: 3,
    };

    /// Whether `version` is in the range.
    pub fn contains(self, version: u8) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }

    /// Newest version in both ranges, if there is one.
    pub fn newest_common(self, other: Self) -> Option<u8> {
        let newest = self.newest.min(other.newest);
        (newest >= self.oldest.max(other.oldest)).then_some(newest)
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { oldest, newest } = self;
        match oldest == newest {
            true => write!(f, "{newest}"),
            false => write!(f, "{oldest} to {newest}"),
        }
    }
}

impl Header {
    /// Appends the header with an empty checksum, which [`put_checksum`] fills in at the end.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&MAGIC);
        out.put_u8(self.version);
        out.put_u8(self.from.raw());
        out.put_u8(self.to.raw());
        out.put_u8(self.speaks.oldest);
        out.put_u8(self.speaks.newest);
        out.put_u64(self.cluster);
        out.put_u128(self.boot_id);
        out.put_u128(self.voter.0);
        out.put_u32(self.incarnation);
        out.put_u64(self.seq);
        out.put_u32(0);
    }

    /// Reads the header of a datagram of any version.
    ///
    /// # Errors
    /// [`CodecError`] if the bytes are no datagram, or damaged anywhere. Never panics.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(bytes);
        if reader.u32()? != u32::from_le_bytes(MAGIC) {
            return Err(CodecError::Magic);
        }
        let version = reader.u8()?;
        let from = reader.node("from")?;
        let to = reader.node("to")?;
        let header = Self {
            version,
            from,
            to,
            speaks: Versions {
                oldest: reader.u8()?,
                newest: reader.u8()?,
            },
            cluster: reader.u64()?,
            boot_id: reader.u128()?,
            voter: VoterId(reader.u128()?),
            incarnation: reader.u32()?,
            seq: reader.u64()?,
        };
        match reader.u32()? == checksum(bytes) {
            true => Ok(header),
            false => Err(CodecError::Checksum),
        }
    }
}

/// Writes the checksum into a complete datagram, which must be at least a header long.
pub(crate) fn put_checksum(datagram: &mut [u8]) {
    let crc = checksum(datagram);
    datagram[CRC_OFFSET..HEADER_LEN].copy_from_slice(&crc.to_le_bytes());
}

/// crc32c of everything but the checksum itself. `bytes` is at least a header long.
fn checksum(bytes: &[u8]) -> u32 {
    let before = crc32c::crc32c(&bytes[..CRC_OFFSET]);
    crc32c::crc32c_append(before, &bytes[HEADER_LEN..])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> Header {
        Header {
            version: 9,
            speaks: Versions {
                oldest: 7,
                newest: 11,
            },
            cluster: 0x1122_3344_5566_7788,
            from: NodeId::B,
            to: NodeId::ARBITRATOR,
            boot_id: 0xb007,
            voter: VoterId(0x01d),
            incarnation: 5,
            seq: 6,
        }
    }

    /// The header is a promise to all future versions: never change this test.
    #[test]
    fn the_header_of_a_version_to_come_is_read_as_ever() {
        let mut golden = b"TBKC\x09\x01\x02\x07\x0b".to_vec();
        golden.extend_from_slice(b"\x88\x77\x66\x55\x44\x33\x22\x11");
        golden.extend_from_slice(b"\x07\xb0\0\0\0\0\0\0\0\0\0\0\0\0\0\0");
        golden.extend_from_slice(b"\x1d\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0");
        golden.extend_from_slice(b"\x05\0\0\0\x06\0\0\0\0\0\0\0");
        let crc = crc32c::crc32c(&[&golden[..], b"what nobody knows yet"].concat());
        golden.extend_from_slice(&crc.to_le_bytes());
        golden.extend_from_slice(b"what nobody knows yet");
        assert_eq!(Header::decode(&golden), Ok(header()));
        let mut made = Vec::new();
        header().encode(&mut made);
        made.extend_from_slice(b"what nobody knows yet");
        put_checksum(&mut made);
        assert_eq!(made, golden);
    }

    #[test]
    fn the_newest_common_version_is_spoken_or_none() {
        let range = |oldest, newest| Versions { oldest, newest };
        for (ours, theirs, common) in [
            (range(3, 3), range(3, 4), Some(3)),
            (range(3, 5), range(2, 4), Some(4)),
            (range(3, 3), range(4, 5), None),
            (range(4, 5), range(3, 3), None),
        ] {
            assert_eq!(ours.newest_common(theirs), common, "{ours} and {theirs}");
            assert_eq!(theirs.newest_common(ours), common, "{theirs} and {ours}");
        }
    }
}
