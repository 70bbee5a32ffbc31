//! Shows that the checks of `voter_datagrams` can fail.

// SPDX-License-Identifier: MIT OR Apache-2.0

use replicator::types::{Ballot, ViewNumber};
use twinblk_quorum::controller::wire::message::{BeaconEntry, Part};
use twinblk_quorum::controller::{Header, Rules, Versions};

use super::*;

fn ballot(round: u32) -> Ballot {
    Ballot {
        round,
        node: NodeId::B.raw(),
        incarnation: 1,
    }
}

fn prepare(round: u32) -> Part {
    Part::Prepare {
        resource: RESOURCE,
        ballot: ballot(round),
    }
}

fn promise(round: u32) -> Part {
    Part::Promise {
        resource: RESOURCE,
        ballot: ballot(round),
        accepted: None,
    }
}

fn accepted(round: u32) -> Part {
    Part::Accepted {
        resource: RESOURCE,
        ballot: ballot(round),
    }
}

fn from_b(to: NodeId, seq: u64, part: Part) -> Datagram {
    let header = Header {
        version: Versions::OURS.newest,
        speaks: Versions::OURS,
        cluster: CLUSTER,
        from: NodeId::B,
        to,
        boot_id: 1,
        voter: VoterId(2),
        incarnation: 1,
        seq,
    };
    let parts = vec![part];
    Datagram { header, parts }
}

/// The input in which B says these parts to a node, each with the state of its disk.
fn input(to: NodeId, parts: Vec<(u16, Part)>) -> Vec<u8> {
    let mut data = vec![to.raw()];
    for (seq, (disk, part)) in (1..).zip(parts) {
        let bytes = from_b(to, seq, part).encode();
        data.extend((u16::try_from(bytes.len()).unwrap() | disk).to_be_bytes());
        data.extend(bytes);
    }
    data
}

/// Two rounds, a beacon of the new Primary, and a late Prepare.
fn rounds(to: NodeId, disk: u16) -> Vec<u8> {
    let (resource, view) = (RESOURCE, crate::engine::view(NodeId::B));
    let accept = Part::Accept {
        resource,
        ballot: ballot(2),
        view,
    };
    let entry = BeaconEntry {
        resource,
        view: ViewNumber(3),
        up: true,
        active: true,
        attached: true,
        eligible: true,
        kept: true,
        cache_lost: false,
        blank: false,
        handed_over: false,
        size_blocks: 64,
    };
    let beacon = Part::Beacon {
        sent: Instant::ZERO,
        relied_on_ms: 500,
        entries: vec![entry],
    };
    let parts = vec![
        (disk, prepare(2)),
        (disk, accept),
        (0, Part::Learned { resource, view }),
        (disk, prepare(3)),
        (0, beacon),
        (0, prepare(1)),
    ];
    input(to, parts)
}

#[test]
fn a_voter_with_a_slow_disk_answers_in_the_end() {
    for node in [NodeId::A, NodeId::ARBITRATOR] {
        let data = rounds(node, SLOW);
        let voter = run(controller(node, START), node, &data, Strays::Heard);
        let mut sent = voter.actions.iter().filter_map(|action| match action {
            Action::Send { datagram, .. } => Some(datagram),
            _ => None,
        });
        assert!(sent.any(|it| it.parts.contains(&accepted(2))), "{node:?}");
        datagrams(&rounds(node, FAILING));
    }
}

#[test]
#[should_panic(expected = "breaks a promise")]
fn a_voter_that_ignores_ballots_would_be_noticed() {
    let rules = Rules {
        ballots: false,
        ..Rules::ALL
    };
    let make = || Controller::with_rules(settings(NodeId::A), START, rules).unwrap();
    compare(make, NodeId::A, &rounds(NodeId::A, 0));
}

#[test]
#[should_panic(expected = "a datagram for others has an effect")]
fn a_voter_that_hears_another_cluster_would_be_noticed() {
    let mut data = input(NodeId::A, vec![(0, prepare(1))]);
    // The first byte of the cluster's hash.
    data[3 + 9] ^= 1;
    let settings = ControllerSettings {
        cluster: CLUSTER ^ 1,
        ..settings(NodeId::A)
    };
    let make = || Controller::new(settings.clone(), START).unwrap();
    compare(make, NodeId::A, &data);
}

#[test]
#[should_panic(expected = "an arbitrator says BeaconAck")]
fn an_arbitrator_that_grants_would_be_noticed() {
    let part = Part::BeaconAck {
        sent: Instant::ZERO,
        incarnation: 1,
        granted: vec![(RESOURCE, ViewNumber(3))],
        refused: Vec::new(),
    };
    says(&mut Votes::default(), part);
}

fn says(votes: &mut Votes, part: Part) {
    let (to, datagram) = (NodeId::A, from_b(NodeId::A, 1, part));
    votes.check(NodeId::ARBITRATOR, &[Action::Send { to, datagram }]);
}

fn record(promised: u32, accepted: Option<u32>) -> VoterRecord {
    let mut record = VoterRecord::default();
    record.acceptor.promised = ballot(promised);
    record.acceptor.accepted = accepted.map(|it| (ballot(it), crate::engine::view(NodeId::B)));
    record
}

fn writes(votes: &mut Votes, record: &VoterRecord) {
    let action = Action::Persist {
        op: OpId(1),
        resource: RESOURCE,
        record: *record,
    };
    votes.check(NodeId::ARBITRATOR, &[action]);
}

#[test]
#[should_panic(expected = "is not durable")]
fn a_promise_before_the_disk_has_it_would_be_noticed() {
    let mut votes = Votes::default();
    writes(&mut votes, &record(1, None));
    says(&mut votes, promise(1));
}

#[test]
#[should_panic(expected = "the view of Accepted")]
fn an_acceptance_before_the_disk_has_it_would_be_noticed() {
    let mut votes = Votes::default();
    votes.note_durable(RESOURCE, &record(1, None));
    says(&mut votes, accepted(1));
}

#[test]
#[should_panic(expected = "hides a view")]
fn a_forgotten_acceptance_would_be_noticed() {
    let mut votes = Votes::default();
    votes.note_durable(RESOURCE, &record(2, Some(1)));
    says(&mut votes, accepted(1));
    says(&mut votes, promise(2));
}

#[test]
#[should_panic(expected = "the record goes back")]
fn a_record_with_a_lower_promise_would_be_noticed() {
    let mut votes = Votes::default();
    writes(&mut votes, &record(2, None));
    writes(&mut votes, &record(1, None));
}
