//! Failback: decides when a resource moves back to its preferred node. For example, host A dies and its guests fail
//! over to B. Once A has returned and has been in sync for the `hold-down` time, B moves them back, one at a time. The
//! module is pure: from facts and two clocks it finds the resource that is next.
//!
//! It decides only *when* to issue the same `move` command (an *order*) that an operator could, and never which node
//! may serve: at a wrong moment the checks of the move refuse it. The node that serves decides. It asks the preferred
//! node first ([`Placement::note_peer`]), since only that node knows whether an operator has put it in standby, for
//! example. The same limits apply when a resource leaves a host that has lost its network ([`Placement::may_leave`]).
//!
//! Invariant: one failback at a time, with a pause after each; and at most [`FAILBACKS_MAX`] of a resource in
//! [`FLAP_WINDOW`], failed ones included. Otherwise a host that fails whenever it becomes Primary would get the
//! resource back again and again.
//!
//! A guest shuts down *late* if it obeys a move's request only after the move has stopped waiting. The move may then
//! continue at once, without a back-off and without counting twice.

pub mod reach;

use core::time::Duration;
use std::collections::BTreeMap;

use replicator::types::{Failback, Instant, NodeId, ResourceId};

use super::output::Blocker;
use reach::DOUBT;

/// Most failbacks of one resource that begin in [`FLAP_WINDOW`]: if a host fails for the third time in a day, a
/// person should look at it.
pub const FAILBACKS_MAX: usize = 3;

/// Time in which at most [`FAILBACKS_MAX`] failbacks of a resource begin.
pub(crate) const FLAP_WINDOW: Duration = Duration::from_secs(24 * 60 * 60);

/// Pause after one failback before the next of any resource: clients reconnect, guests boot.
pub const PAUSE: Duration = Duration::from_secs(2);

/// Pause after a failed failback, twice as long after each further one, up to [`BACK_OFF_MAX`]: each may have held
/// guests, or stopped one, for nothing.
pub(crate) const BACK_OFF_MIN: Duration = Duration::from_secs(60);
/// Longest pause after failed failbacks.
pub(crate) const BACK_OFF_MAX: Duration = Duration::from_secs(6 * 60 * 60);
/// Longest back-off before a guest on a host without network is asked again to shut down for a move. It is a
/// compromise: a flapping cable may shut the guest down at each loss, but after a permanent loss the guest is
/// unreachable for this long.
pub(crate) const NETWORK_LOSS_BACK_OFF_MAX: Duration = Duration::from_secs(30 * 60);

/// A guest that shuts down later than this after a request did not do so because of it.
pub(crate) const LATE_SHUTDOWN_MAX: Duration = Duration::from_secs(35 * 60);

/// Time after which a preferred node that refused a resource is asked again, twice as long after each refusal, up to
/// [`ASK_AGAIN_MAX`].
pub(crate) const ASK_AGAIN_MIN: Duration = Duration::from_secs(3);
/// Longest time between two questions to a preferred node that refuses.
pub(crate) const ASK_AGAIN_MAX: Duration = Duration::from_secs(60);

/// A resource's configured placement policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlacementPolicy {
    /// The preferred node, if there is one.
    pub prefer: Option<NodeId>,
    /// When the resource goes back there.
    pub failback: Failback,
    /// How long that node must have been ready without interruption before.
    pub hold_down: Duration,
    /// The resource with the lowest number goes first.
    pub priority: u32,
    /// `failover = "manual"`: only an operator moves the resource.
    pub manual: bool,
}

/// The present state of a resource on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// This node serves it.
    pub serves: bool,
    /// An operator chose this node against the preference, and that command still counts.
    pub by_hand: bool,
    /// Maintenance is on here, or automation frozen.
    pub maintenance: bool,
    /// Acknowledged writes may be missing: a person should look first.
    pub lossy: bool,
    /// Since when the peer could have taken it over at any moment.
    pub peer_ready_since: Option<Instant>,
    /// The first reason why a move would be refused now, if any.
    pub blocker: Option<Blocker>,
    /// Work that a move would interrupt.
    pub busy: Option<Busy>,
    /// The resource has a guest that does not run here: a failback would start it.
    pub guest_idle: bool,
}

/// Why a failback waits although the preferred node is ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Busy {
    /// A command is being carried out.
    Order,
    /// Writes are suspended, or held for another reason.
    Held,
    /// An operator declared the peer's copy equal, and it was not compared yet. If this host fails, guests go there
    /// all the same, but a failback waits for the comparison.
    Uncompared,
    /// The copies differ, and no operator has decided which one is good: guests stay on the copy that they have been
    /// using.
    Differs,
    /// A client uses the volume, and nothing would start that client on the other node.
    Clients,
    /// Blocks are being copied.
    Resync,
    /// A verify runs.
    Verify,
}

impl Busy {
    /// Whether this work may be interrupted to leave a host that has lost its network, since it can be repeated.
    pub fn may_be_interrupted(self) -> bool {
        matches!(self, Self::Resync | Self::Verify)
    }
}

/// Why the preferred node does not take the resource now, by its own answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Away {
    /// It is in standby.
    Standby,
    /// Maintenance is on there.
    Maintenance,
    /// An operator moved the resource away from there, and that command still counts.
    ByHand,
    /// Its own configuration has another `prefer` or `failback`.
    OtherPolicy,
    /// The guest could not be started there.
    Guest,
    /// It reaches less of the guests' network, or has reached it for less than the hold-down.
    Network,
    /// The resource has reached the daily limit of moves away from that node, so it could not leave it again today.
    LeftOften,
    /// It did not answer, or its answer was not understood.
    Unknown,
}

/// How a failback ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The preferred node serves.
    Home,
    /// There was nothing to do any more.
    Idle,
    /// The guest was asked to shut down, and had not done so when the time for that was over.
    Asked {
        /// Whether this counts towards the daily limit, so that a guest that keeps running is left alone after a few
        /// requests.
        counts: bool,
    },
    /// Anything else: the move was refused, or this node stepped down and the peer did not report that it serves.
    Failed,
}

/// Whether a resource is on its preferred node, as seen by this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlacementState {
    /// No node is preferred.
    NoPreference,
    /// This node is preferred, and serves.
    Home,
    /// Another node serves it, or none.
    NotHere,
    /// This node serves the resource and the peer is preferred, but the resource stays for now.
    Stays(Stay),
    /// The failback may begin.
    Due,
}

/// Why a resource does not go back to its preferred node now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stay {
    /// `failback = "never"`.
    Never,
    /// `failover = "manual"`, or protocol A.
    Manual,
    /// An operator placed the resource here, and that choice still counts.
    ByHand,
    /// Maintenance is on here.
    Maintenance,
    /// Acknowledged writes may be missing.
    Lossy,
    /// The preferred node could not take it over.
    PeerNotWell,
    /// The preferred node has not been ready for long enough.
    HoldDown {
        /// Remaining time.
        left: Duration,
    },
    /// The time window for failbacks is closed.
    Window {
        /// Time until it opens.
        left: Duration,
    },
    /// The resource went back too often in the last day.
    FlapLimit {
        /// Time until the oldest failback no longer counts.
        left: Duration,
    },
    /// The last failback failed.
    BackOff {
        /// Time until the next one may begin.
        left: Duration,
    },
    /// The preferred node does not take it.
    PeerAway(Away),
    /// Its guest does not run here, and is not started by a failback.
    GuestIdle,
    /// A move would interrupt something.
    Busy(Busy),
    /// A move would be refused.
    Blocked(Blocker),
}

impl PlacementState {
    /// Name of the state in machine-readable output; it never changes.
    pub fn word(&self) -> &'static str {
        match self {
            Self::NoPreference => "none",
            Self::Home => "home",
            Self::NotHere => "not-here",
            Self::Due => "due",
            Self::Stays(stay) => stay.word(),
        }
    }
}

impl Stay {
    /// Name of the state in machine-readable output; it never changes.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::Manual => "manual",
            Self::ByHand | Self::PeerAway(Away::ByHand) => "by-hand",
            Self::Maintenance | Self::PeerAway(Away::Maintenance) => "maintenance",
            Self::Lossy => "lossy",
            Self::PeerNotWell => "not-ready",
            Self::HoldDown { .. } => "hold-down",
            Self::Window { .. } => "window",
            Self::FlapLimit { .. } | Self::PeerAway(Away::LeftOften) => "flap-limit",
            Self::BackOff { .. } => "back-off",
            Self::PeerAway(Away::Standby) => "standby",
            Self::PeerAway(Away::OtherPolicy) => "other-wish",
            Self::GuestIdle | Self::PeerAway(Away::Guest) => "guest",
            Self::PeerAway(Away::Network) => "network",
            Self::PeerAway(Away::Unknown) => "unknown",
            Self::Busy(_) => "busy",
            Self::Blocked(_) => "blocked",
        }
    }

    /// Remaining time, if only time is missing.
    pub fn left(&self) -> Option<Duration> {
        match self {
            Self::HoldDown { left }
            | Self::Window { left }
            | Self::FlapLimit { left }
            | Self::BackOff { left } => Some(*left),
            _ => None,
        }
    }
}

/// The failback history of one resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct History {
    /// When failbacks began, in seconds since 1970, oldest first; at most [`FAILBACKS_MAX`].
    went: Vec<u64>,
    /// The configured placement policy, and since when this process knows it.
    policy: Option<(PlacementPolicy, Instant)>,
    /// Failed failbacks in a row.
    failures: u32,
    /// After a failed failback: when the next one may begin.
    retry_at: Option<Instant>,
    /// Set if the last move stopped waiting for the guest, which may still shut down as asked: the time at which it
    /// stopped, and whether the request was counted towards the daily limit.
    asked: Option<(Instant, bool)>,
    /// The guest has just shut down, after the move had stopped waiting for it.
    late: bool,
    /// The last answer of the preferred node, if it refused.
    refusal: Option<FailbackRefusals>,
}

/// Refusals of a resource by its preferred node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FailbackRefusals {
    why: Away,
    /// Time of the last refusal.
    at: Instant,
    /// Number of refusals in a row.
    times: u32,
}

impl FailbackRefusals {
    /// When the node is asked again.
    fn until(&self) -> Instant {
        let doublings = self.times.saturating_sub(1).min(16);
        self.at
            .plus((ASK_AGAIN_MIN * (1 << doublings)).min(ASK_AGAIN_MAX))
    }
}

/// A node's failback scheduler, with the history of each resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    histories: BTreeMap<ResourceId, History>,
    /// No failback begins before this time.
    pause_until: Option<Instant>,
    /// The resource that is being moved, and whether the move was counted when it began.
    under_way: Option<(ResourceId, bool)>,
}

/// The two clocks of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clocks {
    /// For durations.
    pub now: Instant,
    /// For time windows, and for times that survive a restart: seconds since 1970-01-01 UTC. The clock may jump,
    /// which only makes a failback early or late.
    pub unix_seconds: u64,
}

impl Placement {
    /// Whether the resource should go back from `node`, which is this node.
    pub fn state(
        &self,
        node: NodeId,
        id: ResourceId,
        policy: &PlacementPolicy,
        facts: &Facts,
        clocks: Clocks,
    ) -> PlacementState {
        let Some(preferred) = policy.prefer else {
            return PlacementState::NoPreference;
        };
        if !facts.serves {
            return PlacementState::NotHere;
        }
        if preferred == node {
            return PlacementState::Home;
        }
        let history = self.histories.get(&id);
        match stay(history, policy, facts, clocks) {
            Some(stay) => PlacementState::Stays(stay),
            None => PlacementState::Due,
        }
    }

    /// Which of the `due` resources, all [`PlacementState::Due`], is next. Ask the preferred node about it before
    /// [`Self::begin`]. A resource whose guest has already shut down for this comes first. Those that the preferred
    /// node has refused come last, the oldest refusal first.
    pub fn next(
        &self,
        due: impl Iterator<Item = (ResourceId, u32)>,
        now: Instant,
    ) -> Option<ResourceId> {
        if self.under_way.is_some() || self.pause_until.is_some_and(|until| now < until) {
            return None;
        }
        let refused_at = |id: ResourceId| Some(self.histories.get(&id)?.refusal?.at);
        // Ties go to the first resource in `due`.
        due.min_by_key(|(id, priority)| (!self.is_late(*id), refused_at(*id), *priority))
            .map(|(id, _)| id)
    }

    /// Whether the guest shut down after a move had stopped waiting for it, so that the resource can be moved now.
    pub fn is_late(&self, id: ResourceId) -> bool {
        self.histories.get(&id).is_some_and(|history| history.late)
    }

    /// Whether the resource may leave this host now because the host has lost its network. Neither a preference nor an
    /// operator's placement keeps the resource here, since nobody can reach its guest. Leaving counts like a failback,
    /// so that two bad hosts do not pass a resource to and fro for ever. But there is no pause between two resources:
    /// after the death of a host there is none either.
    pub fn may_leave(
        &self,
        id: ResourceId,
        policy: &PlacementPolicy,
        facts: &Facts,
        clocks: Clocks,
    ) -> bool {
        let history = self.histories.get(&id);
        let limit = history.and_then(|history| history.flap_limit(clocks.unix_seconds));
        limit.is_none() && self.may_go(id, policy, facts, clocks.now)
    }

    /// Whether a resource whose guest does not run here may move to the peer now. Like [`Self::may_leave`], but with
    /// the usual pause and without the daily limit: a guest that does not run here loses nothing by another move.
    pub fn may_return(
        &self,
        id: ResourceId,
        policy: &PlacementPolicy,
        facts: &Facts,
        now: Instant,
    ) -> bool {
        let is_pause = self.pause_until.is_some_and(|until| now < until);
        !is_pause && self.may_go(id, policy, facts, now)
    }

    /// The conditions that all automatic moves other than a failback share. The peer must have been ready for
    /// [`DOUBT`], so that a brief recovery causes no move.
    fn may_go(
        &self,
        id: ResourceId,
        policy: &PlacementPolicy,
        facts: &Facts,
        now: Instant,
    ) -> bool {
        let history = self.histories.get(&id);
        let back_off_end = history.and_then(History::retry_at);
        let has_been_ready = |since: Instant| now.since(since) >= DOUBT;
        // Missing writes and differing copies are left to an operator. Repeatable work may be interrupted: a verify,
        // and a resync from the peer to a new disk here. While the peer is stale, there is a `blocker`.
        facts.serves
            && !(policy.manual || facts.lossy || facts.maintenance || facts.guest_idle)
            && facts.peer_ready_since.is_some_and(has_been_ready)
            && facts.blocker.is_none()
            && facts.busy.is_none_or(Busy::may_be_interrupted)
            && back_off_end.is_none_or(|until| now >= until)
    }

    /// Notes the answer of the preferred node: why it refuses the resource, or `None` if it takes it.
    pub fn note_peer(&mut self, id: ResourceId, away: Option<Away>, now: Instant) {
        let history = self.histories.entry(id).or_default();
        history.refusal = away.map(|why| FailbackRefusals {
            why,
            at: now,
            times: history
                .refusal
                .map_or(0, |refusal| refusal.times)
                .saturating_add(1),
        });
    }

    /// Notes the configured placement policy. If it has changed, the whole hold-down begins again.
    pub fn set_policy(&mut self, id: ResourceId, policy: &PlacementPolicy, now: Instant) {
        let history = self.histories.entry(id).or_default();
        if history.policy.is_none_or(|(known, _)| known != *policy) {
            history.policy = Some((*policy, now));
        }
    }

    /// Corrects failbacks that seem to lie in the future because the clock was set back: they count as of now, so
    /// that they block for a day at most.
    pub fn note_clock(&mut self, unix_seconds: u64) {
        for history in self.histories.values_mut() {
            for went in &mut history.went {
                *went = (*went).min(unix_seconds);
            }
        }
    }

    /// Notes that a move begins. It counts towards the daily limit, even if it fails. Returns whether it is counted
    /// now: if its guest shut down late, it was already counted when the guest was asked.
    pub fn begin(&mut self, id: ResourceId, clocks: Clocks) -> bool {
        let history = self.histories.entry(id).or_default();
        let was_counted = history.asked.is_some_and(|(_, counted)| counted);
        let counts = !(core::mem::take(&mut history.late) && was_counted);
        self.under_way = Some((id, counts));
        if counts {
            history.note_failback(clocks.unix_seconds);
        }
        counts
    }

    /// Notes that a move ended, or was refused before it began.
    pub fn end(&mut self, id: ResourceId, ended: Ended, clocks: Clocks) {
        let counted = self.under_way.take() == Some((id, true));
        self.pause_until = Some(clocks.now.plus(PAUSE));
        let history = self.histories.entry(id).or_default();
        history.refusal = None;
        history.asked = match ended {
            Ended::Asked { counts } => Some((clocks.now, counts)),
            _ => None,
        };
        if ended == (Ended::Asked { counts: true }) {
            // Count the request towards the daily limit, so that a guest which ignores such requests is soon left
            // alone.
            history.note_failback(clocks.unix_seconds);
        }
        match ended {
            Ended::Home => {
                history.failures = 0;
                history.retry_at = None;
            }
            // Nothing was moved, so take back the count from `begin`.
            Ended::Idle if counted => drop(history.went.pop()),
            Ended::Idle => {}
            Ended::Asked { .. } | Ended::Failed => {
                // The back-off doubles with each failure in a row. A failure long after the last back-off has ended
                // begins a new series.
                let long_ago = |at: Instant| clocks.now.since(at) >= BACK_OFF_MAX;
                if history.retry_at.is_some_and(long_ago) {
                    history.failures = 0;
                }
                let doublings = history.failures.min(16);
                history.failures = history.failures.saturating_add(1);
                let longest = match ended {
                    // The move was to leave a host that has lost its network.
                    Ended::Asked { counts: false } => NETWORK_LOSS_BACK_OFF_MAX,
                    _ => BACK_OFF_MAX,
                };
                let pause = (BACK_OFF_MIN * (1 << doublings)).min(longest);
                history.retry_at = Some(clocks.now.plus(pause));
            }
        }
    }

    /// Notes whether the guest has just shut down after the time given for it. If a move had asked it to, that move
    /// can go on now, and was counted when it asked.
    pub fn note_late(&mut self, id: ResourceId, has_shut_down_late: bool, now: Instant) {
        if let Some(history) = self.histories.get_mut(&id) {
            let asked = history
                .asked
                .is_some_and(|(at, _)| now.since(at) < LATE_SHUTDOWN_MAX);
            history.late = asked && has_shut_down_late;
        }
    }

    /// Notes that this node does not serve the resource: the peer's refusal is void. Failures are remembered, since
    /// a host that fails whenever it becomes Primary gets here each time.
    pub fn note_gone(&mut self, id: ResourceId) {
        if let Some(history) = self.histories.get_mut(&id) {
            history.refusal = None;
        }
    }

    /// Adds a failback that an earlier process of this node began at that time.
    pub fn remember(&mut self, id: ResourceId, unix_seconds: u64) {
        self.histories
            .entry(id)
            .or_default()
            .note_failback(unix_seconds);
    }

    /// When the latest failbacks began, in seconds since 1970, oldest first.
    pub fn went(&self, id: ResourceId) -> &[u64] {
        self.histories.get(&id).map_or(&[], |history| &history.went)
    }
}

impl History {
    fn note_failback(&mut self, unix_seconds: u64) {
        if self.went.len() >= FAILBACKS_MAX {
            self.went.remove(0);
        }
        self.went.push(unix_seconds);
    }

    /// When the next failback may begin after failed ones. A guest that has shut down late does not wait for that.
    fn retry_at(&self) -> Option<Instant> {
        self.retry_at.filter(|_| !self.late)
    }

    fn flap_limit(&self, unix_seconds: u64) -> Option<Duration> {
        flap_limit(&self.went, unix_seconds).filter(|_| !self.late)
    }
}

/// How long a resource that was moved automatically at the times `went`, oldest first, has to wait for the next such
/// move because of the daily limit.
pub fn flap_limit(went: &[u64], unix_seconds: u64) -> Option<Duration> {
    if went.len() < FAILBACKS_MAX {
        return None;
    }
    // One that lies in the future was noted before the clock was set back.
    let age = unix_seconds.saturating_sub(*went.first()?);
    let left = FLAP_WINDOW.saturating_sub(Duration::from_secs(age));
    Some(left).filter(|left| !left.is_zero())
}

/// Why the resource stays; `None` if it may fail back. Reasons that only an operator can change come first, then those
/// that last longest.
fn stay(
    history: Option<&History>,
    policy: &PlacementPolicy,
    facts: &Facts,
    clocks: Clocks,
) -> Option<Stay> {
    let Clocks { now, unix_seconds } = clocks;
    if policy.failback == Failback::Never {
        return Some(Stay::Never);
    }
    if policy.manual {
        return Some(Stay::Manual);
    }
    if facts.by_hand {
        return Some(Stay::ByHand);
    }
    if facts.maintenance {
        return Some(Stay::Maintenance);
    }
    if facts.lossy {
        return Some(Stay::Lossy);
    }
    let Some(since) = facts.peer_ready_since else {
        return Some(Stay::PeerNotWell);
    };
    if let Some(left) = history.and_then(|history| history.flap_limit(unix_seconds)) {
        return Some(Stay::FlapLimit { left });
    }
    let policy_since = history.and_then(|history| history.policy);
    let since = policy_since.map_or(since, |(_, policy_since)| since.max(policy_since));
    let left = since.plus(policy.hold_down).since(now);
    if !left.is_zero() {
        return Some(Stay::HoldDown { left });
    }
    if let Failback::Window(window) = policy.failback {
        let left = window.opens_in(unix_seconds);
        if !left.is_zero() {
            return Some(Stay::Window { left });
        }
    }
    let retry = history.and_then(History::retry_at);
    if let Some(left) = retry.map(|at| at.since(now)).filter(|left| !left.is_zero()) {
        return Some(Stay::BackOff { left });
    }
    let refusal = history.and_then(|history| history.refusal);
    if let Some(refusal) = refusal.filter(|refusal| now < refusal.until()) {
        return Some(Stay::PeerAway(refusal.why));
    }
    if let Some(blocker) = facts.blocker {
        return Some(Stay::Blocked(blocker));
    }
    if facts.guest_idle {
        return Some(Stay::GuestIdle);
    }
    facts.busy.map(Stay::Busy)
}

#[cfg(test)]
mod tests;
