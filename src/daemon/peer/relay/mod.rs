//! `PeerClient`: all requests to the other nodes' daemons. `pass_on` relays a client's request to the node that it is
//! about. `ask`, `query` and their variants send this daemon's own requests the same way, and parse the final answer.
//! `open` and `hold` keep the connection for a stream, or for a command that lasts as long as the connection.
//!
//! Runs on the asking client's thread: dials the node's addresses in order, says on whose behalf it asks, sends the
//! request, and hands each line of the answer back as it arrives. It parses a line only to see whether it is the
//! last one, and to name the other node in an error. The receiving side is [`crate::rpc::incoming_calls`].
//!
//! Invariant: whatever the other node does, the client gets a final line or its connection ends, and setting up
//! takes no longer than [`Timeout::Peer`].
//!
//! An `Asker` is the user on whose behalf a request is made. A `Wire` is a connection to another node, and `Answers`
//! the channel back to the client.

use std::cell::RefCell;
use std::io::{self, BufRead, BufReader, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use replicator::io::clock;
use replicator::protocol::{PreambleStatus, RelayPreamble, VersionRange};
use replicator::types::NodeId;
use serde::{Deserialize, Serialize};
use twinblk_api::{Code, ErrorReport, Reply, Request, Status, Verb};

use crate::peer::deadline::with_deadline;
use crate::peer::view::PeerView;
use crate::state::board::{Board, BoardState, Publisher, subject};
use crate::state::daemon::Daemon;
use crate::state::guest_state::is_heard;
use crate::state::hook_state::PRE_PROMOTE;
use twinblk_host::rpc::{self, Rpc, RpcError, Silence, is_timeout};
use twinblk_host::wait::{Deadline, Timeout, Unknown, time_left};
use twinblk_net::accept::ConnectionPermit;
use twinblk_net::dial::{ATTEMPT_TIMEOUT, OTHER_TLS, OutgoingCall, open_call, words};
use twinblk_net::isolation::Isolation;
use twinblk_net::request::{Answers, Asker};
use twinblk_net::route::{address_of_path, source_for};
use twinblk_net::security::Security;
use twinblk_net::wire::Wire;
use twinblk_policy::move_waves::WAVE_LEN_MAX;

/// Limit of the clients' requests that are forwarded at once. Scripts make one request at a time, so most slots are for
/// *watchers*: clients such as `twinadm events2`, which keep their request open. Each line of an answer is buffered as
/// a whole, so this limit bounds memory, too.
pub(crate) const RELAYS_MAX: usize = 24;

/// The lower limit for users who may only read. Their watchers must leave slots for one batch of concurrent moves
/// (`WAVE_LEN_MAX`), and for a few commands such as `stop`.
const READER_RELAYS_MAX: usize = RELAYS_MAX - WAVE_LEN_MAX - 4;

/// The higher limit for the daemon's own requests. Watchers stay for days, and must not block the steps of a move.
const REQUESTS_MAX: usize = RELAYS_MAX + 8;

/// Limit of the requests that this node serves at once for other nodes: those of the peer, the streams of its
/// migrations, and those of the arbitrator's clients.
pub(crate) const SERVED_MAX: usize = 2 * REQUESTS_MAX;

/// Longest line that is handed on, in bytes: the status of well over a thousand resources. Each forwarded request
/// holds one line at most, so all of them together take 128 MiB.
const LINE_LEN_MAX: usize = 4 << 20;

/// How often to check, while no answer comes, that the client is still there.
const CLIENT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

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
    Malformed(String),
}

/// The only part of a line that is parsed here. Everything else is passed on unread, since the other node may be of
/// a newer version.
#[derive(Deserialize)]
struct LineKind {
    reply: String,
}

/// Keeps the last line of an answer, and gives up at the deadline or when this node stops.
struct LastAnswer<'a> {
    board: &'a Board,
    deadline: Deadline,
    last: Option<Vec<u8>>,
    on_wait: &'a dyn Fn(),
}

impl Answers for LastAnswer<'_> {
    fn send_line(&mut self, line: &[u8]) -> io::Result<()> {
        match self.is_gone() {
            true => Err(io::ErrorKind::TimedOut.into()),
            false => {
                self.last = Some(line.to_vec());
                Ok(())
            }
        }
    }

    fn is_gone(&self) -> bool {
        (self.on_wait)();
        self.deadline.is_over() || self.board.read(|board| board.stopping)
    }
}

/// Sends requests to the other nodes.
pub(crate) struct PeerClient {
    daemon: Arc<Daemon>,
    publisher: Publisher<subject::PeerHooks>,
    security: Option<Arc<Security>>,
    /// Set during a drill, in which this node cuts itself off on purpose.
    isolation: Arc<Isolation>,
    /// How many requests are being passed on.
    relays: Arc<AtomicUsize>,
    /// How many connections another node has open to measure the link to this one.
    measured: Arc<AtomicUsize>,
    #[cfg(test)]
    pub(crate) test_dialer: std::sync::OnceLock<TestDialer>,
}

/// Replaces the network in tests of commands: returns a connection on which the called node awaits the request.
#[cfg(test)]
type TestDialer = Box<dyn Fn(&RelayPreamble) -> io::Result<Wire> + Send + Sync>;

impl PeerClient {
    pub(crate) fn new(
        daemon: &Arc<Daemon>,
        publisher: Publisher<subject::PeerHooks>,
        security: Option<Arc<Security>>,
        isolation: &Arc<Isolation>,
    ) -> Self {
        Self {
            daemon: Arc::clone(daemon),
            publisher,
            security,
            isolation: Arc::clone(isolation),
            relays: Arc::default(),
            measured: Arc::default(),
            #[cfg(test)]
            test_dialer: std::sync::OnceLock::new(),
        }
    }

    /// Keys by which the nodes know each other. `None` with `tls = "off"`.
    pub(crate) fn security(&self) -> Option<&Security> {
        self.security.as_deref()
    }

    pub(crate) fn isolation(&self) -> &Isolation {
        &self.isolation
    }

    /// Over how many connections another node measures the link to this one.
    pub(crate) fn measured(&self) -> &Arc<AtomicUsize> {
        &self.measured
    }

    /// Sends a request to the other data node, on this node's own behalf.
    pub(crate) fn ask<R>(&self, request: Rpc<R>) -> Result<R, RpcError> {
        self.ask_as(Asker::DAEMON, self.daemon.peer(), request)
    }

    /// Like [`Self::ask`], and calls `on_wait` about twice a second meanwhile.
    pub(crate) fn ask_reporting<R>(
        &self,
        request: Rpc<R>,
        on_wait: impl FnMut(),
    ) -> Result<R, RpcError> {
        let on_wait = RefCell::new(on_wait);
        self.exchange(Asker::DAEMON, self.daemon.peer(), request, &|| {
            on_wait.borrow_mut()()
        })
    }

    /// Sends `other` a read-only request. Unlike a modifying one, it need not prove its origin by a source port below
    /// 1024.
    pub(crate) fn query<R>(&self, other: NodeId, request: Rpc<R>) -> Result<R, RpcError> {
        let asker = Asker {
            may_change: false,
            ..Asker::DAEMON
        };
        self.ask_as(asker, other, request)
    }

    /// Fetches the peer's status, of one resource or of all.
    pub(crate) fn view(&self, resource: Option<&str>) -> PeerView {
        PeerView(self.query(self.daemon.peer(), rpc::status(resource)))
    }

    /// Sends a request to `other`, on behalf of `asker`.
    pub(crate) fn ask_as<R>(
        &self,
        asker: Asker,
        other: NodeId,
        request: Rpc<R>,
    ) -> Result<R, RpcError> {
        self.exchange(asker, other, request, &|| {})
    }

    /// Sends one of this daemon's own requests, and parses the last line of the answer. Calls `on_wait` while it waits.
    fn exchange<R>(
        &self,
        asker: Asker,
        other: NodeId,
        request: Rpc<R>,
        on_wait: &dyn Fn(),
    ) -> Result<R, RpcError> {
        let name = self.daemon.node_name(other);
        let deadline = Deadline::after(request.time() + Timeout::Peer);
        let limit = deadline.left();
        let mut asked = LastAnswer {
            board: &self.daemon.board,
            deadline,
            last: None,
            on_wait,
        };
        let call = with_deadline(request.call(Some(name)), limit);
        self.relay_with_limit(REQUESTS_MAX, other, &call, asker, &mut asked)
            .unwrap_or_else(|_| Err(timed_out(name, limit)))?;
        let line = asked.last.unwrap_or_default();
        let reply =
            serde_json::from_slice(&line).map_err(|error| RpcError::garbled(error.to_string()))?;
        if let Reply::Status(status) = &reply {
            self.note_hooks_of(other, status);
        }
        request.read(reply)
    }

    /// Sends the peer a request that stays in effect, or carries a byte stream, until the returned connection is
    /// dropped.
    pub(crate) fn open(&self, request: &Rpc<()>) -> Result<Wire, RpcError> {
        let mut wire = self.call(self.daemon.peer(), &request.call(None), Asker::DAEMON)?;
        let answer = wire
            .first_answer(request.time() + Timeout::Peer)
            .map_err(|error| cut(self.daemon.peer_name(), words(&error)))?;
        request.read(answer).map(|()| wire)
    }

    /// Sends the peer a command whose effect lasts until `connection` is dropped. The connection is stored there even
    /// if the command fails. The peer must report progress at least every [`Timeout::Peer`].
    pub(crate) fn hold<R>(
        &self,
        request: &Rpc<R>,
        connection: &mut Option<Wire>,
        mut on_progress: impl FnMut(String),
    ) -> Result<R, RpcError> {
        let (name, limit) = (self.daemon.peer_name(), request.time() + Timeout::Peer);
        let wire =
            connection.insert(self.call(self.daemon.peer(), &request.call(None), Asker::DAEMON)?);
        let deadline = Deadline::after(limit);
        while !deadline.is_over() {
            match wire.first_answer(time_left(Timeout::Peer)) {
                Ok(Reply::Progress { message }) => on_progress(message),
                Ok(answer) => return request.read(answer),
                Err(error) => return Err(cut(name, words(&error))),
            }
        }
        Err(timed_out(name, limit))
    }

    /// Records from a status of the peer whether it has the hook `pre-promote`, which a move then has to ask.
    fn note_hooks_of(&self, other: NodeId, status: &Status) {
        let asks = status.cluster.veto_hooks.iter().any(|it| it == PRE_PROMOTE);
        if other.is_data() && self.daemon.read(|board| board.hooks.peer_has_pre_promote) != asks {
            self.publisher
                .publish(|step| *step.peer_has_pre_promote() = asks);
        }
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
        let limit = match asker.may_change {
            true => RELAYS_MAX,
            false => READER_RELAYS_MAX,
        };
        self.relay_with_limit(limit, target, request, asker, answers)?
            .or_else(|error| answers.send(&Reply::Error(error.into())))
    }

    /// Refuses the request if `limit` others are under way. The outer error is that of `answers`.
    fn relay_with_limit(
        &self,
        limit: usize,
        target: NodeId,
        request: &Request,
        asker: Asker,
        answers: &mut dyn Answers,
    ) -> io::Result<Result<(), RpcError>> {
        let name = self.daemon.node_name(target);
        let Some(_permit) = ConnectionPermit::take(&self.relays, limit) else {
            let what = format!("{} is forwarding too many requests", self.daemon.name());
            let why = format!("{limit} are still waiting for their answers");
            let report = Code::Busy.error(what, why);
            return Ok(Err(RpcError::Unknown(Silence::Unreachable, report)));
        };
        let stream = match self.call(target, request, asker) {
            Ok(stream) => stream,
            Err(mut report) => {
                if let Verb::Move { resource, to, .. } = &request.verb {
                    let order = format!("twinadm primary {resource} --node {to}");
                    report = report.next(format!("if {name} is dead: {order}"));
                }
                return Ok(Err(RpcError::Unknown(Silence::Unreachable, report)));
            }
        };
        match forward_answer(stream, name, &request.verb, answers) {
            End::Final => Ok(Ok(())),
            End::ClientGone(error) => Err(error),
            End::Cut(why) => Ok(Err(cut(name, why))),
            End::Malformed(why) => {
                let what = format!("the answer of {name} is not understood");
                let report = Code::BadRequest.error(what, why);
                Ok(Err(RpcError::Unknown(Silence::Broken, report)))
            }
        }
    }

    /// Index of the path that data take to `other`, if any.
    fn path_in_use(&self, other: NodeId) -> Option<usize> {
        let of_data = |board: &BoardState| {
            let mut shards = board.resources.values().filter_map(|it| it.shard.as_ref());
            shards.find_map(|it| it.path)
        };
        (other.is_data()).then(|| self.daemon.read(of_data))?
    }

    /// Connects to `target` and sends it the request. The answer can be read from the connection returned.
    pub(crate) fn call(
        &self,
        target: NodeId,
        request: &impl Serialize,
        asker: Asker,
    ) -> Result<Wire, ErrorReport> {
        self.call_by(target, None, request, asker)
    }

    /// Like [`Self::call`]. With `path`, only the address of `target` with that index is tried.
    pub(crate) fn call_by(
        &self,
        target: NodeId,
        path: Option<usize>,
        request: &impl Serialize,
        asker: Asker,
    ) -> Result<Wire, ErrorReport> {
        let addresses = |node| {
            self.daemon
                .config()
                .node(node)
                .map(|it| it.addresses.as_slice())
        };
        let own = addresses(self.daemon.node()).unwrap_or_default();
        let theirs = addresses(target).unwrap_or_default();
        let preamble = RelayPreamble {
            versions: VersionRange::RELAY,
            cluster: self.daemon.cluster(),
            from: self.daemon.node(),
            to: target,
            may_change: asker.may_change,
            uid: asker.uid,
        };
        if self.isolation.holds(clock::now())
            && let Some(until) = self.isolation.until(clock::now())
        {
            let what = format!("a drill cuts {} off on purpose", self.daemon.name());
            let left = until.since(clock::now()).as_secs_f64();
            let why = format!("the drill ends automatically in {left:.1} s");
            return Err(Code::NodeUnreachable.error(what, why));
        }
        // One deadline for connecting to all addresses. The last quarter of the timeout is left for the answer.
        let deadline = clock::now().plus(Deadline::after(Timeout::Peer.get() * 3 / 4).left());
        let mut reasons = Vec::new();
        // Prefer the path that carries data. On another one a switch may drop large frames, which a greeting does
        // not show.
        let used = self
            .path_in_use(target)
            .map(|path| address_of_path(self.daemon.node(), own, theirs, path));
        let mut order: Vec<_> = theirs.iter().enumerate().collect();
        order.retain(|(index, _)| path.is_none_or(|only| only == *index));
        order.sort_by_key(|(index, _)| Some(*index) != used);
        let is_seen = self.daemon.read(|board| is_heard(board, target));
        let last = order.last().map(|(index, _)| *index);
        for (index, &to) in order {
            // A node that is known to run may be busy, so its last address gets all the time that is left.
            let attempt = match is_seen && Some(index) == last {
                true => deadline,
                false => deadline.min(clock::now().plus(ATTEMPT_TIMEOUT)),
            };
            let call = OutgoingCall {
                from: source_for(own, index, to, self.security.is_none()),
                to,
                privileged: preamble.may_change,
                deadline: attempt,
                refusal,
                security: self.security.as_deref(),
                cluster: preamble.cluster,
                nodes: [preamble.from, preamble.to],
            };
            match self
                .dial(&call, &preamble)
                .and_then(|wire| ask(wire, request))
            {
                Ok(wire) => return Ok(wire),
                Err(error) => reasons.push(format!("{to}: {}", words(&error))),
            }
        }
        let name = self.daemon.node_name(target);
        let what = format!("{name} cannot be reached from {}", self.daemon.name());
        let report = Code::NodeUnreachable
            .error(what, reasons.join("; "))
            .next(format!(
                "check whether its daemon runs, and the link to {name}"
            ));
        // Suggest running the command on `target` only to a local user. Any other request may be a step of a command
        // that was typed there.
        let is_typed_here = asker.pid.is_some() && asker.relayed_by.is_none();
        Err(match is_typed_here && is_seen {
            true => report.next(format!(
                "or run the command on {name}, or name its run directory with --run-dir"
            )),
            false => report,
        })
    }

    fn dial(&self, call: &OutgoingCall<'_>, preamble: &RelayPreamble) -> io::Result<Wire> {
        #[cfg(test)]
        if let Some(dial) = self.test_dialer.get() {
            return dial(preamble);
        }
        open_call(call, &preamble.encode())
    }
}

fn timed_out(node: &str, limit: Duration) -> RpcError {
    let (what, why) = (format!("{node} does not answer"), Unknown::TimedOut(limit));
    let report = Code::NodeUnreachable.error(what, why.to_string());
    RpcError::Unknown(Silence::TimedOut, report)
}

fn cut(node: &str, why: String) -> RpcError {
    let what = format!("{node} disconnected during its answer");
    Code::DaemonGone.error(what, why).into()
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

/// Writes `request` as one JSON line, and prepares the connection for polling the answer.
fn ask(mut wire: Wire, request: &impl Serialize) -> io::Result<Wire> {
    let mut line = serde_json::to_vec(request)?;
    line.push(b'\n');
    wire.write_all(&line)?;
    wire.socket()
        .set_read_timeout(Some(CLIENT_CHECK_INTERVAL))?;
    Ok(wire)
}

/// Copies the lines of an answer to the client, up to the final one. `speaker` is the node at the other end.
fn forward_answer(wire: Wire, speaker: &str, command: &Verb, answers: &mut dyn Answers) -> End {
    let mut reader = BufReader::new(wire);
    // `events2` with `now` has no final line: its client recognises the last event.
    let ends_by_itself = matches!(command, Verb::Events2 { now: true, .. });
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
            Err(error) => return End::Malformed(error.to_string()),
        };
        let quoted = (kind == "error").then(|| quote(&line, speaker)).flatten();
        if let Err(error) = answers.send_line(quoted.as_ref().unwrap_or(&line)) {
            return End::ClientGone(error);
        }
        if !matches!(kind.as_str(), "progress" | "event") {
            return End::Final;
        }
    }
}

/// Marks an error as the words of `speaker`, since "here" and "this host" in it do not mean the reader's host. Members
/// that a later version adds stay. `None` if the line is no report.
fn quote(line: &[u8], speaker: &str) -> Option<Vec<u8>> {
    #[derive(Serialize, Deserialize)]
    struct ErrorLine {
        #[serde(flatten)]
        report: ErrorReport,
        #[serde(flatten)]
        rest: serde_json::Map<String, serde_json::Value>,
    }
    let mut error: ErrorLine = serde_json::from_slice(line).ok()?;
    error.report = error.report.read_elsewhere(speaker);
    error.report.why = match error.report.why.as_str() {
        "" => format!("{speaker} says so"),
        why => format!("{speaker} says: {why}"),
    };
    let mut line = serde_json::to_vec(&error).ok()?;
    line.push(b'\n');
    Some(line)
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
                    return Err(End::Malformed(why));
                }
                line.extend_from_slice(&bytes[..count]);
                reader.consume(count);
                if end.is_some() {
                    return Ok(true);
                }
                let now = clock::now();
                if now >= *deadline.get_or_insert(now.plus(Timeout::Thread.get())) {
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

#[cfg(test)]
mod tests;
