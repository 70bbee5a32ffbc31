//! Prepares the memory of vhost-user guests for a restart of the daemon.
//!
//! An `exec` first undoes every page table entry of the old program, while nothing serves the guests or renews their
//! leases. The daemon has an entry for each page of a guest that ever took part in I/O, and undoing those of 512 GiB
//! takes over a minute. So they are dropped beforehand, while the daemon still serves.

use std::time::Duration;

use replicator::io::clock;

use twinblk_os::polling::poll_until;

/// Guests do I/O during a pass, which makes new entries. After a pass as short as this, few are left.
const SHORT_PASS: Duration = Duration::from_millis(500);
const PASSES_MAX: usize = 5;

/// Time to free the memory of a guest of 512 GiB that has just ended.
const FREE_TIMEOUT: Duration = Duration::from_secs(300);
const FREE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Drops the page table entries for guests' memory, in passes until one is short. Each pass also waits for threads that
/// are freeing the memory of ended guests, since `exec` would wait for them. Returns at once without vhost-user guests.
/// `on_progress` is called many times a second.
pub fn prepare_for_exec(mut on_progress: impl FnMut()) {
    for _ in 0..PASSES_MAX {
        let began = clock::now();
        vhost_blk::drop_page_tables(&mut on_progress);
        while vhost_blk::is_unmapping() && clock::now().since(began) < FREE_TIMEOUT {
            poll_until(&mut [], Some(clock::now().plus(FREE_POLL_INTERVAL)));
            on_progress();
        }
        if clock::now().since(began) <= SHORT_PASS {
            return;
        }
    }
}
