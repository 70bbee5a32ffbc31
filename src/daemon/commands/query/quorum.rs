//! `quorum show`: which voters there are, which are seen, what this one has recorded, and what the deadlines mean.
//!
//! The voters are the two data nodes and the optional arbitrator. For each resource they agree, in Paxos-style ballots,
//! on a view: the record of its Primary and in-sync replicas. The data comes from the quorum controller, the thread
//! that runs this node's voter. `NodeSnapshot` is a copy of what that thread knows about the liveness of the voters.

use replicator::types::{Ballot, NodeId, ResourceId, ViewNumber, VoterSet};
use twinblk_api::{
    BallotReport, QUORUM_SCHEMA, QuorumReport, Reply, TimingReport, VoterReport, rfc3339_seconds,
};

use super::why::{controller_silent, view_report, votes_needed};
use crate::commands::Outcome;
use crate::quorum::handle::{Answer, Question, QuorumHandle};
use crate::report::current::moment;
use crate::state::board::Board;
use crate::state::daemon::{Daemon, timing};
use twinblk_host::config::TimingProfile;
use twinblk_quorum::controller::{NodeSnapshot, VoterRecord, VotersSnapshot};

pub(crate) fn show_quorum(daemon: &Daemon, quorum: &QuorumHandle) -> Outcome {
    let Some(Answer::Voters(voters)) = quorum.ask(Question::Voters) else {
        return Err(controller_silent(daemon));
    };
    let seen = &without_voteless(&daemon.board, voters.seen.clone());
    let mut resources: Vec<_> = voters
        .records
        .iter()
        .map(|(id, record)| ballot_report(daemon, *id, record))
        .collect();
    resources.sort_by(|one, other| one.resource.cmp(&other.resource));
    Ok(Reply::Quorum(Box::new(QuorumReport {
        schema: QUORUM_SCHEMA.to_owned(),
        generated: rfc3339_seconds(moment().unix_millis),
        node: daemon.name().to_owned(),
        cluster: daemon.config().cluster.clone(),
        quorum: seen.quorum,
        votes_seen: u8::try_from(seen.voters_seen).unwrap_or(u8::MAX),
        votes_needed: votes_needed(),
        voters: reports_of(daemon, &voters),
        store_error: daemon.read(|board| board.store_error.clone()),
        timing: timing_report(daemon.config().quorum.timing),
        outlook: outlook_now(daemon, seen).to_owned(),
        resources,
    })))
}

/// Returns `seen` with those voters marked as unseen that answer, but have no vote because their voter store is new.
fn without_voteless(board: &Board, mut seen: NodeSnapshot) -> NodeSnapshot {
    // For each of the three voters: whether it has lost its store, according to any resource.
    let forgot = board.read(|board| {
        let known = board.resources.values();
        let all = known
            .filter_map(|it| it.controller.as_ref())
            .map(|it| it.forgot);
        all.fold([false; 3], |sum, it| [0, 1, 2].map(|nr| sum[nr] || it[nr]))
    });
    for (voter, forgot) in seen.voters.iter_mut().zip(forgot) {
        voter.seen &= !forgot;
    }
    seen.voters_seen = seen.voters.iter().filter(|voter| voter.seen).count();
    seen.quorum = seen.voters_seen >= VoterSet::MAJORITY;
    seen
}

/// What the loss of one more of the voters in `seen` would mean.
pub(crate) fn outlook_now(daemon: &Daemon, seen: &NodeSnapshot) -> &'static str {
    let has_arbitrator = daemon.config().arbitrator().is_some();
    outlook(
        &without_voteless(&daemon.board, seen.clone()),
        has_arbitrator,
    )
}

/// The voters, for other reports. Empty if the controller does not answer.
pub(crate) fn voter_reports(daemon: &Daemon, quorum: &QuorumHandle) -> Vec<VoterReport> {
    match quorum.ask(Question::Voters) {
        Some(Answer::Voters(voters)) => reports_of(daemon, &voters),
        _ => Vec::new(),
    }
}

fn reports_of(daemon: &Daemon, voters: &VotersSnapshot) -> Vec<VoterReport> {
    let VotersSnapshot { seen, ids, .. } = voters;
    NodeId::ALL
        .into_iter()
        .filter(|node| daemon.config().node(*node).is_some())
        .map(|node| voter_report(daemon, node, seen, ids[node.index()].map(|id| id.0)))
        .collect()
}

fn voter_report(
    daemon: &Daemon,
    node: NodeId,
    seen: &NodeSnapshot,
    id: Option<u128>,
) -> VoterReport {
    let voter = seen.voters[node.index()];
    let role = if node.is_data() { "data" } else { "arbitrator" };
    VoterReport {
        node: daemon.node_name(node).to_owned(),
        role: role.to_owned(),
        id: id.map(|id| format!("{id:032x}")),
        seen: voter.seen,
        last_seen_seconds: voter.last_seen.map(|ago| ago.as_secs_f64()),
        rtt_seconds: voter.rtt.map(|rtt| rtt.as_secs_f64()),
        paths_up: u8::try_from(voter.paths_up.count_ones()).unwrap_or(u8::MAX),
    }
}

/// This voter's stored state for one resource: the ballot that it promised, the view that it accepted, the newest
/// committed view, and its seal (the highest view number that it refuses for good).
fn ballot_report(daemon: &Daemon, id: ResourceId, record: &VoterRecord) -> BallotReport {
    let committed = record
        .committed
        .map_or(ViewNumber::NONE, |view| view.number);
    let accepted = record.acceptor.accepted;
    let voters = record.newest().map(|view| view.voters).unwrap_or_default();
    BallotReport {
        resource: daemon.resource_name(id),
        promised: ballot_text(record.acceptor.promised),
        accepted: accepted.map(|(ballot, _)| ballot_text(ballot)),
        accepted_view: accepted.map(|(_, view)| view_report(daemon.config(), &view, committed)),
        committed_view: record.committed.map(|view| view.number.0),
        recorded: recorded(daemon, &voters),
        seal: record.seal.0,
    }
}

/// Names of the nodes whose voter store is listed in `voters`, and which therefore have a vote.
fn recorded(daemon: &Daemon, voters: &VoterSet) -> Vec<String> {
    let all = NodeId::ALL.into_iter().zip(voters.0);
    all.filter(|(_, id)| id.is_some())
        .map(|(node, _)| daemon.node_name(node).to_owned())
        .collect()
}

fn ballot_text(ballot: Ballot) -> String {
    format!("{}.{}.{}", ballot.round, ballot.node, ballot.incarnation)
}

/// Explains the timing profile. A beacon is a heartbeat. A lease is the time for which a Primary may serve without
/// hearing from the peer, and a grant is that time as the peer measures it.
fn timing_report(profile: TimingProfile) -> TimingReport {
    let timing = timing(profile);
    let [beacon, suspicion, lease, grant] =
        [timing.beacon, timing.suspicion, timing.lease, timing.grant].map(|it| it.as_secs_f64());
    TimingReport {
        profile: profile.word().to_owned(),
        beacon_seconds: beacon,
        suspicion_seconds: suspicion,
        lease_seconds: lease,
        grant_seconds: grant,
        words: vec![
            format!("the data nodes send each other a beacon every {beacon} s"),
            format!("a Primary continues without its peer after {suspicion} s of silence"),
            format!(
                "a Primary that is cut off from all other voters answers no requests after {lease} s"
            ),
            format!("its peer takes over after {grant} s of silence, never earlier"),
        ],
    }
}

/// What the loss of one more voter would mean.
fn outlook(seen: &NodeSnapshot, has_arbitrator: bool) -> &'static str {
    let arbitrator = seen.voters[NodeId::ARBITRATOR.index()].seen;
    match seen.voters_seen {
        0 | 1 => {
            "no view can be changed: a node that serves alone continues, but no node can start to serve"
        }
        2 if !has_arbitrator => {
            "there is no arbitrator: the loss of a data node holds writes until an operator decides"
        }
        2 if arbitrator => {
            "a data node is away or has no vote: a node that serves alone continues whichever voter is lost, but \
             after a restart it needs the other voter"
        }
        2 => {
            "the arbitrator is away or has no vote: losing a data node would hold the writes of mirrored resources"
        }
        _ => "any one of them may be lost",
    }
}
