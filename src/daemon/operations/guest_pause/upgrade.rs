//! Pauses guests for a daemon before 0.5.0, which does not do that itself.
//!
//! Such a daemon runs this program as a rehearsal right before its `reexec`, so the rehearsal pauses them. The daemon
//! may still refuse afterwards. A process therefore stays behind, and resumes them if it has not restarted.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;
use std::{fs, io};

use replicator::admin::exit;
use replicator::types::NodeId;

use super::{Cause, NotPaused, Scope, VolumeUse, pause_all};
use crate::daemon::workloads::pause_record::Pauses;
use twinblk_host::config::Config;
use twinblk_host::libvirt::Libvirt;
use twinblk_host::wait::{fixed, sleep};

/// First argument of the process that stays behind.
pub(crate) const RESUMER: &str = "--resume-unless-restarted";

/// File in the run directory with the process id of the last rehearsal. Only its resumer may act.
const LAST_REHEARSAL: &str = "rehearsal";

const ATTEMPTS_MAX: usize = 100;

/// Pauses the guests of the daemon that listens on `control_socket`.
pub(crate) fn pause_for_older(
    config: &Config,
    node: NodeId,
    run_dir: &Path,
    control_socket: &Path,
) -> Result<(), NotPaused> {
    let uses = Vec::from_iter(config.resources.iter().flat_map(|resource| {
        let socket = config.nbd_socket(node, run_dir, &resource.name);
        VolumeUse::of(&Arc::new(resource.clone()), &socket, &[])
    }));
    let Some(first) = uses.first() else {
        return Ok(());
    };
    start_resumer(run_dir, control_socket).map_err(|error| NotPaused {
        resource: first.resource.name.clone(),
        cause: Cause::System(error),
    })?;
    pause_all(
        run_dir,
        // A pause takes two more calls, and a guest whose command line is safe needs none.
        &Libvirt::of(config.node(node)).with_timeout(fixed::REHEARSAL_STEP / 3),
        uses,
        Scope::Fragile,
        fixed::REHEARSAL_STEP,
        &mut || (),
    )
    .map(drop)
}

fn start_resumer(run_dir: &Path, control_socket: &Path) -> io::Result<()> {
    fs::write(run_dir.join(LAST_REHEARSAL), std::process::id().to_string())?;
    Command::new("/proc/self/exe")
        .arg(RESUMER)
        .args([run_dir, control_socket])
        .arg(attempt_id(run_dir, control_socket)?)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .map(drop)
}

/// Identifies the running daemon and its last rehearsal. A daemon closes its control socket before any guest's
/// connection, and the next one creates a new socket.
fn attempt_id(run_dir: &Path, control_socket: &Path) -> io::Result<OsString> {
    UnixStream::connect(control_socket)?;
    let socket = fs::metadata(control_socket)?;
    let rehearsal = fs::read_to_string(run_dir.join(LAST_REHEARSAL))?;
    Ok(format!("{rehearsal}-{}.{}", socket.mtime(), socket.mtime_nsec()).into())
}

/// The process that stays behind.
pub(crate) fn main(arguments: &[OsString]) -> ExitCode {
    let [run_dir, control_socket, attempt] = arguments else {
        return ExitCode::from(exit::USAGE);
    };
    let pauses = Pauses::of(run_dir.as_ref());
    let has_stayed =
        || attempt_id(run_dir.as_ref(), control_socket.as_ref()).is_ok_and(|id| id == *attempt);
    for _ in 0..ATTEMPTS_MAX {
        sleep(fixed::REHEARSAL_VERDICT);
        let mut left = pauses.all();
        left.retain(|pause| pauses.end(pause.pid, has_stayed) != Ok(true));
        if left.is_empty() || !has_stayed() {
            return ExitCode::SUCCESS;
        }
    }
    ExitCode::from(exit::FAILED)
}
