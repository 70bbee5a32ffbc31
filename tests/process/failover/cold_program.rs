//! Code that first runs in an emergency does not wait for the disk that holds the program.

use std::fs;

use crate::guests::stopped::guardian;
use crate::support::cluster::{B, Setup, TIMEOUT};
use crate::support::programs::wait_until;

/// A guardian outlives the daemon, and an upgrade of the program. So it has to hold its own pages.
#[test]
fn a_standby_and_a_guardian_have_all_of_their_code_in_memory() {
    let Some(hosts) = Setup::default().timing("default").running("") else {
        return;
    };
    for pid in [hosts.pid(B), guardian(&hosts).cast_unsigned()] {
        wait_until("all code is resident", TIMEOUT, || {
            let maps = fs::read_to_string(format!("/proc/{pid}/smaps")).unwrap();
            // The program comes before the libraries.
            let (_, code) = maps.split_once(" r-xp ").unwrap();
            let kib = |name| Some(code.lines().find_map(|it| it.strip_prefix(name))?.trim());
            kib("Rss:").unwrap() == kib("Size:").unwrap()
        });
    }
}
