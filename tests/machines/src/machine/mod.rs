//! A small emulated machine in which the real programs run a story, for tests that need their own kernel.
//!
//! ```text
//! Debian packages → tree → initramfs (+ our programs, + story.sh) → QEMU → its console, judged by two lines
//! ```

mod initramfs;
mod tree;

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::channel;
use std::time::Duration;

use anyhow::{Context, bail};
use xtask::kernel::Kernel;
use xtask::report::now;
use xtask::{Outcome, Result, files, plan, run};

pub(crate) const QEMU: &str = "qemu-system-x86_64";

/// The lines by which a story reports its result.
const PASSED: &str = "STORY PASSED";
const FAILED: &str = "STORY FAILED";

/// Bytes of each disk, which is a sparse file.
const DISK_LEN: u64 = 1 << 30;

/// The programs of twinblk.
const OWN: [&str; 3] = ["twinblkd", "twinblk-arbitrator", "twinadm"];
/// The file of the root filesystem.
const INITRD: &str = "initramfs";

/// A machine and its story.
pub(crate) struct Machine {
    /// The verb of `xtask`, and the directory of its files.
    pub(crate) name: &'static str,
    /// The shell script that runs in the machine. `common.sh` has functions for it.
    pub(crate) story: &'static str,
    pub(crate) kernel: &'static Kernel,
    /// Modules to load after those for the disks, in this order. Blanks separate several.
    pub(crate) modules: &'static [&'static str],
    pub(crate) disks: &'static [&'static str],
    /// Further arguments of QEMU.
    pub(crate) hardware: &'static str,
    /// Further arguments of the kernel.
    pub(crate) command_line: &'static str,
    /// How long the story may take: a machine that hangs must not block the run.
    pub(crate) limit: Duration,
    /// Its packages from Debian, and their programs, beyond those of every machine.
    pub(crate) packages: &'static [&'static str],
    pub(crate) programs: &'static [&'static str],
    /// Files and directories of these packages that must be at their usual places, such as plug-ins.
    pub(crate) paths: &'static [&'static str],
    /// The story finds them in `/udev-rules`.
    pub(crate) udev_rules: &'static [&'static str],
}

/// Boots the machine and runs its story; returns whether it succeeded.
pub(crate) fn play(machine: &Machine, is_release: bool) -> Outcome {
    let programs = match std::env::var_os("TWINBLK_TEST_PROGRAMS") {
        Some(built) => PathBuf::from(built),
        None if is_release => plan::build_release()?,
        None => {
            run::succeed(&mut run::cargo(plan::BUILD_CHECKED))?;
            run::target_dir().join("sim")
        }
    };
    let image = Image::make(machine, &programs, &[])?;
    listen(&mut image.qemu("host", "")?, machine.limit).map(|_| true)
}

/// What machines boot from, and their disks. The files are removed when this is dropped.
pub(crate) struct Image<'a> {
    machine: &'a Machine,
    kernel: PathBuf,
    /// The working directory of each QEMU.
    pub(crate) dir: PathBuf,
}

impl<'a> Image<'a> {
    /// `programs` is the directory of twinblk's programs; `more` are further programs, by name and path.
    pub(crate) fn make(
        machine: &'a Machine,
        programs: &Path,
        more: &[(&str, PathBuf)],
    ) -> Result<Self> {
        run::require(&[(QEMU, "qemu-system-x86"), ("strip", "binutils")])?;
        let image = Self {
            machine,
            kernel: machine.kernel.fetch()?,
            dir: files::dir(run::target_dir().join("tools").join(machine.name))?,
        };
        let tree = tree::fetch(machine.packages)?;
        print!("{}", run::tool("sha256sum", &[&image.kernel])?);
        let mut all = Vec::from(OWN.map(|name| (name, programs.join(name))));
        all.extend_from_slice(more);
        let root = initramfs::make(&tree, &all, machine, &image.dir)?;
        files::write(image.dir.join(INITRD), root)?;
        Ok(image)
    }

    pub(crate) fn disk(&self, host: &str, name: &str) -> PathBuf {
        self.dir.join(format!("{host}-{name}"))
    }

    /// Makes new disks, and the command that boots a machine with them. Its story finds `host` in `$host`, and the
    /// `NAME=VALUE` words of `variables` likewise.
    pub(crate) fn qemu(&self, host: &str, variables: &str) -> Result<Command> {
        let mut command = Command::new(QEMU);
        let usual = "-accel tcg,thread=multi -machine q35 -m 1280 -nodefaults -display none";
        command.args(usual.split(' ')).args(["-serial", "stdio"]);
        command.args(self.machine.hardware.split(' '));
        command.arg("-kernel").arg(&self.kernel);
        command.args(["-initrd", INITRD]).current_dir(&self.dir);
        let usual = "console=ttyS0 quiet tsc=reliable clocksource=tsc no_timer_check";
        let own = self.machine.command_line;
        command.args(["-append", &format!("{usual} host={host} {variables} {own}")]);
        for (index, name) in self.machine.disks.iter().enumerate() {
            let disk = self.disk(host, name);
            files::create(&disk)?.set_len(DISK_LEN)?;
            // The disks are deleted afterwards, so it does not matter what a power loss of the host would
            // destroy.
            let drive = format!(
                "if=virtio,index={index},format=raw,cache=unsafe,discard=unmap,file={}",
                disk.display()
            );
            command.arg("-drive").arg(drive);
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        Ok(command)
    }
}

impl Drop for Image<'_> {
    fn drop(&mut self) {
        // What is left over is replaced by the next run.
        fs::remove_dir_all(&self.dir).ok();
    }
}

/// Runs a machine, and prints its console as it comes. Returns all of it if the story reports its success.
pub(crate) fn listen(command: &mut Command, limit: Duration) -> Result<String> {
    let begun = now();
    let mut guest = Ended(command.spawn()?);
    let console = guest.0.stdout.take().context("QEMU has no output")?;
    let (sender, lines) = channel();
    let mut console = BufReader::new(console).split(b'\n').map_while(Result::ok);
    std::thread::spawn(move || console.try_for_each(|line| sender.send(line)));
    let mut all = Vec::new();
    while let Ok(line) = lines.recv_timeout(limit.saturating_sub(begun.elapsed())) {
        let line = String::from_utf8_lossy(&line).trim_end().to_owned();
        println!("{:5.1}  {line}", begun.elapsed().as_secs_f32());
        all.push(line);
    }
    match all.iter().find(|line| line.starts_with(FAILED)) {
        Some(failure) => bail!("{failure}"),
        None if all.iter().any(|line| line == PASSED) => Ok(all.join("\n")),
        None => bail!("the guest came to no end"),
    }
}

/// A machine that is ended when this is dropped.
pub(crate) struct Ended(pub(crate) Child);

impl Drop for Ended {
    fn drop(&mut self) {
        // If it has ended by itself, `kill` fails, and it is only waited for.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}
