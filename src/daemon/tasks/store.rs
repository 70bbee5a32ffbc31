//! Keeps the records of tasks (long changes to resources, also called operations) in `operations.json` of the state
//! directory, and publishes them on the board, the in-memory state that the daemon's threads share.
//!
//! A task runs as long as it has an owner: a `twinadm` process that locks the task's file in the run directory, or a
//! thread of the daemon with a [`Hold`]. [`reap`] marks a task without an owner as interrupted.
//!
//! A record also lists the volumes that its task has half overwritten. So if the file is unreadable, every volume is
//! locked until recovery has checked it for the marker that a half-written volume has in its first block.

use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use nix::fcntl::{Flock, FlockArg};
use replicator::io::clock;
use twinblk_api::{
    Code, ErrorReport, OPERATION_LOCKS, TaskChange, TaskKind, TaskRecord, TaskState,
};

use super::text;
use crate::state::board::Board;
use crate::state::daemon::Daemon;
use twinblk_host::config::ResourceConfig;
use twinblk_host::files::create_dirs;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull};
use twinblk_policy::tasks::lifecycle;

const FILE: &str = "operations.json";

const KIND: Kind<Vec<TaskRecord>> = Kind::new(Format::JSON, OnDamage::SetAside, OnFull::Retry);

/// The subject of a record that stands in for those of an unreadable file.
pub(super) const LOST_RECORDS: &str = "lost records";

/// Reads the records when a data node starts.
pub(crate) fn load(daemon: &Daemon) -> io::Result<()> {
    let locks = daemon.run_dir().join(OPERATION_LOCKS);
    create_dirs(&locks, 0o700)?;
    let file = KIND.at(daemon.state_dir(), FILE);
    let mut records = file.load(|| suspect_all(daemon)).unwrap_or_default();
    lifecycle::interrupt(&mut records, |it| is_dead(daemon, it));
    publish(daemon, records);
    Ok(())
}

/// Stand-in records for an unreadable file, which lock every volume. Recovery unlocks the volumes that have no marker.
fn suspect_all(daemon: &Daemon) -> Vec<TaskRecord> {
    let all = daemon.resources().all().into_iter().map(|resource| {
        let mut record = interrupted_restore(daemon, &resource);
        LOST_RECORDS.clone_into(&mut record.subject);
        record
    });
    all.collect()
}

/// A record that locks all volumes of `resource`, in place of one that is lost.
pub(super) fn interrupted_restore(daemon: &Daemon, resource: &ResourceConfig) -> TaskRecord {
    let mut record = own(daemon, TaskRecord::new(TaskKind::Restore, &resource.name));
    record.state = TaskState::Interrupted;
    record.incomplete = resource.volumes.iter().map(|volume| volume.id.0).collect();
    record
}

/// Returns `record` with this node as its owner, and with a random id and the present time unless it has its own.
pub(super) fn own(daemon: &Daemon, mut record: TaskRecord) -> TaskRecord {
    if record.id.is_empty() {
        record.id = format!("{:08x}", RandomState::new().hash_one(()) >> 32);
    }
    if record.started_unix_millis == 0 {
        record.started_unix_millis = clock::unix_millis();
    }
    daemon.name().clone_into(&mut record.node);
    record
}

pub(crate) fn records(board: &Board) -> Arc<Vec<TaskRecord>> {
    board.read(|board| Arc::clone(&board.operations.records))
}

/// Changes the records durably, or not at all.
pub(super) fn commit(
    daemon: &Daemon,
    edit: impl FnOnce(&mut Vec<TaskRecord>),
) -> Result<(), ErrorReport> {
    let _writer = daemon.operations().writer.lock();
    let mut new = records(&daemon.board).to_vec();
    edit(&mut new);
    save(daemon, &mut new)?;
    publish_and_notify_peer(daemon, new);
    Ok(())
}

/// Changes the records even if they cannot be saved: a full disk must not block the commands that free it.
pub(super) fn note<T>(daemon: &Daemon, edit: impl FnOnce(&mut Vec<TaskRecord>) -> T) -> T {
    let _writer = daemon.operations().writer.lock();
    let mut new = records(&daemon.board).to_vec();
    let result = edit(&mut new);
    save(daemon, &mut new).ok();
    publish_and_notify_peer(daemon, new);
    result
}

/// Like [`note`], to merge the peer's records. `version` is the peer's process and a serial number; a list older than
/// the last one from that process is ignored.
pub(super) fn merge_from_peer(
    daemon: &Daemon,
    version: (u64, u64),
    merge: impl FnOnce(&[TaskRecord]) -> Vec<TaskRecord>,
) {
    let mut last = daemon.operations().writer.lock();
    let ((last_process, last_serial), (process, serial)) = (*last, version);
    if last_process != process || last_serial <= serial {
        *last = version;
        let mut new = merge(&records(&daemon.board));
        save(daemon, &mut new).ok();
        publish(daemon, new);
    }
}

/// Saves the records if the last attempt has failed.
pub(crate) fn save_again(daemon: &Daemon) {
    note(daemon, |_| ());
}

/// The edit that applies `changes` to one record.
pub(super) fn applying(id: &str, changes: &[TaskChange]) -> impl FnOnce(&mut Vec<TaskRecord>) {
    move |records| {
        for change in changes {
            lifecycle::apply(records, id, change, clock::unix_millis());
        }
    }
}

/// Prunes old records and writes the file. A change of progress alone is not written.
fn save(daemon: &Daemon, new: &mut Vec<TaskRecord>) -> Result<(), ErrorReport> {
    lifecycle::prune(new, daemon.name());
    let without_progress = |record: &TaskRecord| {
        let mut copy = record.clone();
        copy.progress = None;
        copy
    };
    let is_same =
        (records(&daemon.board).iter().map(without_progress)).eq(new.iter().map(without_progress));
    if is_same && daemon.read(|board| board.operations.store_error.is_none()) {
        return Ok(());
    }
    let saved = KIND.at(daemon.state_dir(), FILE).write(new);
    daemon.power().note_saved(FILE, &saved);
    let error = saved
        .err()
        .map(|error| format!("{}: {error}", daemon.state_dir().join(FILE).display()));
    daemon.operations().note_saved(error.clone());
    error.map_or(Ok(()), |why| {
        let what = format!("{} cannot record the operation", daemon.name());
        Err(Code::SystemRefused
            .error(what, why)
            .next("repair that filesystem or free some space, then run the command again"))
    })
}

fn publish_and_notify_peer(daemon: &Daemon, new: Vec<TaskRecord>) {
    if publish(daemon, new) {
        daemon.operations().add_news();
    }
}

/// Returns whether the records have changed.
fn publish(daemon: &Daemon, new: Vec<TaskRecord>) -> bool {
    if *records(&daemon.board) == new {
        return false;
    }
    let problems = text::problems(daemon.name(), &new);
    daemon.operations().show_records(new, problems);
    true
}

/// Closes an interrupted task whose work has turned out to be complete.
pub(crate) fn finish(daemon: &Daemon, id: &str) {
    note(daemon, |all| {
        let found = all
            .iter_mut()
            .filter(|it| it.id == id && lifecycle::awaits_goal(it));
        found.for_each(|record| lifecycle::finish(record, Some(clock::unix_millis())));
    });
}

/// Notes which operations of this node have lost their process.
pub(crate) fn reap(daemon: &Daemon) {
    if records(&daemon.board)
        .iter()
        .any(|record| record.is_running() && is_dead(daemon, record))
    {
        note(daemon, |all| {
            lifecycle::interrupt(all, |it| is_dead(daemon, it))
        });
    }
}

/// Whether a task of this node has no owner: no thread holds it, and no process locks its file. Removes the lock file
/// of a dead process.
fn is_dead(daemon: &Daemon, record: &TaskRecord) -> bool {
    if record.node != daemon.name() || daemon.operations().held.lock().contains(&record.id) {
        return false;
    }
    lock_path(daemon, &record.id).is_none_or(|path| match File::open(&path) {
        Ok(file) => Flock::lock(file, FlockArg::LockSharedNonblock)
            .inspect(|_| drop(fs::remove_file(&path)))
            .is_ok(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    })
}

/// The path of the task's lock file. `None` if `id`, which may come from a client, is not a short hexadecimal number.
pub(super) fn lock_path(daemon: &Daemon, id: &str) -> Option<PathBuf> {
    let is_id = (1..=32).contains(&id.len()) && id.bytes().all(|it| it.is_ascii_hexdigit());
    is_id.then(|| daemon.run_dir().join(OPERATION_LOCKS).join(id))
}

/// A thread's claim on a record. A record that still runs when this is dropped is interrupted.
pub(super) struct Hold<'a> {
    pub(super) daemon: &'a Daemon,
    pub(super) id: String,
}

impl<'a> Hold<'a> {
    /// `None` if another thread has it.
    pub(super) fn take(daemon: &'a Daemon, id: &str) -> Option<Self> {
        let is_free = daemon.operations().held.lock().insert(id.to_owned());
        is_free.then(|| Self {
            daemon,
            id: id.to_owned(),
        })
    }

    pub(super) fn note(&self, changes: &[TaskChange]) {
        note(self.daemon, applying(&self.id, changes));
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.daemon.operations().held.lock().remove(&self.id);
        reap(self.daemon);
    }
}
