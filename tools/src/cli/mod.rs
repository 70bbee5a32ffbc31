//! The verbs and options of the command line. A verb that is not implemented is not here, and so refused as unknown.

pub(crate) mod demo;
pub(crate) mod selector;

use std::time::Duration;

use clap::Parser;

pub use self::backup::{Backup, BackupCreate, BackupVerb, Restore};
pub(crate) use self::backup::{BackupFlags, BackupPrune, KeepPeriods};
pub use self::bench::{Bench, BenchCompare, BenchDisk, BenchExport, BenchNet, BenchVolume};
pub(crate) use self::boot::BackupBoot;
pub(crate) use self::command::{BackupCommand, Command, CommandLine};
pub use self::configuring::{Adjust, Apply, Check, Dump, DumpFormat};
pub(crate) use self::configuring::{GuestTransport, Set};
pub use self::drill::{Drill, DrillIsolate};
pub use self::explaining::{History, Quorum, WhatIf, WhatIfKill, Why};
pub use self::globals::{ColorChoice, Globals, OutputForm};
pub use self::guest::{
    CopyInto, CopyTo, Guest, GuestDisk, IntoResource, Over, Protect, Release, ToPath, Transport,
};
pub use self::help::Help;
pub use self::identity::{IdentityVerb, Init, Join, Leave, StateDir};
pub use self::looking::{
    CompleteNames, Completions, Events2, Man, Schema, SchemaOf, Status, StatusSchema,
    SupportBundle, Top,
};
pub use self::metadata::{CreateMd, RepairMd, WipeMd};
pub use self::migrating::{
    Adopt, Create, ImportDrbd, Pool, Remove, RemoveHalf, RemoveHalfStep, Source, VolumeSize,
};
pub(crate) use self::notify::{Notify, NotifyVerb};
pub(crate) use self::power::{ClusterVerb, PowerVerb};
pub use self::replacing::{
    KeepReplica, KeepStep, NodeDisk, ReplaceDisk, UndoResync, VoterVerb, WhichVoter,
};
pub(crate) use self::replacing::{NodeReplace, ReplaceDiskInPool};
pub(crate) use self::restore::RestoreFlags;
pub use self::selecting::{OneResource, Peers, Resources, Selected, Volumes};
pub use self::serving::{
    ConfirmFenced, Forceable, Move, NodeVerb, OnOff, Primary, Switch, WhichNode,
};
pub use self::snapshot::{
    SnapshotClone, SnapshotCreate, SnapshotName, SnapshotResource, SnapshotRollback, SnapshotVerb,
};
pub use self::syncing::{Invalidate, InvalidateRemote, Resolve, Resync, SplitBrain, Verify};
pub(crate) use self::tasks::{Tasks, Worker};
pub use self::verb::Verb;
pub use self::volumes::{Resize, Unmap, VolumeAdd, VolumeDel, VolumeVerb};

mod backup;
mod bench;
mod boot;
mod command;
mod configuring;
mod drill;
mod explaining;
pub mod from_drbd;
mod globals;
mod guest;
pub mod help;
mod identity;
mod looking;
mod metadata;
mod migrating;
mod notify;
mod power;
mod replacing;
mod restore;
mod selecting;
mod serving;
mod snapshot;
mod syncing;
mod tasks;
mod verb;
mod volumes;

/// Exit codes, at the end of every help text and man page.
pub const EXIT_CODES: &str = "\
Exit codes: 0 ok, 1 operation failed, 2 usage, 3 configuration invalid, 4 refused by a safety rule, \
5 no quorum or lease not granted, 6 peer or daemon unreachable, 7 no such resource, node or guest, \
8 permission, 9 timed out waiting, 12 status --check: degraded, 13 --check: data unavailable or \
held, 14 --dry-run: changes pending, 130 interrupted.";

/// Default directory of the daemon's control socket.
pub const RUN_DIR: &str = "/run/twinblk";

// The command line of version 0.2.0. Later verbs and flags are in `command.rs`.
/// Manages twinblk: replicated volumes for KVM guests.
#[derive(Clone, Debug, Parser)]
#[command(name = "twinadm", version = replicator::admin::version::full(), after_help = EXIT_CODES, arg_required_else_help = true, disable_help_subcommand = true)]
pub struct Cli {
    #[command(flatten)]
    #[allow(missing_docs, reason = "clap would take the text for the program's")]
    pub globals: Globals,
    /// What to do.
    #[command(subcommand)]
    pub verb: Verb,
}

/// Parses a time such as `30s`, `2m` or `500ms`; a bare number is seconds.
fn duration(text: &str) -> Result<Duration, String> {
    if let Ok(seconds) = text.parse::<u32>() {
        return Ok(Duration::from_secs(seconds.into()));
    }
    twinblk_host::config::parse_duration(text)
}

/// Parses a size in bytes; `all` is `u64::MAX`.
fn discard(text: &str) -> Result<u64, String> {
    match text {
        "all" => Ok(u64::MAX),
        size => twinblk_host::config::parse_size(size),
    }
}

#[cfg(test)]
mod tests;
