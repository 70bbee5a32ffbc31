//! Creates or extends the local disks of one node, and makes room for more metadata, when a resource gets another
//! volume or grows.
//!
//! The command sends a [`DiskOrder`] to each node's daemon, which runs this in a twinadm worker. The order comes up to
//! three times: `Look` only checks and lists the changes, `Make` performs them, and `Finish` removes the "new" marks by
//! which a repeated command recognizes its own unused disks.
//!
//! Invariant: no byte that existed before is changed, and no disk becomes shorter.

use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use replicator::meta::MetaOptions;
use replicator::types::NodeId;
use twinblk_api::{Allocation, Code, DiskOrder, ErrorReport, PartReport, PartStep, Reply};
use twinblk_host::config::{Config, MetaPlace, ResourceConfig};
use twinblk_host::lvm::Volume;

use super::changes::{DiskChange, DiskChanges};
use super::pool::other_pool_error;
use super::snapshot_support;
use super::space::{Space, thin_pool_of};
use super::target::{DiskTarget, TargetState};
use crate::context::Context;
use crate::tasks::hosts::worker_config;
use crate::tasks::provision::part_report;
use crate::tasks::replica::beside::{metadata_len, place};
use crate::tasks::resource::uses_path;

/// Performs the step of `order` on this node, and returns the changes as shell commands for the user to read.
pub(crate) fn run_disks_part(
    context: &Context,
    order: &DiskOrder,
) -> Result<PartReport, ErrorReport> {
    let (config, node) = worker_config(context)?;
    let part = LocalDiskOrder {
        config: &config,
        node,
        resource: config.resource(&order.resource),
        order,
    };
    let steps = match order.step {
        // An order that lists `existing` logical volumes is only a question: a repeated command asks whether they are
        // thick or thin as its `--pool` says.
        _ if !order.existing.is_empty() => part.check_allocation().map(|()| Vec::new())?,
        PartStep::Finish => part.finish().map(|()| Vec::new())?,
        step => {
            let changes = DiskChanges::new(context, part.changes()?)?;
            let steps = changes.steps(&config, node);
            if step == PartStep::Make {
                // After the `Look` step, the command has decided whether sparse files may exceed the free space.
                changes.check_room_without_sparse_files()?;
                changes.make()?;
            } else {
                changes.check_room()?;
                warn_without_snapshots(context, &changes);
            }
            steps
        }
    };
    Ok(part_report(order.total, steps))
}

/// Sends the command a warning if the storage of the new disks cannot take snapshots.
fn warn_without_snapshots(context: &Context, changes: &DiskChanges) {
    // All new disks of an order are in one place.
    let needs = changes.created().map(DiskTarget::need);
    let total = needs.reduce(|(space, sum), (_, bytes)| (space, sum.saturating_add(bytes)));
    if let Some((space, bytes)) = total
        && let Some(message) = snapshot_support::warning(&context.local_node(), &space, bytes)
    {
        // A write error is ignored here, since writing the final answer reports it.
        context.put_json(&Reply::Progress { message }, true).ok();
    }
}

/// The order as this node sees it.
struct LocalDiskOrder<'a> {
    config: &'a Config,
    node: NodeId,
    /// `None` while the resource is yet to be created.
    resource: Option<&'a ResourceConfig>,
    order: &'a DiskOrder,
}

impl LocalDiskOrder<'_> {
    /// The changes that are left. Refuses a disk that exists and may not be reused, or that cannot be extended.
    fn changes(&self) -> Result<Vec<DiskChange>, ErrorReport> {
        let mut changes = Vec::new();
        let thin_pool = self.thin_pool()?;
        for disk in &self.order.create {
            let path = Path::new(&disk.path);
            let target = DiskTarget::disk(path, disk.size).with_marker_file();
            let target = target.in_thin_pool(thin_pool.as_deref())?;
            // `Free` means that nothing is at the path. A reusable disk from an interrupted run needs no change.
            if target.look(self.is_configured(path)?)? == TargetState::Free {
                changes.push(DiskChange::Create(target));
            }
        }
        if let Some((number, size)) = self.order.extend {
            changes.extend(DiskChange::extend(self.disk_of(number)?, size)?);
        }
        changes.extend(self.metadata()?);
        Ok(changes)
    }

    fn disk_of(&self, number: u16) -> Result<&Path, ErrorReport> {
        let mut volumes = self.resource.into_iter().flat_map(|own| &own.volumes);
        let volume = volumes.find(|own| own.id.0 == number).ok_or_else(|| {
            let what = format!("{} has no volume {number}", self.order.resource);
            Code::NoSuchPart.error(what, "the files do not define it")
        })?;
        Ok(&volume.replica(self.node).disk)
    }

    fn thin_pool(&self) -> Result<Option<String>, ErrorReport> {
        match &self.order.allocation {
            Allocation::Thick => Ok(None),
            Allocation::Thin(pool) => Ok(Some(pool.clone())),
            Allocation::LikeFirst => thin_pool_of(self.disk_of(0)?),
        }
    }

    /// Refuses unless one of the existing disks is thick, or in a thin pool, as the order says.
    fn check_allocation(&self) -> Result<(), ErrorReport> {
        let (wanted, mut why) = (self.thin_pool()?, String::new());
        let existing = &self.order.existing;
        for disk in existing {
            why = match thin_pool_of(Path::new(disk))? {
                found if found == wanted => return Ok(()),
                Some(pool) => format!("{disk} is in the thin pool {pool}"),
                None => format!("{disk} is in no thin pool"),
            };
        }
        let group = existing.iter().find_map(|disk| Volume::of(Path::new(disk)));
        let pool = Vec::from_iter(group.map(|volume| volume.group).into_iter().chain(wanted));
        Err(other_pool_error(&self.order.resource, &pool.join("/"), why))
    }

    /// Whether the files give `path` to this resource. Refuses if they give it to another one.
    fn is_configured(&self, path: &Path) -> Result<bool, ErrorReport> {
        let mut resources = self.config.resources.iter();
        let owner = resources.find(|resource| uses_path(resource, self.node, path));
        match owner {
            Some(other) if other.name != self.order.resource => {
                let what = format!("{} belongs to {}", path.display(), other.name);
                let why = "a disk can belong to one resource only";
                Err(Code::DeviceTwice.error(what, why))
            }
            _ => Ok(owner.is_some()),
        }
    }

    /// The change that makes room for the metadata of the larger resource, if they are on a block device. The daemon
    /// extends a metadata file itself.
    fn metadata(&self) -> Result<Option<DiskChange>, ErrorReport> {
        let (name, total) = (&self.order.resource, Some(self.order.total));
        let first = self.resource.and_then(|resource| resource.volumes.first());
        let options = first.map_or_else(MetaOptions::default, |first| first.options);
        let meta = match (self.resource, self.order.create.first()) {
            (Some(resource), _) => resource.meta(self.node),
            (None, Some(disk)) => MetaPlace::external(place(name, &disk.path, total, options).path),
            (None, None) => return Ok(None),
        };
        let len = meta.origin.0 + metadata_len(total, options);
        let is_volume = Volume::of(&meta.path).is_some();
        match fs::metadata(&meta.path) {
            Ok(found) if is_volume || found.file_type().is_block_device() => {
                DiskChange::extend(&meta.path, len)
            }
            // The logical volume for the metadata does not exist yet, and is created with the resource.
            Err(_) if is_volume => Ok(Some(DiskChange::Reserve(Space::of(&meta.path, None), len))),
            _ => Ok(None),
        }
    }

    /// Removes the marks of the new disks, since they are in use.
    fn finish(&self) -> Result<(), ErrorReport> {
        self.order.create.iter().try_for_each(|disk| {
            let target = DiskTarget::disk(Path::new(&disk.path), disk.size);
            target.with_marker_file().finish()
        })
    }
}
