//! A model of what runs guests on a host: the hypervisor and the watchdog.
//!
//! The hypervisor takes its time and may hang; signals act at once. The watchdog is fed by the production [`Feeder`], and
//! resets the host if it is not.
//!
//! A service differs: it has its address from the order to resume on, runs only some time later or fails then, answers
//! while it is frozen, and takes a moment to be fenced.

use core::time::Duration;

use replicator::types::{Instant, NodeId};
use twinblk_policy::guests::{
    DomainState, Ended, Fault, Feeder, GuestAction, OrderId, PauseReason, ProcessId, Seen, Step,
    watchdog_timeout,
};

use crate::clock::{MILLIS, SECS, SimTime};
use crate::draws::Whose;
use crate::plan::FaultWhat;
use crate::rng::Stream;
use crate::rows::deed::Trouble;
use crate::world::World;

use super::guardians::Guardian;

/// How long the hypervisor takes for an order.
const ANSWERS_IN: [u64; 2] = [MILLIS, 30 * MILLIS];
/// When the daemon gives up on one that hangs.
const TIMES_OUT_AFTER: u64 = 10 * SECS;
/// How long a guest takes to shut down.
const SHUTS_DOWN_IN: [u64; 2] = [50 * MILLIS, 500 * MILLIS];
/// How long a service takes to start, to fail after that, and to be fenced.
const STARTS_IN: [u64; 2] = [10 * MILLIS, 100 * MILLIS];
const FAILS_AFTER: u64 = 3 * SECS;
const FENCED_IN: u64 = 20 * MILLIS;
/// How long a host is off after a reset.
const RESET_TAKES: u64 = 5 * SECS;

/// What a host has for all its guests.
#[derive(Debug, Default)]
pub(super) struct Host {
    boot_id: u128,
    /// Number of processes of guests that were made.
    processes: u64,
    pub(super) feeder: Option<Feeder>,
    /// When the watchdog resets the host; `None`: it is stopped.
    resets_at: Option<Instant>,
}

/// One guest on one host.
#[derive(Debug, Default)]
pub(super) struct Domain {
    pub(super) vm: Option<Vm>,
    /// How the last process ended; `None`: there was none in this boot.
    ended: Option<Ended>,
    /// The order that the hypervisor has, and when it is done.
    job: Option<(OrderId, GuestAction, SimTime)>,
    /// Why the last keeper of a service has ended before that ran.
    pub(super) start_failure: Option<Fault>,
}

/// The process of a guest.
#[derive(Debug)]
pub(super) struct Vm {
    id: ProcessId,
    pub(super) state: DomainState,
    pub(super) is_frozen: bool,
    pub(super) guardian: Option<Guardian>,
    /// When it will have shut down.
    off_at: Option<SimTime>,
    /// When a service that was told to start runs, and when one that is being fenced is gone.
    up_at: Option<SimTime>,
    fenced_at: Option<SimTime>,
    /// The moments of the guest that its memory knows of; `None`: it will boot.
    pub(super) remembers: Option<u64>,
}

impl Vm {
    /// Whether SIGSTOP or its guardian keeps it from running.
    pub(super) fn is_halted(&self) -> bool {
        self.is_frozen
            || self
                .guardian
                .as_ref()
                .is_some_and(|guardian| guardian.holds)
    }
}

impl Domain {
    pub(super) fn executes(&self) -> bool {
        (self.vm.as_ref()).is_some_and(|vm| {
            vm.state == DomainState::Running && !vm.is_halted() || vm.up_at.is_some()
        })
    }

    pub(super) fn process(&self) -> Option<ProcessId> {
        self.vm.as_ref().map(|vm| vm.id)
    }

    /// The daemon that gave the order is gone.
    pub(super) fn forget_job(&mut self) {
        self.job = None;
    }

    /// A node that is not active says nothing, so the last lease counts.
    pub(super) fn tell_guardian(&mut self, until: Option<Instant>) {
        if let Some((guardian, until)) = self.guardian().zip(until) {
            guardian.guard.renew(until);
        }
    }

    pub(super) fn guardian(&mut self) -> Option<&mut Guardian> {
        self.vm.as_mut()?.guardian.as_mut()
    }

    fn seen(&self, domain: Result<(), Fault>) -> Seen {
        let off = DomainState::Off(self.ended.unwrap_or(Ended::Never));
        Seen {
            process: self.process(),
            domain: domain.map(|()| self.vm.as_ref().map_or(off, |vm| vm.state)),
            guarded: None,
            astray: None,
            disk_error: None,
        }
    }
}

impl World {
    pub(super) fn domain(&mut self, nr: usize, node: NodeId) -> &mut Domain {
        &mut self.stage.guests[nr].domains[node.index()]
    }

    /// Returns whether the host has booted since this was last called. Then nothing is left of its guests.
    pub(super) fn note_boot(&mut self, node: NodeId) -> bool {
        let boot_id = self.nodes[node.index()].boot_id;
        if self.stage.hosts[node.index()].boot_id == boot_id {
            return false;
        }
        let timeout = self.watchdog_timeout(node);
        let host = &mut self.stage.hosts[node.index()];
        (host.boot_id, host.feeder, host.resets_at) = (boot_id, timeout.map(Feeder::new), None);
        self.stage.writers.boot(node);
        for tenant in &mut self.stage.guests {
            tenant.domains[node.index()] = Domain::default();
        }
        true
    }

    /// Whether the host has what it had when its daemon last started: it has not lost its power since.
    pub(super) fn is_same_boot(&self, node: NodeId) -> bool {
        let target = &self.nodes[node.index()];
        target.powered && target.boot_id == self.stage.hosts[node.index()].boot_id
    }

    fn watchdog_timeout(&self, node: NodeId) -> Option<Duration> {
        let seconds = watchdog_timeout(&self.timing_of(node))?;
        (self.stage.setup.watchdog).then(|| Duration::from_secs(seconds.into()))
    }

    /// Makes a paused process.
    pub(super) fn create_vm(&mut self, nr: usize, node: NodeId, why: PauseReason) {
        let host = &mut self.stage.hosts[node.index()];
        host.processes += 1;
        let start = host.processes;
        self.domain(nr, node).start_failure = None;
        self.domain(nr, node).vm = Some(Vm {
            id: ProcessId { pid: 1, start },
            state: DomainState::Paused(why),
            is_frozen: false,
            guardian: None,
            off_at: None,
            up_at: None,
            fenced_at: None,
            // A part of a guest's memory fits no disk.
            remembers: (why == PauseReason::Migration).then_some(u64::MAX),
        });
    }

    pub(super) fn end_vm(&mut self, nr: usize, node: NodeId, how: Ended) {
        let Some(vm) = self.domain(nr, node).vm.take() else {
            return;
        };
        self.domain(nr, node).ended = Some(how);
        (self.trace).say(self.now, || format!("{node:?} guest {nr} ends: {how:?}"));
        if let Some(feeder) = &mut self.stage.hosts[node.index()].feeder {
            feeder.release(vm.id);
        }
    }

    pub(super) fn crash_guests(&mut self, node: NodeId) {
        (0..self.stage.guests.len()).for_each(|nr| self.end_vm(nr, node, Ended::Crashed));
    }

    /// What guardians do when their machine wakes.
    pub(super) fn kill_leased_guests(&mut self, node: NodeId) {
        for nr in 0..self.stage.guests.len() {
            let until = self
                .domain(nr, node)
                .guardian()
                .map(|guardian| guardian.guard.until());
            let is_leased = until.is_some_and(|it| it != Instant::NEVER);
            if is_leased && !self.stage.has_trouble(node, Trouble::NoGuardian) {
                self.kill_vm(nr, node);
            }
        }
    }

    pub(super) fn kill_vm(&mut self, nr: usize, node: NodeId) {
        if self.stage.has_trouble(node, Trouble::Unkillable) {
            return;
        }
        let (is_service, at) = (self.stage.setup.service, self.now.plus(FENCED_IN));
        match &mut self.domain(nr, node).vm {
            Some(vm) if is_service => vm.fenced_at = vm.fenced_at.or(Some(at)),
            _ => self.end_vm(nr, node, Ended::Crashed),
        }
    }

    /// Sends a signal, or gives an order to the hypervisor.
    pub(super) fn perform(&mut self, nr: usize, node: NodeId, id: OrderId, order: GuestAction) {
        let obeys = !self.stage.has_trouble(node, Trouble::Unkillable);
        let vm = self.domain(nr, node).vm.as_mut();
        match order {
            GuestAction::Freeze(process) | GuestAction::Thaw(process) => {
                if let Some(vm) = vm.filter(|vm| vm.id == process && obeys) {
                    vm.is_frozen = order == GuestAction::Freeze(process);
                }
            }
            GuestAction::Kill(process) => {
                if vm.is_some_and(|vm| vm.id == process) {
                    self.fence_vm(nr, node);
                }
            }
            _ => {
                let takes = match self.stage.has_trouble(node, Trouble::Hangs) {
                    true => TIMES_OUT_AFTER,
                    false => self.draw(Whose::Node(node), Stream::Client, ANSWERS_IN),
                };
                self.domain(nr, node).job = Some((id, order, self.now.plus(takes)));
            }
        }
    }

    /// The answer of the hypervisor, if one is due.
    pub(super) fn end_job(
        &mut self,
        nr: usize,
        node: NodeId,
    ) -> Option<(OrderId, Result<(), Fault>, Seen)> {
        let now = self.now;
        let (id, order, _) = self.domain(nr, node).job.take_if(|it| it.2 <= now)?;
        let answers = match self.stage.has_trouble(node, Trouble::Hangs) {
            true => Err(Fault::TimedOut),
            false => Ok(()),
        };
        let result = (answers.clone()).and_then(|()| self.carry_job(nr, node, order));
        let seen = Seen {
            astray: self.wrong_disk(nr, node),
            ..self.domain(nr, node).seen(answers)
        };
        Some((id, result, seen))
    }

    /// What is wrong with the disk of the guest that runs here, or of the one that would be started.
    fn wrong_disk(&self, nr: usize, node: NodeId) -> Option<Fault> {
        let tenant = &self.stage.guests[nr];
        if tenant.newer_there[node.index()] && tenant.domains[node.index()].vm.is_none() {
            let place = twinblk_policy::guests::DataPlace::Known("the other host".into());
            return Some(Fault::NewerThere(place));
        }
        (tenant.snapshot_on == Some(node)).then(|| Fault::BypassesReplication {
            target: "vda".into(),
            file: "/snapshot".into(),
        })
    }

    fn carry_job(&mut self, nr: usize, node: NodeId, order: GuestAction) -> Result<(), Fault> {
        if let Some(fault) = self
            .wrong_disk(nr, node)
            .filter(|_| order == GuestAction::Create)
        {
            return Err(fault);
        }
        let is_service = self.stage.setup.service;
        let starts = is_service || !self.stage.has_trouble(node, Trouble::NoStart);
        let up_at = is_service.then(|| {
            let takes = self.draw(Whose::Node(node), Stream::Client, STARTS_IN);
            self.now.plus(takes)
        });
        let until = self.watch_of(nr, node).and_then(|it| it.until);
        let guardian = until.map(|until| self.new_guardian(node, until));
        let takes = self.draw(Whose::Node(node), Stream::Client, SHUTS_DOWN_IN);
        let off_at = self.now.plus(takes);
        match (order, &mut self.domain(nr, node).vm) {
            (GuestAction::Create, None) if starts => {
                self.create_vm(nr, node, PauseReason::Starting)
            }
            (GuestAction::Guard(id), Some(vm)) if vm.id == id && until.is_some() => {
                vm.guardian = vm.guardian.take().or(guardian);
            }
            (GuestAction::Resume, Some(vm)) if is_service => vm.up_at = vm.up_at.or(up_at),
            (GuestAction::Resume, Some(vm)) => vm.state = DomainState::Running,
            (GuestAction::Shutdown, Some(vm)) => vm.off_at = vm.off_at.or(Some(off_at)),
            (GuestAction::Destroy, Some(_)) => self.kill_vm(nr, node),
            (GuestAction::Look | GuestAction::Glance | GuestAction::Inspect, _) => {}
            _ => return Err(Fault::Said("the hypervisor refuses".into())),
        }
        Ok(())
    }

    /// What the guest and its guardian do by themselves.
    pub(super) fn tend_domain(&mut self, nr: usize, node: NodeId) {
        if self.stage.setup.service {
            self.tend_service(nr, node);
        }
        self.tend_guardian(nr, node);
        let domain = &self.stage.guests[nr].domains[node.index()];
        let Some(vm) = &domain.vm else {
            return;
        };
        if domain.executes() && vm.off_at.is_some_and(|at| at <= self.now) {
            self.end_vm(nr, node, Ended::ByHand);
        }
    }

    /// What a keeper and a fence do. However a service ends, its driver reports a crash.
    fn tend_service(&mut self, nr: usize, node: NodeId) {
        let [no_start, fails] =
            [Trouble::NoStart, Trouble::UnitFails].map(|it| self.stage.has_trouble(node, it));
        let now = self.now;
        let is_due = |at: Option<SimTime>| at.is_some_and(|at| at <= now);
        let domain = self.domain(nr, node);
        let Some(vm) = &mut domain.vm else {
            return;
        };
        let has_failed = fails && is_due(vm.up_at.map(|at| at.plus(FAILS_AFTER)));
        let mut ends = is_due(vm.fenced_at) || !vm.is_frozen && (is_due(vm.off_at) || has_failed);
        if !vm.is_frozen && vm.state != DomainState::Running && is_due(vm.up_at) {
            vm.state = DomainState::Running;
            domain.start_failure = no_start.then(|| Fault::Said("no filesystem".into()));
            ends |= no_start;
        }
        if ends {
            self.end_vm(nr, node, Ended::Crashed);
        }
    }

    pub(super) fn tend_watchdog(&mut self, node: NodeId) {
        let (now, timeout) = (self.local_now(node), self.watchdog_timeout(node));
        let host = &mut self.stage.hosts[node.index()];
        if host.resets_at.take_if(|at| *at <= now).is_some() {
            self.stage.counts.resets += 1;
            self.begin_fault(FaultWhat::Power(node), RESET_TAKES);
            return;
        }
        match host.feeder.as_mut().map(|it| it.look(now)) {
            Some(Step::Start | Step::Feed) => host.resets_at = timeout.map(|it| now.plus(it)),
            Some(Step::Stop) => host.resets_at = None,
            Some(Step::Nothing) | None => {}
        }
    }
}
