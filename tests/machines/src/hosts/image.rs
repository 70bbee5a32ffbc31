//! The root image of a Debian release, with what a KVM host needs but without twinblk. It is built once, and again
//! when its recipe changes.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use xtask::cache::{self, cached};
use xtask::run;

use super::error::{Error, Result, at, succeed};
use super::machine::Machine;
use super::network::{self, Node};
use super::qemu::Qemu;
use super::wait;

/// Debian 12 and 13.
pub(super) const SUITES: [&str; 2] = ["bookworm", "trixie"];

const BOOTSTRAP: &str = include_str!("bootstrap.sh");
const CONFIGURE: &str = include_str!("configure.sh");
const AGENT: &str = include_str!("agent.sh");

/// Fills the caches of libvirt and AppArmor, and leaves no identity behind.
const FIRST_BOOT: &str = "systemctl is-system-running --wait
    virsh domcapabilities --virttype qemu > /dev/null
    : > /etc/machine-id
    rm -rf /var/log/journal/*";

#[derive(Clone)]
pub(super) struct Image {
    suite: &'static str,
    dir: PathBuf,
}

impl Image {
    pub(super) fn new(dir: &Path, suite: &'static str) -> Self {
        let dir = dir.to_owned();
        Self { suite, dir }
    }

    pub(super) fn root_disk(&self) -> PathBuf {
        self.dir.join("root.img")
    }

    pub(super) fn kernel(&self) -> PathBuf {
        self.dir.join("vmlinuz")
    }

    fn tree(&self) -> PathBuf {
        self.dir.join("tree")
    }

    /// Builds what is missing or stale.
    pub(super) fn build(&self) -> Result<()> {
        let mut files = network::image_files();
        files.push(("usr/local/lib/agent.sh".to_owned(), AGENT.to_owned()));
        let recipe = format!("{BOOTSTRAP}{CONFIGURE}{FIRST_BOOT}{files:?}");
        cached(&self.root_disk(), &recipe, || {
            if run::output(Command::new("id").arg("-u")).is_none_or(|id| id.trim() != "0") {
                return Err(Error::Unexpected("only root can build an image".into()));
            }
            fs::create_dir_all(&self.dir).map_err(at(&self.dir))?;
            cached(&self.tree(), BOOTSTRAP, || self.bootstrap())?;
            self.configure(&files)?;
            self.pack()?;
            self.boot_once()
        })
    }

    fn bootstrap(&self) -> Result<()> {
        let log = self.dir.join("bootstrap.log");
        println!("installing Debian {}; see {}", self.suite, log.display());
        let file = File::create(&log).map_err(at(&log))?;
        let mut script = Command::new("sh");
        script.args(["-c", BOOTSTRAP, "bootstrap.sh", self.suite]);
        script.arg(self.tree()).arg(mirror()?);
        script.stderr(file.try_clone().map_err(at(&log))?);
        succeed(script.stdout(file)).map_err(|_| Error::Unexpected("bootstrap.sh failed".into()))
    }

    fn configure(&self, files: &[(String, String)]) -> Result<()> {
        for (name, text) in files {
            let path = self.tree().join(name);
            fs::write(&path, text).map_err(at(&path))?;
        }
        let mut chroot = Command::new("chroot");
        succeed(chroot.arg(self.tree()).args(["sh", "-c", CONFIGURE]))
    }

    fn pack(&self) -> Result<()> {
        let link = self.tree().join("vmlinuz");
        fs::copy(&link, self.kernel()).map_err(at(&link))?;
        make_filesystem(&self.tree(), &self.root_disk(), "4G")
    }

    /// The first boot takes much longer than later ones. This pays for it once, not on each machine in each run.
    fn boot_once(&self) -> Result<()> {
        println!("booting the new image once");
        let dir = self.dir.join("new");
        let machine = Machine::new(&dir, Node::KvmA);
        Qemu::kill_all(&[&machine.qemu, &network::hub(&dir)])?;
        machine.create_disks(&self.root_disk())?;
        network::start_hub(&dir)?;
        let booted = machine.power_on(self).and_then(|()| {
            machine.wait_for_agent()?;
            let reply = machine.execute(FIRST_BOOT, wait::TIMEOUT)?;
            reply.into_output(Node::KvmA, FIRST_BOOT)?;
            machine.shut_down("poweroff")
        });
        Qemu::kill_all(&[&machine.qemu, &network::hub(&dir)])?;
        booted?;
        let mut commit = Command::new("qemu-img");
        succeed(commit.args(["commit", "-q"]).arg(machine.root_disk()))?;
        Ok(cache::remove(&dir)?)
    }
}

/// Makes an ext4 image with the files of a directory.
pub(super) fn make_filesystem(from: &Path, image: &Path, size: &str) -> Result<()> {
    File::create(image).map_err(at(image))?;
    let mut mke2fs = Command::new("mke2fs");
    // Otherwise each machine would spend its time on the inode tables.
    mke2fs.args(["-q", "-t", "ext4", "-E", "lazy_itable_init=0", "-d"]);
    succeed(mke2fs.arg(from).arg(image).arg(size))
}

/// The Debian mirror that this machine's apt uses.
fn mirror() -> Result<String> {
    let mut apt = Command::new("apt-get");
    apt.args(["indextargets", "--format", "$(LABEL)|$(REPO_URI)"]);
    let targets = run::output(&mut apt).unwrap_or_default();
    let mirror = targets.lines().find_map(|it| it.strip_prefix("Debian|"));
    let hint = "apt knows no Debian mirror: add one to its sources, then run `apt-get update`";
    mirror
        .map(str::to_owned)
        .ok_or_else(|| Error::Unexpected(hint.to_owned()))
}
