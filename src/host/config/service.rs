//! Reads and checks `[resource.NAME.service]`: the mounts, floating addresses and systemd units that run on the host
//! that serves a resource, in place of a guest.
//!
//! The `read_*` functions take the keys from a TOML table (a `Section`), and the `parse_*` functions validate single
//! values. [`check`] then compares all services with each other. Mistakes are collected in `Findings`, and reading
//! continues.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};
use twinblk_api::Code;

use super::address::INTERFACE_LEN_MAX;
use super::diagnostic::Findings;
use super::keys::{GuestConfig, ResourceConfig, floating_address, mount, service};
use super::reader::{Section, bad_value, shown};
use super::source::Located;
use super::types::NodeConfig;

/// What runs on the host that serves the resource. Each list is in the order of the start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceDefinition {
    /// Its filesystems.
    pub mounts: Vec<Mount>,
    /// Its floating addresses.
    pub addresses: Vec<Address>,
    /// The names of its systemd units.
    pub units: Vec<String>,
}

/// The filesystem on one volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The number of the volume.
    pub volume: u16,
    /// The mount point.
    pub path: PathBuf,
    /// As for `mount -t`.
    pub fs_type: String,
    /// As for `mount -o`.
    pub options: Option<String>,
}

/// A floating IP address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    /// The address itself.
    pub ip: IpAddr,
    /// The length of its network prefix, in bits.
    pub prefix_len: u8,
    /// The network interface that carries it.
    pub interface: String,
    /// A fixed MAC address that moves with the IP address. If it is set, the address is on a macvlan device above
    /// `interface`.
    pub mac: Option<Mac>,
}

/// An Ethernet address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mac(pub [u8; 6]);

impl fmt::Display for Mac {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0.map(|byte| format!("{byte:02x}")).join(":"))
    }
}

/// Reads the service of `resource`. A service is started, stopped and failed over like a guest, so it is returned as a
/// `GuestConfig`, with the resource's name in place of a libvirt domain name.
pub(super) fn read_service(
    resource: &str,
    mut section: Section<'_>,
    found: &mut Findings,
) -> GuestConfig {
    let mounts = section.repeated_sections("mount", found).into_iter();
    let mounts = Vec::from_iter(mounts.filter_map(|table| read_mount(table, found)));
    let addresses = section.repeated_sections("address", found).into_iter();
    let addresses = Vec::from_iter(addresses.filter_map(|table| read_address(table, found)));
    let units = service::UNITS.items(&mut section, found);
    for unit in &units {
        if let Err(hint) = check_unit(unit.value) {
            bad_value(found, "units", unit.value, unit.span, hint);
        }
    }
    // A service must have at least one mount, address or unit.
    if section.key_span("mount").is_none() && section.key_span("address").is_none() {
        section.require("units", "units = [\"NAME.service\"]", found);
    }
    let on_demote = service::ON_DEMOTE.read(&mut section, found);
    let after = service::AFTER.read(&mut section, found);
    let apart_from = service::APART_FROM.read(&mut section, found);
    section.finish(found);
    GuestConfig {
        domain: resource.to_owned(),
        service: Some(ServiceDefinition {
            mounts,
            addresses,
            units: units.iter().map(|unit| unit.value.to_owned()).collect(),
        }),
        on_demote,
        after,
        apart_from,
        ..GuestConfig::default()
    }
}

fn read_mount(mut section: Section<'_>, found: &mut Findings) -> Option<Mount> {
    let volume = mount::VOLUME.read(&mut section, found);
    let path = mount::PATH.written(&mut section, found);
    let fs_type = mount::TYPE.written(&mut section, found);
    let options = mount::OPTIONS.written(&mut section, found);
    section.finish(found);
    Some(Mount {
        volume: u16::try_from(volume).ok()?,
        path: path?,
        fs_type: fs_type?,
        options,
    })
}

fn read_address(mut section: Section<'_>, found: &mut Findings) -> Option<Address> {
    let ip = floating_address::IP.written(&mut section, found);
    let interface = floating_address::DEV.written(&mut section, found);
    let mac = floating_address::MAC.written(&mut section, found);
    section.finish(found);
    let (ip, prefix_len) = ip?;
    Some(Address {
        ip,
        prefix_len,
        interface: interface?,
        mac,
    })
}

/// Whether `text` is letters, digits and `others`, and cannot be taken for an option.
fn is_word(text: &str, others: &str) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || others.contains(letter);
    text.starts_with(|first: char| first.is_ascii_alphanumeric()) && text.chars().all(is_allowed)
}

/// Refuses targets, sockets, timers and the like: stopping one leaves what it has started running.
fn check_unit(name: &str) -> Result<(), &'static str> {
    match name.strip_suffix(".service") {
        Some(stem) if stem.ends_with('@') => Err("name an instance of this template"),
        Some(stem) if is_word(stem, ":-_.\\@") => Ok(()),
        _ => Err("write the whole name of a .service unit"),
    }
}

pub(super) fn parse_mount_point(text: &str) -> Result<PathBuf, String> {
    let path = Path::new(text);
    let is_plain = path.components().all(|part| part != Component::ParentDir);
    let is_printable = !text.contains(char::is_control);
    match path.is_absolute() && path.parent().is_some() && is_plain && is_printable {
        true => Ok(path.components().collect()),
        false => Err("write an absolute path below /, without `..`".to_owned()),
    }
}

pub(super) fn parse_fs_type(text: &str) -> Result<String, String> {
    match is_word(text, "") && text != "auto" {
        true => Ok(text.to_owned()),
        false => Err("write the type as blkid prints it, such as \"ext4\" or \"xfs\"".to_owned()),
    }
}

pub(super) fn parse_mount_options(text: &str) -> Result<String, String> {
    // With these, mount(8) reports success although the volume is not what is mounted there.
    let harmful = ["bind", "rbind", "move", "remount", "loop", "nofail"];
    if let Some(option) = text.split(',').find(|option| harmful.contains(option)) {
        return Err(format!("remove `{option}`: it does not mount a volume"));
    }
    match text.is_empty() || text.starts_with('-') || text.contains(char::is_control) {
        true => Err("write them as in fstab, such as \"noatime,discard\"".to_owned()),
        false => Ok(text.to_owned()),
    }
}

/// Parses `IP/PREFIX` for a unicast address.
pub(super) fn parse_ip(text: &str) -> Result<(IpAddr, u8), String> {
    let parts = text.split_once('/');
    let parts = parts.and_then(|(ip, len)| Some((ip.parse().ok()?, len.parse().ok()?)));
    let hint = "write it like \"192.168.1.50/24\" or \"2001:db8::50/64\"";
    let (ip, prefix_len): (IpAddr, u8) = parts.ok_or(hint)?;
    let (bits, is_broadcast) = match ip {
        IpAddr::V4(ip) => (32, ip.is_broadcast()),
        IpAddr::V6(_) => (128, false),
    };
    if !(1..=bits).contains(&prefix_len) {
        return Err(format!("its prefix has 1 to {bits} bits"));
    }
    match ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() || is_broadcast {
        true => Err("clients need a unicast address".to_owned()),
        false => Ok((ip, prefix_len)),
    }
}

pub(super) fn parse_interface(text: &str) -> Result<String, String> {
    match is_word(text, "-_.") && text.len() <= INTERFACE_LEN_MAX {
        true => Ok(text.to_owned()),
        false => Err("write its name as `ip link` prints it, such as \"eth0\"".to_owned()),
    }
}

/// Parses a MAC address. Multicast addresses (lowest bit of the first byte) and all zeroes are refused.
pub(super) fn parse_mac(text: &str) -> Result<Mac, String> {
    let byte = |digits: &str| {
        let is_hex = digits.len() == 2 && is_word(digits, "");
        u8::from_str_radix(digits, 16).ok().filter(|_| is_hex)
    };
    let bytes: Option<Vec<u8>> = text.split(':').map(byte).collect();
    match bytes.and_then(|bytes| <[u8; 6]>::try_from(bytes).ok()) {
        Some(bytes) if bytes[0] & 1 == 0 && bytes != [0; 6] => Ok(Mac(bytes)),
        _ => Err("write a unicast address such as \"02:00:00:00:01:50\"".to_owned()),
    }
}

/// Reports services that could not run together on one host, because they share a unit, mount point or address. Also
/// reports a mount of a missing volume, and keys that would allow a second writer beside the mounted filesystem.
pub(super) fn check(
    resources: &[Located<ResourceConfig>],
    nodes: &[NodeConfig],
    pinged: &[Located<IpAddr>],
    found: &mut Findings,
) {
    // Maps each exclusive item to its user. The nodes' own addresses, and those that `[quorum] ping` uses to test the
    // network, count as used from the beginning.
    let mut owners = BTreeMap::new();
    for node in nodes {
        let ips = node
            .addresses
            .iter()
            .map(|address| format!("address {}", address.ip()));
        owners.extend(ips.map(|item| (item, format!("node {}", node.name))));
    }
    let pinged = pinged.iter().map(|ip| format!("address {}", ip.value));
    owners.extend(pinged.map(|item| (item, "`ping`".to_owned())));
    for Located { value, span } in resources {
        let Some(service) = service_of(value) else {
            continue;
        };
        let name = &value.name;
        let mut refuse = |what: String, next: &str| {
            let message = format!("the service of {name}: {what}");
            found.at(Code::BadValue, *span, message, next);
        };
        for claim in service.exclusive_items(name) {
            if let Some(owner) = owners.insert(claim.clone(), format!("the service of {name}")) {
                let what = format!("{} is already used by {owner}", shown(&claim));
                refuse(what, "name it only once");
            }
        }
        for volume in service.mounts.iter().map(|mount| mount.volume) {
            if !value.volumes.iter().any(|known| known.id.0 == volume) {
                let what = format!("there is no volume {volume} to mount");
                refuse(what, "write the `id` of a volume");
            }
        }
        if value.forward || value.shareable {
            let what = "`forward` and `shareable` allow a second writer".to_owned();
            refuse(what, "remove that key");
        }
    }
}

/// The service of a resource, if it has one in place of a guest.
pub fn service_of(resource: &ResourceConfig) -> Option<&ServiceDefinition> {
    resource.guest.as_ref()?.service.as_ref()
}

impl ServiceDefinition {
    /// The units, mount points, volumes and addresses that no other service may use, each as messages name it.
    fn exclusive_items(&self, resource: &str) -> Vec<String> {
        let mut exclusive_items =
            Vec::from_iter(self.units.iter().map(|unit| format!("unit {unit}")));
        for mount in &self.mounts {
            exclusive_items.push(format!("mount point {}", mount.path.display()));
            exclusive_items.push(format!("volume {resource}/{}", mount.volume));
        }
        for (nr, address) in self.addresses.iter().enumerate() {
            exclusive_items.push(format!("address {}", address.ip));
            // Several addresses on one interface may share a macvlan device, so its MAC address is listed once.
            let shares =
                |other: &Address| other.mac == address.mac && other.interface == address.interface;
            let mac = address
                .mac
                .filter(|_| !self.addresses[..nr].iter().any(shares));
            exclusive_items.extend(mac.map(|mac| format!("MAC address {mac}")));
        }
        exclusive_items
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{Config, Difference, FileKind, SourceFile, parse};

    const FILES: &str = "[cluster]\nname = 'lab'\n[quorum]\nping = ['10.0.0.9']\n\
        [node.a]\naddress = ['10.0.0.1:1']\n[node.b]\naddress = ['10.0.0.2:1']\n\
        [node.c]\nrole = 'arbitrator'\naddress = ['10.0.0.3:1']\n\
        [resource.db]\nvolume = [{ id = 0, disk = '/db', meta = '/db.md' }]\n\
        service = { units = ['db@1.service'], address = [{ ip = '10.0.0.51/24', dev = 'eth0' }] }\n\
        [resource.files]\nvolume = [{ id = 0, disk = '/files', meta = '/files.md' }]\n\
        [resource.files.service]\nunits = ['smbd.service']\nafter = ['db']\n\
        mount = [{ volume = 0, path = '/srv/my files', type = 'ext4', options = 'noatime' }]\n\
        address = [{ ip = '10.0.0.50/24', dev = 'eth0', mac = '02:00:00:00:01:5A' },\n\
        { ip = 'fd00::50/64', dev = 'eth0', mac = '02:00:00:00:01:5a' }]\n";

    fn read(text: &str) -> Result<Config, String> {
        let (kind, path, text) = (FileKind::Cluster, "lab.toml".to_owned(), text.to_owned());
        let checked = parse(&[SourceFile { kind, path, text }]);
        let said = |it: crate::config::Diagnostic| format!("{}: {}\n", it.message, it.label);
        let checked = checked.map_err(|all| all.into_iter().map(said).collect::<String>());
        checked.map(|it| it.config)
    }

    #[test]
    fn a_service_reads_back_from_its_canonical_form() {
        let config = read(FILES).unwrap();
        assert_eq!(read(&config.to_toml(false)).unwrap(), config);
        let changed = read(&FILES.replace("10.0.0.50", "10.0.0.60")).unwrap();
        let [Difference::Key { key, .. }] = &config.differences(&changed)[..] else {
            panic!("one key differs");
        };
        assert_eq!(key, "files.service.address[0].ip");
    }

    #[test]
    fn each_mistake_is_named() {
        let table = "[resource.files.service]";
        let with_guest = format!("guest.domain = 'web'\n{table}");
        let with_forward = format!("shareable = true\n{table}");
        for (right, wrong, wanted) in [
            (table, &*with_guest, "both a guest and a service"),
            (table, &with_forward, "second writer"),
            ("smbd.service", "smbd", "whole name"),
            ("smbd.service", "--all.service", "whole name"),
            ("smbd.service", "*.service", "whole name"),
            ("smbd.service", "import.timer", "whole name"),
            ("smbd.service", "lxc@.service", "instance"),
            ("smbd.service", "db@1.service", "used by the service of db"),
            ("volume = 0,", "volume = 1,", "no volume 1"),
            ("/srv/my files", "/", "below /"),
            ("/srv/my files", "srv", "absolute"),
            ("ext4", "../sh", "as blkid prints it"),
            ("noatime", "noatime,bind", "remove `bind`"),
            ("10.0.0.50/24", "10.0.0.50", "192.168.1.50/24"),
            ("10.0.0.50/24", "10.0.0.50/33", "1 to 32 bits"),
            ("10.0.0.50/24", "224.0.0.1/24", "unicast"),
            ("10.0.0.50/24", "10.0.0.2/24", "used by node b"),
            ("10.0.0.50/24", "10.0.0.9/24", "used by `ping`"),
            ("10.0.0.50/24", "10.0.0.51/24", "used by the service of db"),
            ("/64', dev = 'eth0'", "/64', dev = 'eth1'", "MAC address"),
            ("/64', dev = 'eth0'", "/64', dev = '../all'", "ip link"),
            ("02:00:00:00:01:5A", "01:00:00:00:01:5A", "unicast"),
            ("02:00:00:00:01:5A", "02:00:00:00:01", "unicast"),
        ] {
            let said = read(&FILES.replace(right, wrong)).unwrap_err();
            assert!(said.contains(wanted), "{wrong}: {said}");
        }
    }
}
