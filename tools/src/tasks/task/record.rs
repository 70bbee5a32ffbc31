//! The client side of the record that the daemon keeps of a task (a long command, also called an operation): begins and
//! updates it, and lists those of both hosts.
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

pub(super) enum Record {
    Kept {
        context: Context,
        lock: LockFile,
    },
    /// A dry run, or an arbitrator.
    Unsupported,
    /// No daemon could be asked. The verb still checks its input, but nothing can be recorded.
    Unavailable(ErrorReport),
}

impl Record {
    /// Waits until `new` may run. Also returns the unfinished operations of its resource.
    pub(super) fn begin(
        context: &Context,
        new: &TaskRecord,
    ) -> Result<(Self, Vec<TaskRecord>), ErrorReport> {
        let locks = context.run_dir.join(OPERATION_LOCKS);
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
        operation.id.extend(lock.as_ref().map(|it| it.id.as_str()));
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

    /// Does not wait for a daemon that is down.
    pub(super) fn note_progress(&self, progress: TaskProgress) {
        self.send(
            vec![TaskChange::Progress(progress)],
            Duration::ZERO,
            Some(Duration::ZERO),
        )
        .ok();
    }

    fn send(
        &self,
        changes: Vec<TaskChange>,
        timeout: Duration,
        wait: Option<Duration>,
    ) -> Result<(), ErrorReport> {
        match self {
            Self::Kept { context, lock } => {
                let id = lock.id.clone();
                let request = rpc::operations(TaskRequest::Update { id, changes });
                Pending::open(context, timeout, None, request.with_time(wait))?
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

/// The running and interrupted operations of both hosts.
pub(crate) fn unfinished(context: &Context) -> Result<Vec<TaskRecord>, ErrorReport> {
    let mut operations = of_both_hosts(context)?.operations;
    operations.retain(TaskRecord::is_unfinished);
    Ok(operations)
}

/// Empty if the daemon records no operations.
pub(crate) fn of_both_hosts(context: &Context) -> Result<TaskList, ErrorReport> {
    if !context.run_dir.join(OPERATION_LOCKS).is_dir() {
        return Ok(TaskList::default());
    }
    Ok(request(context, None, TaskRequest::Refresh)?)
}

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
        let file =
            Flock::lock(File::create_new(&path)?, FlockArg::LockExclusive).map_err(|it| it.1)?;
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
