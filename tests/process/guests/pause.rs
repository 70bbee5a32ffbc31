//! Measures how long a guest stands still.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::LIMIT;
use crate::support::cluster::{B, Cluster};
use crate::support::programs::now;

/// How exactly a pause is measured.
const LOOK_EVERY: Duration = Duration::from_millis(2);

/// Runs `deed`, and also returns the longest time in which the guest did not write, until it does so afterwards.
/// Undisturbed it writes every 55 ms.
pub(super) fn with_longest_pause<T>(hosts: &Cluster, deed: impl FnOnce() -> T) -> (T, Duration) {
    let disk = File::open(hosts.disk(B)).unwrap();
    let is_done = AtomicBool::new(false);
    let watch = || {
        let (mut last, mut longest) = (([0; 8], now()), Duration::ZERO);
        let end = now() + 15 * LIMIT;
        while now() < end {
            let mut counters = [0; 8];
            let is_over = is_done.load(Ordering::Acquire);
            disk.read_exact_at(&mut counters, 512).unwrap();
            if counters != last.0 {
                longest = longest.max(last.1.elapsed());
                last = (counters, now());
                if is_over {
                    return longest;
                }
            }
            thread::park_timeout(LOOK_EVERY);
        }
        panic!("the guest does not write again");
    };
    thread::scope(|scope| {
        let watcher = scope.spawn(watch);
        let result = deed();
        is_done.store(true, Ordering::Release);
        (result, watcher.join().unwrap())
    })
}
