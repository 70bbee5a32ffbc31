//! The outputs of the controller, the I/O-free state machine that decides which node serves each replicated resource:
//! the [`Action`]s that the daemon must carry out, and the snapshots that `twinadm status` shows. For example, a
//! takeover yields `Send` and `Persist` actions for the votes, a `Drain` and then an `Activate` command for the
//! *engine* (the resource's data path), and events for the log.
//!
//! A *view* is the three voters' numbered record of the Primary and the in-sync replicas. An Add puts a replica into
//! the in-sync set, a Remove takes the peer out, and a Leave takes out the Primary's own. A *lease* is the Primary's
//! right to serve while its peer has promised not to take over. A node that takes over *seals* the old view, and
//! refuses it for good. A *beacon* is a heartbeat, and an *order* is an operator's command. R8, F18 and the like cite
//! docs/dev/rules.md.
//!
//! A resource is *founded* by its first view, and *held* while an operator has stopped it. The voters keep the view in
//! a Paxos-style *register*. A node is *active* while it really serves as Primary.

use core::time::Duration;

use replicator::types::{
    Activation, AddId, Ailment, CommittedView, Instant, NodeId, OpId, QuiesceId,
    ReplicationProtocol, ResourceId, View, ViewNumber, VoterId,
};

use super::consensus::record::VoterRecord;
use super::consensus::view::{Abort, ProposalKind};
use super::input::OrderId;
use super::order::{Done, OrderRefusal};
use super::promotion::consent::Question;
use super::wire::message::Datagram;

/// One effect, appended in order by [`super::Controller::handle`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(
    clippy::large_enum_variant,
    reason = "the vector of actions is reused, and boxing a record would allocate for each vote"
)]
pub enum Action {
    /// Send on every configured path to that node. May be lost, doubled and reordered.
    Send {
        /// The receiver.
        to: NodeId,
        /// The datagram; encodes to at most [`super::wire::message::DATAGRAM_LEN_MAX`] bytes.
        datagram: Datagram,
    },
    /// Replace the resource's record in the voter store, durably, and answer with
    /// [`super::Input::Persisted`]. At most one per resource is outstanding.
    Persist {
        /// Id that the completion repeats.
        op: OpId,
        /// The resource to which the record belongs.
        resource: ResourceId,
        /// The whole record.
        record: VoterRecord,
    },
    /// Give a command to the engine of a resource.
    Engine {
        /// The resource.
        resource: ResourceId,
        /// The command.
        command: EngineCommand,
    },
    /// An order ended.
    OrderDone {
        /// The order.
        order: OrderId,
        /// Its result.
        result: Result<Done, OrderRefusal>,
    },
    /// Something for the log, `events2` and metrics.
    Event(ControllerEvent),
}

/// A command to an engine. `src/quorum/engine_adapter.rs` turns it into an input of the engine, which the controller
/// does not know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EngineCommand {
    /// Serve (R8). Always followed by a `Lease` once the peer granted one.
    Activate(Activation),
    /// Stop serving, and never answer what is in flight (R9).
    StepDown,
    /// This node's own proposal was committed.
    Committed(CommittedView),
    /// Others committed a newer view. It may only restrict the engine, never let it serve.
    Learned(View),
    /// The lease of the present activation has a new end.
    Lease {
        /// On this node's clock.
        until: Instant,
    },
    /// Close the sessions of views up to `seal`, write to the disk what was acknowledged, and report `Drained`
    /// (R13).
    Drain {
        /// The view being sealed.
        seal: ViewNumber,
    },
    /// Prepare an Add as this view (R19), report `AddPrepared` or `AddAborted`.
    BeginAdd {
        /// The view that will be proposed.
        view: ViewNumber,
        /// To be named in the answers.
        attempt: AddId,
    },
    /// The Leave or Add that the engine prepares or has prepared was not committed and never will be. An Add under
    /// way is answered by `AddAborted`.
    ProposalAborted,
    /// Make everything durable and hold new requests, report `Quiesced`.
    Quiesce(QuiesceId),
    /// Cancel this `Quiesce`, and resume the held requests. Its answer may already be in flight.
    Unquiesce(QuiesceId),
    /// The resource is configured with another protocol. The controller already decides by the new one.
    Protocol(ReplicationProtocol),
    /// The fact that the engine reported with `Mark` is durable in the voter store, or could not be written.
    MarkDone {
        /// Id from the engine's report.
        op: OpId,
        /// Whether it is durable.
        ok: bool,
    },
}

/// The evidence that a Primary has stopped serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// The Primary said so itself.
    HandedOver,
    /// An operator confirmed that it is dead.
    Fenced,
    /// It was silent for longer than any lease it may hold.
    Silence,
}

/// Why a Primary stops being one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepDownReason {
    /// A newer view names another Primary, or is held.
    Superseded,
    /// The peer sealed this view (F18). This node at once proposes to resume in a new one.
    Refused,
    /// An operator's order.
    Ordered,
    /// Its replica failed or was detached, and the peer's cannot be used instead.
    NoReplica,
    /// Its own disk failed, and the peer's lost acknowledged writes (R17).
    WritesLost,
}

/// An event for the operator. One without a resource concerns the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControllerEvent {
    /// This node became Primary.
    Activated {
        /// The resource.
        resource: ResourceId,
        /// The view in which it serves.
        view: View,
    },
    /// This node is Primary no more.
    SteppedDown {
        /// The resource.
        resource: ResourceId,
        /// The reason.
        reason: StepDownReason,
    },
    /// This node knows a newer committed view, by its own commit or from others.
    ViewChanged {
        /// The resource.
        resource: ResourceId,
        /// The view.
        view: View,
    },
    /// The active Primary's lease has expired: guest I/O is suspended until it is renewed or a Remove commits.
    LeaseLapsed {
        /// The resource.
        resource: ResourceId,
    },
    /// An expired lease was renewed.
    LeaseReturned {
        /// The resource.
        resource: ResourceId,
    },
    /// A takeover began: from now on this node refuses all views up to `seal`.
    Sealed {
        /// The resource.
        resource: ResourceId,
        /// The highest refused view.
        seal: ViewNumber,
        /// The evidence that its Primary has stopped serving.
        evidence: Evidence,
    },
    /// The replica itself forbade its promotion (R10, R13).
    Vetoed {
        /// The resource.
        resource: ResourceId,
    },
    /// There is a new [`ResourceSnapshot::question`].
    ConsentWanted {
        /// The resource.
        resource: ResourceId,
    },
    /// A proposal turned out not to apply to the view the register holds.
    Aborted {
        /// The resource.
        resource: ResourceId,
        /// The kind of the proposal.
        kind: ProposalKind,
        /// The reason.
        reason: Abort,
    },
    /// The voter store could not write a record, so this voter does not answer about the resource. Writing is tried
    /// again, but this event repeats only after [`Self::StoreReturned`].
    StoreFailed {
        /// The resource.
        resource: ResourceId,
    },
    /// The voter store can write records again.
    StoreReturned {
        /// The resource.
        resource: ResourceId,
    },
    /// The peer has announced a planned restart of its daemon, or this node has stopped waiting for one. The daemon
    /// must record this durably, and answer with [`super::restart::note_recorded`]. Without an answer no restart is
    /// confirmed.
    PeerRestart {
        /// Whether this node waits for the restart.
        is_awaited: bool,
    },
    /// A voter answers again.
    NodeSeen {
        /// The voter's node.
        node: NodeId,
    },
    /// A voter does not answer any more.
    NodeLost {
        /// The voter's node.
        node: NodeId,
    },
    /// Two different views have the same number, or a majority of the voters does not know a committed view. Neither
    /// can happen without a fault, so a person must find the cause.
    Contradiction {
        /// The resource.
        resource: ResourceId,
        /// The view number concerned.
        view: ViewNumber,
    },
    /// No higher round is left, so this node cannot decide anything any more. Only a forged or damaged ballot
    /// explains this; a person must find the cause.
    RoundsExhausted {
        /// The resource.
        resource: ResourceId,
    },
}

/// State of one resource as the controller sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceSnapshot {
    /// The resource is `up` on this node.
    pub up: bool,
    /// This node is Primary.
    pub activated: bool,
    /// The newest committed view known, if the resource was founded.
    pub view: Option<View>,
    /// Whether the attached replica is left over from a removed resource of that name.
    pub removed: bool,
    /// Time left of the lease; `None` when not activated or when none is needed (solo).
    pub lease_remaining: Option<Duration>,
    /// The lease is needed and has expired: guest I/O is suspended (`suspended:quorum`).
    pub lease_lapsed: bool,
    /// Whether the order `primary` would succeed here now. `false` on an active node.
    pub may_promote: bool,
    /// What would prevent that order; empty on an active node.
    pub blockers: Vec<Blocker>,
    /// The first reason why this node would not take over by itself if the peer died now.
    pub takeover_blocker: Option<Blocker>,
    /// The question to the `pre-promote` hook that waits for [`super::Input::Consent`].
    pub question: Option<Question>,
    /// The proposal being decided.
    pub proposal: Option<ProposalKind>,
    /// Why the last proposal was aborted, unless a view was committed since.
    pub last_abort: Option<(ProposalKind, Abort)>,
    /// The node whose disk is waited for: the other node lost acknowledged writes, and that disk may have kept them. No
    /// node serves meanwhile.
    pub awaited_disk: Option<NodeId>,
    /// What the peer's last beacon said about the resource, if it is heard.
    pub peer: Option<PeerClaim>,
    /// What the peer says is wrong with the disk of its replica.
    pub peer_disk: Option<Ailment>,
    /// Flap damping: how much longer the connection must stay up before a peer that was lost repeatedly is added.
    pub hold_off: Option<Duration>,
    /// Since when the peer could have taken over from this active node at any moment: in sync, connected, and ready
    /// according to its beacons. `None` if it could not do so now.
    pub peer_ready_since: Option<Instant>,
    /// Whether each voter, by [`NodeId`], answers with another store id than the view records. Such a voter has lost
    /// its stored votes, and no longer counts.
    pub forgot: [bool; 3],
    /// The first reason why a move to the peer would be refused; `None` also on a node that is not active.
    pub move_blocker: Option<Blocker>,
    /// How many voters are seen whose vote the newest view counts.
    pub votes_seen: usize,
}

/// What the peer's beacons say about a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerClaim {
    /// The resource is `up` on the peer.
    pub up: bool,
    /// The peer is Primary.
    pub active: bool,
    /// A usable replica is attached on the peer.
    pub attached: bool,
    /// The disk of that replica works, and its record allows its promotion.
    pub eligible: bool,
    /// The peer served in this view, and will never serve in it again.
    pub handed_over: bool,
    /// The newest view that the peer knows.
    pub view: ViewNumber,
}

/// State of the node as the controller sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSnapshot {
    /// By [`NodeId`]; this node counts as seen.
    pub voters: [VoterSnapshot; 3],
    /// How many of the configured voters are seen.
    pub voters_seen: usize,
    /// How many are configured: 3, or 2 without an arbitrator.
    pub voters_total: usize,
    /// Whether a majority (2) is seen.
    pub quorum: bool,
}

/// What is known of one voter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VoterSnapshot {
    /// Whether there is such a voter.
    pub configured: bool,
    /// Whether it answered recently.
    pub seen: bool,
    /// Whether it answers, but from an older copy of its state directory or of its machine's memory. Such answers do
    /// not count, so it is not seen.
    pub from_copy: bool,
    /// Time since its last answer; `None` if it never answered this process.
    pub last_seen: Option<Duration>,
    /// Round trip of the last answered beacon.
    pub rtt: Option<Duration>,
    /// Bit n is set if path n recently delivered something from it.
    pub paths_up: u8,
    /// Bit n is set if path n no longer delivers anything from it while another path does.
    pub paths_silent: u8,
    /// Whether it is a data node whose daemon has another timing than this one.
    pub other_timing: bool,
    /// What it says is wrong with the disk of its voter store; always `None` for this node.
    pub store: Option<Ailment>,
}

/// The state of this node as a voter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VotersSnapshot {
    /// Which voters are seen.
    pub seen: NodeSnapshot,
    /// Id of each voter's store, by [`NodeId`]; `None` for one that was never heard.
    pub ids: [Option<VoterId>; 3],
    /// All records, including those of resources that are not configured here.
    pub records: Vec<(ResourceId, VoterRecord)>,
}

/// One reason why an order cannot be carried out, or why this node does not take over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocker {
    /// The resource is not `up` here.
    NotUp,
    /// No backing device is attached.
    NoReplica,
    /// The replica's own metadata say that it is incomplete, outdated or failed (R10).
    Ineligible,
    /// The replica's metadata were written for another disk, or the disk was restored from an old copy.
    OtherDevice,
    /// Another program wrote to the replica's disk while it was not attached.
    OutsideWrites,
    /// The attached replica is not the one the view names.
    WrongReplica,
    /// The replica was part of a resource whose view the voters do not know.
    NotBlank,
    /// The peer's replica was part of a resource whose view the voters do not know.
    PeerNotBlank,
    /// A replica is left over from a removed resource of that name.
    LeftOver {
        /// Whether it is this node's replica, not the peer's.
        here: bool,
    },
    /// The view does not list this replica as in sync.
    NotInSync {
        /// The newest view.
        view: ViewNumber,
        /// Whether both nodes connected or compared their replicas a moment ago: if this one lacks nothing, it will
        /// soon be in sync again.
        returns: bool,
    },
    /// The peer serves.
    PeerActive {
        /// The view in which it serves.
        view: ViewNumber,
        /// Time since it was last heard.
        last_seen: Duration,
    },
    /// The peer may still be serving.
    LeaseWait {
        /// Time until a takeover is allowed.
        remaining: Duration,
    },
    /// Too few voters with a vote are seen.
    NoQuorum {
        /// How many are seen.
        seen: usize,
    },
    /// The peer's replica may have kept acknowledged writes that this one lost (R16).
    PeerKeptMore {
        /// Whether this replica may have other writes that the peer never received (protocol A): then a person must
        /// choose.
        ahead: bool,
        /// What is known about the peer's replica.
        keeper: Keeper,
    },
    /// The flush before a step-down has not finished: guests' writes are still being made durable.
    NotQuiet,
    /// The voter store has not written yet.
    StoreSlow,
    /// A majority is seen but has not decided yet.
    Undecided,
    /// An order to stop serving is being carried out here.
    Leaving,
    /// No view exists: an operator chooses the first Primary.
    NotFounded,
    /// The peer may soon report which replica it has.
    AwaitsPeer,
    /// An operator's order holds the resource: no node promotes itself.
    Held {
        /// The held view.
        view: ViewNumber,
    },
    /// No node takes over without an operator: it is configured so, or there is no arbitrator.
    ByHandOnly {
        /// Whether there is an arbitrator.
        has_arbitrator: bool,
    },
    /// The order needs a Primary, and this node is none.
    NobodyServes,
    /// The peer's replica is not in sync, so the peer cannot take over.
    PeerNotInSync {
        /// The newest view.
        view: ViewNumber,
        /// Like `returns` in [`Blocker::NotInSync`], for the peer's replica.
        returns: bool,
    },
    /// The resource is not up on the peer.
    PeerNotUp,
    /// The peer is not heard.
    PeerSilent,
    /// The peer's replica is not attached, or does not allow its promotion yet.
    PeerNotReady,
    /// The peer could have taken over and did not; this node serves again.
    NotTaken,
    /// The replica was never part of the resource: there is nothing to serve from it, not even by force.
    NoData,
    /// The newest view is not the one that the operator was shown.
    ViewMoved {
        /// The newest view.
        view: ViewNumber,
    },
    /// The node is in standby.
    Standby,
    /// Maintenance is on here.
    Maintenance,
    /// Automation is frozen here.
    Frozen,
    /// This node's vote alone decided the view, and others may have gone on without it.
    DecidedAlone {
        /// The view that it decided.
        view: ViewNumber,
        /// Whether another voter is heard.
        heard: bool,
    },
    /// Both nodes may be starting, and the peer, which served last, is preferred: this node waits for it.
    HeadStart {
        /// Time until this node takes over without it.
        remaining: Duration,
    },
    /// The hook `pre-promote` has not answered yet.
    HookAsked,
    /// The hook `pre-promote` refuses.
    HookRefused,
    /// An operator declared the peer dead (`confirm-fenced`), but it was heard.
    PeerHeard {
        /// Time since then.
        last_seen: Duration,
    },
    /// This node's voter store is new: it has no vote, and takes nothing over.
    NoVote,
    /// A node serves the resource that should be removed, or may begin to.
    MayServe {
        /// Whether it is this node, not the peer.
        here: bool,
    },
    /// The voter that should get its vote back is not heard.
    VoterSilent,
    /// The voter that should be replaced is heard, and has its vote.
    VoterAlive,
    /// Both other voters must agree, and at least one of them is not there.
    OthersNeeded {
        /// Whether the view does not even record two others: then waiting does not help.
        gone: bool,
    },
    /// This node was without a majority itself, so the Primary may only have been cut off, too: it gets a head start.
    AfterOutage {
        /// Time until this node takes over without it.
        remaining: Duration,
    },
}

/// What is known about a replica that may have kept acknowledged writes which another one lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keeper {
    /// That replica's node is unreachable but may return. Or that replica has lost writes, too, and its node has
    /// precedence because the view names it Primary. The wait lasts as long as a node may need to start.
    Awaited,
    /// Its node was last heard without the disk, which may return later or never.
    Diskless,
    /// It is attached and has those writes: waiting changes nothing.
    There,
    /// It may be newer by any amount, since the other replica may have been restored from a backup. It is attached and
    /// complete, or its node may still be starting.
    Newer,
}

impl Blocker {
    /// The most important of several reasons: the first that waiting cannot remove, or else the first of all.
    pub fn first_of(blockers: impl Iterator<Item = Self> + Clone) -> Option<Self> {
        let lasting = blockers
            .clone()
            .find(|blocker| !blocker.may_clear_by_waiting());
        lasting.or_else(|| blockers.clone().next())
    }

    /// Whether waiting may never succeed, so that only a forced promotion helps, which discards acknowledged writes.
    pub fn may_need_force(&self) -> bool {
        match self {
            Self::PeerKeptMore { keeper, ahead } => match keeper {
                Keeper::Awaited => false,
                Keeper::Diskless => true,
                Keeper::There | Keeper::Newer => *ahead,
            },
            _ => false,
        }
    }

    /// Whether waiting may remove this reason.
    pub fn may_clear_by_waiting(&self) -> bool {
        match self {
            Self::NoReplica
            | Self::LeaseWait { .. }
            | Self::HeadStart { .. }
            | Self::AfterOutage { .. }
            | Self::NoQuorum { .. }
            | Self::PeerKeptMore {
                keeper: Keeper::Awaited | Keeper::Diskless,
                ..
            }
            | Self::NotQuiet
            | Self::StoreSlow
            | Self::Undecided
            | Self::Leaving
            | Self::AwaitsPeer
            | Self::HookAsked
            | Self::PeerSilent
            | Self::VoterSilent
            | Self::OthersNeeded { gone: false }
            | Self::NotInSync { returns: true, .. }
            | Self::PeerNotInSync { returns: true, .. }
            | Self::PeerNotReady => true,
            Self::NotUp
            | Self::Ineligible
            | Self::OtherDevice
            | Self::OutsideWrites
            | Self::WrongReplica
            | Self::PeerKeptMore {
                keeper: Keeper::There | Keeper::Newer,
                ..
            }
            | Self::NotBlank
            | Self::PeerNotBlank
            | Self::LeftOver { .. }
            | Self::NotInSync { returns: false, .. }
            | Self::PeerActive { .. }
            | Self::NotFounded
            | Self::Held { .. }
            | Self::ByHandOnly { .. }
            | Self::NobodyServes
            | Self::PeerNotInSync { returns: false, .. }
            | Self::PeerNotUp
            | Self::NotTaken
            | Self::NoData
            | Self::ViewMoved { .. }
            | Self::Standby
            | Self::Maintenance
            | Self::Frozen
            | Self::HookRefused
            | Self::DecidedAlone { .. }
            | Self::NoVote
            | Self::MayServe { .. }
            | Self::VoterAlive
            | Self::OthersNeeded { gone: true }
            | Self::PeerHeard { .. } => false,
        }
    }
}
