//! ICMP echo, which `ping` sends: its packets and sockets.
//!
//! Two kinds of sockets can be used. An unprivileged one must be allowed by `net.ipv4.ping_group_range`. A raw one
//! takes CAP_NET_RAW, also receives the answers to other programs, and delivers IPv4 packets with their header.
//! Both take the same request, and [`is_answer`] understands both: it recognises its own answers by a token.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;

use crate::workloads::service::neighbors::internet_checksum;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

/// Random bytes that show that an answer is for this process and for this round.
pub(super) type Token = [u8; 16];

/// Length of a packet in bytes: header (RFC 792, RFC 4443: type, code, checksum, identifier, sequence number) and
/// token.
const ECHO_LEN: usize = 8 + 16;

/// ICMP type of a request, and of its answer.
const TYPES_V4: (u8, u8) = (8, 0);
const TYPES_V6: (u8, u8) = (128, 129);

/// How many packets are read at once: other programs may ping without end.
const PACKETS_MAX: usize = 64;

/// More packets than a socket's buffer holds.
const QUEUED_MAX: usize = 4096;

/// Makes a request. Its identifier is that of the process, as with `ping`, so that a firewall's log shows whose it
/// was.
fn request(is_v6: bool, token: &Token) -> [u8; ECHO_LEN] {
    let mut packet = [0; ECHO_LEN];
    packet[0] = if is_v6 { TYPES_V6.0 } else { TYPES_V4.0 };
    packet[4..6].copy_from_slice(&std::process::id().to_be_bytes()[2..]);
    packet[8..].copy_from_slice(token);
    if !is_v6 {
        // For IPv6 the kernel computes it, since the checksum covers the addresses.
        let sum = internet_checksum(&packet);
        packet[2..4].copy_from_slice(&sum.to_be_bytes());
    }
    packet
}

/// Whether a received packet answers the request with that token.
fn is_answer(packet: &[u8], is_v6: bool, token: &Token) -> bool {
    // A raw IPv4 socket delivers the IP header, too, which begins with version 4 and its length in words. An echo reply
    // itself begins with a zero.
    let header = match packet.first() {
        Some(first) if !is_v6 && first >> 4 == 4 => usize::from(first & 0xF) * 4,
        _ => 0,
    };
    let answer = if is_v6 { TYPES_V6.1 } else { TYPES_V4.1 };
    packet.get(header..).is_some_and(|echo| {
        echo.len() == ECHO_LEN && echo[0] == answer && echo[1] == 0 && echo[8..] == token[..]
    })
}

/// A socket for the addresses of one family.
pub(super) struct Echo {
    pub(super) socket: UdpSocket,
    pub(super) is_v6: bool,
}

impl Echo {
    /// # Errors
    /// When neither kind of socket is allowed to this process.
    pub(super) fn open(is_v6: bool) -> io::Result<Self> {
        let (family, protocol) = match is_v6 {
            true => (AddressFamily::Inet6, SockProtocol::IcmpV6),
            false => (AddressFamily::Inet, SockProtocol::Icmp),
        };
        let open = |kind| socket(family, kind, SockFlag::SOCK_CLOEXEC, Some(protocol));
        let descriptor: OwnedFd = open(SockType::Datagram).or_else(|_| open(SockType::Raw))?;
        // The standard library has no type for such a socket, but sending to and receiving from addresses is the
        // same.
        let socket = UdpSocket::from(descriptor);
        socket.set_nonblocking(true)?;
        Ok(Self { socket, is_v6 })
    }

    /// Discards what has arrived since the socket was last read.
    pub(super) fn discard_queued(&self) {
        let mut packet = [0; 1];
        let mut left = QUEUED_MAX;
        while left > 0 && self.socket.recv_from(&mut packet).is_ok() {
            left -= 1;
        }
    }

    /// Sends a request. Errors are ignored: an address without a route does not answer either.
    pub(super) fn send_request(&self, address: IpAddr, token: &Token) {
        _ = self
            .socket
            .send_to(&request(self.is_v6, token), SocketAddr::new(address, 0));
    }

    /// Addresses that answered with `token`, among the packets that are there. Packets for other programs are
    /// skipped.
    pub(super) fn answers(&self, token: &Token) -> impl Iterator<Item = IpAddr> {
        let received = || {
            let mut packet = [0; 256];
            let (len, from) = self.socket.recv_from(&mut packet).ok()?;
            Some(is_answer(&packet[..len], self.is_v6, token).then_some(from.ip()))
        };
        std::iter::from_fn(received).take(PACKETS_MAX).flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: Token = *b"0123456789abcdef";

    fn answer(is_v6: bool) -> Vec<u8> {
        let mut packet = request(is_v6, &TOKEN).to_vec();
        packet[0] = if is_v6 { 129 } else { 0 };
        packet
    }

    #[test]
    fn the_checksum_of_a_whole_request_is_zero() {
        let mut packet = request(false, &TOKEN);
        assert_eq!(internet_checksum(&packet), 0);
        packet[9] ^= 1;
        assert_ne!(internet_checksum(&packet), 0);
    }

    #[test]
    fn answers_are_known_with_a_header_and_without() {
        let plain = answer(false);
        assert!(is_answer(&plain, false, &TOKEN));
        for words in [5_u8, 15] {
            let mut packet = vec![0; usize::from(words) * 4];
            packet[0] = 0x40 | words;
            packet.extend(&plain);
            assert!(is_answer(&packet, false, &TOKEN));
        }
        assert!(is_answer(&answer(true), true, &TOKEN));
    }

    #[test]
    fn what_is_not_an_answer_to_this_is_none() {
        assert!(
            !is_answer(&request(false, &TOKEN), false, &TOKEN),
            "our own request"
        );
        assert!(!is_answer(&answer(false), false, b"another one's..."));
        let plain = answer(false);
        for len in 0..plain.len() {
            assert!(!is_answer(&plain[..len], false, &TOKEN));
        }
        // A header that claims more than there is.
        assert!(!is_answer(&[0x4F; 30], false, &TOKEN));
        assert!(!is_answer(&[], true, &TOKEN));
    }
}
