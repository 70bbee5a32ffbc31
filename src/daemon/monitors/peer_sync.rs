//! A background monitor that keeps two kinds of records equal on both hosts: those of tasks (long-running commands,
//! which may lock a half-written resource), and the power records (which workloads stay off, and the cluster stop). For
//! example, a guest is stopped while the peer reboots, and the peer must know that before it takes over.
//!
//! It exchanges the records when the hosts meet, after each change, and again while either host has not stored them.
//! For the same reason, the proposal to add the peer to the in-sync replicas (an Add), after which the peer could take
//! over, may be deferred until the peer has the records. `deliver_adds` releases those proposals.

use std::time::Duration;

use super::scheduler::{IDLE, Monitor, Node};
use crate::commands::guest::probe::end_stop_if_running;
use crate::commands::guest::switched_off::record_switch_off;
use crate::commands::power::Power;
use crate::commands::power::exchange::exchange;
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::state::power::save_intents;
use crate::tasks::reconcile::{PeerError, is_peer_seen};
use crate::tasks::{TaskContext, incomplete, reconcile, record_half_written, store, unlock_in_use};
use twinblk_quorum::controller::Input;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The kind of records. Each kind has a monitor of its own, so that a cluster stop never waits for task records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Records {
    /// The records of tasks.
    Operations,
    /// The states of workloads, their stops, and the cluster stop.
    Power,
}

/// The monitor for one kind of records. `is_pending` is set while a pass has to be repeated.
pub(crate) struct PeerSync {
    records: Records,
    /// The trigger that the last pass has handled.
    seen: Option<Trigger>,
    is_pending: bool,
}

/// The facts whose change causes a pass.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Trigger {
    /// Counts the changes of the records.
    news: u64,
    is_peer_seen: bool,
    /// The records could not be stored, or one of them locks a half-written resource. That lock may end with a resync,
    /// which changes no record, so the monitor polls.
    needs_polling: bool,
}

impl PeerSync {
    pub(crate) fn new(records: Records) -> Self {
        Self {
            records,
            // `None` forces a first pass. Only task records need one, since work may be left from before the daemon's
            // start.
            seen: (records == Records::Power).then(Trigger::default),
            is_pending: false,
        }
    }

    fn trigger(&self, daemon: &Daemon, board: &BoardState) -> Trigger {
        let (news, needs_polling) = match self.records {
            Records::Power => (board.power.news, false),
            Records::Operations => {
                let known = &board.operations;
                let mut records = known.records.iter();
                let has_lock = records.any(|record| !record.incomplete.is_empty());
                (known.news, has_lock || known.store_error.is_some())
            }
        };
        Trigger {
            news,
            is_peer_seen: is_peer_seen(daemon, board),
            needs_polling,
        }
    }

    /// Brings this host's records up to date, and stores them. Returns whether that is complete.
    fn settle(&self, node: &Node) -> bool {
        let daemon = &*node.daemon;
        match self.records {
            Records::Power => {
                let mut is_settled = true;
                // Follow what was done outside twinblk: a guest that was started by hand no longer has to stay off, and
                // one that was switched off does.
                for resource in daemon.resources().all() {
                    end_stop_if_running(daemon, &resource);
                    is_settled &= record_switch_off(daemon, &resource);
                }
                save_intents(daemon) && is_settled
            }
            Records::Operations => {
                if daemon.read(|board| board.operations.store_error.is_some()) {
                    store::save_again(daemon);
                }
                // Keep the locks of half-written resources in step with the state of their replicas.
                record_half_written(daemon, &node.shards);
                unlock_in_use(daemon, &node.shards);
                deliver_adds(node)
            }
        }
    }

    /// Exchanges the records with the peer. Task records are also tried with a silent peer if one of its tasks seems to
    /// be running.
    fn exchange(&self, node: &Node, is_peer_seen: bool) -> Result<(), PeerError> {
        let runs_there = || {
            store::records(&node.daemon.board)
                .iter()
                .any(|record| record.is_running() && record.node != node.daemon.name())
        };
        match self.records {
            Records::Power => exchange(power(node)),
            Records::Operations if is_peer_seen || runs_there() => {
                reconcile::exchange(operations(node)).map(drop)
            }
            Records::Operations => Err(PeerError::Away),
        }
    }
}

impl Monitor for PeerSync {
    fn interval(&self) -> Duration {
        match self.is_pending {
            true => RETRY_INTERVAL,
            false => IDLE,
        }
    }

    fn has_news(&self, daemon: &Daemon, board: &BoardState) -> bool {
        self.seen != Some(self.trigger(daemon, board))
    }

    fn run(&mut self, node: &Node) {
        let trigger = node.daemon.read(|board| self.trigger(&node.daemon, board));
        self.seen = Some(trigger);
        let is_settled = self.settle(node);
        let exchanged = self.exchange(node, trigger.is_peer_seen);
        let is_unheard = matches!(exchanged, Err(PeerError::NoAnswer(_)));
        // The guests' measured memory use travels with the power records, and is stored here.
        if self.records == Records::Power {
            let exists = |name: &str| node.daemon.resources().named(name).is_some();
            node.daemon.memory_uses().save(exists);
        }
        self.is_pending = trigger.needs_polling || !is_settled || is_unheard;
    }
}

/// Sends the peer the locks and guest starts that it must know before it counts as in sync, then passes the deferred
/// proposals to the quorum controller. Returns false if some stay deferred.
fn deliver_adds(node: &Node) -> bool {
    let daemon = &node.daemon;
    let deferred = &daemon.operations().deferred_adds;
    let adds = std::mem::take(&mut *deferred.lock());
    let mut names = adds.keys().map(|id| daemon.resource_name(*id));
    if names.any(|name| daemon.read(|board| board.power.has_start_unknown_to_peer(&name))) {
        // Restoring redundancy matters more than a guest's start, so a failure does not defer the Add. It only shows as
        // a problem in `status`.
        exchange(power(node)).ok();
    }
    let mut are_delivered = true;
    for (resource, report) in adds {
        let name = daemon.resource_name(resource);
        // A half-written resource is added only once the peer has its lock, or the peer could serve it after a
        // takeover.
        if incomplete(&daemon.board, &name).is_none()
            || reconcile::send_incomplete_volumes(operations(node), &name).is_ok()
        {
            node.quorum.tell(Input::Engine { resource, report });
        } else {
            deferred.lock().entry(resource).or_insert(report);
            are_delivered = false;
        }
    }
    are_delivered
}

fn power(node: &Node) -> Power<'_> {
    Power {
        daemon: &node.daemon,
        peers: &node.peers,
    }
}

fn operations(node: &Node) -> TaskContext<'_> {
    TaskContext {
        daemon: &node.daemon,
        shards: &node.shards,
        peers: &node.peers,
    }
}
