//! The driver: one thread for each guest or service, which makes all calls that may block on libvirt, QEMU or systemd.
//!
//! The supervisor thread runs the guest's state machine, and must stay able to kill the guest when the lease expires.
//! So it sends each slow action here as a job. After every job the driver probes the guest, and returns both results in
//! a [`JobReport`].
//!
//! A probe asks the hypervisor for the guest's state and the kernel for its process. It also *inspects* the guest's
//! definition, to find out whether its disk is still the replicated volume. After an external snapshot, for example, it
//! is not.
//!
//! A guest is created paused, and is guarded before it runs. Its *guardian* is a process that freezes or kills it when
//! the lease expires. The *warden* is the host's watchdog process, which resets the host if that fails.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use replicator::io::clock;
use replicator::io::pidfd::PidFd;
use replicator::types::{Instant, ResourceId};

use super::backend::{Answer, Backend};
use super::guardian::{self, GuardianSpec};
use super::hypervisor::guest_state::{GuestState, Stamp, StartGuard};
use super::hypervisor::saved_memory::SavedMemory;
use super::memory::SharedRoom;
use super::process::{ProcessMatcher, hold};
use super::stopped::StopMarker;
use super::supervisor::{JobReport, SupervisorMessage};
use super::watchdog::{Registration, Warden};
use super::{freeze_obstacle, tracer};
use crate::state::guardian_links::{GuardLinks, guests_in, socket_of};
use crate::state::newer_there::NewerThere;
use twinblk_host::libvirt::Xml;
use twinblk_os::mailbox::Mailbox;
use twinblk_os::process_stat::ProcessStat;
use twinblk_os::threads::{STACK_LEN, spawn_named};
use twinblk_policy::guests::condition::{Condition, DomainStatus};
use twinblk_policy::guests::definition::{
    Build, has_huge_pages, preserves_crash, virtual_hardware_of,
};
use twinblk_policy::guests::freeze::FreezeObstacle;
use twinblk_policy::guests::{
    Bound, DomainState, Ended, Fault, GuestAction, OrderId, PauseReason, ProcessId, Seen,
    definition,
};

/// A guest's state machine has at most one job under way.
const JOBS_MAX: usize = 1;

/// How often a guest's definition is read when no job needs it. Backups, which may put a file in front of the disk,
/// come daily.
const INSPECT_INTERVAL: Duration = Duration::from_secs(60);

/// An action of the guest's state machine, with the id by which the machine recognises its result.
pub(super) type Job = (OrderId, GuestAction);

/// One guest as its driver knows it.
pub(super) struct Driver {
    pub(super) id: ResourceId,
    pub(super) resource: String,
    pub(super) hypervisor: Box<dyn Backend>,
    /// Recognises the guest's process.
    pub(super) matcher: ProcessMatcher,
    /// The sockets of the guest's guardians, and the end of the lease.
    pub(super) links: Arc<GuardLinks>,
    /// Directory of the guardians' sockets.
    pub(super) guardians: PathBuf,
    pub(super) warden: Arc<Warden>,
    /// Time from the end of the lease until the guest is killed.
    pub(super) kill_after: Duration,
    /// The supervisor's mailbox, which gets the result of each job.
    pub(super) reports: Arc<Mailbox<SupervisorMessage>>,
    pub(super) inspection: Option<Inspection>,
    /// The guest's virtual hardware, such as its memory size, by the definition that was read last.
    pub(super) build: Build,
    /// By that definition, its memory is in reserved huge pages.
    pub(super) has_huge_pages: bool,
    /// By that definition, libvirt leaves the guest as it is after a panic.
    pub(super) preserves_crash: bool,
    /// The guest's condition at the last probe, if the hypervisor or the kernel has told it.
    pub(super) condition: Option<Condition>,
    /// Whether the hypervisor has reset the guest after a panic, if it has answered the last probe.
    pub(super) was_reset: Option<bool>,
    /// The hypervisor's last answer; `None` before the first probe.
    pub(super) status: Option<Result<DomainStatus, Fault>>,
    /// The guest has had a process, and the hypervisor has not yet reported that it has ended.
    pub(super) awaits_end: bool,
    /// Remembers across a restart of the daemon that twinblk has stopped the guest, and not a user.
    pub(super) stopped: StopMarker,
    /// The guests whose newest data are in a file on the other host, and which therefore must not start here.
    pub(super) newer_data: Arc<NewerThere>,
    /// The host's memory budget for guests, from which a start claims its share.
    pub(super) room: SharedRoom,
    /// The guest's replicated definition, UEFI variables and TPM state; `None` for a guest without libvirt.
    pub(super) state: Option<GuestState>,
    /// Checks whether a managed save still matches the volumes; `None` for a guest without libvirt.
    pub(super) saved_memory: Option<SavedMemory>,
    /// Inode and change time of libvirt's definition file. When they change, the definition is inspected at once.
    pub(super) definition_stamp: Option<Stamp>,
    /// Called before a start, to restore a lost definition, UEFI variables or TPM state. It may refuse the start.
    pub(super) start_guard: StartGuard,
}

/// The cached result of checking the guest's definition.
pub(super) struct Inspection {
    at: Instant,
    /// The process that was checked; `None`: the definition for the next start.
    of: Option<ProcessId>,
    /// Why the guest's disk is not the replicated volume, or why the guest could not start here.
    astray: Option<Fault>,
    /// Why the guest cannot stay frozen without a lease, and would be killed instead.
    freeze_obstacle: Option<FreezeObstacle>,
}

impl Driver {
    /// Starts the thread; it ends when the sender is dropped and its last job is over.
    pub(super) fn start(self) -> io::Result<SyncSender<Job>> {
        let (sender, jobs) = sync_channel(JOBS_MAX);
        spawn_named("guest", STACK_LEN, move || self.run(&jobs))?;
        Ok(sender)
    }

    fn run(mut self, jobs: &Receiver<Job>) {
        while let Ok((id, order)) = jobs.recv() {
            // Do the job, then probe. `Glance` is a routine probe, for which a cached answer is good enough.
            let result = self.catch_panic(|driver| driver.carry_out(order));
            let may_use_cache = order == GuestAction::Glance;
            let probed = self.catch_panic(|driver| Ok(driver.probe(may_use_cache)));
            let (process, seen) = probed.unwrap_or_else(|fault| self.probe_process_only(fault));
            let freeze_obstacle = match &self.inspection {
                Some(known) if known.of == seen.process => known.freeze_obstacle.clone(),
                _ => Some(FreezeObstacle::Unknown),
            };
            let finished = SupervisorMessage::Job(Box::new(JobReport {
                resource: self.id,
                order: id,
                result,
                seen,
                condition: self.condition,
                was_reset: self.was_reset.take(),
                process,
                build: self.build.clone(),
                has_huge_pages: self.has_huge_pages,
                has_saved_memory: self.saved_memory.as_ref().is_some_and(SavedMemory::exists),
                preserves_crash: self.preserves_crash,
                freeze_obstacle,
                failure: self.hypervisor.failure(),
            }));
            if self.reports.push(finished).is_err() {
                tracing::error!(
                    resource = self.resource,
                    "the thread for guests does not answer"
                );
            }
        }
    }

    /// Carries out a step of a job. A panic in it is a bug that must not end the daemon, on which other guests depend.
    /// But the job needs an answer: until then this guest would be neither started nor stopped.
    fn catch_panic<T>(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        catch_unwind(AssertUnwindSafe(|| step(self))).unwrap_or_else(|_| {
            let what = "a bug in twinblk: the driver of the guest panicked";
            tracing::error!(resource = self.resource, "{what}; its message is above");
            Err(Fault::Said(what.to_owned()))
        })
    }

    fn carry_out(&mut self, order: GuestAction) -> Result<(), Fault> {
        match order {
            GuestAction::Look | GuestAction::Glance => Ok(()),
            GuestAction::Inspect => {
                let process = self.matcher.find().ok().flatten();
                self.inspect(process.map(|(id, _)| id)).map(drop)
            }
            GuestAction::Create => match self.other_guest() {
                Some(other) => Err(Fault::OtherGuest(other.pid)),
                None => self.create(),
            },
            GuestAction::Guard(process) => {
                self.stopped.forget();
                self.guard(process)
            }
            GuestAction::Resume | GuestAction::Shutdown if self.matcher.is_stopped() => {
                Err(Fault::Said("its QEMU is stopped by SIGSTOP".to_owned()))
            }
            GuestAction::Resume if self.condition == Some(Condition::Suspended) => {
                self.hypervisor.wake()
            }
            // libvirt would resume a guest that has panicked, too, and then call it running.
            GuestAction::Resume if !self.is_starting() && self.hypervisor.has_panicked()? => Ok(()),
            GuestAction::Resume => self.hypervisor.resume(),
            GuestAction::Shutdown => {
                self.stopped.note();
                self.hypervisor.shutdown()
            }
            GuestAction::Destroy => {
                self.stopped.note();
                self.hypervisor.destroy()
            }
            GuestAction::Freeze(_) | GuestAction::Thaw(_) | GuestAction::Kill(_) => {
                unreachable!("signals are not sent by the driver")
            }
        }
    }

    /// Whether the guest was still paused for its start at the last probe. It cannot have panicked then.
    fn is_starting(&self) -> bool {
        matches!(self.status, Some(Ok(it)) if it.state == DomainState::Paused(PauseReason::Starting))
    }

    /// Why the guest must not be started from the volume, if it has newer data on the other host.
    fn newer_there(&self) -> Option<Fault> {
        self.newer_data.place(&self.resource).map(Fault::NewerThere)
    }

    /// Creates the guest, paused. Refuses if it would run on stale data: its disk is not the volume, its newest data
    /// are on the peer, or its saved memory is outdated. Also refuses if host memory is short.
    fn create(&mut self) -> Result<(), Fault> {
        if let Some(newer_data) = self.newer_there() {
            return Err(newer_data);
        }
        if let Some(Err(error)) = self.state.as_ref().map(GuestState::settle) {
            let why = format!("the installation of its replicated state is incomplete: {error}");
            return Err(Fault::Said(why));
        }
        // `Fault::TimedOut` would mean that a QEMU may still appear, but nothing has been started yet.
        let silent = |fault| match fault {
            Fault::TimedOut => {
                Fault::Said("libvirt does not report its disk or its saved memory".to_owned())
            }
            fault => fault,
        };
        // If the domain is undefined, try to restore it from the replicated state.
        let mut definition = self.hypervisor.definition(Xml::Next);
        if definition == Err(Fault::NoDomain) {
            (self.start_guard)(self.id, None)?;
            definition = self.hypervisor.definition(Xml::Next);
        }
        let definition = definition.map_err(silent)?;
        if let Some(fault) = self.inspect_definition(None, clock::now(), &definition) {
            return Err(fault);
        }
        if let Some(saved) = &mut self.saved_memory {
            saved.check_start().map_err(silent)?;
        }
        (self.start_guard)(self.id, Some(&definition))?;
        // The driver claims the memory, and not the state machine, since it has just read the current size.
        let needed = self.build.memory_bytes.unwrap_or(0);
        let claimed = self.room.lock().claim(self.id, needed);
        claimed.map_err(Fault::NoRoom)?;
        self.hypervisor.create()
    }

    /// Why the guest's disk is not the resource, by its definition as it is now; `None` if it is.
    fn inspect(&mut self, process: Option<ProcessId>) -> Result<Option<Fault>, Fault> {
        let definition = self
            .hypervisor
            .definition(process.map_or(Xml::Next, |_| Xml::Live))?;
        Ok(self.inspect_definition(process, clock::now(), &definition))
    }

    /// Like [`Self::inspect`], with a definition that was read `at` this time.
    fn inspect_definition(
        &mut self,
        process: Option<ProcessId>,
        at: Instant,
        definition: &str,
    ) -> Option<Fault> {
        self.build = virtual_hardware_of(definition);
        self.has_huge_pages = has_huge_pages(definition);
        self.preserves_crash = preserves_crash(definition);
        let mut astray = self.matcher.check_disk(definition).err();
        if astray.is_none() && process.is_none() {
            astray = self.hypervisor.obstacle();
        }
        self.inspection = Some(Inspection {
            at,
            of: process,
            astray: astray.clone(),
            freeze_obstacle: process.and_then(|id| {
                definition::freeze_obstacle(definition)
                    .or_else(|| freeze_obstacle::of_process(id.pid))
                    .or_else(|| (self.warden.kills_frozen()).then_some(FreezeObstacle::OldWarden))
            }),
        });
        astray
    }

    /// Like [`Self::inspect`], but reuses a faultless result of the last minute. When that has expired, the definition
    /// in the cached `answer` is used if it is newer.
    fn disk_fault(&mut self, process: Option<ProcessId>, answer: Option<Answer>) -> Option<Fault> {
        // An external snapshot changes the definition, and must be known at once.
        let stamp = self.state.as_ref().and_then(GuestState::definition_stamp);
        if stamp != self.definition_stamp
            && let Ok(astray) = self.inspect(process)
        {
            self.definition_stamp = stamp;
            return astray;
        }
        let known = self.inspection.as_ref().filter(|last| last.of == process);
        let was_fine = known.is_some_and(|last| last.astray.is_none());
        let is_recent = known.is_some_and(|last| clock::now().since(last.at) < INSPECT_INTERVAL);
        let is_due = !(was_fine && is_recent);
        // After a fault, do not use the cached answer about all guests. Asking libvirt anew notices a repair sooner.
        let answer =
            answer.filter(|cached| was_fine && known.is_some_and(|known| known.at < cached.at));
        if is_due && let Some(answer) = answer {
            self.inspect_definition(process, answer.at, &answer.definition);
        } else if is_due && self.inspect(process).is_err() {
            // A result for another process says nothing about this one.
            self.inspection.take_if(|last| last.of != process);
        }
        self.inspection.as_ref()?.astray.clone()
    }

    /// A running process that was this resource's guest under the previous daemon, and that must not get a second guest
    /// beside it. The configuration may name another `domain` by now, and libvirt lets two domains have the same disk.
    fn other_guest(&self) -> Option<ProcessId> {
        let known = guests_in(&self.guardians, &self.resource);
        known.into_iter().find(|guest| hold(*guest).is_some())
    }

    /// The hypervisor's cached answer and the guest's process, if the two agree on whether the guest exists.
    fn cached_probe(&mut self) -> Option<(Answer, Option<(ProcessId, PidFd)>)> {
        let answer = self.hypervisor.cached()?;
        let process = self.matcher.find_again().ok()?;
        let is_off = answer.status.condition == Condition::Off;
        (process.is_none() == is_off).then_some((answer, process))
    }

    /// A substitute status for a stopped or frozen QEMU; `None` if it can be asked. Asking would hang, and occupy one
    /// of libvirt's few worker threads. A freeze is checked only at the first probe, since the state machine orders
    /// none once it knows of one.
    fn status_while_halted(&self) -> Option<Result<DomainStatus, Fault>> {
        if self.status.is_some() {
            return self.status.clone().filter(|_| self.matcher.is_stopped());
        }
        let guests = guests_in(&self.guardians, &self.resource);
        guests
            .iter()
            .any(|id| tracer::is_frozen(id.pid))
            .then_some(Err(Fault::TimedOut))
    }

    /// Probes the guest: first its state by the hypervisor, then its process by the kernel, which does not hang.
    /// `may_use_cache`: the hypervisor need not be asked if no guest has changed.
    fn probe(&mut self, may_use_cache: bool) -> (Option<(ProcessId, PidFd)>, Seen) {
        let known = self.status_while_halted();
        let is_halted = known.is_some();
        let cached = (may_use_cache && !is_halted)
            .then(|| self.cached_probe())
            .flatten();
        let (status, answer, process) = match cached {
            Some((answer, process)) => (Ok(answer.status), Some(answer), process),
            None => {
                let status = known.unwrap_or_else(|| self.hypervisor.status());
                let process = self.matcher.find().unwrap_or_else(|error| {
                    tracing::error!(%error, resource = self.resource, "processes cannot be examined");
                    None
                });
                (status, None, process)
            }
        };
        self.status = Some(status.clone());
        // The kernel knows best whether the process is exiting: the hypervisor may hang until it has gone, or report
        // the guest as off too early.
        self.condition = match &process {
            Some((id, _)) if ProcessStat::of(id.pid).is_ok_and(|stat| stat.is_ending) => {
                Some(Condition::Exiting)
            }
            _ => status.as_ref().ok().map(|status| status.condition),
        };
        self.was_reset = status.as_ref().ok().map(|status| status.was_reset);
        let id = process.as_ref().map(|(id, _)| *id);
        if let (Some(saved), Ok(status), false) = (&mut self.saved_memory, &status, is_halted) {
            saved.follow(id, *status);
        }
        let state = self.with_forgotten_end(status.map(|status| status.state), process.is_some());
        // Correct the reason of the guest's end if twinblk, and not a user, has stopped it.
        let domain = self.stopped.explain(state, process.is_some());
        let guarded = process.as_ref().map(|(id, _)| {
            let socket = self.socket_of(*id);
            let there = GuardLinks::is_there(&socket);
            if !there {
                self.links.forget(&socket);
            }
            there
        });
        // A hypervisor that does not answer is not asked more questions, and what it said last counts.
        let astray = match domain.is_ok() && !is_halted {
            true => self.disk_fault(id, answer),
            false => {
                let known = self.inspection.as_ref().filter(|last| last.of == id);
                known.and_then(|last| last.astray.clone())
            }
        };
        // If the guest runs here on the Primary although its newest data were on the peer, an operator has given those
        // up. `until` is set only while this node is Primary.
        if id.is_some() && self.links.until().is_some() {
            self.newer_data.note_started(&self.resource);
        }
        let newer_data = self.newer_there().filter(|_| id.is_none());
        let disk_error = match domain {
            Ok(DomainState::Paused(PauseReason::IoError)) if !is_halted => {
                self.hypervisor.disk_error()
            }
            _ => Ok(None),
        };
        let seen = Seen {
            process: id,
            domain,
            guarded,
            astray: (newer_data.or(astray)).or_else(|| self.saved_memory.as_ref()?.obstacle()),
            disk_error: disk_error.unwrap_or_default(),
        };
        (process, seen)
    }

    /// Completes the first report of a guest's end. If the hypervisor no longer knows the reason, and says
    /// `Ended::Never` or that there is no such domain, the reason is taken from libvirt's log.
    fn with_forgotten_end(
        &mut self,
        state: Result<DomainState, Fault>,
        has_process: bool,
    ) -> Result<DomainState, Fault> {
        let is_off = matches!(state, Ok(DomainState::Off(_)) | Err(Fault::NoDomain));
        if has_process || !is_off {
            self.awaits_end |= has_process;
            return state;
        }
        let is_forgotten = std::mem::take(&mut self.awaits_end)
            && matches!(state, Ok(DomainState::Off(Ended::Never)) | Err(_));
        let logged = is_forgotten.then(|| self.hypervisor.logged_end()).flatten();
        logged.map_or(state, |how| Ok(DomainState::Off(how)))
    }

    /// Replaces [`Self::probe`] when that failed with a `fault`: a guest that runs must not count as stopped.
    fn probe_process_only(&mut self, fault: Fault) -> (Option<(ProcessId, PidFd)>, Seen) {
        let found = self.catch_panic(|driver| Ok(driver.matcher.find().ok().flatten()));
        let process = found.unwrap_or_default();
        self.condition = None;
        let seen = Seen {
            process: process.as_ref().map(|(id, _)| *id),
            domain: Err(fault),
            guarded: None,
            astray: None,
            disk_error: None,
        };
        (process, seen)
    }

    fn socket_of(&self, process: ProcessId) -> PathBuf {
        socket_of(&self.guardians, &self.resource, process, self.kill_after)
    }

    /// Gives `process` a guardian, and registers it with the warden.
    fn guard(&self, process: ProcessId) -> Result<(), Fault> {
        self.connect_guardian(process)?;
        // Release older guardians, unless the guest is frozen: it dies with the guardian that traces it.
        if !tracer::is_frozen(process.pid) {
            self.links.retire_others(process, &self.socket_of(process));
        }
        // Without a lease this node is no longer Primary, and registers nothing with the warden. The guardian still
        // enforces the last deadline.
        let Some(until) = self.links.until() else {
            return Ok(());
        };
        let registration = Registration {
            resource: self.id,
            name: self.resource.clone(),
            process,
            bound: Bound {
                until,
                kill_after: self.kill_after,
            },
        };
        let guarded = self.warden.guard(&registration, || self.links.until());
        guarded.map_err(Fault::NoGuardian)
    }

    /// Connects to the guardian of `process`, and starts one if none listens.
    fn connect_guardian(&self, process: ProcessId) -> Result<(), Fault> {
        let socket = self.socket_of(process);
        if self.links.add(&socket) {
            return Ok(());
        }
        let not_active = || Fault::NoGuardian("this node no longer serves the volume".to_owned());
        let spec = GuardianSpec {
            process,
            socket,
            until: self.links.until().ok_or_else(not_active)?,
            kill_after: self.kill_after,
            name: self.resource.clone(),
        };
        guardian::start(&spec).map_err(|error| Fault::NoGuardian(error.to_string()))?;
        // Connecting also sends the guardian the newest deadline, which may have changed since it was started.
        match self.links.add(&spec.socket) {
            true => Ok(()),
            false => Err(Fault::NoGuardian("it does not answer".to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::fd::AsFd;
    use std::path::Path;
    use std::process::Command;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use nix::poll::{PollFd, PollFlags};

    use super::*;
    use crate::workloads::process::start_of;
    use test_common::StandIn;
    use test_common::TestDir;
    use twinblk_host::config::WatchdogMode;
    use twinblk_os::polling::poll_until;

    /// Counts the orders to create the guest.
    struct Counting(Arc<AtomicUsize>);

    const SOCKET: &str = "/run/vm-web.sock";
    const KILL_AFTER: Duration = Duration::from_millis(500);

    impl Backend for Counting {
        fn definition(&self, _: Xml) -> Result<String, Fault> {
            Ok(format!("<disk ><source path='{SOCKET}'/></disk>"))
        }

        fn status(&self) -> Result<DomainStatus, Fault> {
            Ok(DomainState::Off(Ended::Never).into())
        }

        /// Differs from [`Self::status`], so that tests can see which of the two was used.
        fn cached(&self) -> Option<Answer> {
            Some(Answer {
                at: clock::now(),
                status: DomainState::Off(Ended::ByHand).into(),
                definition: self.definition(Xml::Next).ok()?.into(),
            })
        }

        fn logged_end(&self) -> Option<Ended> {
            Some(Ended::ByOthers)
        }

        fn disk_error(&self) -> Result<Option<twinblk_policy::guests::IoErrors>, Fault> {
            Ok(None)
        }

        fn create(&self) -> Result<(), Fault> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Ok(())
        }

        fn resume(&self) -> Result<(), Fault> {
            Ok(())
        }

        fn shutdown(&self) -> Result<(), Fault> {
            Ok(())
        }

        fn destroy(&self) -> Result<(), Fault> {
            Ok(())
        }
    }

    fn driver(guardians: &Path, made: &Arc<AtomicUsize>) -> Driver {
        let dir = guardians.to_owned();
        Driver {
            id: ResourceId::of_name("vm-web"),
            resource: "vm-web".to_owned(),
            hypervisor: Box::new(Counting(Arc::clone(made))),
            matcher: ProcessMatcher::new("web-q35", Path::new(SOCKET)),
            links: Arc::default(),
            guardians: dir.clone(),
            warden: Arc::new(Warden::new(dir.clone(), dir, WatchdogMode::Off, None)),
            kill_after: KILL_AFTER,
            reports: Arc::new(Mailbox::new(1).unwrap()),
            inspection: None,
            build: Build::default(),
            has_huge_pages: false,
            saved_memory: None,
            preserves_crash: false,
            condition: None,
            was_reset: None,
            status: None,
            awaits_end: false,
            stopped: StopMarker::new(guardians, "vm-web"),
            newer_data: Arc::default(),
            room: SharedRoom::default(),
            state: None,
            start_guard: Arc::new(|_, _| Ok(())),
            definition_stamp: None,
        }
    }

    #[test]
    fn the_log_explains_only_an_end_that_this_daemon_has_seen() {
        let dir = TestDir::new("forgotten-end");
        let mut driver = driver(&dir, &Arc::default());
        driver.matcher = ProcessMatcher::new("forgotten-end", Path::new(SOCKET));
        let off = |how| Ok(DomainState::Off(how));
        assert_eq!(driver.probe(false).1.domain, off(Ended::Never));
        let guest = StandIn::start(&dir, "qemu-system-x86_64", &["guest=forgotten-end", SOCKET]);
        assert!(driver.probe(false).0.is_some());
        drop(guest);
        assert_eq!(driver.probe(false).1.domain, off(Ended::ByOthers));
        assert_eq!(driver.probe(false).1.domain, off(Ended::Never));
    }

    /// Story: since a snapshot the guest had written to a file of the other host, which died. `blockcommit` had copied
    /// half of the file into the volume, and the guest booted from that.
    #[test]
    fn no_guest_is_made_from_a_volume_that_lacks_its_newest_data() {
        let dir = TestDir::new("newest-elsewhere");
        let made = Arc::new(AtomicUsize::new(0));
        let mut driver = driver(&dir, &made);
        driver.matcher = ProcessMatcher::new("newest-elsewhere", Path::new(SOCKET));
        let place = "kvm-a, where vda is /images/web.b".to_owned();
        let newer_data = Fault::NewerThere(twinblk_policy::guests::DataPlace::Known(place.clone()));
        driver.newer_data.note("vm-web", Some(place.clone()));
        assert_eq!(driver.probe(false).1.astray, Some(newer_data.clone()));
        assert_eq!(driver.carry_out(GuestAction::Create), Err(newer_data));
        assert_eq!(made.load(Ordering::Relaxed), 0);
        driver.newer_data.note("vm-web", None);
        assert_eq!(driver.probe(false).1.astray, None);
        assert_eq!(driver.carry_out(GuestAction::Create), Ok(()));

        // Somebody starts it all the same. That decides, if this node serves the volume.
        driver.newer_data.note("vm-web", Some(place));
        let _guest = StandIn::start(
            &dir,
            "qemu-system-x86_64",
            &["guest=newest-elsewhere", SOCKET],
        );
        for serves in [false, true] {
            driver.links.set_until(serves.then_some(Instant::NEVER));
            assert!(driver.probe(false).0.is_some());
            assert_eq!(driver.newer_data.place("vm-web").is_none(), serves);
        }
    }

    /// Story: a bug ended the driver of one guest. Nobody noticed until a failover, which could not stop that guest.
    #[test]
    fn a_job_that_panics_is_answered_and_the_next_one_is_done() {
        let dir = TestDir::new("driver-panics");
        let driver = driver(&dir, &Arc::default());
        let reports = Arc::clone(&driver.reports);
        let jobs = driver.start().unwrap();
        // The driver sends no signals: this order stands for any bug.
        let bug = GuestAction::Freeze(ProcessId { pid: 1, start: 0 });
        for (nr, job, fails) in [(0, bug, true), (1, GuestAction::Look, false)] {
            jobs.send((OrderId(nr), job)).unwrap();
            let deadline = clock::now().plus(Duration::from_secs(60));
            let answer = loop {
                if let Some(answer) = reports.drain().pop_front() {
                    break answer;
                }
                assert!(clock::now() < deadline, "no answer to {job:?}");
                let mut fds = [PollFd::new(reports.as_fd(), PollFlags::POLLIN)];
                poll_until(&mut fds, Some(deadline));
            };
            let SupervisorMessage::Job(report) = answer else {
                panic!("not an answer to a job");
            };
            assert_eq!((report.order, report.result.is_err()), (OrderId(nr), fails));
        }
    }

    /// Fifty idle guests need no `virsh` each. But libvirt is asked when it matters, and when the kernel disagrees.
    #[test]
    fn a_glance_asks_nothing_unless_something_has_changed() {
        let dir = TestDir::new("glance");
        let mut driver = driver(&dir, &Arc::default());
        driver.matcher = ProcessMatcher::new("glanced-at", Path::new(SOCKET));
        let (known, asked) = (Ended::ByHand, Ended::Never);
        let mut is_said = |how, glances| {
            let (process, seen) = driver.probe(glances);
            assert_eq!(seen.domain, Ok(DomainState::Off(how)));
            process.is_some()
        };
        assert!(!is_said(known, true));
        assert!(!is_said(asked, false));
        let guest = StandIn::start(&dir, "qemu-system-x86_64", &["guest=glanced-at", SOCKET]);
        assert!(is_said(asked, false));
        assert!(is_said(asked, true), "libvirt has it off, and it runs");
        drop(guest);
        assert!(!is_said(known, true));
    }

    /// Story: the configuration names another domain, and the daemon was killed and started again. The previous guest
    /// still has the disk; a second one would destroy its filesystem.
    #[test]
    fn no_guest_is_made_while_one_of_another_domain_lives() {
        let dir = TestDir::new("other-guest");
        let made = Arc::new(AtomicUsize::new(0));
        let mut driver = driver(&dir, &made);
        let mut web = Command::new("sleep").arg("1000").spawn().unwrap();
        let pid = i32::try_from(web.id()).unwrap();
        let start = start_of(pid).unwrap();
        let guest = ProcessId { pid, start };
        fs::write(socket_of(&dir, "vm-web", guest, KILL_AFTER), "its guardian").unwrap();
        let refused = driver.carry_out(GuestAction::Create);
        assert_eq!(refused, Err(Fault::OtherGuest(pid)));
        assert_eq!(made.load(Ordering::Relaxed), 0);
        web.kill().unwrap();
        web.wait().unwrap();
        assert_eq!(driver.carry_out(GuestAction::Create), Ok(()));
        assert_eq!(made.load(Ordering::Relaxed), 1);
    }
}
