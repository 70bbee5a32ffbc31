//! Whether a guest has a connection to each volume that it needs one for, and gets answers on it.
//!
//! QEMU reconnects only when it has a request. So after a restart of the daemon an idle guest has no connections, and a
//! command that uses its disks, such as a migration, could fail. A volume without a connection counts as disconnected
//! until `ReconnectMonitor`, a background job, has found that to be harmless. So no command starts too early.
//!
//! All answers are derived from the board, the daemon's shared state, in which the data path lists each resource's
//! clients and the workload supervisor names the guest's process.
//!
//! This file also tells whether twinblk itself keeps a guest from running ([`Halt`]), or is about to resume it.

use replicator::types::{DiskIndex, GuestPhase, Instant, ResourceId, Role};

use super::board::{Board, BoardState, Source};
use twinblk_host::qemu_disks::RECONNECT_TIMEOUT;
use twinblk_host::wait::scaled;
use twinblk_policy::guests::ProcessId;
use twinblk_policy::guests::condition::Condition;

/// The volumes to which a guest's process has no connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Unconnected {
    pub(crate) pid: i32,
    /// Never empty.
    pub(crate) disks: Vec<DiskIndex>,
}

impl Unconnected {
    /// The missing connections of the resource's guest. `None` if it has all of them, has no live process, or is not on
    /// the Primary.
    pub(crate) fn of(board: &BoardState, resource: ResourceId) -> Option<Self> {
        let guest = &board.known(resource).guest;
        let has_ended = matches!(guest.condition, Some(Condition::Exiting | Condition::Off));
        let pid = guest.shown.as_ref()?.pid.filter(|_| !has_ended)?;
        Self::of_process(board, resource, pid)
    }

    fn of_process(board: &BoardState, resource: ResourceId, pid: i32) -> Option<Self> {
        let shard = board.shard_state(resource)?;
        let is_connected = |disk| {
            (shard.nbd_clients.iter())
                .any(|client| client.pid == Some(pid) && client.disk_index() == disk)
        };
        let disks = Vec::from_iter(
            (0..shard.volumes.len().max(1))
                .map(DiskIndex)
                .filter(|disk| !is_connected(*disk)),
        );
        (shard.engine.role == Role::Primary && !disks.is_empty()).then_some(Self { pid, disks })
    }

    /// Whether the guest's next request to one of these volumes may fail.
    pub(crate) fn is_harmful(&self, board: &BoardState, resource: ResourceId) -> bool {
        let harmless = board.known(resource).guest.harmless_unconnected.as_ref();
        let harmless = harmless.filter(|harmless| harmless.pid == self.pid);
        harmless.is_none_or(|harmless| self.disks.iter().any(|disk| !harmless.disks.contains(disk)))
    }
}

/// Returns the `condition` that the hypervisor reports for the guest's `process`, but `Disconnected` for a running
/// guest that lacks a connection, which the hypervisor cannot know.
pub(crate) fn with_connections(
    board: &BoardState,
    resource: ResourceId,
    process: Option<ProcessId>,
    condition: Condition,
) -> Condition {
    let unconnected =
        process.and_then(|process| Unconnected::of_process(board, resource, process.pid));
    let is_disconnected = unconnected.is_some_and(|lacking| lacking.is_harmful(board, resource));
    match condition == Condition::Running && is_disconnected {
        true => Condition::Disconnected,
        false => condition,
    }
}

/// Whether the guest's next request to one of its volumes may fail.
pub(crate) fn is_disconnected(board: &BoardState, resource: ResourceId) -> bool {
    Unconnected::of(board, resource).is_some_and(|lacking| lacking.is_harmful(board, resource))
}

/// Why twinblk keeps a guest's process from running. Neither the guest nor its QEMU answers meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Halt {
    /// Its threads are halted because this host has no lease, so that the peer may take over.
    Frozen,
    /// It is paused because the volume's I/O is suspended.
    IoHeld,
}

pub(crate) fn halt_of(board: &BoardState, resource: ResourceId) -> Option<Halt> {
    let guest = &board.known(resource).guest;
    match guest.shown.as_ref().filter(|shown| shown.here)?.phase() {
        GuestPhase::Frozen => Some(Halt::Frozen),
        _ => guest.is_paused_for_io.then_some(Halt::IoHeld),
    }
}

/// When the oldest request of a process arrived, if it has been waiting for a second or more.
pub(crate) fn waiting_since(board: &BoardState, pid: i32) -> Option<Instant> {
    let own = board.long_waits.iter().filter(|(key, _)| key.0 == pid);
    own.map(|(_, since)| *since).min()
}

/// Whether a guest was paused for a restart of the daemon, and its resume is not overdue.
pub(crate) fn is_resuming(board: &BoardState, resource: ResourceId) -> bool {
    // Each such guest is listed as a note, which becomes an alarm when its resume is overdue.
    let paused = board
        .problems_of(Source::PausedGuests)
        .iter()
        .filter(|problem| !problem.is_alarm());
    paused
        .flat_map(|problem| &problem.resource)
        .any(|name| ResourceId::of_name(name) == resource)
}

/// Waits until the guest's QEMU can use its disks, which also matters if the guest is paused or asleep. `false`: it
/// still cannot.
pub(crate) fn await_connections(board: &Board, resource: ResourceId) -> bool {
    let connected = board.wait(scaled(RECONNECT_TIMEOUT), |board| {
        let is_disconnected = is_resuming(board, resource) || is_disconnected(board, resource);
        (!is_disconnected || board.stopping).then_some(!is_disconnected)
    });
    connected.unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::status::tests::serving;
    use twinblk_datapath::snapshot::{NbdClient, VolumeSnapshot};

    const VM: ResourceId = ResourceId(1);
    const GUEST: i32 = 40;

    /// The condition of a guest with three volumes, given its clients and what is harmless, both as process and place.
    fn condition(
        reported: Condition,
        clients: &[(i32, usize)],
        harmless: Option<(i32, usize)>,
    ) -> Condition {
        let client = |&(pid, place): &(i32, usize)| NbdClient {
            pid: Some(pid),
            place,
            ..NbdClient::default()
        };
        let mut shard = serving();
        shard.volumes = vec![VolumeSnapshot::default(); 3];
        shard.nbd_clients = clients.iter().map(client).collect();
        let mut board = BoardState::default();
        board.resource(VM).note_shard(Some(shard));
        board.resource(VM).guest.harmless_unconnected = harmless.map(|(pid, place)| Unconnected {
            pid,
            disks: vec![DiskIndex(place)],
        });
        with_connections(
            &board,
            VM,
            Some(ProcessId {
                pid: GUEST,
                start: 0,
            }),
            reported,
        )
    }

    #[test]
    fn a_running_guest_is_disconnected_until_each_volume_is_connected_or_not_needed() {
        use Condition::{Disconnected, Paused, Running};
        let [first, second, third] = [0, 1, 2].map(|place| (GUEST, place));
        assert_eq!(condition(Running, &[first, second, third], None), Running);
        assert_eq!(condition(Running, &[first, second], None), Disconnected);
        assert_eq!(condition(Running, &[first, second], Some(third)), Running);
        assert_eq!(condition(Running, &[first], Some(third)), Disconnected);
        assert_eq!(condition(Paused, &[], None), Paused);
        // Neither a backup's connection counts, nor what was found for an earlier process.
        let other = (GUEST + 1, 2);
        assert_eq!(
            condition(Running, &[first, second, other], Some(other)),
            Disconnected
        );
    }
}
