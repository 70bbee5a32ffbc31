//! The UDP sockets over which the three nodes (two hosts and an arbitrator) exchange heartbeats (*beacons*) and votes.
//!
//! [`Carrier`] owns one socket for each configured address of this node, and sends each datagram to every address of
//! its destination, so that one failed network loses nothing. It does not interpret the datagrams. A datagram that
//! cannot be sent counts as lost: the *controller*, the state machine that elects the Primary, repeats what matters.
//!
//! NAT translates a flow as it did its first packet, and beacons keep that entry alive for ever, even if it leads to a
//! container that is gone. So datagrams to a node that is not reached also leave from a *spare port*, which is a new
//! flow.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;

use replicator::types::NodeId;

use super::route::{Route, connected, paired_address};
use super::scopes;

/// Longest datagram taken, in bytes. Controller messages have at most 1200, and a seal adds 32; a longer datagram is
/// cut by the kernel and then fails its checksum, unless it is a probe, which only loses padding.
pub const DATAGRAM_LEN_MAX: usize = 2048;

/// Datagrams taken from one socket in one turn, so that a flood on one path delays neither the
/// other paths nor the timers.
const DATAGRAMS_PER_TURN: usize = 64;

/// Largest packet that is probed: a jumbo frame.
const MTU_MAX: usize = 9000;

/// One way to reach another node: from one of our sockets to one of its addresses.
#[derive(Debug)]
pub(super) struct Path {
    to: SocketAddr,
    /// Index of the socket whose address lies on the kernel's route to `to`, if any does.
    pub(super) routed: Option<u8>,
    /// Index of the socket to use without `routed`: the one whose address is most like `to`. `None` if this node has no
    /// address of that family.
    paired: Option<u8>,
    /// The longest datagram that fits into one packet.
    pub(super) len_max: u16,
    /// A socket with another source port, open while the other node does not answer.
    spare: Option<UdpSocket>,
}

/// From where a datagram is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Port {
    Configured,
    /// Also from the spare port, if the path has one.
    Both,
}

/// The sockets of this node and the paths to the other voters, by node index.
#[derive(Debug)]
pub struct Carrier {
    /// One for each address of this node. An arbitrator that serves several clusters shares them between its carriers.
    sockets: Vec<Arc<UdpSocket>>,
    paths: [Vec<Path>; 3],
}

impl Carrier {
    /// Makes `sockets` (bound to `own`, one each, nonblocking) the carrier to `others` (addresses
    /// by node index; this node's own entry is not used and may be empty).
    ///
    /// # Errors
    /// If a socket cannot be made nonblocking.
    pub fn new(
        sockets: Vec<impl Into<Arc<UdpSocket>>>,
        others: &[Vec<SocketAddr>; 3],
    ) -> io::Result<Self> {
        let sockets: Vec<Arc<UdpSocket>> = sockets.into_iter().map(Into::into).collect();
        let mut own = Vec::with_capacity(sockets.len());
        for socket in &sockets {
            socket.set_nonblocking(true)?;
            own.push(scopes::configured(socket.local_addr()?));
        }
        let path = |(index, to): (usize, &SocketAddr)| Path {
            to: *to,
            routed: None,
            paired: paired_address(&own, index, *to).and_then(|socket| socket.try_into().ok()),
            len_max: 0,
            spare: None,
        };
        let paths = others
            .each_ref()
            .map(|addresses| addresses.iter().enumerate().map(path).collect());
        let mut carrier = Self { sockets, paths };
        carrier.refresh_routes();
        Ok(carrier)
    }

    /// Looks up the source and the MTU of each path.
    pub(super) fn refresh_routes(&mut self) {
        // First refresh the interface indexes of link-local IPv6 addresses.
        scopes::follow();
        let own: io::Result<Vec<_>> = self
            .sockets
            .iter()
            .map(|socket| socket.local_addr().map(scopes::configured))
            .collect();
        let Ok(own) = own else { return };
        for (index, path) in self
            .paths
            .iter_mut()
            .flat_map(|paths| paths.iter_mut().enumerate())
        {
            let Some(route) = Route::to(path.to) else {
                continue;
            };
            path.routed = route
                .own_address(&own, index, path.to)
                .and_then(|socket| socket.try_into().ok());
            // The IP header and the UDP header.
            let headers_len = if path.to.is_ipv4() { 28 } else { 48 };
            let len = route
                .mtu
                .map_or(0, |mtu| mtu.min(MTU_MAX).saturating_sub(headers_len));
            path.len_max = len.try_into().unwrap_or(0);
        }
    }

    /// The paths to `node`, in the order of its addresses.
    pub(super) fn paths(&self, node: NodeId) -> &[Path] {
        &self.paths[node.index()]
    }

    /// Gives each path to `node` a new spare port. Loopback needs none, since it has no router.
    pub(super) fn open_spares(&mut self, node: NodeId) {
        let paths = self.paths[node.index()].iter_mut();
        for path in paths.filter(|path| !path.to.ip().is_loopback()) {
            path.spare = connected(path.to)
                .ok()
                .filter(|spare| spare.set_nonblocking(true).is_ok());
        }
    }

    pub(super) fn close_spare(&mut self, node: NodeId, path: usize) {
        if let Some(path) = self.paths[node.index()].get_mut(path) {
            path.spare = None;
        }
    }

    /// Sends on one path, and returns whether the kernel took the datagram. Any error counts as a loss, also an ICMP
    /// error that an earlier datagram caused.
    pub(super) fn send_on(&self, path: &Path, port: Port, bytes: &[u8]) -> bool {
        let socket = path
            .routed
            .or(path.paired)
            .map(|socket| &self.sockets[usize::from(socket)]);
        let is_sent =
            socket.is_some_and(|socket| socket.send_to(bytes, scopes::current(path.to)).is_ok());
        let spare = path.spare.as_ref().filter(|_| port == Port::Both);
        spare.is_some_and(|spare| spare.send(bytes).is_ok()) || is_sent
    }

    /// Sends `bytes` to the node with this index on every path to it. Returns on how many paths
    /// the kernel took it.
    pub fn send(&self, node: usize, bytes: &[u8]) -> usize {
        let paths = self.paths.get(node).map_or(&[][..], Vec::as_slice);
        paths
            .iter()
            .filter(|path| self.send_on(path, Port::Both, bytes))
            .count()
    }

    /// Passes each waiting datagram to `handle`, with the index of the local socket. Returns whether more may be
    /// waiting.
    pub fn receive(&self, buffer: &mut [u8], mut handle: impl FnMut(usize, &[u8])) -> bool {
        let mut more = false;
        for (index, socket) in self.sockets.iter().enumerate() {
            let mut taken = 0;
            while taken < DATAGRAMS_PER_TURN {
                match socket.recv_from(buffer) {
                    Ok((len, _)) => handle(index, &buffer[..len]),
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    // An ICMP error of an earlier datagram, reported once and then gone.
                    Err(_) => {}
                }
                taken += 1;
            }
            more |= taken == DATAGRAMS_PER_TURN;
        }
        more
    }

    /// The descriptors to wait on.
    pub fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.sockets.iter().map(AsFd::as_fd)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bound() -> UdpSocket {
        UdpSocket::bind("127.0.0.1:0").unwrap()
    }

    #[test]
    fn a_datagram_arrives_once_per_path_and_a_dead_target_is_only_a_loss() {
        let (here, first, second) = (bound(), bound(), bound());
        let gone = bound().local_addr().unwrap();
        let there = vec![first.local_addr().unwrap(), second.local_addr().unwrap()];
        let sender = Carrier::new(vec![here], &[vec![], there, vec![gone]]).unwrap();
        let receiver = Carrier::new(vec![first, second], &[const { Vec::new() }; 3]).unwrap();
        assert_eq!(sender.send(1, b"beacon"), 2);
        sender.send(2, b"nobody listens");
        assert_eq!(
            sender.send(1, b"again"),
            2,
            "the refusal of the dead target hurts nobody"
        );
        let mut buffer = [0; DATAGRAM_LEN_MAX];
        let mut seen = Vec::new();
        receiver.receive(&mut buffer, |path, bytes| seen.push((path, bytes.to_vec())));
        seen.sort();
        let expected = [
            (0, &b"again"[..]),
            (0, b"beacon"),
            (1, b"again"),
            (1, b"beacon"),
        ];
        assert_eq!(seen, expected.map(|(path, bytes)| (path, bytes.to_vec())));
    }
}
