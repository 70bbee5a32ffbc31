//! Probes and announces an address on an Ethernet: by ARP (RFC 5227), or by neighbour discovery (RFC 4861 and 4862).
//!
//! A service's floating address is probed before this host takes it, to detect a duplicate. It is announced afterwards,
//! so that clients and switches learn where it has moved. The frames are built by hand and sent on a packet socket.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::libc::ARPHRD_ETHER;
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, bind, recv, send, socket,
};
use replicator::io::clock;

use twinblk_host::config::Mac;
use twinblk_os::polling::await_input;

/// The number of probes, and the wait after each. Far shorter than in the RFCs: a failover waits for this, and a
/// neighbour answers within milliseconds.
const PROBES: u32 = 3;
const PROBE_WAIT: Duration = Duration::from_millis(100);

/// EtherTypes.
const ARP: [u8; 2] = [0x08, 0x06];
const IPV6: [u8; 2] = [0x86, 0xdd];

const ICMPV6: u8 = 58;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// The flag of an advertisement that replaces a cached MAC address.
const OVERRIDE: u8 = 0x20;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// Asks whether anybody on the network of `interface` has `ip`, and returns who.
pub(super) fn probe(interface: &str, ip: IpAddr) -> nix::Result<Option<Mac>> {
    let Some((link, mac)) = open(interface)? else {
        return Ok(None);
    };
    let mut frame = [0; 128];
    for _ in 0..PROBES {
        send(link.as_raw_fd(), &probe_frame(mac, ip), MsgFlags::empty())?;
        let deadline = clock::now().plus(PROBE_WAIT);
        while clock::now() < deadline {
            let Ok(len) = recv(link.as_raw_fd(), &mut frame, MsgFlags::empty()) else {
                await_input([link.as_fd()], Some(deadline));
                continue;
            };
            if let Some(owner) = claimant(&frame[..len], ip) {
                return Ok(Some(owner));
            }
        }
    }
    Ok(None)
}

/// Sends a gratuitous ARP request, or an unsolicited neighbour advertisement.
pub(super) fn announce(interface: &str, ip: IpAddr) -> nix::Result<()> {
    if let Some((link, mac)) = open(interface)? {
        send(link.as_raw_fd(), &announcement(mac, ip), MsgFlags::empty())?;
    }
    Ok(())
}

/// A packet socket on the interface, and its MAC address; `None` if it is no Ethernet.
fn open(interface: &str) -> nix::Result<Option<(OwnedFd, Mac)>> {
    let own = getifaddrs()?.filter(|entry| entry.interface_name == interface);
    let mut links = own.filter_map(|entry| entry.address?.as_link_addr().copied());
    let link = links.find(|link| link.hatype() == ARPHRD_ETHER);
    let Some((link, mac)) = link.and_then(|link| Some((link, link.addr()?))) else {
        return Ok(None);
    };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let packets = socket(
        AddressFamily::Packet,
        SockType::Raw,
        flags,
        SockProtocol::EthAll,
    )?;
    bind(packets.as_raw_fd(), &link)?;
    Ok(Some((packets, Mac(mac))))
}

/// An ARP probe or neighbour solicitation for `ip`. Its source address is unspecified, so that no neighbour caches
/// anything.
fn probe_frame(mac: Mac, ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => arp_request(mac, Ipv4Addr::UNSPECIFIED, ip),
        IpAddr::V6(ip) => {
            let [.., high, low] = ip.segments();
            let solicited = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | high, low);
            let message = [&[SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &ip.octets()];
            icmpv6(mac, Ipv6Addr::UNSPECIFIED, solicited, message.concat())
        }
    }
}

fn announcement(mac: Mac, ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => arp_request(mac, ip, ip),
        IpAddr::V6(ip) => {
            let header = [ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0];
            // With the option "target link-layer address".
            let message = [&header[..], &ip.octets(), &[2, 1], &mac.0];
            icmpv6(mac, ip, ALL_NODES, message.concat())
        }
    }
}

fn arp_request(mac: Mac, sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    // Ethernet and IPv4, the lengths of their addresses, and "request".
    let header = [0, 1, 0x08, 0, 6, 4, 0, 1];
    let (sender, target) = (sender.octets(), target.octets());
    let ethernet = [&[0xff; 6][..], &mac.0, &ARP].concat();
    [&ethernet[..], &header, &mac.0, &sender, &[0; 6], &target].concat()
}

/// A frame with `message`, which gets its checksum, to the multicast address `to`.
fn icmpv6(mac: Mac, from: Ipv6Addr, to: Ipv6Addr, mut message: Vec<u8>) -> Vec<u8> {
    let (from, to) = (from.octets(), to.octets());
    let len = u8::try_from(message.len()).expect("these messages are short");
    let summed = [&from[..], &to, &[0, len, 0, ICMPV6], &message].concat();
    message[2..4].copy_from_slice(&internet_checksum(&summed).to_be_bytes());
    let ethernet = [&[0x33, 0x33][..], &to[12..], &mac.0, &IPV6].concat();
    let header = [0x60, 0, 0, 0, 0, len, ICMPV6, u8::MAX];
    [&ethernet[..], &header, &from, &to, &message].concat()
}

/// The checksum of RFC 1071, over an even number of bytes in which the checksum field is zero.
pub(crate) fn internet_checksum(bytes: &[u8]) -> u16 {
    let (words, _) = bytes.as_chunks::<2>();
    !words.iter().fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    })
}

/// The sender of `frame`, if it says that it has `ip`.
fn claimant(frame: &[u8], ip: IpAddr) -> Option<Mac> {
    let has = |at: usize, bytes: &[u8]| frame.get(at..at + bytes.len()) == Some(bytes);
    // Frame offsets: 12 is the EtherType and 28 the ARP sender address; 20 is the IPv6 next header, 54 the ICMPv6 type
    // and 62 its target.
    let claims = match ip {
        IpAddr::V4(ip) => has(12, &ARP) && has(28, &ip.octets()),
        IpAddr::V6(ip) => {
            let is_advertisement = has(20, &[ICMPV6]) && has(54, &[ADVERTISEMENT]);
            has(12, &IPV6) && is_advertisement && has(62, &ip.octets())
        }
    };
    claims.then(|| frame[6..12].try_into().ok().map(Mac))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announcement_claims_its_address_and_a_probe_does_not() {
        let mac = Mac([2, 0, 0, 0, 1, 0x50]);
        for texts in [["10.0.0.50", "10.0.0.51"], ["fd00::50", "fd00::51"]] {
            let [ip, other] = texts.map(|it| it.parse().unwrap());
            let frame = announcement(mac, ip);
            assert_eq!(claimant(&frame, ip), Some(mac));
            assert_eq!(claimant(&frame, other), None);
            assert_eq!(claimant(&frame[..30], ip), None);
            assert_eq!(claimant(&probe_frame(mac, ip), ip), None);
        }
    }
}
