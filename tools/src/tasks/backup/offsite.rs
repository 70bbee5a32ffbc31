//! Runs `backup.offsite-command`, the user's program that copies a resource's backup directory off site.
//!
//! The daemon starts this as a worker on both hosts. The host that has made the newest backup copies it, and the other
//! one only as a fallback. The command runs under the directory's shared lock, so no backup or prune changes a file
//! meanwhile, and a restore is still possible.

use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::getpid;
use twinblk_api::{BackupEvent, Code, OffsiteCopy};
use twinblk_host::program::{Output, Program, ProgramError};

use super::directory::Directory;
use super::error::Result;
use super::schedule::{hold_mount, record, reply};
use crate::client::orders;
use crate::context::{Context, Failure};

/// Bytes of the end of the command's output that explain a failure.
const OUTPUT_LEN_MAX: usize = 300;

/// Carries out [`Job::OffsiteCopy`](twinblk_api::Job::OffsiteCopy), and prints the reply. The daemon records a failure,
/// since it also sees a crash.
pub(crate) fn copy_off_site(
    context: &Context,
    copy: &OffsiteCopy,
    timeout: Duration,
) -> Result<u8, Failure> {
    let result = copy_if_due(context, copy, timeout);
    let is_timeout = result
        .as_ref()
        .is_err_and(|report| report.id == Code::TimedOut);
    let printed = reply(context, result);
    if is_timeout {
        // The timeout has ended only the shell. The daemon starts this worker as the leader of a process group, so this
        // kills the shell's children, and this process, whose reply is already printed.
        killpg(getpid(), Signal::SIGKILL).ok();
    }
    printed
}

/// Whether `node` should copy a directory whose newest backup was made at `unix_seconds` by the host `maker`. The
/// daemon sets `is_fallback` if the other host is away or a copy has failed.
fn is_due(copy: &OffsiteCopy, node: &str, (unix_seconds, maker): (u64, &str)) -> bool {
    // `last_unix_seconds` is the time of the last backup that the daemon has recorded. That backup counts as new even
    // if a wrong clock has dated it before the one that was copied last.
    let is_new = unix_seconds > copy.copied_unix_seconds || unix_seconds == copy.last_unix_seconds;
    is_new && (maker == node || copy.is_fallback)
}

/// Returns whether it has made a copy.
fn copy_if_due(context: &Context, copy: &OffsiteCopy, timeout: Duration) -> Result<bool> {
    let (node, context, plan) = (context.local_node(), &context.here(), &copy.plan);
    // A directory that is unmounted or locked is no failure of the copy. The daemon checks the storage separately, and
    // the other host may have the backup.
    let (Ok(_mounted), Ok(dir)) = (
        hold_mount(&plan.mount_point),
        Directory::open_shared(&plan.to),
    ) else {
        return Ok(false);
    };
    let newest = dir.manifests()?.pop();
    let Some(newest) =
        newest.filter(|newest| is_due(copy, &node, (newest.unix_seconds(), &newest.node)))
    else {
        return Ok(false);
    };
    let _alone = match dir.lock_for_copy() {
        Err(busy) if busy.id == Code::BackupBusy => return Ok(false),
        lock => lock?,
    };
    // The other host may have finished the same copy just now.
    let status = orders::snapshot(context, Some(&plan.resource))?;
    let unix_seconds = newest.unix_seconds();
    if status.resources[0].offsite_backup_unix_seconds == Some(unix_seconds) {
        return Ok(false);
    }
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", &copy.command]).current_dir(&dir.path);
    let ended = Program::from(shell)
        .env("TWINBLK_RESOURCE", &plan.resource)
        .env("TWINBLK_BACKUP_DIR", &dir.path)
        // The command inherits the lock file as its stdin, so the lock lasts while it runs, even if this process is
        // killed.
        .stdin(dir.lock_file().map_or_else(Stdio::null, Stdio::from))
        .merge_stderr()
        .keep_tail(OUTPUT_LEN_MAX)
        .run(timeout)
        .and_then(Output::success);
    ended.map_err(|error| match error {
        ProgramError::TimedOut { .. } => {
            Code::TimedOut.error("its command was ended", "the next backup is due")
        }
        error => Code::OffsiteCopyStale.error("its command has failed", error.to_string()),
    })?;
    let command = copy.command.clone();
    record(
        context,
        &status,
        &BackupEvent::Copied {
            command,
            unix_seconds,
        },
    )
    .map(|_| true)
}

#[cfg(test)]
mod tests {
    use twinblk_api::BackupPlan;

    use super::*;

    #[test]
    fn the_maker_copies_a_new_backup_and_no_older_disk_replaces_it() {
        for (newest, last, is_fallback, expected) in [
            ((20, "a"), 20, false, true),
            ((20, "a"), 30, false, true),
            ((20, "b"), 20, false, false),
            ((20, "b"), 20, true, true),
            ((10, "a"), 20, true, false),
            ((5, "a"), 20, true, false),
            ((5, "a"), 5, false, true),
        ] {
            let copy = OffsiteCopy {
                plan: BackupPlan::default(),
                command: String::new(),
                last_unix_seconds: last,
                copied_unix_seconds: 10,
                is_fallback,
            };
            assert_eq!(
                is_due(&copy, "a", newest),
                expected,
                "{newest:?} {last} {is_fallback}"
            );
        }
    }
}
