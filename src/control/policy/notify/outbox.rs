//! The queue of notifications for one receiver, such as a mail address or a webhook.
//!
//! If the mail server is down when a host fails, the message must still arrive later. So messages are sent in order,
//! one at a time, and retried with exponential backoff. Both the queue and the retries are bounded, and dropped
//! messages are counted. The caller does the sending, and can store the queue across restarts.

use core::time::Duration;
use std::collections::VecDeque;

use replicator::types::Instant;
use serde::{Deserialize, Serialize};

pub(super) const QUEUE_LEN_MAX: usize = 16;

/// With the backoff below, a message is given up after about a day.
pub(super) const ATTEMPTS_MAX: u32 = 150;
const BACKOFF_MAX: Duration = Duration::from_secs(600);

/// Undelivered messages of type `M`, and the retry state of the first one.
#[derive(Debug, Serialize, Deserialize)]
pub struct Outbox<M> {
    queue: VecDeque<M>,
    /// Failed attempts at the first message.
    attempts: u32,
    /// Messages that were given up since the last success.
    dropped: u32,
    /// The last failure, until something is delivered.
    error: Option<String>,
    #[serde(skip)]
    retry_at: Instant,
    #[serde(skip)]
    is_sending: bool,
}

impl<M> Default for Outbox<M> {
    fn default() -> Self {
        Self {
            queue: VecDeque::new(),
            attempts: 0,
            dropped: 0,
            error: None,
            retry_at: Instant::ZERO,
            is_sending: false,
        }
    }
}

impl<M> Outbox<M> {
    /// Queues a message, and cancels the current backoff. A full queue drops its second-oldest message.
    pub fn push(&mut self, message: M) {
        if self.queue.len() >= QUEUE_LEN_MAX {
            // The oldest message stays, since it may be in flight.
            self.queue.remove(1);
            self.dropped = self.dropped.saturating_add(1);
        }
        self.queue.push_back(message);
        self.retry_at = Instant::ZERO;
    }

    /// The message to send now. [`Self::end_attempt`] must follow.
    pub fn begin_attempt(&mut self, now: Instant) -> Option<&M> {
        let message = self
            .queue
            .front()
            .filter(|_| !self.is_sending && now >= self.retry_at)?;
        self.is_sending = true;
        Some(message)
    }

    /// Records the result of an attempt; `error` is `None` on success. The message is removed if it was delivered or
    /// has used up its attempts.
    pub fn end_attempt(&mut self, now: Instant, error: Option<String>) {
        self.is_sending = false;
        self.attempts = self.attempts.saturating_add(1);
        self.retry_at =
            now.plus(Duration::from_secs(2_u64.saturating_pow(self.attempts - 1)).min(BACKOFF_MAX));
        if error.is_none() || self.attempts >= ATTEMPTS_MAX {
            self.queue.pop_front();
            self.attempts = 0;
            self.dropped = self.dropped.saturating_add(error.is_some().into());
        }
        self.note_result(error);
    }

    /// Records how a delivery ended, also that of a test message.
    pub fn note_result(&mut self, error: Option<String>) {
        if error.is_none() {
            (self.dropped, self.retry_at) = (0, Instant::ZERO);
        }
        self.error = error;
    }

    /// Whether an attempt is in flight.
    pub fn is_sending(&self) -> bool {
        self.is_sending
    }

    /// The last failure, unless a message was delivered since.
    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// The number of undelivered messages in the queue.
    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    /// The number of messages that were dropped since the last successful delivery.
    pub fn dropped(&self) -> u32 {
        self.dropped
    }
}
