//! A QEMU process that outlives this program, so that steps can be run one by one.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use xtask::run;

use super::wait;

pub(super) struct Qemu {
    pid_file: PathBuf,
}

impl Qemu {
    pub(super) fn new(pid_file: PathBuf) -> Self {
        Self { pid_file }
    }

    /// Starts it with these options, and returns once it has opened its sockets.
    pub(super) fn start(&self, options: &[(&str, String)]) -> Result<()> {
        let mut command = Command::new(crate::machine::QEMU);
        // A reboot ends the process, which is how it is noticed.
        command.args("-nodefaults -display none -no-reboot -daemonize -pidfile".split(' '));
        command.arg(&self.pid_file);
        for (option, value) in options {
            command.arg(option).arg(value);
        }
        // Its warnings are of interest only if it fails.
        run::output(&mut command).map(drop)
    }

    /// The id in the file, unless the process has ended: the id may belong to another one by now.
    fn pid(&self) -> Option<u32> {
        let pid = fs::read_to_string(&self.pid_file).ok()?;
        let pid = pid.trim().parse().ok()?;
        let arguments = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let own = self.pid_file.as_os_str().as_encoded_bytes();
        let mut arguments = arguments.split(|byte| *byte == 0);
        arguments.any(|it| it == own).then_some(pid)
    }

    pub(super) fn is_running(&self) -> bool {
        self.pid().is_some()
    }

    /// Kills these processes at the same moment, and waits until they have released their files.
    pub(super) fn kill_all(all: &[&Self]) -> Result<()> {
        let pids: Vec<u32> = all.iter().filter_map(|it| it.pid()).collect();
        if pids.is_empty() {
            return Ok(());
        }
        let mut kill = run::command("sh -c", &[&"kill -KILL \"$@\"", &"sh"]);
        run::succeed(kill.args(pids.iter().map(u32::to_string)))?;
        // A zombie has one thread and no files, but may never be reaped in a container.
        let threads = |pid| fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
        let files = |pid| fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count);
        wait::until("QEMU has ended", || {
            let ended = pids.iter().all(|&pid| threads(pid) <= 1 && files(pid) == 0);
            Ok(ended.then_some(()))
        })
    }
}
