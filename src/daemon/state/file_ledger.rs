//! Records the history of this node's configuration files, separately for each other node: the versions that each file
//! has had since the two nodes last agreed on it, and whether that node has yet to receive an applied version.
//!
//! Invariant: a version is replaced only by one that descends from it, or by `--force`.
//!
//! `twinadm apply` copies configuration files between the nodes. When two nodes have different versions of a file,
//! [`decide`] uses this history to tell an update from a conflict. A file's *bases* are the digests of the versions
//! that it has had, and its *offer* is set while an applied version awaits delivery.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicBool, Ordering};

use replicator::types::NodeId;
use ring::digest::SHA256;
use twinblk_api::{ErrorReport, FileState, TaskKind, TaskRecord, TaskState};

use twinblk_os::guarded::Guarded;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull};
use twinblk_os::stored::Stored;

/// Name of the record in the state directory.
const NAME: &str = "applied-files";

const KIND: Kind<[FileStates; 3]> = Kind::new(Format::JSON, OnDamage::SetAside, OnFull::Retry);

/// Most versions that are remembered of one file. A forgotten one causes a conflict at worst.
const BASES_MAX: usize = 32;

/// The digest of a file that does not exist.
const ABSENT: &str = "absent";

/// Files by their paths below the configuration directory.
pub(crate) type FileStates = BTreeMap<String, FileState>;

/// The first 128 bits of the SHA-256 of a file, in hex; [`ABSENT`] for `None`.
pub(crate) fn digest(text: Option<&str>) -> String {
    let Some(text) = text else {
        return ABSENT.to_owned();
    };
    let digest = ring::digest::digest(&SHA256, text.as_bytes());
    hex::encode(&digest.as_ref()[..16])
}

/// Which way a file has to go between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Same,
    Send,
    Take,
    Conflict,
}

/// Compares two versions of a file, each given as its digest and its bases. The one that descends from the other wins.
/// If both or neither do, they conflict.
pub(crate) fn decide(ours: (&str, &[String]), theirs: (&str, &[String])) -> Direction {
    let descends = |(_, bases): (&str, &[String]), (other, its_bases): (&str, &[String])| {
        // Any version descends from a file that never existed. A file that was deleted has bases, and is compared like
        // any other.
        let never_had_it = other == ABSENT && its_bases.is_empty();
        never_had_it || bases.iter().any(|base| base == other)
    };
    match (descends(ours, theirs), descends(theirs, ours)) {
        _ if ours.0 == theirs.0 => Direction::Same,
        (true, false) => Direction::Send,
        (false, true) => Direction::Take,
        _ => Direction::Conflict,
    }
}

/// Adds the version that a file has now to those that it has had.
pub(crate) fn note_version(file: &mut FileState, text: Option<&str>) {
    let digest = digest(text);
    let never_existed = text.is_none() && file.bases.is_empty();
    if never_existed || file.bases.last() == Some(&digest) {
        return;
    }
    if file.bases.len() >= BASES_MAX {
        // Drop the second oldest. The oldest is the last agreed version, which the other node most likely still has.
        file.bases.remove(1);
    }
    file.bases.push(digest);
}

/// Forgets the versions before one that both nodes have.
pub(crate) fn note_agreed(file: &mut FileState, text: Option<&str>) {
    let digest = digest(text);
    match file.bases.iter().rposition(|base| *base == digest) {
        Some(at) => drop(file.bases.drain(..at)),
        None => file.bases = vec![digest],
    }
    if file.bases == [ABSENT] {
        file.bases.clear();
    }
}

/// Forgets the versions before `there`, the other node's version, if this node has it or has had it. Both nodes have
/// left those behind, so a later return to one of them is a new edit.
pub(crate) fn note_comparison(file: &mut FileState, direction: Direction, there: Option<&str>) {
    let is_behind = direction == Direction::Send && file.bases.contains(&digest(there));
    if direction == Direction::Same || is_behind {
        note_agreed(file, there);
    }
}

/// The durable history of all files. It holds only digests: each [`FileState::text`] in it is `None`.
pub(crate) struct FileLedger {
    state_dir: PathBuf,
    /// By the [`NodeId`] of the other node.
    nodes: Stored<[FileStates; 3]>,
    /// How the last delivery to each node failed.
    refusals: Guarded<[Option<ErrorReport>; 3]>,
    sending: Guarded<()>,
    has_changed: AtomicBool,
}

impl FileLedger {
    /// Reads the record. If it is missing or damaged, no version has a known ancestor, so files that differ are in
    /// conflict.
    pub(crate) fn open(state_dir: &Path) -> Self {
        Self {
            state_dir: state_dir.to_owned(),
            nodes: Stored::open(KIND.at(state_dir, NAME), Default::default),
            refusals: Guarded::default(),
            sending: Guarded::default(),
            has_changed: AtomicBool::new(false),
        }
    }

    /// The history of each file since this node last agreed with `other`.
    pub(crate) fn of(&self, other: NodeId) -> FileStates {
        self.nodes.get()[other.index()].clone()
    }

    /// Names of the applied files that `other` is not known to have.
    fn undelivered(&self, other: NodeId) -> Vec<String> {
        let nodes = self.nodes.get();
        let undelivered = nodes[other.index()]
            .iter()
            .filter(|(_, file)| file.offer.is_some());
        undelivered.map(|(name, _)| name.clone()).collect()
    }

    /// Why the last delivery to `other` failed, while files are still undelivered.
    pub(crate) fn refusal(&self, other: NodeId) -> Option<ErrorReport> {
        let refusal = self.refusals.lock()[other.index()].clone();
        refusal.filter(|_| !self.undelivered(other).is_empty())
    }

    /// A made-up task record for the files that `other` has yet to get from this node, `own`, so that `twinadm tasks`
    /// lists them. It has no command to resume, since the daemon retries by itself.
    pub(super) fn delivery(&self, own: &str, (other, name): (NodeId, &str)) -> Option<TaskRecord> {
        let files = match &self.undelivered(other)[..] {
            [] => return None,
            [file] => file.clone(),
            all => format!("{} files", all.len()),
        };
        let mut task = TaskRecord::new(TaskKind::Apply, "");
        task.id = digest(Some(&format!("{own} {name}")))[..8].to_owned();
        (task.node, task.subject) = (own.to_owned(), name.to_owned());
        task.state = TaskState::Interrupted;
        let written = std::fs::metadata(self.state_dir.join(NAME));
        task.started_unix_millis =
            written.map_or(0, |file| file.mtime().unsigned_abs().saturating_mul(1000));
        task.step = Some(format!(
            "deliver {files} to {name}; the daemon keeps trying"
        ));
        task.error = self.refusal(other).map(|report| report.summary());
        Some(task)
    }

    pub(crate) fn note_refusal(&self, other: NodeId, refusal: Option<ErrorReport>) {
        self.refusals.lock()[other.index()] = refusal;
    }

    /// Changes the record. If that cannot be made durable, it still counts in this process.
    pub(crate) fn update(&self, change: impl FnOnce(&mut [FileStates; 3])) -> io::Result<()> {
        let mut has_changed = false;
        let saved = self.nodes.update(|nodes| {
            let before = nodes.clone();
            change(nodes);
            for files in nodes.iter_mut() {
                files.retain(|_, file| *file != FileState::default());
            }
            has_changed = *nodes != before;
        });
        self.has_changed.fetch_or(has_changed, Ordering::Release);
        saved
    }

    /// Whether the record has changed since [`Self::note_compared`].
    pub(crate) fn has_changed(&self) -> bool {
        self.has_changed.load(Ordering::Acquire)
    }

    pub(crate) fn note_compared(&self) {
        self.has_changed.store(false, Ordering::Release);
    }

    /// Keeps other threads from sending files. Receiving does not need it, so two nodes can send to each other at once.
    pub(crate) fn lock_for_sending(&self) -> MutexGuard<'_, ()> {
        self.sending.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::Direction::{Conflict, Same, Send, Take};
    use super::*;

    #[test]
    fn a_version_is_replaced_only_by_its_descendant() {
        // Each node's present digest, then its bases.
        for (ours, theirs, wanted) in [
            ("x x", "x x", Same),
            ("y x", "y w", Same),
            ("y x", "x x", Send),
            ("z x y", "y x", Send),
            ("x", "absent", Send),
            ("absent x", "x x", Send),
            ("y x", "z x", Conflict),
            ("y x", "absent x", Conflict),
            ("x", "y", Conflict),
            ("x x y", "y x y", Conflict),
            ("z y", "x y", Conflict),
        ] {
            let words = |it: &str| Vec::from_iter(it.split(' ').map(str::to_owned));
            let (a, b) = (words(ours), words(theirs));
            let (a, b) = ((a[0].as_str(), &a[1..]), (b[0].as_str(), &b[1..]));
            let mirrored = if wanted == Send { Take } else { wanted };
            let found = (decide(a, b), decide(b, a));
            assert_eq!(found, (wanted, mirrored), "{ours} | {theirs}");
        }
    }

    fn history(texts: &[Option<&str>]) -> FileState {
        let mut file = FileState::default();
        texts.iter().for_each(|it| note_version(&mut file, *it));
        file
    }

    /// A resource is removed and created again, here first. The other node then edits it into what it was before.
    #[test]
    fn a_return_to_a_version_that_both_have_left_is_no_conflict() {
        let [old, new] = [Some("old"), Some("new")];
        let mut ours = history(&[old, None, new]);
        note_comparison(&mut ours, Send, None);
        let theirs = history(&[new, old]);
        let found = decide((&digest(new), &ours.bases), (&digest(old), &theirs.bases));
        assert_eq!(found, Take);
    }

    #[test]
    fn a_node_that_never_had_a_file_settles_none_of_its_versions() {
        let mut file = history(&[Some("x"), Some("y")]);
        note_comparison(&mut file, Send, None);
        assert_eq!(file, history(&[Some("x"), Some("y")]));
    }

    #[test]
    fn versions_are_kept_from_the_last_common_one() {
        let mut file = FileState::default();
        for text in [None, Some("x"), Some("y"), Some("y"), None] {
            note_version(&mut file, text);
        }
        assert_eq!(file.bases, [Some("x"), Some("y"), None].map(digest));
        note_agreed(&mut file, Some("y"));
        assert_eq!(file.bases, [Some("y"), None].map(digest));
        note_agreed(&mut file, None);
        assert_eq!(file, FileState::default());
    }
}
