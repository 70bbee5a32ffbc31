//! The commands that switch a node's automatic failover on and off ([`Switches`]), and the command `confirm-fenced`,
//! which speeds up a failover ([`confirm_fenced`]).
//!
//! There are three stored switches, and with each the node takes nothing over automatically. *Standby* is set by `node
//! drain` and ended by `node resume`. With `maintenance`, the node also hands nothing over when it stops.
//! `freeze-automation` also keeps it from restarting guests. Each change is stored, and passed to the quorum
//! controller.
//!
//! `confirm-fenced` changes no switch. With it an operator declares the peer dead, so that this node need not wait for
//! the end of the peer's *lease*, the time for which the peer might still serve. A takeover still needs a quorum.

use std::sync::Arc;

use replicator::io::clock;
use replicator::types::{ConnectionState, NodeId};
use twinblk_api::{Code, ErrorReport};

use crate::commands::checks::{find_node, foresee, order_result};
use crate::commands::local::Local;
use crate::commands::role::change_role::{has_lease, without_lease};
use crate::commands::{Outcome, done, would};
use crate::quorum::handle::QuorumHandle;
use crate::report::errors::directory_refusal;
use crate::state::automation::AutomationFile;
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::state::fences::Fences;
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::Timeout;
use twinblk_net::request::Asker;
use twinblk_quorum::controller::{Automation, Blocker, Command};

/// The switches of this node's automation: standby, maintenance and the freeze.
pub(crate) struct Switches<'a> {
    pub(crate) daemon: &'a Daemon,
    pub(crate) quorum: &'a QuorumHandle,
    pub(crate) file: &'a AutomationFile,
    /// The command returns its plan, and changes no switch.
    pub(crate) is_dry_run: bool,
}

impl Switches<'_> {
    /// Whether [`Self::change`] would change the stored switches.
    pub(crate) fn would_change(
        &self,
        change: impl FnOnce(&mut Automation),
    ) -> Result<bool, ErrorReport> {
        self.check_is_host()?;
        let before = self.file.stored();
        let mut after = before;
        change(&mut after);
        Ok(after != before)
    }

    fn check_is_host(&self) -> Result<(), ErrorReport> {
        if self.daemon.node().is_data() {
            return Ok(());
        }
        let what = format!("{} has nothing to hand over", self.daemon.name());
        let why = "it is the arbitrator: it serves nothing and takes nothing over";
        Err(Code::ArbitratorHoldsNoData.error(what, why))
    }

    /// Changes the switches durably, and tells the controller. Returns whether they have changed.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Automation)) -> Result<bool, ErrorReport> {
        self.check_is_host()?;
        let tell_controller = |automation| self.quorum.set_automation(automation);
        let mut is_drained = false;
        let change = |stored: &mut Automation| {
            change(stored);
            is_drained = stored.standby;
        };
        let changed = self.file.change(change, tell_controller);
        // During a host shutdown, `status` says that the standby ends when the daemon starts again. That is not true of
        // a stored standby, so remove that message.
        if is_drained && changed.is_ok() {
            self.quorum.explain_standby(None);
        }
        changed.map_err(|error| directory_refusal(self.daemon.state_dir(), &error))
    }

    pub(crate) fn maintenance(&self, on: bool) -> Outcome {
        let words = match on {
            true => (
                "maintenance is on",
                ": it takes nothing over automatically, and hands nothing over when it stops",
            ),
            false => ("maintenance is off", ""),
        };
        self.turn("maintenance", on, |now| now.maintenance = on, words)
    }

    pub(crate) fn freeze_automation(&self, on: bool) -> Outcome {
        let words = match on {
            true => ("automation is frozen", ": it starts nothing automatically"),
            false => ("automation is not frozen", ""),
        };
        self.turn("freeze-automation", on, |now| now.frozen = on, words)
    }

    /// Carries out or plans `command`, which turns a switch on or off by `change`. The answer names the new `state`,
    /// and ends with its `effect`.
    fn turn(
        &self,
        command: &str,
        on: bool,
        change: impl FnOnce(&mut Automation),
        (state, effect): (&str, &str),
    ) -> Outcome {
        let node = self.daemon.name();
        if self.is_dry_run {
            let step = format!("{node}: {command} {}", if on { "on" } else { "off" });
            return would(self.would_change(change)?.then_some(step));
        }
        let changed = self.change(change)?;
        let already = if changed { "" } else { " already" };
        done(changed, format!("{state} at {node}{already}{effect}"))
    }

    /// Ends both the stored standby and the temporary one of a host shutdown, and allows backups again.
    pub(crate) fn node_resume(&self) -> Outcome {
        if self.is_dry_run {
            self.check_is_host()?;
            let step = format!("{}: take over automatically again", self.daemon.name());
            return would(self.file.now().standby.then_some(step));
        }
        let changed = self.change(|now| now.standby = false)?;
        let tell_controller = |automation| self.quorum.set_automation(automation);
        let changed = self.file.set_transient_standby(false, tell_controller) || changed;
        self.daemon.operations().hold_backups(None);
        self.daemon.power().cancel_host_shutdown();
        let node = self.daemon.name();
        match changed {
            true => done(true, format!("{node} can take over resources again")),
            false => done(false, format!("{node} is not in standby")),
        }
    }
}

/// Carries out `confirm-fenced`: the operator confirms that another node is dead.
pub(crate) fn confirm_fenced(
    daemon: &Daemon,
    fences: &Fences,
    quorum: &QuorumHandle,
    dead: &str,
    asker: Asker,
) -> Outcome {
    let what = format!("{dead} is not confirmed as dead");
    match find_node(daemon, dead)? {
        NodeId::ARBITRATOR => {
            let why = "it is the arbitrator: it serves nothing, so no node waits for its end";
            return Err(Code::ArbitratorHoldsNoData.error(what, why));
        }
        node if node == daemon.node() => {
            let why = format!("this command went to {dead} itself, which is alive");
            let peer = daemon.peer_name();
            let next =
                format!("run it on the other node: twinadm confirm-fenced {dead} --node {peer}");
            return Err(Code::StillAlive.error(what, why).next(next));
        }
        _ => {}
    }
    if !daemon.node().is_data() {
        let why = format!(
            "{} gave it no lease: run this on the other data node",
            daemon.name()
        );
        return Err(Code::ArbitratorHoldsNoData.error(what, why));
    }
    // The connection of a single resource shows that the node is alive.
    let resources = daemon.resources().all();
    for resource in &resources {
        let local = Local::new(daemon, resource);
        if local.engine(|engine| engine.connection == ConnectionState::Connected) {
            let why = format!("it is connected for {}", resource.name);
            return Err(Code::StillAlive.error(what, why));
        }
    }
    let mut released_count = 0_usize;
    for resource in &resources {
        let (local, timeout) = (Local::new(daemon, resource), Timeout::Commit.get());
        let changes = if asker.is_dry_run {
            foresee(local, quorum, Command::Fenced, timeout)
        } else {
            let outcome = quorum.order(resource, Command::Fenced, timeout, || true);
            order_result(local, Command::Fenced, timeout, outcome).map(|ended| !ended.already)
        };
        match changes {
            Ok(changes) => released_count += usize::from(changes),
            Err(report) => return Err(ErrorReport { what, ..report }),
        }
    }
    // No resource has heard the peer, so the confirmation may now also release the guests that wait for the peer to be
    // fenced before they start.
    let released = match asker.is_dry_run {
        true => daemon.read(BoardState::count_awaiting_fence),
        false => fences.confirm_by_operator(clock::now()),
    };
    let released_count = released_count.max(released);
    if released_count == 0 {
        check_no_guest_waits_for_quorum(daemon, &resources, dead)?;
    }
    match released_count {
        0 => done(
            false,
            format!("nothing on {} is waiting for {dead}", daemon.name()),
        ),
        _ if asker.is_dry_run => {
            would([format!("{dead}: treat it as dead until it is heard again")])
        }
        _ => done(
            true,
            format!(
                "{dead} counts as dead until it is heard again; resources that no longer wait for it: \
                 {released_count}"
            ),
        ),
    }
}

/// Refuses if guests here wait for a majority of the voters: the word of an operator does not count as a vote.
fn check_no_guest_waits_for_quorum(
    daemon: &Daemon,
    resources: &[Arc<ResourceConfig>],
    dead: &str,
) -> Result<(), ErrorReport> {
    for resource in resources {
        let local = Local::new(daemon, resource);
        let names = local.names();
        let what = format!(
            "guests of {} still wait, even if {dead} is dead",
            names.resource
        );
        let report = match local.is_primary() {
            true if has_lease(local, Timeout::Brief.get()) => continue,
            true => without_lease(daemon, what),
            false => {
                let Some(blocker) = lacks_votes_to_take_over(local) else {
                    continue;
                };
                Code::NoQuorum.error(what, names.why(blocker))
            }
        };
        let back = format!("bring back {}", names.other_voters());
        return Err(report.next(back).next(names.last_resort()));
    }
    Ok(())
}

/// The `NoQuorum` blocker, if this node lacks a majority of the voters to take the resource over from its peer.
fn lacks_votes_to_take_over(local: Local<'_>) -> Option<Blocker> {
    local.read(|known| {
        let state = known.controller.as_ref().filter(|it| it.up)?;
        // The view is the voters' record of the Primary. It is `held` if an operator has stopped the resource: then no
        // node promotes itself, so no takeover waits for votes.
        state
            .view
            .filter(|view| view.primary != local.daemon.node() && !view.held)?;
        let mut blockers = state.blockers.iter().copied();
        blockers.find(|blocker| matches!(blocker, Blocker::NoQuorum { .. }))
    })
}
