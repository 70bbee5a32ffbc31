//! Scenario tests of the state machine that starts, stops, freezes and kills a guest (a virtual machine) on one of two
//! hosts with replicated disks. This file has the harness and the basic cases; the submodules have one subject each.
//!
//! `Host` wraps one `Guest` state machine in a fake clock and hypervisor: `becomes` sets the node's role, `wait`
//! advances time, `ends` ends the guest's process, and `answers` asserts which order (an action for the hypervisor) is
//! pending and completes it. `GuestAction::Look` is a probe of the guest's state. Freeze, thaw and kill are collected in
//! `signals`.
//!
//! An *activation* is one term of the node as Primary, which serves the disks. Its *lease* is the peer's promise not to
//! take over. A *guardian* is the process that kills the guest after the lease has expired. A "Scenario" comment
//! describes the situation, and often the wrong outcome that the test rules out.

use core::time::Duration;

use replicator::types::Instant;

use super::condition::Condition;
use super::*;
use twinblk_quorum::controller::lease::Timing;

const SECOND: Duration = Duration::from_secs(1);

mod conditions;
mod exits;
mod fencing;
mod freezing;
mod migrating;
mod pausing;
mod restarting;
mod room;
mod starting;
mod stopping;

/// A guest's state machine on a scripted host. Each order to the hypervisor stays pending until the test answers it.
struct Host {
    guest: Guest,
    now: Instant,
    vm: Option<ProcessId>,
    domain: DomainState,
    /// What a check finds beyond `domain`.
    condition: Option<Condition>,
    /// Number of guest processes created so far.
    made: u64,
    /// Whether a check finds its guardian; `None`: that is not checked.
    guardian: Option<bool>,
    /// What a check finds behind its disk instead of the resource.
    astray: Option<Fault>,
    asked: Option<(OrderId, GuestAction)>,
    signals: Vec<GuestAction>,
    /// Number of `GuestAction::Glance` orders: routine probes on which no decision depends.
    glances: u32,
}

impl Host {
    fn new(starts: bool) -> Self {
        Self::with(|settings| settings.starts = starts)
    }

    fn with(adjust: impl FnOnce(&mut GuestSettings)) -> Self {
        let mut settings = GuestSettings {
            starts: true,
            on_demote: vec![StopStep::Shutdown(60 * SECOND), StopStep::Destroy],
            forwards: false,
            timing: GuestTiming::of(&Timing::DEFAULT),
        };
        adjust(&mut settings);
        let now = Instant(1_000_000_000_000);
        let mut host = Self {
            guest: Guest::new(settings, now),
            now,
            vm: None,
            domain: DomainState::Off(Ended::Never),
            condition: None,
            made: 0,
            guardian: None,
            astray: None,
            asked: None,
            signals: Vec::new(),
            glances: 0,
        };
        host.tell(|guest, now, out| guest.handle_tick(now, out));
        host
    }

    /// A Primary whose first check has found no guest.
    fn primary(change: PrimaryChange) -> Self {
        let mut host = Self::new(true);
        host.answers(GuestAction::Look);
        host.becomes(activation(1, change, None));
        host
    }

    /// The guest runs and is guarded.
    fn running() -> Self {
        let mut host = Self::primary(PrimaryChange::Planned);
        host.starts();
        host
    }

    /// The same host after its daemon was restarted.
    fn restarted(&self) -> Self {
        let mut next = Self::new(true);
        next.guest.recall(self.guest.memo());
        next.guest.recall_exits(self.guest.exit_memo());
        (next.now, next.vm, next.domain) = (self.now, self.vm, self.domain);
        next.made = self.made;
        next
    }

    fn starts(&mut self) {
        self.answers(GuestAction::Create);
        let vm = self.vm.unwrap();
        self.answers(GuestAction::Guard(vm));
        self.answers(GuestAction::Resume);
        assert_eq!(self.guest.state(), State::Running { unguarded: None });
    }

    fn tell(&mut self, what: impl FnOnce(&mut Guest, Instant, &mut Vec<(OrderId, GuestAction)>)) {
        let mut out = Vec::new();
        what(&mut self.guest, self.now, &mut out);
        self.take(out);
    }

    fn take(&mut self, orders: Vec<(OrderId, GuestAction)>) {
        for (id, order) in orders {
            match order {
                GuestAction::Freeze(_) | GuestAction::Thaw(_) | GuestAction::Kill(_) => {
                    self.signals.push(order)
                }
                asked => {
                    assert_eq!(self.asked, None, "one at a time");
                    self.glances += u32::from(asked == GuestAction::Glance);
                    // A `Glance` is only counted, and otherwise treated like a `Look`.
                    let asked = match asked {
                        GuestAction::Glance => GuestAction::Look,
                        asked => asked,
                    };
                    self.asked = Some((id, asked));
                }
            }
        }
        // Answered at once, with the state as it is.
        if let Some((id, _)) = self
            .asked
            .take_if(|(_, asked)| *asked == GuestAction::Inspect)
        {
            let (seen, mut out) = (self.seen(), Vec::new());
            self.guest.set_condition(self.condition);
            self.guest.handle_done(self.now, id, Ok(()), seen, &mut out);
            self.take(out);
        }
    }

    fn seen(&self) -> Seen {
        Seen {
            process: self.vm,
            domain: Ok(self.domain),
            guarded: self.guardian,
            astray: self.astray.clone(),
            disk_error: None,
        }
    }

    fn becomes(&mut self, role: ResourceRole) {
        self.tell(|guest, now, out| guest.handle_role(now, role, out));
    }

    fn wait(&mut self, time: Duration) {
        self.now = self.now.plus(time);
        self.tell(|guest, now, out| guest.handle_tick(now, out));
    }

    #[track_caller]
    fn answers_with(&mut self, order: GuestAction, result: Result<(), Fault>) {
        let asked = self.asked.take();
        let Some((id, _)) = asked.filter(|(_, asked)| *asked == order) else {
            panic!(
                "{asked:?} was asked, not {order:?}; {:?}",
                self.guest.state()
            );
        };
        if result.is_ok() {
            match order {
                GuestAction::Create => {
                    self.made += 1;
                    self.vm = Some(ProcessId {
                        pid: 7,
                        start: self.made,
                    });
                    // libvirt reports this in the same way as a pause by somebody.
                    self.domain = DomainState::Paused(PauseReason::Other);
                }
                GuestAction::Resume => (self.domain, self.condition) = (DomainState::Running, None),
                GuestAction::Destroy => self.ends(Ended::ByHand),
                _ => {}
            }
        }
        let seen = self.seen();
        self.guest.set_condition(self.condition);
        self.tell(|guest, now, out| guest.handle_done(now, id, result, seen, out));
    }

    #[track_caller]
    fn answers(&mut self, order: GuestAction) {
        self.answers_with(order, Ok(()));
    }

    fn ends(&mut self, how: Ended) {
        (self.domain, self.condition) = (DomainState::Off(how), None);
        if let Some(gone) = self.vm.take() {
            self.tell(|guest, now, out| guest.handle_exit(now, gone, out));
        }
    }

    fn took_signals(&mut self) -> Vec<GuestAction> {
        core::mem::take(&mut self.signals)
    }
}

fn activation(number: u64, change: PrimaryChange, lease: Option<Instant>) -> ResourceRole {
    let taken = if change == PrimaryChange::None {
        0
    } else {
        number
    };
    ResourceRole::Primary(ActivationFacts {
        number,
        taken,
        lossy: false,
        change,
        serves: true,
        lease,
    })
}

const SUPERSEDED: ResourceRole = ResourceRole::Secondary { superseded: true };
const INACTIVE: ResourceRole = ResourceRole::Secondary { superseded: false };

/// The other host was lost. Its guest may still run for the start delay, so the guest here waits that long.
#[test]
fn after_a_takeover_the_guest_waits_for_the_fence() {
    let mut host = Host::primary(PrimaryChange::Unplanned);
    assert!(matches!(host.guest.state(), State::WaitingForFence { .. }));
    host.wait(SECOND);
    // Until the start delay has ended, the state machine only probes.
    host.answers(GuestAction::Look);
    assert_eq!(host.asked, None);
    host.wait(SECOND / 10);
    host.starts();
}

/// The hypervisor's listing of all guests (`GuestAction::Glance`) suffices for a guest in a steady state, but not after an
/// exit or a stop request.
#[test]
fn a_guest_is_only_glanced_at_while_nothing_depends_on_it() {
    let mut host = Host::running();
    let check = |host: &mut Host, glances| {
        host.answers(GuestAction::Look);
        assert_eq!(core::mem::take(&mut host.glances), glances);
    };
    host.glances = 0;
    host.wait(5 * SECOND);
    check(&mut host, 1);
    host.ends(Ended::ByHand);
    check(&mut host, 0);
    host.wait(5 * SECOND);
    check(&mut host, 1);
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Asked, out));
    check(&mut host, 0);
    assert!(host.guest.is_stopped());
}

/// The other host stopped its guest and handed the resource over, so there is nothing to wait for.
#[test]
fn after_an_orderly_change_the_guest_starts_at_once() {
    let mut host = Host::primary(PrimaryChange::Planned);
    host.starts();
}

/// Scenario: a backup took an external snapshot and never committed it. From then on the guest writes to a file on its
/// host. Weeks later it comes back to that host, and would start from the old file over the new volume.
#[test]
fn a_guest_beside_the_mirror_is_told_of_and_never_started() {
    let past = || Fault::BypassesReplication {
        target: "vda".to_owned(),
        file: "/images/web.b".to_owned(),
    };
    let mut host = Host::running();
    assert!(host.guest.can_start());
    host.astray = Some(past());
    host.wait(5 * SECOND);
    host.answers(GuestAction::Look);
    assert_eq!(host.guest.state(), State::Unmirrored(past()));
    assert!(!host.guest.can_start(), "nor is it given away by itself");
    // Its guardian was killed, and cannot be started again for a while.
    host.guardian = Some(false);
    host.wait(5 * SECOND);
    host.answers(GuestAction::Look);
    let guard = GuestAction::Guard(host.vm.unwrap());
    host.answers_with(guard, Err(Fault::NoGuardian("no memory".to_owned())));
    assert_eq!(host.guest.state(), State::Unmirrored(past()));
    host.guardian = None;
    host.wait(5 * SECOND);
    host.answers(guard);
    host.astray = None;
    host.wait(5 * SECOND);
    host.answers(GuestAction::Look);
    assert_eq!(host.guest.state(), State::Running { unguarded: None });

    // A backup begins, and within a minute somebody wants to give the resource away.
    host.astray = Some(past());
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Asked, out));
    assert_eq!((host.guest.state(), host.asked), (State::StopFailed, None));
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Forced, out));
    assert_eq!(host.took_signals().len(), 1);

    // The hypervisor was restarting at the last check, and is back.
    let mut host = Host::running();
    host.wait(5 * SECOND);
    let (look, _) = host.asked.take().unwrap();
    let domain = Err(Fault::TimedOut);
    let seen = Seen {
        domain,
        ..host.seen()
    };
    host.tell(|guest, now, out| guest.handle_done(now, look, Ok(()), seen, out));
    host.astray = Some(past());
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Asked, out));
    assert_eq!((host.guest.state(), host.asked), (State::StopFailed, None));

    let mut host = Host::primary(PrimaryChange::Planned);
    host.astray = Some(past());
    host.answers_with(GuestAction::Create, Err(past()));
    let blocked = State::Blocked(Blocked::StartFailed(past()));
    assert_eq!(host.guest.state(), blocked, "after one try");
    host.wait(60 * SECOND);
    host.answers(GuestAction::Look);
    assert_eq!((host.asked, host.made), (None, 0));
}

/// Scenario: since a snapshot the guest had written to a file of the other host, which died. Here the volume was weeks
/// old, and the guest booted from it. Now somebody has to decide that.
#[test]
fn a_guest_that_has_newer_data_elsewhere_is_started_by_people_alone() {
    let newer = || {
        Fault::NewerThere(DataPlace::Known(
            "kvm-a, where vda is /images/web.b".to_owned(),
        ))
    };
    let mut host = Host::new(true);
    host.astray = Some(newer());
    host.answers(GuestAction::Look);
    assert!(
        !host.guest.can_start(),
        "the other host hears that before it moves anything"
    );
    host.becomes(activation(1, PrimaryChange::Planned, None));
    host.answers_with(GuestAction::Create, Err(newer()));
    let blocked = State::Blocked(Blocked::StartFailed(newer()));
    assert_eq!(host.guest.state(), blocked, "after one try");
    host.wait(600 * SECOND);
    host.answers(GuestAction::Look);
    assert_eq!((host.asked, host.made), (None, 0));

    let vm = ProcessId { pid: 9, start: 9 };
    (host.vm, host.domain, host.astray) = (Some(vm), DomainState::Running, None);
    host.wait(5 * SECOND);
    host.answers(GuestAction::Look);
    host.answers(GuestAction::Guard(vm));
    assert_eq!(host.guest.state(), State::Running { unguarded: None });

    // A guest that is never started automatically (`on-failover = "leave"`).
    let mut host = Host::new(false);
    host.astray = Some(newer());
    host.answers(GuestAction::Look);
    host.becomes(activation(1, PrimaryChange::Unplanned, None));
    assert_eq!(host.guest.state(), blocked, "and people are told");
}

/// A guest never runs unguarded: it is created paused, and stays so while it has no guardian.
#[test]
fn a_guest_without_a_guardian_stays_paused() {
    let mut host = Host::primary(PrimaryChange::Planned);
    host.answers(GuestAction::Create);
    let vm = host.vm.unwrap();
    host.answers_with(
        GuestAction::Guard(vm),
        Err(Fault::NoGuardian("no memory".to_owned())),
    );
    assert_eq!(host.asked, None);
    assert!(matches!(host.guest.state(), State::WaitingToRetry { .. }));
    host.wait(5 * SECOND);
    host.answers(GuestAction::Guard(vm));
    host.answers(GuestAction::Resume);
}

/// A short silence of the peer is not noticed, and a longer one freezes the guest. A lease that returns thaws it, and
/// one that stays away for as long as the successor waits kills it.
#[test]
fn a_lost_lease_freezes_then_kills_and_one_that_returns_thaws() {
    let mut host = Host::running();
    let vm = host.vm.unwrap();
    let end = host.now.plus(SECOND);
    host.becomes(activation(1, PrimaryChange::Planned, Some(end)));
    host.wait(SECOND * 12 / 10);
    assert_eq!(host.took_signals(), []);
    host.wait(SECOND / 10);
    assert_eq!(host.took_signals(), [GuestAction::Freeze(vm)]);
    assert_eq!(host.guest.state(), State::Frozen);
    let end = host.now.plus(SECOND);
    host.becomes(activation(1, PrimaryChange::Planned, Some(end)));
    assert_eq!(host.took_signals(), [GuestAction::Thaw(vm)]);
    host.wait(SECOND * 15 / 10);
    assert_eq!(host.took_signals(), [GuestAction::Kill(vm)]);
    assert_eq!(host.guest.state(), State::Killing(KillReason::LeaseOver));
}

/// libvirt hangs with an order that it was given; signals do not wait behind it.
#[test]
fn a_hung_hypervisor_delays_no_kill() {
    let mut host = Host::running();
    let vm = host.vm.unwrap();
    host.wait(6 * SECOND);
    assert!(
        matches!(host.asked, Some((_, GuestAction::Look))),
        "and no answer"
    );
    host.becomes(SUPERSEDED);
    assert_eq!(host.took_signals(), [GuestAction::Kill(vm)]);
}

/// Both outcomes of `secondary`: the guest shuts down when asked, or is ended after its time.
#[test]
fn an_order_stops_the_guest_as_configured() {
    let mut host = Host::running();
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Asked, out));
    host.answers(GuestAction::Shutdown);
    assert!(!host.guest.is_stopped());
    host.ends(Ended::ByHand);
    assert!(host.guest.is_stopped());
    host.answers(GuestAction::Look);
    host.wait(10 * SECOND);
    assert!(
        !matches!(host.asked, Some((_, GuestAction::Create))),
        "it stays off"
    );

    let mut host = Host::running();
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Asked, out));
    host.answers(GuestAction::Shutdown);
    host.wait(60 * SECOND);
    host.answers(GuestAction::Destroy);
    assert!(host.guest.is_stopped());
}

/// `destroy` has to succeed: if the hypervisor cannot do it, the kernel does.
#[test]
fn a_destroy_that_fails_becomes_a_kill() {
    let mut host = Host::running();
    let vm = host.vm.unwrap();
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Asked, out));
    host.answers(GuestAction::Shutdown);
    host.wait(60 * SECOND);
    host.answers_with(GuestAction::Destroy, Err(Fault::TimedOut));
    assert_eq!(host.took_signals(), [GuestAction::Kill(vm)]);
}

/// The command was refused after all: the guest that it stopped starts again.
#[test]
fn a_guest_stopped_for_nothing_starts_again() {
    let mut host = Host::running();
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Asked, out));
    host.answers(GuestAction::Shutdown);
    host.ends(Ended::ByHand);
    host.answers(GuestAction::Look);
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::No, out));
    host.starts();
}

/// A crash of the guest is no failover: it is started again here, but not for ever.
#[test]
fn a_guest_that_crashes_is_started_here_until_it_flaps() {
    let mut host = Host::running();
    for _ in 0..CRASHES_MAX {
        host.ends(Ended::Crashed);
        host.answers(GuestAction::Look);
        host.starts();
    }
    host.ends(Ended::Crashed);
    host.answers(GuestAction::Look);
    assert_eq!(host.guest.state(), State::Blocked(Blocked::Flapping));
}

/// Scenario: each backup of the host stopped the daemon for some seconds. The guardian killed the guest, as it should,
/// but the lease was back before the daemon looked. The fourth time, the guest stayed off as one that keeps crashing.
#[test]
fn a_guest_that_was_killed_while_the_daemon_was_stopped_has_not_crashed() {
    let mut host = Host::running();
    let leased = |host: &Host| {
        let end = host.now.plus(SECOND);
        activation(1, PrimaryChange::Planned, Some(end))
    };
    for _ in 0..=CRASHES_MAX {
        host.becomes(leased(&host));
        host.now = host.now.plus(5 * SECOND);
        host.becomes(leased(&host));
        host.ends(Ended::Crashed);
        host.answers(GuestAction::Look);
        host.starts();
    }
}

/// Automation is frozen: a guest that dies stays off, one whose volume was promoted by hand starts.
#[test]
fn a_frozen_node_starts_no_guest_again_but_what_an_order_brings() {
    let mut host = Host::running();
    host.guest.set_automation_frozen(true);
    host.ends(Ended::Crashed);
    host.answers(GuestAction::Look);
    assert_eq!(host.guest.state(), State::Ended);
    assert_eq!(host.asked, None);
    host.becomes(ResourceRole::Secondary { superseded: false });
    host.becomes(activation(2, PrimaryChange::Planned, None));
    host.starts();
    host.ends(Ended::Crashed);
    host.answers(GuestAction::Look);
    assert_eq!(host.guest.state(), State::Ended);
    // Resuming as Primary, or a restart of the daemon, is no operator's command.
    host.becomes(ResourceRole::Secondary { superseded: false });
    host.becomes(activation(3, PrimaryChange::None, None));
    assert_eq!(host.guest.state(), State::Ended);
    host.becomes(activation(4, PrimaryChange::Planned, None));
    host.starts();
}

/// It was switched off from within, or by its administrator: that was intended.
#[test]
fn a_guest_that_was_switched_off_stays_off() {
    let mut host = Host::running();
    host.ends(Ended::ByHand);
    host.answers(GuestAction::Look);
    assert_eq!(host.guest.state(), State::OffByHand);
    host.wait(20 * SECOND);
    host.answers(GuestAction::Look);
    assert_eq!(host.asked, None);
}

/// A daemon that is started again finds its guest, guards it, and neither creates a second one nor pauses it.
#[test]
fn a_guest_that_runs_already_is_adopted() {
    let mut host = Host::new(true);
    let vm = ProcessId { pid: 9, start: 9 };
    (host.vm, host.domain) = (Some(vm), DomainState::Running);
    host.answers(GuestAction::Look);
    assert_eq!(host.took_signals(), [], "the peer may have taken over");
    host.becomes(activation(1, PrimaryChange::None, None));
    host.answers(GuestAction::Guard(vm));
    assert_eq!(host.guest.state(), State::Running { unguarded: None });
    // The previous daemon process may have been killed while the guest was frozen.
    assert_eq!(host.took_signals(), [GuestAction::Thaw(vm)]);
}

/// A guardian that died is missed at the next check, and another one is started.
#[test]
fn a_guest_gets_another_guardian_when_its_own_died() {
    let mut host = Host::new(true);
    let vm = ProcessId { pid: 9, start: 9 };
    (host.vm, host.domain) = (Some(vm), DomainState::Running);
    host.answers(GuestAction::Look);
    host.becomes(activation(1, PrimaryChange::None, None));
    host.guardian = Some(true);
    host.answers(GuestAction::Guard(vm));
    host.wait(20 * SECOND);
    host.guardian = Some(false);
    host.answers(GuestAction::Look);
    host.guardian = Some(true);
    host.answers(GuestAction::Guard(vm));
    assert_eq!(host.guest.state(), State::Running { unguarded: None });
}

/// A restarted daemon finds a guest, but the other node had the volume meanwhile: the guest's memory is outdated.
#[test]
fn a_left_over_of_before_another_nodes_turn_is_killed() {
    for role in [SUPERSEDED, activation(1, PrimaryChange::Unplanned, None)] {
        let mut host = Host::new(true);
        let vm = ProcessId { pid: 9, start: 9 };
        (host.vm, host.domain) = (Some(vm), DomainState::Running);
        host.becomes(role);
        host.answers(GuestAction::Look);
        assert_eq!(host.took_signals(), [GuestAction::Kill(vm)]);
    }
}

/// A guest that somebody starts on a Secondary that forwards I/O uses the Primary's volume, and is left alone.
#[test]
fn a_guest_that_is_passed_on_is_left_alone() {
    let mut host = Host::with(|settings| settings.forwards = true);
    host.answers(GuestAction::Look);
    host.becomes(SUPERSEDED);
    (host.vm, host.domain) = (Some(ProcessId { pid: 9, start: 9 }), DomainState::Running);
    host.wait(20 * SECOND);
    host.answers(GuestAction::Look);
    host.wait(20 * SECOND);
    assert_eq!(host.took_signals(), []);
}

/// Scenario: the guest was migrated to this node, and used the volume through the Primary. That one died with writes
/// that it had acknowledged and not sent: the guest's next fsync would succeed although they are lost.
#[test]
fn a_guest_that_was_passed_on_does_not_outlive_a_loss() {
    for lossy in [false, true] {
        let mut host = Host::with(|settings| settings.forwards = true);
        host.answers(GuestAction::Look);
        host.becomes(SUPERSEDED);
        let vm = ProcessId { pid: 9, start: 9 };
        (host.vm, host.domain) = (Some(vm), DomainState::Running);
        host.wait(20 * SECOND);
        host.answers(GuestAction::Look);
        let ResourceRole::Primary(activation) = activation(1, PrimaryChange::Unplanned, None)
        else {
            unreachable!()
        };
        host.becomes(ResourceRole::Primary(ActivationFacts {
            lossy,
            ..activation
        }));
        let killed = host.took_signals().contains(&GuestAction::Kill(vm));
        assert_eq!(killed, lossy);
    }
}

/// Somebody started the guest a moment before the node lost the volume, and it is found only afterwards. Without the
/// volume it could not have started, so its memory is outdated.
#[test]
fn a_guest_found_where_nothing_is_passed_on_had_the_volume_and_is_killed() {
    let mut host = Host::primary(PrimaryChange::Planned);
    host.answers_with(GuestAction::Create, Err(Fault::Said("busy".to_owned())));
    host.becomes(SUPERSEDED);
    let vm = ProcessId { pid: 9, start: 9 };
    (host.vm, host.domain) = (Some(vm), DomainState::Running);
    host.wait(20 * SECOND);
    host.answers(GuestAction::Look);
    assert_eq!(host.took_signals(), [GuestAction::Kill(vm)]);
}

/// A command to stop does not rely on earlier checks: somebody may have started the guest since.
#[test]
fn a_guest_is_stopped_only_when_a_look_after_the_order_says_so() {
    let mut host = Host::running();
    host.ends(Ended::ByHand);
    host.answers(GuestAction::Look);
    assert!(host.guest.is_stopped());
    host.wait(5 * SECOND);
    // A check is under way that was made before the command.
    let seen = host.seen();
    let (look, _) = host.asked.take().unwrap();
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Asked, out));
    host.tell(|guest, now, out| guest.handle_done(now, look, Ok(()), seen, out));
    assert!(!host.guest.is_stopped());
    let vm = ProcessId { pid: 9, start: 9 };
    (host.vm, host.domain) = (Some(vm), DomainState::Running);
    host.answers(GuestAction::Look);
    assert!(!host.guest.is_stopped());
    host.answers(GuestAction::Shutdown);
    host.ends(Ended::ByHand);
    assert!(host.guest.is_stopped());
}

/// R17: writes that the guest takes for durable may be lost, even if no other node served meanwhile.
#[test]
fn a_guest_does_not_outlive_a_loss() {
    let mut host = Host::running();
    let vm = host.vm.unwrap();
    host.becomes(INACTIVE);
    host.becomes(ResourceRole::Primary(ActivationFacts {
        number: 2,
        taken: 2,
        lossy: true,
        change: PrimaryChange::None,
        serves: false,
        lease: None,
    }));
    assert_eq!(host.took_signals(), [GuestAction::Kill(vm)]);
}

/// Its administrator repairs its disk from outside while a glitch makes the node step down and return.
#[test]
fn a_guest_that_was_switched_off_stays_off_after_a_mere_return() {
    let mut host = Host::running();
    host.ends(Ended::ByHand);
    host.answers(GuestAction::Look);
    host.becomes(INACTIVE);
    host.becomes(activation(2, PrimaryChange::None, None));
    assert_eq!(host.guest.state(), State::OffByHand);
    host.becomes(INACTIVE);
    host.becomes(activation(3, PrimaryChange::Planned, None));
    host.starts();
}

/// libvirt is being upgraded, or the guest is in its boot loader: the guest is asked again before its time is over.
#[test]
fn a_shutdown_that_was_not_heard_is_asked_for_again() {
    let mut host = Host::running();
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Asked, out));
    host.answers_with(GuestAction::Shutdown, Err(Fault::TimedOut));
    host.wait(SECOND);
    host.answers(GuestAction::Shutdown);
    host.wait(14 * SECOND);
    assert!(!matches!(host.asked, Some((_, GuestAction::Shutdown))));
    if host.asked.is_some() {
        host.answers(GuestAction::Look);
    }
    host.wait(SECOND);
    host.answers(GuestAction::Shutdown);
    host.ends(Ended::ByHand);
    assert!(host.guest.is_stopped());
}

/// The host goes down: libvirt says that the guest shuts down, and is gone before it has.
#[test]
fn a_guest_that_shuts_down_with_its_host_is_not_started_again() {
    let mut host = Host::running();
    host.wait(6 * SECOND);
    host.domain = DomainState::ShuttingDown;
    host.answers(GuestAction::Look);
    host.ends(Ended::Never);
    host.wait(60 * SECOND);
    assert_eq!(host.guest.state(), State::OffByHand);
}

/// `on-failover = "leave"`: twinblk never starts the guest, but does not leave it on a superseded host either.
#[test]
fn a_guest_to_be_left_is_not_started_but_killed_all_the_same() {
    let mut host = Host::new(false);
    host.answers(GuestAction::Look);
    host.becomes(activation(1, PrimaryChange::Planned, None));
    host.wait(6 * SECOND);
    assert_eq!(host.guest.state(), State::Left);
    let vm = ProcessId { pid: 9, start: 9 };
    (host.vm, host.domain) = (Some(vm), DomainState::Running);
    host.answers(GuestAction::Look);
    host.answers(GuestAction::Guard(vm));
    host.becomes(INACTIVE);
    host.wait(SECOND / 2);
    assert_eq!(host.took_signals(), [GuestAction::Freeze(vm)]);
    host.becomes(SUPERSEDED);
    assert_eq!(host.took_signals(), [GuestAction::Kill(vm)]);
}
