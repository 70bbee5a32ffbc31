//! Values that the controller's unit tests share: a node's settings, a *ballot* (the number of one Paxos round) and a
//! first *view* (the voters' record of a resource's Primary and in-sync replicas). Tests override the fields that
//! matter to them.

use replicator::types::{
    Ballot, DataGeneration, InSync, Instant, NodeId, ReplicaId, View, ViewCause, ViewNumber,
    VoterId, VoterSet,
};

use crate::controller::{ControllerSettings, Timing};

/// Settings of `node` at its first start, in a cluster with an arbitrator and without resources.
pub(crate) fn settings(node: NodeId) -> ControllerSettings {
    ControllerSettings {
        node,
        cluster: 1,
        voter: VoterId(1),
        boot_id: 1,
        incarnation: 1,
        timing: Timing::FAST,
        answered: Timing::FAST,
        has_arbitrator: true,
        starting_until: Instant::ZERO,
        seed: 1,
        configured: Vec::new(),
        stored: Vec::new(),
    }
}

/// A ballot of `node` with incarnation 1.
pub(crate) fn ballot(round: u32, node: u8) -> Ballot {
    Ballot {
        round,
        node,
        incarnation: 1,
    }
}

/// View 1, founded by A alone; it records all three voters.
pub(crate) fn founded() -> View {
    View {
        number: ViewNumber(1),
        primary: NodeId::A,
        in_sync: InSync::only(NodeId::A),
        data_generation: DataGeneration(7),
        replicas: [Some(ReplicaId(0xa)), None],
        voters: VoterSet([Some(VoterId(1)), Some(VoterId(2)), Some(VoterId(3))]),
        size_blocks: 64,
        held: false,
        lossy: false,
        forced: false,
        cause: ViewCause::Founded,
    }
}
