//! `twinadm container`: the first process of the arbitrator's container image. It joins if need be, and then becomes the
//! arbitrator.
//!
//! The arbitrator is the cluster's third voter, and often runs on a NAS. A NAS may offer only a form with environment
//! variables and volumes, so the node's name and its one-time join token come from variables. It also discards a
//! container's own files at each upgrade. Invariant: nothing is joined or started unless the state directory is a
//! container volume.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use twinblk_api::{Code, ErrorReport};
use twinblk_host::identity::files::{KeysError, NodeKeys};
use twinblk_host::mounts::{self, MountEntry};

use super::{first_file, join};
use crate::cli;
use crate::client::orders::put_plan;
use crate::context::{Context, Failure};

const NODE_VARIABLE: &str = "TWINBLK_NODE";
const TOKEN_VARIABLE: &str = "TWINBLK_TOKEN";
const ARBITRATOR: &str = "twinblk-arbitrator";

/// Joins the cluster if the node has no keys, and replaces this process with the arbitrator. Returns only on failure,
/// or from a dry run.
pub(crate) fn container(context: &Context, arguments: &cli::StateDir) -> Result<u8, Failure> {
    let state_dir = &arguments.state_dir;
    let context = &Context {
        node: context.node.clone().or_else(|| variable(NODE_VARIABLE)),
        ..context.clone()
    };
    let name = context.local_node();
    let table = mounts::read().map_err(|error| not_started(Code::SystemRefused, error))?;
    if !is_volume(&table, state_dir) {
        let dir = state_dir.display();
        let why = format!(
            "{dir} is no volume on a disk, so its keys and votes would be lost with this container"
        );
        let next = format!("create the container again, with: --volume twinblk:{dir}");
        return Err(not_started(Code::DirectoryUnusable, why).next(next).into());
    }
    // The token stays in the container's settings after it was used, so it is ignored once there are keys.
    if matches!(NodeKeys::open(state_dir), Err(KeysError::Missing(_))) {
        match variable(TOKEN_VARIABLE) {
            Some(token) => join_with(context, token, arguments)?,
            None if first_file::is_missing(context) => {
                let why = format!("its volume has no keys, and {TOKEN_VARIABLE} is not set");
                let report = not_started(Code::TlsKeysMissing, why);
                return Err(how_to_get_keys(report, &name).into());
            }
            // A configuration without keys may be valid, as with TLS off. The arbitrator checks that itself.
            None => {}
        }
    }
    if context.dry_run {
        return put_plan(context, &[format!("run {ARBITRATOR}")]);
    }
    // The termination signals stay blocked across the exec, so none is lost before the arbitrator reads them. Unblocked
    // and without a handler, they would be ignored in the first process of a container.
    let error = match std::env::current_exe() {
        Ok(own) => Command::new(own.with_file_name(ARBITRATOR))
            .args(["--node", &name, "--config"])
            .arg(&context.config_dir)
            .arg("--state-dir")
            .arg(state_dir)
            .arg("--run-dir")
            .arg(&context.run_dir)
            .exec(),
        Err(error) => error,
    };
    Err(not_started(Code::SystemRefused, error).into())
}

fn variable(name: &str) -> Option<String> {
    let value = std::env::var(name).ok()?;
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Whether `dir` is the mount point of a filesystem that is not in memory.
fn is_volume(table: &[MountEntry], dir: &Path) -> bool {
    mounts::topmost_at(table, dir).is_some_and(|it| !["tmpfs", "ramfs"].contains(&&*it.fs_type))
}

fn join_with(context: &Context, token: String, state_dir: &cli::StateDir) -> Result<(), Failure> {
    let arguments = cli::Join {
        token,
        add_cluster: None,
        no_start: true,
        state_dir: state_dir.clone(),
    };
    match join(context, &arguments) {
        // A token that is used up is the usual sign of a wrong or lost volume.
        Err(Failure::Report(report)) if report.id == Code::JoinRefused => {
            Err(how_to_get_keys(*report, &context.local_node()).into())
        }
        joined => joined.map(drop),
    }
}

fn how_to_get_keys(report: ErrorReport, name: &str) -> ErrorReport {
    report
        .next(format!(
            "for a first start, check that {NODE_VARIABLE} is the arbitrator's name, and set {TOKEN_VARIABLE} to what a \
             host prints for: twinadm init --token {name}"
        ))
        .next("if this arbitrator has run before, give the container its earlier volume")
        .next(format!(
            "if that is lost, take the token from this, on a host: twinadm node replace {name}"
        ))
}

fn not_started(id: Code, why: impl ToString) -> ErrorReport {
    id.error("the arbitrator is not started", why.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mount_of_its_own_that_is_not_in_memory_is_a_volume() {
        let root = "1 0 0:30 / / rw - overlay overlay rw\n";
        let disk = "2 1 8:1 /volumes/twinblk /var/lib/twinblk rw - btrfs /dev/sda1 rw\n";
        let memory = "3 2 0:31 / /var/lib/twinblk rw - tmpfs tmpfs rw\n";
        let misspelt = "2 1 8:1 /volumes/twinblk /var/lib/twinblock rw - btrfs /dev/sda1 rw\n";
        for (lines, expected) in [
            (vec![root, disk], true),
            (vec![root], false),
            (vec![root, misspelt], false),
            (vec![root, disk, memory], false),
        ] {
            let table = mounts::parse(lines.concat().as_bytes());
            let found = is_volume(&table, Path::new("/var/lib/twinblk"));
            assert_eq!(found, expected, "{lines:?}");
        }
    }
}
