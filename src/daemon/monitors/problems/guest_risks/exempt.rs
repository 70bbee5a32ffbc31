//! Remembers the resources that had no protected guest when this node was upgraded to 0.5.0 or later.
//!
//! Earlier versions had no way to say that this is intended, so their guests get a note instead of a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use replicator::types::ResourceId;

use crate::daemon::os::state_file;

/// One resource id on each line. Its absence shows that an earlier version ran last.
const FILE: &str = "unmanaged-at-upgrade";

pub(super) struct Exempt {
    state_dir: PathBuf,
    resources: BTreeSet<ResourceId>,
    /// Those of the last update. A resource whose file is unusable at the start was not removed.
    configured: BTreeSet<ResourceId>,
    is_saved: bool,
}

impl Exempt {
    /// `stored`: the resources that this node knew before its start. An unreadable file exempts nothing.
    pub(super) fn load(state_dir: &Path, stored: &BTreeSet<ResourceId>) -> Self {
        let (resources, is_saved) = match state_file::read(&state_dir.join(FILE)) {
            Ok(text) => (
                text.lines()
                    .filter_map(|line| line.parse().ok().map(ResourceId))
                    .collect(),
                true,
            ),
            Err(error) if error.kind() == io::ErrorKind::NotFound => (stored.clone(), false),
            Err(_) => (BTreeSet::new(), true),
        };
        Self {
            state_dir: state_dir.to_owned(),
            resources,
            configured: BTreeSet::new(),
            is_saved,
        }
    }

    pub(super) fn contains(&self, resource: ResourceId) -> bool {
        self.resources.contains(&resource)
    }

    /// Ends the exemption of the resources that were protected or removed. `is_protected` has all configured ones.
    pub(super) fn update(&mut self, is_protected: BTreeMap<ResourceId, bool>) {
        let count = self.resources.len();
        self.resources.retain(|id| {
            !is_protected
                .get(id)
                .copied()
                .unwrap_or(self.configured.contains(id))
        });
        self.configured = is_protected.into_keys().collect();
        if !self.is_saved || self.resources.len() != count {
            let lines = Vec::from_iter(self.resources.iter().map(|id| format!("{}\n", id.0)));
            self.is_saved = state_file::replace(&self.state_dir, FILE, &lines.concat()).is_ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use test_common::TestDir;

    use super::*;

    #[test]
    fn a_resource_from_before_the_upgrade_is_exempt_until_it_is_protected_or_removed() {
        let dir = TestDir::new("exempt");
        let all @ [kept, unusable, protected, removed, new] = [1, 2, 3, 4, 5].map(ResourceId);
        let mut exempt = Exempt::load(&dir, &[kept, unusable, protected, removed].into());
        exempt.update([(kept, false), (protected, false), (removed, false)].into());
        exempt.update([(kept, false), (protected, true), (new, false)].into());

        let mut restarted = Exempt::load(&dir, &all.into());
        restarted.update(all.map(|id| (id, false)).into());
        assert_eq!(restarted.resources, [kept, unusable].into());
    }
}
