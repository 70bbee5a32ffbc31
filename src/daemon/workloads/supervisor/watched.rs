//! Connects the state machine of one guest or service to its process and its hypervisor.
//!
//! The state machine ([`Guest`]) does no I/O. The supervisor thread gives it facts through [`Watched::update`] and
//! [`Watched::job_done`], and [`Watched::perform`] carries out the actions that it returns. A signal, such as the kill
//! after a lost lease, goes straight to the process, so that a hung libvirt cannot delay it. Every other action is a
//! job for the driver.
//!
//! | term | meaning |
//! |---|---|
//! | driver | the thread that makes the blocking calls to libvirt, QEMU or systemd for this guest, one job at a time |
//! | activation | one period in which this node is Primary of the resource; activations are numbered from 1 |
//! | lease | the time until which the peer will not take over; the guest must not run beyond it |
//! | guardian | a process for each guest that freezes or kills it when the lease expires, even if the daemon hangs |
//! | warden | a process for each host that lets the watchdog reset the host if a guest survives that kill |
//! | keeper | the process that runs a service, and stands where a guest has its QEMU |
//! | board | the in-memory state that the daemon's threads share, from which `status` is made |
//!
//! "Guest" includes a service, unless a comment says "virtual machine".

use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;

use nix::errno::Errno;
use nix::sys::signal::Signal;
use replicator::io::clock;
use replicator::io::pidfd::PidFd;
use replicator::types::{Instant, ResourceId};

use super::freeze::FreezeWatch;
use super::{AddedAt, JobReport, Supervisor, arrival};
use crate::report::errors;
use crate::state::board::{BoardState, GuestShown};
use crate::state::exits::ExitBoard;
use crate::state::guardian_links::GuardLinks;
use crate::state::workload_handle::Stops;
use crate::workloads::GUARDIANS;
use crate::workloads::backend::Backend;
use crate::workloads::driver::{Driver, Job};
use crate::workloads::freezer::Freezer;
use crate::workloads::hypervisor::guest_state::GuestState;
use crate::workloads::hypervisor::guest_state::libvirt_root;
use crate::workloads::hypervisor::machine_settings::settings_of;
use crate::workloads::hypervisor::qemu::Qemu;
use crate::workloads::hypervisor::saved_memory::SavedMemory;
use crate::workloads::hypervisor::virsh::Virsh;
use crate::workloads::kill_note::KillNote;
use crate::workloads::memo::MemoFile;
use crate::workloads::process::ProcessMatcher;
use crate::workloads::service::fence::ServiceHalter;
use crate::workloads::service::{Failure, RecordFile, Service};
use crate::workloads::stopped::StopMarker;
use crate::workloads::volume_clients::VolumeClients;
use crate::workloads::watchdog::{Registration, Warden};
use twinblk_host::config::{GuestConfig, ResourceConfig};
use twinblk_os::log::message_ids;
use twinblk_os::process_stat::ProcessStat;
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::guests::definition::Build;
use twinblk_policy::guests::footprint::Footprint;
use twinblk_policy::guests::{
    Arrival, Bound, ExitMemo, Fault, Guest, GuestAction, GuestTiming, Memo, OrderId, ProcessId,
    ResourceRole, State, Stop,
};

/// A guest or service under supervision: its state machine, its driver, and a handle on its process.
pub(super) struct Watched {
    /// Name of the resource.
    pub(super) name: String,
    pub(super) resource: ResourceId,
    /// Guests with a lower value are started first.
    pub(super) priority: u32,
    pub(super) config: GuestConfig,
    /// Number of the activation during which the guest was added to the configuration; 0 if this node was not Primary
    /// then. A failover that preceded the addition is no reason to kill or start the guest.
    pub(super) added_in: u64,
    /// The sockets of the guest's guardians, and the end of the lease that they were last told.
    pub(super) links: Arc<GuardLinks>,
    /// The state machine.
    pub(super) guest: Guest,
    driver: SyncSender<Job>,
    /// The guest's QEMU or the service's keeper. The pidfd keeps signals from reaching a process that reuses the id.
    pub(super) process: Option<(ProcessId, PidFd)>,
    /// Freezes and thaws the cgroup of `process`, in addition to SIGSTOP and SIGCONT. `None` for a service.
    pub(super) freezer: Option<Freezer>,
    /// Tracks whether the guardian has frozen the guest, and tells the guardian when it may thaw it.
    pub(super) freeze: FreezeWatch,
    /// The previous daemon process may have frozen the guest for a planned restart, and the state machine does not know
    /// the process yet. The supervisor then thaws it directly, since a probe of a frozen QEMU times out.
    pub(super) may_be_frozen: bool,
    /// Ends a service by force: a SIGKILL alone would leave its IP addresses and units behind. `None` for a virtual
    /// machine.
    pub(super) service: Option<ServiceHalter>,
    /// Why the service's last keeper has given up.
    pub(super) failure: Option<Failure>,
    /// The stop request that the state machine was last given.
    pub(super) stop: Stop,
    /// Serial number of that request, by which the requesting command recognises its outcome.
    pub(super) stop_request_id: u64,
    /// A file that the driver creates before it stops the guest. It tells the next daemon process that twinblk stopped
    /// the guest, and not a user, so the guest may be started again.
    stop_marker: StopMarker,
    /// The part of the state machine's state that survives a restart of the daemon.
    memo: MemoFile,
    /// The file in which a guardian records that it has killed the guest, which libvirt reports as a crash.
    kill_note: KillNote,
    /// The guest's exits and freezes, as last published on the board.
    pub(super) exits: ExitBoard,
    /// As last published: the guest cannot be started because libvirt does not answer.
    pub(super) is_libvirt_silent: bool,
    /// Notices when the guest reconnects to its volume, and when another client opens the volume after the guest's end.
    pub(super) volume_clients: VolumeClients,
    /// The guest's memory, processors and network cards, as the driver last read them from its definition.
    pub(super) build: Build,
    /// Its memory is in reserved huge pages, so it does not count against the host's free memory.
    pub(super) has_huge_pages: bool,
    /// libvirt has a managed save of the guest.
    pub(super) has_saved_memory: bool,
    /// How much more host memory the guest is expected to take.
    pub(super) footprint: Footprint,
    /// The state that was last published on the board.
    pub(super) shown: Option<GuestShown>,
    /// The guest's condition, such as running, paused or crashed, that was published with `shown`.
    pub(super) condition: Option<Condition>,
    /// A command has requested a start or a probe, and waits for the next publication even if nothing changes.
    pub(super) needs_publish: bool,
}

impl Watched {
    /// Starts the driver thread for `guest`, and recovers the guardians and the state that an earlier daemon process
    /// has left. This does not start the guest.
    pub(super) fn start(
        supervisor: &Supervisor,
        resource: &ResourceConfig,
        guest: &GuestConfig,
        added_at: AddedAt,
    ) -> io::Result<Self> {
        let (daemon, timing) = (&supervisor.daemon, supervisor.timing);
        let (id, name) = (resource.id(), &resource.name);
        let links = daemon.resources().guards_of(id).unwrap_or_default();
        let guardians = daemon.run_dir().join(GUARDIANS);
        links.find(&guardians, name);
        let stop_marker = StopMarker::new(&guardians, name);
        let record = RecordFile::new(&guardians, name);
        let service = guest.service.as_ref().map(|_| record.clone());
        let matcher =
            ProcessMatcher::of(daemon, resource, &guest.domain).of_service(service.clone());
        let domain = daemon.libvirt().domain(&guest.domain);
        let has_libvirt = guest.qemu.is_none() && service.is_none();
        let saved_memory = has_libvirt.then(|| {
            let watch = daemon.save_watch(name);
            SavedMemory::new(domain.clone(), id, daemon.board.clone(), watch)
        });
        let hypervisor: Box<dyn Backend> = match (&guest.service, &guest.qemu) {
            (Some(service), _) => Box::new(Service {
                resource: name.clone(),
                config: service.clone(),
                file: record,
                socket: matcher.socket().to_owned(),
                mapper: Arc::clone(&supervisor.mapper),
                failure: RefCell::default(),
            }),
            (None, Some(qemu)) => {
                let log = guardians.join(format!("{name}.log"));
                Box::new(Qemu::new(&guest.domain, qemu, matcher.clone(), log))
            }
            (None, None) => Box::new(Virsh {
                domain,
                overview: Arc::clone(&supervisor.overview),
                root: libvirt_root(daemon),
            }),
        };
        let memo = MemoFile::open(&guardians, &resource.name, &guest.domain);
        let kill_note = KillNote::new(&guardians, &resource.name);
        let driver = Driver {
            id,
            resource: resource.name.clone(),
            hypervisor,
            stopped: stop_marker.clone(),
            matcher,
            links: Arc::clone(&links),
            guardians,
            warden: Arc::clone(&supervisor.warden),
            kill_after: timing.kill_after,
            reports: Arc::clone(&supervisor.mailbox),
            room: supervisor.room.clone(),
            state: has_libvirt.then(|| GuestState::new(daemon, name, &guest.domain)),
            start_guard: Arc::clone(&supervisor.start_guard),
            definition_stamp: None,
            inspection: None,
            was_reset: None,
            status: None,
            awaits_end: false,
            condition: None,
            build: Build::default(),
            has_huge_pages: false,
            saved_memory,
            preserves_crash: false,
            newer_data: Arc::clone(supervisor.placement_file.newer_there()),
        };
        let mut machine = Guest::new(settings_of(daemon, resource, guest, timing), clock::now());
        // Restore what the state machine knew in the previous daemon process.
        machine.recall(memo.known());
        machine.recall_exits(memo.exits());
        // The current activation, if this node serves the resource now.
        let added_in = daemon.read(|board| {
            let view = board.view(id)?;
            let serves = view.primary == daemon.node() && !view.held;
            board.known(id).guest.activation.filter(|_| serves)
        });
        if service.is_some() {
            machine.note_service();
        } else if added_at == AddedAt::Adjust && added_in.is_none() {
            // A virtual machine that is added while this node is not Primary may have been started by hand. That cannot
            // happen to a service: only twinblk starts a keeper, so an existing one is always ours.
            machine.note_added_elsewhere();
        }
        Ok(Self {
            name: resource.name.clone(),
            resource: id,
            priority: resource.priority,
            config: guest.clone(),
            added_in: added_in.map_or(0, |activation| activation.number),
            links,
            guest: machine,
            driver: driver.start()?,
            process: None,
            freezer: None,
            freeze: FreezeWatch::default(),
            may_be_frozen: service.is_none() && added_at != AddedAt::Adjust,
            service: service.map(ServiceHalter::new),
            failure: None,
            stop: Stop::No,
            stop_request_id: 0,
            stop_marker,
            memo,
            kill_note,
            exits: daemon.read(|board| board.known(id).guest.exits.clone()),
            is_libvirt_silent: false,
            volume_clients: VolumeClients::default(),
            build: Build::default(),
            has_huge_pages: false,
            has_saved_memory: false,
            footprint: Footprint::default(),
            shown: None,
            condition: None,
            needs_publish: false,
        })
    }

    /// Whether the guest is being started, stopped or migrated, or a service still has mounts, addresses or units here.
    /// Its removal from the configuration has to wait then, since an unsupervised guest might stay paused.
    pub(super) fn is_in_transit(&self, board: &BoardState) -> bool {
        let has_stop_request = board.known(self.resource).guest.stop != Stop::No;
        let arrives = arrival(board, self.resource) != Arrival::None;
        let starts = self.process.is_some() && self.guest.state() == State::Starting;
        let remains = self
            .service
            .as_ref()
            .is_some_and(|service| service.file.exists());
        has_stop_request || arrives || starts || remains || self.guest.is_being_created()
    }

    /// The process of a virtual machine that a command is stopping or starting, unless it is known to be exiting. The
    /// supervisor polls it, since a pidfd reports only the end of an exit, and freeing a large memory takes long.
    pub(super) fn stopping(&self) -> Option<ProcessId> {
        // A command waits for this process: it is stopping it, or its request to start, resume or probe is still open.
        let is_awaited = !matches!(self.stop, Stop::No | Stop::Migrates) || self.guest.has_demand();
        let is_polled = is_awaited && self.service.is_none();
        let lives = self.guest.condition() != Some(Condition::Exiting);
        let process = self.process.as_ref().filter(|_| is_polled && lives);
        process.map(|(id, _)| *id)
    }

    /// Ends supervision, because the guest was removed from the configuration: nothing freezes or kills it any more.
    pub(super) fn release(&mut self, warden: &Warden) {
        self.links.release();
        warden.release(self.resource);
        // A released guardian ends, and the kernel then kills a guest that it keeps frozen with ptrace.
        if self.freeze.is_frozen() {
            tracing::warn!(
                resource = self.name,
                "its guest is released while frozen, and is killed: it may run on the other host"
            );
        } else if let Some((process, _)) = self.process {
            tracing::info!(resource = self.name, "its guest is released, and runs on");
            if self.guest.state() == State::Frozen {
                self.signal(process, Signal::SIGCONT);
            }
        }
        // Forget the stored state, so that it does not apply if the guest is configured again.
        self.memo.note(Memo::default(), ExitMemo::default());
        self.stop_marker.forget();
    }

    /// Gives the state machine the present facts, and performs the resulting actions. `role` says whether this node is
    /// Primary and holds a lease, `stops` whether commands want the guest stopped, and `arrival` how far a live
    /// migration to this host is.
    pub(super) fn update(&mut self, role: ResourceRole, stops: Stops, arrival: Arrival) {
        let (now, stop, stop_request_id) = (clock::now(), stops.stop, stops.serial);
        let is_exiting = |id: ProcessId| ProcessStat::of(id.pid).is_ok_and(|stat| stat.is_ending);
        if self.stopping().is_some_and(is_exiting) {
            self.guest.note_exiting();
        }
        let mut actions = Vec::new();
        self.follow_guardian(now);
        self.guest.handle_arrival(now, arrival, &mut actions);
        self.guest.handle_role(now, role, &mut actions);
        let is_new_request = core::mem::replace(&mut self.stop_request_id, stop_request_id)
            != stop_request_id
            && self.stop != Stop::No;
        let has_changed = core::mem::replace(&mut self.stop, stop) != stop;
        if is_new_request || has_changed {
            match is_new_request {
                // One request to stop ended and another began since the last check.
                true => self.guest.handle_next_stop(now, stop, &mut actions),
                false => self.guest.handle_stop(now, stop, &mut actions),
            }
            let process = self.process.as_ref();
            if stop == Stop::No && process.is_some_and(|(_, held)| !held.has_ended()) {
                // The stop request has ended and the guest still runs, so the marker is out of date. If the guest
                // shuts down late, the memo still records that twinblk had asked for it.
                self.stop_marker.forget();
            }
        }
        if let Some((id, _)) = self.process.take_if(|(_, process)| process.has_ended()) {
            self.guest.handle_exit(now, id, &mut actions);
        }
        self.perform(actions);
    }

    /// Tells the state machine that the guest has connected to its volume again, and performs the resulting actions.
    pub(super) fn handle_reconnect(&mut self) {
        let (now, mut actions) = (clock::now(), Vec::new());
        self.follow_guardian(now);
        self.guest.handle_reconnect(now, &mut actions);
        self.perform(actions);
    }

    /// Tells the state machine whether the guardian has killed the guest, or keeps it frozen. This precedes every other
    /// input, since the machine would otherwise kill a guest whose lease has expired, and record a reason of its own.
    fn follow_guardian(&mut self, now: Instant) {
        let unexplained = self.guest.unexplained_process();
        if let Some(kill) = unexplained.and_then(|id| self.kill_note.read(id)) {
            self.guest.note_guardian_kill(kill);
        }
        let process = self.process.as_ref().map(|(id, _)| *id);
        self.freeze.confirm(now, process, &mut self.guest);
    }

    /// What a new warden has to know about the guest; `None` if it has no process, or this node is not Primary.
    pub(super) fn registration(&self, timing: GuestTiming) -> Option<Registration> {
        let (process, _) = self.process.as_ref()?;
        Some(Registration {
            resource: self.resource,
            name: self.name.clone(),
            process: *process,
            bound: Bound {
                until: self.links.until()?,
                kill_after: timing.kill_after,
            },
        })
    }

    /// Gives the state machine the result of the driver's job and of the probe after it, and performs the next actions.
    pub(super) fn job_done(&mut self, report: JobReport) {
        self.build = report.build;
        self.has_huge_pages = report.has_huge_pages;
        self.has_saved_memory = report.has_saved_memory;
        self.failure = report.failure;
        self.freeze.obstacle = report.freeze_obstacle;
        self.guest.set_preserves_crash(report.preserves_crash);
        self.guest.set_condition(report.condition);
        self.guest.set_was_reset(report.was_reset);
        let mut seen = report.seen;
        if let Err(fault) = &report.result {
            tracing::warn!(resource = self.name, "{}", errors::guest_fault(fault));
        }
        match report.process {
            Some((id, held)) if self.process.as_ref().is_none_or(|(known, _)| *known != id) => {
                self.process = Some((id, held));
            }
            Some(_) => {}
            None => {
                // The probe has failed or missed the process. The pidfd is more reliable: a process that it does not
                // report as ended still exists.
                self.process.take_if(|(_, held)| held.has_ended());
                seen.process = self.process.as_ref().map(|(id, _)| *id);
            }
        }
        let mut actions = Vec::new();
        let now = clock::now();
        self.follow_guardian(now);
        let failure = self.failure.as_ref().filter(|failure| failure.at_start);
        (self.guest).set_start_failure(failure.map(|failure| Fault::Said(failure.why.clone())));
        self.guest
            .handle_done(now, report.order, report.result, seen, &mut actions);
        self.perform(actions);
    }

    /// Carries out the state machine's actions: signals at once, everything else through the driver.
    fn perform(&mut self, actions: Vec<(OrderId, GuestAction)>) {
        let process = self.process.as_ref().map(|(id, _)| *id);
        let freezes = process.filter(|_| self.service.is_none());
        Freezer::follow(&mut self.freezer, &self.name, freezes);
        let mut jobs = Vec::new();
        for (id, order) in actions {
            match order {
                GuestAction::Freeze(process) => self.signal(process, Signal::SIGSTOP),
                GuestAction::Thaw(process) => self.signal(process, Signal::SIGCONT),
                GuestAction::Kill(process) => match &mut self.service {
                    Some(service) => service.begin(&self.name, process),
                    None => self.signal(process, Signal::SIGKILL),
                },
                job => jobs.push((id, job)),
            }
        }
        // The memo is written after the signals, which must not be delayed, but before the jobs: the daemon may end
        // while libvirt carries out a job, and the next daemon process must know that the job was begun.
        self.memo.note(self.guest.memo(), self.guest.exit_memo());
        for job in jobs {
            // A guest has one job at a time, so there is room; otherwise the driver has panicked.
            if self.driver.try_send(job).is_err() {
                tracing::error!(resource = self.name, "the driver of the guest has ended");
            }
        }
    }

    /// Signals `process`, if it is still the guest's process, and has its cgroup frozen or thawed to match.
    fn signal(&self, process: ProcessId, signal: Signal) {
        let held = self.process.as_ref().filter(|(id, _)| *id == process);
        let Some((_, held)) = held else { return };
        tracing::warn!(
            message_id = message_ids::GUEST_SIGNAL,
            resource = self.name,
            "{signal} to its {}, process {}",
            self.config.noun(),
            process.pid
        );
        match held.signal(signal) {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(errno) => {
                let (pid, why) = (process.pid, errno.desc());
                tracing::error!(resource = self.name, "{signal} to process {pid}: {why}");
            }
        }
        if let Some(freezer) = &self.freezer {
            freezer.note_signal(signal);
        }
    }
}
