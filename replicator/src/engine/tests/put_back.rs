//! The disk and the metadata of a replica are restored together, from a backup or an LVM snapshot, while its
//! daemon is off. Only the age of the metadata shows it.

use super::disk::{Area, Disk};
use super::pair::Pending;
use super::*;
use crate::meta::Superblock;
use crate::meta::layout::SUPERBLOCK_OFFSETS;
use crate::types::{Activation, InSync, ReplicaId};

/// A copy of a node's disk and metadata.
pub(super) type Backup = (Disk, Area);

pub(super) fn copy_of(pair: &Pair, node: NodeId) -> Backup {
    let node = &pair.nodes[node.index()];
    (node.disk.clone(), node.meta.clone())
}

pub(super) fn put_back(pair: &mut Pair, node: NodeId, (disk, meta): Backup) {
    let state = pair.state(node);
    (state.disk, state.meta) = (disk, meta);
}

/// What the voter store of `node` knows of its replicas.
fn known(pair: &Pair, node: NodeId) -> KnownReplicas {
    KnownReplicas {
        last: Some(ReplicaId(100 + u128::from(node.raw()))),
        written: pair.nodes[node.index()].written,
        ..KnownReplicas::default()
    }
}

fn start(pair: &mut Pair, node: NodeId) {
    let known = known(pair, node);
    pair.begin_attach_as(node, known);
    pair.run();
    if let Some(view) = pair.view {
        pair.input(node, Input::Learned(Box::new(view)));
    }
    pair.run();
}

/// Detaches the disk of `node` in order, and ends its process.
pub(super) fn stop(pair: &mut Pair, node: NodeId) {
    pair.detach(node);
    pair.crash(node);
}

/// B is stopped in order and left out of the view. Then it is restored to its state before the last write that it had.
fn put_back_since_a_write() -> Pair {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    pair.flushed(A);
    let backup = copy_of(&pair, B);
    pair.written(A, 2, 2);
    pair.flushed(A);
    stop(&mut pair, B);
    pair.remove_peer(A);
    put_back(&mut pair, B, backup);
    pair
}

#[test]
fn a_secondary_that_was_put_back_to_a_backup_gets_what_was_written_since() {
    let mut pair = put_back_since_a_write();
    start(&mut pair, B);
    assert!(pair.saw(B, |event| *event == Event::PutBack));
    assert!(!pair.facts(B).unwrap().eligible);
    pair.connect();
    let progress = pair.snapshot(A).resync.unwrap();
    // Everything is compared, and only the missing block is copied.
    assert!(progress.full && progress.copied_blocks == 1, "{progress:?}");
    pair.add_peer(A);
    pair.assert_replicas_equal();
    stop(&mut pair, B);
    start(&mut pair, B);
    assert!(!pair.saw(B, |event| *event == Event::PutBack));
}

/// The view counted on both replicas when B was attached, and hears only then that A's has failed.
#[test]
fn older_data_are_given_back_when_no_other_copy_counts_any_more() {
    let mut pair = Pair::in_sync();
    let backup = copy_of(&pair, B);
    pair.written(A, 1, 1);
    pair.flushed(A);
    stop(&mut pair, B);
    put_back(&mut pair, B, backup);
    start(&mut pair, B);
    assert!(pair.saw(B, |event| *event == Event::PutBack));
    assert_eq!(pair.snapshot(B).disk, DiskState::Inconsistent);
    pair.commit(A, |view| view.in_sync = InSync::only(B));
    let view = pair.view.unwrap();
    pair.input(B, Input::Learned(Box::new(view)));
    pair.run();
    let refused = |event: &Event| matches!(event, Event::Attached(Err(AttachError::PutBack)));
    assert!(pair.saw(B, refused));
    assert_eq!(pair.snapshot(B).disk, DiskState::Diskless);
}

/// Story: a whole host was put back to a backup. Its voter store was deleted, as the manual says, and with it went what
/// would have shown that the replica is old.
#[test]
fn a_replica_that_was_put_back_under_a_new_voter_store_is_compared() {
    let mut pair = put_back_since_a_write();
    pair.begin_attach_as(B, KnownReplicas::default());
    pair.run();
    // Its host may have lost the root disk alone, and then it may be the only one that can serve.
    assert!(pair.facts(B).unwrap().eligible);
    // Not even if the daemon starts once more before the two meet.
    pair.crash(B);
    pair.attach(B);
    pair.connect();
    let progress = pair.snapshot(A).resync.unwrap();
    assert!(progress.full && progress.copied_blocks == 1, "{progress:?}");
    pair.add_peer(A);
    pair.assert_replicas_equal();
}

/// Story: only the root disk of a Primary was replaced. Its replica was closed in order, so the view that it records shows
/// how old it is. A copy that was made while the disk was open may be older than that view.
#[test]
fn a_replica_that_was_closed_in_order_tells_a_new_voter_store_its_age() {
    let mut pair = Pair::in_sync();
    let served = pair.view.unwrap().number;
    pair.step_down(A);
    stop(&mut pair, A);
    for expected in [served, ViewNumber::NONE] {
        pair.begin_attach_as(A, KnownReplicas::default());
        pair.run();
        assert_eq!(pair.facts(A).unwrap().unvouched, Some(expected));
        pair.crash(A);
    }
}

/// Story: the same with a backup from the day of the installation. The newest view names this replica, so it is not new.
#[test]
fn a_replica_that_was_put_back_to_before_its_first_resync_is_known_by_the_view() {
    let mut pair = Pair::new();
    let backup = copy_of(&pair, B);
    pair.found(A);
    pair.connect();
    pair.add_peer(A);
    pair.written(A, 1, 1);
    pair.flushed(A);
    stop(&mut pair, B);
    pair.remove_peer(A);
    put_back(&mut pair, B, backup);
    let mut view = pair.view.unwrap();
    view.replicas[B.index()] = known(&pair, B).last;
    pair.begin_attach_as(B, KnownReplicas::of(B, None, Some(&view)));
    pair.run();
    assert!(pair.saw(B, |event| *event == Event::PutBack));
    pair.connect();
    assert!(pair.snapshot(A).resync.unwrap().full);
    pair.add_peer(A);
    pair.assert_replicas_equal();
}

/// Story: a node founded the resource and died, and the other one was promoted by force. The forced view still names
/// the founder's replica. If its disk hung, so that nothing was recorded, it is as new as before. But if it was used,
/// metadata that look new are from a backup.
#[test]
fn a_founder_that_died_before_its_first_record_was_not_put_back() {
    for was_used in [false, true] {
        let mut pair = Pair::new();
        let backup = copy_of(&pair, A);
        let activation = Activation::of(pair.commit(A, |_| {}), A).unwrap();
        pair.input(A, Input::Activate(Box::new(activation)));
        if was_used {
            pair.run();
        }
        pair.crash(A);
        put_back(&mut pair, A, backup);
        let known = known(&pair, A);
        let mut view = pair.view.unwrap();
        view.replicas[A.index()] = known.last;
        (view.primary, view.in_sync, view.forced) = (B, InSync::only(B), true);
        let known = KnownReplicas {
            written: known.written,
            ..KnownReplicas::of(A, known.last, Some(&view))
        };
        pair.begin_attach_as(A, known);
        pair.run();
        assert_eq!(pair.saw(A, |event| *event == Event::PutBack), was_used);
        assert!(pair.saw(A, |event| matches!(event, Event::Attached(Ok(_)))));
    }
}

/// Puts B back to the backup while it is off: it notices that, and gets everything that it lacks.
fn assert_noticed(pair: &mut Pair, backup: Backup) {
    stop(pair, B);
    pair.remove_peer(A);
    put_back(pair, B, backup);
    start(pair, B);
    assert!(pair.saw(B, |event| *event == Event::PutBack));
    pair.connect();
    assert!(pair.snapshot(A).resync.unwrap().full);
    pair.add_peer(A);
    pair.assert_replicas_equal();
}

/// Story: a backup was restored and resynced. Then another one is restored, in case that was the right one.
#[test]
fn one_backup_after_the_other_is_noticed() {
    let mut pair = Pair::in_sync();
    let mut backups = vec![copy_of(&pair, B)];
    for nr in 1..4 {
        pair.written(A, nr, 1);
        pair.flushed(A);
        stop(&mut pair, B);
        start(&mut pair, B);
        pair.connect();
        backups.push(copy_of(&pair, B));
    }
    pair.written(A, 9, 9);
    pair.flushed(A);
    for backup in backups {
        assert_noticed(&mut pair, backup);
    }
}

#[test]
fn a_replica_that_was_put_back_to_before_its_first_resync_gets_everything() {
    let mut pair = Pair::new();
    let backup = copy_of(&pair, B);
    pair.found(A);
    pair.connect();
    pair.add_peer(A);
    pair.written(A, 1, 1);
    pair.flushed(A);
    assert_noticed(&mut pair, backup);
}

#[test]
fn it_is_not_forgotten_however_often_the_daemon_starts_before_its_peer_is_there() {
    let mut pair = put_back_since_a_write();
    for _ in 0..20 {
        start(&mut pair, B);
        assert!(pair.saw(B, |event| *event == Event::PutBack));
        stop(&mut pair, B);
    }
}

#[test]
fn the_only_copy_is_served_from_a_backup_only_if_people_say_so() {
    let mut pair = Pair::in_sync();
    let backup = copy_of(&pair, A);
    pair.go_solo(A);
    pair.written(A, 1, 1);
    pair.step_down(A);
    stop(&mut pair, A);
    let newest = copy_of(&pair, A);
    let alone = |pair: &Pair| {
        let mut view = pair.view.unwrap();
        view.in_sync = InSync::only(A);
        let known = known(pair, A);
        KnownReplicas {
            written: known.written,
            ..KnownReplicas::of(A, known.last, Some(&view))
        }
    };
    put_back(&mut pair, A, backup);
    for _ in 0..2 {
        let known = alone(&pair);
        pair.begin_attach_as(A, known);
        pair.run();
        let refused = Event::Attached(Err(AttachError::PutBack));
        assert!(pair.saw(A, |event| *event == refused));
        assert!(pair.recovered(A).superblock.current().put_back);
    }
    // The newest state is still accepted.
    put_back(&mut pair, A, newest);
    start(&mut pair, A);
    assert!(pair.facts(A).unwrap().eligible);
}

/// The place of the superblock copy that is written next, after everything before it was carried out.
fn next_superblock_write(pair: &mut Pair) -> ByteOffset {
    while let Some((_, next)) = pair.queue.front() {
        if let Pending::Meta(_, MetaRequest::Write(pages)) = next
            && let Some(page) = pages.first()
            && SUPERBLOCK_OFFSETS.contains(&page.offset)
        {
            return page.offset;
        }
        pair.step(1);
    }
    panic!("the superblock is not written");
}

/// Story: the backup is from just before the last write that the node remembers. The power goes while the node records
/// that the metadata are older, and the disk cannot read that page any more.
#[test]
fn a_power_cut_does_not_hide_that_metadata_were_put_back() {
    for only_copy in [false, true] {
        let mut pair = Pair::in_sync();
        pair.disconnect();
        pair.crash(B);
        let known = KnownReplicas {
            written: pair.recovered(B).superblock.written() + 1,
            only_copy,
            ..known(&pair, B)
        };
        pair.begin_attach_as(B, known);
        let torn = next_superblock_write(&mut pair);
        pair.lose_power(B);
        pair.state(B).meta_bad.insert(torn.0);
        pair.begin_attach_as(B, known);
        pair.run();
        let expected = match only_copy {
            false => Event::PutBack,
            true => Event::Attached(Err(AttachError::PutBack)),
        };
        assert!(pair.saw(B, |event| *event == expected), "{only_copy}");
    }
}

/// Damages a sector of one superblock copy: of the newest one, or of the other.
fn tear_superblock(pair: &mut Pair, node: NodeId, is_newest: bool) {
    let meta = &mut pair.state(node).meta;
    let mut copies = SUPERBLOCK_OFFSETS;
    copies.sort_by_key(|at| Superblock::decode(meta.page(*at)).unwrap().sequence);
    let torn = copies[usize::from(is_newest)];
    let mut bytes = meta.page(torn).to_vec();
    bytes[100] ^= 1;
    meta.pages.insert(torn.0, bytes.into());
}

/// Story: a write of the superblock failed and tore one copy, and a backup was made before the daemon started again. It
/// must not look like a disk that has lost its newest copy since.
#[test]
fn a_backup_with_a_torn_superblock_copy_is_noticed() {
    for only_copy in [false, true] {
        let mut pair = Pair::in_sync();
        pair.disconnect();
        pair.crash(B);
        tear_superblock(&mut pair, B, false);
        let backup = copy_of(&pair, B);
        start(&mut pair, B);
        assert!(!pair.saw(B, |event| *event == Event::PutBack));
        pair.crash(B);
        put_back(&mut pair, B, backup);
        let known = KnownReplicas {
            only_copy,
            ..known(&pair, B)
        };
        pair.begin_attach_as(B, known);
        pair.run();
        let expected = match only_copy {
            false => Event::PutBack,
            true => Event::Attached(Err(AttachError::PutBack)),
        };
        assert!(pair.saw(B, |event| *event == expected), "{only_copy}");
    }
}

#[test]
fn metadata_that_lose_one_copy_after_the_other_are_not_taken_for_older_ones() {
    let mut pair = Pair::in_sync();
    pair.disconnect();
    for is_newest in [false, true, true] {
        pair.crash(B);
        tear_superblock(&mut pair, B, is_newest);
        start(&mut pair, B);
        assert!(!pair.saw(B, |event| *event == Event::PutBack));
    }
}

/// The node dies at any moment of an attach, and each operation under way lands or does not: its own metadata are
/// never taken for older ones.
#[test]
fn no_crash_makes_metadata_look_older_than_they_are() {
    for steps in 0..40 {
        for nth in 0..4 {
            let mut pair = Pair::in_sync();
            pair.disconnect();
            stop(&mut pair, B);
            let known = known(&pair, B);
            pair.begin_attach_as(B, known);
            pair.step(steps);
            let mut count = 0;
            pair.crash_with(B, || {
                count += 1;
                count % 4 == nth
            });
            start(&mut pair, B);
            assert!(
                !pair.saw(B, |event| *event == Event::PutBack),
                "{steps} {nth}"
            );
        }
    }
}
