//! Chooses volumes for the disks that a guest has got since its resource was made. Pure.
//!
//! Invariant: a copy overwrites only a volume that is blank, or holds nothing but an earlier attempt. The checkpoint alone
//! does not prove that: the guest may have run on the other host since it was written.

use twinblk_policy::guests::definition::{WritableDisk, names_export};

use super::checkpoint::{AddedDisk, Checkpoint};
use super::plan::{Facts, Resource, is_on};

/// The disks that are no volumes of the resource, and for which it was not made.
pub(super) fn further_disks<'a>(
    facts: &'a Facts,
    resource: &'a str,
    first_disks: &'a [String],
) -> impl Iterator<Item = &'a WritableDisk> {
    let disks = facts.domain.all_disks();
    disks.filter(|it| !is_on(it, resource) && !first_disks.contains(&it.target))
}

/// The checkpoint's added disks that still hold, and a new volume for each other further disk.
pub(super) fn added_disks(
    facts: &Facts,
    checkpoint: &Checkpoint,
    resource: &Resource,
) -> Vec<AddedDisk> {
    let mut added = checkpoint.added.clone();
    added.retain(|it| can_continue(facts, resource, it));
    let mut volume = resource.next_volume;
    for WritableDisk { target, .. } in further_disks(facts, &resource.name, &checkpoint.disks) {
        if added.iter().all(|it| it.target != *target) {
            added.push(AddedDisk {
                target: target.clone(),
                volume,
                is_scratch: false,
            });
            volume = volume.saturating_add(1);
        }
    }
    added
}

fn can_continue(facts: &Facts, resource: &Resource, added: &AddedDisk) -> bool {
    let (domain, name) = (&facts.domain, &resource.name);
    let Some(disk) = domain.any_disk(&added.target) else {
        return false;
    };
    let volume = Some(facts.transfer(name, added.volume, &added.target).to);
    if disk.source == volume
        || disk
            .mirror
            .as_ref()
            .is_some_and(|it| it.destination == volume)
    {
        return true;
    }
    let export = format!("{name}/{}", added.volume);
    let is_used = [&domain.definition, &domain.live_definition]
        .iter()
        .any(|it| names_export(it, &export));
    let fits = resource.sizes.get(&added.volume) == Some(&facts.volume_size(&added.target));
    fits && !is_used && (added.is_scratch || resource.blank_volumes.contains(&added.volume))
}
