//! The main loop of `twinadm qualify`: runs the stages of a [`Plan`] in order, and then cleans up, whatever has
//! happened.
//!
//! The scratch resource, the temporary resource under test, is created before the first stage that needs it. A failed
//! stage does not end the run. A stage that cannot run is skipped with the reason.

use std::time::Duration;

use twinblk_api::TaskRecord;

use super::hardware::Hardware;
use super::obstacles::{self, STAGE};
use super::outcome::{Check, Qualification, SCHEMA, Stage, StageName, Verdict};
use super::plan::Site;
use super::probe::Probe;
use super::run::{Run, failed};
use super::schedule::budget;
use super::scratch::NAME;
use super::{cleanup, failures, guest, power_cut, readiness, speed, text};
use crate::context::clock::{now, unix_millis};
use crate::context::{Failure, interrupt};

/// The id of the check that reports a failure to provide the scratch resource.
const SCRATCH: &str = "scratch-resource";

/// Whether the scratch resource exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scratch {
    NotYet,
    Created,
    /// It cannot be used; a failed check says why.
    Impossible,
}

/// The state of one run across its stages.
pub(super) struct Session<'a> {
    run: Run<'a>,
    scratch: Scratch,
    /// False if the peer is unreachable, or the network drops large packets.
    is_peer_usable: bool,
    /// This run or an earlier one may have left something that has to be removed.
    owes_cleanup: bool,
    hardware: Vec<Hardware>,
    stages: Vec<Stage>,
}

impl<'a> Session<'a> {
    pub(super) fn new(run: Run<'a>) -> Self {
        Self {
            scratch: Scratch::NotYet,
            is_peer_usable: !matches!(run.plan.site, Site::Unreachable(_)),
            owes_cleanup: run.task.previous().is_some_and(TaskRecord::needs_recovery),
            hardware: Vec::new(),
            stages: Vec::new(),
            run,
        }
    }

    /// Runs all stages and the cleanup. Errors become failed checks in the result.
    pub(super) fn run(mut self) -> Qualification {
        let (started_unix_millis, began, plan) = (unix_millis(), now(), self.run.plan);
        let mut network_checks = self.check_nodes();
        self.remove_remains();
        for &stage in &plan.stages {
            if interrupt::is_pressed() {
                break;
            }
            self.run.begin_stage(stage);
            if stage == StageName::Speed {
                network_checks
                    .drain(..)
                    .for_each(|check| self.run.record(check));
            }
            match self.run_stage(stage) {
                _ if interrupt::is_pressed() => {
                    self.run.record(Check::skipped(STAGE, "it was interrupted"));
                }
                Err(failure) => self.run.record(failed(STAGE, &failure)),
                Ok(()) => {}
            }
            self.end_stage();
        }
        self.describe_hosts();
        self.clean_up();
        let result = Qualification {
            schema: SCHEMA.to_owned(),
            verdict: Verdict::Skipped,
            incomplete: Some(true),
            cluster: self.run.cluster.clone(),
            node: self.run.node.clone(),
            started_unix_millis,
            seconds: (now() - began).as_secs_f64(),
            hosts: self.hardware,
            stages: self.stages,
            suggestions: self.run.take_suggestions(),
        };
        result.judged()
    }

    /// Runs the network checks of the stage `speed` before everything else, since on a path that drops large packets
    /// all other requests hang. Returns them, to be recorded with that stage.
    fn check_nodes(&mut self) -> Vec<Check> {
        if self.run.plan.runs(StageName::Speed) {
            match speed::check_nodes(&self.run) {
                // `check_nodes` returns whether the network between the hosts is fit for replication.
                Ok(true) => {}
                Ok(false) => (self.is_peer_usable, self.scratch) = (false, Scratch::Impossible),
                Err(failure) => self.run.record(failed(STAGE, &failure)),
            }
        }
        self.run.take_checks()
    }

    /// Removes what an earlier run has left, before `doctor` would report it. An error is not shown here, since the
    /// creation and the cleanup then fail, too, and say why.
    fn remove_remains(&mut self) {
        self.owes_cleanup |=
            matches!(self.run.plan.site, Site::Found { has_remains, .. } if has_remains);
        // `record_undo` notes in the task's durable record that the daemon must clean up if this process dies.
        if self.owes_cleanup && self.is_peer_usable && cleanup::record_undo(self.run.task).is_ok() {
            self.run.step("removing what an earlier run has left");
            let timeout = budget(StageName::Cleanup);
            self.owes_cleanup = cleanup::remove(&self.run, self.run.task, timeout).is_err();
        }
    }

    fn run_stage(&mut self, stage: StageName) -> Result<(), Failure> {
        if stage == StageName::Readiness {
            let needs_drain = self.run.plan.power_cut.is_some();
            return readiness::run(&self.run, self.is_peer_usable, needs_drain);
        }
        let obstacles = self.obstacles(stage)?;
        if !obstacles.is_empty() {
            self.run.record_all(obstacles);
            return Ok(());
        }
        self.describe_hosts();
        match (stage, &self.run.plan.power_cut) {
            (StageName::Speed, _) => speed::run(&self.run),
            (StageName::Guest, _) => guest::run(&self.run),
            (StageName::Failures, _) => failures::run(&self.run),
            (StageName::PowerCut, Some(host)) => power_cut::run(&self.run, host),
            _ => Ok(()),
        }
    }

    /// Provides the scratch resource for a stage. Returns the checks that say why the stage cannot run.
    fn obstacles(&mut self, stage: StageName) -> Result<Vec<Check>, Failure> {
        // The administrator has not agreed to a stage that was announced as skipped.
        if let Some(announced) = self.run.plan.obstacles_of(stage) {
            return Ok(announced.to_vec());
        }
        if self.scratch == Scratch::Impossible {
            let why = "an earlier check has failed, so there is no working scratch resource";
            return Ok(vec![Check::skipped(STAGE, why)]);
        }
        let plan = self.run.plan;
        let pools = match &plan.site {
            Site::Found { pools, .. } => pools,
            Site::Unreachable(failure) => {
                self.scratch = Scratch::Impossible;
                return Ok(vec![failed(SCRATCH, failure)]);
            }
            Site::Unneeded => return Ok(Vec::new()),
        };
        let found = obstacles::of(stage, &self.run, &self.run.statuses()?, plan.may_disturb);
        if !found.is_empty() {
            return Ok(found);
        }
        let provided = self.create(pools).and_then(|()| self.run.settle());
        Ok(Vec::from_iter(provided.err().map(|failure| {
            self.scratch = Scratch::Impossible;
            failed(SCRATCH, &failure)
        })))
    }

    fn create(&mut self, pools: &[String; 2]) -> Result<(), Failure> {
        if self.scratch == Scratch::NotYet {
            self.run.step(&format!("creating {NAME}"));
            self.owes_cleanup = true;
            cleanup::record_undo(self.run.task)?;
            cleanup::create(&self.run, self.run.task, pools)?;
            self.scratch = Scratch::Created;
        }
        Ok(())
    }

    /// Collects the hardware of the hosts, once. It is called as soon as the scratch resource exists, whose disks are
    /// the ones to describe, and otherwise after the last stage.
    fn describe_hosts(&mut self) {
        if self.hardware.is_empty() {
            let hosts = self.run.both().into_iter();
            let hosts = hosts.take(1 + usize::from(self.is_peer_usable));
            let described = hosts.filter_map(|node| self.run.probe(node, Probe::Hardware).ok());
            self.hardware = described.collect();
        }
    }

    fn clean_up(&mut self) {
        if !self.owes_cleanup {
            return;
        }
        self.run.begin_stage(StageName::Cleanup);
        self.run.step(&match interrupt::is_pressed() {
            true => format!("removing {NAME}; a second Ctrl-C leaves that to the daemon"),
            false => format!("removing {NAME}"),
        });
        // Do not wait for an unusable peer. The daemon keeps retrying the cleanup after this command has ended.
        let timeout = match self.is_peer_usable {
            true => budget(StageName::Cleanup),
            false => Duration::ZERO,
        };
        let check = match cleanup::remove(&self.run, self.run.task, timeout) {
            Ok(()) => Check::passed("cleanup", format!("nothing of {NAME} is left")),
            Err(failure) => failed("cleanup", &failure).next(format!(
                "none; the daemon of {} keeps trying, and succeeds once both hosts work: twinadm tasks",
                self.run.node
            )),
        };
        self.run.record(check);
        self.end_stage();
    }

    fn end_stage(&mut self) {
        let stage = self.run.end_stage();
        let context = self.run.context;
        // Print each stage as it ends, since an interrupted run prints no final report.
        context.tell_styled(text::stage(&stage, context.verbose > 0, context.color).trim_end());
        self.stages.push(stage);
    }
}
