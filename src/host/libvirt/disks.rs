//! Measures and copies the disks of a domain, and durably changes which ones it has.
//!
//! These are `virsh` operations for moving a guest onto twinblk volumes or off them: defining a domain, attaching
//! disks, and block jobs. A *mirror* copies a disk while the guest runs, and the *pivot* switches the guest to the
//! copy. An [`Invitation`] lets the guest's QEMU open a volume that its definition does not name yet.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::json;

use super::{Domain, Libvirt, LibvirtError, Result, field, reply, script, words};
use crate::program::Program;
use crate::qemu_disks::Invitation;
use crate::wait::{Timeout, Unknown, Wait};
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::guests::definition::{for_older_libvirt, without_address};

/// The shell script behind [`Domain::pivot`]. It runs the `virsh` commands `$2` (suspend and pivot) against the URI
/// `$1`, and syncs libvirt's directory, since libvirt replaces a definition by a rename that it does not make durable.
///
/// It then runs the commands `$3` (resume) even if `$2` failed, provided that the command in the further arguments
/// succeeds.
const PIVOT_SCRIPT: &str = r#"virsh --quiet --connect "$1" "$2"; status=$?
sync /etc/libvirt/qemu 2> /dev/null
(shift 3; "$@") || exit
[ -z "$3" ] || virsh --quiet --connect "$1" "$3"
exit $status"#;

/// Where a disk is added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// To the running guest.
    Live,
    /// To its definition for the next start.
    Config,
}

impl Libvirt {
    /// Defines the domain as in `definition`, which a newer libvirt may have printed.
    pub fn define(&self, definition: &str) -> Result<()> {
        let define =
            |text: &str| self.execute(&["define", "/dev/stdin"], Some(text), Timeout::Change);
        // If libvirt refuses the definition, retry with a version that is adapted to older releases.
        match (define(definition), for_older_libvirt(definition)) {
            (Err(LibvirtError::Failed { .. }), Some(older)) => define(&older),
            (result, _) => result,
        }?;
        sync_definitions();
        Ok(())
    }

    /// Length in bytes of the pool volume at `path`, as a guest sees it.
    pub fn volume_capacity(&self, path: &str) -> Result<u64> {
        let reply = self.query(&words("vol-info --bytes", &[path]))?;
        field(&reply, "Capacity:").ok_or(LibvirtError::Incomplete)
    }
}

impl Domain {
    /// Length of a disk in bytes, as the guest sees it.
    pub fn capacity(&self, target: &str) -> Result<u64> {
        field(&self.query("domblkinfo", &[target])?, "Capacity:").ok_or(LibvirtError::Incomplete)
    }

    /// Attaches the XML element `disk`, whose target device is `target`. If libvirt refuses, this retries without the
    /// element's `<address>`, which may be taken.
    pub fn attach(&self, scope: Scope, target: &str, disk: &str) -> Result<()> {
        let option = match scope {
            Scope::Live => "--live",
            Scope::Config => "--config",
        };
        let words = ["attach-device", option, "--", self.name(), "/dev/stdin"];
        let attach = |disk: &str| self.libvirt.execute(&words, Some(disk), Timeout::Change);
        match (attach(disk), without_address(disk, target)) {
            (Err(LibvirtError::Failed { .. }), Some(anywhere)) if anywhere != disk => {
                attach(&anywhere)?
            }
            (attached, _) => attached?,
        };
        sync_definitions();
        Ok(())
    }

    /// Has QEMU take over the disks of a guest that has arrived by live migration, and leaves it paused. Call this only
    /// on the node that is Primary for those disks.
    ///
    /// QEMU leaves the disks inactive until the guest is resumed. Meanwhile it aborts if a disk is resized, and before
    /// 10.0 also if the guest is migrated again, as by the failback after a drain.
    pub fn activate_disks(&self) -> Result<()> {
        let Err(error) = self.monitor("blockdev-set-active", &json!({ "active": true })) else {
            return Ok(());
        };
        match self.condition()? {
            // An older QEMU lacks that command. Resuming the guest activates its disks, too, so it is run for some
            // milliseconds.
            Condition::Paused => self.run_each(["resume", "suspend"]).map(drop),
            condition if may_have_inactive_disks(condition) => Err(error),
            _ => Ok(()),
        }
    }

    /// Begins to mirror a disk to the element `disk`. With synchronous writes the mirror becomes ready however fast the
    /// guest writes, and has no backlog at the pivot.
    pub fn begin_mirror(&self, target: &str, disk: &str) -> Result<()> {
        let verb =
            "blockcopy --xml /dev/stdin --reuse-external --transient-job --synchronous-writes";
        let words = self.words(verb, &[target]);
        let _invitation = Invitation::new(self.name(), disk);
        self.libvirt
            .execute(&words, Some(disk), Timeout::Storage)
            .map(drop)
    }

    /// Begins to fill the overlay of a disk from its backing chain.
    pub fn begin_pull(&self, target: &str) -> Result<()> {
        self.change("blockpull", &[target], Timeout::Storage)
    }

    /// Cancels the block job on a disk.
    pub fn cancel_block_job(&self, target: &str) -> Result<()> {
        self.change("blockjob --abort", &[target], Timeout::Storage)
    }

    /// Bytes done and in total of the block job on a disk; `None` if it has no job.
    pub fn block_job(&self, target: &str) -> Result<Option<(u64, u64)>> {
        let reply = self.query("blockjob --raw", &[target])?;
        Ok(field(&reply, "cur=").zip(field(&reply, "end=")))
    }

    /// Switches disks to their mirrors, which are ready. `pauses`: the guest is paused meanwhile, so that it writes to
    /// no new disk before its definition durably names that disk, and all old disks stop at the same point in time. It
    /// stays paused if the command `before_resume` fails.
    ///
    /// This goes on if the program is killed, and keeps `lock` open until it has ended. After a timeout the guest
    /// may be paused, and QEMU may still complete the pivot.
    pub fn pivot(
        &self,
        targets: &[String],
        pauses: bool,
        lock: Option<File>,
        before_resume: &[OsString],
    ) -> Result<()> {
        let uuid = self.name();
        let if_pausing = |verb| Vec::from_iter(pauses.then(|| vec![verb, uuid]));
        let mut commands = if_pausing("suspend");
        commands.extend(
            targets
                .iter()
                .map(|target| vec!["blockjob", "--pivot", "--", uuid, target]),
        );
        let shell = Program::new("sh")
            .args(["-c", PIVOT_SCRIPT, "pivot", self.libvirt.uri()])
            .args([commands, if_pausing("resume")].map(|list| script(&list, "; ")))
            .args(before_resume)
            .stdin(lock.map_or_else(Stdio::null, Stdio::from))
            .stdout(Stdio::null())
            .process_group();
        // A pivot waits for the queued I/O of its disk.
        let pivots: Duration = targets.iter().map(|_| Timeout::Storage.get()).sum();
        reply("blockjob", shell.run(pivots + Timeout::Guest)).map(drop)
    }

    /// Copies the disk of a running guest to `disk`, then lets the guest go on with that. If `spawn` lets SIGINT reach
    /// `virsh`, that cancels the copy, and the guest stays on its old disk. A copy that stalls is cancelled, too.
    pub fn copy_and_pivot(
        &self,
        target: &str,
        disk: &str,
        progress: Option<Stdio>,
        spawn: fn(&mut Command) -> io::Result<Child>,
    ) -> Result<()> {
        let _invitation = Invitation::new(self.name(), disk);
        let mut virsh = self
            .libvirt
            .program(&["blockcopy", "--xml", "/dev/stdin", "--reuse-external"])
            .args(["--transient-job", "--wait", "--pivot"])
            .args(progress.is_some().then_some("--verbose"))
            .args(["--", self.name(), target])
            .input(disk)
            .stdout(progress.unwrap_or_else(Stdio::null))
            .spawn_with(spawn)
            .map_err(LibvirtError::NotRun)?;
        let mut job = None;
        let watched = Self::watch_copies(|| {
            if virsh.ends_within(Timeout::Brief.get()) {
                return None;
            }
            job = newest_sample(job, self.block_job(target));
            Some(Vec::from_iter(job))
        });
        // End `virsh` before the job is cancelled, so that it cannot request a pivot any more.
        let result = virsh.finish(Duration::ZERO);
        if let Err(stall) = watched {
            self.cancel_block_job(target).ok();
            return Err(LibvirtError::refused("blockjob", stall.to_string()));
        }
        reply("blockcopy", result).map(drop)
    }

    /// Calls `jobs` for the bytes done and in total of some block jobs, until it returns `None` or they stall.
    pub fn watch_copies(mut jobs: impl FnMut() -> Option<Vec<(u64, u64)>>) -> Result<(), Unknown> {
        let mut wait = Wait::new(Timeout::Storage).slow();
        while let Some(mut jobs) = jobs() {
            // QEMU reports no progress while it zeroes the target of a mirror, which may take hours. Each new
            // position restarts the stall timeout, so the dummy `u64::MAX` keeps it from expiring.
            if jobs.iter().any(|(done, _)| *done == 0) {
                wait.progress(u64::MAX);
            }
            // Only the bytes done of unfinished jobs count. The guest's writes advance a mirror that is ready, and
            // raise the total of one that hangs, and either would hide a stall.
            jobs.retain(|(done, total)| done < total);
            wait.progress(jobs.iter().map(|(done, _)| done).sum());
            wait.pause()?;
        }
        Ok(())
    }
}

/// The progress to report after `query`. A failed query counts as no progress, not as an error, so that hours of
/// copying are not given up. An old sample of zero bytes is dropped, since only a fresh one shows that QEMU still
/// zeroes the target.
fn newest_sample(
    last: Option<(u64, u64)>,
    query: Result<Option<(u64, u64)>>,
) -> Option<(u64, u64)> {
    query.unwrap_or(None).or(last.filter(|(done, _)| *done > 0))
}

/// Syncs libvirt's directory of definitions. libvirt syncs a definition's file, but not its directory entry. Only the
/// system instance has this directory.
fn sync_definitions() {
    File::open("/etc/libvirt/qemu")
        .and_then(|dir| dir.sync_all())
        .ok();
}

/// Whether QEMU may not have activated the disks yet. A resumed guest has done so, and one that has ended needs none.
fn may_have_inactive_disks(condition: Condition) -> bool {
    use Condition::{Exiting, Off, Running, ShuttingDown};
    !matches!(condition, Running | ShuttingDown | Exiting | Off)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_activation_is_harmless_only_if_the_guest_runs_or_has_ended() {
        use Condition::{Crashed, Exiting, IoError, Off, Paused, Running, Suspended};
        assert!(
            [Paused, IoError, Suspended, Crashed]
                .into_iter()
                .all(may_have_inactive_disks)
        );
        assert!(
            ![Running, Exiting, Off]
                .into_iter()
                .any(may_have_inactive_disks)
        );
    }
}

#[cfg(test)]
mod stall_tests {
    use std::os::unix::net::UnixListener;

    use test_common::{TestDir, require, skip};

    use super::*;
    use crate::program::is_installed;
    use crate::wait::simulated;

    /// Whether jobs that report this in each second are given up within seven hours.
    fn stalls(jobs: fn(u64) -> Vec<(u64, u64)>) -> bool {
        let mut seconds = 0..7 * 3600;
        simulated(|| Domain::watch_copies(|| seconds.next().map(jobs))).is_err()
    }

    #[test]
    fn a_slow_copy_may_take_hours_and_so_may_zeroing_its_target() {
        assert!(!stalls(|second| vec![(1 + second / 100, 1000)]));
        assert!(!stalls(|_| vec![(0, 1), (5, 5)]));
    }

    #[test]
    fn a_copy_that_stands_still_fails_even_while_the_guest_writes() {
        assert!(stalls(|_| vec![(999, 1000)]));
        assert!(stalls(|second| vec![(5, 1000 + second)]));
        assert!(stalls(|second| vec![(5, 1000), (second, second)]));
    }

    #[test]
    fn neither_a_copy_nor_a_pivot_waits_forever_for_a_hung_libvirt() {
        require!(is_installed("virsh") || skip("virsh is not installed"));
        let dir = TestDir::new("hung");
        let socket = dir.join("socket");
        let _never_accepts = UnixListener::bind(&socket).unwrap();
        let uri = format!("test+unix:///default?socket={}", socket.display());
        let domain = Libvirt::new(&uri).domain("web");
        let copy = simulated(|| domain.copy_and_pivot("vda", "<disk/>", None, Command::spawn));
        assert!(copy.unwrap_err().to_string().starts_with("no progress"));
        let pivot = simulated(|| domain.pivot(&["vda".to_owned()], true, None, &[]));
        assert!(matches!(pivot, Err(LibvirtError::TimedOut { .. })));
    }

    #[test]
    fn a_copy_fails_if_libvirt_falls_silent_while_the_target_is_zeroed() {
        assert!(stalls(|_| Vec::from_iter(newest_sample(
            Some((0, 1)),
            Err(LibvirtError::Incomplete)
        ))));
    }
}
