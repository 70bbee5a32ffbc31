//! The errors of taking, removing and merging snapshots, and their conversion into an `ErrorReport` with the next step
//! for the administrator.
//!
//! A *named* snapshot is one that an operator or a backup asks for. The others are LVM snapshots that the daemon takes
//! of a volume (their *origin*) before a resync overwrites it. They can be merged back if the resync's source is lost.

use std::io;
use std::path::PathBuf;

use twinblk_api::text::size;
use twinblk_api::{Code, ErrorReport};

use crate::config::size_text;
use crate::lvm::{LvmError, Volume};

/// Why a snapshot cannot be taken, removed or merged.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error(transparent)]
    Lvm(#[from] LvmError),
    #[error("{error}")]
    File { path: String, error: io::Error },
    #[error("{obstacle}")]
    Refused {
        disk: String,
        obstacle: SnapshotBlocker,
    },
    #[error("its path is not that of a logical volume, /dev/VG/LV")]
    NotLogical(PathBuf),
    #[error("only {} are free in its thin pool, and a full pool stops all its volumes", size_text(*free))]
    PoolTooSmall { origin: Volume, free: u64 },
    #[error("only {} are free in {}, but {} will be overwritten", size_text(*free), origin.group, size_text(*needed))]
    GroupTooSmall {
        origin: Volume,
        free: u64,
        needed: u64,
    },
    #[error(
        "LVM is merging it back; if that waits for the next activation, the volume will then have old data"
    )]
    Merging(Volume),
    #[error("{0} exists, but twinblk did not create it from this volume")]
    Foreign(Volume),
    #[error("{1}")]
    InUse(Volume, LvmError),
    #[error("LVM began to merge its snapshot, but failed: the kernel's log says why")]
    MergeFailed(Volume),
    #[error("LVM has no complete snapshot of it any more")]
    Lost(Volume),
}

/// Why a disk cannot have a named snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotBlocker {
    #[error("it is neither a file nor a logical volume like /dev/VG/LV")]
    PlainDevice,
    #[error("its filesystem makes no reflinks: {0}")]
    NoReflinks(io::Error),
    #[error("less than {} are free in {directory}", size(*needed))]
    FilesystemFull { directory: String, needed: u64 },
    #[error("{pool} is {percent} % full, and a full pool stops all its volumes")]
    PoolFull { pool: String, percent: u8 },
    #[error("{0} exists already")]
    Exists(String),
}

impl From<SnapshotError> for ErrorReport {
    fn from(error: SnapshotError) -> Self {
        let why = error.to_string();
        let report = |id: Code, what: String| id.error(what, why.clone());
        let of_lvm = |what| report(Code::VolumeManager, what);
        match error {
            SnapshotError::Lvm(error) => error.into(),
            SnapshotError::File { path, .. } => report(
                Code::SnapshotFailed,
                format!("{path} cannot be used for a snapshot"),
            ),
            SnapshotError::Refused { disk, obstacle } => {
                let refused = |id| report(id, format!("{disk} cannot have a snapshot"));
                match obstacle {
                    SnapshotBlocker::PlainDevice | SnapshotBlocker::NoReflinks(_) => {
                        refused(Code::SnapshotUnsupported)
                    }
                    SnapshotBlocker::FilesystemFull { .. } => {
                        refused(Code::NoRoom).next("free some space there")
                    }
                    SnapshotBlocker::PoolFull { .. } => refused(Code::NoRoom)
                        .next("extend the pool (lvextend), or remove older snapshots"),
                    SnapshotBlocker::Exists(_) => refused(Code::SnapshotExists),
                }
            }
            SnapshotError::NotLogical(disk) => of_lvm(format!("no snapshot of {}", disk.display()))
                .next("write resync-snapshot = \"none\", or use a logical volume as its disk"),
            SnapshotError::PoolTooSmall { origin, .. } => {
                of_lvm(format!("no snapshot of {origin}")).next("extend the pool (lvextend)")
            }
            SnapshotError::GroupTooSmall { origin, .. } => {
                of_lvm(format!("no snapshot of {origin}")).next("extend the group (vgextend)")
            }
            SnapshotError::Merging(origin) => of_lvm(format!("the snapshot of {origin} failed")),
            SnapshotError::Foreign(_) => {
                of_lvm("the snapshot failed".to_owned()).next("rename it, or remove it by hand")
            }
            SnapshotError::InUse(origin, error) => {
                Self::from(error).next(format!("close whatever has {origin} or its snapshot open"))
            }
            SnapshotError::MergeFailed(origin) => of_lvm(format!("{origin} is not restored"))
                .next("if the disk fails, replace it: /usr/share/doc/twinblk/recovery.md"),
            SnapshotError::Lost(origin) => {
                report(Code::NoWayBack, format!("{origin} is not restored"))
            }
        }
    }
}
