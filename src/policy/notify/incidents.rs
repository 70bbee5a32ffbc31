//! Decides when a node notifies its operators that a problem has begun or ended, so that each incident causes one
//! message of each kind.
//!
//! For example, a disk fails and both hosts see that three resources are degraded. After the configured `delay`, host A
//! sends one message for all three, and B sends none. Once neither host has seen them for `delay`, A sends one
//! "resolved" message.
//!
//! A *topic* is the subject of a problem, a *finding* is a topic that a node sees now, and an *incident* is a topic
//! that was reported and is not resolved yet. The hosts exchange their findings and incidents in a [`NotifyDigest`]. A
//! node's *intent* says whether it is going offline on purpose; planned outages are reported only after `downtime`.
//!
//! The host that reports a topic owns it, and reports its end once neither host finds it. If both find a new topic, A
//! reports it. Topics that begin or end together share a message. Every wait for another topic or for the peer is
//! bounded, so a lasting fault is always reported.
//!
//! For the peer, a topic counts as reported once its message is delivered. While that is only queued, the peer keeps
//! quiet for as long as the owner answers, since the owner also tries to deliver through the other nodes.
//!
//! A finding's [`Urgency`] is `Transient` (never reported), `Planned` (reported after `downtime`), `Symptom` (reported
//! unless a host's outage explains it) or `Fault`. A host is *alone* while its peer is silent.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use replicator::types::{Instant, NodeId};
use serde::{Deserialize, Serialize};
use twinblk_api::{NodeIntent, NotifyDigest, Problem, Topic, Urgency};

use super::exits::{ExitReport, ExitSchedule, Unreported};
use super::findings::Findings;

/// For this many `delay`s after either host has started, a fault must last that long to be reported: the host's
/// services are still starting.
const STARTUP_DELAYS: u32 = 4;

/// Host B waits this many additional `delay`s for host A to report a fault that both have found.
const DEFERRAL_DELAYS: u32 = 8;

/// Time after a start within which the slowest monitor has found its problems again.
const REDISCOVERY: Duration = Duration::from_secs(60);

/// What a node knows at one moment.
#[derive(Debug, Default)]
pub struct Observation {
    /// The topics that it sees now.
    pub findings: Findings,
    /// The resources that have failed over to this host since the last observation.
    pub failovers: Vec<String>,
    /// The guests and services that have ended unexpectedly on this host since the last observation.
    pub exits: Vec<ExitReport>,
    /// The disks of this host that are in use again after a failure. They are counted and paced like exits.
    pub disks: Vec<ExitReport>,
    /// Whether this node is about to go offline on purpose.
    pub intent: NodeIntent,
    /// The peer's findings and incidents; `None` if it has not answered just now.
    pub peer: Option<NotifyDigest>,
    /// `[notify] delay`: how long a problem must last, or be gone, before that is reported.
    pub delay: Duration,
    /// `[notify] downtime`: how long planned work stays unreported.
    pub downtime: Duration,
}

/// A topic that was reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incident {
    /// Its subject.
    pub topic: Topic,
    /// The problem behind it when it was reported, if the topic needs details.
    pub problem: Option<Problem>,
    /// Whether the peer was silent at that time.
    pub began_alone: bool,
}

/// One message.
#[derive(Debug, PartialEq, Eq)]
pub enum Notice {
    /// Problems have begun.
    Problem {
        /// The new incidents.
        incidents: Vec<Incident>,
        /// The resources that have failed over to this host.
        failovers: BTreeSet<String>,
        /// The guests and services that have ended unexpectedly.
        exits: Vec<ExitReport>,
    },
    /// Guests or services have ended unexpectedly, and no problem has begun.
    Exits(Vec<ExitReport>),
    /// Disks have failed, and are in use again.
    Disks(Vec<ExitReport>),
    /// These incidents have ended.
    Resolved(Vec<Incident>),
    /// A test message that an operator has requested.
    Test,
}

impl Notice {
    /// The topics whose beginning it reports.
    pub fn new_topics(&self) -> Vec<Topic> {
        match self {
            Self::Problem { incidents, .. } => incidents
                .iter()
                .map(|incident| incident.topic.clone())
                .collect(),
            Self::Exits(_) | Self::Disks(_) | Self::Resolved(_) | Self::Test => Vec::new(),
        }
    }
}

/// The state that is stored, so that a restart neither repeats nor loses a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ledger {
    /// The incidents that this node has reported.
    open: Vec<Incident>,
    /// The topics whose message the peer has delivered.
    peer_reported: BTreeSet<Topic>,
    /// Resources whose failover is not reported yet.
    failovers: BTreeSet<String>,
    #[serde(skip_serializing_if = "Unreported::is_empty")]
    exits: Unreported,
    #[serde(skip_serializing_if = "Unreported::is_empty")]
    disks: Unreported,
    /// The last announced intent of each node, indexed by [`NodeId`].
    intents: [NodeIntent; 3],
    /// The peer has answered since its outage was reported, so another outage is a new one.
    has_peer_returned: bool,
}

/// A topic that is not reported yet. It survives gaps shorter than the delay, so a fault that flaps is reported.
#[derive(Debug, Default)]
struct Candidate {
    duration: Duration,
    found_at: Option<Instant>,
    is_planned: bool,
}

/// The notification state of one node.
#[derive(Debug)]
pub struct Incidents {
    node: NodeId,
    ledger: Ledger,
    /// The topics whose message the peer still tries to deliver, as of the last observation.
    peer_queued: Vec<Topic>,
    candidates: BTreeMap<Topic, Candidate>,
    exit_schedule: ExitSchedule,
    disk_schedule: ExitSchedule,
    /// For each open incident that is no longer found: since when.
    over_since: BTreeMap<Topic, Instant>,
    findings: Vec<(Topic, Urgency)>,
    started_at: Instant,
    /// The later of `started_at` and the peer's last return.
    joined_at: Instant,
    observed_at: Instant,
    /// Whether the peer is silent.
    is_alone: bool,
}

impl Incidents {
    /// The state of `node` at its start, with the `ledger` that its previous process has stored.
    pub fn new(node: NodeId, ledger: Ledger, now: Instant) -> Self {
        Self {
            node,
            exit_schedule: ExitSchedule::new(now, &ledger.exits),
            disk_schedule: ExitSchedule::new(now, &ledger.disks),
            ledger,
            peer_queued: Vec::new(),
            candidates: BTreeMap::new(),
            over_since: BTreeMap::new(),
            findings: Vec::new(),
            started_at: now,
            joined_at: now,
            observed_at: now,
            is_alone: false,
        }
    }

    /// The state to store.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// This node's findings and incidents, for its peer. Some receiver still lacks the message about each of `queued`.
    pub fn digest(&self, queued: &BTreeSet<Topic>) -> NotifyDigest {
        let mut digest = NotifyDigest::default();
        digest.findings.clone_from(&self.findings);
        let open = self.ledger.open.iter().map(|open| open.topic.clone());
        (digest.queued, digest.reported) = open.partition(|topic| queued.contains(topic));
        digest
    }

    /// Records the intent that a node, possibly this one, has announced. A *cluster stop* is the orderly shutdown of
    /// both hosts, so this host's own cluster stop applies to all nodes.
    pub fn note_intent(&mut self, host: NodeId, intent: NodeIntent) {
        let intents = &mut self.ledger.intents;
        if intent == NodeIntent::ClusterStop && host == self.node {
            intents.fill(intent);
        }
        // On the arbitrator, one running host ends a cluster stop, even if the other stays off.
        if intent == NodeIntent::Run && !self.node.is_data() {
            for other in intents
                .iter_mut()
                .filter(|recorded| **recorded == NodeIntent::ClusterStop)
            {
                *other = NodeIntent::Stop;
            }
        }
        intents[host.index()] = intent;
    }

    /// Takes a new observation, and returns the messages that are due. A host that is going offline sends none.
    pub fn observe(&mut self, now: Instant, observation: &Observation) -> Vec<Notice> {
        self.findings = observation
            .findings
            .iter()
            .map(|(topic, finding)| (topic.clone(), finding.urgency))
            .collect();
        for disk in observation.disks.iter().cloned() {
            self.disk_schedule.add(now, &mut self.ledger.disks, disk);
        }
        for exit in observation.exits.iter().cloned() {
            self.exit_schedule.add(now, &mut self.ledger.exits, exit);
        }
        // A data node is one of the two hosts. The third node, the arbitrator, only votes.
        if self.node.is_data() {
            self.note_intent(self.node, observation.intent);
            if observation.intent != NodeIntent::Run {
                self.candidates.clear();
                self.over_since.clear();
                return Vec::new();
            }
            self.observe_others(now, observation);
        }
        let notices = [
            self.end_incidents(now, observation),
            self.begin_incidents(now, observation),
            self.report_exits(now, observation.delay),
            (self.disk_schedule.overdue(now, observation.delay))
                .map(|_| Notice::Disks(self.disk_schedule.take(&mut self.ledger.disks))),
        ];
        self.observed_at = now;
        notices.into_iter().flatten().collect()
    }

    /// Updates what this host knows about the peer and the arbitrator, and records new failovers.
    fn observe_others(&mut self, now: Instant, observation: &Observation) {
        let outage = Topic::Node(self.node.peer());
        let is_alone = observation.findings.contains_key(&outage);
        if self.is_alone && !is_alone {
            self.joined_at = now;
        }
        self.is_alone = is_alone;
        self.ledger.has_peer_returned |= !is_alone;
        // Failovers are listed in the message about the peer's outage. Takeovers after a cluster stop are expected.
        if self.needs_report(&outage) && !self.is_resuming() {
            self.ledger
                .failovers
                .extend(observation.failovers.iter().cloned());
        }
        if !observation
            .findings
            .contains_key(&Topic::Node(NodeId::ARBITRATOR))
        {
            self.ledger.intents[NodeId::ARBITRATOR.index()] = NodeIntent::Run;
        }
        self.peer_queued.clear();
        if let Some(peer) = &observation.peer {
            self.peer_queued.extend(peer.queued.iter().cloned());
            self.ledger.peer_reported = peer.reported.iter().cloned().collect();
        } else if now.since(self.started_at) >= REDISCOVERY {
            // If such a topic comes back while the peer is away, this host must report it.
            self.ledger
                .peer_reported
                .retain(|topic| observation.findings.contains_key(topic));
        }
    }

    /// Whether the peer has not run since a cluster stop.
    fn is_resuming(&self) -> bool {
        self.ledger.intents[self.node.peer().index()] == NodeIntent::ClusterStop
    }

    fn is_reported(&self, topic: &Topic) -> bool {
        self.ledger.peer_reported.contains(topic)
            || self.peer_queued.contains(topic)
            || self
                .ledger
                .open
                .iter()
                .any(|incident| incident.topic == *topic)
    }

    /// Whether `topic` is still to be reported: neither host has done so, or it is another outage of a peer that was
    /// back.
    fn needs_report(&self, topic: &Topic) -> bool {
        !self.is_reported(topic) || is_host_outage(topic) && self.ledger.has_peer_returned
    }

    /// The urgency of a finding, given the intents of the nodes and the outages.
    fn urgency(&self, topic: &Topic, found: Urgency) -> Urgency {
        let intents = &self.ledger.intents;
        let hosts = [NodeId::A, NodeId::B];
        let has_outage = || {
            self.is_alone
                || hosts
                    .iter()
                    .any(|host| self.is_reported(&Topic::Node(*host)))
        };
        match (topic, found) {
            _ if self.has_failovers(topic) => Urgency::Fault,
            (_, Urgency::Transient) => found,
            (_, Urgency::Symptom) if has_outage() => Urgency::Transient,
            (Topic::Hosts, _) if intents.contains(&NodeIntent::ClusterStop) => Urgency::Planned,
            (Topic::Hosts, _)
                if hosts
                    .iter()
                    .all(|host| intents[host.index()] != NodeIntent::Run) =>
            {
                Urgency::Planned
            }
            (Topic::Node(node), _) if intents[node.index()] != NodeIntent::Run => Urgency::Planned,
            (Topic::Unavailable(_), _) if self.is_resuming() => Urgency::Planned,
            _ => found,
        }
    }

    /// Whether `topic` is a host's outage, and failovers still wait to be reported with it.
    fn has_failovers(&self, topic: &Topic) -> bool {
        is_host_outage(topic) && !self.ledger.failovers.is_empty()
    }

    /// Tracks how long each unreported topic has lasted, and opens incidents for those that are due.
    fn begin_incidents(&mut self, now: Instant, observation: &Observation) -> Option<Notice> {
        let mut found = BTreeMap::from_iter(self.findings.iter().cloned());
        if !self.ledger.failovers.is_empty() {
            found.insert(Topic::Node(self.node.peer()), Urgency::Fault);
        }
        let startup = observation.delay * STARTUP_DELAYS;
        let mut batch = Batch::default();
        for (topic, urgency) in found {
            let urgency = self.urgency(&topic, urgency);
            if urgency == Urgency::Transient || !self.needs_report(&topic) {
                continue;
            }
            let is_planned = urgency == Urgency::Planned;
            let mut peer_findings = observation.peer.iter().flat_map(|peer| &peer.findings);
            // If both hosts find the topic, B leaves the report to A for a while.
            let is_deferred = self.node == NodeId::B
                && peer_findings.any(|(theirs, level)| *theirs == topic && *level >= urgency);
            let mut threshold = match now.since(self.joined_at) < startup {
                _ if is_planned => observation.downtime.max(observation.delay),
                true if !self.has_failovers(&topic) => startup,
                _ => observation.delay,
            };
            if is_deferred {
                threshold = threshold.saturating_add(observation.delay * DEFERRAL_DELAYS);
            }
            let candidate = self.candidates.entry(topic.clone()).or_default();
            if candidate.is_planned != is_planned {
                *candidate = Candidate {
                    is_planned,
                    ..Candidate::default()
                };
            }
            // Count only the time between two consecutive observations that both found the topic.
            if candidate.found_at.replace(now) == Some(self.observed_at) {
                candidate.duration += now.since(self.observed_at);
            }
            // A fault that is not due yet makes the batch wait for it. A planned or deferred topic does not.
            if candidate.duration >= threshold || !(is_planned || is_deferred) {
                batch.add(topic, candidate.duration, threshold);
            }
        }
        self.candidates.retain(|_, candidate| {
            candidate
                .found_at
                .is_some_and(|at| now.since(at) < observation.delay)
        });
        let topics = batch.due(observation.delay)?;
        let mut failovers = BTreeSet::new();
        if topics.iter().any(is_host_outage) {
            failovers = std::mem::take(&mut self.ledger.failovers);
            self.ledger.has_peer_returned = !self.is_alone;
        }
        self.candidates.retain(|topic, _| !topics.contains(topic));
        self.ledger
            .open
            .retain(|incident| !topics.contains(&incident.topic));
        let incidents = Vec::from_iter(topics.into_iter().map(|topic| {
            Incident {
                problem: observation
                    .findings
                    .get(&topic)
                    .and_then(|finding| finding.problem.clone()),
                topic,
                began_alone: self.is_alone,
            }
        }));
        self.ledger.open.extend(incidents.iter().cloned());
        Some(Notice::Problem {
            incidents,
            failovers,
            exits: self.exit_schedule.take(&mut self.ledger.exits),
        })
    }

    /// Reports the exits that are due. They wait one more `delay` for a problem that is about to be reported, such as
    /// that the guest stays off, so that both share a message.
    fn report_exits(&mut self, now: Instant, delay: Duration) -> Option<Notice> {
        let overdue = self.exit_schedule.overdue(now, delay)?;
        let has_pending = self.candidates.values().any(|topic| !topic.is_planned);
        (!has_pending || overdue >= delay)
            .then(|| Notice::Exits(self.exit_schedule.take(&mut self.ledger.exits)))
    }

    /// Resolves the incidents that neither host has found for `delay`, unless they may persist unnoticed.
    fn end_incidents(&mut self, now: Instant, observation: &Observation) -> Option<Notice> {
        let mut found = BTreeMap::new();
        for (topic, urgency) in self
            .findings
            .iter()
            .chain(observation.peer.iter().flat_map(|peer| &peer.findings))
        {
            let worst = found.entry(topic).or_insert(*urgency);
            *worst = (*worst).max(*urgency);
        }
        // A degraded resource delays other resolutions only while it resyncs or is unreported. A fault with an incident
        // of its own may last for weeks.
        let is_resyncing = found.iter().any(|(topic, urgency)| {
            matches!(topic, Topic::Degraded(_))
                && (*urgency == Urgency::Transient || !self.is_reported(topic))
        });
        let is_masked_by_worse_problem = |name: &String| {
            [
                Topic::Degraded(name.clone()),
                Topic::Unavailable(name.clone()),
            ]
            .iter()
            .any(|topic| found.contains_key(topic))
        };
        // Whether the problem may still exist, even if nobody finds it just now.
        let may_persist = |incident: &Incident| match &incident.topic {
            topic if found.contains_key(topic) || self.has_failovers(topic) => true,
            Topic::Hosts | Topic::Node(NodeId::ARBITRATOR) => false,
            Topic::Problem(..) if now.since(self.started_at) < REDISCOVERY => true,
            // The problem may persist on the silent peer.
            _ if self.is_alone => !incident.began_alone,
            Topic::Problem(_, resource) if !incident.began_alone => {
                now.since(self.joined_at) < REDISCOVERY
                    || resource.as_ref().is_some_and(is_masked_by_worse_problem)
            }
            // An outage, and the problems that came with it, count as over only once the resyncs have ended.
            _ => is_resyncing,
        };
        let (mut batch, mut over_since) = (Batch::default(), BTreeMap::new());
        for incident in self
            .ledger
            .open
            .iter()
            .filter(|incident| !may_persist(incident))
        {
            let since = self.over_since.get(&incident.topic).copied().unwrap_or(now);
            over_since.insert(incident.topic.clone(), since);
            batch.add(incident.topic.clone(), now.since(since), observation.delay);
        }
        self.over_since = over_since;
        let topics = batch.due(observation.delay)?;
        let ended = self
            .ledger
            .open
            .extract_if(.., |incident| topics.contains(&incident.topic));
        Some(Notice::Resolved(ended.collect()))
    }
}

fn is_host_outage(topic: &Topic) -> bool {
    matches!(topic, Topic::Node(node) if node.is_data())
}

/// Collects topics for one message. Topics that are due wait for the pending ones, for at most one more `delay`.
#[derive(Default)]
struct Batch {
    due: BTreeSet<Topic>,
    overdue: Duration,
    has_pending: bool,
}

impl Batch {
    fn add(&mut self, topic: Topic, duration: Duration, threshold: Duration) {
        match duration.checked_sub(threshold) {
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
