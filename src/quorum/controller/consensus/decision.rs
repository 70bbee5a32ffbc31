//! How a node reacts to the results of consensus, as pure functions: to a read of the register, to a commit, to another
//! node's report of a view, and to a heartbeat (*beacon*). `resource/` acts on the results, and the model checker
//! (`explorer`) checks the same functions.
//!
//! Results can arrive late or be incomplete. For example, a node's takeover is committed, but the last vote reaches it
//! only after a newer view has replaced it as Primary. [`Outcome::of`] must not let it serve then.
//!
//! A *view* is the numbered record of the Primary and the in-sync replicas. Three voters keep it in a Paxos-style
//! *register*, and a *round* reads it and then writes its successor. A view is *chosen*, or committed, once a majority
//! has accepted it. It is *held* if an operator has stopped the resource, and *lossy* if acknowledged writes may be
//! missing. An *activation* is the right to serve, which a node gains only by committing a view itself. R8 and the like
//! cite docs/dev/rules.md.
//!
//! [`Rules`] has one switch for each safety rule. All are on in production; tests turn one off to show that it is
//! needed. To *finish* a view is to propose it again unchanged, because it may or may not be chosen.

use replicator::types::{Activation, CommittedView, Instant, NodeId, View, ViewNumber};

use super::register::Read;
use super::view::Change;
use crate::controller::input::ReplicaFacts;
use crate::controller::lease::{Grant, GrantAnswer, Timing};
use crate::controller::rules::Rules;

/// What a node knows about a resource besides what a round reads.
#[derive(Clone, Copy, Debug)]
pub struct Knowledge {
    /// This node.
    pub node: NodeId,
    /// Newest view that this node knows to be committed.
    pub committed: Option<View>,
    /// Number of the newest committed view that this node knew when its round began. Every majority that promises
    /// after that must know a view at least as new.
    pub committed_at_begin: ViewNumber,
    /// View in which this node is active; `None` if it is not.
    pub active: Option<View>,
    /// View that this process proposed without learning whether it was chosen.
    pub undecided: Option<View>,
}

/// What to do after a read of the register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A majority does not know a view that was committed before it was asked: voters were
    /// restored from old copies (R11).
    Contradiction,
    /// While the promises came in, this node learned that a newer view is committed: the read is stale.
    Overtaken,
    /// This node's undecided view is committed.
    Resolved(CommittedView),
    /// The view that was read may or may not be chosen: it must be proposed again, unchanged.
    Finish {
        /// View to propose again.
        view: View,
        /// Whether this node had proposed it itself.
        own: bool,
        /// Whether the view ends this node's activation, which must then stop first.
        superseded: bool,
    },
    /// The register certainly holds `current`: this node may apply the change that it wants.
    Decide {
        /// View in the register; `None` if there never was one.
        current: Option<View>,
        /// Whether that view ends this node's activation, which must then stop first.
        superseded: bool,
    },
}

impl Step {
    /// Decides what to do after `read`.
    pub fn after(read: Read, known: &Knowledge) -> Self {
        let current = match read {
            Read::Empty => None,
            Read::Chosen(committed) => Some(*committed.view()),
            Read::Unfinished(view) => Some(view),
        };
        let number = |view: Option<View>| view.map_or(ViewNumber::NONE, |view| view.number);
        if number(current) < known.committed_at_begin {
            return Self::Contradiction;
        }
        if number(current) < number(known.committed) {
            return Self::Overtaken;
        }
        let own = current.is_some() && current == known.undecided;
        let is_newer_than_active = known
            .active
            .is_some_and(|active| number(current) > active.number);
        match read {
            Read::Chosen(committed) if own => Self::Resolved(committed),
            // Another node's view that is known to be committed need not be finished, even if these promises do not
            // prove that it is chosen. A newer view ends the activation, unless it is this node's own and keeps it
            // Primary.
            Read::Unfinished(view) if own || known.committed != Some(view) => Self::Finish {
                view,
                own,
                superseded: is_newer_than_active
                    && !(own && view.primary == known.node && !view.held),
            },
            _ => Self::Decide {
                current,
                superseded: is_newer_than_active,
            },
        }
    }
}

/// What to do after a round of this node has committed a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(
    clippy::large_enum_variant,
    reason = "lives for one call; a box would only cost Copy"
)]
pub enum Outcome {
    /// This node may begin to serve (R8).
    Activate(Activation),
    /// This node goes on serving, in the new view.
    Continue,
    /// This node must stop serving.
    StepDown,
    /// This node did not serve, and still does not.
    Learn,
}

impl Outcome {
    /// Decides what `committed` means for this node. `own` is the change with which this node proposed the view,
    /// `None` if it only finished another node's view. `newest` is the newest view that its own voter accepted: a
    /// late answer must not activate a node that was already replaced as Primary.
    pub fn of(
        committed: CommittedView,
        known: &Knowledge,
        own: Option<Change>,
        newest: ViewNumber,
    ) -> Self {
        let view = committed.view();
        let node = known.node;
        let ours = own.is_some() && view.primary == node && !view.held;
        let replaced = newest > view.number
            || known
                .committed
                .is_some_and(|committed| committed.number > view.number);
        match known.active {
            // The second case: the present view was proposed once more for a voter that had missed it.
            Some(active) if ours || active == *view => Self::Continue,
            Some(_) => Self::StepDown,
            None => Activation::of(committed, node)
                .filter(|_| own.is_some_and(|change| change.activates()) && !replaced)
                .map_or(Self::Learn, Self::Activate),
        }
    }
}

/// What to do when another node says that a view is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum News {
    /// The view is known already, or older than the newest known one.
    Old,
    /// It has the number of a known view, but is a different view.
    Contradiction,
    /// It is this node's own undecided view, finished by another node. This node's own round will prove it.
    Own,
    /// The view ends this node's activation.
    StepDown,
    /// The view is new: remember it.
    Learn,
}

impl News {
    /// Decides what it means for this node that another one calls `view` committed.
    pub fn of(view: &View, known: &Knowledge) -> Self {
        match known.committed {
            Some(committed) if committed.number > view.number => Self::Old,
            Some(committed) if committed.number == view.number => {
                if committed == *view {
                    Self::Old
                } else {
                    Self::Contradiction
                }
            }
            _ if known.active.is_none() => Self::Learn,
            _ if known.undecided == Some(*view) => Self::Own,
            _ => Self::StepDown,
        }
    }
}

/// Answers a beacon of `from`, which is active in `view` (R5, R6). A newer committed view that names another Primary,
/// or is held, makes this node refuse the lease, just as if it had sealed `view` for a takeover.
pub fn answer_beacon(
    grant: &mut Grant,
    committed: Option<View>,
    from: NodeId,
    view: ViewNumber,
    now: Instant,
    timing: &Timing,
) -> GrantAnswer {
    let superseded =
        committed.filter(|known| known.number > view && (known.primary != from || known.held));
    replicator::rare!("a beacon comes from a Primary that was replaced", if superseded.is_some());
    match superseded {
        Some(known) => GrantAnswer::Refused { seal: known.number },
        None => grant.note_beacon(now, view, timing),
    }
}

/// A node that does not serve, and whose preconditions allow it to.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// This node.
    pub node: NodeId,
    /// Its replica.
    pub facts: ReplicaFacts,
    /// The Primary may have acknowledged writes that only its own disk has (protocol A).
    pub answers_ahead: bool,
    /// An operator's command asks for this promotion, so it may end a hold.
    pub ends_hold: bool,
    /// The newest view of which the peer said that it will never serve in it again.
    pub peer_left: Option<ViewNumber>,
}

impl Candidate {
    /// The change that makes this node Primary after `view`, and whether acknowledged writes may be missing then (R17).
    pub fn promotion(&self, view: &View, rules: &Rules) -> Change {
        let facts = &self.facts;
        let replica = facts.replica;
        // `lost_volatile`: the replica's disk may have lost its write cache, as after a power failure.
        let lossy = facts.lost_volatile && rules.lossy_after_loss;
        if view.primary == self.node {
            // A lossy takeover or a forced promotion may have been committed without activating this node: the other
            // node finished the round, or this one died. Then the replica is unchanged and no guest knows of the loss
            // yet, so the next view must be lossy, too (R17).
            let has_old_generation = facts
                .data_generation
                .is_some_and(|generation| generation != view.data_generation);
            let is_loss_unreported =
                view.lossy && facts.behind || view.forced && has_old_generation;
            return Change::Recover {
                replica,
                lossy: lossy || (is_loss_unreported && rules.lossy_until_served),
                ends_hold: self.ends_hold,
            };
        }
        // An operator has stopped the resource, so no Primary serves, and this node can claim it without a takeover.
        if view.held {
            return Change::Claim {
                replica,
                lossy,
                behind: self.answers_ahead && rules.lossy_claim,
            };
        }
        // Under protocol A the old Primary may have acknowledged writes that never arrived here, unless it handed
        // over.
        let left = has_left(self.peer_left, view.number, rules);
        let behind = self.answers_ahead && !left && rules.lossy_takeover;
        Change::Takeover {
            replica,
            lossy: lossy || behind,
        }
    }
}

/// Whether the peer has left `view`, given the view that it `reported` to have left (R12). It may serve again in a
/// later one.
pub fn has_left(reported: Option<ViewNumber>, view: ViewNumber, rules: &Rules) -> bool {
    reported.is_some_and(|reported| reported == view || !rules.evidence_of_view)
}

impl Change {
    /// Whether a commit of this change makes its proposer Primary.
    pub fn activates(&self) -> bool {
        matches!(
            self,
            Self::Found { .. }
                | Self::Recover { .. }
                | Self::Takeover { .. }
                | Self::Claim { .. }
                | Self::Force { .. }
        )
    }

    /// The change that an active Primary proposes next if this one was sent and its outcome is unknown. Usually it is
    /// the same change. After an Add of the peer to `in_sync` it is a Remove: only a committed successor makes sure
    /// that the Add never happens. A round that does not see the Add is no proof, since the third voter may have
    /// accepted it (R4, never two Adds in a row). `None`: the change is assumed to have failed, which happens only when
    /// the model checker turns the rule off.
    pub fn retry(self, rules: &Rules) -> Option<Self> {
        match self {
            Self::Add { .. } => rules
                .end_undecided_add
                .then_some(Self::Remove { ends_add: true }),
            change => Some(change),
        }
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::QuorumEvidence;

    use super::*;
    use crate::controller::tests::fixtures::{ballot, founded};

    fn view(number: u64, primary: NodeId) -> View {
        View {
            number: ViewNumber(number),
            primary,
            ..founded()
        }
    }

    /// What A knows while it serves in view 2.
    fn serving() -> Knowledge {
        Knowledge {
            node: NodeId::A,
            committed: Some(view(2, NodeId::A)),
            committed_at_begin: ViewNumber(2),
            active: Some(view(2, NodeId::A)),
            undecided: None,
        }
    }

    /// Whether the voters have forgotten a view depends on whether it was committed before they promised.
    #[test]
    fn nothing_is_built_on_a_view_that_is_older_than_a_committed_one() {
        let read = Read::Unfinished(founded());
        assert_eq!(Step::after(read, &serving()), Step::Contradiction);
        let heard_since = Knowledge {
            committed_at_begin: ViewNumber(1),
            ..serving()
        };
        assert_eq!(Step::after(read, &heard_since), Step::Overtaken);
    }

    #[test]
    fn a_primary_that_finishes_the_view_of_its_successor_steps_down() {
        let next = view(3, NodeId::B);
        let evidence = QuorumEvidence {
            ballot: ballot(9, 0),
            accepted_by: next.voters.0,
        };
        let committed = CommittedView::prove(next, evidence).unwrap();
        let outcome = Outcome::of(committed, &serving(), None, next.number);
        assert_eq!(outcome, Outcome::StepDown);
    }
}
