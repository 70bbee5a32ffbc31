//! Remembers the peer's *claims*: what the other data node reports about a resource in its heartbeats (*beacons*). From
//! them follows how long this node waits for the peer before it becomes Primary.
//!
//! For example, after a power cut this replica has lost acknowledged writes from its disk's cache. If the peer reports
//! that it *kept* them, or that its disk is missing, serving now would discard them, so this node waits. An old beacon
//! can be delayed or replayed, so one that is not proven recent may begin such a wait but not end it.
//!
//! A *view* is the voters' numbered record of the Primary (the *Primary of record*) and the in-sync replicas. The *boot
//! wait* is the takeover delay (`timing.grant`) that a node observes after its start. R16 and R17 cite
//! docs/dev/rules.md.
//!
//! In a [`BeaconEntry`], `attached` says that the peer has its disk, `eligible` that its metadata allow a promotion,
//! `blank` that the replica was never used, and `active` that the peer serves.

use core::time::Duration;

use replicator::types::{Instant, ViewNumber};

use crate::controller::context::{Context, Me};
use crate::controller::wire::message::BeaconEntry;

/// How long after the boot wait a replica that lost acknowledged writes still waits for the peer
/// that may have kept them (R16), before it serves without them (R17).
const KEPT_GRACE: Duration = Duration::from_secs(5);

/// How long after its boot wait a starting node still waits for a preferred Primary of record. If that host is dead,
/// this is all it costs, and only if the other one has just started, too.
const HEAD_START: Duration = Duration::from_secs(5);

/// How long after its boot a host waits for a preferred Primary of record. After a power cut, random delays of the
/// firmware alone can make two hosts boot two minutes apart. All guests would then start on the wrong host, and be
/// restarted by the failback. This cannot delay any other takeover: a Primary that had outlived this host would have
/// removed it from the in-sync set.
pub const BOOT_TIMEOUT: Duration = Duration::from_secs(180);

/// What the peer has reported.
#[derive(Debug, Default)]
pub(crate) struct PeerClaims {
    /// The peer's last beacon entry for this resource, and when it arrived.
    last: Option<(Instant, BeaconEntry)>,
    /// That entry is certainly not from before the start of this process.
    is_recent: bool,
    /// When the first entry arrived.
    first_at: Option<Instant>,
    /// When the peer last reported a promotable replica that has lost no acknowledged writes.
    kept_at: Option<Instant>,
    /// Set if the peer's last report, however old, had no disk attached.
    disk_away: Option<DiskAway>,
    /// The peer was last heard with a replica that holds data, however long ago; `down` on either node resets this.
    holds_data: bool,
    /// The newest view in which the peer was Primary and, as it said, will never serve again. This cannot become
    /// outdated, since another activation needs a newer view.
    left: Option<ViewNumber>,
    /// The newest view when an operator confirmed that the peer is dead. Reset when the peer is heard.
    fenced: Option<ViewNumber>,
}

/// What is known about the peer's disk while it is not attached (docs/dev/design.md#a-disk-missing-after-a-power-cut).
///
/// Only the disk's own metadata are certain, once it is attached. Until then its node answers from its voter store, and
/// reports a lost cache only if the replica would report the same when attached. In that case the other node waits for
/// the disk no longer than for a silent host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskAway {
    /// It may have kept acknowledged writes that are missing here. Nodes of an older version never say more.
    MayHaveKept,
    /// It lost its cache when its host last went down, or when it failed.
    LostItsCache,
}

impl DiskAway {
    /// What the peer's beacon says; `None` if its disk is attached.
    fn of(entry: &BeaconEntry) -> Option<Self> {
        match (entry.attached, entry.cache_lost) {
            (true, _) => None,
            (false, true) => Some(Self::LostItsCache),
            (false, false) => Some(Self::MayHaveKept),
        }
    }
}

impl PeerClaims {
    /// Notes what the peer's beacon says. `is_recent`: it was certainly sent after this process began.
    pub(super) fn note(&mut self, now: Instant, entry: BeaconEntry, is_recent: bool) {
        // A possibly replayed entry does not replace one that the peer's running process has certainly sent recently.
        if !is_recent && self.is_recent && self.last.is_some() {
            return;
        }
        self.is_recent = is_recent;
        self.last = Some((now, entry));
        self.first_at.get_or_insert(now);
        self.fenced = None;
        if entry.attached && entry.eligible && entry.kept {
            self.kept_at = Some(now);
        }
        // A possibly replayed entry can give a reason to wait for the peer's disk, but never removes one.
        let away = DiskAway::of(&entry);
        if is_recent || self.disk_away.is_none() || away == Some(DiskAway::MayHaveKept) {
            self.disk_away = away;
        }
        // Likewise, only a recent entry shows that the peer has no data: its disk is blank, or its resource is down.
        let holds_data = entry.attached && !entry.blank;
        if holds_data || (is_recent && (entry.attached || !entry.up)) {
            self.holds_data = holds_data;
        }
        if entry.handed_over {
            self.left = self.left.max(Some(entry.view));
        }
    }

    /// Forgets what the peer has reported, because it was restarted.
    pub(crate) fn forget(&mut self) {
        self.last = None;
        self.fenced = None;
    }

    /// Forgets that the peer holds data, after `down` on this node.
    pub(crate) fn forget_data(&mut self) {
        self.holds_data = false;
    }

    /// Records an operator's confirmation that the peer is dead, given while `newest` was the newest view.
    pub(crate) fn fence(&mut self, newest: ViewNumber) {
        self.fenced = Some(newest);
    }

    /// The peer's last beacon entry and when it came, however long ago.
    pub(crate) fn last(&self) -> Option<(Instant, BeaconEntry)> {
        self.last
    }

    /// Like [`Self::last`], but only if the entry is younger than the suspicion timeout.
    pub(crate) fn fresh_with_time(&self, cx: &Context<'_>) -> Option<(Instant, BeaconEntry)> {
        self.last
            .filter(|(at, _)| cx.now < at.plus(cx.me.timing.suspicion))
    }

    pub(crate) fn fresh(&self, cx: &Context<'_>) -> Option<BeaconEntry> {
        Some(self.fresh_with_time(cx)?.1)
    }

    /// Whether there is a fresh entry and `test` holds for it.
    pub(crate) fn says(&self, cx: &Context<'_>, test: impl FnOnce(BeaconEntry) -> bool) -> bool {
        self.fresh(cx).is_some_and(test)
    }

    pub(crate) fn serves(&self, cx: &Context<'_>) -> bool {
        self.says(cx, |claim| claim.active)
    }

    pub(crate) fn is_heard_since(&self, since: Instant) -> bool {
        self.last.is_some_and(|(at, _)| at > since)
    }

    pub(crate) fn is_recent(&self) -> bool {
        self.is_recent
    }

    pub(crate) fn disk_away(&self) -> Option<DiskAway> {
        self.disk_away
    }

    pub(crate) fn holds_data(&self) -> bool {
        self.holds_data
    }

    /// The newest view in which the peer has said that it will never serve again.
    pub(crate) fn left(&self) -> Option<ViewNumber> {
        self.left
    }

    pub(crate) fn fenced(&self) -> Option<ViewNumber> {
        self.fenced
    }

    /// When a replica that lost acknowledged writes stops waiting for a silent peer (R17). The time counts from this
    /// node's start, and again from each beacon which says that the peer kept them: it may only be restarting.
    pub(crate) fn kept_wait_end(&self, started: Instant, me: &Me) -> Instant {
        let since = self.kept_at.map_or(started, |at| at.max(started));
        since.plus(me.timing.grant).plus(KEPT_GRACE)
    }

    /// Until when this node lets a preferred peer become Primary first. Once the peer is heard it gets only a short
    /// time more to open its disk, which it may have lost. If it falls silent again it has failed, and guests must not
    /// wait for it.
    pub(crate) fn head_start_until(&self, started: Instant, me: &Me) -> Instant {
        let silent = self.last.map(|(at, _)| at.plus(me.timing.suspicion));
        let from = |since: Instant| since.plus(me.timing.grant + HEAD_START);
        // A host that has just booted waits until `starting_until`, but only briefly once it has heard the peer.
        let booted = self
            .first_at
            .map_or(me.starting_until, |at| me.starting_until.min(from(at)));
        let until = from(started).max(booted);
        until.min(silent.unwrap_or(Instant::NEVER))
    }

    pub(crate) fn check_invariants(&self) {
        let Some((at, entry)) = self.last else { return };
        debug_assert!(self.first_at.is_some_and(|first| first <= at) && self.kept_at <= Some(at));
        debug_assert!(!entry.handed_over || self.left >= Some(entry.view));
    }
}
