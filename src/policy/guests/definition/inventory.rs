//! Takes the inventory of a guest (a virtual machine) from its libvirt domain XML, to decide whether it can be
//! replicated and fail over to another host.
//!
//! The inventory has three parts: writable disks, which have to be replicated; requirements, which every host has to
//! meet; and devices that tie the guest to its current host. For example, a qcow2 system disk belongs to the first, an
//! ISO image and the bridge `br0` to the second, and a passed-through PCI card to the third.

use super::needs::{Need, Platform};
use roxmltree::Node;

use super::xml::{Tree, XmlError, child, is, node_at, read, target_of, text_at};
use super::{Source, VHOST_USER, virtual_hardware_of};

/// The disks, host requirements and host-bound devices of a guest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// Name of the domain.
    pub name: String,
    /// Its UUID.
    pub uuid: String,
    /// The disks that it can write to, in the order of the definition.
    pub disks: Vec<WritableDisk>,
    /// What any host needs to start the guest. The files that it needs are not listed here, but by `needs::Footprint`.
    pub requirements: Vec<Need>,
    /// The devices that tie it to its current host.
    pub local_devices: Vec<LocalDevice>,
    /// It sees the host's processor as it is, so that libvirt cannot tell whether a live migration is safe.
    pub passes_host_cpu: bool,
}

/// A disk that the guest writes to, and that therefore has to be replicated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WritableDisk {
    /// Its name in the guest.
    pub target: String,
    /// Where its data are; `None` if QEMU itself connects to a server that does not speak NBD.
    pub source: Option<Source>,
    /// It is named by a storage pool.
    pub is_pool_volume: bool,
    /// QEMU encrypts it.
    pub is_encrypted: bool,
    /// The disk uses vhost-user, so its requests do not pass through QEMU.
    pub is_vhost_user: bool,
    /// The definition says what an I/O error does.
    pub has_error_policy: bool,
    /// The libvirt block copy or commit job that is in progress, if any.
    pub mirror: Option<Mirror>,
}

/// A block job that writes everything to a second image, too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mirror {
    /// That image.
    pub destination: Option<Source>,
    /// It has all data, and the guest can be switched to it.
    pub is_ready: bool,
}

/// A device whose state or identity stays on its host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalDevice {
    /// Hardware of the host, by its element and type, such as `hostdev pci`.
    PassedThrough(String),
    /// Memory that is stored in a file or device of the host.
    PersistentMemory,
    /// The disk with this name may be written by other guests, too.
    ShareableDisk(String),
    /// The disk with this name forgets its writes when the guest ends.
    TransientDisk(String),
}

impl Inventory {
    /// Reads a definition as libvirt prints it.
    ///
    /// # Errors
    /// If it cannot be parsed.
    pub fn of(domain: &str) -> Result<Self, XmlError> {
        let mut inventory = read(domain, Self::of_tree)?;
        let memory = virtual_hardware_of(domain).memory_bytes;
        inventory.require(memory.map(|bytes| Need::Memory { bytes }));
        Ok(inventory)
    }

    /// The writable disk with this name in the guest.
    pub fn disk(&self, target: &str) -> Option<&WritableDisk> {
        self.disks.iter().find(|disk| disk.target == target)
    }

    fn of_tree(tree: &Tree<'_>) -> Self {
        let mut inventory = Self::default();
        let Some(domain) = child(tree.top, "domain") else {
            return inventory;
        };
        inventory.name = text_at(domain, &["name"]).unwrap_or_default();
        inventory.uuid = text_at(domain, &["uuid"]).unwrap_or_default();
        inventory.add_platform(domain);
        let devices = child(domain, "devices").into_iter();
        for device in devices.flat_map(|devices| devices.children()) {
            inventory.add_device(device);
        }
        inventory
    }

    fn require(&mut self, requirement: Option<Need>) {
        let new = requirement.filter(|requirement| !self.requirements.contains(requirement));
        self.requirements.extend(new);
    }

    /// Records the machine type, firmware and CPU model that a host must offer.
    fn add_platform(&mut self, domain: Node<'_, '_>) {
        let platform = Platform {
            virt_type: value_at(domain, &[], "type"),
            arch: value_at(domain, &["os", "type"], "arch"),
            machine: value_at(domain, &["os", "type"], "machine"),
            emulator: text_at(domain, &["devices", "emulator"]),
        };
        self.require(Some(Need::Machine(platform.clone())));
        if value_at(domain, &["os"], "firmware").as_deref() == Some("efi") {
            self.require(Some(Need::Uefi(platform.clone())));
        }
        let Some(cpu) = child(domain, "cpu") else {
            return;
        };
        let mode = cpu.attribute("mode").unwrap_or("custom");
        self.passes_host_cpu = matches!(mode, "host-passthrough" | "maximum");
        // With `check='none'`, libvirt starts the guest without the features that the host lacks.
        let is_checked = cpu.attribute("check") != Some("none");
        if mode == "custom" && is_checked && child(cpu, "model").is_some() {
            let element = cpu.document().input_text()[cpu.range()].to_owned();
            self.require(Some(Need::CpuModel { platform, element }));
        }
    }

    /// Records one child of `<devices>` as a disk, a requirement or a host-bound device.
    fn add_device(&mut self, device: Node<'_, '_>) {
        let name = device.tag_name().name();
        let kind = device.attribute("type").unwrap_or_default();
        let source = |attribute| value_at(device, &["source"], attribute);
        match (name, kind) {
            ("hostdev", _)
            | ("interface", "hostdev" | "vdpa")
            | ("input", "passthrough" | "evdev")
            | ("disk", "nvme" | "vhostvdpa") => self.add_hardware(name, kind),
            ("disk", _) => self.add_disk(device),
            ("interface", _) => {
                self.require(match kind {
                    "network" => source("network").map(Need::Network),
                    "bridge" => source("bridge").map(Need::Interface),
                    "direct" => source("dev").map(Need::Interface),
                    _ => None,
                });
                let filter = value_at(device, &["filterref"], "filter");
                self.require(filter.map(Need::NetworkFilter));
            }
            ("memory", _) if text_at(device, &["source", "path"]).is_some() => {
                self.local_devices.push(LocalDevice::PersistentMemory);
            }
            ("tpm", _) => match value_at(device, &["backend"], "type").as_deref() {
                // The package of `swtpm_setup` depends on that of `swtpm`, so this checks for both.
                Some("emulator") => self.require(Some(Need::Program("swtpm_setup"))),
                backend => self.add_hardware(name, backend.unwrap_or_default()),
            },
            _ => {}
        }
    }

    fn add_hardware(&mut self, element: &str, kind: &str) {
        let device = LocalDevice::PassedThrough(format!("{element} {kind}"));
        self.local_devices.push(device);
    }

    /// Records a writable disk. A passed-through LUN counts as hardware, and read-only media are skipped.
    fn add_disk(&mut self, disk: Node<'_, '_>) {
        let has = |name| child(disk, name).is_some();
        let target = target_of(disk).unwrap_or_default().to_owned();
        let device = disk.attribute("device").unwrap_or("disk");
        if device == "lun" {
            return self.add_hardware("disk", device);
        }
        if device != "disk" || has("readonly") {
            return;
        }
        if has("shareable") {
            let shareable = LocalDevice::ShareableDisk(target.clone());
            self.local_devices.push(shareable);
        }
        if has("transient") {
            let transient = LocalDevice::TransientDisk(target.clone());
            self.local_devices.push(transient);
        }
        // QEMU logs in to the iSCSI server itself, and does not open the volume's path.
        let is_direct = value_at(disk, &["source"], "mode").as_deref() == Some("direct");
        self.disks.push(WritableDisk {
            target,
            source: Source::within(disk).filter(|_| !is_direct),
            is_pool_volume: disk.attribute("type") == Some("volume"),
            is_encrypted: disk.descendants().any(|node| is(node, "encryption")),
            is_vhost_user: disk.attribute("type") == Some(VHOST_USER),
            has_error_policy: value_at(disk, &["driver"], "error_policy").is_some(),
            mirror: child(disk, "mirror").map(|mirror| Mirror {
                destination: Source::within(mirror),
                is_ready: mirror.attribute("ready") == Some("yes"),
            }),
        });
    }
}

fn value_at(node: Node<'_, '_>, path: &[&str], attribute: &str) -> Option<String> {
    Some(node_at(node, path)?.attribute(attribute)?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(head: &str, devices: &str) -> Inventory {
        let domain = format!(
            "<domain type='kvm'><name>it&apos;s</name><uuid>u-1</uuid><memory unit='KiB'>2</memory>\
             {head}<devices>{devices}</devices></domain>"
        );
        Inventory::of(&domain).unwrap()
    }

    #[test]
    fn only_writable_disks_are_replicated_and_media_are_needed_on_every_host() {
        let inventory = with(
            "",
            "<disk type='file' device='disk'><source file='/a.qcow2'/>\
               <backingStore type='file'><source file='/base'/></backingStore>\
               <mirror type='file' job='copy' ready='yes'><source file='/b'/></mirror><target dev='vda'/></disk>\
             <disk type='volume'><source pool='p' volume='v'/><target dev='vdb'/></disk>\
             <disk type='file' device='disk'><source file='/ro'/><target dev='vdc'/><readonly/></disk>\
             <disk type='file' device='cdrom'><source file='/a.iso'/><target dev='sda'/></disk>\
             <disk type='file' device='cdrom'><target dev='sdb'/></disk>\
             <disk type='file' device='cdrom'><source file='/b.iso' startupPolicy='optional'/><target dev='sdc'/></disk>\
             <interface type='bridge'><source bridge='br0'/></interface>\
             <interface type='bridge'><source bridge='br0'/><filterref filter='clean'/></interface>\
             <interface type='network'><source network='default'/></interface>\
             <tpm><backend type='emulator' version='2.0'/></tpm>",
        );
        assert_eq!(inventory.name, "it's");
        let targets: Vec<_> = inventory.disks.iter().map(|disk| &disk.target).collect();
        assert_eq!(targets, ["vda", "vdb"]);
        let mirror = Mirror {
            destination: Some(Source::Path("/b".into())),
            is_ready: true,
        };
        assert_eq!(inventory.disks[0].mirror, Some(mirror));
        assert!(inventory.disks[1].is_pool_volume);
        let needed = [
            Need::Interface("br0".into()),
            Need::NetworkFilter("clean".into()),
            Need::Network("default".into()),
            Need::Program("swtpm_setup"),
            Need::Memory { bytes: 2048 },
        ];
        assert_eq!(inventory.requirements[1..], needed);
        assert_eq!(inventory.local_devices, []);
    }

    #[test]
    fn a_processor_model_is_required_where_libvirt_checks_it() {
        let cpu = |attributes: &str| {
            let element = format!("<cpu {attributes}><model>EPYC</model></cpu>");
            let inventory = with(&element, "");
            let is_cpu = |requirement: &Need| matches!(requirement, Need::CpuModel { element: own, .. } if *own == element);
            let is_required = inventory.requirements.iter().any(is_cpu);
            (is_required, inventory.passes_host_cpu)
        };
        assert_eq!(cpu("mode='custom' check='partial'"), (true, false));
        assert_eq!(cpu("mode='custom' check='none'"), (false, false));
        assert_eq!(cpu("mode='host-model'"), (false, false));
        assert_eq!(cpu("mode='host-passthrough'"), (false, true));
    }

    #[test]
    fn devices_of_the_host_are_found() {
        let hardware = |name: &str| LocalDevice::PassedThrough(name.to_owned());
        for (element, device) in [
            ("<hostdev type='pci'/>", hardware("hostdev pci")),
            ("<interface type='hostdev'/>", hardware("interface hostdev")),
            ("<disk type='block' device='lun'/>", hardware("disk lun")),
            (
                "<tpm><backend type='passthrough'/></tpm>",
                hardware("tpm passthrough"),
            ),
            (
                "<memory model='nvdimm'><source><path>/pmem</path></source></memory>",
                LocalDevice::PersistentMemory,
            ),
            (
                "<disk><target dev='vda'/><shareable/></disk>",
                LocalDevice::ShareableDisk("vda".into()),
            ),
            (
                "<disk><target dev='vda'/><transient/></disk>",
                LocalDevice::TransientDisk("vda".into()),
            ),
        ] {
            assert_eq!(with("", element).local_devices, [device], "{element}");
        }
    }
}
