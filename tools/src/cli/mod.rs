//! The command line of `twinadm`, as types for clap. A *verb* is a subcommand. The doc comments of these types are the
//! help texts that users read.
//!
//! `command.rs` lists the verbs, and each subject has a file with their flags. A new verb is a variant in `command.rs`
//! and an arm in `run.rs`; a top-level verb is also listed in [`GROUPS`]. A new flag is a field of the verb's
//! arguments.

mod backup;
mod bench;
mod boot;
mod command;
mod config;
pub(crate) mod demo;
mod drill;
pub mod from_drbd;
mod globals;
mod guest;
pub(crate) mod guest_names;
pub mod help;
mod identity;
mod metadata;
pub(crate) mod near_miss;
mod node;
mod notify;
mod observe;
mod power;
mod provision;
mod qualify;
mod repair;
mod resync;
mod role;
mod selecting;
pub(crate) mod selector;
mod snapshot;
mod tasks;
mod volumes;

use std::time::Duration;

pub(crate) use self::{
    backup::*, bench::*, boot::*, command::*, config::*, drill::*, globals::*, guest::*,
    identity::*, metadata::*, node::*, notify::*, observe::*, power::*, provision::*, qualify::*,
    repair::*, resync::*, role::*, selecting::*, snapshot::*, tasks::*, volumes::*,
};

/// Exit codes, at the end of every help text and man page.
pub(crate) const EXIT_CODES: &str = "\
Exit codes: 0 ok, 1 operation failed, 2 usage, 3 configuration invalid, 4 refused by a safety rule, \
5 no quorum or lease not granted, 6 peer or daemon unreachable, 7 no such resource, node or guest, \
8 permission, 9 timed out waiting, 12 status --check: degraded, 13 --check: data unavailable or \
held, 14 --dry-run: changes pending, 130 interrupted.";

/// Default directory of the daemon's control socket.
pub(crate) const RUN_DIR: &str = "/run/twinblk";

/// Parses a time such as `30s`, `2m` or `500ms`; a bare number is seconds.
fn duration(text: &str) -> Result<Duration, String> {
    if let Ok(seconds) = text.parse::<u32>() {
        return Ok(Duration::from_secs(seconds.into()));
    }
    twinblk_host::config::parse_duration(text)
}

/// Parses the value of `--yes-discard`: how many bytes the user accepts to lose. `all` is `u64::MAX`.
fn discard(text: &str) -> Result<u64, String> {
    match text {
        "all" => Ok(u64::MAX),
        size => twinblk_host::config::parse_size(size),
    }
}

#[cfg(test)]
mod tests;
