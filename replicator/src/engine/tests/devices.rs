//! The metadata are as before, but the disk is another one: recreated under the old name, moved, or mixed up.

use super::*;
use crate::types::{DeviceIdentity, InSync, ReplicaId};

/// The host of B restarts with another disk, which is empty or holds the same as the old one.
fn exchange(pair: &mut Pair, holds_the_same: bool) {
    pair.crash(B);
    let state = pair.state(B);
    if !holds_the_same {
        state.disk = super::disk::Disk::default();
    }
    state.devices = vec![DeviceIdentity::new("LV", "made-anew")];
}

fn behind() -> Pair {
    let mut pair = Pair::in_sync();
    for nr in 0..50 {
        pair.written(A, nr, 3);
    }
    pair.go_solo(A);
    pair.written(A, 60, 4);
    pair
}

#[test]
fn a_disk_made_anew_beneath_old_metadata_gets_everything() {
    let mut pair = behind();
    exchange(&mut pair, false);
    pair.restart(B);
    assert!(pair.saw(B, |event| matches!(event, Event::OtherDevice(_))));
    let facts = pair.facts(B).unwrap();
    assert!(facts.other_device && !facts.eligible);
    assert_eq!(pair.snapshot(B).disk, DiskState::Inconsistent);
    pair.connect();
    let progress = pair.snapshot(A).resync.unwrap();
    assert!(
        progress.full && progress.copied_blocks == 51,
        "{progress:?}"
    );
    pair.add_peer(A);
    pair.assert_replicas_equal();
    // From now on the metadata belong to the new disk.
    pair.crash(B);
    pair.restart(B);
    assert!(!pair.facts(B).unwrap().other_device);
    assert_eq!(pair.snapshot(B).disk, DiskState::UpToDate);
}

#[test]
fn a_disk_that_was_only_moved_costs_reads_and_no_writes() {
    let mut pair = behind();
    exchange(&mut pair, true);
    pair.restart(B);
    pair.connect();
    let progress = pair.snapshot(A).resync.unwrap();
    // Only the block that was written while B was away had to be copied.
    assert!(progress.full && progress.copied_blocks == 1, "{progress:?}");
    pair.add_peer(A);
    pair.assert_replicas_equal();
}

/// The view still names both replicas while no node is Primary: the empty disk must not serve next.
#[test]
fn a_replica_in_sync_whose_disk_was_made_anew_is_never_promoted_and_may_come_back() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 7);
    pair.disconnect();
    exchange(&mut pair, false);
    pair.restart(B);
    assert!(!pair.facts(B).unwrap().eligible);
    pair.step_down(A);
    let view = pair.commit(B, |view| view.primary = B);
    let activation = crate::types::Activation::of(view, B).unwrap();
    pair.input(B, Input::Activate(Box::new(activation)));
    pair.run();
    assert!(pair.saw(B, |event| matches!(event, Event::NotActivated { .. })));
    // The metadata still know the old disk, which is accepted when it returns.
    pair.crash(B);
    pair.state(B).devices = Vec::new();
    pair.restart(B);
    assert_eq!(pair.snapshot(B).disk, DiskState::UpToDate);
    assert!(pair.facts(B).unwrap().eligible);
}

#[test]
fn the_only_copy_is_not_attached_on_another_disk_and_neither_is_a_new_replica() {
    let refusal = |pair: &Pair| {
        pair.saw(B, |event| {
            matches!(event, Event::Attached(Err(AttachError::OtherDevice { device, .. }))
                if device.found.as_text() == "LV made-anew")
        })
    };
    let mut pair = Pair::in_sync();
    pair.disconnect();
    exchange(&mut pair, true);
    let replica = pair.recovered(B).superblock.current().replica;
    let mut view = pair.view.unwrap();
    view.in_sync = InSync::only(B);
    view.replicas[1] = Some(replica);
    let before = pair.nodes[1].meta.clone();
    pair.begin_attach_as(B, KnownReplicas::of(B, Some(replica), Some(&view)));
    pair.run();
    assert!(refusal(&pair));
    assert!(pair.nodes[1].meta == before, "nothing was written");
    // New metadata describe the disk that they were made for: full of zeroes, or with data to be copied to the peer.
    let mut pair = Pair::new();
    exchange(&mut pair, false);
    pair.begin_attach_as(B, KnownReplicas::of(B, Some(ReplicaId(101)), None));
    pair.run();
    assert!(refusal(&pair));
}

/// Story: A's disk fails, and B's host dies before it hears that only its own replica counts from now on. It returns
/// with an empty disk, which nobody can fill: an administrator must hear that the old one is needed.
#[test]
fn another_disk_is_given_back_when_no_other_copy_counts_any_more() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 7);
    pair.disconnect();
    let old = pair.nodes[1].disk.clone();
    exchange(&mut pair, false);
    pair.restart(B);
    assert_eq!(pair.snapshot(B).disk, DiskState::Inconsistent);
    pair.commit(A, |view| view.in_sync = InSync::only(B));
    let view = pair.view.unwrap();
    pair.input(B, Input::Learned(Box::new(view)));
    pair.run();
    assert!(pair.saw(B, |event| {
        matches!(event, Event::Attached(Err(AttachError::OtherDevice { device, blank: false }))
            if device.found.as_text() == "LV made-anew")
    }));
    assert_eq!(pair.snapshot(B).disk, DiskState::Diskless);
    // The metadata still know the old disk, which is accepted when it returns.
    pair.crash(B);
    let state = pair.state(B);
    (state.disk, state.devices) = (old, Vec::new());
    pair.restart(B);
    assert_eq!(pair.snapshot(B).disk, DiskState::UpToDate);
    assert!(pair.facts(B).unwrap().eligible);
}

#[test]
fn a_crash_anywhere_in_the_beginning_never_leaves_a_disk_that_is_believed() {
    for steps in 0..60 {
        let mut pair = behind();
        exchange(&mut pair, false);
        pair.restart(B);
        pair.start_link();
        pair.step(steps);
        pair.cut_link();
        pair.crash(B);
        pair.restart(B);
        let facts = pair.facts(B).unwrap();
        assert!(!facts.eligible, "{steps}");
        pair.assert_peer_rejoins(A);
    }
}

/// LVM merges a snapshot into B's disk, which the metadata do not know.
fn put_back(pair: &mut Pair) {
    pair.crash(B);
    let state = pair.state(B);
    state.disk = super::disk::Disk::default();
    state.reverting = true;
    pair.restart(B);
}

#[test]
fn a_disk_that_is_put_back_to_older_data_gets_everything_and_serves_nobody() {
    let mut pair = behind();
    put_back(&mut pair);
    assert!(pair.saw(B, |event| *event == Event::DeviceReverted));
    assert!(pair.nodes[1].marked_failed && !pair.facts(B).unwrap().eligible);
    // The merge ends before anything was copied, and nothing on the host shows it any more.
    pair.crash(B);
    pair.state(B).reverting = false;
    pair.restart(B);
    assert!(!pair.facts(B).unwrap().eligible);
    pair.connect();
    let progress = pair.snapshot(A).resync.unwrap();
    assert!(
        progress.full && progress.copied_blocks == 51,
        "{progress:?}"
    );
    pair.add_peer(A);
    pair.assert_replicas_equal();
}

/// What is copied after the merge comes from the peer, and is valid.
#[test]
fn a_disk_that_is_put_back_counts_once_and_the_next_time_again() {
    let mut pair = behind();
    put_back(&mut pair);
    pair.connect();
    pair.add_peer(A);
    let eligible = |pair: &mut Pair, reverting| {
        pair.crash(B);
        pair.state(B).reverting = reverting;
        pair.restart(B);
        pair.facts(B).unwrap().eligible
    };
    assert!(eligible(&mut pair, true), "the same merge goes on");
    assert!(eligible(&mut pair, false));
    assert!(!eligible(&mut pair, true), "another one");
}
