//! The exchange of records between the hosts.

use std::fs;

use twinblk_api::Code;
use twinblk_api::TaskKind::{Backup, Resize};

use super::step;
use crate::tests::{Peer, pair};

#[test]
fn one_exchange_stores_the_records_of_each_host_on_the_other() {
    let (a, b) = pair();
    b.set(Peer::Away);
    a.begin(Resize, "data").finish();
    let _backup = b.begin(Backup, "web");

    b.set(Peer::Healthy);
    a.sync_with_peer();

    let (resize, backup) = ("resize data on kvm-a: done", "backup web on kvm-b: running");
    assert_eq!(a.stored_tasks(), [resize, backup]);
    assert_eq!(b.stored_tasks(), [backup, resize]);
}

#[test]
fn a_task_of_the_peer_counts_as_interrupted_only_while_its_beacons_are_missing() {
    let (a, b) = pair();
    let _backup = b.begin(Backup, "data");

    for (condition, state, is_stale) in [
        (Peer::Healthy, "running", false),
        (Peer::Silent, "running", true),
        (Peer::Away, "interrupted", true),
        (Peer::Healthy, "running", false),
    ] {
        b.set(condition);
        let list = a.run("tasks").assert_accepted();
        assert_eq!(list.operations[0].state.word(), state, "{condition:?}");
        assert_eq!(list.peer_error.is_some(), is_stale, "{condition:?}");
    }
}

#[test]
fn half_done_work_stays_known_after_its_host_has_lost_its_records() {
    let (a, b) = pair();
    a.begin(Backup, "web").finish();
    let resize = a.begin(Resize, "data");
    resize.update(step());
    resize.kill();

    fs::remove_file(a.state_file("operations.json")).unwrap();
    a.restart_daemon();
    b.sync_with_peer();

    for host in [&a, &b] {
        assert_eq!(host.tasks(), ["resize data on kvm-a: interrupted"]);
        assert!(host.warns_of(Code::TaskInterrupted));
    }
}

#[test]
fn a_task_that_is_abandoned_on_the_other_host_is_closed_on_its_own() {
    let (a, b) = pair();
    let id = a.begin(Resize, "data").kill();
    b.sync_with_peer();

    b.run(&format!("tasks --abandon {id}")).assert_accepted();
    b.sync_with_peer();

    assert_eq!(a.stored_tasks(), ["resize data on kvm-a: abandoned"]);
}
