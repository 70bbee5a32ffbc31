//! A background monitor that has the QEMU of each guest connect again to the volumes that it has lost, as in a restart
//! of the daemon.
//!
//! A busy guest does that itself: it pauses on its first errors, and is resumed. An idle, paused or sleeping one does
//! not, and the errors would hit its next migration, backup or shutdown. So this monitor makes QEMU read from each such
//! block node, through QEMU's own monitor (`Control`), which triggers the reconnect. Disks that need no help, such as
//! those with a reconnect delay, are noted as harmless on the board, the daemon's shared state.
//!
//! Results are published on the board. The parameter `step` of the closures that do so is the locked board.

use std::collections::BTreeMap;
use std::time::Duration;

use replicator::engine::HeldReason;
use replicator::io::clock;
use replicator::types::{DiskIndex, GuestPhase, Instant, ResourceId, Role, VolumeId};

use super::scheduler::{IDLE, Monitor, Node};
use crate::report::errors::guest_fault;
use crate::state::board::{BoardState, Publisher, subject};
use crate::state::daemon::Daemon;
use crate::state::guest_disks::{Unconnected, halt_of};
use crate::workloads::hypervisor::command_line;
use crate::workloads::hypervisor::running_guest::Control;
use twinblk_host::config::ResourceConfig;
use twinblk_host::libvirt::{Libvirt, Xml};
use twinblk_host::qemu_disks::{
    Export, READS_TO_CONNECT, exports_without_delay, names_without_delay, nbd_nodes, read_node,
};
use twinblk_host::wait::Timeout;
use twinblk_os::threads::in_parallel;
use twinblk_policy::guests::Fault;

/// A QEMU that exits closes its connections first. It is asked nothing in this time.
const FIRST_DELAY: Duration = Duration::from_millis(100);

/// The delay doubles with each attempt that fails, up to this.
const DELAY_MAX: Duration = Duration::from_secs(60);

/// Guests that are reconnected at the same time. Each takes a thread and a `virsh`.
const PARALLEL_MAX: usize = 8;

pub(crate) struct ReconnectMonitor {
    publisher: Publisher<subject::Reconnect>,
    guests: BTreeMap<ResourceId, Tracked>,
}

/// A guest that lacks connections.
struct Tracked {
    unconnected: Unconnected,
    /// When to try next. `None` once the guest has all connections that it needs.
    attempt_at: Option<Instant>,
    delay: Duration,
}

/// Whether a guest may have its connections, and a read would be answered at once: this node serves with a valid lease,
/// no I/O is held, and twinblk is neither starting, killing nor halting the guest.
pub(super) fn may_reconnect(board: &BoardState, resource: ResourceId) -> bool {
    use GuestPhase::{Incoming, Killing, Starting, Unknown, WaitingForFence};
    let Some((controller, engine)) = board.controller_state(resource).zip(board.engine(resource))
    else {
        return false;
    };
    let is_served =
        controller.activated && !controller.lease_lapsed && engine.role == Role::Primary;
    // `suspend-io` holds only writes.
    let is_held = engine.held.is_some_and(|reason| reason != HeldReason::User);
    let phase = board.guest(resource).map(|guest| guest.phase());
    let is_in_transition = matches!(
        phase,
        Some(Unknown | WaitingForFence | Starting | Incoming | Killing)
    );
    is_served && !is_held && !is_in_transition && halt_of(board, resource).is_none()
}

/// The connections that a guest lacks, if it may have them.
fn unconnected(board: &BoardState, resource: ResourceId) -> Option<Unconnected> {
    Unconnected::of(board, resource).filter(|_| may_reconnect(board, resource))
}

/// The disk and the name of each block node that lacks its connection, and has no reconnect delay.
fn nodes_to_reconnect(
    monitor: &Control,
    resource: &ResourceConfig,
    lacking: &Unconnected,
) -> Result<Vec<(DiskIndex, String)>, Fault> {
    // The row maps a volume's number to its position among the resource's disks.
    let row = resource.row();
    let disk_of =
        |export: &Export| row.index_of(VolumeId(export.volume_in(&resource.name, row.first().0)?));
    let mut disks = lacking.disks.clone();
    if let Control::Libvirt { uri, uuid } = monitor {
        // Check the domain's XML first, since libvirt marks a domain as tainted after any direct use of its QEMU
        // monitor.
        let exports = exports_without_delay(&Libvirt::new(uri).domain(uuid).xml(Xml::Live)?);
        disks.retain(|disk| exports.iter().any(|export| disk_of(export) == Some(*disk)));
    } else {
        // A QEMU without libvirt has its disks' options on its command line.
        let line =
            command_line::read(lacking.pid).map_err(|error| Fault::Said(error.to_string()))?;
        if !names_without_delay(&line, &format!("/{}.sock", resource.name)) {
            disks.clear();
        }
    }
    if disks.is_empty() {
        return Ok(Vec::new());
    }
    let nodes = nbd_nodes(monitor)?.into_iter();
    let nodes = nodes.filter_map(|node| Some((disk_of(&node.export)?, node.name)));
    Ok(nodes.filter(|(disk, _)| disks.contains(disk)).collect())
}

impl ReconnectMonitor {
    pub(crate) fn new(publisher: Publisher<subject::Reconnect>) -> Self {
        Self {
            publisher,
            guests: BTreeMap::new(),
        }
    }

    /// Updates the tracked guests from the board. The backoff restarts for a guest whose missing connections have
    /// changed.
    fn follow_board(&mut self, node: &Node) {
        let all: BTreeMap<_, _> = node.daemon.read(|board| {
            let ids = board.resources.keys();
            ids.filter_map(|id| Some((*id, unconnected(board, *id)?)))
                .collect()
        });
        for id in self.guests.keys().filter(|id| !all.contains_key(id)) {
            self.publisher.publish(|step| *step.harmless(*id) = None);
        }
        self.guests.retain(|id, _| all.contains_key(id));
        for (id, unconnected) in all {
            let known = self.guests.get(&id);
            if known.is_none_or(|tracked| tracked.unconnected != unconnected) {
                let tracked = Tracked {
                    unconnected,
                    attempt_at: Some(clock::now().plus(FIRST_DELAY)),
                    delay: FIRST_DELAY,
                };
                self.guests.insert(id, tracked);
            }
        }
    }

    /// Returns whether the guest has the connections that it needs.
    fn attempt(&self, node: &Node, id: ResourceId) -> bool {
        let Some(resource) = &node.daemon.resources().with_id(id) else {
            return true;
        };
        let tracked = &self.guests[&id];
        self.reconnect(node, resource, &tracked.unconnected)
            .unwrap_or_else(|fault| {
                // The doubling delay is in this range exactly once. So the warning comes once, and too late for a guest
                // that was merely exiting.
                if (DELAY_MAX / 2..DELAY_MAX).contains(&tracked.delay) {
                    let (resource, why) = (&resource.name, guest_fault(&fault));
                    tracing::warn!(resource, "the guest's disks cannot be reconnected: {why}");
                }
                false
            })
    }

    /// Makes QEMU read from each disconnected disk that needs it. Returns whether all of these are connected
    /// afterwards.
    fn reconnect(
        &self,
        node: &Node,
        resource: &ResourceConfig,
        lacking: &Unconnected,
    ) -> Result<bool, Fault> {
        let id = resource.id();
        let note_harmless = |disks: Vec<DiskIndex>| {
            let harmless = (!disks.is_empty()).then_some(Unconnected { disks, ..*lacking });
            self.publisher.publish(|step| *step.harmless(id) = harmless);
        };
        // The block device of a service connects by itself.
        let Some(guest) = resource
            .guest
            .as_ref()
            .filter(|guest| guest.service.is_none())
        else {
            note_harmless(lacking.disks.clone());
            return Ok(true);
        };
        let monitor = Control::of(guest, &node.daemon.libvirt());
        let nodes = nodes_to_reconnect(&monitor, resource, lacking)?;
        let mut others = lacking.disks.clone();
        others.retain(|disk| nodes.iter().all(|(own, _)| own != disk));
        note_harmless(others);

        let is_lacking = |board: &BoardState, disk: &DiskIndex| {
            unconnected(board, id)
                .is_some_and(|now| now.pid == lacking.pid && now.disks.contains(disk))
        };
        // Without a reconnect delay, QEMU fails the first requests after an interruption, so one read is not enough.
        for _ in 0..READS_TO_CONNECT {
            for (disk, name) in &nodes {
                if node.daemon.read(|board| is_lacking(board, disk)) {
                    read_node(&monitor, name)?;
                }
            }
        }
        let is_done = |board: &BoardState| nodes.iter().all(|(disk, _)| !is_lacking(board, disk));
        let done = node
            .daemon
            .wait(Timeout::Brief, |board| is_done(board).then_some(()));
        Ok(done.is_some())
    }
}

impl Monitor for ReconnectMonitor {
    fn interval(&self) -> Duration {
        let next = self
            .guests
            .values()
            .filter_map(|tracked| tracked.attempt_at)
            .min();
        next.map_or(IDLE, |at| at.since(clock::now()))
    }

    fn has_news(&self, _: &Daemon, board: &BoardState) -> bool {
        let tracked = |id| self.guests.get(id).map(|tracked| &tracked.unconnected);
        let mut ids = board.resources.keys();
        ids.any(|id| unconnected(board, *id).as_ref() != tracked(id))
    }

    fn run(&mut self, node: &Node) {
        self.follow_board(node);
        let now = clock::now();
        let due = self
            .guests
            .iter()
            .filter(|(_, tracked)| tracked.attempt_at.is_some_and(|at| at <= now));
        let due = Vec::from_iter(due.map(|(id, _)| *id).take(PARALLEL_MAX));
        let results = in_parallel("reconnect", &due, |id| self.attempt(node, *id));
        for (id, result) in due.iter().zip(results) {
            let is_done = result.unwrap_or(false);
            if let Some(tracked) = self.guests.get_mut(id) {
                tracked.delay = DELAY_MAX.min(tracked.delay * 2);
                tracked.attempt_at = (!is_done).then(|| clock::now().plus(tracked.delay));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::status::tests::CONFIG;
    use twinblk_host::config::{FileKind, SourceFile, parse};

    #[test]
    fn a_missing_connection_is_not_harmless_if_the_command_line_cannot_be_read() {
        let file = SourceFile {
            kind: FileKind::Cluster,
            path: "lab.toml".to_owned(),
            text: CONFIG.to_owned(),
        };
        let resource = &parse(&[file]).unwrap().config.resources[0];
        let monitor = Control::Qmp("unused".into());
        let nodes_of = |pid| {
            let disks = vec![DiskIndex(0)];
            nodes_to_reconnect(&monitor, resource, &Unconnected { pid, disks })
        };
        assert_eq!(nodes_of(std::process::id().cast_signed()), Ok(Vec::new()));
        assert!(nodes_of(i32::MAX).is_err());
    }
}
