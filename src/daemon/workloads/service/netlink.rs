//! The requests of rtnetlink(7) that a service needs. Each is done when its system call returns, so a fence starts
//! no program, and no child of a stopped keeper adds an address later.
#![allow(
    clippy::host_endian_bytes,
    reason = "netlink has the byte order of the host"
)]

pub(super) mod dump;

use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::libc::{
    AF_INET, AF_INET6, IFA_ADDRESS, IFA_F_NODAD, IFA_F_NOPREFIXROUTE, IFA_FLAGS, IFA_LOCAL, IFF_UP,
    IFLA_ADDRESS, IFLA_IFNAME, IFLA_INFO_DATA, IFLA_INFO_KIND, IFLA_LINK, IFLA_LINKINFO, NLM_F_ACK,
    NLM_F_CREATE, NLM_F_EXCL, NLM_F_REQUEST, RT_SCOPE_LINK, RTA_OIF, RTA_TABLE, RTM_DELADDR,
    RTM_DELLINK, RTM_DELROUTE, RTM_DELRULE, RTM_NEWADDR, RTM_NEWLINK, RTM_NEWROUTE, RTM_NEWRULE,
    RTN_UNICAST, RTPROT_STATIC,
};
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket,
};

use twinblk_host::config::{Address, Mac};

/// From `linux/if_addr.h` and `linux/if_link.h`.
const IFA_CACHEINFO: u16 = 6;
const IFA_RT_PRIORITY: u16 = 9;
const IFLA_MACVLAN_MODE: u16 = 1;
const MACVLAN_MODE_BRIDGE: u32 = 4;

/// From `linux/fib_rules.h`.
const FRA_DST: u16 = 1;
const FRA_SRC: u16 = 2;
const FRA_PRIORITY: u16 = 6;
const FRA_TABLE: u16 = 15;
const FR_ACT_TO_TBL: u8 = 1;

/// The metric of each floating address. The host's own routes come first, and the value tells the two kinds apart.
const METRIC: u32 = 4096;

/// Shortly before the rule of the main table.
const RULE_PRIORITY: u32 = 32_700;

/// Size of `nlmsghdr`.
const HEADER_LEN: usize = 16;

const CREATE: i32 = NLM_F_CREATE | NLM_F_EXCL;

/// Adds an address. It was probed, so the kernel need not detect duplicates.
pub(super) fn add_address(
    index: u32,
    address: &Address,
    has_prefix_route: bool,
) -> nix::Result<()> {
    let mut body = address_message(index, address);
    let mut flags = if has_prefix_route {
        0
    } else {
        IFA_F_NOPREFIXROUTE
    };
    body.extend(attribute(IFA_RT_PRIORITY, &METRIC.to_ne_bytes()));
    if address.ip.is_ipv6() {
        // Valid for ever but not preferred, or the host would open its own connections from it.
        let lifetimes = [0, u32::MAX, 0, 0].map(u32::to_ne_bytes);
        body.extend(attribute(IFA_CACHEINFO, lifetimes.as_flattened()));
        flags |= IFA_F_NODAD;
    }
    body.extend(attribute(IFA_FLAGS, &flags.to_ne_bytes()));
    request(RTM_NEWADDR, CREATE, &body)
}

pub(super) fn delete_address(index: u32, address: &Address) -> nix::Result<()> {
    request(RTM_DELADDR, 0, &address_message(index, address))
}

/// Sends packets from `ip` to its network through a device, by a rule and a routing table of its own.
pub(super) fn add_source_route(index: u32, ip: IpAddr, prefix_len: u8) -> nix::Result<()> {
    let route = [route_message(ip), attribute(RTA_OIF, &index.to_ne_bytes())].concat();
    for (kind, body) in [
        (RTM_NEWROUTE, route),
        (RTM_NEWRULE, rule_message(ip, Some(prefix_len))),
    ] {
        match request(kind, CREATE, &body) {
            Ok(()) | Err(Errno::EEXIST) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}

/// Errors do not count: usually there is none to delete, and without the address it matches no packet.
pub(super) fn delete_source_route(ip: IpAddr) {
    // There is at most one rule for each length of the prefix.
    for _ in 0..=u128::BITS {
        if request(RTM_DELRULE, 0, &rule_message(ip, None)).is_err() {
            break;
        }
    }
    request(RTM_DELROUTE, 0, &route_message(ip)).ok();
}

/// The routing table of an address, far above the numbers that people choose.
fn table_of(octets: &[u8]) -> [u8; 4] {
    (crc32c::crc32c(octets) | (1 << 31)).to_ne_bytes()
}

/// An `rtmsg` for the default route in the table of `ip`.
fn route_message(ip: IpAddr) -> Vec<u8> {
    let (family, octets) = parts_of(ip);
    let header = [
        family,
        0,
        0,
        0,
        0,
        RTPROT_STATIC,
        RT_SCOPE_LINK,
        RTN_UNICAST,
    ];
    [
        &header[..],
        &[0; 4],
        &attribute(RTA_TABLE, &table_of(&octets)),
    ]
    .concat()
}

/// A `fib_rule_hdr` for packets from `ip` to its network.
fn rule_message(ip: IpAddr, prefix_len: Option<u8>) -> Vec<u8> {
    let (family, octets) = parts_of(ip);
    let (to_len, from_len) = (prefix_len.unwrap_or(0), if ip.is_ipv4() { 32 } else { 128 });
    let parts = [
        vec![family, to_len, from_len, 0, 0, 0, 0, FR_ACT_TO_TBL],
        vec![0; 4],
        attribute(FRA_SRC, &octets),
        prefix_len.map_or(Vec::new(), |_| attribute(FRA_DST, &octets)),
        attribute(FRA_PRIORITY, &RULE_PRIORITY.to_ne_bytes()),
        attribute(FRA_TABLE, &table_of(&octets)),
    ];
    parts.concat()
}

/// The family and the bytes of an address.
fn parts_of(ip: IpAddr) -> (u8, Vec<u8>) {
    let (family, octets) = match ip {
        IpAddr::V4(ip) => (AF_INET, ip.octets().to_vec()),
        IpAddr::V6(ip) => (AF_INET6, ip.octets().to_vec()),
    };
    (family.to_le_bytes()[0], octets)
}

/// Adds a macvlan device, which is down.
pub(super) fn add_macvlan(name: &str, parent: u32, mac: Mac) -> nix::Result<()> {
    let mode = attribute(IFLA_MACVLAN_MODE, &MACVLAN_MODE_BRIDGE.to_ne_bytes());
    let kind = attribute(IFLA_INFO_KIND, b"macvlan\0");
    let info = [kind, attribute(IFLA_INFO_DATA, &mode)].concat();
    let body = [
        link_message(0, 0),
        attribute(IFLA_IFNAME, format!("{name}\0").as_bytes()),
        attribute(IFLA_LINK, &parent.to_ne_bytes()),
        attribute(IFLA_ADDRESS, &mac.0),
        attribute(IFLA_LINKINFO, &info),
    ];
    request(RTM_NEWLINK, CREATE, &body.concat())
}

pub(super) fn set_up(index: u32) -> nix::Result<()> {
    request(RTM_NEWLINK, 0, &link_message(index, IFF_UP.cast_unsigned()))
}

pub(super) fn delete_link(index: u32) -> nix::Result<()> {
    request(RTM_DELLINK, 0, &link_message(index, 0))
}

/// An `ifinfomsg` that sets `flags`.
fn link_message(index: u32, flags: u32) -> Vec<u8> {
    [0, index, flags, flags].map(u32::to_ne_bytes).concat()
}

/// An `ifaddrmsg` with the address.
fn address_message(index: u32, address: &Address) -> Vec<u8> {
    let (family, ip) = parts_of(address.ip);
    let parts = [
        vec![family, address.prefix_len, 0, 0],
        index.to_ne_bytes().to_vec(),
        attribute(IFA_LOCAL, &ip),
        attribute(IFA_ADDRESS, &ip),
    ];
    parts.concat()
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let len = u16::try_from(4 + value.len()).expect("attributes are short");
    let mut bytes = [&len.to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// Returns the socket that has the reply.
fn send_request(kind: u16, flags: i32, body: &[u8]) -> nix::Result<OwnedFd> {
    let len = u32::try_from(HEADER_LEN + body.len()).expect("requests are short");
    let flags = u16::try_from(NLM_F_REQUEST | flags).expect("flags have 16 bits");
    // Sequence number and port are 0.
    let (len, kind, flags) = (len.to_ne_bytes(), kind.to_ne_bytes(), flags.to_ne_bytes());
    let message = [&len[..], &kind, &flags, &[0; 8], body].concat();
    let (family, protocol) = (AddressFamily::Netlink, SockProtocol::NetlinkRoute);
    let kernel = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
    send(kernel.as_raw_fd(), &message, MsgFlags::empty())?;
    Ok(kernel)
}

fn request(kind: u16, flags: i32, body: &[u8]) -> nix::Result<()> {
    let kernel = send_request(kind, NLM_F_ACK | flags, body)?;
    // An `nlmsgerr`, of which the rest is cut off.
    let mut reply = [0; HEADER_LEN + 4];
    recv(kernel.as_raw_fd(), &mut reply, MsgFlags::MSG_DONTWAIT)?;
    let [.., a, b, c, d] = reply;
    match i32::from_ne_bytes([a, b, c, d]) {
        0 => Ok(()),
        error => Err(Errno::from_raw(-error)),
    }
}
