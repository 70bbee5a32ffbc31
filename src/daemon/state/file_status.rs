//! Publishes which configuration files are missing, refused or in conflict, in the shared state from which `status` is
//! made.

use replicator::types::ResourceId;
use twinblk_api::UnusedFile;

use super::board::{Publisher, subject};

/// Publishes what was found out about the files by the daemon's start, by `adjust`, which reloads them, and by `apply`,
/// which copies them between the nodes.
pub(crate) struct FileStatus(Publisher<subject::Files>);

impl FileStatus {
    pub(crate) fn new(publisher: Publisher<subject::Files>) -> Self {
        Self(publisher)
    }

    /// The files that were refused or ignored.
    pub(crate) fn note_unused(&self, files: Vec<UnusedFile>) {
        self.0.publish(|step| *step.unused_files() = files);
    }

    /// The resources that were up before this process started, and have no file: id and name.
    pub(crate) fn note_missing(&self, resources: Vec<(ResourceId, String)>) {
        self.0.publish(|step| *step.without_file() = resources);
    }

    /// Removes a resource from the list that [`Self::note_missing`] has published.
    pub(crate) fn stop_missing(&self, id: ResourceId) {
        self.0
            .publish(|step| step.without_file().retain(|(other, _)| *other != id));
    }

    /// Publishes the files that `apply` cannot copy, because they were edited on both data nodes.
    pub(crate) fn note_conflicts(&self, names: Vec<String>) {
        self.0.set(|step| step.file_conflicts(), names);
    }
}
