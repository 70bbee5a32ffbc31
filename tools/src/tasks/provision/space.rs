//! Checks the storage from which new and larger disks take their space: an LVM volume group, a thin pool, or the
//! filesystem of a directory.
//!
//! The storage must be mounted, persistent, and large enough. A thin pool or filesystem is *overcommitted* if its thin
//! volumes or sparse files could grow beyond its free space; the plan of a command then says so.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use replicator::types::NodeId;
use twinblk_api::text::size;
use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::Config;
use twinblk_host::files::{free_bytes, nearest_existing};
use twinblk_host::lvm::{self, Volume};
use twinblk_host::pools;

use crate::context::Context;
use crate::tasks::advice::shell_path;
use crate::tasks::replica::create_md::failed;

/// The storage from which a disk takes its space.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Space {
    Group(String),
    ThinPool { group: String, name: String },
    Directory(PathBuf),
}

impl Space {
    /// The storage of the disk at `path`, which is in `thin_pool` if it is a thin volume.
    pub(super) fn of(path: &Path, thin_pool: Option<&str>) -> Self {
        match (Volume::of(path), thin_pool) {
            (Some(Volume { group, .. }), Some(name)) => Self::ThinPool {
                group,
                name: name.to_owned(),
            },
            (Some(volume), None) => Self::Group(volume.group),
            (None, _) => Self::Directory(path.parent().unwrap_or(path).to_owned()),
        }
    }
}

/// The thin pool of `disk`; `None` if it is no thin volume.
pub(super) fn thin_pool_of(disk: &Path) -> Result<Option<String>, ErrorReport> {
    Volume::of(disk).map_or(Ok(None), |volume| Ok(volume.thin_pool()?))
}

/// Refuses unless there is room for all of these bytes together. Thin volumes and sparse files count as if they were
/// filled at once; what others may still take from the same space does not count.
pub(super) fn check_room(needs: impl Iterator<Item = (Space, u64)>) -> Result<(), ErrorReport> {
    by_space(needs).into_iter().try_for_each(|(space, sizes)| {
        let (name, free, remedy) = match space {
            Space::Group(group) => return Ok(lvm::check_room(&group, &sizes)?),
            Space::ThinPool { group, name } => {
                let text = format!("{group}/{name}");
                let free = Volume::new(group, name).free_in_thin_pool()?;
                (text, free, "extend the pool (lvextend)")
            }
            Space::Directory(path) => {
                let free = free_bytes(&path).map_err(|error| failed(&path, &error))?;
                (path.display().to_string(), free, "free some space there")
            }
        };
        let needed = sizes.into_iter().fold(0, u64::saturating_add);
        if needed <= free {
            return Ok(());
        }
        let what = format!("{name} does not have enough free space");
        let [free, needed] = [free, needed].map(size);
        let why = format!("{free} are free, but {needed} are needed");
        Err(Code::NoRoom
            .error(what, why)
            .next(format!("{remedy}, or name another place or a smaller size")))
    })
}

fn by_space(needs: impl Iterator<Item = (Space, u64)>) -> BTreeMap<Space, Vec<u64>> {
    let mut spaces: BTreeMap<Space, Vec<u64>> = BTreeMap::new();
    for (space, bytes) in needs {
        spaces.entry(space).or_default().push(bytes);
    }
    spaces
}

/// Refuses a new `disk` in a directory that is missing or not mounted, or in memory. A trial whose configuration is in
/// memory too may use memory, since nothing of it outlasts a reboot.
pub(crate) fn check_place(context: &Context, disk: &Path) -> Result<(), ErrorReport> {
    let (name, is_in_memory) = match Space::of(disk, None) {
        Space::Directory(path) => {
            check_directory(&path)?;
            (
                path.display().to_string(),
                pools::is_directory_in_memory(&path),
            )
        }
        Space::Group(group) | Space::ThinPool { group, .. } => {
            (group.clone(), pools::is_group_in_memory(&group))
        }
    };
    if !is_in_memory || pools::is_directory_in_memory(&context.config_dir) {
        return Ok(());
    }
    let what = format!("{name} is in memory");
    Err(Code::PoolInMemory.error(what, "a reboot would erase the replica"))
}

fn check_directory(path: &Path) -> Result<(), ErrorReport> {
    let (what, why, next) = match pools::missing_mount(nearest_existing(path)) {
        Some(point) => (
            format!("{} is not mounted", point.display()),
            "/etc/fstab lists it, so the disk would land on the filesystem below",
            format!("mount {}", shell_path(&point)),
        ),
        None if path.is_dir() => return Ok(()),
        None => (
            format!("the directory {} does not exist", path.display()),
            "its name may be mistyped, or its filesystem may not be mounted",
            format!("if it is the right place: mkdir -p {}", shell_path(path)),
        ),
    };
    Err(Code::NoSuchPool.error(what, why).next(next))
}

/// A line of the plan for each thin pool or filesystem of `node` that is overcommitted once `needs`, the bytes of the
/// new disks, are added. `promised` is how much its thin volumes or sparse files may still take.
pub(super) fn overcommits(
    config: &Config,
    node: NodeId,
    needs: impl Iterator<Item = (Space, u64)>,
) -> Vec<String> {
    let resources = config.resources.iter();
    let disks = Vec::from_iter(resources.flat_map(|resource| resource.data_disks(node).cloned()));
    let lines = by_space(needs).into_iter().filter_map(|(space, sizes)| {
        let pool = match space {
            Space::Group(_) => return None,
            Space::ThinPool { group, name } => lvm::space::of_thin_pool(&Volume::new(group, name)),
            Space::Directory(path) => pools::filesystem(&path, &disks),
        };
        let promised = sizes
            .into_iter()
            .fold(pool.promised_bytes?, u64::saturating_add);
        let room = pool.room_bytes().filter(|room| *room < promised)?;
        let [room, promised] = [room, promised].map(size);
        Some(format!(
            "overcommit {}: {room} are free, but its volumes may take {promised}",
            pool.name
        ))
    });
    lines.collect()
}
