//! Single requests as tasks. Volume 7 does not exist, so `resize data/7` fails just behind the gate.

use twinblk_api::TaskKind::{Backup, Resize};
use twinblk_api::{Code, Reply, Verb};

use super::{NOTHING, step};
use crate::tests::{Peer, pair};

/// A Primary that carries out every resize.
const RESIZES: Peer = Peer::Scripted(|command| {
    matches!(command, Verb::Resize { .. }).then(|| Reply::Done {
        changed: true,
        message: "grown".to_owned(),
    })
});

#[test]
fn a_failed_request_is_recorded_with_its_command_and_its_error() {
    let (a, _b) = pair();
    a.run("resize data/7").assert_refused(Code::NoSuchPart);

    assert_eq!(a.stored_tasks(), ["resize data on kvm-a: failed"]);
    let record = &a.records()[0];
    assert_eq!(record.command_line(), "twinadm resize data/7");
    assert_eq!(
        record.error.as_deref(),
        Some("data has no volume 7: it is not configured")
    );
}

#[test]
fn a_request_is_not_served_while_a_conflicting_task_runs_on_the_peer() {
    let (a, b) = pair();
    let _backup = b.begin(Backup, "data");
    a.run("resize data/7 --timeout 0ms")
        .assert_refused(Code::TaskRunning);
    assert_eq!(a.tasks(), ["backup data on kvm-b: running"]);
}

#[test]
fn a_request_of_a_running_task_is_one_of_its_steps() {
    let (a, b) = pair();
    for host in [&a, &b] {
        let resize = host.begin(Resize, "data");
        resize
            .run("resize data/7 --timeout 0ms")
            .assert_refused(Code::NoSuchPart);
        resize.finish();
    }
    a.sync_with_peer();
    assert_eq!(
        a.tasks(),
        ["resize data on kvm-a: done", "resize data on kvm-b: done"]
    );
}

#[test]
fn a_forwarded_request_is_recorded_once_by_the_host_that_got_it() {
    let (a, b) = pair();
    b.run("resize data/7 --timeout 0ms")
        .assert_refused(Code::NoSuchPart);
    a.sync_with_peer();
    assert_eq!(a.tasks(), ["resize data on kvm-b: failed"]);
}

#[test]
fn a_successful_request_does_not_close_an_interrupted_task_of_its_kind() {
    let (a, b) = pair();
    a.set(RESIZES);
    let resize = b.begin(Resize, "data");
    resize.update(step());
    resize.kill();
    assert_eq!(b.tasks(), ["resize data on kvm-b: interrupted"]);

    b.run("resize data").assert_changed();

    assert_eq!(
        b.stored_tasks(),
        [
            "resize data on kvm-b: interrupted",
            "resize data on kvm-b: done"
        ]
    );
}

#[test]
fn queries_moves_and_unknown_resources_leave_no_record() {
    let (a, b) = pair();
    assert!(!a.warns_of(Code::TaskInterrupted));
    a.run("resize nothing").assert_refused(Code::NoSuchResource);
    b.run("move data kvm-b").assert_changed();
    assert_eq!([a.tasks(), b.tasks()], [NOTHING; 2]);
}
