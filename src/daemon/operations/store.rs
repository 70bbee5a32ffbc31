//! Keeps the records in `operations.json` of the state directory, and on the board.

use std::fs::{self, DirBuilder, File};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;

use nix::fcntl::{Flock, FlockArg};
use replicator::io::clock;
use twinblk_api::{
    Code, ErrorReport, OPERATION_LOCKS, Operation, OperationChange, OperationKind, OperationState,
};

use super::text;
use crate::state::board::Board;
use crate::state::settings::Settings;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull};
use twinblk_policy::operations::lifecycle;

const FILE: &str = "operations.json";

const KIND: Kind<Vec<Operation>> = Kind::new(Format::JSON, OnDamage::SetAside, OnFull::Retry);

/// The subject of a record that stands in for those of an unreadable file.
pub(super) const LOST_RECORDS: &str = "lost records";

/// Reads the records when a data node starts.
pub(crate) fn load(settings: &Settings, board: &Board) -> io::Result<()> {
    let locks = settings.run_dir().join(OPERATION_LOCKS);
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(locks)?;
    let file = KIND.at(settings.state_dir(), FILE);
    let mut records = file.load(|| suspect_all(settings)).unwrap_or_default();
    lifecycle::interrupt(&mut records, |it| is_dead(settings, it));
    publish(settings, board, records);
    Ok(())
}

/// Locks every volume. Recovery unlocks those that have no marker.
fn suspect_all(settings: &Settings) -> Vec<Operation> {
    let all = settings.resources().all().into_iter().map(|resource| {
        let mut record = own(
            settings,
            Operation::new(OperationKind::Restore, &resource.name),
        );
        record.state = OperationState::Interrupted;
        LOST_RECORDS.clone_into(&mut record.subject);
        record.incomplete = resource.volumes.iter().map(|it| it.id.0).collect();
        record
    });
    all.collect()
}

/// Makes `record` one of this node that begins now.
pub(super) fn own(settings: &Settings, mut record: Operation) -> Operation {
    if record.id.is_empty() {
        record.id = format!("{:08x}", RandomState::new().hash_one(()) >> 32);
    }
    if record.started_unix_millis == 0 {
        record.started_unix_millis = clock::unix_millis();
    }
    settings.name().clone_into(&mut record.node);
    record
}

pub(crate) fn records(board: &Board) -> Arc<Vec<Operation>> {
    board.read(|board| Arc::clone(&board.operations.records))
}

/// Changes the records durably, or not at all.
pub(super) fn commit(
    settings: &Settings,
    board: &Board,
    edit: impl FnOnce(&mut Vec<Operation>),
) -> Result<(), ErrorReport> {
    let _writer = settings.operations().writer.lock();
    let mut new = records(board).to_vec();
    edit(&mut new);
    save(settings, board, &mut new)?;
    announce(settings, board, new);
    Ok(())
}

/// Changes the records even if they cannot be saved: a full disk must not block the commands that free it.
pub(super) fn note<T>(
    settings: &Settings,
    board: &Board,
    edit: impl FnOnce(&mut Vec<Operation>) -> T,
) -> T {
    let _writer = settings.operations().writer.lock();
    let mut new = records(board).to_vec();
    let result = edit(&mut new);
    save(settings, board, &mut new).ok();
    announce(settings, board, new);
    result
}

/// Like [`note`], for what the peer's list of `version` says. A list that another one has overtaken is ignored.
pub(super) fn learn(
    settings: &Settings,
    board: &Board,
    version: (u64, u64),
    merge: impl FnOnce(&[Operation]) -> Vec<Operation>,
) {
    let mut last = settings.operations().writer.lock();
    if last.0 != version.0 || last.1 <= version.1 {
        *last = version;
        let mut new = merge(&records(board));
        save(settings, board, &mut new).ok();
        publish(settings, board, new);
    }
}

/// Saves the records if the last attempt has failed.
pub(crate) fn save_again(settings: &Settings, board: &Board) {
    note(settings, board, |_| ());
}

/// The edit that applies `changes` to one record.
pub(super) fn applying(id: &str, changes: &[OperationChange]) -> impl FnOnce(&mut Vec<Operation>) {
    move |records| {
        for change in changes {
            lifecycle::apply(records, id, change, clock::unix_millis());
        }
    }
}

fn save(settings: &Settings, board: &Board, new: &mut Vec<Operation>) -> Result<(), ErrorReport> {
    lifecycle::prune(new, settings.name());
    let without_progress = |it: &Operation| {
        let mut it = it.clone();
        it.progress = None;
        it
    };
    let is_same =
        (records(board).iter().map(without_progress)).eq(new.iter().map(without_progress));
    if is_same && board.read(|board| board.operations.store_error.is_none()) {
        return Ok(());
    }
    let saved = KIND.at(settings.state_dir(), FILE).write(new);
    settings.power().note_saved(FILE, &saved);
    let error = saved
        .err()
        .map(|error| format!("{}: {error}", settings.state_dir().join(FILE).display()));
    settings.operations().note_saved(error.clone());
    error.map_or(Ok(()), |why| {
        let what = format!("{} cannot record the operation", settings.name());
        Err(ErrorReport::new(Code::SystemRefused, what, why)
            .next("repair that filesystem or free some space, then run the command again"))
    })
}

fn announce(settings: &Settings, board: &Board, new: Vec<Operation>) {
    if publish(settings, board, new) {
        settings.operations().add_news();
    }
}

/// Returns whether the records have changed.
fn publish(settings: &Settings, board: &Board, new: Vec<Operation>) -> bool {
    if *records(board) == new {
        return false;
    }
    let problems = text::problems(settings.name(), &new);
    settings.operations().show_records(new, problems);
    true
}

/// Closes an interrupted operation whose goal holds.
pub(crate) fn finish(settings: &Settings, board: &Board, id: &str) {
    note(settings, board, |all| {
        let found = all
            .iter_mut()
            .filter(|it| it.id == id && lifecycle::awaits_goal(it));
        found.for_each(|record| lifecycle::finish(record, Some(clock::unix_millis())));
    });
}

/// Notes which operations of this node have lost their process.
pub(crate) fn reap(settings: &Settings, board: &Board) {
    if records(board)
        .iter()
        .any(|it| it.is_running() && is_dead(settings, it))
    {
        note(settings, board, |all| {
            lifecycle::interrupt(all, |it| is_dead(settings, it))
        });
    }
}

/// Also removes the lock file of a dead process.
fn is_dead(settings: &Settings, record: &Operation) -> bool {
    if record.node != settings.name() || settings.operations().held.lock().contains(&record.id) {
        return false;
    }
    lock_path(settings, &record.id).is_none_or(|path| match File::open(&path) {
        Ok(file) => Flock::lock(file, FlockArg::LockSharedNonblock)
            .inspect(|_| drop(fs::remove_file(&path)))
            .is_ok(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    })
}

/// `None` if `id` is malformed.
pub(super) fn lock_path(settings: &Settings, id: &str) -> Option<PathBuf> {
    let is_id = (1..=32).contains(&id.len()) && id.bytes().all(|it| it.is_ascii_hexdigit());
    is_id.then(|| settings.run_dir().join(OPERATION_LOCKS).join(id))
}

/// A thread's claim on a record. A record that still runs when this is dropped is interrupted.
pub(super) struct Hold<'a> {
    pub(super) settings: &'a Settings,
    pub(super) board: &'a Board,
    pub(super) id: String,
}

impl<'a> Hold<'a> {
    /// `None` if another thread has it.
    pub(super) fn take(settings: &'a Settings, board: &'a Board, id: &str) -> Option<Self> {
        let is_free = settings.operations().held.lock().insert(id.to_owned());
        is_free.then(|| Self {
            settings,
            board,
            id: id.to_owned(),
        })
    }

    pub(super) fn note(&self, changes: &[OperationChange]) {
        note(self.settings, self.board, applying(&self.id, changes));
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.settings.operations().held.lock().remove(&self.id);
        reap(self.settings, self.board);
    }
}
