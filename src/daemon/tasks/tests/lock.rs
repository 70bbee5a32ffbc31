//! No guest or client gets a half-written volume, on either host.

use twinblk_api::Code;
use twinblk_api::TaskChange::TakeOver;
use twinblk_api::TaskKind::{Restore, Snapshot};

use super::{NOTHING, overwriting, written};
use crate::tests::{Guest, Peer, pair};

#[test]
fn both_hosts_lock_a_resource_for_as_long_as_it_is_overwritten() {
    let (a, b) = pair();
    let restore = a.begin(Restore, "data");

    restore.update(overwriting());
    assert!(a.is_locked("data") && b.is_locked("data"));
    assert!(!a.is_locked("web") && !b.is_locked("web"));

    restore.update(written());
    assert!(!a.is_locked("data") && !b.is_locked("data"));
}

#[test]
fn a_secondary_may_not_overwrite_volumes() {
    let (_a, b) = pair();
    let restore = b.begin(Restore, "data");
    restore
        .try_update(overwriting())
        .assert_refused(Code::NoPrimary);
    assert!(!b.is_locked("data"));
}

#[test]
fn the_lock_of_a_killed_restore_lasts_until_another_restore_has_completed() {
    let (a, b) = pair();
    let first = a.begin(Restore, "data");
    first.update(overwriting());
    let id = first.kill();

    a.restart_daemon();
    assert!(a.is_locked("data"));
    a.task(Snapshot, "data")
        .try_begin()
        .assert_refused(Code::VolumesIncomplete);
    a.run(&format!("tasks --abandon {id}"))
        .assert_refused(Code::VolumesIncomplete);

    let second = a.begin(Restore, "data");
    second.update(TakeOver);
    assert!(a.is_locked("data"));
    second.update(written());
    second.finish();
    assert!(!a.is_locked("data") && !b.is_locked("data"));
    a.begin(Snapshot, "data").finish();
}

#[test]
fn a_failover_starts_no_guest_on_a_half_written_volume() {
    let (a, b) = pair();
    a.set_guest(Guest::ShutDown);
    let restore = a.begin(Restore, "web");
    restore.update(overwriting());

    a.set(Peer::Away);
    b.restart_daemon();
    b.take_over();

    assert!(b.is_locked("web"));
    b.run("start web").assert_refused(Code::TaskRunning);
    b.sync_with_peer();
    b.run("start web").assert_refused(Code::VolumesIncomplete);
    assert_eq!(b.take_events(), NOTHING);
}

#[test]
fn a_peer_that_was_away_rejoins_only_after_it_has_stored_the_lock() {
    let (a, b) = pair();
    b.set(Peer::Away);
    let restore = a.begin(Restore, "data");
    restore.update(overwriting());

    b.set(Peer::Silent);
    a.finish_resync("data");
    a.finish_resync("web");
    a.sync_with_peer();
    assert_eq!(a.take_events(), ["kvm-a: add peer to web"]);

    b.set(Peer::Healthy);
    b.set_writable("operations.json", false);
    a.sync_with_peer();
    assert_eq!(a.take_events(), NOTHING);

    b.set_writable("operations.json", true);
    a.sync_with_peer();
    assert_eq!(a.take_events(), ["kvm-a: add peer to data"]);
    assert_eq!(b.stored_tasks(), ["restore data on kvm-a: running"]);
    assert!(b.is_locked("data"));
}
