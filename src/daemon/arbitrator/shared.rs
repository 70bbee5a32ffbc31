//! What the threads of an arbitrator share: which clusters it serves, and how to wake each thread.
//!
//! An arbitrator votes in many clusters with one set of threads. The beacon thread answers UDP heartbeats and votes,
//! the store threads make the votes durable, the control thread accepts requests, another thread opens and closes
//! clusters, and the main thread waits for signals. A [`Mailbox`] is a bounded queue with a descriptor that wakes its
//! thread.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use super::cluster::Cluster;
use super::stores::Stores;
use super::voting::Change;
use crate::quorum::beacon::Beacon;
use crate::rpc::control_socket;
use twinblk_os::guarded::Guarded;
use twinblk_os::mailbox::Mailbox;
use twinblk_os::threads::spawn_named;

/// Most clusters of one arbitrator. Each has eight descriptors.
pub(super) const CLUSTERS_MAX: usize = 1024;

/// State of the whole process.
pub(super) struct Shared {
    /// By [`Cluster::key`].
    clusters: Guarded<BTreeMap<u64, Arc<Cluster>>>,
    threads: Guarded<Vec<JoinHandle<()>>>,
    is_stopping: AtomicBool,
    pub(super) has_panicked: AtomicBool,
    pub(super) stores: Stores,
    /// For the beacon thread.
    pub(super) changes: Mailbox<Change>,
    /// For the thread that keeps the clusters: SIGHUP has arrived.
    pub(super) hangups: Mailbox<()>,
    /// Wakes the control thread.
    pub(super) control: Mailbox<()>,
    /// Wakes the main thread.
    pub(super) main: Mailbox<()>,
}

impl Shared {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            clusters: Guarded::default(),
            threads: Guarded::default(),
            is_stopping: AtomicBool::new(false),
            has_panicked: AtomicBool::new(false),
            stores: Stores::new()?,
            // A cluster is opened again only after the beacon thread has let go of it.
            changes: Mailbox::new(2 * CLUSTERS_MAX)?,
            hangups: Mailbox::new(1)?,
            control: Mailbox::new(1)?,
            main: Mailbox::new(1)?,
        })
    }

    /// Starts a thread, which must end when [`Self::is_stopping`]. If it panics, the process ends.
    pub(super) fn spawn(
        self: &Arc<Self>,
        name: &str,
        stack_len: usize,
        run: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) -> io::Result<()> {
        let shared = Arc::clone(self);
        let thread = spawn_named(name, stack_len, move || {
            let guard = PanicGuard(shared);
            run(&guard.0);
        })?;
        self.threads.lock().push(thread);
        Ok(())
    }

    pub(super) fn get(&self, key: u64) -> Option<Arc<Cluster>> {
        self.clusters.lock().get(&key).cloned()
    }

    pub(super) fn all(&self) -> Vec<Arc<Cluster>> {
        self.clusters.lock().values().cloned().collect()
    }

    /// Has all threads serve a cluster. After a failure it must be [removed](Self::remove).
    pub(super) fn add(self: &Arc<Self>, cluster: &Arc<Cluster>, beacon: Beacon) -> io::Result<()> {
        let mut clusters = self.clusters.lock();
        if self.is_stopping() {
            return Err(io::Error::other("the process is stopping"));
        }
        clusters.insert(cluster.key, Arc::clone(cluster));
        let count = clusters.len();
        drop(clusters);
        Stores::add(self, cluster, count)?;
        let change = Change::Add(Arc::clone(cluster), Box::new(beacon));
        let stuck = |_| io::Error::other("the beacon thread is stuck");
        self.changes.push(change).map_err(stuck)?;
        self.control.wake();
        self.main.wake();
        control_socket::publish(cluster.node.daemon.run_dir())
    }

    /// Ends the service of a cluster. Its files are closed when the last thread has let go of it.
    pub(super) fn remove(&self, cluster: &Cluster) {
        self.clusters.lock().remove(&cluster.key);
        self.stores.remove(cluster);
        // Full only if that thread is stuck: then it answers nobody.
        self.changes.push(Change::Remove(cluster.key)).ok();
        self.control.wake();
        self.main.wake();
        cluster.close();
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Removes all clusters and tells all threads to end. Returns the threads.
    pub(super) fn stop(&self) -> Vec<JoinHandle<()>> {
        self.is_stopping.store(true, Ordering::Release);
        for cluster in self.all() {
            self.remove(&cluster);
        }
        self.stores.wake_all();
        self.changes.wake();
        self.hangups.wake();
        self.control.wake();
        core::mem::take(&mut *self.threads.lock())
    }
}

/// Ends the process if its thread panics: hosts must not count on an arbitrator that answers but cannot vote.
struct PanicGuard(Arc<Shared>);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.has_panicked.store(true, Ordering::Release);
            self.0.main.wake();
        }
    }
}
