//! The line of JSON that a client sends to a daemon: a [`Verb`], the node that it is for, and its timeouts. Some
//! argument types of verbs are here, too.
//!
//! A *drill* is a failover test that cuts a node off from the others for a while. *Beacons* are the nodes' heartbeats.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::num::NonZeroU64;
use std::time::Duration;

use replicator::types::ResyncRate;
use serde::{Deserialize, Serialize};

use crate::Verb;

/// One request: one line. A daemon that does not know its verb answers with E1004.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// What to do.
    #[serde(flatten)]
    pub verb: Verb,
    /// The node that the request is for; absent: the node that gets it. A daemon relays a request for another node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// How long the daemon may wait for a condition that can still come true, such as a connection to the peer. If
    /// absent, the verb's default applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// How long all waits for this request may take together, counted from its arrival.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_ms: Option<u64>,
}

impl Request {
    /// A request for `node`, or for the node that gets it.
    pub fn new(verb: Verb, node: Option<&str>) -> Self {
        Self {
            verb,
            node: node.map(str::to_owned),
            timeout_ms: None,
            deadline_ms: None,
        }
    }
}

impl From<Verb> for Request {
    fn from(verb: Verb) -> Self {
        Self::new(verb, None)
    }
}

/// What a connection carries that the daemons tunnel through their own TLS for a live migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TunnelStream {
    /// Calls to the target's libvirt.
    Libvirt,
    /// The guest's memory, for the target's QEMU.
    Memory,
}

/// The delay between a node's answer to a drill request and the start of its isolation, so that the answer can still
/// leave the node.
pub const DRILL_DELAY: Duration = Duration::from_millis(300);

/// Whether a drill may cut a node off for `time`. A drill under 100 ms may fall between two beacons and test nothing,
/// and an operator does not wait for more than a minute.
pub fn drill_time_is_sane(time: Duration) -> bool {
    (Duration::from_millis(100)..=Duration::from_secs(60)).contains(&time)
}

/// Speed limit of resyncs or backups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MaxRate {
    /// As fast as possible without raising the guests' latency, which is measured.
    #[default]
    Auto,
    /// As fast as the disks and the link allow, even if guests become slow.
    Unlimited,
    /// At most this many bytes a second. The value is never 0.
    BytesPerSecond(u64),
}

impl MaxRate {
    /// The limit as the engine takes it.
    pub fn resync_rate(self) -> ResyncRate {
        match self {
            Self::Auto => ResyncRate::Auto,
            Self::Unlimited => ResyncRate::Unlimited,
            Self::BytesPerSecond(rate) => {
                NonZeroU64::new(rate).map_or(ResyncRate::Auto, ResyncRate::BytesPerSecond)
            }
        }
    }

    /// The limit in bytes a second, if it is one.
    pub fn limit(self) -> Option<u64> {
        match self {
            Self::Auto | Self::Unlimited => None,
            Self::BytesPerSecond(rate) => Some(rate),
        }
    }
}
