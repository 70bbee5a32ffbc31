//! Chooses new paths in a pool (a directory or an LVM volume group) for one node's replica, and writes them into the
//! configuration. `replace-disk` and `node replace` use this for `--pool`.
//!
//! The usual name may be taken, for example by the disk that is being replaced. So names are tried in numbered
//! attempts: `RESOURCE`, `RESOURCE.r2`, `RESOURCE.r3` and so on.

use std::path::{Path, PathBuf};

use replicator::types::NodeId;
use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::{Config, ResourceConfig, VolumeConfig};

use super::pool::Place;
use crate::cli::Pool;
use crate::context::Context;
use crate::tasks::config::apply::apply_resource;
use crate::tasks::config::edit::{ConfigFile, Table, per_node};

/// How many names are tried for the new disks.
const ATTEMPTS_MAX: u8 = 20;

/// A pool of one node.
pub(crate) struct NodePool {
    place: Place,
    node: NodeId,
}

impl NodePool {
    pub(crate) fn new(config: &Config, node: NodeId, pool: &Pool) -> Result<Self, ErrorReport> {
        let name = config.node_name(node);
        let why = match &pool.node {
            _ if !node.is_data() => "the arbitrator has no disks".to_owned(),
            Some(other) if other != name => format!("it names {other}"),
            _ => {
                let place = Place::named(name, &pool.place);
                return Ok(Self { place, node });
            }
        };
        Err(Code::BadCommandLine.error(format!("--pool is no place for the disks of {name}"), why))
    }

    pub(crate) fn thin_pool(&self) -> Option<String> {
        self.place.thin_pool().map(str::to_owned)
    }

    /// The resource's configuration with the disk of one `volume`, or of all for `None`, moved to this pool on this
    /// node. An external metadata file moves with volume 0. `attempt` counts from 1, and selects the names. Pure.
    pub(crate) fn relocated(
        &self,
        resource: &ResourceConfig,
        volume: Option<u16>,
        attempt: u8,
    ) -> ResourceConfig {
        let mut new = resource.clone();
        let stem = match attempt {
            1 => resource.name.clone(),
            _ => format!("{}.r{attempt}", resource.name),
        };
        let volumes = new.volumes.iter_mut();
        for moved in volumes.filter(|own| is_selected(own, volume)) {
            let disk = self.place.disk(&stem, moved.id.0);
            let paths = &mut moved.replicas[self.node.index()];
            if moved.id.0 == 0 && paths.meta.is_some() {
                paths.meta = Some(format!("{disk}.md").into());
            }
            paths.disk = disk.into();
        }
        new
    }

    /// The resource with all volumes in this pool. Those that are there already keep their paths. Pure.
    pub(crate) fn gathered(&self, resource: &ResourceConfig, attempt: u8) -> ResourceConfig {
        let mut new = resource.clone();
        for volume in &resource.volumes {
            let inside = PathBuf::from(self.place.disk(&resource.name, volume.id.0));
            if volume.replica(self.node).disk.parent() != inside.parent() {
                new = self.relocated(&new, Some(volume.id.0), attempt);
            }
        }
        new
    }

    /// The paths of `new` that [`Self::relocated`] has set.
    pub(crate) fn paths(&self, new: &ResourceConfig, volume: Option<u16>) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for moved in new.volumes.iter().filter(|own| is_selected(own, volume)) {
            let replica = moved.replica(self.node);
            paths.push(replica.disk.clone());
            paths.extend(replica.meta.clone().filter(|_| moved.id.0 == 0));
        }
        paths
    }
}

/// Whether `volume` has this `number`; `None` selects all volumes.
pub(crate) fn is_selected(volume: &VolumeConfig, number: Option<u16>) -> bool {
    number.is_none_or(|number| number == volume.id.0)
}

/// The first attempt whose names are free.
pub(crate) fn first_free(
    name: &str,
    is_free: impl Fn(u8) -> Result<bool, ErrorReport>,
) -> Result<u8, ErrorReport> {
    for attempt in 1..=ATTEMPTS_MAX {
        if is_free(attempt)? {
            return Ok(attempt);
        }
    }
    let what = format!("there is no free name for a disk of {name}");
    Err(Code::DiskExists
        .error(what, format!("{ATTEMPTS_MAX} are taken"))
        .next("remove its earlier disks from the pool"))
}

/// The file of the resource, edited from the paths of `old` to those of `new`.
pub(crate) fn file_with_paths(
    context: &Context,
    config: &Config,
    old: &ResourceConfig,
    new: &ResourceConfig,
) -> Result<ConfigFile, ErrorReport> {
    let mut file = ConfigFile::of_resource(&context.config_dir, &new.name)?;
    // Metadata without a path are internal.
    let value = |paths: [Option<&Path>; 2]| {
        let [a, b] =
            paths.map(|meta| meta.map_or("internal".to_owned(), |path| path.display().to_string()));
        per_node([
            (config.node_name(NodeId::A), &a),
            (config.node_name(NodeId::B), &b),
        ])
    };
    for (old, volume) in old.volumes.iter().zip(&new.volumes) {
        if old.replicas == volume.replicas {
            continue;
        }
        let table = Table::Volume(volume.id.0);
        let replicas = volume.replicas.each_ref();
        let disks = replicas.map(|replica| Some(replica.disk.as_path()));
        file.set(table, "disk", value(disks))?;
        if volume.id.0 == 0 {
            file.set(
                table,
                "meta",
                value(replicas.map(|replica| replica.meta.as_deref())),
            )?;
        }
    }
    file.check().map(|_| file)
}

/// Writes and applies the new paths. If a node refuses them, the file gets the old ones again.
pub(crate) fn apply_paths(
    context: &Context,
    config: &Config,
    old: &ResourceConfig,
    new: &ResourceConfig,
) -> Result<(), ErrorReport> {
    file_with_paths(context, config, old, new)?.save()?;
    match apply_resource(context, &new.name) {
        Err(report) if report.exit == twinblk_api::exit::REFUSED => {
            file_with_paths(context, config, new, old)?.save()?;
            Err(report)
        }
        applied => applied,
    }
}
