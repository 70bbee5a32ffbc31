//! Remembers the resources that this node had when it was upgraded to 0.5.0 or later.
//!
//! `status` warns of an unprotected guest: one that uses a volume, but would not fail over. Earlier versions had no way
//! to say that this is intended. So the resources from before the upgrade are exempt, and their unprotected guests get
//! a note instead of a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use replicator::types::ResourceId;

use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull};
use twinblk_os::stored::Stored;
use twinblk_policy::guests::risk::Management;

/// The file in the state directory that stores `Exempt::was_protected` as JSON. Its absence shows that an earlier
/// version ran last.
const FILE: &str = "unmanaged-at-upgrade";

pub(super) struct Exempt {
    /// For the id of each exempt resource, whether it has had a protected guest since. `None` while the file is absent.
    was_protected: Stored<Option<BTreeMap<u64, bool>>>,
    /// The resources that were configured at the last update. Only these can count as removed: one that is missing
    /// since the start may merely have an invalid file.
    configured: BTreeSet<ResourceId>,
}

impl Exempt {
    /// Reads the file. If it is absent, this is the upgrade, and `stored` becomes exempt: the resources that this node
    /// knew before its start. An unreadable file exempts nothing.
    pub(super) fn load(state_dir: &Path, stored: &BTreeSet<ResourceId>) -> Self {
        let file = Kind::new(Format::JSON, OnDamage::Replace, OnFull::Retry).at(state_dir, FILE);
        let was_protected = Stored::open(file, || Some(BTreeMap::new()));
        let at_upgrade = stored.iter().map(|id| (id.0, false)).collect();
        was_protected
            .update(|all| _ = all.get_or_insert(at_upgrade))
            .ok();
        Self {
            was_protected,
            configured: BTreeSet::new(),
        }
    }

    /// Whether the unprotected `guest` on `resource` is exempt. Protecting a guest ends the resource's exemption,
    /// except for further guests that share the resource (`OtherGuest`).
    pub(super) fn covers(&self, resource: ResourceId, guest: Management) -> bool {
        self.was_protected
            .get()
            .as_ref()
            .and_then(|all| all.get(&resource.0))
            .is_some_and(|was_protected| !was_protected || guest == Management::OtherGuest)
    }

    /// Records which resources were protected or removed. `is_protected` has an entry for each configured resource.
    pub(super) fn update(&mut self, is_protected: BTreeMap<ResourceId, bool>) {
        let is_kept = |id: &u64, was_protected: &mut bool| {
            let now = is_protected.get(&ResourceId(*id));
            *was_protected |= now == Some(&true);
            now.is_some() || !self.configured.contains(&ResourceId(*id))
        };
        self.was_protected
            .update(|all| all.get_or_insert_default().retain(is_kept))
            .ok();
        self.configured = is_protected.into_keys().collect();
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
        let covered =
            |guest| Vec::from_iter(all.into_iter().filter(|id| restarted.covers(*id, guest)));
        assert_eq!(covered(Management::Unmanaged), [kept, unusable]);
        assert_eq!(covered(Management::OtherGuest), [kept, unusable, protected]);
    }
}
