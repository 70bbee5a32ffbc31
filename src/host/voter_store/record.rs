//! Encodes the first record of the voter store, the file in which a node keeps its quorum votes. Does no I/O.
//!
//! The record says which node and cluster the store belongs to, and counts the starts of the daemon. The store's random
//! id is recorded in the *views* (the voters' decisions), so that a store that was created anew is not taken for the
//! old one. The records of resources are defined by the quorum crate.

use replicator::types::VoterId;
use thiserror::Error;

use twinblk_quorum::controller::wire::codec::{CodecError, Put, Reader};

/// Version of the layout. A reader refuses a version that it does not know, since it would lose the fields that it
/// cannot see.
const RECORD_VERSION: u8 = 1;

/// The field at which a record ends too early, or whose value this version does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("field `{0}` cannot be read")]
pub(super) struct BadField(pub(super) &'static str);

/// The node's own record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRecord {
    /// Name of the cluster to which the node belongs.
    pub cluster: String,
    /// Name of the node.
    pub node: String,
    /// Id of this store: random, created with it, recorded in views.
    pub voter: VoterId,
    /// Number of the latest start of this node's process. A new store begins with a random number.
    pub incarnation: u32,
    /// Number of resource entries in use, so that a missing one is noticed.
    pub(super) entries: u32,
}

impl NodeRecord {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![RECORD_VERSION];
        put_text(&mut out, &self.cluster);
        put_text(&mut out, &self.node);
        out.put_u128(self.voter.0);
        out.put_u32(self.incarnation);
        out.put_u32(self.entries);
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, BadField> {
        let mut fields = Reader::new(bytes);
        let bad = |field: &'static str| move |_: CodecError| BadField(field);
        if fields.u8().map_err(bad("version"))? != RECORD_VERSION {
            return Err(BadField("version"));
        }
        Ok(Self {
            cluster: text(&mut fields).ok_or(BadField("cluster"))?,
            node: text(&mut fields).ok_or(BadField("node"))?,
            voter: VoterId(fields.u128().map_err(bad("voter id"))?),
            incarnation: fields.u32().map_err(bad("incarnation"))?,
            entries: fields.u32().map_err(bad("entries"))?,
        })
    }
}

/// Appends the length and the text. One of more than 255 bytes, which no valid name is, would be cut at a character.
fn put_text(out: &mut Vec<u8>, text: &str) {
    let len = text.floor_char_boundary(u8::MAX.into());
    out.put_u8(u8::try_from(len).unwrap_or(u8::MAX));
    out.extend_from_slice(&text.as_bytes()[..len]);
}

fn text(fields: &mut Reader<'_>) -> Option<String> {
    let len = fields.u8().ok()?;
    let bytes = fields.bytes(len.into()).ok()?;
    core::str::from_utf8(bytes).ok().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_record_reads_back_and_no_cut_of_it_does() {
        let record = NodeRecord {
            cluster: "lab".to_owned(),
            node: "kvm-ä".to_owned(),
            voter: VoterId(7),
            incarnation: 9,
            entries: 2,
        };
        let bytes = record.encode();
        assert_eq!(NodeRecord::decode(&bytes), Ok(record));
        for len in 0..bytes.len() {
            assert!(NodeRecord::decode(&bytes[..len]).is_err(), "length {len}");
        }
    }
}
