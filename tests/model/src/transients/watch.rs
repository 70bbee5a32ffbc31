//! Watches the guest from a thread of its own, so that a slow step of the trial does not count as its pause.

use std::fs;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use testkit::clock::{now, pause};
use testkit::cluster::{Cluster, DOMAIN, HOSTS};
use testkit::libvirt::{process_in, runs_twice};
use testkit::parallel::{Workers, lock};

const INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub(super) struct Seen {
    pub(super) last_write: Instant,
    pub(super) longest_pause: Duration,
    pub(super) has_run_twice: bool,
}

pub(super) struct Watch {
    seen: Arc<Mutex<Seen>>,
    _thread: Workers<()>,
}

/// Whether the processors of this QEMU have used less than 50 ms. A guest is started paused, and one whose host loses
/// the resource meanwhile never runs.
fn has_hardly_run(process: i32) -> bool {
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter();
    let ticks = threads.flatten().flatten().filter_map(|thread| {
        let stat = fs::read_to_string(thread.path().join("stat")).ok()?;
        let (_, fields) = stat.split_once(" (CPU ")?.1.split_once(") ")?;
        fields.split(' ').nth(11)?.parse::<u64>().ok()
    });
    ticks.sum::<u64>() < 5
}

impl Watch {
    pub(super) fn start(cluster: &Cluster) -> Self {
        let seen = Arc::new(Mutex::new(Seen {
            last_write: now(),
            longest_pause: Duration::ZERO,
            has_run_twice: false,
        }));
        let (shared, journal) = (Arc::clone(&seen), cluster.journal());
        let dirs = HOSTS.map(|host| cluster.libvirt_dir(host));
        let thread = Workers::start(1, move |_, continues| {
            let mut known = None;
            while continues() {
                pause(INTERVAL);
                let last_write = fs::read_to_string(&journal)
                    .ok()
                    .and_then(|text| text.rfind('.'));
                let processes = dirs.each_ref().map(|dir| process_in(dir, DOMAIN));
                let mut seen = lock(&shared);
                seen.has_run_twice |= runs_twice(&dirs, DOMAIN, processes, has_hardly_run);
                seen.longest_pause = seen.longest_pause.max(seen.last_write.elapsed());
                if last_write > known {
                    (known, seen.last_write) = (last_write, now());
                }
            }
        });
        Self {
            seen,
            _thread: thread,
        }
    }

    pub(super) fn seen(&self) -> Seen {
        *lock(&self.seen)
    }
}
