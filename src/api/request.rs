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
    /// How long the client is willing to wait for what can still arrive; absent: the verb's default.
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

/// What a connection of a live migration carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TunnelStream {
    /// Calls to the target's libvirt.
    Libvirt,
    /// The guest's memory, for the target's QEMU.
    Memory,
}

/// Time between the answer to a drill order and the drill: the answer must still get out.
pub const DRILL_DELAY: Duration = Duration::from_millis(300);

/// Whether a node may be cut off for this long. In a shorter time possibly no beacon is missed, and nobody waits
/// for longer.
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
    /// As fast as the disks and the link allow, whatever guests feel.
    Unlimited,
    /// At most this many; not 0.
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
