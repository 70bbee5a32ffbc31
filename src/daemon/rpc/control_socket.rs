//! The control socket: JSON lines between `twinadm` and the daemon.
//!
//! Owns the listener and one thread per client. Requests that other nodes pass on come as [`IncomingCalls`] and are
//! served alike. Knows nothing of what the verbs do: a [`ControlHandler`] does. A malformed request gets one line
//! that says what was wrong, or the connection is closed; a client that sends no request is dropped after
//! [`REQUEST_TIMEOUT`].

use std::fs;
use std::io::{self, Write};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::Uid;
use replicator::io::clock;
use replicator::protocol::ForwardPreamble;
use twinblk_api::{Code, REQUEST_LEN_MAX, Reply, Request};

use super::incoming_calls::IncomingCalls;
use twinblk_host::files::remove_volatile;
use twinblk_host::wait::fixed::REQUEST_MAX;
use twinblk_host::wait::within;
use twinblk_net::accept::{ACCEPT_PAUSE, ConnectionPermit};
use twinblk_net::incoming::IncomingCall;
use twinblk_net::request::{Answers, Asker, ClientStream};
use twinblk_net::wire::Wire;
use twinblk_os::mailbox::Mailbox;
use twinblk_os::polling::await_input;
use twinblk_os::socket_group;
use twinblk_os::threads::{STACK_LEN, spawn_named};

/// Clients served at once. Scripts ask one question at a time, but `events2` and orders that wait keep their permit
/// for long. Further clients are refused as busy.
pub(crate) const CLIENTS_MAX: usize = 64;

/// How long a client may take to send its request line.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a client may leave an answer unread before it is dropped.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Name of the socket in the run directory.
pub(crate) const CONTROL_SOCKET: &str = "control.sock";

/// Its name until it is served.
const CONTROL_SOCKET_NEW: &str = "control.sock.new";

/// Carries out requests. Called on the client's thread, and may wait.
pub(crate) trait ControlHandler: Send + Sync + 'static {
    /// Answers `request` with any number of lines, the last one final.
    ///
    /// # Errors
    /// When the client is gone.
    fn handle(&self, request: Request, asker: Asker, answers: &mut dyn Answers) -> io::Result<()>;
    /// Serves an NBD client that the peer forwards. The peer's call has not been answered yet.
    fn take_client(&self, stream: Wire, preamble: ForwardPreamble);
}

/// The listening socket. Its path is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct ControlServer {
    path: PathBuf,
    /// An item in it ends the accepting thread.
    stop: Arc<Mailbox<()>>,
    thread: Option<JoinHandle<()>>,
}

impl ControlServer {
    /// Creates the socket in `run_dir`, replacing a left-over one, and serves it and the calls of other nodes.
    ///
    /// # Errors
    /// If the socket or the thread cannot be made.
    pub(crate) fn start(
        run_dir: &Path,
        handler: Arc<dyn ControlHandler>,
        calls: IncomingCalls,
    ) -> io::Result<Self> {
        let path = run_dir.join(CONTROL_SOCKET);
        let listener = listen(run_dir)?;
        let stop = Arc::new(Mailbox::new(1)?);
        let stop_request = Arc::clone(&stop);
        let run = move || accept_until_stopped(&listener, &handler, &calls, &stop_request);
        let thread = spawn_named("control", STACK_LEN, run)?;
        publish(run_dir)?;
        Ok(Self {
            path,
            stop,
            thread: Some(thread),
        })
    }
}

impl Drop for ControlServer {
    fn drop(&mut self) {
        self.stop.push(()).ok();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the control thread panicked");
        }
        // The path is still this process's: the lock on the run directory keeps other daemons away.
        drop(fs::remove_file(&self.path));
    }
}

/// Creates a nonblocking control socket in `run_dir`, which clients find after [`publish`].
pub(crate) fn listen(run_dir: &Path) -> io::Result<UnixListener> {
    let new = run_dir.join(CONTROL_SOCKET_NEW);
    remove_volatile(&new)?;
    let listener = UnixListener::bind(&new)?;
    // The group may connect; what a client may do is decided for each request, by its credentials.
    socket_group::share_control(&new)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Gives the socket its name. Call it last, so that a client that sees the path also gets an answer.
pub(crate) fn publish(run_dir: &Path) -> io::Result<()> {
    fs::rename(
        run_dir.join(CONTROL_SOCKET_NEW),
        run_dir.join(CONTROL_SOCKET),
    )
}

/// Accepts local clients and the calls of other nodes, until `stop` has an item.
fn accept_until_stopped(
    listener: &UnixListener,
    handler: &Arc<dyn ControlHandler>,
    calls: &IncomingCalls,
    stop: &Mailbox<()>,
) {
    // Counts the local clients that are being served.
    let clients = Arc::new(AtomicUsize::new(0));
    while stop.is_empty() {
        let fds = [listener.as_fd(), stop.as_fd(), calls.from_shard.as_fd()];
        await_input(fds, None);
        for IncomingCall { stream, call } in calls.from_shard.drain() {
            if let Some(call) = calls.begin(TcpStream::from(stream), Some(call)) {
                let handler = Arc::clone(handler);
                spawn_client(move || call.serve(&*handler));
            }
        }
        if let Some(stream) = accepted(listener.accept(), stop) {
            admit(stream, &clients, handler);
        }
    }
}

/// The connection that a listener gave, if one waited. After a failure this pauses, unless `wake` is woken.
pub(crate) fn accepted<S, A>(result: io::Result<(S, A)>, wake: &Mailbox<()>) -> Option<S> {
    match result {
        Ok((stream, _)) => return Some(stream),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
        Err(error) => {
            tracing::warn!(%error, "control: accepting failed");
            await_input([wake.as_fd()], Some(clock::now().plus(ACCEPT_PAUSE)));
        }
    }
    None
}

/// Serves a client of a control socket, unless that has too many; `clients` counts them.
pub(crate) fn admit(
    stream: UnixStream,
    clients: &Arc<AtomicUsize>,
    handler: &Arc<dyn ControlHandler>,
) {
    let uid = getsockopt(&stream, sockopt::PeerCredentials).map(|it| it.uid());
    // Reserve 8 connections for privileged users, so that read-only clients cannot lock out an operator or a UPS
    // script.
    let clients_max = if uid.is_ok_and(may_change) {
        CLIENTS_MAX
    } else {
        CLIENTS_MAX - 8
    };
    let Some(permit) = ConnectionPermit::take(clients, clients_max) else {
        refuse_busy(stream);
        return;
    };
    let handler = Arc::clone(handler);
    spawn_client(move || {
        let _permit = permit;
        serve(stream, &*handler)
    });
}

/// Whether this user may send modifying requests: root, or the daemon's own user.
fn may_change(uid: u32) -> bool {
    uid == 0 || uid == Uid::effective().as_raw()
}

/// Starts the thread of one client.
pub(crate) fn spawn_client(serve: impl FnOnce() -> io::Result<()> + Send + 'static) {
    let spawned = spawn_named("control-client", STACK_LEN, move || {
        if let Err(error) = serve() {
            tracing::debug!(%error, "a control client disconnected");
        }
    });
    if let Err(error) = spawned {
        tracing::warn!(%error, "control: cannot start a thread for a client");
    }
}

fn refuse_busy(stream: UnixStream) {
    let mut answers = StreamAnswers(Box::new(stream));
    let why = format!("{CLIENTS_MAX} clients are being served");
    let report = Code::Busy.error("too many clients on the control socket", why);
    // Does not block the accepting thread: the buffer of a new socket has room for one line.
    drop(answers.send(&Reply::Error(report)));
}

struct StreamAnswers(Box<dyn ClientStream>);

impl Answers for StreamAnswers {
    fn send_line(&mut self, line: &[u8]) -> io::Result<()> {
        self.0.write_all(line)
    }

    fn is_gone(&self) -> bool {
        self.0.is_gone()
    }

    fn wire(&mut self) -> Option<&mut Wire> {
        self.0.wire()
    }
}

/// Serves one local client, with the rights that its socket credentials give it.
fn serve(stream: UnixStream, handler: &dyn ControlHandler) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
    let credentials = getsockopt(&stream, sockopt::PeerCredentials)?;
    let uid = credentials.uid();
    let asker = Asker {
        may_change: may_change(uid),
        doubted: false,
        uid,
        // 0 means a process in another PID namespace.
        pid: Some(credentials.pid()).filter(|pid| *pid > 0),
        relayed_by: None,
        is_dry_run: false,
    };
    converse(Box::new(stream), asker, handler)
}

/// Reads one request and has `handler` answer it.
pub(crate) fn converse(
    mut stream: Box<dyn ClientStream>,
    asker: Asker,
    handler: &dyn ControlHandler,
) -> io::Result<()> {
    let line = read_line(&mut *stream)?;
    let mut answers = StreamAnswers(stream);
    let answered = match parse(&line) {
        Ok(Some(call)) => match call.deadline_ms.map(Duration::from_millis) {
            Some(limit) => within(limit.min(REQUEST_MAX), || {
                handler.handle(call, asker, &mut answers)
            }),
            None => handler.handle(call, asker, &mut answers),
        },
        // Opened and closed, by a health check for instance.
        Ok(None) => Ok(()),
        Err(why) => {
            let what = "this is not a request to twinblk";
            let report = Code::BadRequest.error(what, why.to_string());
            answers.send(&Reply::Error(report))
        }
    };
    answers.0.send_close_notify();
    answered
}

/// Reads the first line, but at most one byte more than a request may have. All of it has to come within
/// [`REQUEST_TIMEOUT`]: a client that sent a byte now and then would keep its permit for ever.
fn read_line(stream: &mut dyn ClientStream) -> io::Result<Vec<u8>> {
    let deadline = clock::now().plus(REQUEST_TIMEOUT);
    let mut line = Vec::new();
    let mut piece = [0; 1024];
    while line.len() <= REQUEST_LEN_MAX && !line.contains(&b'\n') {
        let left = deadline.since(clock::now());
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        stream.limit_read(left)?;
        match stream.read(&mut piece) {
            Ok(0) => break,
            Ok(len) => line.extend_from_slice(&piece[..len]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    // One request per connection: what follows it is not read.
    let end = line
        .iter()
        .position(|byte| *byte == b'\n')
        .map_or(line.len(), |at| at + 1);
    line.truncate(end);
    Ok(line)
}

/// Parses a request; `None` if the line is empty.
fn parse(line: &[u8]) -> serde_json::Result<Option<Request>> {
    if line.is_empty() {
        return Ok(None);
    }
    if line.len() > REQUEST_LEN_MAX {
        let why = format!("the line is longer than {REQUEST_LEN_MAX} bytes");
        return Err(serde::de::Error::custom(why));
    }
    serde_json::from_slice(line).map(Some)
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use twinblk_api::{ErrorReport, Verb, VersionInfo};

    use super::*;
    use crate::rpc::incoming_calls::CallPolicy;
    use crate::rpc::join_issuer::Issuer;
    use replicator::types::NodeId;
    use test_common::TestDir;

    /// Answers `version` and waits in `events2` until the client is gone.
    struct Echo;

    impl ControlHandler for Echo {
        fn take_client(&self, _: Wire, _: ForwardPreamble) {}

        fn handle(
            &self,
            request: Request,
            _asker: Asker,
            answers: &mut dyn Answers,
        ) -> io::Result<()> {
            if matches!(request.verb, Verb::Events2 { .. }) {
                while !answers.is_gone() {
                    let message = "still here".to_owned();
                    answers.send(&Reply::Progress { message })?;
                }
                return Ok(());
            }
            answers.send(&Reply::Version(VersionInfo {
                program: "echo".to_owned(),
                version: "0".to_owned(),
                node: "kvm-a".to_owned(),
                started: 0.0,
                config: None,
            }))
        }
    }

    /// No other node calls.
    fn no_calls() -> IncomingCalls {
        let policy = CallPolicy {
            node: NodeId::A,
            cluster: 0,
            addresses: Default::default(),
            names: Default::default(),
            security: None,
            issuer: Issuer::default(),
        };
        IncomingCalls::new(Arc::new(Mailbox::new(1).unwrap()), policy)
    }

    /// What the daemon answers to these bytes, until it closes.
    fn ask(dir: &Path, bytes: &[u8]) -> Vec<Reply> {
        let mut stream = UnixStream::connect(dir.join(CONTROL_SOCKET)).unwrap();
        // The daemon may have closed before all of a huge line is written: its answer counts.
        drop(stream.write_all(bytes));
        drop(stream.shutdown(std::net::Shutdown::Write));
        let mut text = Vec::new();
        drop(stream.read_to_end(&mut text));
        text.split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty())
            .map(|line| serde_json::from_slice(line).unwrap())
            .collect()
    }

    fn refusal(answers: &[Reply]) -> &ErrorReport {
        match answers {
            [Reply::Error(report)] => report,
            other => panic!("one refusal expected, not {other:?}"),
        }
    }

    #[test]
    fn whatever_is_no_request_is_answered_with_what_was_wrong() {
        let dir = TestDir::new("control-garbage");
        let _server = ControlServer::start(&dir, Arc::new(Echo), no_calls()).unwrap();
        let deep = [b"[".repeat(5000), b"\n".to_vec()].concat();
        let nested = b"{\"verb\":\"status\",\"x\":".to_vec();
        let nested = [nested, b"{\"a\":[".repeat(2500), b"\n".to_vec()].concat();
        let cases: [&[u8]; 8] = [
            b"hello\n",
            b"\xff\xfe\x00\n",
            b"{}\n",
            b"{\"verb\":\"explode\"}\n",
            b"{\"verb\":\"primary\"}\n",
            b"{\"verb\":",
            &deep,
            &nested,
        ];
        for bytes in cases {
            let answers = ask(&dir, bytes);
            assert_eq!(refusal(&answers).id, Code::BadRequest, "{bytes:?}");
            assert!(!refusal(&answers).why.is_empty());
        }
        assert_eq!(ask(&dir, b""), [], "opened and closed");
        let version = ask(&dir, b"{\"verb\":\"version\"}\n");
        assert!(
            matches!(&version[..], [Reply::Version(_)]),
            "it still answers"
        );
    }

    #[test]
    fn a_line_without_an_end_is_cut_off_and_not_collected() {
        let dir = TestDir::new("control-long");
        let _server = ControlServer::start(&dir, Arc::new(Echo), no_calls()).unwrap();
        let mut stream = UnixStream::connect(dir.join(CONTROL_SOCKET)).unwrap();
        // Never ended, never closed by us: the daemon must answer at its limit.
        stream.write_all(&vec![b'x'; REQUEST_LEN_MAX + 1]).unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).unwrap();
        let response: Reply = serde_json::from_str(text.trim_end()).unwrap();
        assert!(refusal(&[response]).why.contains("longer than"));
    }

    #[test]
    fn one_client_too_many_is_told_so_and_a_place_is_given_back() {
        let dir = TestDir::new("control-busy");
        let _server = ControlServer::start(&dir, Arc::new(Echo), no_calls()).unwrap();
        let idle: Vec<_> = (0..CLIENTS_MAX)
            .map(|_| UnixStream::connect(dir.join(CONTROL_SOCKET)).unwrap())
            .collect();
        let busy = ask(&dir, b"{\"verb\":\"version\"}\n");
        assert_eq!(refusal(&busy).id, Code::Busy);
        drop(idle);
        // Their threads see the closed sockets one after the other.
        loop {
            let answers = ask(&dir, b"{\"verb\":\"version\"}\n");
            match &answers[..] {
                [Reply::Version(_)] => return,
                _ => assert_eq!(refusal(&answers).id, Code::Busy),
            }
        }
    }

    #[test]
    fn a_left_over_socket_is_replaced_and_a_stream_ends_with_its_client() {
        let dir = TestDir::new("control-left-over");
        drop(UnixListener::bind(dir.join(CONTROL_SOCKET)).unwrap());
        let server = ControlServer::start(&dir, Arc::new(Echo), no_calls()).unwrap();
        let mut stream = UnixStream::connect(dir.join(CONTROL_SOCKET)).unwrap();
        stream.write_all(b"{\"verb\":\"events2\"}\n").unwrap();
        let mut first = [0; 16];
        stream.read_exact(&mut first).unwrap();
        drop(stream);
        drop(server);
        assert!(!dir.join(CONTROL_SOCKET).exists());
    }
}
