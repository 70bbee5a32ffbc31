//! Collects a host's hardware and software versions from `/proc`, `/sys` and libvirt, for the report of `twinadm
//! qualify`.
//!
//! A reader needs them to judge the measurements: 300 commits a second are good for a hard disk, and poor for an SSD.
//! No serial number and no address is read. Whatever the host does not tell is `None`.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use twinblk_host::config::Config;
use twinblk_host::interfaces::{card_speed, cards, interface_with};
use twinblk_host::libvirt::Libvirt;
use twinblk_host::sysfs::{DEPTH_MAX, place_of, slaves, whole_device};
use twinblk_host::wait::Timeout;
use twinblk_host::{mounts, rpc};

use crate::client;
use crate::context::Context;

/// sysfs counts sectors of this size, whatever the disk's own are.
const SECTOR_LEN: u64 = 512;

/// Hardware and versions of one host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Hardware {
    pub node: String,
    /// Maker and model.
    pub machine: Option<String>,
    pub processor: Option<String>,
    /// Number of logical processors.
    pub processor_count: usize,
    pub memory_bytes: Option<u64>,
    pub distribution: Option<String>,
    pub kernel: Option<String>,
    /// Version of the running daemon.
    pub twinblk: Option<String>,
    pub libvirt: Option<String>,
    pub qemu: Option<String>,
    /// Whether `/dev/kvm` exists.
    pub has_kvm: bool,
    /// What lies between a volume and its disks, from the top, such as `ext4`, `LVM`, `dm-crypt`, `md raid1`.
    pub layers: Vec<String>,
    /// The disks below the pool.
    pub disks: Vec<Disk>,
    /// The interfaces with the node's addresses, in their order.
    pub links: Vec<Link>,
}

/// A disk as the kernel sees it; a hardware RAID is one disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Disk {
    /// The kernel's name, such as `sda`.
    pub name: String,
    pub model: Option<String>,
    pub firmware: Option<String>,
    pub size_bytes: Option<u64>,
    /// The kernel's flag. RAID controllers and emulators may set it whatever is behind them.
    pub is_rotational: Option<bool>,
    /// `write back` if the kernel sends it flushes, otherwise `write through`.
    pub write_cache: Option<String>,
}

/// A network interface that the cluster uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Link {
    pub interface: String,
    pub mtu: Option<u32>,
    /// The interface itself, or the cards below a bridge, bond or VLAN.
    pub cards: Vec<Card>,
}

/// A network card.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Card {
    pub driver: Option<String>,
    /// The negotiated speed.
    pub megabits_per_second: Option<u32>,
}

/// Describes this host, with the disks below `resource`, or below all resources if that does not exist.
pub(super) fn here(context: &Context, resource: &str) -> Hardware {
    let mut hardware = machine(Path::new("/"));
    (hardware.node, hardware.twinblk) = match client::query(context, rpc::version()) {
        Ok(daemon) => (daemon.node, Some(daemon.version)),
        _ => (context.local_node(), None),
    };
    if let Some(config) = context.usable_config() {
        hardware.add_configured(&config, resource);
    }
    hardware
}

/// Reads machine, processor, memory, distribution and kernel from the filesystem at `root`.
fn machine(root: &Path) -> Hardware {
    let text = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let cpuinfo = text("proc/cpuinfo");
    let memory = value_of(&text("proc/meminfo"), "MemTotal", ':');
    let kibibytes = memory.and_then(|text| text.strip_suffix(" kB")?.parse::<u64>().ok());
    let dmi = |name: &str| line_of(&root.join("sys/class/dmi/id").join(name));
    Hardware {
        machine: joined([dmi("sys_vendor"), dmi("product_name")]),
        processor: value_of(&cpuinfo, "model name", ':'),
        processor_count: cpuinfo
            .lines()
            .filter(|line| line.starts_with("processor"))
            .count(),
        memory_bytes: kibibytes.map(|kib| kib.saturating_mul(1024)),
        distribution: value_of(&text("etc/os-release"), "PRETTY_NAME", '='),
        kernel: line_of(&root.join("proc/sys/kernel/osrelease")),
        has_kvm: root.join("dev/kvm").exists(),
        ..Hardware::default()
    }
}

impl Hardware {
    /// Adds what the configuration points to: the versions of libvirt and QEMU, the cluster's network links, and the
    /// disks.
    fn add_configured(&mut self, config: &Config, resource: &str) {
        let id = config.node_id(&self.node).filter(|id| id.is_data());
        let Some((id, node)) = id.and_then(|id| Some((id, config.node(id)?))) else {
            return;
        };
        // Twice the usual timeout, since a libvirt that has just started first probes its QEMU.
        let libvirt = Libvirt::for_checks(node).with_timeout(Timeout::Query + Timeout::Query);
        let versions = libvirt.versions().unwrap_or_default();
        (self.libvirt, self.qemu) = (versions.libvirt, versions.qemu);
        let interfaces = node
            .addresses
            .iter()
            .filter_map(|address| interface_with(address.ip()));
        self.links = interfaces
            .map(|name| link(Path::new("/sys/class/net"), name))
            .collect();
        let exists = config.resource(resource).is_some();
        let resources = config
            .resources
            .iter()
            .filter(|it| !exists || it.name == resource);
        for volume in resources.flat_map(|resource| &resource.volumes) {
            if let Some(device) = self.device_below(&volume.replica(id).disk) {
                self.add_disks(&place_of(device), 0);
            }
        }
    }

    /// The device number of the block device `path`. For a file, that of the device which holds its filesystem; the
    /// filesystem is then added as a layer.
    fn device_below(&mut self, path: &Path) -> Option<u64> {
        let number = |path: &Path| {
            let found = fs::metadata(path).ok()?;
            found.file_type().is_block_device().then(|| found.rdev())
        };
        number(path).or_else(|| {
            let mount = mounts::holding(path)?;
            self.add_layer(mount.fs_type.clone());
            // Btrfs has a device number of its own, which names no disk.
            number(&mount.source).or(Some(mount.device))
        })
    }

    /// Adds the layers and the physical disks below the block device at `sysfs_dir`, recursively.
    fn add_disks(&mut self, sysfs_dir: &Path, depth: usize) {
        let Some(sysfs_dir) = whole_device(sysfs_dir) else {
            return;
        };
        if let Some(layer) = layer(&sysfs_dir) {
            self.add_layer(layer);
        }
        let mut below = slaves(&sysfs_dir);
        below.sort();
        for lower in below.iter().filter(|_| depth < DEPTH_MAX) {
            self.add_disks(lower, depth + 1);
        }
        let disk = below.is_empty().then(|| disk(&sysfs_dir));
        if let Some(disk) = disk.filter(|disk| !self.disks.contains(disk)) {
            self.disks.push(disk);
        }
    }

    fn add_layer(&mut self, layer: String) {
        if !self.layers.contains(&layer) {
            self.layers.push(layer);
        }
    }
}

/// The kind of an md or device-mapper device; `None` for any other device.
fn layer(sysfs_dir: &Path) -> Option<String> {
    if let Some(level) = line_of(&sysfs_dir.join("md/level")) {
        return Some(format!("md {level}"));
    }
    let name = match line_of(&sysfs_dir.join("dm/uuid"))?.split('-').next()? {
        "LVM" => "LVM",
        "CRYPT" => "dm-crypt",
        "mpath" => "multipath",
        _ => "device-mapper",
    };
    Some(name.to_owned())
}

fn disk(sysfs_dir: &Path) -> Disk {
    let line = |name: &str| line_of(&sysfs_dir.join(name));
    // Every SATA disk is made by "ATA", and virtio gives a number.
    let vendor =
        line("device/vendor").filter(|vendor| vendor != "ATA" && !vendor.starts_with("0x"));
    let sectors = line("size").and_then(|size| size.parse::<u64>().ok());
    let model = joined([vendor, line("device/model")]);
    Disk {
        name: name_of(sysfs_dir),
        firmware: line("device/firmware_rev").or_else(|| line("device/rev")),
        size_bytes: sectors.map(|sectors| sectors.saturating_mul(SECTOR_LEN)),
        // A virtual disk has no model, and claims to rotate whatever is behind it.
        is_rotational: model
            .as_ref()
            .and(line("queue/rotational"))
            .map(|flag| flag == "1"),
        model,
        write_cache: line("queue/write_cache"),
    }
}

fn link(interfaces: &Path, interface: String) -> Link {
    let sysfs_dir = interfaces.join(&interface);
    Link {
        interface,
        mtu: line_of(&sysfs_dir.join("mtu")).and_then(|mtu| mtu.parse().ok()),
        cards: cards(&sysfs_dir)
            .iter()
            .map(|sysfs_dir| card(sysfs_dir))
            .collect(),
    }
}

fn card(sysfs_dir: &Path) -> Card {
    let driver = fs::read_link(sysfs_dir.join("device/driver"));
    Card {
        driver: driver.ok().map(|path| name_of(&path)),
        megabits_per_second: card_speed(sysfs_dir),
    }
}

/// The value of the first line with this key, without quotes.
fn value_of(text: &str, key: &str, separator: char) -> Option<String> {
    let mut pairs = text.lines().filter_map(|line| line.split_once(separator));
    let (_, value) = pairs.find(|(name, _)| name.trim() == key)?;
    Some(value.trim().trim_matches(['"', '\'']).to_owned())
}

fn joined(words: [Option<String>; 2]) -> Option<String> {
    words
        .into_iter()
        .flatten()
        .reduce(|left, right| format!("{left} {right}"))
}

fn line_of(path: &Path) -> Option<String> {
    let line = fs::read_to_string(path).ok()?.trim().to_owned();
    (!line.is_empty()).then_some(line)
}

fn name_of(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use test_common::TestDir;

    use super::*;

    /// Each line is `FILE: TEXT` or `LINK -> TARGET`.
    fn tree(lines: &str) -> TestDir {
        let root = TestDir::new("hardware");
        let made = |name: &str| {
            let path = root.join(name.trim());
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            path
        };
        for line in lines.lines() {
            if let Some((name, target)) = line.split_once(" -> ") {
                symlink(root.join(target), made(name)).unwrap();
            } else {
                let (name, text) = line.split_once(": ").unwrap();
                fs::write(made(name), text.replace('|', "\n") + "\n").unwrap();
            }
        }
        root
    }

    #[test]
    fn a_machine_is_described_as_far_as_it_tells() {
        let root = tree(
            "proc/cpuinfo: processor\t: 0|model\t: 1|model name\t: EPYC 7313P|processor\t: 1
             proc/meminfo: MemTotal:       2048 kB|MemFree: 1 kB
             etc/os-release: NAME=Debian|PRETTY_NAME=\"Debian 13\"
             sys/class/dmi/id/product_name: ProLiant",
        );
        let found = machine(&root);
        let expected = Hardware {
            machine: Some("ProLiant".to_owned()),
            processor: Some("EPYC 7313P".to_owned()),
            processor_count: 2,
            memory_bytes: Some(2 << 20),
            distribution: Some("Debian 13".to_owned()),
            ..Hardware::default()
        };
        assert_eq!(found, expected);
    }

    #[test]
    fn each_disk_below_a_stack_is_listed_once_without_its_serial_number() {
        let sys = tree(
            "dm-1/dm/uuid: LVM-abc
             dm-1/slaves/dm-0 -> dm-0
             dm-0/dm/uuid: CRYPT-LUKS2-abc
             dm-0/slaves/md0 -> md0
             md0/md/level: raid1
             md0/slaves/sda2 -> sda/sda2
             md0/slaves/sda3 -> sda/sda3
             md0/slaves/vdb -> vdb
             sda/sda2/partition: 2
             sda/sda3/partition: 3
             sda/size: 8
             sda/device/vendor: ATA
             sda/device/model: WD40EFRX
             sda/device/rev: 0A82
             sda/device/serial: WCC4E1234567
             sda/queue/rotational: 1
             sda/queue/write_cache: write back
             vdb/device/vendor: 0x1af4
             vdb/queue/rotational: 1",
        );
        let mut found = Hardware::default();
        found.add_disks(&sys.join("dm-1"), 0);
        assert_eq!(found.layers, ["LVM", "dm-crypt", "md raid1"]);
        let [sda, vdb] = found.disks.as_slice() else {
            panic!("{found:?}");
        };
        let expected = Disk {
            name: "sda".to_owned(),
            model: Some("WD40EFRX".to_owned()),
            firmware: Some("0A82".to_owned()),
            size_bytes: Some(4096),
            is_rotational: Some(true),
            write_cache: Some("write back".to_owned()),
        };
        assert_eq!(*sda, expected);
        assert_eq!((vdb.model.as_deref(), vdb.is_rotational), (None, None));
    }

    #[test]
    fn a_bridge_has_the_speed_of_its_cards_and_not_that_of_a_guest() {
        let net = tree(
            "br0/mtu: 9000
             br0/speed: 10000
             br0/lower_bond0 -> bond0
             br0/lower_vnet0 -> vnet0
             vnet0/speed: 10000
             bond0/lower_eno1 -> eno1
             bond0/lower_eno2 -> eno2
             eno1/device/driver -> drivers/igb
             eno1/speed: 1000
             eno2/device/driver -> drivers/igb
             eno2/speed: -1",
        );
        let found = link(&net, "br0".to_owned());
        let card = |megabits_per_second| Card {
            driver: Some("igb".to_owned()),
            megabits_per_second,
        };
        assert_eq!(found.mtu, Some(9000));
        assert_eq!(found.cards, [card(Some(1000)), card(None)]);
    }
}
