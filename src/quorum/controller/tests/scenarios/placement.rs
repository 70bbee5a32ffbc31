//! Tests preferred nodes: when a peer counts as ready for a failback, and which node becomes Primary if both could.
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::InSync;

use crate::controller::tests::world::{A, B, RESOURCE, World, lost_its_cache, ms};
use crate::controller::*;

fn prefer(node: NodeId) -> Configured {
    Configured {
        prefer: Some(node),
        ..Configured::usual(RESOURCE)
    }
}

fn pair_preferring(seed: u64, node: NodeId) -> World {
    let mut world = World::pair(seed);
    for at in [A, B] {
        world.configure(at, vec![prefer(node)]);
    }
    world.configured = prefer(node);
    world
}

#[test]
fn a_peer_is_well_from_the_add_on_and_anew_after_each_interruption() {
    let mut world = World::pair(200);
    assert_eq!(
        world.snapshot(B).peer_ready_since,
        None,
        "nobody asks a Secondary"
    );
    assert_eq!(world.snapshot(B).move_blocker, None);
    let first = world
        .snapshot(A)
        .peer_ready_since
        .expect("both are in sync");
    world.run(ms(2_000));
    assert_eq!(world.snapshot(A).peer_ready_since, Some(first));
    assert_eq!(world.snapshot(A).move_blocker, None);
    // Only the data connection is cut, for a moment: the peer is not removed for that.
    world.data_cut = true;
    world.run(ms(100));
    assert_eq!(world.snapshot(A).peer_ready_since, None);
    world.heal();
    world.run(ms(1_000));
    let second = world.snapshot(A).peer_ready_since.expect("connected again");
    assert!(second > first);
    world.kill(B);
    world.run(ms(2_000));
    assert_eq!(world.snapshot(A).peer_ready_since, None);
    assert!(world.snapshot(A).move_blocker.is_some());
    world.restart(B);
    world.run_until(ms(3_000), |world| world.view(A).in_sync == InSync::BOTH);
    world.run(ms(500));
    assert!(world.snapshot(A).peer_ready_since > Some(second));
}

/// Scenario: the disk of a Primary was detached, and its guests used the peer's. The peer did not count as ready any
/// more: there was no failback, and a host that lost its network kept its guests.
#[test]
fn a_peer_that_serves_for_a_detached_disk_is_well() {
    let mut world = World::pair(206);
    world.idle = true;
    world.report(A, EngineReport::DiskFailed);
    let view = world.view(A).number.next();
    world.report(A, EngineReport::LeavePrepared { view });
    world.run_until_only(ms(500), NodeId::B);
    world.report(A, EngineReport::Detached);
    world.run(ms(500));
    assert!(world.snapshot(A).peer_ready_since.is_some());
    assert_eq!(world.snapshot(A).move_blocker, None);
}

/// Scenario: both hosts lose power, and the preferred one, which served, boots more slowly. A host that has just booted
/// waits longer than one on which only the daemon was restarted.
#[test]
fn a_preferred_primary_that_boots_later_is_waited_for() {
    let all = [
        (ms(4_000), ms(0), A),
        (ms(9_000), ms(0), B),
        (ms(19_000), ms(20_000), A),
        (ms(29_000), ms(20_000), B),
    ];
    for (late, boots_within, first) in all {
        let mut world = pair_preferring(201, NodeId::A);
        world.boots_within = boots_within;
        for node in [A, B] {
            world.kill(node);
        }
        world.run(ms(50));
        world.restart(B);
        world.run(ms(1_500));
        if world.who_serves().is_none() {
            let waits = world.why(B).first_blocker();
            assert!(
                matches!(waits, Some(Blocker::HeadStart { .. })),
                "{waits:?}"
            );
        }
        world.run(late - ms(1_500));
        world.restart(A);
        world.run_until(ms(3_000), |world| world.who_serves().is_some());
        assert_eq!(world.who_serves(), Some(first), "{late:?}");
    }
}

/// Scenario: after a power cut the preferred host returned without its disk and said so at once. The other one still
/// waited for it, for two more minutes.
#[test]
fn a_preferred_primary_that_returns_without_its_disk_is_not_waited_for() {
    let mut world = pair_preferring(204, NodeId::A);
    world.open_disk(A);
    world.boots_within = ms(60_000);
    for node in [A, B] {
        world.cut_power(node);
    }
    world.run(ms(50));
    world.start(B);
    world.report_facts(B, lost_its_cache(B));
    world.run(ms(12_000));
    assert_eq!(world.who_serves(), None);
    world.start(A);
    world.run_until(ms(10_000), |world| world.serves(B));
}

#[test]
fn an_order_and_the_word_that_it_is_dead_wait_for_no_preferred_node() {
    for (order, fenced) in [(Command::Primary, false), (Command::Fenced, true)] {
        let mut world = pair_preferring(203, NodeId::A);
        for node in [A, B] {
            world.kill(node);
        }
        world.restart(B);
        // Long enough for the other node to count as silent.
        world.run(ms(400));
        world.order(8, B, order);
        let took = world.run_until(ms(2_500), |world| world.serves(B));
        assert!(took < 1_500 && (!fenced || took < 600), "{took} ms");
    }
}

/// Also a moment after both were started: the head start is only for a node that was not heard yet.
#[test]
fn an_unplanned_takeover_from_a_preferred_node_takes_no_longer() {
    for since_start in [ms(700), ms(6_000)] {
        let took = [false, true].map(|preferring| {
            let mut world = match preferring {
                true => pair_preferring(202, NodeId::A),
                false => World::pair(202),
            };
            world.run(since_start);
            world.kill(A);
            world.run_until(ms(2_000), |world| world.serves(B))
        });
        assert_eq!(took[0], took[1], "{since_start:?}");
    }
}
