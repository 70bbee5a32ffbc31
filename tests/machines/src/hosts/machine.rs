//! One emulated machine: its hardware, its disks and its power switch.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use xtask::{at, files, run};

use super::console::{self, Reply};
use super::image::Image;
use super::network::{self, Node};
use super::qemu::Qemu;
use super::{payload, wait};

/// The disk for the volume group, as the machine sees it.
pub(super) const DATA_DISK: &str = "/dev/disk/by-id/virtio-data";

const DATA_DISK_LEN: u64 = 1 << 30;

/// How long a booting machine is given to answer one request.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Machine {
    node: Node,
    dir: PathBuf,
    pub(super) qemu: Qemu,
}

impl Machine {
    /// The machine whose files are in `dir`. It may be running already.
    pub(super) fn new(dir: &Path, node: Node) -> Self {
        Self {
            node,
            dir: dir.to_owned(),
            qemu: Qemu::new(dir.join(format!("{node}.pid"))),
        }
    }

    fn file(&self, extension: &str) -> PathBuf {
        self.dir.join(format!("{}.{extension}", self.node))
    }

    /// What this machine has changed of the image.
    pub(super) fn root_disk(&self) -> PathBuf {
        self.file("qcow2")
    }

    pub(super) fn data_disk(&self) -> PathBuf {
        self.file("data")
    }

    /// What was sent to its second serial port, which belongs to the guest.
    pub(super) fn guest_log(&self) -> PathBuf {
        self.file("guest")
    }

    /// Gives it a processor whose virtualisation QEMU emulates. That serves guests with a BIOS; OVMF ends the machine.
    pub(super) fn enable_kvm(&self) -> Result<()> {
        files::write(self.file("kvm"), "")
    }

    /// Gives it a further card, whose only use is that this port of loopback leads to its sshd.
    pub(super) fn forward_ssh(&self, port: u16) -> Result<()> {
        files::write(self.file("ssh"), port.to_string())
    }

    /// Its root disk starts as `base`: the raw image, or the root disk of another machine.
    pub(super) fn create_disks(&self, base: &Path) -> Result<()> {
        files::create(self.data_disk())?.set_len(DATA_DISK_LEN)?;
        let is_overlay = base.extension().is_some_and(|ending| ending == "qcow2");
        let format = if is_overlay { "qcow2" } else { "raw" };
        let create = "qemu-img create -q -f qcow2 -F";
        run::tool(create, &[&format, &"-b", &base, &self.root_disk()]).map(drop)
    }

    pub(super) fn power_on(&self, image: &Image) -> Result<()> {
        let node = self.node;
        // The second line is for speed under emulation.
        let mut kernel = format!(
            "root=/dev/nvme0n1 rootwait ro console=ttyS0 quiet systemd.hostname={node} \
             tsc=reliable no_timer_check mitigations=off cryptomgr.notests init_on_alloc=0 norandmaps nowatchdog systemd.ssh_auto=no"
        );
        if !node.is_host() {
            kernel += " systemd.mask=libvirtd.service systemd.mask=libvirt-guests.service";
        }
        let has_kvm = self.file("kvm").exists();
        if has_kvm {
            // udev's first pass leaves processors out.
            kernel += " modules_load=kvm_amd";
        }
        let path = |path: PathBuf| path.display().to_string();
        let log = |id, file| format!("file,id={id},append=on,path={}", path(file));
        // A power cut kills QEMU, not this machine, so QEMU's own syncs would only cost time.
        let drive = |id, format, file| {
            let file = path(file);
            format!("if=none,id={id},format={format},cache=unsafe,discard=unmap,file={file}")
        };
        let agent = path(self.file("agent"));
        let agent = format!("socket,id=agent,server=on,wait=off,path={agent}");
        // libvirt refuses to migrate between hosts with the same one.
        let uuid = format!("7b1c0de0-0000-4000-8000-{:012}", node.number());
        let mut options = vec![
            ("-machine", "pc,accel=tcg".to_owned()),
            ("-cpu", if has_kvm { "EPYC" } else { "Westmere" }.to_owned()),
            ("-m", if node.is_host() { "1536" } else { "512" }.to_owned()),
            ("-uuid", uuid),
            ("-kernel", path(image.kernel())),
            ("-append", kernel),
            ("-device", "virtio-rng-pci".to_owned()),
            ("-chardev", log("boot", self.file("console"))),
            ("-serial", "chardev:boot".to_owned()),
            ("-chardev", log("guest", self.guest_log())),
            ("-serial", "chardev:guest".to_owned()),
            ("-chardev", agent),
            ("-device", "virtio-serial-pci,max_ports=2".to_owned()),
            ("-device", "virtconsole,chardev=agent".to_owned()),
            // Debian's cloud kernel has this driver built in, so the machine boots without an initramfs.
            ("-drive", drive("root", "qcow2", self.root_disk())),
            ("-device", "nvme,drive=root,serial=root".to_owned()),
            ("-drive", drive("data", "raw", self.data_disk())),
            ("-device", virtio_disk("data")),
        ];
        let payload = payload::disk(&self.dir);
        if payload.exists() {
            options.push(("-drive", drive("payload", "raw", payload) + ",readonly=on"));
            options.push(("-device", virtio_disk("payload")));
        }
        options.extend(network::cards(&self.dir, node));
        if let Ok(port) = files::text(self.file("ssh")) {
            let cable = format!(
                "user,id=ssh,restrict=on,ipv6=off,hostfwd=tcp:127.0.0.1:{port}-10.0.2.15:22"
            );
            let card = "virtio-net-pci,netdev=ssh,romfile=,mac=52:54:00:00:03:00";
            options.extend([("-netdev", cable), ("-device", card.to_owned())]);
        }
        self.qemu.start(&options)
    }

    pub(super) fn execute(&self, script: &str, timeout: Duration) -> Result<Reply> {
        if !self.qemu.is_running() {
            bail!("{} is off; the step `boot` starts anew", self.node);
        }
        let socket = self.file("agent");
        console::execute(&socket, script, timeout).map_err(at(&socket))
    }

    /// Waits until it runs commands. Its services may still be starting.
    pub(super) fn wait_for_agent(&self) -> Result<()> {
        wait::until(&format!("{} has booted", self.node), || {
            Ok(self.execute("true", PING_TIMEOUT)?.exit.map(drop))
        })
    }

    /// Has systemd reboot or power off (`action`), and waits for it. After either the machine is off.
    pub(super) fn shut_down(&self, action: &str) -> Result<()> {
        // The reply may be lost with the agent.
        self.execute(&format!("systemctl --no-block {action}"), wait::TIMEOUT)?;
        self.wait_until_off()
    }

    pub(super) fn wait_until_off(&self) -> Result<()> {
        wait::until(&format!("{} is off", self.node), || {
            Ok((!self.qemu.is_running()).then_some(()))
        })
    }
}

fn virtio_disk(id: &str) -> String {
    format!("virtio-blk-pci,drive={id},serial={id}")
}
