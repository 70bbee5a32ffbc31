//! What the kernel says about memory, processors, interfaces and devices that guests need.
//!
//! Each [`Need`] of a guest's definition gets a [`Supply`] as its answer, from which `status` warns that this host
//! could not start the guest in a failover.

use std::collections::BTreeSet;
use std::fs;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::{InterfaceFlags, if_nametoindex};
use nix::sys::sysinfo::sysinfo;
use twinblk_api::Processor;

use twinblk_host::files::entries;
use twinblk_host::mounts::{self, MountEntry};
use twinblk_policy::guests::definition::needs::{Need, id_set};
use twinblk_policy::readiness::guest::{Lack, Supply};
use twinblk_policy::readiness::processor;

/// The files, and directories of files, by which huge pages are usually reserved at boot.
const BOOT_SETTINGS: [&str; 9] = [
    "/proc/cmdline",
    "/etc/default/grub",
    "/etc/rc.local",
    "/etc/sysctl.conf",
    "/etc/sysctl.d",
    "/etc/sysfs.conf",
    "/etc/sysfs.d",
    "/etc/systemd/system",
    "/etc/tmpfiles.d",
];

/// What this host has for `need`; `None` if the kernel knows nothing about that kind. `memory_limit_bytes` is the
/// configured `guest-memory`.
pub(super) fn supply(need: &Need, memory_limit_bytes: Option<u64>) -> Option<Supply> {
    let present_if = |holds, lack| match holds {
        true => Supply::Present,
        false => Supply::Lacking(lack),
    };
    Some(match need {
        Need::Memory { bytes } => {
            let installed = sysinfo().ok().map(|info| info.ram_total());
            memory_supply(*bytes, installed, memory_limit_bytes)
        }
        Need::HugePages {
            page_bytes, nodes, ..
        } => huge_pages("/sys".as_ref(), *page_bytes, nodes.as_ref()),
        Need::HugePageMount { page_bytes } => present_if(
            has_hugetlbfs(&mounts::read().ok()?, *page_bytes),
            Lack::Missing,
        ),
        Need::Cpus(_) => Supply::Ids(id_set(&text("/sys/devices/system/cpu/online"))?),
        Need::NumaNodes(_) => {
            Supply::Ids(id_set(&text("/sys/devices/system/node/online")).unwrap_or_default())
        }
        Need::Interface(name) if if_nametoindex(name.as_str()).is_err() => {
            Supply::Lacking(Lack::Missing)
        }
        Need::Interface(name) => link_supply(has_link(name)),
        Need::Address(address) => present_if(UdpSocket::bind((*address, 0)).is_ok(), Lack::Missing),
        Need::Port(port) => match is_listening("/proc/net".as_ref(), *port) {
            Some(is_used) => present_if(!is_used, Lack::InUse),
            None => Supply::Lacking(Lack::Unknown),
        },
        Need::Usb { vendor, product } => {
            let has = |device: &Path, file, id| {
                u32::from_str_radix(text(device.join(file)).trim(), 16) == Ok(id)
            };
            let is_wanted = |device: PathBuf| {
                has(&device, "idVendor", *vendor) && has(&device, "idProduct", *product)
            };
            present_if(
                entries("/sys/bus/usb/devices".as_ref()).any(is_wanted),
                Lack::Missing,
            )
        }
        _ => return None,
    })
}

pub(crate) fn processor() -> Processor {
    processor::parse(&text("/proc/cpuinfo"))
}

/// The content of a file; empty if it cannot be read.
pub(super) fn text(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// The memory for a guest that needs `needed` bytes. If the `installed` bytes are unknown, the configured `limit` can
/// show only that the guest does not fit.
fn memory_supply(needed: u64, installed: Option<u64>, limit: Option<u64>) -> Supply {
    match installed.or(limit.filter(|limit| *limit < needed)) {
        Some(bytes) => Supply::Bytes {
            available: bytes.min(limit.unwrap_or(u64::MAX)),
            survives_boot: true,
        },
        None => Supply::Lacking(Lack::Unknown),
    }
}

fn has_hugetlbfs(mounts: &[MountEntry], page_bytes: Option<u64>) -> bool {
    // The kernel prints the size in this form, whichever the mount was given.
    let option = page_bytes.map(|bytes| match bytes >> 20 {
        0 => format!("pagesize={}K", bytes >> 10),
        mib => format!("pagesize={mib}M"),
    });
    let fits = |mount: &MountEntry| {
        option
            .iter()
            .all(|option| mount.super_options.contains(option))
    };
    mounts
        .iter()
        .any(|mount| mount.fs_type == "hugetlbfs" && fits(mount))
}

/// The bytes available in huge pages of this size, on the NUMA `nodes` if given. They count as surviving a reboot if a
/// file of [`BOOT_SETTINGS`] mentions huge pages.
fn huge_pages(sysfs: &Path, page_bytes: Option<u64>, nodes: Option<&BTreeSet<u32>>) -> Supply {
    let default_kib = || {
        let meminfo = text("/proc/meminfo");
        let (_, rest) = meminfo.split_once("Hugepagesize:")?;
        rest.split_whitespace().next()?.parse().ok()
    };
    let kib: u64 = page_bytes
        .map(|bytes| bytes / 1024)
        .or_else(default_kib)
        .unwrap_or(0);
    let count_in = |place: &str, name: &str| {
        let file = sysfs.join(format!(
            "{place}/hugepages/hugepages-{kib}kB/{name}_hugepages"
        ));
        text(file).trim().parse::<u64>().unwrap_or(0)
    };
    let count = |name| count_in("kernel/mm", name);
    let on_demand = count("nr_overcommit").saturating_sub(count("surplus"));
    // The kernel counts reservations only for the whole host.
    let on_nodes = nodes.map_or(u64::MAX, |nodes| {
        let free = |node| count_in(&format!("devices/system/node/node{node}"), "free");
        nodes.iter().map(free).fold(0, u64::saturating_add)
    });
    let unreserved = count("free").saturating_sub(count("resv"));
    let pages = unreserved.min(on_nodes).saturating_add(on_demand);
    let reserves = |file: PathBuf| {
        file.is_file()
            && text(file).lines().any(|line| {
                line.contains("hugepages") && !line.trim_start().starts_with(['#', ';'])
            })
    };
    let mut files = BOOT_SETTINGS
        .iter()
        .flat_map(|path| entries(path.as_ref()).chain([path.into()]));
    Supply::Bytes {
        available: pages.saturating_mul(kib * 1024),
        survives_boot: files.any(reserves),
    }
}

fn link_supply(has_link: Option<bool>) -> Supply {
    match has_link {
        Some(true) => Supply::Present,
        Some(false) => Supply::Lacking(Lack::NoLink),
        None => Supply::Lacking(Lack::Unknown),
    }
}

/// Whether an interface has a link; `None` if that cannot be read.
fn has_link(name: &str) -> Option<bool> {
    let all: Vec<_> = getifaddrs().ok()?.collect();
    let flags = |name: &str| Some(all.iter().find(|entry| entry.interface_name == name)?.flags);
    has_link_in(Path::new("/sys/class/net"), name, flags)
}

/// Like [`has_link`], with the interfaces' directory in sysfs, and their flags. A bridge's own carrier depends on the
/// guests that run, so it counts as linked if one of its uplinks has a carrier, or if it has no uplink.
fn has_link_in(
    class: &Path,
    name: &str,
    flags: impl Fn(&str) -> Option<InterfaceFlags>,
) -> Option<bool> {
    let has_carrier = |name: &str| Some(flags(name)?.contains(InterfaceFlags::IFF_RUNNING));
    let dir = class.join(name);
    if !dir.join("bridge").exists() {
        if has_carrier(name)? {
            return Some(true);
        }
        // A virtual interface needs no carrier: a tap has none without its guest, and the port of an Open vSwitch may
        // be down.
        let read = |file| fs::read_to_string(dir.join(file)).ok();
        // So only a device with a parent, such as a VLAN, a physical device or a bond counts as having lost its link.
        let has_parent = read("iflink")? != read("ifindex")?;
        return Some(
            !(has_parent || dir.join("device").is_symlink() || dir.join("bonding").exists()),
        );
    }
    let mut carriers = Vec::new();
    for port in fs::read_dir(dir.join("brif")).ok()? {
        let port = port.ok()?.file_name();
        let is_tap = class.join(&port).join("tun_flags").exists();
        // A port that has vanished since the listing, such as the tap of a guest that has ended, is no uplink.
        if !is_tap && class.join(&port).exists() {
            carriers.push(port.to_str().and_then(has_carrier));
        }
    }
    if !flags(name)?.contains(InterfaceFlags::IFF_UP) {
        Some(false)
    } else if carriers.is_empty() || carriers.contains(&Some(true)) {
        Some(true)
    } else {
        (!carriers.contains(&None)).then_some(false)
    }
}

/// Reads the kernel's tables in `proc_net`, since a test by `bind` could take the port from a guest that starts. `None`
/// if they cannot be read.
fn is_listening(proc_net: &Path, port: u16) -> Option<bool> {
    const LISTEN: &str = "0A";
    let suffix = format!(":{port:04X}");
    let mut table = fs::read_to_string(proc_net.join("tcp")).ok()?;
    // A kernel without IPv6 has no such file.
    if fs::exists(proc_net.join("tcp6")).ok()? {
        table += &fs::read_to_string(proc_net.join("tcp6")).ok()?;
    }
    Some(table.lines().any(|line| {
        let fields: Vec<_> = line.split_whitespace().take(4).collect();
        matches!(fields[..], [_, local, _, LISTEN] if local.ends_with(&suffix))
    }))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn the_kernel_is_asked_for_ports_interfaces_and_pages() {
        let of = |need| supply(&need, None).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        assert_eq!(
            of(Need::Port(listener.local_addr().unwrap().port())),
            Supply::Lacking(Lack::InUse)
        );
        assert_eq!(of(Need::Port(0)), Supply::Present);
        assert_eq!(of(Need::Interface("lo".into())), Supply::Present);
        assert_eq!(
            of(Need::Interface("no-such-bridge".into())),
            Supply::Lacking(Lack::Missing)
        );
        let odd_pages = Need::HugePages {
            page_bytes: Some(3 << 20),
            bytes: 1,
            nodes: None,
        };
        assert!(matches!(of(odd_pages), Supply::Bytes { available: 0, .. }));
    }

    #[test]
    fn huge_pages_are_counted_on_the_nodes_that_may_be_used() {
        let sysfs = test_common::TestDir::new("huge-pages");
        let nodes = "devices/system/node";
        for (place, free) in [
            ("kernel/mm", "5"),
            (&format!("{nodes}/node0"), "4"),
            (&format!("{nodes}/node1"), "1"),
        ] {
            let pool = sysfs.join(format!("{place}/hugepages/hugepages-1048576kB"));
            fs::create_dir_all(&pool).unwrap();
            fs::write(pool.join("free_hugepages"), free).unwrap();
        }
        let gib_on = |nodes: Option<BTreeSet<u32>>| match huge_pages(
            &sysfs,
            Some(1 << 30),
            nodes.as_ref(),
        ) {
            Supply::Bytes { available, .. } => available >> 30,
            other => panic!("{other:?}"),
        };
        assert_eq!(
            [None, Some([1].into()), Some([0, 1].into())].map(gib_on),
            [5, 1, 5]
        );
    }

    #[test]
    fn unknown_never_permits_counting_on_a_link() {
        test_common::assert_unknown_never_permits(|[has_link]: [_; 1]| {
            link_supply(has_link) == Supply::Present
        });
    }

    #[test]
    fn a_link_state_that_cannot_be_read_is_unknown() {
        let class = test_common::TestDir::new("links");
        let create = |path: &str| fs::create_dir_all(class.join(path)).unwrap();
        let flags = |name: &str| match name {
            "eth0" => Some(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING),
            "unlisted" => None,
            _ => Some(InterfaceFlags::IFF_UP),
        };
        let link = |name| has_link_in(&class, name, flags);
        assert_eq!(link("eth1"), None, "sysfs does not have it");
        create("eth1");
        for (iflink, expected) in [("2", true), ("1", false)] {
            fs::write(class.join("eth1/ifindex"), "2").unwrap();
            fs::write(class.join("eth1/iflink"), iflink).unwrap();
            assert_eq!(link("eth1"), Some(expected));
        }

        create("br0/bridge");
        assert_eq!(link("br0"), None, "its ports cannot be listed");
        create("br0/brif");
        assert_eq!(link("br0"), Some(true), "it has no uplink");
        for (port, expected) in [
            ("eth1", Some(false)),
            ("unlisted", None),
            ("eth0", Some(true)),
        ] {
            create(port);
            create(&format!("br0/brif/{port}"));
            assert_eq!(link("br0"), expected, "{port}");
        }
    }

    #[test]
    fn each_size_of_huge_pages_needs_its_own_mount() {
        let table = |size: &str| {
            let line = format!(
                "40 25 0:35 / /dev/hugepages rw - hugetlbfs hugetlbfs rw,pagesize={size}\n"
            );
            mounts::parse(line.as_bytes())
        };
        assert!(has_hugetlbfs(&table("2M"), None) && has_hugetlbfs(&table("2M"), Some(2 << 20)));
        assert!(!has_hugetlbfs(&table("2M"), Some(1 << 30)) && !has_hugetlbfs(&[], None));
        assert!(has_hugetlbfs(&table("1024M"), Some(1 << 30)));
    }

    #[test]
    fn ports_and_memory_that_cannot_be_read_are_unknown() {
        let net = test_common::TestDir::new("proc-net");
        assert_eq!(is_listening(&net, 80), None);
        fs::write(net.join("tcp"), "").unwrap();
        assert_eq!(is_listening(&net, 80), Some(false), "IPv6 is off");
        fs::create_dir(net.join("tcp6")).unwrap();
        assert_eq!(is_listening(&net, 80), None);

        for limit in [None, Some(8)] {
            assert_eq!(
                memory_supply(8, None, limit),
                Supply::Lacking(Lack::Unknown)
            );
        }
        assert!(matches!(
            memory_supply(8, None, Some(7)),
            Supply::Bytes { available: 7, .. }
        ));
    }
}
