//! The client side of the record that the daemon keeps of a task (a long command): begins and updates it, lists those
//! of both hosts, and reads the record of an interrupted task. The API's field names say *operation* for a task.
//!
//! While the task runs, this process holds `flock` on a file in the run directory. If the daemon finds that lock free
//! while the record has not ended, it knows that the task was interrupted.

use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};
use twinblk_api::{
    Code, ErrorReport, OPERATION_LOCKS, TaskChange, TaskList, TaskProgress, TaskRecord, TaskRequest,
};

use crate::client::{self, Pending};
use crate::context::{Context, liveness};
use twinblk_host::rpc::{self, RpcError};
use twinblk_host::wait::fixed;

/// A key in the data of a rollback, restore or clone, from its first write until the volumes are unlocked.
pub(crate) const WRITING: &str = "writing";

/// This process's handle on the record of its task.
pub(super) enum Record {
    /// The daemon keeps the record.
    Kept { context: Context, lock: LockFile },
    /// Nothing is recorded, and updates succeed without effect: this is a dry run, or the daemon keeps no task records,
    /// as on an arbitrator.
    Unsupported,
    /// No daemon could be asked. The verb still checks its input, but nothing can be recorded.
    Unavailable(ErrorReport),
}

impl Record {
    /// Waits until `new` may run. Also returns the unfinished tasks of its resource.
    pub(super) fn begin(
        context: &Context,
        new: &TaskRecord,
    ) -> Result<(Self, Vec<TaskRecord>), ErrorReport> {
        let locks = context.run_dir.join(OPERATION_LOCKS);
        // A daemon that records tasks creates this directory. Without it, either no daemon runs, or it records none.
        if !locks.is_dir() {
            let record = match client::check_socket(&context.run_dir) {
                Err(report) => Self::Unavailable(report),
                Ok(()) => Self::Unsupported,
            };
            return Ok((record, Vec::new()));
        }
        let (mut operation, dry_run) = (Box::new(new.clone()), context.dry_run);
        let lock = (!dry_run).then(|| LockFile::create(&locks)).transpose();
        let lock = lock.map_err(|error| not_locked(&locks, &error))?;
        operation
            .id
            .extend(lock.as_ref().map(|lock| lock.id.as_str()));
        let context = context.clone();
        match request(&context, None, TaskRequest::Begin { operation, dry_run }) {
            Ok(list) => Ok((
                lock.map_or(Self::Unsupported, |lock| Self::Kept { context, lock }),
                list.operations,
            )),
            Err(error) if dry_run && error.is(Code::Permission) => {
                Ok((Self::Unsupported, Vec::new()))
            }
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn update(&self, changes: Vec<TaskChange>) -> Result<(), ErrorReport> {
        self.send(changes, fixed::CONNECT, None)
    }

    /// Reports the progress of a copy. It ignores errors, and does not wait for a daemon that is down.
    pub(super) fn note_progress(&self, progress: TaskProgress) {
        let (changes, no_wait) = (vec![TaskChange::Progress(progress)], Duration::ZERO);
        self.send(changes, no_wait, Some(no_wait)).ok();
    }

    /// `reply_timeout` is `None` for the request's default.
    fn send(
        &self,
        changes: Vec<TaskChange>,
        connect_timeout: Duration,
        reply_timeout: Option<Duration>,
    ) -> Result<(), ErrorReport> {
        match self {
            Self::Kept { context, lock } => {
                let id = lock.id.clone();
                let request = rpc::operations(TaskRequest::Update { id, changes });
                let request = request.with_time(reply_timeout);
                Pending::open(context, connect_timeout, None, request)?
                    .finish(|message| context.tell(message))?;
                Ok(())
            }
            Self::Unsupported => Ok(()),
            Self::Unavailable(report) => Err(report.clone()),
        }
    }

    pub(super) fn lock_handle(&self) -> Option<File> {
        match self {
            Self::Kept { lock, .. } => lock.file.try_clone().ok(),
            Self::Unsupported | Self::Unavailable(_) => None,
        }
    }
}

/// A stored record in its present form. Version 0.4.0 had no key [`WRITING`], so only the text of its last step shows
/// that its copy had begun. Such a record outlasts any upgrade while its task is interrupted.
pub(super) fn upgraded(mut stored: TaskRecord) -> TaskRecord {
    const WRITE_STEP_OF_0_4_0: &str = "write what differs from the saved volume";
    if stored
        .step
        .iter()
        .any(|step| step.contains(WRITE_STEP_OF_0_4_0))
    {
        stored.data.insert(WRITING.to_owned(), true.to_string());
    }
    stored
}

/// Sends a request to `node`, or to the daemon of this host.
pub(crate) fn request(
    context: &Context,
    node: Option<&str>,
    request: TaskRequest,
) -> Result<TaskList, RpcError> {
    let request = rpc::operations(request).with_callee_timeout(context.timeout);
    let time = context.timeout.map(|timeout| timeout.min(request.time()));
    client::send(context, node, request.with_time(time))
}

/// The running and interrupted tasks of both hosts.
pub(crate) fn unfinished(context: &Context) -> Result<Vec<TaskRecord>, ErrorReport> {
    let mut operations = of_both_hosts(context)?.operations;
    operations.retain(TaskRecord::is_unfinished);
    Ok(operations)
}

/// Lists the tasks of both hosts. The list is empty if the local daemon records no tasks.
pub(crate) fn of_both_hosts(context: &Context) -> Result<TaskList, ErrorReport> {
    if !context.run_dir.join(OPERATION_LOCKS).is_dir() {
        return Ok(TaskList::default());
    }
    Ok(request(context, None, TaskRequest::Refresh)?)
}

/// The locked file that shows that the task runs. Its name is the task's id.
pub(super) struct LockFile {
    id: String,
    path: PathBuf,
    file: Flock<File>,
}

impl LockFile {
    fn create(directory: &Path) -> io::Result<Self> {
        let random = || format!("{:08x}", RandomState::new().hash_one(()) >> 32);
        let id = super::background::take_id().unwrap_or_else(random);
        let path = directory.join(&id);
        let file = Flock::lock(File::create_new(&path)?, FlockArg::LockExclusive)
            .map_err(|(_, errno)| errno)?;
        liveness::register(&path);
        Ok(Self { id, path, file })
    }
}

impl Drop for LockFile {
    fn drop(&mut self) {
        liveness::unregister(&self.path);
        fs::remove_file(&self.path).ok();
    }
}

fn not_locked(directory: &Path, error: &io::Error) -> ErrorReport {
    let id = match error.kind() {
        io::ErrorKind::PermissionDenied => Code::Permission,
        _ => Code::SystemRefused,
    };
    id.error(
        "the operation cannot begin",
        format!("{}: {error}", directory.display()),
    )
}

#[cfg(test)]
mod tests {
    use twinblk_api::TaskKind;

    use super::*;

    #[test]
    fn a_record_of_0_4_0_has_begun_to_write_only_at_its_write_step() {
        for (step, has_begun) in [
            (None, false),
            (Some("web: roll back to monday"), false),
            (
                Some("web/0: write what differs from the saved volume 0"),
                true,
            ),
        ] {
            let mut stored = TaskRecord::new(TaskKind::Rollback, "web");
            stored.step = step.map(str::to_owned);
            assert_eq!(upgraded(stored).data.contains_key(WRITING), has_begun);
        }
    }
}
