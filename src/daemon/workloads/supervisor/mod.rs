//! The supervisor: the one thread that runs the state machines of all guests and services of this host.
//!
//! In each round it takes the reports of the drivers, follows configuration changes, shares out the host's memory,
//! gives each state machine the current facts, and publishes the resulting states. It never waits for a hypervisor, so
//! it can always freeze or kill a guest whose lease has expired.
//!
//! | term | meaning |
//! |---|---|
//! | driver | a thread for each guest that makes the blocking calls to libvirt, QEMU or systemd, one job at a time |
//! | board | the in-memory state that the daemon's threads share: roles come from it, and guest states go to it |
//! | activation | one numbered period in which this node is Primary of a resource |
//! | guardian | a process for each guest that freezes or kills it at the end of the lease, even without the daemon |
//! | warden | the process that feeds the host's watchdog, and lets it reset the host if a guest survives that kill |
//! | keeper | the process that runs a service |
//! | table | the `guest` or `service` section of a resource's configuration |
//! | room | the host's memory budget for guests |
//!
//! A *lease* is the time until which the peer will not take over, so a guest must not run beyond it. A *probe* is a
//! driver's check of the guest's process and hypervisor. A *view* is the cluster's numbered record of a resource's
//! Primary.
//!
//! Commands such as `start` and `move` reach this thread through `WorkloadHandle`.

mod freeze;
mod memory;
mod memory_meter;
mod thaw_pause;
mod watched;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use replicator::io::clock;
use replicator::io::pidfd::PidFd;
use replicator::types::{Instant, NodeId, ResourceId, Role};

use self::freeze::FreezeEvent;
use self::memory::{Measurement, crowded_out, limit_for_all, tenants};
use self::thaw_pause::pause_at_thaw;
use self::watched::Watched;
use super::GUARDIANS;
use super::exit_log::ExitLog;
use super::freezer::Freezer;
use super::hypervisor::guest_state::StartGuard;
use super::hypervisor::machine_settings::settings_of;
use super::hypervisor::overview::Overview;
use super::hypervisor::running_guest::Control;
use super::memory::{SharedRoom, guest_memory};
use super::service::{self, Failure, RecordFile};
use super::unconfirmed_restart::{kill_superseded, may_thaw, thaw_guests};
use super::watchdog::Warden;
use crate::mapping::Mapper;
use crate::report::decisions::note_local;
use crate::report::{errors, exits, freezes};
use crate::state::board::{BoardState, GuestShown, Publisher, subject};
use crate::state::daemon::Daemon;
use crate::state::guardian_links::{GuardLinks, guests_in};
use crate::state::guest_disks::with_connections;
use crate::state::guest_rules::is_held;
use crate::state::history::History;
use crate::state::placement::PlacementFile;
use crate::state::power::recall_intents;
use crate::state::shutdown::{PanicGuard, Shutdown};
use crate::workloads::pause_record::{Pause, Pauses};
use twinblk_host::config::{is_same_guest, service_of};
use twinblk_os::log::message_ids;
use twinblk_os::mailbox::Mailbox;
use twinblk_os::polling::await_input;
use twinblk_os::threads::{STACK_LEN, spawn_named};
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::guests::definition::Build;
use twinblk_policy::guests::exit::Exit;
use twinblk_policy::guests::freeze::FreezeObstacle;
use twinblk_policy::guests::{
    ActivationFacts, Arrival, Blocked, Fault, GuestTiming, OrderId, PrimaryChange, ProcessId,
    ResourceRole, Room, Seen, State, Stop, set_memory_limit,
};
use twinblk_quorum::controller::Timing;

/// Most messages that may be waiting: one for each guest, and [`SupervisorMessage::Stop`].
const MESSAGES_MAX: usize = 8 * 1024;

/// How often the supervisor checks whether a guest that is being stopped has begun to exit, since a pidfd reports only
/// the end of an exit. A frozen guest is checked at the same interval.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Messages to the thread. A change of the board only wakes it.
pub(crate) enum SupervisorMessage {
    /// A driver has finished a job.
    Job(Box<JobReport>),
    /// End the thread. Guests run on.
    Stop,
}

/// The result of a driver's job, and what the driver's probe saw afterwards.
pub(crate) struct JobReport {
    pub(super) resource: ResourceId,
    /// Identifies the job, so that a report which the state machine no longer awaits is ignored.
    pub(super) order: OrderId,
    pub(super) result: Result<(), Fault>,
    /// The guest's process and the state of its domain, as the probe found them.
    pub(super) seen: Seen,
    pub(super) condition: Option<Condition>,
    /// Whether the hypervisor has reset the guest after a panic; `None` if it did not answer the probe.
    pub(super) was_reset: Option<bool>,
    pub(super) process: Option<(ProcessId, PidFd)>,
    /// The guest's memory, processors and network cards, according to its definition.
    pub(super) build: Build,
    pub(super) has_huge_pages: bool,
    /// libvirt has a managed save of the guest.
    pub(super) has_saved_memory: bool,
    /// libvirt leaves the guest as it is after a panic.
    pub(super) preserves_crash: bool,
    /// Why the guest cannot stay frozen without a lease, and would be killed instead.
    pub(super) freeze_obstacle: Option<FreezeObstacle>,
    /// Why a service's last keeper has given up.
    pub(super) failure: Option<Failure>,
}

/// The running thread.
pub(crate) struct GuestsThread {
    mailbox: Arc<Mailbox<SupervisorMessage>>,
    overview: Arc<Overview>,
    thread: JoinHandle<()>,
}

impl GuestsThread {
    /// Ends the thread. Guests and guardians stay, and the next daemon process finds them.
    pub(crate) fn stop(self) {
        self.overview.stop();
        // A full mailbox would mean a stuck thread; the process ends either way.
        if self.mailbox.push(SupervisorMessage::Stop).is_ok() {
            self.thread.join().ok();
        }
    }
}

/// Looks for guardians left by the previous daemon process, then starts the thread. Call it before starting the beacon
/// thread, which renews the leases and reports them to the guardians.
#[allow(clippy::too_many_arguments, reason = "the handles that it needs")]
pub(crate) fn start(
    daemon: &Arc<Daemon>,
    history: &Arc<History>,
    publisher: Publisher<subject::Workloads>,
    start_guard: StartGuard,
    placement_file: &Arc<PlacementFile>,
    warden: &Arc<Warden>,
    mapper: &Arc<Mapper>,
    shutdown: &Arc<Shutdown>,
    timing: &Timing,
) -> io::Result<GuestsThread> {
    let board = publisher.board().clone();
    let mailbox = Arc::new(Mailbox::new(MESSAGES_MAX)?);
    let known = Arc::clone(daemon);
    let domains = move || {
        let resources = known.resources().all();
        let guests = resources
            .iter()
            .filter_map(|resource| resource.guest.as_ref());
        let guests = guests.filter(|guest| guest.qemu.is_none() && guest.service.is_none());
        guests.map(|guest| guest.domain.clone()).collect::<Vec<_>>()
    };
    let overview = Overview::start(daemon.libvirt(), domains)?;
    let mut run = Supervisor {
        _essential: PanicGuard::new(shutdown),
        daemon: Arc::clone(daemon),
        history: Arc::clone(history),
        publisher,
        start_guard,
        placement_file: Arc::clone(placement_file),
        warden: Arc::clone(warden),
        mapper: Arc::clone(mapper),
        timing: GuestTiming::of(timing),
        mailbox: Arc::clone(&mailbox),
        watched: BTreeMap::new(),
        overview: Arc::clone(&overview),
        room: SharedRoom::default(),
        measurement: Measurement::new(daemon),
        warden_process: None,
        followed: None,
    };
    // Load the stored record of which guests are meant to stay off.
    recall_intents(daemon);
    run.release_unconfigured();
    run.follow_configuration(AddedAt::DaemonStart);
    let waker = Arc::clone(&mailbox);
    board.watch(Box::new(move || waker.wake()));
    let thread = spawn_named("guests", STACK_LEN, move || run.run())?;
    Ok(GuestsThread {
        mailbox,
        overview,
        thread,
    })
}

/// When a guest came under supervision: at the daemon's start, or by `adjust`, which applies changed configuration
/// files.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AddedAt {
    DaemonStart,
    Adjust,
}

/// The state of the supervisor thread.
struct Supervisor {
    /// Ends the daemon if this thread panics.
    _essential: PanicGuard,
    daemon: Arc<Daemon>,
    history: Arc<History>,
    publisher: Publisher<subject::Workloads>,
    start_guard: StartGuard,
    placement_file: Arc<PlacementFile>,
    warden: Arc<Warden>,
    mapper: Arc<Mapper>,
    timing: GuestTiming,
    mailbox: Arc<Mailbox<SupervisorMessage>>,
    /// The supervised guests and services, each with its state machine and driver.
    watched: BTreeMap<ResourceId, Watched>,
    overview: Arc<Overview>,
    room: SharedRoom,
    measurement: Measurement,
    /// The warden's process, once it was seen.
    warden_process: Option<PidFd>,
    /// The [`version`](crate::state::resources::Resources::version) of the configuration that `watched` agrees with,
    /// and whether the host was being evacuated then.
    followed: Option<(u64, bool)>,
}

impl Supervisor {
    fn run(mut self) {
        loop {
            self.wait();
            for finished in self.mailbox.drain() {
                let SupervisorMessage::Job(report) = finished else {
                    return;
                };
                // The result is judged by what the node may do now, so update that first.
                self.update_guest(report.resource);
                let one = self.watched.get_mut(&report.resource);
                if let Some(one) = one.filter(|one| one.guest.awaits(report.order)) {
                    one.job_done(*report);
                }
            }
            self.follow_configuration(AddedAt::Adjust);
            self.replace_dead_warden();
            (self.measurement).update(&self.daemon, &mut self.watched);
            (self.measurement).distribute_memory(&mut self.room.lock(), &mut self.watched);
            self.apply_start_priorities();
            let all: Vec<_> = self.watched.keys().copied().collect();
            for resource in &all {
                self.update_guest(*resource);
            }
            let planned = self.room.lock().planned(&tenants(&mut self.watched));
            let left_out = self
                .daemon
                .read(|board| crowded_out(board, &planned, &self.watched));
            let limit_for_all = limit_for_all(&self.watched);
            for id in all {
                self.show(id, &planned, left_out.contains(&id), limit_for_all);
            }
        }
    }

    /// Tells each guest whether it has to wait for others before it is started.
    fn apply_start_priorities(&mut self) {
        // A guest waits while one of higher priority (a lower value) is due for its first start in this activation.
        let all = self.watched.values();
        let starting = all.filter(|one| one.guest.is_first_start_pending());
        let first = starting.map(|one| one.priority).min();
        // Right after the daemon has started, it is not known yet which guests use the memory.
        let is_unknown = |one: &Watched| one.guest.state() == State::Unknown;
        let awaits_memory_use =
            guest_memory(&self.daemon).is_some() && self.watched.values().any(is_unknown);
        for one in self.watched.values_mut() {
            let waits = awaits_memory_use || first.is_some_and(|first| one.priority > first);
            one.guest.set_waits_for_priority(waits);
        }
    }

    /// Notices when the warden was killed: it leaves the watchdog running, and another one has to be started within
    /// seconds.
    fn replace_dead_warden(&mut self) {
        if self
            .warden_process
            .take_if(|warden| warden.has_ended())
            .is_some()
        {
            let all = self.watched.values();
            let registrations = Vec::from_iter(all.filter_map(|one| one.registration(self.timing)));
            self.warden.note_end(&registrations);
        }
        if self.warden_process.is_none() {
            self.warden_process = self.warden.process();
        }
    }

    /// Handles the workloads whose tables were removed while no daemon ran: a service is stopped, while a virtual
    /// machine is released from its guardian and the warden, and runs on.
    fn release_unconfigured(&self) {
        let guardians = self.daemon.run_dir().join(GUARDIANS);
        for resource in self.daemon.resources().all() {
            let record = RecordFile::new(&guardians, &resource.name);
            if service_of(&resource).is_none() && record.exists() {
                // The record file shows that the service still runs here. It keeps its guardian until it has stopped.
                service::retire(record, Arc::clone(&self.mapper));
            } else if resource.guest.is_none() && !guests_in(&guardians, &resource.name).is_empty()
            {
                let links = GuardLinks::default();
                links.find(&guardians, &resource.name);
                links.release();
                self.warden.release(resource.id());
                thaw_guests(&self.daemon, &resource.name);
            }
        }
    }

    /// Adds, changes and removes guests by the present configuration. None of that stops a guest that runs.
    fn follow_configuration(&mut self, added_at: AddedAt) {
        // Read the version before the resources, so that a change in between is noticed in the next round.
        let is_evacuating = self.daemon.power().is_evacuating();
        let version = Some((self.daemon.resources().version(), is_evacuating));
        if self.followed == version {
            return;
        }
        self.followed = version;
        set_memory_limit(&mut self.room.lock(), guest_memory(&self.daemon));
        let resources = self.daemon.resources().all();
        self.watched.retain(|id, one| {
            let resource = resources.iter().find(|resource| resource.id() == *id);
            match resource.map(|resource| (resource, resource.guest.as_ref())) {
                Some((resource, Some(guest))) if is_same_guest(guest, &one.config) => {
                    one.guest
                        .reconfigure(settings_of(&self.daemon, resource, guest, self.timing));
                    one.priority = resource.priority;
                    one.config.clone_from(guest);
                    return true;
                }
                // The table was removed during a start, stop or migration. Keep the guest for now, and check again in
                // the next round.
                Some((_, None)) if self.daemon.read(|board| one.is_in_transit(board)) => {
                    self.followed = None;
                    return true;
                }
                Some((_, None)) => one.release(&self.warden),
                // The table names another guest now, or the resource is gone. The old guardian stays, which keeps a new
                // guest from starting beside the old one.
                Some((_, Some(_))) | None => {}
            }
            self.publisher.publish(|step| {
                // The guest is no longer supervised, so its state is removed from the board.
                *step.shown(*id) = None;
                *step.condition(*id) = None;
                *step.is_libvirt_silent(*id) = false;
                let exits = step.exits(*id);
                (exits.last, exits.stays_off) = (None, None);
            });
            false
        });
        for resource in &resources {
            let id = resource.id();
            let Some(guest) = resource.guest.as_ref() else {
                continue;
            };
            if self.watched.contains_key(&id) {
                continue;
            }
            match Watched::start(self, resource, guest, added_at) {
                Ok(one) => drop(self.watched.insert(id, one)),
                // Tried again at the next event of any kind.
                Err(error) => {
                    self.followed = None;
                    tracing::error!(%error, resource = resource.name, "cannot start a thread for its guest");
                }
            }
        }
    }

    /// Sleeps until a report or a board change arrives, a guest or the warden exits, or a state machine's deadline is
    /// due.
    fn wait(&self) {
        let all = || self.watched.values();
        let awaits_exit = all().any(|one| one.stopping().is_some() || one.freeze.is_frozen());
        let check = awaits_exit.then(|| clock::now().plus(EXIT_CHECK_INTERVAL));
        let deadlines = all().filter_map(|one| one.guest.next_deadline());
        let next = deadlines.chain(check).min();
        let processes = all().filter_map(|one| one.process.as_ref());
        let fds = processes
            .map(|(_, process)| process.as_fd())
            .chain(self.warden_process.as_ref().map(PidFd::as_fd))
            .chain([self.mailbox.as_fd()]);
        await_input(fds, next);
    }

    /// Updates one guest's state machine: what the node may do, what operators want, and whether the process lives.
    fn update_guest(&mut self, resource: ResourceId) {
        let Some(one) = self.watched.get_mut(&resource) else {
            return;
        };
        let until = one.links.until();
        let config = self.daemon.resources().with_id(resource);
        let me = self.daemon.node();
        let name = &one.name;
        one.guest.set_restart(self.daemon.guest_of(name).restart);
        if one.service.is_none() {
            one.freeze.limit = self.daemon.guest_of(name).freeze_limit;
        }
        let read = |board: &BoardState, hold| {
            let cluster_stop = &board.power.stop;
            let is_overdue = cluster_stop.is_on() && clock::now() >= cluster_stop.kill_at();
            one.guest.set_cluster_stop_overdue(is_overdue);
            // Pass on what may keep the guest from starting: frozen automation, standby, its `after` dependencies, an
            // operator's stop, and an automatic move in progress. The operator's stop is the `hold`, which also covers
            // a guest that was shut down from within, and a restart or cluster stop in progress.
            one.guest.set_automation_frozen(board.automation.frozen);
            one.guest.set_standby(board.automation.standby);
            one.guest
                .set_waits_for_dependencies(is_held(board, resource, config.as_deref()));
            one.guest.set_hold(hold);
            one.guest.set_moving_resources(board.moves.is_some());
            if let Some(known) = board.resources.get(&one.resource) {
                one.guest.set_fence(&known.guest.fence);
                let received = known.guest.received;
                one.guest
                    .set_arrives_paused(received.is_some_and(|received| received.stays_paused));
            }
            let shard = board.shard_state(one.resource);
            let view = board.view(resource);
            let role = since_added(role_of(board, one.resource, me, until), one.added_in);
            let has_requests = shard.is_some_and(|shard| shard.engine.inflight > 0);
            (
                one.freeze.follow_role(role, until, has_requests),
                arrival(board, one.resource),
                view.is_some_and(|view| view.primary != me),
                shard.map(|shard| Arc::clone(&shard.nbd_clients)),
            )
        };

        let (requests, (role, arrival, elsewhere, clients)) =
            self.daemon.workloads().receive(resource, name, read);
        // The guest has migrated to the peer, and its process here is only exiting.
        if requests.has_departed {
            one.guest.note_departed();
        }
        if requests.probe {
            one.guest.request_probe();
            one.needs_publish = true;
        }
        if requests.recheck {
            one.guest.recheck();
        }
        if requests.has_started {
            one.guest.note_started();
        }
        // Until the first probe returns, guests that the previous daemon process left frozen are handled directly:
        // killed if their memory is stale, thawed if they may run.
        one.may_be_frozen &= one.guest.state() == State::Unknown;
        if one.guest.state() == State::Unknown {
            kill_superseded(&self.daemon, &one.name, role);
        }
        if one.may_be_frozen && may_thaw(role, clock::now()) {
            one.may_be_frozen = false;
            thaw_guests(&self.daemon, &one.name);
        }
        one.guest.set_peer_is_primary(elsewhere);
        let pid = one.guest.process().map(|process| process.pid);
        let has_reconnected = (pid.zip(clients.as_ref()))
            .is_some_and(|(pid, clients)| one.volume_clients.may_have_reconnected(pid, clients));
        // Whether another client, such as a repair tool, has opened the volume since the guest ended.
        let used = clients
            .is_some_and(|clients| one.volume_clients.has_new_writer(pid.is_some(), &clients));
        // That keeps a guest off until an operator starts it. A service has no such manual start, so its start just
        // fails while the other client has the volume.
        one.guest.set_volume_in_use(used && one.service.is_none());
        one.update(role, requests.stops, arrival);
        // Start requests come after the role: a new activation would withdraw a request that the machine already has.
        if requests.start {
            one.guest.request_start();
            one.needs_publish = true;
            one.update(role, requests.stops, arrival);
        }
        if requests.resume {
            one.guest.request_resume();
            one.update(role, requests.stops, arrival);
        }
        // The guest has reconnected to its volume, so it may be resumed if the disconnect has paused it.
        if has_reconnected {
            one.handle_reconnect();
        }
        if !one.freeze.tell_guardians(&one.links, &one.guest, role) {
            self.mailbox.wake();
        }
        self.ask_for_thaw_pause(resource);
    }

    /// Before a long freeze ends, has the hypervisor pause the guest, so that its kernel reports no lockup afterwards.
    fn ask_for_thaw_pause(&mut self, resource: ResourceId) {
        let Some((is_asked, one)) = (self.watched.get_mut(&resource))
            .and_then(|one| Some((one.freeze.begin_pause()?, one)))
        else {
            return;
        };
        let mailbox = Arc::clone(&self.mailbox);
        let may_thaw = move || {
            is_asked.store(true, Ordering::Release);
            mailbox.wake();
        };
        // Pause only a virtual machine that is not being stopped or migrated: a migration would mistake the pause for
        // an operator's, and a stop would end the pause.
        let is_steady = one.service.is_none() && one.guest.runs_here() && one.stop == Stop::No;
        let process = one.guest.process().filter(|_| is_steady);
        let pause = process.and_then(|process| {
            let control = Control::of(&one.config, &self.daemon.libvirt());
            let (domain, names) = (one.config.domain.clone(), vec![one.name.clone()]);
            Pause::new(process.pid, domain, control, names, true).ok()
        });
        let Some(pause) = pause else {
            return may_thaw();
        };
        let pauses = Pauses::of(self.daemon.run_dir());
        let ask = move || pause_at_thaw(&pauses, &pause, may_thaw);
        spawn_named("thaw-pause", STACK_LEN, ask).ok();
    }

    /// Records a guest's freezes and thaws in `history`. Returns whether its count of thaws, its freeze limit or its
    /// obstacle to a freeze has changed, and so has to be published.
    fn record_freezes(&mut self, resource: ResourceId) -> bool {
        let Some(one) = self.watched.get_mut(&resource) else {
            return false;
        };
        let before = one.exits.clone();
        let (domain, node) = (&one.config.domain, self.daemon.name());
        for event in one.freeze.events.drain(..) {
            let (kind, text) = match event {
                FreezeEvent::Frozen => (
                    "freeze",
                    format!("the guest {domain} was frozen on {node}: the lease had expired"),
                ),
                FreezeEvent::Thawed => {
                    one.exits.thaws += 1;
                    let why = "no other host has served its disks";
                    let text = format!("the guest {domain} continues on {node}: {why}");
                    ("thaw", text)
                }
            };
            note_local(&self.daemon, &self.history, resource, kind, text);
        }
        let is_guest = one.service.is_none() && one.process.is_some();
        let would_freeze = is_guest && !one.freeze.limit.is_zero() && !one.freeze.is_frozen();
        one.exits.freeze_limit = is_guest.then_some(one.freeze.limit);
        one.exits.freeze_obstacle = one.freeze.obstacle.clone().filter(|_| would_freeze);
        one.exits != before
    }

    /// Publishes a guest's state on the board, as a `GuestShown`, if it has changed. `planned` is the memory budget
    /// after all guests that are due here have started. `is_crowded_out` means that the guest runs on the peer and
    /// would not fit here in a failover. `limit_for_all` is the `guest-memory` with which all guests would fit.
    fn show(
        &mut self,
        resource: ResourceId,
        planned: &Room,
        is_crowded_out: bool,
        limit_for_all: u64,
    ) {
        let have_freezes_changed = self.record_freezes(resource);
        let Some(one) = self.watched.get_mut(&resource) else {
            return;
        };
        let state = one.guest.state();
        let condition = one.guest.condition().map(|condition| {
            self.daemon
                .read(|board| with_connections(board, resource, one.guest.process(), condition))
        });
        let needed = one.build.memory_bytes.filter(|_| one.guest.can_start());
        let shortage = needed.and_then(|needed| planned.shortage(resource, needed));
        // A blocked guest may still be retried periodically. If so, say when.
        let retry_hint = match one.guest.is_retried_while_blocked() {
            true if one.guest.lacks_room() => "; it starts as soon as there is room".to_owned(),
            true => format!(
                "; twinblk tries again every few minutes, until: twinadm stop {}",
                one.name
            ),
            false => String::new(),
        };
        let cause = match (one.guest.given_up(), &one.failure) {
            (Some(Blocked::Flapping), Some(failure)) => format!("; last: {}", failure.why),
            _ => String::new(),
        };
        let noun = one.config.noun();
        let log = ExitLog {
            daemon: &self.daemon,
            history: &self.history,
            resource,
            config: &one.config,
        };
        let failure = one.failure.as_ref().map(|failure| failure.why.as_str());
        // Record a new exit in the history and in `one.exits`.
        let have_exits_changed =
            log.follow(&mut one.guest, failure, &mut one.exits) || have_freezes_changed;
        let has_libvirt = one.service.is_none() && one.config.qemu.is_none();
        // libvirt's silence is reported only if it keeps a guest from being started after a failover. For a frozen
        // guest the silence is expected, since its QEMU cannot answer.
        let is_silent = has_libvirt
            && one.config.start_on_failover
            && !one.freeze.is_frozen()
            && one.guest.is_hypervisor_silent()
            && !one.guest.can_start();
        let is_silence_unchanged =
            core::mem::replace(&mut one.is_libvirt_silent, is_silent) == is_silent;
        let why = match (&state, one.exits.last) {
            (State::Killing(_), Some(Exit::Killed(kill))) => {
                Some(exits::kill_reason(kill).to_owned())
            }
            (State::Frozen, _) if one.freeze.is_frozen() => {
                Some(freezes::outlook(one.freeze.limit))
            }
            (State::OffByHand, _) if one.guest.is_stopped_by_command() => {
                Some("it is stopped, and stays off until `twinadm start`".to_owned())
            }
            _ => errors::guest_why(&state, noun),
        };
        // A service counts as present until its driver has removed its mounts, addresses and units, even if its keeper
        // was killed. Its record file exists until then.
        let remains = one
            .service
            .as_ref()
            .is_some_and(|service| service.file.exists());
        let overdue = || match one.service {
            Some(_) => errors::service_overdue(&state),
            None => errors::guest_overdue(&state, condition),
        };
        let shown = GuestShown {
            word: state.word(),
            why: why
                .map(|why| why + &cause + &retry_hint)
                .or_else(|| overdue().filter(|_| one.guest.is_overdue())),
            obstacle: errors::guest_obstacle(&state),
            here: one.guest.process().is_some() || remains,
            pid: one.guest.process().map(|process| process.pid),
            freezer: one.freezer.as_ref().and_then(Freezer::method),
            off_by_hand: state == State::OffByHand,
            is_switched_off: one.guest.is_switched_off(),
            has_saved_memory: one.has_saved_memory,
            is_saved_memory_stale: matches!(one.guest.astray(), Some(Fault::StaleMemory { .. })),
            stopped: (one.guest.is_stopped() && !remains).then_some(one.stop_request_id),
            stop_failed: (state == State::StopFailed).then_some((one.stop_request_id, one.stop)),
            runs: matches!(
                state,
                State::Running { .. } | State::Unmirrored(_) | State::Migrating
            ),
            awaits_incoming: one.guest.awaits_incoming(),
            awaits_fence: one.guest.awaits_fence(),
            is_being_created: one.guest.is_being_created(),
            has_shut_down_late: one.guest.has_shut_down_late(),
            build: one.build.clone(),
            can_start: one.guest.can_start() && shortage.is_none(),
            shortage,
            needed_limit_bytes: (is_crowded_out || shortage.is_some()).then_some(limit_for_all),
            // A guest is astray if its disk is not this resource's volume, or cannot be used.
            astray: one.guest.astray().cloned(),
            // The guest has been probed at least once since the daemon started.
            looked: state != State::Unknown,
            activation: one.guest.activation(),
            given_up: one
                .guest
                .given_up()
                .map(|blocked| errors::given_up(blocked) + &cause),
        };
        // A command that waits for its start or probe is answered only once the state machine has finished that
        // request.
        let needs_publish = !one.guest.has_demand() && core::mem::take(&mut one.needs_publish);
        let is_same = core::mem::replace(&mut one.condition, condition) == condition;
        if one.shown.as_ref() == Some(&shown)
            && is_same
            && is_silence_unchanged
            && !needs_publish
            && !have_exits_changed
        {
            return;
        }
        if one
            .shown
            .as_ref()
            .is_none_or(|before| before.word != shown.word)
        {
            let (message_id, resource, new) = (message_ids::GUEST, &one.name, shown.word);
            match &shown.why {
                Some(why) => tracing::warn!(message_id, resource, new, "{noun} {new}: {why}"),
                None => tracing::info!(message_id, resource, new, "{noun} {new}"),
            }
        }
        let before = one.shown.replace(shown.clone());
        // The peer is told of these changes.
        let is_news = before.is_none_or(|before| {
            (before.word, &before.why, before.is_switched_off)
                != (shown.word, &shown.why, shown.is_switched_off)
        });
        self.publisher.publish(|step| {
            *step.shown(resource) = Some(shown);
            *step.condition(resource) = condition;
            step.exits(resource).clone_from(&one.exits);
            *step.is_libvirt_silent(resource) = is_silent;
            *step.has_libvirt_failed_stop(resource) =
                has_libvirt && one.guest.has_hypervisor_failed_stop();
            if is_news {
                self.daemon.power().add_news(step);
            }
            if needs_publish {
                self.daemon.workloads().acknowledge_start(step, resource);
            }
        });
    }
}

/// This node's role as the state machine needs it. `until` is the end of the lease; `None` unless this node is Primary.
///
/// In the result, `taken` is the number of the latest activation that followed service by the peer or a loss of writes,
/// or 0; a guest that was started before it has stale memory. A Secondary is `superseded` if the peer is Primary or an
/// operator has stopped the resource (`held`), so that a guest which still runs here must be killed.
fn role_of(
    board: &BoardState,
    resource: ResourceId,
    me: NodeId,
    until: Option<Instant>,
) -> ResourceRole {
    let (view, engine) = (board.view(resource), board.engine(resource));
    match (until, board.known(resource).guest.activation) {
        (Some(until), Some(activation)) => ResourceRole::Primary(ActivationFacts {
            number: activation.number,
            taken: activation.taken,
            lossy: activation.lossy,
            change: activation.change,
            serves: engine.is_some_and(|engine| engine.role == Role::Primary),
            lease: (until != Instant::NEVER).then_some(until),
        }),
        _ => ResourceRole::Secondary {
            superseded: view.is_some_and(|view| view.primary != me || view.held),
        },
    }
}

/// Hides a takeover or data loss that preceded the guest's addition to the configuration, in activation `added_in`.
/// That is no reason to kill the guest, or to start one that somebody has switched off.
fn since_added(mut role: ResourceRole, added_in: u64) -> ResourceRole {
    if let ResourceRole::Primary(activation) = &mut role {
        if activation.taken <= added_in {
            activation.taken = 0;
        }
        if activation.number == added_in {
            activation.lossy = false;
            activation.change = PrimaryChange::None;
        }
    }
    role
}

/// How far an incoming live migration of the guest is, if there is one.
fn arrival(board: &BoardState, resource: ResourceId) -> Arrival {
    let incoming = board.known(resource).guest.incoming;
    incoming.map_or(Arrival::None, |incoming| incoming.arrival)
}
