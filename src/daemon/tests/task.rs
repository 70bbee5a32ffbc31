//! Stands in for a `twinadm` process that runs a task. The daemon knows such a process by its id and its lock file.

use std::fs::File;
use std::sync::atomic::{AtomicI32, Ordering};

use nix::fcntl::{Flock, FlockArg};
use twinblk_api::{
    OPERATION_LOCKS, Request, TaskChange, TaskKind, TaskRecord, TaskRequest, TaskState, Verb,
};

use super::client::{Answer, Pending, parse};
use super::{DEADLINE, Host};

/// Above the kernel's limit, so that no real process has such an id.
static NEXT_PID: AtomicI32 = AtomicI32::new(1 << 23);

pub(super) fn new_pid() -> i32 {
    NEXT_PID.fetch_add(1, Ordering::Relaxed)
}

/// The process lives until this is dropped.
#[must_use]
pub(crate) struct Task<'a> {
    host: &'a Host,
    pid: i32,
    /// The record that the process asks for.
    pub(crate) record: TaskRecord,
    _lock: Flock<File>,
}

impl<'a> Task<'a> {
    pub(super) fn new(host: &'a Host, kind: TaskKind, resource: &str) -> Self {
        let (pid, mut record) = (new_pid(), TaskRecord::new(kind, resource));
        record.id = format!("{pid:08x}");
        record.command = vec![record.kind.word().to_owned(), resource.to_owned()];
        let file = File::create(host.run_dir().join(OPERATION_LOCKS).join(&record.id));
        Self {
            host,
            pid,
            record,
            _lock: Flock::lock(file.unwrap(), FlockArg::LockExclusive).unwrap(),
        }
    }

    /// Asks for admission, and does not wait for a running task.
    pub(crate) fn try_begin(&self) -> Answer {
        self.request_admission(false, 0).finish()
    }

    /// Like [`Self::try_begin`], with `-n`.
    pub(crate) fn dry_run(&self) -> Answer {
        self.request_admission(true, 0).finish()
    }

    /// Asks for admission, and lets the daemon wait for conflicting tasks.
    pub(crate) fn queue(&self) -> Pending {
        self.request_admission(false, DEADLINE.as_secs() * 1000)
    }

    pub(crate) fn try_update(&self, change: TaskChange) -> Answer {
        let request = TaskRequest::Update {
            id: self.record.id.clone(),
            changes: vec![change],
        };
        let call = Request::new(Verb::Operation { request }, None);
        self.host.send(self.pid, &call).finish()
    }

    #[track_caller]
    pub(crate) fn update(&self, change: TaskChange) {
        self.try_update(change).assert_accepted();
    }

    /// Says what the process waits for on purpose; nothing if `what` is empty.
    pub(crate) fn wait_for(&self, what: &str) {
        let lock = self
            .host
            .run_dir()
            .join(OPERATION_LOCKS)
            .join(&self.record.id);
        std::fs::write(lock, what).unwrap();
    }

    /// Runs a command from the task's process.
    pub(crate) fn run(&self, line: &str) -> Answer {
        self.host.send(self.pid, &parse(line)).finish()
    }

    #[track_caller]
    pub(crate) fn finish(self) {
        self.update(TaskChange::End(TaskState::Done, None));
    }

    /// The process dies without a word to the daemon. Returns the id of its task.
    pub(crate) fn kill(self) -> String {
        self.record.id
    }

    fn request_admission(&self, dry_run: bool, timeout_ms: u64) -> Pending {
        let operation = Box::new(self.record.clone());
        let request = TaskRequest::Begin { operation, dry_run };
        let mut call = Request::new(Verb::Operation { request }, None);
        call.timeout_ms = Some(timeout_ms);
        self.host.send(self.pid, &call)
    }
}
