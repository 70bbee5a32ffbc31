//! Tests that operators get exactly one notification when a problem begins, and one when it ends.
//!
//! [`World`] simulates two hosts and an arbitrator on a virtual clock. A property test leads it through random
//! *episodes*, such as a failover, a disk failure or a planned reboot, restarts daemons at random times, and counts the
//! messages that all nodes send. The other tests cover the classification of problems, a peer that cannot deliver,
//! and exits.

use core::time::Duration;
use std::collections::BTreeSet;

use proptest::prelude::*;
use replicator::types::{Instant, NodeId};
use twinblk_api::{
    Code, NodeIntent, NotifyDigest, Problem, TaskKind, TaskRecord, Topic, Urgency, samples,
};

use super::exits::{ExitReport, WAIT_MAX};
use super::findings::{Findings, of_arbitrator, of_host};
use super::incidents::{Incidents, Ledger, Notice, Observation};

const TICK: Duration = Duration::from_secs(5);
const DELAY: Duration = Duration::from_secs(30);
const DOWNTIME: Duration = Duration::from_secs(900);
/// Ticks within which everything unplanned is reported.
const SETTLE: usize = 90;
const HOSTS: [usize; 2] = [0, 1];
const ARBITRATOR: usize = 2;
const GUESTS: [&str; 3] = ["db", "mail", "web"];

struct World {
    now: Instant,
    nodes: [Incidents; 3],
    is_up: [bool; 3],
    findings: [Findings; 3],
    failovers: [Vec<String>; 3],
    sent: Vec<Notice>,
    choices: std::vec::IntoIter<usize>,
}

impl World {
    fn choose(&mut self, count: usize) -> usize {
        self.choices.next().unwrap_or(0) % count
    }

    fn announce(&mut self, host: usize, intent: NodeIntent) {
        for node in (0..3).filter(|node| self.is_up[*node]) {
            self.nodes[node].note_intent(NodeId::ALL[host], intent);
        }
    }

    fn start(&mut self, node: usize) {
        let stored = serde_json::to_string(self.nodes[node].ledger()).unwrap();
        self.nodes[node] = Incidents::new(
            NodeId::ALL[node],
            serde_json::from_str(&stored).unwrap(),
            self.now,
        );
        self.is_up[node] = true;
    }

    fn pass(&mut self, node: usize) {
        let silent = Vec::from_iter(
            NodeId::ALL
                .into_iter()
                .filter(|node| !self.is_up[node.index()]),
        );
        let mut seen = Observation {
            delay: DELAY,
            downtime: DOWNTIME,
            ..Observation::default()
        };
        if node == ARBITRATOR {
            seen.findings = of_arbitrator(&silent);
        } else {
            self.announce(node, NodeIntent::Run);
            seen.findings = self.findings[node].clone();
            seen.findings.extend(
                silent
                    .iter()
                    .map(|node| (Topic::Node(*node), Urgency::Fault.into())),
            );
            seen.failovers = std::mem::take(&mut self.failovers[node]);
            seen.peer = self.is_up[1 - node].then(|| self.nodes[1 - node].digest(&BTreeSet::new()));
        }
        self.sent.extend(self.nodes[node].observe(self.now, &seen));
    }

    fn run(&mut self, ticks: usize) {
        let (first, is_up) = (self.choose(3), self.is_up);
        for _ in 0..ticks {
            self.now = self.now.plus(TICK);
            for node in (first..first + 3)
                .map(|index| index % 3)
                .filter(|node| is_up[*node])
            {
                self.pass(node);
            }
        }
    }

    fn run_below(&mut self, ticks: usize) {
        let ticks = self.choose(ticks);
        self.run(ticks);
    }

    /// Restarts some daemon at some time, and checks how many problems and recoveries were reported.
    #[track_caller]
    fn expect(&mut self, problems: usize, resolved: usize) -> Vec<Notice> {
        self.run_below(20);
        let node = self.choose(4);
        if self.is_up.get(node) == Some(&true) {
            self.start(node);
        }
        self.run(SETTLE);
        let sent = std::mem::take(&mut self.sent);
        let ends = sent
            .iter()
            .filter(|notice| matches!(notice, Notice::Resolved(_)))
            .count();
        assert_eq!((sent.len() - ends, ends), (problems, resolved), "{sent:?}");
        sent
    }

    fn set(&mut self, hosts: &[usize], topic: &Topic, urgency: Option<Urgency>) {
        for host in hosts {
            self.findings[*host].remove(topic);
            self.findings[*host].extend(urgency.map(|urgency| (topic.clone(), urgency.into())));
        }
    }

    fn degrade(&mut self, hosts: &[usize], urgency: Urgency) {
        for name in GUESTS {
            self.set(hosts, &Topic::Degraded(name.to_owned()), Some(urgency));
        }
    }

    fn resync(&mut self) {
        self.degrade(&HOSTS, Urgency::Transient);
        for name in GUESTS {
            self.expect(0, 0);
            self.set(&HOSTS, &Topic::Degraded(name.to_owned()), None);
        }
    }

    fn power_cut(&mut self, host: usize) {
        self.is_up[host] = false;
        self.degrade(&HOSTS, Urgency::Transient);
        let guests = self.choose(GUESTS.len() + 1);
        for name in &GUESTS[..guests] {
            self.failovers[1 - host].push((*name).to_owned());
            self.run(1);
        }
        if guests > 0 && self.choose(3) == 0 {
            // A failover is reported however soon the host is back.
            self.start(host);
        }
        let sent = self.expect(1, 0);
        assert!(matches!(&sent[0], Notice::Problem { failovers, .. } if failovers.len() == guests));
        self.start(host);
        self.degrade(&[1 - host], Urgency::Symptom);
        self.expect(0, 0);
    }

    fn episode(&mut self) {
        let host = self.choose(2);
        let backup = Topic::Problem("W0315".to_owned(), Some("web".to_owned()));
        match self.choose(8) {
            0 => {
                for _ in 0..=self.choose(2) {
                    self.power_cut(host);
                }
                self.resync();
            }
            // A disk fails, and the hosts notice at different times.
            1 => {
                self.degrade(&[host], Urgency::Fault);
                self.run_below(10);
                self.degrade(&HOSTS, Urgency::Fault);
                self.expect(1, 0);
                self.resync();
            }
            // A lasting problem neither hides an outage nor is repeated after it.
            2 => {
                let finders = [host, self.choose(2)];
                self.set(&finders, &backup, Some(Urgency::Fault));
                self.expect(1, 0);
                let victim = self.choose(2);
                self.power_cut(victim);
                self.resync();
                self.expect(0, 1);
                self.set(&HOSTS, &backup, None);
            }
            // A problem flaps.
            3 => {
                for urgency in [Some(Urgency::Fault), None].repeat(20) {
                    self.set(&[host], &backup, urgency);
                    self.run(3);
                }
                self.set(&[host], &backup, Some(Urgency::Fault));
                self.expect(1, 0);
                self.set(&[host], &backup, None);
            }
            4 => {
                self.is_up[ARBITRATOR] = false;
                self.expect(1, 0);
                self.start(ARBITRATOR);
            }
            5 => {
                self.is_up = [false, false, true];
                self.expect(1, 0);
                self.start(host);
                self.run_below(20);
                self.start(1 - host);
            }
            // A reboot, and then a shutdown that lasts too long.
            6 => {
                for is_late in [false, true] {
                    self.announce(host, NodeIntent::Stop);
                    self.is_up[host] = false;
                    self.expect(0, 0);
                    if is_late {
                        self.run(3 * SETTLE);
                        self.expect(1, 0);
                    }
                    self.start(host);
                    self.resync();
                }
            }
            // A cluster stop, after which one host comes late.
            _ => {
                self.announce(host, NodeIntent::ClusterStop);
                self.announce(1 - host, NodeIntent::ClusterStop);
                self.is_up = [false, false, self.choose(2) == 0];
                // An arbitrator that stays up sees that the hosts are overdue.
                let overdue = usize::from(self.is_up[ARBITRATOR]);
                self.expect(0, 0);
                self.run(3 * SETTLE);
                self.start(ARBITRATOR);
                self.expect(overdue, 0);
                self.start(host);
                self.failovers[host].push("web".to_owned());
                self.expect(0, overdue);
                self.start(1 - host);
                self.resync();
                self.expect(0, 0);
                return;
            }
        }
        self.expect(0, 1);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn each_episode_causes_exactly_its_messages(choices in prop::collection::vec(0..840_usize, 200)) {
        let mut world = World {
            now: Instant::ZERO,
            nodes: NodeId::ALL.map(|node| Incidents::new(node, Ledger::default(), Instant::ZERO)),
            is_up: [true; 3],
            findings: Default::default(),
            failovers: Default::default(),
            sent: Vec::new(),
            choices: choices.into_iter(),
        };
        for _ in 0..4 {
            world.episode();
            prop_assert!(world.nodes.iter().all(|node| node.digest(&BTreeSet::new()).reported.is_empty()));
        }
    }
}

#[test]
fn a_missing_replica_is_a_fault_unless_it_resyncs_or_its_host_is_down() {
    for (code, action, silent, urgency) in [
        (Code::Resyncing, None, None, Urgency::Transient),
        (
            Code::Resyncing,
            Some("overwrite the block"),
            None,
            Urgency::Fault,
        ),
        (Code::PeerDiskAway, None, None, Urgency::Transient),
        (Code::PeerAway, Some("connect"), None, Urgency::Fault),
        (
            Code::PeerAway,
            Some("bring it back"),
            Some(NodeId::B),
            Urgency::Transient,
        ),
        (
            Code::LocalDiskAway,
            Some("fix the disk"),
            Some(NodeId::B),
            Urgency::Fault,
        ),
        (Code::SyncPaused, Some("resume"), None, Urgency::Planned),
    ] {
        let mut status = samples::healthy();
        status.resources[0].problem = Some(code);
        status.resources[0].action = action.map(str::to_owned);
        let found = of_host(NodeId::A, silent.as_slice(), &status, &[]);
        let topic = Topic::Degraded(status.resources[0].name.clone());
        assert_eq!(found[&topic].urgency, urgency, "{code:?}");
    }
}

#[test]
fn a_task_delays_the_report_of_a_warning_but_not_of_a_critical_problem() {
    use TaskKind as Kind;
    for (kind, code, urgency) in [
        (Kind::Resize, Code::Held, Urgency::Fault),
        (Kind::Apply, Code::Unserved, Urgency::Fault),
        (Kind::Move, Code::Unserved, Urgency::Fault),
        (Kind::Restore, Code::Diverged, Urgency::Fault),
        (Kind::Clone, Code::PeerAway, Urgency::Fault),
        (Kind::Resize, Code::PeerAway, Urgency::Planned),
        (Kind::Snapshot, Code::WritesSuspended, Urgency::Planned),
        (Kind::Create, Code::Unserved, Urgency::Planned),
        (Kind::Remove, Code::Unserved, Urgency::Planned),
        (Kind::Restore, Code::BeingReplaced, Urgency::Transient),
    ] {
        let mut status = samples::healthy();
        status.resources[0].problem = Some(code);
        let task = TaskRecord::new(kind.clone(), &status.resources[0].name);
        let found = of_host(NodeId::A, &[], &status, &[task]);
        let worst = found.values().map(|finding| finding.urgency).max();
        assert_eq!(worst, Some(urgency), "{code:?} during {kind:?}");
    }
}

#[test]
fn both_hosts_have_one_topic_for_a_node_that_cannot_notify() {
    let found = [Code::NotificationFailed, Code::OtherNodeCannotNotify].map(|code| {
        let mut status = samples::healthy();
        status.cluster.self_check.push(Problem::new(code, "mute"));
        let found = of_host(NodeId::A, &[], &status, &[]);
        Vec::from_iter(found.into_iter().map(|(topic, it)| (topic, it.urgency)))
    });
    let expected = [(Topic::Problem("W0329".to_owned(), None), Urgency::Planned)];
    assert_eq!(found, [expected.clone(), expected]);
}

/// Host B, and the digest of host A, which has reported a fault that both find. `is_queued`: A has not delivered that.
fn host_beside_a_reporting_peer(is_queued: bool) -> (LoneHost, NotifyDigest) {
    let [mut peer, mut host] = [NodeId::A, NodeId::B].map(LoneHost::new);
    let topic = Topic::Degraded("web".to_owned());
    for finder in [&mut peer, &mut host] {
        (finder.seen.findings).insert(topic.clone(), Urgency::Fault.into());
    }
    let topics = peer.run(2 * DELAY)[0].new_topics();
    let queued = topics.into_iter().filter(|_| is_queued).collect();
    (host, peer.incidents.digest(&queued))
}

#[test]
fn a_host_reports_what_its_failed_peer_had_only_queued() {
    for is_queued in [false, true] {
        let (mut host, digest) = host_beside_a_reporting_peer(is_queued);
        assert_eq!(digest.reported.is_empty(), is_queued);
        host.seen.peer = Some(digest);
        assert_eq!(host.run(DOWNTIME), [], "the peer still tries");
        host.seen.peer = None;
        assert_eq!(host.run(DOWNTIME).len(), usize::from(is_queued));
    }
}

/// One host, whose observations the test makes up.
struct LoneHost {
    now: Instant,
    incidents: Incidents,
    seen: Observation,
}

impl LoneHost {
    fn new(node: NodeId) -> Self {
        let mut host = Self {
            now: Instant::ZERO,
            incidents: Incidents::new(node, Ledger::default(), Instant::ZERO),
            seen: Observation {
                delay: DELAY,
                downtime: DOWNTIME,
                ..Observation::default()
            },
        };
        assert_eq!(host.run(10 * DELAY), []);
        host
    }

    fn ends(&mut self, resource: &str) {
        self.seen.exits.push(ExitReport {
            resource: resource.to_owned(),
            count: 1,
            cause: "crashed".to_owned(),
            time: String::new(),
            what: String::new(),
            why: None,
        });
    }

    fn run(&mut self, time: Duration) -> Vec<Notice> {
        let (end, mut sent) = (self.now.plus(time), Vec::new());
        while self.now < end {
            sent.extend(self.incidents.observe(self.now, &self.seen));
            self.seen.exits.clear();
            self.seen.disks.clear();
            self.now = self.now.plus(TICK);
        }
        sent
    }
}

/// For each message, the resources whose exits it names, and their counts.
fn exits_in(sent: &[Notice]) -> Vec<Vec<(&str, u64)>> {
    let exits = sent.iter().map(|notice| match notice {
        Notice::Exits(exits) | Notice::Problem { exits, .. } => &exits[..],
        Notice::Disks(_) | Notice::Resolved(_) | Notice::Test => &[],
    });
    exits
        .map(|all| all.iter().map(|it| (&*it.resource, it.count)).collect())
        .collect()
}

#[test]
fn exits_that_leave_no_problem_share_one_message() {
    let mut host = LoneHost::new(NodeId::A);
    for name in ["web", "db", "web"] {
        host.ends(name);
        assert_eq!(host.run(TICK), []);
    }
    assert_eq!(exits_in(&host.run(DELAY)), [[("db", 1), ("web", 2)]]);
    assert_eq!(host.run(2 * WAIT_MAX), []);
}

#[test]
fn a_disk_that_is_back_before_its_problem_is_due_is_reported_once() {
    let mut host = LoneHost::new(NodeId::B);
    host.ends("web");
    host.seen.disks = core::mem::take(&mut host.seen.exits);
    let expected = Notice::Disks(host.seen.disks.clone());
    assert_eq!(host.run(WAIT_MAX), [expected]);
}

#[test]
fn an_exit_shares_the_message_of_the_warning_that_follows_it() {
    let mut host = LoneHost::new(NodeId::A);
    host.ends("web");
    assert_eq!(host.run(TICK), []);
    let stays_off = Topic::Problem("W0340".to_owned(), Some("web".to_owned()));
    host.seen.findings.insert(stays_off, Urgency::Fault.into());
    let sent = host.run(WAIT_MAX);
    assert!(matches!(sent[..], [Notice::Problem { .. }]), "{sent:?}");
    assert_eq!(exits_in(&sent), [[("web", 1)]]);
}

#[test]
fn a_guest_that_crashes_for_days_causes_few_messages_and_each_crash_is_counted() {
    let (mut host, mut days) = (LoneHost::new(NodeId::A), Vec::new());
    for _ in 0..2 {
        let day = (0..288).flat_map(|_| {
            host.ends("web");
            host.run(Duration::from_secs(300))
        });
        days.push(Vec::from_iter(day));
    }
    assert!(days[0].len() <= 13 && days[1].len() <= 4, "{days:?}");
    host.ends("db");
    days.push(host.run(DELAY + TICK));
    assert_eq!(days[2].len(), 1, "another guest does not wait for it");
    let sent = Vec::from_iter(days.into_iter().flatten());
    let counts = exits_in(&sent).into_iter().flatten().map(|it| it.1);
    assert_eq!(counts.sum::<u64>(), 2 * 288 + 1);

    host.run(WAIT_MAX);
    host.ends("web");
    assert_eq!(exits_in(&host.run(DELAY + TICK)), [[("web", 1)]]);
}

#[test]
fn an_exit_while_the_host_goes_offline_is_reported_by_its_next_daemon() {
    let mut host = LoneHost::new(NodeId::A);
    host.seen.intent = NodeIntent::ClusterStop;
    host.ends("web");
    assert_eq!(host.run(10 * DELAY), []);
    let stored = serde_json::to_string(host.incidents.ledger()).unwrap();
    host.incidents = Incidents::new(NodeId::A, serde_json::from_str(&stored).unwrap(), host.now);
    host.seen.intent = NodeIntent::Run;
    assert_eq!(exits_in(&host.run(10 * DELAY)), [[("web", 1)]]);
}
