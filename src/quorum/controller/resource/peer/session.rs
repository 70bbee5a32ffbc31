//! Tracks the replication connection (*session*) to the peer from the reports of the *engine*, the data path, and tells
//! a Primary when it must continue without the peer.
//!
//! Heartbeats (*beacons*) alone are not enough for that. For example, the peer still answers them, but its disk has
//! failed or the TCP connection stays down. Guests' writes then wait until the voters commit a Remove: a new *view*,
//! their record of the Primary and the in-sync replicas, without the peer. An Add puts the peer back, and a Leave takes
//! out the Primary's own failed replica. An *activation* is one period of serving as Primary.

use core::time::Duration;

use replicator::types::{InSync, Instant, View};

use super::claims::PeerClaims;
use super::flap_damping::Losses;
use crate::controller::consensus::view::Change;
use crate::controller::context::{Context, Me};
use crate::controller::input::EngineReport;
use crate::controller::resource::role::Role;

/// How long an in-sync peer whose beacons arrive may be without a session before it is removed:
/// the longest pause between two attempts to connect, so that a single reset costs no resync.
const SESSION_GRACE: Duration = Duration::from_secs(1);

/// The longest time that an equal replica takes to be added again on healthy hosts: a pause between two attempts to
/// connect, the handshake, two flushes and a view.
pub(crate) const REJOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Why an active Primary must go on without a peer that is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerFault {
    /// It is too far behind (protocol A), and may catch up.
    Lag,
    /// Its disk has failed, or an operator has disconnected it or discarded its data.
    Lasting,
}

/// What the engine has reported about the peer.
#[derive(Debug, Default)]
pub(crate) struct PeerSession {
    is_up: bool,
    /// When the last session began: earlier beacons of the peer may be outdated.
    since: Instant,
    /// When the replicas were last connected, disconnected or made equal.
    compared_at: Instant,
    /// Since when the engine has been waiting for a peer that does not answer or is not connected.
    lost_at: Option<Instant>,
    fault: Option<PeerFault>,
    /// Recent losses of the link, for flap damping.
    losses: Losses,
    /// The view lists the peer as in sync through an Add that the peer's replica has not recorded. The Primary must
    /// then remove the peer again.
    unprepared: bool,
    /// This activation began with blocks that may differ from the peer's: serve alone first, resync it later.
    unclean: bool,
    /// Since when the peer could have taken over from this active node at any moment.
    ready_since: Option<Instant>,
}

impl PeerSession {
    /// Updates the session's state from a report of the engine.
    pub(crate) fn on_report(&mut self, now: Instant, role: &Role, report: &EngineReport) {
        match report {
            EngineReport::Connected { peer_replica } => {
                self.is_up = true;
                (self.since, self.compared_at) = (now, now);
                self.lost_at = None;
                // A peer without a disk answers but acknowledges nothing: treat it as failed.
                self.fault = peer_replica.is_none().then_some(PeerFault::Lasting);
            }
            // Only the end of a session counts, not a refused connection.
            EngineReport::Disconnected if self.is_up => {
                self.is_up = false;
                self.compared_at = now;
            }
            EngineReport::ResyncDone => self.compared_at = now,
            EngineReport::PeerLost => {
                replicator::rare!("a peer is lost");
                self.lost_at.get_or_insert(now);
            }
            EngineReport::PeerBack => self.lost_at = None,
            EngineReport::PeerDiskFailed | EngineReport::PeerGivesUpData => {
                self.fault = Some(PeerFault::Lasting);
            }
            EngineReport::PeerBehind => {
                self.fault.get_or_insert(PeerFault::Lag);
            }
            EngineReport::PeerCaughtUp => {
                self.fault = self.fault.filter(|fault| *fault != PeerFault::Lag);
            }
            EngineReport::PeerUnprepared => {
                // If the peer was removed meanwhile, the report is late and does not concern the next Add.
                self.unprepared = role.view().is_some_and(|view| view.in_sync == InSync::BOTH);
            }
            _ => {}
        }
    }

    /// Forgets earlier faults, when an activation begins or continues without the peer. `unclean` says that the
    /// replicas may differ, so that the peer must be removed and resynced.
    pub(crate) fn reset_faults(&mut self, unclean: bool) {
        self.lost_at = None;
        self.fault = None;
        self.unprepared = false;
        self.unclean = unclean;
    }

    pub(crate) fn forget_unclean(&mut self) {
        self.unclean = false;
    }

    /// Notes that this active node has committed `view`. `change` is set if it was this node's own proposal.
    pub(crate) fn note_own_commit(
        &mut self,
        cx: &Context<'_>,
        claims: &PeerClaims,
        view: &View,
        change: Option<Change>,
    ) {
        // Clear the flag with any view that lacks a replica, even one that this round only finished. Otherwise it would
        // remove the peer from a later view.
        self.unprepared &= view.in_sync == InSync::BOTH;
        match change {
            Some(Change::Remove { .. }) => {
                // For flap damping, count only removals caused by the link, not by a disk or an operator.
                let unreached = cx.peer_is_suspect() || (self.lost_at.is_some() && !self.is_up);
                let takes_part = claims.last().is_some_and(|(_, claim)| claim.up);
                if unreached && takes_part && self.fault.is_none() {
                    self.losses.note(cx.now);
                }
                self.reset_faults(false);
            }
            // `unclean` concerned the local replica, which has left. Its successor gets a full copy from the peer.
            Some(Change::Leave { .. }) => self.unclean = false,
            _ => {}
        }
    }

    pub(crate) fn note_comparison(&mut self, now: Instant) {
        self.compared_at = now;
    }

    /// Tracks since when the peer could have taken over without interruption. `could_follow` is what the view and its
    /// beacons say.
    pub(super) fn note_ready(&mut self, now: Instant, could_follow: bool) {
        let is_ready = could_follow && self.is_connected() && self.fault.is_none();
        self.ready_since = self.ready_since.or(Some(now)).filter(|_| is_ready);
    }

    pub(crate) fn forget_losses(&mut self) {
        self.losses = Losses::default();
    }

    pub(crate) fn is_up(&self) -> bool {
        self.is_up
    }

    /// Whether the session is up and the peer answers in it.
    pub(crate) fn is_connected(&self) -> bool {
        self.is_up && self.lost_at.is_none()
    }

    pub(crate) fn since(&self) -> Instant {
        self.since
    }

    pub(crate) fn ready_since(&self) -> Option<Instant> {
        self.ready_since
    }

    pub(crate) fn is_peer_unprepared(&self) -> bool {
        self.unprepared
    }

    /// When the Primary stops waiting for a peer that the engine has reported as lost.
    pub(crate) fn deadline(&self, me: &Me) -> Option<Instant> {
        Some(self.lost_at?.plus(SESSION_GRACE.max(me.timing.suspicion)))
    }

    /// Whether the Primary must go on without the peer, even if its beacons arrive.
    pub(crate) fn has_failed(&self, cx: &Context<'_>) -> bool {
        self.deadline(cx.me).is_some_and(|at| cx.now >= at) || self.fault.is_some() || self.unclean
    }

    /// Flap damping: until when this session must last before the peer is added; `None` if it need not wait.
    pub(super) fn hold_off_end(&self, me: &Me) -> Option<Instant> {
        let wait = self.losses.wait(self.since, me.timing.grant)?;
        Some(self.since.plus(wait))
    }

    /// The time after which a replica that is still not in sync is assumed to need a real resync.
    pub(crate) fn rejoin_deadline(&self, active_since: Instant) -> Instant {
        self.compared_at.max(active_since).plus(REJOIN_TIMEOUT)
    }

    pub(crate) fn check_invariants(&self, is_active: bool) {
        debug_assert!(self.since <= self.compared_at);
        debug_assert!(is_active || !self.unclean);
    }
}
