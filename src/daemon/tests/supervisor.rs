//! Stands in for the workload supervisor: the real state machine of the guest `web`, over a hypervisor in memory.
//!
//! The machine has a clock of its own, which stands still until a test advances it. So none of its timeouts expires
//! on a busy machine, and a test can skip a minute.

use std::time::Duration;

use replicator::types::{Instant, NodeId, ResourceId};

use crate::report::errors;
use crate::runtime::handles::Handles;
use crate::state::board::{BoardState, GuestShown};
use crate::workloads::exit_log::ExitLog;
use crate::workloads::hypervisor::machine_settings::settings_of;
use twinblk_policy::guests::condition::DomainStatus;
use twinblk_policy::guests::{
    self, ActivationFacts, DomainState, Ended, Fault, GuestAction, GuestSettings, GuestTiming,
    OrderId, PauseReason, ProcessId, ResourceRole, Seen, Shortage, State, Stop,
};
use twinblk_quorum::controller::Timing;

const RESOURCE: &str = "web";

/// Long enough for the machine to check its guest again, and for the start delay after a failover.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// More orders than this in one step mean that the machine loops.
const ORDERS_MAX: usize = 100;

/// The condition of the guest on one host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Guest {
    /// It starts and shuts down at once. This ends any of the next five conditions.
    Healthy,
    /// It does not react to the power button.
    IgnoresShutdown,
    /// The hypervisor cannot create it.
    FailsToStart,
    /// The host has too little memory for it.
    LacksMemory,
    /// The host has memory for it, but not beside the other guests of its peer.
    CrowdedOut,
    /// The hypervisor tells its state, but is too slow to tell its disks.
    CannotBeInspected,
    /// Somebody pauses it now.
    Paused,
    /// Like [`Self::Paused`], but no probe has seen that yet.
    JustPaused,
    /// Somebody has started it past twinblk, and no probe has seen that yet.
    JustStarted,
    /// It suspends itself to RAM now.
    Suspended,
    /// Its kernel panics now, and the hypervisor preserves it.
    Panicked,
    /// It shuts down now, from within.
    ShutDown,
    /// Its process dies now.
    Crashed,
}

pub(super) struct Supervisor {
    machine: guests::Guest,
    now: Instant,
    /// The request to stop that the machine knows, and its serial.
    stop: (Stop, u64),
    hypervisor: Hypervisor,
}

struct Hypervisor {
    condition: Guest,
    domain: DomainStatus,
    process: Option<ProcessId>,
    starts: u64,
}

impl Supervisor {
    pub(super) fn new(handles: &Handles) -> Self {
        let settings = machine_settings(handles).unwrap();
        let now = Instant::ZERO.plus(Duration::from_secs(3600));
        Self {
            machine: guests::Guest::new(settings, now),
            now,
            stop: (Stop::No, 0),
            hypervisor: Hypervisor {
                condition: Guest::Healthy,
                domain: DomainState::Off(Ended::Never).into(),
                process: None,
                starts: 0,
            },
        }
    }

    /// Takes over what outlasts a daemon: the guest, and the machine's memo.
    pub(super) fn succeed(&mut self, previous: Self) {
        self.machine.recall(previous.machine.memo());
        self.machine.recall_exits(previous.machine.exit_memo());
        (self.now, self.hypervisor) = (previous.now, previous.hypervisor);
    }

    pub(super) fn guest_runs(&self) -> bool {
        self.hypervisor.domain.condition.runs()
    }

    pub(super) fn advance(&mut self, time: Duration) {
        self.now = self.now.plus(time);
    }

    pub(super) fn set(&mut self, condition: Guest) {
        match condition {
            Guest::Paused => self.halt(DomainState::Paused(PauseReason::Other).into()),
            Guest::JustPaused => {
                self.hypervisor.domain = DomainState::Paused(PauseReason::Other).into();
                self.advance(Duration::from_secs(2));
            }
            Guest::JustStarted => {
                self.hypervisor.create().unwrap();
                self.hypervisor.domain = DomainState::Running.into();
            }
            Guest::Suspended => self.halt(DomainStatus::SUSPENDED),
            Guest::Panicked => self.halt(DomainStatus::CRASHED),
            Guest::ShutDown => self.hypervisor.end(Ended::ByHand),
            Guest::Crashed => self.hypervisor.end(Ended::Crashed),
            lasting => self.hypervisor.condition = lasting,
        }
    }

    fn halt(&mut self, status: DomainStatus) {
        self.hypervisor.domain = status;
        self.advance(CHECK_INTERVAL);
    }

    /// Feeds the machine the role and the requests of commands, carries out its orders, and publishes its state.
    pub(super) fn step(&mut self, handles: &Handles, events: &mut Vec<String>) {
        let (daemon, id) = (&handles.daemon, ResourceId::of_name(RESOURCE));
        let read = |board: &BoardState, hold| (role(board, daemon.node()), hold);
        let (requests, (role, hold)) = daemon.workloads().receive(id, RESOURCE, read);
        let (now, mut orders) = (self.now, Vec::new());
        if let Some(daemon) = machine_settings(handles) {
            self.machine.reconfigure(daemon);
        }
        self.machine.set_hold(hold);
        if requests.probe {
            self.machine.request_probe();
        }
        self.machine.set_preserves_crash(true);
        self.machine.set_restart(daemon.guest_of(RESOURCE).restart);
        self.machine.handle_role(now, role, &mut orders);
        let stop = (requests.stops.stop, requests.stops.serial);
        match std::mem::replace(&mut self.stop, stop) {
            (before, serial) if before != Stop::No && serial != stop.1 => {
                self.machine.handle_next_stop(now, stop.0, &mut orders);
            }
            (before, _) if before != stop.0 => self.machine.handle_stop(now, stop.0, &mut orders),
            _ => {}
        }
        if requests.start {
            self.machine.request_start();
            self.machine.handle_role(now, role, &mut orders);
        }
        if requests.resume {
            self.machine.request_resume();
            self.machine.handle_role(now, role, &mut orders);
        }
        self.perform(orders, |action| {
            events.push(format!("{}: {action} guest", daemon.name()));
        });

        let (shown, condition) = (Some(self.shown()), self.machine.condition());
        let resource = daemon.resources().named(RESOURCE);
        let mut exits = handles
            .daemon
            .read(|board| board.known(id).guest.exits.clone());
        let has_exit = resource
            .as_ref()
            .and_then(|it| it.guest.as_ref())
            .is_some_and(|config| {
                let log = ExitLog {
                    daemon,
                    history: &handles.history,
                    resource: id,
                    config,
                };
                log.follow(&mut self.machine, None, &mut exits)
            });
        let is_new = handles.daemon.read(|board| {
            let guest = &board.resources[&id].guest;
            guest.shown != shown || guest.condition != condition
        });
        let has_answer = requests.start || requests.probe;
        if is_new || has_exit || has_answer {
            handles.daemon.board.update(|board| {
                board.resource(id).guest.shown = shown;
                board.resource(id).guest.condition = condition;
                board.resource(id).guest.exits = exits;
                board.resource(id).guest.has_libvirt_failed_stop =
                    self.machine.has_hypervisor_failed_stop();
                if has_answer {
                    board.power.starts.remove(&id);
                }
            });
        }
    }

    fn perform(&mut self, mut orders: Vec<(OrderId, GuestAction)>, mut note: impl FnMut(&str)) {
        for _ in 0..ORDERS_MAX {
            if let Some(process) = self.machine.process()
                && self.hypervisor.process != Some(process)
            {
                self.machine.handle_exit(self.now, process, &mut orders);
            }
            if orders.is_empty() {
                return;
            }
            let (id, order) = orders.remove(0);
            let result = self.hypervisor.perform(order, &mut note);
            // Signals have no result.
            if self.machine.awaits(id) {
                let seen = self.hypervisor.seen();
                self.machine
                    .set_condition(Some(self.hypervisor.domain.condition));
                (self.machine).handle_done(self.now, id, result, seen, &mut orders);
            }
        }
        panic!("the guest's machine does not come to rest: {orders:?}");
    }

    fn shown(&self) -> GuestShown {
        let (machine, state, (stop, serial)) = (&self.machine, self.machine.state(), self.stop);
        let shortage = self.hypervisor.shortage();
        GuestShown {
            word: state.word(),
            why: errors::guest_why(&state, "guest"),
            here: machine.process().is_some(),
            pid: machine.process().map(|process| process.pid),
            off_by_hand: state == State::OffByHand,
            is_switched_off: machine.is_switched_off(),
            stopped: machine.is_stopped().then_some(serial),
            stop_failed: (state == State::StopFailed).then_some((serial, stop)),
            runs: matches!(state, State::Running { .. }),
            has_shut_down_late: machine.has_shut_down_late(),
            can_start: machine.can_start() && shortage.is_none(),
            shortage,
            needed_limit_bytes: (shortage.is_some()
                || self.hypervisor.condition == Guest::CrowdedOut)
                .then_some(8 << 30),
            looked: state != State::Unknown,
            activation: machine.activation(),
            given_up: machine.given_up().map(errors::given_up),
            ..GuestShown::default()
        }
    }
}

/// `None` once a test has removed the guest.
fn machine_settings(handles: &Handles) -> Option<GuestSettings> {
    let resource = handles.daemon.resources().named(RESOURCE)?;
    let (guest, timing) = (resource.guest.as_ref()?, GuestTiming::of(&Timing::DEFAULT));
    Some(settings_of(&handles.daemon, &resource, guest, timing))
}

/// A Primary always serves, and needs no lease.
fn role(board: &BoardState, node: NodeId) -> ResourceRole {
    let known = &board.resources[&ResourceId::of_name(RESOURCE)];
    let view = known.controller.as_ref().and_then(|snapshot| snapshot.view);
    let serves = view.is_some_and(|view| view.primary == node && !view.held);
    match known.guest.activation.filter(|_| serves) {
        Some(activation) => ResourceRole::Primary(ActivationFacts {
            number: activation.number,
            taken: activation.taken,
            lossy: activation.lossy,
            change: activation.change,
            serves,
            lease: None,
        }),
        None => ResourceRole::Secondary { superseded: true },
    }
}

impl Hypervisor {
    fn perform(&mut self, order: GuestAction, note: &mut impl FnMut(&str)) -> Result<(), Fault> {
        match order {
            GuestAction::Create => {
                note("start");
                return self.create();
            }
            GuestAction::Resume if self.domain == DomainStatus::CRASHED => {
                return Err(Fault::Said("it has crashed".to_owned()));
            }
            GuestAction::Resume => self.domain = DomainState::Running.into(),
            GuestAction::Shutdown => {
                note("shut down");
                if self.guest_runs_and_listens() {
                    self.end(Ended::ByHand);
                }
            }
            GuestAction::Destroy => {
                note("destroy");
                self.end(Ended::ByOthers);
            }
            GuestAction::Kill(_) => {
                note("kill");
                self.end(Ended::Crashed);
            }
            GuestAction::Inspect if self.condition == Guest::CannotBeInspected => {
                return Err(Fault::TimedOut);
            }
            GuestAction::Look | GuestAction::Glance | GuestAction::Inspect => {}
            GuestAction::Guard(_) | GuestAction::Freeze(_) | GuestAction::Thaw(_) => {}
        }
        Ok(())
    }

    fn guest_runs_and_listens(&self) -> bool {
        self.domain.condition.runs() && self.condition != Guest::IgnoresShutdown
    }

    fn create(&mut self) -> Result<(), Fault> {
        if let Some(shortage) = self.shortage() {
            return Err(Fault::NoRoom(shortage));
        }
        if self.condition == Guest::FailsToStart {
            return Err(Fault::Said("no bootable device".to_owned()));
        }
        self.starts += 1;
        // No real process has this id.
        let (pid, start) = (i32::MAX, self.starts);
        self.process = Some(ProcessId { pid, start });
        self.domain = DomainState::Paused(PauseReason::Starting).into();
        Ok(())
    }

    fn end(&mut self, how: Ended) {
        (self.process, self.domain) = (None, DomainState::Off(how).into());
    }

    fn shortage(&self) -> Option<Shortage> {
        (self.condition == Guest::LacksMemory).then_some(Shortage {
            is_measured: false,
            needed_bytes: 4 << 30,
            free_bytes: 1 << 30,
        })
    }

    fn seen(&self) -> Seen {
        Seen {
            process: self.process,
            domain: Ok(self.domain.state),
            guarded: None,
            astray: None,
            disk_error: None,
        }
    }
}
