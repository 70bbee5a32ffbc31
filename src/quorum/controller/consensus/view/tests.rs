//! Unit tests of the changes of a *view*, the voters' numbered record of a resource's Primary and in-sync replicas.
//! Each test applies a proposal of node A or B to a hand-made view, and checks the successor or the reason for the
//! refusal. No network or voting is involved.

use super::*;
use crate::controller::tests::fixtures::founded;

const A: NodeId = NodeId::A;
const B: NodeId = NodeId::B;
const REPLICA_A: ReplicaId = ReplicaId(0xa);
const REPLICA_B: ReplicaId = ReplicaId(0xb);

fn both() -> View {
    View {
        number: ViewNumber(4),
        in_sync: InSync::BOTH,
        replicas: [Some(REPLICA_A), Some(REPLICA_B)],
        ..founded()
    }
}

pub(super) fn propose(node: NodeId, change: Change, view: &View) -> Result<View, Abort> {
    let voter = VoterId(node.index() as u128 + 1);
    let proposal = Proposal {
        node,
        voter,
        change,
    };
    proposal.apply(Some(view), &Rules::ALL)
}

const TAKEOVER: Change = Change::Takeover {
    replica: REPLICA_B,
    lossy: false,
};
const RECOVER: Change = Change::Recover {
    replica: REPLICA_A,
    lossy: false,
    ends_hold: false,
};
const HOLD: Change = Change::Hold { lossy: false };
const REMOVE: Change = Change::Remove { ends_add: false };
const CLAIM: Change = Change::Claim {
    replica: REPLICA_B,
    lossy: false,
    behind: false,
};

#[test]
fn every_successor_adds_one_to_the_number() {
    let view = both();
    let changes = [
        (A, RECOVER),
        (B, TAKEOVER),
        (A, REMOVE),
        (
            A,
            Change::Leave {
                number: ViewNumber(5),
            },
        ),
        (A, HOLD),
    ];
    for (node, change) in changes {
        let next = propose(node, change, &view).unwrap();
        assert_eq!(next.number, ViewNumber(5), "{change:?}");
        assert_eq!(next.data_generation, view.data_generation);
        assert_eq!(next.voters, view.voters);
    }
}

#[test]
fn recover_keeps_who_is_in_sync() {
    let next = propose(A, RECOVER, &both()).unwrap();
    assert_eq!((next.primary, next.in_sync), (A, InSync::BOTH));
}

#[test]
fn takeover_leaves_the_old_primary_out() {
    let next = propose(B, TAKEOVER, &both()).unwrap();
    assert_eq!((next.primary, next.in_sync), (B, InSync::only(B)));
    assert_eq!(next.cause, ViewCause::TookOver);
}

#[test]
fn an_undecided_add_is_ended_by_a_view_of_its_own() {
    let solo = propose(A, REMOVE, &both()).unwrap();
    assert!(propose(A, REMOVE, &solo).is_err());
    let next = propose(A, Change::Remove { ends_add: true }, &solo).unwrap();
    assert_eq!(
        (next.number, next.in_sync),
        (ViewNumber(6), InSync::only(A))
    );
}

#[test]
fn a_replica_left_out_never_takes_over() {
    let solo = propose(A, REMOVE, &both()).unwrap();
    assert_eq!(
        propose(B, TAKEOVER, &solo),
        Err(Abort::NotInSync { view: solo.number })
    );
    let held = propose(A, HOLD, &solo).unwrap();
    assert_eq!(
        propose(B, CLAIM, &held),
        Err(Abort::NotInSync { view: held.number })
    );
}

#[test]
fn another_replica_in_the_same_place_is_vetoed() {
    let swapped = Change::Takeover {
        replica: ReplicaId(0xbad),
        lossy: false,
    };
    assert_eq!(
        propose(B, swapped, &both()),
        Err(Abort::WrongReplica {
            view: ViewNumber(4)
        })
    );
}

#[test]
fn nobody_proposes_for_the_other() {
    let view = both();
    assert!(propose(B, REMOVE, &view).is_err());
    assert!(propose(B, HOLD, &view).is_err());
    assert!(propose(B, RECOVER, &view).is_err());
    assert!(propose(A, TAKEOVER, &view).is_err());
}

#[test]
fn a_hold_stops_everyone_until_an_operator_speaks() {
    let held = propose(A, HOLD, &both()).unwrap();
    assert!(held.held);
    assert_eq!(
        propose(A, RECOVER, &held),
        Err(Abort::Held { view: held.number })
    );
    assert_eq!(
        propose(B, TAKEOVER, &held),
        Err(Abort::Held { view: held.number })
    );
    let ordered = Change::Recover {
        replica: REPLICA_A,
        lossy: false,
        ends_hold: true,
    };
    assert!(!propose(A, ordered, &held).unwrap().held);
    let claimed = propose(B, CLAIM, &held).unwrap();
    assert_eq!((claimed.primary, claimed.in_sync), (B, InSync::only(B)));
    assert!(!claimed.held);
    assert!(propose(B, CLAIM, &both()).is_err());
}

#[test]
fn the_last_view_has_no_successor() {
    let last = View {
        number: ViewNumber::MAX,
        ..both()
    };
    let exhausted = Err(Abort::Exhausted { view: last.number });
    for (node, change) in [(A, REMOVE), (A, RECOVER), (B, TAKEOVER), (A, HOLD)] {
        assert_eq!(propose(node, change, &last), exhausted);
    }
}

#[test]
fn an_add_counts_only_as_the_view_it_was_prepared_for() {
    let solo = propose(A, REMOVE, &both()).unwrap();
    let add = |number| Change::Add {
        replica: ReplicaId(0xb2),
        number: ViewNumber(number),
    };
    assert_eq!(
        propose(A, add(5), &solo),
        Err(Abort::WrongNumber { view: solo.number })
    );
    let next = propose(A, add(6), &solo).unwrap();
    assert_eq!(next.in_sync, InSync::BOTH);
    assert_eq!(next.replicas, [Some(REPLICA_A), Some(ReplicaId(0xb2))]);
}

#[test]
fn a_volume_in_use_only_grows_and_only_as_both_replicas_were_prepared() {
    let view = both();
    let resize = |size_blocks, number| Change::Resize {
        size_blocks,
        number: ViewNumber(number),
    };
    let larger = view.size_blocks + 1;
    let next = propose(A, resize(larger, 5), &view).unwrap();
    assert_eq!((next.size_blocks, next.cause), (larger, ViewCause::Resized));
    assert_eq!((next.primary, next.in_sync), (A, InSync::BOTH));
    let number = view.number;
    for (node, change, view, reason) in [
        (
            B,
            resize(larger, 5),
            view,
            Abort::PeerIsPrimary { view: number },
        ),
        (
            A,
            resize(larger, 6),
            view,
            Abort::WrongNumber { view: number },
        ),
        (
            A,
            resize(view.size_blocks, 5),
            view,
            Abort::SameSize { view: number },
        ),
        (A, resize(0, 5), view, Abort::SameSize { view: number }),
    ] {
        assert_eq!(propose(node, change, &view), Err(reason));
    }
    let solo = propose(A, REMOVE, &view).unwrap();
    let alone = propose(A, resize(larger, 6), &solo);
    assert_eq!(alone, Err(Abort::PeerNotInSync { view: solo.number }));
    let left = propose(
        A,
        Change::Leave {
            number: ViewNumber(5),
        },
        &view,
    )
    .unwrap();
    let gone = propose(A, resize(larger, 6), &left);
    assert_eq!(gone, Err(Abort::NotInSync { view: left.number }));
}

#[test]
fn a_volume_leaves_only_by_the_primary_or_while_nobody_serves_and_if_both_replicas_count() {
    let end_at = |size_blocks, number| Change::Resize {
        size_blocks,
        number: ViewNumber(number),
    };
    let served = both();
    let smaller = served.size_blocks - 1;
    let next = propose(A, end_at(smaller, 5), &served).unwrap();
    assert_eq!((next.size_blocks, next.held), (smaller, false));
    assert!(propose(B, end_at(smaller, 5), &served).is_err());

    let held = propose(A, HOLD, &served).unwrap();
    for node in [A, B] {
        let next = propose(node, end_at(smaller, 6), &held).unwrap();
        assert_eq!(
            (next.size_blocks, next.cause),
            (smaller, ViewCause::Resized)
        );
        assert!(next.held && next.in_sync == InSync::BOTH && next.primary == A);
        // A guest may have been served since the view that was looked at.
        let late = propose(node, end_at(smaller, 5), &held);
        assert_eq!(late, Err(Abort::WrongNumber { view: held.number }));
    }
    let nothing = propose(A, end_at(0, 6), &held);
    assert_eq!(nothing, Err(Abort::SameSize { view: held.number }));
    let alone = View {
        in_sync: InSync::only(A),
        ..held
    };
    let refused = propose(A, end_at(smaller, 6), &alone);
    let view = held.number;
    assert_eq!(refused, Err(Abort::PeerNotInSync { view }));
}

#[test]
fn a_primary_that_left_returns_by_an_add_of_itself() {
    let left = propose(
        A,
        Change::Leave {
            number: ViewNumber(5),
        },
        &both(),
    )
    .unwrap();
    assert_eq!((left.primary, left.in_sync), (A, InSync::only(B)));
    assert!(propose(A, REMOVE, &left).is_err());
    assert!(propose(A, RECOVER, &left).is_err());
    assert!(propose(B, TAKEOVER, &left).is_ok());
    let back = Change::Add {
        replica: ReplicaId(0xa2),
        number: ViewNumber(6),
    };
    let next = propose(A, back, &left).unwrap();
    assert_eq!(next.replicas, [Some(ReplicaId(0xa2)), Some(REPLICA_B)]);
}

#[test]
fn founding_needs_two_voters_and_an_empty_register() {
    let found = |voters| Proposal {
        node: B,
        voter: VoterId(2),
        change: Change::Found {
            replica: REPLICA_B,
            data_generation: DataGeneration(9),
            size_blocks: 128,
            voters: VoterSet(voters),
        },
    };
    let one = found([None, Some(VoterId(2)), None]);
    assert_eq!(one.apply(None, &Rules::ALL), Err(Abort::TooFewVoters));
    let two = found([None, Some(VoterId(2)), Some(VoterId(3))]);
    let view = two.apply(None, &Rules::ALL).unwrap();
    assert_eq!((view.primary, view.in_sync), (B, InSync::only(B)));
    assert_eq!(view.replicas, [None, Some(REPLICA_B)]);
    assert_eq!(
        two.apply(Some(&view), &Rules::ALL),
        Err(Abort::AlreadyFounded)
    );
    let remove = Proposal {
        node: B,
        voter: VoterId(2),
        change: REMOVE,
    };
    assert_eq!(remove.apply(None, &Rules::ALL), Err(Abort::NotFounded));
}

#[test]
fn a_voter_is_recorded_once() {
    let mut view = both();
    view.voters.0[2] = None;
    let add = Change::AddVoter {
        voter: NodeId::ARBITRATOR,
        id: VoterId(33),
    };
    let next = propose(A, add, &view).unwrap();
    assert_eq!(next.voters.0[2], Some(VoterId(33)));
    let replaced = Change::AddVoter {
        voter: NodeId::ARBITRATOR,
        id: VoterId(34),
    };
    assert!(propose(A, replaced, &next).is_err());
}

/// A seal in a new voter store would be forgotten if the lost store came back.
#[test]
fn a_node_without_a_vote_takes_nothing_over_but_may_serve_what_is_its_own() {
    let propose = |node, change| {
        let voter = VoterId(77);
        let proposal = Proposal {
            node,
            voter,
            change,
        };
        proposal.apply(Some(&both()), &Rules::ALL)
    };
    let refused = Err(Abort::NoVote {
        view: both().number,
    });
    assert_eq!(propose(B, TAKEOVER), refused);
    assert!(propose(A, RECOVER).is_ok());
}

/// Both voters that are left must agree to dismiss the one whose store is lost.
#[test]
fn a_voter_is_dismissed_by_both_others_before_another_has_its_vote() {
    const T: NodeId = NodeId::ARBITRATOR;
    let view = both();
    let [a, b, lost] = view.voters.0;
    let dismiss = |id| Change::DismissVoter { voter: T, id };
    let stranger = propose(A, dismiss(VoterId(77)), &view);
    assert_eq!(stranger, Err(Abort::VoterNotRecorded { view: view.number }));
    assert!(propose(B, dismiss(lost.unwrap()), &view).is_err());
    let next = propose(A, dismiss(lost.unwrap()), &view).unwrap();
    assert_eq!(next.voters, VoterSet([a, b, None]));
    assert_eq!((next.primary, next.in_sync), (A, view.in_sync));
    let accepted_by = |accepted_by| {
        let ballot = replicator::types::Ballot::default();
        let evidence = replicator::types::QuorumEvidence {
            ballot,
            accepted_by,
        };
        replicator::types::CommittedView::prove(next, evidence).is_some()
    };
    assert!(accepted_by([a, b, None]));
    assert!(!accepted_by([a, None, lost]) && !accepted_by([None, b, Some(VoterId(77))]));
    // Without a second voter, too, one would decide alone.
    let second = Change::DismissVoter {
        voter: B,
        id: b.unwrap(),
    };
    assert_eq!(
        propose(A, second, &next),
        Err(Abort::TooFewLeft { view: next.number })
    );
}

/// A name is used again: nodes that know only the old resource are behind, and its lineage never returns.
#[test]
fn only_a_first_view_follows_the_end_and_counts_on() {
    let refused = |node, view: &View| propose(node, Change::End, view).unwrap_err();
    assert!(matches!(refused(B, &both()), Abort::PeerIsPrimary { .. }));
    let held = propose(A, HOLD, &both()).unwrap();
    for (node, view) in [(A, both()), (A, held), (B, held)] {
        let end = propose(node, Change::End, &view).unwrap();
        assert!(end.is_end() && end.held && end.number == view.number.next());
        for (node, change) in [
            (A, RECOVER),
            (B, TAKEOVER),
            (B, CLAIM),
            (A, HOLD),
            (A, Change::End),
        ] {
            let refused = Err(Abort::Ended { view: end.number });
            assert_eq!(propose(node, change, &end), refused, "{change:?}");
        }
        let found = |data_generation| Change::Found {
            replica: ReplicaId(0xc),
            data_generation,
            size_blocks: 8,
            voters: VoterSet([Some(VoterId(2)), Some(VoterId(9)), None]),
        };
        let again = propose(B, found(end.data_generation), &end);
        assert_eq!(again, Err(Abort::SameLineage { view: end.number }));
        let first = propose(B, found(DataGeneration(70)), &end).unwrap();
        assert_eq!(first.number, end.number.next());
        // A majority that knows the end, and no other, founds the next one.
        assert_eq!(first.voters, end.voters);
        assert_eq!((first.primary, first.in_sync), (B, InSync::only(B)));
        assert_eq!(
            (first.replicas, first.held),
            ([None, Some(ReplicaId(0xc))], false)
        );
    }
}

#[test]
fn what_one_voter_decided_alone_is_not_ended_by_it() {
    let alone = View {
        voters: VoterSet([Some(VoterId(1)), None, None]),
        ..both()
    };
    let refused = Err(Abort::TooFewLeft { view: alone.number });
    assert_eq!(propose(A, Change::End, &alone), refused);
}
