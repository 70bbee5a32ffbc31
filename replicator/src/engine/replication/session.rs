//! The state of a *session*, one replication connection to the peer: what the handshake agreed on, its [`Phase`], and
//! the times by which a stalled peer is detected. `connection.rs` begins and ends sessions.
//!
//! A *hello* is each side's first message. The peer *owes* the answers to what it was sent (its *debts*).
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. An *Add*
//! is the view change that lists a replica as in sync. A *Remove* is the view change that drops the peer from the
//! in-sync replicas. A bitmap's *base* is what its marks are relative to: zeroes, or a certain replica.

use core::time::Duration;

use super::handshake::Rule;
use super::protocol_switch::Switch;
use crate::engine::resync::holes::CommonHoles;
use crate::engine::resync::source::SourceSync;
use crate::engine::resync::target::TargetSync;
use crate::engine::resync::throttle::Advice;
use crate::protocol::preamble::HOLES_VERSION;
use crate::protocol::{Hello, Message, ReplicaClaim};
use crate::types::{
    Instant, Places, ReplicaId, ReplicationProtocol, ResourceId, SessionId, ViewNumber,
};

/// The connection to the peer and what was agreed on it.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    pub(crate) id: SessionId,
    pub(crate) phase: Phase,
    pub(crate) hello_sent: Option<Box<Hello>>,
    /// What this side last reported to the peer: its configured protocol, and the volumes that unmapping frees
    /// space on.
    pub(super) reported: (ReplicationProtocol, Places),
    /// The weakest replication protocol that the Secondary has agreed to record in its superblock. No write is sent
    /// under a weaker one.
    pub(super) agreed: ReplicationProtocol,
    /// Progress of an online change of the replication protocol.
    pub(super) switch: Switch,
    pub(crate) hello_received: Option<Box<Hello>>,
    /// The rule by which the handshake was decided; `None` until both hellos are known.
    pub(crate) rule: Option<Rule>,
    /// The bitmap of a full resync is being written, and its base is recorded after that. See `resync/bitmap_base.rs`.
    pub(super) base_is_due: bool,
    /// The view names the peer in `in_sync`, but its replica cannot be relied on before a Remove and an Add.
    pub(crate) stranger: bool,
    /// The peer, which is Primary, leaves the view, since its disk has failed (R18).
    pub(super) peer_leaves: bool,
    began: Instant,
    pub(super) last_received: Instant,
    /// When the peer last did something that this side waited for, or began to owe something.
    pub(crate) last_peer_progress: Instant,
    /// The peer has answered all that was sent before this time, except writes sent while the last barrier was
    /// outstanding.
    pub(super) debts_since: Instant,
    /// When the peer's disk is last known to have completed something; [`Instant::ZERO`]: not in this session.
    pub(crate) disk_seen: Instant,
    /// When the ping that is still unanswered was sent.
    pub(super) pinged: Option<Instant>,
    pub(super) last_pong: Instant,
    pub(crate) rtt: Option<Duration>,
    /// During an Add: the view from which the peer's superblock says that it is in sync (R19 in docs/dev/rules.md).
    pub(crate) prepared: Option<ViewNumber>,
    /// An operator's order on the peer holds resyncs.
    pub(super) peer_paused: bool,
    /// The peer is the target of the resync, and lets those of other resources go first.
    pub(super) peer_waits: bool,
    /// The rate limit for this side's resync, which the peer derives from its guests' write latency.
    pub(crate) advice: Advice,
    /// The peer is Primary and runs an online verify.
    pub(super) peer_verifies: bool,
    /// The ranges that are unallocated on both disks, which resyncs and verifies need not read. `None` if the peer's
    /// protocol version cannot report them.
    pub(super) holes: Option<CommonHoles>,
    /// Messages that wait until a superblock write on which the session depends is durable.
    pub(crate) deferred: std::collections::VecDeque<Message>,
}

/// How far the session is, and this side's part in it.
#[derive(Clone, Debug)]
pub(crate) enum Phase {
    /// Hellos are under way.
    Greeting,
    /// Connected, nothing to replicate.
    Idle,
    /// Primary; the peer has everything.
    MirrorSource,
    /// Secondary; it has everything.
    MirrorTarget,
    /// Primary; the peer is catching up.
    SyncSource(SourceSync),
    /// Secondary, catching up.
    SyncTarget(Box<TargetSync>),
    /// Primary without a usable disk: the peer serves for it.
    ForwardSource,
    /// Secondary that serves for a Primary without a disk, from the only good replica.
    ForwardTarget,
}

impl Session {
    pub(super) fn new(id: SessionId, version: u16, now: Instant) -> Self {
        Self {
            id,
            reported: (ReplicationProtocol::C, Places::default()),
            agreed: ReplicationProtocol::C,
            switch: Switch::None,
            phase: Phase::Greeting,
            hello_sent: None,
            hello_received: None,
            rule: None,
            base_is_due: false,
            stranger: false,
            peer_leaves: false,
            began: now,
            last_received: now,
            last_peer_progress: now,
            debts_since: now,
            disk_seen: Instant::ZERO,
            pinged: None,
            last_pong: now,
            rtt: None,
            prepared: None,
            peer_paused: false,
            peer_waits: false,
            advice: Advice::NONE,
            peer_verifies: false,
            holes: (version >= HOLES_VERSION).then(|| CommonHoles::new(now)),
            deferred: std::collections::VecDeque::new(),
        }
    }

    /// For how long the session has worked, and for how long nothing has got through since.
    pub(super) fn worked_and_stalled(&self, now: Instant) -> (Duration, Duration) {
        let worked_until = self.disk_seen.max(self.last_pong).max(self.debts_since);
        (worked_until.since(self.began), now.since(worked_until))
    }

    /// Whether the peer holds all that this Primary holds, apart from writes in flight. Never true for a
    /// `stranger`, which only a Remove and an Add make a replica again.
    pub(crate) fn is_equal(&self) -> bool {
        matches!(self.phase, Phase::MirrorSource | Phase::ForwardSource) && !self.stranger
    }

    pub(super) fn is_forwarding(&self) -> bool {
        matches!(self.phase, Phase::ForwardSource)
    }

    /// Whether guests' writes are sent to the peer.
    pub(super) fn is_replicating(&self) -> bool {
        match &self.phase {
            Phase::MirrorSource | Phase::ForwardSource => true,
            // Writes are sent only after the whole bitmap; until then they are marked in it.
            Phase::SyncSource(source) => source.unsent.is_none(),
            _ => false,
        }
    }

    /// Since when the peer's disk has completed nothing. Only counts while it owes something.
    pub(super) fn disk_idle_since(&self) -> Instant {
        self.disk_seen.max(self.debts_since)
    }

    /// Whether the peer may write to this side's disk. A resync target has first recorded that it is one (promise 8).
    pub(crate) fn is_replica(&self) -> bool {
        match &self.phase {
            Phase::MirrorTarget | Phase::ForwardTarget => true,
            // `pulling`: the source's bitmap has arrived.
            Phase::SyncTarget(target) => target.pulling,
            _ => false,
        }
    }

    /// A resource id that is the same on both sides: the lower of those in the two hellos. They can differ, since the
    /// id depends on the volumes that each side knows.
    pub(super) fn common_name(&self) -> Option<ResourceId> {
        let own = self.hello_sent.as_ref()?.resource;
        Some(own.min(self.hello_received.as_ref()?.resource))
    }

    /// What this side's hello said of its replica.
    pub(crate) fn own_replica(&self) -> Option<&ReplicaClaim> {
        self.hello_sent.as_ref()?.replica.as_ref()
    }

    pub(crate) fn peer_replica(&self) -> Option<ReplicaId> {
        Some(self.hello_received.as_ref()?.replica.as_ref()?.replica)
    }
}
