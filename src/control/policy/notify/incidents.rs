//! Decides when a node reports that topics have begun or ended.
//!
//! The host that reports a topic owns it, and reports its end once neither host finds it. The other host stays silent
//! about it; if both find a new topic, the first host reports it. Topics that begin or end together share a message.
//! Every wait for another topic or for the peer is bounded, so nothing keeps a lasting fault from being reported.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use replicator::admin::{NodeIntent, NotifyDigest, Problem, Topic, Urgency};
use replicator::types::{Instant, NodeId};
use serde::{Deserialize, Serialize};

use super::findings::Findings;

/// For this many delays after either host has started, a fault must last as many: its services are still starting.
const STARTUP_DELAYS: u32 = 4;

/// The second host waits this many delays for the first one to report a fault.
const DEFERRAL_DELAYS: u32 = 8;

/// Time after a start within which the slowest monitor has found its problems again.
const REDISCOVERY: Duration = Duration::from_secs(60);

/// What a node knows at one moment.
#[derive(Debug, Default)]
pub struct Observation {
    pub(crate) findings: Findings,
    /// The resources that have failed over to this host since the last observation.
    pub(crate) failovers: Vec<String>,
    pub intent: NodeIntent,
    /// `None` if the peer has not answered just now.
    pub(crate) peer: Option<NotifyDigest>,
    /// The keys of `[notify]`.
    pub delay: Duration,
    pub downtime: Duration,
}

/// A topic that was reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incident {
    pub topic: Topic,
    pub problem: Option<Problem>,
    /// Whether the peer was silent at that time.
    pub began_alone: bool,
}

/// One message.
#[derive(Debug, PartialEq, Eq)]
pub enum Notice {
    Problem {
        incidents: Vec<Incident>,
        failovers: BTreeSet<String>,
    },
    Resolved(Vec<Incident>),
    Test,
}

/// The state that outlasts a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ledger {
    open: Vec<Incident>,
    peer_reported: BTreeSet<Topic>,
    /// Those that are not reported yet.
    failovers: BTreeSet<String>,
    /// By [`NodeId`].
    intents: [NodeIntent; 3],
    /// The peer has answered since its outage was reported, so another outage is a new one.
    has_peer_returned: bool,
}

/// A topic that is not reported yet. It survives gaps shorter than the delay, so a fault that flaps is reported.
#[derive(Debug, Default)]
struct Candidate {
    lasted: Duration,
    found_at: Option<Instant>,
    is_planned: bool,
}

#[derive(Debug)]
pub struct Incidents {
    node: NodeId,
    ledger: Ledger,
    candidates: BTreeMap<Topic, Candidate>,
    /// Since when each open topic is over.
    over_since: BTreeMap<Topic, Instant>,
    findings: Vec<(Topic, Urgency)>,
    started_at: Instant,
    /// The later of that and the peer's last return.
    joined_at: Instant,
    observed_at: Instant,
    is_alone: bool,
}

impl Incidents {
    pub fn new(node: NodeId, ledger: Ledger, now: Instant) -> Self {
        Self {
            node,
            ledger,
            candidates: BTreeMap::new(),
            over_since: BTreeMap::new(),
            findings: Vec::new(),
            started_at: now,
            joined_at: now,
            observed_at: now,
            is_alone: false,
        }
    }

    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    pub fn digest(&self) -> NotifyDigest {
        let mut digest = NotifyDigest::default();
        digest.findings.clone_from(&self.findings);
        digest
            .reported
            .extend(self.ledger.open.iter().map(|it| it.topic.clone()));
        digest
    }

    /// Records what a host, also this one, has announced.
    pub fn note_intent(&mut self, host: NodeId, intent: NodeIntent) {
        let intents = &mut self.ledger.intents;
        if intent == NodeIntent::ClusterStop && host == self.node {
            intents.fill(intent);
        }
        // One running host ends a cluster stop, even if the other stays off.
        if intent == NodeIntent::Run && !self.node.is_data() {
            for other in intents
                .iter_mut()
                .filter(|it| **it == NodeIntent::ClusterStop)
            {
                *other = NodeIntent::Stop;
            }
        }
        intents[host.index()] = intent;
    }

    pub fn observe(&mut self, now: Instant, seen: &Observation) -> Vec<Notice> {
        self.findings = seen
            .findings
            .iter()
            .map(|(topic, it)| (topic.clone(), it.urgency))
            .collect();
        if self.node.is_data() {
            self.note_intent(self.node, seen.intent);
            if seen.intent != NodeIntent::Run {
                self.candidates.clear();
                self.over_since.clear();
                return Vec::new();
            }
            self.observe_others(now, seen);
        }
        let notices = [
            self.end_incidents(now, seen),
            self.begin_incidents(now, seen),
        ];
        self.observed_at = now;
        notices.into_iter().flatten().collect()
    }

    fn observe_others(&mut self, now: Instant, seen: &Observation) {
        let outage = Topic::Node(self.node.peer());
        let is_alone = seen.findings.contains_key(&outage);
        if self.is_alone && !is_alone {
            self.joined_at = now;
        }
        self.is_alone = is_alone;
        self.ledger.has_peer_returned |= !is_alone;
        if self.is_new(&outage) && !self.is_resuming() {
            self.ledger.failovers.extend(seen.failovers.iter().cloned());
        }
        if !seen.findings.contains_key(&Topic::Node(NodeId::ARBITRATOR)) {
            self.ledger.intents[NodeId::ARBITRATOR.index()] = NodeIntent::Run;
        }
        if let Some(peer) = &seen.peer {
            self.ledger.peer_reported = peer.reported.iter().cloned().collect();
        } else if now.since(self.started_at) >= REDISCOVERY {
            // If such a topic comes back while the peer is away, this host must report it.
            self.ledger
                .peer_reported
                .retain(|it| seen.findings.contains_key(it));
        }
    }

    /// Whether the peer has not run since a cluster stop.
    fn is_resuming(&self) -> bool {
        self.ledger.intents[self.node.peer().index()] == NodeIntent::ClusterStop
    }

    fn is_reported(&self, topic: &Topic) -> bool {
        self.ledger.peer_reported.contains(topic)
            || self.ledger.open.iter().any(|it| it.topic == *topic)
    }

    fn is_new(&self, topic: &Topic) -> bool {
        !self.is_reported(topic) || is_outage(topic) && self.ledger.has_peer_returned
    }

    /// The urgency of a finding, given the intents of the nodes and the outages.
    fn urgency(&self, topic: &Topic, found: Urgency) -> Urgency {
        let intents = &self.ledger.intents;
        let hosts = [NodeId::A, NodeId::B];
        let has_outage =
            || self.is_alone || hosts.iter().any(|it| self.is_reported(&Topic::Node(*it)));
        match (topic, found) {
            _ if self.has_failovers(topic) => Urgency::Fault,
            (_, Urgency::Transient) => found,
            (_, Urgency::Symptom) if has_outage() => Urgency::Transient,
            (Topic::Hosts, _) if intents.contains(&NodeIntent::ClusterStop) => Urgency::Planned,
            (Topic::Hosts, _)
                if hosts
                    .iter()
                    .all(|it| intents[it.index()] != NodeIntent::Run) =>
            {
                Urgency::Planned
            }
            (Topic::Node(node), _) if intents[node.index()] != NodeIntent::Run => Urgency::Planned,
            (Topic::Unavailable(_), _) if self.is_resuming() => Urgency::Planned,
            _ => found,
        }
    }

    fn has_failovers(&self, topic: &Topic) -> bool {
        is_outage(topic) && !self.ledger.failovers.is_empty()
    }

    fn begin_incidents(&mut self, now: Instant, seen: &Observation) -> Option<Notice> {
        let mut found = BTreeMap::from_iter(self.findings.iter().cloned());
        if !self.ledger.failovers.is_empty() {
            found.insert(Topic::Node(self.node.peer()), Urgency::Fault);
        }
        let startup = seen.delay * STARTUP_DELAYS;
        let mut batch = Batch::default();
        for (topic, urgency) in found {
            let urgency = self.urgency(&topic, urgency);
            if urgency == Urgency::Transient || !self.is_new(&topic) {
                continue;
            }
            let is_planned = urgency == Urgency::Planned;
            let mut peer_findings = seen.peer.iter().flat_map(|it| &it.findings);
            let is_deferred =
                self.node == NodeId::B && peer_findings.any(|it| it.0 == topic && it.1 >= urgency);
            let mut needed = match now.since(self.joined_at) < startup {
                _ if is_planned => seen.downtime.max(seen.delay),
                true if !self.has_failovers(&topic) => startup,
                _ => seen.delay,
            };
            if is_deferred {
                needed = needed.saturating_add(seen.delay * DEFERRAL_DELAYS);
            }
            let candidate = self.candidates.entry(topic.clone()).or_default();
            if candidate.is_planned != is_planned {
                *candidate = Candidate {
                    is_planned,
                    ..Candidate::default()
                };
            }
            if candidate.found_at.replace(now) == Some(self.observed_at) {
                candidate.lasted += now.since(self.observed_at);
            }
            if candidate.lasted >= needed || !(is_planned || is_deferred) {
                batch.add(topic, candidate.lasted, needed);
            }
        }
        self.candidates
            .retain(|_, it| it.found_at.is_some_and(|at| now.since(at) < seen.delay));
        let topics = batch.due(seen.delay)?;
        let mut failovers = BTreeSet::new();
        if topics.iter().any(is_outage) {
            failovers = std::mem::take(&mut self.ledger.failovers);
            self.ledger.has_peer_returned = !self.is_alone;
        }
        self.candidates.retain(|topic, _| !topics.contains(topic));
        self.ledger.open.retain(|it| !topics.contains(&it.topic));
        let incidents = Vec::from_iter(topics.into_iter().map(|topic| Incident {
            problem: seen.findings.get(&topic).and_then(|it| it.problem.clone()),
            topic,
            began_alone: self.is_alone,
        }));
        self.ledger.open.extend(incidents.iter().cloned());
        Some(Notice::Problem {
            incidents,
            failovers,
        })
    }

    fn end_incidents(&mut self, now: Instant, seen: &Observation) -> Option<Notice> {
        let mut found = BTreeMap::new();
        for (topic, urgency) in self
            .findings
            .iter()
            .chain(seen.peer.iter().flat_map(|it| &it.findings))
        {
            let worst = found.entry(topic).or_insert(*urgency);
            *worst = (*worst).max(*urgency);
        }
        // A fault with its own incident may last for weeks, and holds up no other.
        let is_resyncing = found.iter().any(|(topic, urgency)| {
            matches!(topic, Topic::Degraded(_))
                && (*urgency == Urgency::Transient || !self.is_reported(topic))
        });
        let is_hidden = |name: &String| {
            [
                Topic::Degraded(name.clone()),
                Topic::Unavailable(name.clone()),
            ]
            .iter()
            .any(|it| found.contains_key(it))
        };
        let may_last = |it: &Incident| match &it.topic {
            topic if found.contains_key(topic) || self.has_failovers(topic) => true,
            Topic::Hosts | Topic::Node(NodeId::ARBITRATOR) => false,
            Topic::Problem(..) if now.since(self.started_at) < REDISCOVERY => true,
            // Only the peer may know.
            _ if self.is_alone => !it.began_alone,
            Topic::Problem(_, resource) if !it.began_alone => {
                now.since(self.joined_at) < REDISCOVERY || resource.as_ref().is_some_and(is_hidden)
            }
            _ => is_resyncing,
        };
        let (mut batch, mut over_since) = (Batch::default(), BTreeMap::new());
        for incident in self.ledger.open.iter().filter(|it| !may_last(it)) {
            let since = self.over_since.get(&incident.topic).copied().unwrap_or(now);
            over_since.insert(incident.topic.clone(), since);
            batch.add(incident.topic.clone(), now.since(since), seen.delay);
        }
        self.over_since = over_since;
        let topics = batch.due(seen.delay)?;
        let ended = self
            .ledger
            .open
            .extract_if(.., |it| topics.contains(&it.topic));
        Some(Notice::Resolved(ended.collect()))
    }
}

fn is_outage(topic: &Topic) -> bool {
    matches!(topic, Topic::Node(node) if node.is_data())
}

/// Topics for one message. Those that are due wait for the others, for one more delay at most.
#[derive(Default)]
struct Batch {
    due: BTreeSet<Topic>,
    overdue: Duration,
    has_pending: bool,
}

impl Batch {
    fn add(&mut self, topic: Topic, lasted: Duration, needed: Duration) {
        match lasted.checked_sub(needed) {
            Some(overdue) => {
                self.due.insert(topic);
                self.overdue = self.overdue.max(overdue);
            }
            None => self.has_pending = true,
        }
    }

    fn due(self, delay: Duration) -> Option<BTreeSet<Topic>> {
        (!self.due.is_empty() && (!self.has_pending || self.overdue >= delay)).then_some(self.due)
    }
}
