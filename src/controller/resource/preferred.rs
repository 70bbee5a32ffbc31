//! What it means that a node is preferred: whether the peer is ready to get the resource back, and a head start for
//! the preferred node if both start at the same time.
//!
//! Neither lets a node serve that could not otherwise: the first is a fact for [`crate::controller::placement`], the
//! second only delays a takeover a little.

use core::time::Duration;

use replicator::types::Instant;

use super::{Context, Me, Resource};

/// How long after its boot wait a starting node still waits for a preferred Primary of record. If that host is dead,
/// this is all it costs, and only if the other one has just started, too.
const HEAD_START: Duration = Duration::from_secs(5);

/// How long after its boot a host waits for a preferred Primary of record. After a power cut, random delays of the
/// firmware alone can make two hosts boot two minutes apart. All guests would then start on the wrong host, and be
/// restarted by the failback. This cannot delay any other takeover: a Primary that had outlived this host would have
/// left it out of the view.
pub const BOOT_PATIENCE: Duration = Duration::from_secs(180);

impl Resource {
    /// Updates since when the peer could take over at any moment. Every interruption resets that.
    pub(super) fn note_peer_well(&mut self, cx: &Context<'_>) {
        if !cx.me.node.is_data() {
            return;
        }
        let silent = cx.peer_is_suspect();
        let connected = self.session_up && self.peer_lost_at.is_none() && self.peer_fault.is_none();
        let ready = self
            .fresh_claim(cx)
            .is_some_and(|claim| claim.up && claim.attached && claim.eligible && claim.kept);
        let well = self.peer_is_in_sync(cx) && connected && ready && !silent;
        self.peer_well_since = match well {
            true => self.peer_well_since.or(Some(cx.now)),
            false => None,
        };
    }

    /// Until when this node does not take over automatically from a peer that is preferred, and was Primary when
    /// both of them stopped. Once the peer is heard it gets only a moment more to open its disk, which it may have
    /// lost. If it falls silent again it is not starting but has failed, and guests do not wait for a preference.
    pub(super) fn head_start_until(&self, me: &Me) -> Instant {
        if !me.node.is_data() {
            return Instant::ZERO;
        }
        let peer = me.node.peer();
        let preferred = self.configured.is_some_and(|it| it.prefer == Some(peer));
        let could = self
            .record()
            .newest()
            .is_some_and(|view| view.primary == peer && view.in_sync.contains(peer));
        if !preferred || !could {
            return Instant::ZERO;
        }
        let silent = self.claim.map(|(at, _)| at.plus(me.timing.suspicion));
        let from = |since: Instant| since.plus(me.timing.grant + HEAD_START);
        let booted = self
            .first_claim_at
            .map_or(me.starting_until, |at| me.starting_until.min(from(at)));
        let until = from(self.takes_part_since).max(booted);
        until.min(silent.unwrap_or(Instant::NEVER))
    }
}
