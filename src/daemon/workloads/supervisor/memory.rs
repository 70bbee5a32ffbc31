//! Measures the host's free memory and the use of each guest, so that a failover does not start more guests than fit.
//!
//! The supervisor thread calls this in each round. The results go to the [`Room`], the host's memory budget for guests,
//! in which each guest is a *tenant*. A guest's *footprint* is how much more memory it is expected to take. Its last
//! use is also *recorded* and sent to the peer, which needs it in a failover.
//!
//! The host and its guests are measured together. Otherwise memory that a booting guest takes in between would count
//! twice, or not at all.
//!
//! The file also predicts, for `status`, which of the peer's guests would not fit on this host ([`crowded_out`]). A
//! [`Watched`] is one supervised guest or service, and the *board* is the state that the daemon's threads share.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{Instant, ResourceId};

use super::memory_meter::{available_bytes, used_bytes};
use super::watched::Watched;
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::workloads::hypervisor::guest_state::root_of_test;
use twinblk_os::process_stat::process_began;
use twinblk_policy::guests::footprint::MemoryFacts;
use twinblk_policy::guests::{PrimaryChange, ProcessId, Room, Tenant};
use twinblk_quorum::controller::Blocker;

/// Shortest time between two measurements while no guest starts or ends.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// The available memory is rounded down to a multiple of this, so that `status` does not change all the time.
const STEP_BYTES: u64 = 16 << 20;

/// The last measurement.
pub(super) struct Measurement {
    /// Where a test may put files that stand in for the kernel's.
    test_root: Option<PathBuf>,
    due_at: Instant,
    available_bytes: Option<u64>,
    /// For each guest's process, the bytes of memory that it uses and its age; `None` for a process that is exiting.
    processes: BTreeMap<ProcessId, Option<(u64, Duration)>>,
}

impl Measurement {
    pub(super) fn new(daemon: &Daemon) -> Self {
        Self {
            test_root: root_of_test(daemon),
            due_at: Instant::ZERO,
            available_bytes: None,
            processes: BTreeMap::new(),
        }
    }

    /// Measures again if that is due, and updates the footprints of the guests and their records.
    pub(super) fn update(&mut self, daemon: &Daemon, watched: &mut BTreeMap<ResourceId, Watched>) {
        let guests = Vec::from_iter(watched.values_mut().filter(|one| one.service.is_none()));
        if guests.is_empty() {
            return;
        }
        self.measure(Vec::from_iter(
            guests.iter().filter_map(|one| one.guest.process()),
        ));
        for one in guests {
            // The activation is this node's current term as Primary. An unplanned change of the Primary is a failover.
            let activation = daemon.read(|board| board.known(one.resource).guest.activation);
            let mut facts = MemoryFacts {
                recorded: daemon.memory_uses().get(&one.name),
                // Huge pages are reserved in advance, so such a guest takes none of the available memory.
                size_bytes: one.has_huge_pages.then_some(0).or(one.build.memory_bytes),
                has_failed_over: activation
                    .is_some_and(|activation| activation.change == PrimaryChange::Unplanned),
                process: (one.guest.process()).and_then(|id| *self.processes.get(&id)?),
            };
            // Only a guest that runs here updates its record. The source of a migration keeps its process for a while
            // after the guest has left.
            if let Some(record) = facts.new_record().filter(|_| one.guest.runs_here()) {
                daemon.memory_uses().set(&one.name, record);
                daemon.power().announce();
                facts.recorded = Some(record);
            }
            one.footprint = facts.footprint();
        }
    }

    /// Reads the host's available memory and the use of `processes`, unless the same processes were measured less than
    /// [`MEASURE_INTERVAL`] ago.
    fn measure(&mut self, mut processes: Vec<ProcessId>) {
        processes.sort_unstable();
        if clock::now() < self.due_at && self.processes.keys().eq(&processes) {
            return;
        }
        self.due_at = clock::now().plus(MEASURE_INTERVAL);
        let measure = |id: ProcessId| {
            let age = clock::since_boot().saturating_sub(process_began(id.pid)?);
            Some((used_bytes(id.pid)?, age))
        };
        self.processes = processes.into_iter().map(|id| (id, measure(id))).collect();
        let of_test = self.test_root.as_deref().and_then(available_bytes);
        let available = of_test.or_else(|| available_bytes(Path::new("/")));
        self.available_bytes = available.map(|bytes| bytes - bytes % STEP_BYTES);
    }

    /// Has `room` share out the memory by this measurement.
    pub(super) fn distribute_memory(
        &self,
        room: &mut Room,
        watched: &mut BTreeMap<ResourceId, Watched>,
    ) {
        room.set_available(self.available_bytes);
        room.distribute_memory(&mut tenants(watched));
    }
}

/// The guests in the form that [`Room`] works with. A guest of unknown size counts as 0 bytes.
pub(super) fn tenants(watched: &mut BTreeMap<ResourceId, Watched>) -> Vec<Tenant<'_>> {
    let all = watched.values_mut().map(|one| Tenant {
        resource: one.resource,
        priority: one.priority,
        memory_bytes: one.build.memory_bytes.unwrap_or(0),
        footprint: one.footprint,
        guest: &mut one.guest,
    });
    all.collect()
}

/// The peer's guests for which no memory would be left if all of them came to this host. `planned` is the budget after
/// this host's own guests have started.
pub(super) fn crowded_out(
    board: &BoardState,
    planned: &Room,
    watched: &BTreeMap<ResourceId, Watched>,
) -> BTreeSet<ResourceId> {
    let mut arrivals = Vec::from_iter(watched.values().filter_map(|one| {
        let known = board.known(one.resource);
        let controller = known.controller.as_ref()?;
        let is_ready = one.guest.can_start() && known.guest.readiness.obstacles.is_empty();
        // A guest would come here if the peer is its Primary, it can start here, and no operator has stopped it.
        let would_start = controller.peer?.active && is_ready && !board.power.stays_off(&one.name);
        would_start.then_some((one, controller.takeover_blocker))
    }));
    // The guests claim memory in the order in which they would arrive. A failover brings those whose takeover nothing
    // blocks (`needs_operator` is `None`). An evacuation also brings those that need a resync first (`Some(false)`),
    // and a drain also those that move only by command (`Some(true)`). Within each group, guests with `after`
    // dependencies come last, and `priority` decides the rest, as in `Room::distribute_memory`.
    arrivals.sort_by_key(|(one, blocker)| {
        let needs_operator = blocker.map(|blocker| matches!(blocker, Blocker::ByHandOnly { .. }));
        (needs_operator, !one.config.after.is_empty(), one.priority)
    });
    let mut room = planned.clone();
    let needs =
        (arrivals.iter()).map(|(one, _)| (one.resource, one.build.memory_bytes.unwrap_or(0)));
    let refused = needs.filter(|&(resource, bytes)| room.claim(resource, bytes).is_err());
    refused.map(|(resource, _)| resource).collect()
}

/// The smallest value of the setting `guest-memory`, the host's memory limit for guests, with which all guests fit.
pub(super) fn limit_for_all(watched: &BTreeMap<ResourceId, Watched>) -> u64 {
    let sizes = watched.values().filter_map(|one| one.build.memory_bytes);
    sizes.fold(0, u64::saturating_add)
}
