//! The changes that a command makes to the storage of one node: new disks, and longer ones.
//!
//! Every command that makes disks collects them in [`DiskChanges`]. That checks their places and the free space for all
//! of them together, before the first is made, and describes them for a dry run.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use nix::fcntl::posix_fallocate;
use replicator::types::NodeId;
use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::{Config, size_text};
use twinblk_host::lvm::Volume;

use super::space::{Space, check_room, overcommits, thin_pool_of};
use super::target::DiskTarget;
use crate::context::Context;
use crate::tasks::advice::shell_path;
use crate::tasks::replica::create_md::failed;

/// Changes whose places have been checked, in the order in which they are made.
pub(crate) struct DiskChanges(Vec<DiskChange>);

impl DiskChanges {
    /// Refuses a new disk in a directory that is missing or not mounted, or in memory.
    pub(super) fn new(context: &Context, changes: Vec<DiskChange>) -> Result<Self, ErrorReport> {
        let changes = Self(changes);
        for target in changes.created() {
            target.check_place(context)?;
        }
        Ok(changes)
    }

    pub(super) fn created(&self) -> impl Iterator<Item = &DiskTarget> {
        self.0.iter().filter_map(DiskChange::created)
    }

    /// Refuses unless everything fits, even if all sparse files were filled.
    pub(super) fn check_room(&self) -> Result<(), ErrorReport> {
        check_room(self.0.iter().map(DiskChange::need))
    }

    /// Like [`Self::check_room`], but new sparse files may be larger than the free space.
    pub(super) fn check_room_without_sparse_files(&self) -> Result<(), ErrorReport> {
        check_room(self.needs_without(DiskTarget::is_sparse_file))
    }

    /// The equivalent shell commands on `node`, followed by a line for each pool that the volumes overcommit.
    pub(crate) fn steps(&self, config: &Config, node: NodeId) -> Vec<String> {
        let commands = self.0.iter().filter_map(DiskChange::command);
        let needs = self.needs_without(|target| target.is_meta);
        commands.chain(overcommits(config, node, needs)).collect()
    }

    pub(crate) fn make(&self) -> Result<(), ErrorReport> {
        self.0.iter().try_for_each(DiskChange::make)
    }

    fn needs_without(&self, skips: fn(&DiskTarget) -> bool) -> impl Iterator<Item = (Space, u64)> {
        let counts = move |change: &&DiskChange| !change.created().is_some_and(skips);
        self.0.iter().filter(counts).map(DiskChange::need)
    }
}

/// One change to this node's storage.
pub(super) enum DiskChange {
    Create(DiskTarget),
    /// Lengthens the disk at `path`; `from` and `to` are bytes.
    Extend {
        path: PathBuf,
        space: Space,
        from: u64,
        to: u64,
    },
    /// Bytes that only have to be free now, for a metadata volume that a later step creates.
    Reserve(Space, u64),
}

impl DiskChange {
    /// The change that makes the disk at `path` at least `to` bytes long; `None` if it is that long.
    pub(super) fn extend(path: &Path, to: u64) -> Result<Option<Self>, ErrorReport> {
        let measure = || -> io::Result<_> {
            let mut file = File::open(path)?;
            Ok((file.seek(SeekFrom::End(0))?, file.metadata()?.is_file()))
        };
        let (from, is_file) = measure().map_err(|error| failed(path, &error))?;
        if from >= to {
            return Ok(None);
        }
        if !is_file && Volume::of(path).is_none() {
            let what = format!("{} cannot be extended", path.display());
            let why = "it is neither a file nor a logical volume like /dev/VG/LV";
            return Err(Code::NoRoom.error(what, why).next(format!(
                "extend it to {} yourself, then run the command again",
                size_text(to)
            )));
        }
        Ok(Some(Self::Extend {
            path: path.to_owned(),
            space: Space::of(path, thin_pool_of(path)?.as_deref()),
            from,
            to,
        }))
    }

    fn created(&self) -> Option<&DiskTarget> {
        match self {
            Self::Create(target) => Some(target),
            Self::Extend { .. } | Self::Reserve(..) => None,
        }
    }

    /// The storage from which the change takes space, and how many bytes.
    fn need(&self) -> (Space, u64) {
        match self {
            Self::Create(target) => target.need(),
            Self::Extend {
                space, from, to, ..
            } => (space.clone(), to - from),
            Self::Reserve(space, bytes) => (space.clone(), *bytes),
        }
    }

    /// The equivalent shell command, for the plan.
    fn command(&self) -> Option<String> {
        match self {
            Self::Create(target) => target.command(),
            Self::Extend { path, to, .. } => Some(match Volume::of(path) {
                Some(volume) => volume.extend_command(*to),
                None => format!("truncate -s {to} {}", shell_path(path)),
            }),
            Self::Reserve(..) => None,
        }
    }

    fn make(&self) -> Result<(), ErrorReport> {
        match self {
            Self::Create(target) => target.make(),
            Self::Extend { path, to, .. } => match Volume::of(path) {
                Some(volume) => Ok(volume.extend(*to)?),
                None => lengthen(path, *to).map_err(|error| failed(path, &error)),
            },
            Self::Reserve(..) => Ok(()),
        }
    }
}

/// Makes a file at least `len` bytes long, by allocating its last byte. `ftruncate` could shorten a file that a
/// concurrent command has just made longer.
fn lengthen(path: &Path, len: u64) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let last = i64::try_from(len - 1).map_err(io::Error::other)?;
    posix_fallocate(&file, last, 1)?;
    file.sync_all()
}
