//! Connects the daemons by socket pairs. Requests and answers pass the real encoding, relay and parser.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Weak};
use std::{io, thread};

use replicator::protocol::{ForwardPreamble, RelayPreamble};
use twinblk_api::{Code, Reply, Request, Verb};

use super::cluster::Shared;
use crate::peer::relay::PeerClient;
use crate::rpc::control_socket::{ControlHandler, converse};
use crate::rpc::dispatch::Dispatcher;
use crate::runtime::handles::Handles;
use twinblk_net::request::{Answers, Asker};
use twinblk_net::wire::Wire;

/// How a host appears to the other one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Peer {
    #[default]
    Healthy,
    /// It is cut off: no beacons, no replication and no requests, in either direction.
    Away,
    /// Its beacons arrive, but requests to it time out, and do so at once.
    Silent,
    /// Its hook `pre-promote` vetoes every move to it.
    VetoesPromotion,
    /// The function answers in its place. The daemon gets the requests for which that returns `None`.
    Scripted(fn(&Verb) -> Option<Reply>),
}

/// Both fields are by node id.
#[derive(Default)]
pub(super) struct Network {
    pub(super) conditions: [Peer; 2],
    /// The requests that each host has got from the other one.
    pub(super) received: [Vec<Verb>; 2],
}

impl Network {
    /// Whether the hosts hear each other.
    pub(super) fn has_beacons(&self) -> bool {
        !self
            .conditions
            .iter()
            .any(|peer| matches!(peer, Peer::Away))
    }

    /// A host announces its hook in its status, and is asked only then.
    pub(super) fn publish(&self, handles: &Handles) {
        let condition = self.conditions[handles.daemon.node().index()];
        let has_hook = matches!(condition, Peer::VetoesPromotion);
        if handles
            .daemon
            .board
            .read(|board| board.hooks.installed.pre_promote != has_hook)
        {
            handles
                .daemon
                .board
                .update(|board| board.hooks.installed.pre_promote = has_hook);
        }
    }
}

/// Has `peers` dial the other daemon of the cluster in memory.
pub(super) fn connect(peers: &PeerClient, cluster: Weak<Shared>) {
    let dial = move |preamble: &RelayPreamble| {
        let cluster = cluster.upgrade().filter(|_| preamble.to.is_data());
        accept(cluster.ok_or(io::ErrorKind::ConnectionRefused)?, preamble)
    };
    assert!(peers.test_dialer.set(Box::new(dial)).is_ok());
}

fn accept(cluster: Arc<Shared>, preamble: &RelayPreamble) -> io::Result<Wire> {
    let (index, state) = (preamble.to.index(), cluster.lock());
    let condition = state.network.conditions[index];
    if !state.network.has_beacons() || matches!(condition, Peer::Silent) {
        return Err(io::ErrorKind::TimedOut.into());
    }
    let callee = Callee {
        cluster: Arc::clone(&cluster),
        index,
        condition,
        dispatcher: Arc::clone(&state.nodes[index].dispatcher),
    };
    let asker = Asker {
        may_change: preamble.may_change,
        uid: preamble.uid,
        relayed_by: Some(preamble.from),
        ..Asker::DAEMON
    };
    // Reads, writes and timeouts are the same for every kind of stream socket.
    let wire = |socket: UnixStream| Wire::Clear(OwnedFd::from(socket).into());
    let (near, far) = UnixStream::pair()?;
    thread::spawn(move || converse(Box::new(wire(far)), asker, &callee));
    Ok(wire(near))
}

/// The called host, for one request.
struct Callee {
    cluster: Arc<Shared>,
    index: usize,
    condition: Peer,
    dispatcher: Arc<Dispatcher>,
}

impl Callee {
    /// Notes the request. Returns the answer that the host's condition dictates, if any.
    fn intercept(&self, command: &Verb) -> Option<Reply> {
        self.cluster.lock().network.received[self.index].push(command.clone());
        let refusal = |id: Code, why| Some(Reply::Error(id.error("refused", why)));
        match (self.condition, command) {
            (Peer::VetoesPromotion, Verb::PrePromote { .. }) => {
                refusal(Code::HookRefused, "the hook says no")
            }
            (Peer::Scripted(script), _) => script(command),
            _ => None,
        }
    }
}

impl ControlHandler for Callee {
    fn handle(&self, request: Request, asker: Asker, answers: &mut dyn Answers) -> io::Result<()> {
        match self.intercept(&request.verb) {
            Some(response) => answers.send(&response),
            None => self.dispatcher.handle(request, asker, answers),
        }
    }

    fn take_client(&self, _: Wire, _: ForwardPreamble) {
        unreachable!("no NBD client is forwarded");
    }
}
