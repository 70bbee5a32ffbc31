//! Creates the local disks and metadata of a replacement replica, for `replace-disk` and `node replace`. The data then
//! come from the peer by a resync.
//!
//! The paths come from the resource's configuration. The [`ReplicaOrder`] adds what only the serving node or the
//! operator knows, such as the present sizes of the volumes.
//!
//! Invariant: existing metadata are kept, and an existing disk gets new metadata only if it is blank, or its path was
//! given with `--yes-overwrite`.

use std::path::Path;

use replicator::types::NodeId;
use twinblk_api::{Code, ErrorReport, PartReport, ReplicaOrder, ResourceStatus};
use twinblk_host::config::{ResourceConfig, VolumeConfig, size_text};
use twinblk_host::lvm::{self, Volume};

use super::changes::{DiskChange, DiskChanges};
use super::part::failure_report;
use super::space::{Space, check_room};
use super::target::{DiskTarget, TargetState};
use crate::client::local;
use crate::context::Context;
use crate::tasks::advice::shell_path;
use crate::tasks::hosts::worker_config;
use crate::tasks::provision::part_report;
use crate::tasks::replica::beside::metadata_len;
use crate::tasks::replica::create_md::{self, Forget, KnownContent};
use crate::tasks::replica::metadata::data_summary;

/// The order for a replica of the volumes in `status`.
pub(crate) fn replica_order_for(status: &ResourceStatus) -> ReplicaOrder {
    let volumes = status.volumes.iter();
    let sizes = volumes.filter_map(|volume| Some((volume.volume, volume.size_bytes?)));
    ReplicaOrder {
        resource: status.name.clone(),
        sizes: sizes.collect(),
        ..ReplicaOrder::default()
    }
}

/// The disks and the metadata area that one replica needs, whether they exist or not.
pub(crate) struct NewReplicaDisks {
    all: Vec<DiskTarget>,
    /// Sparse files and thin volumes may be larger than the free space.
    overcommits: bool,
}

impl NewReplicaDisks {
    /// Lists each volume's disk and the metadata area on `node`, with the sizes that they need.
    pub(crate) fn of(
        resource: &ResourceConfig,
        node: NodeId,
        order: &ReplicaOrder,
    ) -> Result<Self, ErrorReport> {
        check_sizes(resource, order)?;
        let sizes = resource.volumes.iter().map(|volume| size_of(volume, order));
        let sizes: Vec<u64> = sizes.collect::<Result<_, _>>()?;
        // The metadata cover the resource's whole address space, including the holes that removed volumes have left.
        let holes = resource.row().hole_blocks().bytes().0;
        let total = sizes.iter().copied().fold(holes, u64::saturating_add);
        let first = resource.volumes.first();
        let options = first.map(|volume| volume.options).unwrap_or_default();
        let (meta, meta_len) = (resource.meta(node), metadata_len(Some(total), options));
        let mut all = Vec::new();
        for (volume, size) in resource.volumes.iter().zip(sizes) {
            let path = &volume.replica(node).disk;
            let target =
                DiskTarget::disk(path, size).in_thin_pool(thin_pool_for(path, order).as_deref())?;
            all.push(match *path == meta.path {
                true => target.with_internal_meta(meta_len),
                false => target,
            });
        }
        all.extend((!meta.is_internal()).then(|| DiskTarget::meta(&meta.path, meta_len)));
        let overcommits = order.overcommits;
        Ok(Self { all, overcommits })
    }

    /// Keeps only the disks for whose paths `keeps` holds.
    pub(crate) fn only(mut self, keeps: impl Fn(&Path) -> bool) -> Self {
        self.all.retain(|target| keeps(&target.path));
        self
    }

    /// Whether nothing exists at any of the paths, not even an inactive logical volume.
    pub(crate) fn are_free(&self) -> Result<bool, ErrorReport> {
        for target in &self.all {
            if let Some(volume) = Volume::of(&target.path)
                && volume.lookup(target.size)? != lvm::Found::Nothing
            {
                return Ok(false);
            }
            if target.path.symlink_metadata().is_ok() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The disks that must be created; refuses if there is no room for them. An existing disk must be blank unless
    /// `may_hold_data` accepts it. `advice` gives the hint for a disk that is not blank.
    pub(crate) fn missing(
        &self,
        context: &Context,
        may_hold_data: impl Fn(&Path) -> bool,
        advice: impl Fn(&Path) -> String,
    ) -> Result<DiskChanges, ErrorReport> {
        let mut missing = Vec::new();
        for target in &self.all {
            if target.path.exists() && !target.is_empty_file() && may_hold_data(&target.path) {
                continue;
            }
            // `true`: the configuration names this path, so an existing blank disk may be used.
            let state = target.look(true).map_err(|mut report| {
                if report.id == Code::DiskExists {
                    report.next = vec![advice(&target.path)];
                }
                report
            })?;
            missing
                .extend((state == TargetState::Free).then(|| DiskChange::Create(target.clone())));
        }
        let missing = DiskChanges::new(context, missing)?;
        let (sparse, allocated): (Vec<_>, Vec<_>) = missing.created().partition(|target| {
            target.is_sparse_file() || matches!(target.need(), (Space::ThinPool { .. }, _))
        });
        check_room(allocated.into_iter().map(DiskTarget::need))?;
        // With overcommit, ask for 0 bytes: that still checks the settings of a thin pool.
        let sparse = sparse.into_iter().map(DiskTarget::need);
        check_room(sparse.map(|(space, bytes)| (space, if self.overcommits { 0 } else { bytes })))
            .map_err(|report| match report.id == Code::NoRoom {
                true => report.next("if the data will fit, overcommit: add --yes"),
                false => report,
            })?;
        Ok(missing)
    }

    /// Removes the LVM tag by which a repeated command would recognize each created volume as its own, and reuse it.
    pub(crate) fn finish(&self) -> Result<(), ErrorReport> {
        self.all.iter().try_for_each(DiskTarget::finish)
    }
}

/// The volume's present size in bytes, as the serving node has reported it.
fn served_size(volume: &VolumeConfig, order: &ReplicaOrder) -> Option<u64> {
    let mut sizes = order.sizes.iter();
    sizes.find_map(|&(number, bytes)| (number == volume.id.0).then_some(bytes))
}

fn size_of(volume: &VolumeConfig, order: &ReplicaOrder) -> Result<u64, ErrorReport> {
    let configured = volume.size.map(|size| size.0);
    configured.or(served_size(volume, order)).ok_or_else(|| {
        let (name, id) = (&order.resource, volume.id.0);
        let what = format!("the size of {name}/{id} is not known");
        Code::MissingKey
            .error(what, "it is not served, and its file has no `size`")
            .next(format!("twinadm set {name}.volume.{id}.size SIZE"))
    })
}

/// Refuses if the file has a smaller `size` than the volume, as after a `resize`: the new metadata would get that
/// size, and the replica would be too small for the peer's data.
pub(crate) fn check_sizes(
    resource: &ResourceConfig,
    order: &ReplicaOrder,
) -> Result<(), ErrorReport> {
    for volume in &resource.volumes {
        if let (Some(listed), Some(size)) = (volume.size, served_size(volume, order))
            && size > listed.0
        {
            let (name, id) = (&resource.name, volume.id.0);
            let (size, listed) = (size_text(size), size_text(listed.0));
            let what = format!("the disk of {name} is not replaced");
            let why = format!("{name} has {size}, but its file says size = \"{listed}\"");
            return Err(Code::DeviceTooSmall
                .error(what, why)
                .next(format!("twinadm set {name}.volume.{id}.size {size}"))
                .next("then run the command again"));
        }
    }
    Ok(())
}

/// The thin pool for a new logical volume: the one in the order or, if the order prefers thin volumes, the only one in
/// the volume group.
fn thin_pool_for(disk: &Path, order: &ReplicaOrder) -> Option<String> {
    let group = Volume::of(disk)?.group;
    if order.thin_pool.is_some() || !order.prefers_thin {
        return order.thin_pool.clone();
    }
    let mut pools = lvm::thin_pools();
    pools.retain(|pool| pool.group == group);
    pools
        .pop()
        .filter(|_| pools.is_empty())
        .map(|pool| pool.name)
}

/// Runs on the node that gets the replica: creates the missing disks and blank metadata, or only lists those steps in a
/// dry run.
pub(crate) fn run_replica_part(
    context: &Context,
    order: &ReplicaOrder,
) -> Result<PartReport, ErrorReport> {
    let (config, node) = worker_config(context)?;
    let (config, name) = (&config, &order.resource);
    let resource = local::resource(config, name)?;
    let disks = NewReplicaDisks::of(resource, node, order)?;
    // Existing metadata identify their disks, and the attach refuses any other disk that has data.
    let has_metadata = data_summary(config, resource, node).is_some();
    let missing = disks.missing(
        context,
        |disk| has_metadata || order.yes_overwrite.iter().any(|typed| typed == disk),
        |disk| {
            let (again, disk) = (&order.command, shell_path(disk));
            format!("if nothing on it is needed: {again} --yes-overwrite={disk}")
        },
    )?;
    let mut steps = missing.steps(config, node);
    steps.extend((!has_metadata).then(|| format!("twinadm create-md {name}")));
    if !order.dry_run {
        missing.make()?;
        if !has_metadata {
            let typed = (order.command.as_str(), order.yes_overwrite.as_slice());
            // `Forget::Blank` lets `create-md` overwrite only metadata of this replica that never held any data.
            create_md::precheck(context, config, (resource, node), Forget::Blank, &[], typed)?;
            create_md::make(context, name, Forget::Blank, KnownContent::Unknown)
                .map_err(failure_report)?;
        }
        disks.finish()?;
    }
    Ok(part_report(0, steps))
}
