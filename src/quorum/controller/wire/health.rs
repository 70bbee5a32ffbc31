//! The report of disk faults that a node attaches to its heartbeats (*beacons*) and their answers, and its encoding. It
//! covers the disks of the node's replicas, and that of its *voter store*, where it records its failover votes.
//!
//! A node whose disk hangs answers beacons like a healthy one. Without this report, the others would learn that the
//! arbitrator cannot record a vote only when a failover needs it. No decision of the controller depends on the
//! report: the daemon shows it, and refuses planned moves to a dead disk.

use replicator::types::{Ailment, ResourceId};

use super::codec::{CodecError, Put, Reader};

/// Maximum number of replicas in a report. If more have faults, these are enough to find the common cause.
pub(crate) const AILING_REPLICAS_MAX: usize = 32;

/// The state of a node's disks. The default is that all is well.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// What is wrong with the disk of its voter store.
    pub store: Option<Ailment>,
    /// The replicas whose disks have a fault. Only the first [`AILING_REPLICAS_MAX`] are sent.
    pub replicas: Vec<(ResourceId, Ailment)>,
}

impl Health {
    /// Whether there is no fault to report.
    pub fn is_well(&self) -> bool {
        *self == Self::default()
    }

    /// What is wrong with the disk of a replica.
    pub(crate) fn of_replica(&self, resource: ResourceId) -> Option<Ailment> {
        let found = self.replicas.iter().find(|(id, _)| *id == resource);
        found.map(|(_, ailment)| *ailment)
    }

    /// The entries of `replicas` that fit into a report.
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

    /// Decodes the rest of `reader`. A fault code of a later version counts as [`Ailment::Fails`], since a mere hint
    /// must not invalidate the beacon that it comes with.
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
