//! An arbitrator's pool of threads that write the *voter stores*: the files in which each cluster's votes are made
//! durable before they are answered.
//!
//! Each cluster has its own file, so that a failed fsync concerns only that cluster. Several are synced at the same
//! time, which lets the filesystem and the disk merge the flushes. This file only schedules the work;
//! `store::Watched::turn` writes the queued records and answers.
//!
//! epoll is the work queue. Each store's mailbox is registered with `EPOLLONESHOT`, so it wakes one thread, and no
//! other until that thread has finished and armed it again.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError};

use nix::poll::PollTimeout;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use replicator::io::clock;

use super::cluster::Cluster;
use super::shared::Shared;
use crate::quorum::store::{self, STACK_LEN};
use crate::runtime::sinks::NodeSink;
use twinblk_os::mailbox::Mailbox;

/// Most threads, and so most flushes at a time: a vote in each of 100 clusters takes as long as seven flushes.
const THREADS_MAX: usize = 16;

/// What the threads wait for.
pub(super) struct Stores {
    ready: Epoll,
    /// Signalled when the process stops. Nobody empties it, so it wakes every thread.
    stop: Mailbox<()>,
    threads: AtomicUsize,
}

impl Stores {
    pub(super) fn new() -> io::Result<Self> {
        let ready = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        let stop = Mailbox::new(1)?;
        ready.add(&stop, EpollEvent::new(EpollFlags::EPOLLIN, 0))?;
        Ok(Self {
            ready,
            stop,
            threads: AtomicUsize::new(0),
        })
    }

    /// Begins to serve the store of a cluster. Starts another thread if there are fewer than `clusters`.
    pub(super) fn add(shared: &Arc<Shared>, cluster: &Cluster, clusters: usize) -> io::Result<()> {
        let stores = &shared.stores;
        if stores.threads.load(Ordering::Relaxed) < clusters.min(THREADS_MAX) {
            shared.spawn("store", STACK_LEN, |shared| run(shared))?;
            stores.threads.fetch_add(1, Ordering::Relaxed);
        }
        Ok(stores
            .ready
            .add(&**cluster.node.quorum.store(), one_shot_event(cluster))?)
    }

    pub(super) fn remove(&self, cluster: &Cluster) {
        // Fails if it was never added.
        self.ready.delete(&**cluster.node.quorum.store()).ok();
    }

    pub(super) fn wake_all(&self) {
        self.stop.wake();
    }
}

/// Wakes a store thread to test whether the cluster's store can still be written, if that test is due
/// ([`store::Watched::next_test_at`]). A store that is locked is being written, and needs no test.
pub(super) fn try_if_due(cluster: &Cluster) {
    let is_due = |store: &store::Watched| clock::now() >= store.next_test_at();
    if cluster.store.try_lock().is_ok_and(|store| is_due(&store)) {
        cluster.node.quorum.store().wake();
    }
}

fn one_shot_event(cluster: &Cluster) -> EpollEvent {
    EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLONESHOT, cluster.key)
}

fn run(shared: &Shared) {
    let ready = &shared.stores.ready;
    while !shared.is_stopping() {
        let mut events = [EpollEvent::empty()];
        if ready.wait(&mut events, PollTimeout::NONE) != Ok(1) {
            continue;
        }
        let Some(cluster) = shared.get(events[0].data()) else {
            continue;
        };
        let sink = NodeSink::new(&cluster.node);
        cluster.logged(|| {
            // A panic while it was locked ends the process anyway.
            let mut store = cluster.store.lock().unwrap_or_else(PoisonError::into_inner);
            store.turn(cluster.node.quorum.store(), &sink)
        });
        // Fails if the cluster was removed meanwhile.
        ready
            .modify(
                &**cluster.node.quorum.store(),
                &mut one_shot_event(&cluster),
            )
            .ok();
    }
}
