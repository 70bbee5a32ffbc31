//! What nodes tell each other so that only one of them sends a notification, and the result of `notify test`.
//!
//! Both hosts usually see the same fault. Each reduces its problems to *findings*, a [`Topic`] with an [`Urgency`], and
//! sends them to its peer in a [`NotifyDigest`], together with the topics that it has reported by mail or webhook.
//! `delay` and `downtime` are settings of `[notify]`.

use serde::{Deserialize, Serialize};

use replicator::types::NodeId;

/// What a notification is about. Both hosts derive the same topic from one fault.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Topic {
    /// The arbitrator hears neither host.
    Hosts,
    /// This node does not answer, or its resources have failed over.
    Node(NodeId),
    /// This resource is not served.
    Unavailable(String),
    /// This resource lacks its second replica.
    Degraded(String),
    /// Any other problem: its id, and its resource.
    Problem(String, Option<String>),
}

/// When a finding is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Urgency {
    /// Never, but a reported topic is not resolved while it lasts. A resync is an example.
    Transient,
    /// After `delay`, unless the outage of a host explains it.
    Symptom,
    /// After `downtime`: an operator has caused it.
    Planned,
    /// After `delay`.
    Fault,
}

/// Whether a node is about to go offline on purpose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeIntent {
    /// It is not.
    #[default]
    Run,
    /// Its daemon stops cleanly.
    Stop,
    /// The whole cluster is being stopped.
    ClusterStop,
}

/// What a host sees, and what it has reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotifyDigest {
    /// Its current findings.
    pub findings: Vec<(Topic, Urgency)>,
    /// The topics whose beginning it has reported, and whose end it will report.
    pub reported: Vec<Topic>,
    /// The topics whose message it still tries to deliver.
    #[serde(default)]
    pub queued: Vec<Topic>,
}

/// The result of one test message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestDelivery {
    /// The sender.
    pub node: String,
    /// `mail` or `webhook NAME`. `None` if the node has tried none.
    pub receiver: Option<String>,
    /// Why it failed.
    pub error: Option<String>,
    /// Why the receiver may not show the message, although it has accepted it, and what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
}

impl TestDelivery {
    /// A result with these fields.
    pub fn new(node: &str, receiver: Option<String>, error: Option<String>) -> Self {
        Self {
            node: node.to_owned(),
            receiver,
            error,
            advice: None,
        }
    }
}
