//! What a stage gets: the hosts, its time, and a place for its checks.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use replicator::admin::text::{duration, resource_line};
use replicator::admin::{ErrorId, ErrorReport, ResourceStatus, StatusReport, exit};
use replicator::types::{ConnectionState, DiskState, Role};
use serde::de::{DeserializeOwned, IgnoredAny};
use twinblk_host::wait::{Deadline, Timeout, Wait};

use super::child;
use super::hosts::Hosts;
use super::outcome::{Check, StageName, Suggestion};
use super::plan::{COMMAND, Plan};
use super::probe::{Probe, misunderstood};
use super::schedule::{Schedule, step_timeout};
use super::scratch;
use crate::client::local::no_such_resource;
use crate::context::clock::now;
use crate::context::{Context, Failure, interrupt, liveness};
use crate::operations::task::Task;

pub(super) struct Run<'a> {
    pub(super) context: &'a Context,
    /// The host of this process.
    pub(super) node: String,
    pub(super) peer: String,
    pub(super) arbitrator: Option<String>,
    /// Whether checks may pause or move other resources.
    pub(super) may_disturb: bool,
    /// `twinadm qualify` with the pools of this run.
    command: &'a str,
    pub(super) hosts: &'a Hosts,
    task: &'a Task,
    schedule: Schedule,
    began: Instant,
    state: Mutex<State>,
}

struct State {
    stage: StageName,
    stage_began: Instant,
    /// How long after the start of the run the stage must end.
    deadline: Duration,
    longest_start: Duration,
    checks: Vec<Check>,
    suggestions: Vec<Suggestion>,
}

impl<'a> Run<'a> {
    pub(super) fn new(
        context: &'a Context,
        hosts: &'a Hosts,
        task: &'a Task,
        schedule: Schedule,
        plan: &'a Plan,
    ) -> Self {
        let stage = schedule.0.first().copied().unwrap_or(StageName::Cleanup);
        let state = State {
            stage,
            stage_began: now(),
            deadline: schedule.deadline(stage),
            longest_start: Duration::ZERO,
            checks: Vec::new(),
            suggestions: Vec::new(),
        };
        Self {
            context,
            node: hosts.node.clone(),
            peer: hosts.peer.clone(),
            arbitrator: hosts.arbitrator.clone(),
            may_disturb: plan.may_disturb,
            command: &plan.command,
            hosts,
            task,
            schedule,
            began: now(),
            state: Mutex::new(state),
        }
    }

    /// The name of the scratch resource.
    pub(super) fn resource(&self) -> &str {
        scratch::NAME
    }

    /// This host, then the other one.
    pub(super) fn hosts(&self) -> [&str; 2] {
        self.hosts.both()
    }

    /// A quiet context for requests to `node`.
    pub(super) fn on(&self, node: &str) -> Context {
        self.hosts.on(node)
    }

    /// Shows what happens next, here and in `twinadm tasks`.
    pub(super) fn step(&self, what: &str) {
        let (stage, began) = {
            let state = self.state();
            (state.stage, state.stage_began)
        };
        let (percent, left) = self.schedule.progress(stage, now() - began);
        let left = match stage {
            StageName::PowerCut => String::new(),
            _ if left.is_zero() => String::new(),
            _ => format!(", up to {} left", duration(left.as_secs())),
        };
        let line = format!("[{percent:>2}%{left}] {}: {what}", stage.word());
        self.context.tell(&line);
        // A daemon that restarts misses a step, which is only shown.
        self.task.execute(&[line], |_| Ok(())).ok();
    }

    /// A sign of life. Fails after Ctrl-C.
    pub(super) fn check_in(&self) -> Result<(), Failure> {
        liveness::heartbeat();
        match interrupt::is_pressed() {
            true => Err(Failure::Told(exit::INTERRUPTED)),
            false => Ok(()),
        }
    }

    /// Sleeps, until Ctrl-C at most.
    pub(super) fn pause(&self, time: Duration) -> Result<(), Failure> {
        Wait::new(time).until(|| self.check_in().is_err());
        self.check_in()
    }

    /// Calls `check` until it has a result, or `timeout` is over. Fails after Ctrl-C.
    pub(super) fn poll<T>(
        &self,
        timeout: Duration,
        check: impl FnMut() -> Option<T>,
    ) -> Result<Option<T>, Failure> {
        let answer = Wait::new(timeout)
            .unless(|| self.check_in().is_err())
            .poll(check);
        self.check_in().map(|()| answer.known())
    }

    /// How long this stage may still take.
    pub(super) fn time_left(&self) -> Duration {
        self.state().deadline.saturating_sub(now() - self.began)
    }

    /// Sets time aside for a check that begins now. Returns `false` if there is too little, so that it must be skipped.
    pub(super) fn reserve(&self, time: Duration) -> bool {
        let mut state = self.state();
        let admitted = self
            .schedule
            .admit(state.deadline, now() - self.began + time);
        state.deadline = admitted.unwrap_or(state.deadline);
        admitted.is_some()
    }

    /// The longest time that the guest has needed in this run, from `start` to its first record.
    pub(super) fn longest_start(&self) -> Duration {
        self.state().longest_start
    }

    pub(super) fn note_start(&self, time: Duration) {
        let longest = &mut self.state().longest_start;
        *longest = time.max(*longest);
    }

    /// Runs a verb here, with `--node`, `--yes` and `-o json`.
    pub(super) fn twinadm<T: DeserializeOwned>(
        &self,
        node: &str,
        words: &[&str],
    ) -> Result<T, Failure> {
        let printed = self.twinadm_output(node, words)?;
        if printed.exit != exit::OK {
            return Err(printed.error(words).into());
        }
        Ok(printed.value().map_err(|error| misunderstood(&error))?)
    }

    /// Like [`Self::twinadm`], but no exit code is an error.
    pub(super) fn twinadm_output(
        &self,
        node: &str,
        words: &[&str],
    ) -> Result<child::Printed, Failure> {
        self.check_in()?;
        let timeout = step_timeout(self.time_left(), self.longest_start());
        let deadline = Deadline::after(timeout);
        let check_in = || match deadline.is_over() {
            true => {
                let what = format!("twinadm {} has not ended", words.join(" "));
                let why = "the time of this stage is over";
                Err(ErrorReport::new(ErrorId::TimedOut, what, why).into())
            }
            false => self.check_in(),
        };
        child::run(self.context, node, words, self.task.lock_handle(), check_in)
    }

    /// Has a host carry out a probe: this one in this process, the other one in a worker.
    pub(super) fn probe<T: DeserializeOwned>(
        &self,
        node: &str,
        probe: Probe,
    ) -> Result<T, Failure> {
        self.check_in()?;
        (self.hosts).ask_while(node, probe, Timeout::Storage + Timeout::Cluster, || {
            self.check_in()
        })
    }

    pub(super) fn status(&self, node: &str) -> Result<StatusReport, Failure> {
        Ok(self.hosts.status(node)?)
    }

    /// Waits until the scratch resource is in sync, and served by this host.
    pub(super) fn settle(&self) -> Result<(), Failure> {
        let (name, mut wait) = (self.resource(), Wait::new(Timeout::Change));
        loop {
            let mut all = self.status(&self.node)?.status.resources.into_iter();
            let found = all.find(|it| it.name == name);
            let scratch = found.ok_or_else(|| no_such_resource(name))?;
            let is_mirrored = is_mirrored(&scratch);
            if is_mirrored && scratch.role == Some(Role::Primary) {
                return Ok(());
            }
            if wait.pause().is_err() {
                let what = format!("{name} is not in sync and served by {}", self.node);
                let report = ErrorReport::new(ErrorId::TimedOut, what, resource_line(&scratch));
                return Err(report.next("twinadm doctor").into());
            }
            if is_mirrored && scratch.peers.iter().any(|it| it.role == Role::Primary) {
                let words = ["move", name, self.node.as_str(), "--restart"];
                self.twinadm::<IgnoredAny>(&self.node, &words)?;
            }
            self.check_in()?;
        }
    }

    /// Adds a check to the stage, even if that breaks off later.
    pub(super) fn record(&self, mut check: Check) {
        // Without the same pools, an advised run would be refused, or would test other disks.
        check.next = check.next.map(|next| next.replace(COMMAND, self.command));
        self.state().checks.push(check);
    }

    pub(super) fn suggest(&self, suggestion: Suggestion) {
        let all = &mut self.state().suggestions;
        if all.iter().all(|it| it.command != suggestion.command) {
            all.push(suggestion);
        }
    }

    pub(super) fn begin_stage(&self, stage: StageName) {
        let mut state = self.state();
        (state.stage, state.stage_began) = (stage, now());
        state.deadline = self.schedule.deadline(stage);
    }

    pub(super) fn take_checks(&self) -> Vec<Check> {
        std::mem::take(&mut self.state().checks)
    }

    pub(super) fn take_suggestions(&self) -> Vec<Suggestion> {
        std::mem::take(&mut self.state().suggestions)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether both replicas are connected, equal, and in the view.
pub(super) fn is_mirrored(resource: &ResourceStatus) -> bool {
    let mut peers = resource.peers.iter();
    resource.in_sync.len() == 2
        && (resource.volumes.iter()).all(|it| it.disk == Some(DiskState::UpToDate))
        && peers.all(|peer| {
            peer.connection == ConnectionState::Connected
                && peer.volumes.iter().all(|it| it.disk == DiskState::UpToDate)
        })
}

/// A failure in one line, for the message of a check.
pub(super) fn describe(failure: &Failure) -> String {
    match failure {
        Failure::Report(report) if report.why.is_empty() => report.what.clone(),
        Failure::Report(report) => format!("{}: {}", report.what, report.why),
        Failure::Told(exit::INTERRUPTED) => "it was interrupted".to_owned(),
        Failure::Told(code) => format!("a step ended with exit code {code}"),
        Failure::ReaderGone => "a connection was closed".to_owned(),
    }
}

/// A failed check with the cause and the advice of `failure`.
pub(super) fn failed(id: &str, failure: &Failure) -> Check {
    let check = Check::failed(id, describe(failure));
    match failure {
        Failure::Report(report) => check.next(report.next.join("; ")),
        Failure::Told(_) | Failure::ReaderGone => check,
    }
}
