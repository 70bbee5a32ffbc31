//! Guests that twinblk does not manage. Each connects to its host's daemon again and again, as QEMU does, and the
//! production policy admits or refuses it.
//!
//! The checker: one guest at most has the volume, and none gets it back after another one had it. These guests send no
//! requests.

use replicator::types::NodeId;
use twinblk_policy::ownership::{
    Claim, ClaimState, Ownership, Process, Processes, Program, Sharing,
};
use twinblk_quorum::controller::{Action, ControllerEvent, EngineCommand};

use crate::checkers::Violation;
use crate::world::World;

const PROMISE: &str = "a volume has one writer";

/// These guests, and what each host has recorded of them.
#[derive(Debug, Default)]
pub(super) struct Writers {
    guests: Guests,
    /// Kept in a file that outlasts the daemon, but not the boot.
    ownership: [Ownership; 2],
    /// The guest that had the volume last.
    last: Option<i32>,
}

#[derive(Debug, Default)]
struct Guests(Vec<Unmanaged>);

#[derive(Clone, Copy, Debug)]
struct Unmanaged {
    node: NodeId,
    pid: i32,
    is_connected: bool,
    /// Its page cache holds data of the volume.
    was_connected: bool,
}

impl Processes for Guests {
    fn is_running(&self, process: Process) -> bool {
        self.0.iter().any(|it| it.pid == process.pid)
    }

    fn is_connected(&self, pid: i32) -> bool {
        self.0.iter().any(|it| it.pid == pid && it.is_connected)
    }
}

impl Writers {
    pub(super) fn start(&mut self, node: NodeId, pid: i32) {
        self.guests.0.push(Unmanaged {
            node,
            pid,
            is_connected: false,
            was_connected: false,
        });
    }

    pub(super) fn end(&mut self, pid: i32) {
        self.guests.0.retain(|it| it.pid != pid);
    }

    /// A host has booted.
    pub(super) fn boot(&mut self, node: NodeId) {
        self.guests.0.retain(|it| it.node != node);
        self.ownership[node.index()] = Ownership::default();
    }

    /// The ids of those that have the volume.
    pub(super) fn connected(&self) -> impl Iterator<Item = i32> + '_ {
        let connected = self.guests.0.iter().filter(|it| it.is_connected);
        connected.map(|it| it.pid)
    }

    /// Notes what the controller of a host has decided.
    pub(super) fn note(&mut self, node: NodeId, action: &Action) {
        let ownership = &mut self.ownership[node.index()];
        match action {
            Action::Event(ControllerEvent::ViewChanged { view, .. }) => {
                ownership.note_view(view, node);
            }
            Action::Engine {
                command: EngineCommand::Activate(activation),
                ..
            } => {
                ownership.note_activation(activation.view());
            }
            _ => {}
        }
    }

    /// Connections to nodes that do not serve break, and guests without one try again.
    fn tend(&mut self, serving: &[NodeId]) -> Result<(), Violation> {
        for guest in &mut self.guests.0 {
            guest.is_connected &= serving.contains(&guest.node);
        }
        // The newest first, or a guest that has the volume would always win the race for it.
        for at in (0..self.guests.0.len()).rev() {
            let guest = self.guests.0[at];
            if guest.is_connected || !serving.contains(&guest.node) || !self.admits(guest) {
                continue;
            }
            let pid = guest.pid;
            if let Some(other) = self.connected().next() {
                let detail = format!("guest {pid} gets the volume while guest {other} has it");
                return Err(Violation::new(PROMISE, detail));
            }
            if self.last.replace(pid) != Some(pid) && guest.was_connected {
                let detail = format!("guest {pid} gets the volume back after another one had it");
                return Err(Violation::new(PROMISE, detail));
            }
            let guest = &mut self.guests.0[at];
            (guest.is_connected, guest.was_connected) = (true, true);
        }
        Ok(())
    }

    fn admits(&mut self, guest: Unmanaged) -> bool {
        let (ownership, host) = (&mut self.ownership[guest.node.index()], &self.guests);
        let claim = Claim {
            place: 0,
            process: Process {
                pid: guest.pid,
                began: 0,
                program: Program::Guest,
            },
            state: ClaimState::Served,
        };
        let holder = ownership.holder(0, claim.process, Sharing::Exclusive, host);
        let is_admitted = holder.is_none() && ownership.staleness(guest.pid, host).is_none();
        if is_admitted {
            ownership.claim(claim, host);
        }
        is_admitted
    }
}

impl World {
    pub(super) fn tend_writers(&mut self) {
        if self.stage.writers.guests.0.is_empty() {
            return;
        }
        let serving = self.serving();
        if let Err(violation) = self.stage.writers.tend(&serving) {
            self.fail(violation);
        }
    }
}
