//! A background monitor that asks the other nodes four questions, each at its own interval:
//! - Do they run with the same configuration files as this node? A difference (drift) is a warning in `status`.
//! - While the peer is silent: does the arbitrator (the third voter, here the witness) still hear it? Then only the
//!   link is down, and the hook `fence` is not run.
//! - While all nodes answer: do both hosts reach the same arbitrator, and not two copies of it?
//! - Does a guest on the peer write to a file outside its mirrored volume? Such a guest must not be started here.
//!
//! The answers are published on the board, the daemon's shared state.
//!
//! Results are published on the board. The parameter `step` of the closures that do so is the locked board.

pub(crate) mod probe;
mod shared_problems;

use std::time::Duration;

use replicator::io::clock;
use replicator::types::{Instant, NodeId};
use twinblk_api::ClusterStatus;

use super::placement::newer_there::look_for_newer_data;
use super::scheduler::{Monitor, Node};
use crate::commands::apply::files::others;
use crate::commands::query::version::config_digest;
use crate::state::board::{BoardState, Publisher, subject};
use crate::state::daemon::Daemon;
use crate::state::guest_state::is_heard;
use twinblk_host::rpc;

/// How often the files are compared. It need not be often: people change them on one node after the other.
const COMPARE_INTERVAL: Duration = Duration::from_secs(30);

/// How often they are compared while they differ, so that `status` stops saying so soon after `adjust`.
const COMPARE_INTERVAL_WHILE_DIFFERENT: Duration = Duration::from_secs(5);

/// When they are first compared. By then nodes that have started together know each other.
const FIRST_COMPARE_DELAY: Duration = Duration::from_secs(3);

/// How often the peer is asked where the newest data of its guests are. If its host dies before that is known, a guest
/// may be started here from older data.
const GUESTS_INTERVAL: Duration = Duration::from_secs(10);

/// How often the arbitrator is asked about a peer that is silent here.
const WITNESS_INTERVAL: Duration = Duration::from_secs(2);

/// Margin for the fact that a dying node's last heartbeat may reach the arbitrator a little later than this node.
const HEARD_LATER: Duration = Duration::from_secs(1);

/// Whether a node that the arbitrator heard `ago` seconds ago was still alive after it fell silent here.
fn heard_since(ago: f64, silent_for: Duration) -> bool {
    ago + HEARD_LATER.as_secs_f64() < silent_for.as_secs_f64()
}

/// Asks the other nodes about their files, their guests and each other, each at its own interval.
pub(crate) struct DriftMonitor {
    publisher: Publisher<subject::Drift>,
    compare_at: Instant,
    guests_at: Instant,
    /// Whether the previous check saw signs of two arbitrators. The finding is published after two in a row.
    two_arbitrators: bool,
    /// The arbitrator's last answer was that it has not heard the peer since its own start.
    never_heard: bool,
    /// Whether the peer was silent after the last pass.
    silent: bool,
}

impl DriftMonitor {
    pub(crate) fn new(node: &Node, publisher: Publisher<subject::Drift>) -> Self {
        let first = clock::now().plus(FIRST_COMPARE_DELAY);
        Self {
            publisher,
            compare_at: first,
            guests_at: first,
            two_arbitrators: false,
            never_heard: false,
            silent: is_peer_silent(&node.daemon),
        }
    }

    /// Publishes whether the arbitrator still hears a peer that is silent here: `Some(true)` if only the link is down,
    /// `Some(false)` if it has lost the peer, too, and `None` if that is unknown.
    fn ask_witness(&mut self, node: &Node) {
        let was_never_heard = core::mem::take(&mut self.never_heard);
        let silent = is_peer_silent(&node.daemon);
        let peer = node.daemon.peer_name();
        let answer = || {
            let report = node.peers.query(NodeId::ARBITRATOR, rpc::quorum()).ok()?;
            let voter = report.voters.iter().find(|voter| voter.node == peer)?;
            // `None` if this process has never heard the peer.
            let silent_for = node.daemon.read(|board| peer_silence(&node.daemon, board));
            match (voter.seen, voter.last_seen_seconds) {
                // The arbitrator has never heard the peer, but may just have started. Believe that only the second
                // time.
                (false, None) => {
                    self.never_heard = true;
                    was_never_heard.then_some(false)
                }
                (false, Some(_)) => Some(false),
                // The arbitrator counts a dead peer as seen for some seconds. Only a heartbeat that it has received
                // after the peer fell silent here shows that the peer is alive.
                (true, ago) => heard_since(ago?, silent_for?).then_some(true),
            }
        };
        let hears = silent.then(answer).flatten();
        self.publisher.set(|step| step.witness(), hears);
    }

    /// Finds out whether a second copy of the arbitrator runs, for example a clone of its virtual machine. Each host
    /// may then reach another one, and get a majority with it. The result counts only if it was the
    /// same before, since nodes that have just lost each other look alike.
    fn count_arbitrators(&mut self, node: &Node) {
        let ask = |other, resource: Option<&str>| {
            Some(node.peers.query(other, rpc::status(resource)).ok()?.cluster)
        };
        let are_two = || {
            node.daemon.config().arbitrator()?;
            let known = node.daemon.read(|board| board.node.clone())?;
            // Ask the peer about one resource only, which keeps its answer small.
            let resource = node.daemon.resources().all().first()?.name.clone();
            if known.voters_seen < known.voters_total {
                return None;
            }
            let peer = ask(node.daemon.peer(), Some(&resource))?;
            let arbitrator = ask(NodeId::ARBITRATOR, None)?;
            Some(are_two_arbitrators(&peer, &arbitrator))
        };
        let now = are_two() == Some(true);
        let found = std::mem::replace(&mut self.two_arbitrators, now) && now;
        self.publisher.set(|step| step.two_arbitrators(), found);
    }

    /// Compares the digest of this node's configuration with those of the other nodes, and publishes which differ.
    fn compare_files(&self, node: &Node) {
        let own = config_digest(&node.daemon);
        let known = node.daemon.read(|board| board.config_drift.clone());
        let digest_of = |other| node.peers.query(other, rpc::version()).ok()?.config;
        let differ = others(&node.daemon).filter(|other| match digest_of(*other) {
            Some(theirs) => own.differs(&theirs),
            // A node that does not answer keeps its last result.
            None => known.contains(other),
        });
        let differ: Vec<_> = differ.collect();
        for other in differ.iter().filter(|other| !known.contains(other)) {
            let name = node.daemon.node_name(*other);
            tracing::warn!(
                "{name} runs with other files than this node: make them the same, then run twinadm adjust on both"
            );
        }
        self.publisher.set(|step| step.config_drift(), differ);
    }
}

impl Monitor for DriftMonitor {
    fn interval(&self) -> Duration {
        match self.silent {
            true => WITNESS_INTERVAL,
            false => self.compare_at.min(self.guests_at).since(clock::now()),
        }
    }

    fn has_news(&self, daemon: &Daemon, board: &BoardState) -> bool {
        hears_only_arbitrator(daemon, board) != self.silent
    }

    fn run(&mut self, node: &Node) {
        self.ask_witness(node);
        if !self.silent && clock::now() >= self.guests_at {
            look_for_newer_data(node);
            self.guests_at = clock::now().plus(GUESTS_INTERVAL);
        }
        if clock::now() >= self.compare_at {
            self.compare_files(node);
            self.count_arbitrators(node);
            let differ = node.daemon.read(|board| !board.config_drift.is_empty());
            let is_urgent = differ && !self.two_arbitrators;
            self.compare_at = clock::now().plus(match is_urgent {
                true => COMPARE_INTERVAL_WHILE_DIFFERENT,
                false => COMPARE_INTERVAL,
            });
        }
        self.silent = is_peer_silent(&node.daemon);
    }
}

fn is_peer_silent(daemon: &Daemon) -> bool {
    daemon.read(|board| hears_only_arbitrator(daemon, board))
}

/// Whether this node hears the arbitrator but not its peer.
fn hears_only_arbitrator(daemon: &Daemon, board: &BoardState) -> bool {
    let sees = |node| is_heard(board, node);
    daemon.node().is_data() && sees(NodeId::ARBITRATOR) && !sees(daemon.peer())
}

/// How long ago the peer last answered this node.
fn peer_silence(daemon: &Daemon, board: &BoardState) -> Option<Duration> {
    let status_age = clock::now().since(board.node_at?);
    let last_seen = board.node.as_ref()?.voters[daemon.peer().index()].last_seen?;
    Some(last_seen + status_age)
}

/// Whether this node reaches another copy of the arbitrator than `peer` does. That is so if the peer gets answers from
/// an arbitrator, while the one that this node has asked does not hear all voters. A single arbitrator would hear every
/// node that it answers.
fn are_two_arbitrators(peer: &ClusterStatus, arbitrator: &ClusterStatus) -> bool {
    let answers_peer = peer.arbitrator.as_ref().is_some_and(|voter| voter.seen);
    answers_peer && arbitrator.voters_seen < arbitrator.voters
}

#[cfg(test)]
mod tests {
    use twinblk_api::ArbitratorStatus;

    use super::*;

    /// Story: the arbitrator's virtual machine was cloned, and the clone was started. Both have the same address.
    #[test]
    fn an_arbitrator_that_answers_both_hosts_and_hears_one_is_two() {
        let peer = |seen| ClusterStatus {
            arbitrator: Some(ArbitratorStatus {
                node: "arb".to_owned(),
                seen,
                hears_peer: None,
                from_copy: false,
                two_run: false,
            }),
            ..ClusterStatus::default()
        };
        let arbitrator = |voters_seen| ClusterStatus {
            voters: 3,
            voters_seen,
            ..ClusterStatus::default()
        };
        assert!(are_two_arbitrators(&peer(true), &arbitrator(2)));
        assert!(!are_two_arbitrators(&peer(true), &arbitrator(3)));
        assert!(!are_two_arbitrators(&peer(false), &arbitrator(2)));
    }

    /// Story: the peer died 2 s ago. The arbitrator, for which a node is alive that it heard within 3 s, heard it
    /// last a moment before.
    #[test]
    fn an_old_word_of_a_dead_node_is_no_sign_of_life() {
        let silent_for = |millis| Duration::from_millis(millis);
        assert!(!heard_since(1.9, silent_for(2_000)));
        assert!(!heard_since(1.2, silent_for(2_100)));
        assert!(heard_since(0.4, silent_for(2_000)));
        assert!(heard_since(1.0, silent_for(30_000)));
    }
}
