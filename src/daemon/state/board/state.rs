//! The content of the *board*: the in-memory state that the daemon's threads share, and from which `status` is made.
//!
//! | term | meaning |
//! |---|---|
//! | controller | the consensus logic that decides which node may be Primary |
//! | view | a numbered decision of the voters: who is Primary, and which replicas are in sync |
//! | lossy | of a view: acknowledged writes may have been lost before it |
//! | voter store | the file in which this node keeps its votes and views |
//! | activation | one period in which this node is Primary |
//! | shard, engine | an event loop of the data path; the replication state machine of one resource in it |
//! | snapshot | a copy of the state of the controller, a shard or an engine, unless it is a named or an LVM snapshot |
//!
//! Further terms: a *guest* here is also a service, a *task* or *operation* is a long command with a durable record,
//! and a *drill* is a failover test. An *evacuation* moves all guests to the peer before this host shuts down. The
//! methods at the end look up a resource, and derive fields from new snapshots and records.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Condvar, LazyLock, Weak};
use std::time::Duration;

use replicator::engine::HeldReason;
use replicator::engine::Snapshot;
use replicator::types::View;
use replicator::types::{DiskError, Instant, NodeId, ReplicaId, ResourceId, ViewNumber, VolumeId};
use twinblk_api::{LastVerify, MappedDevice, Problem, UnusedFile, Verification};

use super::GuestShown;
use super::{GuestBoard, RateMeter};
use crate::state::attachments::Returns;
use crate::state::counters::Tally;
use crate::state::disks::DiskReport;
use crate::state::hook_state::HookBoard;
use crate::state::lease_margin::LeaseMargin;
use crate::state::passage::{Passage, Resumer};
use crate::state::power::PowerBoard;
use crate::state::process_status::Lack;
use crate::state::snapshot_board::SnapshotBoard;
use crate::state::snapshots::{Kept, Question};
use crate::state::tasks::TaskBoard;
use crate::state::times::StateTimes;
use twinblk_datapath::snapshot::{AttachFailure, ShardSnapshot, StoredMarks};
use twinblk_quorum::controller::placement::PlacementState;
use twinblk_quorum::controller::placement::reach::Target;
use twinblk_quorum::controller::{self, Automation, NodeSnapshot};
use twinblk_quorum::paths::Quality;

/// A part of the daemon that finds problems. `status` lists them in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// The directories to which this host could not write its scheduled backups.
    BackupTargets,
    /// What the daemon found wrong with its own host.
    SelfCheck,
    /// This node is in standby because of an evacuation. That standby ends with this process.
    Evacuation,
    /// Managed guests that were renamed or undefined in libvirt.
    LostDomains,
    /// The guests that are still paused for a restart of the daemon, or for held I/O.
    PausedGuests,
    /// The guests that would not fail over, or that a crash of the daemon would hurt.
    GuestRisks,
    /// The records of tasks.
    Tasks,
    /// Background tasks that hang outside of an operation.
    StalledCommands,
    /// Receivers that this node cannot notify.
    Notifications,
    /// Snapshots of this resource that are filling up or unusable.
    Snapshots(ResourceId),
}

impl BoardState {
    /// What `source` has published last.
    pub(crate) fn problems_of(&self, source: Source) -> &[Problem] {
        self.problems.get(&source).map_or(&[], Vec::as_slice)
    }
}

/// Everything on the board.
#[derive(Debug, Default)]
pub(crate) struct BoardState {
    /// Grows with each change.
    pub(crate) generation: u64,
    /// A condition variable for each resource that threads wait for. The waiters own it, so that it is gone when nobody
    /// waits, and a change then saves the system call of a notification.
    pub(crate) resource_changed: BTreeMap<ResourceId, Weak<Condvar>>,
    /// The node and its voters; `None` before the controller's first turn.
    pub(crate) node: Option<NodeSnapshot>,
    /// When `node` was recorded.
    pub(crate) node_at: Option<Instant>,
    /// What the probes show of each address of the other nodes.
    pub(crate) paths: Vec<(NodeId, Vec<Quality>)>,
    /// How close the leases of this node came to expiring.
    pub(crate) lease_margin: LeaseMargin,
    /// What is known of each resource.
    pub(crate) resources: BTreeMap<ResourceId, ResourceBoard>,
    /// Why the voter store can no longer be written; `None`: it can. Only a restart clears this.
    pub(crate) store_error: Option<String>,
    /// Why the voter store has no room for another resource; `None`: it has.
    pub(crate) store_full: Option<String>,
    /// How long the voter store last needed to write all records; `None` before its first test.
    pub(crate) store_write_duration: Option<Duration>,
    /// When the current write to the voter store began; `None` if none is in flight.
    pub(crate) store_write_started_at: Option<Instant>,
    /// Which automatic decisions an operator has switched off on this node.
    pub(crate) automation: Automation,
    /// Which nodes send datagrams that are refused because their keys or their `[net] tls` differ, in words.
    pub(crate) tls_mismatch: Option<String>,
    /// Which nodes send datagrams that are refused because their version differs, in words.
    pub(crate) version_mismatch: Option<String>,
    /// The nodes that `tls_mismatch` or `version_mismatch` describes.
    pub(crate) mismatched: Vec<NodeId>,
    /// While the keys are replaced: the nodes that have not used the new ones lately.
    pub(crate) without_next_keys: Vec<NodeId>,
    /// Whether the arbitrator hears the other data node; asked only while this node does not.
    pub(crate) witness: Option<bool>,
    /// Two copies of the arbitrator run: it answers both data nodes, but hears only one of them.
    pub(crate) two_arbitrators: bool,
    /// When the certificate for NBD over TCP is valid, in seconds since 1970-01-01 UTC.
    pub(crate) certificate_valid: Option<Range<u64>>,
    /// A drill cuts this node off from the others.
    pub(crate) cut_off: bool,
    /// What the kernel has denied this process, although the daemon needs it to be on time on a busy machine: real-time
    /// `priority`, or locked `memory`.
    pub(crate) refused: Vec<&'static str>,
    /// The optional features, such as listeners, that this process could not set up.
    pub(crate) lacking: Vec<Lack>,
    /// The addresses of `[quorum] ping`, and whether they answer.
    pub(crate) reach: Vec<Target>,
    /// Nodes whose configuration differs from this node's, by their last answer.
    pub(crate) config_drift: Vec<NodeId>,
    /// Configuration files that cannot be applied, since they were edited on both data nodes.
    pub(crate) file_conflicts: Vec<String>,
    /// What calls by TCP have shown about each other node.
    pub(crate) probed: BTreeMap<NodeId, Probed>,
    /// The problems that each source has published.
    pub(crate) problems: BTreeMap<Source, Vec<Problem>>,
    /// The operations of both hosts.
    pub(crate) operations: TaskBoard,
    /// Stopped workloads, and the cluster stop.
    pub(crate) power: PowerBoard,
    /// The health of this host's disks, which all clusters of an arbitrator share.
    pub(crate) disks: Option<Arc<DiskReport>>,
    /// The pools that hold this host's replicas.
    pub(crate) pools: Vec<twinblk_api::PoolStatus>,
    /// The peer's pools, by its last answer to a probe.
    pub(crate) peer_pools: Vec<twinblk_api::PoolStatus>,
    /// This host's libvirt guests that no resource names; `None` if they are not known.
    pub(crate) unprotected: Option<Vec<twinblk_api::UnprotectedGuest>>,
    /// The peer's unprotected guests, by its last report, which an earlier daemon process may have received.
    pub(crate) unprotected_of_peer: Option<Vec<twinblk_api::UnprotectedGuest>>,
    /// By process id and resource: since when a local client has been waiting for a reply, if that is a second or more.
    pub(crate) long_waits: BTreeMap<(i32, ResourceId), Instant>,
    /// Grows whenever the records of named snapshots may have changed.
    pub(crate) snapshot_changes: u64,
    /// Resources that were up before this process started, but had no configuration file then: id and name.
    pub(crate) without_file: Vec<(ResourceId, String)>,
    /// Configuration files that were refused or ignored when the configuration was last loaded.
    pub(crate) unused_files: Vec<UnusedFile>,
    /// The resource that this node is moving to the peer automatically.
    pub(crate) moves: Option<ResourceId>,
    /// Which hooks can prevent something, and what they are doing.
    pub(crate) hooks: HookBoard,
    /// The process is in an orderly stop.
    pub(crate) stopping: bool,
    /// `reexec` was ordered: the process starts its program again in its place.
    pub(crate) again: bool,
    /// Why the process must end, if it must.
    pub(crate) fatal: Option<String>,
}

/// Whether a resource has been added to its shard, which runs its engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The shard does not have it.
    #[default]
    Away,
    /// The shard has it or is about to: from `ShardCommand::Add` on.
    Running,
    /// The shard is removing it, until `ShardEvent::Removed`. It must not be added again before that, since I/O of the
    /// old engine may still reach its devices (R14).
    Leaving,
}

/// What is known of one resource.
#[derive(Debug, Default)]
pub(crate) struct ResourceBoard {
    /// Whether the shard has it.
    pub(crate) presence: Presence,
    /// The daemon keeps retrying the attach, because the disk has failed, or the resource could not be attached or
    /// added after a restart. That ends when it is attached, or a command detaches it or takes it down.
    pub(crate) retried: bool,
    /// The last failure of its disk is expected to have cost no acknowledged write.
    pub(crate) is_failed_disk_intact: bool,
    /// What has come of the attempts to attach it again.
    pub(crate) returns: Returns,
    /// A command is bringing it up or down, attaching or detaching it. This is a copy for readers; `Claims` has the
    /// lock itself.
    pub(crate) claimed: bool,
    /// The running commands that suspend writes or demote this node. This is a copy for readers; `Claims` has the lock
    /// itself.
    pub(crate) passage: Passage,
    /// Who ended the newest suspension of writes with `resume-io`; `None`: nobody did.
    pub(crate) resumed_by: Option<Resumer>,
    /// The controller's newest snapshot.
    pub(crate) controller: Option<controller::ResourceSnapshot>,
    /// The shard's newest snapshot.
    pub(crate) shard: Option<ShardSnapshot>,
    /// How the newest attach ended; cleared before the next.
    pub(crate) attach: Option<Result<ReplicaId, AttachFailure>>,
    /// It was up when the daemon stopped or died.
    pub(crate) was_up: bool,
    /// What the voter store has recorded about the local replica: which one it is, and whether it has failed.
    pub(crate) marks: StoredMarks,
    /// The newest view in the voter store has removed the resource.
    pub(crate) has_ended: bool,
    /// The view that removed the resource names the replica that was last attached here. So that replica is a leftover,
    /// and not one of a new resource with the same name.
    pub(crate) has_replica_of_removed_resource: bool,
    /// An operator has ordered that the resync into this node runs before those of other resources. That holds until
    /// the resync ends.
    pub(crate) sync_first: bool,
    /// The engine answered the last `Quiesce` of this process: everything acknowledged is durable.
    pub(crate) quiesced: bool,
    /// Why the shard could not add it; cleared before the next try.
    pub(crate) add_failed: Option<String>,
    /// The engine asks for a snapshot of its replica, and waits for it before the resync begins.
    pub(crate) snapshot_wanted: Option<Question>,
    /// The LVM snapshot of the replica as it was before a resync, or why there is none.
    pub(crate) snapshot: Option<Kept>,
    /// Its named snapshots, and the replacement of its content.
    pub(crate) snapshots: SnapshotBoard,
    /// Differences that a verify found and nobody has repaired, also from before a restart.
    pub(crate) found: Option<LastVerify>,
    /// When the peer, then Primary, last reported differences. Older verify results of this node are ignored.
    pub(crate) peer_found_at: Option<Instant>,
    /// When the peer last reported that both copies are equal, or were repaired. Differences that this node found
    /// earlier no longer count.
    pub(crate) settled: Option<Instant>,
    /// When its replicas were last compared, and whether that is due again.
    pub(crate) verification: Option<Verification>,
    /// The lossy view in which an operator has accepted the loss.
    pub(crate) loss_accepted: Option<ViewNumber>,
    /// How fast the running resync or verify is.
    pub(crate) rate: RateMeter,
    /// Since when it is unserved, degraded or unchanged.
    pub(crate) times: StateTimes,
    /// What is known of its guest.
    pub(crate) guest: GuestBoard,
    /// The block devices of its mapped volumes.
    pub(crate) mapped: BTreeMap<VolumeId, MappedDevice>,
    /// What the hook `pre-promote` said when it last refused.
    pub(crate) pre_promote_output: String,
    /// Counters that last as long as this process.
    pub(crate) tally: Tally,
    /// Whether its preferred node serves it, and if not, why; `None` until the placement monitor has first checked
    /// that.
    pub(crate) placement: Option<PlacementShown>,
}

/// The placement monitor's last finding on whether a resource is on its preferred node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PlacementShown {
    /// The result.
    pub(crate) state: PlacementState,
    /// When that was found.
    pub(crate) at: Instant,
}

impl BoardState {
    /// Opens a resource's entry for a change, and wakes the threads that wait for it. An empty entry is made if there
    /// is none.
    pub(crate) fn resource(&mut self, resource: ResourceId) -> &mut ResourceBoard {
        if let Some(changed) = self.resource_changed.get(&resource).and_then(Weak::upgrade) {
            changed.notify_all();
        }
        self.resources.entry(resource).or_default()
    }

    /// What is known of a resource: the defaults, if nothing is.
    pub(crate) fn known(&self, resource: ResourceId) -> &ResourceBoard {
        static UNKNOWN: LazyLock<ResourceBoard> = LazyLock::new(ResourceBoard::default);
        self.resources.get(&resource).unwrap_or(&UNKNOWN)
    }

    /// The controller's newest snapshot of a resource.
    pub(crate) fn controller_state(
        &self,
        resource: ResourceId,
    ) -> Option<&controller::ResourceSnapshot> {
        self.resources.get(&resource)?.controller.as_ref()
    }

    /// The shard's newest snapshot of a resource.
    pub(crate) fn shard_state(&self, resource: ResourceId) -> Option<&ShardSnapshot> {
        self.resources.get(&resource)?.shard.as_ref()
    }

    /// The newest state of a resource's replication engine.
    pub(crate) fn engine(&self, resource: ResourceId) -> Option<&Snapshot> {
        Some(&self.shard_state(resource)?.engine)
    }

    /// The newest view of a resource that this node knows.
    pub(crate) fn view(&self, resource: ResourceId) -> Option<View> {
        self.known(resource).view()
    }

    /// What the workload supervisor has last published about a resource's guest.
    pub(crate) fn guest(&self, resource: ResourceId) -> Option<&GuestShown> {
        self.known(resource).guest.shown.as_ref()
    }
}

impl ResourceBoard {
    pub(crate) fn view(&self) -> Option<View> {
        self.controller.as_ref()?.view
    }

    /// Whether the shard has the replica's disks open.
    pub(crate) fn is_attached(&self) -> bool {
        self.shard.iter().any(|shard| shard.devices.is_some())
    }

    /// Copies `marks`, `has_ended` and `has_replica_of_removed_resource` from the record in the voter store of `node`.
    pub(crate) fn note_record(&mut self, node: NodeId, record: &controller::VoterRecord) {
        self.marks = StoredMarks::of(node, record);
        let end = record.newest().filter(|view| view.is_end());
        // The view that removes a resource, its `end`, lists the id of each node's replica.
        let named = end.and_then(|end| *end.replicas.get(node.index())?);
        self.has_ended = end.is_some();
        self.has_replica_of_removed_resource = named.is_some() && named == record.replica;
    }

    /// Whether the replica here belongs to a removed resource. Such a replica may fail to attach, since its metadata
    /// may name volumes or disks that are gone, so the voter store's record counts then.
    pub(crate) fn is_left_over(&self) -> bool {
        let has_failed = (self.shard.as_ref()).is_some_and(|shard| shard.attach_error.is_some());
        self.controller.as_ref().is_some_and(|state| state.removed)
            || self.has_replica_of_removed_resource && has_failed
    }

    /// The newest view, if it is lossy and the loss still needs an operator's `accept-loss`. An acceptance counts if it
    /// was given in this view or, while this node is Primary, in any view of the present activation.
    pub(crate) fn unaccepted_loss(&self) -> Option<View> {
        let controller = self.controller.as_ref()?;
        let view = controller.view.filter(|view| view.lossy)?;
        let activation = self.guest.activation.filter(|_| controller.activated);
        let since = activation.map_or(view.number, |activation| activation.view);
        self.loss_accepted
            .is_none_or(|accepted| accepted < since)
            .then_some(view)
    }

    /// Records a new snapshot of the shard; `None`: the shard no longer has the resource.
    pub(crate) fn note_shard(&mut self, snapshot: Option<ShardSnapshot>) {
        if let Some(snapshot) = &snapshot {
            let engine = &snapshot.engine;
            let resync = engine.resync.filter(|progress| progress.ended.is_none());
            let resync = resync.map(|resync| (resync.began, resync.done_blocks));
            let verify = engine.verify.as_ref().filter(|verify| verify.end.is_none());
            let verify = verify.map(|verify| (verify.began, verify.checked_blocks));
            self.rate.note(snapshot.at, resync.or(verify));
        }
        let is_held = self.view().is_some_and(|view| view.held);
        self.times.note(snapshot.as_ref(), is_held);
        // A disk that hangs and is then failed for its timeout counts as one hang, not two.
        let hangs = |shard: &ShardSnapshot| {
            shard.engine.held == Some(HeldReason::Disk)
                || shard.disk_failure == Some(DiskError::Timeout)
        };
        let hung = self.shard.as_ref().is_some_and(hangs);
        self.tally.disk_hangs += u64::from(!hung && snapshot.as_ref().is_some_and(hangs));
        self.shard = snapshot;
    }
}

/// What the periodic TCP calls to another node have shown about it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Probed {
    /// It answers by TCP, but not by UDP.
    pub(crate) udp_blocked: bool,
    /// It ignores this node, which seems to run from an older copy of its state directory.
    pub(crate) ignores_this_node: bool,
    /// Why this node cannot connect to it by TCP.
    pub(crate) tcp_error: Option<String>,
    /// Why it cannot connect to this node by TCP, as it reports.
    pub(crate) tcp_error_there: Option<String>,
    /// Its problems that would keep it from taking over from this node.
    pub(crate) takeover_blockers: Vec<Problem>,
    /// Its other alarms, of which this node would not know.
    pub(crate) alarms: Vec<Problem>,
    /// Its findings about readiness that this node repeats.
    pub(crate) readiness: Vec<Problem>,
    /// One for each receiver that it cannot notify.
    pub(crate) notify_failures: Vec<Problem>,
    /// The resources of [`BoardState::without_file`] that it serves.
    pub(crate) serves: Vec<String>,
}
