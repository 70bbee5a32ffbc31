//! A guest that was frozen or paused is not forgotten.

use twinblk_api::TaskKind::Snapshot;
use twinblk_api::{Code, TaskChange, Undo, UndoAction};

use super::NOTHING;
use crate::tests::{Guest, pair};
use twinblk_quorum::controller::Blocker;

fn freezing() -> TaskChange {
    TaskChange::Undo(vec![Undo::new(UndoAction::Thaw, "web")])
}

#[test]
fn a_guest_that_a_killed_task_left_frozen_is_a_problem_until_the_thaw_is_abandoned() {
    let (a, _b) = pair();
    let snapshot = a.begin(Snapshot, "web");
    snapshot.update(freezing());
    assert!(!a.warns_of(Code::GuestFrozen));
    let id = snapshot.kill();

    a.restart_daemon();
    assert!(a.warns_of(Code::GuestFrozen));

    a.run(&format!("tasks --abandon {id}")).assert_accepted();
    assert!(!a.warns_of(Code::GuestFrozen));
}

#[test]
fn a_task_can_be_abandoned_on_either_host_as_soon_as_it_is_killed() {
    let (a, b) = pair();
    for host in [&a, &b] {
        let snapshot = a.begin(Snapshot, "web");
        b.sync_with_peer();
        let id = snapshot.kill();
        host.run(&format!("tasks --abandon {id}")).assert_accepted();
        let last = host.tasks().pop();
        assert_eq!(last.unwrap(), "snapshot web on kvm-a: abandoned");
    }
}

#[test]
fn a_task_that_ends_without_its_thaw_counts_as_interrupted() {
    let (a, _b) = pair();
    let snapshot = a.begin(Snapshot, "web");
    snapshot.update(freezing());
    snapshot.finish();
    assert_eq!(a.stored_tasks(), ["snapshot web on kvm-a: interrupted"]);
}

#[test]
fn a_guest_is_not_frozen_during_its_move() {
    let (a, _b) = pair();
    a.set_guest(Guest::IgnoresShutdown);
    a.block_moves(Blocker::PeerNotReady);
    let moving = a.spawn("move web kvm-b");
    a.wait_for("kvm-a: shut down guest");

    let snapshot = a.begin(Snapshot, "web");
    snapshot
        .try_update(freezing())
        .assert_refused(Code::OrderUnderWay);
    assert_eq!(a.records()[0].undo, []);

    a.set_guest(Guest::ShutDown);
    moving.finish().assert_refused(Code::PeerCannotFollow);
    snapshot.update(freezing());
}

#[test]
fn a_pause_is_recorded_once_and_forgotten_when_the_guest_is_gone() {
    let (a, _b) = pair();
    let no_such_process = (i32::MAX - 1).to_string();
    for _ in 0..2 {
        a.leave_undo("web", Undo::new(UndoAction::Resume, &no_such_process));
    }
    assert_eq!(a.stored_tasks(), ["cleanup web on kvm-a: interrupted"]);
    assert!(a.warns_of(Code::GuestLeftPaused));

    a.retry_undo(&a.records()[0].id);
    assert_eq!(a.stored_tasks(), NOTHING);
}

#[test]
fn an_undo_action_of_a_later_version_is_kept() {
    let (a, _b) = pair();
    let action = Undo::new(UndoAction::Other("unplug".to_owned()), "web");
    a.leave_undo("web", action.clone());

    a.restart_daemon();
    a.retry_undo(&a.records()[0].id);

    assert_eq!(a.records()[0].undo, [action]);
}
