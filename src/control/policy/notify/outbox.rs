//! The messages that one receiver still has to get: in order, one at a time, with bounded retries.

use core::time::Duration;
use std::collections::VecDeque;

use replicator::types::Instant;
use serde::{Deserialize, Serialize};

pub(super) const QUEUE_LEN_MAX: usize = 16;

/// With the backoff below, a message is given up after about a day.
pub(super) const ATTEMPTS_MAX: u32 = 150;
const BACKOFF_MAX: Duration = Duration::from_secs(600);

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
    pub fn push(&mut self, message: M) {
        if self.queue.len() >= QUEUE_LEN_MAX {
            // The first one may be in flight.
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

    pub fn is_sending(&self) -> bool {
        self.is_sending
    }

    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    pub fn dropped(&self) -> u32 {
        self.dropped
    }
}
