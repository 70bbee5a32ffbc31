//! Durably changes which disks a domain has.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::process::{Child, Command, Stdio};

use super::{Libvirt, LibvirtError, reply, script};
use crate::program::{NO_TIMEOUT, Program};
use twinblk_control::guests::definition::without_address;

/// Runs the commands `$2` with the libvirt at `$1`, then `$3` whatever became of them. libvirt replaces a definition by a
/// rename, which it does not make durable.
///
/// Further arguments are a command that has to succeed before `$3`.
const PIVOT_SCRIPT: &str = r#"virsh --quiet --connect "$1" "$2"; status=$?
sync /etc/libvirt/qemu 2> /dev/null
(shift 3; "$@") || exit
[ -z "$3" ] || virsh --quiet --connect "$1" "$3"
exit $status"#;

impl Libvirt {
    /// Defines the domain as in `definition`.
    pub fn define(&self, definition: &str) -> Result<(), LibvirtError> {
        let program = self.program(&["define", "/dev/stdin"]).input(definition);
        reply("define", program.run(NO_TIMEOUT))?;
        sync_definitions();
        Ok(())
    }

    /// Adds the element `disk` to the running guest (`--live`) or to its definition (`--config`). It keeps its address
    /// unless that is taken there.
    pub fn attach(
        &self,
        scope: &str,
        uuid: &str,
        target: &str,
        disk: &str,
    ) -> Result<(), LibvirtError> {
        let attach =
            |disk: &str| self.change(&["attach-device", scope], &[uuid, "/dev/stdin"], disk);
        attach(disk).or_else(|error| {
            let anywhere = without_address(disk, target).filter(|it| it != disk);
            attach(&anywhere.ok_or(error)?)
        })?;
        sync_definitions();
        Ok(())
    }

    /// Bytes done and in total of the block job on a disk; `None` if it has no job.
    pub fn block_job(
        &self,
        domain: &str,
        target: &str,
    ) -> Result<Option<(u64, u64)>, LibvirtError> {
        let reply = self.ask(&["blockjob", "--raw"], &[domain, target])?;
        let number = |key| {
            reply
                .lines()
                .find_map(|it| it.trim().strip_prefix(key)?.parse().ok())
        };
        Ok(number("cur=").zip(number("end=")))
    }

    /// Switches disks to their mirrors, which are ready. `pauses`: the guest is paused meanwhile, so that it writes to no
    /// new disk before its definition durably names that, and leaves all old disks at one point in time. It stays
    /// paused if the command `before_resume` fails.
    ///
    /// This goes on if the program is killed, and keeps `lock` open until it has ended.
    pub fn pivot(
        &self,
        uuid: &str,
        targets: &[String],
        pauses: bool,
        lock: Option<File>,
        before_resume: &[OsString],
    ) -> Result<(), LibvirtError> {
        let if_pausing = |verb| Vec::from_iter(pauses.then(|| vec![verb, uuid]));
        let mut commands = if_pausing("suspend");
        commands.extend(
            targets
                .iter()
                .map(|it| vec!["blockjob", "--pivot", "--", uuid, it]),
        );
        let shell = Program::new("sh")
            .args(["-c", PIVOT_SCRIPT, "pivot", &self.uri])
            .args([commands, if_pausing("resume")].map(|it| script(&it, "; ")))
            .args(before_resume)
            .stdin(lock.map_or_else(Stdio::null, Stdio::from))
            .stdout(Stdio::null())
            .process_group();
        reply("blockjob", shell.run(NO_TIMEOUT)).map(drop)
    }

    /// Copies the disk of a running guest to `disk`, then lets the guest go on with that. If `spawn` lets SIGINT reach
    /// `virsh`, that cancels the copy, and the guest stays on its old disk.
    pub fn copy_and_pivot(
        &self,
        domain: &str,
        target: &str,
        disk: &str,
        progress: Option<Stdio>,
        spawn: fn(&mut Command) -> io::Result<Child>,
    ) -> Result<(), LibvirtError> {
        let running = self
            .program(&["blockcopy", "--xml", "/dev/stdin", "--reuse-external"])
            .args(["--transient-job", "--wait", "--pivot"])
            .args(progress.is_some().then_some("--verbose"))
            .args(["--", domain, target])
            .input(disk)
            .stdout(progress.unwrap_or_else(Stdio::null))
            .spawn_with(spawn);
        reply("blockcopy", running.and_then(|it| it.finish(NO_TIMEOUT))).map(drop)
    }
}

/// libvirt syncs the file of a definition, but not its name. Only the system instance has this directory.
fn sync_definitions() {
    File::open("/etc/libvirt/qemu")
        .and_then(|it| it.sync_all())
        .ok();
}
