//! Commands that steer a resource's resyncs: pause and resume them, set their speed, or put one ahead of the others.
//!
//! Pause and speed are settings of the replication engine. They are sent to its event loop thread (shard), and the
//! command waits until the engine's status shows them. A priority is noted in the daemon's shared state, for the
//! scheduler that limits how many resyncs run in parallel.

use std::time::Duration;

use replicator::engine::{AdminRequest, ResyncOrder, Snapshot};
use replicator::types::{DiskState, ReplicationState, ResourceId, ResyncRate, Role};
use twinblk_api::{Code, ErrorReport, MaxRate};

use crate::commands::checks::{check_running, engine_timeout};
use crate::commands::local::Local;
use crate::commands::{Outcome, done};
use crate::state::board::{Publisher, subject};
use crate::state::daemon::Daemon;
use crate::state::replicas::is_target;
use crate::state::shards::Shards;
use twinblk_host::config::size_text;
use twinblk_host::wait::Timeout;

/// Pauses resyncs on this node if `pause` is set, and resumes them otherwise. A pause on the peer stays in effect.
pub(crate) fn pause_resync(
    local: Local<'_>,
    shards: &Shards,
    pause: bool,
    timeout: Option<Duration>,
) -> Outcome {
    check_running(local)?;
    let (name, node) = (local.name(), local.node_name());
    let (word, order) = match pause {
        true => ("paused on", ResyncOrder::Pause),
        false => ("not paused on", ResyncOrder::Resume),
    };
    let already = local.engine(|engine| engine.sync_paused == pause);
    if local.is_dry_run {
        return local.would_if(&[(
            !already,
            if pause {
                "pause resyncs"
            } else {
                "resume resyncs"
            },
        )]);
    }
    if !already {
        order_resync(local, shards, order, timeout, |it| it.sync_paused == pause)?;
    }
    let mut message = format!("resyncs of {name} are {word} {node}");
    if already {
        message += " already";
    }
    if !pause && local.engine(|engine| engine.peer_sync_paused) {
        let peer = local.peer_name();
        message += &format!(", but still on {peer}: twinadm resume-sync {name} --node {peer}");
    }
    done(!already, message)
}

pub(crate) fn set_resync_rate(
    local: Local<'_>,
    shards: &Shards,
    max_rate: MaxRate,
    timeout: Option<Duration>,
) -> Outcome {
    check_running(local)?;
    let name = local.name();
    if max_rate == MaxRate::BytesPerSecond(0) {
        let what = format!("the speed of resyncs of {name} is not changed");
        let why = "with a rate of 0, a resync would never end; to pause it, use pause-sync";
        return Err(Code::BadRequest
            .error(what, why)
            .next(format!("twinadm pause-sync {name}")));
    }
    let rate = max_rate.resync_rate();
    let speed = match rate {
        ResyncRate::Unlimited => "as fast as disks and link allow".to_owned(),
        ResyncRate::Auto => "as fast as possible without slowing guests".to_owned(),
        ResyncRate::BytesPerSecond(rate) => format!("at {}/s at most", size_text(rate.get())),
    };
    if local.engine(|engine| engine.resync_rate == rate) {
        return done(false, format!("resyncs of {name} already run {speed}"));
    }
    if local.is_dry_run {
        return local.would(&format!("resync {speed}"));
    }
    order_resync(local, shards, ResyncOrder::Rate(rate), timeout, |it| {
        it.resync_rate == rate
    })?;
    done(true, format!("resyncs of {name} now run {speed}"))
}

/// Whether a resync copies from the disk here.
pub(crate) fn is_source(engine: &Snapshot) -> bool {
    use ReplicationState::{PausedSyncS, SyncSource, WFBitMapS};
    // A Primary whose own disk is Inconsistent is being resynced from this Secondary.
    let to_primary =
        engine.peer_role == Role::Primary && engine.peer_disk == DiskState::Inconsistent;
    to_primary || matches!(engine.replication, PausedSyncS | SyncSource | WFBitMapS)
}

/// Gives the resync into this node priority over those of other resources.
pub(crate) fn resync_first(local: Local<'_>, priorities: &ResyncPriorities) -> Outcome {
    check_running(local)?;
    let name = local.name();
    if !local.engine(is_target) {
        return done(false, format!("no resync of {name} is running"));
    }
    if local.is_dry_run {
        return local.would_if(&[(
            !local.read(|known| known.sync_first),
            "resync before others",
        )]);
    }
    let changed = priorities.put_first(local.id());
    done(
        changed,
        format!("the resync of {name} now goes before others"),
    )
}

/// Sends `order` to the engine, and waits until its status satisfies `is_applied`.
fn order_resync(
    local: Local<'_>,
    shards: &Shards,
    order: ResyncOrder,
    timeout: Option<Duration>,
    is_applied: impl Fn(&Snapshot) -> bool,
) -> Result<(), ErrorReport> {
    shards.admin(local.resource, AdminRequest::Resync(order));
    if local.wait_engine(timeout.unwrap_or(Timeout::Cluster.get()), is_applied) {
        return Ok(());
    }
    Err(engine_timeout(&format!("the resyncs of {}", local.name())))
}

/// Whether there are more resources than resyncs may run in parallel. A resync into this node then waits for the
/// scheduler before it begins, so that its replica stays consistent while it is queued.
pub(crate) fn resyncs_need_scheduling(daemon: &Daemon) -> bool {
    let parallel = usize::try_from(daemon.resync().parallel).unwrap_or(usize::MAX);
    daemon.resources().all().len() > parallel
}

/// Remembers which resyncs into this node go before the others. The `Publisher` is the right to change that flag,
/// `sync_first`, in the daemon's shared state.
pub(crate) struct ResyncPriorities(Publisher<subject::ResyncPriorities>);

impl ResyncPriorities {
    pub(crate) fn new(publisher: Publisher<subject::ResyncPriorities>) -> Self {
        Self(publisher)
    }

    /// Gives the resource's resync priority. Returns false if it had that already.
    fn put_first(&self, id: ResourceId) -> bool {
        !self
            .0
            .publish(|step| core::mem::replace(step.sync_first(id), true))
    }

    /// Clears the priority. Called when the resync has ended.
    pub(crate) fn end(&self, id: ResourceId) {
        self.0.publish(|step| *step.sync_first(id) = false);
    }
}
