//! Remembers which guests have their newest data only on the other host: since an external snapshot such a guest
//! writes to a file there, and the volume is older than that, or half merged with it. It is not started here then.
//!
//! The other host may die at any moment, so what it has said is kept in a small file of the state directory:
//!
//! ```text
//! twinblk-newer-there 1
//! vm-web kvm-a, where vda is /images/web.b
//! ```
//!
//! Invariant: a note ends only when the guest runs, on the other host from the volume, or here because people started
//! it. Any other news may be wrong: while a host shuts down, a guest that is off there may seem to be in order.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use replicator::admin::{GuestStatus, NEWEST_ELSEWHERE, Status};
use replicator::types::Role;

use crate::config::ResourceConfig;
use crate::daemon::os::state_file;
use crate::daemon::runtime::node::Node;
use crate::guests::Trial;

/// Name of the file in the state directory.
const NAME: &str = "newer-there";

/// First line of the file.
const HEAD: &str = "twinblk-newer-there 1";

/// The file and its content.
#[derive(Debug, Default)]
pub(crate) struct NewerThere {
    /// The state directory; `None`: everything is kept in memory only.
    dir: Option<PathBuf>,
    /// Held while the file is written, so that readers do not wait for the disk.
    writing: Mutex<()>,
    /// The last write failed, for example because the disk is full. The next note, even an old one, repeats it.
    unwritten: AtomicBool,
    /// Where the newest data are, by resource.
    known: Mutex<BTreeMap<String, String>>,
}

impl NewerThere {
    /// Reads the file. A missing one counts as empty.
    pub(super) fn open(dir: &Path) -> Self {
        let path = dir.join(NAME);
        let read = match state_file::read(&path) {
            Ok(text) => parse(&text).ok_or_else(|| "it is damaged".to_owned()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
            Err(error) => Err(error.to_string()),
        };
        let known = read.unwrap_or_else(|why| {
            tracing::error!(
                "{}: {why}: until the other host is heard, a guest may be started here although its newest data are \
                 only there",
                path.display()
            );
            BTreeMap::new()
        });
        Self {
            dir: Some(dir.to_owned()),
            known: Mutex::new(known),
            ..Self::default()
        }
    }

    /// Where the newest data of the resource's guest are, if that is not the volume.
    pub(crate) fn place(&self, resource: &str) -> Option<String> {
        self.lock().get(resource).cloned()
    }

    /// Whether nothing is noted, neither in memory nor in the file.
    fn is_empty(&self) -> bool {
        self.lock().is_empty() && !self.unwritten.load(Ordering::Relaxed)
    }

    /// Notes where the newest data of the resource's guest are; `None`: in the volume. Returns whether that is news.
    pub(crate) fn note(&self, resource: &str, place: Option<String>) -> bool {
        let is_news = self.place(resource) != place;
        if !is_news && !self.unwritten.load(Ordering::Relaxed) {
            return false;
        }
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let text = {
            let mut known = self.lock();
            match place {
                Some(place) => known.insert(resource.to_owned(), place),
                None => known.remove(resource),
            };
            text(&known)
        };
        if let Some(dir) = &self.dir {
            let written = state_file::replace(dir, NAME, &text);
            self.unwritten.store(written.is_err(), Ordering::Relaxed);
            if let Some(error) = written.err().filter(|_| is_news) {
                tracing::error!(%error, resource, "where its guest has its newest data is kept in memory only");
            }
        }
        is_news
    }

    /// Notes that the resource's guest runs here. If its newest data are on the other host, twinblk has not started it:
    /// people have, and gave that data up.
    pub(crate) fn note_started(&self, resource: &str) {
        let place = self.place(resource);
        self.note(resource, None);
        if let Some(place) = place {
            tracing::warn!(
                resource,
                "somebody started its guest here without its newest data, which are only on {place}"
            );
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        // Values are replaced as a whole, so they are consistent even if another thread panicked.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn text(known: &BTreeMap<String, String>) -> String {
    let mut text = format!("{HEAD}\n");
    for (resource, place) in known {
        text += &format!("{resource} {place}\n");
    }
    text
}

fn parse(text: &str) -> Option<BTreeMap<String, String>> {
    let mut lines = text.strip_suffix('\n')?.split('\n');
    if lines.next() != Some(HEAD) {
        return None;
    }
    let entry = |line: &str| {
        let (resource, place) = line.split_once(' ')?;
        Some((resource.to_owned(), place.to_owned()))
    };
    lines.map(entry).collect()
}

/// Where the newest data of a guest are.
#[derive(Debug, PartialEq, Eq)]
enum Newest {
    /// In the volume.
    Mirrored,
    /// Only on the node `peer`, whose status this is. The text says where there.
    There(String),
}

/// Judges by the status of the node `peer`, which serves the resource. `None` if that does not say. Older versions say
/// it in the same way.
fn newest(guest: &GuestStatus, peer: &str) -> Option<Newest> {
    match guest.state.as_str() {
        "running-unmirrored" => {
            let why = guest.why.as_deref().unwrap_or("its disk is not the volume");
            // The rest explains what this means there.
            let why = why.split(", not the volume").next().unwrap_or(why);
            let why = why.replace('\n', " ");
            Some(Newest::There(format!("{peer}, where {why}")))
        }
        // `can_start` is false while libvirt does not answer there, so that the disk is not known.
        "running" | "running-unguarded" if guest.can_start != Some(false) => Some(Newest::Mirrored),
        _ => None,
    }
}

/// Whether every guest of the node with this status has its newest data in its volume. The status of a single resource
/// is enough: the problems of all are counted in it, and such a guest is one.
fn is_quiet(status: &Status) -> bool {
    status.cluster.problems == 0
}

/// Whether the guest was not started here because of newer data on the other host.
fn is_blamed(trial: &Trial) -> bool {
    let failed = trial.failed.as_ref();
    failed.is_some_and(|why| why.contains(NEWEST_ELSEWHERE))
}

impl Node {
    /// Asks the peer, for the guests that it runs, where their newest data are.
    pub(crate) fn look_for_newer_data(&self) {
        let mut theirs = self.resources.all();
        let is_there = |it: &ResourceConfig| self.peer_claim(it).is_some_and(|claim| claim.active);
        theirs.retain(|it| it.guest.is_some() && is_there(it));
        let Some(first) = theirs.first() else {
            return;
        };
        let mut trials = theirs.iter().map(|it| self.placement.trial(&it.name));
        let is_noted = !self.placement.newer_there().is_empty() || trials.any(|it| is_blamed(&it));
        // The whole status of hundreds of resources costs much more.
        let brief = || self.ask_peer(Some(&first.name));
        if !is_noted && brief().is_none_or(|it| is_quiet(&it)) {
            return;
        }
        let Some(status) = self.ask_peer(None) else {
            return;
        };
        let peer = self.config.node_name(self.node.peer());
        for resource in theirs {
            let name = &resource.name;
            let mut shown = status.resources.iter();
            let shown = shown.find(|it| it.name == *name && it.role == Some(Role::Primary));
            let guest = shown.and_then(|it| it.guest.as_ref());
            match guest.and_then(|it| newest(it, peer)) {
                Some(Newest::There(place)) => {
                    let text = format!("its guest is not started here: {NEWEST_ELSEWHERE}{place}");
                    if self.placement.newer_there().note(name, Some(place)) {
                        tracing::warn!(resource = name, "{text}");
                    }
                }
                Some(Newest::Mirrored) => {
                    if self.placement.newer_there().note(name, None) {
                        tracing::info!(resource = name, "its guest may be started here again");
                    }
                    self.forgive(name);
                }
                None => {}
            }
        }
    }

    /// Forgets that the guest was not started here because of newer data: that says nothing about this host.
    fn forgive(&self, name: &str) {
        let trial = self.placement.trial(name);
        if is_blamed(&trial) {
            let failed = None;
            self.placement.note_trial(name, &Trial { failed, ..trial });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::test_dir::TestDir;

    const PLACE: &str = "kvm-a, where vda is /images/web.b";

    /// Story: the other host dies after it was heard, and this one restarts before it takes over.
    #[test]
    fn what_was_heard_outlasts_both_hosts_until_it_is_over() {
        let dir = TestDir::new("newer-there");
        let open = || NewerThere::open(&dir);
        assert_eq!(open().place("vm-web"), None);
        assert!(open().note("vm-web", Some(PLACE.to_owned())));
        assert!(!open().note("vm-web", Some(PLACE.to_owned())));
        open().note("vm-db", Some("kvm-a, where vdb is /b".to_owned()));
        assert_eq!(open().place("vm-web").as_deref(), Some(PLACE));
        assert!(open().note("vm-web", None));
        assert_eq!(open().place("vm-web"), None);
        assert!(open().place("vm-db").is_some());
        // Half a line could name another resource.
        fs::write(dir.join(NAME), format!("{HEAD}\nvm-w")).unwrap();
        assert_eq!(open().place("vm-w"), None);
    }

    /// Story: the root disk was full when a merge ended, so only the memory knew that. After the next restart a guest
    /// was not started, although nothing was missing here.
    #[test]
    fn a_note_that_could_not_be_written_is_written_later() {
        let dir = TestDir::new("newer-there-late");
        let state = dir.join("state");
        let notes = NewerThere::open(&state);
        assert!(notes.note("vm-web", Some(PLACE.to_owned())));
        fs::create_dir(&state).unwrap();
        assert!(!notes.note("vm-web", Some(PLACE.to_owned())), "no news");
        let kept = NewerThere::open(&state).place("vm-web");
        assert_eq!(kept.as_deref(), Some(PLACE));

        let obstacle = state.join(format!("{NAME}.new"));
        fs::create_dir(&obstacle).unwrap();
        notes.note("vm-web", None);
        assert!(!notes.is_empty(), "the file still has it");
        fs::remove_dir(&obstacle).unwrap();
        notes.note("vm-web", None);
        assert!(notes.is_empty());
        assert_eq!(NewerThere::open(&state).place("vm-web"), None);
    }

    #[test]
    fn only_a_guest_that_runs_says_where_its_newest_data_are() {
        let said = |state: &str, can_start, why: Option<&str>| {
            let guest = GuestStatus {
                state: state.to_owned(),
                can_start,
                why: why.map(str::to_owned),
                ..GuestStatus::default()
            };
            newest(&guest, "kvm-a")
        };
        let why = "vda is /images/web.b, not the volume, so what is written there is not mirrored";
        assert_eq!(
            said("running-unmirrored", Some(false), Some(why)),
            Some(Newest::There(PLACE.to_owned()))
        );
        assert_eq!(said("running", Some(true), None), Some(Newest::Mirrored));
        let unguarded = said("running-unguarded", Some(true), Some("no memory"));
        assert_eq!(unguarded, Some(Newest::Mirrored));
        // With `on-failover = "leave"`.
        assert_eq!(said("running", None, None), Some(Newest::Mirrored));
        // libvirt does not answer, and the daemon there has just started.
        assert_eq!(said("running", Some(false), None), None);
        // The host shuts down: libvirt had stopped before it was asked about the disk of the guest, which is off.
        for state in ["off", "blocked", "paused", "unknown", "frozen"] {
            assert_eq!(said(state, Some(true), None), None, "{state}");
        }
    }
}
