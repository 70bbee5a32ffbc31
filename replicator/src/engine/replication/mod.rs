//! The replication engine's connection to the peer, and the stream of writes on it. [`PeerLink`], defined here, holds
//! the current session and what outlives it.
//!
//! | module | about |
//! |---|---|
//! | `connection`, `session`, `handshake` | beginning and ending a session, its state, and the choice between mirror and resync |
//! | `write_log`, `unretired`, `rounds` | Primary: the writes that the peer has yet to complete or flush |
//! | `write_order`, `congestion` | Primary: ordering and lag under protocols A and B |
//! | `secondary` | carrying out the Primary's writes and barriers |
//! | `link_health`, `protocol_switch` | detecting a useless link; changing the protocol online |
//!
//! A *session* is one replication connection to the peer; it begins with a *hello* from each side. A *view* is the
//! numbered, majority-agreed record of which node is Primary and which replicas are in sync. An *Add* is the view
//! change that lists a replica as in sync. A *Remove* is the view change that drops the peer from the in-sync replicas.
//! A *record* is a write of the superblock.
//!
//! A Primary is *strict* while the peer may be listed as in sync: it then needs the peer's acknowledgements, and a
//! *lease*, the peer's promise not to take over before a given time. Numbered rules and promises are in
//! docs/dev/rules.md.
//!
//! A session's *rule* is the handshake's reason for its decision. A *stranger* is a peer that the view lists as in
//! sync, but whose replica cannot be relied on. A bitmap's *base* is the replica that its dirty bits are relative to.

pub(super) mod congestion;
pub(super) mod connection;
pub mod handshake;
pub(super) mod link_health;
pub(super) mod protocol_switch;
pub(super) mod rounds;
pub(super) mod secondary;
pub(super) mod session;
mod unretired;
pub(super) mod write_log;
pub(super) mod write_order;

use self::handshake::{Rule, Sync};
use self::link_health::LinkHealth;
use self::protocol_switch::Switch;
use self::session::{Phase, Session};
use super::resync::holes::CommonHoles;
use super::resync::source::SourceSync;
use super::resync::target::TargetSync;
use super::resync::throttle::Advice;
use super::{Action, Engine, EngineConfig, Outbox};
use crate::protocol::{Hello, Message, ReplicaClaim, SessionRefusal};
use crate::types::{
    BlockIndex, BlockRange, ConnectionState, Instant, ReplicaId, ReplicationProtocol, SessionId,
    ViewNumber,
};

/// The session with the peer, and what outlives it. Other folders may read the [`Session`], and change it only through
/// methods.
#[derive(Clone, Debug)]
pub(crate) struct PeerLink {
    session: Option<Session>,
    /// When the last session that had completed its handshake ended.
    disconnected_at: Option<Instant>,
    link_health: LinkHealth,
    /// Sessions are accepted. `false` is DRBD's StandAlone.
    connect_wanted: bool,
    /// Why the last session was refused, by either side.
    refused: Option<SessionRefusal>,
    /// A record on which the session depends is being made durable; the peer's messages wait.
    recording: bool,
}

impl PeerLink {
    pub(crate) fn new() -> Self {
        Self {
            session: None,
            disconnected_at: None,
            link_health: LinkHealth::default(),
            connect_wanted: true,
            refused: None,
            recording: false,
        }
    }

    pub(crate) fn session(&self) -> Option<&Session> {
        self.session.as_ref()
    }

    pub(crate) fn session_id(&self) -> Option<SessionId> {
        self.session().map(|session| session.id)
    }

    pub(crate) fn phase(&self) -> Option<&Phase> {
        self.session().map(|session| &session.phase)
    }

    /// The replica that the peer has named in its hello.
    pub(crate) fn replica(&self) -> Option<ReplicaId> {
        self.session()?.peer_replica()
    }

    /// When the last session ended, unless another one has replaced it.
    pub(crate) fn disconnected_at(&self) -> Option<Instant> {
        self.disconnected_at.filter(|_| !self.is_greeted())
    }

    /// Why the last session was refused, by either side.
    pub(crate) fn refusal(&self) -> Option<SessionRefusal> {
        self.refused
    }

    /// Whether there is a session in which nothing is replicated: it is being greeted, or has no work.
    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.phase(), Some(Phase::Greeting | Phase::Idle))
    }

    /// Whether a Secondary serves for its Primary in this session, whichever of them this side is.
    pub(crate) fn is_diskless_pair(&self) -> bool {
        matches!(
            self.phase(),
            Some(Phase::ForwardSource | Phase::ForwardTarget)
        )
    }

    /// Whether a resync has begun, and its bitmaps are still being exchanged or recorded.
    pub(crate) fn is_exchanging(&self) -> bool {
        match self.phase() {
            Some(Phase::SyncSource(source)) => source.is_exchanging(),
            Some(Phase::SyncTarget(target)) => !target.pulling,
            _ => false,
        }
    }

    pub(crate) fn is_recording(&self) -> bool {
        self.recording
    }

    pub(crate) fn is_greeted(&self) -> bool {
        self.session
            .as_ref()
            .is_some_and(|session| !matches!(session.phase, Phase::Greeting))
    }

    /// Whether guests' writes are sent to the peer.
    pub(crate) fn is_replicating(&self) -> bool {
        self.session.as_ref().is_some_and(Session::is_replicating)
    }

    /// Whether this side is a Primary that mirrors or resyncs from its own disk to the peer.
    pub(crate) fn is_source(&self) -> bool {
        self.session
            .as_ref()
            .is_some_and(|s| matches!(s.phase, Phase::MirrorSource | Phase::SyncSource(_)))
    }

    /// Whether the peer in the session holds what this replica holds, apart from writes in flight.
    pub(crate) fn is_equal(&self) -> bool {
        self.session.as_ref().is_some_and(Session::is_equal)
    }

    /// Whether the peer serves reads and takes writes for this Primary, which has no usable disk.
    pub(crate) fn is_forwarding(&self) -> bool {
        self.session.as_ref().is_some_and(Session::is_forwarding)
    }

    /// Whether this side is a Primary with its own disk, and the peer holds the same data.
    pub(crate) fn is_mirroring(&self) -> bool {
        let session = self.session.as_ref();
        session.is_some_and(|it| matches!(it.phase, Phase::MirrorSource) && it.is_equal())
    }

    /// What the peer said of itself in this session.
    pub(crate) fn hello(&self) -> Option<&Hello> {
        self.session.as_ref()?.hello_received.as_deref()
    }

    /// What the peer said of its replica in this session.
    pub(crate) fn claim(&self) -> Option<&ReplicaClaim> {
        self.hello()?.replica.as_ref()
    }

    /// Whether the Primary of this session has a replica; `None` without a session with a Primary. The view still
    /// counts on a Primary's disk after it failed, and the report of the failure may have been lost with the link. If
    /// that disk never returns, this copy is the best there is.
    pub(crate) fn primary_has_disk(&self) -> Option<bool> {
        let hello = self.hello()?;
        hello.active.map(|_| hello.replica.is_some())
    }

    /// Whether the peer must leave `in_sync` before anything is copied to it.
    pub(crate) fn waits_for_remove(&self) -> bool {
        let rule = self.session.as_ref().and_then(|session| session.rule);
        matches!(rule, Some(Rule::PeerBehind | Rule::LeavesFirst))
    }

    /// Whether the resync of this session has not begun, because its target lets the resyncs of other resources go
    /// first.
    pub(crate) fn awaits_turn(&self) -> bool {
        let session = self.session.as_ref();
        session.is_some_and(|it| it.rule == Some(Rule::AwaitsTurn))
    }

    /// Whether the Primary of this session postpones the resync, because the peer could not keep up (DRBD's Ahead and
    /// Behind).
    pub(crate) fn is_left_behind(&self) -> bool {
        let session = self.session.as_ref();
        session.is_some_and(|it| it.rule == Some(Rule::LeftBehind))
    }

    pub(crate) fn resync(&self) -> Option<Sync> {
        match &self.session.as_ref()?.phase {
            Phase::SyncSource(source) => Some(source.sync),
            Phase::SyncTarget(target) => Some(target.sync),
            _ => None,
        }
    }

    /// Until when guests should wait for a peer that is being made equal.
    pub(crate) fn equality_awaited_until(&self) -> Option<Instant> {
        match &self.session.as_ref()?.phase {
            Phase::SyncSource(source) => source.awaited_until(),
            _ => None,
        }
    }

    /// Until when guests would wait for a resync that begins `now` to make the peer equal.
    pub(crate) fn equalise_deadline(&self, now: Instant) -> Instant {
        now.plus(self.link_health.equalise_time(now))
    }

    pub(crate) fn is_copying_to_peer(&self) -> bool {
        let phase = self.session.as_ref().map(|session| &session.phase);
        matches!(phase, Some(Phase::SyncSource(source)) if !source.is_exchanging())
    }

    /// Whether the peer has reported that it runs an online verify.
    pub(crate) fn verifies(&self) -> bool {
        self.session
            .as_ref()
            .is_some_and(|session| session.peer_verifies)
    }

    /// Whether an operator paused resyncs on the peer, as it reported in this session.
    pub(crate) fn has_paused_resync(&self) -> bool {
        self.session
            .as_ref()
            .is_some_and(|session| session.peer_paused)
    }

    /// Whether the peer, as the target, lets resyncs of other resources go first.
    pub(crate) fn lets_others_first(&self) -> bool {
        self.session
            .as_ref()
            .is_some_and(|session| session.peer_waits)
    }

    /// Whether the Primary of the present session may acknowledge writes to guests before they arrive here.
    pub(crate) fn receives_under_protocol_a(&self) -> bool {
        let session = self.session.as_ref();
        let forwarded = session.is_some_and(|it| matches!(it.phase, Phase::ForwardTarget));
        !forwarded && session.is_some_and(|it| it.agreed == ReplicationProtocol::A)
    }

    /// The value for the superblock's `boot_id`. An attach that finds an open superblock with another id than the
    /// current boot's assumes that unflushed writes were lost (R16). Under protocol C, acknowledged writes are at least
    /// in the host's page cache, so only a reboot loses them, and the real id is used. Under A and B they may be only
    /// in this process's memory. The id is 0 then, which matches no boot, so that any crash counts as a loss.
    pub(crate) fn volatile_scope_id(&self, config: &EngineConfig) -> u128 {
        let session = self.session.as_ref();
        // A Primary without a disk sends its writes under protocol C.
        let forwarded = session.is_some_and(|it| matches!(it.phase, Phase::ForwardTarget));
        match session.map(|it| it.agreed) {
            Some(ReplicationProtocol::A | ReplicationProtocol::B) if !forwarded => 0,
            _ => config.boot_id,
        }
    }

    /// The key for block digests. It depends on the session, so that a guest cannot prepare differing blocks with
    /// equal digests.
    pub(crate) fn digest_key(&self, config: &EngineConfig) -> [u8; 32] {
        let id = self.session.as_ref().map_or(0, |session| session.id.0);
        let mut key = [0; 32];
        key[..8].copy_from_slice(&id.to_le_bytes());
        let name = self
            .session
            .as_ref()
            .and_then(|session| session.common_name());
        let name = name.unwrap_or(config.resource);
        key[8..16].copy_from_slice(&name.0.to_le_bytes());
        key
    }

    pub(crate) fn connection_state(&self) -> ConnectionState {
        let greeted = self
            .session
            .as_ref()
            .is_some_and(|session| !matches!(session.phase, Phase::Greeting));
        // These two refusals only mean that one node knows a newer view than the other, which resolves itself. Any
        // other refusal needs an operator, and shows as StandAlone.
        let lasting = self
            .refused
            .is_some_and(|why| !matches!(why, SessionRefusal::Sealed | SessionRefusal::BothActive));
        match (greeted, self.connect_wanted && !lasting) {
            (true, _) => ConnectionState::Connected,
            (false, true) => ConnectionState::Connecting,
            (false, false) => ConnectionState::StandAlone,
        }
    }

    /// The rule of the session, or else the one by which the last session was refused.
    pub(crate) fn rule(&self) -> Option<Rule> {
        let decided = self.session.as_ref().and_then(|session| session.rule);
        decided.or_else(|| Rule::of_refusal(self.refused?))
    }

    /// Whether this session has shown that the link works. While the Primary is `strict`, guests wait for the peer, so
    /// partial progress is not enough: the peer must be in sync, and its disk must have completed something.
    fn is_proven(&self, strict: bool) -> bool {
        self.session.as_ref().is_some_and(|session| {
            let mirrors = matches!(session.phase, Phase::MirrorTarget | Phase::ForwardTarget);
            mirrors
                || (session.is_equal() && session.disk_seen > Instant::ZERO)
                || (!strict && self.link_health.has_delivered())
        })
    }

    /// Whether sessions keep failing, and the present one has not done better yet.
    pub(crate) fn is_stalled(&self, strict: bool) -> bool {
        self.link_health.is_stalled() && !self.is_proven(strict) && !self.is_equal()
    }

    // --- Changes -----------------------------------------------------------------------------

    /// Sends in the current session, if there is one.
    pub(crate) fn send(&self, message: Message, out: &mut Outbox) {
        if let Some(session) = &self.session {
            out.push(Action::Send {
                session: session.id,
                message,
            });
        }
    }

    /// Sends a ping, unless one is unanswered.
    pub(crate) fn ping(&mut self, now: Instant, out: &mut Outbox) {
        if let Some(session) = self.session.as_mut().filter(|it| it.pinged.is_none()) {
            session.pinged = Some(now);
            self.send(Message::Ping, out);
        }
    }

    /// Whether a ping is unanswered.
    pub(crate) fn awaits_pong(&self) -> bool {
        self.session.as_ref().is_some_and(|it| it.pinged.is_some())
    }

    /// The peer did something that this side waited for.
    pub(crate) fn record_peer_progress(&mut self, now: Instant) {
        if let Some(session) = &mut self.session {
            session.last_peer_progress = now;
        }
    }

    /// Notes that the peer has answered every request that was sent before `now`.
    pub(crate) fn note_peer_answered_all(&mut self, now: Instant) {
        if let Some(session) = &mut self.session {
            session.debts_since = now;
        }
    }

    /// The peer's disk has completed something.
    pub(crate) fn note_disk_answer(&mut self, now: Instant) {
        self.record_peer_progress(now);
        if let Some(session) = &mut self.session {
            session.disk_seen = now;
        }
    }

    pub(crate) fn source_mut(&mut self) -> Option<&mut SourceSync> {
        match &mut self.session.as_mut()?.phase {
            Phase::SyncSource(source) => Some(source),
            _ => None,
        }
    }

    /// What is known of the unallocated ranges of both disks, which a resync or verify need not read.
    pub(crate) fn holes(&self) -> Option<&CommonHoles> {
        self.session.as_ref()?.holes.as_ref()
    }

    pub(crate) fn holes_mut(&mut self) -> Option<&mut CommonHoles> {
        self.session.as_mut()?.holes.as_mut()
    }

    pub(crate) fn target_mut(&mut self) -> Option<&mut TargetSync> {
        match &mut self.session.as_mut()?.phase {
            Phase::SyncTarget(target) => Some(target),
            _ => None,
        }
    }

    /// The block at which the next chunk of this side's bitmap for the peer begins: `Some(None)` after `BitmapEnd`,
    /// `None` outside of a resync.
    pub(crate) fn unsent(&mut self) -> Option<&mut Option<BlockIndex>> {
        match &mut self.session.as_mut()?.phase {
            Phase::SyncSource(source) => Some(&mut source.unsent),
            Phase::SyncTarget(target) => Some(&mut target.unsent),
            _ => None,
        }
    }

    /// The configured protocol has changed again. A flush that runs for the previous change is disregarded, since it
    /// may not cover the writes that the new change must wait for.
    fn restart_switch(&mut self) {
        if let Some(session) = &mut self.session
            && matches!(session.switch, Switch::Settling(_))
        {
            crate::rare!("the protocol changes again during a change");
            session.switch = Switch::None;
        }
    }

    /// This Secondary's superblock has recorded a new replication protocol. Confirms that to the Primary, if the
    /// session `of` that asked is still the current one.
    pub(crate) fn on_protocol_recorded(
        &self,
        protocol: ReplicationProtocol,
        of: SessionId,
        out: &mut Outbox,
    ) {
        if self.session_id() == Some(of) {
            self.send(Message::ProtocolReady { protocol }, out);
        }
    }

    /// An operator wants sessions again, whatever was refused or has failed.
    pub(crate) fn connect(&mut self) {
        self.connect_wanted = true;
        self.refused = None;
        self.link_health.forget_failures();
    }

    /// Accepts no further session. The present one is the caller's to end.
    pub(crate) fn stand_alone(&mut self) {
        self.connect_wanted = false;
    }

    pub(crate) fn forget_refusal(&mut self) {
        self.refused = None;
    }

    /// The peer's messages wait from now on, until [`Self::end_recording`] or the end of the session.
    pub(crate) fn begin_recording(&mut self) {
        self.recording = true;
    }

    pub(crate) fn end_recording(&mut self) {
        self.recording = false;
    }

    /// The peer has answered for these blocks.
    pub(crate) fn note_delivered(&mut self, range: BlockRange) {
        self.link_health.note_delivered(range);
    }

    /// The peer has answered a write after `rtt`, not counting its disk.
    pub(crate) fn note_round_trip(&mut self, rtt: core::time::Duration) {
        self.link_health.note_round_trip(rtt);
    }

    /// About what a round trip takes when nothing queues on the link.
    pub(crate) fn least_round_trip(&self) -> core::time::Duration {
        self.link_health.least_round_trip()
    }

    fn change_session(&mut self, change: impl FnOnce(&mut Session)) {
        if let Some(session) = &mut self.session {
            change(session);
        }
    }

    /// The peer has recorded itself as in sync from `view` on (R19).
    pub(crate) fn note_prepared(&mut self, view: ViewNumber) {
        self.change_session(|session| session.prepared = Some(view));
    }

    /// Notes whether the peer has to leave the view before its replica can be relied on.
    pub(crate) fn set_stranger(&mut self, stranger: bool) {
        self.change_session(|session| session.stranger = stranger);
    }

    /// This Primary leaves the view: the peer serves for it, under protocol C (R18).
    pub(crate) fn begin_forwarding(&mut self) {
        self.change_session(|session| {
            session.phase = Phase::ForwardSource;
            session.agreed = ReplicationProtocol::C;
        });
    }

    /// The peer, which is Primary, leaves the view, and sends its writes under protocol C (R18).
    pub(crate) fn note_primary_leaves(&mut self) {
        self.change_session(|session| {
            session.agreed = ReplicationProtocol::C;
            session.peer_leaves = true;
        });
    }

    /// Clears `defers_resync` in both stored hellos, so that deciding the handshake again starts the resync.
    pub(crate) fn stop_deferring_resync(&mut self) {
        self.change_session(|session| {
            let hellos = [&mut session.hello_sent, &mut session.hello_received];
            for hello in hellos.into_iter().flatten() {
                hello.defers_resync = false;
            }
        });
    }

    /// Stores whether the peer has `paused` resyncs, and whether it `waits` for those of other resources.
    pub(crate) fn note_resync_control(&mut self, paused: bool, waits: bool) {
        self.change_session(|session| (session.peer_paused, session.peer_waits) = (paused, waits));
    }

    /// Stores the rate limit for this side's resync that the Primary has derived from its guests' latency.
    pub(crate) fn note_advice(&mut self, advice: Advice) {
        self.change_session(|session| session.advice = advice);
    }

    pub(crate) fn note_verify_state(&mut self, running: bool) {
        self.change_session(|session| session.peer_verifies = running);
    }

    /// The base of a full resync is to be recorded once its bitmap is written.
    pub(crate) fn await_base(&mut self) {
        self.change_session(|session| session.base_is_due = true);
    }

    /// Whether the base of a full resync is still to be recorded. Returns `true` once.
    pub(crate) fn take_due_base(&mut self) -> bool {
        self.session
            .as_mut()
            .is_some_and(|session| core::mem::take(&mut session.base_is_due))
    }

    pub(crate) fn check_invariants(&self) {
        let Some(session) = &self.session else {
            assert!(
                !self.recording,
                "messages wait for a record without a session"
            );
            return;
        };
        let has_hellos = session.hello_sent.is_some() && session.hello_received.is_some();
        assert!(has_hellos || matches!(session.phase, Phase::Greeting));
        assert!(self.recording || session.deferred.is_empty());
        assert!(session.deferred.len() <= Engine::DEFERRED_MAX);
    }
}
