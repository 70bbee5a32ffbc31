//! A Secondary that leaves in order: guests of the Primary do not wait for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use testkit::nbd::Nbd;

use crate::support::cluster::{A, ARBITRATOR, B, Cluster, NAMES, RES, Setup, TIMEOUT};
use crate::support::programs::{hold_for, now};

/// Shorter than the wait for a broken link, and longer than a busy machine takes to change the view.
const LIMIT: Duration = Duration::from_millis(700);

/// How often that is tried: a very busy machine may delay a write, too, but hardly each time.
const TRIES: usize = 5;

/// The longest write of a guest of `kvm-a` while `leave` runs, and a moment after.
fn longest_write(cluster: &mut Cluster, leave: impl FnOnce(&mut Cluster)) -> Duration {
    let mut nbd = Nbd::attach(&cluster.nbd_socket(A), RES, Duration::from_secs(10)).unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let told = Arc::clone(&stop);
    let writer = thread::spawn(move || {
        let mut longest = Duration::ZERO;
        let mut last = false;
        while !last {
            // One more write after `stop`, since a write that began before it may still be held.
            last = told.load(Ordering::Acquire);
            let began = now();
            nbd.write(0, &[1; 4096]).unwrap();
            longest = longest.max(began.elapsed());
        }
        longest
    });
    leave(cluster);
    stop.store(true, Ordering::Release);
    writer.join().unwrap()
}

/// Checks that guests of `kvm-a` hardly wait while `leave` runs. `back` undoes it.
#[track_caller]
fn holds_nobody(cluster: &mut Cluster, leave: impl Fn(&mut Cluster), back: impl Fn(&mut Cluster)) {
    let mut seen = Vec::new();
    for _ in 0..TRIES {
        let took = longest_write(cluster, &leave);
        back(cluster);
        cluster.wait_both_up_to_date(A);
        if took < LIMIT {
            return;
        }
        seen.push(took);
    }
    panic!("a write took {seen:?}");
}

#[test]
fn guests_do_not_wait_for_a_secondary_that_leaves_in_order() {
    let mut cluster = Setup::default().serving();
    for node in [A, B] {
        holds_nobody(
            &mut cluster,
            |cluster| drop(cluster.adm(node, &["disconnect", RES]).ok()),
            |cluster| drop(cluster.adm(node, &["connect", RES]).ok()),
        );
    }
    holds_nobody(
        &mut cluster,
        |cluster| cluster.terminate(B, TIMEOUT),
        |cluster| cluster.start(B).unwrap(),
    );
}

/// With two voters left, both are needed. A node that leaves in order first votes for the view without
/// itself, so the guests of the other host run on while it is away.
#[test]
fn without_an_arbitrator_a_secondary_that_leaves_in_order_holds_nobody() {
    let mut cluster = Setup::default().serving();
    cluster.kill(ARBITRATOR);
    holds_nobody(
        &mut cluster,
        |cluster| {
            cluster.terminate(B, TIMEOUT);
            // Longer than any lease of this profile.
            hold_for(Duration::from_secs(2), || {});
        },
        |cluster| {
            let alone = cluster.wait_primary(A);
            assert_eq!(alone["in_sync"], serde_json::json!([NAMES[A]]));
            cluster.start(B).unwrap();
        },
    );
}
