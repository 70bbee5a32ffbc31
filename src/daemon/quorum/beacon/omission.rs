//! Takes one resource out of a quorum datagram, for a drill (a failover test) that cuts off that resource alone.
//!
//! A datagram has several parts: votes, and beacons (heartbeats) with an entry for each resource, whose
//! acknowledgements grant or refuse leases. To the quorum logic on all nodes the omission is a loss of messages, which
//! it must bear anyway: with many resources, the entries of one beacon travel in several datagrams. The beacon itself
//! stays, so the node is still seen, and the leases of all other resources are renewed.

use replicator::types::ResourceId;

use twinblk_quorum::controller::wire::message::Part;

/// Removes every vote, beacon entry, grant and refusal that concerns `omitted`.
pub(super) fn omit(parts: &mut Vec<Part>, omitted: ResourceId) {
    parts.retain_mut(|part| match part {
        Part::Beacon { entries, .. } => {
            entries.retain(|entry| entry.resource != omitted);
            true
        }
        Part::BeaconAck {
            granted, refused, ..
        } => {
            granted.retain(|(resource, _)| *resource != omitted);
            refused.retain(|(resource, _)| *resource != omitted);
            true
        }
        Part::Prepare { resource, .. }
        | Part::Promise { resource, .. }
        | Part::Nack { resource, .. }
        | Part::Accept { resource, .. }
        | Part::Accepted { resource, .. }
        | Part::Learned { resource, .. } => *resource != omitted,
        // A report of the node's disk health. No decision depends on it, so it stays.
        Part::Health(_) => true,
    });
}

#[cfg(test)]
mod tests {
    use replicator::types::{Ballot, Instant, ViewNumber};

    use super::*;
    use twinblk_quorum::controller::wire::message::BeaconEntry;

    /// A beacon, an answer and a round about each of `resources`.
    fn traffic(resources: &[ResourceId]) -> Vec<Part> {
        let (sent, view, ballot) = (Instant(7), ViewNumber(3), Ballot::default());
        let entry = |&resource: &ResourceId| BeaconEntry {
            resource,
            view,
            up: true,
            active: true,
            attached: true,
            eligible: true,
            kept: true,
            cache_lost: false,
            blank: false,
            handed_over: false,
            size_blocks: 1,
        };
        let views: Vec<_> = resources.iter().map(|it| (*it, view)).collect();
        let mut parts = vec![
            Part::Beacon {
                sent,
                relied_on_ms: 1,
                entries: resources.iter().map(entry).collect(),
            },
            Part::BeaconAck {
                sent,
                incarnation: 1,
                granted: views.clone(),
                refused: views,
            },
        ];
        for &resource in resources {
            parts.push(Part::Prepare { resource, ballot });
            parts.push(Part::Accepted { resource, ballot });
        }
        parts
    }

    #[test]
    fn what_is_left_is_the_traffic_of_a_node_without_that_resource() {
        let [one, cut, other] = [1, 2, 3].map(ResourceId);
        for (all, left) in [
            (vec![one, cut, other], vec![one, other]),
            (vec![cut], vec![]),
        ] {
            let mut parts = traffic(&all);
            omit(&mut parts, cut);
            assert_eq!(parts, traffic(&left));
        }
    }
}
