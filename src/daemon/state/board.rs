//! The board: the newest snapshots of the controller and the shard, for all other threads. Clients of the control
//! socket read them here and wait for changes.
//!
//! Nothing here decides anything. Writers replace whole values, and wait for a reader only while it copies them.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use replicator::admin::{LastVerify, MappedDevice, Problem, UnusedFile};
use replicator::engine::{HeldReason, Snapshot};
use replicator::types::{
    DiskError, GuestPhase, Instant, NodeId, ReplicaId, ResourceId, ViewNumber, VolumeId,
};

use super::counters::Tally;
use super::guest_rules::RulesBoard;
use super::guest_state::StateCopy;
use super::hook_state::HookBoard;
use super::lease_margin::LeaseMargin;
use super::operations::OperationBoard;
use super::outcomes::Outcomes;
use super::passage::Passage;
use super::power::PowerBoard;
use super::shard_snapshot::{AttachFailure, ShardSnapshot, StoredMarks};
use super::snapshot_board::SnapshotBoard;
use super::snapshots::{Kept, Question};
use super::times::StateTimes;
use twinblk_control::controller::placement::PlacementState;
use twinblk_control::controller::placement::reach::Target;
use twinblk_control::controller::{self, Automation, NodeSnapshot};
use twinblk_control::guests::definition::Build;
use twinblk_control::guests::{Arrival, Fence, PrimaryChange, Shortage, Stop, Trial};
use twinblk_host::config::ResourceConfig;

/// Most samples of a resync's progress: two a second for [`RATE_WINDOW`], with some reserve.
const RATE_SAMPLES_MAX: usize = 128;

/// The rate shown is the mean over this time.
const RATE_WINDOW: Duration = Duration::from_secs(30);

/// Everything on the board.
#[derive(Debug, Default)]
pub struct BoardState {
    /// Grows with each change.
    pub generation: u64,
    /// The node and its voters; `None` before the controller's first turn.
    pub node: Option<NodeSnapshot>,
    /// When `node` was recorded.
    pub node_at: Option<Instant>,
    /// How close the leases of this node came to expiring.
    pub lease_margin: LeaseMargin,
    /// What is known of each resource.
    pub resources: BTreeMap<ResourceId, ResourceBoard>,
    /// Why the voter store can no longer be written; `None`: it can. Only a restart clears this.
    pub store_error: Option<String>,
    /// Why the voter store has no room for another resource; `None`: it has.
    pub store_full: Option<String>,
    /// How long the voter store last needed to write all records; `None` before its first test.
    pub vote_took: Option<Duration>,
    /// Since when this node writes to its voter store; `None`: it does not.
    pub votes_since: Option<Instant>,
    /// Which automatic decisions an operator has switched off on this node.
    pub automation: Automation,
    /// Which nodes send datagrams that are refused because their keys or their `[net] tls` differ, in words.
    pub tls_mismatch: Option<String>,
    /// Which nodes send datagrams that are refused because their version differs, in words.
    pub version_mismatch: Option<String>,
    /// While the keys are replaced: the nodes that have not used the new ones lately.
    pub without_next_keys: Vec<NodeId>,
    /// Whether the arbitrator hears the other data node; asked only while this node does not.
    pub witness: Option<bool>,
    /// Two copies of the arbitrator run: it answers both data nodes, but hears only one of them.
    pub two_arbitrators: bool,
    /// When the certificate for NBD over TCP is valid, in seconds since 1970-01-01 UTC.
    pub certificate_valid: Option<Range<u64>>,
    /// A drill cuts this node off from the others.
    pub cut_off: bool,
    /// Explains a standby that ends with this process.
    pub(crate) evacuation: Option<Problem>,
    /// What the kernel refused although the daemon needs it to be on time on a busy machine: `priority`, `memory`.
    pub refused: Vec<&'static str>,
    /// The addresses of `[quorum] ping`, and whether they answer.
    pub reach: Vec<Target>,
    /// Nodes whose configuration differs from this node's, by their last answer.
    pub config_drift: Vec<NodeId>,
    /// Configuration files that cannot be applied, since they were edited on both data nodes.
    pub(crate) file_conflicts: Vec<String>,
    /// What calls by TCP have shown about each other node, by [`NodeId`].
    pub(crate) probed: [Probed; 3],
    /// What the daemon found wrong with its own host.
    pub(crate) self_check: Vec<Problem>,
    /// The operations of both hosts.
    pub(crate) operations: OperationBoard,
    /// Stopped workloads, and the cluster stop.
    pub(crate) power: PowerBoard,
    /// Managed guests that were renamed or undefined in libvirt.
    pub(crate) lost_domains: Vec<Problem>,
    /// Receivers that this node cannot notify.
    pub(crate) notify_failures: Vec<Problem>,
    /// Grows whenever the records of named snapshots may have changed.
    pub(crate) snapshot_changes: u64,
    /// Resources that were up before this process started, but had no configuration file then: id and name.
    pub without_file: Vec<(ResourceId, String)>,
    /// Configuration files that were refused or ignored when the configuration was last loaded.
    pub unused_files: Vec<UnusedFile>,
    /// The resource that this node is moving to the peer automatically.
    pub moves: Option<ResourceId>,
    /// Which hooks can prevent something, and what they are doing.
    pub hooks: HookBoard,
    /// The process is in an orderly stop.
    pub stopping: bool,
    /// `reexec` was ordered: the process starts its program again in its place.
    pub again: bool,
    /// Why the process must end, if it must.
    pub fatal: Option<String>,
    /// Only for the released methods in `compat`: the daemon's replies go through the quorum's handle.
    pub(crate) outcomes: Outcomes,
}

/// Whether the shard has a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Presence {
    /// The shard does not have it.
    #[default]
    Away,
    /// The shard has it or is about to: from `ShardCommand::Add` on.
    Running,
    /// The shard is removing it, and operations on its devices may be in flight: until `ShardEvent::Removed`. No
    /// other instance may begin before (R14).
    Leaving,
}

/// What is known of one resource.
#[derive(Debug, Default)]
pub struct ResourceBoard {
    /// Whether the shard has it.
    pub presence: Presence,
    /// It was up before a restart and could not be attached since, or not even be added. The daemon tries again and
    /// again, until an order attaches it, detaches it or takes it down.
    pub retried: bool,
    /// An order is bringing it up or down, attaching or detaching it. Other such orders wait.
    pub claimed: bool,
    /// Keeps orders that suspend writes apart from orders that end the role of Primary.
    pub passage: Passage,
    /// Who ended the newest suspension of writes with `resume-io`; `None`: nobody did.
    pub resumed_by: Option<String>,
    /// The controller's newest snapshot.
    pub controller: Option<controller::ResourceSnapshot>,
    /// The shard's newest snapshot.
    pub shard: Option<ShardSnapshot>,
    /// How the newest attach ended; cleared before the next.
    pub attach: Option<Result<ReplicaId, AttachFailure>>,
    /// It was up when the daemon stopped or died.
    pub was_up: bool,
    /// What the voter store says of the replica here.
    pub marks: StoredMarks,
    /// The newest view in the voter store has removed the resource.
    pub has_ended: bool,
    /// That view names the replica that was attached here last: none was attached for a new resource of this name.
    pub had_ended_replica: bool,
    /// By order, its resync into this node comes before those of other resources, until it ends.
    pub sync_first: bool,
    /// The engine answered the last `Quiesce` of this process: everything acknowledged is durable.
    pub quiesced: bool,
    /// Why the shard could not add it; cleared before the next try.
    pub add_failed: Option<String>,
    /// The engine asks for a snapshot of its replica, and waits for it before the resync begins.
    pub snapshot_wanted: Option<Question>,
    /// The LVM snapshot of the replica as it was before a resync, or why there is none.
    pub snapshot: Option<Kept>,
    /// Its named snapshots, and the replacement of its content.
    pub(crate) snapshots: SnapshotBoard,
    /// Differences that a verify found and nobody has repaired, also from before a restart.
    pub found: Option<LastVerify>,
    /// When the peer, then Primary, last reported differences. Older verify results of this node are ignored.
    pub peer_found_at: Option<Instant>,
    /// When the peer last reported that both copies are equal, or were repaired. Differences that this node found
    /// earlier no longer count.
    pub settled: Option<Instant>,
    /// The lossy view in which an operator has accepted the loss.
    pub(crate) loss_accepted: Option<ViewNumber>,
    /// How fast the running resync or verify is.
    pub rate: RateMeter,
    /// Since when it is unserved, degraded or unchanged.
    pub(crate) times: StateTimes,
    /// What is known of its guest.
    pub guest: GuestBoard,
    /// The block devices of its mapped volumes.
    pub(crate) mapped: BTreeMap<VolumeId, MappedDevice>,
    /// What the hook `pre-promote` said when it last refused.
    pub hook_said: String,
    /// Counters that last as long as this process.
    pub tally: Tally,
    /// Whether its preferred node serves it, and if not, why; `None` before the first look.
    pub placement: Option<PlacementShown>,
}

/// Whether a resource's preferred node served it at some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlacementShown {
    /// The result.
    pub state: PlacementState,
    /// When that was found.
    pub at: Instant,
}

/// What is known and wanted of a resource's guest.
#[derive(Debug, Default)]
pub struct GuestBoard {
    /// This node's newest activation.
    pub activation: Option<ActivationBoard>,
    /// What is known in that activation about the guest on the other host.
    pub fence: Fence,
    /// What the orders under way want: whether and how the guest must stop.
    pub stop: Stop,
    /// Number of orders under way that want the guest stopped.
    pub stoppers: usize,
    /// Grows with each new wish to stop the guest.
    pub wish: u64,
    /// Unused; released programs may name it.
    pub recheck: bool,
    /// The guest was on this node, or about to start here, when one of these orders began.
    pub ran: bool,
    /// State of the guest on this node; `None` without a guest, and before the first look.
    pub shown: Option<GuestShown>,
    /// What this node remembers of earlier attempts to run the guest; `None` before the first look.
    pub trial: Option<Trial>,
    /// Whether the resource goes back to the peer because the guest does not start here; `None`: that is not the
    /// question.
    pub way_back: Option<WayBackShown>,
    /// Number of orders that moved the resource away and wait until its guest runs there.
    pub awaited: usize,
    /// The live migration to this node, while there is one.
    pub incoming: Option<Incoming>,
    /// Whether both hosts have its definition, UEFI variables and TPM state.
    pub(crate) state_copy: StateCopy,
    /// How it stands to other guests, and why it has left this host.
    pub(crate) rules: RulesBoard,
    /// Whether this host could run it.
    pub(crate) readiness: replicator::admin::ReadinessReport,
}

/// A live migration of a guest to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incoming {
    /// The number that the other node has given it.
    pub ticket: u64,
    /// Number of this node's newest activation when it began.
    pub after: u64,
    /// How far it is.
    pub arrival: Arrival,
}

/// What happens to a resource whose guest this node has given up starting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WayBackShown {
    /// The resource goes back to the peer, now or later, without an order.
    pub goes: bool,
    /// Why the resource goes back to the peer, or what prevents that.
    pub text: String,
}

/// One activation of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActivationBoard {
    /// Grows with each activation.
    pub number: u64,
    /// The view with which it began.
    pub view: ViewNumber,
    /// Number of the newest activation that followed the peer's, or was lossy.
    pub taken: u64,
    /// Acknowledged writes may have been lost before it.
    pub lossy: bool,
    /// How the Primary changed with it.
    pub change: PrimaryChange,
}

impl GuestShown {
    pub(crate) fn phase(&self) -> GuestPhase {
        GuestPhase::of_word(self.word)
    }
}

/// A guest as `status` shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GuestShown {
    /// Its state in a word.
    pub word: &'static str,
    /// Why it is in this state, if that needs an explanation.
    pub why: Option<String>,
    /// A process of the guest is on this node.
    pub here: bool,
    /// Process id of the guest.
    pub pid: Option<i32>,
    /// How that process is frozen, in a word.
    pub freezer: Option<&'static str>,
    /// Somebody switched the guest off by hand, so it stays off.
    pub off_by_hand: bool,
    /// The [`GuestBoard::wish`] after which it was seen that the guest neither runs here nor is about to; `None`: it
    /// may run.
    pub stopped: Option<u64>,
    /// The request to stop that the guest did not follow: its [`GuestBoard::wish`], and what was wanted. This says
    /// nothing about a later or a stronger request.
    pub stop_failed: Option<(u64, Stop)>,
    /// The guest runs here.
    pub runs: bool,
    /// A process of it that appears is taken for the target of a migration, by the next daemon process, too.
    pub awaits_incoming: bool,
    /// It would be started if the other host were known to be off.
    pub awaits_fence: bool,
    /// libvirt is starting it, and has its disks open.
    pub is_made: bool,
    /// The guest shut down as an order had asked, but only after the order had given up, and is about to be started
    /// again.
    pub went_late: bool,
    /// Its memory, processors and network cards.
    pub build: Build,
    /// The guest could be started here.
    pub can_start: bool,
    /// It could not, only because this host has no memory left for it.
    pub shortage: Option<Shortage>,
    /// Why the guest's disk is not this resource, or would not be if it were started.
    pub astray: Option<String>,
    /// That is because a file of this host is in front of the volume, as after an external snapshot.
    pub past_mirror: bool,
    /// The guest was checked since the daemon started.
    pub looked: bool,
    /// Number of the activation that this state belongs to.
    pub activation: u64,
    /// Why the guest is no longer started in this activation.
    pub given_up: Option<String>,
}

impl GuestBoard {
    /// Why the volume lacks what the guest wrote last on this node; `None`: it has everything.
    pub fn left_out(&self) -> Option<&str> {
        let shown = self.shown.as_ref()?;
        // The file of a guest that is off may be older than the volume, unless the guest ran here since that came.
        let ran = self.trial.as_ref().is_some_and(|it| it.ran);
        let wrote = shown.here || shown.went_late || shown.past_mirror && ran;
        shown.astray.as_deref().filter(|_| wrote)
    }

    /// Whether the guest is on this node or about to start here, as after an order that stopped it and was refused.
    pub fn is_wanted(&self) -> bool {
        let starts = [
            GuestPhase::Starting,
            GuestPhase::WaitingForFence,
            GuestPhase::WaitingForDisk,
        ];
        let shown = self.shown.as_ref();
        shown.is_some_and(|it| it.here || it.went_late || starts.contains(&it.phase()))
    }

    /// Records that this node was activated.
    pub fn begin_activation(
        &mut self,
        view: ViewNumber,
        change: PrimaryChange,
        follows_another: bool,
        lossy: bool,
    ) {
        let old = self.activation;
        let number = old.map_or(0, |it| it.number) + 1;
        let taken = match follows_another || lossy {
            true => number,
            false => old.map_or(0, |it| it.taken),
        };
        self.activation = Some(ActivationBoard {
            number,
            view,
            taken,
            lossy,
            change,
        });
        // The other node may have run the guest. Then a file that it wrote here before is out of date, and must not
        // be merged into the volume.
        if taken == number
            && let Some(trial) = &mut self.trial
        {
            trial.ran = false;
        }
    }
}

impl BoardState {
    /// What is known of a resource. An empty entry is made if there is none.
    pub fn resource(&mut self, resource: ResourceId) -> &mut ResourceBoard {
        self.resources.entry(resource).or_default()
    }

    /// The controller's newest snapshot of a resource.
    pub fn controller_state(&self, resource: ResourceId) -> Option<&controller::ResourceSnapshot> {
        self.resources.get(&resource)?.controller.as_ref()
    }

    /// The shard's newest snapshot of a resource.
    pub fn shard_state(&self, resource: ResourceId) -> Option<&ShardSnapshot> {
        self.resources.get(&resource)?.shard.as_ref()
    }
}

impl ResourceBoard {
    /// Takes over what the voter store of `node` has of the resource.
    pub(crate) fn note_record(&mut self, node: NodeId, record: &controller::VoterRecord) {
        self.marks = StoredMarks::of(node, record);
        let end = record.newest().filter(|it| it.is_end());
        let named = end.and_then(|it| *it.replicas.get(node.index())?);
        self.has_ended = end.is_some();
        self.had_ended_replica = named.is_some() && named == record.replica;
    }

    /// Whether the replica here is of a removed resource. That may not attach: only a view says that a volume, which the
    /// metadata still name, is gone, and its disks may be gone, too.
    pub(crate) fn is_left_over(&self) -> bool {
        let has_failed = (self.shard.as_ref()).is_some_and(|it| it.attach_error.is_some());
        self.controller.as_ref().is_some_and(|it| it.removed)
            || self.had_ended_replica && has_failed
    }

    /// The newest view, if it is lossy, and no operator has accepted that in it or earlier in the present activation.
    pub(crate) fn unaccepted_loss(&self) -> Option<replicator::types::View> {
        let controller = self.controller.as_ref()?;
        let view = controller.view.filter(|it| it.lossy)?;
        let activation = self.guest.activation.filter(|_| controller.activated);
        let since = activation.map_or(view.number, |it| it.view);
        self.loss_accepted
            .is_none_or(|it| it < since)
            .then_some(view)
    }

    /// Records a new snapshot of the shard; `None`: the shard no longer has the resource.
    pub fn note_shard(&mut self, snapshot: Option<ShardSnapshot>) {
        if let Some(snapshot) = &snapshot {
            let engine = &snapshot.engine;
            let resync = engine.resync.filter(|progress| progress.ended.is_none());
            let resync = resync.map(|it| (it.began, it.done_blocks));
            let verify = engine.verify.as_ref().filter(|it| it.end.is_none());
            let verify = verify.map(|it| (it.began, it.checked_blocks));
            self.rate.note(snapshot.at, resync.or(verify));
        }
        let view = self.controller.as_ref().and_then(|it| it.view.as_ref());
        let is_held = view.is_some_and(|it| it.held);
        self.times.note(snapshot.as_ref(), is_held);
        // A disk that hangs and is given up then has hung once, not twice.
        let hangs = |it: &ShardSnapshot| {
            it.engine.held == Some(HeldReason::Disk) || it.disk_failure == Some(DiskError::Timeout)
        };
        let hung = self.shard.as_ref().is_some_and(hangs);
        self.tally.disk_hangs += u64::from(!hung && snapshot.as_ref().is_some_and(hangs));
        self.shard = snapshot;
    }
}

/// The board behind its lock. Clones share one board.
#[derive(Clone, Default)]
pub struct Board(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<BoardState>,
    changed: Condvar,
    watcher: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Board {
    /// Changes something and wakes all threads that wait.
    pub fn update<T>(&self, change: impl FnOnce(&mut BoardState) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state);
        state.generation += 1;
        drop(state);
        self.0.changed.notify_all();
        if let Some(wake) = self.0.watcher.get() {
            wake();
        }
        result
    }

    /// Has `wake` called after each change, for a thread that waits for other things, too. It must not block. There
    /// is one watcher: a second one is ignored.
    pub fn watch(&self, wake: Box<dyn Fn() + Send + Sync>) {
        debug_assert!(self.0.watcher.get().is_none());
        self.0.watcher.get_or_init(|| wake);
    }

    /// Reads from the board.
    pub fn read<T>(&self, look: impl FnOnce(&BoardState) -> T) -> T {
        look(&self.lock())
    }

    /// Waits until `look` finds something, at most `timeout`. `look` may take what it finds.
    pub fn wait<T>(
        &self,
        timeout: Duration,
        mut look: impl FnMut(&mut BoardState) -> Option<T>,
    ) -> Option<T> {
        let mut found = None;
        let waited = self
            .0
            .changed
            .wait_timeout_while(self.lock(), timeout, |state| {
                found = look(state);
                found.is_none()
            });
        drop(waited.unwrap_or_else(PoisonError::into_inner));
        found
    }

    /// Has all waiting threads check their conditions again, for one that also waits for something beside the board.
    pub(crate) fn wake_waiters(&self) {
        // A waiter is then either asleep, or has not checked its condition yet.
        drop(self.lock());
        self.0.changed.notify_all();
    }

    /// Whether the shard has the resource.
    pub(crate) fn presence(&self, resource: &ResourceConfig) -> Presence {
        let id = resource.id();
        self.read(|board| {
            let known = board.resources.get(&id);
            known.map_or(Presence::Away, |it| it.presence)
        })
    }

    /// Whether the newest snapshot of the engine satisfies `is_so`.
    pub(crate) fn engine(
        &self,
        resource: &ResourceConfig,
        is_so: impl Fn(&Snapshot) -> bool,
    ) -> bool {
        self.wait_engine(resource, Duration::ZERO, is_so)
    }

    /// Waits until the engine's snapshot satisfies `is_so`; `false` if it does not within `timeout`.
    pub(crate) fn wait_engine(
        &self,
        resource: &ResourceConfig,
        timeout: Duration,
        is_so: impl Fn(&Snapshot) -> bool,
    ) -> bool {
        let found = self.wait(timeout, |board| {
            let shard = board.shard_state(resource.id());
            shard.filter(|it| is_so(&it.engine)).map(|_| ())
        });
        found.is_some()
    }

    /// What the voter store has recorded about the replica here: whether it failed, and which one it was.
    pub(crate) fn marks(&self, resource: ResourceId) -> StoredMarks {
        self.read(|state| state.resources.get(&resource).map(|it| it.marks))
            .unwrap_or_default()
    }

    fn lock(&self) -> MutexGuard<'_, BoardState> {
        // A panic elsewhere ends the process; until then snapshots are whole values.
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Mean rate of a resync over the last [`RATE_WINDOW`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RateMeter {
    /// Start of the resync measured.
    began: Option<Instant>,
    /// When, and how many blocks were done by then; oldest first.
    samples: VecDeque<(Instant, u64)>,
}

impl RateMeter {
    /// Takes a sample: when the running resync began and how many blocks it did; `None` when no
    /// resync runs.
    pub fn note(&mut self, at: Instant, progress: Option<(Instant, u64)>) {
        let Some((began, done)) = progress else {
            *self = Self::default();
            return;
        };
        if self.began != Some(began) {
            self.began = Some(began);
            self.samples = VecDeque::from([(began, 0)]);
        }
        self.samples.push_back((at, done));
        // The oldest sample stays until the second oldest is as old as the window.
        while self.samples.len() > RATE_SAMPLES_MAX
            || self
                .samples
                .get(1)
                .is_some_and(|(then, _)| at.since(*then) >= RATE_WINDOW)
        {
            self.samples.pop_front();
        }
    }

    /// Blocks per second; `None` until there are two moments to compare.
    #[must_use]
    pub fn blocks_per_second(&self) -> Option<u64> {
        let ((first, before), (last, after)) = (self.samples.front()?, self.samples.back()?);
        let nanos = last.since(*first).as_nanos();
        let blocks = u128::from(after.saturating_sub(*before));
        (blocks * 1_000_000_000)
            .checked_div(nanos)
            .and_then(|rate| u64::try_from(rate).ok())
    }
}

/// What probes have shown about another node. The fields are those of [`replicator::admin::NodeStatus`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Probed {
    pub(crate) udp_blocked: bool,
    pub(crate) ignores_this_node: bool,
    pub(crate) tcp_error: Option<String>,
    pub(crate) tcp_error_there: Option<String>,
    pub(crate) takeover_blockers: Vec<Problem>,
    /// Its findings about readiness that this node repeats.
    pub(crate) readiness: Vec<Problem>,
    pub(crate) serves: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinblk_control::guests::State;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO.plus(Duration::from_secs(seconds))
    }

    /// Story: a guest has a snapshot's file for its disk, and is off. If the other host has run it since, that file is
    /// old, and the guest may go there. Otherwise it would boot there without what is in the file.
    #[test]
    fn the_file_of_a_guest_that_ran_here_last_has_what_the_volume_lacks() {
        for (here, ran, past_mirror, lacks) in [
            (true, false, true, true),
            (false, true, true, true),
            (false, false, true, false),
            // One of its disks is not on this host.
            (false, true, false, false),
        ] {
            let shown = GuestShown {
                here,
                past_mirror,
                astray: Some("vda is /images/web.b".to_owned()),
                ..GuestShown::default()
            };
            let trial = Trial {
                ran,
                ..Trial::default()
            };
            let mut guest = GuestBoard {
                shown: Some(shown),
                trial: Some(trial),
                ..GuestBoard::default()
            };
            assert_eq!(guest.left_out().is_some(), lacks, "{guest:?}");
            // Nothing else may have looked at the guest since the takeover.
            guest.begin_activation(ViewNumber(3), PrimaryChange::Unplanned, true, false);
            assert_eq!(guest.left_out().is_some(), here, "{guest:?}");
        }
    }

    /// Story: several guests were asked to shut down at the same time, and their volumes moved one after the other.
    /// Those that were off by then must not count as switched off by people: this node would not take them back.
    #[test]
    fn a_guest_that_was_asked_before_its_turn_still_counts_as_running_until_then() {
        let shown = |here| {
            Some(GuestShown {
                here,
                ..GuestShown::default()
            })
        };
        let mut guest = GuestBoard {
            shown: shown(true),
            ..GuestBoard::default()
        };
        let early = guest.begin_stop(Stop::Asked);
        guest.shown = shown(false);
        assert_eq!(guest.begin_stop(Stop::Asked), early, "not asked again");
        guest.end_stop();
        assert!(guest.ran && guest.stop == Stop::Asked);
        guest.end_stop();
        assert_eq!(guest.stop, Stop::No);
        assert!(guest.begin_stop(Stop::KeptOff) > early && !guest.ran);
        // Somebody starts it all the same, and another order stops it.
        guest.shown = shown(true);
        guest.begin_stop(Stop::Asked);
        assert!(guest.ran);
    }

    /// Story: a `move` shut the guest down and was refused. It was repeated while libvirt started the guest again. The
    /// other host could not start it, and this one did not take it back, as if somebody had switched it off.
    #[test]
    fn a_guest_that_is_about_to_start_is_not_one_that_was_off() {
        for (state, counts) in [
            (State::Starting, true),
            (State::WaitingForDisk, true),
            (State::Off, false),
            (State::OffByHand, false),
        ] {
            let shown = GuestShown {
                word: state.word(),
                ..GuestShown::default()
            };
            let mut guest = GuestBoard {
                shown: Some(shown),
                ..GuestBoard::default()
            };
            guest.begin_stop(Stop::Asked);
            assert_eq!(guest.ran, counts, "{state:?}");
        }
    }

    #[test]
    fn the_rate_is_the_mean_of_the_last_half_minute() {
        let mut meter = RateMeter::default();
        assert_eq!(meter.blocks_per_second(), None);
        for second in 1..=100 {
            // 10 blocks a second at first, 30 from second 50 on.
            let done = if second <= 50 {
                second * 10
            } else {
                500 + (second - 50) * 30
            };
            meter.note(at(second), Some((at(0), done)));
        }
        assert_eq!(meter.blocks_per_second(), Some(30));
    }

    #[test]
    fn another_resync_starts_at_nothing() {
        let mut meter = RateMeter::default();
        meter.note(at(9), Some((at(0), 900)));
        assert_eq!(meter.blocks_per_second(), Some(100));
        meter.note(at(12), Some((at(10), 4)));
        assert_eq!(meter.blocks_per_second(), Some(2));
        meter.note(at(13), None);
        assert_eq!(meter, RateMeter::default());
    }

    #[test]
    fn samples_are_bounded_however_often_one_is_taken() {
        let mut meter = RateMeter::default();
        for nano in 0..10_000 {
            meter.note(Instant(nano), Some((Instant::ZERO, nano)));
        }
        assert!(meter.samples.len() <= RATE_SAMPLES_MAX);
    }

    #[test]
    fn waiting_ends_with_what_another_thread_writes() {
        let board = std::sync::Arc::new(Board::default());
        let writer = std::sync::Arc::clone(&board);
        let thread = std::thread::spawn(move || {
            writer.update(|state| state.fatal = Some("over".to_owned()));
        });
        let found = board.wait(Duration::from_secs(60), |state| state.fatal.take());
        assert_eq!(found.as_deref(), Some("over"));
        thread.join().unwrap();
        assert_eq!(board.wait(Duration::ZERO, |state| state.fatal.take()), None);
    }
}
