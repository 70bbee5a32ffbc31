//! Keeps the decisions about each resource for `history` and `why`: the newest in memory, and also in files in the
//! state directory, so that a restart does not forget them. A separate thread writes them.
//!
//! Nothing waits for the disk: what it does not take in time is kept in memory only.
//!
//! A *decision* is one dated [`HistoryEntry`], such as a change of the Primary or the kill of a guest.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use replicator::types::ResourceId;
use twinblk_api::HistoryEntry;

use super::history_file::{HistoryFile, Line};
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::{Timeout, Wait};
use twinblk_os::guarded::Guarded;
use twinblk_os::threads::spawn_named;
use twinblk_quorum::controller::RESOURCES_MAX;

/// Decisions kept of each resource: months of a quiet one, and all of a bad day.
const ENTRIES_MAX: usize = 256;

/// Most decisions that wait for the disk.
const LINES_MAX: usize = 1024;

/// Stack of the writing thread.
const STACK_LEN: usize = 128 * 1024;

enum Request {
    Write(Line),
    Stop(SyncSender<()>),
}

/// The decisions of all resources. `History::default()` keeps them in memory only.
#[derive(Default)]
pub(crate) struct History {
    rings: Guarded<BTreeMap<ResourceId, VecDeque<HistoryEntry>>>,
    /// The names of the resources in the history files. A resource may no longer be configured, and the daemon's quorum
    /// records have only its id.
    names: BTreeMap<ResourceId, String>,
    disk: Option<SyncSender<Request>>,
}

impl History {
    /// Reads what earlier processes wrote into `dir`, and continues the file there.
    pub(crate) fn open(dir: &Path) -> Self {
        let mut history = Self::default();
        match HistoryFile::open(dir).and_then(|(file, lines)| Ok((start(file)?, lines))) {
            Ok((disk, lines)) => {
                for line in lines {
                    let resource = ResourceId::of_name(&line.resource);
                    history.keep(resource, line.entry);
                    history.names.insert(resource, line.resource);
                }
                history.disk = Some(disk);
            }
            Err(error) => tracing::warn!(%error, "the history is kept in memory only"),
        }
        history
    }

    /// Name of a resource that may no longer be in any configuration file.
    pub(crate) fn name_of(&self, resource: ResourceId) -> String {
        let known = self.names.get(&resource).cloned();
        known.unwrap_or_else(|| format!("a resource ({:016x})", resource.0))
    }

    /// Adds a decision. Never waits for the disk.
    pub(crate) fn note(&self, resource: &ResourceConfig, entry: HistoryEntry) {
        if let Some(disk) = &self.disk {
            let line = Line {
                resource: resource.name.clone(),
                entry: entry.clone(),
            };
            if disk.try_send(Request::Write(line)).is_err() {
                tracing::debug!(
                    "a history entry is not written, because the disk does not keep up"
                );
            }
        }
        self.keep(resource.id(), entry);
    }

    fn keep(&self, resource: ResourceId, entry: HistoryEntry) {
        let mut rings = self.rings.lock();
        // Limits memory, since resources that were removed are kept, too. Beyond it a decision is only in the files.
        if rings.len() >= RESOURCES_MAX && !rings.contains_key(&resource) {
            return;
        }
        let ring = rings.entry(resource).or_default();
        if ring.len() == ENTRIES_MAX {
            ring.pop_front();
        }
        ring.push_back(entry);
    }

    /// The newest `count` decisions, oldest first, and whether older ones may exist. A full ring has probably dropped
    /// some.
    pub(crate) fn newest(&self, resource: ResourceId, count: usize) -> (Vec<HistoryEntry>, bool) {
        let rings = self.rings.lock();
        let Some(ring) = rings.get(&resource) else {
            return (Vec::new(), false);
        };
        let skipped = ring.len().saturating_sub(count);
        let more = skipped > 0 || ring.len() == ENTRIES_MAX;
        (ring.iter().skip(skipped).cloned().collect(), more)
    }

    /// Waits until everything is written, at most [`Timeout::Brief`], and ends the writing thread.
    pub(crate) fn flush(&self) {
        let Some(disk) = &self.disk else { return };
        let (sender, ended) = sync_channel(1);
        if disk.try_send(Request::Stop(sender)).is_ok() {
            Wait::new(Timeout::Brief).recv(&ended).known();
        }
    }
}

fn start(file: HistoryFile) -> io::Result<SyncSender<Request>> {
    let (sender, requests) = sync_channel(LINES_MAX);
    spawn_named("history", STACK_LEN, move || write_all(file, &requests))?;
    Ok(sender)
}

/// Writes all waiting lines at once, until it is stopped or the senders are gone.
fn write_all(mut file: HistoryFile, requests: &Receiver<Request>) {
    let mut is_writable = true;
    while let Ok(first) = requests.recv() {
        let mut lines = Vec::new();
        let mut stop = None;
        for request in std::iter::once(first).chain(requests.try_iter()) {
            match request {
                Request::Write(line) => lines.push(line),
                Request::Stop(sender) => stop = Some(sender),
            }
        }
        let written = file.append(&lines);
        if is_writable && let Err(error) = &written {
            tracing::warn!(%error, "the history cannot be written, and is kept in memory only");
        }
        is_writable = written.is_ok();
        if let Some(sender) = stop {
            sender.try_send(()).ok();
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(nr: u64) -> HistoryEntry {
        HistoryEntry {
            unix_millis: nr,
            kind: "view".to_owned(),
            view: None,
            by: None,
            text: String::new(),
        }
    }

    #[test]
    fn the_newest_are_kept_and_it_is_said_that_there_were_more() {
        let history = History::default();
        let resource = ResourceId(7);
        assert_eq!(history.newest(resource, 9), (Vec::new(), false));
        for nr in 0..ENTRIES_MAX as u64 + 10 {
            history.keep(resource, entry(nr));
        }
        let (entries, more) = history.newest(resource, 2);
        let last = ENTRIES_MAX as u64 + 9;
        assert_eq!((entries, more), (vec![entry(last - 1), entry(last)], true));
        let (entries, more) = history.newest(resource, usize::MAX);
        assert_eq!((entries.len(), more), (ENTRIES_MAX, true));
    }
}
