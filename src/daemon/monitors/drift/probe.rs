//! Asks each other node for its status by TCP, and compares the outcome with the heartbeats, which use UDP. That shows
//! firewalls that pass only one of the two protocols, and what only the peer knows about its readiness to take over.
//!
//! Only `status` and notifications use the results: nothing else is decided by them. As a side effect, each probe of
//! the peer also fetches its storage pools, and the losses of writes that an operator has accepted there.
//!
//! Results are published on the *board*, the daemon's shared state. The parameter `step` of the closures that do so is
//! the locked board.

use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{Instant, NodeId};
use twinblk_api::{Code, Problem, Status};

use super::shared_problems;
use crate::commands::apply::files::others;
use crate::commands::role::accept_loss::{AcceptedLosses, follow_accepted_losses};
use crate::monitors::scheduler::{Monitor, Node};
use crate::state::board::{Probed, Publisher, subject};
use crate::state::daemon::Daemon;
use crate::state::guest_state::is_heard;
use twinblk_host::rpc::{self, RpcError, Silence};

/// Time between passes, and the time between probes that confirm a finding.
const TICK: Duration = Duration::from_secs(1);

/// How many probes in a row must find the same. Nodes that start or stop, and commands that reach one node before the
/// other, look like faults for a moment.
const CONFIRMATIONS: u8 = 3;

/// Time between probes of a node that is silent or has a finding.
const SUSPECT_INTERVAL: Duration = Duration::from_secs(2);

/// Time between probes of a healthy peer.
const PEER_INTERVAL: Duration = Duration::from_secs(5);

/// Time between probes of a healthy arbitrator, which may serve hundreds of clusters.
const ARBITRATOR_INTERVAL: Duration = Duration::from_secs(30);

/// The recent probes of one node. `Probed` holds the findings of one probe, and its default value means none. An alarm
/// is a problem of that node which this one repeats.
#[derive(Debug, Default)]
struct Series {
    newest: Probed,
    /// How many probes in a row have found `newest`.
    count: u8,
    /// The alarms of the last probe, confirmed or not.
    alarms: Vec<Problem>,
    was_seen: bool,
    next_at: Instant,
}

impl Series {
    /// Adds a result, and returns whether it is to be published. The end of all findings needs no confirmation.
    fn confirms(&mut self, mut probed: Probed) -> bool {
        // Each alarm counts from its second probe, so one that flaps or changes its words delays no other finding.
        let before = core::mem::replace(&mut self.alarms, probed.alarms.clone());
        probed.alarms.retain(|new| {
            before
                .iter()
                .any(|old| (&old.resource, old.severity) == (&new.resource, new.severity))
        });
        self.newest.alarms.clone_from(&probed.alarms);
        self.count = match self.newest == probed {
            true => self.count.saturating_add(1),
            false => 1,
        };
        self.newest = probed;
        self.count >= CONFIRMATIONS || self.is_clean()
    }

    /// Removes from the `published` findings those problems that the newest probe no longer shows, as after a move. A
    /// problem thus ends at once, even while the probe's new findings await confirmation.
    fn without_ended(&self, mut published: Probed) -> Probed {
        let drop_ended = |problems: &mut Vec<Problem>, found: &[Problem]| {
            problems.retain(|old| {
                (found.iter()).any(|new| (new.id, &new.resource) == (old.id, &old.resource))
            });
        };
        let newest = &self.newest;
        drop_ended(&mut published.readiness, &newest.readiness);
        drop_ended(&mut published.takeover_blockers, &newest.takeover_blockers);
        drop_ended(&mut published.alarms, &newest.alarms);
        published
    }

    fn is_clean(&self) -> bool {
        self.newest == Probed::default()
    }
}

/// Probes each other node when that is due.
pub(crate) struct ProbeMonitor {
    losses: Arc<AcceptedLosses>,
    publisher: Publisher<subject::Probes>,
    others: Vec<(NodeId, Series)>,
}

impl ProbeMonitor {
    pub(crate) fn new(
        daemon: &Daemon,
        losses: &Arc<AcceptedLosses>,
        publisher: Publisher<subject::Probes>,
    ) -> Self {
        Self {
            losses: Arc::clone(losses),
            publisher,
            others: others(daemon).map(|id| (id, Series::default())).collect(),
        }
    }
}

impl Monitor for ProbeMonitor {
    fn interval(&self) -> Duration {
        TICK
    }

    fn run(&mut self, node: &Node) {
        let mut others = core::mem::take(&mut self.others);
        for (other, series) in &mut others {
            self.probe_if_due(node, *other, series);
        }
        self.others = others;
    }
}

impl ProbeMonitor {
    fn probe_if_due(&self, node: &Node, other: NodeId, series: &mut Series) {
        let daemon = &node.daemon;
        let seen = daemon.read(|board| is_heard(board, other));
        let has_changed = std::mem::replace(&mut series.was_seen, seen) != seen;
        if !has_changed && clock::now() < series.next_at {
            return;
        }
        // Learn which losses of acknowledged writes an operator has accepted on the peer.
        if seen && other.is_data() && daemon.node().is_data() {
            follow_accepted_losses(daemon, &self.losses, &node.peers);
        }
        let is_confirmed = series.confirms(probe(node, other, &self.publisher));
        let pause = match other.is_data() {
            _ if !is_confirmed => Duration::ZERO,
            _ if !seen || !series.is_clean() => SUSPECT_INTERVAL,
            true => PEER_INTERVAL,
            // An alarm waits for its second probe.
            false if !series.alarms.is_empty() => SUSPECT_INTERVAL,
            false => ARBITRATOR_INTERVAL,
        };
        series.next_at = clock::now().plus(pause);
        let findings = if is_confirmed {
            series.newest.clone()
        } else {
            let published = daemon.read(|board| board.probed.get(&other).cloned());
            series.without_ended(published.unwrap_or_default())
        };
        self.publisher
            .set(|step| step.probed().entry(other).or_default(), findings);
    }
}

/// Fetches the status of `other`, publishes its pools if it is the peer, and returns the findings.
fn probe(node: &Node, other: NodeId, publisher: &Publisher<subject::Probes>) -> Probed {
    let ask = |resource: Option<&str>| node.peers.query(other, rpc::status(resource));
    // The full status of hundreds of resources is costly. Ask about one resource first, which includes the total count
    // of problems, and fetch everything only if needed.
    let first = node.daemon.resources().all().into_iter().next();
    let brief = first.filter(|_| other.is_data());
    // `without_file` lists resources that were up here, but have lost their configuration file. The full status shows
    // whether the peer serves them.
    let lacks_files = node.daemon.read(|board| !board.without_file.is_empty());
    let answer = match (ask(brief.as_ref().map(|first| &*first.name)), brief) {
        (Err(RpcError::Refused(_)), Some(_)) => ask(None),
        (Ok(status), Some(_)) if status.cluster.problems > 0 || lacks_files => ask(None),
        (answer, _) => answer,
    };
    if other.is_data() && node.daemon.node().is_data() {
        let pools = answer
            .iter()
            .flat_map(|theirs| theirs.pools.iter().filter(|pool| pool.node == theirs.node));
        publisher.set(|step| step.peer_pools(), pools.cloned().collect());
    }
    let seen = node.daemon.read(|board| is_heard(board, other));
    match answer {
        Ok(theirs) if seen && theirs.cluster.problems == 0 && !lacks_files => Probed::default(),
        Ok(theirs) => {
            let is_mismatched = node.daemon.read(|board| board.mismatched.contains(&other));
            compare(&node.reporter.status(None), &theirs, seen, is_mismatched)
        }
        // Heartbeats arrive, but TCP does not connect. A node that is merely too busy is no finding.
        Err(RpcError::Unknown(Silence::Unreachable, report)) if seen && report.id != Code::Busy => {
            Probed {
                tcp_error: Some(report.why),
                ..Probed::default()
            }
        }
        _ => Probed::default(),
    }
}

/// What follows from the status of another node, which has answered by TCP. `seen`: it answers by UDP, too.
/// `is_mismatched`: its datagrams arrive here, and are refused for their version or keys.
fn compare(own: &Status, theirs: &Status, seen: bool, is_mismatched: bool) -> Probed {
    let this_node = theirs.cluster.other_node(&own.node);
    // `from_copy`: the other node drops this node's heartbeats, because they seem to come from a stale clone of it.
    let ignores_this_node = this_node.is_some_and(|node| node.from_copy);
    // UDP silence is not blamed on a firewall if a failure drill has cut a node off, or if versions or keys mismatch.
    let is_drill = own.cluster.cut_off || theirs.cluster.cut_off;
    let is_explained = is_drill || is_mismatched || refuses_this_node(own, theirs);
    // If the peer takes this node for an old copy, so does the arbitrator, which cannot say so.
    let mut other_nodes = own.cluster.other_nodes.iter();
    let is_ignored = other_nodes.any(|other| other.ignores_this_node);
    let served = theirs.resources.iter();
    let served = served.filter(|resource| resource.is_primary());
    Probed {
        udp_blocked: !(seen || ignores_this_node || is_ignored || is_explained),
        ignores_this_node,
        tcp_error: None,
        tcp_error_there: this_node.and_then(|node| node.tcp_error.clone()),
        serves: (served.map(|resource| resource.name.clone()))
            .filter(|name| own.cluster.without_file.contains(name))
            .collect(),
        ..shared_problems::of(own, theirs)
    }
}

/// Whether the other node reports a mismatch of keys or versions with this node. Its status names the sender only in
/// free text. But the third node cannot be the cause if it works with either of the two, which leaves this node.
fn refuses_this_node(own: &Status, theirs: &Status) -> bool {
    let sees = |status: &Status, node: &str| {
        status
            .cluster
            .other_node(node)
            .is_some_and(|node| node.seen)
    };
    let others = own
        .cluster
        .other_nodes
        .iter()
        .map(|node| node.node.as_str());
    let mut third = others.filter(|node| *node != theirs.node);
    (theirs.cluster.tls_mismatch.is_some() || theirs.cluster.version_mismatch.is_some())
        && third.all(|node| sees(own, node) || sees(theirs, node))
}

#[cfg(test)]
mod tests {
    use twinblk_api::NodeStatus;

    use super::*;
    use crate::report::status::tests::of_a_serving_primary;

    #[test]
    fn a_finding_needs_three_probes_and_its_end_only_one() {
        let blocked = || Probed {
            udp_blocked: true,
            ..Probed::default()
        };
        let mut series = Series::default();
        let clean = Probed::default;
        let results = [blocked(), clean(), blocked(), blocked(), blocked(), clean()];
        let published = results.map(|it| series.confirms(it));
        assert_eq!(published, [false, true, false, false, true, true]);
    }

    #[test]
    fn a_problem_ends_at_once_while_its_successor_waits_for_confirmation() {
        let not_ready_for = |names: &[&str]| Probed {
            readiness: (names.iter())
                .map(|name| Problem::new(Code::HostNotReady, "no bridge").about(name))
                .collect(),
            ..Probed::default()
        };
        let mut series = Series::default();
        assert!(!series.confirms(not_ready_for(&["db", "mail"])));
        let published = series.without_ended(not_ready_for(&["web", "db"]));
        assert_eq!(published, not_ready_for(&["db"]));
    }

    #[test]
    fn a_flapping_alarm_is_not_repeated_and_delays_no_other_finding() {
        let mut series = Series::default();
        let results = [1, 0, 1, 1].map(|count| {
            let is_published = series.confirms(Probed {
                udp_blocked: true,
                alarms: vec![Problem::new(Code::Held, ""); count],
                ..Probed::default()
            });
            (is_published, series.newest.alarms.len())
        });
        assert_eq!(results, [(false, 0), (false, 0), (true, 0), (true, 1)]);
    }

    #[test]
    fn a_mismatch_with_one_node_does_not_explain_the_silence_of_another() {
        let is_blocked = |peer_is_seen: bool, is_mismatched: bool, arbitrator_reports: bool| {
            let mut own = of_a_serving_primary();
            own.cluster.other_nodes = Vec::from([("kvm-b", peer_is_seen), ("arb", false)].map(
                |(node, seen)| NodeStatus {
                    node: node.to_owned(),
                    seen,
                    ..NodeStatus::default()
                },
            ));
            let mut theirs = own.clone();
            theirs.node = "arb".to_owned();
            own.cluster.tls_mismatch = (!peer_is_seen).then(|| "kvm-b has other keys".to_owned());
            theirs.cluster.version_mismatch = arbitrator_reports.then(|| "a newer one".to_owned());
            compare(&own, &theirs, false, is_mismatched).udp_blocked
        };
        assert!(is_blocked(true, false, false));
        assert!(is_blocked(false, false, false) && is_blocked(false, false, true));
        assert!(!is_blocked(true, false, true), "it refuses this node");
        assert!(!is_blocked(false, true, false), "this node refuses it");
    }
}
