//! Under protocol A a Primary is ahead of its peer, until a flush.

use std::time::Duration;

use nix::sys::signal::Signal;
use testkit::nbd::Nbd;

use crate::failover::protocols::{newest, serving, write_some};
use crate::support::cluster::{A, B, RES};
use crate::support::programs::{hold_for, now};

/// Under protocol A writes wait only for the local disk, and a flush waits for both. An operator orders the takeover,
/// which is reported as one that may have lost writes.
#[test]
fn under_a_writes_do_not_wait_for_the_peer_and_a_flush_does() {
    let mut cluster = serving("protocol = \"A\"\nfailover = \"manual\"\n");
    assert_eq!(cluster.status(A).unwrap()["protocol"], "A");
    let mut nbd = cluster.attach(A);
    write_some(&mut nbd);
    nbd.flush().unwrap();
    // A write while the peer is stopped. It gets more tries, since a busy machine may delay it, too.
    let quick = (0..5).any(|_| {
        cluster.signal(B, Signal::SIGSTOP);
        let begin = now();
        nbd.write(0, &[0xaa; 4096]).unwrap();
        let waited = now() - begin;
        cluster.signal(B, Signal::SIGCONT);
        cluster.wait_both_up_to_date(A);
        waited < Duration::from_millis(50)
    });
    assert!(quick, "five writes waited for the peer");
    nbd.flush().unwrap();
    cluster.kill(A);
    cluster.wait_status(B, "it says whose turn it is", |status| {
        let action = status["action"].as_str().unwrap_or_default();
        action.contains("twinadm primary") && action.contains("are then lost")
    });
    hold_for(Duration::from_secs(2), || {
        let taken = Nbd::attach(&cluster.nbd_socket(B), RES, Duration::from_millis(200));
        assert!(taken.is_err(), "no operator has decided yet");
    });
    cluster.follow_problem(B, "E0504", "twinadm primary");
    assert_eq!(cluster.status(B).unwrap()["lossy"], true);
    let mut nbd = cluster.attach(B);
    assert_eq!(nbd.read(0, 4096).unwrap(), [0xaa; 4096], "it was flushed");
    for block in 1..40 {
        assert_eq!(nbd.read(block * 4096, 4096).unwrap(), newest(block));
    }
    cluster.rejoin(A);
}
