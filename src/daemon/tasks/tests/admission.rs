//! Which tasks may begin while others run, on either host.

use twinblk_api::TaskKind::{Apply, Backup, Resize, Restore, Snapshot, VolumeAdd};
use twinblk_api::{Code, TaskRequest, Verb};

use super::{NOTHING, step};
use crate::tests::{Guest, Peer, pair};
use twinblk_quorum::controller::Blocker;

#[test]
fn a_conflicting_task_is_refused_on_both_hosts_until_the_first_has_ended() {
    let (a, b) = pair();
    let resize = a.begin(Resize, "data");

    for host in [&a, &b] {
        let answer = host.task(Restore, "data").try_begin();
        let report = answer.assert_refused(Code::TaskRunning);
        assert!(report.why.contains(&resize.record.id), "{report:?}");
        assert_eq!(host.tasks(), ["resize data on kvm-a: running"]);
    }

    resize.finish();
    let _restore = b.begin(Restore, "data");
    assert_eq!(
        b.tasks(),
        [
            "resize data on kvm-a: done",
            "restore data on kvm-b: running"
        ]
    );
}

#[test]
fn readers_and_tasks_on_other_resources_run_together() {
    let (a, b) = pair();
    let _tasks = [
        a.begin(Backup, "data"),
        b.begin(Snapshot, "data"),
        a.begin(Resize, "web"),
    ];
    assert_eq!(
        a.tasks(),
        [
            "backup data on kvm-a: running",
            "snapshot data on kvm-b: running",
            "resize web on kvm-a: running"
        ]
    );
}

#[test]
fn a_task_on_all_resources_conflicts_with_a_task_on_one() {
    let (a, b) = pair();
    let _resize = a.begin(Resize, "web");
    b.task(Apply, "")
        .try_begin()
        .assert_refused(Code::TaskRunning);
}

#[test]
fn a_waiting_task_begins_when_the_conflicting_one_ends() {
    let (a, b) = pair();
    let resize = a.begin(Resize, "data");
    let backup = b.task(Backup, "data");

    let mut admission = backup.queue();
    let progress = admission.progress();
    assert!(
        progress.starts_with("waiting for the resize of data on kvm-a"),
        "{progress}"
    );
    resize.finish();

    admission.finish().assert_accepted();
    assert_eq!(
        b.tasks(),
        [
            "resize data on kvm-a: done",
            "backup data on kvm-b: running"
        ]
    );
}

#[test]
fn a_task_waits_for_a_move_on_the_other_host_although_that_has_no_record() {
    let (a, b) = pair();
    a.set_guest(Guest::IgnoresShutdown);
    a.block_moves(Blocker::PeerNotReady);
    let moving = a.spawn("move web kvm-b");
    a.wait_for("kvm-a: shut down guest");

    let resize = b.task(Resize, "web");
    let mut admission = resize.queue();
    let progress = admission.progress();
    assert!(
        progress.starts_with("waiting for the move of web on kvm-a"),
        "{progress}"
    );
    assert_eq!(a.tasks(), NOTHING);

    a.set_guest(Guest::ShutDown);
    moving.finish().assert_refused(Code::PeerCannotFollow);
    admission.finish().assert_accepted();
}

#[test]
fn a_dry_run_predicts_the_refusal_and_records_nothing() {
    let (a, b) = pair();
    a.task(Resize, "data").dry_run().assert_accepted();
    assert_eq!(a.tasks(), NOTHING);

    let _backup = b.begin(Backup, "data");
    a.task(Resize, "data")
        .dry_run()
        .assert_refused(Code::TaskRunning);
}

#[test]
fn a_task_of_an_unreachable_host_is_preempted_and_cannot_continue_later() {
    let (a, b) = pair();
    let resize = b.begin(Resize, "data");
    a.sync_with_peer();

    b.set(Peer::Away);
    let add = a.begin(VolumeAdd, "data");
    assert_eq!(
        a.tasks(),
        [
            "resize data on kvm-b: interrupted",
            "volume-add data on kvm-a: running"
        ]
    );

    b.set(Peer::Healthy);
    b.sync_with_peer();
    let report = resize.try_update(step()).assert_refused(Code::TaskRunning);
    assert!(
        report.why.ends_with("began while kvm-b was unreachable"),
        "{report:?}"
    );
    resize.run("resize data").assert_refused(Code::TaskRunning);
    add.update(step());
}

#[test]
fn a_task_needs_a_new_and_well_formed_id() {
    let (a, _b) = pair();
    let first = a.begin(Backup, "data");
    for id in [first.record.id.as_str(), "not-hex", &"f".repeat(33)] {
        let mut second = a.task(Backup, "web");
        second.record.id = id.to_owned();
        second.try_begin().assert_refused(Code::BadValue);
    }
    assert_eq!(a.tasks(), ["backup data on kvm-a: running"]);
}

#[test]
fn a_task_is_recorded_only_on_the_host_of_its_process() {
    let (a, b) = pair();
    let request = TaskRequest::Begin {
        operation: Box::new(a.task(Resize, "data").record),
        dry_run: false,
    };
    a.call(Verb::Operation { request }, Some("kvm-b"))
        .assert_refused(Code::NotFromElsewhere);
    assert_eq!(b.tasks(), NOTHING);
}
