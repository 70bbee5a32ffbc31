//! Nodes that are alive but cut off, and voters that are gone.

use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use testkit::nbd::Nbd;

use crate::support::cluster::{A, ARBITRATOR, B, LIMIT, NAMES, RES, Setup, TIMEOUT, Topology};
use crate::support::programs::{am_root, have, hold_for, now, wait_for};

/// The lease of the `fast` profile, and the time by which a check may be late.
const LEASE_OVER: Duration = Duration::from_millis(1000);

/// How often a short stall is measured: a busy machine may delay a write, too, but hardly each time.
const TRIES: usize = 5;

/// Story: the cable between the hosts is loose.
#[test]
fn a_peer_that_is_lost_again_and_again_has_to_wait_and_status_says_so() {
    require!(am_root() && have(&["ip", "nft"]));
    let cluster = Setup::default().firewalled().serving();
    let mut nbd = cluster.attach(A);
    // With `fast` the wait is 1.3 s after the third loss, and doubles: long enough for a busy machine to see one of them.
    let told = (1..=6).find_map(|fill| {
        let copies = |status: &Value| status["in_sync"].as_array().map(Vec::len);
        cluster.cut_between_data_nodes();
        cluster.wait_status(A, "it serves alone", |status| copies(status) == Some(1));
        nbd.write(0, &[fill; 4096]).unwrap();
        cluster.isolate(B, false);
        let status = cluster.wait_status(A, "the peer is back, or has to wait", |status| {
            status["problem"] == "W0172" || copies(status) == Some(2)
        });
        (status["problem"] == "W0172").then_some(status)
    });
    let told = told.expect("it had to wait");
    assert!(
        told["status"]
            .as_str()
            .unwrap()
            .contains("was lost several times")
    );
    cluster.adm(A, &["move", RES, NAMES[B]]).ok();
    assert_ne!(cluster.attach(B).read(0, 1).unwrap(), [0]);
}

/// The Primary is cut off from both other nodes. Once its lease has run out it answers neither reads nor writes, and
/// the peer serves. When the network is back, it becomes Secondary by itself.
#[test]
fn a_primary_cut_off_from_both_answers_nothing_and_steps_down_when_healed() {
    require!(am_root() && have(&["ip", "nft"]));
    let cluster = Setup::default().firewalled().serving();
    let mut old = Nbd::attach(&cluster.nbd_socket(A), RES, Duration::from_millis(100)).unwrap();
    old.write(0, &[1; 4096]).unwrap();

    cluster.isolate(A, true);
    let cut = now();
    // When the last request was sent that was answered: the answer itself may be noticed late on a busy machine.
    let mut last_answered = cut;
    let mut attached = Some(old);
    let mut new = wait_for("the peer serves", TIMEOUT, || {
        if let Some(nbd) = &mut attached {
            let asked = now();
            match nbd.read(0, 4096) {
                Ok(_) => last_answered = asked,
                // The request is held, and another one would queue behind it.
                Err(_) => attached = None,
            }
        }
        Nbd::attach(&cluster.nbd_socket(B), RES, LIMIT).ok()
    });
    assert!(
        last_answered - cut <= LEASE_OVER,
        "a request was answered that came {:?} after the cut",
        last_answered - cut
    );
    new.write(0, &[2; 4096]).unwrap();
    hold_for(Duration::from_secs(1), || {
        let stale = Nbd::attach(&cluster.nbd_socket(A), RES, Duration::from_millis(200))
            .and_then(|mut nbd| nbd.read(0, 4096));
        assert!(stale.is_err(), "a cut-off Primary served a read");
    });

    cluster.isolate(A, false);
    cluster.wait_field(A, "/role", "Secondary");
    cluster.wait_both_up_to_date(B);
    assert_eq!(new.read(0, 4096).unwrap(), [2; 4096]);
}

/// The first test that people make: they pull the cable between the hosts. Guests write on, and the other host does
/// not report an outage.
#[test]
fn a_cut_cable_between_the_hosts_is_not_told_as_an_outage() {
    require!(am_root() && have(&["ip", "nft"]));
    let cluster = Setup::default().firewalled().serving();
    let mut nbd = cluster.attach(A);
    nbd.write(0, &[1; 4096]).unwrap();
    cluster.cut_between_data_nodes();
    nbd.write(0, &[2; 4096]).unwrap();
    cluster.wait_status(B, "who serves is known", |status| {
        let said = status["status"].as_str().unwrap_or_default();
        said.starts_with("kvm-a runs") && status["problem"] == "W0108"
    });
    assert_eq!(cluster.adm(B, &["status", "--check"]).code, Some(12));
    nbd.write(0, &[3; 4096]).unwrap();
    cluster.isolate(A, false);
    cluster.wait_both_up_to_date(A);
}

/// The backplane fails, and the LAN works: data take the LAN before the Primary would give its peer up, no node
/// leaves the view, and data return to the backplane once it works again.
#[test]
fn data_go_by_the_other_path_while_the_first_one_is_cut() {
    require!(am_root() && have(&["ip"]));
    let cluster = Setup::default().topology(Topology::TwoPaths).serving();
    let used = |nr: usize| move |status: &Value| status["peers"][0]["paths"][nr]["used"] == true;
    let view = cluster.wait_status(A, "by the first path", used(0))["view"].clone();
    let mut nbd = cluster.attach(A);
    nbd.write(0, &[1; 4096]).unwrap();

    cluster.cut_first_path(true);
    nbd.write(0, &[2; 4096]).unwrap();
    let detour = cluster.wait_status(A, "by the second path", used(1));
    let detour = match detour["problem"].as_str() {
        Some("W0152") => detour,
        _ => cluster.wait_field(A, "/problem", "W0152"),
    };
    assert_eq!(detour["view"], view, "nobody left: {detour}");
    let shown = cluster.adm(B, &["status", RES]).ok();
    assert_contains!(shown, " path:127.2.0.1:");

    cluster.cut_first_path(false);
    let healed = cluster.wait_status(A, "by the first path again", used(0));
    nbd.write(4096, &[3; 4096]).unwrap();
    assert_eq!(healed["view"], view, "{healed}");
    cluster.wait_both_up_to_date(A);
    assert_eq!(nbd.read(0, 8192).unwrap(), [[2; 4096], [3; 4096]].concat());
}

/// A Primary stopped past its lease and continued must not believe its old clock.
#[test]
fn a_primary_paused_past_its_lease_answers_nothing_afterwards() {
    let cluster = Setup::default().serving();
    let mut old = Nbd::attach(&cluster.nbd_socket(A), RES, Duration::from_secs(2)).unwrap();
    old.write(0, &[1; 4096]).unwrap();
    cluster.signal(A, Signal::SIGSTOP);
    let mut new = cluster.attach_once_served(B, LIMIT);
    new.write(0, &[2; 4096]).unwrap();
    cluster.signal(A, Signal::SIGCONT);
    assert!(old.read(0, 4096).is_err(), "the past was served");
    cluster.wait_both_up_to_date(B);
    assert_eq!(new.read(0, 4096).unwrap(), [2; 4096]);
}

/// The arbitrator dies: I/O does not notice. It returns and is seen again.
#[test]
fn a_dead_arbitrator_does_not_disturb() {
    let mut cluster = Setup::default().serving();
    let mut nbd = cluster.attach(A);
    let mut seen = Vec::new();
    let goes_on = (0..TRIES).any(|_| {
        cluster.kill(ARBITRATOR);
        let mut longest = Duration::ZERO;
        hold_for(Duration::from_secs(3), || {
            let begun = now();
            nbd.write(0, &[5; 4096]).unwrap();
            longest = longest.max(begun.elapsed());
        });
        cluster.start(ARBITRATOR).unwrap();
        cluster.wait_both_up_to_date(A);
        seen.push(longest);
        longest < Duration::from_millis(500)
    });
    assert!(goes_on, "a write took {seen:?}");
}

/// The Secondary dies: the Primary goes on alone within the lease, and remembers what the peer
/// lacks.
#[test]
fn a_dead_secondary_stalls_the_primary_for_less_than_its_lease() {
    let mut cluster = Setup::default().serving();
    let mut nbd = cluster.attach(A);
    nbd.write(0, &[1; 4096]).unwrap();
    let mut seen = Vec::new();
    let goes_on = (0..TRIES).any(|_| {
        cluster.kill(B);
        let begun = now();
        nbd.write(4096, &[2; 4096]).unwrap();
        let took = begun.elapsed();
        let alone = cluster.wait_in_sync(A, 1);
        assert_eq!(alone["role"], "Primary");
        nbd.write(8192, &[3; 4096]).unwrap();
        cluster.rejoin(B);
        seen.push(took);
        took < LEASE_OVER
    });
    assert!(goes_on, "a write took {seen:?}");
    cluster.kill(A);
    let mut new = cluster.attach_once_served(B, LIMIT);
    assert_eq!(
        new.read(0, 12_288).unwrap(),
        [[1; 4096], [2; 4096], [3; 4096]].concat()
    );
}

/// Story: nobody has noticed that the arbitrator is off, and then the link between the hosts fails. Neither of them may
/// decide alone, so both wait for the other one.
#[test]
fn without_the_arbitrator_a_cut_link_stops_both_until_it_works_again() {
    require!(am_root() && have(&["ip", "nft"]));
    let mut cluster = Setup::default().firewalled().serving();
    cluster.attach(A).write(0, &[1; 4096]).unwrap();
    cluster.kill(ARBITRATOR);
    cluster.cut_between_data_nodes();
    cluster.wait_field(A, "/suspended", "quorum");
    let read = |node: usize| {
        Nbd::attach(&cluster.nbd_socket(node), RES, Duration::from_millis(200))
            .and_then(|mut nbd| nbd.read(0, 4096))
    };
    // Longer than a takeover would take.
    hold_for(Duration::from_secs(2), || {
        for node in [A, B] {
            assert!(read(node).is_err(), "{} served", NAMES[node]);
        }
    });
    cluster.isolate(A, false);
    let serving = wait_for("one of them serves", TIMEOUT, || {
        let answers = |node: &usize| read(*node).is_ok_and(|bytes| bytes == [1; 4096]);
        [A, B].into_iter().find(answers)
    });
    cluster.wait_both_up_to_date(serving);
}

/// The last Primary may start alone with the arbitrator. A node that was not in sync may not, whether the arbitrator
/// has run all the time or returns with it.
#[test]
fn a_stale_node_does_not_serve_even_with_the_arbitrator() {
    let mut cluster = Setup::default().serving();
    cluster.kill(B);
    let mut nbd = cluster.attach(A);
    nbd.write(0, &[4; 4096]).unwrap();
    drop(nbd);
    cluster.kill(A);
    for _ in 0..2 {
        cluster.start(B).unwrap();
        cluster.wait_field(B, "/up", true);
        hold_for(Duration::from_secs(2), || {
            assert!(Nbd::attach(&cluster.nbd_socket(B), RES, Duration::from_secs(1)).is_err());
        });
        cluster.kill(B);
        cluster.restart(ARBITRATOR);
    }
    cluster.start(B).unwrap();
    cluster.start(A).unwrap();
    cluster.wait_both_up_to_date(A);
    let mut nbd = cluster.attach(A);
    assert_eq!(nbd.read(0, 4096).unwrap(), [4; 4096]);
}
