//! Decides the next action in moving a guest's disks to other storage, for `guest protect` and `guest release`. No I/O.
//! The decision depends only on the guest's present state, so an interrupted move continues where it stopped.
//!
//! QEMU mirrors all disks while the guest writes. When every mirror is ready, the guest is paused and all disks are
//! pivoted, that is, switched to their copies. A guest that is off is started paused for this, so that nobody can start
//! it on a disk that is being left. A guest that is paused, asleep or crashed stays so. A [`Hold`] records that the
//! command has paused or started the guest, and must undo that.
//!
//! Invariants: the definition names a destination only once the guest has been pivoted to it, and then at once, since
//! libvirt rewrites it with the pivot. A mirror ends with its QEMU, so no copy that has missed writes is ever used.

use twinblk_policy::guests::condition::{self, Treatment, treatment};
use twinblk_policy::guests::definition::{Source, WritableDisk, disk_of};

use super::checkpoint::Hold;
use super::domain::Domain;
use super::image::Image;
use super::refusal::ProtectRefusal;
use crate::tasks::guest::defined::local_export;

/// The move of the guest's disk `target`, such as `vda`, to the storage `to`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Transfer {
    pub(super) target: String,
    pub(super) to: Source,
}

impl Transfer {
    /// Whether the guest uses the destination already.
    pub(super) fn is_done(&self, domain: &Domain) -> bool {
        domain
            .any_disk(&self.target)
            .is_some_and(|disk| self.is_destination_of(disk))
    }

    fn is_destination_of(&self, disk: &WritableDisk) -> bool {
        disk.source.as_ref() == Some(&self.to)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Name a disk from a libvirt storage pool by its path in the definition. Otherwise libvirt 9.0 would leave the old
    /// pool volume there after a pivot.
    ResolveVolume {
        target: String,
        path: String,
    },
    /// Define a vhost-user disk with the NBD export of the same volume, which QEMU can copy.
    UseNbd {
        target: String,
        export: String,
    },
    /// Add this hot-plugged disk of the running guest to its definition. This comes just before the pivot, since the
    /// peer cannot start the guest while the definition names a local disk.
    Persist(String),
    /// Copy a disk that the running guest gets only at its next start, and put the copy into the definition.
    CopyImage(Transfer, Image),
    /// Wait until the QEMU of a guest that has powered off is gone.
    AwaitOff,
    /// Start the QEMU of a guest that is off, paused, so that it can mirror the disks.
    StartPaused,
    StartMirror(Transfer),
    /// Wait until the mirrors of these disks are ready.
    Wait(Vec<String>),
    Pivot(Vec<String>),
    /// Write the new places of these disks into the definition, with the settings that they need.
    Define(Vec<Transfer>),
    /// Resume the guest that was paused for the pivot, or stop the QEMU that was started only to copy.
    EndHold(Hold),
}

/// The next action; `None` when all disks are on their destinations and no hold is left. `is_defined` means that
/// [`Action::Define`] was done for all transfers.
///
/// A definition that lags behind a pivot is updated first. Next, a paused guest is resumed, and only then is more
/// copied.
pub(super) fn next_action(
    domain: &Domain,
    transfers: &[Transfer],
    hold: Option<Hold>,
    is_defined: bool,
) -> Result<Option<Action>, ProtectRefusal> {
    let (done, pending): (Vec<_>, Vec<_>) = transfers
        .iter()
        .partition(|transfer| transfer.is_done(domain));
    let is_stale = |transfer: &&Transfer| {
        let defined = domain.defined.disk(&transfer.target);
        defined.is_some_and(|disk| !transfer.is_destination_of(disk))
    };
    let define = || Action::Define(done.iter().copied().cloned().collect());
    Ok(if done.iter().any(is_stale) {
        Some(define())
    } else if hold == Some(Hold::Paused) {
        Some(Action::EndHold(Hold::Paused))
    } else if !pending.is_empty() {
        Some(next_to_copy(domain, &pending)?)
    } else if !is_defined && !done.is_empty() {
        Some(define())
    } else {
        hold.map(Action::EndHold)
    })
}

fn export_of(disk: &WritableDisk) -> Option<&str> {
    Some(local_export(disk.source.as_ref()?)?.0)
}

/// A disk that QEMU is to mirror.
struct MirroredDisk<'a> {
    transfer: &'a Transfer,
    /// The disk as the guest uses it now.
    present: &'a WritableDisk,
    /// The same disk in the definition, if that has it.
    defined: Option<&'a WritableDisk>,
}

/// The next action for the `pending` transfers, in this order: fix the definition or copy an unattached image, get a
/// QEMU running, start the mirrors, wait for them, and pivot.
fn next_to_copy(domain: &Domain, pending: &[&Transfer]) -> Result<Action, ProtectRefusal> {
    // `preparation` is the first action that must precede the mirrors. The checks of all disks still run, so that a
    // refusal comes before any change.
    let (mut disks, mut preparation) = (Vec::new(), None);
    for transfer in pending {
        let target = &transfer.target;
        let (disk, defined) = match (domain.disk(target), domain.defined.disk(target)) {
            (Some(disk), defined) => (disk, defined),
            // Only the definition has this disk. QEMU has not opened it, so `qemu-img` copies it.
            (None, Some(_)) => {
                // `qemu-img` would follow the backing chain in the image, which the definition may override.
                let has_chain = disk_of(&domain.definition, target)
                    .is_some_and(|disk| !disk.beneath.is_empty());
                let is_target_in_use = disk_of(&domain.live_definition, target).is_some();
                let image = Image::of(domain, target).filter(|_| !has_chain && !is_target_in_use);
                let image = image.ok_or_else(|| ProtectRefusal::Edited(target.clone()))?;
                preparation.get_or_insert(Action::CopyImage((*transfer).clone(), image));
                continue;
            }
            (None, None) => return Err(ProtectRefusal::DiskGone(target.clone())),
        };
        // For `release`: the volume that this disk leaves. QEMU can copy it only over NBD, not over vhost-user.
        let released_export = export_of(disk).filter(|_| matches!(transfer.to, Source::Path(_)));
        if released_export.is_some() && disk.is_vhost_user && domain.live.is_some() {
            return Err(ProtectRefusal::RunsWithVhostUser(target.clone()));
        }
        let needs_nbd =
            defined.is_some_and(|next| next.is_vhost_user && export_of(next) == released_export);
        if let Some(export) = released_export.filter(|_| needs_nbd && disk.mirror.is_none()) {
            let (target, export) = (target.clone(), export.to_owned());
            preparation.get_or_insert(Action::UseNbd { target, export });
            continue;
        }
        match &disk.mirror {
            _ if defined.is_some_and(|next| next.source != disk.source) => {
                return Err(ProtectRefusal::Edited(target.clone()));
            }
            _ if disk.is_vhost_user => return Err(ProtectRefusal::VhostUser(target.clone())),
            Some(job) if job.destination.as_ref() != Some(&transfer.to) => {
                return Err(ProtectRefusal::BlockJob(target.clone()));
            }
            _ => disks.push(MirroredDisk {
                transfer,
                present: disk,
                defined,
            }),
        }
    }
    if domain.has_saved_state {
        return Err(ProtectRefusal::SavedState);
    }
    // `release` treats the guest's condition as `protect` does.
    let treatment = treatment(domain.condition, condition::Action::Protect);
    let defined_disks = disks.iter().filter_map(|disk| disk.defined);
    for defined in defined_disks.filter(|disk| disk.is_pool_volume) {
        let target = defined.target.clone();
        let Some(Source::Path(path)) = defined.source.clone() else {
            return Err(ProtectRefusal::VolumeWithoutPath(target));
        };
        preparation.get_or_insert(Action::ResolveVolume { target, path });
    }
    let unmirrored = disks.iter().find(|disk| disk.present.mirror.is_none());
    let mut mirrors = disks.iter().filter_map(|disk| disk.present.mirror.as_ref());
    let targets = pending
        .iter()
        .map(|transfer| transfer.target.clone())
        .collect();
    Ok(match (preparation, unmirrored) {
        (Some(action), _) => action,
        _ if treatment == Treatment::AwaitOff => Action::AwaitOff,
        _ if treatment == Treatment::Offline => Action::StartPaused,
        (_, Some(disk)) => Action::StartMirror(disk.transfer.clone()),
        _ if mirrors.all(|mirror| mirror.is_ready) => {
            match disks.iter().find(|disk| disk.defined.is_none()) {
                Some(disk) => Action::Persist(disk.transfer.target.clone()),
                None => Action::Pivot(targets),
            }
        }
        _ => Action::Wait(targets),
    })
}
