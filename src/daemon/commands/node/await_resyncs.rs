//! Lets a host that shuts down wait for running resyncs, because a guest can move only to a peer that is in sync.
//!
//! `node evacuate` calls this with the deadline that systemd leaves it. The wait ends early if the resyncs stall or are
//! too slow to finish in time. Their progress is read from the *board*, the daemon's shared status.

use std::sync::Arc;

use replicator::io::clock;
use replicator::types::{BLOCK_LEN, InSync, Instant};
use twinblk_api::ResyncStatus;
use twinblk_api::text::resync_line;

use crate::report::progress::Progress;
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::tasks::reconcile::is_peer_seen;
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::{Timeout, Wait};
use twinblk_policy::evacuation::{Backlog, may_end_within};

/// Whether the peer may not take the resource over, because it lacks writes.
pub(crate) fn is_peer_behind(board: &BoardState, resource: &ResourceConfig) -> bool {
    let view = board.view(resource.id());
    view.is_some_and(|view| view.in_sync != InSync::BOTH)
}

/// Waits until the peer is in sync for at least one of the `awaited` resources, and returns whether it is. It gives up
/// at `deadline`, when `is_wanted` returns false, when the peer is unreachable or the whole cluster is being stopped,
/// and when the resyncs stall or are too slow.
pub(super) fn await_resync(
    daemon: &Daemon,
    awaited: &[Arc<ResourceConfig>],
    deadline: Instant,
    progress: &mut Progress<'_>,
    is_wanted: impl Fn() -> bool,
) -> bool {
    // Resyncs may stall, or seem too slow, for this long. A peer that has just booted attaches its disks and may take
    // snapshots first, and a resync begins slowly.
    let mut wait = Wait::new(Timeout::Cluster).slow();
    let mut backlog_max = 0;
    loop {
        let (backlogs, can_resync) = daemon.read(|board| {
            let can_resync = is_peer_seen(daemon, board) && !board.power.stop.is_on();
            (backlogs(board, awaited), can_resync)
        });
        if daemon.read(|board| awaited.iter().any(|it| !is_peer_behind(board, it))) {
            return true;
        }
        let time_left = deadline.since(clock::now());
        if time_left.is_zero() || !can_resync || !is_wanted() {
            return false;
        }
        let left: u64 = backlogs.iter().map(|backlog| backlog.blocks).sum();
        let rate: u64 = backlogs.iter().map(|it| it.blocks_per_second).sum();
        // Reporting progress restarts the timeout of `wait`. Only resyncs that are fast enough to end in time do so.
        if rate > 0 && may_end_within(&backlogs, time_left) {
            wait.progress(left);
        }
        backlog_max = left.max(backlog_max);
        progress.remind(|| {
            let [done, total, rate] =
                [backlog_max - left, backlog_max, rate].map(|it| it * BLOCK_LEN);
            let status = ResyncStatus::new(done, total, Some(rate), None);
            let peer = daemon.peer_name();
            format!("waiting for {peer} to catch up: {}", resync_line(&status))
        });
        if wait.pause().is_err() {
            return false;
        }
    }
}

/// The remaining blocks and the rate of every resource's resync. Those that are not awaited count too, since resyncs
/// take turns.
fn backlogs(board: &BoardState, awaited: &[Arc<ResourceConfig>]) -> Vec<Backlog> {
    let all = board.resources.iter().filter_map(|(id, known)| {
        let engine = &known.shard.as_ref()?.engine;
        let running = engine.resync.filter(|resync| resync.ended.is_none());
        let mut awaited = awaited.iter();
        Some(Backlog {
            is_awaited: awaited.any(|it| it.id() == *id),
            blocks: running.map_or(engine.out_of_sync_blocks, |it| {
                it.total_blocks.saturating_sub(it.done_blocks)
            }),
            blocks_per_second: running.and(known.rate.blocks_per_second()).unwrap_or(0),
        })
    });
    all.collect()
}
