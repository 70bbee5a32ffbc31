//! The board: the newest state of each subject of a node, for all threads to read and to wait for.
//!
//! The board is one struct behind a mutex and a condition variable. A *subject* is a group of its fields with a single
//! writer, such as everything that the consensus controller reports, or the state of all guests.
//!
//! A [`Board`] only reads. Each subject has one [`Publisher`], which is created with the board, cannot be cloned, and
//! reaches only the fields that [`subject`] lists for it. One owner holds it, and everybody else calls that owner.
//!
//! All subjects share one lock, so a reader sees a consistent snapshot, and an owner can check any subject and change
//! its own in one step. Owners whose changes must appear together use [`Step::join`].
//!
//! A change must not cost more with more resources. So a thread that waits for one resource is woken only for that one
//! ([`Board::wait_for_resource`]), and a thread that examines all of them takes a burst of changes together
//! ([`Board::wait_batched`]).
//!
//! | subject | owner |
//! |---|---|
//! | `Controller` | `Beacon` |
//! | `Automation` | `QuorumHandle` |
//! | `VoterStore` | `StoreStatus`, called by the sink of the store |
//! | `Attachments` | `Attachments`, a part of `Shards` |
//! | `Engines` | `EngineStatus`, a part of `Shards` |
//! | `Mappings` | `Mapper` |
//! | `Workloads` | the workload supervisor |
//! | `WorkloadRequests` | `WorkloadHandle` |
//! | `Power` | `PowerState` |
//! | `Moves` | `GuestMoves` |
//! | `StateCopies` | `StateCopies` |
//! | `Fences` | `Fences` |
//! | `PrePromote` | `PrePromoteCalls` |
//! | `PeerHooks` | `PeerClient` |
//! | `Operations` | `TaskClaims` |
//! | `Claims` | `Claims` in `operations`, which has the locks themselves |
//! | `Snapshots` | `SnapshotWork` |
//! | `Losses` | `AcceptedLosses` |
//! | `ResyncPriorities` | `ResyncPriorities` |
//! | `Files` | `FileStatus`, a part of `Daemon` |
//! | `Notifications` | `Notifier` |
//! | `Process` | `ProcessStatus` |
//! | `Shutdown` | `Shutdown` |
//! | those of [`MonitorPublishers`] | one monitor each |

mod guest;
mod publisher;
mod rate;
mod state;
pub(crate) mod subject;

use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use replicator::engine::Snapshot;
use replicator::types::ResourceId;

pub(crate) use self::guest::{GuestBoard, GuestShown, Incoming, MoveBackStatus, Received};
pub(crate) use self::publisher::{Publisher, Step};
pub(crate) use self::rate::RateMeter;
pub(crate) use self::state::{BoardState, PlacementShown, Presence, Probed, ResourceBoard, Source};
pub(crate) use self::subject::{MonitorPublishers, Publishers};
use twinblk_datapath::snapshot::StoredMarks;
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::{Deadline, Wait, sleep};

/// How long [`Board::wait_batched`] collects changes, for each resource: 10 ms with 500.
const BATCH_TIME_PER_RESOURCE: Duration = Duration::from_micros(20);

/// Read access to the board. Clones share one board.
#[derive(Clone)]
#[cfg_attr(test, derive(Default))]
pub(crate) struct Board(Arc<Shared>);

/// The state, and the means to wake its waiters: the condition variable, and the callback of [`Board::watch`].
#[derive(Default)]
struct Shared {
    state: Mutex<BoardState>,
    changed: Condvar,
    watcher: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Board {
    /// Creates a board, and the only publishers that it will ever have.
    pub(crate) fn with_publishers() -> (Self, Publishers, MonitorPublishers) {
        let board = Self(Arc::default());
        let (publishers, monitors) = (Publishers::new(&board), MonitorPublishers::new(&board));
        (board, publishers, monitors)
    }

    /// Lets a test change any subject.
    #[cfg(test)]
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut BoardState) -> T) -> T {
        self.change(change)
    }

    /// Counts a change and wakes all waiters, although no field has changed. It is for state that is kept outside the
    /// board.
    pub(crate) fn announce(&self) {
        self.change(|_| ());
    }

    /// Changes something and wakes all threads that wait.
    fn change<T>(&self, change: impl FnOnce(&mut BoardState) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state);
        self.commit(state);
        result
    }

    /// Ends a change: counts it, unlocks the board, and wakes all waiters.
    fn commit(&self, mut state: MutexGuard<'_, BoardState>) {
        state.generation += 1;
        // Threads in `wait_for_resource` have a condition variable for each resource, and must see the stop, too.
        if state.stopping {
            let awaited = state.resource_changed.values().filter_map(Weak::upgrade);
            awaited.for_each(|changed| changed.notify_all());
        }
        drop(state);
        self.0.changed.notify_all();
        if let Some(wake) = self.0.watcher.get() {
            wake();
        }
    }

    /// Has `wake` called after each change, for a thread that waits for other things, too. It must not block. There
    /// is one watcher: a second one is ignored.
    pub(crate) fn watch(&self, wake: Box<dyn Fn() + Send + Sync>) {
        debug_assert!(self.0.watcher.get().is_none());
        self.0.watcher.get_or_init(|| wake);
    }

    /// Reads from the board.
    pub(crate) fn read<T>(&self, look: impl FnOnce(&BoardState) -> T) -> T {
        look(&self.lock())
    }

    /// Waits until `look` finds something, at most `timeout`.
    pub(crate) fn wait<'a, T>(
        &self,
        timeout: impl Into<Wait<'a>>,
        mut look: impl FnMut(&BoardState) -> Option<T>,
    ) -> Option<T> {
        self.wait_and_change(timeout, |state| look(state))
    }

    /// Like [`Self::wait`], for a thread that then examines all resources. After a quiet time it gets a change at once,
    /// and otherwise together with those that follow shortly.
    pub(crate) fn wait_batched<T>(
        &self,
        timeout: Duration,
        look: impl FnMut(&BoardState) -> Option<T>,
    ) -> Option<T> {
        let batch_end = Deadline::after(self.batch_time());
        let found = self.wait(timeout, look);
        sleep(batch_end.left());
        found
    }

    /// How long a thread that examines all resources lets changes gather.
    pub(crate) fn batch_time(&self) -> Duration {
        let count = self.read(|state| state.resources.len());
        BATCH_TIME_PER_RESOURCE * u32::try_from(count).unwrap_or(u32::MAX)
    }

    /// Like [`Self::wait`], but woken only by changes of this resource, and by the daemon's stop.
    pub(crate) fn wait_for_resource<T>(
        &self,
        resource: ResourceId,
        timeout: impl Into<Duration>,
        mut look: impl FnMut(&BoardState) -> Option<T>,
    ) -> Option<T> {
        let mut state = self.lock();
        let shared = state.resource_changed.entry(resource).or_default();
        let changed = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&changed);
        drop(state);
        let found = Wait::new(timeout).watch(&self.0.state, &changed, |state| look(state));
        found.known()
    }

    /// Like [`Self::wait`], but `look` may take what it finds. That wakes nobody.
    fn wait_and_change<'a, T>(
        &self,
        timeout: impl Into<Wait<'a>>,
        look: impl FnMut(&mut BoardState) -> Option<T>,
    ) -> Option<T> {
        timeout
            .into()
            .watch(&self.0.state, &self.0.changed, look)
            .known()
    }

    /// Whether the data path has the resource, lacks it, or is removing it.
    pub(crate) fn presence(&self, resource: &ResourceConfig) -> Presence {
        self.read(|board| board.known(resource.id()).presence)
    }

    /// Whether the newest published state of the resource's replication engine satisfies `predicate`.
    pub(crate) fn engine(
        &self,
        resource: &ResourceConfig,
        predicate: impl Fn(&Snapshot) -> bool,
    ) -> bool {
        self.wait_engine(resource, Duration::ZERO, predicate)
    }

    /// Waits until the engine's snapshot satisfies `predicate`; `false` if it does not within `timeout`.
    pub(crate) fn wait_engine(
        &self,
        resource: &ResourceConfig,
        timeout: impl Into<Duration>,
        predicate: impl Fn(&Snapshot) -> bool,
    ) -> bool {
        let id = resource.id();
        let found = self.wait_for_resource(id, timeout, |board| {
            board.engine(id).is_some_and(&predicate).then_some(())
        });
        found.is_some()
    }

    /// What the voter store has recorded about the replica here: whether it failed, and which one it was.
    pub(crate) fn marks(&self, resource: ResourceId) -> StoredMarks {
        self.read(|board| board.known(resource).marks)
    }

    fn lock(&self) -> MutexGuard<'_, BoardState> {
        // Ignore poisoning: a panic ends the process anyway, and until then each field still holds a complete value.
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
