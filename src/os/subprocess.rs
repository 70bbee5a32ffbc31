//! Starts programs other than the daemon itself: hooks, `twinadm` and what that calls, and `virsh event`.
//!
//! They are started through the daemon's executable, which first resets four things that a child would inherit.
//! SIGTERM and other signals are blocked in all threads of the daemon, so `timeout` in a hook could not end
//! anything. The daemon's OOM score would make the kernel spare the hook and kill guests instead, and with its nice
//! value the hook would compete with guests' I/O. And as an I/O flusher, a guest's QEMU could not free memory by
//! writing pages out.
//!
//! So this file has two sides. The `command` functions build a command line that runs the daemon's executable as this
//! *launcher*. The `main` functions are the launcher: they do the resets, and then execute the program.

use std::ffi::{CStr, OsStr, OsString};
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitCode};
use std::time::Duration;

use nix::poll::PollTimeout;
use nix::sys::prctl::{set_name, set_pdeathsig};
use nix::sys::signal::{SigSet, Signal};
use replicator::io::pidfd::PidFd;
use twinblk_host::program::reset_nice_value;

use super::emergency_log;

/// First argument of a daemon process that will replace itself with another program.
pub const LAUNCH: &str = "--launch";

/// Like [`LAUNCH`], for a program that must not outlive the daemon.
pub const LAUNCH_TIED: &str = "--launch-tied";

/// Like [`LAUNCH`], for a program that gets a session and a cgroup of its own.
pub const LAUNCH_IN: &str = "--launch-in";

/// Exit code that a shell returns for a program that cannot be run.
const CANNOT_RUN: u8 = 126;

/// Begins the line that the launcher prints if the kernel refuses the program. The exit code does not tell that from a
/// failure of the program itself.
const EXEC_FAILED: &str = "twinblk-launch: ";

/// Stands between the program and the error in that line.
const CAUSE: &str = " cannot be run: ";

/// Why the program was not started, if `line` is the launcher's report of that.
pub fn parse_launch_failure(line: &str) -> Option<&str> {
    let report = line.strip_prefix(EXEC_FAILED)?;
    Some(report.rsplit_once(CAUSE).map_or(report, |(_, cause)| cause))
}

/// A command that starts `program` with the signal mask and OOM score that a service manager would give it.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    launcher_command(LAUNCH, program.as_ref())
}

/// Like [`command`], but the kernel kills the program when the thread that spawns it ends, even if the daemon was
/// killed.
pub fn tied_command(program: impl AsRef<OsStr>) -> Command {
    launcher_command(LAUNCH_TIED, program.as_ref())
}

/// Like [`command`], but the program and all its children are in a new session, and in the cgroup that has this
/// `cgroup.procs`, unless the path is empty. The caller must not set a process group.
pub fn command_in(cgroup_procs: &Path, program: impl AsRef<OsStr>) -> Command {
    let mut command = launcher_command(LAUNCH_IN, cgroup_procs.as_os_str());
    command.arg(program);
    command
}

fn launcher_command(task: &str, program: &OsStr) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("twinblk-launch").arg(task).arg(program);
    command
}

/// Names a process that was started as `/proc/self/exe`, which `ps` and the journal would call `exe`. The kernel keeps
/// 15 bytes of the name.
pub fn name_process(name: &CStr) {
    // The process works without its name, too.
    set_name(name).ok();
}

/// Waits for a child to end, at most `time_limit`. Returns whether it has ended; it still has to be collected.
pub fn ends_within(child: &Child, time_limit: Duration) -> bool {
    let timeout = PollTimeout::try_from(time_limit).unwrap_or(PollTimeout::MAX);
    let process = i32::try_from(child.id()).map(PidFd::open);
    matches!(process, Ok(Ok(process)) if process.wait(timeout))
}

/// What `main` does in a process started with [`LAUNCH_TIED`].
pub fn main_tied(arguments: &[OsString]) -> ExitCode {
    // This stays in effect when the process becomes the program.
    set_pdeathsig(Signal::SIGKILL).ok();
    main(arguments)
}

/// What `main` does in a process started with [`LAUNCH_IN`].
pub fn main_in(arguments: &[OsString]) -> ExitCode {
    let Some((cgroup_procs, arguments)) = arguments.split_first() else {
        return main(arguments);
    };
    // A process group of the daemon's session is orphaned when the daemon ends. If the guest is stopped then, the
    // kernel sends it SIGHUP, at which QEMU exits.
    nix::unistd::setsid().ok();
    // Writing 0 moves the calling process into the cgroup. If that fails, the program runs anyway.
    fs::write(cgroup_procs, "0").ok();
    main(arguments)
}

/// What `main` does in a process started with [`LAUNCH`]: it becomes the program named by `arguments`.
pub fn main(arguments: &[OsString]) -> ExitCode {
    let Some((program, arguments)) = arguments.split_first() else {
        emergency_log::say("error: no program to become\n");
        return ExitCode::from(CANNOT_RUN);
    };
    // Reset the I/O flusher flag, the signal mask, the OOM score and the nice value. The program runs even if that
    // fails.
    rustix::process::configure_io_flusher_behavior(false).ok();
    SigSet::empty().thread_set_mask().ok();
    fs::write("/proc/self/oom_score_adj", "0").ok();
    reset_nice_value(std::process::id());
    let error = Command::new(program).args(arguments).exec();
    emergency_log::say(&format!(
        "{EXEC_FAILED}{}{CAUSE}{error}\n",
        program.display()
    ));
    ExitCode::from(CANNOT_RUN)
}
