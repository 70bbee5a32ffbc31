//! The *view* of a resource, and the proofs that a view was agreed.
//!
//! A view is the numbered record of which node is Primary and which replicas hold every acknowledged write. Three
//! *voters* agree on each view by majority, in a protocol like Paxos: the two data nodes and an arbitrator. A
//! [`Ballot`] numbers one attempt to do so.
//!
//! A [`View`] is only data. Acting on it needs a [`CommittedView`], which can be made only from the acceptances of a
//! majority, or an [`Activation`], a committed view that this node proposed and that names it Primary. So the types
//! ensure that a node neither stops waiting for its peer's acknowledgements nor serves guests without a majority (R8 in
//! docs/dev/rules.md).
//!
//! A view is *held* if an operator has stopped the resource. A *lease* is the Primary's time-limited right to serve,
//! which its peer keeps renewing. Each voter keeps its votes in a *store* on its disk, whose random id is the voter's
//! identity.

use serde::{Deserialize, Serialize};

use super::ids::{DataGeneration, NodeId, ReplicaId, ViewNumber, VoterId};

/// The replicas that hold every acknowledged write. Never empty in a view.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct InSync {
    /// Whether the first data node is in it.
    pub a: bool,
    /// Whether the second data node is in it.
    pub b: bool,
}

impl InSync {
    /// Both replicas.
    pub const BOTH: Self = Self { a: true, b: true };

    /// Only `node`.
    ///
    /// # Panics
    /// For the arbitrator, which holds no data.
    pub fn only(node: NodeId) -> Self {
        assert!(node.is_data(), "the arbitrator holds no data");
        Self {
            a: node == NodeId::A,
            b: node == NodeId::B,
        }
    }

    /// Whether `node` is in it.
    pub fn contains(self, node: NodeId) -> bool {
        (node == NodeId::A && self.a) || (node == NodeId::B && self.b)
    }

    /// Whether no replica is in it.
    pub fn is_empty(self) -> bool {
        !self.a && !self.b
    }
}

/// Why a view came to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ViewCause {
    /// The first `primary` of a new resource.
    Founded,
    /// The node that the previous view names as Primary serves again, for example after a restart.
    Recovered,
    /// The peer took over after the Primary's lease was certainly over.
    TookOver,
    /// The Primary removed a peer it could not reach.
    Removed,
    /// The Primary added a peer that caught up.
    Added,
    /// The Primary's own disk failed; it serves from the peer's.
    Left,
    /// An operator demoted the Primary; no node promotes itself.
    Held,
    /// An operator promoted the other node after such a demotion.
    Claimed,
    /// A voter was met for the first time.
    VoterAdded,
    /// An operator promoted a node by force, overriding the voters. This begins a new data generation.
    Forced,
    /// The resource has become larger; both replicas have the new blocks.
    Resized,
    /// An operator declared the store of a voter lost: its vote no longer counts.
    VoterDismissed,
    /// An operator removed the resource. No node serves it any more, and the next view is the first of a new
    /// resource with the same name.
    Ended,
}

/// The agreed truth about a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct View {
    /// Position in the chain of views. A successor adds one, or begins a new era ([`ViewNumber::era`]).
    pub number: ViewNumber,
    /// The node that may serve, once activated.
    pub primary: NodeId,
    /// The replicas that hold every acknowledged write.
    pub in_sync: InSync,
    /// Random id of the data's history. A forced promotion changes it, so that diverged replicas never resync silently.
    pub data_generation: DataGeneration,
    /// Identity of each data node's replica, recorded when it founded the resource, was added or was forced;
    /// `None`: never.
    pub replicas: [Option<ReplicaId>; 2],
    /// The voters whose vote counts: identities recorded when each was first met.
    pub voters: VoterSet,
    /// Size of all volumes together, in blocks. It only shrinks when a volume leaves.
    pub size_blocks: u64,
    /// An operator stopped the resource: no node promotes itself until the command `primary`, `move` or `up` is given.
    pub held: bool,
    /// The data served in this view may lack acknowledged writes (R17). In a held view, where no node serves, it means
    /// that the replica of the Primary's peer may lack some.
    pub lossy: bool,
    /// The data generation began with `--force`, and no replica has been added since: a replica of the old
    /// generation may exist and hold data that this one lacks.
    pub forced: bool,
    /// Why this view was made.
    pub cause: ViewCause,
}

impl View {
    /// Whether this view removed the resource. Its replicas then belong to no resource.
    pub fn is_end(&self) -> bool {
        self.cause == ViewCause::Ended
    }
}

/// Identities of the voters of a resource, by [`NodeId`]. `None`: this voter was never met and has no vote. A
/// voter that now has another identity was wiped, replaced or restored, and has no vote either (R11).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct VoterSet(pub [Option<VoterId>; 3]);

impl VoterSet {
    /// Votes needed for a majority, always of three: while one voter has not been met, both others are needed.
    pub const MAJORITY: usize = 2;

    /// Votes needed to decide: [`Self::MAJORITY`], or 1 if only one voter is recorded. That happens only after
    /// a node that was left alone was promoted by force; it then decides alone until it meets another voter.
    pub fn needed(&self) -> usize {
        let recorded = self.0.iter().flatten().count();
        if recorded == 1 { 1 } else { Self::MAJORITY }
    }

    /// Whether `voter` is the recorded identity of `node`.
    pub fn recognises(&self, node: NodeId, voter: VoterId) -> bool {
        self.0[node.index()] == Some(voter)
    }
}

/// Number of a proposal: totally ordered, unique per proposer and process.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Ballot {
    /// Grows with each attempt to change the view.
    pub round: u32,
    /// The proposer, as [`NodeId::raw`]; makes equal rounds of two nodes different.
    pub node: u8,
    /// Grows with each start of the proposer's process, so that two processes never use the same ballot.
    pub incarnation: u32,
}

impl Ballot {
    /// Greatest valid round: twenty failed rounds a second reach it after three years. A greater one, read from
    /// the network or a disk, is damaged or forged, and would leave no room for later rounds.
    pub const ROUND_MAX: u32 = 1 << 31;
}

/// Which voters accepted a view under one ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct QuorumEvidence {
    /// The ballot under which all of them accepted.
    pub ballot: Ballot,
    /// The identity with which each voter accepted, by [`NodeId`].
    pub accepted_by: [Option<VoterId>; 3],
}

/// A view that a majority of its recorded voters durably accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CommittedView {
    view: View,
    evidence: QuorumEvidence,
}

impl CommittedView {
    /// Counts the majority itself: `None` if fewer recorded voters accepted than are
    /// [needed](VoterSet::needed).
    pub fn prove(view: View, evidence: QuorumEvidence) -> Option<Self> {
        let votes = NodeId::ALL
            .into_iter()
            .filter(|node| {
                evidence.accepted_by[node.index()]
                    .is_some_and(|voter| view.voters.recognises(*node, voter))
            })
            .count();
        (votes >= view.voters.needed()).then_some(Self { view, evidence })
    }

    /// The view.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// The acceptances that prove it.
    pub fn evidence(&self) -> &QuorumEvidence {
        &self.evidence
    }
}

/// The right of one node to serve as Primary in one view. A node gets it only by committing the view itself
/// (R8), and loses it when its process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Activation {
    committed: CommittedView,
    node: NodeId,
}

impl Activation {
    /// The activation of `node` by `committed`; `None` unless the view names it Primary, is not
    /// held, and was proposed by it.
    pub fn of(committed: CommittedView, node: NodeId) -> Option<Self> {
        let own_ballot = committed.evidence.ballot.node == node.raw();
        (committed.view.primary == node && !committed.view.held && own_ballot)
            .then_some(Self { committed, node })
    }

    /// The committed view that grants this right.
    pub fn view(&self) -> &View {
        self.committed.view()
    }

    /// The node that may serve.
    pub fn node(&self) -> NodeId {
        self.node
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view() -> View {
        View {
            number: ViewNumber(1),
            primary: NodeId::A,
            in_sync: InSync::only(NodeId::A),
            data_generation: DataGeneration(7),
            replicas: [Some(ReplicaId(1)), None],
            voters: VoterSet([Some(VoterId(10)), Some(VoterId(11)), None]),
            size_blocks: 64,
            held: false,
            lossy: false,
            forced: false,
            cause: ViewCause::Founded,
        }
    }

    fn evidence(accepted_by: [Option<VoterId>; 3]) -> QuorumEvidence {
        QuorumEvidence {
            ballot: Ballot {
                round: 1,
                node: 0,
                incarnation: 1,
            },
            accepted_by,
        }
    }

    #[test]
    fn one_vote_is_no_majority() {
        assert!(CommittedView::prove(view(), evidence([Some(VoterId(10)), None, None])).is_none());
    }

    #[test]
    fn a_replaced_voter_does_not_count() {
        let wiped = evidence([Some(VoterId(10)), Some(VoterId(99)), Some(VoterId(5))]);
        assert!(CommittedView::prove(view(), wiped).is_none());
    }

    #[test]
    fn a_node_left_alone_by_force_decides_by_itself_until_it_met_another() {
        let alone = View {
            voters: VoterSet([Some(VoterId(10)), None, None]),
            ..view()
        };
        let own = evidence([Some(VoterId(10)), None, None]);
        assert!(CommittedView::prove(alone, own).is_some());
        let others = evidence([None, Some(VoterId(11)), Some(VoterId(12))]);
        assert!(CommittedView::prove(alone, others).is_none());
        assert!(CommittedView::prove(view(), own).is_none());
        assert_eq!(VoterSet::default().needed(), VoterSet::MAJORITY);
    }

    #[test]
    fn only_the_proposing_primary_is_activated() {
        let both = evidence([Some(VoterId(10)), Some(VoterId(11)), None]);
        let committed = CommittedView::prove(view(), both).unwrap();
        assert!(Activation::of(committed, NodeId::A).is_some());
        assert!(Activation::of(committed, NodeId::B).is_none());
    }
}
