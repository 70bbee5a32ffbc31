//! One guest on one node: facts in, orders out.
//!
//! Everything is level-triggered: a fact replaces the older one, then [`Guest::drive`] compares what
//! is with what is wanted. What must not wait for a hypervisor (freeze, thaw, kill) never does.
//!
//! [`Guest`] is made of parts, each in a file of its own. This file has its inputs and what follows from them, `status`
//! the questions that it answers.

mod authority;
mod downtime;
mod memo;
mod migration;
mod orders;
mod probe;
mod process;
mod starts;
mod status;
mod stopping;

use core::time::Duration;

use replicator::types::Instant;

use super::facts::{
    ActivationFacts, Arrival, DomainState, Fault, Fence, Hold, KillReason, Order, OrderId,
    PrimaryChange, ProcessId, ResourceRole, Seen, State, Stop, StopStep,
};
use super::timing::GuestTiming;
use authority::Authority;
use downtime::{Downtime, Exit};
pub use memo::Memo;
use migration::Migration;
use orders::Orders;
use probe::Probe;
use process::{Origin, Process};
pub(super) use starts::CRASH_WINDOW;
use starts::Starts;
pub use starts::{CRASHES_MAX, STARTS_MAX};
pub(super) use status::Need;
use stopping::{Action, Stopping};

/// How often the hypervisor is asked about a guest on the Primary, where its process is watched anyway. The next two
/// are for a node that does not serve, and for when a change is expected.
const LOOK_EVERY: Duration = Duration::from_secs(5);
const LOOK_EVERY_AWAY: Duration = Duration::from_secs(10);
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// Replaces `on-demote` for `stop` and `restart`, which have their own timeout.
const KEEP_ASKING: [StopStep; 1] = [StopStep::Shutdown(Duration::from_secs(3600))];

/// The configuration of a guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuestSettings {
    /// Start it wherever the resource is promoted; otherwise it is only stopped and killed.
    pub starts: bool,
    /// How it is stopped before the resource is given away.
    pub on_demote: Vec<StopStep>,
    /// A guest here may use the resource although the other node serves it (`forward`).
    pub forwards: bool,
    /// Deadlines after the end of a lease, and after a takeover.
    pub timing: GuestTiming,
}

/// What the rest of the node has last said; each is set by the method of [`Guest`] with its name.
#[derive(Clone, Copy, Debug, Default)]
struct Conditions {
    /// The other node is Primary.
    elsewhere: bool,
    /// A tool uses the volume.
    used: bool,
    /// Other guests of this host have to be started first.
    waits: bool,
    /// Guests that it depends on do not run yet.
    held: bool,
    hold: Hold,
    /// Automation is frozen: a guest that ended stays off.
    still: bool,
    /// This node is in standby.
    standby: bool,
    /// This node is moving resources automatically.
    moves: bool,
    /// Its table was added while another node served.
    added_elsewhere: bool,
    /// It is a service.
    is_service: bool,
}

/// The state machine of one guest on one node.
#[derive(Clone, Debug)]
pub struct Guest {
    pub(super) settings: GuestSettings,
    now: Instant,
    conditions: Conditions,
    authority: Authority,
    process: Option<Process>,
    probe: Probe,
    orders: Orders,
    starts: Starts,
    stopping: Stopping,
    downtime: Downtime,
    migration: Migration,
    /// Since when it should run and does not.
    idle_since: Option<Instant>,
}

impl Guest {
    /// A guest of a daemon that has just started: nothing is known yet.
    #[must_use]
    pub fn new(settings: GuestSettings, now: Instant) -> Self {
        Self {
            now,
            conditions: Conditions::default(),
            authority: Authority::new(settings.timing, now),
            process: None,
            probe: Probe::new(now),
            orders: Orders::new(now),
            starts: Starts::default(),
            stopping: Stopping::default(),
            downtime: Downtime::default(),
            migration: Migration::default(),
            idle_since: None,
            settings,
        }
    }

    /// Takes what the previous daemon process knew. To be called before any other input.
    pub fn recall(&mut self, memo: Memo) {
        self.downtime.recall(&memo);
        self.migration.recall(&memo, self.orders.last());
        // It may still appear. If this guest is not started here any more, one that appears was migrated here.
        self.starts.recall(memo.is_made && self.settings.starts);
    }

    // ---- inputs; each appends what follows from it ----

    /// Takes what this node may do with the resource. To be called whenever that has changed, and before each
    /// deadline, since leases are renewed without notice.
    pub fn handle_role(
        &mut self,
        now: Instant,
        role: ResourceRole,
        out: &mut Vec<(OrderId, Order)>,
    ) {
        self.now = self.now.max(now);
        if let Some(activation) = self.authority.set_role(self.now, role) {
            self.begin_activation(activation);
        }
        self.drive(out);
    }

    /// Takes the result of an order to the hypervisor, with a check that was made after it.
    pub fn handle_done(
        &mut self,
        now: Instant,
        order: OrderId,
        result: Result<(), Fault>,
        seen: Seen,
        out: &mut Vec<(OrderId, Order)>,
    ) {
        self.now = self.now.max(now);
        let Some(what) = self.orders.finish(order) else {
            return;
        };
        self.stopping.note_look(order);
        self.note_seen(seen, what);
        let runs = self.probe.has_seen_domain() && self.process.as_ref().is_some_and(Process::runs);
        let stays = runs && self.stopping.has_looked() && self.stopping.stop() != Stop::Migrates;
        self.migration.note_look(order, stays);
        if what == Order::Create && result == Err(Fault::TimedOut) {
            self.starts.note_create_timeout(self.process.is_some());
        }
        self.note_result(what, result);
        self.drive(out);
    }

    /// Notes that a process has ended.
    pub fn handle_exit(
        &mut self,
        now: Instant,
        process: ProcessId,
        out: &mut Vec<(OrderId, Order)>,
    ) {
        self.now = self.now.max(now);
        if self.process.as_ref().is_some_and(|it| it.id() == process) {
            self.note_gone();
        }
        self.drive(out);
    }

    /// Notes that the guest may have connected to its volume again. Without `reconnect-delay` QEMU does that only when
    /// a request has failed, and then the guest is paused until somebody resumes it.
    pub fn handle_reconnect(&mut self, now: Instant, out: &mut Vec<(OrderId, Order)>) {
        self.now = self.now.max(now);
        if self.process.is_some() {
            self.probe.note_reconnect();
            self.drive(out);
        }
    }

    /// Sets how the guest has to be stopped.
    pub fn handle_stop(&mut self, now: Instant, stop: Stop, out: &mut Vec<(OrderId, Order)>) {
        self.now = self.now.max(now);
        if stop == Stop::Migrates {
            self.migration.begin_departure();
        }
        if self.stopping.set(stop, self.orders.last()) {
            self.probe.look_at(self.now);
        }
        self.drive(out);
    }

    /// Like [`Self::handle_stop`], for a request after another one that has ended: nothing is started between the two.
    pub fn handle_next_stop(&mut self, now: Instant, stop: Stop, out: &mut Vec<(OrderId, Order)>) {
        self.stopping.end();
        self.handle_stop(now, stop, out);
    }

    /// Takes how far a migration to this node has come. It may be called again with the same.
    pub fn handle_arrival(
        &mut self,
        now: Instant,
        arrival: Arrival,
        out: &mut Vec<(OrderId, Order)>,
    ) {
        self.now = self.now.max(now);
        if self.migration.set_arrival(arrival, self.orders.last()) {
            self.look_for_incoming();
            self.drive(out);
        }
    }

    /// Acts on deadlines that have come.
    pub fn handle_tick(&mut self, now: Instant, out: &mut Vec<(OrderId, Order)>) {
        self.now = self.now.max(now);
        self.drive(out);
    }

    /// Makes the next check due now, if the guest is configured to be started and the last check says that it cannot be.
    /// Takes effect with the next [`Self::handle_role`].
    pub fn recheck(&mut self) {
        if self.settings.starts && !self.can_start() {
            self.probe.look_by(self.now);
        }
    }

    /// Notes that the hypervisor has started the guest, so that one that was started by hand is guarded at once. Takes
    /// effect with the next [`Self::handle_role`].
    pub fn note_started(&mut self) {
        if self.process.is_none() && !self.is_made() {
            self.probe.note_started();
        }
    }

    /// Sets whether it is kept off. That stops nothing. Takes effect with the next [`Self::handle_role`].
    pub fn set_hold(&mut self, hold: Hold) {
        self.conditions.hold = hold;
        if hold == Hold::Stopped {
            self.starts.reset(false);
        }
    }

    /// Takes an operator's command to start it, however it has ended or failed before. Takes effect with the next
    /// [`Self::handle_role`].
    pub fn request_start(&mut self) {
        if self.process.is_none() {
            self.downtime.reset();
            self.starts.reset(true);
        }
    }

    /// Takes the settings of a changed table, which count from the next start or stop on.
    pub fn reconfigure(&mut self, settings: GuestSettings) {
        self.settings = settings;
    }

    /// Notes that its table was added while another node serves: a process that is here already has never been this
    /// node's guest, and is left alone. To be called before any other input.
    pub fn note_added_elsewhere(&mut self) {
        self.conditions.added_elsewhere = true;
    }

    /// Notes that it is a service. Until that is resumed it has no address and runs nothing, so it is created while it
    /// waits for κ. To be called before any other input.
    pub fn note_service(&mut self) {
        self.conditions.is_service = true;
    }

    /// Sets whether a guest here may use the resource although the other node serves it.
    pub fn set_forwards(&mut self, forwards: bool) {
        self.settings.forwards = forwards;
    }

    /// Sets whether the newest known view names the other node as Primary. Takes effect with the next
    /// [`Self::handle_role`].
    pub fn set_elsewhere(&mut self, elsewhere: bool) {
        if elsewhere && !self.conditions.elsewhere {
            self.probe.note_saved_is_stale();
            self.probe.look_by(self.now.plus(LOOK_AGAIN));
        }
        self.conditions.elsewhere = elsewhere;
        if elsewhere {
            self.note_away();
        }
    }

    /// Sets whether automation is frozen here. Takes effect with the next [`Self::handle_role`], since the known
    /// role may be outdated.
    pub fn set_still(&mut self, still: bool) {
        self.conditions.still = still;
    }

    /// Sets whether this node is in standby. Takes effect with the next [`Self::handle_role`].
    pub fn set_standby(&mut self, standby: bool) {
        self.conditions.standby = standby;
    }

    /// Sets whether this node is moving resources automatically. It moves one after the other, first those whose
    /// guests shut down late. Takes effect with the next [`Self::handle_role`].
    pub fn set_moves(&mut self, moves: bool) {
        self.conditions.moves = moves;
    }

    /// Sets whether its volume is used by a client that came after the guest had ended: a tool. Takes effect with the
    /// next [`Self::handle_role`].
    pub fn set_used(&mut self, used: bool) {
        self.conditions.used = used;
    }

    /// Sets whether guests that go first are still being started here. Takes effect with the next
    /// [`Self::handle_role`].
    pub fn set_waits(&mut self, waits: bool) {
        self.conditions.waits = waits;
    }

    /// Sets whether it has to wait for guests that it depends on. Takes effect with the next [`Self::handle_role`].
    pub fn set_held(&mut self, held: bool) {
        self.conditions.held = held;
    }

    /// Sets what is known about the guest on the other host. Takes effect with the next [`Self::handle_role`], and
    /// must be about the activation that is given there.
    pub fn set_fence(&mut self, fence: &Fence) {
        self.authority.set_fence(fence);
    }

    /// Sets why the process that has ended never came to run, if the driver knows that. Its end then counts as a failed
    /// start, and not as a crash. Takes effect with the next [`Self::handle_done`].
    pub fn set_start_failure(&mut self, fault: Option<Fault>) {
        self.starts.set_late_failure(fault);
    }

    /// Ends the pause before its next try. Takes effect with the next [`Self::handle_role`].
    pub(super) fn note_room(&mut self) {
        self.starts.note_room();
    }

    // ---- facts ----

    fn begin_activation(&mut self, activation: ActivationFacts) {
        // A guest may have been paused because it was without its disk for a moment.
        self.probe.look_by(self.now.plus(LOOK_AGAIN));
        self.look_for_incoming();
        let (has_stop, was_given_up) = (
            self.stopping.stop() != Stop::No,
            self.starts.blocked().is_some(),
        );
        self.downtime.begin_activation(
            activation.change,
            self.conditions.still,
            has_stop,
            was_given_up,
        );
        self.starts.begin_activation();
        // If this node merely steps down and returns, a guest that somebody switched off or works on stays off.
        if activation.change != PrimaryChange::None {
            self.note_away();
        }
        if activation.lossy {
            self.probe.note_saved_is_stale();
        }
        if let Some(process) = &mut self.process {
            process.begin_activation(activation);
        }
    }

    /// Notes that the other node has, or has had, the volume.
    fn note_away(&mut self) {
        self.downtime.note_away(self.process.is_some());
        self.migration.end_departure();
        self.starts.withdraw_request();
    }

    /// Has the guest checked at once if the target of a migration was not found yet: a small guest arrives between
    /// two checks, and is paused until it is found.
    fn look_for_incoming(&mut self) {
        if self.migration.is_receiving() && self.process.is_none() || self.migration.is_abandoned()
        {
            self.probe.look_at(self.now);
        }
    }

    /// Takes the result of a check that was made after the order `after`.
    fn note_seen(&mut self, seen: Seen, after: Order) {
        let is_first_look = !self.probe.has_looked();
        let is_first_answer = self.probe.note_seen(&seen);
        if let Some(process) = &mut self.process {
            process.note_disk_error(seen.disk_error);
        }
        match (seen.process, &mut self.process) {
            (Some(id), Some(known)) if known.id() == id => {
                let was_fresh = known.is_fresh();
                known.note_same(self.now, seen.domain.ok(), seen.guarded);
                // A service takes longer to start than the order to resume it.
                if was_fresh && known.runs() {
                    self.starts.succeed();
                }
            }
            (Some(id), _) => self.adopt(id, seen.domain.ok(), is_first_look, after),
            (None, _) => self.note_no_process(&seen.domain, is_first_answer),
        }
        self.probe.look_at(self.now.plus(self.look_pause()));
    }

    /// Begins to watch a process that was not known yet; `run`: what the hypervisor says, if it has answered.
    fn adopt(
        &mut self,
        id: ProcessId,
        run: Option<DomainState>,
        is_first_look: bool,
        after: Order,
    ) {
        let created_in = self.starts.note_process(after == Order::Create);
        let is_fresh = after == Order::Create || created_in.is_some();
        let born = match self.authority.activation() {
            _ if is_fresh => created_in,
            None if is_first_look && self.conditions.added_elsewhere => None,
            _ if is_first_look => Some(0),
            None if self.settings.forwards => None,
            // A guest does not start without its disk: so on a Secondary, this one had it while this node still served.
            Some(_) | None => Some(self.authority.newest()),
        };
        let origin = match self.migration.is_receiving() {
            true => Origin::Incoming,
            false => Origin::Local,
        };
        self.process = Some(Process::new(self.now, id, origin, born, is_fresh, run));
        self.downtime.note_process(is_first_look);
    }

    /// Notes that the guest does not run; `is_first_answer`: the hypervisor has answered for the first time.
    fn note_no_process(&mut self, domain: &Result<DomainState, Fault>, is_first_answer: bool) {
        self.note_gone();
        if let Ok(DomainState::Off(how)) = *domain
            && is_first_answer
            && how.is_meant()
            && !self.migration.has_ended_it(how)
        {
            let stays = self
                .authority
                .activation()
                .is_none_or(|it| it.change == PrimaryChange::None);
            self.downtime
                .note_earlier_end(self.now, how, stays, self.conditions.standby);
        }
        if self
            .downtime
            .explain(self.now, domain, &self.migration, &self.authority)
        {
            self.starts.note_unexpected_end(self.now);
        }
    }

    /// Handles the end of the process, if there was one; the reason for it decides what becomes of the guest.
    fn note_gone(&mut self) {
        let Some(process) = self.process.take() else {
            return;
        };
        self.probe.look_at(self.now);
        self.probe.end_doubts();
        if process.is_incoming() {
            // It has never been this node's guest.
            return;
        }
        let exit = if self.stopping.awaits_end() {
            Exit::Ordered
        } else if process.killed().is_some() || self.authority.is_outlived(self.now) {
            Exit::Killed
        } else {
            Exit::Unexpected {
                // With frozen automation and no order that waits for its end, the guest stays off: somebody may be
                // working on its disk.
                stays_off: self.conditions.still && self.stopping.stop() == Stop::No,
                was_shutting_down: process.run() == DomainState::ShuttingDown,
            }
        };
        self.downtime
            .note_exit(self.now, exit, self.conditions.standby);
    }

    fn note_result(&mut self, what: Order, result: Result<(), Fault>) {
        let now = self.now;
        match (what, result, &mut self.process) {
            (Order::Forget, Ok(()), _) => self.probe.note_forgotten(),
            // The hypervisor reports the guest's state, but not what its disk is.
            (Order::Inspect, Err(_), Some(_)) if self.probe.has_seen_domain() => {
                self.stopping.fail()
            }
            (Order::Forget, Err(_), _) => self.probe.look_at(now.plus(LOOK_EVERY_AWAY)),
            (Order::Create, result, None) => {
                let fault = result.err().unwrap_or(Fault::OtherDisk);
                self.starts.fail(now, fault, self.probe.is_silent());
            }
            (Order::Guard(id), result, Some(process)) if process.id() == id => {
                process.note_guard(now, result)
            }
            (Order::Resume, result, Some(process)) => {
                process.note_resume(now);
                if result.is_ok() && process.runs() {
                    self.starts.succeed();
                }
            }
            (Order::Shutdown, result, Some(_)) => self.stopping.note_asked(now, result.is_ok()),
            // The hypervisor failed: end this step now, so that the process is killed.
            (Order::Destroy, Err(_), Some(_)) => self.stopping.end_step(now),
            _ => {}
        }
    }

    fn look_pause(&self) -> Duration {
        let changing = self.process.as_ref().is_some_and(|it| !it.runs());
        match self.authority.activation() {
            // An order to stop waits for a check that is made after it.
            _ if self.stopping.awaits_look() => Duration::ZERO,
            // So does the start of a guest after a migration that was given up.
            _ if self.migration.is_abandoned() => Duration::ZERO,
            _ if self.migration.is_receiving() => LOOK_AGAIN,
            _ if changing || self.downtime.is_unexplained() => LOOK_AGAIN,
            // Somebody may start the guest with its old saved memory.
            _ if self.probe.must_forget() => LOOK_AGAIN,
            Some(_) => LOOK_EVERY,
            None if self.probe.has_missed_once() => LOOK_EVERY,
            None => LOOK_EVERY_AWAY,
        }
    }

    // ---- what follows ----

    fn drive(&mut self, out: &mut Vec<(OrderId, Order)>) {
        // On a node that does not serve, it may be migrating in, and is paused until all of it is there.
        let is_idle = self.authority.is_primary()
            && matches!(
                self.state(),
                State::Paused(_) | State::Starting | State::WaitingForDisk
            );
        self.idle_since = is_idle.then(|| self.idle_since.unwrap_or(self.now));
        // A guest that is being created has its disk open, too.
        let is_used = self.conditions.used && !self.is_made() && self.process.is_none();
        self.downtime
            .note_use(self.now, is_used, self.starts.blocked().is_some());
        if self.conditions.moves {
            self.downtime.put_off_restart(self.now);
        }
        self.take_over_incoming();
        self.drive_signals(out);
        if self.orders.is_idle() {
            match self.stopping.stop() {
                Stop::No => self.drive_run(out),
                // It needs its guardian for as long as it runs here.
                Stop::Migrates if self.process.is_some() => self.drive_run(out),
                _ => self.drive_stop(out),
            }
        }
        if self.orders.is_idle() {
            self.drive_looks(out);
        }
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// Makes a process that was released this node's guest.
    fn take_over_incoming(&mut self) {
        if let Some(activation) = self.authority.activation()
            && self.migration.is_released_for(activation)
            && self
                .process
                .as_mut()
                .is_some_and(|it| it.arrive(activation.number))
        {
            self.migration.end_reception();
            // Its predecessor is known to have ended.
            self.authority.lift_fence(self.now);
        }
    }

    /// Kills, freezes and thaws: these never wait for the hypervisor.
    fn drive_signals(&mut self, out: &mut Vec<(OrderId, Order)>) {
        if let Some(why) = self.process.as_ref().and_then(|it| self.must_die(it)) {
            self.kill(why, out);
        }
        if let Some(process) = &mut self.process {
            let must_freeze = self.authority.must_freeze(self.now) && !process.is_foreign();
            if let Some(order) = process.set_frozen(must_freeze) {
                self.orders.signal(order, out);
            }
        }
    }

    fn must_die(&self, process: &Process) -> Option<KillReason> {
        if process.is_incoming() {
            // If it runs, somebody has started or resumed it by hand.
            let is_abandoned =
                !self.migration.is_awaited() || process.runs() || process.killed().is_some();
            return is_abandoned.then_some(KillReason::Abandoned);
        }
        let by_lease = self.authority.kill_reason(self.now, process.born()?);
        by_lease.or((self.stopping.stop() == Stop::Forced).then_some(KillReason::Forced))
    }

    fn kill(&mut self, why: KillReason, out: &mut Vec<(OrderId, Order)>) {
        if let Some(order) = self.process.as_mut().and_then(|it| it.kill(self.now, why)) {
            self.orders.signal(order, out);
        }
    }

    fn drive_run(&mut self, out: &mut Vec<(OrderId, Order)>) {
        let Some(activation) = self.authority.activation() else {
            return;
        };
        let (now, may_run) = (self.now, self.authority.may_run(self.now));
        // Not a guest: libvirt's hooks and devices are at work as soon as it is created.
        let may_create = may_run || self.conditions.is_service && self.authority.gate_is_open(now);
        let may_resume = may_run && !self.is_created_early();
        let starts = self.is_started_here();
        match &mut self.process {
            Some(process) if !process.takes_orders(now) => {}
            Some(process) if !process.is_guarded() => {
                self.orders.ask(Order::Guard(process.id()), out)
            }
            Some(process) if process.is_incoming() => {}
            // If it went on after its last page was sent, the target's memory would be outdated.
            Some(_) if self.stopping.stop() == Stop::Migrates => {}
            Some(process) => {
                let departs = self.migration.departs();
                if may_resume && process.begin_resume(now, starts, departs) {
                    self.probe.end_doubts();
                    self.orders.ask(Order::Resume, out);
                }
            }
            None if may_create => self.drive_start(activation, out),
            None => {}
        }
    }

    /// Starts a guest that is off on the Primary and may be created, if that is due.
    fn drive_start(&mut self, activation: ActivationFacts, out: &mut Vec<(OrderId, Order)>) {
        let waits = self.starts.pauses(self.now) || self.downtime.holds_back(self.now);
        let wanted = self.is_started_here()
            && !self.is_left_off()
            && !self.may_have_incoming()
            && !self.authority.is_fence_owed()
            && self.is_its_turn()
            && !self.conditions.held
            && (self.starts.blocked().is_none() || self.is_tried_on());
        // Somebody may have switched it off before this daemon started, which only the hypervisor knows.
        let known = self.probe.has_answer() || activation.change != PrimaryChange::None;
        if known && self.probe.has_looked() && wanted && !waits {
            self.downtime.note_start();
            self.starts.begin(activation.number);
            self.orders.ask(Order::Create, out);
        }
    }

    fn drive_stop(&mut self, out: &mut Vec<(OrderId, Order)>) {
        let is_ours = |it: &Process| !it.is_foreign() && it.killed().is_none();
        if !self.process.as_ref().is_some_and(is_ours) {
            return;
        }
        let hold = self.conditions.hold;
        // What it has written past the mirror matters only if the resource leaves.
        let is_astray = self.probe.astray().is_some() && hold == Hold::None;
        let steps = match hold != Hold::None && self.stopping.stop() == Stop::Wished {
            true => &KEEP_ASKING[..],
            false => &self.settings.on_demote[..],
        };
        match self.stopping.next_action(self.now, steps, is_astray) {
            Some(Action::Inspect) => self.orders.ask(Order::Inspect, out),
            Some(Action::Shutdown) => {
                // If it follows `stop` too late, it counts as switched off by hand.
                if hold != Hold::Stopped {
                    self.downtime.note_asked_to_go(self.now);
                }
                self.orders.ask(Order::Shutdown, out);
            }
            Some(Action::Destroy) => self.orders.ask(Order::Destroy, out),
            Some(Action::Kill) => self.kill(KillReason::Forced, out),
            None => {}
        }
    }

    fn drive_looks(&mut self, out: &mut Vec<(OrderId, Order)>) {
        if self.probe.take_doubt() {
            self.orders.ask(Order::Look, out);
        } else if self.probe.is_due(self.now) {
            let order = match self.is_settled() {
                _ if self.probe.must_forget() && self.process.is_none() => Order::Forget,
                true => Order::Glance,
                false => Order::Look,
            };
            self.orders.ask(order, out);
        }
    }

    fn check_invariants(&self) {
        self.authority.check_invariants();
        self.probe.check_invariants();
        self.orders.check_invariants();
        self.starts.check_invariants();
        self.downtime.check_invariants(self.process.is_some());
        if let Some(process) = &self.process {
            process.check_invariants();
            assert!(self.probe.has_answer());
            let is_spared = self.must_die(process).is_some() && process.killed().is_none();
            assert!(!is_spared, "a guest may run on two hosts");
        }
    }
}
