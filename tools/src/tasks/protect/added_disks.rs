//! Assigns volume numbers to disks that were attached to a guest after its resource was created. No I/O.
//!
//! `guest protect` copies each disk of a guest into one volume of a replicated resource. When it is run again for a
//! guest that has gained a local disk, the planner calls [`added_disks`] to choose a volume for that disk. The choice
//! is saved in the checkpoint, the record from which an interrupted command resumes, so that the next run can reuse the
//! volume.
//!
//! Invariant: a copy overwrites only a volume that is all zeroes, or holds nothing but an earlier, incomplete copy of
//! the disk. The checkpoint alone does not prove that: the guest may have run on the other host since it was written,
//! and may have got the volume there. So [`can_reuse_volume`] checks each saved choice against the present state.

use twinblk_policy::guests::definition::{WritableDisk, names_export};

use super::checkpoint::{AddedDisk, Checkpoint};
use super::plan::{Facts, Resource, is_on};

/// The guest's disks that need an additional volume: they are not volumes of `resource` yet, and are not among
/// `first_disks`, the targets (such as `vda`) that are copied as part of the resource's creation.
pub(super) fn further_disks<'a>(
    facts: &'a Facts,
    resource: &'a str,
    first_disks: &'a [String],
) -> impl Iterator<Item = &'a WritableDisk> {
    let disks = facts.domain.all_disks();
    disks.filter(|disk| !is_on(disk, resource) && !first_disks.contains(&disk.target))
}

/// The volume for each additional disk: the one in the checkpoint if it is safe to reuse, and otherwise the next unused
/// number.
pub(super) fn added_disks(
    facts: &Facts,
    checkpoint: &Checkpoint,
    resource: &Resource,
) -> Vec<AddedDisk> {
    let mut added = checkpoint.added.clone();
    added.retain(|disk| can_reuse_volume(facts, resource, disk));
    let mut volume = resource.next_volume;
    for WritableDisk { target, .. } in further_disks(facts, &resource.name, &checkpoint.disks) {
        if added.iter().all(|disk| disk.target != *target) {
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

/// Whether the volume that an earlier run chose for a disk may still be the destination of its copy.
fn can_reuse_volume(facts: &Facts, resource: &Resource, added: &AddedDisk) -> bool {
    let (domain, name) = (&facts.domain, &resource.name);
    let Some(disk) = domain.any_disk(&added.target) else {
        // The disk was detached since.
        return false;
    };
    let volume = Some(facts.transfer(name, added.volume, &added.target).to);
    let is_switched = disk.source == volume;
    let is_being_copied = disk
        .mirror
        .as_ref()
        .is_some_and(|job| job.destination == volume);
    if is_switched || is_being_copied {
        return true;
    }

    // The copy starts from the beginning, and overwrites the volume.
    let export = format!("{name}/{}", added.volume);
    let is_used_by_guest = [&domain.definition, &domain.live_definition]
        .iter()
        .any(|xml| names_export(xml, &export));
    let has_disk_size =
        resource.sizes.get(&added.volume) == Some(&facts.volume_size(&added.target));
    // A scratch volume was created for this disk, and no run of the command has switched the guest to it.
    let is_expendable = added.is_scratch || resource.blank_volumes.contains(&added.volume);
    has_disk_size && !is_used_by_guest && is_expendable
}
