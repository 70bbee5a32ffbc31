//! A task without progress is seen, and can be ended. The stand-in for `twinadm` has no process that a signal could
//! reach, and keeps its lock: like a killed one that waits in the kernel.

use twinblk_api::TaskKind::{Backup, Resize, Restore, Snapshot};
use twinblk_api::{Code, TaskChange, TaskProgress, Undo, UndoAction};

use super::{overwriting, step};
use crate::tests::{Host, pair};

fn copied(done_bytes: u64) -> TaskChange {
    let mut progress = TaskProgress::default();
    (progress.done_bytes, progress.total_bytes) = (done_bytes, 100);
    progress.rate_bytes_per_second = Some(7);
    TaskChange::Progress(progress)
}

fn rate_on(host: &Host) -> Option<u64> {
    host.records()[0].progress?.rate_bytes_per_second
}

#[test]
fn a_copy_that_has_stopped_loses_its_rate_and_becomes_a_problem_on_both_hosts() {
    let (a, b) = pair();
    let backup = a.begin(Backup, "web");
    backup.update(copied(10));
    a.watch_tasks(30);
    backup.update(copied(10));
    assert_eq!((rate_on(&a), a.warns_of(Code::TaskStalled)), (None, false));

    a.watch_tasks(100);
    a.sync_with_peer();
    assert!(a.warns_of(Code::TaskStalled) && b.warns_of(Code::TaskStalled));
    assert_eq!(rate_on(&b), None);

    backup.update(copied(11));
    assert_eq!(rate_on(&a), Some(7));
    backup.finish();
    a.sync_with_peer();
    assert!(!a.warns_of(Code::TaskStalled) && !b.warns_of(Code::TaskStalled));
}

#[test]
fn a_task_that_waits_on_purpose_is_no_problem() {
    let (a, _b) = pair();
    let resize = a.begin(Resize, "data");
    resize.wait_for("an answer");
    a.watch_tasks(600);
    assert!(!a.warns_of(Code::TaskStalled));
    assert_eq!(a.records()[0].waiting_for.as_deref(), Some("an answer"));

    resize.wait_for("");
    a.watch_tasks(100);
    a.restart_daemon();
    a.watch_tasks(10);
    assert!(a.warns_of(Code::TaskStalled));
}

#[test]
fn a_task_that_keeps_its_lock_is_ended_and_stays_marked_as_half_done() {
    let (a, b) = pair();
    let resize = a.begin(Resize, "data");
    resize.update(step());
    a.watch_tasks(100);

    a.run(&format!("tasks --cancel {}", resize.record.id))
        .assert_accepted();

    a.sync_with_peer();
    for host in [&a, &b] {
        assert_eq!(host.tasks(), ["resize data on kvm-a: interrupted"]);
        assert!(host.warns_of(Code::TaskInterrupted) && !host.warns_of(Code::TaskStalled));
    }
    resize.try_update(step()).assert_refused(Code::NoSuchTask);
    let _next = b.begin(Resize, "data");
}

#[test]
fn a_cancelled_task_leaves_its_thaw_and_its_lock_to_the_daemon() {
    let (a, _b) = pair();
    let (snapshot, restore) = (a.begin(Snapshot, "web"), a.begin(Restore, "data"));
    snapshot.update(TaskChange::Undo(vec![Undo::new(UndoAction::Thaw, "web")]));
    restore.update(overwriting());

    for task in [&snapshot, &restore] {
        a.run(&format!("tasks --cancel {}", task.record.id))
            .assert_accepted();
    }

    assert!(a.warns_of(Code::GuestFrozen) && a.is_locked("data"));
    a.run("tasks --cancel 0badc0de")
        .assert_refused(Code::NoSuchTask);
}

#[test]
fn a_host_that_shuts_down_ends_only_its_own_backups() {
    let (a, b) = pair();
    let _tasks = [
        b.begin(Backup, "web"),
        b.begin(Snapshot, "data"),
        a.begin(Backup, "data"),
    ];

    b.run("node evacuate").assert_changed();

    b.sync_with_peer();
    let mut tasks = b.tasks();
    tasks.sort();
    assert_eq!(
        tasks,
        [
            "backup data on kvm-a: running",
            "backup web on kvm-b: interrupted",
            "snapshot data on kvm-b: running"
        ]
    );
}
