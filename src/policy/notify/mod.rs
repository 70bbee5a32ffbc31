//! Decides which notifications, such as mails or webhook calls, a node sends to its operators.
//!
//! When a host fails, a hundred resources may be degraded at once, but the operator should get one message, and one
//! more when all is repaired. `findings` groups the problems in a node's status by topic and urgency, `incidents`
//! decides when to report their beginning and end, `exits` adds the guests that have ended unexpectedly, and `outbox`
//! queues the messages and retries their delivery, also through other nodes.

pub mod exits;
pub mod findings;
pub mod incidents;
pub mod outbox;
#[cfg(test)]
mod tests;
