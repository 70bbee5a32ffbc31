//! The controller's knowledge of this node's replica, built from the reports of the replication engine (the data path).
//!
//! An election takes time, and the disk can change meanwhile. For example, the voters commit a *view*, their numbered
//! record of the Primary and the in-sync replicas, that makes this node Primary; but its disk has failed or been
//! swapped since it asked. [`LocalReplica::can_serve`] then keeps it from serving. Under protocol A, writes are
//! acknowledged before the peer has them. R13 and R18 cite docs/dev/rules.md.

use replicator::types::{ReplicaFacts, View, ViewCause};

use crate::controller::consensus::record::VoterRecord;
use crate::controller::context::Me;
use crate::controller::input::EngineReport;

/// What is known of this node's replica.
#[derive(Debug)]
pub(super) struct LocalReplica {
    /// `None` while no disk is attached.
    facts: Option<ReplicaFacts>,
    /// Some acknowledged writes may exist only on this node's last replica (protocol A). `true` until a replica reports
    /// otherwise. A detach does not clear it: without a clean stop those writes are lost.
    ahead: bool,
    /// The disk lost its cache with the last boot, and was not attached since.
    cache_lost: bool,
    /// Writing out the acknowledged writes before a takeover (the drain) failed, so this replica may lack some (R13).
    vetoed: bool,
    /// The local device has failed since it was attached, or was taken from this Primary. This node must then neither
    /// remove its peer from the in-sync set nor resume as Primary (R18).
    failed: bool,
}

impl LocalReplica {
    pub(super) fn new(cache_lost: bool) -> Self {
        Self {
            facts: None,
            ahead: true,
            cache_lost,
            vetoed: false,
            failed: false,
        }
    }

    pub(super) fn on_report(&mut self, report: &EngineReport) {
        match *report {
            EngineReport::Replica(facts) => {
                // The faults of the previous replica do not apply to another one.
                if self.facts.is_none_or(|old| old.replica != facts.replica) {
                    self.vetoed = false;
                    self.failed = false;
                }
                if self.reports(|old| !old.eligible) && facts.eligible {
                    // A resync has copied the missing writes to it.
                    self.vetoed = false;
                }
                self.facts = Some(facts);
                self.cache_lost = false;
                self.ahead = facts.ahead;
            }
            EngineReport::Detached => self.facts = None,
            EngineReport::DiskFailed => self.failed = true,
            _ => {}
        }
    }

    pub(super) fn veto(&mut self) {
        self.vetoed = true;
    }

    pub(super) fn facts(&self) -> Option<&ReplicaFacts> {
        self.facts.as_ref()
    }

    pub(super) fn is_attached(&self) -> bool {
        self.facts.is_some()
    }

    /// Whether a replica is attached and `test` holds for it.
    pub(super) fn reports(&self, test: impl FnOnce(&ReplicaFacts) -> bool) -> bool {
        self.facts().is_some_and(test)
    }

    pub(super) fn may_be_ahead(&self) -> bool {
        self.ahead
    }

    pub(super) fn is_vetoed(&self) -> bool {
        self.vetoed
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failed
    }

    /// Whether this replica can still serve, now that the voters have agreed to `view`. They may have taken hours.
    pub(super) fn can_serve(&self, me: &Me, view: &View) -> bool {
        let is_named = |facts: &ReplicaFacts| view.replicas[me.node.index()] == Some(facts.replica);
        // The same replica may have been attached again, and have lost its write cache (`lost_volatile`). That is
        // acceptable only in a `lossy` view, which declares that acknowledged writes may be missing. `eligible` says
        // that the replica's metadata allow a promotion. A new replica has nothing to lose, and a forced view accepts
        // any loss.
        let is_whole = |facts: &ReplicaFacts| {
            let kept = facts.eligible && (view.lossy || !facts.lost_volatile);
            kept || facts.is_new() || view.cause == ViewCause::Forced
        };
        let is_fit = self
            .facts
            .is_some_and(|facts| is_named(&facts) && is_whole(&facts));
        replicator::rare!(
            "a decision is about a disk that is there no more",
            if self.facts.is_some() && !is_fit
        );
        is_fit && !self.failed
    }

    /// Like [`Self::can_serve`], but ignores a lost write cache: the replica could still serve in a later, lossy view.
    pub(super) fn is_usable_in(&self, me: &Me, view: &View) -> bool {
        let is_usable = |facts: &ReplicaFacts| {
            view.replicas[me.node.index()] == Some(facts.replica)
                && (facts.eligible || facts.is_new() || view.cause == ViewCause::Forced)
        };
        self.reports(is_usable) && !self.failed
    }

    /// Whether this node's replica is detached, and lost its write cache before this process began. This holds only if
    /// the replica attached last is the one that the view names; otherwise the named one may still have every write.
    pub(super) fn is_away_without_cache(&self, record: &VoterRecord, me: &Me) -> bool {
        let named = (record.newest()).and_then(|view| *view.replicas.get(me.node.index())?);
        self.cache_lost && self.facts.is_none() && named.is_some() && named == record.replica
    }

    pub(super) fn check_invariants(&self) {
        debug_assert!(!self.reports(|facts| self.cache_lost || facts.ahead != self.ahead));
    }
}
