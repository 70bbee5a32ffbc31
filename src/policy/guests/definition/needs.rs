//! Lists what a guest (a virtual machine) needs of its host, and where it stores data, from its *definition*: its
//! libvirt domain XML.
//!
//! A failover works only if the other host can start the guest, and has all of its data. For example, a guest uses the
//! bridge `br0`, an ISO image, and a second disk in a local file. [`Footprint::of`] returns the first two as [`Need`]s,
//! which the daemon checks on both hosts in advance. It returns the disk as a [`Store`], so that the daemon can warn
//! that it is not replicated. A replicated disk is a *volume* of a *resource*, and appears in the definition as an
//! export behind a local socket.
//!
//! The table in `rules` says which elements and attributes refer to the host, and this file interprets their values.

use core::net::IpAddr;
use std::collections::BTreeSet;

use roxmltree::Node;

use self::rules::{Kind, rules_of};
use super::xml::{XmlError, child, is, read, target_of, value_in};
use super::{Inventory, Source, VhostUse, place_in, virtual_hardware_of};

mod arguments;
pub mod cpu;
pub mod hyperv;
pub mod migration;
mod pages;
pub mod rules;
#[cfg(test)]
mod tests;

/// Highest number of a processor or NUMA node that libvirt accepts.
const ID_MAX: u32 = 16_383;

/// libvirt creates the directories below these when it starts a guest.
const LIBVIRT_DIRECTORIES: [&str; 4] = [
    "/run/libvirt/",
    "/var/run/libvirt/",
    "/var/lib/libvirt/qemu/channel/",
    "/var/lib/libvirt/qemu/domain-",
];

/// One requirement that a host has to meet to run a guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// No other domain on the host has the guest's name or UUID, and the guest does not already run there.
    Identity { name: String, uuid: String },
    /// An emulator that supports this machine type.
    Machine(Platform),
    /// UEFI firmware for this platform.
    Uefi(Platform),
    /// A processor that can provide the guest's CPU model.
    CpuModel {
        /// The platform on which the model has to work.
        platform: Platform,
        /// The definition's `<cpu>` element, as XML.
        element: String,
    },
    /// A KVM that offers the guest's Hyper-V features.
    HyperV {
        /// The platform on which they have to work.
        platform: Platform,
        /// Their names in libvirt.
        features: BTreeSet<&'static str>,
    },
    /// Enough memory.
    Memory {
        /// The guest's maximum memory size.
        bytes: u64,
    },
    /// Enough huge pages.
    HugePages {
        /// The size of a page; `None` for the host's default size.
        page_bytes: Option<u64>,
        /// The total size of these pages.
        bytes: u64,
        /// The NUMA nodes that must have them; `None` for any.
        nodes: Option<BTreeSet<u32>>,
    },
    /// A mounted hugetlbfs.
    HugePageMount {
        /// The size of its pages; `None` for any.
        page_bytes: Option<u64>,
    },
    /// The time zone of the guest's other host, since its clock keeps the host's local time.
    TimeZone,
    /// The host processors to which the guest is pinned.
    Cpus(BTreeSet<u32>),
    /// The NUMA nodes to which its memory is bound.
    NumaNodes(BTreeSet<u32>),
    /// A network interface or bridge, by name.
    Interface(String),
    /// A local IP address on which the guest listens.
    Address(IpAddr),
    /// A TCP port that is free.
    Port(u16),
    /// A libvirt network, by name.
    Network(String),
    /// A libvirt network filter, by name.
    NetworkFilter(String),
    /// A libvirt storage pool, by name.
    Pool(String),
    /// A volume in a libvirt storage pool.
    PoolVolume { pool: String, volume: String },
    /// A secret of libvirt, by UUID or usage.
    Secret(String),
    /// A file that is only read, so that a copy serves as well. A qcow2 image needs its backing file, too.
    File {
        /// The file's absolute path.
        path: String,
        /// Whether the file is a qcow2 image.
        is_qcow2: bool,
    },
    /// A directory in which the guest creates a log or a socket.
    Directory(String),
    /// A device, a socket, a shared directory, or a file of a package.
    Path(String),
    /// An installed helper program, by name.
    Program(&'static str),
    /// A USB device that is passed through, by its ids.
    Usb { vendor: u32, product: u32 },
}

impl Need {
    /// The need for a path that the guest only reads: a [`Self::File`], or a [`Self::Path`] under `/dev`, `/sys` or
    /// `/proc`, which cannot be copied.
    pub fn input(path: &str, is_qcow2: bool) -> Self {
        let path = path.to_owned();
        match ["/dev/", "/sys/", "/proc/"]
            .iter()
            .any(|prefix| path.starts_with(prefix))
        {
            true => Self::Path(path),
            false => Self::File { path, is_qcow2 },
        }
    }

    /// The directory of a file that is created at the start, unless libvirt provides it.
    fn output(path: &str) -> Option<Self> {
        let (directory, _) = path.rsplit_once('/')?;
        let is_provided = LIBVIRT_DIRECTORIES
            .iter()
            .any(|prefix| path.starts_with(prefix));
        (directory.starts_with('/') && !is_provided).then(|| Self::Directory(directory.to_owned()))
    }
}

/// The machine that QEMU presents to a guest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Platform {
    /// `kvm`, or `qemu` for emulation.
    pub virt_type: Option<String>,
    /// Such as `x86_64`.
    pub arch: Option<String>,
    /// Such as `pc-q35-10.0`.
    pub machine: Option<String>,
    /// Path of QEMU.
    pub emulator: Option<String>,
}

/// Persistent storage that the guest writes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Store {
    /// The kind of storage.
    pub kind: StoreKind,
    /// Its name in the guest, such as `vdb`.
    pub target: String,
    /// Its path, or its name on a server.
    pub place: String,
    /// The name of the export, if the storage or an image in its backing chain is served through a local socket.
    pub export: Option<String>,
    /// The definition says that other hosts reach the same data.
    pub(crate) is_shared: bool,
    /// The host's file, device or pool volume that holds the data.
    pub(crate) backing: Option<Need>,
}

/// The kind of a [`Store`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreKind {
    /// An ordinary disk, which `twinadm guest protect` can convert to a replicated volume.
    Disk,
    /// A LUN, persistent memory, or a drive on QEMU's command line.
    Device,
    /// A host directory that is shared with the guest.
    Directory,
}

/// Everything on the host that a definition refers to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// What a host needs to start the guest.
    pub needs: Vec<Need>,
    /// The persistent storage that the guest writes to.
    pub stores: Vec<Store>,
    /// The definition is the live one of a guest that has a process.
    pub is_active: bool,
    /// The domain's UUID.
    pub uuid: String,
    /// Its volumes that use vhost-user.
    pub vhost: VhostUse,
}

impl Footprint {
    /// Reads a definition as libvirt prints it.
    pub fn of(domain: &str) -> Result<Self, XmlError> {
        let inventory = Inventory::of(domain)?;
        let mut footprint = Self {
            needs: inventory.requirements,
            uuid: inventory.uuid,
            vhost: VhostUse::of(domain),
            ..Self::default()
        };
        // Hyper-V features depend on the host only under KVM.
        let kvm = footprint.needs.iter().find_map(|need| match need {
            Need::Machine(kind) if kind.virt_type.as_deref() == Some("kvm") => Some(kind.clone()),
            _ => None,
        });
        let features = hyperv::required(domain);
        let platform = kvm.filter(|_| !features.is_empty());
        footprint.need(platform.map(|platform| Need::HyperV { platform, features }));
        let memory_bytes = virtual_hardware_of(domain).memory_bytes.unwrap_or(0);
        read(domain, |tree| {
            // libvirt gives a domain an `id` only while it runs.
            footprint.is_active =
                child(tree.top, "domain").is_some_and(|root| root.has_attribute("id"));
            // Elements that begin before this offset are descendants of a skipped element.
            let mut skipped_end = 0;
            for element in tree.all_elements() {
                if element.range().start >= skipped_end && !footprint.visit(element, memory_bytes) {
                    skipped_end = element.range().end;
                }
            }
        })?;
        Ok(footprint)
    }

    /// Adds a need, unless it is listed already.
    fn need(&mut self, need: Option<Need>) {
        let new = need.filter(|need| !self.needs.contains(need));
        self.needs.extend(new);
    }

    /// Adds the needs for huge pages. Equal amounts are all kept, since they add up; a mount is listed once.
    fn add_pages(&mut self, needs: Vec<Need>) {
        for need in needs {
            match need {
                Need::HugePages { .. } => self.needs.push(need),
                _ => self.need(Some(need)),
            }
        }
    }

    fn store(&mut self, kind: StoreKind, target: &str, place: &str) {
        self.stores.push(Store {
            kind,
            target: target.to_owned(),
            place: place.to_owned(),
            export: None,
            is_shared: false,
            backing: Some(Need::Path(place.to_owned())),
        });
    }

    /// Applies the rules for one element. Returns whether its descendants have to be visited, too.
    fn visit(&mut self, element: Node<'_, '_>, memory_bytes: u64) -> bool {
        let parent = element.parent_element().unwrap_or(element);
        if is(element, "disk") && !self.add_disk(element) {
            return false;
        }
        if value_in(element, "source", "startupPolicy") == Some("optional") {
            return false;
        }
        for (attribute, kind) in rules_of(parent.tag_name().name(), element.tag_name().name()) {
            // An empty attribute name in a rule stands for the element's text.
            let value = match attribute {
                "" => Some(element.text().unwrap_or_default().trim()),
                name => element.attribute(name),
            };
            match (kind, value) {
                (Kind::HugePages, _) => self.add_pages(pages::of_memory(element, memory_bytes)),
                (Kind::ModulePages, _) => {
                    self.add_pages(pages::of_module(element).unwrap_or_default())
                }
                (Kind::Arguments, _) => arguments::add(self, element),
                (_, Some(value)) => {
                    let need = self.apply(kind, value, parent, element);
                    self.need(need);
                }
                (_, None) => {}
            }
        }
        true
    }

    /// Interprets one value by its rule, and returns the resulting need. Stores and further needs are recorded
    /// directly.
    fn apply(
        &mut self,
        kind: Kind,
        value: &str,
        parent: Node<'_, '_>,
        element: Node<'_, '_>,
    ) -> Option<Need> {
        let path = value.starts_with('/').then_some(value);
        let existing = || Some(Need::Path(path?.to_owned()));
        let is_server = element
            .attribute("mode")
            .is_some_and(|mode| mode == "bind" || mode == "server");
        let device_type = parent.attribute("type");
        match kind {
            // Firmware from a package has to be installed on each host. Any other file can be copied there.
            Kind::Firmware if value.starts_with("/usr/share/") => existing(),
            Kind::Firmware | Kind::Input => {
                let format =
                    value_in(parent, "driver", "type").or(value_in(parent, "format", "type"));
                Some(Need::input(path?, format == Some("qcow2")))
            }
            Kind::Existing => existing(),
            Kind::Output => Need::output(value),
            // An endpoint is the host's end of a character device. If QEMU creates it, only its directory must exist.
            // If the host allocates it, or QEMU keeps trying to connect, the start needs nothing.
            Kind::Endpoint if is_server || device_type == Some("file") => Need::output(value),
            // QEMU takes PATH.in and PATH.out as well.
            Kind::Endpoint if device_type == Some("pipe") => Need::output(value),
            Kind::Endpoint if matches!(device_type, Some("pty" | "emulator")) => None,
            Kind::Endpoint if value_in(element, "reconnect", "enabled") == Some("yes") => None,
            Kind::Endpoint => existing(),
            Kind::Cpus => id_set(value).map(Need::Cpus),
            Kind::NumaNodes => id_set(value).map(Need::NumaNodes),
            // A client's `<source>` names a remote address and port, which are no needs of this host.
            Kind::Address | Kind::Port if is(element, "source") && !is_server => None,
            Kind::Address => {
                let address: IpAddr = value.parse().ok()?;
                (!address.is_unspecified() && !address.is_loopback())
                    .then_some(Need::Address(address))
            }
            Kind::Port
                if element.attribute("autoport") == Some("yes") || device_type == Some("udp") =>
            {
                None
            }
            Kind::Port => value.parse().ok().map(Need::Port),
            Kind::Network => Some(Need::Network(value.to_owned())),
            Kind::Interface => Some(Need::Interface(value.to_owned())),
            Kind::OwnTap => (element.attribute("managed") == Some("no"))
                .then(|| Need::Interface(value.to_owned())),
            Kind::Secret => Some(Need::Secret(value.to_owned())),
            Kind::PoolVolume => {
                let (pool, volume) = (value.to_owned(), element.attribute("volume")?.to_owned());
                self.need(Some(Need::Pool(pool.clone())));
                Some(Need::PoolVolume { pool, volume })
            }
            Kind::Share => {
                if child(parent, "readonly").is_none() {
                    let tag = value_in(parent, "target", "dir").unwrap_or_default();
                    self.store(StoreKind::Directory, tag, value);
                }
                existing()
            }
            Kind::PersistentMemory => {
                self.store(StoreKind::Device, "persistent memory", path?);
                None
            }
            Kind::Backend => match value {
                "kvm" => Some(Need::Path("/dev/kvm".to_owned())),
                "sev" | "sev-snp" => Some(Need::Path("/dev/sev".to_owned())),
                "passt" => Some(Need::Program("passt")),
                "virtiofs"
                    if value_in(parent, "binary", "path")
                        .or(value_in(parent, "source", "socket"))
                        .is_none() =>
                {
                    Some(Need::Program("virtiofsd"))
                }
                _ => None,
            },
            Kind::ClockBase => (value == "localtime").then_some(Need::TimeZone),
            Kind::Facility(path) => Some(Need::Path(path.to_owned())),
            Kind::Hardware => hardware(element),
            Kind::HugePages | Kind::ModulePages | Kind::Arguments => None,
        }
    }

    /// Records a writable disk as a store. Returns whether the paths inside the element are needs of every host. Those
    /// of a writable local disk are not, since a copy of it is of no use.
    fn add_disk(&mut self, disk: Node<'_, '_>) -> bool {
        let has = |name| child(disk, name).is_some();
        let device = disk.attribute("device").unwrap_or("disk");
        let source = child(disk, "source");
        let is_empty = device != "disk"
            && source.is_none_or(|source| Source::of(source).is_none() && !source.has_children());
        // A floppy is a medium like a CD: if the guest does write to it, the hosts' files differ, which is reported.
        if matches!(device, "cdrom" | "floppy") || has("readonly") || has("transient") || is_empty {
            return true;
        }
        let mut chain = core::iter::successors(Some(disk), |image| child(*image, "backingStore"));
        let export = chain.find_map(|image| match Source::within(image)? {
            // A resource's NBD socket is called `RESOURCE.sock`, and its default export is the first volume.
            Source::Export { name, socket } if name.is_empty() => Some(
                socket?
                    .rsplit('/')
                    .next()?
                    .strip_suffix(".sock")?
                    .to_owned(),
            ),
            Source::Export { name, socket } => socket.map(|_| name),
            Source::Path(_) | Source::Volume { .. } => None,
        });
        let is_export = export.is_some();
        let is_remote = source.is_some_and(|source| value_in(source, "host", "name").is_some());
        self.stores.push(Store {
            kind: if device == "disk" {
                StoreKind::Disk
            } else {
                StoreKind::Device
            },
            target: target_of(disk).unwrap_or_default().to_owned(),
            place: place_in(source),
            export,
            // A SAN LUN is declared as a shareable block device. A shareable file may well be local.
            is_shared: is_remote || has("shareable") && disk.attribute("type") == Some("block"),
            backing: match source.and_then(Source::of) {
                Some(Source::Path(path)) => Some(Need::Path(path)),
                Some(Source::Volume { pool, volume }) => Some(Need::PoolVolume { pool, volume }),
                _ => None,
            },
        });
        // Only a replicated NBD disk has its `<source>` checked further.
        is_export && disk.attribute("type") == Some("network")
    }
}

/// The device of the host that a `<source>` passes through.
fn hardware(source: Node<'_, '_>) -> Option<Need> {
    let hex = |element, name| {
        u32::from_str_radix(
            value_in(source, element, name)?.trim_start_matches("0x"),
            16,
        )
        .ok()
    };
    if let Some((vendor, product)) = hex("vendor", "id").zip(hex("product", "id")) {
        return Some(Need::Usb { vendor, product });
    }
    let address = |name| value_in(source, "address", name);
    let path = if let Some(uuid) = address("uuid") {
        format!("/sys/bus/mdev/devices/{uuid}")
    } else if let Some(adapter) = value_in(source, "adapter", "name") {
        format!(
            "/sys/class/scsi_host/{}",
            adapter.trim_start_matches("scsi_")
        )
    } else if let Some((bus, device)) = address("bus").zip(address("device")) {
        format!("/dev/bus/usb/{bus:0>3}/{device:0>3}")
    } else {
        let [domain, bus, slot, function] =
            ["domain", "bus", "slot", "function"].map(|name| hex("address", name));
        format!(
            "/sys/bus/pci/devices/{:04x}:{:02x}:{:02x}.{:x}",
            domain?, bus?, slot?, function?
        )
    };
    Some(Need::Path(path))
}

/// Parses a set such as `0-3,^2,8`, as libvirt and the kernel write it.
pub fn id_set(text: &str) -> Option<BTreeSet<u32>> {
    let number = |text: &str| text.trim().parse().ok().filter(|id| *id <= ID_MAX);
    let mut ids = BTreeSet::new();
    for part in text.split(',') {
        if let Some(excluded) = part.trim().strip_prefix('^') {
            ids.remove(&number(excluded)?);
        } else {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            ids.extend(number(first)?..=number(last)?);
        }
    }
    Some(ids)
}

/// The host interfaces that a libvirt network requires, from the network's XML.
pub fn network_needs(network: &str) -> Vec<Need> {
    let interfaces = read(network, |tree| {
        // In bridge mode the host provides the bridge. In other modes libvirt creates it.
        let is_hosts = tree
            .elements("forward")
            .any(|forward| forward.attribute("mode") == Some("bridge"));
        let bridges = tree
            .elements("bridge")
            .filter_map(|bridge| bridge.attribute("name").filter(|_| is_hosts));
        let ports = tree.elements("interface").chain(tree.elements("pf"));
        let names = bridges.chain(ports.filter_map(|port| port.attribute("dev")));
        names.map(|name| Need::Interface(name.to_owned())).collect()
    });
    interfaces.unwrap_or_default()
}
