//! The rules that find the problems of one resource for `status`, and the helpers that they share.
//!
//! A rule is a pure function from [`Facts`], one node's status of the resource, to an optional [`Text`]: a sentence and
//! advice. The table in `rules.rs` gives each rule its error id and its precedence.
//!
//! The *view* is the cluster's majority-agreed record of which node is Primary and which replicas are in sync. A
//! resource is *held* after an operator has demoted it. *Beacons* are the UDP heartbeats between nodes, which can
//! arrive while the *session*, the resource's TCP connection, is down.
//!
//! In `advice!`, a string in brackets is a command, and `[node => …]` names the node on which to run it.

pub(super) mod disks;
pub(super) mod guest;
pub(super) mod held;
pub(super) mod peer;
pub(super) mod presence;
pub(super) mod resync;
pub(super) mod unserved;
pub(super) mod votes;

use super::advice::{Advice, advice};
use super::node::links;
use crate::PoolStatus;
use crate::catalogue::Code;
use crate::status::{ClusterStatus, PeerStatus, ResourceStatus, Status};
use replicator::types::{ConnectionState, ReplicationState, Role};

/// How long a session may be interrupted before that is a problem. Each change of roles makes a new one, within a
/// few round trips, or after one refused connection at worst.
const RECONNECT_SECONDS: f64 = 1.0;

/// The same for a peer whose heartbeats say that the resource is up there. After a start or a change of roles, slow
/// hosts need seconds to connect.
const RECONNECT_ALIVE_SECONDS: f64 = 5.0;

/// How old the last beacon of a node may be for the node to count as running: more than two beacon intervals of the
/// slowest profile.
const HEARD_SECONDS: f64 = 2.0;

/// After this time without any change, a transient state counts as stalled.
const STALL_SECONDS: f64 = 30.0;

/// The result of a rule that applies: a sentence that says what is wrong, and advice.
pub(crate) struct Text {
    pub(super) what: String,
    /// What the operator should do. `None` if the state ends by itself.
    pub(super) advice: Option<Advice>,
}

impl Text {
    fn new(what: impl Into<String>, advice: Advice) -> Self {
        let (what, advice) = (what.into(), Some(advice));
        Self { what, advice }
    }

    /// Appends the sentence of `other` to this one, and puts its advice before this one's.
    pub(super) fn include(&mut self, other: Self) {
        self.what = format!("{}; {}", self.what, other.what);
        self.advice = match (other.advice, self.advice.take()) {
            (Some(first), Some(second)) => Some(advice!(first "; " second)),
            (first, second) => first.or(second),
        };
    }
}

/// One node's knowledge of one resource: the name of the reporting `node`, and the relevant parts of its status.
#[derive(Clone, Copy)]
pub(crate) struct Facts<'a> {
    node: &'a str,
    cluster: &'a ClusterStatus,
    resource: &'a ResourceStatus,
    peer: &'a PeerStatus,
    pools: &'a [PoolStatus],
}

impl<'a> Facts<'a> {
    pub(super) fn new(status: &'a Status, resource: &'a ResourceStatus) -> Option<Self> {
        Some(Self {
            node: &status.node,
            cluster: &status.cluster,
            resource,
            peer: resource.peers.first()?,
            pools: &status.pools,
        })
    }

    /// The names of the resource, this node and its peer.
    fn names(self) -> (&'a str, &'a str, &'a str) {
        (&self.resource.name, self.node, &self.peer.node)
    }

    /// The names of the Primary and the Secondary, provided that one node serves.
    fn names_by_role(self) -> (&'a str, &'a str) {
        match self.is_primary() {
            true => (self.node, &self.peer.node),
            false => (&self.peer.node, self.node),
        }
    }

    fn is_primary(self) -> bool {
        self.resource.is_primary()
    }

    fn is_view_primary(self, node: &str) -> bool {
        self.resource.view_primary.as_deref() == Some(node)
    }

    fn is_in_sync(self, node: &str) -> bool {
        self.resource.in_sync.iter().any(|name| name == node)
    }

    fn has_only_copy(self, node: &str) -> bool {
        self.resource.in_sync == [node]
    }

    /// Whether the resource has never had a Primary. A missing view alone does not prove that: a node that hears no
    /// voter knows no view, while its peer may serve.
    fn is_new(self) -> bool {
        self.resource.view.is_none() && self.peer.role != Role::Primary
    }

    /// Whether some node should serve the resource.
    fn is_wanted(self) -> bool {
        !self.is_new() && !self.resource.held
    }

    fn is_connected(self) -> bool {
        self.peer.is_connected()
    }

    fn is_connecting(self) -> bool {
        self.peer.connection == ConnectionState::Connecting
    }

    /// Whether the peer's daemon runs although the session is lost. Only a beacon from after the loss shows that, since
    /// the last beacon of a daemon that has just died is recent, too.
    fn hears_peer(self) -> bool {
        let since = self.peer.disconnected_seconds.unwrap_or(f64::INFINITY);
        is_below(self.peer.last_seen_seconds, HEARD_SECONDS.min(since))
    }

    /// Whether the arbitrator receives the peer's beacons; `None` if this node cannot know.
    fn arbitrator_hears_peer(self) -> Option<bool> {
        let arbitrator = self.cluster.arbitrator.as_ref()?;
        arbitrator.hears_peer.filter(|_| arbitrator.seen)
    }

    /// Whether the peer was connected a moment ago and is expected back, which is not worth mentioning yet.
    fn reconnects(self) -> bool {
        let is_alive = self.peer.up == Some(true) && self.hears_peer();
        self.is_connecting()
            && self.peer.refused.is_none()
            && (is_below(self.peer.disconnected_seconds, RECONNECT_SECONDS)
                || is_alive && is_below(self.peer.degraded_seconds, RECONNECT_ALIVE_SECONDS))
    }

    /// Whether nothing has changed for [`STALL_SECONDS`], although replication is neither paused nor left behind on
    /// purpose.
    fn is_stalled(self) -> bool {
        use ReplicationState::{Ahead, Behind, PausedSyncS, PausedSyncT};
        let mut states = self.peer.volumes.iter().map(|volume| volume.replication);
        (self.resource.unchanged_seconds).is_some_and(|seconds| seconds >= STALL_SECONDS)
            && !states.any(|state| matches!(state, Ahead | Behind | PausedSyncS | PausedSyncT))
    }

    /// Describes `what` as the effect of a blocked link to the peer, such as a firewall that passes only one of TCP and
    /// UDP. `None` if no link is known to be blocked.
    fn explain_by_blocked_link(self, what: &str) -> Option<Text> {
        let other = self.cluster.other_node(&self.peer.node)?;
        // Only one of the nodes dials, so data may flow although TCP is blocked in the other direction.
        let link = links::to(self.node, self.cluster, other);
        match link.filter(|link| !(self.is_connected() && link.is(Code::TcpBlocked))) {
            Some(link) => Some(Text {
                what: format!("{what}; {}", link.what),
                advice: (link.next.into_iter()).reduce(|first, next| advice!(first "; " next)),
            }),
            None if self.is_connected() && !other.seen => Some(Text::new(
                format!(
                    "{what}; {} is connected by TCP, but does not answer by UDP",
                    other.node
                ),
                advice!(
                    "if this lasts, allow UDP as well as TCP between the nodes in their firewalls"
                ),
            )),
            None => None,
        }
    }

    /// Describes a state that ends automatically, unless the link is blocked or it has stalled.
    fn transient(self, what: String) -> Text {
        let name = &self.resource.name;
        match self.explain_by_blocked_link(&what) {
            Some(text) => text,
            None if self.is_stalled() => {
                self.stalled(&what, advice!("and: "["twinadm why {name}"]))
            }
            None => Text { what, advice: None },
        }
    }

    /// Describes `what` as making no progress. `further` is advice to follow the general one.
    fn stalled(self, what: &str, further: Advice) -> Text {
        let (name, _, peer) = self.names();
        Text::new(
            format!("{what}; there was no progress for over {STALL_SECONDS} s"),
            advice!("see what the other node waits for: " [peer => "twinadm status {name} --node {peer}"] "; " further),
        )
    }
}

fn is_below(seconds: Option<f64>, limit: f64) -> bool {
    seconds.is_some_and(|seconds| seconds < limit)
}
