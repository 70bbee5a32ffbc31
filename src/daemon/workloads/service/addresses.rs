//! A service's IP addresses, on an interface of the host or on a macvlan device above one.
//!
//! A service's addresses float: they move to whichever host runs it. An address with its own MAC address gets a macvlan
//! device, so that the MAC address moves, too. The service's process calls [`probe`] before the start and [`maintain`]
//! every few seconds. The policy's [`Plan`] says what an address needs on this host's network.

use std::fs;

use nix::errno::Errno;
use nix::net::if_::if_nametoindex;

use super::error::ServiceError;
use super::{neighbors, netlink, readiness};
use twinblk_host::config::{Address, Mac};
use twinblk_policy::readiness::service::network::{
    AddressFault, Change, Cidr, FloatingAddress, Network, Plan, Sysctls,
};
use twinblk_policy::readiness::service::{Facts, ServiceFinding};

/// The IPv4 sysctls of a macvlan device, whatever the host's defaults are.
const MACVLAN_SYSCTLS: [(&str, i32); 5] = [
    // Answer ARP only for this device's own address, and use only that address in its requests.
    ("arp_ignore", 1),
    ("arp_announce", 2),
    // The route back to a client leads through the parent interface, so neither ARP nor the reverse-path filter may
    // insist on this device.
    ("arp_filter", 0),
    ("rp_filter", 2),
    // For the same reason, `proxy_arp` would make it answer for every neighbour.
    ("medium_id", -1),
];

/// Name of the device that has the address.
fn device_of(address: &Address) -> String {
    match address.mac {
        Some(mac) => format!("tb{}", mac.to_string().replace(':', "")),
        None => address.interface.clone(),
    }
}

fn index_of(interface: &str) -> Result<u32, ServiceError> {
    if_nametoindex(interface).map_err(ServiceError::io(interface))
}

/// Collects the facts by which the policy plans these addresses: the addresses themselves, and this host's interfaces
/// with their sysctls.
pub(super) fn facts(addresses: &[Address]) -> Result<Facts, ServiceError> {
    if addresses.is_empty() {
        return Ok(Facts::default());
    }
    let mut links =
        netlink::dump::links().map_err(ServiceError::io("the interfaces of this host"))?;
    for link in &mut links {
        // Skip bridge ports, such as the many tap devices of guests, unless an address is configured on one.
        if link.master.is_none()
            || addresses
                .iter()
                .any(|address| address.interface == link.name)
        {
            link.sysctls = sysctls_of(&link.name);
        }
    }
    let floating = addresses.iter().map(|address| FloatingAddress {
        cidr: Cidr {
            ip: address.ip,
            len: address.prefix_len,
        },
        interface: address.interface.clone(),
        device: device_of(address),
        mac: address.mac.map(|mac| mac.0),
    });
    let all = sysctls_of("all");
    Ok(Facts {
        addresses: floating.collect(),
        network: Network { links, all },
        ..Facts::default()
    })
}

fn sysctls_of(device: &str) -> Sysctls {
    let ipv4 = |key| Sysctl::ipv4(device, key).get().unwrap_or(0);
    Sysctls {
        arp_ignore: ipv4("arp_ignore"),
        arp_filter: ipv4("arp_filter"),
        rp_filter: ipv4("rp_filter"),
        disable_ipv6: Sysctl::ipv6(device, "disable_ipv6").get(),
    }
}

/// Checks that nobody has the addresses, on this host or on the network.
pub(super) fn probe(addresses: &[Address]) -> Result<(), ServiceError> {
    readiness::check_startable(&facts(addresses)?)?;
    for address in addresses {
        let (ip, interface) = (address.ip, &address.interface);
        let failed = ServiceError::io(format!("{ip} cannot be probed on {interface}"));
        if let Some(mac) = neighbors::probe(interface, ip).map_err(failed)? {
            return Err(ServiceError::AddressInUse { ip, mac });
        }
    }
    Ok(())
}

/// Adds and announces the addresses that this host does not have, and restores the settings that they need.
pub(super) fn maintain(addresses: &[Address]) -> Result<(), ServiceError> {
    let facts = facts(addresses)?;
    for (address, floating) in addresses.iter().zip(&facts.addresses) {
        let Some(plan) = facts.network.plan(floating) else {
            let fault = AddressFault::NoInterface(address.interface.clone());
            let finding = ServiceFinding::Address(address.ip, fault);
            return Err(ServiceError::NotReady(finding));
        };
        apply(address, &plan)?;
    }
    Ok(())
}

/// Carries out the plan for one address: its device, the ARP settings, the address itself, and its source route.
fn apply(address: &Address, plan: &Plan) -> Result<(), ServiceError> {
    let (ip, device) = (address.ip, device_of(address));
    match address.mac {
        Some(mac) => add_macvlan(&device, address, mac)?,
        None => keep_secondaries(&device)?,
    }
    // These interfaces would also answer ARP for the address, with their own MAC address.
    for rival in &plan.rivals {
        // The interface may have been removed since the plan was made.
        restrict_arp(rival).ok();
    }
    let index = index_of(&device)?;
    if plan.change == Change::Replace {
        remove(std::slice::from_ref(address))?;
    }
    if plan.change != Change::Keep {
        match netlink::add_address(index, address, plan.has_prefix_route) {
            Ok(()) | Err(Errno::EEXIST) => announce(std::slice::from_ref(address)),
            failed => failed.map_err(ServiceError::io(format!(
                "{ip} cannot be added to {device}"
            )))?,
        }
    }
    let Some(prefix_len) = plan.source_route else {
        netlink::delete_source_route(ip);
        return Ok(());
    };
    match netlink::add_source_route(index, ip, prefix_len) {
        // An interface that is down is reported, and does not stop the service.
        Err(Errno::ENETDOWN) => Ok(()),
        added => added.map_err(ServiceError::io(format!("no routing rule for {ip}"))),
    }
}

/// Creates the macvlan device `name` with the service's MAC address, unless it exists, and configures it and sets it
/// up.
fn add_macvlan(name: &str, address: &Address, mac: Mac) -> Result<(), ServiceError> {
    let parent = &address.interface;
    let failed = || ServiceError::io(format!("no macvlan device with {mac} on {parent}"));
    match netlink::add_macvlan(name, index_of(parent)?, mac) {
        Ok(()) | Err(Errno::EEXIST) => {}
        Err(errno) => return Err(failed()(errno)),
    }
    for (key, value) in MACVLAN_SYSCTLS {
        Sysctl::ipv4(name, key).set(value)?;
    }
    // A host without IPv6 lacks the file.
    Sysctl::ipv6(name, "accept_ra").set(0).ok();
    match address.ip.is_ipv4() {
        true => restrict_arp(parent)?,
        false => Sysctl::ipv6(name, "disable_ipv6").set(0)?,
    }
    netlink::set_up(index_of(name)?).map_err(failed())
}

/// Restricts ARP on `device` to its own addresses. By default each interface answers for all addresses of the host, and
/// asks with any of them, so clients would learn the host's MAC address for the service.
fn restrict_arp(device: &str) -> Result<(), ServiceError> {
    Sysctl::ipv4(device, "arp_ignore").raise(1)?;
    Sysctl::ipv4(device, "arp_announce").raise(2)
}

/// Keeps the other addresses of a subnet on `device` when its first one is removed. By default the kernel removes them,
/// too.
fn keep_secondaries(device: &str) -> Result<(), ServiceError> {
    Sysctl::ipv4(device, "promote_secondaries").raise(1)
}

/// The path of a sysctl of an interface.
struct Sysctl(String);

impl Sysctl {
    fn ipv4(device: &str, key: &str) -> Self {
        Self(format!("/proc/sys/net/ipv4/conf/{device}/{key}"))
    }

    fn ipv6(device: &str, key: &str) -> Self {
        Self(format!("/proc/sys/net/ipv6/conf/{device}/{key}"))
    }

    fn get(&self) -> Option<i32> {
        fs::read_to_string(&self.0).ok()?.trim().parse().ok()
    }

    fn set(&self, value: i32) -> Result<(), ServiceError> {
        if self.get() == Some(value) {
            return Ok(());
        }
        fs::write(&self.0, value.to_string()).map_err(ServiceError::io(&self.0))
    }

    /// Sets the sysctl to at least `value`.
    fn raise(&self, value: i32) -> Result<(), ServiceError> {
        self.set(self.get().map_or(value, |old| old.max(value)))
    }
}

/// Tells neighbours and switches where the addresses are.
pub(super) fn announce(addresses: &[Address]) {
    for address in addresses {
        // An error is no worse than a lost frame: the announcement is repeated, and neighbours ask by themselves.
        neighbors::announce(&device_of(address), address.ip).ok();
    }
}

/// Removes all addresses, even after an error, and returns the first error.
pub(super) fn remove(addresses: &[Address]) -> Result<(), ServiceError> {
    let each = addresses.iter();
    let each = each.map(|address| delete(address, |index| netlink::delete_address(index, address)));
    each.fold(Ok(()), Result::and)
}

/// Removes their routing rules and macvlan devices.
pub(super) fn remove_devices(addresses: &[Address]) -> Result<(), ServiceError> {
    for address in addresses {
        netlink::delete_source_route(address.ip);
    }
    let each = addresses.iter().filter(|address| address.mac.is_some());
    let each = each.map(|address| delete(address, netlink::delete_link));
    each.fold(Ok(()), Result::and)
}

/// Sends a `request` for the device of `address`. What is not there counts as deleted.
fn delete(
    address: &Address,
    request: impl FnOnce(u32) -> nix::Result<()>,
) -> Result<(), ServiceError> {
    let (ip, device) = (address.ip, device_of(address));
    match if_nametoindex(device.as_str()).and_then(request) {
        Err(Errno::ENODEV | Errno::ENXIO | Errno::EADDRNOTAVAIL) => Ok(()),
        deleted => deleted.map_err(ServiceError::io(format!("{ip} stays on {device}"))),
    }
}
