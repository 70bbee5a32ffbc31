//! Reads the register past a view that is proposed but no longer wanted (R24 in docs/dev/rules.md).
//!
//! For example, a Primary proposes to continue without its peer. Only its own voter accepts that, and then its disk
//! fails. A round that counts the promise of that voter must finish the view, which leaves no usable replica in sync.
//! But any majority may be read, and the two other voters are one. If both promise and neither reports the view, it
//! was not chosen, and the round may propose something else.
//!
//! This adds no behaviour to Paxos: the round acts as if one promise had been lost. One other voter is never enough,
//! since the third one may have accepted the view, which is then chosen.
//!
//! A *view* is the numbered record of the Primary and the in-sync replicas. Three voters, the two hosts and an
//! arbitrator, keep it in a Paxos *register*. A *round* first collects their *promises*, each of which reports the view
//! that the voter accepted last. A view is *chosen* once a majority has accepted it. To *finish* a view is to propose
//! it again unchanged, which Paxos requires of a round that reads a view that may be chosen.

use replicator::types::{NodeId, View, VoterSet};

use super::register::{Read, Round};
use crate::controller::rules::Rules;

/// Whether a round can avoid finishing a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(
    clippy::large_enum_variant,
    reason = "lives for one call; a box would only cost Copy"
)]
pub(crate) enum Bypass {
    /// A majority has promised without reporting the view. The value is what that majority reports instead.
    Found(Read),
    /// The promise of the voter that has not answered yet may complete such a majority.
    Open,
    /// No such majority exists: the view may be chosen, and must be finished before anything else.
    Closed,
}

impl Bypass {
    /// Looks for a majority of the promises to `round` that does not report `view`, the successor of `committed`.
    pub(crate) fn of(round: &Round, view: &View, committed: &View, rules: &Rules) -> Self {
        // Only the direct successor of the newest committed view can be bypassed.
        if view.number != committed.number.next() {
            return Self::Closed;
        }
        // Read the register as if the promises that report `view` had been lost.
        let mut others = *round;
        for promise in &mut others.promises {
            promise.take_if(|promise| promise.accepted.is_some_and(|(_, held)| held == *view));
        }
        let Some(read) = others.read(rules) else {
            // The remaining promises are no majority. They can still become one if enough of the voters that
            // `committed` records have either promised without reporting `view`, or not answered yet.
            let is_awaited = |node: &NodeId| {
                round.promises[node.index()].is_none() && committed.voters.0[node.index()].is_some()
            };
            let counts = |node: &NodeId| {
                let promise = others.promises[node.index()];
                promise.is_some_and(|promise| committed.voters.recognises(*node, promise.voter))
            };
            let awaited = NodeId::ALL.into_iter().filter(is_awaited).count();
            let promised = NodeId::ALL.into_iter().filter(counts).count();
            return match awaited > 0 && awaited + promised >= VoterSet::MAJORITY {
                true => Self::Open,
                false => Self::Closed,
            };
        };
        let held = match &read {
            Read::Empty => return Self::Closed,
            Read::Chosen(chosen) => chosen.view(),
            Read::Unfinished(held) => held,
        };
        // Voters that were restored from a backup, or one that once decided alone, prove nothing about the view.
        match held.number >= committed.number && held.voters.needed() == VoterSet::MAJORITY {
            true => Self::Found(read),
            false => Self::Closed,
        }
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::{InSync, ViewCause, ViewNumber, VoterId};

    use super::*;
    use crate::controller::consensus::register::Promise;
    use crate::controller::tests::fixtures::{ballot, founded};

    fn committed() -> View {
        View {
            number: ViewNumber(2),
            in_sync: InSync::BOTH,
            ..founded()
        }
    }

    fn remove(committed: &View) -> View {
        View {
            number: committed.number.next(),
            in_sync: InSync::only(NodeId::A),
            cause: ViewCause::Removed,
            ..*committed
        }
    }

    /// A round in which each voter has reported this view, or has not promised.
    fn round(reports: [Option<View>; 3]) -> Round {
        let mut round = Round::new(ballot(9, 0));
        round.promises = NodeId::ALL.map(|node| {
            let view = reports[node.index()]?;
            let accepted = Some((ballot(u32::try_from(view.number.0).unwrap(), 0), view));
            let voter = founded().voters.0[node.index()].unwrap();
            Some(Promise { voter, accepted })
        });
        round
    }

    fn bypass(round: &Round, committed: &View) -> Bypass {
        Bypass::of(round, &remove(committed), committed, &Rules::ALL)
    }

    #[test]
    fn a_view_is_bypassed_only_by_two_voters_that_have_not_accepted_it() {
        let (old, new) = (Some(committed()), Some(remove(&committed())));
        let of = |reports| bypass(&round(reports), &committed());
        assert_eq!(of([new, old, None]), Bypass::Open);
        assert_eq!(of([new, None, old]), Bypass::Open);
        assert_eq!(of([new, old, new]), Bypass::Closed);
        assert_eq!(of([new, new, None]), Bypass::Closed);
        for reports in [[new, old, old], [old, old, new]] {
            let Bypass::Found(Read::Chosen(chosen)) = of(reports) else {
                panic!("{reports:?}");
            };
            assert_eq!(*chosen.view(), committed());
        }
    }

    #[test]
    fn voters_without_a_vote_or_with_an_old_store_bypass_nothing() {
        let (old, new) = (Some(committed()), Some(remove(&committed())));
        let mut wiped = round([new, old, None]);
        let (voter, accepted) = (VoterId(0x99), None);
        wiped.note_promise(NodeId::ARBITRATOR, Promise { voter, accepted });
        assert_eq!(bypass(&wiped, &committed()), Bypass::Closed);

        let restored = round([new, Some(founded()), Some(founded())]);
        assert_eq!(bypass(&restored, &committed()), Bypass::Closed);

        let mut pair = committed();
        pair.voters.0[NodeId::ARBITRATOR.index()] = None;
        let without_arbitrator = round([Some(remove(&pair)), Some(pair), None]);
        assert_eq!(bypass(&without_arbitrator, &pair), Bypass::Closed);
    }
}
