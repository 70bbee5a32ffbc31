//! The way from a command to the workload supervisor, which runs guests and services.
//!
//! A command calls [`WorkloadHandle::send`] with a [`WorkloadRequest`]. That wakes the supervisor, which calls
//! [`WorkloadHandle::receive`] for each workload, and publishes the outcome as `GuestBoard::shown`.
//!
//! The lock of the requests is taken before the board's.
//!
//! The supervisor is the thread that runs the state machine of each workload. The *board* is the daemon's shared state,
//! on which commands wait for the outcome. A *turn* is the exclusive right of one `start`, `stop` or `restart` command
//! to a workload. A `ticket` is the number of one live migration, and an *activation* is one numbered period in which
//! this node is Primary.
//!
//! A *step* is one critical section of the board. The methods at the end tell the supervisor about a guest that arrives
//! by live migration.

use std::collections::BTreeMap;
use std::time::Duration;

use replicator::types::ResourceId;

use super::board::{BoardState, GuestBoard, Incoming, Publisher, Received, Step, subject};
use super::power::PowerState;
use twinblk_os::guarded::Guarded;
use twinblk_policy::guests::{Arrival, Hold, Stop};

/// What a command can ask of the supervisor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkloadRequest {
    /// Start the workload, however it has ended or failed before. Allowed only during a turn; ends [`Self::HoldOff`].
    Start,
    /// Probe it at once. Acknowledged like [`Self::Start`], when the board has the result. Only during a turn.
    Probe,
    /// Do not start it until the turn ends, also when no stop is in force any more. Only during a turn.
    HoldOff,
    /// Stop it, and keep it stopped until the matching [`Self::EndStop`].
    BeginStop(Stop),
    EndStop,
    /// Resume it if it is paused, or wake it if it is suspended. Has no effect while a stop is in force.
    Resume,
    /// The target has confirmed the guest's migration, and its process here is exiting. Allowed only while
    /// [`Stop::Migrates`] is in force.
    Departed,
    /// If the last check has found that the workload could not start here, repeat that check at once.
    Recheck,
    /// twinblk's hook script in libvirt has reported that the guest was started.
    Started,
}

/// The requests for one workload, merged. The flags are cleared when the supervisor receives them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PendingRequests {
    pub(crate) stops: Stops,
    pub(crate) start: bool,
    pub(crate) probe: bool,
    pub(crate) resume: bool,
    pub(crate) has_departed: bool,
    pub(crate) recheck: bool,
    pub(crate) has_started: bool,
}

/// The commands that want a guest stopped.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stops {
    /// The strongest of their requests.
    pub(crate) stop: Stop,
    /// The number of those commands.
    holders: usize,
    /// Numbers the stops. It grows when a command requests a stop while no other one does.
    pub(crate) serial: u64,
}

impl Stops {
    /// Adds one command's stop request, publishes the result in `guest`, and returns the serial number of the stop.
    pub(crate) fn begin(&mut self, stop: Stop, guest: &mut GuestBoard) -> u64 {
        let is_first = self.stop == Stop::No;
        self.holders += 1;
        self.serial += u64::from(is_first);
        self.stop = self.stop.and(stop);
        // Remember whether the guest ran, or was starting, when any of the overlapping requests began.
        guest.ran = guest.is_wanted() || guest.ran && !is_first;
        self.show(guest);
        self.serial
    }

    /// Withdraws one request. The strongest request stays in force until the last one is withdrawn.
    pub(crate) fn end(&mut self, guest: &mut GuestBoard) {
        self.holders -= 1;
        if self.holders == 0 {
            self.stop = Stop::No;
        }
        self.show(guest);
    }

    fn show(self, guest: &mut GuestBoard) {
        (guest.stop, guest.stop_request_count, guest.stop_request_id) =
            (self.stop, self.holders, self.serial);
    }
}

/// The handle of the workload supervisor.
pub(crate) struct WorkloadHandle {
    pending: Guarded<BTreeMap<ResourceId, PendingRequests>>,
    publisher: Publisher<subject::WorkloadRequests>,
}

impl WorkloadHandle {
    pub(crate) fn new(publisher: Publisher<subject::WorkloadRequests>) -> Self {
        Self {
            pending: Guarded::default(),
            publisher,
        }
    }

    /// Records `request` for the supervisor, and wakes it. Returns the serial number of the newest stop, by which the
    /// supervisor reports the outcome of that stop.
    pub(crate) fn send(&self, id: ResourceId, request: WorkloadRequest) -> u64 {
        let mut all = self.pending.lock();
        let pending = all.entry(id).or_default();
        // Each step wakes the supervisor, even one that changes nothing on the board. An entry in `commands` means that
        // a command has the turn; its value says whether that command keeps the workload off.
        self.publisher.publish(|step| match request {
            WorkloadRequest::Start => {
                step.commands().insert(id, false);
                step.starts().insert(id);
                pending.start = true;
            }
            WorkloadRequest::Probe => {
                step.starts().insert(id);
                pending.probe = true;
            }
            WorkloadRequest::HoldOff => _ = step.commands().insert(id, true),
            WorkloadRequest::BeginStop(stop) => step.begin_stop(id, &mut pending.stops, stop),
            WorkloadRequest::EndStop => step.end_stop(id, &mut pending.stops),
            WorkloadRequest::Resume => pending.resume = true,
            WorkloadRequest::Departed => pending.has_departed = true,
            WorkloadRequest::Recheck => pending.recheck = true,
            WorkloadRequest::Started => pending.has_started = true,
        });
        pending.stops.serial
    }

    /// Takes the requests for the resource `name`. `read` gets the board, and what holds the workload off. No request
    /// begins or ends meanwhile: a stop that has ended after a demotion is never seen together with the role of
    /// Primary.
    pub(crate) fn receive<T>(
        &self,
        id: ResourceId,
        name: &str,
        read: impl FnOnce(&BoardState, Hold) -> T,
    ) -> (PendingRequests, T) {
        let mut all = self.pending.lock();
        let pending = all.entry(id).or_default();
        let taken = *pending;
        *pending = PendingRequests {
            stops: taken.stops,
            ..PendingRequests::default()
        };
        let board = self.publisher.board();
        (
            taken,
            board.read(|board| read(board, board.power.hold(id, name))),
        )
    }

    /// Called by the supervisor in the `step` in which it publishes a state that reflects the last
    /// [`WorkloadRequest::Start`]. The waiting command can then trust that state.
    pub(crate) fn acknowledge_start<S>(&self, step: &mut Step<'_, S>, id: ResourceId) {
        step.join(&self.publisher).starts().remove(&id);
    }

    /// Begins the turn of a `start`, `stop` or `restart`. Returns `false` if that of another lasts beyond `timeout`.
    pub(crate) fn begin_turn(&self, id: ResourceId, timeout: Duration) -> bool {
        let taken = self.publisher.wait_and_take(timeout, |step| {
            let commands = step.commands();
            (!commands.contains_key(&id)).then(|| commands.insert(id, false))
        });
        taken.is_some()
    }

    /// Begins a turn at once. A command that has it is overruled, and the turn lasts until both have ended it.
    pub(crate) fn force_turn(&self, id: ResourceId) {
        self.publisher.publish(|step| {
            if step.commands().insert(id, true).is_some() {
                *step.overruled().entry(id).or_default() += 1;
            }
        });
    }

    /// Ends one command's turn. After [`Self::force_turn`], the turn lasts until all commands that share it have ended.
    pub(crate) fn end_turn(&self, id: ResourceId, power: &PowerState) {
        self.publisher.publish(|step| {
            match step.overruled().remove(&id) {
                Some(others @ 1..) => _ = step.overruled().insert(id, others - 1),
                _ => _ = step.commands().remove(&id),
            }
            power.add_news(step);
        });
    }

    /// Has the supervisor expect the live migration `ticket`, if `check` agrees in the same step.
    pub(crate) fn expect_incoming<E>(
        &self,
        id: ResourceId,
        ticket: u64,
        check: impl FnOnce(&GuestBoard) -> Result<(), E>,
    ) -> Result<(), E> {
        self.publisher.publish(|step| {
            let guest = &step.known(id).guest;
            check(guest)?;
            let after = guest.activation.map_or(0, |activation| activation.number);
            *step.incoming(id) = Some(Incoming {
                ticket,
                after,
                arrival: Arrival::Awaited,
            });
            *step.received(id) = Some(Received {
                ticket,
                pid: None,
                stays_paused: false,
            });
            Ok(())
        })
    }

    /// Changes what is known about the guest of the migration `ticket`. Returns `false` if that is not the newest one.
    pub(crate) fn update_received(
        &self,
        id: ResourceId,
        ticket: u64,
        change: impl FnOnce(&mut Received),
    ) -> bool {
        self.publisher.publish(|step| {
            let received = step
                .received(id)
                .as_mut()
                .filter(|received| received.ticket == ticket);
            received.map(change).is_some()
        })
    }

    /// Lets the guest of the migration `ticket` run in that activation, unless the migration is over.
    pub(crate) fn release_incoming(&self, id: ResourceId, ticket: u64, activation: u64) {
        self.publisher.publish(|step| {
            if let Some(incoming) = step.incoming(id)
                && incoming.ticket == ticket
            {
                incoming.arrival = Arrival::Released { activation };
            }
        });
    }

    pub(crate) fn end_incoming(&self, id: ResourceId) {
        self.publisher.publish(|step| *step.incoming(id) = None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::board::Board;

    const VM: ResourceId = ResourceId(1);

    fn handle() -> (Board, WorkloadHandle, PowerState) {
        let (board, publishers, _) = Board::with_publishers();
        (
            board,
            WorkloadHandle::new(publishers.workload_requests),
            PowerState::new(publishers.power),
        )
    }

    fn receive(handle: &WorkloadHandle) -> (PendingRequests, Hold) {
        handle.receive(VM, "vm", |_, hold| hold)
    }

    #[test]
    fn a_restart_holds_the_workload_off_until_its_start_which_is_received_once() {
        let (board, handle, _) = handle();
        assert!(handle.begin_turn(VM, Duration::ZERO));
        handle.send(VM, WorkloadRequest::HoldOff);
        assert_eq!(receive(&handle).1, Hold::Temporary);
        handle.send(VM, WorkloadRequest::Start);
        let (requests, hold) = receive(&handle);
        assert!(requests.start && hold == Hold::None);
        assert!(!receive(&handle).0.start);
        assert!(board.read(|board| board.power.starts.contains(&VM)));
    }

    #[test]
    fn a_stop_lasts_until_its_last_holder_ends_it() {
        let (board, handle, _) = handle();
        let first = handle.send(VM, WorkloadRequest::BeginStop(Stop::Asked));
        assert_eq!(
            handle.send(VM, WorkloadRequest::BeginStop(Stop::Forced)),
            first
        );
        handle.send(VM, WorkloadRequest::EndStop);
        assert_eq!(receive(&handle).0.stops.stop, Stop::Forced);
        assert_eq!(board.read(|board| board.known(VM).guest.stop), Stop::Forced);
        handle.send(VM, WorkloadRequest::EndStop);
        assert_eq!(receive(&handle).0.stops.stop, Stop::No);
    }

    #[test]
    fn commands_take_turns_and_the_peer_learns_of_each_end() {
        let (board, handle, power) = handle();
        assert!(handle.begin_turn(VM, Duration::ZERO));
        assert!(!handle.begin_turn(VM, Duration::ZERO));
        handle.end_turn(VM, &power);
        assert_eq!(board.read(|board| board.power.news), 1);
        assert!(handle.begin_turn(VM, Duration::ZERO));
    }

    #[test]
    fn only_the_expected_migration_is_released() {
        let (board, handle, _) = handle();
        let arrival = || board.read(|board| Some(board.known(VM).guest.incoming?.arrival));
        assert!(handle.expect_incoming(VM, 7, |_| Err(())).is_err());
        assert_eq!(arrival(), None);
        handle.expect_incoming(VM, 7, |_| Ok::<(), ()>(())).unwrap();
        handle.release_incoming(VM, 8, 1);
        assert_eq!(arrival(), Some(Arrival::Awaited));
        handle.release_incoming(VM, 7, 1);
        assert_eq!(arrival(), Some(Arrival::Released { activation: 1 }));
    }
}
