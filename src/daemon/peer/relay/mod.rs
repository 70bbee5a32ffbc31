//! Passes a request on to the node that it is about.
//!
//! Runs on the asking client's thread: dials the node's addresses in order, says on whose behalf it asks, sends the
//! request, and hands each line of the answer back as it arrives. It parses a line only to see whether it is the
//! last one. The receiving side is [`crate::daemon::rpc::incoming_calls`].
//!
//! Invariant: whatever the other node does, the client gets a final line or its connection ends, and setting up
//! takes no longer than [`SET_UP_TIMEOUT`].

use std::io::{self, BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrStorage, bind, connect, getsockopt, setsockopt,
    socket, sockopt,
};
use replicator::admin::{ErrorId, ErrorReport, Request, Response, Verb};
use replicator::io::clock;
use replicator::protocol::{
    PREAMBLE_LEN, PREAMBLE_REPLY_LEN, PreambleReply, PreambleStatus, Purpose, RelayPreamble,
    SecurePreamble, VersionRange,
};
use replicator::types::{Instant, NodeId};
use rustls::Connection;
use serde::Deserialize;

use crate::daemon::net::origin::PRIVILEGED_PORTS_END;
use crate::daemon::net::security::Security;
use crate::daemon::net::udp::{address_of_path, source_for};
use crate::daemon::net::wire::Wire;
use crate::daemon::rpc::control_socket::{Answers, Asker, ConnectionPermit};
use crate::daemon::runtime::node::Node;
use crate::daemon::state::board::{Board, BoardState};

/// How many requests are passed on at once, and how many are served at once for other nodes. Scripts ask one
/// question at a time, and this many remote watchers are plenty. A line of an answer is held in memory as a whole,
/// so this bounds memory, too.
pub(crate) const RELAYS_MAX: usize = 16;

/// Time until the other node has taken the request, all its addresses together: less than `twinadm`
/// waits for an answer (5 s).
const SET_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// Time for one address of the other node. The data links give a path the same time.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// Longest line that is handed on, in bytes: the status of well over a thousand resources. Each forwarded request
/// holds one line at most, so all of them together take 64 MiB.
const LINE_LEN_MAX: usize = 4 << 20;

/// A line must be complete within this time after its first byte.
const LINE_TIMEOUT: Duration = Duration::from_secs(5);

/// Range from which privileged ports are taken. Lower ones belong to services (bindresvport(3)).
const PRIVILEGED_PORTS: Range<u16> = 600..PRIVILEGED_PORTS_END;

/// Well-known services among them, which may be started at any time: ipp, ldaps, domain-s, rsync, ftps
/// and telnets, imaps, pop3s.
const SERVICE_PORTS: [u16; 9] = [631, 636, 853, 873, 989, 990, 992, 993, 995];

/// How often to check, while no answer comes, that the client is still there.
const CLIENT_LOOK: Duration = Duration::from_millis(500);

/// An idle connection is probed after `PROBE_AFTER_SECS`, then every `PROBE_EVERY_SECS`. After `PROBES` probes
/// without an answer the other host counts as dead. `events2` may be idle for days.
const PROBE_AFTER_SECS: u32 = 5;
const PROBE_EVERY_SECS: u32 = 2;
const PROBES: u32 = 3;

/// A connection also counts as dead if data sent on it is not acknowledged for this long: only idle connections are
/// probed.
const UNANSWERED_MILLIS: u32 = 10_000;

/// How the transfer of an answer ended.
#[derive(Debug)]
enum End {
    /// The final line was handed on, or the answer has none.
    Final,
    /// The client is gone. Its request may or may not be carried out.
    ClientGone(io::Error),
    /// The other node's side ended or broke before the final line.
    Cut(String),
    /// The other node sent something that is not an answer.
    Nonsense(String),
}

/// The only part of a line that is parsed here. Everything else is passed on unread, since the other node may be of
/// a newer version.
#[derive(Deserialize)]
struct LineKind {
    reply: String,
}

/// Receives the answer of another node and keeps its final line.
#[derive(Debug, Default)]
pub(crate) struct Kept(pub(crate) Option<Response>);

impl Answers for Kept {
    fn send_line(&mut self, line: &[u8]) -> io::Result<()> {
        let response: Response = serde_json::from_slice(line)?;
        if response.is_final() {
            self.0 = Some(response);
        }
        Ok(())
    }

    fn is_gone(&self) -> bool {
        false
    }
}

/// Like [`Kept`], but gives up at the deadline or when this node stops.
struct Asked<'a> {
    board: &'a Board,
    deadline: Instant,
    kept: Kept,
}

impl Answers for Asked<'_> {
    fn send_line(&mut self, line: &[u8]) -> io::Result<()> {
        match self.is_gone() {
            true => Err(io::ErrorKind::TimedOut.into()),
            false => self.kept.send_line(line),
        }
    }

    fn is_gone(&self) -> bool {
        clock::now() >= self.deadline || self.board.read(|board| board.stopping)
    }
}

impl Node {
    /// Asks `other` a question that changes nothing, on this node's own behalf. `None` if no answer comes in time.
    pub(crate) fn ask_node(
        &self,
        other: NodeId,
        verb: Verb,
        patience: Duration,
    ) -> Option<Response> {
        let asker = Asker {
            may_change: false,
            ..Asker::DAEMON
        };
        self.ask_node_for(asker, other, verb, patience)
    }

    /// Like [`Self::ask_node`], on behalf of `asker`, for questions that not everybody may ask.
    pub(crate) fn ask_node_for(
        &self,
        asker: Asker,
        other: NodeId,
        verb: Verb,
        patience: Duration,
    ) -> Option<Response> {
        let request = Request {
            verb,
            node: Some(self.config.node_name(other).to_owned()),
            timeout_ms: None,
        };
        let mut asked = Asked {
            board: &self.board,
            deadline: clock::now().plus(patience),
            kept: Kept::default(),
        };
        self.pass_on(other, &request, asker, &mut asked).ok()?;
        if let Some(Response::Status(status)) = &asked.kept.0 {
            self.note_hooks_of(other, status);
        }
        asked.kept.0
    }

    /// Sends the request to `target` and hands its answer on.
    ///
    /// # Errors
    /// When the client is gone.
    pub(crate) fn pass_on(
        &self,
        target: NodeId,
        request: &Request,
        asker: Asker,
        answers: &mut dyn Answers,
    ) -> io::Result<()> {
        let name = self.config.node_name(target);
        let Some(_permit) = ConnectionPermit::take(&self.relays, RELAYS_MAX) else {
            let what = format!("{} is forwarding too many requests", self.name());
            let why = format!("{RELAYS_MAX} are still waiting for their answers");
            let report = ErrorReport::new(ErrorId::Busy, what, why);
            return answers.send(&Response::Error(report));
        };
        let stream = match self.call(target, request, asker) {
            Ok(stream) => stream,
            Err(mut report) => {
                if let Verb::Move { resource, to, .. } = &request.verb {
                    let order = format!("twinadm primary {resource} --node {to}");
                    report = report.next(format!("if {name} is dead: {order}"));
                }
                return answers.send(&Response::Error(report));
            }
        };
        match hand_lines_on(stream, &request.verb, answers) {
            End::Final => Ok(()),
            End::ClientGone(error) => Err(error),
            End::Cut(why) => {
                let what = format!("{name} disconnected during its answer");
                answers.send(&Response::Error(ErrorReport::new(
                    ErrorId::DaemonGone,
                    what,
                    why,
                )))
            }
            End::Nonsense(why) => {
                let what = format!("the answer of {name} is not understood");
                answers.send(&Response::Error(ErrorReport::new(
                    ErrorId::BadRequest,
                    what,
                    why,
                )))
            }
        }
    }

    /// Index of the path that data take to `other`, if any.
    fn path_in_use(&self, other: NodeId) -> Option<usize> {
        let of_data = |board: &BoardState| {
            let mut shards = board.resources.values().filter_map(|it| it.shard.as_ref());
            shards.find_map(|it| it.path)
        };
        (other.is_data()).then(|| self.board.read(of_data))?
    }

    /// Connects to `target` and sends it the request. The answer can be read from the connection returned.
    pub(crate) fn call(
        &self,
        target: NodeId,
        request: &Request,
        asker: Asker,
    ) -> Result<Wire, ErrorReport> {
        let addresses = |node| self.config.node(node).map(|it| it.addresses.as_slice());
        let own = addresses(self.node).unwrap_or_default();
        let theirs = addresses(target).unwrap_or_default();
        let preamble = RelayPreamble {
            versions: VersionRange::RELAY,
            cluster: self.cluster(),
            from: self.node,
            to: target,
            may_change: asker.may_change,
            uid: asker.uid,
        };
        if self.is_cut_off()
            && let Some(until) = self.isolation.until(clock::now())
        {
            let what = format!("a drill cuts {} off on purpose", self.name());
            let left = until.since(clock::now()).as_secs_f64();
            let why = format!("the drill ends automatically in {left:.1} s");
            return Err(ErrorReport::new(ErrorId::NodeUnreachable, what, why));
        }
        let deadline = clock::now().plus(SET_UP_TIMEOUT);
        let mut reasons = Vec::new();
        // Prefer the path that carries data. On another one a switch may drop large frames, which a greeting does
        // not show.
        let used = self
            .path_in_use(target)
            .map(|path| address_of_path(self.node, own, theirs, path));
        let mut order: Vec<_> = theirs.iter().enumerate().collect();
        order.sort_by_key(|(index, _)| Some(*index) != used);
        let is_seen = self
            .board
            .read(|board| (board.node.as_ref()).is_some_and(|it| it.voters[target.index()].seen));
        let last = order.last().map(|(index, _)| *index);
        for (index, &to) in order {
            // A node that is known to run may be busy, so its last address gets all the time that is left.
            let attempt = match is_seen && Some(index) == last {
                true => deadline,
                false => deadline.min(clock::now().plus(ATTEMPT_TIMEOUT)),
            };
            // The address by which the other node knows this one on that path.
            let call = OutgoingCall {
                from: source_for(own, index, to).map(|at| own[at]),
                to,
                privileged: preamble.may_change,
                deadline: attempt,
                refusal,
                security: self.security.as_deref(),
                cluster: preamble.cluster,
                nodes: [preamble.from, preamble.to],
            };
            match open_call(&call, &preamble.encode()).and_then(|wire| ask(wire, request)) {
                Ok(wire) => return Ok(wire),
                Err(error) => reasons.push(format!("{to}: {}", words(&error))),
            }
        }
        let name = self.config.node_name(target);
        let what = format!("{name} cannot be reached from {}", self.name());
        Err(
            ErrorReport::new(ErrorId::NodeUnreachable, what, reasons.join("; "))
                .next(format!(
                    "check whether its daemon runs, and the link to {name}"
                ))
                .next(format!(
                    "or run the command on {name}, or name its run directory with --run-dir"
                )),
        )
    }
}

/// How to connect to another node.
pub(crate) struct OutgoingCall<'a> {
    /// The address of this machine to connect from; `None`: any.
    pub(crate) from: Option<SocketAddr>,
    pub(crate) to: SocketAddr,
    /// Connect from a privileged port, to show without TLS that no ordinary user calls.
    pub(crate) privileged: bool,
    /// The other node must have answered by then.
    pub(crate) deadline: Instant,
    /// Describes a refusal of the other node.
    pub(crate) refusal: fn(PreambleStatus) -> &'static str,
    /// Keys for TLS; `None`: clear text.
    pub(crate) security: Option<&'a Security>,
    pub(crate) cluster: u64,
    /// This node, and the one that is called.
    pub(crate) nodes: [NodeId; 2],
}

/// The reason to show if the other node has a different `[net] tls`.
pub(crate) const OTHER_TLS: &str =
    "[net] tls differs: it is \"off\" on one of the two nodes, but not on the other";

/// Connects and introduces this node. Returns the connection if the other node accepted it.
pub(crate) fn open_call(
    call: &OutgoingCall<'_>,
    preamble: &[u8; PREAMBLE_LEN],
) -> io::Result<Wire> {
    // A certificate proves more than a port.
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
        let client = security.peers(to).call(to.index());
        let client = Connection::Client(client.map_err(io::Error::other)?);
        wire = wire.secure(client, call.deadline)?;
    }
    introduce(&mut wire, preamble, call)?;
    Ok(wire)
}

fn introduce(
    wire: &mut Wire,
    preamble: &[u8; PREAMBLE_LEN],
    call: &OutgoingCall<'_>,
) -> io::Result<()> {
    wire.write_all(preamble)?;
    let mut reply = [0; PREAMBLE_REPLY_LEN];
    wire.read_until(&mut reply, call.deadline)?;
    let reply = PreambleReply::parse(&reply).map_err(io::Error::other)?;
    match reply.status {
        PreambleStatus::Accepted => Ok(()),
        status => Err(io::Error::other((call.refusal)(status))),
    }
}

fn refusal(status: PreambleStatus) -> &'static str {
    match status {
        PreambleStatus::Version => "the daemon there has another version",
        PreambleStatus::Cluster => "the daemon there belongs to another cluster",
        PreambleStatus::Node => {
            "the configuration there has another node at that address, or another address for this node"
        }
        PreambleStatus::Busy => "the daemon there is already answering too many other requests",
        PreambleStatus::Tls => OTHER_TLS,
        PreambleStatus::Resource | PreambleStatus::Accepted => {
            "the daemon there refuses the request"
        }
    }
}

/// Describes an error, without its number.
pub(crate) fn words(error: &io::Error) -> String {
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

fn ask(mut wire: Wire, request: &Request) -> io::Result<Wire> {
    let mut line = serde_json::to_vec(request)?;
    line.push(b'\n');
    wire.write_all(&line)?;
    wire.socket().set_read_timeout(Some(CLIENT_LOOK))?;
    Ok(wire)
}

/// Connects from the local address `from` to `to` before `deadline`; from a privileged port, if `privileged` asks
/// for it and one is available.
fn dial(
    from: Option<SocketAddr>,
    to: SocketAddr,
    privileged: bool,
    deadline: Instant,
) -> io::Result<TcpStream> {
    let family = match to {
        SocketAddr::V4(_) => AddressFamily::Inet,
        SocketAddr::V6(_) => AddressFamily::Inet6,
    };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let stream = TcpStream::from(socket(family, SockType::Stream, flags, None)?);
    let any = match to {
        SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    let mut from = from.unwrap_or(SocketAddr::new(any, 0));
    if !(privileged && bind_privileged(&stream, from)?) {
        from.set_port(0);
        bind(stream.as_raw_fd(), &SockaddrStorage::from(from))?;
    }
    match connect(stream.as_raw_fd(), &SockaddrStorage::from(to)) {
        Ok(()) => {}
        Err(Errno::EINPROGRESS) => {
            let mut fds = [PollFd::new(stream.as_fd(), PollFlags::POLLOUT)];
            let left = deadline.since(clock::now());
            let left = PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX);
            if poll(&mut fds, left)? == 0 {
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
pub(crate) fn tune(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    setsockopt(stream, sockopt::TcpKeepIdle, &PROBE_AFTER_SECS)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &PROBE_EVERY_SECS)?;
    setsockopt(stream, sockopt::TcpKeepCount, &PROBES)?;
    setsockopt(stream, sockopt::TcpUserTimeout, &UNANSWERED_MILLIS)?;
    Ok(())
}

fn hand_lines_on(wire: Wire, verb: &Verb, answers: &mut dyn Answers) -> End {
    let mut reader = BufReader::new(wire);
    // `events2` with `now` has no final line: its client recognises the last event.
    let ends_by_itself = matches!(verb, Verb::Events2 { now: true, .. });
    let mut line = Vec::new();
    loop {
        line.clear();
        match next_line(&mut reader, &mut line, answers) {
            Ok(true) => {}
            Ok(false) if ends_by_itself => return End::Final,
            Ok(false) => return End::Cut("it closed the connection".to_owned()),
            Err(end) => return end,
        }
        let kind = match serde_json::from_slice::<LineKind>(&line) {
            Ok(kind) => kind.reply,
            Err(error) => return End::Nonsense(error.to_string()),
        };
        if let Err(error) = answers.send_line(&line) {
            return End::ClientGone(error);
        }
        if !matches!(kind.as_str(), "progress" | "event") {
            return End::Final;
        }
    }
}

/// Reads the next line, with its line break, into `line`. `false` if the connection has ended.
fn next_line(
    reader: &mut BufReader<Wire>,
    line: &mut Vec<u8>,
    answers: &dyn Answers,
) -> Result<bool, End> {
    let mut deadline = None;
    loop {
        match reader.fill_buf() {
            Ok([]) => return Ok(false),
            Ok(bytes) => {
                let end = bytes.iter().position(|byte| *byte == b'\n');
                let count = end.map_or(bytes.len(), |at| at + 1);
                if line.len() + count > LINE_LEN_MAX {
                    let why = format!("a line is longer than {LINE_LEN_MAX} bytes");
                    return Err(End::Nonsense(why));
                }
                line.extend_from_slice(&bytes[..count]);
                reader.consume(count);
                if end.is_some() {
                    return Ok(true);
                }
                let now = clock::now();
                if now >= *deadline.get_or_insert(now.plus(LINE_TIMEOUT)) {
                    return Err(End::Cut("a line of it is incomplete".to_owned()));
                }
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // What arrived before the timeout is in `line` already.
            Err(error) if is_timeout(&error) => {
                if answers.is_gone() {
                    return Err(End::ClientGone(io::ErrorKind::BrokenPipe.into()));
                }
                if deadline.is_some_and(|deadline| clock::now() >= deadline) {
                    return Err(End::Cut("a line of it is incomplete".to_owned()));
                }
            }
            Err(error) => return Err(End::Cut(words(&error))),
        }
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
    )
}

#[cfg(test)]
mod tests;
