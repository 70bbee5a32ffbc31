//! Remembers that a guest or a loop device had the backing disk of an attached replica open for writing.
//!
//! Such *direct writes* bypass replication, so the replicas may differ long after the writer has gone. The time of the
//! last sighting is therefore stored, and `status` shows a problem until a verify, which compares both replicas block
//! by block, has been completed after that time.

use std::collections::BTreeMap;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::Instant;
use serde::{Deserialize, Serialize};
use twinblk_api::{Code, Problem, Status, VERIFY_DONE, rfc3339_seconds};

use crate::monitors::resync::differences::last_verify_in;
use crate::report::state_files::needs_verify;
use crate::state::daemon::Daemon;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull};
use twinblk_os::stored::Stored;

/// The file in the state directory that stores `DirectWrites::last_seen` as JSON.
const FILE: &str = "direct-writes";

/// How often both hosts are asked for their last verify.
const ASK_INTERVAL: Duration = Duration::from_secs(5);

/// The last date at which a resource may have had such a writer.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Sighting {
    Seen(String),
    /// The stored file was unreadable, so a writer is assumed up to the time at which that was noticed.
    Unknown {
        until: String,
    },
}

pub(super) struct DirectWrites {
    /// By resource.
    last_seen: Stored<BTreeMap<String, Sighting>>,
    /// The resources that had a direct writer at the last inspection.
    open: Vec<String>,
    ask_at: Instant,
}

impl DirectWrites {
    /// Reads the stored sightings. If the file is damaged, every resource needs a verify.
    pub(super) fn load(daemon: &Daemon) -> Self {
        let until = rfc3339_seconds(clock::unix_millis());
        let unknown = Sighting::Unknown { until };
        let all = daemon.resources().all().into_iter();
        let assume = || {
            all.map(|resource| (resource.name.clone(), unknown.clone()))
                .collect()
        };
        let kind = Kind::new(Format::JSON, OnDamage::SetAside, OnFull::Retry);
        Self {
            last_seen: Stored::open(kind.at(daemon.state_dir(), FILE), assume),
            open: Vec::new(),
            ask_at: Instant::ZERO,
        }
    }

    /// Records which resources have a direct writer according to the newest storage inspection.
    pub(super) fn note_open(&mut self, resources: Vec<String>) {
        for name in &resources {
            let seen = Sighting::Seen(rfc3339_seconds(clock::unix_millis()));
            self.last_seen.set(name, Some(seen)).ok();
        }
        self.open = resources;
    }

    /// Forgets the resources that a complete verify has compared since their last sighting. `statuses` fetches the
    /// status of both hosts, since only a Primary verifies.
    pub(super) fn settle(&mut self, statuses: impl FnOnce() -> Vec<Status>) {
        if self.last_seen.get().is_empty() || clock::now() < self.ask_at {
            return;
        }
        let statuses = statuses();
        self.ask_at = clock::now().plus(ASK_INTERVAL);
        let is_in_doubt = |name: &String, sighting: &mut Sighting| {
            let (Sighting::Seen(seen) | Sighting::Unknown { until: seen }) = sighting;
            let mut verifies = statuses
                .iter()
                .filter_map(|status| last_verify_in(status, name));
            // Both dates have the same form, so their order is that of the text.
            self.open.contains(name)
                || !verifies.any(|verify| {
                    verify.why.as_deref() == Some(VERIFY_DONE)
                        && verify.ended.as_ref() > Some(&*seen)
                })
        };
        self.last_seen.update(|all| all.retain(is_in_doubt)).ok();
    }

    /// The problem of `resource` after its writer has gone. A writer that is still there is reported by the storage
    /// check instead.
    pub(super) fn problem(&self, resource: &str, node: &str) -> Option<Problem> {
        let sighting = self.last_seen.get().get(resource).cloned();
        let Sighting::Seen(seen) =
            sighting.filter(|_| !self.open.iter().any(|it| it == resource))?
        else {
            return Some(needs_verify(node, resource, "writes to the backing disk"));
        };
        let what = format!(
            "{resource}: another program could write to its backing disk on {node} at {seen}"
        );
        Some(Problem::new(Code::StorageUnsafe, what)
            .about(resource)
            .why("such writes are not replicated, so the replicas may differ although both are UpToDate")
            .steps([format!("if that has detached its disk, on {node}: twinadm attach {resource}"), format!("twinadm verify {resource}")]))
    }

    /// Repeats a failed write of the file. `status` shows a problem until that succeeds.
    pub(super) fn save(&self, daemon: &Daemon) {
        daemon.power().note_saved(FILE, &self.last_seen.save());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::pair;

    #[test]
    fn an_unreadable_record_asks_for_a_verify_without_claiming_a_writer() {
        let (a, _b) = pair();
        std::fs::write(a.state_file(FILE), "{\"data\":\"20").unwrap();
        DirectWrites::load(&a.daemon()).note_open(vec!["web".to_owned()]);

        let mut restarted = DirectWrites::load(&a.daemon());
        restarted.settle(Vec::new);
        let [web, data] = ["web", "data"].map(|name| restarted.problem(name, "kvm-a").unwrap());
        assert!(web.is(Code::StorageUnsafe) && data.is(Code::StateUnreadable));
        assert_eq!(data.next, ["twinadm verify data"]);
    }
}
