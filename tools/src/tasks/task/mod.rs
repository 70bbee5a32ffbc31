//! Runs a long command as a task. The daemons keep a durable record of it, hold conflicting
//! commands back on both hosts, and notice if its process dies.
//!
//! ```text
//! run: exclusion ─▶ survey ── facts ──▶ plan (pure) ── steps ──▶ execute, or print for --dry-run
//! ```
//!
//! Each step is idempotent, and the survey sees what earlier steps did. So the same command resumes an interrupted one.
//! What a survey cannot see goes into the record before it happens: [`Task::set_data`], [`Task::set_undo`],
//! [`Task::set_incomplete`]. With its first change, the new task takes over the record of the interrupted one, and
//! inherits its data.
//!
//! A *survey* reads the current state of the cluster. An *undo* is an action that the daemon performs if the process
//! dies, such as resuming a paused guest. A *recovery* is a task that the daemon starts for that, or to deal with
//! half-written volumes. The file also has the helpers that describe a plan's steps, and reports the progress of
//! copies.

pub(crate) mod background;
#[cfg(test)]
pub(crate) mod crash;
mod delegation;
mod intent;
pub(crate) mod moves;
mod preamble;
mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use twinblk_api::{Code, ErrorReport, TaskChange, TaskProgress, TaskRecord, TaskState, Undo, exit};
use twinblk_host::guarded::Guarded;
use twinblk_host::wait::Deadline;

pub(crate) use self::intent::Intent;
pub(crate) use self::preamble::with_preamble;
use self::record::Record;
pub(crate) use self::record::{WRITING, of_both_hosts, request, unfinished};
use crate::client::orders::put_plan;
use crate::context::{Context, Failure, interrupt, progress};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Longest step or error in a record, in characters.
const TEXT_LEN_MAX: usize = 400;

/// The tasks of this process, outermost first.
static RUNNING: Guarded<Vec<Task>> = Guarded::new(Vec::new());

/// What has become of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Executed {
    /// It was printed, and this is the exit code.
    DryRun(u8),
    Done,
}

/// A running task.
#[derive(Clone)]
pub(crate) struct Task {
    /// A nested verb may have other options than its parent.
    context: Context,
    shared: Arc<Shared>,
}

/// The part of a task that nested commands share. `record` is its handle on the daemons' record, and `previous` is the
/// interrupted task that it resumes.
struct Shared {
    resource: String,
    record: Record,
    previous: Option<TaskRecord>,
    state: Guarded<State>,
}

/// The local copy of the record's contents, and the state of the progress reports.
struct State {
    data: BTreeMap<String, String>,
    incomplete: Vec<u16>,
    /// This task has changed its record, and so has replaced `previous`. Until then, `previous` stays the one to
    /// resume.
    has_taken_over: bool,
    next_progress: Deadline,
    is_copy_complete: bool,
}

/// Runs `work` while no conflicting task runs on either host. Within another task on the same resource, it
/// becomes part of that one.
pub(crate) fn run<T>(
    context: &Context,
    intent: Intent,
    work: impl FnOnce(&Task) -> Result<T, Failure>,
) -> Result<T, Failure> {
    if let Some(Task { shared, .. }) = current(&intent.record.resource) {
        let context = context.clone();
        return work(&Task { context, shared });
    }
    // Withdraw the provisional record, which a command gets if it hangs before it begins its task.
    preamble::end();
    let task = Task::begin(context, &intent)?;
    RUNNING.lock().push(task.clone());
    let result = work(&task);
    RUNNING
        .lock()
        .retain(|other| !Arc::ptr_eq(&other.shared, &task.shared));
    task.end(&intent, result.as_ref().err());
    result.map_err(|failure| task.with_abandon_advice(failure))
}

/// Whether the error means that the command's object is gone, or has been created or enlarged in another way.
fn is_superseded(report: &ErrorReport) -> bool {
    let ids = [Code::ResourceExists, Code::WouldShrink];
    report.exit == exit::NOT_FOUND || ids.contains(&report.id)
}

/// Turns the exit code of a step that has printed its own error into a failure, so that the task is recorded as failed.
pub(crate) fn fail_unless_ok(code: u8) -> Result<u8, Failure> {
    match code {
        exit::OK | exit::PENDING => Ok(code),
        _ => Err(Failure::Told(code)),
    }
}

/// Pairs each step of a plan with its text, for [`Task::perform`].
pub(crate) fn with_texts<A>(
    steps: impl IntoIterator<Item = A>,
    describe: impl Fn(&A) -> String,
) -> Vec<(A, String)> {
    let with_text = |step| {
        let text = describe(&step);
        (step, text)
    };
    steps.into_iter().map(with_text).collect()
}

/// Like [`with_texts`], but `describe` also checks a step, and may refuse it.
pub(crate) fn described<A, E>(
    steps: impl IntoIterator<Item = A>,
    describe: impl Fn(&A) -> Result<String, E>,
) -> Result<Vec<(A, String)>, E> {
    let with_text = |step| describe(&step).map(|text| (step, text));
    steps.into_iter().map(with_text).collect()
}

/// The description lines of a plan's steps, as a dry run prints them.
pub(crate) fn lines_of<S>(plan: &[(S, String)]) -> Vec<String> {
    let lines = plan.iter().flat_map(|(_, text)| text.lines());
    lines.map(str::to_owned).collect()
}

/// The task of this process on `resource`.
pub(crate) fn current(resource: &str) -> Option<Task> {
    let running = RUNNING.lock();
    let found = running.iter().find(|task| task.shared.resource == resource);
    found.cloned()
}

/// What [`Task::set_data`] has stored in a record.
pub(crate) fn data_of<T: DeserializeOwned>(
    record: &TaskRecord,
    key: &str,
) -> Result<Option<T>, ErrorReport> {
    parse(record.data.get(key))
}

impl Task {
    /// Registers the task with the daemon, finds the interrupted task that it resumes, and inherits that one's data.
    fn begin(context: &Context, intent: &Intent) -> Result<Self, ErrorReport> {
        let new = &intent.record;
        let (record, others) = Record::begin(context, new)?;
        let mut candidates = others.iter();
        let previous = match &intent.recovers {
            Some(id) => candidates.find(|other| other.id == *id && other.needs_recovery()),
            // Several may match, since a repeat that was killed in its survey has not replaced its predecessor. Prefer
            // the one with an undo or with data.
            None => candidates
                .filter(|other| other.is_interrupted() && new.resumes(other))
                .max_by_key(|other| (other.needs_recovery(), !other.data.is_empty())),
        };
        if let (Some(id), None) = (&intent.recovers, previous) {
            record.update(vec![TaskChange::Discard]).ok();
            let what = format!("task {id} is not recovered");
            return Err(Code::NoSuchTask.error(what, "it has ended meanwhile"));
        }
        interrupt::survive_hangup();
        progress::OBSERVER.get_or_init(|| note_progress);
        let incomplete = BTreeSet::from_iter(others.iter().flat_map(|other| &other.incomplete));
        // The daemon lists a finished task only if this one repeats it.
        let repeated = others.iter().find(|other| !other.is_unfinished());
        let inherited = previous.or(repeated).map(|earlier| earlier.data.clone());
        let state = State {
            data: inherited.unwrap_or_default(),
            incomplete: incomplete.into_iter().copied().collect(),
            has_taken_over: false,
            next_progress: Deadline::after(Duration::ZERO),
            is_copy_complete: false,
        };
        let shared = Arc::new(Shared {
            resource: new.resource.clone(),
            record,
            previous: previous.cloned().map(record::upgraded),
            state: Guarded::new(state),
        });
        let context = context.clone();
        Ok(Self { context, shared })
    }

    /// Records how the task has ended. A failure counts as an interruption, to be resumed, if the task has changed its
    /// record and either holds data or was cut off by an outage.
    fn end(&self, intent: &Intent, failure: Option<&Failure>) {
        use TaskChange::{Discard, End, TakeOver};
        let error = failure.and_then(|failure| match failure {
            Failure::Report(report) => Some(shortened(&report.summary())),
            Failure::Told(exit::OK) => None,
            Failure::Told(code) => Some(format!("it ended with exit code {code}")),
            Failure::ReaderGone => Some("its output was closed".to_owned()),
        });
        let (state, is_recovery) = (self.state(), intent.recovers.is_some());
        let report = failure.and_then(moves::StepError::report);
        let is_cut_off = report.is_some_and(is_outage);
        let can_resume = state.has_taken_over && (is_cut_off || !state.data.is_empty());
        let changes = match error {
            // A recovery that has changed nothing leaves no record of its own.
            _ if is_recovery && !state.has_taken_over => vec![Discard],
            _ if can_resume && (is_recovery || error.is_some()) => {
                vec![End(TaskState::Interrupted, error)]
            }
            Some(_) => {
                let state = report.map_or(TaskState::Failed, TaskState::after);
                vec![End(state, error)]
            }
            None => {
                // An inherited undo may need the data.
                let inherits = !state.has_taken_over && !state.data.is_empty();
                let data = inherits.then(|| TaskChange::Data(state.data.clone()));
                data.into_iter()
                    .chain([TakeOver, End(TaskState::Done, None)])
                    .collect()
            }
        };
        // A daemon that misses this finds the task interrupted.
        self.shared.record.update(changes).ok();
        interrupt::defer_stop(false);
    }

    /// Adds the advice to abandon the interrupted task, if it cannot be resumed because another command has removed,
    /// created or enlarged its resource. Otherwise `status` would go on advising to resume it.
    fn with_abandon_advice(&self, failure: Failure) -> Failure {
        let still_interrupted = self.previous().filter(|earlier| {
            !self.state().has_taken_over
                && !earlier.needs_recovery()
                && earlier.incomplete.is_empty()
        });
        match (failure, still_interrupted) {
            (Failure::Report(report), Some(earlier)) if is_superseded(&report) => report
                .next(format!(
                    "if the interrupted task cannot be finished any more: twinadm tasks --abandon {}",
                    earlier.id
                ))
                .into(),
            (failure, _) => failure,
        }
    }

    /// Carries out a plan, or prints it in a dry run. Each step is an action with its lines; there may be none.
    pub(crate) fn execute<A>(
        &self,
        steps: &[(A, String)],
        mut carry_out: impl FnMut(&(A, String)) -> Result<(), Failure>,
    ) -> Result<Executed, Failure> {
        if self.context.dry_run {
            return put_plan(&self.context, &lines_of(steps)).map(Executed::DryRun);
        }
        for step @ (_, text) in steps {
            let title = text.lines().next().map(shortened);
            match title.map(|title| self.change(TaskChange::Step(title))) {
                Some(Err(report)) if report.id == Code::TaskRunning => {
                    return Err(report.into());
                }
                // A step that needs the daemon reports its absence itself.
                _ => carry_out(step)?,
            }
        }
        Ok(Executed::Done)
    }

    /// Like [`Self::execute`], but a dry run ends the verb here, with the exit code of its plan.
    pub(crate) fn perform<A>(
        &self,
        steps: &[(A, String)],
        mut carry_out: impl FnMut(&A) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        match self.execute(steps, |(action, _)| carry_out(action))? {
            Executed::DryRun(code) => Err(Failure::Told(code)),
            Executed::Done => Ok(()),
        }
    }

    /// The interrupted task that this one resumes.
    pub(crate) fn previous(&self) -> Option<&TaskRecord> {
        self.shared.previous.as_ref()
    }

    /// What this task, or the one that it resumes, has stored under `key`.
    pub(crate) fn data<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, ErrorReport> {
        parse(self.state().data.get(key))
    }

    /// Durably stores a few KiB for the command that resumes this one. Whoever may read the status can read them.
    pub(crate) fn set_data<T: Serialize + ?Sized>(
        &self,
        key: &str,
        value: &T,
    ) -> Result<(), ErrorReport> {
        let text = serde_json::to_string(value).map_err(|error| {
            Code::BadValue.error("the operation cannot be recorded", error.to_string())
        })?;
        let mut data = self.state().data.clone();
        data.insert(key.to_owned(), text);
        self.change(TaskChange::Data(data))
    }

    pub(crate) fn clear_data(&self, key: &str) -> Result<(), ErrorReport> {
        let mut data = self.state().data.clone();
        data.remove(key);
        self.change(TaskChange::Data(data))
    }

    /// The volumes of the resource that may be half written, by whichever task.
    pub(crate) fn incomplete(&self) -> Vec<u16> {
        self.state().incomplete.clone()
    }

    /// On the Primary: replaces [`Self::incomplete`], durably on each host that could serve the resource.
    pub(crate) fn set_incomplete(&self, volumes: &[u16]) -> Result<(), ErrorReport> {
        self.change(TaskChange::Incomplete(volumes.to_vec()))
    }

    /// Durably records what the daemon undoes if this process ends. While there is something to undo, Ctrl-Z is
    /// deferred.
    pub(crate) fn set_undo(&self, undo: &[Undo]) -> Result<(), ErrorReport> {
        self.change(TaskChange::Undo(undo.to_vec()))?;
        interrupt::defer_stop(!undo.is_empty());
        Ok(())
    }

    /// A handle of the task's lock file, to pass to a child process. If this process is killed, the task counts as
    /// running while the child has it open.
    pub(crate) fn lock_handle(&self) -> Option<File> {
        self.shared.record.lock_handle()
    }

    /// Writes a change to the record. The first one also replaces the interrupted task's record, and copies its data. A
    /// dry run changes only the local copy.
    fn change(&self, change: TaskChange) -> Result<(), ErrorReport> {
        let (mut state, mut changes) = (self.state(), Vec::new());
        if !state.has_taken_over {
            changes.push(TaskChange::TakeOver);
            if !state.data.is_empty() && !matches!(change, TaskChange::Data(_)) {
                changes.push(TaskChange::Data(state.data.clone()));
            }
        }
        changes.push(change.clone());
        if !self.context.dry_run {
            self.shared.record.update(changes)?;
            state.has_taken_over = true;
        }
        match change {
            TaskChange::Data(data) => state.data = data,
            TaskChange::Incomplete(volumes) => state.incomplete = volumes,
            _ => {}
        }
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock()
    }
}

/// Whether a node has dropped out, so that the verb could neither finish its step nor take it back.
fn is_outage(report: &ErrorReport) -> bool {
    use Code::{DaemonUnreachable, NoQuorum, NodeUnreachable, TimedOut};
    let outages = [DaemonUnreachable, NodeUnreachable, NoQuorum, TimedOut];
    report.is_undecided() || outages.contains(&report.id)
}

/// Reports the progress of a copy to all tasks of this process, at most once in [`PROGRESS_INTERVAL`].
fn note_progress(progress: TaskProgress) {
    for task in RUNNING.lock().iter() {
        let mut state = task.state();
        // The daemon must learn that a copy is complete: until then, only its bytes count as progress.
        let is_complete = progress.done_bytes >= progress.total_bytes;
        let was_complete = std::mem::replace(&mut state.is_copy_complete, is_complete);
        if state.next_progress.is_over() || is_complete && !was_complete {
            task.shared.record.note_progress(progress);
            state.next_progress = Deadline::after(PROGRESS_INTERVAL);
        }
    }
}

fn parse<T: DeserializeOwned>(text: Option<&String>) -> Result<Option<T>, ErrorReport> {
    let parsed = text.map(|text| serde_json::from_str(text));
    parsed.transpose().map_err(|error| {
        let what = "the record of an interrupted operation is not understood";
        Code::BadValue
            .error(what, error.to_string())
            .next("finish it with the version that began it, or abandon it: twinadm tasks")
    })
}

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_LEN_MAX).collect()
}
