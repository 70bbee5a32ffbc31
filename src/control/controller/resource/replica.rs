//! This node's replica, as its engine reports it.

use replicator::types::{ReplicaFacts, View, ViewCause};

use crate::controller::consensus::record::VoterRecord;
use crate::controller::context::Me;
use crate::controller::input::EngineReport;

/// What is known of this node's replica.
#[derive(Debug)]
pub(super) struct LocalReplica {
    /// `None` while no disk is attached.
    facts: Option<ReplicaFacts>,
    /// Only this node's last replica may have some of the acknowledged writes (protocol A). `true` until a replica
    /// reports otherwise. It stays so after a detach: without an orderly end those writes are lost.
    ahead: bool,
    /// The disk lost its cache with the last boot, and was not attached since.
    cache_lost: bool,
    /// A drain failed: this replica may lack acknowledged writes (R13).
    vetoed: bool,
    /// The local device failed since it was attached, or was taken from this Primary: no Remove, no Recover (R18).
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
                if self.facts.is_none_or(|old| old.replica != facts.replica) {
                    self.vetoed = false;
                    self.failed = false;
                }
                if self.reports(|old| !old.eligible) && facts.eligible {
                    // What it lacked was copied to it.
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

    /// Whether this replica still can serve, now that the voters agreed to `view`. They may have taken hours.
    pub(super) fn can_serve(&self, me: &Me, view: &View) -> bool {
        let is_meant = |it: &ReplicaFacts| view.replicas[me.node.index()] == Some(it.replica);
        // The same replica may have been attached again, and lack by now what the view says that it has.
        let is_whole = |it: &ReplicaFacts| {
            let kept = it.eligible && (view.lossy || !it.lost_volatile);
            kept || it.is_new() || view.cause == ViewCause::Forced
        };
        let is_fit = self.facts.is_some_and(|it| is_meant(&it) && is_whole(&it));
        replicator::rare!(
            "a decision is about a disk that is there no more",
            if self.facts.is_some() && !is_fit
        );
        is_fit && !self.failed
    }

    /// Whether this node's replica is away, and lost its cache before this process began. Only the replica that the view
    /// names: another one may have been in use since, and that one still has everything.
    pub(super) fn is_away_without_cache(&self, record: &VoterRecord, me: &Me) -> bool {
        let named = (record.newest()).and_then(|view| *view.replicas.get(me.node.index())?);
        self.cache_lost && self.facts.is_none() && named.is_some() && named == record.replica
    }

    pub(super) fn check_invariants(&self) {
        debug_assert!(!self.reports(|facts| self.cache_lost || facts.ahead != self.ahead));
    }
}
