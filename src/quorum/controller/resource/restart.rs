//! The state of one resource during a planned restart of a daemon, this node's or its peer's, which guests survive
//! without a failover.
//!
//! Normally the Primary asks for a *grant*, the peer's promise not to take over, with each heartbeat (*beacon*). The
//! grant gives it a *lease* of a few seconds, after which its *guardians*, separate processes, freeze or kill its
//! guests. A restart takes longer than that. So the Primary first sends an *announcement*, a beacon that asks for a
//! long grant. The peer records that durably, and then answers with a *receipt*.
//!
//! For example, A restarts for 20 s. Its old process is *leaving*, and gets a long lease for its guest. Its new process
//! is *returning*, and asks for ordinary leases before it can serve. B *awaits* the restart meanwhile.
//!
//! A *view* is the voters' numbered record of the Primary and the in-sync replicas, and an *incarnation* numbers the
//! processes of one node's daemon. `controller/restart.rs` has the part that concerns the whole node. P1 and the like
//! cite docs/dev/rules.md.

use replicator::types::{InSync, Instant, View, VoterId};

use super::Resource;
use crate::controller::context::{Context, Me};
use crate::controller::lease::Timing;
use crate::controller::restart::{RESTART_GRANT, restart_lease};
use crate::controller::wire::header::Header;

/// This node's own restart.
#[derive(Clone, Copy, Debug)]
pub(super) struct OwnRestart {
    phase: Phase,
    /// Until when guests may run, according to the peer's answers during this restart.
    lease: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// Beacons that are sent after `since` are announcements.
    Leaving { since: Instant, has_receipt: bool },
    /// Until `ends`, beacons ask for leases even if this node does not serve yet.
    Returning { ends: Instant },
}

impl OwnRestart {
    /// Whether beacons ask for the long grant. An ordinary one ends that grant, so a returning node sends it only once
    /// it has a lease to give to its guardians in place of the long one (P4).
    fn is_announced(&self) -> bool {
        matches!(self.phase, Phase::Leaving { .. }) || self.lease.is_none()
    }

    /// Extends the guests' lease, since the peer has granted the beacon that was sent at `sent`.
    fn note_grant(&mut self, now: Instant, sent: Instant, with_receipt: bool, timing: &Timing) {
        let until = match &mut self.phase {
            Phase::Leaving { since, has_receipt } if with_receipt && sent > *since => {
                *has_receipt = true;
                sent.plus(restart_lease(timing))
            }
            // A late answer would replace the guardians' long lease by one that is nearly over.
            Phase::Returning { .. } if now < sent.plus(timing.lease / 2) => sent.plus(timing.lease),
            Phase::Leaving { .. } | Phase::Returning { .. } => return,
        };
        self.lease = self.lease.max(Some(until));
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        match self.phase {
            Phase::Returning { ends } => Some(ends),
            Phase::Leaving { .. } => None,
        }
    }

    /// Until when guests may run. `of_activation` is the ordinary lease of the serving Primary. A returning node
    /// ignores it, and reports only the leases of its restart. `None` lets the guardians keep their present deadline.
    pub(super) fn guests_until(&self, of_activation: Option<Instant>) -> Option<Instant> {
        match self.phase {
            Phase::Leaving { .. } => self.lease.max(of_activation),
            Phase::Returning { .. } => self.lease,
        }
    }
}

/// The peer's restart, for which this node has given the long grant.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PeerRestart {
    /// Incarnation and sequence number of the newest announcement; `None` if only an earlier process has heard one.
    announced: Option<(u32, u64)>,
}

impl PeerRestart {
    /// Whether every announcement that this process has heard precedes the datagram with `header`. Datagrams may be
    /// reordered, so sequence numbers decide. Datagrams of an earlier incarnation are dropped before they get here, so
    /// any other incarnation is a later one.
    fn precedes(&self, header: &Header) -> bool {
        self.announced
            .is_none_or(|(incarnation, seq)| header.incarnation != incarnation || header.seq > seq)
    }
}

impl Resource {
    /// Begins to announce this node's restart, if it serves the resource or is still returning from an earlier restart.
    pub(crate) fn announce_restart(&mut self, now: Instant) {
        if self.role.is_active() || self.own_restart.is_some() {
            self.own_restart = Some(OwnRestart {
                phase: Phase::Leaving {
                    since: now,
                    has_receipt: false,
                },
                lease: self.own_restart.and_then(|restart| restart.lease),
            });
        }
    }

    /// In the new process: asks for leases until `ends`, if this node is to serve the resource again.
    pub(crate) fn resume_after_restart(&mut self, ends: Instant, me: &Me) {
        self.own_restart = self.view_to_resume(me).map(|_| OwnRestart {
            phase: Phase::Returning { ends },
            lease: None,
        });
    }

    /// Ends this node's restart once it is complete, or the peer need not wait for it.
    pub(super) fn end_own_restart(&mut self, cx: &Context<'_>) {
        let Some(restart) = self.own_restart else {
            return;
        };
        // This node serves again, and has an ordinary lease or needs none.
        let is_back = self.role.is_active()
            && (self.role.lease_until().is_some() || self.serves_alone(cx.me));
        let is_over = restart
            .deadline()
            .is_some_and(|ends| cx.now >= ends || is_back);
        if is_over || self.view_to_keep(cx).is_none() {
            self.own_restart = None;
        }
    }

    /// The view in which this node serves or has served last, if it is to serve after the restart, too. Without a disk
    /// of its own it could not, and the peer has to take over.
    fn view_to_keep(&self, cx: &Context<'_>) -> Option<View> {
        match self.role.view() {
            Some(view) => (!self.depends_on_peer(cx)).then_some(view),
            None => self.view_to_resume(cx.me),
        }
    }

    /// The view in which this inactive node has served last, if it wants to serve again and the peer could take over.
    fn view_to_resume(&self, me: &Me) -> Option<View> {
        let is_ours =
            |view: &View| view.primary == me.node && view.in_sync == InSync::BOTH && !view.held;
        let is_leaving = self.commands.wants_down() || self.role.is_stopping() || me.is_parked;
        let stays = self.configured() && self.is_up() && !is_leaving && !self.replica.has_failed();
        // Only a committed view is certainly refused by a peer that takes over from it (R22).
        self.committed_for_others(me)
            .filter(|view| stays && is_ours(view) && self.record().standing().is_some_and(is_ours))
    }

    /// Whether beacons ask for a grant although this node does not serve.
    pub(crate) fn resumes_after_restart(&self) -> bool {
        self.own_restart.is_some() && !self.role.is_active()
    }

    pub(crate) fn announces_restart(&self) -> bool {
        self.own_restart
            .is_some_and(|restart| restart.is_announced())
    }

    /// Whether the restart must still wait for the peer's receipt. A node that serves without an in-sync peer needs
    /// none.
    pub(crate) fn awaits_receipt(&self, me: &Me) -> bool {
        let lacks = |restart: OwnRestart| matches!(restart.phase, Phase::Leaving { has_receipt, .. } if !has_receipt);
        self.own_restart.is_some_and(lacks)
            && (self.resumes_after_restart() || !self.serves_alone(me))
    }

    /// The peer granted the beacon sent at `sent`. As for any lease, only a peer with a vote counts (R11).
    pub(crate) fn on_granted_in_restart(
        &mut self,
        cx: &Context<'_>,
        voter: VoterId,
        sent: Instant,
        with_receipt: bool,
    ) {
        let Some(mut restart) = self.own_restart else {
            return;
        };
        let view = self.view_to_keep(cx);
        if view.is_some_and(|view| view.voters.recognises(cx.me.node.peer(), voter)) {
            restart.note_grant(cx.now, sent, with_receipt, &cx.me.timing);
            self.own_restart = Some(restart);
        }
    }

    /// Gives the peer the long grant from `now` on, and notes that its restart is awaited.
    pub(crate) fn recall_peer_restart(&mut self, now: Instant, me: &Me) {
        self.peer_restart.get_or_insert_default();
        (self.grant).expect_beacon(now, &me.timing.granting_to(RESTART_GRANT));
    }

    /// This node has granted an announcement (P1).
    pub(crate) fn await_peer_restart(&mut self, cx: &Context<'_>, header: &Header) {
        self.recall_peer_restart(cx.now, cx.me);
        if let Some(restart) = &mut self.peer_restart
            && restart.precedes(header)
        {
            restart.announced = Some((header.incarnation, header.seq));
        }
    }

    /// This node has granted an ordinary beacon. If that follows every announcement, the peer's guardians go by
    /// ordinary leases again (P4). Only a recent one certainly follows those that an earlier process has heard.
    pub(crate) fn end_peer_restart(&mut self, cx: &Context<'_>, header: &Header, is_recent: bool) {
        let is_over = |restart: &mut PeerRestart| is_recent && restart.precedes(header);
        // `relied_on` is how long the peer's guests may run on one ordinary grant. The long grant shrinks to that.
        if let Some(relied_on) = cx.peer().relied_on
            && self.peer_restart.take_if(is_over).is_some()
        {
            (self.grant).shorten(cx.now, &cx.me.timing.granting_to(relied_on));
        }
    }

    /// Whether a guest on the peer may rely on a long grant of this node.
    pub(crate) fn awaits_restart(&self, now: Instant) -> bool {
        self.peer_restart.is_some() && self.grant.runs(now) && !self.role.is_active()
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use replicator::types::NodeId;

    use super::*;
    use crate::controller::Versions;

    fn at(millis: u64) -> Instant {
        Instant::ZERO.plus(Duration::from_millis(millis))
    }

    #[test]
    fn only_a_receipt_for_a_beacon_after_the_announcement_gives_the_long_lease() {
        let long = at(101).plus(restart_lease(&Timing::DEFAULT));
        for (sent, with_receipt, lease) in [
            (100, true, None),
            (101, false, None),
            (101, true, Some(long)),
        ] {
            let mut restart = OwnRestart {
                phase: Phase::Leaving {
                    since: at(100),
                    has_receipt: false,
                },
                lease: None,
            };
            restart.note_grant(at(110), at(sent), with_receipt, &Timing::DEFAULT);
            assert_eq!(restart.guests_until(None), lease);
            assert!(restart.is_announced());
        }
    }

    #[test]
    fn a_returning_node_announces_until_it_has_a_fresh_lease_for_its_guardians() {
        let mut restart = OwnRestart {
            phase: Phase::Returning { ends: at(30_000) },
            lease: None,
        };
        restart.note_grant(at(2_400), at(0), true, &Timing::DEFAULT);
        assert!(restart.is_announced());
        assert_eq!(restart.guests_until(Some(at(2_400))), None);
        restart.note_grant(at(2_400), at(2_300), true, &Timing::DEFAULT);
        assert!(!restart.is_announced());
        assert_eq!(restart.guests_until(None), Some(at(4_800)));
    }

    #[test]
    fn a_beacon_that_an_announcement_has_overtaken_does_not_follow_it() {
        let header = |incarnation, seq| Header {
            version: Versions::OURS.newest,
            speaks: Versions::OURS,
            cluster: 1,
            from: NodeId::A,
            to: NodeId::B,
            boot_id: 1,
            voter: VoterId(1),
            incarnation,
            seq,
        };
        let restart = PeerRestart {
            announced: Some((7, 50)),
        };
        let follows = [(7, 49), (7, 50), (7, 51), (8, 1)]
            .map(|(incarnation, seq)| restart.precedes(&header(incarnation, seq)));
        assert_eq!(follows, [false, false, true, true]);
    }
}
