//! Many pairs of hosts within the test: real controllers, which speak to a real arbitrator over UDP with their clusters'
//! keys. Engines and voter stores obey at once, and the two hosts of a pair hear each other without a network.
//!
//! Their clock stands still while the test does not get the processor. So no host suspects a peer that lives.

use std::collections::{BTreeMap, VecDeque};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::socket::{setsockopt, sockopt};
use replicator::types::{InSync, Instant, NodeId, ReplicaId, ResourceId, VoterId};
use twinblk_host::identity::sealing::{DatagramKeys, named_cluster};
use twinblk_quorum::controller::{
    Action, Command, Configured, Controller, ControllerSettings, Datagram, EngineCommand,
    EngineReport, Input, OrderId, ReplicaFacts, Timing,
};

use super::arbitrator::{Arbitrator, TIMEOUT, key, seals};
use crate::support::programs::{now, occupy};

/// The resource of each pair.
const RESOURCE: ResourceId = ResourceId(0x77);

const HOSTS: [NodeId; 2] = [NodeId::A, NodeId::B];

/// Longest step of the hosts' clock.
const STEP_MAX: Duration = Duration::from_millis(50);

/// A host: the number of its cluster, and its node.
type Place = (usize, NodeId);

struct Host {
    controller: Controller,
    keys: DatagramKeys,
    /// When it began to serve, on the real clock.
    activated: Option<std::time::Instant>,
}

pub(super) struct Pairs {
    /// Those that live.
    hosts: BTreeMap<Place, Host>,
    by_key: BTreeMap<u64, usize>,
    /// One for the hosts A of all pairs, and one for the hosts B.
    sockets: [UdpSocket; 2],
    arbitrator: SocketAddr,
    inputs: VecDeque<(Place, Input)>,
    now: Instant,
    stepped: std::time::Instant,
    /// Datagrams that were sent to the arbitrator.
    sent: usize,
}

impl Pairs {
    /// Starts the hosts of these clusters. Returns when each A is Primary, and each B in sync.
    pub(super) fn serving(arbitrator: &Arbitrator, clusters: &[usize]) -> Self {
        let places = clusters.iter().flat_map(|nr| HOSTS.map(|node| (*nr, node)));
        let places: Vec<Place> = places.collect();
        let mut pairs = Self {
            hosts: places.iter().map(|place| (*place, host(*place))).collect(),
            by_key: clusters.iter().map(|nr| (key(*nr), *nr)).collect(),
            sockets: HOSTS.map(|node| socket(arbitrator.address(node))),
            arbitrator: arbitrator.address(NodeId::ARBITRATOR),
            inputs: VecDeque::new(),
            now: Instant::ZERO,
            stepped: now(),
            sent: 0,
        };
        for place in &places {
            pairs.order(*place, Command::Up);
            pairs.report(*place, replica(place.1, true));
        }
        pairs.run_until("all voters are met", |pairs| {
            clusters
                .iter()
                .all(|nr| pairs.sees_arbitrator(*nr) == [true; 2])
        });
        for cluster in clusters {
            pairs.order((*cluster, NodeId::A), Command::Primary);
        }
        pairs.run_until("all pairs are in sync", |pairs| {
            pairs.hosts.values().all(|host| {
                let view = host.controller.snapshot(pairs.now, RESOURCE).unwrap().view;
                view.is_some_and(|it| it.in_sync == InSync::BOTH)
            })
        });
        pairs
    }

    /// Lets the Primary of a pair die.
    pub(super) fn kill_primary(&mut self, cluster: usize) {
        self.hosts.remove(&(cluster, NodeId::A));
        self.report((cluster, NodeId::B), EngineReport::Disconnected);
    }

    /// When host B of a pair took over.
    pub(super) fn taken_over(&self, cluster: usize) -> Option<std::time::Instant> {
        self.hosts[&(cluster, NodeId::B)].activated
    }

    /// Whether each host of a pair lives and sees the arbitrator.
    pub(super) fn sees_arbitrator(&self, cluster: usize) -> [bool; 2] {
        HOSTS.map(|node| {
            self.hosts.get(&(cluster, node)).is_some_and(|host| {
                host.controller.node_snapshot(self.now).voters[NodeId::ARBITRATOR.index()].seen
            })
        })
    }

    /// Runs for this long on the hosts' clock. Returns how many datagrams they sent the arbitrator.
    pub(super) fn run_for(&mut self, time: Duration) -> usize {
        let (end, before) = (self.now.plus(time), self.sent);
        self.run_until("time has passed", |pairs| pairs.now >= end);
        self.sent - before
    }

    #[track_caller]
    pub(super) fn run_until(&mut self, what: &str, mut is_so: impl FnMut(&Self) -> bool) {
        let deadline = now() + TIMEOUT;
        while !is_so(self) {
            assert!(now() < deadline, "waited in vain until {what}");
            self.step();
        }
    }

    fn step(&mut self) {
        let mut fds =
            [0, 1].map(|nr: usize| PollFd::new(self.sockets[nr].as_fd(), PollFlags::POLLIN));
        poll(&mut fds, 10_u8).unwrap();
        let before = std::mem::replace(&mut self.stepped, now());
        self.now = self.now.plus((self.stepped - before).min(STEP_MAX));
        for node in HOSTS {
            self.receive(node);
        }
        for (place, host) in &self.hosts {
            if host
                .controller
                .next_deadline()
                .is_some_and(|at| at <= self.now)
            {
                self.inputs.push_back((*place, Input::Tick));
            }
        }
        while let Some((place, input)) = self.inputs.pop_front() {
            let mut actions = Vec::new();
            if let Some(host) = self.hosts.get_mut(&place) {
                host.controller.handle(self.now, input, &mut actions);
            }
            for action in actions {
                self.perform(place, action);
            }
        }
    }

    fn receive(&mut self, node: NodeId) {
        let mut buffer = [0; 2048];
        while let Ok(len) = self.sockets[node.index()].recv(&mut buffer) {
            let cluster = named_cluster(&buffer[..len]).and_then(|key| self.by_key.get(&key));
            let Some(place) = cluster.map(|nr| (*nr, node)) else {
                continue;
            };
            if let Some(host) = self.hosts.get(&place) {
                let inside = host.keys.open(&buffer[..len]).expect("its cluster's seal");
                let datagram = Datagram::decode(inside).unwrap();
                self.inputs
                    .push_back((place, Input::Received { path: 0, datagram }));
            }
        }
    }

    fn perform(&mut self, place: Place, action: Action) {
        match action {
            Action::Send { to, datagram } if to.is_data() => {
                let input = Input::Received { path: 0, datagram };
                self.inputs.push_back(((place.0, to), input));
            }
            Action::Send { to, datagram } => {
                let mut bytes = datagram.encode();
                self.hosts[&place].keys.seal(to, &mut bytes);
                self.sockets[place.1.index()]
                    .send_to(&bytes, self.arbitrator)
                    .unwrap();
                self.sent += 1;
            }
            Action::Persist { op, .. } => self
                .inputs
                .push_back((place, Input::Persisted { op, ok: true })),
            Action::Engine { command, .. } => self.obey(place, &command),
            Action::OrderDone { result, .. } => assert!(result.is_ok(), "{place:?}: {result:?}"),
            Action::Event(_) => {}
        }
    }

    fn obey(&mut self, place: Place, command: &EngineCommand) {
        let (cluster, node) = place;
        match *command {
            EngineCommand::Activate(_) => {
                self.hosts.get_mut(&place).unwrap().activated = Some(now());
                if node == NodeId::A {
                    for node in HOSTS {
                        let peer_replica = Some(replica_id(node.peer()));
                        self.report((cluster, node), replica(node, false));
                        self.report((cluster, node), EngineReport::Connected { peer_replica });
                    }
                    self.report(place, EngineReport::ResyncDone);
                }
            }
            EngineCommand::BeginAdd { view, attempt } => {
                let replica = replica_id(node.peer());
                self.report(
                    place,
                    EngineReport::AddPrepared {
                        view,
                        replica,
                        attempt,
                    },
                );
            }
            EngineCommand::Drain { seal } => {
                self.report(place, EngineReport::Drained { seal, ok: true })
            }
            _ => {}
        }
    }

    fn report(&mut self, place: Place, report: EngineReport) {
        let resource = RESOURCE;
        self.inputs
            .push_back((place, Input::Engine { resource, report }));
    }

    fn order(&mut self, place: Place, what: Command) {
        let input = Input::Order {
            order: OrderId(u64::from(what == Command::Primary)),
            resource: RESOURCE,
            what,
            deadline: self.now.plus(TIMEOUT),
        };
        self.inputs.push_back((place, input));
    }
}

fn host((cluster, node): Place) -> Host {
    let unique = 2 * cluster as u128 + u128::from(node.raw()) + 1;
    let settings = ControllerSettings {
        node,
        cluster: key(cluster),
        voter: VoterId(unique),
        boot_id: unique,
        incarnation: 1,
        timing: Timing::DEFAULT,
        answered: Timing::DEFAULT,
        has_arbitrator: true,
        starting_until: Instant::ZERO,
        seed: unique,
        configured: vec![Configured::usual(RESOURCE)],
        stored: Vec::new(),
    };
    Host {
        controller: Controller::new(settings, Instant::ZERO).unwrap(),
        keys: seals(cluster, node),
        activated: None,
    }
}

/// A socket with room for the answers to all pairs, as far as this user may have that.
fn socket(address: SocketAddr) -> UdpSocket {
    let socket = occupy(|| UdpSocket::bind(address));
    socket.set_nonblocking(true).unwrap();
    setsockopt(&socket, sockopt::RcvBufForce, &(4 << 20))
        .or_else(|_| setsockopt(&socket, sockopt::RcvBuf, &(4 << 20)))
        .unwrap();
    socket
}

fn replica_id(node: NodeId) -> ReplicaId {
    ReplicaId(0xa0 + u128::from(node.raw()))
}

fn replica(node: NodeId, blank: bool) -> EngineReport {
    EngineReport::Replica(ReplicaFacts {
        replica: replica_id(node),
        size_blocks: 64,
        eligible: true,
        blank,
        failed_new: false,
        protected: false,
        lost_volatile: false,
        unclean: false,
        other_device: false,
        outside_writes: false,
        doubtful: false,
        stranger: false,
        behind: false,
        ahead: false,
        unvouched: None,
        data_generation: None,
    })
}
