//! Reads from a guest's libvirt XML what decides whether it can migrate live.
//!
//! For example, `<cpu mode='host-passthrough'/>` makes the guest depend on the processor of its present host, and a
//! `<shmem>` device keeps it there. [`crate::readiness::migration`] judges the result. It also compares the two hosts'
//! UUIDs and security drivers, which [`host_identity`] reads from libvirt's capabilities.

use roxmltree::Node;

use super::super::xml::{Tree, XmlError, child, is, read, target_of, text_at};
use super::value_in;

/// Image formats that QEMU cannot hand to another process.
const UNMIGRATABLE_FORMATS: [&str; 6] = ["fat", "qcow", "vdi", "vhdx", "vmdk", "vpc"];

/// What a definition says about live migration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MigrationProfile {
    /// What libvirt refuses to migrate to any host.
    pub anchors: Vec<Anchor>,
    /// The first part of the guest, such as `<hostdev>`, for which only its running QEMU can tell whether it blocks a
    /// migration.
    pub doubt: Option<&'static str>,
    /// Set if the guest sees the host's processor as it is, which libvirt does not check in a migration.
    pub host_cpu: Option<HostCpu>,
    /// Whether it has a virtiofs device.
    pub has_virtiofs: bool,
    /// The directories that it can write to through virtiofs.
    pub virtiofs_directories: Vec<String>,
    /// The security drivers that confine it, such as `apparmor`.
    pub security_models: Vec<String>,
}

/// A part of a guest that libvirt refuses to migrate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Anchor {
    /// The CPU feature `invtsc`, without a fixed frequency.
    InvariantTsc,
    /// The `<shmem>` device of this name, which is not the master of its memory.
    SharedMemory(String),
    /// The disk of this name, whose writes are in a temporary file.
    TransientDisk(String),
    /// The disk of this name, which is an NVMe controller of the host.
    NvmeDisk(String),
}

/// What a definition hides of the host's processor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostCpu {
    /// The disabled features, by libvirt's names.
    pub disabled: Vec<String>,
    /// The limit on the width of its physical addresses.
    pub address_bits_max: Option<u32>,
}

impl MigrationProfile {
    /// Reads a definition as libvirt prints it.
    pub fn of(domain: &str) -> Result<Self, XmlError> {
        read(domain, Self::of_tree)
    }

    fn of_tree(tree: &Tree<'_>) -> Self {
        let mut profile = Self {
            doubt: tree.all_elements().find_map(doubt),
            ..Self::default()
        };
        let Some(domain) = child(tree.top, "domain") else {
            return profile;
        };
        if let Some(cpu) = child(domain, "cpu") {
            let has_frequency = tree.elements("timer").any(|timer| {
                timer.attribute("name") == Some("tsc") && timer.has_attribute("frequency")
            });
            profile.add_cpu(cpu, has_frequency);
        }
        let labels = domain.children().filter(|node| is(*node, "seclabel"));
        let models = labels.filter_map(|label| label.attribute("model"));
        // libvirt leaves these two out of the definition that it sends.
        let models = models.filter(|model| !matches!(*model, "dac" | "none"));
        profile.security_models = models.map(str::to_owned).collect();
        for device in child(domain, "devices").iter().flat_map(Node::children) {
            profile.add_device(device);
        }
        profile
    }

    /// Records an invariant TSC that blocks migration, and how much of a passed-through processor is hidden.
    fn add_cpu(&mut self, cpu: Node<'_, '_>, has_tsc_frequency: bool) {
        let (disabled, enabled): (Vec<_>, Vec<_>) = (cpu.children())
            .filter(|node| is(*node, "feature"))
            .partition(|node| matches!(node.attribute("policy"), Some("disable" | "forbid")));
        let is_tsc = |timer: &Node<'_, '_>| timer.attribute("name") == Some("invtsc");
        if enabled.iter().any(is_tsc) && !has_tsc_frequency {
            self.anchors.push(Anchor::InvariantTsc);
        }
        if matches!(cpu.attribute("mode"), Some("host-passthrough" | "maximum")) {
            let bits =
                value_in(cpu, "maxphysaddr", "bits").or(value_in(cpu, "maxphysaddr", "limit"));
            let names = disabled.iter().filter_map(|node| node.attribute("name"));
            self.host_cpu = Some(HostCpu {
                disabled: names.map(str::to_owned).collect(),
                address_bits_max: bits.and_then(|bits| bits.parse().ok()),
            });
        }
    }

    /// Records a device that blocks migration, or that uses virtiofs.
    fn add_device(&mut self, device: Node<'_, '_>) {
        let has = |name| child(device, name).is_some();
        let target = || target_of(device).unwrap_or_default().to_owned();
        match device.tag_name().name() {
            "shmem" if device.attribute("role") != Some("master") => {
                let name = device.attribute("name").unwrap_or_default();
                self.anchors.push(Anchor::SharedMemory(name.to_owned()));
            }
            "disk" if has("transient") => self.anchors.push(Anchor::TransientDisk(target())),
            "disk" if device.attribute("type") == Some("nvme") && !has("readonly") => {
                self.anchors.push(Anchor::NvmeDisk(target()));
            }
            "filesystem" if value_in(device, "driver", "type") == Some("virtiofs") => {
                self.has_virtiofs = true;
                let directory = value_in(device, "source", "dir").filter(|_| !has("readonly"));
                self.virtiofs_directories
                    .extend(directory.map(str::to_owned));
            }
            _ => {}
        }
    }
}

/// Names `element` if QEMU may block a migration because of it. That depends on versions, drivers and the guest's use.
fn doubt(element: Node<'_, '_>) -> Option<&'static str> {
    let has = |name, value| element.attribute(name) == Some(value);
    Some(
        match (element.tag_name().name(), element.attribute("type")) {
            ("hostdev", kind) if kind != Some("usb") => "<hostdev>",
            ("interface", Some("hostdev" | "vdpa" | "vhostuser")) => "<interface>",
            ("disk", Some("vhostvdpa")) => "<disk>",
            // Only read-only disks keep their format. twinblk converts a writable one to a raw replicated volume.
            ("disk", _) if child(element, "readonly").is_some() => {
                let format = value_in(element, "driver", "type")?;
                UNMIGRATABLE_FORMATS
                    .contains(&format)
                    .then_some("read-only <disk>")?
            }
            ("target", _) if has("bus", "nvme") => "NVMe <disk>",
            ("filesystem", _) => "<filesystem>",
            ("input" | "backend", Some("passthrough")) => "passed-through device",
            ("acceleration", _) if has("accel3d", "yes") => "3D acceleration",
            ("launchSecurity", _) => "<launchSecurity>",
            ("memory", _) if has("model", "sgx-epc") => "SGX memory",
            ("cpu", _) if has("migratable", "off") => "<cpu migratable='off'>",
            ("hyperv", _) if has("mode", "passthrough") => "<hyperv mode='passthrough'>",
            ("commandline", _) => "<qemu:commandline>",
            _ => return None,
        },
    )
}

/// What `virsh capabilities` says about a host: its UUID, and its security drivers.
pub fn host_identity(capabilities: &str) -> (String, Vec<String>) {
    let identity = read(capabilities, |tree| {
        let uuid = tree
            .elements("host")
            .find_map(|host| text_at(host, &["uuid"]));
        let models = tree
            .elements("secmodel")
            .filter_map(|module| text_at(module, &["model"]));
        (uuid.unwrap_or_default(), models.collect())
    });
    identity.unwrap_or_default()
}
