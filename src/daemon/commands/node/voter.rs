//! `voter readmit` and `voter replace`: give a vote back to a voter whose store was lost, or to its replacement
//! (R11). Each data node decides for the resources whose Primary it is; `twinadm` asks both.
//!
//! Each of the up to three nodes is a voter, and keeps its votes in a voter store on disk. A resource's view (the
//! agreed record of its Primary and in-sync replicas) lists the voters by the ids of their stores. A new store has
//! forgotten its promises, so it may vote only once the Primary has committed a view that lists it. The quorum
//! controller, the thread that proposes views, does that on an order from here.

use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::NodeId;
use twinblk_api::{Code, ErrorReport};

use crate::commands::checks::{find_node, foresee, order_result};
use crate::commands::local::Local;
use crate::commands::power::cluster::check_not_stopped;
use crate::commands::{Outcome, done, would};
use crate::quorum::handle::QuorumHandle;
use crate::report::progress::Progress;
use crate::state::board::Board;
use crate::state::daemon::Daemon;
use crate::state::guest_state::{is_heard, primary_of};
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::Timeout;
use twinblk_net::request::{Answers, Asker};
use twinblk_quorum::controller::Command;

/// How many resources get their order at the same time. It is below the number of order outcomes that are kept, so that
/// none is dropped before it is read.
const BATCH_SIZE: usize = 64;

/// A command about the vote of one node.
struct VoteOrder<'a> {
    /// Name of the node.
    name: &'a str,
    voter: NodeId,
    /// End the vote: the voter store is gone.
    gone: bool,
    /// Time for each resource.
    timeout: Duration,
    is_dry_run: bool,
}

/// Gives the vote of the node `name` to the voter store that it has now. With `gone` it ends the vote if there
/// is none, so that the next store under that name gets it.
pub(crate) fn restore_vote(
    daemon: &Daemon,
    quorum: &QuorumHandle,
    name: &str,
    gone: bool,
    timeout: Option<Duration>,
    asker: Asker,
    answers: &mut dyn Answers,
) -> Outcome {
    if !daemon.node().is_data() {
        let what = format!("{} cannot change votes", daemon.name());
        let why = "it is the arbitrator, and only the Primary of a resource proposes who votes";
        return Err(Code::ArbitratorHoldsNoData.error(what, why));
    }
    let mut command = VoteOrder {
        name,
        voter: find_node(daemon, name)?,
        gone,
        timeout: timeout.unwrap_or(Timeout::Cluster.get()),
        is_dry_run: asker.is_dry_run,
    };
    let primary = |id| daemon.read(|board| Some(primary_of(board, id)?.1));
    let (primary_here, others): (Vec<_>, Vec<_>) = daemon
        .resources()
        .all()
        .into_iter()
        .partition(|it| primary(it.id()) == Some(daemon.node()));
    let served_by_voter: Vec<String> = others
        .iter()
        .filter(|it| gone && primary(it.id()) == Some(command.voter))
        .map(|it| it.name.clone())
        .collect();
    if !gone && !primary_here.is_empty() {
        await_voter(&daemon.board, &mut command);
    }
    // During a cluster stop no node becomes Primary and could propose the change, so wait only briefly.
    let stop = check_not_stopped(&daemon.board, String::new).err();
    if stop.is_some() {
        command.timeout = command.timeout.min(Timeout::Peer.get());
    }
    let (changed, refused) = order_all(daemon, quorum, &command, &primary_here, answers);
    // An undecided order may still be committed later. Its error is reported in preference to a final refusal.
    let undecided = refused.iter().find(|(_, report)| report.is_undecided());
    if let Some((_, first)) = undecided.or(refused.first()) {
        let results = [(true, "may still change"), (false, "is not changed")];
        let results = results.into_iter().filter_map(|(is_undecided, result)| {
            let such = refused
                .iter()
                .filter(|(_, it)| it.is_undecided() == is_undecided);
            let names: Vec<_> = such.map(|(name, _)| name.as_str()).collect();
            (!names.is_empty()).then(|| format!("{result} for {}", names.join(", ")))
        });
        let results: Vec<_> = results.collect();
        let mut report = stop
            .filter(|_| undecided.is_none())
            .unwrap_or_else(|| first.clone());
        report.what = format!("the vote of {name} {}", results.join(", and "));
        return Err(report);
    }
    if let Some(first) = served_by_voter.first() {
        // Only the Primary decides for these resources, and that is the very node in question.
        let all = served_by_voter.join(", ");
        let what = format!("the vote of {name} is not changed for {all}");
        let why = format!(
            "{name} is their Primary in the newest view, and only a Primary can revoke a vote"
        );
        let mut report = Code::NobodyServes
            .error(what, why)
            .next(format!("twinadm primary {first} --node {}", daemon.name()))
            .next(format!("then: twinadm voter replace {name}"));
        if changed > 0 && !asker.is_dry_run {
            report.why += &format!("; it ended for {changed} other resources");
        }
        return Err(report);
    }
    if asker.is_dry_run {
        return would((changed > 0).then(|| match gone {
            true => format!(
                "{name}: end its vote, and give it to the next machine that joins as {name}"
            ),
            false => format!("{name}: let it vote with its present store"),
        }));
    }
    done(
        changed > 0,
        vote_summary(daemon, &command, changed, primary_here.len()),
    )
}

/// Waits for a message that the voter has sent after this command began. Until then, a voter that has just restarted
/// with a new store is still known by its old store's id, and seems to have its vote. If the voter stays silent, the
/// command's timeout becomes zero, so that an operator who forgot to start it learns that soon.
fn await_voter(board: &Board, command: &mut VoteOrder<'_>) {
    let (begun, voter) = (clock::now(), command.voter);
    let timeout = Timeout::Peer.get().min(command.timeout);
    let answered = board.wait(timeout, |board| {
        let ago = board.node.as_ref()?.voters[voter.index()].last_seen?;
        // `ago` is the age of the voter's last message at `node_at`, the time of the controller's status.
        (board.node_at? >= begun.plus(ago)).then_some(())
    });
    if answered.is_none() && !board.read(|board| is_heard(board, voter)) {
        command.timeout = Duration::ZERO;
    }
}

/// Has the controller carry the command out for these resources. Returns how many votes changed, and the names of
/// the resources that refused, with their reasons.
fn order_all(
    daemon: &Daemon,
    quorum: &QuorumHandle,
    command: &VoteOrder<'_>,
    resources: &[Arc<ResourceConfig>],
    answers: &mut dyn Answers,
) -> (usize, Vec<(String, ErrorReport)>) {
    let order = match command.gone {
        true => Command::ReplaceVoter(command.voter),
        false => Command::ReadmitVoter(command.voter),
    };
    let (name, timeout) = (command.name, command.timeout);
    let (mut changed, mut refused) = (0, Vec::new());
    let mut progress = Progress::new(answers);
    for batch in resources.chunks(BATCH_SIZE) {
        let begin = |resource: &Arc<ResourceConfig>| {
            (!command.is_dry_run).then(|| quorum.begin_order(resource, order, timeout))
        };
        let begun: Vec<_> = batch.iter().map(begin).collect();
        for (resource, under_way) in batch.iter().zip(begun) {
            let mut keep_waiting = || {
                progress.remind(|| format!("waiting for {name} and a majority of voters"));
                !progress.is_unheard()
            };
            let local = Local::new(daemon, resource);
            let changes = if let Some(under_way) = under_way {
                let outcome = quorum.end_order(under_way, keep_waiting);
                order_result(local, order, timeout, outcome).map(|ended| !ended.already)
            } else {
                keep_waiting();
                foresee(local, quorum, order, timeout)
            };
            match changes {
                Ok(changes) => changed += usize::from(changes),
                Err(report) => refused.push((resource.name.clone(), report)),
            }
        }
    }
    (changed, refused)
}

/// The result for the client. `own`: number of resources whose Primary is this node.
fn vote_summary(daemon: &Daemon, command: &VoteOrder<'_>, changed: usize, own: usize) -> String {
    let (node, name) = (daemon.name(), command.name);
    match (own, changed, command.gone) {
        (0, ..) => {
            format!("{node}: nothing to decide, since it is not Primary of any resource")
        }
        (_, 0, true) => format!("{node}: {name} already has no vote"),
        (_, 0, false) => format!("{node}: {name} already has its vote"),
        (_, _, true) => {
            format!(
                "{node}: the next node that starts as {name} gets its vote, for {changed} of {own}"
            )
        }
        (..) => format!("{node}: {name} votes again, for {changed} of {own}"),
    }
}
