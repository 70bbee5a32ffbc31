//! The answers to `why` and `quorum show`: the schemas `twinblk.why/1` and `twinblk.quorum/1`.
//!
//! Within `/1` fields are only added. `None` is JSON `null` and means unknown or not applicable.
//!
//! Both explain the quorum protocol to an operator. Three *voters*, both hosts and the arbitrator, agree by majority on
//! each resource's *view*: which node is Primary, and which replicas are in sync. A *ballot* numbers one attempt to
//! change it, as in Paxos. A Primary serves under a *lease*, which its peer renews by answering *beacons*, the UDP
//! heartbeats. The *grant* is that lease as the peer measures it: until it ends, the peer does not take over.
//!
//! An *order* is an operator's command, such as `primary`, and a *proposal* is a node's attempt to have the voters
//! accept a new view. Each voter records its votes in its *voter store*.

use serde::{Deserialize, Serialize};

use super::history::HistoryEntry;
use super::status::{GuestStatus, PlacementStatus};
use replicator::types::Failover;

/// Value of [`WhyReport::schema`].
pub const WHY_SCHEMA: &str = "twinblk.why/1";

/// Value of [`QuorumReport::schema`].
pub const QUORUM_SCHEMA: &str = "twinblk.quorum/1";

/// The relation of a node to a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeRelation {
    /// It is Primary.
    Primary,
    /// The other node is Primary, and is alive.
    Secondary,
    /// Nothing prevents it from becoming Primary: it is about to.
    Proposing,
    /// Something prevents it that may pass without an operator.
    Waiting,
    /// It waits for an operator's order, and nothing else is in the way.
    AwaitsOrder,
    /// Something prevents it, and waiting does not help.
    Blocked,
}

/// Why a node is Primary of a resource or is not.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WhyReport {
    /// [`WHY_SCHEMA`].
    pub schema: String,
    /// When the report was made, as [`super::rfc3339_seconds`].
    pub generated: String,
    /// The node that the report is about, and which made it.
    pub node: String,
    /// The resource.
    pub resource: String,
    /// The short answer.
    pub verdict: NodeRelation,
    /// The answer in one sentence, without a full stop.
    pub summary: String,
    /// What must hold, in the order in which it is checked.
    pub preconditions: Vec<PreconditionReport>,
    /// The newest view that the node knows.
    pub view: Option<ViewReport>,
    /// The voters as the node sees them.
    pub voters: Vec<VoterReport>,
    /// Votes needed to change a view.
    pub votes_needed: u8,
    /// The lease that the node has from its peer while it is Primary.
    pub lease: LeaseReport,
    /// The grant that its peer has from it.
    pub grant: GrantReport,
    /// Whether the node takes over automatically.
    pub failover: Failover,
    /// The order that the node is carrying out.
    pub order: Option<String>,
    /// The proposal that is being decided.
    pub proposal: Option<String>,
    /// Why the last proposal failed, if nothing has happened since.
    pub last_abort: Option<String>,
    /// What its peer last reported, while it is heard.
    pub peer: Option<PeerReport>,
    /// What would be lost if the node were made Primary by force now, in words.
    pub force_loses: String,
    /// The known part of `force_loses` in bytes; more may be lost.
    pub force_loses_bytes: Option<u64>,
    /// Whether the resource is on its preferred node, or why not; `None` without a preferred node.
    pub placement: Option<PlacementStatus>,
    /// The guest of the resource, if one is bound.
    pub guest: Option<GuestStatus>,
    /// The newest decisions that the node has noted, oldest first.
    pub history: Vec<HistoryEntry>,
    /// Commands that help, most likely first; empty when nothing needs help.
    pub help: Vec<String>,
}

/// One precondition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreconditionReport {
    /// Its name, which never changes.
    pub name: String,
    /// Whether it holds; `None`: it does not apply at present.
    pub met: Option<bool>,
    /// The evidence, in words.
    pub text: String,
}

/// A view for people.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewReport {
    /// Its number.
    pub number: u64,
    /// Whether it is known to be committed.
    pub committed: bool,
    /// The node that it names Primary.
    pub primary: String,
    /// The nodes that it names in sync.
    pub in_sync: Vec<String>,
    /// An operator stopped the resource: no node becomes Primary automatically.
    pub held: bool,
    /// Acknowledged writes may be missing.
    pub lossy: bool,
    /// The kind of change that made this view, such as `Founded` for the first one, or `TookOver`.
    pub cause: String,
}

/// One voter as a node sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VoterReport {
    /// Its name.
    pub node: String,
    /// `data` or `arbitrator`.
    pub role: String,
    /// Identity of its voter store in hexadecimal; `None` while it was never heard.
    pub id: Option<String>,
    /// Whether it has answered recently.
    pub seen: bool,
    /// Time since its last answer; `None`: none since the daemon started.
    pub last_seen_seconds: Option<f64>,
    /// Round trip of its last answer.
    pub rtt_seconds: Option<f64>,
    /// On how many paths something arrived from it recently.
    pub paths_up: u8,
}

/// The lease that a Primary has from its peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LeaseReport {
    /// Whether the node needs it to serve, because the view counts on the peer.
    pub needed: bool,
    /// Whether it is needed and has expired, so that guests wait.
    pub lapsed: bool,
    /// How much longer it lasts; `None` without one.
    pub remaining_seconds: Option<f64>,
}

/// The grant that a node has given to its peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GrantReport {
    /// How long this node has still promised its peer not to take over; `None` if there is no such promise.
    pub remaining_seconds: Option<f64>,
    /// Whether the grant is only assumed, because the daemon has just started and may have given one before.
    pub boot_wait: bool,
    /// The highest view number that this node refuses for good. A node seals the old Primary's view before it takes
    /// over, so that it never grants a lease for that view again.
    pub seal: u64,
}

/// What the beacons of a peer say about the resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerReport {
    /// Its name.
    pub node: String,
    /// Whether the resource is up there.
    pub up: bool,
    /// Whether the peer serves it.
    pub active: bool,
    /// Whether a replica is attached there.
    pub attached: bool,
    /// The newest view it knows.
    pub view: u64,
}

/// The voters, and what the answering one has recorded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QuorumReport {
    /// [`QUORUM_SCHEMA`].
    pub schema: String,
    /// When the report was made, as [`super::rfc3339_seconds`].
    pub generated: String,
    /// The node that answers.
    pub node: String,
    /// Name of the cluster.
    pub cluster: String,
    /// Whether a majority is seen.
    pub quorum: bool,
    /// Voters seen, this node included.
    pub votes_seen: u8,
    /// Votes needed to change a view.
    pub votes_needed: u8,
    /// All configured voters.
    pub voters: Vec<VoterReport>,
    /// Why this node's own votes are not recorded; `None` while they are.
    pub store_error: Option<String>,
    /// The deadlines in force.
    pub timing: TimingReport,
    /// What the loss of one more voter would mean, a sentence without a full stop.
    pub outlook: String,
    /// The resources of which this voter has a record, ordered by name.
    pub resources: Vec<BallotReport>,
}

/// The timing profile and what follows from it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TimingReport {
    /// `fast`, `default` or `relaxed`.
    pub profile: String,
    /// Time between beacons.
    pub beacon_seconds: f64,
    /// Silence after which a Primary goes on without its peer.
    pub suspicion_seconds: f64,
    /// How long a Primary may serve after its last answered beacon.
    pub lease_seconds: f64,
    /// How long its peer waits after the last beacon before it takes over.
    pub grant_seconds: f64,
    /// The meaning of these deadlines, in sentences without full stops.
    pub words: Vec<String>,
}

/// What one voter recorded about one resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BallotReport {
    /// Name of the resource; on the arbitrator, which knows no names, its id.
    pub resource: String,
    /// The voter accepts no ballot lower than this one: `round.node.incarnation`.
    pub promised: String,
    /// The ballot of the view that it accepted last.
    pub accepted: Option<String>,
    /// The view that it accepted last.
    pub accepted_view: Option<ViewReport>,
    /// The newest view it knows to be committed.
    pub committed_view: Option<u64>,
    /// Names of the voters that this view counts.
    pub recorded: Vec<String>,
    /// The highest view number for which this voter grants no lease any more, since it has begun a takeover.
    pub seal: u64,
}
