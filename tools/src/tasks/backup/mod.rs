//! `twinadm backup` and `restore`: incremental backups of a resource into a directory, as chains of qcow2 files.
//!
//! Each backup has a JSON manifest, and for each volume a qcow2 image whose backing file is the previous backup's
//! image. Beside it lies a list of *digests*, one hash for each 64 KiB cluster that is not zero. Comparing with the
//! previous list decides what has changed, so neither the hosts nor the replication keep any state for backups.
//!
//! The data flow through the submodules like this:
//!
//! ```text
//! create → writer → source → content → copy ─┬▶ qcow2 ── stack ─┬─ chain ─┬▶ verifier ─▶ inspect | retention
//!              the previous backup's digests ┴▶ digests ────────┘         └▶ restore
//! ```

mod boot;
mod browse;
mod chain;
mod clocks;
mod configured;
mod content;
mod copy;
mod create;
mod digests;
mod directory;
mod error;
mod extents;
mod files;
pub mod fuzzing;
mod guest;
mod host;
mod inspect;
mod manifest;
mod meter;
mod offsite;
mod overview;
mod owner;
mod pins;
mod point;
mod privacy;
mod pull;
mod qcow2;
mod read_ahead;
mod restore;
mod retention;
mod schedule;
mod source;
mod stack;
mod target;
#[cfg(test)]
mod tests;
mod thin;
mod timeline;
mod trigger;
mod verifier;
mod writer;

use std::path::Path;

use twinblk_api::{BackupQuery, ErrorReport, TaskKind};

pub(crate) use self::boot::boot;
pub(crate) use self::browse::browse;
pub(crate) use self::configured::create;
pub(crate) use self::inspect::verify;
pub(crate) use self::offsite::copy_off_site;
pub(crate) use self::overview::list;
pub(crate) use self::pull::recover;
pub(crate) use self::retention::prune;
pub(crate) use self::schedule::{run_due, unschedule};
pub(crate) use self::source::can_snapshot;
use crate::cli;
use crate::client::local;
use crate::context::{Context, Failure};
use crate::tasks::task::{Intent, with_preamble};

/// Answers `query` about this host, as the daemon's worker.
pub(crate) fn answer(context: &Context, query: &BackupQuery) -> Result<u8, Failure> {
    match query {
        BackupQuery::Check { target, may_write } => target::answer(context, target, *may_write),
        BackupQuery::List { resource } => overview::answer(context, resource.as_deref()),
    }
}

/// `restore DIR --into RES`.
pub(crate) fn restore(context: &Context, arguments: &cli::RestoreArgs) -> Result<u8, Failure> {
    let intent = intent(TaskKind::Restore, &arguments.into, &arguments.dir);
    with_preamble(context, intent, || restore::restore(context, arguments))
}

/// Describes the command for the daemon's list of *tasks* (long commands). With [`with_preamble`], the daemon lists it
/// even if it hangs before its task begins. So this does not access `directory`, whose mount may hang.
fn intent(kind: TaskKind, resource: &str, directory: &Path) -> Intent {
    let absolute = std::path::absolute(directory);
    Intent::new(kind, resource).subject(absolute.as_deref().unwrap_or(directory).display())
}

/// Refuses `--node` for another host: the directory is a path of this one.
fn here(context: &Context, verb: &str) -> Result<Context, ErrorReport> {
    local::node_name(context, verb)?;
    Ok(context.here())
}
