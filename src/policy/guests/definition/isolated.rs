//! Derives the libvirt domain XML for an isolated copy of a guest (a virtual machine), which can run beside the
//! original or on an unrelated host.
//!
//! For example, an operator boots last night's backup to test it, while the real guest keeps running. The copy gets its
//! own name, UUID, disk files and UEFI variables, and by default no network, so that it cannot disturb the original.
//! [`Isolation`] holds these replacements, and [`Isolation::apply`] builds the XML. A *volume* is one of the original's
//! replicated disks, identified by its number.
//!
//! Invariant: the copy shares no identity, disk, state file, socket or host device with the original. The XML is
//! rebuilt from allowlists (the space-separated constants below), so an element that a later libvirt adds is left out.

use roxmltree::Node;

use super::Source;
use super::xml::{XmlError, child, escaped, is, read, target_of, value_in};

/// Children of `<domain>` that describe the virtual machine alone.
const MACHINE: &str = "memory currentMemory maxMemory vcpu vcpus iothreads iothreadids features cpu clock pm \
    on_poweroff on_reboot on_crash";

/// Children of `<os>` that at most read a file of the host.
const BOOT: &str = "firmware boot bootmenu bios smbios kernel initrd cmdline dtb acpi";

/// Elements within `<os>` whose text is a path.
const BOOT_FILES: &str = "loader kernel initrd dtb table";

/// Devices that QEMU emulates without a backend.
const EMULATED: &str = "controller memballoon watchdog panic iommu hub";

/// Children of a device that describe how the guest sees it.
const FRONTEND: &str =
    "target address boot serial wwn vendor product readonly blockio geometry codec";

/// Attributes that tie an element to the processors or memory of one host.
const PLACEMENT: &str = "cpuset placement memAccess";

/// Deeper than any element that is kept.
const DEPTH_MAX: usize = 8;

/// The network of the copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Network {
    /// It has no interfaces.
    #[default]
    None,
    /// It is connected like the original.
    Original,
    /// All interfaces are on this network of libvirt.
    Named(String),
}

/// The settings that replace the original's in the copy.
#[derive(Clone, Debug, Default)]
pub struct Isolation {
    /// Name of the domain.
    pub name: String,
    /// Its UUID, which also determines where its TPM state is.
    pub uuid: String,
    /// File of its UEFI variables.
    pub nvram: String,
    /// Its network.
    pub network: Network,
    /// libvirt chooses new MAC addresses. Otherwise they stay, since guests configure their interfaces by them.
    pub has_new_addresses: bool,
    /// Whether its disks are qcow2 overlays, and not plain copies.
    pub has_overlays: bool,
    /// Output of `virsh capabilities` on the host that is to run the copy.
    pub capabilities: String,
}

/// The definition of the copy, and how it differs from the original.
#[derive(Clone, Debug, Default)]
pub struct Isolated {
    /// Its definition.
    pub definition: String,
    /// For each disk: its name in the guest, such as `vda`, and the number of its volume.
    pub disks: Vec<(String, u16)>,
    /// Whether a volume holds an image format or is encrypted, which an overlay would not decode.
    pub has_encoded_disk: bool,
    /// The networks of libvirt that the original is on.
    pub original_networks: Vec<String>,
    /// The original's devices that were left out.
    pub omitted: Vec<String>,
    /// The host files that it boots from, except those installed by packages. The guest can read them.
    pub host_files: Vec<String>,
    /// The original uses KVM, but this host has none, so the copy is emulated.
    pub is_emulated: bool,
}

impl Isolation {
    /// Derives the copy from the definition `original`. `locate` gives the volume behind a source, and its new file.
    pub fn apply(
        &self,
        original: &str,
        locate: &dyn Fn(&Source) -> Option<(u16, String)>,
    ) -> Result<Isolated, XmlError> {
        read(original, |tree| {
            let mut builder = Builder {
                isolation: self,
                locate,
                result: Isolated::default(),
            };
            let definition = builder.domain(child(tree.top, "domain").unwrap_or(tree.top));
            Isolated {
                definition,
                ..builder.result
            }
        })
    }
}

/// Builds the copy's XML. Each method returns the XML for one element of the original, or `None` to leave it out, and
/// records the differences in `result`.
struct Builder<'a> {
    isolation: &'a Isolation,
    locate: &'a dyn Fn(&Source) -> Option<(u16, String)>,
    result: Isolated,
}

impl Builder<'_> {
    fn domain(&mut self, domain: Node<'_, '_>) -> String {
        let wants_kvm = domain.attribute("type") == Some("kvm");
        let has_kvm = self.isolation.capabilities.contains("<domain type='kvm'");
        self.result.is_emulated = wants_kvm && !has_kvm;
        let kind = if wants_kvm && has_kvm { "kvm" } else { "qemu" };
        let [name, uuid] = [&self.isolation.name, &self.isolation.uuid].map(|text| escaped(text));
        let parts: String = elements(domain)
            .filter_map(|child| self.part(child))
            .collect();
        format!(
            "<domain type='{kind}'>\n<name>{name}</name>\n<uuid>{uuid}</uuid>\n{parts}</domain>\n"
        )
    }

    fn part(&mut self, node: Node<'_, '_>) -> Option<String> {
        Some(match node.tag_name().name() {
            "os" => self.os(node),
            "devices" => {
                let devices: String = elements(node)
                    .filter_map(|child| self.device(child))
                    .collect();
                format!("<devices>\n{devices}</devices>\n")
            }
            // A new generation id tells Windows that it runs from a backup.
            "genid" => "<genid/>\n".to_owned(),
            // The original's CPU model may need KVM, so an emulated copy gets every feature that QEMU can emulate.
            "cpu" if self.result.is_emulated => format!(
                "<cpu mode='maximum'>{}</cpu>\n",
                children(node, "topology numa")
            ),
            "sysinfo" if node.attribute("type") == Some("smbios") => copy(node, 0),
            "commandline" | "launchSecurity" => return self.omit(node),
            name if lists(MACHINE, name) => copy(node, 0),
            _ => return None,
        })
    }

    /// Rebuilds `<os>` with read-only firmware and the copy's own UEFI variables, and records the host files that it
    /// names.
    fn os(&mut self, os: Node<'_, '_>) -> String {
        let files =
            os.descendants()
                .filter_map(|node| match lists(BOOT_FILES, node.tag_name().name()) {
                    true => Some(
                        node.descendants()
                            .filter(Node::is_text)
                            .filter_map(|text| text.text())
                            .map(str::trim)
                            .collect(),
                    ),
                    false => node.attribute("template").map(str::to_owned),
                });
        // Files under `/usr/share` come with packages. Any other path may expose private data to the copy, and is
        // reported.
        let is_public = |path: &String| {
            path.is_empty() || (path.starts_with("/usr/share/") && !path.contains(".."))
        };
        self.result
            .host_files
            .extend(files.filter(|path| !is_public(path)));
        let path = escaped(&self.isolation.nvram);
        let mut inner = String::new();
        for node in elements(os) {
            inner += &match node.tag_name().name() {
                "type" => format!(
                    "<type{}{}>hvm</type>\n",
                    attributes(node, "machine"),
                    self.machine(node)
                ),
                "loader"
                    if node.has_attribute("readonly")
                        || node.attribute("type") == Some("pflash") =>
                {
                    format!(
                        "<loader readonly='yes'{}>{}</loader>\n",
                        attributes(node, "readonly"),
                        text(node)
                    )
                }
                "loader" => copy(node, 0),
                "nvram" => format!("<nvram{}>{path}</nvram>\n", attributes(node, "type")),
                "varstore" => format!("<varstore path='{path}'{}/>\n", attributes(node, "path")),
                _ => continue,
            };
        }
        format!(
            "<os{}>\n{inner}{}</os>\n",
            attributes(os, ""),
            children(os, BOOT)
        )
    }

    /// The original's machine type, or else this QEMU's version of the same chipset.
    fn machine(&self, os_type: Node<'_, '_>) -> String {
        let capabilities = &self.isolation.capabilities;
        let machine = match os_type.attribute("machine") {
            None => return String::new(),
            Some(original) if capabilities.contains(&format!(">{original}</machine>")) => original,
            Some(original) if original.contains("q35") => "q35",
            Some(original) => original.split('-').next().unwrap_or(original),
        };
        format!(" machine='{}'", escaped(machine))
    }

    /// Keeps the side of a device that the guest sees, and gives it a backend that the original does not share.
    fn device(&mut self, node: Node<'_, '_>) -> Option<String> {
        let (name, frontend) = (node.tag_name().name(), children(node, FRONTEND));
        let with = |backend: &str| {
            format!(
                "<{name}{}>{backend}{frontend}</{name}>\n",
                attributes(node, "")
            )
        };
        let type_of = |name| value_in(node, name, "type");
        Some(match (name, node.attribute("type")) {
            ("disk", _) => return self.disk(node).or_else(|| self.omit(node)),
            ("interface", _) => return self.interface(node),
            ("serial" | "console", _) => format!("<{name} type='pty'>{frontend}</{name}>\n"),
            // libvirt chooses the socket.
            ("channel", Some("unix")) if type_of("target") == Some("virtio") => with(""),
            ("input", Some("mouse" | "tablet" | "keyboard")) | ("sound", _) => with(""),
            ("memory", _) if matches!(node.attribute("model"), Some("dimm" | "virtio-mem")) => {
                with("")
            }
            ("video", _) => with(&format!(
                "<model{}/>",
                attributes(child(node, "model")?, "blob")
            )),
            ("rng", _) => with("<backend model='random'>/dev/urandom</backend>"),
            ("tpm", _) if type_of("backend") == Some("emulator") => with(&format!(
                "<backend{}/>",
                attributes(child(node, "backend")?, "persistent_state")
            )),
            // Only the first display is kept, as VNC on a private socket.
            ("graphics", _)
                if node
                    .prev_siblings()
                    .skip(1)
                    .all(|sibling| !is(sibling, name)) =>
            {
                "<graphics type='vnc'><listen type='socket'/></graphics>\n".to_owned()
            }
            // These are dropped without a report: further displays, SPICE channels, audio backends and the path of
            // QEMU.
            ("graphics" | "emulator" | "audio", _) | (_, Some("spicevmc")) => return None,
            _ if lists(EMULATED, name) => copy(node, 0),
            _ => return self.omit(node),
        })
    }

    /// Points a disk at the copy's file. `None` if the disk is not a replicated volume.
    fn disk(&mut self, disk: Node<'_, '_>) -> Option<String> {
        let source = child(disk, "source")?;
        let (volume, file) = (self.locate)(&Source::of(source)?)?;
        self.result
            .disks
            .push((target_of(disk)?.to_owned(), volume));
        let format = value_in(disk, "driver", "type").unwrap_or("raw");
        let encryption = children(disk, "encryption") + &children(source, "encryption");
        self.result.has_encoded_disk |= format != "raw" || !encryption.is_empty();
        // libvirt reads the backing file of an overlay from its header, which stays right after a block pull.
        let (format, backing) = match self.isolation.has_overlays {
            true => ("qcow2".to_owned(), ""),
            false => (escaped(format), "<backingStore/>"),
        };
        Some(format!(
            "<disk type='file'{}><driver name='qemu' type='{format}' discard='unmap'/>\
             <source file='{}'>{encryption}</source>{backing}{}</disk>\n",
            attributes(disk, "type snapshot"),
            escaped(&file),
            children(disk, FRONTEND)
        ))
    }

    fn interface(&mut self, node: Node<'_, '_>) -> Option<String> {
        let network = value_in(node, "source", "network");
        self.result
            .original_networks
            .extend(network.map(str::to_owned));
        let (kind, backend) = match (&self.isolation.network, node.attribute("type")) {
            (Network::None, _) => return None,
            (Network::Named(name), _) => {
                ("network", format!("<source network='{}'/>", escaped(name)))
            }
            (Network::Original, Some(kind @ ("network" | "bridge" | "direct" | "user"))) => (
                kind,
                children(node, "source vlan virtualport mtu filterref port link"),
            ),
            (Network::Original, _) => return self.omit(node),
        };
        let frontend = match self.isolation.has_new_addresses {
            true => children(node, "model address boot"),
            false => children(node, "mac model address boot"),
        };
        Some(format!(
            "<interface type='{kind}'>{backend}{frontend}</interface>\n"
        ))
    }

    /// Records that a device is left out. Always returns `None`.
    fn omit(&mut self, node: Node<'_, '_>) -> Option<String> {
        let kind = node.attribute("device").unwrap_or(node.tag_name().name());
        self.result
            .omitted
            .push(target_of(node).map_or(kind.to_owned(), |target| format!("{kind} {target}")));
        None
    }
}

/// Whether the space-separated list `names` contains `name`.
fn lists(names: &str, name: &str) -> bool {
    names.split(' ').any(|listed| listed == name)
}

fn elements<'a>(node: Node<'a, 'a>) -> impl Iterator<Item = Node<'a, 'a>> {
    node.children().filter(Node::is_element)
}

/// The XML of the children of `node` that `names` lists.
fn children(node: Node<'_, '_>, names: &str) -> String {
    let listed = elements(node).filter(|child| lists(names, child.tag_name().name()));
    listed.map(|child| copy(child, 0)).collect()
}

/// The attributes of `node` as XML, without those in `except` and [`PLACEMENT`].
fn attributes(node: Node<'_, '_>, except: &str) -> String {
    let kept = node.attributes().filter(|attribute| {
        !lists(except, attribute.name()) && !lists(PLACEMENT, attribute.name())
    });
    kept.map(|attribute| format!(" {}='{}'", attribute.name(), escaped(attribute.value())))
        .collect()
}

fn text(node: Node<'_, '_>) -> String {
    escaped(node.text().unwrap_or_default().trim())
}

/// Serializes `node` with its descendants. `depth` is the recursion depth, and 0 in the first call.
fn copy(node: Node<'_, '_>, depth: usize) -> String {
    let name = node.tag_name().name();
    // libvirt refuses a UUID in SMBIOS that is not the domain's.
    if depth > DEPTH_MAX || (name == "entry" && node.attribute("name") == Some("uuid")) {
        return String::new();
    }
    let inner: String = elements(node).map(|child| copy(child, depth + 1)).collect();
    format!(
        "<{name}{}>{}{inner}</{name}>\n",
        attributes(node, ""),
        text(node)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::guests::definition::{sources, state_files};

    /// Everything that the copy must not share has REAL in it.
    const ORIGINAL: &str = "<domain type='kvm' xmlns:qemu='q'><name>REAL</name><uuid>REAL</uuid><genid>REAL</genid>
        <metadata><app:id>REAL</app:id></metadata><vcpu cpuset='REAL'>2</vcpu><cpu mode='host-passthrough'/>
        <sysinfo type='smbios'><system><entry name='uuid'>REAL</entry></system></sysinfo>
        <os><type machine='pc-q35-99.0'>hvm</type><nvram type='file'><source file='/REAL'/></nvram></os>
        <devices><emulator>/REAL</emulator>
        <disk type='vhostuser' device='disk'><source type='unix' path='/REAL/vhost/db.3.sock'/>
          <target dev='vda'/><serial>a&lt;b</serial></disk>
        <disk type='block' device='disk'><source dev='/REAL'/><target dev='vdb'/></disk>
        <interface type='bridge'><mac address='52:54:00:00:00:07'/><source bridge='br7'/><target dev='REAL'/></interface>
        <serial type='file'><source path='/REAL'/><log file='/REAL'/></serial>
        <channel type='unix'><source path='/REAL'/><target type='virtio' name='agent'/></channel>
        <tpm><backend type='emulator'><source path='/REAL'/></backend></tpm>
        <graphics type='spice' port='REAL'/><graphics type='vnc' port='REAL'/>
        <filesystem><source dir='/REAL'/></filesystem><future path='/REAL'/></devices>
        <seclabel><label>REAL</label></seclabel><qemu:commandline><qemu:arg value='/REAL'/></qemu:commandline></domain>";

    fn isolated(network: Network) -> Isolated {
        let isolation = Isolation {
            name: "a<'b".to_owned(),
            uuid: "6ba7b810-9dad-41d1-80b4-00c04fd430c8".to_owned(),
            nvram: "/srv/vars".to_owned(),
            network,
            ..Isolation::default()
        };
        let locate = |source: &Source| {
            matches!(source, Source::Export { name, .. } if name == "db/3")
                .then(|| (3, "/srv/it's".to_owned()))
        };
        isolation.apply(ORIGINAL, &locate).unwrap()
    }

    #[test]
    fn the_copy_shares_nothing_with_the_original() {
        let copy = isolated(Network::Original);
        assert!(!copy.definition.contains("REAL"), "{}", copy.definition);
        assert_eq!(
            sources(&copy.definition).unwrap(),
            [Source::Path("/srv/it's".to_owned())]
        );
        assert_eq!(
            copy.omitted,
            ["disk vdb", "filesystem", "future", "commandline"]
        );
        assert_eq!(state_files(&copy.definition).unwrap().name, "a<'b");
        for once in [
            "<graphics",
            "a&lt;b",
            "machine='q35'",
            "<domain type='qemu'",
            "br7",
            "00:07",
        ] {
            assert_eq!(copy.definition.matches(once).count(), 1, "{once}");
        }
    }

    #[test]
    fn files_of_the_host_that_it_would_read_are_listed() {
        let definition = "<domain><os><loader>/usr/share/OVMF/code.fd</loader><nvram template='/srv/a'/>\
                          <initrd>/usr/share/../../b</initrd><acpi><table>/c</table></acpi></os></domain>";
        let copy = Isolation::default().apply(definition, &|_| None).unwrap();
        assert_eq!(copy.host_files, ["/srv/a", "/usr/share/../../b", "/c"]);
    }

    #[test]
    fn it_has_only_the_network_that_is_asked_for() {
        assert!(!isolated(Network::None).definition.contains("<interface"));
        let named = isolated(Network::Named("lab".to_owned())).definition;
        assert!(named.contains("network='lab'") && !named.contains("br7"));
    }
}
