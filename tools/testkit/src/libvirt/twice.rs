//! Checks from outside that a guest does not run on both hosts.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::{process_in, virsh_in};
use crate::cgroup::is_frozen;
use crate::clock::pause;
use crate::cluster::{A, B, Cluster, HOSTS};
use crate::process::{is_killed, is_running};

const WATCH_INTERVAL: Duration = Duration::from_millis(40);

/// Whether both of these processes of `domain` run. A live migration has two, of which one is paused, so the libvirts in
/// `dirs` are asked about each process that `may_be_paused`.
pub fn runs_twice(
    dirs: &[PathBuf; 2],
    domain: &str,
    processes: [Option<i32>; 2],
    may_be_paused: impl Fn(i32) -> bool,
) -> bool {
    // SIGKILL takes a process out of its freeze, so that is checked last.
    let is_scheduled = |id| is_running(id) && !is_frozen(id) && !is_killed(id);
    let are_scheduled =
        || !processes.contains(&None) && processes.into_iter().flatten().all(is_scheduled);
    let runs = |host: usize| {
        let state = || virsh_in(&dirs[host], &["domstate", domain]).output();
        !processes[host].is_some_and(&may_be_paused)
            || state().is_ok_and(|state| state.stdout.trim_ascii() == b"running")
    };
    // A migration cannot go there and back between three questions, but one process may end meanwhile.
    are_scheduled() && [A, B, A].into_iter().all(runs) && are_scheduled()
}

/// A thread that checks all the time, until this is dropped.
pub struct Watcher(Arc<AtomicBool>);

impl Watcher {
    /// `names` are all that the guest may have. After a rename, the two hosts can know it by different ones.
    pub fn start(cluster: &Cluster, uuid: String, names: &'static [&'static str]) -> Self {
        let (watcher, dirs) = (
            Self(Arc::default()),
            HOSTS.map(|host| cluster.libvirt_dir(host)),
        );
        let shared = Arc::downgrade(&watcher.0);
        thread::spawn(move || {
            while let Some(has_run_twice) = shared.upgrade() {
                let processes = dirs
                    .each_ref()
                    .map(|dir| names.iter().find_map(|name| process_in(dir, name)));
                let is_twice = runs_twice(&dirs, &uuid, processes, |_| true);
                has_run_twice.fetch_or(is_twice, Ordering::Relaxed);
                pause(WATCH_INTERVAL);
            }
        });
        watcher
    }

    pub fn has_run_twice(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
