//! One guest or service as the supervisor holds it: its state machine, its driver, and a handle on its process.
//!
//! The machine's orders go two ways. A signal, such as the kill after a lost lease, goes straight to the process, so
//! that a hung libvirt cannot delay it. Every other order is a job for the driver.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::{fs, io};

use nix::errno::Errno;
use nix::sys::signal::Signal;
use replicator::io::clock;
use replicator::io::pidfd::PidFd;
use replicator::types::{Instant, ResourceId};

use super::freeze::FreezeWatch;
use super::{Guests, Since, arrival};
use crate::report::errors;
use crate::state::board::{BoardState, GuestShown};
use crate::state::exits::ExitBoard;
use crate::state::guardian_links::GuardLinks;
use crate::workloads::GUARDIANS;
use crate::workloads::backend::Backend;
use crate::workloads::driver::{Driver, Job};
use crate::workloads::freezer::Freezer;
use crate::workloads::hypervisor::guest_state::GuestState;
use crate::workloads::hypervisor::machine_settings::settings_of;
use crate::workloads::hypervisor::qemu::Qemu;
use crate::workloads::hypervisor::saved_memory::SavedMemory;
use crate::workloads::hypervisor::virsh::Virsh;
use crate::workloads::kill_note::KillNote;
use crate::workloads::memo::MemoFile;
use crate::workloads::process::Mark;
use crate::workloads::service::fence::Halter;
use crate::workloads::service::{Failure, RecordFile, Service};
use crate::workloads::stopped::Stopped;
use crate::workloads::volume_clients::VolumeClients;
use crate::workloads::watchdog::{Registration, Warden};
use twinblk_host::config::{GuestConfig, ResourceConfig, ServiceDefinition};
use twinblk_os::log::message_ids;
use twinblk_os::process_stat::ProcessStat;
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::guests::definition::Build;
use twinblk_policy::guests::footprint::Footprint;
use twinblk_policy::guests::{
    Arrival, Bound, ExitMemo, Fault, Guest, GuestAction, GuestTiming, Memo, OrderId, ProcessId,
    ResourceRole, Seen, State, Stop,
};

/// A guest with its state machine and its driver.
pub(super) struct Watched {
    pub(super) name: String,
    pub(super) resource: ResourceId,
    /// Guests with a lower value are started first.
    pub(super) priority: u32,
    pub(super) config: GuestConfig,
    /// Number of the activation in which its table was added; 0: before the first one, or while the peer served.
    pub(super) added_in: u64,
    pub(super) links: Arc<GuardLinks>,
    pub(super) guest: Guest,
    driver: SyncSender<Job>,
    pub(super) process: Option<(ProcessId, PidFd)>,
    /// Of `process`.
    pub(super) freezer: Option<Freezer>,
    pub(super) freeze: FreezeWatch,
    /// The previous daemon process may have frozen it, and its state machine does not know the process yet.
    pub(super) may_be_frozen: bool,
    /// `None` for a virtual machine.
    pub(super) service: Option<Halter>,
    /// Why its last process has given up.
    pub(super) failure: Option<Failure>,
    pub(super) stop: Stop,
    /// Number of the request on the board that `stop` belongs to.
    pub(super) stop_request_id: u64,
    /// The file that its driver leaves when an order stops the guest.
    stopped: PathBuf,
    memo: MemoFile,
    kill_note: KillNote,
    /// As on the board.
    pub(super) exits: ExitBoard,
    pub(super) is_libvirt_silent: bool,
    pub(super) volume_clients: VolumeClients,
    /// What the guest is made of, as its driver last read it.
    pub(super) build: Build,
    pub(super) has_huge_pages: bool,
    pub(super) has_saved_memory: bool,
    pub(super) footprint: Footprint,
    pub(super) shown: Option<GuestShown>,
    /// The condition that was published with `shown`.
    pub(super) condition: Option<Condition>,
    /// It has got a request to start or to probe since `shown`.
    pub(super) needs_publish: bool,
}

impl Watched {
    pub(super) fn start(
        all: &Guests,
        resource: &ResourceConfig,
        guest: &GuestConfig,
        virsh: Virsh,
        since: Since,
    ) -> io::Result<Self> {
        let timing = all.timing;
        let id = resource.id();
        let links = all.daemon.resources().guards_of(id).unwrap_or_default();
        let guardians = all.daemon.run_dir().join(GUARDIANS);
        links.find(&guardians, &resource.name);
        let stopped = Stopped::file(&guardians, &resource.name);
        let record = RecordFile::new(&guardians, &resource.name);
        let service = guest.service.as_ref().map(|_| record.clone());
        let mark = Mark::of(&all.daemon, resource, &guest.domain);
        let mark = mark.of_service(service.clone());
        let log = guardians.join(format!("{}.log", resource.name));
        let definition = guest.service.as_ref().map(ServiceDefinition::of);
        let saved_memory = (guest.qemu.is_none() && service.is_none()).then(|| {
            let watch = all.daemon.save_watch(&resource.name);
            SavedMemory::new(virsh.domain.clone(), id, all.daemon.board.clone(), watch)
        });
        let hypervisor: Box<dyn Backend> = match (definition, &guest.qemu) {
            (Some(config), _) => {
                let (name, socket) = (&resource.name, mark.socket());
                Box::new(Service::new(name, config, record, socket, &all.mapper))
            }
            (None, Some(qemu)) => Box::new(Qemu::new(&guest.domain, qemu, mark.clone(), log)),
            (None, None) => Box::new(virsh),
        };
        let memo = MemoFile::open(&guardians, &resource.name, &guest.domain);
        let kill_note = KillNote::new(&guardians, &resource.name);
        let driver = Driver {
            id,
            resource: resource.name.clone(),
            hypervisor,
            stopped: Stopped::new(&guardians, &resource.name),
            mark,
            links: Arc::clone(&links),
            guardians,
            warden: Arc::clone(&all.warden),
            kill_after: timing.kill_after,
            answers: Arc::clone(&all.mailbox),
            room: all.room.clone(),
            state: (guest.qemu.is_none() && service.is_none())
                .then(|| GuestState::new(&all.daemon, &resource.name, &guest.domain)),
            start_guard: Arc::clone(&all.start_guard),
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
            newer: Arc::clone(all.placement_file.newer_there()),
        };
        let mut machine = Guest::new(
            settings_of(&all.daemon, resource, guest, timing),
            clock::now(),
        );
        machine.recall(memo.known());
        machine.recall_exits(memo.exits());
        let added_in = all.daemon.read(|board| {
            let known = board.resources.get(&id)?;
            let view = known.controller.as_ref()?.view.as_ref()?;
            let serves = view.primary == all.daemon.node() && !view.held;
            known.guest.activation.filter(|_| serves)
        });
        if service.is_some() {
            machine.note_service();
        } else if since == Since::Adjust && added_in.is_none() {
            // No keeper is a stranger: only twinblk starts one.
            machine.note_added_elsewhere();
        }
        Ok(Self {
            name: resource.name.clone(),
            resource: id,
            priority: resource.priority,
            config: guest.clone(),
            added_in: added_in.map_or(0, |it| it.number),
            links,
            guest: machine,
            driver: driver.start()?,
            process: None,
            freezer: None,
            freeze: FreezeWatch::default(),
            may_be_frozen: service.is_none() && since != Since::Adjust,
            service: service.map(Halter::new),
            failure: None,
            stop: Stop::No,
            stop_request_id: 0,
            stopped,
            memo,
            kill_note,
            exits: all.daemon.read(|board| board.known(id).guest.exits.clone()),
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

    /// Whether it is being started, stopped or migrated. Left alone now, it might stay paused.
    pub(super) fn is_in_transit(&self, board: &BoardState) -> bool {
        let known = board.resources.get(&self.resource);
        let is_ordered = known.is_some_and(|it| it.guest.stop != Stop::No);
        let arrives = arrival(board, self.resource) != Arrival::None;
        let starts = self.process.is_some() && self.guest.state() == State::Starting;
        let remains = self.service.as_ref().is_some_and(|it| it.file.exists());
        is_ordered || arrives || starts || remains || self.guest.is_made()
    }

    /// The process of a virtual machine that a command is stopping or starting, and that is not known to be exiting.
    pub(super) fn stopping(&self) -> Option<ProcessId> {
        let is_awaited = !matches!(self.stop, Stop::No | Stop::Migrates) || self.guest.has_demand();
        let is_asked = is_awaited && self.service.is_none();
        let lives = self.guest.condition() != Some(Condition::Exiting);
        let process = self.process.as_ref().filter(|_| is_asked && lives);
        process.map(|(id, _)| *id)
    }

    /// Lets go of the guest: nothing freezes or kills it any more.
    pub(super) fn release(&mut self, warden: &Warden) {
        self.links.release();
        warden.release(self.resource);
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
        self.memo.note(Memo::default(), ExitMemo::default());
        fs::remove_file(&self.stopped).ok();
    }

    pub(super) fn look(
        &mut self,
        now: Instant,
        role: ResourceRole,
        (stop, stop_request_id): (Stop, u64),
        arrival: Arrival,
    ) {
        let is_exiting = |id: ProcessId| ProcessStat::of(id.pid).is_ok_and(|it| it.is_ending);
        if self.stopping().is_some_and(is_exiting) {
            self.guest.note_exiting();
        }
        let mut orders = Vec::new();
        self.confirm_freeze(now);
        self.guest.handle_arrival(now, arrival, &mut orders);
        self.guest.handle_role(now, role, &mut orders);
        let is_next = core::mem::replace(&mut self.stop_request_id, stop_request_id)
            != stop_request_id
            && self.stop != Stop::No;
        let has_changed = core::mem::replace(&mut self.stop, stop) != stop;
        if is_next || has_changed {
            match is_next {
                // One request to stop ended and another began since the last check.
                true => self.guest.handle_next_stop(now, stop, &mut orders),
                false => self.guest.handle_stop(now, stop, &mut orders),
            }
            let process = self.process.as_ref();
            if stop == Stop::No && process.is_some_and(|(_, it)| !it.has_ended()) {
                // The guest did not shut down. If it still does, the memo says that it was asked.
                fs::remove_file(&self.stopped).ok();
            }
        }
        if let Some((id, _)) = self.process.take_if(|(_, process)| process.has_ended()) {
            self.guest.handle_exit(now, id, &mut orders);
        }
        self.perform(orders);
    }

    pub(super) fn confirm_freeze(&mut self, now: Instant) {
        let process = self.process.as_ref().map(|(id, _)| *id);
        self.freeze.confirm(now, process, &mut self.guest);
    }

    /// What a new warden has to know about the guest; `None` if it does not run, or this node is not active.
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

    pub(super) fn job_done(
        &mut self,
        order: OrderId,
        result: Result<(), Fault>,
        mut seen: Seen,
        process: Option<(ProcessId, PidFd)>,
    ) {
        if let Err(fault) = &result {
            tracing::warn!(resource = self.name, "{}", errors::guest_fault(fault));
        }
        match process {
            Some((id, held)) if self.process.as_ref().is_none_or(|(known, _)| *known != id) => {
                self.process = Some((id, held));
            }
            Some(_) => {}
            None => {
                // The check failed, or missed the process. The one that is held has not ended, so it is there.
                self.process.take_if(|(_, held)| held.has_ended());
                seen.process = self.process.as_ref().map(|(id, _)| *id);
            }
        }
        let unexplained = self.guest.unexplained_process();
        let gone = unexplained.filter(|it| seen.process != Some(*it));
        if let Some(kill) = gone.and_then(|it| self.kill_note.read(it)) {
            self.guest.note_guardian_kill(kill);
        }
        let mut orders = Vec::new();
        let now = clock::now();
        self.confirm_freeze(now);
        let failure = self.failure.as_ref().filter(|it| it.at_start);
        (self.guest).set_start_failure(failure.map(|it| Fault::Said(it.why.clone())));
        self.guest
            .handle_done(now, order, result, seen, &mut orders);
        self.perform(orders);
    }

    pub(super) fn perform(&mut self, orders: Vec<(OrderId, GuestAction)>) {
        let process = self.process.as_ref().map(|(id, _)| *id);
        let freezes = process.filter(|_| self.service.is_none());
        Freezer::follow(&mut self.freezer, &self.name, freezes);
        let mut jobs = Vec::new();
        for (id, order) in orders {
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
        // Signals do not wait for the file. Jobs do: the daemon may end while libvirt carries them out.
        self.memo.note(self.guest.memo(), self.guest.exit_memo());
        for job in jobs {
            // A guest has one job at a time, so there is room; otherwise the driver has panicked.
            if self.driver.try_send(job).is_err() {
                tracing::error!(resource = self.name, "the driver of the guest has ended");
            }
        }
    }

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
            Err(errno) => tracing::error!(
                resource = self.name,
                "{signal} to process {}: {}",
                process.pid,
                errno.desc()
            ),
        }
        if let Some(freezer) = &self.freezer {
            freezer.note_signal(signal);
        }
    }
}
