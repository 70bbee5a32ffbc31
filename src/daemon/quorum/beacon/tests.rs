//! Three nodes of one process over real UDP on loopback, with real stores; the shard is a list.

use std::net::UdpSocket;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;

use replicator::engine::{AdminRequest, Suspension};
use replicator::types::{NodeId, ReplicaId, Role, ViewNumber, VoterId};
use twinblk_api::LastVerify;

use super::*;
use crate::commands::Outcome;
use crate::commands::disk::attach::detach;
use crate::commands::resource::suspend_io::suspend_io;
use crate::commands::resource::up_down::{self, Claim, claim_if_previously_up, leave_down};
use crate::quorum::store;
use crate::report::current::board_status;
use crate::report::progress::Nobody;
use crate::report::status::tests::{CONFIG, serving};
use crate::runtime::args::Flags;
use crate::runtime::handles::Handles;
use crate::runtime::sinks::NodeSink;
use crate::state::board::{BoardState, Presence};
use crate::{Program, workloads};
use test_common::TestDir;
use twinblk_datapath::api::ShardHandle;
use twinblk_host::config::{DemoteStep, FileKind, GuestConfig, ResourceConfig, SourceFile, parse};
use twinblk_host::voter_store::{StoreIdentity, VoterStore};
use twinblk_os::listeners::KeptListeners;
use twinblk_quorum::controller::{
    Command, Configured, ControllerSettings, EngineReport, ReplicaFacts, Timing,
};

/// Longer than anything here takes, however busy the machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A shard that only records its commands.
#[derive(Default)]
struct Told {
    commands: Mutex<Vec<ShardCommand>>,
    turns: AtomicU64,
    hangs: AtomicBool,
}

impl ShardHandle for Told {
    fn send(&self, command: ShardCommand) {
        self.commands.lock().unwrap().push(command);
    }

    fn wake(&self) {
        if !self.hangs.load(Ordering::Relaxed) {
            self.turns.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn turns(&self) -> u64 {
        self.turns.load(Ordering::Relaxed)
    }
}

fn up(node: &Handles, resource: &ResourceConfig, timeout: Option<Duration>) -> Outcome {
    let (local, quorum) = (node.mover.local(resource), &node.quorum);
    up_down::up(local, &node.claims, quorum, &node.shards, timeout, &Nobody)
}

struct Lab {
    nodes: Vec<Arc<Handles>>,
    shards: Vec<Arc<Told>>,
    threads: Vec<JoinHandle<()>>,
    dir: TestDir,
}

impl Lab {
    fn start(name: &str) -> Self {
        let sockets = [0; 3].map(|_: i32| UdpSocket::bind("127.0.0.1:0").unwrap());
        let addresses = [0, 1, 2].map(|index: usize| vec![sockets[index].local_addr().unwrap()]);
        let mut lab = Self {
            nodes: Vec::new(),
            shards: Vec::new(),
            threads: Vec::new(),
            dir: TestDir::new(name),
        };
        for (id, socket) in NodeId::ALL.into_iter().zip(sockets) {
            lab.start_node(id, Carrier::new(vec![socket], &addresses).unwrap());
        }
        lab
    }

    fn start_node(&mut self, id: NodeId, carrier: Carrier) {
        let file = SourceFile {
            kind: FileKind::Cluster,
            path: "lab.toml".to_owned(),
            text: CONFIG.to_owned(),
        };
        let config = parse(&[file]).expect("the configuration holds").config;
        let identity = StoreIdentity {
            cluster: "lab".to_owned(),
            node: config.node_name(id).to_owned(),
            fresh_voter: VoterId(u128::from(id.raw()) + 1),
        };
        let store = VoterStore::open(&self.dir.join(&identity.node), &identity).unwrap();
        let settings = ControllerSettings {
            node: id,
            cluster: 9,
            voter: store.node().voter,
            boot_id: u128::from(id.raw()) + 100,
            incarnation: store.node().incarnation,
            timing: Timing::FAST,
            answered: Timing::FAST,
            has_arbitrator: true,
            starting_until: Instant::ZERO,
            seed: u128::from(id.raw()) + 7,
            configured: config
                .resources
                .iter()
                .map(|it| Configured::usual(it.id()))
                .collect(),
            stored: Vec::new(),
        };
        let controller = Controller::new(settings.clone(), clock::now()).unwrap();
        let shard = Arc::new(Told::default());
        let flags = Flags {
            config: PathBuf::new(),
            node: identity.node.clone(),
            state_dir: self.dir.to_path_buf(),
            run_dir: self.dir.to_path_buf(),
        };
        let listeners = KeptListeners::of_this_process(false);
        // An arbitrator's handles keep nothing in files, and arm no watchdog.
        let node = Handles::new(
            Program::Arbitrator,
            PathBuf::new(),
            config,
            &settings,
            &flags,
            listeners,
            None,
        );
        let node = Arc::new(node.unwrap());
        assert!(node.shards.install(Arc::clone(&shard) as _));
        // Before its threads exist: after a panic, `drop` waits for them, and stops only those of known nodes.
        self.nodes.push(Arc::clone(&node));
        let requests = Arc::clone(node.quorum.store());
        self.threads
            .push(store::start(store, requests, NodeSink::new(&node)).unwrap());
        self.threads
            .push(start(node.for_beacon(), controller, carrier).unwrap());
        self.shards.push(shard);
    }

    fn tell(&self, node: usize, report: EngineReport) {
        let resource = self.nodes[node].daemon.resources().all()[0].id();
        self.nodes[node]
            .quorum
            .tell(Input::Engine { resource, report });
    }

    fn order(&self, node: usize, what: Command) -> twinblk_quorum::controller::Done {
        let node = &self.nodes[node];
        let outcome = node
            .quorum
            .order(&node.daemon.resources().all()[0], what, TIMEOUT, || true);
        outcome.expect("an answer").expect("no refusal")
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for node in &self.nodes {
            node.quorum.requests().push(ControllerRequest::Stop).ok();
            node.quorum.store().push(StoreRequest::Stop).ok();
        }
        for thread in self.threads.drain(..) {
            thread.join().ok();
        }
    }
}

fn blank(replica: u128) -> EngineReport {
    EngineReport::Replica(ReplicaFacts {
        replica: ReplicaId(replica),
        size_blocks: 64,
        eligible: true,
        blank: true,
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

/// Story: three fresh nodes find each other, one is made Primary, its peer catches up and is
/// added, and from then on the peer's acks keep the Primary's lease alive.
#[test]
fn three_fresh_nodes_found_a_register_and_lease_it_over_real_sockets() {
    let lab = Lab::start("three-nodes");
    for node in &lab.nodes {
        let seen = node.daemon.wait(TIMEOUT, |board| {
            board
                .node
                .as_ref()
                .filter(|it| it.voters_seen == 3)
                .map(|_| ())
        });
        assert!(seen.is_some(), "{} does not see all", node.daemon.name());
    }
    for (node, replica) in [(0, 50), (1, 51)] {
        lab.order(node, Command::Up);
        lab.tell(node, blank(replica));
    }
    let founded = lab.order(0, Command::Primary);
    assert!(!founded.already);
    lab.tell(
        0,
        EngineReport::Connected {
            peer_replica: Some(ReplicaId(51)),
        },
    );
    lab.tell(0, EngineReport::ResyncDone);
    // The shard is asked to prepare the Add; this one is always ready.
    let (view, attempt) = poll_until(|| {
        let told = lab.shards[0].commands.lock().unwrap();
        told.iter().find_map(|command| match command {
            ShardCommand::Engine { input, .. } => match **input {
                replicator::engine::Input::BeginAdd { view, attempt } => Some((view, attempt)),
                _ => None,
            },
            _ => None,
        })
    });
    assert!(view > founded.view);
    lab.tell(
        0,
        EngineReport::AddPrepared {
            view,
            replica: ReplicaId(51),
            attempt,
        },
    );
    let both = |node: &Arc<Handles>| {
        let resource = node.daemon.resources().all()[0].id();
        node.daemon.wait(TIMEOUT, |board| {
            let view = board.known(resource).controller.as_ref()?.view?;
            (view.in_sync.a && view.in_sync.b).then_some(view.number)
        })
    };
    let committed: Vec<Option<ViewNumber>> = lab.nodes[..2].iter().map(both).collect();
    assert_eq!(
        committed[0], committed[1],
        "both know the view with both in sync"
    );
    assert!(committed[0].is_some());
    let resources = lab.nodes[0].daemon.resources();
    let lease = resources.lease(resources.all()[0].id()).unwrap();
    let first = poll_until(|| Some(lease.load(Ordering::Acquire)).filter(|until| *until > 0));
    poll_until(|| (lease.load(Ordering::Acquire) > first).then_some(()));
    assert!(
        Instant(lease.load(Ordering::Acquire)) > clock::now(),
        "it is renewed in time"
    );
    let status = board_status(&lab.nodes[0].daemon, None);
    assert_eq!(status.resources[0].in_sync, ["kvm-a", "kvm-b"]);
    assert_eq!(
        status.resources[0].role,
        Some(Role::Secondary),
        "no engine said otherwise"
    );
}

#[test]
fn a_panic_of_an_essential_thread_ends_the_process() {
    let lab = Lab::start("panic");
    let sink = NodeSink::new(&lab.nodes[0]);
    let thread = thread::spawn(move || {
        let _owned = sink;
        panic!("as if an invariant did not hold");
    });
    assert!(thread.join().is_err());
    assert!(lab.nodes[0].daemon.read(|board| board.fatal.is_some()));
    assert!(lab.nodes[1].daemon.read(|board| board.fatal.is_none()));
}

/// What `look` finds within the patience of this test.
fn poll_until<T>(look: impl Fn() -> Option<T>) -> T {
    let deadline = clock::now().plus(TIMEOUT);
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(clock::now() < deadline, "it did not happen");
        thread::yield_now();
    }
}

#[test]
fn a_data_path_that_hangs_ends_its_process_and_no_other() {
    let lab = Lab::start("hang");
    lab.shards[0].hangs.store(true, Ordering::Relaxed);
    let why = lab.nodes[0]
        .daemon
        .wait(TIMEOUT, |board| board.fatal.clone());
    assert!(why.expect("it is noticed").contains("made no progress"));
    assert_eq!(lab.nodes[1].daemon.read(|board| board.fatal.clone()), None);
}

/// Story: the storage of a rented arbitrator hangs. The machine still answers, but never votes.
#[test]
fn an_arbitrator_whose_disk_hangs_ends_and_no_data_node_does() {
    let lab = Lab::start("store-hangs");
    for node in &lab.nodes {
        node.daemon
            .board
            .update(|board| board.store_write_started_at = Some(Instant::ZERO));
    }
    let why = lab.nodes[2]
        .daemon
        .wait(TIMEOUT, |board| board.fatal.clone());
    assert!(why.expect("it is noticed").contains("the disk hangs"));
    assert_eq!(lab.nodes[0].daemon.read(|board| board.fatal.clone()), None);
}

#[test]
fn the_other_nodes_hear_of_a_voter_store_that_is_full() {
    let lab = Lab::start("store-full");
    let why = Some("no space".to_owned());
    lab.nodes[2]
        .daemon
        .board
        .update(|board| board.store_full = why);
    for node in &lab.nodes[..2] {
        let heard = |board: &BoardState| board.node.as_ref()?.voters[2].store;
        assert!(node.daemon.wait(TIMEOUT, heard).is_some());
        let status = node.reporter.status(None);
        let mut problems = status.cluster.node_problems.iter();
        let said = &problems
            .find(|problem| problem.is(Code::VoterAiling))
            .unwrap()
            .what;
        assert_eq!(said, "the disk on which arb records its votes is full");
    }
}

/// Story: another node passes `primary --timeout 1h` on, and its user gives up waiting.
#[test]
fn an_order_that_nobody_waits_for_keeps_no_place() {
    let lab = Lab::start("nobody-waits");
    let node = &lab.nodes[0];
    // With the controller stopped, the order does not end on its own.
    node.quorum
        .requests()
        .push(ControllerRequest::Stop)
        .unwrap();
    let begin = clock::now();
    let mut looks = 0;
    let hour = Duration::from_secs(3600);
    let outcome = node.quorum.order(
        &node.daemon.resources().all()[0],
        Command::Primary,
        hour,
        || {
            looks += 1;
            looks < 3
        },
    );
    assert!(outcome.is_none());
    assert!(clock::now().since(begin) < TIMEOUT);
}

/// Story: the host had no room for another thread when the daemon started. The resource stayed down, and `up` was
/// refused until the next restart, as if another command was bringing it up.
#[test]
fn what_the_start_does_not_bring_up_is_left_to_orders() {
    let lab = Lab::start("no-thread");
    let node = &lab.nodes[0];
    let resource = Arc::clone(&node.daemon.resources().all()[0]);
    node.daemon
        .board
        .update(|board| board.resource(resource.id()).was_up = true);
    assert!(claim_if_previously_up(
        &node.daemon.board,
        &node.claims,
        &node.shards,
        &resource
    ));
    assert!(Claim::take(&node.daemon, &node.claims, &resource, Duration::ZERO).is_err());
    leave_down(&node.claims, &node.shards, &resource);
    assert!(Claim::take(&node.daemon, &node.claims, &resource, Duration::ZERO).is_ok());
    assert_eq!(node.daemon.board.presence(&resource), Presence::Away);
}

/// Story: two backups suspended writes at the same time. One waited only briefly, and let them go on while the other
/// took its snapshot.
#[test]
fn a_suspension_that_one_order_gives_up_is_kept_for_another() {
    let lab = Lab::start("two-backups");
    let node = &lab.nodes[0];
    let resource = Arc::clone(&node.daemon.resources().all()[0]);
    let show = |suspension| {
        node.daemon.board.update(|board| {
            let known = board.resource(resource.id());
            let mut shard = serving();
            shard.engine.suspension = suspension;
            (known.presence, known.shard) = (Presence::Running, Some(shard));
        });
    };
    let has_told = |is_it: fn(&AdminRequest) -> bool| {
        let told = lab.shards[0].commands.lock().unwrap();
        told.iter().any(|command| match command {
            ShardCommand::Engine { input, .. } => {
                matches!(&**input, replicator::engine::Input::Admin(it) if is_it(it))
            }
            _ => false,
        })
    };
    show(None);
    thread::scope(|scope| {
        let patient = scope.spawn(|| {
            suspend_io(
                node.mover.local(&resource),
                &node.claims,
                &node.shards,
                Some(TIMEOUT),
            )
        });
        poll_until(|| has_told(|it| matches!(it, AdminRequest::SuspendIo)).then_some(()));
        show(Some(Suspension::Settling));
        suspend_io(
            node.mover.local(&resource),
            &node.claims,
            &node.shards,
            Some(Duration::ZERO),
        )
        .unwrap_err();
        assert!(!has_told(|it| matches!(it, AdminRequest::ResumeIo)));
        show(Some(Suspension::Settled));
        patient.join().unwrap().unwrap();
    });
}

/// Story: a resource was down, and its `[guest]` table was removed. What had last been seen of the guest still counted
/// until the daemon started again.
#[test]
fn a_guest_that_is_no_longer_configured_is_forgotten() {
    let lab = Lab::start("guest-removed");
    let node = &lab.nodes[0];
    let without = Arc::clone(&node.daemon.resources().all()[0]);
    let guest = GuestConfig {
        domain: "twinblk-test-of-no-guest".to_owned(),
        target: None,
        qemu: None,
        service: None,
        start_on_failover: false,
        on_demote: vec![DemoteStep::Destroy],
        migration: None,
        replicate_state: false,
        after: Vec::new(),
        apart_from: Vec::new(),
        ..GuestConfig::default()
    };
    let with = ResourceConfig {
        guest: Some(guest),
        ..(*without).clone()
    };
    node.daemon.resources().put(vec![Arc::new(with)]);
    let thread = workloads::start(
        &node.daemon,
        &node.history,
        node.workload_publisher.take(),
        std::sync::Arc::new(|_, _| Ok(())),
        &node.placement_file,
        &node.warden,
        &node.mapper,
        &node.shutdown,
        &Timing::FAST,
    )
    .unwrap();
    let becomes_known = |known: bool| {
        // Wakes that thread.
        node.daemon.board.update(|_| ());
        let seen = node.daemon.wait(TIMEOUT, |board| {
            let shown = &board.known(without.id()).guest.shown;
            (shown.is_some() == known).then_some(())
        });
        seen.is_some()
    };
    assert!(becomes_known(true));
    node.daemon.resources().put(vec![Arc::clone(&without)]);
    assert!(becomes_known(false));
    thread.stop();
}

/// Story: at a start, neither the directory for sockets nor the disk was there yet. An operator mended the directory,
/// and ran `up` before the disk was there. Nobody attached it later.
#[test]
fn an_up_that_comes_too_early_does_not_end_the_retries() {
    let lab = Lab::start("early-up");
    let node = &lab.nodes[0];
    let resource = Arc::clone(&node.daemon.resources().all()[0]);
    node.daemon.board.update(|board| {
        let known = board.resource(resource.id());
        // The event loop adds it at once, and opens no disk.
        (known.retried, known.shard) = (true, Some(serving()));
    });
    up(node, &resource, Some(Duration::ZERO)).unwrap_err();
    assert_eq!(node.daemon.board.presence(&resource), Presence::Running);
    let is_retried = |board: &BoardState| board.resources[&resource.id()].retried;
    assert!(node.daemon.read(is_retried));
}

/// Story: two operators ran `up` and `down` at the same time. The resource was down, but recorded as up, and came back
/// with the next start of the daemon.
#[test]
fn a_down_that_waited_for_an_up_does_not_overtake_it() {
    let lab = Lab::start("up-and-down");
    let node = &lab.nodes[0];
    let resource = Arc::clone(&node.daemon.resources().all()[0]);
    node.daemon.board.update(|board| {
        let known = board.resource(resource.id());
        (known.presence, known.shard) = (Presence::Running, Some(serving()));
    });
    // `up` changes the board for the first time when it releases its claim. The other order begins at that moment.
    let down = Arc::new(OnceLock::new());
    let (up_thread, other, begun) = (
        thread::current().id(),
        Arc::downgrade(node),
        Arc::clone(&down),
    );
    let about = Arc::clone(&resource);
    node.daemon.board.watch(Box::new(move || {
        if thread::current().id() == up_thread
            && let Some(node) = other.upgrade()
            && !node
                .daemon
                .read(|board| board.resources[&about.id()].claimed)
        {
            begun.get_or_init(|| node.quorum.begin_order(&about, Command::Down, TIMEOUT));
        }
    }));
    up(node, &resource, Some(TIMEOUT)).unwrap();
    let down = *down.get().expect("the claim was released");
    let ended = node.quorum.end_order(down, || true).expect("an answer");
    let done = ended.expect("`up` has ended");
    assert!(!done.already, "it was not up yet");
}

/// Story: a verify had found differences, and an operator detached the disk of the Primary. Its guests continued with the
/// other copy while they ran, and the good one was overwritten by the next attach.
#[test]
fn guests_that_run_are_not_left_to_a_copy_that_differs() {
    let lab = Lab::start("differs");
    let node = &lab.nodes[0];
    let resource = Arc::clone(&node.daemon.resources().all()[0]);
    node.daemon.board.update(|board| {
        let known = board.resource(resource.id());
        (known.presence, known.shard) = (Presence::Running, Some(serving()));
        known.found = Some(LastVerify::default());
    });
    let refused = detach(
        node.mover.local(&resource),
        &node.claims,
        &node.quorum,
        &node.shards,
        Some(TIMEOUT),
    )
    .unwrap_err();
    assert!(refused.why.contains("differs"), "{refused:?}");
}
