//! A randomised test that a guest (a virtual machine) never runs on two hosts at once, and never resumes with stale
//! memory after the other host has run it.
//!
//! [`World`] has two hosts under one clock. Each has the production [`Guest`] state machine, a fake hypervisor, and a
//! fake *guardian*: the process that kills the guest after the lease has expired, even if the daemon hangs. A seeded
//! generator picks the events: link failures, daemon crashes and hangs, hypervisor errors, failovers and planned moves.
//!
//! The cluster protocol is modelled only by its guarantees. The Primary (`owner`) holds a *lease*, the peer's promise
//! not to take over. The peer takes over only after its own, slightly longer measure of that promise (the *grant*) has
//! expired. An *activation* is one term of a node as Primary. Everything else may happen at any time.
//!
//! The oracle lets each running guest make a numbered write, and fails if a guest has missed another's write. Each
//! [`Mutant`] removes one safety rule, to show that the oracle notices.

use core::time::Duration;

use replicator::types::Instant;

use super::*;
use twinblk_quorum::controller::lease::Timing;

mod migrating;

const TIMING: Timing = Timing::FAST;
const TICK: Duration = Duration::from_millis(10);
const RUNS: u64 = 1_500;
const STEPS: usize = 400;

/// The rule that is left out, which the oracle must notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutant {
    None,
    /// The new Primary starts the guest without waiting for the old one to end.
    NoFence,
    /// Guardians never kill their guests.
    NoGuardian,
    /// A planned move does not wait until the guest has stopped.
    NoStop,
    /// A guest is resumed although it has no guardian.
    RunsUnguarded,
    /// The target of a migration takes its own promotion for the release.
    ReleasesItself,
    /// The next daemon process does not hear that a guest was awaited.
    ForgetsIncoming,
    /// The source takes the exit of its process for the success of the migration.
    TrustsExit,
}

/// xorshift64*: decides the order of events in a run.
struct Rng(u64);

impl Rng {
    fn below(&mut self, sides: u64) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 33) % sides
    }

    fn one_in(&mut self, sides: u64) -> bool {
        self.below(sides) == 0
    }
}

#[derive(Clone, Debug)]
struct Vm {
    id: ProcessId,
    cpu_on: bool,
    frozen: bool,
    /// Until when its guardian lets it run; `None`: it has no guardian.
    guardian: Option<Instant>,
    /// How late that guardian acts: at most what remains of `Timing::effect` plus the start delay.
    late: Duration,
    /// The [`World::writes`] that its memory knows of; `None`: it has not booted yet, and will read them from its disk.
    knows: Option<u64>,
    /// It is the target of a migration.
    is_target: bool,
    /// The kernel is freeing its memory. It never runs again, and no signal ends it sooner.
    is_exiting: bool,
}

impl Vm {
    /// The paused process with this number.
    fn new(number: u64) -> Self {
        Self {
            id: ProcessId {
                pid: 1,
                start: number,
            },
            cpu_on: false,
            frozen: false,
            guardian: None,
            late: TICK * u32::try_from(number * 7 % 19).unwrap(),
            knows: None,
            is_target: false,
            is_exiting: false,
        }
    }
}

struct Host {
    guest: Option<Guest>,
    hangs: bool,
    vm: Option<Vm>,
    /// The order that the hypervisor has, with the number of the daemon process that gave it.
    asked: Option<(u64, OrderId, GuestAction)>,
    /// Number of the current daemon process; it grows with each restart.
    life: u64,
    activation: Option<(u64, PrimaryChange)>,
    activations: u64,
    /// Number of the latest activation in which the Primary changed. A guest from before it has stale memory.
    taken: u64,
    lease: Option<Instant>,
    /// The daemon has learned that the peer is Primary.
    knows_superseded: bool,
    stop: Stop,
    arrival: Arrival,
    /// What the next daemon process will know.
    memo: Memo,
    /// The current daemon process is connected to the guardian.
    linked: bool,
}

impl Host {
    fn kill(&mut self) {
        self.vm.take_if(|vm| !vm.is_exiting);
    }
}

struct World {
    mutant: Mutant,
    now: Instant,
    hosts: [Host; 2],
    owner: usize,
    /// The peer is marked as outdated, so it cannot take over, and the Primary needs no lease.
    solo: bool,
    grant: Instant,
    linked: bool,
    vms: u64,
    /// Counts the moments in which a guest ran.
    writes: u64,
    has_moved: bool,
    has_migrated: bool,
    /// A migrated guest has run while its old process was still exiting.
    has_outrun_exit: bool,
    migration: Option<migrating::Migration>,
    log: Vec<String>,
    wrong: Option<String>,
}

impl World {
    fn new(mutant: Mutant) -> Self {
        let now = Instant(1_000_000_000);
        let host = || Host {
            guest: None,
            hangs: false,
            vm: None,
            asked: None,
            life: 0,
            activation: None,
            activations: 0,
            taken: 0,
            lease: None,
            knows_superseded: false,
            stop: Stop::No,
            arrival: Arrival::None,
            memo: Memo::default(),
            linked: false,
        };
        let mut world = Self {
            mutant,
            now,
            hosts: [host(), host()],
            owner: 0,
            solo: false,
            grant: now.plus(TIMING.grant),
            linked: true,
            vms: 0,
            writes: 0,
            has_moved: false,
            has_migrated: false,
            has_outrun_exit: false,
            migration: None,
            log: Vec::new(),
            wrong: None,
        };
        world.boot(0);
        world.boot(1);
        world
    }

    fn settings(&self) -> GuestSettings {
        let mut timing = GuestTiming::of(&TIMING);
        if self.mutant == Mutant::NoFence {
            timing.start_after = Duration::ZERO;
        }
        GuestSettings {
            starts: true,
            on_demote: vec![
                StopStep::Shutdown(Duration::from_millis(300)),
                StopStep::Destroy,
            ],
            forwards: false,
            timing,
        }
    }

    fn boot(&mut self, node: usize) {
        let settings = self.settings();
        let now = self.now;
        let host = &mut self.hosts[node];
        let mut guest = Guest::new(settings, now);
        host.memo.is_incoming &= self.mutant != Mutant::ForgetsIncoming;
        guest.recall(host.memo);
        host.guest = Some(guest);
        host.arrival = Arrival::None;
        // A daemon looks for guardians left by its predecessor before it does anything else.
        host.linked = host.vm.as_ref().is_some_and(|vm| vm.guardian.is_some());
        (host.hangs, host.life) = (false, host.life + 1);
        (host.activation, host.activations, host.taken, host.lease) = (None, 0, 0, None);
        host.knows_superseded = false;
        host.stop = Stop::No;
    }

    /// Whether the node's daemon is alive and does not hang.
    fn runs(&self, node: usize) -> bool {
        self.hosts[node].guest.is_some() && !self.hosts[node].hangs
    }

    fn activate(&mut self, node: usize, change: PrimaryChange) {
        let now = self.now;
        let host = &mut self.hosts[node];
        host.activations += 1;
        if change != PrimaryChange::None {
            host.taken = host.activations;
        }
        host.activation = Some((host.activations, change));
        host.lease = Some(now);
        self.tell_guardian(node);
    }

    /// Until when the node may serve, as far as it knows itself.
    fn lease_of(&self, node: usize) -> Instant {
        let alone = self.solo && node == self.owner;
        let lease = self.hosts[node].lease.filter(|_| !alone);
        lease.unwrap_or(Instant::NEVER)
    }

    fn tell_guardian(&mut self, node: usize) {
        let until = self.lease_of(node);
        let host = &mut self.hosts[node];
        if let Some(vm) = host
            .vm
            .as_mut()
            .filter(|vm| vm.guardian.is_some() && host.linked)
        {
            vm.guardian = Some(until);
        }
    }

    fn role(&self, node: usize) -> ResourceRole {
        let host = &self.hosts[node];
        match host.activation {
            None => ResourceRole::Secondary {
                superseded: host.knows_superseded,
            },
            Some((number, change)) => ResourceRole::Primary(ActivationFacts {
                number,
                taken: host.taken,
                lossy: false,
                change,
                serves: true,
                lease: Some(self.lease_of(node)).filter(|end| *end < Instant::NEVER),
            }),
        }
    }

    /// Applies one random event. Setting `guest` to `None` crashes the daemon, and `vm` to `None` the guest.
    fn step(&mut self, rng: &mut Rng) {
        let node = usize::try_from(rng.below(2)).unwrap();
        match rng.below(24) {
            0..=7 => {
                for _ in 0..=rng.below(20) {
                    self.tick(rng);
                }
            }
            8..=10 => self.renew(),
            11 => self.linked = rng.one_in(2),
            12 | 13 => self.take_over(),
            14 => self.recover(),
            15 => self.change_in_sync(),
            16 if rng.one_in(3) => self.hosts[node].guest = None,
            17 if self.hosts[node].guest.is_none() => self.boot(node),
            18 => self.hosts[node].hangs = !self.hosts[node].hangs && rng.one_in(2),
            19 if rng.one_in(3) => self.hosts[node].vm = None,
            20 => self.planned_move(),
            _ => {
                self.answer(node, rng, 5);
            }
        }
        for node in 0..2 {
            self.drive(node, |guest, now, out| guest.handle_tick(now, out));
        }
    }

    /// The kernel, the guardians and the daemons' own deadlines.
    fn tick(&mut self, rng: &mut Rng) {
        self.now = self.now.plus(TICK);
        if self.linked && !rng.one_in(8) {
            self.renew();
        }
        if rng.one_in(3) {
            self.take_over();
            self.recover();
        }
        let kill_after = GuestTiming::of(&TIMING).kill_after;
        for node in 0..2 {
            let vm = self.hosts[node].vm.as_ref();
            let over = vm.is_some_and(|vm| {
                let until = vm.guardian.unwrap_or(Instant::NEVER);
                self.now >= until.plus(kill_after).plus(vm.late)
            });
            if over && self.mutant != Mutant::NoGuardian {
                self.hosts[node].kill();
            }
            let known = self.hosts[1 - node].activation.is_some() && self.owner != node;
            if known && self.linked && self.runs(node) {
                self.hosts[node].activation = None;
                self.hosts[node].knows_superseded = true;
            }
            self.drive(node, |guest, now, out| guest.handle_tick(now, out));
            if rng.one_in(2) {
                self.answer(node, rng, 8);
            }
        }
        self.check_oracle();
    }

    fn renew(&mut self) {
        let (owner, peer) = (self.owner, 1 - self.owner);
        if !self.linked || !self.runs(owner) || !self.runs(peer) || self.solo {
            return;
        }
        if self.hosts[owner].activation.is_some() {
            self.hosts[owner].lease = Some(self.now.plus(TIMING.lease));
            self.grant = self.now.plus(TIMING.grant);
            self.tell_guardian(owner);
        }
    }

    fn take_over(&mut self) {
        let peer = 1 - self.owner;
        if self.solo || !self.runs(peer) || self.now < self.grant {
            return;
        }
        self.become_primary(peer, PrimaryChange::Unplanned);
    }

    fn become_primary(&mut self, node: usize, change: PrimaryChange) {
        self.log
            .push(format!("{:?}: {node} is Primary, {change:?}", self.now));
        self.owner = node;
        // A takeover marks the other node as outdated.
        self.solo = change == PrimaryChange::Unplanned;
        self.grant = self.now.plus(TIMING.grant);
        self.hosts[node].knows_superseded = false;
        self.activate(node, change);
    }

    /// Lets the last Primary resume serving after a restart of its daemon.
    fn recover(&mut self) {
        let owner = self.owner;
        if self.runs(owner) && self.hosts[owner].activation.is_none() {
            self.activate(owner, PrimaryChange::None);
        }
    }

    /// Marks the peer as outdated, or as in sync again. The latter makes a lease necessary, and the guardian learns of
    /// that first.
    fn change_in_sync(&mut self) {
        let owner = self.owner;
        let Some(lease) = self.hosts[owner].lease.filter(|_| self.runs(owner)) else {
            return;
        };
        if self.hosts[owner].activation.is_none() {
            return;
        }
        if self.solo && self.linked && self.runs(1 - owner) {
            self.solo = false;
            self.renew();
        } else if !self.solo && self.now < lease {
            self.solo = true;
            self.tell_guardian(owner);
        }
    }

    fn planned_move(&mut self) {
        let (owner, peer) = (self.owner, 1 - self.owner);
        if !self.runs(owner) || !self.runs(peer) || !self.linked || self.solo {
            return;
        }
        if self.hosts[owner].stop == Stop::Migrates {
            return;
        }
        let stopped = self.hosts[owner].guest.as_ref().unwrap().is_stopped();
        if self.hosts[owner].stop == Stop::No {
            self.hosts[owner].stop = Stop::Asked;
            self.drive(owner, |guest, now, out| {
                guest.handle_stop(now, Stop::Asked, out)
            });
        } else if stopped || self.mutant == Mutant::NoStop {
            self.hosts[owner].activation = None;
            self.hosts[owner].stop = Stop::No;
            self.become_primary(peer, PrimaryChange::Planned);
            self.drive(owner, |guest, now, out| {
                guest.handle_stop(now, Stop::No, out)
            });
        }
    }

    /// Lets the hypervisor carry out its order and answer, whether or not the daemon that asked still runs. One answer
    /// in `fails_one_in` is a failure.
    fn answer(&mut self, node: usize, rng: &mut Rng, fails_one_in: u64) {
        let ok = !rng.one_in(fails_one_in);
        let says = !rng.one_in(8);
        let Some((life, id, order)) = self.hosts[node].asked.take() else {
            return;
        };
        let asker_runs = self.runs(node) && self.hosts[node].life == life;
        if matches!(order, GuestAction::Guard(_)) && !asker_runs {
            return;
        }
        let result = if ok {
            self.carry_out(node, order)
        } else {
            Err(Fault::TimedOut)
        };
        if asker_runs {
            let mut seen = self.look(node);
            if !says {
                seen.domain = Err(Fault::TimedOut);
            }
            self.drive(node, |guest, now, out| {
                guest.handle_done(now, id, result, seen, out)
            });
        } else if self.hosts[node].hangs {
            // The daemon hears of it when it stops hanging.
            self.hosts[node].asked = Some((life, id, GuestAction::Look));
        }
    }

    fn carry_out(&mut self, node: usize, order: GuestAction) -> Result<(), Fault> {
        let until = Some(self.lease_of(node));
        let host = &mut self.hosts[node];
        match (order, &mut host.vm) {
            (GuestAction::Create, None) => {
                self.vms += 1;
                host.vm = Some(Vm::new(self.vms));
            }
            (GuestAction::Guard(id), Some(vm)) if vm.id == id && host.activation.is_some() => {
                vm.guardian = until;
                host.linked = true;
            }
            (GuestAction::Resume, Some(vm)) if !vm.is_exiting => vm.cpu_on = true,
            (GuestAction::Destroy, Some(_)) => host.kill(),
            (GuestAction::Look | GuestAction::Glance | GuestAction::Inspect, _) => {}
            (GuestAction::Shutdown, _) => {}
            _ => return Err(Fault::Said("no".to_owned())),
        }
        Ok(())
    }

    fn look(&self, node: usize) -> Seen {
        let vm = self.hosts[node].vm.as_ref();
        Seen {
            process: vm.map(|vm| vm.id),
            domain: Ok(match vm {
                None => DomainState::Off(Ended::Crashed),
                Some(vm) if vm.cpu_on => DomainState::Running,
                Some(_) => DomainState::Paused(PauseReason::Starting),
            }),
            guarded: None,
            astray: None,
            disk_error: None,
        }
    }

    fn drive(
        &mut self,
        node: usize,
        what: impl FnOnce(&mut Guest, Instant, &mut Vec<(OrderId, GuestAction)>),
    ) {
        if !self.runs(node) {
            return;
        }
        let (now, role, arrival) = (self.now, self.role(node), self.hosts[node].arrival);
        let present = self.hosts[node].vm.as_ref().map(|vm| vm.id);
        let mut out = Vec::new();
        let Some(guest) = &mut self.hosts[node].guest else {
            return;
        };
        guest.handle_arrival(now, arrival, &mut out);
        guest.handle_role(now, role, &mut out);
        if let Some(gone) = guest.process().filter(|id| present != Some(*id)) {
            guest.handle_exit(now, gone, &mut out);
        }
        what(guest, now, &mut out);
        self.hosts[node].memo = guest.memo();
        for (id, order) in out {
            self.perform(node, id, order);
        }
    }

    fn perform(&mut self, node: usize, order_id: OrderId, order: GuestAction) {
        let unguarded = self.mutant == Mutant::RunsUnguarded;
        let host = &mut self.hosts[node];
        let vm = host.vm.as_mut();
        match order {
            GuestAction::Freeze(id) => {
                vm.filter(|vm| vm.id == id)
                    .into_iter()
                    .for_each(|vm| vm.frozen = true);
            }
            GuestAction::Thaw(id) => {
                vm.filter(|vm| vm.id == id)
                    .into_iter()
                    .for_each(|vm| vm.frozen = false);
            }
            GuestAction::Kill(id) if vm.is_some_and(|vm| vm.id == id) => host.kill(),
            GuestAction::Kill(_) => {}
            GuestAction::Guard(_) if unguarded => {
                // The mutant claims to have started a guardian.
                let seen = self.look(node);
                self.drive(node, |guest, now, out| {
                    guest.handle_done(now, order_id, Ok(()), seen, out);
                });
            }
            asked => host.asked = Some((host.life, order_id, asked)),
        }
    }

    /// The oracle: each running guest makes a write, and must have seen all earlier writes.
    fn check_oracle(&mut self) {
        let mut vms = self.hosts.iter().filter_map(|host| host.vm.as_ref());
        let lingers = vms.any(|vm| vm.is_exiting);
        let vms = self.hosts.iter_mut().filter_map(|host| host.vm.as_mut());
        for vm in vms.filter(|vm| vm.cpu_on && !vm.frozen) {
            if *vm.knows.get_or_insert(self.writes) != self.writes {
                let wrong = format!(
                    "guest {} runs after another one: {:#?}",
                    vm.id.start, self.log
                );
                self.wrong.get_or_insert(wrong);
            }
            self.writes += 1;
            vm.knows = Some(self.writes);
            self.has_moved |= vm.id.start > 1;
            self.has_migrated |= vm.is_target;
            self.has_outrun_exit |= vm.is_target && lingers;
        }
    }
}

/// Runs one random order of events, with or without live migrations, and returns its end.
fn run(mutant: Mutant, seed: u64, migrates: bool) -> Result<World, String> {
    let mut rng = Rng(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1);
    let mut world = World::new(mutant);
    for _ in 0..STEPS {
        world.step(&mut rng);
        world.check_oracle();
        if migrates {
            world.migrate(&mut rng);
            world.check_oracle();
        }
        if let Some(wrong) = world.wrong {
            return Err(format!("seed {seed}: {wrong}"));
        }
    }
    Ok(world)
}

#[test]
fn a_guest_never_runs_twice_nor_after_its_successor() {
    let moved = (0..RUNS).filter(|seed| match run(Mutant::None, *seed, false) {
        Ok(world) => world.has_moved,
        Err(wrong) => panic!("{wrong}"),
    });
    // A model in which nothing happens would prove nothing.
    let moved = moved.count();
    assert!(moved > 750, "only {moved} runs moved a guest");
}

#[test]
fn every_rule_taken_away_is_noticed() {
    let mutants = [
        Mutant::NoFence,
        Mutant::NoGuardian,
        Mutant::NoStop,
        Mutant::RunsUnguarded,
    ];
    for mutant in mutants {
        // A move that does not wait for the guest does harm in one of a thousand runs: most guests are gone by then.
        let noticed = (0..4 * RUNS).any(|seed| run(mutant, seed, false).is_err());
        assert!(noticed, "{mutant:?}");
    }
}
