//! Runs the stages of a [`Plan`] in order, and then cleans up, whatever has happened.
//!
//! A failed stage does not end the run. A stage that cannot run is skipped with the reason.

use std::time::{Duration, Instant};

use replicator::admin::{ClusterStatus, Operation, Status};

use super::hardware::Hardware;
use super::hosts::Hosts;
use super::outcome::{Check, Qualification, Stage, StageName};
use super::plan::{Plan, Site};
use super::probe::Probe;
use super::run::{Run, failed};
use super::schedule::{Schedule, budget};
use super::scratch::NAME;
use super::{cleanup, failures, guest, power_cut, readiness, speed, text};
use crate::context::clock::{now, unix_millis};
use crate::context::{Context, Failure, Output, interrupt};
use crate::operations::task::Task;

/// The id of a check that stands for a whole stage.
const STAGE: &str = "stage";
const SCRATCH: &str = "scratch-resource";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scratch {
    NotYet,
    Created,
    /// A check has failed, and says why.
    Impossible,
}

pub(super) struct Session<'a> {
    run: Run<'a>,
    hosts: &'a Hosts,
    task: &'a Task,
    plan: &'a Plan,
    scratch: Scratch,
    /// Whether large answers of the peer can be expected to arrive.
    is_peer_usable: bool,
    owes_cleanup: bool,
    hardware: Vec<Hardware>,
    stages: Vec<Stage>,
}

impl<'a> Session<'a> {
    pub(super) fn new(
        context: &'a Context,
        hosts: &'a Hosts,
        task: &'a Task,
        plan: &'a Plan,
    ) -> Self {
        let schedule = Schedule([&plan.stages[..], &[StageName::Cleanup]].concat());
        Self {
            run: Run::new(context, hosts, task, schedule, plan.may_disturb),
            hosts,
            task,
            plan,
            scratch: Scratch::NotYet,
            is_peer_usable: !matches!(plan.site, Site::Unreachable(_)),
            owes_cleanup: task.previous().is_some_and(Operation::needs_recovery),
            hardware: Vec::new(),
            stages: Vec::new(),
        }
    }

    pub(super) fn run(mut self) -> Qualification {
        let (started_unix_millis, began, plan) = (unix_millis(), now(), self.plan);
        let mut of_nodes = self.check_nodes();
        self.remove_remains();
        for &stage in &plan.stages {
            if interrupt::is_pressed() {
                break;
            }
            let stage_began = now();
            self.run.begin_stage(stage);
            if stage == StageName::Speed {
                of_nodes.drain(..).for_each(|check| self.run.record(check));
            }
            match self.run_stage(stage) {
                _ if interrupt::is_pressed() => {
                    self.run.record(Check::skipped(STAGE, "it was interrupted"));
                }
                Err(failure) => self.run.record(failed(STAGE, &failure)),
                Ok(()) => {}
            }
            self.end_stage(stage, stage_began);
        }
        self.describe_hosts();
        self.clean_up();
        Qualification::new(
            self.hosts.cluster.clone(),
            self.hosts.node.clone(),
            started_unix_millis,
            (now() - began).as_secs_f64(),
            self.hardware,
            self.stages,
            self.run.take_suggestions(),
        )
    }

    /// The first checks of the stage `speed` precede everything: on a path that drops large packets, all else hangs.
    fn check_nodes(&mut self) -> Vec<Check> {
        if self.plan.stages.contains(&StageName::Speed) {
            match speed::check_nodes(&self.run) {
                Ok(true) => {}
                Ok(false) => (self.is_peer_usable, self.scratch) = (false, Scratch::Impossible),
                Err(failure) => self.run.record(failed(STAGE, &failure)),
            }
        }
        self.run.take_checks()
    }

    /// Before `doctor` would report them. If that fails, so do the creation and the cleanup, which say why.
    fn remove_remains(&mut self) {
        self.owes_cleanup |=
            matches!(self.plan.site, Site::Found { has_remains, .. } if has_remains);
        if self.owes_cleanup && self.is_peer_usable && cleanup::owe(self.task).is_ok() {
            self.run.step("removing what an earlier run has left");
            let patience = budget(StageName::Cleanup);
            self.owes_cleanup = cleanup::remove(self.hosts, self.task, patience).is_err();
        }
    }

    fn run_stage(&mut self, stage: StageName) -> Result<(), Failure> {
        if stage == StageName::Readiness {
            let needs_drain = self.plan.power_cut.is_some();
            return readiness::run(&self.run, self.is_peer_usable, needs_drain);
        }
        if let Some(check) = self.obstacle(stage)? {
            self.run.record(check);
            return Ok(());
        }
        self.describe_hosts();
        match (stage, &self.plan.power_cut) {
            (StageName::Speed, _) => speed::run(&self.run),
            (StageName::Guest, _) => guest::run(&self.run),
            (StageName::Failures, _) => failures::run(&self.run),
            (StageName::PowerCut, Some(host)) => power_cut::run(&self.run, host),
            _ => Ok(()),
        }
    }

    /// Provides the scratch resource for a stage. Returns a check that says why the stage cannot run.
    fn obstacle(&mut self, stage: StageName) -> Result<Option<Check>, Failure> {
        if self.scratch == Scratch::Impossible {
            let why = "an earlier check has failed, so there is no working scratch resource";
            return Ok(Some(Check::skipped(STAGE, why)));
        }
        let plan = self.plan;
        let pools = match &plan.site {
            Site::Found { pools, .. } => pools,
            Site::Unreachable(failure) => {
                self.scratch = Scratch::Impossible;
                return Ok(Some(failed(SCRATCH, failure)));
            }
            Site::Unneeded => return Ok(None),
        };
        for node in self.hosts.both() {
            let status = self.run.status(node)?.status;
            let ordered = ordered_obstacle(stage, node, node == self.hosts.node, &status.cluster);
            let risk = risk_of_load(stage, &status).filter(|_| !plan.may_disturb);
            if let Some(check) = ordered.or(risk) {
                return Ok(Some(check));
            }
        }
        let provided = self.create(pools).and_then(|()| self.run.settle());
        Ok(provided.err().map(|failure| {
            self.scratch = Scratch::Impossible;
            failed(SCRATCH, &failure)
        }))
    }

    fn create(&mut self, pools: &[String; 2]) -> Result<(), Failure> {
        if self.scratch == Scratch::NotYet {
            self.run.step(&format!("creating {NAME}"));
            self.owes_cleanup = true;
            cleanup::owe(self.task)?;
            cleanup::create(self.hosts, self.task, pools)?;
            self.scratch = Scratch::Created;
        }
        Ok(())
    }

    /// Once, and if possible while the scratch resource shows which disks are meant.
    fn describe_hosts(&mut self) {
        if self.hardware.is_empty() {
            let hosts = self.hosts.both().into_iter();
            let hosts = hosts.take(1 + usize::from(self.is_peer_usable));
            let described = hosts.filter_map(|node| self.run.probe(node, Probe::Hardware).ok());
            self.hardware = described.collect();
        }
    }

    fn clean_up(&mut self) {
        if !self.owes_cleanup {
            return;
        }
        let began = now();
        self.run.begin_stage(StageName::Cleanup);
        self.run.step(&match interrupt::is_pressed() {
            true => format!("removing {NAME}; a second Ctrl-C leaves that to the daemon"),
            false => format!("removing {NAME}"),
        });
        let patience = match self.is_peer_usable {
            true => budget(StageName::Cleanup),
            false => Duration::ZERO,
        };
        let check = match cleanup::remove(self.hosts, self.task, patience) {
            Ok(()) => Check::passed("cleanup", format!("nothing of {NAME} is left")),
            Err(failure) => failed("cleanup", &failure).next(format!(
                "none; the daemon of {} keeps trying, and succeeds once both hosts work: twinadm tasks",
                self.hosts.node
            )),
        };
        self.run.record(check);
        self.end_stage(StageName::Cleanup, began);
    }

    fn end_stage(&mut self, name: StageName, began: Instant) {
        let stage = Stage::new(name, (now() - began).as_secs_f64(), self.run.take_checks());
        let context = self.run.context;
        if context.output == Output::Plain {
            // A reader that has gone must not prevent the cleanup.
            context.put(&text::stage(&stage, context.color)).ok();
        }
        self.stages.push(stage);
    }
}

/// A state that an operator has ordered for `node`, and in which `stage` cannot run. Pure.
fn ordered_obstacle(
    stage: StageName,
    node: &str,
    is_this_host: bool,
    cluster: &ClusterStatus,
) -> Option<Check> {
    let uses_both = matches!(stage, StageName::Guest | StageName::Failures);
    let (state, command) = if cluster.standby && (uses_both || is_this_host) {
        ("is drained", "node resume")
    } else if cluster.maintenance && uses_both {
        ("is in maintenance", "maintenance off")
    } else if cluster.frozen && stage == StageName::Failures {
        ("has its automation frozen", "freeze-automation off")
    } else {
        return None;
    };
    let check = Check::skipped(STAGE, format!("{node} {state}"));
    Some(check.next(format!("twinadm {command} --node {node}")))
}

/// The load of `stage` may separate the hosts. Without the arbitrator's vote neither could then go on, and all guests
/// would be killed. Pure.
fn risk_of_load(stage: StageName, status: &Status) -> Option<Check> {
    let arbitrator = status.cluster.arbitrator.as_ref()?;
    let mut others = status
        .resources
        .iter()
        .filter(|it| it.up && it.name != NAME);
    let at_risk =
        others.find(|it| !arbitrator.seen || it.without_vote.contains(&arbitrator.node))?;
    let why = format!(
        "{} does not vote, so {} would stop if the load separated the hosts",
        arbitrator.node, at_risk.name
    );
    let check =
        Check::skipped(STAGE, why).next("bring the arbitrator back, as twinadm status advises");
    matches!(stage, StageName::Speed | StageName::Failures).then_some(check)
}

#[cfg(test)]
mod tests {
    use super::StageName::{Failures, Guest, PowerCut, Speed};
    use super::*;
    use crate::render::samples::healthy;

    #[test]
    fn a_stage_is_skipped_only_if_it_needs_what_an_operator_has_switched_off() {
        let skipped = |is_this_host, change: fn(&mut ClusterStatus)| {
            let mut cluster = healthy().cluster;
            change(&mut cluster);
            let mut all = vec![Speed, Guest, Failures, PowerCut];
            all.retain(|it| ordered_obstacle(*it, "kvm-b", is_this_host, &cluster).is_some());
            all
        };
        assert!(skipped(true, |_| {}).is_empty());
        assert_eq!(skipped(false, |it| it.standby = true), [Guest, Failures]);
        assert_eq!(skipped(true, |it| it.standby = true).len(), 4);
        assert_eq!(skipped(true, |it| it.maintenance = true), [Guest, Failures]);
        assert_eq!(skipped(false, |it| it.frozen = true), [Failures]);
    }

    #[test]
    fn the_link_is_not_saturated_while_other_resources_lack_the_vote_of_the_arbitrator() {
        let skipped = |status: &Status| {
            let mut all = vec![Speed, Guest, Failures];
            all.retain(|it| risk_of_load(*it, status).is_some());
            all
        };
        let mut status = healthy();
        assert!(skipped(&status).is_empty());
        status.resources[1].without_vote = vec!["arb".to_owned()];
        assert_eq!(skipped(&status), [Speed, Failures]);
        status.resources.truncate(1);
        status.cluster.arbitrator.as_mut().unwrap().seen = false;
        assert_eq!(skipped(&status), [Speed, Failures]);
        NAME.clone_into(&mut status.resources[0].name);
        assert!(skipped(&status).is_empty());
    }
}
