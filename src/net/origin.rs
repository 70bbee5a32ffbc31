//! Finds out where a connection comes from, and whether its other end can be trusted to speak for a node.
//!
//! With `tls = "off"` no certificate shows which node passes a request on. What the kernels guarantee takes its
//! place: for a connection from this machine, the user that owns the other socket; from another machine, a source
//! port that only privileged programs can use.
//!
//! Invariant: a caller whose origin cannot be determined is not trusted.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, SocketAddr, TcpStream};

use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6, IPPROTO_TCP, TCP_ESTABLISHED};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use nix::unistd::Uid;

use twinblk_os::netlink;

/// The kernel's lists of this network namespace's TCP sockets (proc(5)).
const TABLES: [&str; 2] = ["/proc/thread-self/net/tcp", "/proc/thread-self/net/tcp6"];

/// State of an open connection there. Only such a socket surely belongs to a program: one that was
/// closed is listed as root's.
const ESTABLISHED: &str = "01";

/// Ports below this are for programs with `CAP_NET_BIND_SERVICE` (ip(7)).
pub const PRIVILEGED_PORTS_END: u16 = 1024;

/// Where the other end of a connection is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// On this machine, in this network namespace, owned by this user.
    Here { uid: u32 },
    /// Elsewhere, with this port.
    Elsewhere { port: u16 },
    /// On this machine, but the owner of the socket is not known.
    Unknown,
}

impl Origin {
    /// Finds the origin of an accepted connection.
    pub fn of(stream: &TcpStream) -> io::Result<Self> {
        let (theirs, ours) = (stream.peer_addr()?, stream.local_addr()?);
        if let Some(uid) = look_up_owner(theirs, ours) {
            return Ok(Self::Here { uid });
        }
        // sock_diag can miss a local socket, so search the slower tables before treating the caller as remote.
        for table in TABLES {
            match File::open(table).map(BufReader::new) {
                Ok(table) => {
                    if let Some(uid) = owner_in(table, theirs, ours)? {
                        return Ok(Self::Here { uid });
                    }
                }
                // A kernel without IPv6.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        let (address, port) = (theirs.ip().to_canonical(), theirs.port());
        let here = address.is_loopback() || address == ours.ip().to_canonical();
        Ok(if here {
            Self::Unknown
        } else {
            Self::Elsewhere { port }
        })
    }

    /// Whether the other end can be trusted to be the daemon of its node.
    pub fn speaks_for_its_node(self) -> bool {
        match self {
            Self::Here { uid } => uid == 0 || uid == Uid::effective().as_raw(),
            Self::Elsewhere { port } => port < PRIVILEGED_PORTS_END,
            Self::Unknown => false,
        }
    }
}

/// The user at the other end of a connection within this host. Unlike [`Origin::of`], it never reads the kernel's
/// tables, which takes milliseconds on a large host.
pub fn local_user(stream: &TcpStream) -> Option<u32> {
    look_up_owner(stream.peer_addr().ok()?, stream.local_addr().ok()?)
}

/// Owner of the socket at `local` that is connected to `remote`, by sock_diag(7), whose cost does not grow with the
/// number of sockets. `None` proves nothing: the kernel may lack the module, or the socket be bound to an interface.
fn look_up_owner(local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    /// Matches every socket.
    const NO_COOKIE: [u8; 8] = [0xff; 8];
    let source_address = local.ip().to_canonical();
    let request = InetRequest {
        family: if source_address.is_ipv4() {
            AF_INET
        } else {
            AF_INET6
        },
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states: StateFlags::ESTABLISHED,
        socket_id: SocketId {
            source_port: local.port(),
            destination_port: remote.port(),
            source_address,
            destination_address: remote.ip().to_canonical(),
            interface_id: 0,
            cookie: NO_COOKIE,
        },
    };
    let socket = Socket::new(NETLINK_SOCK_DIAG).ok()?;
    match netlink::call(&socket, SockDiagMessage::InetRequest(request), 0).ok()?? {
        // The kernel ignores `states` here, and may answer with a listener.
        SockDiagMessage::InetResponse(found) if found.header.state == TCP_ESTABLISHED => {
            Some(found.header.uid)
        }
        _ => None,
    }
}

/// Owner of the socket at `local` that is connected to `remote`, if the table has it.
fn owner_in(table: impl BufRead, local: SocketAddr, remote: SocketAddr) -> io::Result<Option<u32>> {
    let same = |text: &str, address: SocketAddr| {
        let parsed = parse_address(text);
        parsed == Some((address.ip().to_canonical(), address.port()))
    };
    for line in table.lines().skip(1) {
        let line = line?;
        let words: Vec<_> = line.split_whitespace().collect();
        let [_, from, to, state, _, _, _, uid, ..] = words[..] else {
            continue;
        };
        if state == ESTABLISHED && same(from, local) && same(to, remote) {
            return Ok(uid.parse().ok());
        }
    }
    Ok(None)
}

#[allow(
    clippy::host_endian_bytes,
    reason = "the kernel prints each word of an address as the machine reads it"
)]
/// Parses an address such as `0100007F:1F90`: 32-bit words in this machine's byte order, and the port.
fn parse_address(text: &str) -> Option<(IpAddr, u16)> {
    let (address, port) = text.split_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    let word = |index: usize| {
        let digits = address.get(index * 8..index * 8 + 8)?;
        let word = u32::from_str_radix(digits, 16).ok()?;
        Some(word.to_ne_bytes())
    };
    let words: Option<Vec<_>> = (0..address.len().div_ceil(8)).map(word).collect();
    let address = match *words?.as_flattened() {
        [a, b, c, d] => IpAddr::from([a, b, c, d]),
        ref octets => IpAddr::from(<[u8; 16]>::try_from(octets).ok()?),
    };
    Some((address.to_canonical(), port))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn the_owner_of_a_connection_on_this_machine_is_known() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let Ok(listener) = TcpListener::bind(address) else {
                eprintln!("skipped: no {address} here");
                continue;
            };
            let theirs = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (ours, _) = listener.accept().unwrap();
            let uid = Uid::effective().as_raw();
            assert_eq!(Origin::of(&ours).unwrap(), Origin::Here { uid });
            let (local, remote) = (theirs.local_addr().unwrap(), theirs.peer_addr().unwrap());
            assert_eq!(look_up_owner(local, remote), Some(uid));
            assert_eq!(look_up_owner(remote, remote), None, "only a listener");
            assert_eq!(local_user(&ours), Some(uid));
            // A closed socket has no owner, and must not be taken for root's.
            drop(theirs);
            assert_eq!(Origin::of(&ours).unwrap(), Origin::Unknown);
            assert_eq!(local_user(&ours), None);
        }
    }

    #[test]
    fn only_its_own_user_root_and_privileged_ports_speak_for_a_node() {
        let own = Uid::effective().as_raw();
        for (origin, believed) in [
            (Origin::Here { uid: 0 }, true),
            (Origin::Here { uid: own }, true),
            (Origin::Here { uid: own + 1 }, false),
            (Origin::Elsewhere { port: 1023 }, true),
            (Origin::Elsewhere { port: 1024 }, false),
            (Origin::Unknown, false),
        ] {
            assert_eq!(origin.speaks_for_its_node(), believed, "{origin:?}");
        }
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn a_table_of_the_kernel_is_read() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt\n\
            0: 0100007F:0016 00000000:0000 0A 00000000:00000000 00:00000000 00000000     7        0\n\
            1: 0100007F:C350 0100007F:1F90 06 00000000:00000000 00:00000000 00000000     0        0\n\
            2: 0100007F:C350 0100007F:1F90 01 00000000:00000000 00:00000000 00000000  4711        0\n\
            3: 0000000000000000FFFF00000100007F:C351 0100007F:1F90 01 0:0 00:0 0 12 0\n\
            nonsense\n";
        let owner = |from: &str, to: &str| {
            owner_in(table.as_bytes(), from.parse().unwrap(), to.parse().unwrap()).unwrap()
        };
        assert_eq!(owner("127.0.0.1:50000", "127.0.0.1:8080"), Some(4711));
        assert_eq!(
            owner("[::ffff:127.0.0.1]:50001", "127.0.0.1:8080"),
            Some(12)
        );
        assert_eq!(owner("127.0.0.1:50002", "127.0.0.1:8080"), None);
    }
}
