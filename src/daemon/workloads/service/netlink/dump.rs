//! Reads the interfaces and their addresses. sysfs would show those of the namespace that has mounted it.

use std::net::IpAddr;
use std::os::fd::AsRawFd;

use nix::errno::Errno;
use nix::libc::{
    ARPHRD_ETHER, IFA_ADDRESS, IFA_F_NOPREFIXROUTE, IFA_FLAGS, IFA_LOCAL, IFF_DORMANT,
    IFF_LOOPBACK, IFF_LOWER_UP, IFF_NOARP, IFF_UP, IFLA_ADDRESS, IFLA_IFNAME, IFLA_INFO_KIND,
    IFLA_LINK, IFLA_LINK_NETNSID, IFLA_LINKINFO, IFLA_MASTER, NLA_TYPE_MASK, NLM_F_DUMP,
    NLM_F_DUMP_INTR, NLMSG_DONE, NLMSG_ERROR, RTM_GETADDR, RTM_GETLINK,
};
use nix::sys::socket::{MsgFlags, recv};

use super::{HEADER_LEN, IFA_RT_PRIORITY, METRIC, send_request};
use twinblk_control::policy::readiness::service::network::{
    Assigned, Cidr, Link, LinkKind, LinkState,
};

/// Sizes of `ifinfomsg` and `ifaddrmsg`.
const LINK_LEN: usize = 16;
const ADDRESS_LEN: usize = 8;

/// Twice the size to which the kernel fills a datagram of a dump.
const DATAGRAM_LEN_MAX: usize = 64 << 10;

/// How often a list is read that changes meanwhile.
const TRIES: usize = 20;

/// All interfaces, without their sysctls.
pub(in super::super) fn links() -> nix::Result<Vec<Link>> {
    let mut links = dump(RTM_GETLINK, LINK_LEN, link_in)?;
    for (index, address) in dump(RTM_GETADDR, ADDRESS_LEN, address_in)? {
        if let Some(link) = links.iter_mut().find(|it| it.index == index) {
            link.addresses.push(address);
        }
    }
    Ok(links)
}

fn link_in(body: &[u8]) -> Option<Link> {
    let (flags, attributes) = (u32_at(body, 8)?.cast_signed(), body.get(LINK_LEN..)?);
    let has = |flag| flags & flag != 0;
    let number = |kind| u32_at(find(attributes, kind)?, 0);
    let parent = number(IFLA_LINK).filter(|_| number(IFLA_LINK_NETNSID).is_none());
    let kind = find(attributes, IFLA_LINKINFO).and_then(|it| find(it, IFLA_INFO_KIND));
    let kind = kind.unwrap_or_default();
    let mac = find(attributes, IFLA_ADDRESS).filter(|_| u16_at(body, 2) == Some(ARPHRD_ETHER));
    Some(Link {
        index: u32_at(body, 4)?,
        name: String::from_utf8_lossy(find(attributes, IFLA_IFNAME)?.strip_suffix(b"\0")?)
            .into_owned(),
        kind: match kind {
            b"bridge\0" => LinkKind::Bridge,
            b"vrf\0" => LinkKind::Vrf,
            b"vlan\0" | b"macvlan\0" => parent.map_or(LinkKind::Other, LinkKind::Above),
            b"tun\0" => LinkKind::Tap,
            b"veth\0" => LinkKind::Veth,
            _ if kind == b"dummy\0" || has(IFF_LOOPBACK) => LinkKind::Internal,
            _ => LinkKind::Other,
        },
        state: match (has(IFF_UP), has(IFF_LOWER_UP) && !has(IFF_DORMANT)) {
            (false, _) => LinkState::Down,
            (true, false) => LinkState::NoCarrier,
            (true, true) => LinkState::Up,
        },
        mac: mac.and_then(|it| it.try_into().ok()),
        is_arp_off: has(IFF_NOARP),
        master: number(IFLA_MASTER),
        ..Link::default()
    })
}

/// An address, with the index of its interface.
fn address_in(body: &[u8]) -> Option<(u32, Assigned)> {
    let attributes = body.get(ADDRESS_LEN..)?;
    let number = |kind| u32_at(find(attributes, kind)?, 0);
    let octets = find(attributes, IFA_LOCAL).or_else(|| find(attributes, IFA_ADDRESS))?;
    let v4 = <[u8; 4]>::try_from(octets).map(IpAddr::from);
    let ip = v4.or(<[u8; 16]>::try_from(octets).map(IpAddr::from)).ok()?;
    let address = Assigned {
        cidr: Cidr { ip, len: body[1] },
        is_floating: number(IFA_RT_PRIORITY) == Some(METRIC),
        has_prefix_route: number(IFA_FLAGS).is_none_or(|it| it & IFA_F_NOPREFIXROUTE == 0),
    };
    Some((u32_at(body, 4)?, address))
}

fn dump<T>(kind: u16, body_len: usize, parse: fn(&[u8]) -> Option<T>) -> nix::Result<Vec<T>> {
    let mut datagram = vec![0; DATAGRAM_LEN_MAX];
    'tries: for _ in 0..TRIES {
        let kernel = send_request(kind, NLM_F_DUMP, &vec![0; body_len])?;
        let mut all = Vec::new();
        loop {
            // Each call has the kernel queue the next datagram.
            let len = recv(kernel.as_raw_fd(), &mut datagram, MsgFlags::MSG_DONTWAIT)?;
            let mut rest = &datagram[..len];
            while let Some(len) = u32_at(rest, 0).map(|it| it as usize) {
                let body = rest.get(HEADER_LEN..len).ok_or(Errno::EBADMSG)?;
                let [kind, flags] = [4, 6].map(|at| u16_at(rest, at).map_or(0, i32::from));
                match (kind, u32_at(body, 0).unwrap_or(0).cast_signed()) {
                    _ if flags & NLM_F_DUMP_INTR != 0 => continue 'tries,
                    (NLMSG_DONE | NLMSG_ERROR, error @ ..0) => return Err(Errno::from_raw(-error)),
                    (NLMSG_DONE, _) => return Ok(all),
                    _ => all.extend(parse(body)),
                }
                rest = rest.get(len.next_multiple_of(4)..).unwrap_or_default();
            }
        }
    }
    Err(Errno::EAGAIN)
}

/// The value of an attribute.
fn find(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let len = usize::from(u16_at(attributes, 0)?);
        let value = attributes.get(4..len)?;
        if i32::from(u16_at(attributes, 2)?) & NLA_TYPE_MASK == i32::from(kind) {
            return Some(value);
        }
        attributes = attributes.get(len.next_multiple_of(4)..)?;
    }
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*bytes.get(at..)?.first_chunk()?))
}
