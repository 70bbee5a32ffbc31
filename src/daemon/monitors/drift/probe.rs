//! Asks each other node for its status by TCP, and compares the outcome with the heartbeats, which use UDP. That shows
//! firewalls that pass only one of the two protocols, and what only the peer knows about its readiness to take over.
//!
//! Only `status` and notifications use the results: nothing else is decided by them.

use std::sync::Arc;
use std::time::Duration;

use replicator::admin::{Code, ErrorId, Problem, Status};
use replicator::io::clock;
use replicator::types::{Failover, Instant, NodeId, Role};

use crate::daemon::commands::query::status::Reporter;
use crate::daemon::commands::role::accept_loss::{AcceptedLosses, follow_accepted_losses};
use crate::daemon::monitors::scheduler::Monitor;
use crate::daemon::peer::relay::PeerClient;
use crate::daemon::state::board::{Board, Probed, Publisher, subject};
use crate::daemon::state::settings::Settings;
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

/// The recent probes of one node.
#[derive(Debug, Default)]
struct Series {
    newest: Probed,
    /// How many probes in a row have found `newest`.
    count: u8,
    was_seen: bool,
    next_at: Instant,
}

impl Series {
    /// Adds a result, and returns whether it is to be published. The end of all findings needs no confirmation.
    fn confirms(&mut self, probed: Probed) -> bool {
        self.count = match self.newest == probed {
            true => self.count.saturating_add(1),
            false => 1,
        };
        self.newest = probed;
        self.count >= CONFIRMATIONS || self.is_clean()
    }

    fn is_clean(&self) -> bool {
        self.newest == Probed::default()
    }
}

/// Probes each other node when that is due.
pub(crate) struct ProbeMonitor {
    settings: Arc<Settings>,
    board: Board,
    losses: Arc<AcceptedLosses>,
    publisher: Publisher<subject::Probes>,
    peers: Arc<PeerClient>,
    reporter: Arc<Reporter>,
    others: Vec<(NodeId, Series)>,
}

impl ProbeMonitor {
    pub(crate) fn new(
        settings: &Arc<Settings>,
        board: &Board,
        losses: &Arc<AcceptedLosses>,
        publisher: Publisher<subject::Probes>,
        peers: &Arc<PeerClient>,
        reporter: &Arc<Reporter>,
    ) -> Self {
        let is_other =
            |id: &NodeId| *id != settings.node() && settings.config().node(*id).is_some();
        let others = NodeId::ALL.into_iter().filter(is_other);
        Self {
            settings: Arc::clone(settings),
            board: board.clone(),
            losses: Arc::clone(losses),
            publisher,
            peers: Arc::clone(peers),
            reporter: Arc::clone(reporter),
            others: others.map(|id| (id, Series::default())).collect(),
        }
    }
}

impl Monitor for ProbeMonitor {
    fn name(&self) -> &'static str {
        "probe"
    }

    fn interval(&self) -> Duration {
        TICK
    }

    fn run(&mut self) {
        let mut others = core::mem::take(&mut self.others);
        for (other, series) in &mut others {
            self.probe_if_due(*other, series);
        }
        self.others = others;
    }
}

impl ProbeMonitor {
    fn probe_if_due(&self, other: NodeId, series: &mut Series) {
        let Self {
            settings,
            board,
            peers,
            reporter,
            ..
        } = self;
        let seen = is_seen(board, other);
        let has_changed = std::mem::replace(&mut series.was_seen, seen) != seen;
        if !has_changed && clock::now() < series.next_at {
            return;
        }
        if seen && other.is_data() && settings.node().is_data() {
            follow_accepted_losses(settings, board, &self.losses, peers);
        }
        let is_confirmed = series.confirms(probe(settings, board, peers, reporter, other));
        let pause = match other.is_data() {
            _ if !is_confirmed => Duration::ZERO,
            _ if !seen || !series.is_clean() => SUSPECT_INTERVAL,
            true => PEER_INTERVAL,
            false => ARBITRATOR_INTERVAL,
        };
        series.next_at = clock::now().plus(pause);
        let (at, newest) = (other.index(), &series.newest);
        if is_confirmed && board.read(|board| board.probed[at] != *newest) {
            self.publisher
                .publish(|step| step.probed()[at].clone_from(newest));
        }
    }
}

fn is_seen(board: &Board, other: NodeId) -> bool {
    board.read(|board| {
        let known = board.node.as_ref();
        known.is_some_and(|it| it.voters[other.index()].seen)
    })
}

fn probe(
    settings: &Settings,
    board: &Board,
    peers: &PeerClient,
    reporter: &Reporter,
    other: NodeId,
) -> Probed {
    let ask = |resource: Option<&str>| peers.query(other, rpc::status(resource));
    // The status of hundreds of resources is costly, and that of one counts the problems of all.
    let first = settings.resources().all().first().map(|it| it.name.clone());
    let brief = first.filter(|_| other.is_data());
    let lacks_files = board.read(|board| !board.without_file.is_empty());
    let answer = match (ask(brief.as_deref()), brief) {
        (Err(RpcError::Refused(_)), Some(_)) => ask(None),
        (Ok(it), Some(_)) if it.cluster.problems > 0 || lacks_files => ask(None),
        (answer, _) => answer,
    };
    let seen = is_seen(board, other);
    match answer {
        Ok(theirs) if seen && theirs.cluster.problems == 0 && !lacks_files => Probed::default(),
        Ok(theirs) => {
            let is_mismatched = board.read(|board| board.mismatched.contains(&other));
            compare(&reporter.status(None), &theirs, seen, is_mismatched)
        }
        Err(RpcError::Unknown(Silence::Unreachable, report))
            if seen && report.id != ErrorId::Busy.code() =>
        {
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
    let ignores_this_node = this_node.is_some_and(|it| it.from_copy);
    let is_drill = own.cluster.cut_off || theirs.cluster.cut_off;
    let is_explained = is_drill || is_mismatched || refuses_this_node(own, theirs);
    // If the peer takes this node for an old copy, so does the arbitrator, which cannot say so.
    let is_ignored = own
        .cluster
        .other_nodes
        .iter()
        .any(|it| it.ignores_this_node);
    let served = theirs.resources.iter();
    let served = served.filter(|it| it.role == Some(Role::Primary));
    Probed {
        udp_blocked: !(seen || ignores_this_node || is_ignored || is_explained),
        ignores_this_node,
        tcp_error: None,
        tcp_error_there: this_node.and_then(|it| it.tcp_error.clone()),
        takeover_blockers: takeover_blockers(own, theirs),
        readiness: readiness_problems(own, theirs),
        notify_failures: notify_failures(theirs),
        serves: (served.map(|it| it.name.clone()))
            .filter(|name| own.cluster.without_file.contains(name))
            .collect(),
    }
}

/// The receivers that another node cannot notify. These get an id of their own, so they do not come back.
fn notify_failures(theirs: &Status) -> Vec<Problem> {
    let found = theirs.cluster.self_check.iter();
    let repeat = |problem: &Problem| Problem {
        id: Code::OtherNodeCannotNotify.code().to_owned(),
        ..problem.clone()
    };
    (found.filter(|problem| problem.is(Code::NotificationFailed)))
        .map(repeat)
        .collect()
}

/// Whether the mismatch that another node reports is one with this node. Its status names the sender only in words, but
/// a third node that works with either of the two cannot be the cause.
fn refuses_this_node(own: &Status, theirs: &Status) -> bool {
    let sees =
        |status: &Status, node: &str| status.cluster.other_node(node).is_some_and(|it| it.seen);
    let others = own.cluster.other_nodes.iter().map(|it| it.node.as_str());
    let mut third = others.filter(|node| *node != theirs.node);
    (theirs.cluster.tls_mismatch.is_some() || theirs.cluster.version_mismatch.is_some())
        && third.all(|node| sees(own, node) || sees(theirs, node))
}

/// What only the peer knows: as a standby what it lacks, and as a Primary which disks are plugged into its guest, and
/// that it could not send the guest's state. From the arbitrator: what its start lacks. Each kind travels in one
/// direction, so nothing comes back.
fn readiness_problems(own: &Status, theirs: &Status) -> Vec<Problem> {
    let serves = |status: &Status, problem: &Problem| {
        (status.resources.iter())
            .any(|it| it.role == Some(Role::Primary) && Some(&it.name) == problem.resource.as_ref())
    };
    let is_arbitrator = (own.cluster.arbitrator.as_ref()).is_some_and(|it| it.node == theirs.node);
    let travels = |it: &Problem| match (serves(own, it), serves(theirs, it)) {
        // Few people watch the status of an arbitrator.
        _ if is_arbitrator => {
            let ids = [
                Code::RestartUnsafe,
                Code::ServiceDisabled,
                Code::ListenerClosed,
            ];
            it.is_alarm() && ids.iter().any(|id| it.is(*id))
        }
        (true, false) => it.is(Code::HostNotReady) || it.is(Code::MigrationBlocked),
        (false, true) => [
            Code::DiskNotReplicated,
            Code::GuestStateStale,
            Code::GuestGetsErrors,
            Code::GuestUnprotected,
        ]
        .iter()
        .any(|id| it.is(*id)),
        _ => false,
    };
    let of_state = theirs.node_problems().into_iter();
    let of_state = of_state.filter(|it| it.is(Code::GuestStateStale));
    let all = theirs.cluster.self_check.iter().cloned().chain(of_state);
    all.filter(travels).collect()
}

/// The problems of the peer that would keep it from taking over a resource that is served here. Those that this node
/// has, too, are left out: it reports them itself.
fn takeover_blockers(own: &Status, theirs: &Status) -> Vec<Problem> {
    let served = own.resources.iter().filter(|it| {
        let is_peer = it.peers.iter().any(|peer| peer.node == theirs.node);
        is_peer && it.role == Some(Role::Primary) && it.failover != Failover::Manual
    });
    let served: Vec<_> = served.map(|it| &it.name).collect();
    let own_ids = own.cluster.troubles();
    let blocks = |problem: &Problem| {
        let Some(id) = Code::from_code(&problem.id) else {
            return false;
        };
        let is_blocker = match id {
            Code::Standby
            | Code::Maintenance
            | Code::AutomationFrozen
            | Code::NoWatchdog
            | Code::HookUnusable
            | Code::GuestTrouble => true,
            Code::ArbitratorLost | Code::ArbitratorCopied | Code::UdpBlocked => {
                own.cluster.voters_seen == own.cluster.voters
            }
            _ => false,
        };
        let concerns = match &problem.resource {
            Some(name) => served.contains(&name),
            None => !served.is_empty(),
        };
        is_blocker && concerns && problem.is_alarm() && !own_ids.iter().any(|it| problem.is(*it))
    };
    theirs.problems().into_iter().filter(blocks).collect()
}

#[cfg(test)]
mod tests {
    use replicator::admin::NodeStatus;

    use super::*;
    use crate::daemon::report::status::tests::of_a_serving_primary;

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
    fn a_failed_notification_is_repeated_once() {
        let [mut own, mut theirs] = [(); 2].map(|()| of_a_serving_primary());
        let failure = Problem::new(Code::NotificationFailed, "kvm-b cannot notify by mail");
        theirs.cluster.self_check = vec![failure];
        own.cluster.self_check = notify_failures(&theirs);
        assert!(matches!(&own.cluster.self_check[..], [problem] if problem.id == "W0365"));
        assert_eq!(notify_failures(&own), []);
    }

    #[test]
    fn the_hosts_repeat_that_the_arbitrator_would_not_start_but_not_that_the_peer_would_not() {
        let own = of_a_serving_primary();
        let mut theirs = own.clone();
        theirs.cluster.self_check = vec![Problem::new(Code::RestartUnsafe, "it would not start")];
        theirs.node = "kvm-b".to_owned();
        assert_eq!(readiness_problems(&own, &theirs), []);
        theirs.node = own.cluster.arbitrator.clone().unwrap().node;
        assert_eq!(readiness_problems(&own, &theirs), theirs.cluster.self_check);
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

    #[test]
    fn only_what_the_peer_alone_reports_blocks_a_takeover() {
        type Change = fn(&mut Status);
        let blockers = |here: Change, there: Change| {
            let mut own = of_a_serving_primary();
            own.cluster.voters_seen = 3;
            own.cluster.arbitrator.as_mut().unwrap().seen = true;
            let mut theirs = own.clone();
            theirs.node = "kvm-b".to_owned();
            here(&mut own);
            there(&mut theirs);
            let found = takeover_blockers(&own, &theirs).into_iter();
            found.map(|it| it.id).collect::<Vec<_>>().join(" ")
        };
        let maintenance: Change = |it| it.cluster.maintenance = true;
        let no_arbitrator: Change = |it| {
            it.cluster.voters_seen = 2;
            it.cluster.arbitrator.as_mut().unwrap().seen = false;
        };
        let no_guest: Change = |it| it.resources[0].problem = Some("W0145".to_owned());
        assert_eq!(blockers(|_| (), |_| ()), "");
        assert_eq!(blockers(|_| (), maintenance), "W0143");
        assert_eq!(blockers(|_| (), no_arbitrator), "W0137");
        assert_eq!(blockers(|_| (), no_guest), "W0145");
        assert_eq!(blockers(maintenance, maintenance), "");
        assert_eq!(blockers(no_arbitrator, no_arbitrator), "");
        let secondary: Change = |it| it.resources[0].role = Some(Role::Secondary);
        assert_eq!(blockers(secondary, maintenance), "");
    }
}
