//! The rtnetlink(7) requests for a service's floating IP addresses: addresses, macvlan devices and source routes.
//!
//! `ip` is not used, because each request must be complete when its system call returns. So fencing a service starts no
//! program, and once the service's process is stopped, no child of it can add an address later.

pub(super) mod dump;

use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use netlink_packet_core::{
    ErrorBuffer, NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REQUEST, NetlinkBuffer, NetlinkMessage,
};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{
    self, DelAddress, DelLink, DelRoute, DelRule, NewAddress, NewLink, NewRoute, NewRule,
};
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage, CacheInfo};
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoMacVlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage, MacVlanMode,
};
use netlink_packet_route::route::{
    RouteAttribute, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use nix::errno::Errno;
use nix::sys::socket::{self, MsgFlags, SockFlag, SockProtocol, SockType};

use twinblk_host::config::{Address, Mac};

/// The metric of each floating address, that is, one that moves between the hosts with its service. It lets the host's
/// own routes come first, and also marks the address as twinblk's.
const METRIC: u32 = 4096;

/// The priority of the source rules: shortly before the rule of the main table, which has 32766.
const RULE_PRIORITY: u32 = 32_700;

/// Room for an acknowledgement, which repeats the request if that has failed.
const ACK_LEN_MAX: usize = 1024;

const CREATE: u16 = NLM_F_CREATE | NLM_F_EXCL;

/// Adds an address. It was probed, so the kernel need not detect duplicates.
pub(super) fn add_address(
    index: u32,
    address: &Address,
    has_prefix_route: bool,
) -> nix::Result<()> {
    let message = floating_address_message(index, address, has_prefix_route);
    request(NewAddress(message), CREATE)
}

pub(super) fn delete_address(index: u32, address: &Address) -> nix::Result<()> {
    request(DelAddress(address_message(index, address)), 0)
}

/// Sends packets from `ip` to its network through a device, by a rule and a routing table of its own.
pub(super) fn add_source_route(index: u32, ip: IpAddr, prefix_len: u8) -> nix::Result<()> {
    let route = NewRoute(route_message(ip, Some(index)));
    let rule = NewRule(rule_message(ip, Some(prefix_len)));
    for message in [route, rule] {
        match request(message, CREATE) {
            Ok(()) | Err(Errno::EEXIST) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}

/// Removes the rules and the route of [`add_source_route`]. Errors are ignored: usually there are none to delete, and
/// without the address they match no packet.
pub(super) fn delete_source_route(ip: IpAddr) {
    // There is at most one rule for each length of the prefix.
    for _ in 0..=u128::BITS {
        if request(DelRule(rule_message(ip, None)), 0).is_err() {
            break;
        }
    }
    request(DelRoute(route_message(ip, None)), 0).ok();
}

/// Adds a macvlan device, which is down.
pub(super) fn add_macvlan(name: &str, parent: u32, mac: Mac) -> nix::Result<()> {
    request(NewLink(macvlan_message(name, parent, mac)), CREATE)
}

pub(super) fn set_up(index: u32) -> nix::Result<()> {
    request(NewLink(link_message(index, LinkFlags::Up)), 0)
}

pub(super) fn delete_link(index: u32) -> nix::Result<()> {
    request(DelLink(link_message(index, LinkFlags::empty())), 0)
}

/// Identifies an address of the interface `index`.
fn address_message(index: u32, address: &Address) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = family_of(address.ip);
    message.header.prefix_len = address.prefix_len;
    message.header.index = index;
    message.attributes = vec![
        AddressAttribute::Local(address.ip),
        AddressAttribute::Address(address.ip),
    ];
    message
}

/// An address with the metric, lifetimes and flags of a floating one.
fn floating_address_message(
    index: u32,
    address: &Address,
    has_prefix_route: bool,
) -> AddressMessage {
    let mut message = address_message(index, address);
    let attributes = &mut message.attributes;
    let mut flags = AddressFlags::empty();
    flags.set(AddressFlags::Noprefixroute, !has_prefix_route);
    attributes.push(AddressAttribute::RoutePriority(METRIC));
    if address.ip.is_ipv6() {
        // Valid for ever but not preferred, or the host would open its own connections from it.
        let mut lifetimes = CacheInfo::default();
        lifetimes.ifa_preferred = 0;
        lifetimes.ifa_valid = u32::MAX;
        attributes.push(AddressAttribute::CacheInfo(lifetimes));
        flags |= AddressFlags::Nodad;
    }
    attributes.push(AddressAttribute::Flags(flags));
    message
}

/// The default route in the table of `ip`. Without a `device`, it matches the route through any device.
fn route_message(ip: IpAddr, device: Option<u32>) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family_of(ip);
    message.header.protocol = RouteProtocol::Static;
    message.header.scope = RouteScope::Link;
    message.header.kind = RouteType::Unicast;
    message.attributes = vec![RouteAttribute::Table(table_of(ip))];
    message.attributes.extend(device.map(RouteAttribute::Oif));
    message
}

/// The rule for packets from `ip` to its network. Without a `prefix_len`, it matches the rule for any network.
fn rule_message(ip: IpAddr, prefix_len: Option<u8>) -> RuleMessage {
    let mut message = RuleMessage::default();
    message.header.family = family_of(ip);
    message.header.src_len = if ip.is_ipv4() { 32 } else { 128 };
    message.header.action = RuleAction::ToTable;
    message.attributes.push(RuleAttribute::Source(ip));
    if let Some(prefix_len) = prefix_len {
        message.header.dst_len = prefix_len;
        message.attributes.push(RuleAttribute::Destination(ip));
    }
    message.attributes.extend([
        RuleAttribute::Priority(RULE_PRIORITY),
        RuleAttribute::Table(table_of(ip)),
    ]);
    message
}

/// The routing table of an address, far above the numbers that people choose.
fn table_of(ip: IpAddr) -> u32 {
    let checksum = match ip {
        IpAddr::V4(ip) => crc32c::crc32c(&ip.octets()),
        IpAddr::V6(ip) => crc32c::crc32c(&ip.octets()),
    };
    checksum | (1 << 31)
}

fn family_of(ip: IpAddr) -> AddressFamily {
    match ip {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    }
}

fn macvlan_message(name: &str, parent: u32, mac: Mac) -> LinkMessage {
    let mode = InfoMacVlan::Mode(MacVlanMode::Bridge);
    let mut message = LinkMessage::default();
    message.attributes = vec![
        LinkAttribute::IfName(name.to_owned()),
        LinkAttribute::Link(parent),
        LinkAttribute::Address(mac.0.to_vec()),
        LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::MacVlan),
            LinkInfo::Data(InfoData::MacVlan(vec![mode])),
        ]),
    ];
    message
}

/// Identifies the interface `index`, sets `flags`, and leaves its other flags as they are.
fn link_message(index: u32, flags: LinkFlags) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = index;
    message.header.flags = flags;
    message.header.change_mask = flags;
    message
}

/// Serialises a request. Each request has a socket of its own, so it needs no sequence number.
fn encode(message: RouteNetlinkMessage, flags: u16) -> Vec<u8> {
    let mut message = NetlinkMessage::from(message);
    message.header.flags = NLM_F_REQUEST | flags;
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    bytes
}

/// Returns the socket that has the reply.
fn send(message: RouteNetlinkMessage, flags: u16) -> nix::Result<OwnedFd> {
    let (family, protocol) = (socket::AddressFamily::Netlink, SockProtocol::NetlinkRoute);
    let kernel = socket::socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
    let bytes = encode(message, flags);
    socket::send(kernel.as_raw_fd(), &bytes, MsgFlags::empty())?;
    Ok(kernel)
}

/// Never waits: the kernel has queued the next datagram by the time the previous system call returns.
fn receive<'a>(kernel: &OwnedFd, buffer: &'a mut [u8]) -> nix::Result<&'a [u8]> {
    let len = socket::recv(kernel.as_raw_fd(), buffer, MsgFlags::MSG_DONTWAIT)?;
    Ok(&buffer[..len])
}

/// Sends one request, and returns the result from the kernel's acknowledgement.
fn request(message: RouteNetlinkMessage, flags: u16) -> nix::Result<()> {
    let kernel = send(message, NLM_F_ACK | flags)?;
    let mut buffer = [0; ACK_LEN_MAX];
    let ack = NetlinkBuffer::new_checked(receive(&kernel, &mut buffer)?);
    status_of(ack.map_err(|_| Errno::EBADMSG)?.payload())
}

/// The result in the payload of `NLMSG_ERROR` or `NLMSG_DONE`. Both begin with zero or a negative errno.
fn status_of(payload: &[u8]) -> nix::Result<()> {
    let status = ErrorBuffer::new_checked(payload).map_err(|_| Errno::EBADMSG)?;
    match status.code() {
        Some(code) if code.is_negative() => Err(Errno::from_raw(-code.get())),
        _ => Ok(()),
    }
}

#[cfg(test)]
#[cfg(target_endian = "little")]
mod tests;
