//! Records across dead processes, restarts of the daemon, and faults of the state file.

use std::fs;

use twinblk_api::TaskChange::TakeOver;
use twinblk_api::TaskKind::{Backup, Resize, Restore};
use twinblk_api::{Code, OPERATION_LOCKS};

use super::{NOTHING, overwriting, step};
use crate::tests::pair;

const FILE: &str = "operations.json";

#[test]
fn a_task_outlasts_a_restart_of_the_daemon_while_its_process_lives() {
    let (a, _b) = pair();
    let resize = a.begin(Resize, "data");
    a.begin(Resize, "web").kill();

    a.restart_daemon();

    assert_eq!(
        a.tasks(),
        [
            "resize data on kvm-a: running",
            "resize web on kvm-a: interrupted"
        ]
    );
    a.task(Backup, "data")
        .try_begin()
        .assert_refused(Code::TaskRunning);
    resize.finish();
    assert_eq!(
        a.stored_tasks(),
        [
            "resize web on kvm-a: interrupted",
            "resize data on kvm-a: done"
        ]
    );
}

#[test]
fn the_task_of_a_dead_process_is_interrupted_and_excludes_nothing() {
    let (a, b) = pair();
    let id = a.begin(Resize, "data").kill();

    let _backup = b.begin(Backup, "data");

    assert_eq!(a.stored_tasks(), ["resize data on kvm-a: interrupted"]);
    assert!(!a.run_dir().join(OPERATION_LOCKS).join(id).exists());
    assert!(!a.warns_of(Code::TaskInterrupted), "it had changed nothing");
}

#[test]
fn a_half_done_task_is_a_problem_until_it_is_resumed() {
    let (a, _b) = pair();
    let first = a.begin(Resize, "data");
    first.update(step());
    let id = first.kill();

    let second = a.task(Resize, "data");
    let unfinished = second.try_begin().assert_accepted().operations;
    assert_eq!(unfinished[0].id, id);
    assert!(a.warns_of(Code::TaskInterrupted));
    second.update(TakeOver);
    second.finish();

    assert_eq!(
        a.tasks(),
        [
            "resize data on kvm-a: resumed",
            "resize data on kvm-a: done"
        ]
    );
    assert!(!a.warns_of(Code::TaskInterrupted));
}

#[test]
fn only_an_interrupted_task_can_be_abandoned() {
    let (a, _b) = pair();
    let resize = a.begin(Resize, "data");
    let abandon = format!("tasks --abandon {}", resize.record.id);
    a.run(&abandon).assert_refused(Code::TaskRunning);
    a.run("tasks --abandon 0123")
        .assert_refused(Code::NoSuchTask);

    resize.kill();
    assert_eq!(a.tasks(), ["resize data on kvm-a: interrupted"]);
    a.run(&format!("{abandon} -n")).assert_accepted();
    assert_eq!(a.stored_tasks(), ["resize data on kvm-a: interrupted"]);
    a.run(&abandon).assert_accepted();
    assert_eq!(a.stored_tasks(), ["resize data on kvm-a: abandoned"]);
}

#[test]
fn a_corrupt_state_file_locks_every_resource_that_no_guest_is_using() {
    let (a, _b) = pair();
    fs::write(a.state_file(FILE), "[{\"id\":").unwrap();

    a.restart_daemon();
    assert!(a.is_locked("data") && a.is_locked("web"));
    assert!(a.warns_of(Code::BeingReplaced));

    a.sync_with_peer();
    assert!(a.is_locked("data") && !a.is_locked("web"));
    assert!(a.runs_guest());
    assert_eq!(a.take_events(), NOTHING);
}

#[test]
fn with_an_unwritable_state_file_a_task_runs_but_may_not_overwrite_volumes() {
    let (a, _b) = pair();
    a.set_writable(FILE, false);

    let restore = a.begin(Restore, "data");
    restore
        .try_update(overwriting())
        .assert_refused(Code::SystemRefused);
    assert!(!a.is_locked("data"));
    assert!(a.records()[0].incomplete.is_empty());
    assert!(a.run("tasks").assert_accepted().store_error.is_some());
    assert_eq!(a.stored_tasks(), NOTHING);

    a.set_writable(FILE, true);
    assert_eq!(a.run("tasks").assert_accepted().store_error, None);
    assert_eq!(a.stored_tasks(), ["restore data on kvm-a: running"]);
    restore.update(overwriting());
}

#[test]
fn records_that_one_host_cannot_store_are_a_problem_on_both_until_it_can() {
    let (a, b) = pair();
    for full in [&a, &b] {
        full.set_writable(FILE, false);
        a.begin(Restore, "data").finish();
        a.sync_with_peer();
        assert!(a.warns_of(Code::StateUnsaved) && b.warns_of(Code::StateUnsaved));

        full.set_writable(FILE, true);
        full.sync_with_peer();
        assert!(!a.warns_of(Code::StateUnsaved) && !b.warns_of(Code::StateUnsaved));
        assert_eq!(full.stored_tasks(), full.tasks());
    }
}
