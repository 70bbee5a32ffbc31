//! Decides when a hook is due: the `Observer` gets one status after the other, and returns the calls. It does no I/O.
//!
//! Invariant: a script that follows the calls of `post-promote` and `post-demote` knows the role, and one that follows
//! those of `problem` knows the problem that lasts.
//!
//! Changes are debounced: a `Debounced` holds the `latest` value and the one that was last `reported` to a hook, and
//! yields a call once the two have differed for long enough. A Primary that has lost its lease (the peer's promise not
//! to take over) counts as demoted.

use std::collections::BTreeMap;
use std::time::Duration;

use replicator::types::time::earliest;
use replicator::types::{Instant, ReplicationState, Role};
use twinblk_api::{Code, ResourceStatus, Status};

use crate::hooks::Hook;
use crate::monitors::problems::{Debounced, WorstProblems};

/// A resync has to last this long before a hook is called, since every change of roles causes one of milliseconds.
const RESYNC_DEBOUNCE_TIME: Duration = Duration::from_secs(1);

/// After a start, `post-demote` is called for each resource that this node still does not serve after this time: the
/// previous daemon may have died without calling it.
const INITIAL_DEMOTE_DELAY: Duration = Duration::from_secs(10);

/// How long the lease of a Primary must be over before `post-demote` is called. After a short pause of the host it is
/// back at once, and a service would be stopped for nothing. With the default timing the peer takes over later.
const LEASE_DEBOUNCE_TIME: Duration = Duration::from_millis(250);

/// One call.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Call {
    pub(super) hook: Hook,
    /// `None`: about the node or the cluster.
    pub(super) resource: Option<String>,
    /// For [`Hook::Problem`]: the problem's id; `None` when it is over.
    pub(super) problem: Option<Code>,
}

/// Remembers which states have been reported to the hooks, and derives the next calls.
#[derive(Debug, Default)]
pub(super) struct Observer {
    resources: BTreeMap<String, ResourceCalls>,
    problems: WorstProblems,
}

/// What this node is for a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RoleState {
    /// Primary, as far as this node can know.
    Serves,
    /// Primary without the lease that it had. Its peer may have taken over, and this node does not hear of that before
    /// it is connected again.
    HasLostLease,
    /// Not Primary.
    #[default]
    NotPrimary,
}

/// The debounced role and resync state of one resource.
#[derive(Debug, Default)]
struct ResourceCalls {
    /// Whether this node is Primary and has not lost its lease; `None` until a hook was called for that.
    primary: Debounced<Option<bool>>,
    role_state: RoleState,
    resyncs: Debounced<bool>,
}

impl Observer {
    /// Takes the next status, and returns the calls that are due.
    pub(super) fn update(&mut self, now: Instant, status: &Status) -> Vec<Call> {
        let names = status.guest_names();
        let is_configured = |name: &str| names.contains_key(name);
        for (name, known) in &mut self.resources {
            // A resource that was removed from the configuration counts as demoted.
            if !is_configured(name) {
                known.observe(now, RoleState::NotPrimary, false);
            }
        }
        for resource in &status.resources {
            let known = self.resources.entry(resource.name.clone()).or_default();
            let role_state = known.role_state_of(resource);
            known.observe(now, role_state, resyncs(resource));
        }
        let mut calls = Vec::new();
        for (name, known) in &mut self.resources {
            known.take_due(now, name, &mut calls);
        }
        self.resources.retain(|name, _| is_configured(name));
        let problems = self.problems.update(now, status);
        calls.extend(problems.into_iter().map(|(resource, problem)| Call {
            hook: Hook::Problem,
            resource,
            problem,
        }));
        calls
    }

    /// When to look again although nothing changed.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let resources = self.resources.values().filter_map(ResourceCalls::due);
        resources.chain(self.problems.next_deadline()).min()
    }
}

impl ResourceCalls {
    /// Classifies the resource by its role and by the reason why its I/O is suspended. `quorum` and `io-error` mean
    /// that the lease is lost.
    fn role_state_of(&self, resource: &ResourceStatus) -> RoleState {
        // The lease was lost, and the hooks do not currently take this node for Primary.
        let was_lost =
            self.role_state == RoleState::HasLostLease && self.primary.reported != Some(true);
        match (resource.role, resource.suspended.as_deref()) {
            (Some(Role::Primary), Some("quorum" | "io-error")) => RoleState::HasLostLease,
            // This node may see a majority of the voters again before it hears of its successor. So after a lost lease
            // it counts as Primary only once its I/O is no longer suspended for any reason.
            (Some(Role::Primary), Some(_)) if was_lost => RoleState::HasLostLease,
            (Some(Role::Primary), _) => RoleState::Serves,
            _ => RoleState::NotPrimary,
        }
    }

    fn observe(&mut self, now: Instant, role_state: RoleState, resyncs: bool) {
        self.primary
            .observe(now, Some(role_state == RoleState::Serves));
        self.role_state = role_state;
        self.resyncs.observe(now, resyncs);
    }

    /// How long a change of the role, and one of the resync state, must last before a hook is called.
    fn debounce_times(&self) -> (Duration, Duration) {
        let role = match (self.role_state, self.primary.reported) {
            (RoleState::HasLostLease, Some(_)) => LEASE_DEBOUNCE_TIME,
            (RoleState::HasLostLease | RoleState::NotPrimary, None) => INITIAL_DEMOTE_DELAY,
            (RoleState::NotPrimary, Some(_)) | (RoleState::Serves, _) => Duration::ZERO,
        };
        let resync = match self.resyncs.latest {
            true => RESYNC_DEBOUNCE_TIME,
            false => Duration::ZERO,
        };
        (role, resync)
    }

    fn due(&self) -> Option<Instant> {
        let (role, resync) = self.debounce_times();
        earliest(self.primary.due(role), self.resyncs.due(resync))
    }

    /// Adds the calls that are due, in the order that suits scripts: the role first.
    fn take_due(&mut self, now: Instant, name: &str, calls: &mut Vec<Call>) {
        let (role, resync) = self.debounce_times();
        let role = self.primary.take_due(now, role).flatten();
        let role = role.map(|primary| match primary {
            true => Hook::PostPromote,
            false => Hook::PostDemote,
        });
        let resync = self.resyncs.take_due(now, resync);
        let resync = resync.map(|runs| match runs {
            true => Hook::ResyncStart,
            false => Hook::ResyncDone,
        });
        calls.extend(role.into_iter().chain(resync).map(|hook| Call {
            hook,
            resource: Some(name.to_owned()),
            problem: None,
        }));
    }
}

fn resyncs(resource: &ResourceStatus) -> bool {
    resource.peer_volumes().any(|pair| {
        matches!(
            pair.replication,
            ReplicationState::SyncSource
                | ReplicationState::SyncTarget
                | ReplicationState::PausedSyncS
                | ReplicationState::PausedSyncT
        )
    })
}
