//! The inputs of the controller, the I/O-free state machine that decides which node serves each replicated resource. It
//! reads no socket, disk or clock, so the daemon passes in every event as an [`Input`]. For example, when the peer's
//! disk fails, the resource's *engine* (its data path) reports [`EngineReport::PeerDiskFailed`], and the controller
//! asks the voters to remove the peer from the in-sync set.
//!
//! A [`Command`] is an operator's command. A *view* is the three voters' numbered record of the Primary (the *Primary
//! of record*) and the in-sync replicas (`in_sync`). An Add puts a replica into `in_sync`, and a Leave takes out the
//! Primary's own. A *hold* is a view in which no node promotes itself. A *session* is one replication connection.
//!
//! An *order* is one issued [`Command`]. Replicas are *equal* if they hold the same data. A node that takes over first
//! *seals* the old view: it durably records that view's number, the *seal*, and from then on refuses every view up to
//! it, so that the old Primary cannot continue. R18, R19 and R23 are numbered safety rules in docs/dev/rules.md.

use replicator::types::{
    AddId, Instant, NodeId, OpId, QuiesceId, ReplicaId, ResourceId, ViewNumber,
};
pub use replicator::types::{ReplicaFacts, ReplicaMark};

use super::Configured;
use super::promotion::consent::Reply;
use super::wire::header::Header;
use super::wire::health::Health;
use super::wire::message::Datagram;

/// One input of [`super::Controller::handle`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A datagram of this cluster arrived and was decoded.
    Received {
        /// Index of the configured path (address pair) by which it came.
        path: u8,
        /// The datagram; its header names the sender.
        datagram: Datagram,
    },
    /// A datagram arrived in a version that this node does not speak, or authenticated with other keys than its own.
    NotUnderstood {
        /// Its header, which every version can read. Without the right keys, anybody may have made it.
        header: Header,
    },
    /// The write of a record asked for by [`super::Action::Persist`] has ended. Exactly once per action.
    Persisted {
        /// Id of the write.
        op: OpId,
        /// Whether the record is durable.
        ok: bool,
    },
    /// The engine of a resource reports something.
    Engine {
        /// The resource.
        resource: ResourceId,
        /// The report.
        report: EngineReport,
    },
    /// An operator, or the daemon for one, orders something; answered by [`super::Action::OrderDone`].
    Order {
        /// Id of the order, chosen by the caller.
        order: OrderId,
        /// The resource.
        resource: ResourceId,
        /// The order.
        what: Command,
        /// When to give up if the order still has to wait for something.
        deadline: Instant,
    },
    /// The configuration changed: these are all resources configured on this node. Any other is down here from now
    /// on; its record stays, since other nodes may ask for it.
    Configured(Vec<Configured>),
    /// What this node may do automatically has changed.
    Automation(Automation),
    /// The state of this node's disks has changed. The other nodes are told.
    Health(Health),
    /// An operator wants the peer to take over this resource, or to serve it from its disk. If only flap damping keeps
    /// the peer out of `in_sync`, it is added now.
    PeerNeeded(ResourceId),
    /// Whether this node needs the consent of the `pre-promote` hook before it becomes Primary. At first it does not.
    Asks(bool),
    /// The hook has answered about a promotion, or an operator has waived its consent.
    Consent {
        /// The resource.
        resource: ResourceId,
        /// The answer.
        reply: Reply,
    },
    /// This process is about to stop, and must not become Primary any more. Its peer may be stopping, too, and hand
    /// over: a takeover would then mark the peer's replica as stale, although both are equal.
    Stopping,
    /// The time of [`super::Controller::next_deadline`] has come.
    Tick,
}

/// The automatic actions that an operator has disabled on a node. The node keeps serving its resources, also after a
/// restart. It also obeys commands, and takes over from a peer that hands over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Automation {
    /// The node takes nothing over, because somebody will work on it.
    pub standby: bool,
    /// No resource changes its node: this one takes nothing over, and hands nothing over when it stops.
    pub maintenance: bool,
    /// Nothing begins automatically: as in maintenance, and also no guest that ended is started again and no verify
    /// begins by schedule.
    pub frozen: bool,
}

impl Automation {
    /// Whether automatic failovers and moves are disabled, so that only an operator moves a resource.
    pub fn forbids_automatic_moves(self) -> bool {
        self.maintenance || self.frozen
    }
}

/// Id of an order, chosen by the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OrderId(pub u64);

/// What an operator, or the daemon on an operator's behalf, can order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// Make this node Primary. Done when the view is committed and the engine was activated.
    Primary,
    /// Make this node Primary over the data that it has, whatever the view and the voters say. The operator knows
    /// what that gives up, and that the other node does not serve. Refused while the other node is heard as Primary.
    Force,
    /// Demote this node, and let no node promote itself. Done when the hold is committed; at once on a node that is
    /// not the Primary of record.
    Secondary,
    /// This process is about to stop: step down after a flush, and let the peer take over at once. No hold is
    /// recorded. Done when the peer's view is known, or at once if this node does not serve or the peer could not
    /// take over.
    HandOver,
    /// Make the peer Primary instead of this node, which keeps running: step down after a flush, and let the peer
    /// take over at once. If it does not, this node serves again. No hold is recorded. Done when the peer's view is
    /// known.
    Move,
    /// An operator confirms that the peer is dead. This node then need not wait for the peer's lease to expire, until
    /// the peer is heard again. Refused while the peer is heard. Done at once.
    Fenced,
    /// Give a voter whose store is new its vote back; both others must agree. Ordered on the Primary of record,
    /// active or not. Done when the view records the id with which the voter answers.
    ReadmitVoter(NodeId),
    /// End the vote of a voter that is lost permanently; the first new one that is met in its place gets the vote.
    /// Refused while the old one is there and votes. Done when the vote has ended or, if a new one is there already,
    /// has passed to it.
    ReplaceVoter(NodeId),
    /// Let the resource take part on this node, also after restarts. On the Primary of record this ends a hold. Done
    /// when it is recorded.
    Up,
    /// Let the resource take no part on this node; a Primary is demoted first. Done when it is recorded: then the
    /// daemon detaches the disk and closes the export.
    Down,
    /// Remove the resource: no node serves it any more, and its name is free for another one. Refused while a node
    /// serves it or may begin to. Done when its last view is committed.
    End,
    /// Remove the resource's last volume, by shrinking the resource to `blocks` blocks. Refused while a node serves it
    /// or may begin to, and if `about` is not the newest view: a guest may have been served since the caller checked
    /// that view. Done when the view with the smaller size is committed.
    Shorten {
        /// The total size of the remaining volumes, in blocks.
        blocks: u64,
        /// The view in which the caller has found the last volume unused.
        about: ViewNumber,
    },
}

impl Command {
    /// The order as it is typed, without its arguments.
    pub fn word(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Force => "primary --force",
            Self::Secondary => "secondary",
            Self::Up => "up",
            Self::Down => "down",
            Self::HandOver => "hand over",
            Self::Fenced => "confirm-fenced",
            Self::Move => "move",
            Self::ReadmitVoter(_) => "voter readmit",
            Self::ReplaceVoter(_) => "voter replace",
            Self::End => "remove",
            Self::Shorten { .. } => "volume del",
        }
    }
}

/// What an engine reports about its replica and its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EngineReport {
    /// Facts about the attached replica. Sent after the attach and whenever one of them changes.
    Replica(ReplicaFacts),
    /// The backing device was detached.
    Detached,
    /// A session with the peer began: its handshake is done.
    Connected {
        /// The peer's replica, if it has one.
        peer_replica: Option<ReplicaId>,
    },
    /// Answer to [`super::EngineCommand::Activate`]: there is no replica to serve from any more.
    NotActivated {
        /// The view in which it should have served.
        view: ViewNumber,
    },
    /// The session ended.
    Disconnected,
    /// The in-sync peer does not answer, is not equal or has no session: guests wait until it is back or removed.
    PeerLost,
    /// The lost peer answers again in the same session, and is equal.
    PeerBack,
    /// The peer reported that its disk failed.
    PeerDiskFailed,
    /// An operator disconnects the peer or discards its data. It must leave `in_sync`, and stays equal until then.
    PeerGivesUpData,
    /// The peer lacks acknowledged writes (protocol A). It must leave `in_sync` before it is made equal.
    PeerBehind,
    /// The peer has caught up before it was removed for its lag.
    PeerCaughtUp,
    /// The view lists the peer as in sync, but the peer has no record of the Add that was committed. This replica is
    /// the only good one, whatever its state.
    PeerUnprepared,
    /// The local device failed.
    DiskFailed,
    /// The local device failed, and the peer, which has the only replica left, restarted without acknowledged
    /// writes.
    PeerLostWrites,
    /// The resync is complete: an Add may begin.
    ResyncDone,
    /// Answer to [`super::EngineCommand::BeginAdd`]: every new write waits for the peer, all earlier writes are on both
    /// disks, no block is dirty, and the peer has recorded the Add. Only the voters' decision is left (R19).
    AddPrepared {
        /// The view for which it is prepared.
        view: ViewNumber,
        /// Id of the replica that this view must name.
        replica: ReplicaId,
        /// The attempt that is answered.
        attempt: AddId,
    },
    /// The Add is aborted for now: the answer to [`super::EngineCommand::BeginAdd`], or sent later, after
    /// `AddPrepared`.
    AddAborted {
        /// The attempt that is answered.
        attempt: AddId,
    },
    /// The peer recorded that its replica is the only one that counts: a Leave may be proposed as this view (R18).
    LeavePrepared {
        /// The view for which it is prepared.
        view: ViewNumber,
    },
    /// Both replicas durably have the blocks of a larger volume: the new size may be proposed as this view.
    ResizePrepared {
        /// The view for which it is prepared.
        view: ViewNumber,
        /// Size of the larger volume in blocks.
        size_blocks: u64,
    },
    /// Answer to [`super::EngineCommand::Drain`]: before a takeover, the engine has closed the session with the old
    /// Primary, and its disk operations have ended.
    Drained {
        /// The view that the takeover seals, repeated from [`super::EngineCommand::Drain`].
        seal: ViewNumber,
        /// Whether every acknowledged write is on this disk; `false` vetoes the takeover.
        ok: bool,
    },
    /// Answer to this [`super::EngineCommand::Quiesce`] and to earlier ones: everything is durable, and new requests
    /// wait.
    Quiesced(QuiesceId),
    /// A fact that must survive the loss of the replica's own disk (R23). Answered by
    /// [`super::EngineCommand::MarkDone`].
    Mark {
        /// Id that the answer repeats.
        op: OpId,
        /// The fact.
        mark: ReplicaMark,
    },
}
