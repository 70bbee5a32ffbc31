//! The guardian of each guest: the production [`FreezeGuard`], and a model of the freeze that it orders.
//!
//! A guardian outlives the daemon. Its freeze takes effect one tick later, and no signal undoes it. Two checkers look
//! from outside: no guest thaws after a takeover or a lossy view, and none is killed that nobody has replaced.

use core::time::Duration;

use replicator::types::{Instant, NodeId, View};
use twinblk_policy::guests::freeze::{FreezeGuard, GuardianAction};
use twinblk_policy::guests::{Bound, DomainState, GuestTiming, Stop};

use crate::checkers::Violation;
use crate::rows::deed::Trouble;
use crate::world::World;

use super::DATA_NODES;

#[derive(Debug)]
pub(super) struct Guardian {
    pub(super) guard: FreezeGuard,
    /// The guest is frozen, and everybody can see that.
    pub(super) holds: bool,
    /// For the checkers: the end of the lease at which the present freeze began.
    frozen_since: Option<Instant>,
    /// For the checkers: since the guest began to run, the peer was activated, or writes were lost.
    is_superseded: bool,
}

impl World {
    /// Zero for a service, which answers for its address even while it is frozen.
    pub(super) fn freeze_limit(&self) -> Duration {
        let setup = &self.stage.setup;
        Duration::from_nanos(if setup.service { 0 } else { setup.freeze_limit })
    }

    pub(super) fn new_guardian(&self, node: NodeId, until: Instant) -> Guardian {
        let mut guard = FreezeGuard::new(until, GuestTiming::of(&self.timing_of(node)).kill_after);
        guard.set_limit(self.freeze_limit());
        Guardian {
            guard,
            holds: false,
            frozen_since: None,
            is_superseded: false,
        }
    }

    fn can_freeze(&self, node: NodeId) -> bool {
        let troubles = [Trouble::Unkillable, Trouble::Unfreezable];
        !troubles
            .into_iter()
            .any(|trouble| self.stage.has_trouble(node, trouble))
    }

    pub(super) fn tend_guardian(&mut self, nr: usize, node: NodeId) {
        self.tell_feeder(nr, node);
        let (now, can_freeze) = (self.local_now(node), self.can_freeze(node));
        let runs = !self.stage.has_trouble(node, Trouble::NoGuardian);
        let Some(guardian) = self.domain(nr, node).guardian().filter(|_| runs) else {
            return;
        };
        match guardian.guard.verdict(now, guardian.holds) {
            GuardianAction::Freeze => {
                guardian.holds |= can_freeze && guardian.frozen_since.is_some();
                guardian.frozen_since.get_or_insert(guardian.guard.until());
            }
            GuardianAction::Run => {
                guardian.frozen_since = None;
                if core::mem::take(&mut guardian.holds) && guardian.is_superseded {
                    let detail =
                        format!("guest {nr} thaws on {node:?} after a takeover or a lossy view");
                    self.fail(Violation::new("a superseded guest never continues", detail));
                }
            }
            GuardianAction::Kill(_) => self.fence_vm(nr, node),
        }
    }

    /// The watchdog has to end only a guest that can run.
    fn tell_feeder(&mut self, nr: usize, node: NodeId) -> Option<()> {
        let kill_after = GuestTiming::of(&self.timing_of(node)).kill_after;
        let feeder = self.stage.hosts[node.index()].feeder.as_mut()?;
        let domain = &mut self.stage.guests[nr].domains[node.index()];
        let (process, guardian) = (domain.process()?, domain.guardian()?);
        if guardian.holds {
            feeder.release(process);
        } else {
            let until = guardian.guard.until();
            feeder.guard(process, Bound { until, kill_after });
        }
        Some(())
    }

    /// Tells the checkers that a node is activated in `view`.
    pub(super) fn supersede_guests(&mut self, nr: usize, view: &View) {
        for node in DATA_NODES {
            if let Some(guardian) = self.guardian_of_running(nr, node) {
                guardian.is_superseded |= view.lossy || view.primary != node;
            }
        }
    }

    fn guardian_of_running(&mut self, nr: usize, node: NodeId) -> Option<&mut Guardian> {
        let vm = self.stage.guests.get_mut(nr)?.domains[node.index()]
            .vm
            .as_mut()?;
        vm.guardian
            .as_mut()
            .filter(|_| vm.state == DomainState::Running)
    }

    /// The daemon or the guardian kills a guest, which needs a reason.
    pub(super) fn fence_vm(&mut self, nr: usize, node: NodeId) {
        let (now, limit) = (self.local_now(node), self.freeze_limit());
        let is_wanted = self.watch_of(nr, node).is_some_and(|watch| {
            watch.stop == Stop::No
                && watch
                    .view
                    .is_some_and(|view| view.primary == node && !view.held)
        });
        let could_wait = self.guardian_of_running(nr, node).is_some_and(|guardian| {
            let since = guardian.frozen_since.unwrap_or(guardian.guard.until());
            !guardian.is_superseded && now.since(since) < limit
        });
        let is_guarded =
            self.can_freeze(node) && !self.stage.has_trouble(node, Trouble::NoGuardian);
        if is_wanted && could_wait && is_guarded {
            let detail =
                format!("guest {nr} is killed on {node:?}, although nobody has replaced it");
            self.fail(Violation::new("no needless reboot", detail));
        }
        self.kill_vm(nr, node);
    }
}
