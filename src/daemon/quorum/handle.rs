//! How other threads reach the controller and the voter store.

use std::sync::mpsc::SyncSender;
use std::time::Duration;

use replicator::types::{Instant, NodeId, OpId, ResourceId};

use crate::controller::{Fate, Input, NodeSnapshot, OrderId, VotersSnapshot, Why};

/// How many inputs may wait for the controller. It empties its mailbox many times a second: if this many wait, its
/// thread is stuck, and this process must not go on.
pub(crate) const CONTROLLER_INPUTS_MAX: usize = 64 * 1024;

/// What other threads send to the controller's thread.
#[derive(Clone, Debug)]
pub(crate) enum ControllerRequest {
    /// An input for the controller.
    Input(Input),
    /// The answers of one write to the voter store: each operation, and whether its record is durable.
    Persisted(Vec<(OpId, bool)>),
    /// A question to the controller. Its answer goes to a queue with room for one.
    Ask(Question, SyncSender<Answer>),
    /// End the thread.
    Stop,
}

/// A question to the controller that the snapshots on the board do not answer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Question {
    /// Why this node is Primary of that resource or is not.
    Why(ResourceId),
    /// Which voters there are, and what this one has recorded.
    Voters,
    /// What would become of all resources if that node died now.
    Fates(NodeId),
}

/// The controller's answer to a [`Question`].
#[derive(Clone, Debug)]
pub(crate) enum Answer {
    /// `None`: it does not know the resource.
    Why(Option<Box<Why>>),
    Voters(Box<VotersSnapshot>),
    /// The fate of each resource, and which voters are seen now.
    Fates(Vec<(ResourceId, Fate)>, NodeSnapshot),
}

/// How long to wait for an answer of the beacon thread, which turns many times a second.
pub(crate) const ANSWER_PATIENCE: Duration = Duration::from_secs(3);

/// An order that the controller has and that has not ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OrderUnderWay {
    order: OrderId,
    deadline: Instant,
}

impl OrderUnderWay {
    /// Moves the deadline by `by`, so that what the order has begun can be completed.
    pub(crate) fn prolong(&mut self, by: Duration) {
        self.deadline = self.deadline.plus(by);
    }
}
