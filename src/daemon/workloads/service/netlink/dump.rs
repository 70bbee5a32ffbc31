//! Reads this host's network interfaces and their addresses over rtnetlink, to plan a service's floating addresses.
//! sysfs is not used, since it shows the network namespace that has mounted it.
//!
//! Messages are decoded attribute by attribute. `LinkMessage::parse` rejects a whole interface for one attribute that
//! it cannot decode, such as an alias that is not UTF-8, or driver data whose size differs on this kernel.

use netlink_packet_core::{
    Emitable, NLM_F_DUMP, NLM_F_DUMP_INTR, NLMSG_ALIGNTO, NLMSG_DONE, NLMSG_ERROR, NetlinkBuffer,
    NlaBuffer, NlasIterator, Parseable, parse_mac, parse_u32,
};
use netlink_packet_route::RouteNetlinkMessage::{self, GetAddress, GetLink};
use netlink_packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeader, AddressMessage,
};
use netlink_packet_route::link::{InfoKind, LinkFlags, LinkHeader, LinkLayerType, LinkMessage};
use nix::errno::Errno;
use nix::libc::{
    IFLA_ADDRESS, IFLA_IFNAME, IFLA_INFO_KIND, IFLA_LINK, IFLA_LINK_NETNSID, IFLA_LINKINFO,
    IFLA_MASTER,
};

use super::{METRIC, receive, send, status_of};
use twinblk_policy::readiness::service::network::{Assigned, Cidr, Link, LinkKind, LinkState};

/// Twice the size to which the kernel fills a datagram of a dump.
const DATAGRAM_LEN_MAX: usize = 64 << 10;

/// How often a dump is restarted when the kernel reports that the list has changed meanwhile.
const TRIES: usize = 20;

/// All interfaces, without their sysctls.
pub(in super::super) fn links() -> nix::Result<Vec<Link>> {
    let mut links = dump(&GetLink(LinkMessage::default()), link_in)?;
    for (index, address) in dump(&GetAddress(AddressMessage::default()), address_in)? {
        if let Some(link) = links.iter_mut().find(|link| link.index == index) {
            link.addresses.push(address);
        }
    }
    Ok(links)
}

/// Decodes one interface from the payload of `RTM_NEWLINK`.
fn link_in(payload: &[u8]) -> Option<Link> {
    let header = LinkHeader::parse(payload).ok()?;
    let attributes = payload.get(header.buffer_len()..)?;
    let has = |flag| header.flags.contains(flag);
    let number = |kind| parse_u32(find(attributes, kind)?.value()).ok();
    // The index of a parent in another namespace means nothing in this one.
    let parent = number(IFLA_LINK).filter(|_| number(IFLA_LINK_NETNSID).is_none());
    let kind = find(attributes, IFLA_LINKINFO)
        .and_then(|info| InfoKind::parse(&find(info.value(), IFLA_INFO_KIND)?).ok());
    let is_ethernet = header.link_layer_type == LinkLayerType::Ether;
    let mac = find(attributes, IFLA_ADDRESS).filter(|_| is_ethernet);
    let name = find(attributes, IFLA_IFNAME)?;
    let has_carrier = has(LinkFlags::LowerUp) && !has(LinkFlags::Dormant);
    Some(Link {
        index: header.index,
        name: String::from_utf8_lossy(name.value().strip_suffix(b"\0")?).into_owned(),
        kind: match kind {
            Some(InfoKind::Bridge) => LinkKind::Bridge,
            Some(InfoKind::Vrf) => LinkKind::Vrf,
            Some(InfoKind::Vlan | InfoKind::MacVlan) => {
                parent.map_or(LinkKind::Other, LinkKind::Above)
            }
            Some(InfoKind::Tun) => LinkKind::Tap,
            Some(InfoKind::Veth) => LinkKind::Veth,
            Some(InfoKind::Dummy) => LinkKind::Internal,
            _ if has(LinkFlags::Loopback) => LinkKind::Internal,
            _ => LinkKind::Other,
        },
        state: match (has(LinkFlags::Up), has_carrier) {
            (false, _) => LinkState::Down,
            (true, false) => LinkState::NoCarrier,
            (true, true) => LinkState::Up,
        },
        mac: mac.and_then(|mac| parse_mac(mac.value()).ok()),
        is_arp_off: has(LinkFlags::Noarp),
        master: number(IFLA_MASTER),
        ..Link::default()
    })
}

/// An address, with the index of its interface.
fn address_in(payload: &[u8]) -> Option<(u32, Assigned)> {
    let header = AddressHeader::parse(payload).ok()?;
    let (mut local, mut address, mut metric, mut flags) = (None, None, None, AddressFlags::empty());
    for attribute in NlasIterator::new(payload.get(header.buffer_len()..)?).flatten() {
        match AddressAttribute::parse(&attribute) {
            Ok(AddressAttribute::Local(ip)) => local = Some(ip),
            Ok(AddressAttribute::Address(ip)) => address = Some(ip),
            Ok(AddressAttribute::RoutePriority(value)) => metric = Some(value),
            Ok(AddressAttribute::Flags(value)) => flags = value,
            _ => {}
        }
    }
    let assigned = Assigned {
        cidr: Cidr {
            // On a point-to-point link, `address` is that of the other end.
            ip: local.or(address)?,
            len: header.prefix_len,
        },
        // twinblk marks its own addresses with this metric.
        is_floating: metric == Some(METRIC),
        has_prefix_route: !flags.contains(AddressFlags::Noprefixroute),
    };
    Some((header.index, assigned))
}

/// Returns the entries of the kernel's list that `parse` accepts.
fn dump<T>(request: &RouteNetlinkMessage, parse: fn(&[u8]) -> Option<T>) -> nix::Result<Vec<T>> {
    let mut buffer = vec![0; DATAGRAM_LEN_MAX];
    'tries: for _ in 0..TRIES {
        let kernel = send(request.clone(), NLM_F_DUMP)?;
        let mut all = Vec::new();
        loop {
            let mut rest = receive(&kernel, &mut buffer)?;
            while !rest.is_empty() {
                let message = NetlinkBuffer::new_checked(rest).map_err(|_| Errno::EBADMSG)?;
                match message.message_type() {
                    _ if message.flags() & NLM_F_DUMP_INTR != 0 => continue 'tries,
                    NLMSG_DONE => return status_of(message.payload()).map(|()| all),
                    NLMSG_ERROR => status_of(message.payload())?,
                    _ => all.extend(parse(message.payload())),
                }
                let len = (message.length() as usize).next_multiple_of(NLMSG_ALIGNTO.into());
                rest = rest.get(len..).unwrap_or_default();
            }
        }
    }
    Err(Errno::EAGAIN)
}

/// The first attribute of this kind.
fn find(attributes: &[u8], kind: u16) -> Option<NlaBuffer<&[u8]>> {
    let mut attributes = NlasIterator::new(attributes).flatten();
    attributes.find(|attribute| attribute.kind() == kind)
}

#[cfg(test)]
mod tests {
    use netlink_packet_core::DefaultNla;
    use netlink_packet_route::link::{LinkAttribute, LinkInfo};
    use nix::libc::{IFA_LABEL, IFLA_IFALIAS, IFLA_INFO_DATA, IFLA_MAP};

    use super::*;

    fn payload_of(message: &impl Emitable) -> Vec<u8> {
        let mut payload = vec![0; message.buffer_len()];
        message.emit(&mut payload);
        payload
    }

    /// Interface 7, which is up: a VLAN on interface 2, and a port of interface 3.
    fn vlan(further: Vec<LinkAttribute>) -> LinkMessage {
        let mut message = LinkMessage::default();
        message.header.index = 7;
        message.header.link_layer_type = LinkLayerType::Ether;
        message.header.flags = LinkFlags::Up | LinkFlags::LowerUp;
        message.attributes = further;
        message.attributes.extend([
            LinkAttribute::IfName("vlan5".to_owned()),
            LinkAttribute::Link(2),
            LinkAttribute::Controller(3),
            LinkAttribute::Address(vec![2, 0, 0, 0, 0, 7]),
            LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Vlan)]),
        ]);
        message
    }

    #[test]
    fn an_attribute_that_cannot_be_decoded_does_not_hide_its_interface() {
        let raw = |kind, value: &[u8]| DefaultNla::new(kind, value.to_vec());
        for undecodable in [
            LinkAttribute::Other(raw(IFLA_IFALIAS, b"caf\xe9\0")),
            LinkAttribute::Other(raw(IFLA_MAP, &[0; 4])),
            LinkAttribute::LinkInfo(vec![
                LinkInfo::Kind(InfoKind::Vlan),
                LinkInfo::Other(raw(IFLA_INFO_DATA, &[0xff; 4])),
            ]),
        ] {
            let payload = payload_of(&vlan(vec![undecodable]));
            assert!(LinkMessage::parse(&payload[..]).is_err());
            let link = link_in(&payload).unwrap();
            assert_eq!((link.index, link.name.as_str()), (7, "vlan5"));
            assert_eq!((link.kind, link.master), (LinkKind::Above(2), Some(3)));
            assert_eq!(link.mac, Some([2, 0, 0, 0, 0, 7]));
            assert!(matches!(link.state, LinkState::Up));
        }
    }

    #[test]
    fn a_name_need_not_be_utf_8() {
        let name = DefaultNla::new(IFLA_IFNAME, b"caf\xe9\0".to_vec());
        let payload = payload_of(&vlan(vec![LinkAttribute::Other(name)]));
        assert_eq!(link_in(&payload).unwrap().name, "caf\u{fffd}");
    }

    #[test]
    fn a_parent_in_another_namespace_is_ignored() {
        let payload = payload_of(&vlan(vec![LinkAttribute::LinkNetNsId(0)]));
        assert_eq!(link_in(&payload).unwrap().kind, LinkKind::Other);
    }

    #[test]
    fn an_address_is_the_local_end_whatever_its_label() {
        let [local, peer] = ["10.0.0.1", "10.0.0.2"].map(|it| it.parse().unwrap());
        let mut message = AddressMessage::default();
        message.header.index = 7;
        message.header.prefix_len = 32;
        message.attributes = vec![
            AddressAttribute::Other(DefaultNla::new(IFA_LABEL, b"caf\xe9\0".to_vec())),
            AddressAttribute::Address(peer),
            AddressAttribute::Local(local),
        ];
        let (index, own) = address_in(&payload_of(&message)).unwrap();
        assert_eq!((index, own.cidr), (7, Cidr { ip: local, len: 32 }));
        assert!(!own.is_floating && own.has_prefix_route);

        message.attributes.extend([
            AddressAttribute::RoutePriority(METRIC),
            AddressAttribute::Flags(AddressFlags::Noprefixroute),
        ]);
        let (_, floating) = address_in(&payload_of(&message)).unwrap();
        assert!(floating.is_floating && !floating.has_prefix_route);
    }
}
