//! A small emulated machine in which the real programs run a story, for tests that need their own kernel.
//!
//! ```text
//! Debian packages → tree → initramfs (+ our programs, + story.sh) → QEMU → its console, judged by two lines
//! ```

mod initramfs;
mod tree;

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::channel;
use std::time::Duration;

use xtask::kernel::Kernel;
use xtask::report::now;
use xtask::{Outcome, Result, at, plan, run};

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
    /// The story finds them in `/udev-rules`.
    pub(crate) udev_rules: &'static [&'static str],
}

/// Boots the machine and runs its story; returns whether it succeeded.
pub(crate) fn play(machine: &Machine, is_release: bool) -> Outcome {
    let profile = if is_release { "release" } else { "sim" };
    let build = || match is_release {
        true => plan::build_release(),
        false => run::passes(&mut run::cargo(plan::BUILD_CHECKED)),
    };
    let programs = match std::env::var_os("TWINBLK_TEST_PROGRAMS") {
        Some(built) => PathBuf::from(built),
        None if build()? => run::target_dir().join(profile),
        None => return Ok(false),
    };
    let image = Image::make(machine, &programs, &[])?;
    let mut command = image.qemu("host", "")?;
    listen(&mut command, machine.limit, |_| {})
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
        for (program, package) in [
            ("qemu-system-x86_64", "qemu-system-x86"),
            ("strip", "binutils"),
        ] {
            if !run::has_program(program) {
                return Err(format!("{program} is missing: apt-get install {package}").into());
            }
        }
        if !machine.kernel.fetch()? {
            return Err("there is no kernel for the guest: it comes from Debian's archive".into());
        }
        let tree = tree::fetch(&run::target_dir().join("tools/lvm-guest"), machine.packages)?;
        let kernel = machine.kernel.image();
        let image = Self {
            machine,
            kernel: kernel.ok_or("the guest's kernel has no image")?,
            dir: run::target_dir().join("tools").join(machine.name),
        };
        println!("kernel: {}", tree::sum(&image.kernel)?);
        fs::create_dir_all(&image.dir).map_err(at(&image.dir))?;
        let mut all = Vec::from(OWN.map(|name| (name, programs.join(name))));
        all.extend_from_slice(more);
        let root = initramfs::make(&tree, &all, machine, &image.dir)?;
        let initrd = image.dir.join(INITRD);
        fs::write(&initrd, root).map_err(at(&initrd))?;
        Ok(image)
    }

    pub(crate) fn disk(&self, host: &str, name: &str) -> PathBuf {
        self.dir.join(format!("{host}-{name}"))
    }

    /// Makes new disks, and the command that boots a machine with them. Its story finds `host` in `$host`, and the
    /// `NAME=VALUE` words of `variables` likewise.
    pub(crate) fn qemu(&self, host: &str, variables: &str) -> Result<Command> {
        let mut command = Command::new("qemu-system-x86_64");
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
            let new = File::create(&disk).and_then(|file| file.set_len(DISK_LEN));
            new.map_err(at(&disk))?;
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

/// Prints the console of the machine and shows each line to `watch`; returns the result that the story reports.
pub(crate) fn listen(
    command: &mut Command,
    limit: Duration,
    mut watch: impl FnMut(&str),
) -> Outcome {
    let begun = now();
    let guest = command.spawn().map_err(|error| error.to_string())?;
    let mut guest = Ended(guest);
    let console = guest.0.stdout.take().ok_or("QEMU has no output")?;
    let (sender, lines) = channel();
    std::thread::spawn(move || {
        for line in BufReader::new(console).split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line).trim_end().to_owned();
            if sender.send(line).is_err() {
                return;
            }
        }
    });
    let mut passed = None;
    loop {
        let left = limit.saturating_sub(begun.elapsed());
        let Ok(line) = lines.recv_timeout(left) else {
            break;
        };
        println!("{:5.1}  {line}", begun.elapsed().as_secs_f32());
        watch(&line);
        match line.as_str() {
            PASSED => passed = passed.or(Some(true)),
            _ if line.starts_with(FAILED) => passed = Some(false),
            _ => {}
        }
    }
    passed.ok_or_else(|| "the guest came to no end".into())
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
