//! Orders about a node: `node resume`, `maintenance`, `confirm-fenced`. `node drain` is in `drain.rs`.

use std::sync::Arc;
use std::time::Duration;

use replicator::admin::{ErrorId, ErrorReport};
use replicator::io::clock;
use replicator::types::{ConnectionState, NodeId, Role};

use crate::config::ResourceConfig;
use crate::controller::{Automation, Blocker, Input, Order};
use crate::daemon::commands::role::move_resource::no_such_node;
use crate::daemon::commands::{ORDER_TIMEOUT, Outcome, done};
use crate::daemon::report::errors::directory_refusal;
use crate::daemon::runtime::sinks::Node;
use crate::daemon::state::hook_state::Witness;

/// How long a Primary may take to go on without a dead peer, if a majority of the voters is left.
const LEASE_PATIENCE: Duration = Duration::from_secs(1);

impl Node {
    /// Sets what this node may do automatically, for the controller and for `status`.
    pub(crate) fn tell_automation(&self, automation: Automation) {
        self.board.update(|board| board.automation = automation);
        self.tell_controller(Input::Automation(automation));
    }

    pub(crate) fn change_automation(
        &self,
        change: impl FnOnce(&mut Automation),
    ) -> Result<bool, ErrorReport> {
        if !self.node.is_data() {
            let what = format!("{} has nothing to hand over", self.name());
            let why = "it is the arbitrator: it serves nothing and takes nothing over";
            return Err(ErrorReport::new(ErrorId::ArbitratorHoldsNoData, what, why));
        }
        let told = |automation| self.tell_automation(automation);
        let changed = self.automation.change(change, told);
        changed.map_err(|error| directory_refusal(&self.state_dir, &error))
    }

    pub(crate) fn maintenance(&self, on: bool) -> Outcome {
        let changed = self.change_automation(|now| now.maintenance = on)?;
        let node = self.name();
        let already = if changed { "" } else { " already" };
        done(
            changed,
            match on {
                true => format!(
                    "maintenance is on at {node}{already}: it takes nothing over automatically, and hands nothing \
                     over when it stops"
                ),
                false => format!("maintenance is off at {node}{already}"),
            },
        )
    }

    pub(crate) fn freeze_automation(&self, on: bool) -> Outcome {
        let changed = self.change_automation(|now| now.frozen = on)?;
        let node = self.name();
        let already = if changed { "" } else { " already" };
        done(
            changed,
            match on {
                true => {
                    format!(
                        "automation is frozen at {node}{already}: it starts nothing automatically"
                    )
                }
                false => format!("automation is not frozen at {node}{already}"),
            },
        )
    }

    pub(crate) fn node_resume(&self) -> Outcome {
        let changed = self.change_automation(|now| now.standby = false)?;
        let node = self.name();
        match changed {
            true => done(true, format!("{node} can take over resources again")),
            false => done(false, format!("{node} is not in standby")),
        }
    }

    /// Carries out `confirm-fenced`: the operator confirms that another node is dead.
    pub(crate) fn confirm_fenced(&self, dead: &str) -> Outcome {
        let what = format!("{dead} is not confirmed as dead");
        match self.config.node_id(dead) {
            None => return Err(no_such_node(self, dead)),
            Some(NodeId::ARBITRATOR) => {
                let why = "it is the arbitrator: it serves nothing, so no node waits for its end";
                return Err(ErrorReport::new(ErrorId::ArbitratorHoldsNoData, what, why));
            }
            Some(node) if node == self.node => {
                let why = format!("this command went to {dead} itself, which is alive");
                let peer = self.config.node_name(self.node.peer());
                let next = format!(
                    "run it on the other node: twinadm confirm-fenced {dead} --node {peer}"
                );
                return Err(ErrorReport::new(ErrorId::StillAlive, what, why).next(next));
            }
            Some(_) => {}
        }
        if !self.node.is_data() {
            let why = format!(
                "{} gave it no lease: run this on the other data node",
                self.name()
            );
            return Err(ErrorReport::new(ErrorId::ArbitratorHoldsNoData, what, why));
        }
        // The connection of a single resource shows that the node is alive.
        let resources = self.resources.all();
        for resource in &resources {
            if self.engine(resource, |it| it.connection == ConnectionState::Connected) {
                let why = format!("it is connected for {}", resource.name);
                return Err(ErrorReport::new(ErrorId::StillAlive, what, why));
            }
        }
        let mut shortened = 0_usize;
        for resource in &resources {
            let outcome = self.order(resource, Order::Fenced, ORDER_TIMEOUT, || true);
            match self.order_result(resource, Order::Fenced, ORDER_TIMEOUT, outcome) {
                Ok(ended) => shortened += usize::from(!ended.already),
                Err(mut report) => {
                    report.what = what;
                    return Err(report);
                }
            }
        }
        // Only now is it certain that no resource has heard the peer. A guest may wait by now because of its order.
        let now = clock::now();
        let released = self.board.update(|it| it.note_dead(Witness::Operator, now));
        let shortened = shortened.max(released);
        if shortened == 0 {
            self.check_none_waits(&resources, dead)?;
        }
        match shortened {
            0 => done(false, format!("nothing is waiting for {dead} here")),
            _ => done(
                true,
                format!(
                    "{dead} counts as dead until it is heard again; resources that no longer wait for it: \
                     {shortened}"
                ),
            ),
        }
    }

    /// Refuses if guests here wait for a majority of the voters: the word of an operator does not count as a vote.
    fn check_none_waits(
        &self,
        resources: &[Arc<ResourceConfig>],
        dead: &str,
    ) -> Result<(), ErrorReport> {
        for resource in resources {
            let names = self.names(resource);
            let what = format!(
                "guests of {} still wait, even if {dead} is dead",
                names.resource
            );
            let serves = self.engine(resource, |it| it.role == Role::Primary);
            let report = match serves {
                true if self.has_lease(resource, LEASE_PATIENCE) => continue,
                true => self.without_lease(what),
                false => {
                    let Some(blocker) = self.lacks_votes_to_take_over(resource) else {
                        continue;
                    };
                    ErrorReport::new(ErrorId::NoQuorum, what, blocker.why(&names))
                }
            };
            let back = format!("bring back {}", names.other_voters());
            return Err(report.next(back).next(names.last_resort()));
        }
        Ok(())
    }

    /// Why this node cannot follow its peer as Primary, if that is the lack of a majority.
    fn lacks_votes_to_take_over(&self, resource: &ResourceConfig) -> Option<Blocker> {
        self.board.read(|board| {
            let state = board.controller_state(resource.id()).filter(|it| it.up)?;
            state
                .view
                .filter(|view| view.primary != self.node && !view.held)?;
            let mut blockers = state.blockers.iter().copied();
            blockers.find(|it| matches!(it, Blocker::NoQuorum { .. }))
        })
    }
}
