//! Checks whether the disks of a guest are on this host, before it is started.
//!
//! A file server that is gone blocks everybody who asks for its files, so a separate thread does that, one at a time.

use std::fs;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use crate::daemon::os::threads::{WAITER_STACK_LEN, spawn_named};
use crate::guests::Fault;

/// Time for an answer, which usually comes at once. Without one, a disk counts as present: libvirt says if it is not.
const PATIENCE: Duration = Duration::from_secs(2);

/// Checks the disks of one guest.
#[derive(Debug, Default)]
pub(super) struct Presence {
    /// The last check has not ended yet.
    asks: Arc<AtomicBool>,
}

impl Presence {
    /// The first disk that is certainly not on this host. `disks`: for each, its name in the guest, and its path.
    pub(super) fn missing(&self, disks: Vec<(String, String)>) -> Option<Fault> {
        if disks.is_empty() || self.asks.swap(true, Ordering::AcqRel) {
            return None;
        }
        let asks = Arc::clone(&self.asks);
        let (answer, answered) = sync_channel(1);
        let ask = move || {
            let missing = disks.into_iter().find(|(_, path)| is_missing(path));
            asks.store(false, Ordering::Release);
            // The caller may have given up.
            answer.send(missing).ok();
        };
        if spawn_named("guest-disks", WAITER_STACK_LEN, ask).is_err() {
            self.asks.store(false, Ordering::Release);
            return None;
        }
        let (target, path) = answered.recv_timeout(PATIENCE).ok()??;
        Some(Fault::NotHere { target, path })
    }
}

fn is_missing(path: &str) -> bool {
    fs::metadata(path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_only_the_other_host_has_is_named() {
        let presence = Presence::default();
        let disk = |target: &str, path: &str| (target.to_owned(), path.to_owned());
        let here = disk("vda", "/proc/self/stat");
        assert_eq!(presence.missing(vec![here.clone()]), None);
        let there = disk("vdb", "/dev/no-such-group/web-data");
        let (target, path) = there.clone();
        let missing = presence.missing(vec![here, there.clone()]);
        assert_eq!(missing, Some(Fault::NotHere { target, path }));
        // The previous check hangs.
        presence.asks.store(true, Ordering::Release);
        assert_eq!(presence.missing(vec![there]), None);
    }
}
