//! Opens a TCP connection to another node, and introduces this one.
//!
//! Such a *call* carries a relayed command or another blocking conversation. It begins with a *preamble*, a fixed-size
//! message that names the cluster, both nodes and the purpose, and that the other node accepts or refuses. With TLS, a
//! first preamble in clear text asks for the handshake, and the real one follows inside.

use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::socket::{
    SockFlag, SockType, SockaddrStorage, bind, connect, getsockopt, setsockopt, socket, sockopt,
};
use replicator::protocol::{
    PREAMBLE_LEN, PREAMBLE_REPLY_LEN, PreambleReply, PreambleStatus, Purpose, SecurePreamble,
    VersionRange,
};
use replicator::types::{Instant, NodeId};
use rustls::Connection;

use super::binding::{family_of, wildcard_for};
use super::origin::PRIVILEGED_PORTS_END;
use super::scopes;
use super::security::Security;
use super::wire::Wire;
use twinblk_os::polling::timeout_until;

/// Timeout for connecting to one address of the other node. Replication connections use the same.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// Range from which privileged ports are taken. Lower ones belong to services (bindresvport(3)).
pub const PRIVILEGED_PORTS: Range<u16> = 600..PRIVILEGED_PORTS_END;

/// Ports in that range that are skipped, since their well-known services may be started at any time: ipp, ldaps,
/// domain-s, rsync, ftps and telnets, imaps, pop3s.
const SERVICE_PORTS: [u16; 9] = [631, 636, 853, 873, 989, 990, 992, 993, 995];

/// An idle connection is probed after `PROBE_AFTER_SECS`, then every `PROBE_EVERY_SECS`. After `PROBES` probes
/// without an answer the other host counts as dead. A relayed `events2` command may be idle for days.
const PROBE_AFTER_SECS: u32 = 5;

const PROBE_EVERY_SECS: u32 = 2;

const PROBES: u32 = 3;

/// A connection also counts as dead if data sent on it is not acknowledged for this long: only idle connections are
/// probed.
const UNANSWERED_MILLIS: u32 = 10_000;

/// How to connect to another node.
pub struct OutgoingCall<'a> {
    /// The address of this machine to connect from; `None`: any.
    pub from: Option<SocketAddr>,
    pub to: SocketAddr,
    /// Connect from a privileged port, to show without TLS that no ordinary user calls.
    pub privileged: bool,
    /// The other node must have answered by then.
    pub deadline: Instant,
    /// Describes a refusal of the other node.
    pub refusal: fn(PreambleStatus) -> &'static str,
    /// Keys for TLS; `None`: clear text.
    pub security: Option<&'a Security>,
    /// The hash of the cluster's name, as preambles carry it.
    pub cluster: u64,
    /// This node, and the one that is called.
    pub nodes: [NodeId; 2],
}

/// The reason to show if the other node has a different `[net] tls`.
pub const OTHER_TLS: &str =
    "[net] tls differs: it is \"off\" on one of the two nodes, but not on the other";

/// Connects and introduces this node. Returns the connection if the other node accepted it.
pub fn open_call(call: &OutgoingCall<'_>, preamble: &[u8; PREAMBLE_LEN]) -> io::Result<Wire> {
    negotiate_call(call, preamble).map(|(wire, _)| wire)
}

/// Like [`open_call`], and returns the version that the other node has chosen.
pub(super) fn negotiate_call(
    call: &OutgoingCall<'_>,
    preamble: &[u8; PREAMBLE_LEN],
) -> io::Result<(Wire, u16)> {
    // With TLS the certificate identifies this node, so no privileged port is needed.
    let privileged = call.privileged && call.security.is_none();
    let stream = dial(call.from, call.to, privileged, call.deadline)?;
    tune(&stream)?;
    stream.set_write_timeout(Some(ATTEMPT_TIMEOUT))?;
    let mut wire = Wire::Clear(stream);
    if let Some(security) = call.security {
        let [from, to] = call.nodes;
        let opening = SecurePreamble {
            versions: VersionRange::SECURE,
            cluster: call.cluster,
            from,
            to,
            purpose: Purpose::Call,
        };
        introduce(&mut wire, &opening.encode(), call)?;
        // A TLS client that accepts only the key of node `to`.
        let client = security.peers(to).call(to.index());
        let client = Connection::Client(client.map_err(io::Error::other)?);
        wire = wire.secure(client, call.deadline)?;
    }
    let version = introduce(&mut wire, preamble, call)?;
    Ok((wire, version))
}

/// Sends `preamble`, and returns the version in which the other node accepts it.
pub(super) fn introduce(
    wire: &mut Wire,
    preamble: &[u8],
    call: &OutgoingCall<'_>,
) -> io::Result<u16> {
    wire.write_all(preamble)?;
    let mut reply = [0; PREAMBLE_REPLY_LEN];
    wire.read_until(&mut reply, call.deadline)?;
    let reply = PreambleReply::parse(&reply).map_err(io::Error::other)?;
    match reply.status {
        PreambleStatus::Accepted => Ok(reply.version),
        status => Err(io::Error::other((call.refusal)(status))),
    }
}

/// Describes a connection error for an operator, without the errno number.
pub fn words(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "nothing listens there".to_owned(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
            "the daemon there closed the connection".to_owned()
        }
        io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => "no answer in time".to_owned(),
        _ => match error.raw_os_error() {
            Some(number) => Errno::from_raw(number).desc().to_owned(),
            None => error.to_string(),
        },
    }
}

/// Connects from the local address `from` to `to` before `deadline`; from a privileged port, if `privileged` asks
/// for it and one is available.
pub fn dial(
    from: Option<SocketAddr>,
    to: SocketAddr,
    privileged: bool,
    deadline: Instant,
) -> io::Result<TcpStream> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let stream = TcpStream::from(socket(family_of(to), SockType::Stream, flags, None)?);
    // A link-local IPv6 address needs its interface's current index, which changes if the interface is recreated.
    let mut from = from.map_or(wildcard_for(to), scopes::current);
    let to = scopes::current(to);
    if !(privileged && bind_privileged(&stream, from)?) {
        from.set_port(0);
        bind(stream.as_raw_fd(), &SockaddrStorage::from(from))?;
    }
    match connect(stream.as_raw_fd(), &SockaddrStorage::from(to)) {
        Ok(()) => {}
        Err(Errno::EINPROGRESS) => {
            let mut fds = [PollFd::new(stream.as_fd(), PollFlags::POLLOUT)];
            if poll(&mut fds, timeout_until(Some(deadline)))? == 0 {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let error = getsockopt(&stream, sockopt::SocketError)?;
            if error != 0 {
                return Err(io::Error::from_raw_os_error(error));
            }
        }
        Err(errno) => return Err(errno.into()),
    }
    stream.set_nonblocking(false)?;
    Ok(stream)
}

/// Binds a free port of [`PRIVILEGED_PORTS`], which shows the other host that no ordinary user asks. `false` if
/// this process may not, or if none is free.
fn bind_privileged(stream: &TcpStream, mut from: SocketAddr) -> io::Result<bool> {
    let free = |port: &u16| !SERVICE_PORTS.contains(port);
    for port in PRIVILEGED_PORTS.rev().filter(free) {
        from.set_port(port);
        match bind(stream.as_raw_fd(), &SockaddrStorage::from(from)) {
            Ok(()) => return Ok(true),
            Err(Errno::EADDRINUSE) => {}
            Err(Errno::EACCES | Errno::EPERM) => return Ok(false),
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(false)
}

/// Sets the socket options of both ends: lines are sent at once, and the death of the other host is noticed.
pub fn tune(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    setsockopt(stream, sockopt::TcpKeepIdle, &PROBE_AFTER_SECS)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &PROBE_EVERY_SECS)?;
    setsockopt(stream, sockopt::TcpKeepCount, &PROBES)?;
    setsockopt(stream, sockopt::TcpUserTimeout, &UNANSWERED_MILLIS)?;
    Ok(())
}
