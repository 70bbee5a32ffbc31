//! The root image of a Debian release, with what a KVM host needs but without twinblk. It is built once, and again
//! when its recipe changes.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use xtask::{debian, files, run};

use super::machine::Machine;
use super::network::{self, Node};
use super::qemu::Qemu;
use super::wait;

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

    /// Builds what is missing or stale.
    pub(super) fn build(&self) -> Result<()> {
        let mut files = network::image_files();
        files.push(("usr/local/lib/agent.sh".to_owned(), AGENT.to_owned()));
        let recipe = format!("{BOOTSTRAP}{CONFIGURE}{FIRST_BOOT}{files:?}");
        files::cached(&self.root_disk(), &recipe, || {
            ensure!(run::is_root(), "only root can build an image");
            let tree = self.dir.join("tree");
            debian::bootstrap(BOOTSTRAP, self.suite, &tree)?;
            for (name, text) in &files {
                files::write(tree.join(name), text)?;
            }
            run::tool("chroot", &[&tree, &"sh", &"-c", &CONFIGURE])?;
            files::copy(tree.join("vmlinuz"), self.kernel())?;
            make_filesystem(&tree, &self.root_disk(), "4G")?;
            self.boot_once()
        })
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
        run::tool("qemu-img commit -q", &[&machine.root_disk()])?;
        files::remove(&dir)
    }
}

/// Makes an ext4 image with the files of a directory.
pub(super) fn make_filesystem(from: &Path, image: &Path, size: &str) -> Result<()> {
    files::create(image)?;
    // Otherwise each machine would spend its time on the inode tables.
    let mke2fs = "mke2fs -q -t ext4 -E lazy_itable_init=0 -d";
    run::tool(mke2fs, &[&from, &image, &size]).map(drop)
}
