//! Computes the view for a forced promotion (`primary --force`). A *view* is the voters' numbered record of the Primary
//! and the in-sync replicas.
//!
//! Suppose that one host and the arbitrator are destroyed, and the operator forces the survivor. No majority exists, so
//! its own voter decides *alone*. The others may have committed views that it never heard of, and its view must outrank
//! them. So view numbers and Paxos round numbers are divided into large ranges, the *eras*, and a node that decides
//! alone jumps to the start of a new one. If a majority is reachable, the forced view simply gets the next number.
//!
//! Either way the view begins a new *lineage* (data generation), so that a returning replica with other data is
//! detected as a split brain and not overwritten.

use replicator::types::{
    DataGeneration, InSync, NodeId, ReplicaId, View, ViewCause, ViewNumber, VoterId, VoterSet,
};

use super::{Abort, successor};
use crate::controller::rules::Rules;

/// View numbers in one era ([`ViewNumber::ERA_LEN`]).
pub(crate) const FORCE_ALONE_STEP: u64 = ViewNumber::ERA_LEN;

/// Rounds in one era. A node that decides alone uses the first round of a new era, which is above all rounds that it
/// may not have heard of.
const FORCE_ALONE_ROUNDS: u32 = 1 << 20;

/// The era of a view number ([`ViewNumber::era`]).
pub fn era(number: ViewNumber) -> u64 {
    number.era()
}

/// A decision by one voter alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Alone {
    /// The voter, the only one that counts from then on.
    pub voter: VoterId,
    /// The forced view's number, the first of an era.
    pub number: ViewNumber,
}

/// The round in which `node` decides alone, if it knows views up to `number` and rounds up to `round`: the first
/// round of an era later than all that it knows. One node uses the odd eras, the other one the even ones. So if both
/// are forced separately, one view is newer, and they never have the same number.
pub(crate) fn alone_round(node: NodeId, number: ViewNumber, round: u32) -> Option<u32> {
    let known = era(number).max(u64::from(round / FORCE_ALONE_ROUNDS));
    let next = known.checked_add(1)?;
    let theirs = next % 2 != u64::from(node == NodeId::B);
    let own = next.checked_add(u64::from(theirs))?;
    u32::try_from(own).ok()?.checked_mul(FORCE_ALONE_ROUNDS)
}

/// The number of a view that was decided alone in that round.
pub(crate) fn alone_number(round: u32) -> ViewNumber {
    ViewNumber(u64::from(round / FORCE_ALONE_ROUNDS) * FORCE_ALONE_STEP)
}

/// The successor of `view` by a forced promotion. Whether it is allowed was checked before: there was evidence that
/// the other node does not serve, and the operator knew what is lost.
pub(super) fn force(
    view: &View,
    node: NodeId,
    replica: ReplicaId,
    data_generation: DataGeneration,
    alone: Option<Alone>,
    rules: &Rules,
) -> Result<View, Abort> {
    let exhausted = Abort::Exhausted { view: view.number };
    if data_generation == view.data_generation && rules.new_lineage {
        return Err(Abort::SameLineage { view: view.number });
    }
    let mut next = View {
        primary: node,
        in_sync: InSync::only(node),
        data_generation,
        held: false,
        lossy: true,
        forced: true,
        ..successor(view, ViewCause::Forced)
    };
    next.replicas[node.index()] = Some(replica);
    if let Some(Alone { voter, number }) = alone {
        if era(number) <= era(view.number) {
            return Err(exhausted);
        }
        next.number = number;
        next.voters = VoterSet::default();
        next.voters.0[node.index()] = Some(voter);
    }
    if next.number > ViewNumber::MAX {
        return Err(exhausted);
    }
    Ok(next)
}

#[cfg(test)]
mod tests {
    use super::super::Change;
    use super::super::tests::propose;
    use super::*;
    use crate::controller::tests::fixtures::founded;

    const A: NodeId = NodeId::A;
    const B: NodeId = NodeId::B;
    const REPLICA_B: ReplicaId = ReplicaId(0xb);
    const REMOVE: Change = Change::Remove { ends_add: false };

    fn both() -> View {
        View {
            number: ViewNumber(4),
            in_sync: InSync::BOTH,
            replicas: [Some(ReplicaId(0xa)), Some(REPLICA_B)],
            ..founded()
        }
    }

    fn forced(about: &View, alone: Option<Alone>) -> Change {
        Change::Force {
            about: about.number,
            replica: ReplicaId(0xb3),
            data_generation: DataGeneration(99),
            alone,
        }
    }

    /// Whatever the view says, its forced successor names only the proposer, begins a lineage of its own, and is
    /// marked as forced until the next Add.
    #[test]
    fn a_forced_view_is_of_another_lineage_and_owes_nothing_to_the_old_one() {
        let solo = propose(A, REMOVE, &both()).unwrap();
        let held = propose(A, Change::Hold { lossy: false }, &both()).unwrap();
        for view in [both(), solo, held] {
            for node in [A, B] {
                let number = ViewNumber(FORCE_ALONE_STEP * 3);
                let voter = VoterId(7);
                for alone in [None, Some(Alone { voter, number })] {
                    let next = propose(node, forced(&view, alone), &view).unwrap();
                    assert_eq!((next.primary, next.in_sync), (node, InSync::only(node)));
                    assert_ne!(next.data_generation, view.data_generation);
                    assert!(next.forced && next.lossy && !next.held);
                    assert_eq!(next.replicas[node.index()], Some(ReplicaId(0xb3)));
                    let follows = alone.map_or(view.number.next(), |alone| alone.number);
                    assert_eq!(next.number, follows);
                    let counts = next.voters.0.iter().flatten().count();
                    assert_eq!(counts, if alone.is_some() { 1 } else { 3 });
                    // The old Primary cannot take over from it.
                    let other = node.peer();
                    let replica = ReplicaId(if other == A { 0xa } else { 0xb });
                    let takeover = Change::Takeover {
                        replica,
                        lossy: false,
                    };
                    assert!(propose(other, takeover, &next).is_err());
                    let add = Change::Add {
                        replica,
                        number: next.number.next(),
                    };
                    assert!(!propose(node, add, &next).unwrap().forced);
                }
            }
        }
    }

    #[test]
    fn a_forced_lineage_is_never_the_old_one_and_numbers_end_somewhere() {
        let same = Change::Force {
            about: both().number,
            replica: REPLICA_B,
            data_generation: both().data_generation,
            alone: None,
        };
        let view = both();
        assert_eq!(
            propose(B, same, &view),
            Err(Abort::SameLineage { view: view.number })
        );
        let late = View {
            number: ViewNumber(ViewNumber::MAX.0 - 1),
            ..both()
        };
        assert!(propose(B, forced(&late, None), &late).is_ok());
        assert_eq!(
            propose(
                B,
                forced(
                    &late,
                    Some(Alone {
                        voter: VoterId(7),
                        number: late.number
                    })
                ),
                &late
            ),
            Err(Abort::Exhausted { view: late.number })
        );
    }

    /// However often a node is forced alone, and whatever it knew before: its view is newer than that, by number and
    /// by ballot, and never has the number of one of the other node's.
    #[test]
    fn what_two_nodes_decide_alone_never_has_one_number() {
        let mut begun: Vec<(NodeId, ViewNumber, u32)> = Vec::new();
        for known in [0, 5, 6, FORCE_ALONE_STEP - 1, FORCE_ALONE_STEP * 4 + 9] {
            for round in [1, 7, FORCE_ALONE_ROUNDS * 3 + 1] {
                for node in [A, B] {
                    let (mut number, mut round) = (ViewNumber(known), round);
                    for _ in 0..3 {
                        let next = alone_round(node, number, round).unwrap();
                        assert!(next > round && alone_number(next) > number);
                        (number, round) = (alone_number(next), next);
                        begun.push((node, number, round));
                    }
                }
            }
        }
        for (node, number, round) in &begun {
            for (other, its, its_round) in &begun {
                assert!(node == other || era(*number) != era(*its));
                assert_eq!(number.cmp(its), round.cmp(its_round));
            }
        }
        assert_eq!(alone_round(A, ViewNumber::MAX, 1), None);
        assert_eq!(alone_round(A, ViewNumber(1), u32::MAX), None);
    }

    /// Scenario: before the command takes effect, the old Primary returns and serves again. More would be given up now
    /// than the operator was shown.
    #[test]
    fn only_the_view_that_was_told_of_is_given_up() {
        let newer = propose(A, REMOVE, &both()).unwrap();
        assert_eq!(
            propose(B, forced(&both(), None), &newer),
            Err(Abort::WrongNumber { view: newer.number })
        );
    }
}
