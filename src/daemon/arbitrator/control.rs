//! The control thread of an arbitrator, which may vote in many clusters. It accepts `twinadm` clients on each cluster's
//! own Unix socket, and *calls*, requests that hosts send by TCP, on the ports that all clusters share. Each connection
//! gets a thread.
//!
//! A call's first bytes name its cluster. It is authenticated with the keys of that cluster, and can reach no other.
//! The *first* cluster is the one in the main configuration directory; the *further* ones are in `clusters.d`.

use std::io;
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use nix::poll::{PollFd, PollFlags};
use replicator::protocol::ForwardPreamble;
use twinblk_api::{Code, Reply, Request, Verb};

use super::cluster::Cluster;
use super::ports::ports_of;
use super::shared::Shared;
use crate::rpc::control_socket::{ControlHandler, accepted, admit, listen, spawn_client};
use crate::rpc::dispatch::Dispatcher;
use crate::rpc::incoming_calls::IncomingCalls;
use crate::runtime::handles::Handles;
use crate::runtime::running::call_policy;
use crate::state::daemon::Daemon;
use twinblk_host::config::FurtherCluster;
use twinblk_net::request::{Answers, Asker};
use twinblk_net::wire::Wire;
use twinblk_os::log::about_cluster;
use twinblk_os::polling::poll_until;
use twinblk_os::threads::STACK_LEN;

/// How requests reach one cluster: its control socket and its incoming calls. Each cluster has its own connection
/// limits.
pub(super) struct Endpoints {
    listener: UnixListener,
    clients: Arc<AtomicUsize>,
    calls: IncomingCalls,
    handler: Arc<dyn ControlHandler>,
}

impl Endpoints {
    /// Creates the control socket, which clients do not find yet. `further` is as in [`Cluster::further`].
    pub(super) fn new(node: &Arc<Handles>, further: Option<Arc<str>>) -> io::Result<Self> {
        Ok(Self {
            listener: listen(node.daemon.run_dir())?,
            clients: Arc::default(),
            calls: IncomingCalls::new(Arc::clone(&node.incoming_calls), call_policy(node)),
            handler: Arc::new(Handler {
                daemon: Arc::clone(&node.daemon),
                dispatcher: node.dispatcher(None),
                further,
            }),
        })
    }
}

/// Starts the thread.
pub(super) fn start(shared: &Arc<Shared>) -> io::Result<()> {
    shared.spawn("control", STACK_LEN, |shared| {
        loop {
            shared.control.drain();
            if shared.is_stopping() {
                return;
            }
            serve_until_woken(shared, &shared.all());
        }
    })
}

/// Accepts connections for `clusters` until the thread is woken, because the clusters have changed or the process
/// stops.
fn serve_until_woken(shared: &Arc<Shared>, clusters: &[Arc<Cluster>]) {
    let ports = ports_of(clusters.iter());
    let sockets = clusters.iter().map(|it| it.endpoints.listener.as_fd());
    let fds = sockets.chain(ports.values().map(|it| it.listener.as_fd()));
    let fds = fds.chain([shared.control.as_fd()]);
    let mut fds: Vec<_> = fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
    loop {
        poll_until(&mut fds, None);
        // `ready` follows the order of `fds`: the control sockets, the TCP ports, and last the wake-up.
        let mut ready = fds.iter().map(|fd| fd.any() == Some(true));
        for endpoints in clusters.iter().map(|cluster| &cluster.endpoints) {
            if ready.next() == Some(true)
                && let Some(stream) = accepted(endpoints.listener.accept(), &shared.control)
            {
                admit(stream, &endpoints.clients, &endpoints.handler);
            }
        }
        for port in ports.values() {
            if ready.next() == Some(true)
                && let Some(stream) = accepted(port.listener.accept(), &shared.control)
            {
                admit_call(shared, clusters, stream);
            }
        }
        if ready.next() == Some(true) {
            return;
        }
    }
}

/// Starts a thread for a call. Until the call has named its cluster, it counts against the connection limits of a
/// cluster that has a host with the caller's address. So neither strangers nor the hosts of other clusters can use up a
/// host's slots.
fn admit_call(shared: &Arc<Shared>, clusters: &[Arc<Cluster>], stream: TcpStream) {
    let Ok(from) = stream.peer_addr() else {
        return;
    };
    let all_endpoints = || clusters.iter().map(|cluster| &cluster.endpoints);
    let likely = all_endpoints().find(|it| it.calls.is_of_node(from.ip()));
    let Some(likely) = likely.or_else(|| all_endpoints().next()) else {
        return;
    };
    let Some(mut call) = likely.calls.begin(stream, None) else {
        return;
    };
    let (shared, mut handler) = (Arc::clone(shared), Arc::clone(&likely.handler));
    spawn_client(move || {
        // If no cluster has that name, the likely one refuses the call.
        if let Some(named) = shared.get(call.read_cluster()?) {
            call.pass_to(&named.endpoints.calls);
            handler = Arc::clone(&named.endpoints.handler);
        }
        call.serve(&*handler)
    });
}

/// Carries out the requests for one cluster. It restricts `reexec`, the only request that also affects the other
/// clusters.
struct Handler {
    daemon: Arc<Daemon>,
    dispatcher: Dispatcher,
    further: Option<Arc<str>>,
}

impl Handler {
    /// Whether this is a `reexec` that must be refused, because it would also restart the arbitrator of other clusters.
    /// Only a local client of the first cluster may do that. That cluster's hosts may only if it is the sole cluster.
    fn restarts_others(&self, request: &Request, asker: Asker) -> bool {
        let is_here = request
            .node
            .as_deref()
            .is_none_or(|it| it == self.daemon.name());
        let has_further =
            || !FurtherCluster::all(self.daemon.config_dir()).is_ok_and(|it| it.is_empty());
        // A dry run is compared as the dispatcher would read it.
        let is_reexec = match &request.verb {
            Verb::DryRun { command } => matches!(serde_json::from_str(command), Ok(Verb::Reexec)),
            verb => matches!(verb, Verb::Reexec),
        };
        is_reexec
            && is_here
            && (self.further.is_some() || asker.relayed_by.is_some() && has_further())
    }
}

impl ControlHandler for Handler {
    fn handle(&self, request: Request, asker: Asker, answers: &mut dyn Answers) -> io::Result<()> {
        if self.restarts_others(&request, asker) {
            let (program, name) = (self.daemon.program(), self.daemon.name());
            let what = format!("{program} is not restarted on {name}");
            let why = "it is the arbitrator of other clusters, too";
            let next = format!("on {name}: systemctl restart {program}");
            let report = Code::RestartRefused.error(what, why).next(next);
            return answers.send(&Reply::Error(report));
        }
        about_cluster(self.further.as_ref(), || {
            self.dispatcher.handle(request, asker, answers)
        })
    }

    fn take_client(&self, stream: Wire, preamble: ForwardPreamble) {
        self.dispatcher.take_client(stream, preamble);
    }
}
