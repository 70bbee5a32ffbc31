//! What a node says of its disks along with its beacons and their answers, while something is wrong with them.
//!
//! A node whose disk hangs answers beacons like a healthy one. So without this, the others would learn that a voter
//! cannot vote only when they need its vote. It is for people: no decision depends on it.

use replicator::types::{Ailment, ResourceId};

use super::codec::{CodecError, Put, Reader};

/// Most replicas that a node names. If more are unwell, their common cause is found with these.
pub const AILING_REPLICAS_MAX: usize = 32;

/// The state of a node's disks. The default is that all is well.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// What is wrong with the disk of its voter store.
    pub store: Option<Ailment>,
    /// The replicas with whose disks something is wrong. Only the first [`AILING_REPLICAS_MAX`] are sent.
    pub replicas: Vec<(ResourceId, Ailment)>,
}

impl Health {
    /// Whether there is nothing to say.
    #[must_use]
    pub fn is_well(&self) -> bool {
        *self == Self::default()
    }

    /// What is wrong with the disk of a replica.
    pub(crate) fn of_replica(&self, resource: ResourceId) -> Option<Ailment> {
        let found = self.replicas.iter().find(|(id, _)| *id == resource);
        found.map(|(_, ailment)| *ailment)
    }

    fn sent(&self) -> &[(ResourceId, Ailment)] {
        &self.replicas[..self.replicas.len().min(AILING_REPLICAS_MAX)]
    }

    /// Bytes of its encoding.
    pub(crate) fn encoded_len(&self) -> usize {
        1 + self.sent().len() * (8 + 1)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.store.map_or(0, code));
        for (resource, ailment) in self.sent() {
            out.put_u64(resource.0);
            out.put_u8(code(*ailment));
        }
    }

    /// Reads all that is left. What a later version adds counts as [`Ailment::Fails`], since a hint must not cost the
    /// beacon that it comes with.
    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let store = Some(reader.u8()?).filter(|code| *code != 0).map(ailment);
        let mut replicas = Vec::new();
        while !reader.is_at_end() && replicas.len() < AILING_REPLICAS_MAX {
            replicas.push((ResourceId(reader.u64()?), ailment(reader.u8()?)));
        }
        Ok(Self { store, replicas })
    }
}

fn code(ailment: Ailment) -> u8 {
    match ailment {
        Ailment::Hangs => 1,
        Ailment::Full => 2,
        Ailment::Fails => 3,
    }
}

fn ailment(code: u8) -> Ailment {
    match code {
        1 => Ailment::Hangs,
        2 => Ailment::Full,
        _ => Ailment::Fails,
    }
}
