//! Reads and edits the *definition* of a guest (a virtual machine): its libvirt domain XML. All functions are pure.
//!
//! twinblk replicates a *resource*, a set of disks (*volumes*), between two hosts, and serves each volume to QEMU as an
//! NBD export or over a vhost-user socket. It has to know whether a guest really uses these. For example, a backup tool
//! takes an external snapshot, after which the guest writes to a local overlay file and nothing is replicated;
//! [`check_disk`] detects that. This file has the queries about disks, memory and virtual hardware, and two that read
//! libvirt's XML of a storage pool and of the host's capabilities. The submodules edit disks, list what a guest needs
//! of its host, and derive isolated copies.
//!
//! A disk is identified by its *target*, its name in the guest, such as `vda`. Each function accepts a whole definition
//! or a fragment. A definition that cannot be parsed counts as having no disks, unless the function says otherwise;
//! [`check_xml`] gives the parse error.

pub mod cache;
mod connections;
mod edit;
mod freezing;
mod inventory;
pub mod isolated;
mod meaning;
pub mod needs;
mod portable;
pub mod queue;
mod queue_length;
pub mod run_id;
mod snapshot;
pub mod socket;
mod state_files;
mod stored;
mod xml;

use roxmltree::Node;

pub use self::connections::{
    Connection, ConnectionKind, VhostUse, connections, is_agent_connected, uuid_of,
    with_pending_stop,
};
pub use self::edit::{
    allows_snapshots, vhost_user_obstacle, with_backing, with_shared_memory, with_snapshots,
    with_volume_path, without_address, without_encryption,
};
pub use self::freezing::freeze_obstacle;
pub use self::inventory::{Inventory, LocalDevice, Mirror, WritableDisk};
pub use self::meaning::is_same_definition;
pub use self::portable::for_older_libvirt;
pub use self::queue_length::Link;
pub use self::snapshot::omitted_volumes;
pub use self::state_files::{StateFiles, UnsupportedState, nvram_template, state_files, with_name};
pub use self::stored::as_printed;
pub use self::xml::{LEN_MAX, XmlError, escaped};
use self::xml::{Tree, child, is, node_at, read, target_of, text_at, value_in};
use super::facts::Fault;

/// The `type` of a disk that is served over vhost-user.
pub const VHOST_USER: &str = "vhostuser";

/// The new storage for a disk, as XML fragments for [`with_backing`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backing {
    /// The disk's `type`.
    pub kind: &'static str,
    /// A `driver` element with its format, and defaults for settings that the disk does not have.
    pub driver: String,
    /// Its `source` element.
    pub source: String,
}

/// Checks that a definition can be parsed.
///
/// # Errors
/// Why it cannot.
pub fn check_xml(domain: &str) -> Result<(), XmlError> {
    read(domain, |_| ())
}

/// The disk element with that target.
pub fn disk_with<'a>(domain: &'a str, target: &str) -> Option<&'a str> {
    let range = read(domain, |tree| Some(tree.locate(tree.disk(target)?.range())));
    domain.get(range.ok()??)
}

/// The storage behind a disk, if the definition gives its location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Behind {
    /// A device or a file.
    Path(String),
    /// Name of an NBD export, and path of its socket.
    Export(String, String),
}

/// What a `<source>` names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A device or a file.
    Path(String),
    /// A volume in one of libvirt's storage pools.
    Volume { pool: String, volume: String },
    /// An NBD export, or a volume behind a vhost-user socket by the name of its export.
    Export {
        /// Its name; empty for the server's default.
        name: String,
        /// Path of the server's socket; `None` for TCP.
        socket: Option<String>,
    },
}

impl Source {
    /// The source of a disk, of an image in its backing chain, or of its mirror.
    fn within(image: Node<'_, '_>) -> Option<Self> {
        Self::of(child(image, "source")?)
    }

    /// Whether it is an export behind a Unix socket, as twinblk's volumes are.
    fn is_local_export(&self) -> bool {
        matches!(self, Self::Export { socket, .. } if socket.is_some())
    }

    /// Reads a `<source>` element. `None` for an empty drive, and for protocols other than NBD and twinblk's
    /// vhost-user.
    fn of(source: Node<'_, '_>) -> Option<Self> {
        let value = |name| source.attribute(name).map(str::to_owned);
        if let Some(path) = value("dev").or_else(|| value("file")) {
            return Some(Self::Path(path));
        }
        if let Some((pool, volume)) = value("pool").zip(value("volume")) {
            return Some(Self::Volume { pool, volume });
        }
        if let Some(name) = source.attribute("path").and_then(export_at) {
            let socket = value("path");
            return Some(Self::Export { name, socket });
        }
        let socket = value_in(source, "host", "socket");
        (source.attribute("protocol") == Some("nbd")).then(|| Self::Export {
            name: value("name").unwrap_or_default(),
            socket: socket.map(str::to_owned),
        })
    }
}

/// The NBD export name (`RES` or `RES/NUMBER`) of the volume behind a vhost-user socket of twinblk; `None` for any
/// other path. Such a socket is `…/vhost/RES.sock` or `…/vhost/RES.NUMBER.sock`, perhaps followed by a suffix that
/// selects a variant of the device.
pub fn export_at(socket: &str) -> Option<String> {
    let (_, file) = socket::usual_socket(socket).rsplit_once("/vhost/")?;
    let stem = file
        .strip_suffix(".sock")
        .filter(|stem| !stem.contains('/'))?;
    Some(match stem.rsplit_once('.') {
        Some((resource, number)) if number.parse::<u32>().is_ok() => format!("{resource}/{number}"),
        _ => stem.to_owned(),
    })
}

/// One image of a disk: the one that the guest writes to, or one beneath a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layer {
    /// `None` for an empty drive, and for protocols other than NBD.
    pub source: Option<Source>,
    /// Such as `raw` or `qcow2`.
    pub format: String,
}

/// How a guest's disk is stored and opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disk {
    /// The image that the guest writes to.
    pub top: Layer,
    /// Its backing chain, as far as the definition lists it.
    pub beneath: Vec<Layer>,
    /// What an I/O error does, if the definition says so.
    pub error_policy: Option<String>,
    /// What a failed read does, if that differs.
    pub read_error_policy: Option<String>,
    /// The child of `<source>` without which the image cannot be read, if any: `encryption`, `slices` or `dataStore`.
    pub source_needs: Option<&'static str>,
    /// QEMU encrypts it.
    pub is_encrypted: bool,
    /// The disk uses vhost-user, so its requests do not pass through QEMU.
    pub is_vhost_user: bool,
}

/// The disk with that target.
pub fn disk_of(domain: &str, target: &str) -> Option<Disk> {
    let describe = |tree: &Tree<'_>| {
        let disk = tree.disk(target)?;
        let layer = |image, holder| Layer {
            source: Source::within(image),
            format: value_in(image, holder, "type").unwrap_or("raw").to_owned(),
        };
        let below = |image: &_| child(*image, "backingStore").filter(|store| store.has_children());
        let chain = core::iter::successors(below(&disk), below);
        let in_source = |name: &str| node_at(disk, &["source", name]).is_some();
        let policy = |name| value_in(disk, "driver", name).map(str::to_owned);
        Some(Disk {
            top: layer(disk, "driver"),
            beneath: chain.map(|image| layer(image, "format")).collect(),
            error_policy: policy("error_policy"),
            read_error_policy: policy("rerror_policy"),
            source_needs: ["encryption", "slices", "dataStore"]
                .into_iter()
                .find(|name| in_source(name)),
            is_encrypted: in_source("encryption") || child(disk, "encryption").is_some(),
            is_vhost_user: disk.attribute("type") == Some(VHOST_USER),
        })
    };
    read(domain, describe).ok()?
}

/// Whether the disk with that target is on the virtio bus. Its name decides only if the definition names no bus.
pub fn is_virtio(domain: &str, target: &str) -> bool {
    let named = |tree: &Tree<'_>| Some(value_in(tree.disk(target)?, "target", "bus")? == "virtio");
    read(domain, named)
        .ok()
        .flatten()
        .unwrap_or(target.starts_with("vd"))
}

/// The storage behind the disk with that target.
pub fn behind(domain: &str, target: &str) -> Option<Behind> {
    match disk_of(domain, target)?.top.source? {
        Source::Path(path) => Some(Behind::Path(path)),
        Source::Export { name, socket } => Some(Behind::Export(name, socket?)),
        Source::Volume { .. } => None,
    }
}

/// Everything that the guest opens as storage: its disks, their backing chains and copies, and each absolute path in
/// arguments for QEMU.
///
/// # Errors
/// If the definition cannot be parsed.
pub fn sources(domain: &str) -> Result<Vec<Source>, XmlError> {
    read(domain, |tree| {
        // The `dev` of a network card's source is no path.
        let is_card = |node: Node<'_, '_>| is(node, "interface") || is(node, "actual");
        let elements = tree
            .elements("source")
            .filter(|source| !source.parent().is_some_and(is_card));
        let arguments = tree
            .all_elements()
            .filter(|element| element.tag_name().name() == "arg");
        let words = arguments.filter_map(|argument| argument.attribute("value"));
        let words = words.flat_map(|word| word.split([',', '=', '"']));
        let words = words.map(|word| word.trim_start_matches("nbd:unix:"));
        let paths = words.filter(|word| word.starts_with('/'));
        let paths = paths.map(|path| match export_at(path) {
            Some(name) => Source::Export {
                name,
                socket: Some(path.to_owned()),
            },
            None => Source::Path(path.to_owned()),
        });
        elements.filter_map(Source::of).chain(paths).collect()
    })
}

/// The directory that holds the volumes of a libvirt storage pool, from the pool's XML.
pub fn pool_path(pool: &str) -> Option<String> {
    read(pool, |tree| text_at(tree.top, &["pool", "target", "path"])).ok()?
}

/// The label with which libvirt confines QEMU under the security module `model`, by the output of `virsh capabilities`.
/// `None` if it does not use that module; empty if the module has no common label.
pub fn security_label(capabilities: &str, model: &str) -> Option<String> {
    let label = |tree: &Tree<'_>| {
        let is_wanted = |module: &_| text_at(*module, &["model"]).as_deref() == Some(model);
        let module = tree.elements("secmodel").find(is_wanted)?;
        Some(text_at(module, &["baselabel"]).unwrap_or_default())
    };
    read(capabilities, label).ok()?
}

/// Whether the definition uses the NBD export `name`, in a disk or in arguments for QEMU. A file's path that contains
/// the name does not count. A definition that cannot be parsed is searched as text.
pub fn names_export(domain: &str, name: &str) -> bool {
    let is_in = |text: &str| {
        text.match_indices(name).any(|(at, _)| {
            let (before, after) = (&text[..at], &text[at + name.len()..]);
            // Do not match a prefix of a longer volume number or of a file name.
            let continues = after.starts_with(|next: char| next.is_ascii_digit() || next == '.');
            !continues && (before.is_empty() || may_precede_export(before))
        })
    };
    let in_values = |tree: &Tree<'_>| tree.all_elements().any(|element| has_value(element, is_in));
    let is_named_export =
        |source: &Source| matches!(source, Source::Export { name: own, .. } if own == name);
    read(domain, in_values).unwrap_or_else(|_| is_in(domain))
        || sources(domain).is_ok_and(|all| all.iter().any(is_named_export))
}

fn has_value(element: Node<'_, '_>, is_wanted: impl Fn(&str) -> bool) -> bool {
    element
        .attributes()
        .any(|attribute| is_wanted(attribute.value()))
}

/// Whether an export's name can begin after this text: a quote or separator, or a URI up to its path.
fn may_precede_export(text: &str) -> bool {
    let Some(uri) = text.strip_suffix('/') else {
        return text.ends_with(['\'', '"', '=', ':', ',']);
    };
    let host = uri.rfind("://").map(|at| &uri[at + 3..]);
    host.is_some_and(|host| {
        !host.contains(|character: char| "/'\"".contains(character) || character.is_whitespace())
    })
}

/// Devices and files without which the guest does not start: for each, the name of the disk in the guest, and the
/// path.
pub fn disks_needed(domain: &str) -> Vec<(String, String)> {
    let needed = |disk: Node<'_, '_>| {
        let source = child(disk, "source")?;
        let Source::Path(path) = Source::of(source)? else {
            return None;
        };
        let is_needed = !path.is_empty() && source.attribute("startupPolicy") != Some("optional");
        is_needed.then_some((target_of(disk)?.to_owned(), path))
    };
    read(domain, |tree| {
        tree.elements("disk").filter_map(needed).collect()
    })
    .unwrap_or_default()
}

/// Whether the guest's memory is shared with other processes, and in no file on a disk: vhost-user needs both.
pub fn shares_memory(domain: &str) -> bool {
    let shares = |tree: &Tree<'_>| {
        let backing = tree.elements("memoryBacking").next()?;
        let value = |element, name| value_in(backing, element, name);
        let is_in_memory =
            value("source", "type") == Some("memfd") || child(backing, "hugepages").is_some();
        let cells_share = tree
            .elements("cell")
            .any(|cell| cell.attribute("memAccess") == Some("shared"));
        Some(is_in_memory && (value("access", "mode") == Some("shared") || cells_share))
    };
    read(domain, shares).ok().flatten().unwrap_or(false)
}

/// Whether the guest's memory is in reserved huge pages.
pub fn has_huge_pages(domain: &str) -> bool {
    read(domain, |tree| tree.elements("hugepages").next().is_some()).unwrap_or(false)
}

/// The virtual hardware of a guest, which should be the same on both hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Build {
    /// Maximum memory size, in bytes.
    pub memory_bytes: Option<u64>,
    /// Number of virtual processors.
    pub processors: Option<u32>,
    /// MAC addresses of its network cards, in order.
    pub cards: Vec<String>,
}

/// Reads [`Build`] from a definition as libvirt prints it, with memory in KiB.
pub fn virtual_hardware_of(domain: &str) -> Build {
    let build = |tree: &Tree<'_>| {
        let number = |name| {
            text_at(tree.top, &["domain", name])?
                .trim()
                .parse::<u64>()
                .ok()
        };
        let cards = tree
            .elements("mac")
            .filter_map(|mac| mac.attribute("address"));
        Build {
            memory_bytes: number("memory").and_then(|kib| kib.checked_mul(1024)),
            processors: number("vcpu").and_then(|count| count.try_into().ok()),
            cards: cards.map(str::to_owned).collect(),
        }
    };
    read(domain, build).unwrap_or_default()
}

/// Whether libvirt leaves a guest with this definition as it is after a panic.
pub fn preserves_crash(domain: &str) -> bool {
    let action = read(domain, |tree| text_at(tree.top, &["domain", "on_crash"]));
    matches!(action, Ok(Some(action)) if action.trim() == "preserve")
}

/// Checks that a guest with this definition writes to the resource whose NBD socket is `socket`.
///
/// An external snapshot puts an overlay file on top of the volume. The socket is then still in the definition, but only
/// as a backing store that is never written.
///
/// # Errors
/// [`Fault::BypassesReplication`] with the overlay file, [`Fault::OtherDisk`] if no disk uses the socket at all,
/// [`Fault::Said`] if the definition cannot be parsed.
pub fn check_disk(domain: &str, socket: &str) -> Result<(), Fault> {
    // A guest without libvirt has no XML. The path of its socket stands in for its definition.
    if domain == socket {
        return Ok(());
    }
    let names_socket = |element: Node<'_, '_>| has_value(element, |value| value.contains(socket));
    let check = |tree: &Tree<'_>| {
        let (mut uses_socket, mut disk_end) = (false, 0);
        for element in tree.all_elements() {
            // Skip the descendants of a disk that has been examined as a whole.
            if element.range().start < disk_end {
                continue;
            }
            if !is(element, "disk") {
                // Arguments for QEMU itself (`qemu:commandline`) may name it, too.
                uses_socket |= names_socket(element);
                continue;
            }
            disk_end = element.range().end;
            let is_in = |name| {
                child(element, name).is_some_and(|node| node.descendants().any(names_socket))
            };
            if is_in("source") {
                uses_socket = true;
            } else if is_in("backingStore") {
                return Err(Fault::BypassesReplication {
                    target: target_of(element).unwrap_or_default().to_owned(),
                    file: place_in(child(element, "source")),
                });
            }
        }
        uses_socket.then_some(()).ok_or(Fault::OtherDisk)
    };
    let unreadable = |error| Fault::Said(format!("its definition cannot be read: {error}"));
    read(domain, check).map_err(unreadable)?
}

/// Where a source element points to, for messages.
fn place_in(source: Option<Node<'_, '_>>) -> String {
    let names = ["file", "dev", "name", "volume", "dir"];
    let place = names.into_iter().find_map(|name| source?.attribute(name));
    place.unwrap_or("another source").to_owned()
}

/// The value of the attribute `name` in `head`, the text of a start tag. Single and double quotes are accepted.
pub fn attribute<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut places = head.match_indices(name);
    let rest = places.find_map(|(at, _)| {
        let begins = head[..at]
            .chars()
            .next_back()
            .is_none_or(char::is_whitespace);
        let rest = head[at + name.len()..].strip_prefix('=');
        rest.filter(|_| begins)
    })?;
    let quote = rest
        .chars()
        .next()
        .filter(|first| matches!(first, '\'' | '"'))?;
    rest[1..].split(quote).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOMAIN: &str = "<domain type='kvm'>
  <name>web</name>
  <iothreads>1</iothreads>
  <devices>
    <disk type='file' device='cdrom'>
      <target dev='sda' bus='sata'/>
    </disk>
    <disk type='block' device='disk' snapshot='no'>
      <driver name='qemu' type='raw' cache='none' io='native'/>
      <source dev='/dev/vg0/web' index='1'>
        <slices><slice type='storage' offset='0' size='1'/></slices>
      </source>
      <backingStore type='file'><format type='raw'/><backingStore type='file'><backingStore/></backingStore></backingStore>
      <target dev='vda' bus='virtio'/>
      <boot order='1'/>
      <address type='pci' domain='0x0000' bus='0x04' slot='0x00' function='0x0'/>
    </disk>
    <interface type='bridge'/>
  </devices>
</domain>
";

    #[test]
    fn a_vhost_user_socket_names_its_volume_like_an_export() {
        let socket = "/run/twinblk/vhost/vm-db.1.sock";
        let backing = Backing {
            kind: VHOST_USER,
            driver: "<driver name='qemu' type='raw'/>".to_owned(),
            source: format!("<source type='unix' path='{socket}'/>"),
        };
        let bound = with_backing(DOMAIN, "vda", &backing).unwrap();
        assert!(
            !bound.contains("cache=") && !bound.contains("io="),
            "{bound}"
        );
        assert!(disk_of(&bound, "vda").unwrap().is_vhost_user);
        assert_eq!(check_disk(&bound, socket), Ok(()));
        let argument =
            format!("<domain><arg value='socket,id=disk,path={socket},reconnect=1'/></domain>");
        for domain in [bound, argument] {
            let named = ["vm-db/1", "vm-db/10", "vm-db/0"].map(|name| names_export(&domain, name));
            assert_eq!(named, [true, false, false]);
            assert!(paths_behind(&domain).is_empty());
        }
    }

    #[test]
    fn memory_in_a_file_on_a_disk_is_not_shared_enough() {
        let shares = |inside: &str| {
            shares_memory(&format!(
                "<domain><memoryBacking>{inside}</memoryBacking></domain>"
            ))
        };
        assert!(shares("<source type='memfd'/><access mode='shared'/>"));
        assert!(shares("<hugepages/><access mode='shared'/>"));
        assert!(
            !shares("<access mode='shared'/>")
                && !shares("<source type='memfd'/>")
                && !shares_memory(DOMAIN)
        );
    }

    #[test]
    fn a_guest_needs_the_export_that_it_names_and_no_other() {
        let disk = "<source protocol='nbd' name='vm-db/1' tls='no'/>";
        let argument = "<qemu:arg value='nbd:unix:/run/x.sock:exportname=vm-db/1'/>";
        let socket = "<qemu:arg value='file=nbd+unix:///vm-db/1?socket=/run/x.sock,if=virtio'/>";
        let host = "<qemu:arg value='nbd://kvm-a:10809/vm-db/1'/>";
        for text in [disk, argument, socket, host] {
            assert!(names_export(text, "vm-db/1"), "{text}");
            for other in ["vm-db/2", "db/1", "vm-db/11"] {
                assert!(!names_export(text, other), "{text}: {other}");
            }
        }
        let twelfth = "<source protocol='nbd' name='vm-db/12'/>";
        assert!(!names_export(twelfth, "vm-db/1"));
        let namespace = "<domain xmlns:qemu='http://libvirt.org/schemas/domain/qemu/1.0'>";
        for path in ["/srv/vm-db/1.img", "/srv/vm-db/1", "/dev/vm-db/1"] {
            let text = format!("{namespace}<source file='{path}'/>");
            assert!(!names_export(&text, "vm-db/1"), "{path}");
        }
    }

    /// Devices and files behind any of its disks.
    fn paths_behind(domain: &str) -> Vec<String> {
        let paths = sources(domain)
            .into_iter()
            .flatten()
            .filter_map(|source| match source {
                Source::Path(path) => Some(path),
                Source::Volume { .. } | Source::Export { .. } => None,
            });
        paths.collect()
    }

    #[test]
    fn every_path_of_a_saved_guest_is_found() {
        assert_eq!(paths_behind(DOMAIN), ["/dev/vg0/web"]);
        let two = "<source file='/a&amp;b.img'/><source protocol='nbd' name='x'/><source dev=\"/dev/sdb\"/>";
        assert_eq!(paths_behind(two), ["/a&b.img", "/dev/sdb"]);
    }

    /// Scenario: the second disk was never mirrored, and its file is on one host only.
    #[test]
    fn what_must_be_there_for_a_start_is_found() {
        assert_eq!(
            disks_needed(DOMAIN),
            [("vda".to_owned(), "/dev/vg0/web".to_owned())]
        );
        let disk = |source: &str| {
            format!("<disk type='file'><source {source}/><target dev='vdb' bus='virtio'/></disk>")
        };
        let needed = disks_needed(&disk("file='/images/my data.img' index='2'"));
        assert_eq!(
            needed,
            [("vdb".to_owned(), "/images/my data.img".to_owned())]
        );
        for source in [
            "file='/iso/x.iso' startupPolicy='optional'",
            "protocol='nbd' name='x'",
            "file=''",
        ] {
            assert_eq!(disks_needed(&disk(source)), [], "{source}");
        }
        let network = "<interface type='direct'><source dev='eth0' mode='bridge'/></interface>";
        assert_eq!(disks_needed(network), []);
    }

    #[test]
    fn what_a_guest_is_made_of_is_read_from_its_definition() {
        let domain = "<?xml version='1.0'?>\n<domain type='kvm'>
  <name>web</name><memoryBacking><hugepages/></memoryBacking>
  <memory unit='KiB'>8388608</memory>
  <currentMemory unit='KiB'>4194304</currentMemory>
  <vcpu placement='static' current='2'>4</vcpu>
  <devices><interface type='bridge'><mac address='52:54:00:00:00:01'/></interface>
    <interface type='bridge'><mac address='52:54:00:00:00:02'/></interface></devices></domain>";
        let cards = ["52:54:00:00:00:01", "52:54:00:00:00:02"];
        let build = Build {
            memory_bytes: Some(8 << 30),
            processors: Some(4),
            cards: cards.map(str::to_owned).to_vec(),
        };
        assert_eq!(virtual_hardware_of(domain), build);
        assert_eq!(virtual_hardware_of("<domain"), Build::default());
    }

    fn nbd() -> Backing {
        Backing {
            kind: "network",
            driver: "<driver name='qemu' type='raw'/>".to_owned(),
            source: "<source protocol='nbd' name='vm-web'>\n  \
                     <host transport='unix' socket='/a&amp;b.sock'/>\n</source>"
                .to_owned(),
        }
    }

    #[test]
    fn only_what_is_behind_the_disk_changes() {
        let new = with_backing(DOMAIN, "vda", &nbd()).unwrap();
        let disk = "    <disk type='network' device='disk' snapshot='no'>
      <driver name='qemu' type='raw' cache='none' io='native'/>
      <source protocol='nbd' name='vm-web'>
  <host transport='unix' socket='/a&amp;b.sock'/>
</source>
      <target dev='vda' bus='virtio'/>
      <boot order='1'/>
      <address type='pci' domain='0x0000' bus='0x04' slot='0x00' function='0x0'/>
    </disk>
";
        let (before, rest) = DOMAIN.split_once("    <disk type='block'").unwrap();
        let (_, after) = rest
            .split_once("</disk>\\n".replace("\\n", "\n").as_str())
            .unwrap();
        assert_eq!(new, format!("{before}{disk}{after}"));
        let old = Some(Behind::Path("/dev/vg0/web".to_owned()));
        assert_eq!(behind(DOMAIN, "vda"), old);
        assert_eq!(behind(DOMAIN, "sda"), None);
        let export = Some(Behind::Export("vm-web".to_owned(), "/a&b.sock".to_owned()));
        assert_eq!(behind(&new, "vda"), export);
    }

    /// Scenario: a backup made an external snapshot. The socket is still in the definition, behind a file that takes
    /// all writes.
    #[test]
    fn a_file_before_the_resource_is_not_the_resource() {
        const SOCKET: &str = "/a&b.sock";
        let bound = with_backing(DOMAIN, "vda", &nbd()).unwrap();
        assert_eq!(check_disk(&bound, SOCKET), Ok(()));
        let astray = |file: &str| {
            let (target, file) = ("vda".to_owned(), file.to_owned());
            Err(Fault::BypassesReplication { target, file })
        };
        // As `virsh snapshot-create-as --disk-only` leaves it.
        let below = "<backingStore type='network'><format type='raw'/><source protocol='nbd' name='vm-web'>\
            <host transport='unix' socket='/a&amp;b.sock'/></source></backingStore>";
        let snapshot = format!(
            "<devices><disk type='file' device='disk'><source file='/images/web.b'/>{below}\
             <target dev='vda' bus='virtio'/></disk></devices>"
        );
        assert_eq!(check_disk(&snapshot, SOCKET), astray("/images/web.b"));
        // The same if another disk of the guest is the resource.
        let (disk, two) = (disk_with(&bound, "vda").unwrap(), "<devices>");
        let both = snapshot.replace(two, &format!("{two}{}", disk.replace("'vda'", "'vdb'")));
        assert_eq!(check_disk(&both, SOCKET), astray("/images/web.b"));
        assert_eq!(check_disk(DOMAIN, SOCKET), Err(Fault::OtherDisk));
        assert_eq!(check_disk("<domain/>", SOCKET), Err(Fault::OtherDisk));
        // While a copy is under way, the writes still reach the resource.
        let copied = bound.replace(
            "<target dev='vda'",
            "<mirror><source file='/x'/></mirror><target dev='vda'",
        );
        assert_eq!(check_disk(&copied, SOCKET), Ok(()));
        let by_hand = "<domain><disk type='file'><source file='/cd'/></disk>\
            <qemu:arg value='path=/a&amp;b.sock'/></domain>";
        assert_eq!(check_disk(by_hand, SOCKET), Ok(()));
    }

    #[test]
    fn there_and_back_is_what_was() {
        let there = with_backing(DOMAIN, "vda", &nbd()).unwrap();
        let old = Backing {
            kind: "block",
            driver: "<driver name='qemu' type='raw'/>".to_owned(),
            source: "<source dev='/dev/vg0/web'/>".to_owned(),
        };
        let back = with_backing(&there, "vda", &old).unwrap();
        assert_eq!(back, with_backing(DOMAIN, "vda", &old).unwrap());
    }

    #[test]
    fn what_is_no_domain_or_has_no_such_disk_is_left_alone() {
        for text in [
            "",
            "<disk ",
            "<disk type='file'><target dev='vda'/>",
            DOMAIN,
        ] {
            assert_eq!(with_backing(text, "vdb", &nbd()), None);
        }
    }

    #[test]
    fn a_driver_keeps_its_settings_and_gets_format_and_defaults() {
        let domain = |disk: &str| {
            format!(
                "\u{feff}<?xml version=\"1.0\"?>\r\n<domain><!-- <disk ><target dev='vda'/></disk> -->\
                 <metadata><a:b><disk><target dev='vda'/></disk></a:b></metadata><devices>{disk}</devices></domain>"
            )
        };
        let backing = Backing {
            kind: "block",
            driver: "<driver type='raw' cache='none' error_policy='stop'/>".to_owned(),
            source: "<source dev='/dev/new'/>".to_owned(),
        };
        for (old, new) in [
            (
                "<disk\n type = \"file\"><driver type=\"qcow2\" cache='unsafe' queues='8'><iothreads><iothread id='3'/>\
                 </iothreads><metadata_cache/></driver><source file='/a>b'/> <auth/><target dev='vda'/></disk>",
                "<disk\n type='block'><driver type='raw' cache='unsafe' queues='8' error_policy='stop'><iothreads>\
                 <iothread id='3'/></iothreads></driver><source dev='/dev/new'/><target dev='vda'/></disk>",
            ),
            (
                "<disk><target dev='vda'/><encryption/></disk>",
                "<disk type='block'><driver type='raw' cache='none' error_policy='stop'/>\n      \
                 <source dev='/dev/new'/>\n      <target dev='vda'/><encryption/></disk>",
            ),
        ] {
            assert_eq!(
                with_backing(&domain(old), "vda", &backing),
                Some(domain(new))
            );
        }
        let encrypted = domain("<disk><target dev='vda'/>\n <encryption/></disk>");
        let plain = domain("<disk><target dev='vda'/></disk>");
        assert_eq!(without_encryption(&encrypted, "vda"), Some(plain));
    }

    #[test]
    fn every_way_to_name_storage_is_found() {
        let domain = "<domain><disk type='volume'><source pool='vg0' volume='a&amp;b'/></disk>\
            <disk><source protocol='nbd' name='vm-db/1'><host name='kvm-a'/><reconnect delay='9'/></source></disk>\
            <interface><source dev='eth0'/></interface>\
            <qemu:arg value='if=none,file=/dev/sdc,format=raw'/></domain>";
        let (pool, volume) = ("vg0".to_owned(), "a&b".to_owned());
        let (name, socket) = ("vm-db/1".to_owned(), None);
        let all = [
            Source::Volume { pool, volume },
            Source::Export { name, socket },
            Source::Path("/dev/sdc".to_owned()),
        ];
        assert_eq!(sources(domain).unwrap(), all);
    }

    #[test]
    fn a_socket_in_a_comment_or_a_description_is_no_disk() {
        let domain =
            "<domain><description>/s.sock</description><!-- <host socket='/s.sock'/> --></domain>";
        assert_eq!(check_disk(domain, "/s.sock"), Err(Fault::OtherDisk));
        let cut_off = check_disk("<disk><source><host socket='/s.sock'/>", "/s.sock");
        assert!(matches!(cut_off, Err(Fault::Said(_))), "{cut_off:?}");
    }

    #[test]
    fn wrong_xml_of_any_size_is_refused_with_a_short_reason() {
        let attributes: String = (0..100_000).map(|nr| format!(" a{nr}=''")).collect();
        let namespaces: String = (0..50_000)
            .map(|nr| format!("<a xmlns:n{nr}='u'>"))
            .collect();
        assert_eq!(check_xml(&" ".repeat(LEN_MAX + 1)), Err(XmlError::TooLong));
        for text in [format!("<a{attributes}/>"), namespaces] {
            assert_eq!(check_xml(&text), Err(XmlError::TooComplex));
        }
        for text in [
            "<a>".repeat(1 << 20),
            format!("<{}></b>", "a".repeat(1 << 20)),
            "<!DOCTYPE a [<!ENTITY b 'c'>]><a>&b;</a>".to_owned(),
        ] {
            let Err(XmlError::Malformed(why)) = check_xml(&text) else {
                panic!("{text:.40}");
            };
            assert!(why.len() <= 200, "{}", why.len());
        }
    }
}
