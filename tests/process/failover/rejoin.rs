//! Nodes that return alone, or one after the other.

use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use testkit::nbd::Nbd;

use crate::support::cluster::{A, ARBITRATOR, B, Cluster, LIMIT, RES, Setup};
use crate::support::programs::hold_for;
use crate::support::records::reboot;

/// Longer than any grant of the `fast` profile.
const GRANT_OVER: Duration = Duration::from_secs(1);

/// Waits until `node` reports that nobody serves, and panics if it answers a guest within the next grant.
#[track_caller]
fn serves_nobody(cluster: &Cluster, node: usize) {
    let knows = |status: &Value| status["role"] == "Secondary" && status["problem"] == "E0504";
    cluster.wait_status(node, "it says that no node serves", knows);
    hold_for(GRANT_OVER, || {
        let answer = Nbd::attach(&cluster.nbd_socket(node), RES, Duration::from_millis(200))
            .and_then(|mut nbd| nbd.read(0, 4096));
        assert!(answer.is_err(), "it answered");
    });
}

/// Starts `kvm-a`, then the arbitrator, and panics unless only both together serve what was written.
#[track_caller]
fn returns_with_the_arbitrator(cluster: &mut Cluster, written: u8) {
    cluster.start(A).unwrap();
    serves_nobody(cluster, A);
    cluster.start(ARBITRATOR).unwrap();
    cluster.wait_primary(A);
    assert_eq!(cluster.attach(A).read(0, 4096).unwrap(), [written; 4096]);
}

/// One voter is no majority, even if no other node may have newer data. A Primary that is alone in its view needs none
/// as long as it runs. First only its daemon starts again; then power fails; and then it fails while both replicas were
/// in sync.
#[test]
fn a_primary_that_returns_alone_waits_for_a_second_voter() {
    let mut cluster = Setup::default().serving();
    cluster.kill(B);
    let mut nbd = cluster.attach(A);
    nbd.write(0, &[1; 4096]).unwrap();
    cluster.kill(ARBITRATOR);
    hold_for(GRANT_OVER, || nbd.write(0, &[1; 4096]).unwrap());
    drop(nbd);
    cluster.kill(A);
    returns_with_the_arbitrator(&mut cluster, 1);

    cluster.kill(ARBITRATOR);
    cluster.kill(A);
    assert!(!reboot(&cluster, A), "it was closed in order");
    returns_with_the_arbitrator(&mut cluster, 1);

    cluster.rejoin(B);
    cluster.attach(A).write(0, &[2; 4096]).unwrap();
    for node in [A, B, ARBITRATOR] {
        cluster.kill(node);
    }
    assert!(!reboot(&cluster, A), "it was closed in order");
    returns_with_the_arbitrator(&mut cluster, 2);
    cluster.rejoin(B);
}

/// Story: power fails everywhere, and one of the three machines does not come back.
#[test]
fn any_two_nodes_that_return_after_a_power_cut_serve_what_was_written() {
    for back in [[ARBITRATOR, B], [A, B]] {
        let mut cluster = Setup::default().serving();
        cluster.attach(A).write(0, &[1; 4096]).unwrap();
        for node in [A, B, ARBITRATOR] {
            cluster.kill(node);
        }
        for node in [A, B] {
            reboot(&cluster, node);
        }
        for node in back {
            cluster.start(node).unwrap();
        }
        let serving = cluster.wait_any_primary();
        assert_eq!(cluster.attach(serving).read(0, 4096).unwrap(), [1; 4096]);
    }
}

/// Story: each host is paused for a moment, as for a snapshot of the machine that it is itself, and goes on when the
/// next one stops. The old Primary wakes up while only the arbitrator knows that it was replaced.
#[test]
fn nodes_that_are_paused_one_after_the_other_serve_the_newest_data() {
    let cluster = Setup::default().serving();
    for (nr, old, new) in [(1, A, B), (3, B, A)] {
        cluster.attach(old).write(0, &[nr; 4096]).unwrap();
        cluster.signal(old, Signal::SIGSTOP);
        let mut guest = cluster.attach_once_served(new, LIMIT);
        guest.write(0, &[nr + 1; 4096]).unwrap();

        cluster.signal(new, Signal::SIGSTOP);
        cluster.signal(old, Signal::SIGCONT);
        serves_nobody(&cluster, old);

        cluster.signal(ARBITRATOR, Signal::SIGSTOP);
        cluster.signal(new, Signal::SIGCONT);
        assert_eq!(guest.read(0, 4096).unwrap(), [nr + 1; 4096]);
        cluster.signal(ARBITRATOR, Signal::SIGCONT);
        cluster.wait_both_up_to_date(new);
    }
}
