//! A further volume joins a resource that is in use, with faults at any moment
//! (docs/dev/design.md#growing-adding-and-removing).

use super::*;
use crate::protocol::Message;
use crate::types::{BlockCount, BlockIndex, ConnectionState, DeviceIdentity, VolumeId, VolumeRow};

/// Where the first volume ends.
pub(super) const FIRST: u64 = 4096;
pub(super) const BOTH: u64 = 5000;

fn row(second: u16, at: u64) -> VolumeRow {
    let second = (VolumeId(second), BlockIndex(at));
    VolumeRow::from_starts(vec![(VolumeId(0), BlockIndex(0)), second]).unwrap()
}

/// Configures the second volume on `nodes`. Its disks are there, and may hold anything.
fn configure(pair: &mut Pair, nodes: &[NodeId]) {
    pair.shape.second_at = FIRST;
    for node in nodes {
        pair.admin(*node, AdminRequest::Volumes(row(1, FIRST)));
    }
    for node in [A, B] {
        pair.shape.blocks[node.index()] = BOTH;
        let state = pair.state(node);
        state.meta.enlarge();
        for nr in [FIRST, BOTH - 1] {
            let byte = 0x70 + node.raw();
            state.disk.completed.insert(nr, block(byte));
            state.disk.durable.insert(nr, block(byte));
        }
    }
}

/// The value of `joins` that `volume add` sends, or `resize` where no volume waits.
fn meant(pair: &mut Pair) -> u32 {
    let config = &pair.state(A).engine.config;
    match config.row.is_several() {
        true => config.row.check(config.resource),
        false => 0,
    }
}

fn order(pair: &mut Pair) {
    let joins = meant(pair);
    order_meaning(pair, joins);
}

fn order_meaning(pair: &mut Pair, joins: u32) {
    for node in [A, B] {
        let meta = pair.nodes[node.index()].meta.len;
        let device = BlockCount(pair.shape.blocks[node.index()]).bytes();
        pair.admin(node, AdminRequest::Measured { device, meta });
    }
    let to = BlockCount(BOTH);
    pair.admin(A, AdminRequest::Grow { to, joins });
    pair.run();
}

pub(super) fn is_prepared(pair: &Pair) -> bool {
    let next = pair.view.unwrap().number.next();
    let told = |event: &Event| matches!(event, Event::ResizePrepared { view, .. } if *view == next);
    pair.saw(A, told)
}

fn commit(pair: &mut Pair) {
    let committed = pair.commit(A, |view| view.size_blocks = BOTH);
    pair.input(A, Input::Committed(Box::new(committed)));
}

fn assert_equal(pair: &Pair) {
    assert_eq!(pair.differing(), [0; 0]);
}

#[test]
fn a_volume_joins_empty_and_equal_and_guests_of_the_other_notice_nothing() {
    let mut pair = Pair::in_sync();
    configure(&mut pair, &[A, B]);
    let write = pair.write(A, 7, 0x11);
    order(&mut pair);
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    assert!(is_prepared(&pair));
    assert_eq!(pair.snapshot(A).size_blocks, Some(FIRST));
    commit(&mut pair);
    assert_eq!(pair.snapshot(A).size_blocks, Some(BOTH));
    assert_equal(&pair);
    pair.written(A, FIRST, 0x22);
    // The two connect again before the peer has heard of the new view.
    pair.disconnect();
    pair.connect();
    assert_eq!(pair.snapshot(A).replication, ReplicationState::Established);
    pair.written(A, BOTH - 1, 0x33);
    // The peer takes over with both volumes, and they are still there after all processes have died.
    pair.crash(A);
    pair.take_over(B);
    assert_eq!(pair.read_back(B, BOTH - 1), block(0x33));
    pair.restart(A);
    pair.connect();
    pair.add_peer(B);
    assert_equal(&pair);
}

#[test]
fn a_peer_that_means_other_volumes_takes_none() {
    for other in [None, Some(row(2, FIRST)), Some(row(1, FIRST + 8))] {
        let mut pair = Pair::in_sync();
        configure(&mut pair, &[A]);
        if let Some(row) = other {
            pair.admin(B, AdminRequest::Volumes(row));
        }
        order(&mut pair);
        let end = pair.snapshot(A).grow.and_then(|report| report.end);
        assert_eq!(end, Some(GrowEnd::PeerFailed(DiskError::NoSpace)));
        assert!(!is_prepared(&pair));
        assert_eq!(pair.disk(B, FIRST), block(0x71), "not touched");
        pair.written(A, 1, 0x11);
        // It joins once both configurations say the same.
        pair.admin(B, AdminRequest::Volumes(row(1, FIRST)));
        order(&mut pair);
        commit(&mut pair);
        assert_equal(&pair);
    }
}

/// The order was prepared when fewer volumes were configured: a `resize` before a second one, or a `volume add`
/// before a third one.
#[test]
fn an_order_that_means_other_volumes_touches_no_disk() {
    let mut pair = Pair::in_sync();
    configure(&mut pair, &[A, B]);
    let resource = pair.state(A).engine.config.resource;
    for joins in [0, row(2, FIRST).check(resource)] {
        order_meaning(&mut pair, joins);
        for (node, byte) in [(A, 0x70), (B, 0x71)] {
            for nr in [FIRST, BOTH - 1] {
                assert_eq!(pair.disk(node, nr)[0], byte, "{node:?}: {joins}");
            }
        }
        let end = pair.snapshot(A).grow.and_then(|report| report.end);
        assert_eq!(end, Some(GrowEnd::OtherVolumes));
        assert!(!is_prepared(&pair));
    }
    order(&mut pair);
    commit(&mut pair);
    assert_equal(&pair);
    // A volume that is configured nowhere yet does not join either: the first one would grow instead.
    let mut pair = Pair::in_sync();
    configure(&mut pair, &[]);
    order_meaning(&mut pair, row(1, FIRST).check(resource));
    assert_eq!(pair.disk(A, FIRST), block(0x70));
}

#[test]
fn volumes_that_the_view_has_are_not_changed() {
    let mut pair = Pair::in_sync();
    // The first volume is longer than this configuration says.
    pair.admin(A, AdminRequest::Volumes(row(1, FIRST - 8)));
    assert_eq!(pair.state(A).engine.config.row.count(), 1);
    pair.written(A, FIRST - 1, 0x11);
}

/// Attaches the replica of `node`, whose voter store knows a view of `blocks`.
fn start(pair: &mut Pair, node: NodeId, blocks: u64) {
    let known = KnownReplicas {
        blocks: Some(blocks),
        ..pair.remembered(node)
    };
    pair.begin_attach_as(node, known);
    pair.run();
}

#[test]
fn whatever_crashes_at_whatever_moment_it_joins_later_or_is_taken_back() {
    for (victim, taken_back) in [(A, false), (A, true), (B, false), (B, true)] {
        for moment in 0.. {
            let mut pair = Pair::in_sync();
            pair.written(A, FIRST - 1, 0x11);
            configure(&mut pair, &[A, B]);
            for node in [A, B] {
                let meta = ByteLen(1 << 20);
                let device = BlockCount(BOTH).bytes();
                pair.admin(node, AdminRequest::Measured { device, meta });
            }
            let (to, joins) = (BlockCount(BOTH), meant(&mut pair));
            pair.admin(A, AdminRequest::Grow { to, joins });
            pair.step(moment);
            let over = is_prepared(&pair);
            pair.crash(victim);
            pair.run();
            if taken_back {
                // The configuration names one volume again, on both nodes.
                pair.shape.second_at = 0;
                pair.shape.blocks = [FIRST; 2];
                let one = VolumeRow::only(VolumeId(0));
                for node in [A, B] {
                    pair.admin(node, AdminRequest::Volumes(one.clone()));
                }
            }
            start(&mut pair, victim, FIRST);
            assert_ne!(
                pair.snapshot(victim).disk,
                DiskState::Diskless,
                "at {moment}"
            );
            let view = pair.view.unwrap();
            pair.input(victim, Input::Learned(Box::new(view)));
            if victim == A {
                pair.recover(A);
            }
            pair.connect();
            pair.run();
            assert_eq!(pair.snapshot(A).connection, ConnectionState::Connected);
            assert_eq!(pair.read_back(A, FIRST - 1), block(0x11));
            assert_eq!(pair.snapshot(A).size_blocks, Some(FIRST));
            if !(taken_back || over && victim == B) {
                order(&mut pair);
                assert!(is_prepared(&pair), "{victim:?} at {moment}");
                commit(&mut pair);
                assert_equal(&pair);
                pair.written(A, BOTH - 1, 0x33);
                assert_equal(&pair);
            }
            if over {
                break;
            }
        }
    }
}

#[test]
fn a_replica_is_not_attached_as_one_of_other_volumes() {
    let mut pair = Pair::in_sync();
    configure(&mut pair, &[A, B]);
    order(&mut pair);
    commit(&mut pair);
    pair.written(A, FIRST, 0x22);
    pair.crash(B);
    let refused = Event::Attached(Err(AttachError::Foreign));
    // B's configuration lacks the second volume, or has another one in its place.
    for (second, at) in [(0, 0), (2, FIRST), (1, FIRST - 8)] {
        let row = match second {
            0 => VolumeRow::only(VolumeId(0)),
            _ => row(second, at),
        };
        pair.state(B).engine.config.row = row;
        pair.state(B).events.clear();
        start(&mut pair, B, BOTH);
        assert!(pair.saw(B, |event| *event == refused), "{second}@{at}");
        // The voter store was out of date: the replica is given back once the newer view is known.
        if second == 2 || second == 0 {
            pair.state(B).events.clear();
            pair.state(B).engine.authority.forget_view();
            start(&mut pair, B, FIRST);
            assert!(!pair.saw(B, |event| *event == refused), "{second}@{at}");
            let view = pair.view.unwrap();
            pair.input(B, Input::Learned(Box::new(view)));
            pair.run();
            assert!(pair.saw(B, |event| *event == refused), "{second}@{at}");
            assert_eq!(pair.snapshot(B).disk, DiskState::Diskless);
        }
    }
    pair.state(B).engine.config.row = row(1, FIRST);
    start(&mut pair, B, BOTH);
    pair.connect();
    assert_equal(&pair);
}

#[test]
fn a_volume_that_grew_is_not_taken_for_two() {
    // The configuration has the old size of the first volume, and names a second one behind it.
    let mut pair = Pair::in_sync();
    pair.written(A, FIRST - 1, 0x11);
    pair.crash(B);
    pair.state(B).engine.config.row = row(1, FIRST / 2);
    start(&mut pair, B, FIRST);
    let refused = Event::Attached(Err(AttachError::Foreign));
    assert!(pair.saw(B, |event| *event == refused));
}

#[test]
fn an_order_of_before_volumes_joined_says_nothing_of_them() {
    let mut pair = Pair::in_sync();
    configure(&mut pair, &[A, B]);
    let meta = ByteLen(1 << 20);
    let device = BlockCount(BOTH).bytes();
    pair.admin(B, AdminRequest::Measured { device, meta });
    let range = crate::types::BlockRange::between(BlockIndex(FIRST), BlockIndex(BOTH));
    let id = crate::protocol::WriteId(7);
    pair.inject(
        B,
        Message::Grow {
            id,
            range,
            joins: 0,
        },
    );
    pair.run();
    assert_eq!(pair.disk(B, FIRST), block(0x71));
}

/// The first volume grows, and the view with its new size is on its way, when a second volume is configured
/// behind the old end. What the Primary writes there must not land on another disk.
#[test]
fn a_volume_that_is_growing_is_not_cut_short_by_another() {
    let mut pair = Pair::in_sync();
    configure(&mut pair, &[]);
    pair.shape.second_at = 0;
    order(&mut pair);
    assert!(is_prepared(&pair));
    for node in [A, B] {
        pair.admin(node, AdminRequest::Volumes(row(1, FIRST)));
        assert_eq!(pair.state(node).engine.config.row.count(), 1, "{node:?}");
    }
    commit(&mut pair);
    pair.written(A, FIRST + 5, 0x22);
    // Such a node gets no session either if it restarts and has not heard of the view.
    pair.crash(B);
    pair.state(B).engine.config.row = row(1, FIRST);
    start(&mut pair, B, FIRST);
    pair.connect();
    let refused = Event::Refused(crate::protocol::SessionRefusal::Foreign);
    assert!(pair.saw(B, |event| *event == refused));
    // If another view was made instead, the second volume joins.
    let mut pair = Pair::in_sync();
    configure(&mut pair, &[]);
    order(&mut pair);
    let other = pair.commit(A, |_| ());
    pair.input(A, Input::Committed(Box::new(other)));
    let view = pair.view.unwrap();
    pair.input(B, Input::Learned(Box::new(view)));
    configure(&mut pair, &[A, B]);
    order(&mut pair);
    assert!(is_prepared(&pair));
}

/// A failed join recorded a larger size than the first volume ever had: both replicas can still be attached.
#[test]
fn a_volume_taken_back_leaves_no_size_behind() {
    const GROWN: u64 = FIRST + 400;
    let mut pair = Pair::in_sync();
    configure(&mut pair, &[A, B]);
    order(&mut pair);
    assert!(is_prepared(&pair));
    // Another view was made instead, and the configuration names one volume again, which then grows.
    let other = pair.commit(A, |_| ());
    pair.input(A, Input::Committed(Box::new(other)));
    let view = pair.view.unwrap();
    pair.input(B, Input::Learned(Box::new(view)));
    pair.shape.second_at = 0;
    pair.shape.blocks = [GROWN; 2];
    for node in [A, B] {
        pair.admin(node, AdminRequest::Volumes(VolumeRow::only(VolumeId(0))));
        let (device, meta) = (BlockCount(GROWN).bytes(), ByteLen(1 << 20));
        pair.admin(node, AdminRequest::Measured { device, meta });
    }
    let (to, joins) = (BlockCount(GROWN), 0);
    pair.admin(A, AdminRequest::Grow { to, joins });
    pair.run();
    let committed = pair.commit(A, |view| view.size_blocks = GROWN);
    pair.input(A, Input::Committed(Box::new(committed)));
    pair.written(A, GROWN - 1, 0x11);
    for node in [B, A] {
        pair.crash(node);
        start(&mut pair, node, GROWN);
        assert_ne!(pair.snapshot(node).disk, DiskState::Diskless, "{node:?}");
    }
    // A replica that lost its end is not taken for whole, even if it hears of the larger view only later.
    pair.shape.blocks[B.index()] = GROWN - 8;
    for known in [GROWN, FIRST] {
        pair.crash(B);
        pair.state(B).events.clear();
        start(&mut pair, B, known);
        let view = pair.view.unwrap();
        pair.input(B, Input::Learned(Box::new(view)));
        pair.run();
        let refused = Event::Attached(Err(AttachError::DeviceTooSmall));
        assert!(pair.saw(B, |event| *event == refused), "{known}");
        assert_eq!(pair.snapshot(B).disk, DiskState::Diskless);
    }
}

/// The first order may already be in a view, so a second one that fails must not take it back.
#[test]
fn an_order_that_fails_does_not_take_back_what_another_was_granted() {
    let mut pair = Pair::in_sync();
    configure(&mut pair, &[]);
    pair.shape.second_at = 0;
    order(&mut pair);
    assert!(is_prepared(&pair));
    pair.state(B).disk.failing = true;
    let range = crate::types::BlockRange::between(BlockIndex(FIRST), BlockIndex(BOTH));
    let (id, joins) = (crate::protocol::WriteId(7), 0);
    pair.inject(B, Message::Grow { id, range, joins });
    pair.run();
    pair.state(B).disk.failing = false;
    pair.admin(B, AdminRequest::Volumes(row(1, FIRST)));
    assert_eq!(pair.state(B).engine.config.row.count(), 1);
}

/// Both replicas recorded the second volume, but its view never came. A node that attaches while it is connected
/// greets before it has heard of a view: if it were refused, it would stay alone until an operator connects it.
#[test]
fn a_join_that_was_given_up_keeps_no_node_away() {
    for taken_back in [false, true] {
        let mut pair = Pair::in_sync();
        configure(&mut pair, &[A, B]);
        order(&mut pair);
        assert!(is_prepared(&pair));
        let other = pair.commit(A, |_| ());
        pair.input(A, Input::Committed(Box::new(other)));
        let view = pair.view.unwrap();
        pair.input(B, Input::Learned(Box::new(view)));
        if taken_back {
            pair.shape.second_at = 0;
            let one = VolumeRow::only(VolumeId(0));
            for node in [A, B] {
                pair.admin(node, AdminRequest::Volumes(one.clone()));
            }
        }
        pair.crash(B);
        pair.connect();
        start(&mut pair, B, FIRST);
        pair.connect();
        let refused = Event::Refused(crate::protocol::SessionRefusal::Foreign);
        for node in [A, B] {
            assert!(!pair.saw(node, |event| *event == refused), "{node:?}");
        }
        assert_eq!(pair.snapshot(A).connection, ConnectionState::Connected);
        pair.written(A, FIRST - 1, 0x11);
        assert_equal(&pair);
    }
}

/// The Primary accepted the view with the second volume, and restarts before any node knows whether it was decided. It
/// greets as if the volume had joined.
#[test]
fn a_node_that_accepted_a_join_is_not_refused_for_it() {
    let mut pair = Pair::in_sync();
    configure(&mut pair, &[A, B]);
    order(&mut pair);
    assert!(is_prepared(&pair));
    pair.crash(A);
    start(&mut pair, A, BOTH);
    pair.connect();
    let refused = Event::Refused(crate::protocol::SessionRefusal::Foreign);
    for node in [A, B] {
        assert!(!pair.saw(node, |event| *event == refused), "{node:?}");
        assert_eq!(
            pair.snapshot(node).connection,
            ConnectionState::Connected,
            "{node:?}"
        );
    }
}

/// The second volume leaves while nobody serves. B hears of that late, and the metadata of both still name
/// it.
#[test]
fn a_volume_that_left_is_missed_by_nobody() {
    let refused = Event::Refused(crate::protocol::SessionRefusal::Foreign);
    let mut pair = Pair::in_sync();
    configure(&mut pair, &[A, B]);
    order(&mut pair);
    commit(&mut pair);
    pair.written(A, 7, 0x11);
    pair.written(A, BOTH - 1, 0x22);
    pair.step_down(A);
    let shorter = pair.commit(A, |view| {
        view.held = true;
        view.size_blocks = FIRST;
    });
    pair.input(A, Input::Committed(Box::new(shorter)));
    pair.connect();
    assert_eq!(pair.snapshot(A).connection, ConnectionState::Connected);
    let view = pair.view.unwrap();
    pair.input(B, Input::Learned(Box::new(view)));
    let one = VolumeRow::only(VolumeId(0));
    for node in [A, B] {
        pair.admin(node, AdminRequest::Volumes(one.clone()));
        assert_eq!(pair.state(node).engine.config.row.count(), 1);
    }
    // B starts again, and greets before it has heard of the view.
    pair.shape.second_at = 0;
    pair.crash(B);
    pair.connect();
    start(&mut pair, B, FIRST);
    pair.connect();
    for node in [A, B] {
        assert!(!pair.saw(node, |event| *event == refused), "{node:?}");
    }
    pair.input(B, Input::Learned(Box::new(view)));
    let again = pair.commit(A, |view| view.held = false);
    pair.activate(A, again);
    pair.connect();
    assert_eq!(pair.snapshot(A).size_blocks, Some(FIRST));
    assert_eq!(pair.read_back(A, 7), block(0x11));
    pair.written(A, FIRST - 1, 0x33);
    assert_eq!(pair.disk(B, BOTH - 1), block(0x22), "what it held stays");
    // The first volume grows into the blocks that are free, and both have zeroes there.
    order(&mut pair);
    assert!(is_prepared(&pair));
    commit(&mut pair);
    assert_eq!(pair.read_back(A, BOTH - 1), block(0));
    assert_equal(&pair);
    pair.crash(A);
    pair.take_over(B);
    assert_eq!(pair.read_back(B, FIRST - 1), block(0x33));
}

/// Only the configuration of this node names the second volume, and it connects before it has heard of a view or
/// has a replica. If it were refused, it would stay alone until an operator connects it.
#[test]
fn a_node_that_has_just_started_is_not_refused_for_a_volume_that_waits() {
    let mut pair = Pair::in_sync();
    configure(&mut pair, &[B]);
    pair.crash(B);
    pair.connect();
    let refused = Event::Refused(crate::protocol::SessionRefusal::Foreign);
    assert!(!pair.saw(A, |event| *event == refused));
    assert_eq!(pair.snapshot(A).connection, ConnectionState::Connected);
    start(&mut pair, B, FIRST);
    let view = pair.view.unwrap();
    pair.input(B, Input::Learned(Box::new(view)));
    pair.connect();
    assert!(!pair.saw(A, |event| *event == refused));
    assert_eq!(pair.snapshot(B).disk, DiskState::UpToDate);
    assert_eq!(pair.snapshot(A).replication, ReplicationState::Established);
}

/// The Primary's disk is gone, so it reports no size, and the peer has heard of no view since it started. If the
/// peer refused, the Primary would stay disconnected, and its guests would hang.
#[test]
fn a_primary_without_a_disk_is_not_refused_by_the_peer_that_starts() {
    let mut pair = Pair::in_sync();
    configure(&mut pair, &[A, B]);
    pair.fail_disk(A);
    pair.write(A, 6, 6);
    pair.run();
    pair.leave(A);
    pair.run();
    pair.admin(A, AdminRequest::Detach);
    pair.crash(B);
    pair.connect();
    let refused = Event::Refused(crate::protocol::SessionRefusal::Foreign);
    for node in [A, B] {
        assert!(!pair.saw(node, |event| *event == refused), "{node:?}");
    }
}

/// Story: the Primary's disk fails, and the connection breaks before the peer hears that the view counts on it alone.
#[test]
fn a_primary_without_a_disk_is_not_refused_by_a_peer_that_lags_behind() {
    let mut pair = Pair::in_sync();
    configure(&mut pair, &[A, B]);
    pair.fail_disk(A);
    pair.write(A, 6, 6);
    pair.run();
    pair.leave(A);
    pair.connect();
    assert_eq!(pair.snapshot(B).connection, ConnectionState::Connecting);
    let view = pair.view.unwrap();
    pair.input(B, Input::Learned(Box::new(view)));
    pair.connect();
    pair.written(A, 7, 0x77);
    assert_eq!(pair.disk(B, 7), block(0x77));
}

/// The disk of the second volume is recreated months later, while the host is down.
#[test]
fn a_volume_that_joined_is_known_by_its_disk() {
    let lv = |name: &str| crate::types::DeviceIdentity::new("LV", name);
    for (now, is_other) in [("second", false), ("made anew", true)] {
        let mut pair = Pair::in_sync();
        configure(&mut pair, &[A, B]);
        for node in [A, B] {
            let state = pair.state(node);
            state.devices.push(lv("second"));
            let devices = state.devices.clone();
            pair.admin(node, AdminRequest::Devices(devices));
        }
        order(&mut pair);
        assert!(is_prepared(&pair));
        commit(&mut pair);
        pair.run();
        pair.disconnect();
        pair.crash(B);
        pair.state(B).devices[1] = lv(now);
        pair.restart(B);
        assert_eq!(pair.facts(B).unwrap().other_device, is_other, "{now}");
    }
}

/// The second volume waits on both nodes, on disks with this identity.
fn with_disks(pair: &mut Pair, name: &str) {
    for node in [A, B] {
        let state = pair.state(node);
        state.devices.truncate(1);
        state.devices.push(DeviceIdentity::new("LV", name));
        let devices = state.devices.clone();
        pair.admin(node, AdminRequest::Devices(devices));
    }
}

/// B is cut off before it hears that the volume has joined, and the new disk is lost in that outage. Nothing
/// marks what it held.
#[test]
fn a_disk_made_anew_before_the_view_is_heard_of_gets_everything() {
    for meets_first in [false, true] {
        let mut pair = Pair::in_sync();
        configure(&mut pair, &[A, B]);
        with_disks(&mut pair, "second");
        order(&mut pair);
        assert!(is_prepared(&pair));
        let before = pair.view.unwrap();
        commit(&mut pair);
        pair.written(A, FIRST + 7, 0x33);
        pair.flushed(A);
        pair.crash(B);
        pair.remove_peer(A);
        pair.written(A, FIRST + 9, 0x44);
        let state = pair.state(B);
        state.devices[1] = DeviceIdentity::new("LV", "made anew");
        state.disk.completed.retain(|nr, _| *nr < FIRST);
        state.disk.durable.retain(|nr, _| *nr < FIRST);
        start(&mut pair, B, FIRST);
        pair.input(B, Input::Learned(Box::new(before)));
        assert!(!pair.facts(B).unwrap().other_device, "it knows no better");
        if meets_first {
            // The Primary's hello arrives before the view.
            pair.start_link();
            pair.run();
        }
        let view = pair.view.unwrap();
        pair.input(B, Input::Learned(Box::new(view)));
        pair.run();
        let told = |event: &Event| matches!(event, Event::OtherDevice(device) if device.place == 1);
        assert!(pair.saw(B, told), "{meets_first}");
        assert!(pair.facts(B).unwrap().other_device);
        pair.connect();
        pair.add_peer(A);
        assert_equal(&pair);
        assert_eq!(pair.disk(B, FIRST + 7), block(0x33));
        pair.crash(B);
        start(&mut pair, B, BOTH);
        assert!(!pair.facts(B).unwrap().other_device);
    }
}

/// The disk of a volume that waits may be recreated at any time: it holds no data.
#[test]
fn disks_made_anew_after_a_join_was_given_up_are_the_volumes_own() {
    let mut pair = Pair::in_sync();
    configure(&mut pair, &[A, B]);
    with_disks(&mut pair, "first try");
    order(&mut pair);
    assert!(is_prepared(&pair));
    let view = pair.view.unwrap();
    pair.crash(A);
    pair.crash(B);
    for node in [A, B] {
        pair.state(node).devices[1] = DeviceIdentity::new("LV", "second try");
        start(&mut pair, node, FIRST);
        pair.input(node, Input::Learned(Box::new(view)));
        assert!(!pair.facts(node).unwrap().other_device);
    }
    pair.recover(A);
    pair.connect();
    order(&mut pair);
    assert!(is_prepared(&pair));
    commit(&mut pair);
    pair.written(A, BOTH - 1, 0x33);
    assert_equal(&pair);
    for node in [B, A] {
        pair.crash(node);
        start(&mut pair, node, BOTH);
        assert!(!pair.facts(node).unwrap().other_device, "{node:?}");
    }
}

/// The disk of a volume that never joined is used for something else, once the configuration names the volume no
/// more: that took effect while the node ran, or while it was down.
#[test]
fn a_disk_of_a_volume_taken_back_is_free() {
    for runs in [true, false] {
        let mut pair = Pair::in_sync();
        configure(&mut pair, &[A, B]);
        with_disks(&mut pair, "second");
        order(&mut pair);
        assert!(is_prepared(&pair));
        let known = |pair: &mut Pair| {
            let replica = pair.state(B).engine.disk.replica().unwrap();
            replica.superblock.current().devices.clone()
        };
        assert_eq!(known(&mut pair).len(), 2);
        let other = pair.commit(A, |_| ());
        pair.input(A, Input::Committed(Box::new(other)));
        let view = pair.view.unwrap();
        pair.shape.second_at = 0;
        if runs {
            pair.input(B, Input::Learned(Box::new(view)));
            let one = VolumeRow::only(VolumeId(0));
            pair.admin(B, AdminRequest::Volumes(one));
        } else {
            pair.crash(B);
            pair.state(B).devices.truncate(1);
            start(&mut pair, B, FIRST);
            pair.input(B, Input::Learned(Box::new(view)));
        }
        pair.run();
        assert_eq!(known(&mut pair), pair.state(B).devices[..1], "{runs}");
    }
}

/// A node dies as the volume joins, and its configuration is changed back. It hears late that the view has the volume,
/// and the disk is lost before the configuration is put right.
#[test]
fn the_disk_of_a_volume_missing_by_mistake_is_not_forgotten() {
    for node in [A, B] {
        let mut pair = Pair::in_sync();
        configure(&mut pair, &[A, B]);
        with_disks(&mut pair, "second");
        order(&mut pair);
        assert!(is_prepared(&pair));
        let before = pair.view.unwrap();
        pair.commit(A, |view| view.size_blocks = BOTH);
        let joined = pair.view.unwrap();
        pair.shape.second_at = 0;
        pair.crash(node);
        pair.state(node).devices.truncate(1);
        start(&mut pair, node, FIRST);
        for view in [before, joined] {
            pair.input(node, Input::Learned(Box::new(view)));
            pair.run();
        }
        let refused = Event::Attached(Err(AttachError::Foreign));
        assert!(pair.saw(node, |event| *event == refused));
        pair.shape.second_at = FIRST;
        pair.crash(node);
        let made_anew = DeviceIdentity::new("LV", "made anew");
        pair.state(node).devices.push(made_anew);
        start(&mut pair, node, BOTH);
        assert!(pair.facts(node).unwrap().other_device, "{node:?}");
    }
}

/// The view with the volume may have been decided when its Primary steps down.
#[test]
fn a_volume_that_may_have_joined_is_not_taken_back() {
    let mut pair = Pair::in_sync();
    configure(&mut pair, &[A, B]);
    order(&mut pair);
    assert!(is_prepared(&pair));
    pair.step_down(A);
    let one = VolumeRow::only(VolumeId(0));
    pair.admin(A, AdminRequest::Volumes(one.clone()));
    assert_eq!(pair.state(A).engine.config.row.count(), 2);
    pair.commit(B, |_| ());
    let view = pair.view.unwrap();
    pair.input(A, Input::Learned(Box::new(view)));
    pair.admin(A, AdminRequest::Volumes(one));
    assert_eq!(pair.state(A).engine.config.row.count(), 1);
}

/// Both copies of the superblock must name the volumes: an older copy would belong to another resource.
#[test]
fn a_join_outlives_a_superblock_copy_that_cannot_be_read() {
    for place in crate::meta::layout::SUPERBLOCK_OFFSETS.map(|it| it.0) {
        let mut pair = Pair::in_sync();
        configure(&mut pair, &[A, B]);
        order(&mut pair);
        assert!(is_prepared(&pair));
        commit(&mut pair);
        pair.crash(B);
        pair.state(B).meta_bad.insert(place);
        start(&mut pair, B, BOTH);
        assert_ne!(pair.snapshot(B).disk, DiskState::Diskless, "{place}");
    }
}
