//! Making replicas equal: direction, order, durability of clearing, interruptions, sizes.

use super::pair::{Pending, Shape};
use super::*;
use crate::protocol::{Message, encode};
use crate::types::BlockIndex;

fn behind_by(blocks: u64) -> Pair {
    let mut pair = Pair::solo();
    for nr in 0..blocks {
        pair.write(A, nr, 1);
    }
    pair.run();
    pair
}

/// The bitmap knows single blocks, so that a block beside a changed one is not sent.
#[test]
fn a_peer_that_lacks_one_percent_is_sent_hardly_more_than_that() {
    let mut pair = Pair::solo();
    let blocks = pair.shape.blocks[0];
    for nr in (0..blocks).step_by(100) {
        pair.write(A, nr, 1);
    }
    pair.run();
    pair.start_link();
    let mut sent = 0;
    while let Some((_, pending)) = pair.queue.front() {
        if let Pending::Deliver(session, message) = pending {
            let frame = encode(*session, ViewNumber::NONE, message);
            sent += frame.header.len() + frame.payload.map_or(0, |it| it.len());
        }
        pair.carry_out(0);
    }
    pair.assert_replicas_equal();
    let volume = usize::try_from(blocks * BLOCK).unwrap();
    let expected = volume / 100..=volume / 1000 * 12;
    assert!(expected.contains(&sent), "{sent} of {volume} bytes");
}

#[test]
fn live_and_resync_writes_of_one_block_go_in_stream_order_at_the_target() {
    // interleavings F4: with every order of disk completions at B.
    for seed in 0..40 {
        let mut pair = behind_by(30);
        pair.start_link();
        let mut state = seed * 7919 + 1;
        let mut choose = |count: usize| {
            state = u64::wrapping_mul(state, 6_364_136_223_846_793_005) | 1;
            usize::try_from(state >> 33).unwrap() % count
        };
        for step in 0..300 {
            if step % 5 == 0 {
                pair.write(A, step % 30, u8::try_from(2 + step % 200).unwrap());
            }
            pair.step_any(&mut choose);
        }
        pair.run();
        pair.add_peer(A);
        pair.assert_replicas_equal();
    }
}

#[test]
fn an_interrupted_resync_loses_no_mark_wherever_it_is_cut() {
    // promise 4 and 8: cut and crash either side, cache kept or lost, after each number of steps.
    for steps in (0..400).step_by(9) {
        for (victim, power) in [(A, false), (B, false), (B, true)] {
            let mut pair = behind_by(60);
            pair.start_link();
            pair.step(steps);
            if power {
                pair.lose_power(victim);
            } else {
                pair.crash(victim);
            }
            pair.assert_dirty_superset();
            pair.restart(victim);
            assert!(
                victim == A || pair.snapshot(B).disk != DiskState::UpToDate,
                "promise 8"
            );
            if victim == A {
                pair.recover(A);
            }
            pair.assert_peer_rejoins(A);
        }
    }
}

/// A resync of [`SCATTERED`] blocks, each with a request of its own, that runs for `steps` steps of 50 ms: long
/// enough for marks to be settled meanwhile.
fn slowly_resynced(steps: usize) -> Pair {
    let mut pair = Pair::solo();
    for nr in 0..SCATTERED {
        pair.write(A, nr * 16, 1);
    }
    pair.run();
    pair.start_link();
    for _ in 0..steps {
        pair.step(1);
        pair.now = pair.now.plus(Duration::from_millis(50));
    }
    pair
}

const SCATTERED: u64 = 200;

/// A resync must end even if the link breaks every half minute.
#[test]
fn an_interrupted_resync_goes_on_near_where_it_was() {
    let done = |pair: &Pair| pair.snapshot(A).resync.map_or(0, |it| it.done_blocks);
    let mut pair = (0..10_000)
        .step_by(100)
        .map(slowly_resynced)
        .find(|pair| done(pair) > SCATTERED / 4 * 3)
        .expect("it gets on");
    pair.disconnect();
    pair.connect();
    let again = pair.snapshot(A).resync.unwrap().total_blocks;
    assert!(
        again < SCATTERED / 4 * 3,
        "{again} of {SCATTERED} once more"
    );
    pair.add_peer(A);
    pair.assert_replicas_equal();
}

/// promise 4: blocks whose marks were settled during the resync are on both disks, whichever node dies then.
#[test]
fn marks_that_are_settled_on_the_way_are_no_ones_loss() {
    for steps in (100..1500).step_by(90) {
        for (victim, power) in [(A, false), (B, false), (B, true)] {
            let mut pair = slowly_resynced(steps);
            match power {
                true => pair.lose_power(victim),
                false => pair.crash(victim),
            }
            pair.assert_dirty_superset();
            pair.restart(victim);
            if victim == A {
                pair.recover(A);
            }
            pair.assert_peer_rejoins(A);
        }
    }
}

#[test]
fn a_mark_leaves_the_disk_only_when_both_hold_the_block_durably() {
    // promise 4: after the resync closed and the Add, either side may lose power.
    for victim in [A, B] {
        let mut pair = behind_by(60);
        pair.connect();
        pair.add_peer(A);
        assert!(pair.recovered(B).bitmap.is_empty());
        pair.admin(A, AdminRequest::Quiesce(QUIET));
        pair.run();
        assert!(pair.recovered(A).bitmap.is_empty());
        pair.lose_power(victim);
        pair.assert_replicas_equal();
    }
}

#[test]
fn the_kept_replica_is_the_source_after_a_power_loss_of_the_primary() {
    // interleavings F6: A lost w1 with its cache and says so; the controller lets B take over.
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 0x11);
    pair.lose_power(A);
    pair.restart(A);
    assert!(pair.facts(A).unwrap().lost_volatile && pair.facts(A).unwrap().unclean);
    assert!(!pair.facts(B).unwrap().lost_volatile);
    pair.take_over(B);
    pair.connect();
    pair.add_peer(B);
    assert_eq!(pair.disk(A, 1), block(0x11));
    pair.assert_replicas_equal();
}

#[test]
fn guests_wait_until_a_recovered_primary_and_its_peer_are_equal() {
    // interleavings F7a: the last write of this block is on A only. No guest may read it before B has it too.
    let mut pair = Pair::in_sync();
    pair.hold_inbox(B, true);
    pair.write(A, 3, 0x33);
    pair.run();
    pair.crash(A);
    pair.release_inbox(B);
    pair.restart(A);
    pair.recover(A);
    let read = pair.read(A, 3);
    let flush = pair.flush(A);
    pair.start_link();
    while pair.step_any(|_| 0) {
        if pair.answer(read).is_some() || pair.answer(flush).is_some() {
            assert_eq!(pair.disk(B, 3), block(0x33));
        }
    }
    assert_eq!(
        pair.answer(read),
        Some(Ok(GuestReply::Data(block(0x33).into())))
    );
    assert!(pair.answer(flush).is_some());
}

#[test]
fn an_unreadable_block_while_guests_wait_for_equality_leaves_it_to_the_peer() {
    // promise 10, F9: the resync cannot end, and B holds everything that was acknowledged.
    let mut pair = Pair::in_sync();
    pair.written(A, 3, 1);
    let write = pair.write_here_only(A, 3, 0x33);
    pair.state(A).disk.bad.insert(3);
    pair.connect();
    pair.connect();
    assert!(pair.saw(A, |event| matches!(event, Event::LeavePrepared { .. })));
    pair.leave(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    assert_eq!(pair.read_back(A, 3), block(0x33));
}

#[test]
fn an_unreadable_block_that_the_peer_lost_too_is_reported() {
    // promise 10: B cannot be made equal by any replica, so the controller must go on without it.
    let mut pair = Pair::in_sync();
    let write = pair.write_here_only(A, 3, 0x33);
    pair.lose_power(B);
    pair.restart(B);
    let lost = pair.count(A, |event| *event == Event::PeerLost);
    pair.state(A).disk.bad.insert(3);
    pair.connect();
    assert!(pair.count(A, |event| *event == Event::PeerLost) > lost);
    pair.remove_peer(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
}

#[test]
fn zeroes_and_trims_read_the_same_on_both() {
    // interleavings F17.
    let mut pair = Pair::in_sync();
    for nr in 0..20 {
        pair.written(A, nr, 0xff);
    }
    for kind in [
        GuestKind::Trim {
            offset: ByteOffset(100),
            len: ByteLen(3 * BLOCK),
            fua: true,
        },
        GuestKind::Zeroes {
            offset: ByteOffset(10 * BLOCK + 5),
            len: ByteLen(3 * BLOCK),
            may_unmap: false,
            fua: false,
        },
    ] {
        let request = pair.guest(A, kind);
        pair.run();
        assert!(pair.answer(request).is_some());
    }
    pair.assert_replicas_equal();
    assert_eq!(pair.disk(B, 1), block(0));
    assert_eq!(pair.disk(B, 0), block(0xff));
    assert_eq!((pair.disk(B, 10)[4], pair.disk(B, 10)[5]), (0xff, 0));
}

#[test]
fn resynced_zeroes_become_zeroes() {
    // interleavings F17, last case.
    let mut pair = Pair::in_sync();
    pair.written(A, 5, 0xff);
    pair.go_solo(A);
    let len = ByteLen(BLOCK);
    let offset = ByteOffset(5 * BLOCK);
    let (may_unmap, fua) = (true, false);
    pair.guest(
        A,
        GuestKind::Zeroes {
            offset,
            len,
            may_unmap,
            fua,
        },
    );
    pair.run();
    pair.connect();
    pair.add_peer(A);
    assert_eq!(pair.disk(B, 5), block(0));
}

#[test]
fn devices_of_different_size_become_equal_as_far_as_the_volume_goes() {
    // interleavings F24: the agreed size is the smaller of the two, on whichever side. A device that is not known
    // to be zero is marked up to its own end.
    for blocks in [[4096, 5000], [5000, 4096]] {
        for zero_proven in [true, false] {
            let mut pair = Pair::shaped(Shape {
                blocks,
                zero_proven,
                ..Shape::SMALL
            });
            pair.found(A);
            assert_eq!(pair.snapshot(A).size_blocks, Some(4096));
            pair.written(A, 4095, 7);
            pair.assert_peer_rejoins(A);
            assert_eq!(pair.snapshot(B).out_of_sync_blocks, 0);
            pair.crash(A);
            pair.take_over(B);
            assert_eq!(pair.snapshot(B).size_blocks, Some(4096));
        }
    }
}

#[test]
fn a_device_smaller_than_the_volume_is_refused() {
    // A volume is never larger than the disk below it (interleavings F24).
    let mut pair = Pair::in_sync();
    pair.crash(B);
    let meta = pair.nodes[1].boot_id();
    pair.admin(
        B,
        AdminRequest::Attach(Box::new(AttachRequest {
            devices: Vec::new(),
            reverting: false,
            filled: false,
            device_len: ByteLen(4095 * BLOCK),
            meta_len: ByteLen(1 << 20),
            options: pair.shape.options(),
            boot_id: meta,
            marked_failed: false,
            known: KnownReplicas::default(),
            seal: ViewNumber::NONE,
        })),
    );
    pair.run();
    assert!(pair.saw(B, |event| *event
        == Event::Attached(Err(AttachError::DeviceTooSmall))));
}

#[test]
fn a_replaced_disk_is_made_whole_and_another_lineage_is_refused() {
    // After a disk was replaced, nothing that it holds counts (R10).
    for zero_proven in [true, false] {
        let mut pair = Pair::in_sync();
        for nr in 0..50 {
            pair.written(A, nr, 3);
        }
        pair.go_solo(A);
        pair.crash(B);
        pair.replace_disk(B, zero_proven);
        pair.restart(B);
        pair.assert_peer_rejoins(A);
    }
    let mut pair = Pair::in_sync();
    pair.disconnect();
    pair.crash(B);
    pair.restart(B);
    let forced = pair.commit(B, |view| {
        view.primary = B;
        view.in_sync = crate::types::InSync::only(B);
        view.data_generation = crate::types::DataGeneration(78);
        view.forced = true;
    });
    pair.activate(B, forced);
    pair.step_down(A);
    pair.written(B, 1, 9);
    pair.connect();
    assert!(pair.saw(A, |event| *event
        == Event::Refused(SessionRefusal::Diverged)));
    assert_eq!(pair.disk(A, 1), block(0));
}

#[test]
fn a_primary_under_load_still_greets_its_peer() {
    // promise 10: the guest always has an operation on the disk.
    let mut pair = Pair::solo();
    pair.hold_disk(A, true);
    pair.write(A, 1, 1);
    pair.run();
    pair.start_link();
    for round in 0_u64..200 {
        pair.write(A, 2 + round % 50, 2);
        pair.run();
        // The oldest operation ends, while the one just submitted is still under way.
        if !pair.disk_ops(A).is_empty() {
            pair.end_disk_op(A, 0);
        }
    }
    assert_ne!(pair.snapshot(A).replication, ReplicationState::Off);
    pair.release_disk(A);
    pair.add_peer(A);
    pair.assert_replicas_equal();
}

#[test]
fn many_messages_while_the_target_records_are_served_in_order_afterwards() {
    let mut pair = behind_by(10);
    pair.start_link();
    while pair.messages_to(B).len() < 2 {
        assert!(pair.step_any(|_| 0));
    }
    pair.state(B).meta_held = true;
    pair.run();
    for nr in 0..100 {
        pair.write(A, nr % 7, u8::try_from(nr).unwrap());
    }
    pair.run();
    pair.state(B).meta_held = false;
    pair.run();
    pair.add_peer(A);
    pair.assert_replicas_equal();
}

#[test]
fn an_attach_of_a_crashed_replica_is_safe_at_every_step() {
    // An attach makes the marks durable, empties the activity log and writes its record. It may crash at any point.
    for steps in 0..30 {
        let mut pair = Pair::in_sync();
        pair.write_here_only(A, 9, 9);
        pair.crash(A);
        pair.begin_attach(A);
        pair.step(steps);
        pair.crash(A);
        pair.assert_dirty_superset();
        pair.restart(A);
        assert!(pair.snapshot(A).out_of_sync_blocks > 0);
    }
}

/// Metadata pages that are being written, and pieces of a bitmap on their way.
fn pages_under_way(pair: &Pair) -> usize {
    let sizes = pair.queue.iter().map(|(_, pending)| match pending {
        Pending::Meta(_, MetaRequest::Write(pages)) => pages.len(),
        Pending::Deliver(_, Message::BitmapChunk { .. }) => 1,
        _ => 0,
    });
    sizes.sum()
}

/// A superblock copy cannot be read, so every block of a large volume counts as marked. The host's other resources must
/// go on meanwhile, and all marks must be on disk before that copy is written again.
#[test]
fn an_attach_that_marks_everything_is_no_long_step_however_large_the_volume() {
    let mut pair = Pair::in_sync_shaped(Shape {
        blocks: [1 << 25; 2],
        ..Shape::SMALL
    });
    pair.crash(A);
    pair.state(A).meta_bad.insert(0);
    pair.begin_attach(A);
    let mut most = 0;
    while !pair.state(A).meta_bad.is_empty() {
        most = most.max(pages_under_way(&pair));
        assert!(pair.step_any(|_| 0));
    }
    assert!(most <= Engine::META_PAGES_MAX + 8, "{most}");
    assert_eq!(pair.recovered(A).bitmap.count().0, 1 << 25);
    pair.run();
    assert_eq!(pair.snapshot(A).out_of_sync_blocks, 1 << 25);
}

/// A disk was replaced, and the volume is large. The host's other resources must go on meanwhile.
#[test]
fn a_full_resync_is_no_long_step_however_large_the_volume() {
    let shape = Shape {
        blocks: [1 << 24; 2],
        zero_proven: false,
        ..Shape::SMALL
    };
    let mut pair = Pair::shaped(shape);
    pair.found(A);
    pair.hold_disk(A, true);
    pair.start_link();
    let mut most = 0;
    while pair.step_any(|_| 0) {
        most = most.max(pages_under_way(&pair));
    }
    assert!(most <= 2 * Engine::META_PAGES_MAX + 8, "{most}");
    for node in [A, B] {
        let found = pair.recovered(node);
        assert_eq!(found.bitmap.count().0, 1 << 24, "all of it is on disk");
        let base = found.superblock.current().bitmap_base;
        assert_eq!(base, pair.facts(node.peer()).map(|facts| facts.replica));
    }
}

/// If the marks did not reach the disks, the base that they are relative to did not either.
#[test]
fn a_full_resync_begins_again_after_a_crash_before_its_marks_are_written() {
    for steps in (0..60).step_by(2) {
        for victim in [A, B] {
            let mut pair = Pair::shaped(Shape {
                blocks: [512; 2],
                zero_proven: false,
                ..Shape::SMALL
            });
            pair.found(A);
            for nr in 0..40 {
                pair.written(A, nr * 10, 3);
            }
            pair.start_link();
            pair.step(steps);
            pair.crash(victim);
            pair.restart(victim);
            if victim == A {
                pair.recover(A);
            }
            pair.assert_peer_rejoins(A);
        }
    }
}

const LARGE: Shape = Shape {
    blocks: [200 * 1024; 2],
    al_slots: 255,
    ..Shape::SMALL
};

/// A Primary has written all over the volume for weeks, and its daemon is killed while it has little to do.
#[test]
fn a_crash_after_a_pause_costs_guests_no_look_at_what_was_written_long_ago() {
    let mut pair = Pair::in_sync_shaped(LARGE);
    for extent in 0..150 {
        pair.written(A, extent * 1024, 1);
    }
    pair.flushed(A);
    pair.live(Duration::from_secs(2));
    pair.written(A, 7, 7);
    pair.crash(A);
    pair.assert_dirty_superset();
    pair.restart(A);
    assert_eq!(pair.snapshot(A).out_of_sync_blocks, 1024);
}

/// A Primary is killed while it is busy, and the peer's disk is slow.
#[test]
fn guests_wait_for_a_slow_peer_to_be_equal_no_longer_than_for_a_takeover() {
    let mut pair = Pair::in_sync_shaped(LARGE);
    for extent in 0..150 {
        pair.written(A, extent * 1024, 1);
    }
    pair.crash(A);
    pair.restart(A);
    pair.recover(A);
    let lost = pair.count(A, |event| *event == Event::PeerLost);
    pair.start_link();
    pair.hold_disk(B, true);
    let write = pair.write(A, 5, 5);
    pair.live(Engine::EQUALISE_TIME - Duration::from_millis(400));
    assert_eq!(pair.count(A, |event| *event == Event::PeerLost), lost);
    assert!(pair.nodes[0].engine.next_deadline() <= Some(pair.now.plus(Duration::from_secs(1))));
    pair.live(Duration::from_millis(600));
    assert_eq!(pair.count(A, |event| *event == Event::PeerLost), lost + 1);
    pair.remove_peer(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    pair.release_disk(B);
    pair.assert_peer_rejoins(A);
}

/// The session ends a second after the timeout, as one over a trickling link may.
#[test]
fn guests_that_have_waited_beyond_the_timeout_wait_that_much_less_for_equality() {
    let mut pair = Pair::in_sync();
    let overdue = Duration::from_secs(1);
    pair.hold_disk(B, true);
    let write = pair.write(A, 5, 5);
    pair.live(pair.nodes[0].engine.config.timeout + overdue);
    pair.cut_link();
    pair.release_disk(B);
    let lost = pair.count(A, |event| *event == Event::PeerLost);
    pair.start_link();
    pair.hold_disk(B, true);
    pair.live(Engine::EQUALISE_TIME - overdue - Duration::from_millis(400));
    assert_eq!(pair.count(A, |event| *event == Event::PeerLost), lost);
    pair.live(Duration::from_millis(600));
    assert_eq!(pair.count(A, |event| *event == Event::PeerLost), lost + 1);
    assert_eq!(pair.answer(write), None);
    pair.remove_peer(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    pair.release_disk(B);
    pair.assert_peer_rejoins(A);
}

/// The Primary's own disk may be the slow one, too. A peer that is equal before a view has left it out is
/// reported as back.
#[test]
fn a_peer_that_is_made_equal_too_late_is_lost_until_it_is_equal() {
    for slow in [A, B] {
        let mut pair = Pair::in_sync_shaped(LARGE);
        for extent in 0..150 {
            pair.written(A, extent * 1024, 1);
        }
        pair.crash(A);
        pair.restart(A);
        pair.recover(A);
        let lost = pair.count(A, |event| *event == Event::PeerLost);
        pair.start_link();
        pair.hold_disk(slow, true);
        pair.live(Engine::EQUALISE_TIME + Duration::from_millis(200));
        assert_eq!(pair.count(A, |event| *event == Event::PeerLost), lost + 1);
        assert!(!pair.saw(A, |event| *event == Event::PeerBack));
        pair.hold_disk(slow, false);
        pair.live(Duration::from_secs(1));
        assert_eq!(pair.count(A, |event| *event == Event::PeerBack), 1);
        pair.assert_replicas_equal();
    }
}

/// The kernel would merge adjacent reads, and fail the healthy blocks with the bad one.
#[test]
fn suspect_blocks_are_read_one_at_a_time_and_the_first_bad_one_stays_named() {
    let mut pair = behind_by(100);
    pair.state(A).disk.bad.extend([3, 40]);
    pair.connect();
    pair.hold_disk(A, true);
    pair.live(Duration::from_secs(2));
    assert_eq!(pair.state(A).engine.memory().resync_reads, 1);
    pair.release_disk(A);
    for bad in [3, 40] {
        pair.live(Duration::from_secs(3));
        assert_eq!(
            pair.snapshot(A).resync.unwrap().unreadable,
            Some(BlockIndex(bad))
        );
        pair.written(A, bad, 9);
    }
}

/// A bad sector at the beginning of a long resync must not slow down the rest.
#[test]
fn one_unreadable_block_does_not_slow_down_the_others() {
    let mut pair = behind_by(4000);
    pair.state(A).disk.bad.insert(3);
    let began = pair.now;
    pair.connect();
    // Each event takes 10 µs in these tests, and each request takes a few events.
    let took = pair.now.since(began);
    assert!(took < Duration::from_micros(10 * 1000), "{took:?}");
    assert_eq!(
        pair.snapshot(A).out_of_sync_blocks,
        Engine::RESYNC_REQUEST_BLOCKS
    );
    pair.live(Duration::from_secs(2));
    assert_eq!(pair.snapshot(A).out_of_sync_blocks, 1, "only the bad one");
    // No other replica has this block, so `status` and the log must name it.
    let bad = BlockIndex(3);
    for node in [A, B] {
        assert_eq!(pair.snapshot(node).resync.unwrap().unreadable, Some(bad));
    }
    pair.live(Duration::from_secs(5));
    assert_eq!(
        pair.count(A, |event| *event == Event::BlockUnreadable(bad)),
        1
    );
    let progress = pair.snapshot(B).resync.unwrap();
    assert_eq!((progress.copied_blocks, progress.same_blocks), (3999, 0));
    pair.written(A, 3, 3);
    pair.live(Duration::from_secs(2));
    pair.add_peer(A);
    pair.assert_replicas_equal();
}

#[test]
fn a_resync_regains_its_speed_after_a_passing_fault_of_its_source() {
    let mut pair = behind_by(4000);
    pair.state(A).disk.bad.extend(0..4000);
    pair.connect();
    assert_eq!(pair.snapshot(A).out_of_sync_blocks, 4000);
    pair.state(A).disk.bad = [3900].into();
    let reads = pair.state(A).disk.reads;
    pair.live(Duration::from_secs(3));
    assert_eq!(pair.snapshot(A).out_of_sync_blocks, 1, "only the bad one");
    let reads = pair.state(A).disk.reads - reads;
    assert!(reads < 500, "{reads} reads");
    pair.written(A, 3900, 3);
    pair.live(Duration::from_secs(2));
    pair.add_peer(A);
    pair.assert_replicas_equal();
}

/// The link was cut while guests were idle, so nothing has to be copied: B is old but whole, and says so. Before
/// B is added again, A is lost permanently, and B is promoted by force.
#[test]
fn a_replica_that_lacks_nothing_yet_stays_a_prefix_of_what_guests_were_told() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    pair.flushed(A);
    pair.go_solo(A);
    pair.connect();
    assert_eq!(pair.snapshot(B).out_of_sync_blocks, 0);
    pair.hold_disk(B, true);
    pair.written(A, 5, 5);
    pair.flushed(A);
    pair.written(A, 6, 6);
    // The newest operation under way on B's disk ends first.
    let under_way = pair.disk_ops(B).len();
    pair.end_disk_op(B, under_way - 1);
    assert_eq!((pair.disk(B, 5)[0], pair.disk(B, 6)[0]), (5, 0));
    pair.hold_disk(B, false);
    pair.add_peer(A);
    pair.assert_replicas_equal();
}

/// After a crash whole extents are marked, so blocks are compared. Blocks marked later are known to differ.
#[test]
fn a_crash_makes_the_next_resync_compare_and_no_later_one() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    pair.crash(A);
    pair.restart(A);
    pair.recover(A);
    pair.connect();
    assert_eq!(pair.snapshot(B).resync.map(|it| it.copied_blocks), Some(0));
    pair.go_solo(A);
    pair.written(A, 2, 2);
    pair.start_link();
    while pair.step_any(|_| 0) {
        let reads = pair
            .disk_ops(B)
            .iter()
            .filter(|it| matches!(it, DiskCommand::Read(_)))
            .count();
        assert_eq!(reads, 0);
    }
    pair.add_peer(A);
    pair.assert_replicas_equal();
}
