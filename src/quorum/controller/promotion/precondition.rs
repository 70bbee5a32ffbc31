//! The conditions that must hold before a node becomes Primary of a resource. For example, after a power cut a node
//! whose disk lost its write cache must wait for a peer that may still have those writes. Each precondition is a named
//! value with one check. Proposals (`resource/proposer/next_proposal.rs`), refusals of commands and `twinadm why` all
//! use these checks; there is no second copy of the rules.
//!
//! A *view* is the three voters' numbered record of the Primary (the *Primary of record*, even while it is down) and of
//! the in-sync replicas. A resource is *founded* by its first view, and *held* while an operator has stopped it. A
//! *grant* is this node's promise to the Primary not to take over for a while. A *claim* is the peer's report on its
//! own state in its last heartbeat (*beacon*). R10 and the like cite docs/dev/rules.md.
//!
//! Invariant: a node proposes to serve only if all preconditions hold. The exceptions are the majority and the
//! replica's identity, which the consensus round checks itself. Before a takeover, that round also *seals* the old
//! view: this node never again renews the Primary's lease for it.
//!
//! In a claim, `attached` says that the peer has its disk, `eligible` that its metadata allow a promotion, `kept` that
//! it has lost no acknowledged writes, `blank` that it was never used, and `active` that the peer serves. In this
//! node's [`ReplicaFacts`], `lost_volatile` says that the disk may have lost its write cache.

use core::time::Duration;

use replicator::types::{
    Failover, Instant, NodeId, View, ViewCause, ViewNumber, VoterId, VoterSet,
};

use super::consent::Consent;
use crate::controller::input::{Automation, ReplicaFacts};
use crate::controller::output::{Blocker, Keeper};
use crate::controller::wire::message::BeaconEntry;

/// The input of the checks: facts about one resource on one node, at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Situation<'a> {
    pub(crate) now: Instant,
    pub(crate) node: NodeId,
    pub(crate) voter: VoterId,
    /// The resource is `up` here.
    pub(crate) up: bool,
    /// A command to stop serving is being carried out, or the process is about to end.
    pub(crate) leaving: bool,
    /// The checks are for an operator's command `primary`, real or hypothetical, and not for an automatic promotion.
    pub(crate) ordered: bool,
    /// An operator issued `up` on this node, the Primary of record.
    pub(crate) ends_hold: bool,
    /// The newest view that this node's voter has heard of.
    pub(crate) view: Option<&'a View>,
    /// `view` is `None` because a resource of that name was removed.
    pub(crate) ended: bool,
    pub(crate) replica: Option<&'a ReplicaFacts>,
    /// This replica is not in sync, but may rejoin soon.
    pub(crate) returns: bool,
    /// The replica's disk failed since it was attached.
    pub(crate) disk_failed: bool,
    /// The replica failed to write to disk what it had acknowledged to the old Primary (R13), so it may lack those
    /// writes.
    pub(crate) vetoed: bool,
    /// The promotion is forced: the operator gives up what this replica lacks. Then only those checks count that
    /// prevent two Primaries, or a Primary with nothing to serve.
    pub(crate) forced: bool,
    /// The peer's last beacon entry, and when it came; `None` if the peer is silent.
    pub(crate) claim: Option<(Instant, BeaconEntry)>,
    /// That entry was certainly sent after this process started, so it is not a replayed one.
    pub(crate) claim_is_recent: bool,
    /// When this node stops waiting for a peer that may have kept more writes (R16).
    pub(crate) kept_wait_end: Instant,
    /// The peer was last heard without its disk, which may have kept more writes. If it is silent now, somebody may be
    /// repairing that.
    pub(crate) peer_may_have_kept: bool,
    /// The peer last reported a replica that holds data.
    pub(crate) peer_holds_data: bool,
    /// The peer may soon report which replica it has.
    pub(crate) awaits_peer: bool,
    /// The newest view of which the peer said that it will never serve in it again.
    pub(crate) peer_left: Option<ViewNumber>,
    /// The newest view at the time when an operator confirmed that the peer is dead.
    pub(crate) fenced: Option<ViewNumber>,
    /// When the grant given to the peer ends.
    pub(crate) grant_until: Instant,
    /// Whether a takeover waits for the grant to expire; `false` only when the model checker turns that rule off.
    pub(crate) grant_counts: bool,
    pub(crate) has_arbitrator: bool,
    pub(crate) failover: Failover,
    pub(crate) automation: Automation,
    /// Until when this node waits for the peer, which is preferred and may be starting, too.
    pub(crate) head_start_until: Instant,
    /// Until when this node waits for the Primary after it was without a majority itself (`outage.rs`).
    pub(crate) outage_wait_end: Instant,
    /// How many voters are seen whose vote the view counts.
    pub(crate) votes_seen: usize,
    /// Datagrams of another voter arrive, even if the link works in one direction only.
    pub(crate) others_heard: bool,
    /// When all other voters will have been silent for the takeover delay.
    pub(crate) quiet_at: Instant,
    /// The `pre-promote` hook's answer about this promotion.
    pub(crate) consent: Consent,
}

/// One thing that must hold before a node begins to serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// The resource is `up` on this node.
    Up,
    /// No command to stop serving is being carried out here.
    NotLeaving,
    /// A backing device is attached.
    Attached,
    /// An operator has chosen the first Primary.
    Founded,
    /// Before the first view: this node's replica was never used.
    Blank,
    /// Before the first view: the peer's replica was never used.
    PeerBlank,
    /// Before the first view: it is known whether the peer is there, and how large its disk is.
    PeerMet,
    /// The view lists this replica as in sync.
    InSync,
    /// The attached replica is the one that the view names.
    SameReplica,
    /// The replica's own metadata do not forbid its promotion: it is complete, and neither outdated nor failed (R10).
    Whole,
    /// The replica lost no acknowledged writes that the peer may have kept (R16).
    KeptEverything,
    /// If this node was forced without a quorum: the other voters cannot have continued without it.
    NotOverruled,
    /// The voter store of this node is the one that the view knows (R11).
    HasVote,
    /// No operator's command holds the resource.
    NotHeld,
    /// The node may take over automatically, or an operator commands it.
    Allowed,
    /// The peer certainly does not serve any more.
    PeerGone,
    /// Enough voters with a vote are seen.
    Majority,
    /// The hook `pre-promote` agrees, if there is one. It is asked last.
    Consented,
}

/// The result of checking a precondition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// The precondition does not apply now.
    NotAsked,
    /// It holds.
    Met,
    /// It does not hold, for this reason.
    Unmet(Blocker),
}

impl Check {
    fn met(met: bool, otherwise: Blocker) -> Self {
        if met {
            Self::Met
        } else {
            Self::Unmet(otherwise)
        }
    }

    /// The reason why the precondition does not hold, if so.
    pub fn blocker(self) -> Option<Blocker> {
        match self {
            Self::Unmet(blocker) => Some(blocker),
            Self::NotAsked | Self::Met => None,
        }
    }
}

impl Precondition {
    /// All preconditions, in the order in which they are shown.
    pub const ALL: [Self; 18] = [
        Self::Up,
        Self::NotLeaving,
        Self::Attached,
        Self::Founded,
        Self::Blank,
        Self::PeerBlank,
        Self::PeerMet,
        Self::InSync,
        Self::SameReplica,
        Self::Whole,
        Self::KeptEverything,
        Self::NotOverruled,
        Self::HasVote,
        Self::NotHeld,
        Self::Allowed,
        Self::PeerGone,
        Self::Majority,
        Self::Consented,
    ];

    /// Whether the node proposes nothing while this precondition does not hold.
    fn blocks_proposal(self) -> bool {
        !matches!(self, Self::SameReplica | Self::Majority)
    }

    /// Checks the precondition for the situation `s`.
    pub(crate) fn check(self, s: &Situation<'_>) -> Check {
        match self {
            Self::Up => Check::met(s.up, Blocker::NotUp),
            Self::NotLeaving => Check::met(!s.leaving, Blocker::Leaving),
            Self::Attached => Check::met(s.replica.is_some(), Blocker::NoReplica),
            Self::Consented => match s.consent {
                Consent::NotNeeded => Check::NotAsked,
                Consent::Open | Consent::Awaited => Check::Unmet(Blocker::HookAsked),
                Consent::Given => Check::Met,
                Consent::Refused => Check::Unmet(Blocker::HookRefused),
            },
            Self::Majority if s.forced => Check::NotAsked,
            Self::Majority => {
                let seen = s.votes_seen;
                Check::met(seen >= s.votes_needed(), Blocker::NoQuorum { seen })
            }
            Self::Founded | Self::Blank | Self::PeerBlank | Self::PeerMet => match s.view {
                Some(_) => Check::NotAsked,
                None => self.check_founding(s),
            },
            _ => match s.view {
                Some(view) => self.check_view(s, view),
                None => Check::NotAsked,
            },
        }
    }

    /// The checks that apply before the first view: an operator has asked for the promotion, and neither replica holds
    /// data of an earlier resource.
    fn check_founding(self, s: &Situation<'_>) -> Check {
        let Some(replica) = s.replica else {
            return Check::NotAsked;
        };
        let claim = s.claim.map(|(_, claim)| claim);
        match self {
            Self::Founded => Check::met(s.ordered, Blocker::NotFounded),
            // `ended`: a resource of this name was removed, so any data here are left over from it.
            Self::Blank if s.ended => {
                Check::met(replica.is_new(), Blocker::LeftOver { here: true })
            }
            Self::Blank => Check::met(replica.is_new(), Blocker::NotBlank),
            Self::PeerBlank => {
                // The peer's last report still counts while the peer is silent, except after the resource was removed.
                // Then only a reachable peer that still has the old data prevents a new resource of the same name.
                let remembered = s.peer_holds_data && !s.ended;
                let used = remembered || claim.is_some_and(|claim| claim.attached && !claim.blank);
                let otherwise = match s.ended {
                    true => Blocker::LeftOver { here: false },
                    false => Blocker::PeerNotBlank,
                };
                Check::met(!used, otherwise)
            }
            Self::PeerMet => Check::met(!s.awaits_peer, Blocker::AwaitsPeer),
            _ => Check::NotAsked,
        }
    }

    /// The checks against the newest view. A forced promotion skips those in the first arm.
    fn check_view(self, s: &Situation<'_>, view: &View) -> Check {
        match self {
            Self::InSync
            | Self::SameReplica
            | Self::KeptEverything
            | Self::NotOverruled
            | Self::HasVote
            | Self::NotHeld
            | Self::Allowed
                if s.forced =>
            {
                Check::NotAsked
            }
            Self::InSync => {
                let counts = view.in_sync.contains(s.node);
                let (view, returns) = (view.number, s.returns);
                Check::met(counts, Blocker::NotInSync { view, returns })
            }
            Self::NotOverruled => s.check_not_overruled(view),
            // Only a takeover needs a vote of this node, because the seal must be in the voter store that the view
            // records (R11). Resuming as the Primary of record, or ending a hold, replaces no serving Primary.
            Self::HasVote if view.primary == s.node || view.held => Check::NotAsked,
            Self::HasVote => Check::met(s.has_vote(view), Blocker::NoVote),
            Self::NotHeld => {
                let met = !view.held || s.ordered || (view.primary == s.node && s.ends_hold);
                Check::met(met, Blocker::Held { view: view.number })
            }
            Self::Allowed => s.check_allowed(view),
            Self::PeerGone => s.check_peer_gone(view),
            _ => match s.replica {
                Some(replica) => self.check_replica(s, view, replica),
                None => Check::NotAsked,
            },
        }
    }

    /// The checks of the attached replica: its identity, its own metadata, and writes that it may have lost.
    fn check_replica(self, s: &Situation<'_>, view: &View, replica: &ReplicaFacts) -> Check {
        let named = view.replicas[s.node.index()] == Some(replica.replica);
        match self {
            Self::SameReplica => Check::met(named, Blocker::WrongReplica),
            // The metadata were written for another disk, or the disk was restored, so its content is unknown.
            Self::Whole if replica.other_device => Check::Unmet(Blocker::OtherDevice),
            // Not even by force: the replica holds the data of another resource.
            Self::Whole if replica.stranger => Check::Unmet(Blocker::LeftOver { here: true }),
            // Another program has written to the disk while it was detached.
            Self::Whole if replica.outside_writes && !s.forced => {
                Check::Unmet(Blocker::OutsideWrites)
            }
            // Even force needs data to serve, and this replica has never held any of the resource.
            Self::Whole if s.forced && (replica.blank || replica.failed_new) && !named => {
                Check::Unmet(Blocker::NoData)
            }
            Self::Whole if s.forced => Check::met(!s.disk_failed, Blocker::Ineligible),
            Self::Whole => {
                // Either its own record allows it, or it is the new replica with which the resource was founded.
                // That one is durably marked as used before its first acknowledged write. So if it is new there
                // was no such write, even after a crash in between.
                let whole = replica.eligible || (replica.is_new() && named);
                let forbidden = s.disk_failed || s.vetoed;
                Check::met(whole && !forbidden, Blocker::Ineligible)
            }
            Self::KeptEverything => {
                // Under protocol A, this replica may also have writes that the peer never received.
                let ahead = replica.ahead && view.primary == s.node;
                match s.waits_for_kept(view, replica) {
                    Some(keeper) => Check::Unmet(Blocker::PeerKeptMore { ahead, keeper }),
                    None => Check::Met,
                }
            }
            _ => Check::NotAsked,
        }
    }

    /// Its name in `twinadm why`.
    pub fn word(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::NotLeaving => "not-leaving",
            Self::Attached => "attached",
            Self::Founded => "founded",
            Self::Blank => "blank",
            Self::PeerBlank => "peer-blank",
            Self::PeerMet => "peer-met",
            Self::InSync => "in-sync",
            Self::SameReplica => "same-replica",
            Self::Whole => "whole",
            Self::KeptEverything => "kept-everything",
            Self::NotOverruled => "not-overruled",
            Self::HasVote => "has-vote",
            Self::NotHeld => "not-held",
            Self::Allowed => "allowed",
            Self::PeerGone => "peer-gone",
            Self::Majority => "majority",
            Self::Consented => "pre-promote",
        }
    }
}

/// The newest view in which the Primary of record may have served. No node serves in the view that records a hold.
fn served_last(view: &View) -> ViewNumber {
    match view.cause {
        ViewCause::Held => ViewNumber(view.number.0.saturating_sub(1)),
        _ => view.number,
    }
}

impl Situation<'_> {
    /// Whether nothing keeps the node from proposing to serve.
    pub(crate) fn allows(&self) -> bool {
        Precondition::ALL.into_iter().all(|precondition| {
            !precondition.blocks_proposal() || precondition.check(self).blocker().is_none()
        })
    }

    /// Whether the node may go on with a promotion that it has proposed already (R24). The old view is sealed by then,
    /// so the peer's lease and the hook no longer matter.
    pub(crate) fn still_allows(&self) -> bool {
        use Precondition::{Consented, PeerGone, PeerMet};
        Precondition::ALL.into_iter().all(|precondition| {
            let is_settled = matches!(precondition, PeerMet | PeerGone | Consented);
            is_settled
                || !precondition.blocks_proposal()
                || precondition.check(self).blocker().is_none()
        })
    }

    /// Whether only the hook's consent is missing. Without an operator's command, a node that has no quorum does not
    /// run the hook: it may take something, such as a licence, from a healthy Primary.
    pub(crate) fn lacks_only_consent(&self) -> bool {
        let counts = |precondition: &Precondition| {
            *precondition != Precondition::Consented
                && (precondition.blocks_proposal() || !self.ordered)
        };
        let mut others = Precondition::ALL.into_iter().filter(counts);
        self.consent != Consent::NotNeeded
            && others.all(|precondition| precondition.check(self).blocker().is_none())
    }

    /// Checks all preconditions. Of several problems with the replica only the first is reported.
    pub(crate) fn checks(&self) -> Vec<(Precondition, Check)> {
        let mut replica_blocked = false;
        let checks = Precondition::ALL.into_iter().map(|precondition| {
            let of_replica = matches!(
                precondition,
                Precondition::InSync
                    | Precondition::SameReplica
                    | Precondition::Whole
                    | Precondition::KeptEverything
            );
            // A hook that has not been asked yet is not reported as a blocker.
            let is_open = precondition == Precondition::Consented && self.consent == Consent::Open;
            if is_open || (of_replica && replica_blocked) {
                return (precondition, Check::NotAsked);
            }
            let check = precondition.check(self);
            replica_blocked |= of_replica && check.blocker().is_some();
            (precondition, check)
        });
        checks.collect()
    }

    /// The reasons why the node may not serve.
    pub(crate) fn blockers(&self) -> Vec<Blocker> {
        let checks = self.checks().into_iter();
        checks.filter_map(|(_, check)| check.blocker()).collect()
    }

    /// Applies only to a view that was forced without a quorum, in which this node is the only voter. The other two
    /// voters may have committed newer views since. So the node serves again only on an operator's command, and only
    /// after both have been silent for the takeover delay.
    fn check_not_overruled(&self, view: &View) -> Check {
        if view.voters.needed() > 1 {
            return Check::NotAsked;
        }
        if !self.ordered || self.others_heard {
            let (view, heard) = (view.number, self.others_heard);
            return Check::Unmet(Blocker::DecidedAlone { view, heard });
        }
        let remaining = self.quiet_at.since(self.now);
        Check::met(remaining.is_zero(), Blocker::LeaseWait { remaining })
    }

    /// Whether an automatic takeover is permitted now, by the operator's settings and by the head start that a
    /// returning or booting Primary gets.
    fn check_allowed(&self, view: &View) -> Check {
        if view.primary == self.node || view.held {
            return Check::NotAsked;
        }
        // A peer that has handed over is alive and can vote, so no arbitrator is needed either.
        if self.ordered || self.peer_left == Some(view.number) {
            return Check::Met;
        }
        if self.automation.standby {
            return Check::Unmet(Blocker::Standby);
        }
        if self.automation.maintenance {
            return Check::Unmet(Blocker::Maintenance);
        }
        if self.automation.frozen {
            return Check::Unmet(Blocker::Frozen);
        }
        if !self.has_arbitrator || self.failover == Failover::Manual {
            let has_arbitrator = self.has_arbitrator;
            return Check::Unmet(Blocker::ByHandOnly { has_arbitrator });
        }
        let remaining = self.outage_wait_end.since(self.now);
        if !remaining.is_zero() && self.primary_may_return(view) {
            return Check::Unmet(Blocker::AfterOutage { remaining });
        }
        let remaining = self.head_start_until.since(self.now);
        let over = self.peer_has_stopped(view) || self.now >= self.head_start_until;
        Check::met(over, Blocker::HeadStart { remaining })
    }

    /// Whether the Primary of record does not serve, but may still go on with its guests.
    fn primary_may_return(&self, view: &View) -> bool {
        let needs_own_disk = view.in_sync.contains(view.primary);
        let may_resume = |claim: BeaconEntry| {
            claim.up && !claim.active && (!needs_own_disk || claim.eligible && claim.kept)
        };
        view.in_sync.contains(self.node)
            && !self.peer_has_stopped(view)
            && self.claim.is_none_or(|(_, claim)| may_resume(claim))
    }

    /// Whether the old Primary certainly serves no more: it has handed over, an operator has confirmed its death, or
    /// the grant has expired.
    fn check_peer_gone(&self, view: &View) -> Check {
        let stopped = self.peer_has_stopped(view);
        let over = stopped || self.now >= self.grant_until || !self.grant_counts;
        if self.forced {
            // Even if the view is held or names this node: no other check looks at the peer then.
            return Check::met(over && !self.peer_is_active(), self.peer_serves(view));
        }
        // A peer that serves alone needs no lease: the end of its grant does not mean that it stopped.
        let needs_no_lease =
            !stopped && !view.in_sync.contains(self.node) && !self.peer_is_active();
        if view.primary == self.node || view.held || needs_no_lease {
            return Check::NotAsked;
        }
        Check::met(over, self.peer_serves(view))
    }

    /// Whether the old Primary is known to serve no more, so that the end of its lease need not be waited for (R12).
    fn peer_has_stopped(&self, view: &View) -> bool {
        self.peer_left == Some(view.number) || self.fenced == Some(view.number)
    }

    /// Whether the peer says that it serves.
    fn peer_is_active(&self) -> bool {
        self.claim.is_some_and(|(_, claim)| claim.active)
    }

    /// The reason to wait while the peer serves or may still serve.
    fn peer_serves(&self, view: &View) -> Blocker {
        match self.claim.filter(|(_, claim)| claim.active) {
            Some((at, claim)) => Blocker::PeerActive {
                view: claim.view.max(view.number),
                last_seen: self.now.since(at),
            },
            None => Blocker::LeaseWait {
                remaining: self.grant_remaining(),
            },
        }
    }

    /// Number of votes that can change the view.
    pub(crate) fn votes_needed(&self) -> usize {
        self.view
            .map_or(VoterSet::MAJORITY, |view| view.voters.needed())
    }

    fn has_vote(&self, view: &View) -> bool {
        view.voters.recognises(self.node, self.voter)
    }

    /// Time until the grant expires; zero if it has.
    pub(crate) fn grant_remaining(&self) -> Duration {
        self.grant_until.since(self.now)
    }

    /// Why this node must wait for the peer's in-sync replica, if that may have acknowledged writes which this one
    /// lacks: this replica lost them (R16), or its disk may have been restored from a backup.
    fn waits_for_kept(&self, view: &View, replica: &ReplicaFacts) -> Option<Keeper> {
        if !view.in_sync.contains(self.node.peer()) {
            return None;
        }
        // The Primary of record may serve without a vote of its own. It would then be the resync source, and its old
        // data would be copied over the newer data of the peer.
        // `unvouched` is set if the voter store cannot confirm that the disk is current, and names the view in which
        // the replica last served before a clean close, if any.
        let may_be_old = replica
            .unvouched
            .is_some_and(|last| last < served_last(view));
        if may_be_old && view.primary == self.node && self.peer_may_be_newer(replica) {
            return Some(Keeper::Newer);
        }
        if !replica.lost_volatile {
            return None;
        }
        // This replica may have lost its write cache. `Keeper` says why the node waits: the peer has the writes
        // (`There`), lacks its disk (`Diskless`), or may still report within `kept_wait_end` (`Awaited`).
        let awaited = (self.now < self.kept_wait_end).then_some(Keeper::Awaited);
        // The peer's replica may hold what is missing here: only a forced promotion does without it.
        let diskless = self.peer_may_have_kept.then_some(Keeper::Diskless);
        match self.claim_to_rely_on() {
            None => diskless.or(awaited),
            Some((_, claim)) if !claim.attached => diskless.or(awaited),
            Some((_, claim)) if !claim.eligible => None,
            Some((_, claim)) if claim.kept => Some(Keeper::There),
            // Both replicas lost writes: the Primary of record goes first.
            Some(_) if view.primary != self.node => awaited,
            Some(_) => None,
        }
    }

    /// The peer's last report, unless it says that the peer lacks writes and may be a replayed one: the peer may have
    /// caught up since.
    fn claim_to_rely_on(&self) -> Option<(Instant, BeaconEntry)> {
        self.claim
            .filter(|(_, claim)| self.claim_is_recent || (claim.eligible && claim.kept))
    }

    /// Whether the peer has, or may soon report, a complete replica that is at least as new as this one, which may be
    /// an old backup. If both disks lost their caches, the peer's still has everything that was flushed.
    fn peer_may_be_newer(&self, replica: &ReplicaFacts) -> bool {
        let is_newer =
            |claim: &BeaconEntry| claim.eligible && (claim.kept || replica.lost_volatile);
        match self.claim.filter(|(_, claim)| claim.attached) {
            Some((_, claim)) if is_newer(&claim) => true,
            // Only a report that cannot be a replay ends the wait.
            Some(_) if self.claim_is_recent => false,
            Some(_) | None => self.now < self.kept_wait_end,
        }
    }
}
