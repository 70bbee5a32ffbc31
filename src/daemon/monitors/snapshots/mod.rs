//! The monitor that takes LVM snapshots of a replica's volumes before a resync overwrites them
//! (docs/dev/design.md#snapshots). A replica is inconsistent during its resync, so the snapshot is the way back if the
//! source dies meanwhile. The engine asks for the snapshot, and copies nothing before it gets an answer; nothing else
//! waits.
//!
//! ```text
//! engine: SnapshotWanted → board → here: the worker takes it → SnapshotDone → accepted? → recorded
//! every 10 s: the replica is in sync again → remove it;  it has overflowed, or was merged back → record that
//! ```
//!
//! The engine is a resource's replication engine, and its request for a snapshot is a `Question`, posted on the board
//! (the daemon's shared state). The worker is a `twinadm` process that runs LVM. The view is the voters' record of the
//! in-sync replicas. `Kept` is the stored record of one snapshot, which lets `twinadm undo-resync` go back to it.
//!
//! Invariants: each question is answered, whatever LVM does. A snapshot counts only if LVM had finished before the
//! answer, and the engine confirms that it waited the whole time. Any other may show a replica that is partly old
//! and partly new, and is only removed.
//!
//! Results are published on the board. The parameter `step` of the closures that do so is the locked board.

pub(crate) mod growth;
pub(crate) mod health;
pub(crate) mod peer;

use std::io;
use std::time::Duration;

use replicator::engine::AdminRequest;
use replicator::io::clock;
use replicator::types::{BlockCount, NodeId, ResourceId, Role, View};
use twinblk_api::{ErrorReport, Job, Reply, ResyncSnapshotStep as Step};

use super::scheduler::{Monitor, Node};
use crate::state::board::{BoardState, Publisher, subject};
use crate::state::daemon::Daemon;
use crate::state::replicas::is_target;
use crate::state::snapshots::{Kept, KeptFile, Question, open_kept};
use crate::tasks::worker;
use twinblk_host::config::ResourceConfig;
use twinblk_host::program::Running;
use twinblk_host::snapshot::resync::Health;
use twinblk_host::wait::{Deadline, Timeout};

/// How often to check whether snapshots are still needed and usable.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Why a step on a snapshot has failed.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error("the snapshot cannot be recorded: {0}")]
    NotRecorded(io::Error),
    #[error("an earlier LVM command has not ended yet")]
    Busy,
    #[error("LVM took longer than {} s", .0.as_secs())]
    TimedOut(Duration),
    #[error("twinadm: {0}")]
    Worker(#[from] io::Error),
    #[error("{}: {}", .0.what, .0.why)]
    Refused(ErrorReport),
    #[error("the answer of twinadm is not understood")]
    BadReply,
    #[error("the replica did not wait for the snapshot")]
    NotAwaited,
}

/// Takes the snapshots that engines ask for, and removes them when they are no longer needed.
pub(crate) struct SnapshotMonitor {
    publisher: Publisher<subject::ResyncSnapshots>,
    file: KeptFile,
    /// A `twinadm` that did not end in time. It is not killed: LVM may have suspended a volume just then.
    overdue_worker: Option<Running>,
    /// A resync has already waited in vain for the overdue worker. Later ones do not wait, since there may be hundreds.
    hangs: bool,
}

impl Monitor for SnapshotMonitor {
    fn interval(&self) -> Duration {
        CHECK_INTERVAL
    }

    fn has_news(&self, _: &Daemon, board: &BoardState) -> bool {
        board
            .resources
            .values()
            .any(|known| known.snapshot_wanted.is_some())
    }

    fn run(&mut self, node: &Node) {
        match node.shards.engines.take_snapshot_question() {
            Some((id, question)) => self.take_requested(node, id, question),
            None => self.inspect_all(node),
        }
    }
}

impl SnapshotMonitor {
    pub(crate) fn new(node: &Node, publisher: Publisher<subject::ResyncSnapshots>) -> Self {
        let monitor = Self {
            publisher,
            file: open_kept(node.daemon.state_dir()),
            overdue_worker: None,
            hangs: false,
        };
        monitor.show(node);
        monitor
    }

    /// Takes the requested snapshot, lets the resync begin whether or not that has worked, and records the result.
    fn take_requested(&mut self, node: &Node, id: ResourceId, question: Question) {
        let Some(resource) = node.daemon.resources().with_id(id) else {
            return;
        };
        let name = &resource.name;
        let taken = self.take(node, &resource, question);
        let at = clock::unix_millis() / 1000;
        let request = AdminRequest::SnapshotDone {
            asked: question.asked,
        };
        node.shards.admin(&resource, request);
        // If the replica did not wait the whole time, it may have been written to while LVM took the snapshot.
        let taken = taken.and_then(|()| match self.is_accepted(node, id, question) {
            true => Ok(at),
            false => Err(StepError::NotAwaited),
        });
        match &taken {
            Ok(_) => tracing::info!(
                resource = name,
                "a snapshot keeps its present state until the resync has ended"
            ),
            Err(why) => tracing::warn!(
                resource = name,
                "the resync starts without a snapshot, so it cannot be undone: {why}"
            ),
        }
        let kept = Kept {
            view: question.view.0,
            taken: taken.as_ref().ok().copied(),
            why: taken.err().map(|error| error.to_string()),
        };
        self.note(node, name, Some(kept));
    }

    /// Whether the engine confirms that it wrote nothing between its request and `SnapshotDone`.
    fn is_accepted(&self, node: &Node, id: ResourceId, question: Question) -> bool {
        let accepted = node.daemon.wait(Timeout::Thread, |board| {
            let engine = board.engine(id)?;
            (engine.snapshot_accepted == question.asked).then_some(())
        });
        accepted.is_some()
    }

    /// Records the snapshot as unfinished, then has LVM take it.
    fn take(
        &mut self,
        node: &Node,
        resource: &ResourceConfig,
        question: Question,
    ) -> Result<(), StepError> {
        let begun = Kept {
            view: question.view.0,
            taken: None,
            why: Some("the snapshot was not finished".to_owned()),
        };
        // This replaces an older record. If this process dies, the next run knows what LVM may have left behind.
        let noted = self.file.set(&resource.name, Some(begun));
        noted.map_err(StepError::NotRecorded)?;
        let bytes = BlockCount(question.blocks).bytes().0;
        self.run_worker(node, resource, Step::Take { bytes })
            .map(drop)
    }

    /// Removes snapshots that are not needed any more, and notes those that are of no use.
    fn inspect_all(&mut self, node: &Node) {
        let all = self.file.get().clone();
        for (name, kept) in all {
            let Some(resource) = node.daemon.resources().named(&name) else {
                continue;
            };
            let view = node.daemon.read(|board| board.view(resource.id()));
            let is_over = view.is_some_and(|view| is_over(&view, &kept, node.daemon.node()));
            let step = step(is_over, &kept);
            match self.run_worker(node, &resource, step) {
                // `Missing`: the snapshot is gone, for example because it was merged back.
                Ok(health) if is_over || health == Some(Health::Missing) => {
                    tracing::info!(
                        resource = name,
                        "the snapshot from before its resync was removed"
                    );
                    self.note(node, &name, None);
                }
                Ok(Some(Health::Overflowed)) => {
                    let why = "the snapshot had no room for everything that was overwritten";
                    self.note_unusable(node, &name, kept, why);
                }
                Ok(Some(Health::PoolFilling)) => self.drop_for_full_pool(node, &resource, kept),
                Ok(_) => {}
                // Warn, but only once for each reason. A snapshot that cannot be removed is dangerous if LVM has
                // postponed its merge to the next activation, which would overwrite a valid replica with old data.
                Err(why) if is_over && kept.why != Some(why.to_string()) => {
                    tracing::warn!(
                        resource = name,
                        "the snapshot from before its resync could not be removed: {why}"
                    );
                    let why = Some(why.to_string());
                    self.note(node, &name, Some(Kept { why, ..kept }));
                }
                Err(why) => tracing::debug!(resource = name, "{step:?} of its snapshot: {why}"),
            }
        }
    }

    /// Drops a snapshot whose thin pool is nearly full, since a full pool stops all its volumes. That is done only
    /// while the resync is running, or this node is Primary. Otherwise the snapshot may be the last consistent copy,
    /// and is kept.
    fn drop_for_full_pool(&mut self, node: &Node, resource: &ResourceConfig, kept: Kept) {
        let may_drop = node.daemon.read(|board| {
            let engine = board.engine(resource.id())?;
            Some(is_target(engine) || engine.role == Role::Primary)
        });
        if may_drop != Some(true) {
            return;
        }
        let name = &resource.name;
        match self.run_worker(node, resource, Step::Drop) {
            Ok(_) => self.note_unusable(node, name, kept, "its thin pool is nearly full"),
            Err(why) => tracing::warn!(
                resource = name,
                "its thin pool is nearly full, but its snapshot was not removed: {why}"
            ),
        }
    }

    fn note_unusable(&mut self, node: &Node, resource: &str, kept: Kept, why: &str) {
        tracing::warn!(resource, "this resync can no longer be undone: {why}");
        let why = Some(why.to_owned());
        self.note(node, resource, Some(Kept { why, ..kept }));
    }

    fn note(&mut self, node: &Node, name: &str, kept: Option<Kept>) {
        if let Err(error) = self.file.set(name, kept) {
            tracing::warn!(
                resource = name,
                "the state of its snapshot cannot be recorded: {error}"
            );
        }
        self.show(node);
    }

    /// Puts the records on the board, for `status`.
    fn show(&self, node: &Node) {
        self.publisher.publish(|step| {
            for resource in node.daemon.resources().all() {
                *step.snapshot(resource.id()) = self.file.get().get(&resource.name).cloned();
            }
        });
    }

    /// Runs this node's own `twinadm` for one step, within [`Timeout::Cluster`]. Returns the defect that it has found
    /// in the snapshot, if any.
    fn run_worker(
        &mut self,
        node: &Node,
        resource: &ResourceConfig,
        step: Step,
    ) -> Result<Option<Health>, StepError> {
        // A shorter timeout than for other LVM commands: the resync waits meanwhile, and redundancy is not restored
        // until it ends.
        let end = Deadline::after(Timeout::Cluster);
        if let Some(overdue_worker) = &mut self.overdue_worker {
            // A resync asks only once for its snapshot, so wait for the overdue worker, but leave half of the time for
            // taking the snapshot. Other steps are simply tried again later.
            if matches!(step, Step::Take { .. }) && !self.hangs {
                self.hangs = !overdue_worker.ends_within(Timeout::Cluster.get() / 2);
            }
            match overdue_worker.ends_within(Duration::ZERO) {
                false => return Err(StepError::Busy),
                true => (self.overdue_worker, self.hangs) = (None, false),
            }
        }
        // Use the disks of the running configuration, since the files may name others by now.
        let volumes = resource.volumes.iter();
        let disks = volumes.map(|volume| &volume.replica(node.daemon.node()).disk);
        let disks = disks.cloned().collect();
        let mut child = worker::start(&node.daemon, &Job::ResyncSnapshot { step, disks })?;
        if !child.ends_within(end.left()) {
            self.overdue_worker = Some(child);
            return Err(StepError::TimedOut(Timeout::Cluster.get()));
        }
        match worker::answer_of(child)? {
            Reply::Done { message, .. } => {
                let mut defects =
                    [Health::PoolFilling, Health::Overflowed, Health::Missing].into_iter();
                Ok(defects.find(|health| health.word() == message))
            }
            Reply::Error(report) => Err(StepError::Refused(report)),
            _ => Err(StepError::BadReply),
        }
    }
}

/// Drops a snapshot that is no longer needed or is unusable (`why` is set), and inspects any other. An unusable one
/// would still fill its thin pool.
fn step(is_over: bool, kept: &Kept) -> Step {
    match is_over || kept.why.is_some() {
        true => Step::Drop,
        false => Step::Look,
    }
}

/// Whether the resync is over, so that the snapshot is not needed any more: the view lists the replica as in sync
/// again. Only a view that is newer than the one at the request shows that, since this node may not have known then
/// that it was outdated. A forced view does not show it either: the replica may be inconsistent, and the snapshot may
/// be the last complete copy. It is then kept until a peer is in sync, too.
fn is_over(view: &View, kept: &Kept, node: NodeId) -> bool {
    view.number.0 > kept.view && view.in_sync.contains(node) && !view.forced
}

#[cfg(test)]
mod tests {
    use replicator::types::{DataGeneration, InSync, ViewCause, VoterSet};

    use super::*;
    use replicator::types::ViewNumber;

    /// The source of a resync died, and its target was promoted by force before it went back.
    #[test]
    fn the_last_whole_copy_outlives_a_forced_promotion() {
        let kept = Kept {
            view: 7,
            taken: Some(1),
            why: None,
        };
        let forced = View {
            number: ViewNumber(8),
            primary: NodeId::B,
            in_sync: InSync::only(NodeId::B),
            data_generation: DataGeneration(2),
            replicas: [None; 2],
            voters: VoterSet::default(),
            size_blocks: 8,
            held: false,
            lossy: true,
            forced: true,
            cause: ViewCause::Forced,
        };
        assert!(!is_over(&forced, &kept, NodeId::B));
        let added = View {
            number: ViewNumber(9),
            in_sync: InSync::BOTH,
            forced: false,
            cause: ViewCause::Added,
            ..forced
        };
        assert!(is_over(&added, &kept, NodeId::B));
        let older = View {
            number: ViewNumber(7),
            ..added
        };
        assert!(!is_over(&older, &kept, NodeId::B));
    }

    #[test]
    fn what_is_of_no_use_is_not_left_to_fill_its_pool() {
        let kept = |taken, why: Option<&str>| Kept {
            view: 7,
            taken,
            why: why.map(str::to_owned),
        };
        assert_eq!(step(false, &kept(Some(1), None)), Step::Look);
        assert_eq!(
            step(false, &kept(None, Some("LVM took longer"))),
            Step::Drop
        );
        assert_eq!(step(false, &kept(Some(1), Some("overflowed"))), Step::Drop);
        assert_eq!(step(true, &kept(Some(1), None)), Step::Drop);
    }
}
