//! Remembers that a guest or a loop device had the backing disk of an attached replica open for writing. The replicas
//! may differ long after it has gone, so the problem stays until a verify has compared them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use replicator::admin::{Code, Problem, Status, VERIFY_DONE, rfc3339_seconds};
use replicator::io::clock;
use replicator::types::Instant;

use crate::daemon::os::state_file;

/// Has `DirectWrites::last_seen` as JSON.
const FILE: &str = "direct-writes";

/// How often both hosts are asked for their last verify.
const ASK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct DirectWrites {
    state_dir: PathBuf,
    /// For each resource, the date at which such a writer was last seen.
    last_seen: BTreeMap<String, String>,
    /// The resource that had one at the last inspection.
    open: Option<String>,
    ask_at: Instant,
}

impl DirectWrites {
    pub(super) fn load(state_dir: &Path) -> Self {
        let text = state_file::read(&state_dir.join(FILE)).unwrap_or_default();
        Self {
            state_dir: state_dir.to_owned(),
            last_seen: serde_json::from_str(&text).unwrap_or_default(),
            open: None,
            ask_at: Instant::ZERO,
        }
    }

    /// Takes the result of an inspection.
    pub(super) fn note_open(&mut self, resource: Option<String>) {
        if let Some(name) = &resource {
            self.last_seen
                .insert(name.clone(), rfc3339_seconds(clock::unix_millis()));
            self.save();
        }
        self.open = resource;
    }

    /// Forgets the resources that were compared since. `statuses` asks both hosts, since only a Primary verifies.
    pub(super) fn settle(&mut self, statuses: impl FnOnce() -> Vec<Status>) {
        if self.last_seen.is_empty() || clock::now() < self.ask_at {
            return;
        }
        let (statuses, count) = (statuses(), self.last_seen.len());
        self.ask_at = clock::now().plus(ASK_INTERVAL);
        self.last_seen.retain(|name, seen| {
            let resources = statuses.iter().flat_map(|status| &status.resources);
            let peers = resources
                .filter(|resource| resource.name == *name)
                .flat_map(|resource| &resource.peers);
            let mut verifies = peers.filter_map(|peer| peer.volumes.first()?.last_verify.as_ref());
            // Both dates have the same form, so their order is that of the text.
            self.open.as_ref() == Some(name)
                || !verifies.any(|verify| {
                    verify.why.as_deref() == Some(VERIFY_DONE)
                        && verify.ended.as_ref() > Some(&*seen)
                })
        });
        if self.last_seen.len() < count {
            self.save();
        }
    }

    /// The problem of `resource` after its writer has gone.
    pub(super) fn problem(&self, resource: &str, node: &str) -> Option<Problem> {
        let seen = self
            .last_seen
            .get(resource)
            .filter(|_| self.open.as_deref() != Some(resource))?;
        let what = format!(
            "{resource}: another program could write to its backing disk on {node} at {seen}"
        );
        Some(Problem::new(Code::StorageUnsafe, what)
            .about(resource)
            .why("such writes are not replicated, so the replicas may differ although both are UpToDate")
            .steps([format!("twinadm verify {resource}")]))
    }

    fn save(&self) {
        let text = serde_json::json!(self.last_seen).to_string();
        if let Err(error) = state_file::replace(&self.state_dir, FILE, &text) {
            tracing::warn!(%error, "the next restart will forget a write to a backing disk");
        }
    }
}
