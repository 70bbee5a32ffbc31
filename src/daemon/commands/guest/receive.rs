//! Receives a guest that the other node migrates live: the target's side (docs/dev/design.md#live-migration). The
//! source's side is [`super::migrate`].
//!
//! The source first asks this node to *await* the guest: to admit its incoming QEMU, and keep it paused. A *ticket*
//! identifies that migration. Once the memory and the Primary role have moved, the source *releases* the guest, and it
//! is resumed here. Until then it is awaited only while the source keeps one connection open, so nothing is left behind
//! whatever happens to the source.
//!
//! The guest's state machine ([`twinblk_policy::guests`]) resumes or kills the process. This file tells it what is
//! expected, and follows the result on the *board*, the daemon's shared state, where `shown` is the guest's latest
//! state. An *activation* is one period in which this node serves the volume. It begins with a new *view*, the
//! numbered, agreed record of who is Primary.
//!
//! Invariant: a guest is released only if this node is the first to serve its volume after the source.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{DiskState, GuestPhase, Instant, NodeId, ResourceId, Role, ViewNumber};
use twinblk_api::{Code, ErrorReport, Reply};

use super::migrate::set_migration_side;
use super::state::GuestState;
use crate::commands::checks::find_resource;
use crate::commands::local::Local;
use crate::commands::{Outcome, done};
use crate::report::errors::guest_fault;
use crate::state::board::{BoardState, GuestBoard, GuestShown, Presence};
use crate::state::daemon::Daemon;
use crate::state::guest_state::is_heard;
use crate::state::shards::Shards;
use crate::state::workload_handle::WorkloadHandle;
use twinblk_datapath::api::MigrationSide;
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::{Deadline, Timeout};
use twinblk_net::request::Answers;
use twinblk_policy::guests::{Arrival, Stop};
use twinblk_quorum::controller::Automation;

/// How often to check that the source is still there.
const SOURCE_POLL_INTERVAL: Duration = Duration::from_millis(100);

const NOT_AWAITED: &str = "it no longer awaits the guest";

/// Why this node cannot await a guest.
#[derive(Debug, thiserror::Error)]
enum NotReady {
    #[error("it is no Secondary with an up-to-date disk")]
    NotSecondary,
    #[error("its files have no [guest] table for it")]
    NoGuestTable,
    #[error("its libvirt has not answered yet")]
    NotProbed,
    #[error("a process of the guest is there already")]
    HasProcess,
    #[error("another migration is under way")]
    OtherMigration,
    #[error("another command for it is under way")]
    OtherCommand,
    #[error("its thread for guests does not answer")]
    SupervisorSilent,
}

/// While this value lives, a guest is awaited.
struct Reception<'a> {
    workloads: &'a WorkloadHandle,
    shards: &'a Shards,
    resource: &'a ResourceConfig,
}

impl Drop for Reception<'_> {
    fn drop(&mut self) {
        // The data path stops admitting the incoming QEMU first. So any process that it has admitted exists already
        // when the state machine checks the guest.
        set_migration_side(self.shards, self.resource, None);
        self.workloads.end_incoming(self.resource.id());
    }
}

/// Awaits the resource's guest until it continues here, or the migration can no longer succeed.
///
/// # Errors
/// When the source is gone.
pub(crate) fn receive_guest(
    daemon: &Daemon,
    shards: &Shards,
    name: &str,
    ticket: u64,
    answers: &mut dyn Answers,
) -> io::Result<()> {
    let resource = match find_resource(daemon, name) {
        Ok(resource) => resource,
        Err(report) => return answers.send(&Reply::Error(report)),
    };
    let automation = daemon.read(|board| board.automation);
    let _reception = match begin_reception(daemon, shards, &resource, ticket) {
        Ok(reception) => reception,
        Err(why) => return answers.send(&Reply::Error(not_received(daemon, name, why))),
    };
    // Wait for any installation of replicated UEFI or TPM files, since QEMU must not open a file that is about to be
    // replaced. No further installation begins while the guest is awaited.
    let guest = resource.guest.as_ref();
    if let Some(Err(error)) = guest.map(|it| GuestState::new(daemon, name, &it.domain).settle()) {
        let report = not_received(daemon, name, error);
        return answers.send(&Reply::Error(report));
    }
    let message = format!("{} awaits the guest of {name}", daemon.name());
    answers.send(&Reply::Progress { message })?;
    let mut watch = MigrationWatch {
        source: daemon.peer(),
        automation,
        serves_since: None,
    };
    let id = resource.id();
    while !answers.is_gone() || daemon.read(|board| is_released(board, id)) {
        let is_over = |board: &BoardState| watch.is_over(board, id).then_some(());
        if daemon.wait(SOURCE_POLL_INTERVAL, is_over).is_some() {
            break;
        }
        if let Some(pid) = daemon.read(|board| new_process(board, id)) {
            let workloads = daemon.workloads();
            workloads.update_received(id, ticket, |received| received.pid = Some(pid));
        }
    }
    Ok(())
}

fn is_released(board: &BoardState, resource: ResourceId) -> bool {
    let incoming = board.known(resource).guest.incoming;
    incoming.is_some_and(|incoming| matches!(incoming.arrival, Arrival::Released { .. }))
}

/// The process of the migration, if it has just been found.
fn new_process(board: &BoardState, resource: ResourceId) -> Option<i32> {
    let guest = &board.resources.get(&resource)?.guest;
    guest.received.filter(|received| received.pid.is_none())?;
    guest.shown.as_ref()?.pid
}

/// Sets whether the guest of the migration `ticket` stays paused after its release.
pub(crate) fn set_paused(daemon: &Daemon, name: &str, ticket: u64, paused: bool) -> Outcome {
    let (id, workloads) = (find_resource(daemon, name)?.id(), daemon.workloads());
    match workloads.update_received(id, ticket, |received| received.stays_paused = paused) {
        true => done(true, "noted"),
        false => Err(not_received(daemon, name, NOT_AWAITED)),
    }
}

/// Checks that a guest can be received, has the guest's state machine expect it, and only then lets the data path admit
/// its QEMU.
fn begin_reception<'a>(
    daemon: &'a Daemon,
    shards: &'a Shards,
    resource: &'a ResourceConfig,
    ticket: u64,
) -> Result<Reception<'a>, NotReady> {
    let (id, board, workloads) = (resource.id(), &daemon.board, daemon.workloads());
    if !board.engine(resource, |engine| {
        engine.role != Role::Primary && engine.disk == DiskState::UpToDate
    }) {
        return Err(NotReady::NotSecondary);
    }
    // What is left of a migration that has just failed may take a moment to end.
    let is_free = |board: &BoardState| check_can_receive(&board.known(id).guest).ok();
    board.wait(Timeout::Brief, is_free);
    workloads.expect_incoming(id, ticket, check_can_receive)?;
    let reception = Reception {
        workloads,
        shards,
        resource,
    };
    let noted = board.wait(Timeout::Brief, |board| {
        let shown = board.guest(id)?;
        shown.awaits_incoming.then_some(())
    });
    noted.ok_or(NotReady::SupervisorSilent)?;
    set_migration_side(shards, resource, Some(MigrationSide::Target));
    Ok(reception)
}

/// Lets the guest of the migration `ticket` continue, and waits until it does. `view` is the one by which the source
/// knows that this node follows it. This may be repeated, also after the migration: a refusal is final, and a timeout
/// is not.
pub(crate) fn release_guest(local: Local<'_>, ticket: u64, view: ViewNumber) -> Outcome {
    let daemon = local.daemon;
    let id = local.id();
    let refused = |why: &str| not_received(daemon, local.name(), why);
    let deadline = Deadline::after(Timeout::Query);
    let pending = |why: &str| {
        let what = format!(
            "the guest of {} does not continue on {} yet",
            local.name(),
            local.node_name()
        );
        Code::TimedOut.error(what, why)
    };
    let fate = |board: &BoardState| fate_of(&board.known(id).guest, ticket);
    let activation = |board: &BoardState| activation_for(&board.known(id).guest, ticket, view);
    match daemon.wait(deadline, activation) {
        Some(Ok(number)) => daemon.workloads().release_incoming(id, ticket, number),
        Some(Err(why)) if daemon.read(|board| !is_adopted(&board.known(id).guest, ticket)) => {
            return Err(refused(why));
        }
        // The request is a repeat, and the guest was released before.
        Some(Err(_)) => {}
        None => return Err(pending("that node does not serve the volume")),
    }
    match daemon.wait(deadline, fate) {
        Some(Fate::Continues) => {
            activate_if_paused(local);
            done(true, "the guest continues")
        }
        Some(Fate::Lost) => Err(refused("the guest's process there has ended")),
        None => Err(pending("libvirt has not resumed it")),
    }
}

/// Has QEMU activate the disks of a guest that stays paused after the migration. A resumed guest does that by itself.
fn activate_if_paused(local: Local<'_>) {
    let daemon = local.daemon;
    let received = local.read(|known| known.guest.received);
    if let Some(guest) = &local.resource.guest
        && received.is_some_and(|received| received.stays_paused)
        && let Err(error) = daemon.libvirt().domain(&guest.domain).activate_disks()
    {
        let why = guest_fault(&error.into());
        tracing::warn!(
            resource = local.name(),
            "its paused guest has inactive disks; resume it before a move or a resize: {why}"
        );
    }
}

/// What has become of the guest of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// It is this node's guest, with its memory.
    Continues,
    /// Its process has ended, or was replaced by a new boot.
    Lost,
}

/// The outcome of the migration `ticket`; `None` while it is undecided. A guest that runs in another process than that
/// of the migration has booted, so its memory is lost.
fn fate_of(guest: &GuestBoard, ticket: u64) -> Option<Fate> {
    let is_awaited = guest.incoming.is_some_and(|it| it.ticket == ticket);
    match state_of_received(guest, ticket) {
        Some(shown)
            if shown.runs || matches!(shown.phase(), GuestPhase::Paused | GuestPhase::PausedIo) =>
        {
            Some(Fate::Continues)
        }
        _ if is_adopted(guest, ticket) => None,
        Some(shown) if is_awaited && shown.phase() == GuestPhase::Incoming => None,
        None if is_awaited && received_process(guest, ticket).is_none() => None,
        _ => Some(Fate::Lost),
    }
}

/// Whether the process of the migration `ticket` has become this node's guest, and still is.
fn is_adopted(guest: &GuestBoard, ticket: u64) -> bool {
    let shown = state_of_received(guest, ticket);
    shown.is_some_and(|shown| !matches!(shown.phase(), GuestPhase::Incoming | GuestPhase::Killing))
}

/// The guest's latest state, if its process is that of the migration `ticket`.
fn state_of_received(guest: &GuestBoard, ticket: u64) -> Option<&GuestShown> {
    let pid = received_process(guest, ticket)?;
    guest.shown.as_ref().filter(|shown| shown.pid == Some(pid))
}

fn received_process(guest: &GuestBoard, ticket: u64) -> Option<i32> {
    guest.received.filter(|it| it.ticket == ticket)?.pid
}

fn not_received(daemon: &Daemon, name: &str, why: impl Display) -> ErrorReport {
    let what = format!("{} does not take the guest of {name}", daemon.name());
    Code::GuestNotMigrated.error(what, why.to_string())
}

/// Why no guest can be migrated here now.
fn check_can_receive(guest: &GuestBoard) -> Result<(), NotReady> {
    let why = match guest.shown.as_ref() {
        None => NotReady::NoGuestTable,
        Some(shown) if !shown.looked => NotReady::NotProbed,
        Some(shown) if shown.here => NotReady::HasProcess,
        Some(shown) if shown.awaits_incoming || guest.incoming.is_some() => {
            NotReady::OtherMigration
        }
        Some(_) if guest.stop != Stop::No => NotReady::OtherCommand,
        Some(_) => return Ok(()),
    };
    Err(why)
}

/// Number of the activation in which the guest of `ticket` may run, or why there will be none. `None` while this node
/// does not serve yet. `handed`: the view by which the source knows that this node follows it.
fn activation_for(
    guest: &GuestBoard,
    ticket: u64,
    handed: ViewNumber,
) -> Option<Result<u64, &'static str>> {
    let Some(incoming) = guest.incoming.filter(|incoming| incoming.ticket == ticket) else {
        return Some(Err(NOT_AWAITED));
    };
    // `incoming.after` is the number of the last activation before the migration.
    let activation = guest.activation.filter(|it| it.number > incoming.after)?;
    // The request may be late. Had the source served again meanwhile, that would have taken one view, and its end
    // another. So at most one further view proves that it has not.
    Some(match activation.view.0 <= handed.0.saturating_add(1) {
        true => Ok(activation.number),
        false => Err("the volume may have been used since the guest left"),
    })
}

/// Judges whether a migration to this node is over: it has succeeded, or no longer can.
struct MigrationWatch {
    source: NodeId,
    /// This node's standby, maintenance and freeze settings when the migration began.
    automation: Automation,
    /// From when on this node has served the volume.
    serves_since: Option<Instant>,
}

impl MigrationWatch {
    fn is_over(&mut self, board: &BoardState, resource: ResourceId) -> bool {
        let known = board.resources.get(&resource);
        let known = known.filter(|it| it.presence == Presence::Running && !board.stopping);
        let Some((guest, incoming)) = known.and_then(|it| Some((&it.guest, it.guest.incoming?)))
        else {
            return true;
        };
        let Some(activation) = guest.activation.filter(|it| it.number > incoming.after) else {
            // This node does not serve yet. Give up if an operator has since put it in standby or switched automatic
            // moves off: the host may be about to be shut down.
            let (before, now) = (self.automation, board.automation);
            return now.standby && !before.standby
                || now.forbids_automatic_moves() && !before.forbids_automatic_moves();
        };
        let now = clock::now();
        let waited = now.since(*self.serves_since.get_or_insert(now));
        match incoming.arrival {
            // The volume may lack acknowledged writes, so the guest's memory no longer fits it.
            _ if activation.lossy => true,
            Arrival::Released { .. } => {
                let is_found = received_process(guest, incoming.ticket).is_some();
                // Once the guest's process is known, the timeout is longer. Giving up would cost the guest its memory,
                // and a boot would wait for the same slow libvirt.
                let timeout = if is_found {
                    Timeout::Guest.get()
                } else {
                    Timeout::Change.get()
                };
                fate_of(guest, incoming.ticket).is_some() || waited >= timeout
            }
            // If the source has died, nobody is left to release the guest, and a new one should boot at once.
            // A source that lives has given up by this time.
            Arrival::None | Arrival::Awaited => {
                !is_heard(board, self.source) || waited >= Timeout::Cluster.get()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::board::{GuestShown, Incoming, Received};
    use twinblk_policy::guests::{KillReason, PauseReason, PrimaryChange, State};

    #[test]
    fn a_guest_continues_only_in_the_process_of_its_migration_however_long_that_takes() {
        let fate = |is_awaited: bool, found, pid, state: State| {
            let (ticket, after, arrival) = (77, 0, Arrival::Released { activation: 1 });
            let guest = GuestBoard {
                incoming: is_awaited.then_some(Incoming {
                    ticket,
                    after,
                    arrival,
                }),
                received: Some(Received {
                    ticket,
                    pid: found,
                    stays_paused: false,
                }),
                shown: Some(GuestShown {
                    word: state.word(),
                    runs: state.phase().is_running(),
                    pid,
                    ..GuestShown::default()
                }),
                ..GuestBoard::default()
            };
            assert_eq!(fate_of(&guest, 76), Some(Fate::Lost));
            fate_of(&guest, ticket)
        };
        let (own, other) = (Some(9), Some(10));
        let (continues, lost) = (Some(Fate::Continues), Some(Fate::Lost));
        for is_awaited in [true, false] {
            let (runs, open) = (
                State::Running { unguarded: None },
                lost.filter(|_| !is_awaited),
            );
            assert_eq!(fate(is_awaited, own, own, runs.clone()), continues);
            assert_eq!(
                fate(is_awaited, own, own, State::Paused(PauseReason::Other)),
                continues
            );
            assert_eq!(fate(is_awaited, own, own, State::Starting), None);
            assert_eq!(fate(is_awaited, own, own, State::Incoming), open);
            assert_eq!(fate(is_awaited, None, None, State::Starting), open);
            assert_eq!(
                fate(is_awaited, own, own, State::Killing(KillReason::Abandoned)),
                lost
            );
            assert_eq!(fate(is_awaited, own, None, State::Starting), lost);
            assert_eq!(fate(is_awaited, own, other, runs), lost);
        }
    }

    /// Story: the target did not take the volume, so the source served again and booted the guest. Then it died, the
    /// target took over, and the old release arrived.
    #[test]
    fn a_release_counts_only_for_the_activation_that_followed_its_source() {
        let after_view = |view| {
            let mut guest = GuestBoard::default();
            guest.begin_activation(ViewNumber(2), PrimaryChange::Planned, false, false);
            guest.incoming = Some(Incoming {
                ticket: 77,
                after: 1,
                arrival: Arrival::Awaited,
            });
            assert_eq!(activation_for(&guest, 77, ViewNumber(5)), None);
            guest.begin_activation(ViewNumber(view), PrimaryChange::Unplanned, true, false);
            assert!(matches!(
                activation_for(&guest, 76, ViewNumber(5)),
                Some(Err(_))
            ));
            activation_for(&guest, 77, ViewNumber(5)).unwrap().ok()
        };
        assert_eq!(
            [4, 5, 6, 7].map(after_view),
            [Some(2), Some(2), Some(2), None]
        );
    }
}
