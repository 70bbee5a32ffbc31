//! All threads of a data node: started in order, watched, and stopped in order.
//!
//! | thread | job |
//! |---|---|
//! | shards | the event loops of the data path: disks, replication links, NBD clients |
//! | store | writes the voter store, the file with this node's votes and the agreed state (view) of each resource |
//! | guests | supervises guests and services, and starts the guardians, which stop a guest when its lease expires |
//! | hooks | runs the administrator's hooks |
//! | beacon | exchanges heartbeats, and runs the controller, which decides when this node is Primary (activated) |
//! | control | serves `twinadm` and the requests of other nodes |
//! | monitors | periodic background jobs |
//!
//! The main thread then waits for a signal. In this file, `again` means `reexec`: the process executes the daemon's
//! program anew, and keeps its listening sockets.

use std::collections::BTreeSet;
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::num::NonZero;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use nix::sys::signal::Signal;
use nix::sys::signalfd::SignalFd;
use replicator::io::{clock, realtime};
use replicator::types::{Instant, NodeId, ResourceId};
use twinblk_api::{Code, ErrorReport, UnusedFile};

use super::args::Flags;
use super::handles::Handles;
use super::leave_view::part_from_primaries;
use super::sinks::NodeSink;
use super::start::Failure;
use super::{certificate_renewal, disk_locks, planned_restart};
use crate::Program;
use crate::commands::guest::start_guard::start_guard;
use crate::commands::node::adjust::{self, configured as configured_as};
use crate::commands::resource::up_down::{
    claim_if_previously_up, hand_over_all, has_clients, leave_down, quiesce_all, remove_all,
    up_again,
};
use crate::commands::role::pre_promote::PrePromoteRunner;
use crate::monitors::applied_files::AppliedFilesMonitor;
use crate::monitors::backups::{BackupMonitor, BackupTargetMonitor, OffsiteMonitor};
use crate::monitors::disks::DiskMonitor;
use crate::monitors::drift::DriftMonitor;
use crate::monitors::drift::probe::ProbeMonitor;
use crate::monitors::guest_clock::{ClockChecks, ClockMonitor};
use crate::monitors::guest_state::GuestStateMonitor;
use crate::monitors::guest_watchdog::GuestWatchdogMonitor;
use crate::monitors::held_io::HeldIoMonitor;
use crate::monitors::hooks::{self, HooksThread};
use crate::monitors::key_rotation::KeyMonitor;
use crate::monitors::listeners::ListenerMonitor;
use crate::monitors::mapping::MappingMonitor;
use crate::monitors::peer_sync::{PeerSync, Records};
use crate::monitors::ping::PingMonitor;
use crate::monitors::placement::PlacementMonitor;
use crate::monitors::pools::PoolMonitor;
use crate::monitors::power::cluster_stop::ClusterStopMonitor;
use crate::monitors::problems::ProblemMonitor;
use crate::monitors::problems::domains::DomainMonitor;
use crate::monitors::problems::guest_risks::GuestRiskMonitor;
use crate::monitors::problems::notify::NotifyMonitor;
use crate::monitors::problems::self_check::SelfCheck;
use crate::monitors::readiness::ReadinessMonitor;
use crate::monitors::reattach::ReattachMonitor;
use crate::monitors::reconnect::ReconnectMonitor;
use crate::monitors::resume::ResumeMonitor;
use crate::monitors::resync::{self, ResyncMonitor};
use crate::monitors::scheduler::Monitors;
use crate::monitors::snapshots::SnapshotMonitor;
use crate::monitors::snapshots::growth::SnapshotGrowth;
use crate::monitors::snapshots::health::SnapshotHealth;
use crate::monitors::snapshots::peer::SnapshotPeer;
use crate::monitors::start_order::StartOrderMonitor;
use crate::monitors::survival::SurvivalMonitor;
use crate::monitors::tasks::recovery::TaskRecovery;
use crate::monitors::tasks::watch::TaskMonitor;
use crate::preflight::prepare::{own_addresses, system};
use crate::preflight::start::Optional;
use crate::quorum::handle::ControllerRequest;
use crate::quorum::store::StoreRequest;
use crate::quorum::{beacon, store};
use crate::report::errors::directory_refusal;
use crate::report::progress::{Nobody, Progress};
use crate::rpc::control_socket::ControlServer;
use crate::rpc::incoming_calls::{CallPolicy, IncomingCalls};
use crate::rpc::join_issuer::Issuer;
use crate::rpc::resource_verbs;
use crate::state::board::MonitorPublishers;
use crate::state::daemon::timing;
use crate::state::granted_timing::GrantedTiming;
use crate::tasks::ENTRY_POINTS;
use crate::tasks::cancel::{Cause, end_backups};
use crate::tasks::guest_pause::forwarded::ForwardedPause;
use crate::tasks::guest_pause::{Scope, pause_guests};
use crate::workloads::unconfirmed_restart::freeze_guests;
use crate::workloads::{self, GuestsThread};
use twinblk_datapath as shard;
use twinblk_datapath::api::{InheritedSocket, NbdTcp, ShardCommand, ShardSetup, ShardSink};
use twinblk_host::config::Config;
use twinblk_host::voter_store::VoterStore;
use twinblk_host::wait::{Timeout, fixed, set_scale, within};
use twinblk_net::certificates::Certificates;
use twinblk_net::forward::Caller;
use twinblk_net::security::Security;
use twinblk_net::udp::Carrier;
use twinblk_os::listeners::{Inherited, InheritedSockets, KeptListeners};
use twinblk_os::log::message_ids;
use twinblk_os::polling::await_input;
use twinblk_os::threads::{STACK_LEN, are_gone, spawn_named};
use twinblk_os::{program_pages, sd_notify};
use twinblk_quorum::controller::{BOOT_TIMEOUT, Controller, ControllerSettings, Input};

/// Environment variable by which a test sets the number of shards.
const SHARDS_OF_TEST: &str = "TWINBLK_TEST_SHARDS";

/// What was opened and checked before any thread is started.
pub(crate) struct Prepared {
    pub(crate) unused_files: Vec<UnusedFile>,
    pub(crate) store: VoterStore,
    /// The sockets of each address of this node.
    pub(crate) ports: Vec<(TcpListener, UdpSocket)>,
    /// The listeners that the daemon can run without, such as NBD over TCP and metrics.
    pub(crate) optional: Optional,
    pub(crate) security: Option<Arc<Security>>,
    pub(crate) inherited: InheritedSockets,
    pub(crate) program_path: PathBuf,
}

/// How a daemon ended in order.
pub(crate) enum End {
    Stopped,
    /// The process must become `program`, which gets these sockets.
    Again {
        program: PathBuf,
        sockets: Vec<(String, OwnedFd)>,
    },
}

/// Why the main thread has to end the process.
enum EndReason {
    Stop,
    Restart,
    /// The daemon cannot go on; the text says why.
    Failure(String),
}

/// All threads of a node.
pub(crate) struct Running {
    node: Arc<Handles>,
    beacon: JoinHandle<()>,
    store: JoinHandle<()>,
    shards: Vec<JoinHandle<()>>,
    guests: GuestsThread,
    hooks: HooksThread,
    /// Certificates of NBD over TCP.
    certificates: Option<Arc<Certificates>>,
    /// A SIGHUP has arrived, and the files have not been read since.
    hangups: Arc<AtomicBool>,
}

impl Running {
    /// Starts all threads, and serves. Their order matters: each finds what it needs, and the beacon thread, through
    /// which this node may be activated, comes last.
    pub(crate) fn run(
        config: Config,
        id: NodeId,
        flags: &Flags,
        prepared: Prepared,
        signals: &SignalFd,
    ) -> Result<End, Failure> {
        let Prepared {
            unused_files,
            store,
            ports,
            optional,
            security,
            mut inherited,
            program_path,
        } = prepared;
        let (listeners, datagrams): (Vec<_>, Vec<_>) = ports.into_iter().unzip();
        let nbd_tcp = optional
            .listeners
            .iter()
            .find_map(|listener| listener.nbd_tcp(&config).transpose());
        let nbd_tcp = nbd_tcp.transpose().map_err(failed("socket for NBD"))?;
        let certificates = nbd_tcp.as_ref().and_then(|tcp| tcp.certificates.clone());
        let settings = controller_settings(&config, id, &store, flags)?;
        let others = addresses_of_others(&config, id);
        let carrier = Carrier::new(datagrams, &others).map_err(failed("UDP sockets"))?;
        let kept_listeners = KeptListeners::of_this_process(inherited.were_kept_by_manager());
        let node = Handles::new(
            Program::Daemon,
            program_path,
            config,
            &settings,
            flags,
            kept_listeners,
            security,
        )
        .map_err(failed("eventfd, or directory for the locks of tasks"))?;
        let node = Arc::new(node);
        node.store_status.note_loaded(id, store.records());
        node.daemon.files().note_unused(unused_files);
        note_without_file(&node, &store);
        node.shards.engines.recall_client_errors(&flags.run_dir);
        let stored = store
            .records()
            .filter(|(_, record)| record.newest().is_some_and(|view| !view.is_end()));
        let stored = stored.map(|(id, _)| id).collect();
        let monitor_publishers = node.monitor_publishers.take();
        resync::recall(&node.daemon, &monitor_publishers.differences);
        if let Some(nbd_tcp) = &nbd_tcp {
            node.kept_listeners.keep_tcp(&nbd_tcp.listener);
        }
        let nbd_sockets = inherited_nbd_sockets(&node, &mut inherited);
        disk_locks::release_when_attached(inherited.take_disk_locks());
        inherited.close(&node.kept_listeners);
        // Load standby and maintenance before the controller first runs. It takes nothing over at first anyway, since a
        // lease that the previous process granted may still be valid (R7).
        node.quorum.set_automation(node.automation_file.now());
        let is_locked = lock_memory();
        if !is_locked {
            node.process.note_refused(&["memory"]);
        }
        let mut controller = make_controller(settings.clone())?;
        planned_restart::recall(&mut controller, &flags.state_dir);
        let peer = others[id.peer().index()].clone();
        let setup = shard_setup(&node, &settings, listeners, peer, nbd_tcp, nbd_sockets)?;
        let shards = start_shards(&node, setup).map_err(failed("event loop"))?;
        let requests = Arc::clone(node.quorum.store());
        let store = store::start(store, requests, NodeSink::new(&node))
            .map_err(failed("thread for the voter store"))?;
        // Start the supervisor before this node can become Primary, so that the previous process's guardians are found
        // before a lease changes.
        let guests = workloads::start(
            &node.daemon,
            &node.history,
            node.workload_publisher.take(),
            start_guard(&node.daemon, &node.peers, &node.history),
            &node.placement_file,
            &node.warden,
            &node.mapper,
            &node.shutdown,
            &settings.timing,
        )
        .map_err(failed("thread for the guests"))?;
        let hooks = hooks::start(
            node.for_monitors(),
            Arc::clone(&node.fences),
            PrePromoteRunner::new(
                &node.daemon,
                &node.pre_promote_calls,
                &node.quorum,
                &node.history,
            ),
        )
        .map_err(failed("thread for the hooks"))?;
        let beacon = beacon::start(node.for_beacon(), controller, carrier)
            .map_err(failed("beacon thread"))?;
        if is_locked {
            program_pages::load_in_background();
        }
        // Create the monitors last: they read the state directory, which must not delay serving.
        let monitors = monitors(&node, monitor_publishers, optional, &stored);
        let running = Self {
            node,
            beacon,
            store,
            shards,
            guests,
            hooks,
            certificates,
            hangups: Arc::default(),
        };
        running.serve(monitors, &flags.run_dir, signals)
    }

    /// Serves until a signal or a failure, then stops in order.
    fn serve(self, monitors: Monitors, run_dir: &Path, signals: &SignalFd) -> Result<End, Failure> {
        let bring_up_threads = self.start_what_was_up();
        let handler = Arc::new(
            self.node
                .dispatcher(Some((resource_verbs::carry_out, ENTRY_POINTS))),
        );
        let calls = Arc::clone(&self.node.incoming_calls);
        let calls = IncomingCalls::new(calls, call_policy(&self.node));
        let control = ControlServer::start(run_dir, handler, calls)
            .map_err(|error| directory_refusal(run_dir, &error))?;
        notify_ready();
        log_running(&self.node);
        monitors
            .start(self.node.for_monitors())
            .map_err(failed("thread for the monitors"))?;
        let again = match self.wait_for_the_end(signals) {
            EndReason::Stop => false,
            EndReason::Restart => true,
            EndReason::Failure(why) => {
                let what = format!("{} ends", self.node.daemon.program());
                return Err(Code::DaemonGone.error(what, why).into());
            }
        };
        // Drop the configured scaling of timeouts: neither systemd nor the peer waits longer for a slow host to stop.
        set_scale(1);
        if !again {
            // Tell the controller first, so that it accepts no resource from a peer that is shutting down, too.
            self.node.quorum.tell(Input::Stopping);
            self.node.notifier.announce_stop();
            // While the control socket is open: a backup needs it to remove its snapshot.
            let daemon = &self.node.daemon;
            end_backups(daemon, Cause::DaemonExit, &mut Progress::new(&mut Nobody));
        }
        drop(control);
        self.node.shutdown.begin_stop();
        for up in bring_up_threads {
            up.join().ok();
        }
        let node = Arc::clone(&self.node);
        let mut descriptors = match again {
            true => disk_locks::take(&node.daemon),
            false => Vec::new(),
        };
        let ended = self.stop(again);
        if !again {
            return Ok(End::Stopped);
        }
        if !ended {
            let what = format!(
                "{} stops, and does not restart automatically",
                node.daemon.program()
            );
            let why = "a disk does not answer, and a process that waits for a disk cannot start a new program";
            return Err(Code::DaemonGone.error(what, why).into());
        }
        descriptors.extend(node.kept_listeners.take());
        Ok(End::Again {
            program: node.daemon.program_path().to_owned(),
            sockets: descriptors,
        })
    }

    /// Brings up what was up before, on one thread per resource: a slow disk delays only its own.
    fn start_what_was_up(&self) -> Vec<JoinHandle<()>> {
        let mut threads = Vec::new();
        for resource in self.node.daemon.resources().all() {
            let (node, known) = (Arc::clone(&self.node), Arc::clone(&resource));
            if !claim_if_previously_up(&node.daemon.board, &node.claims, &node.shards, &resource) {
                continue;
            }
            match spawn_named("up", STACK_LEN, move || {
                up_again(&node.daemon, &node.claims, &node.shards, &known)
            }) {
                Ok(thread) => threads.push(thread),
                Err(error) => {
                    let name = &resource.name;
                    tracing::error!(
                        %error,
                        resource = name,
                        "no thread can be started that brings it up, so it stays down until: twinadm up {name}"
                    );
                    leave_down(&self.node.claims, &self.node.shards, &resource);
                }
            }
        }
        threads
    }

    /// Waits for SIGTERM or SIGINT, for `reexec`, or for a failure that ends the process. Handles SIGHUP, and reads
    /// certificates again that were refused then.
    fn wait_for_the_end(&self, signals: &SignalFd) -> EndReason {
        let mut retry_at = clock::now().plus(certificate_renewal::RETRY_AFTER);
        loop {
            let fds = [signals.as_fd(), self.node.shutdown.wakeups().as_fd()];
            await_input(fds, Some(retry_at));
            if clock::now() >= retry_at {
                retry_at = clock::now().plus(certificate_renewal::RETRY_AFTER);
                if let Some(certificates) = &self.certificates {
                    certificate_renewal::begin_retry(&self.node.process, certificates);
                }
            }
            let (fatal, again) = self
                .node
                .daemon
                .read(|board| (board.fatal.clone(), board.again));
            if let Some(why) = fatal {
                return EndReason::Failure(why);
            }
            while let Ok(Some(signal)) = signals.read_signal() {
                if i32::try_from(signal.ssi_signo) == Ok(Signal::SIGHUP as i32) {
                    self.begin_reload();
                } else {
                    return EndReason::Stop;
                }
            }
            if again {
                return EndReason::Restart;
            }
        }
    }

    /// Handles SIGHUP on a separate thread: the files may be on a disk that hangs, and the main thread must notice
    /// when to end. If an earlier SIGHUP still waits to be handled, it will read the newest files.
    fn begin_reload(&self) {
        let (node, hangups) = (Arc::clone(&self.node), Arc::clone(&self.hangups));
        if hangups.swap(true, Ordering::AcqRel) {
            return;
        }
        let certificates = self.certificates.clone();
        let adjust = move || {
            hangups.store(false, Ordering::Release);
            if let Some(certificates) = certificates {
                certificate_renewal::read_again(&node.process, &certificates);
            }
            read_files_again(&node);
        };
        if let Err(error) = thread::Builder::new()
            .name("adjust".to_owned())
            .spawn(adjust)
        {
            self.hangups.store(false, Ordering::Release);
            tracing::error!(%error, "cannot start a thread that reads the files");
        }
    }

    /// Stops all threads in order. Returns `false` if the store or a shard hangs on a disk, which also rules out
    /// `reexec`.
    fn stop(self, again: bool) -> bool {
        let node = &self.node;
        // Pause the guests that would get I/O errors. The command `reexec` has done so already, but a guest may have
        // been started or resumed since. Its short interruption hurts only *fragile* guests, whose disks fail at once
        // when the connection ends.
        let scope = if again { Scope::Fragile } else { Scope::All };
        let daemon = &node.daemon;
        let what = "the daemon stops all the same";
        let here = pause_guests(daemon, scope, &mut || ())
            .map(drop)
            .map_err(|failure| failure.report(what.to_owned()));
        let mut forwarded = ForwardedPause::new(daemon);
        let there = within(fixed::STOP_PAUSE, || {
            forwarded.on_peer(&node.peers, None, what, &mut Progress::new(&mut Nobody))
        });
        for report in [here, there].into_iter().filter_map(Result::err) {
            tracing::error!(id = report.id.code(), "{}; {}", report.why, report.what);
        }
        if again {
            planned_restart::announce(&node.quorum, node.daemon.peer_name());
        }
        tracing::info!("stopping");
        let with_guests = has_clients(daemon);
        // Keep the listening sockets open before any client is disconnected, so that reconnecting clients queue for the
        // next process.
        if again || node.kept_listeners.is_stored_with_manager() {
            node.kept_listeners.close();
            node.shards.send(ShardCommand::KeepListeners);
        }
        node.shards.send(ShardCommand::Closing);
        // Guests keep running. Their guardians stop them when the lease expires.
        self.guests.stop();
        if again {
            self.hooks.hold_back();
        } else {
            node.warden.leave();
            hand_over_all(daemon, &node.quorum);
            // Wait for these hooks: the other node now takes over the addresses of what was handed over.
            self.hooks.settle();
        }
        // Make every acknowledged write durable, then leave the resources for which the peer is Primary.
        quiesce_all(daemon, &node.shards);
        part_from_primaries(daemon, &node.shards, again);
        // If the mailbox is full, the thread is stuck; the process ends either way.
        if node.quorum.requests().push(ControllerRequest::Stop).is_ok() {
            self.beacon.join().ok();
            if again {
                freeze_guests(daemon, &node.warden);
            }
        }
        remove_all(daemon, &node.shards, again);
        // No resource has anything left to record. Stop the store before the shards: a shard may hang as long as a
        // disk does, and the next process needs the store. If the store takes no requests, it hangs, too.
        node.quorum.store().push(StoreRequest::Stop).ok();
        node.shards.send(ShardCommand::Stop);
        let mut threads = vec![self.store];
        threads.extend(self.shards);
        let ended = are_gone(threads, Timeout::Disk.get());
        if !ended {
            tracing::error!("a disk does not answer: this process can only end when it does");
            // The next process needs the ports.
            drop(node.kept_listeners.take());
            // The process is not gone before that disk answers. The service manager counts its own time limits from
            // this message.
            sd_notify::tell_manager("STOPPING=1").ok();
        }
        if !again || !ended {
            // Run the hooks that release what they set up for a Primary, such as an IP address. If the wait for a disk
            // has timed out, the guests' leases have expired by now, so all hooks are called.
            self.hooks.stop(with_guests && ended);
        }
        node.shards.engines.save_client_errors(daemon.run_dir());
        node.history.flush();
        tracing::info!("stopped");
        ended
    }
}

/// The monitors of a data node. `stored`: the resources that had a view before this start.
fn monitors(
    handles: &Handles,
    own: MonitorPublishers,
    optional: Optional,
    stored: &BTreeSet<ResourceId>,
) -> Monitors {
    let (daemon, node) = (&handles.daemon, &handles.for_monitors());
    let mut all = Monitors::default();
    all.add(
        "placement",
        PlacementMonitor::new(own.placement, &handles.mover),
    );
    all.add("task-sync", PeerSync::new(Records::Operations));
    all.add("task-recovery", TaskRecovery::default());
    all.add("task-watch", TaskMonitor::new(daemon));
    all.add(
        "resync",
        ResyncMonitor::new(daemon, &handles.resync_priorities, own.differences),
    );
    all.add(
        "snapshots",
        SnapshotMonitor::new(node, own.resync_snapshots),
    );
    all.add(
        "reattach",
        ReattachMonitor::new(node, &handles.claims, own.reattach),
    );
    all.add("snapshot-health", SnapshotHealth::new(own.snapshot_health));
    all.add("snapshot-growth", SnapshotGrowth::default());
    all.add(
        "snapshot-peer",
        SnapshotPeer::new(&handles.claims, &handles.snapshots),
    );
    all.add("drift", DriftMonitor::new(node, own.drift));
    all.add(
        "probe",
        ProbeMonitor::new(daemon, &handles.losses, own.probes),
    );
    all.add("self-check", SelfCheck::new(daemon, own.self_check));
    all.add("disks", DiskMonitor::new(own.disks));
    all.add("pools", PoolMonitor::new(own.pools));
    all.add("domains", DomainMonitor::new(own.domains));
    all.add("backups", BackupMonitor::new(daemon));
    all.add("backup-offsite", OffsiteMonitor::default());
    all.add(
        "backup-targets",
        BackupTargetMonitor::new(own.backup_targets),
    );
    all.add("applied-files", AppliedFilesMonitor::new(daemon));
    all.add("guest-state", GuestStateMonitor::new(&handles.state_copies));
    all.add("power-sync", PeerSync::new(Records::Power));
    all.add(
        "cluster-stop",
        ClusterStopMonitor::new(&handles.automation_file),
    );
    all.add("start-order", StartOrderMonitor::new(own.start_order));
    all.add("readiness", ReadinessMonitor::new(daemon, own.readiness));
    all.add("survival", SurvivalMonitor::new(daemon, own.survival));
    all.add("reconnect", ReconnectMonitor::new(own.reconnect));
    let clocks = ClockChecks::default();
    all.add("guest-clock", ClockMonitor::new(clocks.clone()));
    all.add("guest-watchdog", GuestWatchdogMonitor::default());
    all.add("held-io", HeldIoMonitor::new(own.held_io, clocks.clone()));
    all.add("resume", ResumeMonitor::new(daemon, own.resume, clocks));
    all.add(
        "guest-risks",
        GuestRiskMonitor::new(daemon, own.guest_risks, stored),
    );
    all.add("mapping", MappingMonitor::new(&handles.mapper));
    all.add("notify", NotifyMonitor::new(&handles.notifier));
    all.add("problems", ProblemMonitor::default());
    if let Some(security) = handles.security.clone() {
        all.add("keys", KeyMonitor::new(own.keys, security));
    }
    if let Some(ping) = PingMonitor::new(daemon, own.ping) {
        all.add("ping", ping);
    }
    all.add(
        "listeners",
        ListenerMonitor::new(node, &handles.process, optional),
    );
    all
}

/// Reads the keys and the configuration again, after SIGHUP.
pub(crate) fn read_files_again(node: &Handles) {
    if let Some(security) = &node.security {
        match security.reload(&node.daemon.config().cluster) {
            Ok(()) => {
                tracing::info!("SIGHUP: new connections between nodes use the new keys");
            }
            Err(report) => tracing::error!(
                id = report.id.code(),
                "SIGHUP: {} ({}); the previous keys stay in use",
                report.what,
                report.why
            ),
        }
    }
    let adjuster = adjust::Adjuster {
        daemon: &node.daemon,
        claims: &node.claims,
        quorum: &node.quorum,
        shards: &node.shards,
    };
    match adjust::adjust(adjuster, None, false) {
        Ok(changes) => {
            tracing::info!(
                "SIGHUP: {} differences between the files and the running state",
                changes.len()
            );
        }
        Err(report) => tracing::error!(id = report.id.code(), "{} ({})", report.what, report.why),
    }
}

/// Makes the error for a system resource, `what`, that cannot be obtained at the start.
pub(crate) fn failed(what: &'static str) -> impl Fn(io::Error) -> ErrorReport {
    move |error| system(what, &error)
}

/// The addresses of the other nodes, by [`NodeId`]; none for this one.
pub(crate) fn addresses_of_others(config: &Config, id: NodeId) -> [Vec<SocketAddr>; 3] {
    [NodeId::A, NodeId::B, NodeId::ARBITRATOR].map(|other| {
        let addresses = config.node(other).map(|node| node.addresses.clone());
        addresses.filter(|_| other != id).unwrap_or_default()
    })
}

/// Keeps the process in memory. Returns whether it may do so.
pub(crate) fn lock_memory() -> bool {
    let locked = realtime::lock_memory().inspect_err(|errno| {
        tracing::info!(
            "memory may be paged out ({}): on a busy host leases may lapse",
            errno.desc()
        );
    });
    locked.is_ok()
}

/// Tells the service manager that the start is complete.
pub(crate) fn notify_ready() {
    if let Err(error) = sd_notify::tell_manager("READY=1") {
        tracing::warn!(%error, "the service manager cannot be notified");
    }
}

/// Logs which program runs as which node.
pub(crate) fn log_running(node: &Handles) {
    tracing::info!(
        message_id = message_ids::RUNS,
        "{} {} runs as {} of cluster {}",
        node.daemon.program(),
        twinblk_api::version::full(),
        node.daemon.name(),
        node.daemon.config().cluster
    );
}

/// Creates the controller, unless its timing is not safe.
pub(crate) fn make_controller(settings: ControllerSettings) -> Result<Controller, ErrorReport> {
    Controller::new(settings, clock::now()).map_err(|error| {
        let what = "these deadlines are not safe";
        Code::BadValue.error(what, error.to_string())
    })
}

/// The controller's initial settings, from the configuration and the voter store.
pub(crate) fn controller_settings(
    config: &Config,
    id: NodeId,
    store: &VoterStore,
    flags: &Flags,
) -> Result<ControllerSettings, ErrorReport> {
    let configured = config.resources.iter();
    let stored = store.records();
    Ok(ControllerSettings {
        node: id,
        cluster: ResourceId::of_name(&config.cluster).0,
        voter: store.node().voter,
        boot_id: clock::boot_id().map_err(failed("boot id"))?,
        incarnation: store.node().incarnation,
        timing: timing(config.quorum.timing),
        // The previous process may have granted leases under a slower timing profile, which must still be honoured.
        answered: timing(GrantedTiming::open(&flags.state_dir, config.quorum.timing).longest()),
        has_arbitrator: config.arbitrator().is_some(),
        // The clock starts when the host boots.
        starting_until: Instant::ZERO.plus(BOOT_TIMEOUT),
        seed: clock::random_id().map_err(failed("randomness"))?,
        configured: configured
            .map(|resource| configured_as(resource, config.protocol_of(resource)))
            .collect(),
        stored: stored
            .map(|(resource, record)| (resource, *record))
            .collect(),
    })
}

/// Collects the sockets, addresses and identity that the shards start with.
fn shard_setup(
    node: &Handles,
    settings: &ControllerSettings,
    listeners: Vec<TcpListener>,
    peer_addresses: Vec<SocketAddr>,
    nbd_tcp: Option<NbdTcp>,
    inherited_sockets: Vec<InheritedSocket<OwnedFd>>,
) -> Result<ShardSetup, ErrorReport> {
    let config = node.daemon.config();
    let caller = Caller {
        own: own_addresses(config, settings.node).to_vec(),
        peer: peer_addresses.clone(),
        grades: Arc::clone(&node.shards.path_grades),
        security: node.security.clone(),
    };
    Ok(ShardSetup {
        caller: Arc::new(caller),
        node: node.daemon.node(),
        cluster: settings.cluster,
        listeners,
        peer_addresses,
        silent_paths: Arc::clone(&node.shards.silent_paths),
        lease_changes: Arc::clone(&node.daemon.resources().lease_changes),
        isolation: Arc::clone(&node.isolation),
        boot_id: settings.boot_id,
        incarnation: clock::random_id().map_err(failed("randomness"))?,
        nbd_connections_max: usize::try_from(config.nbd.max_connections).unwrap_or(usize::MAX),
        nbd_tcp,
        inherited_sockets,
        security: node.security.clone(),
    })
}

/// Creates the policy by which calls of the configured nodes are accepted.
pub(crate) fn call_policy(node: &Handles) -> CallPolicy {
    let config = node.daemon.config();
    let host_of = |address: &SocketAddr| address.ip().to_canonical();
    let name_of = |id| config.node(id).map(|other| other.name.clone());
    CallPolicy {
        node: node.daemon.node(),
        cluster: node.daemon.cluster(),
        addresses: NodeId::ALL.map(|id| own_addresses(config, id).iter().map(host_of).collect()),
        names: NodeId::ALL.map(|id| name_of(id).unwrap_or_default()),
        security: node.security.clone(),
        issuer: Issuer::of(&node.daemon),
    }
}

/// Takes the inherited sockets in which NBD clients of this node's resources may be waiting, and those of socket
/// units for resources that may be configured later. From now on all of them are kept: the next run may begin
/// before the shard takes them.
fn inherited_nbd_sockets(
    node: &Handles,
    inherited: &mut InheritedSockets,
) -> Vec<InheritedSocket<OwnedFd>> {
    let (daemon, mut sockets) = (&node.daemon, Vec::new());
    let mut keep = |name: &str, path: PathBuf, Inherited { fd, own }, awaited| {
        match fd.try_clone() {
            Ok(fd) => node.kept_listeners.keep_unix(name, &path, fd, own),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "a socket cannot be kept for the next start")
            }
        }
        sockets.push(InheritedSocket {
            path,
            socket: fd,
            own,
            awaited,
        });
    };
    for resource in node.daemon.resources().all() {
        let path = node.daemon.nbd_socket(&resource.name);
        let awaited = node.daemon.read(|board| board.known(resource.id()).was_up);
        // A socket that the previous process bound (`own`) is kept only if its resource was up. One of a systemd socket
        // unit is always kept.
        let wanted = |socket: &Inherited| awaited || !socket.own;
        if let Some(socket) = inherited.take_path(&path, wanted) {
            keep(&resource.name, path, socket, awaited);
        }
    }
    let directory = daemon
        .config()
        .nbd_directory(daemon.node(), daemon.run_dir());
    for (bound, socket) in inherited.take_given(&directory) {
        if let (Some(name), Some(file)) = (bound.file_stem(), bound.file_name()) {
            keep(&name.to_string_lossy(), directory.join(file), socket, false);
        }
    }
    sockets
}

/// Reports resources that were up here and are in no file any more: their guests wait in vain, and their names are
/// found nowhere else.
fn note_without_file(node: &Handles, store: &VoterStore) {
    let was_up = store.records().filter(|(_, record)| {
        // A resource that was removed while this node was away is not missing.
        record.up && !record.newest().is_some_and(|view| view.is_end())
    });
    let missing = was_up.filter(|(id, _)| node.daemon.resources().with_id(*id).is_none());
    let missing: Vec<_> = missing
        .map(|(id, _)| (id, node.history.name_of(id)))
        .collect();
    for (_, name) in &missing {
        tracing::error!(
            "{name} was up here, but no valid file defines it any more: it is not served"
        );
    }
    node.daemon.files().note_missing(missing);
}

fn start_shards(node: &Arc<Handles>, setup: ShardSetup) -> io::Result<Vec<JoinHandle<()>>> {
    let count = shard_count();
    let sink = || Box::new(NodeSink::new(node)) as Box<dyn ShardSink>;
    let started = shard::start(count, setup, sink)?;
    tracing::debug!(count, "event loops");
    if !node.shards.install(started.handle) {
        return Err(io::Error::other("shards were started before"));
    }
    Ok(started.threads)
}

/// Number of shards: chosen by the number of cores, unless a test asks for several where there are few.
fn shard_count() -> usize {
    let wanted = std::env::var(SHARDS_OF_TEST).ok();
    let wanted = wanted.and_then(|count| count.parse().ok());
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    wanted.map_or_else(
        || shard::shards_for(cores),
        |count: usize| count.clamp(1, shard::SHARDS_MAX),
    )
}
