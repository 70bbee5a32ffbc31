//! [`Local`], the handle by which a command asks about one resource on this node, for example whether it is Primary
//! here.
//!
//! The answers come from the *board*, the daemon's shared status behind one lock, to which the other threads publish:
//! the replication *engine* its [`Snapshot`] (a copy of its state, not a disk snapshot), the quorum *controller* the
//! *view* (the agreed record of the Primary and the in-sync replicas), and the guest supervisor the state of the guest.
//!
//! `Local` cannot command the data path, the controller or the peer. A step that does so takes that handle beside it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use replicator::engine::Snapshot;
use replicator::types::{ResourceId, Role, View};
use twinblk_api::{Code, ErrorReport, Problem};

use crate::commands::{Outcome, would};
use crate::report::errors::names_of;
use crate::report::refusals::Names;
use crate::state::board::{GuestShown, Presence, ResourceBoard};
use crate::state::daemon::Daemon;
use crate::state::guest_disks::halt_of;
use crate::state::workload_handle::WorkloadHandle;
use twinblk_datapath::snapshot::NbdClient;
use twinblk_host::config::{GuestConfig, ResourceConfig};
use twinblk_host::wait::Timeout;

/// A resource's configuration, with the daemon that has it. Each method locks the board anew, so only those for names
/// and ids may be called while it is locked.
#[derive(Clone, Copy)]
pub(crate) struct Local<'a> {
    pub(crate) daemon: &'a Daemon,
    pub(crate) resource: &'a ResourceConfig,
    /// The command runs only its checks, and then returns its plan.
    pub(crate) is_dry_run: bool,
}

impl<'a> Local<'a> {
    pub(crate) fn new(daemon: &'a Daemon, resource: &'a ResourceConfig) -> Self {
        Self {
            daemon,
            resource,
            is_dry_run: false,
        }
    }

    pub(crate) fn dry_if(self, is_dry_run: bool) -> Self {
        Self { is_dry_run, ..self }
    }

    /// The plan of a dry run that has this one step.
    pub(crate) fn would(self, step: &str) -> Outcome {
        self.would_if(&[(true, step)])
    }

    /// The plan of a dry run, with those of the steps that are needed.
    pub(crate) fn would_if(self, steps: &[(bool, &str)]) -> Outcome {
        let needed = steps.iter().filter(|(is_needed, _)| *is_needed);
        would(needed.map(|(_, step)| format!("{}: {step}", self.name())))
    }

    pub(crate) fn id(self) -> ResourceId {
        self.resource.id()
    }

    pub(crate) fn name(self) -> &'a str {
        &self.resource.name
    }

    pub(crate) fn node_name(self) -> &'a str {
        self.daemon.name()
    }

    pub(crate) fn peer_name(self) -> &'a str {
        self.daemon.peer_name()
    }

    pub(crate) fn names(self) -> Names<'a> {
        names_of(self.daemon, self.resource)
    }

    pub(crate) fn guest(self) -> Option<&'a GuestConfig> {
        self.resource.guest.as_ref()
    }

    pub(crate) fn workloads(self) -> &'a Arc<WorkloadHandle> {
        self.daemon.workloads()
    }

    pub(crate) fn nbd_socket(self) -> PathBuf {
        self.daemon.nbd_socket(self.name())
    }

    /// Reads the resource's entry on the board.
    pub(crate) fn read<T>(self, look: impl FnOnce(&ResourceBoard) -> T) -> T {
        self.daemon.read(|board| look(board.known(self.id())))
    }

    /// Whether the resource is down, runs, or is still being taken down.
    pub(crate) fn presence(self) -> Presence {
        self.daemon.board.presence(self.resource)
    }

    /// The newest view that is known here.
    pub(crate) fn view(self) -> Option<View> {
        self.read(ResourceBoard::view)
    }

    /// The newest snapshot of the engine.
    pub(crate) fn snapshot(self) -> Option<Snapshot> {
        self.read(|known| Some(known.shard.as_ref()?.engine.clone()))
    }

    /// Whether there is an engine, and it satisfies `is_so`.
    pub(crate) fn engine(self, is_so: impl Fn(&Snapshot) -> bool) -> bool {
        self.daemon.board.engine(self.resource, is_so)
    }

    /// Waits until the engine satisfies `is_so`, and returns whether it does.
    pub(crate) fn wait_engine(
        self,
        timeout: impl Into<Duration>,
        is_so: impl Fn(&Snapshot) -> bool,
    ) -> bool {
        self.daemon.board.wait_engine(self.resource, timeout, is_so)
    }

    pub(crate) fn is_primary(self) -> bool {
        self.engine(|engine| engine.role == Role::Primary)
    }

    /// Whether the workload is on record as stopped, so that neither host starts it.
    pub(crate) fn stays_off(self) -> bool {
        self.daemon.read(|board| board.power.stays_off(self.name()))
    }

    /// Whether twinblk has frozen the guest for lack of a lease, or paused it because its I/O is held.
    pub(crate) fn is_guest_halted(self) -> bool {
        self.daemon
            .read(|board| halt_of(board, self.id()).is_some())
    }

    /// The first line of the refusal of a command that would take the resource off this node.
    pub(crate) fn stays_here_text(self) -> String {
        format!("{} stays on {}", self.name(), self.node_name())
    }

    /// Refuses to leave the guests to a peer that reports a fault of its disk. A disk that has died while idle has
    /// missed no write, so the view still lists it as in sync, and nothing else blocks the move. `what` is the first
    /// line of the error.
    pub(crate) fn check_peer_disk(self, what: &str) -> Result<(), ErrorReport> {
        let mut ailment = None;
        // Wait briefly, since the peer still reports a fault for a moment after it has ended.
        self.daemon.wait(Timeout::Peer.get(), |board| {
            let state = board.controller_state(self.id());
            let state = state.filter(|state| state.activated && state.move_blocker.is_none());
            ailment = state.and_then(|state| state.peer_disk);
            ailment.is_none().then_some(())
        });
        ailment.map_or(Ok(()), |ailment| {
            let why = format!("the disk of {} {ailment}", self.peer_name());
            let next = format!(
                "repair or replace that disk first: twinadm status {}",
                self.name()
            );
            Err(Code::LastGoodCopy.error(what, why).next(next))
        })
    }

    /// The problem with this id that `status` shows for the resource.
    pub(crate) fn problem(self, id: Code) -> Option<Problem> {
        self.daemon.read(|board| {
            let mut all = board.problems.values().flatten();
            all.find(|it| it.is(id) && it.resource.as_deref() == Some(self.name()))
                .cloned()
        })
    }

    /// The clients that are connected now.
    pub(crate) fn clients(self) -> Vec<NbdClient> {
        let clients = self.read(|known| Some(known.shard.as_ref()?.nbd_clients.to_vec()));
        clients.unwrap_or_default()
    }

    /// The guest's latest published state.
    pub(crate) fn guest_shown(self) -> Option<GuestShown> {
        self.read(|known| known.guest.shown.clone())
    }

    /// Whether a process of the resource's guest is on this node.
    pub(crate) fn has_guest(self) -> bool {
        self.read(|known| known.guest.shown.as_ref().is_some_and(|shown| shown.here))
    }
}
