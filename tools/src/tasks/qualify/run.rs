//! [`Run`] is the context that every stage of `twinadm qualify` works with.
//!
//! It collects the stage's checks and suggestions, keeps its time budget, shows progress, and notices Ctrl-C. It runs
//! other twinadm commands as child processes, and probes, which are pieces of the test that run on a given host. It
//! dereferences to [`ClusterUnderTest`] for the names of the nodes and for requests to their daemons. The scratch
//! resource is the temporary resource under test.
//!
//! The file also has the test whether a resource is fully mirrored, and turns failures into messages and failed checks.

use std::ops::Deref;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use twinblk_api::text::{duration, resource_line};
use twinblk_api::{Code, ResourceStatus, exit};
use twinblk_host::guarded::Guarded;
use twinblk_host::wait::{Deadline, Timeout, Wait};

use super::child;
use super::hosts::ClusterUnderTest;
use super::outcome::{Check, Stage, StageName, Suggestion};
use super::plan::{COMMAND, Plan};
use super::probe::Probe;
use super::schedule::{Schedule, step_timeout};
use super::scratch::NAME;
use crate::client::wait::{Goal, is_reached};
use crate::context::clock::now;
use crate::context::{Context, Failure, interrupt, liveness};
use crate::tasks::resource::is_in_sync;
use crate::tasks::task::Task;

pub(super) struct Run<'a> {
    pub(super) context: &'a Context,
    hosts: &'a ClusterUnderTest,
    pub(super) task: &'a Task,
    pub(super) plan: &'a Plan,
    schedule: Schedule,
    began: Instant,
    state: Guarded<State>,
}

/// What changes during a run: the current stage, its checks so far, and the suggestions of all stages.
struct State {
    stage: StageName,
    stage_began: Instant,
    /// How long after the start of the run the stage must end.
    deadline: Duration,
    longest_start: Duration,
    checks: Vec<Check>,
    suggestions: Vec<Suggestion>,
}

impl Deref for Run<'_> {
    type Target = ClusterUnderTest;

    fn deref(&self) -> &ClusterUnderTest {
        self.hosts
    }
}

impl<'a> Run<'a> {
    pub(super) fn new(
        context: &'a Context,
        hosts: &'a ClusterUnderTest,
        task: &'a Task,
        plan: &'a Plan,
    ) -> Self {
        let schedule = Schedule([&plan.stages[..], &[StageName::Cleanup]].concat());
        let stage = schedule.0[0];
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
            plan,
            hosts,
            task,
            schedule,
            began: now(),
            state: Guarded::new(state),
        }
    }

    /// Shows what happens next, here and in `twinadm tasks`.
    pub(super) fn step(&self, what: &str) {
        let (stage, began) = {
            let state = self.state.lock();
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
        // The step is recorded only for display, so an error, as during a daemon restart, is ignored.
        self.task.execute(&[((), line)], |_| Ok(())).ok();
    }

    /// Signals that this process is still making progress. Fails after Ctrl-C.
    pub(super) fn check_in(&self) -> Result<(), Failure> {
        liveness::heartbeat();
        match interrupt::is_pressed() {
            true => Err(Failure::Told(exit::INTERRUPTED)),
            false => Ok(()),
        }
    }

    /// Sleeps for `time`. Ctrl-C ends the sleep with an error.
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
        let deadline = self.state.lock().deadline;
        deadline.saturating_sub(now() - self.began)
    }

    /// Sets time aside for a check that begins now. If there is too little, records it as skipped and returns `false`.
    pub(super) fn reserve(&self, id: &str, subject: &str, time: Duration) -> bool {
        let end = now() - self.began + time;
        let admitted = self.schedule.admit(self.state.lock().deadline, end);
        match admitted {
            Some(deadline) => self.state.lock().deadline = deadline,
            None => self.record(self.out_of_time(id).about(subject)),
        }
        admitted.is_some()
    }

    pub(super) fn out_of_time(&self, id: &str) -> Check {
        let next = format!("{COMMAND} --only {}", self.state.lock().stage.word());
        Check::skipped(id, "the time for this stage is used up").next(next)
    }

    /// The longest time that the test guest has needed in this run, from its start to its first write.
    pub(super) fn longest_start(&self) -> Duration {
        self.state.lock().longest_start
    }

    pub(super) fn note_start(&self, time: Duration) {
        let longest = &mut self.state.lock().longest_start;
        *longest = time.max(*longest);
    }

    /// Runs a twinadm command as a child process, with `--node`, `--yes` and `-o json`.
    pub(super) fn twinadm(&self, words: &[&str]) -> Result<(), Failure> {
        let printed = self.twinadm_output(words)?;
        match printed.exit {
            exit::OK => Ok(()),
            _ => Err(printed.error(words).into()),
        }
    }

    /// Like [`Self::twinadm`], but returns the output and the exit code instead of failing on that code.
    pub(super) fn twinadm_output(&self, words: &[&str]) -> Result<child::Printed, Failure> {
        self.check_in()?;
        let deadline = Deadline::after(step_timeout(self.time_left(), self.longest_start()));
        let check_in = || match deadline.is_over() {
            true => {
                let what = format!("twinadm {} has not ended", words.join(" "));
                let why = "the time of this stage is over";
                Err(Code::TimedOut.error(what, why).into())
            }
            false => self.check_in(),
        };
        let lock = self.task.lock_handle();
        child::run(self.context, &self.node, words, lock, check_in)
    }

    /// Has a host carry out a probe: this one in this process, the other one in a worker.
    pub(super) fn probe<T: DeserializeOwned>(
        &self,
        node: &str,
        probe: Probe,
    ) -> Result<T, Failure> {
        self.check_in()?;
        self.ask_while(node, probe, Timeout::Storage + Timeout::Cluster, || {
            self.check_in()
        })
    }

    /// Waits until the scratch resource is in sync and served by this host. If the peer serves it, moves it here.
    pub(super) fn settle(&self) -> Result<(), Failure> {
        let mut wait = Wait::new(Timeout::Change);
        loop {
            let scratch = self.scratch(&self.node)?;
            let is_mirrored = is_mirrored(&scratch);
            if is_mirrored && scratch.is_primary() {
                return Ok(());
            }
            if wait.pause().is_err() {
                let what = format!("{NAME} is not in sync and served by {}", self.node);
                let report = Code::TimedOut.error(what, resource_line(&scratch));
                return Err(report.next("twinadm doctor").into());
            }
            if is_mirrored && scratch.primary_peer().is_some() {
                self.twinadm(&["move", NAME, &self.node, "--restart"])?;
            }
            self.check_in()?;
        }
    }

    /// Adds a check to the current stage. It is kept even if the stage fails later.
    pub(super) fn record(&self, mut check: Check) {
        // Add this run's `--pool` arguments to any advised run, which would otherwise be refused or test other disks.
        check.next = check
            .next
            .map(|next| next.replace(COMMAND, &self.plan.command));
        self.state.lock().checks.push(check);
    }

    pub(super) fn record_all(&self, checks: Vec<Check>) {
        checks.into_iter().for_each(|check| self.record(check));
    }

    pub(super) fn suggest(&self, suggestion: Suggestion) {
        let all = &mut self.state.lock().suggestions;
        if all.iter().all(|known| known.command != suggestion.command) {
            all.push(suggestion);
        }
    }

    pub(super) fn begin_stage(&self, stage: StageName) {
        let mut state = self.state.lock();
        (state.stage, state.stage_began) = (stage, now());
        state.deadline = self.schedule.deadline(stage);
    }

    pub(super) fn end_stage(&self) -> Stage {
        let (checks, state) = (self.take_checks(), self.state.lock());
        let time = now() - state.stage_began;
        Stage::new(state.stage, time.as_secs_f64(), checks)
    }

    pub(super) fn take_checks(&self) -> Vec<Check> {
        std::mem::take(&mut self.state.lock().checks)
    }

    pub(super) fn take_suggestions(&self) -> Vec<Suggestion> {
        std::mem::take(&mut self.state.lock().suggestions)
    }
}

/// Whether both replicas are connected and equal, and the voters have recorded both as in sync.
pub(super) fn is_mirrored(resource: &ResourceStatus) -> bool {
    is_in_sync(resource) && is_reached(resource, Goal::InSync)
}

/// A failure in one line, for the message of a check.
pub(super) fn describe(failure: &Failure) -> String {
    match failure {
        Failure::Report(report) if report.why.is_empty() => report.what.clone(),
        Failure::Report(report) => report.summary(),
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
