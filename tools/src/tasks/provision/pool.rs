//! Turns `--pool` arguments into the paths of new disks on both data nodes.
//!
//! A pool is a directory for image files, an LVM volume group, or a thin pool in a group. Volume 0 is named after its
//! resource, and volume N is `RESOURCE.N`; files end with `.img`.
//!
//! This file also checks, for a repeated command, that disks which exist already are in the pools that it names.

use std::path::{Path, PathBuf};

use replicator::types::{BLOCK_LEN, NodeId};
use twinblk_api::text::quoted;
use twinblk_api::{Allocation, Code, DiskOrder, ErrorReport, NodePath, SizedDisk};
use twinblk_host::config::{Config, ResourceConfig};
use twinblk_host::lvm::Volume;

use super::{attribute_to_node, check_distinct_disks, disk_order, request_disks};
use crate::cli::Pool;
use crate::client::local;
use crate::context::Context;
use crate::tasks::replica::create_md::is_device;

/// Where one node makes new disks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) node: String,
    kind: PoolKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum PoolKind {
    Directory(PathBuf),
    Group(String, Allocation),
}

impl PoolKind {
    /// `text` is `/DIR`, `VG` or `VG/THINPOOL`.
    fn named(text: &str) -> Self {
        match text.split_once('/') {
            Some(("", _)) => Self::Directory(Path::new(text).components().collect()),
            Some((group, pool)) => Self::Group(group.to_owned(), Allocation::Thin(pool.to_owned())),
            None => Self::Group(text.to_owned(), Allocation::Thick),
        }
    }

    /// The pool that holds `disk`; `None` for a partition, for example. In a volume group, new disks are thin or thick
    /// like the resource's first disk.
    fn holding(disk: &Path) -> Option<Self> {
        match Volume::of(disk) {
            Some(volume) => Some(Self::Group(volume.group, Allocation::LikeFirst)),
            None if is_device(disk) => None,
            None => disk
                .parent()
                .map(|parent| Self::Directory(parent.to_owned())),
        }
    }
}

impl Place {
    pub(super) fn named(node: &str, pool: &str) -> Self {
        Self {
            node: node.to_owned(),
            kind: PoolKind::named(pool),
        }
    }

    /// The request that makes a node's daemon create the disks of `volumes`, each a number and a size. `total` is the
    /// resource's size in bytes, for which the metadata need room.
    pub(super) fn order(&self, resource: &str, volumes: &[(u16, u64)], total: u64) -> DiskOrder {
        let mut order = disk_order(resource, total);
        for &(number, size) in volumes {
            let path = self.disk(resource, number);
            order.create.push(SizedDisk { path, size });
        }
        if let PoolKind::Group(_, allocation) = &self.kind {
            order.allocation = allocation.clone();
        }
        order
    }

    /// Whether `disk` is in this directory or volume group. Its path does not tell a thin pool.
    pub(super) fn has(&self, disk: &Path) -> bool {
        match (&self.kind, PoolKind::holding(disk)) {
            (PoolKind::Group(named, _), Some(PoolKind::Group(group, _))) => *named == group,
            (named, found) => found.as_ref() == Some(named),
        }
    }

    pub(super) fn is_directory(&self) -> bool {
        matches!(self.kind, PoolKind::Directory(_))
    }

    pub(super) fn thin_pool(&self) -> Option<&str> {
        match &self.kind {
            PoolKind::Group(_, Allocation::Thin(pool)) => Some(pool),
            _ => None,
        }
    }

    /// The path of a volume's new disk.
    pub(super) fn disk(&self, resource: &str, volume: u16) -> String {
        let name = match volume {
            0 => resource.to_owned(),
            _ => format!("{resource}.{volume}"),
        };
        let path = match &self.kind {
            PoolKind::Directory(directory) => directory.join(format!("{name}.img")),
            PoolKind::Group(group, _) => Path::new("/dev").join(group).join(name),
        };
        path.display().to_string()
    }
}

/// The path of the first disk of a new `resource` in `pool`.
pub(crate) fn first_disk_in(pool: &str, resource: &str) -> String {
    Place::named("", pool).disk(resource, 0)
}

/// The volume group or directory that holds the first disk of `resource` on `node`.
pub(crate) fn pool_of(config: &Config, resource: &str, node: &str) -> Option<String> {
    let volume = config.resource(resource)?.volumes.first()?;
    let disk = &volume.replica(local::data_node(config, node).ok()?).disk;
    Some(match PoolKind::holding(disk)? {
        PoolKind::Group(group, _) => group,
        PoolKind::Directory(directory) => directory.display().to_string(),
    })
}

/// The places of both data nodes. `--pool NODE:PLACE` takes precedence over `--pool PLACE`. A node without a pool uses
/// the place of the first disk of `resource`, if that exists.
pub(super) fn places(
    config: &Config,
    pools: &[Pool],
    resource: Option<&ResourceConfig>,
) -> Result<[Place; 2], ErrorReport> {
    check_pool_nodes(config, pools)?;
    let place = |id: NodeId| -> Result<Place, ErrorReport> {
        let node = config.node_name(id);
        let kind = place_named_for(pools, node).map(PoolKind::named);
        let of_first_disk = || PoolKind::holding(&resource?.volumes.first()?.replica(id).disk);
        let kind = kind.or_else(of_first_disk).ok_or_else(|| {
            let what = format!("it is not known where to create the disk of {node}");
            let why = match pools.is_empty() {
                true => "the first disk there is neither a logical volume nor a file",
                false => "--pool names a place for the other node only",
            };
            Code::MissingKey
                .error(what, why)
                .next(format!("add --pool {node}:VG, or --pool {node}:/DIR"))
        })?;
        let node = node.to_owned();
        Ok(Place { node, kind })
    };
    Ok([place(NodeId::A)?, place(NodeId::B)?])
}

/// Refuses a `--pool NODE:PLACE` that names no data node.
pub(crate) fn check_pool_nodes(config: &Config, pools: &[Pool]) -> Result<(), ErrorReport> {
    let mut nodes = pools.iter().filter_map(|pool| pool.node.as_deref());
    nodes.try_for_each(|node| local::data_node(config, node).map(drop))
}

/// The value of a `--pool` argument, as it is typed.
pub(crate) fn pool_text(Pool { node, place }: &Pool) -> String {
    match node {
        Some(node) => format!("{node}:{place}"),
        None => place.clone(),
    }
}

/// The place that the `--pool` arguments give to `node`.
pub(crate) fn place_named_for<'a>(pools: &'a [Pool], node: &str) -> Option<&'a str> {
    let own = pools.iter().find(|pool| pool.node.as_deref() == Some(node));
    let pool = own.or_else(|| pools.iter().find(|pool| pool.node.is_none()))?;
    Some(&pool.place)
}

/// For a repeated command whose disks exist: refuses unless the `volume`, or any volume for `None`, is where `pools`
/// say.
pub(crate) fn check_in_pools(
    context: &Context,
    config: &Config,
    pools: &[Pool],
    name: &str,
    volume: Option<u16>,
) -> Result<(), ErrorReport> {
    check_pool_nodes(config, pools)?;
    for id in [NodeId::A, NodeId::B] {
        let node = config.node_name(id);
        let Some(pool) = place_named_for(pools, node) else {
            continue;
        };
        let place = Place::named(node, pool);
        let volumes = local::resource(config, name)?.volumes.iter();
        let selected = volumes.filter(|own| volume.is_none_or(|number| number == own.id.0));
        let disks = selected.map(|own| own.replica(id).disk.display().to_string());
        let (inside, outside): (Vec<_>, Vec<_>) =
            disks.partition(|disk| place.has(Path::new(disk)));
        if inside.is_empty() {
            let why = format!("it is on {}, not in {pool}", outside.join(", "));
            return Err(attribute_to_node(node, other_pool_error(name, pool, why)));
        }
        // A path does not show whether a logical volume is thick, or in which thin pool it is. So the node is asked: an
        // order with `existing` disks only checks that, and its total size is a dummy.
        if !place.is_directory() {
            let mut order = place.order(name, &[], BLOCK_LEN);
            order.existing = inside;
            request_disks(context, node, order, |_| ())?;
        }
    }
    Ok(())
}

/// Whether `node` has the `volume`, or any volume for `None`, in the pool `place`.
pub(crate) fn is_in_pool(
    context: &Context,
    config: &Config,
    (node, place): (&str, &str),
    name: &str,
    volume: Option<u16>,
) -> Result<bool, ErrorReport> {
    let (node, place) = (Some(node.to_owned()), place.to_owned());
    match check_in_pools(context, config, &[Pool { node, place }], name, volume) {
        Err(report) if report.id == Code::OtherPool => Ok(false),
        checked => checked.map(|()| true),
    }
}

pub(super) fn other_pool_error(name: &str, pool: &str, why: String) -> ErrorReport {
    let pool = quoted(pool);
    Code::OtherPool
        .error(format!("{name} exists already, in another pool"), why)
        .next(format!(
            "if it is to move: twinadm replace-disk {name} --pool {pool}"
        ))
}

/// The disks that a volume has on both nodes, or would get in `pools`.
pub(crate) fn disks_of_volume(
    config: &Config,
    pools: &[Pool],
    resource: &str,
    volume: u16,
) -> Result<[NodePath; 2], ErrorReport> {
    let configured = config.resource(resource);
    let mut volumes = configured.iter().flat_map(|own| &own.volumes);
    match volumes.find(|own| own.id.0 == volume) {
        Some(own) => Ok([NodeId::A, NodeId::B].map(|node| NodePath {
            node: config.node_name(node).to_owned(),
            path: own.replica(node).disk.display().to_string(),
        })),
        None => disks(
            config,
            &places(config, pools, configured)?,
            resource,
            volume,
        ),
    }
}

/// The new disks of a volume on both nodes.
pub(super) fn disks(
    config: &Config,
    places: &[Place; 2],
    resource: &str,
    volume: u16,
) -> Result<[NodePath; 2], ErrorReport> {
    let disks = places.each_ref().map(|place| NodePath {
        node: place.node.clone(),
        path: place.disk(resource, volume),
    });
    check_distinct_disks(config, &disks, |a, b| {
        format!("--pool {a}:PLACE --pool {b}:ANOTHER")
    })?;
    Ok(disks)
}
