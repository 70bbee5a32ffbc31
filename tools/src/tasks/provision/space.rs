//! Whether volume groups, thin pools and filesystems have room for new and larger disks.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use twinblk_api::text::size;
use twinblk_api::{Code, ErrorReport};
use twinblk_host::files::free_bytes;
use twinblk_host::lvm::{self, Volume};

use crate::tasks::replica::create_md::failed;

/// What a disk takes its space from.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Space {
    Group(String),
    ThinPool { group: String, name: String },
    Directory(PathBuf),
}

impl Space {
    /// That of the disk at `path`, which is in `thin_pool` if it is a thin volume.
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

/// Refuses unless there is room for all of these bytes together. Thin volumes and sparse files count as if they were
/// filled at once; what others may still take from the same space does not count.
pub(super) fn check_room(needs: impl Iterator<Item = (Space, u64)>) -> Result<(), ErrorReport> {
    let mut spaces: BTreeMap<Space, Vec<u64>> = BTreeMap::new();
    for (space, bytes) in needs {
        spaces.entry(space).or_default().push(bytes);
    }
    spaces.into_iter().try_for_each(|(space, sizes)| {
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
