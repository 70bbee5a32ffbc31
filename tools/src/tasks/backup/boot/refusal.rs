//! The reasons for which `twinadm backup boot` refuses to start, copy or discard a guest from a backup, each with its
//! error id and next step. The "it" of the messages is the [`Instance`]: the booted guest with its working directory.
//! The *original* is the guest that was backed up.

use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport};
use twinblk_policy::guests::definition::UnsupportedState;

use super::instance::Instance;
use crate::tasks::backup::error::printable;

#[derive(Debug, thiserror::Error)]
pub(super) enum BootRefusal {
    #[error("backup {0} has only disks, and no definition of a guest")]
    NoGuest(u32),
    #[error(transparent)]
    Definition(UnsupportedState),
    #[error("no disk of its definition is a volume of the backup")]
    NoDisk,
    #[error("a volume is encrypted or not in raw format, so it cannot have an overlay")]
    EncodedDisk,
    #[error("another domain has that name, or has left its UEFI variables under it")]
    NameTaken,
    #[error("its directory exists, but was not created by this command")]
    ForeignDirectory,
    #[error("the path of its directory is too long for a socket, or not UTF-8")]
    UnfitPath,
    #[error("another command is working on it")]
    Busy,
    #[error("it exists already, on backup {number} of {time}")]
    OtherBackup { number: u32, time: String },
    #[error("it exists already, with another --network")]
    OtherNetwork,
    #[error("its overlays need backup {number} of {time}, which is not in that directory")]
    BackupGone { number: u32, time: String },
    #[error("the original guest runs, with the same addresses on the same network")]
    OriginalRuns,
    #[error("no backup was booted under that name")]
    NotBooted,
    #[error("it has become a guest on replicated volumes")]
    Protected,
    #[error("{0} in its directory is a replica, or was not created by this command")]
    ForeignFile(String),
    #[error("its definition cannot be parsed, so it may have become a guest on replicated volumes")]
    DisksUnknown,
    #[error("its definition would let the guest read files of this host: {0}")]
    HostFiles(String),
    #[error(
        "it was started with --network or --copy, so its disks may hold the only copy of new data"
    )]
    Unconfirmed,
    #[error(
        "QEMU has stopped copying {0}: the backup is unreadable, the disk is full, or the job was cancelled"
    )]
    PullFailed(String),
}

impl BootRefusal {
    pub(super) fn about(self, instance: &Instance<'_>) -> ErrorReport {
        let command = instance.command();
        let discard = format!("to remove it with its writes: {command} --discard");
        let id = match self {
            Self::Busy => Code::BackupBusy,
            Self::BackupGone { .. } => Code::NoSuchBackup,
            Self::NotBooted => Code::NoSuchGuest,
            Self::Unconfirmed => Code::WouldLose,
            Self::PullFailed(_) => Code::LibvirtFailed,
            _ => Code::BackupRefused,
        };
        let next: &str = match self {
            Self::NoGuest(_) | Self::Definition(_) | Self::NoDisk => &format!(
                "choose another backup with --at, or restore the disks: twinadm restore {} --into RES",
                quoted(&instance.arguments.dir.to_string_lossy())
            ),
            Self::EncodedDisk => "add --copy",
            Self::NameTaken | Self::ForeignDirectory => "choose another --name",
            Self::UnfitPath => "choose a shorter --name or --work-dir",
            Self::Busy => "wait until that has ended",
            Self::OtherBackup { .. } | Self::OtherNetwork => {
                &format!("choose another --name; or, {discard}")
            }
            Self::BackupGone { .. } => &format!("name a directory that has it; or, {discard}"),
            Self::OriginalRuns => {
                "shut the original down, or name an isolated network with --network=NETWORK"
            }
            Self::NotBooted => "give the --name and --work-dir with which it was booted",
            Self::Protected | Self::DisksUnknown | Self::ForeignFile(_) => {
                "keep its directory, which may hold replicas and UEFI variables that are in use"
            }
            Self::HostFiles(_) => "if those are its kernel or firmware, add --yes",
            Self::Unconfirmed => &format!("{discard} --yes"),
            Self::PullFailed(_) => &format!("correct that, then: {command} --copy"),
        };
        let verb = match self {
            Self::PullFailed(_) => "copied",
            _ if instance.arguments.discard => "removed",
            _ => "started",
        };
        id.error(
            format!("{} is not {verb}", instance.name),
            printable(&self.to_string()),
        )
        .next(next)
    }
}
