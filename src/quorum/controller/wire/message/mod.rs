//! The messages that the two data nodes and the arbitrator exchange to decide which node is Primary, and their encoding
//! in UDP datagrams of at most [`DATAGRAM_LEN_MAX`] bytes.
//!
//! A *beacon* is a heartbeat. Its answer can carry a *grant*, the peer's promise not to take over for a while, which
//! gives the Primary a lease. The other messages are those of Paxos, by which the three voters agree on a *view*: the
//! numbered record of a resource's Primary and in-sync replicas. A *ballot* is the unique number of one round. R5 and
//! the like cite docs/dev/rules.md.
//!
//! A datagram is a header and a few parts, so that many resources share one packet (a host failure
//! with 200 volumes is a handful of packets). Everything is idempotent: any datagram may be lost,
//! doubled, delayed or reordered.
//!
//! The header (`header.rs`) never changes and names the version of the parts, which this file defines. Each part
//! begins with its kind (1 byte) and the number of bytes that follow (2). Within a version a kind never changes. A
//! new kind may be added if its number has the bit [`SKIPPABLE`]: nodes that do not know it can do without it. Any
//! other unknown kind makes a node refuse the whole datagram. All other changes need a new version, which only peers
//! that speak it are sent (docs/dev/design.md#mixed-versions).

use replicator::types::{Ballot, Instant, ResourceId, View, ViewNumber};

use super::codec::{BALLOT_LEN, CodecError, Put, Reader, VIEW_LEN, unknown};
use super::header::{HEADER_LEN, Header, Versions, put_checksum};
use super::health::Health;

/// Largest datagram: fits an Ethernet frame of 1500 bytes with any IP header and tunnel, so that
/// it is never fragmented.
pub const DATAGRAM_LEN_MAX: usize = 1200;

/// Room for the HMAC that the daemon appends to each datagram to prove who sent it.
const SEAL_ROOM: usize = 32;

/// Bit in the kind of a part: a node that does not know the kind skips the part.
pub(crate) const SKIPPABLE: u8 = 0x80;

/// Kind of [`Part::Health`], which older versions skip.
const HEALTH: u8 = SKIPPABLE;

/// Kind and length of a part.
const PART_HEAD_LEN: usize = 1 + 2;

/// Most bytes of parts in one datagram.
const PARTS_LEN_MAX: usize = DATAGRAM_LEN_MAX - HEADER_LEN;

/// Most beacon entries in one part, so that it fits a datagram of its own.
pub(crate) const BEACON_ENTRIES_MAX: usize = (PARTS_LEN_MAX - BEACON_LEN) / BEACON_ENTRY_LEN;

const BEACON_LEN: usize = PART_HEAD_LEN + 8 + 4 + 1;
const BEACON_ENTRY_LEN: usize = 8 + 8 + 1 + 8;
const ACK_LEN: usize = PART_HEAD_LEN + 8 + 4 + 1 + 1;
const ACK_ENTRY_LEN: usize = 8 + 8;
const _: () = assert!(ACK_LEN + BEACON_ENTRIES_MAX * ACK_ENTRY_LEN <= PARTS_LEN_MAX);
const _: () = assert!(BEACON_ENTRIES_MAX <= u8::MAX as usize);

/// One datagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Datagram {
    /// Sender, receiver and version.
    pub header: Header,
    /// What it says, in this order.
    pub parts: Vec<Part>,
}

/// One message within a datagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// A heartbeat, from a data node to its peer or the arbitrator. It reports the sender's state for each resource,
    /// and asks for leases for those that the sender serves.
    Beacon {
        /// When it was sent, on the sender's clock; comes back in the ack.
        sent: Instant,
        /// How long after its last answered beacon the sender, or a guest on it, may still act, in milliseconds
        /// ([`crate::controller::lease::Timing::relied_on`]). The receiver's own timing may differ.
        relied_on_ms: u32,
        /// The sender's resources; at most [`BEACON_ENTRIES_MAX`].
        entries: Vec<BeaconEntry>,
    },
    /// The answer to a beacon, from its receiver. Only the peer's answer grants or refuses leases.
    BeaconAck {
        /// The beacon's send time.
        sent: Instant,
        /// Incarnation of the beacon's sender: an answer never counts for another process of that node.
        incarnation: u32,
        /// Active resources that this node does not take over for the grant time (R5), with the view that the beacon
        /// named.
        granted: Vec<(ResourceId, ViewNumber)>,
        /// Active resources whose view is refused (R6), with the highest refused view.
        refused: Vec<(ResourceId, ViewNumber)>,
    },
    /// The first phase of a round: a data node asks the other voters to promise its ballot.
    Prepare {
        /// The resource whose view is decided.
        resource: ResourceId,
        /// Ballot of the round.
        ballot: Ballot,
    },
    /// A voter's answer to a Prepare: it has durably promised to refuse lower ballots.
    Promise {
        /// The resource whose view is decided.
        resource: ResourceId,
        /// Ballot of the round.
        ballot: Ballot,
        /// The view that it accepted last, and its ballot; `None` if it never accepted one.
        accepted: Option<(Ballot, View)>,
    },
    /// A voter's refusal of a Prepare or an Accept: it has promised a higher ballot.
    Nack {
        /// The resource whose view is decided.
        resource: ResourceId,
        /// The refused round.
        ballot: Ballot,
        /// The higher ballot.
        promised: Ballot,
    },
    /// The second phase of a round: the proposer asks the other voters to accept a view.
    Accept {
        /// The resource whose view is decided.
        resource: ResourceId,
        /// Ballot of the round.
        ballot: Ballot,
        /// The view.
        view: View,
    },
    /// A voter's answer to an Accept: it has durably accepted the round's view.
    Accepted {
        /// The resource whose view is decided.
        resource: ResourceId,
        /// Ballot of the round.
        ballot: Ballot,
    },
    /// Tells the receiver that a view is committed. It is sent after a commit and to nodes that lag, and has no answer.
    Learned {
        /// The resource whose view is decided.
        resource: ResourceId,
        /// The view.
        view: View,
    },
    /// Something is wrong with disks of the sender. Comes with each beacon and ack for as long as that lasts.
    Health(Health),
}

/// What a beacon says about one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BeaconEntry {
    /// The resource.
    pub resource: ResourceId,
    /// The view that the sender serves if it is active, otherwise the newest committed one that it knows.
    pub view: ViewNumber,
    /// The resource is `up` on the sender.
    pub up: bool,
    /// The sender is its Primary.
    pub active: bool,
    /// The sender has a usable replica attached.
    pub attached: bool,
    /// That replica itself does not forbid its promotion (R10).
    pub eligible: bool,
    /// That replica lost no acknowledged writes in a restart of its host or, under protocols A and B, of its daemon
    /// (R16).
    pub kept: bool,
    /// The sender's replica is not attached, and lost its cache when the host last went down or when the disk failed.
    pub cache_lost: bool,
    /// The sender's attached replica was never part of a view.
    pub blank: bool,
    /// The sender was Primary in this very view and will never serve in it again.
    pub handed_over: bool,
    /// Size of that replica in blocks, 0 if unknown.
    pub size_blocks: u64,
}

const UP: u8 = 1;
const ACTIVE: u8 = 2;
const ATTACHED: u8 = 4;
/// Without [`ATTACHED`] this bit means `cache_lost`. Older versions never set it without an attached replica, and
/// ignore it in that case.
const ELIGIBLE: u8 = 8;
const KEPT: u8 = 16;
const BLANK: u8 = 32;
const HANDED_OVER: u8 = 64;

impl Part {
    /// Length of the encoded part in bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Beacon { entries, .. } => BEACON_LEN + entries.len() * BEACON_ENTRY_LEN,
            Self::BeaconAck {
                granted, refused, ..
            } => ACK_LEN + (granted.len() + refused.len()) * ACK_ENTRY_LEN,
            Self::Prepare { .. } | Self::Accepted { .. } => PART_HEAD_LEN + 8 + BALLOT_LEN,
            Self::Promise { accepted, .. } => {
                let accepted_len = if accepted.is_some() {
                    BALLOT_LEN + VIEW_LEN
                } else {
                    0
                };
                PART_HEAD_LEN + 8 + BALLOT_LEN + 1 + accepted_len
            }
            Self::Nack { .. } => PART_HEAD_LEN + 8 + 2 * BALLOT_LEN,
            Self::Accept { .. } => PART_HEAD_LEN + 8 + BALLOT_LEN + VIEW_LEN,
            Self::Learned { .. } => PART_HEAD_LEN + 8 + VIEW_LEN,
            Self::Health(health) => PART_HEAD_LEN + health.encoded_len(),
        }
    }

    /// Always `false`: every part has at least a kind.
    pub fn is_empty(&self) -> bool {
        false
    }

    /// Appends the part, but nothing if `version` cannot express all of it: half of a voter's answer would be
    /// another answer.
    fn encode(&self, version: u8, out: &mut Vec<u8>) {
        if !Versions::OURS.contains(version) {
            return;
        }
        let before = out.len();
        match self {
            Self::Beacon {
                sent,
                relied_on_ms,
                entries,
            } => {
                self.begin(1, out);
                out.put_u64(sent.0);
                out.put_u32(*relied_on_ms);
                out.put_u8(count(entries.len()));
                for entry in entries {
                    entry.encode(out);
                }
            }
            Self::BeaconAck {
                sent,
                incarnation,
                granted,
                refused,
            } => {
                self.begin(2, out);
                out.put_u64(sent.0);
                out.put_u32(*incarnation);
                out.put_u8(count(granted.len()));
                out.put_u8(count(refused.len()));
                for (resource, view) in granted.iter().chain(refused) {
                    out.put_u64(resource.0);
                    out.put_u64(view.0);
                }
            }
            Self::Prepare { resource, ballot } => {
                self.begin(3, out);
                out.put_u64(resource.0);
                out.put_ballot(*ballot);
            }
            Self::Promise {
                resource,
                ballot,
                accepted,
            } => {
                self.begin(4, out);
                out.put_u64(resource.0);
                out.put_ballot(*ballot);
                out.put_u8(u8::from(accepted.is_some()));
                if let Some((ballot, view)) = accepted {
                    out.put_ballot(*ballot);
                    out.put_view(view);
                }
            }
            Self::Nack {
                resource,
                ballot,
                promised,
            } => {
                self.begin(5, out);
                out.put_u64(resource.0);
                out.put_ballot(*ballot);
                out.put_ballot(*promised);
            }
            Self::Accept {
                resource,
                ballot,
                view,
            } => {
                self.begin(6, out);
                out.put_u64(resource.0);
                out.put_ballot(*ballot);
                out.put_view(view);
            }
            Self::Accepted { resource, ballot } => {
                self.begin(7, out);
                out.put_u64(resource.0);
                out.put_ballot(*ballot);
            }
            Self::Learned { resource, view } => {
                self.begin(8, out);
                out.put_u64(resource.0);
                out.put_view(view);
            }
            Self::Health(health) => {
                self.begin(HEALTH, out);
                health.encode(out);
            }
        }
        debug_assert_eq!(out.len() - before, self.len(), "{self:?}");
    }

    /// Appends the head of the part: its kind and the length of its body.
    fn begin(&self, kind: u8, out: &mut Vec<u8>) {
        out.put_u8(kind);
        let len = u16::try_from(self.len() - PART_HEAD_LEN);
        out.put_u16(len.expect("a part fits a datagram, which is shorter"));
    }

    /// Reads the next part; `None` if its kind is unknown and may be skipped.
    fn decode(reader: &mut Reader<'_>) -> Result<Option<Self>, CodecError> {
        let kind = reader.u8()?;
        let len = reader.u16()?;
        let mut body = Reader::new(reader.bytes(len.into())?);
        // A malformed health report is dropped, since it is only a hint and must not invalidate the beacon beside it.
        if kind == HEALTH {
            return Ok(Health::decode(&mut body).ok().map(Self::Health));
        }
        if kind & SKIPPABLE != 0 {
            return Ok(None);
        }
        let part = Self::decode_body(kind, &mut body)?;
        body.end()?;
        Ok(Some(part))
    }

    fn decode_body(kind: u8, reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        match kind {
            1 => {
                let sent = Instant(reader.u64()?);
                let relied_on_ms = reader.u32()?;
                let count = reader.u8()?;
                let entries = (0..count).map(|_| BeaconEntry::decode(reader));
                Ok(Self::Beacon {
                    sent,
                    relied_on_ms,
                    entries: entries.collect::<Result<_, _>>()?,
                })
            }
            2 => {
                let sent = Instant(reader.u64()?);
                let incarnation = reader.u32()?;
                let granted = reader.u8()?;
                let refused = reader.u8()?;
                Ok(Self::BeaconAck {
                    sent,
                    incarnation,
                    granted: resource_views(reader, granted)?,
                    refused: resource_views(reader, refused)?,
                })
            }
            3 => Ok(Self::Prepare {
                resource: ResourceId(reader.u64()?),
                ballot: reader.ballot()?,
            }),
            4 => Ok(Self::Promise {
                resource: ResourceId(reader.u64()?),
                ballot: reader.ballot()?,
                accepted: match reader.bool("accepted")? {
                    true => Some((reader.ballot()?, reader.view()?)),
                    false => None,
                },
            }),
            5 => Ok(Self::Nack {
                resource: ResourceId(reader.u64()?),
                ballot: reader.ballot()?,
                promised: reader.ballot()?,
            }),
            6 => Ok(Self::Accept {
                resource: ResourceId(reader.u64()?),
                ballot: reader.ballot()?,
                view: reader.view()?,
            }),
            7 => Ok(Self::Accepted {
                resource: ResourceId(reader.u64()?),
                ballot: reader.ballot()?,
            }),
            8 => Ok(Self::Learned {
                resource: ResourceId(reader.u64()?),
                view: reader.view()?,
            }),
            _ => Err(unknown("part", kind)),
        }
    }
}

fn count(len: usize) -> u8 {
    u8::try_from(len).expect("makers of parts keep to BEACON_ENTRIES_MAX, which fits a byte")
}

fn resource_views(
    reader: &mut Reader<'_>,
    count: u8,
) -> Result<Vec<(ResourceId, ViewNumber)>, CodecError> {
    (0..count)
        .map(|_| Ok((ResourceId(reader.u64()?), reader.view_number("view")?)))
        .collect()
}

impl BeaconEntry {
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.resource.0);
        out.put_u64(self.view.0);
        out.put_u8(
            u8::from(self.up) * UP
                + u8::from(self.active) * ACTIVE
                + u8::from(self.attached) * ATTACHED
                + u8::from((self.attached && self.eligible) || self.cache_lost) * ELIGIBLE
                + u8::from(self.kept) * KEPT
                + u8::from(self.blank) * BLANK
                + u8::from(self.handed_over) * HANDED_OVER,
        );
        out.put_u64(self.size_blocks);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let resource = ResourceId(reader.u64()?);
        let view = reader.view_number("view")?;
        let flags = reader.bits(
            "beacon flags",
            UP | ACTIVE | ATTACHED | ELIGIBLE | KEPT | BLANK | HANDED_OVER,
        )?;
        let attached = flags & ATTACHED != 0;
        Ok(Self {
            resource,
            view,
            up: flags & UP != 0,
            active: flags & ACTIVE != 0,
            attached,
            eligible: attached && flags & ELIGIBLE != 0,
            kept: flags & KEPT != 0,
            cache_lost: !attached && flags & ELIGIBLE != 0,
            blank: flags & BLANK != 0,
            handed_over: flags & HANDED_OVER != 0,
            size_blocks: reader.u64()?,
        })
    }
}

impl Datagram {
    /// Encodes the datagram, without the parts that the version in its header cannot express.
    ///
    /// # Panics
    /// If the parts do not fit: [`pack`] makes datagrams that do.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(DATAGRAM_LEN_MAX + SEAL_ROOM);
        self.header.encode(&mut out);
        for part in &self.parts {
            part.encode(self.header.version, &mut out);
        }
        assert!(
            out.len() <= DATAGRAM_LEN_MAX,
            "datagram of {} bytes",
            out.len()
        );
        put_checksum(&mut out);
        out
    }

    /// Decodes a datagram that came from the network.
    ///
    /// # Errors
    /// [`CodecError`] for damaged bytes, and for anything unknown that must not be skipped. Never panics.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let header = Header::decode(bytes)?;
        if !Versions::OURS.contains(header.version) {
            return Err(CodecError::Version(header.version));
        }
        if bytes.len() > DATAGRAM_LEN_MAX {
            return Err(CodecError::Trailing(bytes.len() - DATAGRAM_LEN_MAX));
        }
        let mut reader = Reader::new(&bytes[HEADER_LEN..]);
        let mut parts = Vec::new();
        while !reader.is_at_end() {
            parts.extend(Part::decode(&mut reader)?);
        }
        Ok(Self { header, parts })
    }
}

/// Divides parts among as few datagrams as their order allows.
pub fn pack(parts: Vec<Part>) -> Vec<Vec<Part>> {
    let mut packets: Vec<Vec<Part>> = Vec::new();
    let mut room = 0;
    for part in parts {
        if part.len() > room {
            packets.push(Vec::new());
            room = PARTS_LEN_MAX;
        }
        room -= part.len();
        if let Some(packet) = packets.last_mut() {
            packet.push(part);
        }
    }
    packets
}

#[cfg(test)]
mod tests;
