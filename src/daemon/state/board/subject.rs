//! Assigns each field of the board to one subject, and so to one writer.
//!
//! The board is the in-memory state that the daemon's threads share. A *subject* is a marker type for a group of its
//! fields. Whoever owns the subject's only [`Publisher`] can lock the board, and gets a [`Step`] that can read every
//! field but write only those listed here. The fields are documented in `BoardState` and `ResourceBoard`.
//!
//! The first table has the subjects of commands and of the permanent threads. The second has those of *monitors*, the
//! daemon's periodic background jobs. The `impl` blocks at the end give some subjects methods that change several
//! fields together.
//!
//! The *controller* is the consensus logic that decides who is Primary, and an *activation* is one period in which this
//! node is. A *shard* is an event loop of the data path, which runs an *engine* for each resource. A *lossy view* is a
//! decision of the voters before which acknowledged writes may have been lost.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use replicator::types::{Instant, NodeId, ReplicaId, ResourceId, ViewNumber, VolumeId};
use twinblk_api::{
    GuestStateReport, LastVerify, MappedDevice, PowerReport, Problem, ReadinessReport,
    StopLeftovers, UnusedFile, Verification,
};

use super::{
    Board, GuestShown, Incoming, MoveBackStatus, PlacementShown, Presence, Probed, Publisher,
    Received, Source, Step,
};
use crate::state::attachments::Returns;
use crate::state::counters::Tally;
use crate::state::disks::DiskReport;
use crate::state::exits::ExitBoard;
use crate::state::guest_disks::Unconnected;
use crate::state::guest_rules::Departure;
use crate::state::guest_state::StateCopy;
use crate::state::hook_state::{Installed, Waiting};
use crate::state::lease_margin::LeaseMargin;
use crate::state::passage::{Passage, Resumer};
use crate::state::process_status::Lack;
use crate::state::snapshots::{Kept, Question};
use crate::state::tasks::TaskBoard;
use crate::state::workload_handle::Stops;
use twinblk_datapath::snapshot::{AttachFailure, ShardSnapshot};
use twinblk_policy::cluster_stop::ClusterStop;
use twinblk_policy::fencing::{Fencing, Witness};
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::guests::{Fence, PrimaryChange, Stop, Trial};
use twinblk_policy::run_intents::{Intents, RunIntents};
use twinblk_policy::succession::Predecessor;
use twinblk_policy::workloads::Separation;
use twinblk_quorum::controller::placement::reach::Target;
use twinblk_quorum::controller::{self, NodeSnapshot, ResourceSnapshot, VoterRecord};
use twinblk_quorum::paths::Quality;

/// Declares subjects, and a struct with the publisher of each. A line `node` gives the subject's [`Step`] a method that
/// returns a field of [`BoardState`](super::BoardState) for writing. A line `each` does so for a field of
/// [`ResourceBoard`](super::ResourceBoard), and the method takes the resource. A line `problems` does so for the
/// problems of one [`Source`].
macro_rules! subjects {
    ($(#[$doc:meta])* struct $all:ident; $(
        $(#[$subject_doc:meta])*
        $publisher:ident: $subject:ident {
            $(node $node_method:ident: $node_type:ty = $($node_field:ident).+;)*
            $(each $each_method:ident: $each_type:ty = $($each_field:ident).+;)*
            $(problems $problems_method:ident = $source:ident;)*
        }
    )*) => {
        $(#[$doc])*
        pub(crate) struct $all {
            $(pub(crate) $publisher: Publisher<$subject>,)*
        }

        impl $all {
            pub(super) fn new(board: &Board) -> Self {
                Self { $($publisher: Publisher::new(board),)* }
            }
        }

        $(
            $(#[$subject_doc])*
            pub(crate) enum $subject {}

            impl Step<'_, $subject> {
                $(pub(crate) fn $node_method(&mut self) -> &mut $node_type {
                    &mut self.state.$($node_field).+
                })*
                $(pub(crate) fn $each_method(&mut self, resource: ResourceId) -> &mut $each_type {
                    &mut self.state.resource(resource).$($each_field).+
                })*
                $(pub(crate) fn $problems_method(&mut self) -> &mut Vec<Problem> {
                    self.state.problems.entry(Source::$source).or_default()
                })*
            }
        )*
    };
}

subjects! {
    /// The publishers of all subjects but those of monitors.
    struct Publishers;

    /// The controller's snapshots, and this node's activations.
    controller: Controller {
        node node: Option<NodeSnapshot> = node;
        node node_at: Option<Instant> = node_at;
        node paths: Vec<(NodeId, Vec<Quality>)> = paths;
        node lease_margin: LeaseMargin = lease_margin;
        node tls_mismatch: Option<String> = tls_mismatch;
        node version_mismatch: Option<String> = version_mismatch;
        node mismatched: Vec<NodeId> = mismatched;
        node cut_off: bool = cut_off;
        each controller: Option<ResourceSnapshot> = controller;
    }
    /// What this node may do without a command.
    automation: Automation {
        node automation: controller::Automation = automation;
        problems evacuation = Evacuation;
    }
    /// The health of the voter store, and its records.
    voter_store: VoterStore {
        node store_error: Option<String> = store_error;
        node store_full: Option<String> = store_full;
        node store_write_duration: Option<Duration> = store_write_duration;
        node store_write_started_at: Option<Instant> = store_write_started_at;
        each was_up: bool = was_up;
    }
    /// How far each resource is with being added to the shard, attached or removed.
    attachments: Attachments {
        each presence: Presence = presence;
        each is_failed_disk_intact: bool = is_failed_disk_intact;
        each retried: bool = retried;
        each add_failed: Option<String> = add_failed;
        each attach: Option<Result<ReplicaId, AttachFailure>> = attach;
    }
    /// The shard's snapshots, the events of its engines, and counters.
    engines: Engines {
        node long_waits: BTreeMap<(i32, ResourceId), Instant> = long_waits;
        each quiesced: bool = quiesced;
        each snapshot_wanted: Option<Question> = snapshot_wanted;
        each tally: Tally = tally;
    }
    /// Volumes that are block devices of this host.
    mappings: Mappings {
        each mapped: BTreeMap<VolumeId, MappedDevice> = mapped;
    }
    /// The state of each guest or service.
    workloads: Workloads {
        each shown: Option<GuestShown> = guest.shown;
        each condition: Option<Condition> = guest.condition;
        each exits: ExitBoard = guest.exits;
        each is_libvirt_silent: bool = guest.is_libvirt_silent;
        each has_libvirt_failed_stop: bool = guest.has_libvirt_failed_stop;
    }
    /// What commands want of guests and services.
    workload_requests: WorkloadRequests {
        node commands: BTreeMap<ResourceId, bool> = power.commands;
        node overruled: BTreeMap<ResourceId, usize> = power.overruled;
        node starts: BTreeSet<ResourceId> = power.starts;
        each incoming: Option<Incoming> = guest.incoming;
        each received: Option<Received> = guest.received;
    }
    /// Stopped workloads, the cluster stop and unsaved state, which the hosts report to each other.
    power: Power {
        node intents: RunIntents = power.intents;
        node offered: Intents = power.offered;
        node unsaved: BTreeMap<String, String> = power.unsaved;
        node cluster_stop: ClusterStop = power.stop;
        node is_failover_off: bool = power.is_failover_off;
        node leftovers: StopLeftovers = power.leftovers;
        node peer: PowerReport = power.peer;
        node news: u64 = power.news;
    }
    /// How guests have come to this host, and why they have left.
    moves: Moves {
        each trial: Option<Trial> = guest.trial;
        each departure: Option<Departure> = guest.rules.departure;
        each awaited: usize = guest.awaited;
    }
    /// Whether both hosts have a guest's definition, UEFI variables and TPM state.
    state_copies: StateCopies {
        each state_copy: StateCopy = guest.state_copy;
    }
    /// The installed hooks, and which guests wait until the peer is fenced.
    fences: Fences {
        node installed: Installed = hooks.installed;
        node fencing: Fencing = hooks.fencing;
    }
    /// The calls of the hook `pre-promote`.
    pre_promote: PrePromote {
        node asked: BTreeSet<ResourceId> = hooks.asked;
        each pre_promote_output: String = pre_promote_output;
    }
    /// The hooks of the peer.
    peer_hooks: PeerHooks {
        node peer_has_pre_promote: bool = hooks.peer_has_pre_promote;
    }
    /// The records of long changes.
    operations: Operations {
        node operations: TaskBoard = operations;
        problems task_problems = Tasks;
        problems stalled_commands = StalledCommands;
    }
    /// The locks that commands hold on resources.
    claims: Claims {
        each claimed: bool = claimed;
        each passage: Passage = passage;
        each resumed_by: Option<Resumer> = resumed_by;
    }
    /// Work on named snapshots.
    snapshots: Snapshots {
        node snapshot_changes: u64 = snapshot_changes;
        each changed: u64 = snapshots.changed;
        each is_taking: bool = snapshots.is_taking;
        each guest_state: Option<(String, Box<GuestStateReport>)> = snapshots.guest_state;
        each writer: Option<i32> = snapshots.writer;
    }
    /// Lossy views that an operator has accepted.
    losses: Losses {
        each loss_accepted: Option<ViewNumber> = loss_accepted;
    }
    /// Resyncs that go first.
    resync_priorities: ResyncPriorities {
        each sync_first: bool = sync_first;
    }
    /// Configuration files that are missing or not in force.
    files: Files {
        node unused_files: Vec<UnusedFile> = unused_files;
        node without_file: Vec<(ResourceId, String)> = without_file;
        node file_conflicts: Vec<String> = file_conflicts;
    }
    /// Receivers that cannot be notified.
    notifications: Notifications {
        problems notify_failures = Notifications;
    }
    /// What this process has failed to get from its host, and the validity of its NBD certificate.
    process: Process {
        node refused: Vec<&'static str> = refused;
        node lacking: Vec<Lack> = lacking;
        node certificate_valid: Option<Range<u64>> = certificate_valid;
    }
    /// Whether and how this process ends.
    shutdown: Shutdown {
        node stopping: bool = stopping;
        node again: bool = again;
        node fatal: Option<String> = fatal;
    }
}

subjects! {
    /// The publishers that belong to monitors.
    struct MonitorPublishers;

    /// Owned by `DriftMonitor`.
    drift: Drift {
        node witness: Option<bool> = witness;
        node two_arbitrators: bool = two_arbitrators;
        node config_drift: Vec<NodeId> = config_drift;
    }
    /// Owned by `ProbeMonitor`.
    probes: Probes {
        node probed: BTreeMap<NodeId, Probed> = probed;
        node peer_pools: Vec<twinblk_api::PoolStatus> = peer_pools;
    }
    /// Owned by `KeyMonitor`; on an arbitrator, by the `Cluster`.
    keys: Keys {
        node without_next_keys: Vec<NodeId> = without_next_keys;
    }
    /// Owned by `PingMonitor`.
    ping: Ping {
        node reach: Vec<Target> = reach;
    }
    /// Owned by `PlacementMonitor`.
    placement: Placement {
        node moves: Option<ResourceId> = moves;
        each placement: Option<PlacementShown> = placement;
        each way_back: Option<MoveBackStatus> = guest.way_back;
        each separation: Option<Separation> = guest.rules.separation;
    }
    /// Owned by `StartOrderMonitor`.
    start_order: StartOrder {
        each released: u64 = guest.rules.released;
        each waits_for: Vec<String> = guest.rules.waits_for;
    }
    /// Owned by `ReadinessMonitor`.
    readiness: Readiness {
        each readiness: ReadinessReport = guest.readiness;
        each is_assessed: bool = guest.is_assessed;
    }
    /// Owned by `SurvivalMonitor`.
    survival: Survival {
        node unprotected: Option<Vec<twinblk_api::UnprotectedGuest>> = unprotected;
        node unprotected_of_peer: Option<Vec<twinblk_api::UnprotectedGuest>> = unprotected_of_peer;
    }
    /// Owned by `ReattachMonitor`.
    reattach: Reattach {
        each returns: Returns = returns;
    }
    /// Owned by `ReconnectMonitor`.
    reconnect: Reconnect {
        each harmless: Option<Unconnected> = guest.harmless_unconnected;
    }
    /// Owned by `HeldIoMonitor`.
    held_io: HeldIo {
        each is_paused: bool = guest.is_paused_for_io;
    }
    /// Owned by `ResumeMonitor`.
    resume: Resume {
        problems paused_guests = PausedGuests;
    }
    /// Owned by `GuestRiskMonitor`.
    guest_risks: GuestRisks {
        problems guest_risks = GuestRisks;
    }
    /// Owned by `DiskMonitor`; on an arbitrator, by the `Cluster`.
    disks: Disks {
        node disks: Option<Arc<DiskReport>> = disks;
    }
    /// Owned by `PoolMonitor`.
    pools: Pools {
        node pools: Vec<twinblk_api::PoolStatus> = pools;
    }
    /// Owned by `DomainMonitor`.
    domains: Domains {
        problems lost_domains = LostDomains;
    }
    /// Owned by `BackupTargetMonitor`.
    backup_targets: BackupTargets {
        problems unusable = BackupTargets;
    }
    /// Owned by `SelfCheck`.
    self_check: SelfCheck {
        problems self_check = SelfCheck;
    }
    /// Owned by `ResyncMonitor`.
    differences: Differences {
        each found: Option<LastVerify> = found;
        each peer_found_at: Option<Instant> = peer_found_at;
        each settled: Option<Instant> = settled;
        each verification: Option<Verification> = verification;
    }
    /// Owned by `SnapshotMonitor`.
    resync_snapshots: ResyncSnapshots {
        each snapshot: Option<Kept> = snapshot;
    }
    /// Owned by `SnapshotHealth`.
    snapshot_health: SnapshotHealth {
    }
}

impl Step<'_, SnapshotHealth> {
    pub(crate) fn at_risk(&mut self, resource: ResourceId) -> &mut Vec<Problem> {
        self.state
            .problems
            .entry(Source::Snapshots(resource))
            .or_default()
    }
}

// The fields below have no plain accessor, since they must change together with others. Their subjects get only these
// methods.

impl Step<'_, Controller> {
    /// Sets `guest.activation`. Returns whether the other node may have run the guest since the last one.
    pub(crate) fn record_activation(
        &mut self,
        resource: ResourceId,
        view: ViewNumber,
        change: PrimaryChange,
        follows_another: bool,
        lossy: bool,
    ) -> bool {
        let guest = &mut self.state.resource(resource).guest;
        guest.record_activation(view, change, follows_another, lossy)
    }
}

impl Step<'_, VoterStore> {
    /// Sets `marks`, `has_ended` and `has_replica_of_removed_resource`.
    pub(crate) fn note_record(&mut self, resource: ResourceId, node: NodeId, record: &VoterRecord) {
        self.state.resource(resource).note_record(node, record);
    }
}

impl Step<'_, Engines> {
    /// Sets `shard`, `rate` and `times`.
    pub(crate) fn note_shard(&mut self, resource: ResourceId, snapshot: Option<ShardSnapshot>) {
        self.state.resource(resource).note_shard(snapshot);
    }
}

/// These set `stop`, `stop_request_count`, `stop_request_id` and `ran` of the guest.
impl Step<'_, WorkloadRequests> {
    /// Adds one command's request to keep the guest stopped.
    pub(crate) fn begin_stop(&mut self, resource: ResourceId, stops: &mut Stops, stop: Stop) {
        stops.begin(stop, &mut self.state.resource(resource).guest);
    }

    /// Withdraws one such request.
    pub(crate) fn end_stop(&mut self, resource: ResourceId, stops: &mut Stops) {
        stops.end(&mut self.state.resource(resource).guest);
    }
}

impl Step<'_, Moves> {
    /// Forgets that the guest has run here, since the peer may have run it meanwhile.
    pub(crate) fn forget_run(&mut self, resource: ResourceId) {
        self.state.resource(resource).guest.forget_run();
    }
}

/// These set `fence` of guests.
impl Step<'_, Fences> {
    /// Decides whether the guest must wait for the peer to be fenced, now that this node becomes Primary.
    pub(crate) fn note_predecessor(
        &mut self,
        resource: ResourceId,
        predecessor: Predecessor,
        now: Instant,
    ) {
        self.state.note_predecessor(resource, predecessor, now);
    }

    /// Records that the peer is confirmed dead. Returns how many guests were waiting for that.
    pub(crate) fn note_dead(&mut self, witness: Witness, now: Instant) -> usize {
        self.state.note_dead(witness, now)
    }

    /// Ends the wait for a fence of guests that already run here, and of all guests if there is no fence hook.
    pub(crate) fn cancel_needless_fences(&mut self) {
        self.state.cancel_needless_fences();
    }

    /// Records the result of fencing for a guest that still waits for it. Returns whether that changed anything.
    pub(crate) fn settle(&mut self, guest: Waiting, fence: Fence) -> bool {
        self.state.settle(guest, fence)
    }
}

impl Step<'_, PrePromote> {
    /// Records that the hook `pre-promote` is started for this question of the controller. Sets `hooks.asked` and
    /// `hooks.begun`.
    pub(crate) fn begin_question(
        &mut self,
        resource: ResourceId,
        question: controller::promotion::consent::Question,
    ) {
        self.state.begin_question(resource, question);
    }
}
