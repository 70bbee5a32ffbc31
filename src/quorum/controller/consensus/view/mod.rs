//! The allowed changes of a *view*, the numbered record of which node is a resource's Primary and which replicas are in
//! sync (`in_sync`). Each proposal is a pure function from the view that a majority of the three voters holds to its
//! successor, or to the reason why it does not apply. For example, a node that was removed from `in_sync` while it was
//! cut off proposes a Takeover, and gets [`Abort::NotInSync`] instead of serving stale data.
//!
//! The *Primary of record* is the node that the view names; it is *active* while it really serves. A view is *held*
//! when an operator has stopped the resource, and *lossy* when acknowledged writes may be missing. A *lineage*, or data
//! generation, is a random id that tells independently written replicas apart. The *engines* are the data paths of the
//! two nodes. R17, F24 and the like cite docs/dev/rules.md.
//!
//! A proposal contains what the proposer knows about itself. It is applied to the view that the register really
//! holds, read by the same round that will write the successor, so nothing can change unnoticed in between. The
//! arbitrator never proposes; a data node proposes only itself; only the Primary changes which replicas are in sync.
//!
//! To *found* a resource is to commit its first view. [`Rules`] has one switch for each safety rule. All are on in
//! production; tests turn one off to show that it is needed.

mod force;

use core::fmt;

use replicator::types::{
    DataGeneration, InSync, NodeId, ReplicaId, View, ViewCause, ViewNumber, VoterId, VoterSet,
};
use thiserror::Error;

use crate::controller::rules::Rules;
use force::force;

#[cfg(test)]
pub(crate) use force::FORCE_ALONE_STEP;
pub use force::{Alone, era};
pub(crate) use force::{alone_number, alone_round};

/// What a data node can propose. `node` is always the proposer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Proposal {
    /// The proposer.
    pub node: NodeId,
    /// Id of the proposer's voter store.
    pub voter: VoterId,
    /// The change that it proposes.
    pub change: Change,
}

/// The kinds of proposal, with what each needs to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Change {
    /// The first view of a new resource.
    Found {
        /// The proposer's replica.
        replica: ReplicaId,
        /// Identity of the new lineage.
        data_generation: DataGeneration,
        /// Size of the volume.
        size_blocks: u64,
        /// The voters that answered the round; the view records them.
        voters: VoterSet,
    },
    /// The Primary of record begins to serve again; can also end a hold.
    Recover {
        /// The proposer's replica.
        replica: ReplicaId,
        /// Acknowledged writes may be missing (R17).
        lossy: bool,
        /// An operator asked for it, so that it ends a hold.
        ends_hold: bool,
    },
    /// Failover: the Primary's lease has certainly expired, and this node serves instead.
    Takeover {
        /// The proposer's replica.
        replica: ReplicaId,
        /// Acknowledged writes may be missing (R17).
        lossy: bool,
    },
    /// The active Primary removes its peer from `in_sync`, and continues alone.
    Remove {
        /// The outcome of an earlier Add is unknown, so this Remove is allowed even if the peer is not in `in_sync`
        /// (R4: only a committed successor makes sure that the Add never happens).
        ends_add: bool,
    },
    /// The active Primary adds a resynced replica to `in_sync`.
    Add {
        /// That replica.
        replica: ReplicaId,
        /// The view number for which the engines prepared it.
        number: ViewNumber,
    },
    /// The active Primary's own disk failed: it serves from the peer's (R18).
    Leave {
        /// The view number for which the engines prepared it.
        number: ViewNumber,
    },
    /// The Primary of record, not active, records that an operator has stopped the resource: no node promotes itself.
    Hold {
        /// Only this replica may have some of the acknowledged writes: under protocol A this node stopped serving
        /// without an orderly end, or does not know.
        lossy: bool,
    },
    /// After a hold, which proves that the peer does not serve, this node becomes Primary instead of it.
    Claim {
        /// The proposer's replica.
        replica: ReplicaId,
        /// Acknowledged writes may be missing (R17).
        lossy: bool,
        /// This replica may lack writes that only the old Primary had. That counts if the held view is lossy.
        behind: bool,
    },
    /// An operator makes this node Primary over the data of its replica, whatever the view says. This begins a new
    /// lineage, so that a replica with other data is refused when it returns, and not overwritten.
    Force {
        /// The newest view that the operator was shown. The proposal applies to no other view.
        about: ViewNumber,
        /// The proposer's replica.
        replica: ReplicaId,
        /// Identity of the new lineage.
        data_generation: DataGeneration,
        /// Set if no majority can be asked: then this voter decides alone, from now on.
        alone: Option<Alone>,
    },
    /// The active Primary gives a vote to a voter that the view does not record.
    AddVoter {
        /// The voter.
        voter: NodeId,
        /// Id of its store.
        id: VoterId,
    },
    /// The active Primary ends the vote of a voter whose store is lost (R11). Both other voters must accept that:
    /// from then on every majority has one that knows everything decided with the lost one.
    DismissVoter {
        /// The voter.
        voter: NodeId,
        /// Id of the lost store.
        id: VoterId,
    },
    /// The active Primary makes the volume larger (interleavings F24). While no node serves the resource, either
    /// node may instead remove its last volume.
    Resize {
        /// Blocks of the next view, which both replicas have durably.
        size_blocks: u64,
        /// The view number for which it was prepared.
        number: ViewNumber,
    },
    /// An operator removes the resource. Proposed by the Primary of record while it does not serve, or by either
    /// node if the view is held.
    End,
}

/// Name of a [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProposalKind {
    Found,
    Recover,
    Takeover,
    Remove,
    Add,
    Leave,
    Hold,
    Claim,
    Force,
    AddVoter,
    DismissVoter,
    Resize,
    End,
}

impl fmt::Display for ProposalKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Found => "Found",
            Self::Recover => "Recover",
            Self::Takeover => "Takeover",
            Self::Remove => "Remove",
            Self::Add => "Add",
            Self::Leave => "Leave",
            Self::Hold => "Hold",
            Self::Claim => "Claim",
            Self::Force => "Force",
            Self::AddVoter => "AddVoter",
            Self::DismissVoter => "DismissVoter",
            Self::Resize => "Resize",
            Self::End => "End",
        })
    }
}

/// Why a proposal does not apply to the view the register holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
pub enum Abort {
    /// A view exists already.
    #[error("the resource has had a Primary already")]
    AlreadyFounded,
    /// No view exists.
    #[error("the resource never had a Primary")]
    NotFounded,
    /// Fewer than two voters answered.
    #[error("the first promotion needs two voters")]
    TooFewVoters,
    /// The view names another Primary.
    #[error("view {view} names the peer Primary")]
    PeerIsPrimary {
        /// Number of the view that the register holds.
        view: ViewNumber,
    },
    /// The view names the proposer Primary already.
    #[error("view {view} names this node Primary already")]
    SelfIsPrimary {
        /// Number of the view that the register holds.
        view: ViewNumber,
    },
    /// The proposer's replica is not in sync in that view.
    #[error("this replica is outdated in view {view}")]
    NotInSync {
        /// Number of the view that the register holds.
        view: ViewNumber,
    },
    /// The peer is not in sync in that view: it can neither be removed nor become the only replica.
    #[error("view {view} does not have the peer in sync")]
    PeerNotInSync {
        /// Number of the view that the register holds.
        view: ViewNumber,
    },
    /// Both are in sync already.
    #[error("view {view} has both replicas in sync")]
    BothInSync {
        /// Number of the view that the register holds.
        view: ViewNumber,
    },
    /// The attached replica is not the one the view names (R10).
    #[error("view {view} names another replica than the attached one")]
    WrongReplica {
        /// Number of the view that the register holds.
        view: ViewNumber,
    },
    /// An operator's command holds the view.
    #[error("an operator demoted the resource in view {view}")]
    Held {
        /// Number of the view that the register holds.
        view: ViewNumber,
    },
    /// The view is not held.
    #[error("view {view} is not held")]
    NotHeld {
        /// Number of the view that the register holds.
        view: ViewNumber,
    },
    /// The proposal was prepared, or requested, for another view.
    #[error("the view has changed to {view}")]
    WrongNumber {
        /// The view the register holds.
        view: ViewNumber,
    },
    /// No higher view number is left, which only a forged view explains.
    #[error("view {view} is the last there can be")]
    Exhausted {
        /// Number of the view that the register holds.
        view: ViewNumber,
    },
    /// A forced lineage must differ from the one it leaves.
    #[error("view {view} has that lineage already")]
    SameLineage {
        /// Number of the view that the register holds.
        view: ViewNumber,
    },
    /// The resource has that size already, or would have none.
    #[error("the resource of view {view} keeps its size")]
    SameSize {
        /// Number of the view that the register holds.
        view: ViewNumber,
    },
    /// The view records that voter already, with this store or another one.
    #[error("view {view} records that voter already")]
    VoterRecorded {
        /// Number of the view that the register holds.
        view: ViewNumber,
    },
    /// The view does not record that store: there is no vote to end.
    #[error("view {view} does not record that voter")]
    VoterNotRecorded {
        /// Number of the view that the register holds.
        view: ViewNumber,
    },
    /// The view records another voter store for the proposer.
    #[error("this node's voter store was replaced after view {view}")]
    NoVote {
        /// Number of the view that the register holds.
        view: ViewNumber,
    },
    /// The resource was removed: only a first view can follow.
    #[error("view {view} ended the resource")]
    Ended {
        /// Number of the view that the register holds.
        view: ViewNumber,
    },
    /// The view records too few other voters: a single one would decide alone, although others may have gone on.
    #[error("view {view} records too few other voters")]
    TooFewLeft {
        /// Number of the view that the register holds.
        view: ViewNumber,
    },
    /// The proposal was sent, and withdrawn before a majority accepted it (R24).
    #[error("its reason was gone before the voters had decided, and view {view} stays")]
    Withdrawn {
        /// Number of the view that the register holds.
        view: ViewNumber,
    },
}

impl Change {
    /// Name of the change.
    pub fn kind(&self) -> ProposalKind {
        match self {
            Self::Found { .. } => ProposalKind::Found,
            Self::Recover { .. } => ProposalKind::Recover,
            Self::Takeover { .. } => ProposalKind::Takeover,
            Self::Remove { .. } => ProposalKind::Remove,
            Self::Add { .. } => ProposalKind::Add,
            Self::Leave { .. } => ProposalKind::Leave,
            Self::Hold { .. } => ProposalKind::Hold,
            Self::Claim { .. } => ProposalKind::Claim,
            Self::Force { .. } => ProposalKind::Force,
            Self::AddVoter { .. } => ProposalKind::AddVoter,
            Self::DismissVoter { .. } => ProposalKind::DismissVoter,
            Self::Resize { .. } => ProposalKind::Resize,
            Self::End => ProposalKind::End,
        }
    }

    /// Whether the proposer would serve in place of its peer. Then it must first have on its disk what it acknowledged
    /// to the peer (R13). After a held view, too: the old Primary may have died with such writes on their way.
    pub fn takes_over_from_peer(&self) -> bool {
        matches!(
            self,
            Self::Takeover { .. } | Self::Claim { .. } | Self::Force { .. }
        )
    }
}

impl Proposal {
    /// The successor of `read`, the view that a majority of voters holds; `None` if they never accepted one.
    ///
    /// # Errors
    /// [`Abort`] says why the proposal does not apply to that view.
    pub fn apply(&self, read: Option<&View>, rules: &Rules) -> Result<View, Abort> {
        let node = self.node;
        if let Change::Found {
            replica,
            data_generation,
            size_blocks,
            voters,
        } = self.change
        {
            let first = |voters| found(node, replica, data_generation, size_blocks, voters);
            return match read {
                Some(end) if end.is_end() => follow_end(end, first(end.voters)),
                Some(_) => Err(Abort::AlreadyFounded),
                None if voters.0.iter().flatten().count() < VoterSet::MAJORITY => {
                    Err(Abort::TooFewVoters)
                }
                None => Ok(first(voters)),
            };
        }
        let view = read.ok_or(Abort::NotFounded)?;
        if view.is_end() {
            return Err(Abort::Ended { view: view.number });
        }
        if view.number >= ViewNumber::MAX {
            return Err(Abort::Exhausted { view: view.number });
        }
        match self.change {
            Change::Found { .. } => Err(Abort::AlreadyFounded),
            Change::Recover {
                replica,
                lossy,
                ends_hold,
            } => recover(view, node, replica, lossy, ends_hold, rules),
            Change::Takeover { replica, lossy } => {
                // A node with a new voter store has forgotten its promises and seals, so it must not take over (R11).
                if !view.voters.recognises(node, self.voter) && rules.voting_successor {
                    return Err(Abort::NoVote { view: view.number });
                }
                takeover(view, node, replica, lossy, rules)
            }
            Change::Remove { ends_add } => remove(view, node, ends_add),
            Change::Add { replica, number } => add(view, node, replica, number),
            Change::Leave { number } => leave(view, node, number),
            Change::Hold { lossy } => hold(view, node, lossy),
            Change::Claim {
                replica,
                lossy,
                behind,
            } => {
                // Writes that only the old Primary had when it was held are missing here.
                let lossy = lossy || (view.lossy && behind);
                claim(view, node, replica, lossy, rules)
            }
            Change::Force {
                about,
                replica,
                data_generation,
                alone,
            } => {
                require_number(view, about.next())?;
                let lineage = match rules.new_lineage {
                    true => data_generation,
                    false => view.data_generation,
                };
                force(view, node, replica, lineage, alone, rules)
            }
            Change::AddVoter { voter, id } => add_voter(view, node, voter, id, rules),
            Change::DismissVoter { voter, id } => dismiss_voter(view, node, voter, id),
            Change::Resize {
                size_blocks,
                number,
            } => resize(view, node, size_blocks, number),
            Change::End => end(view, node),
        }
    }
}

/// The first view of a resource: `node` is Primary, and has the only in-sync replica.
fn found(
    node: NodeId,
    replica: ReplicaId,
    data_generation: DataGeneration,
    size_blocks: u64,
    voters: VoterSet,
) -> View {
    let mut replicas = [None; 2];
    replicas[node.index()] = Some(replica);
    View {
        number: ViewNumber::NONE.next(),
        primary: node,
        in_sync: InSync::only(node),
        data_generation,
        replicas,
        voters,
        size_blocks,
        held: false,
        lossy: false,
        forced: false,
        cause: ViewCause::Founded,
    }
}

/// The first view of a new resource under the name of a removed one. Its number continues from the last view, so
/// that a node that knows only the removed resource is behind. Its voters are those of the last view, so that every
/// majority knows of the end.
fn follow_end(end: &View, first: View) -> Result<View, Abort> {
    if end.number >= ViewNumber::MAX {
        return Err(Abort::Exhausted { view: end.number });
    }
    if first.data_generation == end.data_generation {
        return Err(Abort::SameLineage { view: end.number });
    }
    Ok(View {
        number: end.number.next(),
        ..first
    })
}

/// The last view of a removed resource. It is held, too, for code that does not look at the cause. A voter that
/// decided alone by force must first meet another one, which may have gone on without it.
fn end(view: &View, node: NodeId) -> Result<View, Abort> {
    if view.voters.needed() < VoterSet::MAJORITY {
        return Err(Abort::TooFewLeft { view: view.number });
    }
    if !view.held {
        require_primary(view, node)?;
    }
    Ok(View {
        held: true,
        ..successor(view, ViewCause::Ended)
    })
}

/// The view in which the Primary of record serves again. It ends a hold only if an operator has asked for that.
fn recover(
    view: &View,
    node: NodeId,
    replica: ReplicaId,
    lossy: bool,
    ends_hold: bool,
    rules: &Rules,
) -> Result<View, Abort> {
    require_primary(view, node)?;
    require_whole(view, node, replica, rules)?;
    if view.held && !ends_hold {
        return Err(Abort::Held { view: view.number });
    }
    Ok(View {
        held: false,
        lossy,
        ..successor(view, ViewCause::Recovered)
    })
}

/// The view of a failover: `node` becomes Primary, and the old Primary's replica is outdated.
fn takeover(
    view: &View,
    node: NodeId,
    replica: ReplicaId,
    lossy: bool,
    rules: &Rules,
) -> Result<View, Abort> {
    require_other_primary(view, node)?;
    require_whole(view, node, replica, rules)?;
    if view.held {
        return Err(Abort::Held { view: view.number });
    }
    Ok(View {
        primary: node,
        in_sync: InSync::only(node),
        lossy,
        ..successor(view, ViewCause::TookOver)
    })
}

/// The view in which the Primary continues without its peer. With `ends_add` it is allowed even if the peer is not in
/// sync, so that an undecided Add can never be committed.
fn remove(view: &View, node: NodeId, ends_add: bool) -> Result<View, Abort> {
    require_primary(view, node)?;
    if !view.in_sync.contains(node) {
        return Err(Abort::NotInSync { view: view.number });
    }
    if !view.in_sync.contains(node.peer()) && !ends_add {
        return Err(Abort::PeerNotInSync { view: view.number });
    }
    replicator::rare!("a view only ends an undecided add (R4)", if !view.in_sync.contains(node.peer()));
    Ok(View {
        in_sync: InSync::only(node),
        ..successor(view, ViewCause::Removed)
    })
}

/// The view in which both replicas are in sync again. `number` is the view for which the engines have prepared that.
fn add(view: &View, node: NodeId, replica: ReplicaId, number: ViewNumber) -> Result<View, Abort> {
    require_primary(view, node)?;
    if view.in_sync == InSync::BOTH {
        return Err(Abort::BothInSync { view: view.number });
    }
    require_number(view, number)?;
    // Usually the peer; after a Leave it is the Primary's own replica that returns.
    let added = if view.in_sync.contains(node) {
        node.peer()
    } else {
        node
    };
    let mut next = successor(view, ViewCause::Added);
    next.in_sync = InSync::BOTH;
    next.forced = false;
    next.replicas[added.index()] = Some(replica);
    Ok(next)
}

/// The view in which the Primary, whose own disk has failed, serves from the peer's replica.
fn leave(view: &View, node: NodeId, number: ViewNumber) -> Result<View, Abort> {
    require_primary(view, node)?;
    if !view.in_sync.contains(node) {
        return Err(Abort::NotInSync { view: view.number });
    }
    if !view.in_sync.contains(node.peer()) {
        return Err(Abort::PeerNotInSync { view: view.number });
    }
    require_number(view, number)?;
    Ok(View {
        in_sync: InSync::only(node.peer()),
        ..successor(view, ViewCause::Left)
    })
}

fn hold(view: &View, node: NodeId, lossy: bool) -> Result<View, Abort> {
    require_primary(view, node)?;
    if view.held {
        return Err(Abort::Held { view: view.number });
    }
    Ok(View {
        held: true,
        lossy,
        ..successor(view, ViewCause::Held)
    })
}

/// The view in which `node` ends a hold, and becomes Primary in place of its peer.
fn claim(
    view: &View,
    node: NodeId,
    replica: ReplicaId,
    lossy: bool,
    rules: &Rules,
) -> Result<View, Abort> {
    require_other_primary(view, node)?;
    require_whole(view, node, replica, rules)?;
    if !view.held {
        return Err(Abort::NotHeld { view: view.number });
    }
    Ok(View {
        primary: node,
        in_sync: InSync::only(node),
        held: false,
        lossy,
        ..successor(view, ViewCause::Claimed)
    })
}

fn add_voter(
    view: &View,
    node: NodeId,
    voter: NodeId,
    id: VoterId,
    rules: &Rules,
) -> Result<View, Abort> {
    require_primary(view, node)?;
    if view.voters.0[voter.index()].is_some() && rules.dismissed_first {
        return Err(Abort::VoterRecorded { view: view.number });
    }
    let mut next = successor(view, ViewCause::VoterAdded);
    next.voters.0[voter.index()] = Some(id);
    Ok(next)
}

fn dismiss_voter(view: &View, node: NodeId, voter: NodeId, id: VoterId) -> Result<View, Abort> {
    require_primary(view, node)?;
    if !view.voters.recognises(voter, id) {
        return Err(Abort::VoterNotRecorded { view: view.number });
    }
    let mut next = successor(view, ViewCause::VoterDismissed);
    next.voters.0[voter.index()] = None;
    // With two voters left, both are needed. One left would decide alone, although another one may be there.
    if next.voters.0.iter().flatten().count() < VoterSet::MAJORITY {
        return Err(Abort::TooFewLeft { view: view.number });
    }
    Ok(next)
}

/// The view of a larger volume, or one without the last volume. Both replicas must be in sync and have the blocks,
/// since either may be promoted later. The Primary proposes it, whose engine has prepared that. While no node
/// serves, either may propose the removal of a volume.
fn resize(view: &View, node: NodeId, size_blocks: u64, number: ViewNumber) -> Result<View, Abort> {
    // A smaller size in a held view removes the last volume.
    if view.held && (1..view.size_blocks).contains(&size_blocks) {
        if view.in_sync != InSync::BOTH {
            return Err(Abort::PeerNotInSync { view: view.number });
        }
        require_number(view, number)?;
        return Ok(View {
            size_blocks,
            ..successor(view, ViewCause::Resized)
        });
    }
    require_primary(view, node)?;
    if !view.in_sync.contains(node) {
        return Err(Abort::NotInSync { view: view.number });
    }
    if !view.in_sync.contains(node.peer()) {
        return Err(Abort::PeerNotInSync { view: view.number });
    }
    require_number(view, number)?;
    if [0, view.size_blocks].contains(&size_blocks) {
        return Err(Abort::SameSize { view: view.number });
    }
    Ok(View {
        size_blocks,
        ..successor(view, ViewCause::Resized)
    })
}

fn successor(view: &View, cause: ViewCause) -> View {
    View {
        number: view.number.next(),
        cause,
        ..*view
    }
}

fn require_primary(view: &View, node: NodeId) -> Result<(), Abort> {
    if view.primary == node {
        Ok(())
    } else {
        Err(Abort::PeerIsPrimary { view: view.number })
    }
}

fn require_other_primary(view: &View, node: NodeId) -> Result<(), Abort> {
    if view.primary == node {
        Err(Abort::SelfIsPrimary { view: view.number })
    } else {
        Ok(())
    }
}

/// Promise 3 of docs/dev/rules.md: only a replica that is in `in_sync`, and has the id that the view records, may
/// serve.
fn require_whole(
    view: &View,
    node: NodeId,
    replica: ReplicaId,
    rules: &Rules,
) -> Result<(), Abort> {
    if !rules.in_sync {
        return Ok(());
    }
    if !view.in_sync.contains(node) {
        return Err(Abort::NotInSync { view: view.number });
    }
    if view.replicas[node.index()] != Some(replica) {
        return Err(Abort::WrongReplica { view: view.number });
    }
    Ok(())
}

/// Requires that `number`, for which a proposal was prepared, directly follows `view`.
fn require_number(view: &View, number: ViewNumber) -> Result<(), Abort> {
    if view.number.next() == number {
        Ok(())
    } else {
        replicator::rare!("a proposal was prepared for another view");
        Err(Abort::WrongNumber { view: view.number })
    }
}

#[cfg(test)]
mod tests;
