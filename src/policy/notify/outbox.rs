//! The queue of notifications for one receiver, such as a mail address or a webhook.
//!
//! If the mail server is down when a host fails, the message must still arrive: later, or through another node. So a
//! message stays in the queue until the receiver has acknowledged it, and is retried in *rounds* with exponential
//! backoff. In a round this node tries each message, oldest first, and then each *relay* tries those that are left. A
//! relay is another node, which makes one attempt and keeps nothing, so two nodes never retry the same message.
//!
//! A failure does not end the round, so a message that the receiver rejects blocks no later one. Both the queue and the
//! retries are bounded, and dropped messages are counted. The caller does the sending, and can store the queue across
//! restarts.
//!
//! A message is *overtaken* once a newer one was delivered. Wherever a sender is an `Option<NodeId>`, `None` is this
//! node.

use core::time::Duration;
use std::collections::{BTreeSet, VecDeque};

use replicator::types::{Instant, NodeId};
use serde::{Deserialize, Serialize};
use twinblk_api::Topic;

const QUEUE_LEN_MAX: usize = 16;

/// A message is given up after this time.
const RETRY_TIME_MAX: Duration = Duration::from_secs(24 * 3600);
const BACKOFF_MAX: Duration = Duration::from_secs(600);

/// The number of rounds after which the backoff has its maximum.
const DOUBLINGS_MAX: u32 = 10;

/// The rounds of the first half minute. They follow each other so closely that a receiver is likely to come back in the
/// middle of one, and would get a newer message first. So a node repeats only the oldest message in them.
const QUICK_ROUNDS: u32 = 5;

/// After a failure that took this long, relays are asked without a second attempt of this node.
const SLOW_FAILURE: Duration = Duration::from_secs(10);

/// One attempt to deliver a message.
#[derive(Debug, PartialEq, Eq)]
pub struct Attempt<M> {
    /// What to send.
    pub message: M,
    /// The node that is asked to send it; `None`: this one sends it.
    pub relay: Option<NodeId>,
    /// Whether a newer message has arrived already.
    pub is_late: bool,
}

/// Why an attempt has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// For the status.
    pub reason: String,
    /// The receiver works, but objects to the content.
    pub is_rejection: bool,
}

/// An undelivered message. Stored, it is the message with further fields, which older versions ignore.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Entry<M> {
    #[serde(flatten)]
    message: M,
    /// The topics whose beginning it reports.
    #[serde(default)]
    topics: Vec<Topic>,
    /// A newer message was delivered.
    #[serde(default)]
    is_overtaken: bool,
    #[serde(skip)]
    failing_since: Option<Instant>,
    /// The relays, and `None` for this node, that have failed to deliver it.
    #[serde(skip)]
    failed_by: BTreeSet<Option<NodeId>>,
    #[serde(skip)]
    round: Round,
    /// The relay and the start of the attempt in flight.
    #[serde(skip)]
    in_flight: Option<(Option<NodeId>, Instant)>,
}

/// What has happened to one message in the current round.
#[derive(Clone, Debug, Default)]
struct Round {
    tried: Vec<Option<NodeId>>,
    is_rejected: bool,
    /// The receiver has just accepted a test message.
    follows_test: bool,
}

/// Undelivered messages of type `M`, and the state of their retries.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Outbox<M> {
    queue: VecDeque<Entry<M>>,
    /// Failed rounds since the last new message, up to [`DOUBLINGS_MAX`].
    #[serde(rename = "attempts")]
    rounds: u32,
    /// Messages that were given up since `error` was last cleared.
    dropped: u32,
    /// The last failure of this node, until it delivers something and no failed message is left.
    error: Option<String>,
    #[serde(skip)]
    retry_at: Instant,
    /// Whether relays are asked, too. That takes a second failure of this node, or a slow one. If a relay delivered
    /// after a single failure, this node would have no message left whose delivery could clear `error`.
    #[serde(skip)]
    needs_relay: bool,
    /// The relays that have failed just like this node. If one delivers, the receiver was down, and is back.
    #[serde(skip)]
    failed_alike: BTreeSet<NodeId>,
}

impl<M> Default for Outbox<M> {
    fn default() -> Self {
        Self {
            queue: VecDeque::new(),
            rounds: 0,
            dropped: 0,
            error: None,
            retry_at: Instant::ZERO,
            needs_relay: false,
            failed_alike: BTreeSet::new(),
        }
    }
}

impl<M: Clone> Outbox<M> {
    /// Queues a message that reports the beginning of `topics`, and cancels the backoff. A full queue drops an old
    /// message, but not the first one, which usually names the cause of the others.
    pub fn push(&mut self, message: M, topics: Vec<Topic>) {
        if self.queue.len() >= QUEUE_LEN_MAX {
            let second_is_in_flight = self.queue[1].in_flight.is_some();
            self.queue.remove(1 + usize::from(second_is_in_flight));
            self.dropped = self.dropped.saturating_add(1);
        }
        self.queue.push_back(Entry {
            message,
            topics,
            is_overtaken: false,
            failing_since: None,
            failed_by: BTreeSet::new(),
            round: Round::default(),
            in_flight: None,
        });
        (self.rounds, self.retry_at) = (0, Instant::ZERO);
    }

    /// The attempt to make now, if any; `relays` are the nodes that could be asked. [`Self::end_attempt`] must follow.
    pub fn begin_attempt(&mut self, now: Instant, relays: &[NodeId]) -> Option<Attempt<M>> {
        if self.is_sending() || now < self.retry_at || self.queue.is_empty() {
            return None;
        }
        let relays = relays.iter().filter(|_| self.needs_relay).copied();
        let senders = [None].into_iter().chain(relays.map(Some));
        let untried = senders
            .flat_map(|relay| (0..self.queue.len()).map(move |index| (index, relay)))
            .filter(|(index, relay)| self.is_due(*index, *relay));
        // An overtaken message has no order left to keep, and is likely to fail again.
        let next = untried.min_by_key(|(index, _)| self.queue[*index].is_overtaken);
        let Some((index, relay)) = next else {
            self.end_round(now);
            return None;
        };
        let entry = &mut self.queue[index];
        entry.in_flight = Some((relay, now));
        Some(Attempt {
            message: entry.message.clone(),
            relay,
            is_late: entry.is_overtaken,
        })
    }

    /// Whether `relay` may try the message at `index` now: once in a round, and in the quick rounds not again while an
    /// older message waits.
    fn is_due(&self, index: usize, relay: Option<NodeId>) -> bool {
        let entry = &self.queue[index];
        let keeps_order = self.rounds < QUICK_ROUNDS
            && entry.failed_by.contains(&relay)
            && self.queue.range(..index).any(|older| !older.is_overtaken);
        !keeps_order && !entry.round.tried.contains(&relay)
    }

    /// Records the result of the attempt in flight.
    pub fn end_attempt(&mut self, now: Instant, result: Result<(), Failure>) {
        let mut entries = self.queue.iter_mut().enumerate();
        let in_flight = entries.find_map(|(index, entry)| Some((index, entry.in_flight.take()?)));
        let Some((index, (relay, began_at))) = in_flight else {
            return;
        };
        let Err(failure) = result else {
            return self.on_delivered(index, relay);
        };
        let entry = &mut self.queue[index];
        entry.failing_since.get_or_insert(now);
        entry.failed_by.insert(relay);
        entry.round.tried.push(relay);
        if relay.is_none() {
            entry.round.is_rejected = failure.is_rejection;
            self.needs_relay |= self.error.is_some() || now.since(began_at) >= SLOW_FAILURE;
            self.error = Some(failure.reason);
        } else if self.error == Some(failure.reason) {
            self.failed_alike.extend(relay);
        }
    }

    /// Removes a delivered message, marks the older ones as overtaken, and clears the error if the receiver works
    /// again.
    fn on_delivered(&mut self, index: usize, relay: Option<NodeId>) {
        self.queue.remove(index);
        let older = self.queue.iter_mut().take(index);
        // The receiver may have come back in the middle of the round.
        for entry in older.filter(|entry| !entry.is_overtaken) {
            entry.is_overtaken = true;
            entry.round.tried.clear();
        }
        let is_error_over = relay.is_none_or(|relay| self.failed_alike.contains(&relay));
        if is_error_over && self.queue.iter().all(|entry| entry.failing_since.is_none()) {
            self.clear_error();
        }
    }

    /// Gives up the messages that are too old, or that the receiver rejects although it has accepted a newer one.
    fn end_round(&mut self, now: Instant) {
        let mut may_clear_error = self.dropped == 0;
        self.queue.retain_mut(|entry| {
            let round = core::mem::take(&mut entry.round);
            // The receiver has just accepted an operator's test, and still rejects this message. Drop it without a
            // warning.
            if round.is_rejected && round.follows_test {
                return false;
            }
            may_clear_error = false;
            let is_hopeless = round.is_rejected && entry.is_overtaken
                || (entry.failing_since).is_some_and(|since| now.since(since) >= RETRY_TIME_MAX);
            self.dropped = self.dropped.saturating_add(is_hopeless.into());
            !is_hopeless
        });
        if may_clear_error {
            self.clear_error();
        }
        let backoff = Duration::from_secs(1 << self.rounds.min(DOUBLINGS_MAX));
        self.retry_at = now.plus(backoff.min(BACKOFF_MAX));
        self.rounds = self.rounds.saturating_add(1).min(DOUBLINGS_MAX);
    }

    /// Records how the delivery of a test message has ended. After a success, a new round begins.
    pub fn note_test(&mut self, error: Option<String>) {
        if error.is_some() {
            self.error = error;
            return;
        }
        self.clear_error();
        (self.rounds, self.retry_at) = (0, Instant::ZERO);
        for entry in &mut self.queue {
            entry.failed_by.clear();
            entry.round = Round {
                follows_test: true,
                ..Round::default()
            };
        }
    }

    fn clear_error(&mut self) {
        (self.error, self.dropped, self.needs_relay) = (None, 0, false);
        self.failed_alike.clear();
    }

    /// Whether an attempt is in flight.
    pub fn is_sending(&self) -> bool {
        self.queue.iter().any(|entry| entry.in_flight.is_some())
    }

    /// Why this node could not deliver a message.
    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// The number of undelivered messages in the queue.
    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    /// The topics of whose beginning the receiver does not know yet.
    pub fn queued_topics(&self) -> impl Iterator<Item = &Topic> {
        self.queue.iter().flat_map(|entry| &entry.topics)
    }

    /// The number of messages that were given up since the receiver last worked.
    pub fn dropped(&self) -> u32 {
        self.dropped
    }
}

#[cfg(test)]
mod tests;
