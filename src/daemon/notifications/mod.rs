//! Notifications: keeps the state of `policy::notify` in a file, delivers its messages, and answers `notify test`.
//!
//! A message is stored together with the decision to send it, so a restart neither loses nor repeats it, unless it
//! interrupts the delivery. Each receiver has its own thread while messages are due, and a delivery holds no lock.
//!
//! A receiver is the mail address list or one webhook, and has an outbox of queued messages. The ledger records which
//! incidents (lasting problems) were reported. So that one event is not reported by every node, the hosts exchange
//! digests of their incidents, and tell the other nodes their intent: whether they run, or stop on purpose. A message
//! that this node cannot deliver is relayed through another one.

mod format;
mod mail;
mod message;
mod receiver;
mod relay;
mod webhook;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, LazyLock};

use replicator::io::clock;
use replicator::types::NodeId;
use serde::{Deserialize, Serialize};
use twinblk_api::{Code, ErrorReport, NodeIntent, NotifyDigest, Problem, Reply, TestDelivery};

use self::message::Message;
use self::receiver::{DeliveryError, Receiver};
use crate::peer::relay::PeerClient;
use crate::state::board::{Publisher, subject};
use crate::state::daemon::Daemon;
use twinblk_host::rpc;
use twinblk_host::wait::Timeout;
use twinblk_net::accept::ConnectionPermit;
use twinblk_net::request::Asker;
use twinblk_os::guarded::Guarded;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull};
use twinblk_os::stored::Stored;
use twinblk_os::threads::{STACK_LEN, are_gone, in_parallel, spawn_named};
use twinblk_policy::notify::incidents::{Incidents, Ledger, Notice, Observation};
use twinblk_policy::notify::outbox::{Attempt, Failure, Outbox};

const STATE_FILE: &str = "notifications";

/// With `off`, an arbitrator has no receivers. Its container image sets that, since it has neither sendmail nor curl.
const SWITCH_VARIABLE: &str = "TWINBLK_NOTIFY";

/// Most deliveries of this process at a time: an arbitrator may lose hundreds of clusters at once.
const DELIVERIES_MAX: usize = 32;
static DELIVERIES: LazyLock<Arc<AtomicUsize>> = LazyLock::new(Arc::default);

/// The queues of undelivered messages, by the name of their receiver.
type Outboxes = BTreeMap<String, Outbox<Message>>;

/// The content of the state file.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Record {
    ledger: Ledger,
    outboxes: Outboxes,
}

/// Compares the serialised forms, so that the state of an attempt in flight, which is not stored, is no change.
impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        serde_json::to_string(self).ok() == serde_json::to_string(other).ok()
    }
}

struct State {
    incidents: Incidents,
    outboxes: Outboxes,
    is_stopping: bool,
}

impl State {
    fn digest(&self) -> NotifyDigest {
        let queued = self.outboxes.values().flat_map(Outbox::queued_topics);
        self.incidents.digest(&BTreeSet::from_iter(queued.cloned()))
    }
}

pub(crate) struct Notifier {
    daemon: Arc<Daemon>,
    publisher: Publisher<subject::Notifications>,
    peers: Arc<PeerClient>,
    state: Guarded<State>,
    saved: Stored<Record>,
    /// For each node, by [`NodeId`]: this host's intent as that node has last acknowledged it. Locked during a call, so
    /// that an older intent cannot overtake a newer one.
    announced: [Guarded<Option<NodeIntent>>; 3],
}

impl Notifier {
    pub(crate) fn open(
        daemon: &Arc<Daemon>,
        publisher: Publisher<subject::Notifications>,
        peers: &Arc<PeerClient>,
    ) -> Arc<Self> {
        let kind = Kind::new(Format::JSON, OnDamage::SetAside, OnFull::Retry);
        // Without the record, all present problems are reported again.
        let saved = Stored::open(kind.at(daemon.state_dir(), STATE_FILE), Record::default);
        let stored = saved.get().clone();
        let state = State {
            incidents: Incidents::new(daemon.node(), stored.ledger, clock::now()),
            outboxes: stored.outboxes,
            is_stopping: false,
        };
        Arc::new(Self {
            daemon: Arc::clone(daemon),
            publisher,
            peers: Arc::clone(peers),
            saved,
            state: Guarded::new(state),
            announced: Default::default(),
        })
    }

    fn is_switched_off(&self) -> bool {
        !self.daemon.node().is_data()
            && std::env::var_os(SWITCH_VARIABLE).is_some_and(|value| value == "off")
    }

    fn receivers(&self) -> Vec<Receiver> {
        if self.is_switched_off() {
            return Vec::new();
        }
        Receiver::all(&self.daemon.live().notify, self.daemon.config_dir())
    }

    pub(crate) fn is_enabled(&self) -> bool {
        !self.receivers().is_empty()
    }

    /// The configured nodes that this one does not hear.
    pub(crate) fn silent_nodes(&self) -> Vec<NodeId> {
        let voters = self
            .daemon
            .read(|board| board.node.as_ref().map(|node| node.voters));
        let is_silent = |id: &NodeId| {
            voters.is_some_and(|all| all[id.index()].configured && !all[id.index()].seen)
        };
        NodeId::ALL.into_iter().filter(is_silent).collect()
    }

    fn intent(&self) -> NodeIntent {
        match self.daemon.read(|board| board.power.is_stopped()) {
            true => NodeIntent::ClusterStop,
            false if self.state.lock().is_stopping => NodeIntent::Stop,
            false => NodeIntent::Run,
        }
    }

    /// Tells `other` this host's intent, and returns its digest. The arbitrator is only called for a change.
    pub(crate) fn exchange(&self, other: NodeId) -> Option<NotifyDigest> {
        self.daemon.config().node(other)?;
        let mut announced = self.announced[other.index()].lock();
        let intent = self.intent();
        if !other.is_data() && *announced == Some(intent) || self.silent_nodes().contains(&other) {
            return None;
        }
        *announced = None;
        let digest = self
            .peers
            .ask_as(Asker::DAEMON, other, rpc::notify_sync(intent))
            .ok()?;
        *announced = Some(intent);
        Some(digest)
    }

    /// The other side of [`Self::exchange`].
    pub(crate) fn answer_sync(&self, intent: NodeIntent, asker: Asker) -> Reply {
        let mut state = self.state.lock();
        let before = state.incidents.ledger().clone();
        if let Some(host) = asker.relayed_by.filter(|host| host.is_data()) {
            state.incidents.note_intent(host, intent);
        }
        let (digest, has_changed) = (state.digest(), *state.incidents.ledger() != before);
        drop(state);
        if has_changed {
            self.save().ok();
        }
        Reply::NotifyDigest(digest)
    }

    /// Makes one attempt to deliver a message of another node.
    pub(crate) fn answer_relay(&self, receiver: &str, message: &str) -> Reply {
        relay::answer(self.daemon.name(), &self.receivers(), receiver, message)
    }

    /// Tells the other nodes that this host stops on purpose.
    pub(crate) fn announce_stop(self: &Arc<Self>) {
        if !self.is_enabled() {
            return;
        }
        self.state.lock().is_stopping = true;
        let announce = |other| {
            let notifier = Arc::clone(self);
            spawn_named("notify-stop", STACK_LEN, move || {
                drop(notifier.exchange(other))
            })
            .ok()
        };
        let threads = [self.daemon.peer(), NodeId::ARBITRATOR]
            .into_iter()
            .filter_map(announce);
        are_gone(threads.collect(), Timeout::Brief.get());
    }

    /// One periodic pass: decides which messages the node's current problems call for, saves them, and starts the due
    /// deliveries. `observe` collects those problems, and is not called if no receiver is configured.
    pub(crate) fn pass(self: &Arc<Self>, observe: impl FnOnce() -> Observation) {
        let receivers = self.receivers();
        let is_configured = |name: &String| receivers.iter().any(|one| one.to_string() == *name);
        let is_kept =
            |name: &String, outbox: &mut Outbox<_>| is_configured(name) || outbox.is_sending();
        self.state.lock().outboxes.retain(is_kept);
        if receivers.is_empty() {
            self.state.lock().incidents =
                Incidents::new(self.daemon.node(), Ledger::default(), clock::now());
        } else {
            self.decide(observe(), &receivers);
        }
        // A full disk must not keep the message about it from being sent.
        if let Err(error) = self.save() {
            tracing::debug!(%error, "notifications cannot be recorded; a restart may repeat them");
        }
        for receiver in receivers {
            self.begin_deliveries(receiver);
        }
        self.publish();
    }

    /// Passes the observation to the policy, and queues each resulting message for every receiver.
    fn decide(&self, mut seen: Observation, receivers: &[Receiver]) {
        let table = &self.daemon.live().notify;
        (seen.intent, seen.delay, seen.downtime) = (self.intent(), table.delay, table.downtime);
        let mut state = self.state.lock();
        for notice in state.incidents.observe(clock::now(), &seen) {
            let message = Message::new(&self.daemon, &notice);
            tracing::info!("notifying: {}", message.title);
            for receiver in receivers {
                let outbox = state.outboxes.entry(receiver.to_string()).or_default();
                outbox.push(message.clone(), notice.new_topics());
            }
        }
    }

    /// Starts a thread that makes the due attempts for `receiver`, one after the other.
    fn begin_deliveries(self: &Arc<Self>, receiver: Receiver) {
        let name = receiver.to_string();
        let Some(permit) = ConnectionPermit::take(&DELIVERIES, DELIVERIES_MAX) else {
            return;
        };
        let Some(first) = self.begin_attempt(&name) else {
            return;
        };
        let (notifier, relay) = (Arc::clone(self), first.relay);
        let deliver = move || {
            let (name, mut next) = (receiver.to_string(), Some(first));
            while let Some(attempt) = next {
                let relay = attempt.relay;
                notifier.end_attempt(&name, relay, notifier.send(&receiver, attempt));
                // The next pass continues if the configuration has changed.
                let is_current = notifier.receivers().contains(&receiver);
                next = is_current.then(|| notifier.begin_attempt(&name)).flatten();
            }
            drop(permit);
        };
        if let Err(error) = spawn_named("notify-send", STACK_LEN, deliver) {
            self.end_attempt(&name, relay, Err(DeliveryError::from(error).into()));
        }
    }

    /// Takes the next due message of `receiver`, with the node that is to relay it, if any.
    fn begin_attempt(&self, receiver: &str) -> Option<Attempt<Message>> {
        let silent = self.silent_nodes();
        // The arbitrator uses no relay: it only reports that no host answers, and then there is none.
        let is_relay = |other: &NodeId| {
            self.daemon.node().is_data()
                && *other != self.daemon.node()
                && self.daemon.config().node(*other).is_some()
                && !silent.contains(other)
        };
        let relays = Vec::from_iter(NodeId::ALL.into_iter().filter(is_relay));
        let mut state = self.state.lock();
        let outbox = state.outboxes.get_mut(receiver)?;
        outbox.begin_attempt(clock::now(), &relays)
    }

    fn send(&self, receiver: &Receiver, mut attempt: Attempt<Message>) -> Result<(), Failure> {
        if attempt.is_late {
            attempt.message.mark_late();
        }
        match attempt.relay {
            Some(other) => relay::ask(&self.peers, other, receiver, attempt.message),
            None => Ok(receiver.deliver(&attempt.message).map(drop)?),
        }
    }

    /// Records and logs the result of a delivery.
    fn end_attempt(&self, receiver: &str, relay: Option<NodeId>, result: Result<(), Failure>) {
        if let Some(outbox) = self.state.lock().outboxes.get_mut(receiver) {
            outbox.end_attempt(clock::now(), result.clone());
        }
        // If saving fails, the next pass repeats it.
        self.save().ok();
        let through = relay.map(|other| format!(" through {}", self.daemon.node_name(other)));
        let through = through.unwrap_or_default();
        match result {
            Ok(()) => tracing::info!("notified by {receiver}{through}"),
            Err(Failure { reason, .. }) => {
                tracing::warn!("cannot notify by {receiver}{through}: {reason}")
            }
        }
    }

    fn save(&self) -> io::Result<()> {
        self.saved.update(|record| {
            let state = self.state.lock();
            record.ledger.clone_from(state.incidents.ledger());
            record.outboxes.clone_from(&state.outboxes);
        })
    }

    /// Publishes a problem in the status for each receiver whose delivery has failed, or whose program or file is
    /// unusable.
    fn publish(&self) {
        let node = self.daemon.name();
        let problem = |receiver: &Receiver| {
            let defect = receiver.check().err().map(|error| error.to_string());
            let (state, empty) = (self.state.lock(), Outbox::default());
            let outbox = state.outboxes.get(&receiver.to_string()).unwrap_or(&empty);
            let error = defect.as_deref().or(outbox.error())?;
            let problem = Problem::new(
                Code::NotificationFailed,
                format!("{node} cannot notify by {receiver}: {error}"),
            )
            .why(format!(
                "messages queued: {}; given up: {}",
                outbox.queued(),
                outbox.dropped()
            ));
            Some(problem.steps([format!("fix that, then: twinadm notify test --node {node}")]))
        };
        let problems: Vec<_> = self.receivers().iter().filter_map(problem).collect();
        self.publisher.set(|step| step.notify_failures(), problems);
    }

    /// `notify test`: one attempt for each receiver, all at once.
    pub(crate) fn test(&self) -> Result<Reply, ErrorReport> {
        let (node, receivers) = (self.daemon.name(), self.receivers());
        if receivers.is_empty() && !self.is_switched_off() {
            let why = "its [notify] table has neither `mail` nor `webhooks`";
            return Err(Code::MissingKey
                .error(format!("{node} notifies nobody"), why)
                .next("twinadm set notify.mail ADDRESS"));
        }
        let message = Message::new(&self.daemon, &Notice::Test);
        let deliver = |receiver: &Receiver| receiver.deliver(&message);
        let results = in_parallel("notify-send", &receivers, deliver);
        let mut deliveries = Vec::new();
        for (name, result) in receivers.iter().map(Receiver::to_string).zip(results) {
            let result = result.unwrap_or_else(|error| Err(error.into()));
            let error = result.as_ref().err().map(ToString::to_string);
            self.state
                .lock()
                .outboxes
                .entry(name.clone())
                .or_default()
                .note_test(error.clone());
            let mut delivery = TestDelivery::new(node, Some(name), error);
            delivery.advice = result.ok().flatten().map(|advice| advice.to_string());
            deliveries.push(delivery);
        }
        self.publish();
        Ok(Reply::NotifyTested { deliveries })
    }
}
