//! Checks that there is only one writer, from the voters' durable records and from every answer to a guest.

use std::collections::BTreeMap;

use replicator::types::{Ballot, NodeId, View, ViewNumber, VoterId};

use super::{Checked, Violation};

/// What a voter has durably accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Accepted {
    /// The voter's identity.
    pub voter: VoterId,
    /// Under which ballot.
    pub ballot: Ballot,
    /// Which view.
    pub view: View,
}

/// The voters that have ever durably accepted one ballot's view.
#[derive(Clone, Debug)]
struct Votes {
    view: View,
    by: Vec<(NodeId, VoterId)>,
}

/// Which node may write, judged from outside.
#[derive(Clone, Debug, Default)]
pub struct OneWriter {
    votes: BTreeMap<Ballot, Votes>,
    chosen: BTreeMap<ViewNumber, View>,
    acknowledged: BTreeMap<ViewNumber, NodeId>,
}

impl OneWriter {
    /// The newest view a majority ever durably accepted.
    #[must_use]
    pub fn newest(&self) -> Option<&View> {
        self.chosen.last_key_value().map(|(_, view)| view)
    }

    /// The view of that number, if it was chosen.
    #[must_use]
    pub fn chosen(&self, number: ViewNumber) -> Option<&View> {
        self.chosen.get(&number)
    }

    /// How often the Primary changed.
    #[must_use]
    pub fn failovers(&self) -> usize {
        self.chosen
            .values()
            .zip(self.chosen.values().skip(1))
            .filter(|(old, new)| old.primary != new.primary)
            .count()
    }

    /// A voter's record became durable. It counts for good, as a vote that was sent does: the voter may lose its store
    /// before the proposer's own vote is durable.
    ///
    /// # Errors
    /// If two views had one ballot, if two views of one number were chosen, or if the chain has a gap.
    pub fn note_accepted(&mut self, node: NodeId, accepted: Accepted) -> Checked {
        let votes = self.votes.entry(accepted.ballot).or_insert_with(|| Votes {
            view: accepted.view,
            by: Vec::new(),
        });
        if votes.view != accepted.view {
            return Err(Violation::new(
                "one view per ballot",
                format!(
                    "{:?} has both {:?} and {:?}",
                    accepted.ballot, votes.view, accepted.view
                ),
            ));
        }
        if votes.by.contains(&(node, accepted.voter)) {
            return Ok(());
        }
        votes.by.push((node, accepted.voter));
        let voters = accepted.view.voters;
        let counted = votes.by.iter();
        if counted
            .filter(|(node, voter)| voters.recognises(*node, *voter))
            .count()
            < voters.needed()
        {
            return Ok(());
        }
        let view = accepted.view;
        if let Some(other) = self.chosen.get(&view.number)
            && *other != view
        {
            return Err(Violation::new(
                "one view per number",
                format!("both {other:?} and {view:?} were chosen"),
            ));
        }
        // One voter alone begins a new era, above all that the others may have decided.
        let is_alone = view.forced && voters.needed() == 1;
        if let Some(newest) = self.newest()
            && view.number > newest.number.next()
            && !(is_alone && view.number.era() > newest.number.era())
        {
            return Err(Violation::new(
                "views form a chain",
                format!("{view:?} was chosen after {newest:?}"),
            ));
        }
        self.chosen.insert(view.number, view);
        Ok(())
    }

    /// `node` answers a guest (a write, a flush or a read) in its activation `view`.
    ///
    /// # Errors
    /// If another node has answered in this view or a newer one, or it has lost the right to answer.
    pub fn note_answer(&mut self, node: NodeId, view: ViewNumber) -> Checked {
        if let Some((newer, other)) = self.acknowledged.range(view..).next_back()
            && (*newer > view || *other != node)
        {
            return Err(Violation::new(
                "one writer",
                format!("{node:?} answered in view {view} after {other:?} did in view {newer}"),
            ));
        }
        self.acknowledged.insert(view, node);
        match self.newest() {
            Some(newest) if newest.primary != node => Err(Violation::new(
                "one writer",
                format!("{node:?} answered in view {view} though {newest:?} was chosen"),
            )),
            Some(_) => Ok(()),
            None => Err(Violation::new(
                "one writer",
                format!("{node:?} answered in view {view} before any was chosen"),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::{DataGeneration, InSync, ViewCause, VoterSet};

    use super::*;

    fn view(number: u64, primary: NodeId) -> View {
        View {
            number: ViewNumber(number),
            primary,
            in_sync: InSync::BOTH,
            data_generation: DataGeneration(1),
            replicas: [None, None],
            voters: VoterSet([Some(VoterId(1)), Some(VoterId(2)), Some(VoterId(3))]),
            size_blocks: 8,
            held: false,
            lossy: false,
            forced: false,
            cause: ViewCause::Founded,
        }
    }

    fn choose(writer: &mut OneWriter, view: View, round: u32) -> Checked {
        for node in [NodeId::A, NodeId::ARBITRATOR] {
            writer.note_accepted(
                node,
                Accepted {
                    voter: VoterId(u128::from(node.raw()) + 1),
                    ballot: Ballot {
                        round,
                        node: view.primary.raw(),
                        incarnation: 1,
                    },
                    view,
                },
            )?;
        }
        Ok(())
    }

    #[test]
    fn an_answer_after_the_peer_was_chosen_is_caught() {
        let mut writer = OneWriter::default();
        assert!(writer.note_answer(NodeId::A, ViewNumber(1)).is_err());
        choose(&mut writer, view(1, NodeId::A), 1).unwrap();
        assert!(writer.note_answer(NodeId::A, ViewNumber(1)).is_ok());
        choose(&mut writer, view(2, NodeId::B), 2).unwrap();
        assert!(writer.note_answer(NodeId::A, ViewNumber(1)).is_err());
        assert!(writer.note_answer(NodeId::B, ViewNumber(2)).is_ok());
        assert_eq!(writer.failovers(), 1);
    }

    #[test]
    fn a_vote_counts_though_the_voter_forgot_it_before_the_other_was_durable() {
        let (mut writer, view) = (OneWriter::default(), view(1, NodeId::A));
        let ballot = Ballot {
            round: 1,
            node: NodeId::A.raw(),
            incarnation: 1,
        };
        for (node, voter) in [
            (NodeId::ARBITRATOR, VoterId(3)),
            (NodeId::ARBITRATOR, VoterId(9)),
            (NodeId::A, VoterId(1)),
        ] {
            assert_eq!(writer.newest(), None);
            let accepted = Accepted {
                voter,
                ballot,
                view,
            };
            writer.note_accepted(node, accepted).unwrap();
        }
        assert_eq!(writer.newest(), Some(&view));
    }

    #[test]
    fn two_views_of_one_number_are_caught() {
        let mut writer = OneWriter::default();
        choose(&mut writer, view(1, NodeId::A), 1).unwrap();
        assert!(choose(&mut writer, view(1, NodeId::B), 2).is_err());
    }
}
