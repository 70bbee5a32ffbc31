//! Tests operators' commands that follow each other without a pause. After each change of the Primary the old one is
//! briefly not in sync, and a command given then must not leave it stale for good.
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::InSync;

use crate::controller::tests::world::{A, B, T, World, lost_its_cache, ms};
use crate::controller::*;

/// Runs until the order has ended. Returns its result and how many milliseconds it took.
fn ended(world: &mut World, order: u64) -> (Result<Done, OrderRefusal>, u64) {
    let took = world.run_until(ms(8_000), |world| world.orders.contains_key(&order));
    (world.orders[&order].clone(), took)
}

#[test]
fn a_primary_is_moved_there_and_back_without_a_pause() {
    for seed in 0..10 {
        let mut world = World::pair(9_000 + seed);
        for order in 10..30 {
            let from = if order % 2 == 0 { A } else { B };
            world.order(order, from, Command::Move);
            let (result, took) = ended(&mut world, order);
            assert!(result.is_ok(), "{result:?}{}", world.story());
            assert!(took < 600, "{took} ms{}", world.story());
        }
    }
}

/// Scenario: `secondary` here, `primary` there, and at once `secondary` there. Two Secondaries are never made equal, so
/// the hold must count on both: either node may die then.
#[test]
fn a_hold_right_after_a_change_of_the_primary_counts_on_both() {
    for (seed, last) in [(1, Command::Secondary), (2, Command::Down)] {
        let mut world = World::pair(9_100 + seed);
        for (order, node, what) in [
            (8, A, Command::Secondary),
            (9, B, Command::Primary),
            (10, B, last),
        ] {
            world.order(order, node, what);
            let (result, _) = ended(&mut world, order);
            assert!(result.is_ok(), "{result:?}{}", world.story());
        }
        let view = world.view(B);
        assert!(view.held && view.in_sync == InSync::BOTH, "{view:?}");
        world.kill(B);
        world.order(11, A, Command::Primary);
        world.run_until(ms(2_000), |world| world.serves(A));
    }
}

#[test]
fn a_primary_that_stops_right_after_a_change_is_followed_all_the_same() {
    let mut world = World::pair(92);
    world.order(8, A, Command::Move);
    assert!(ended(&mut world, 8).0.is_ok());
    world.order_within(9, B, Command::HandOver, ms(2_000));
    assert!(ended(&mut world, 9).0.is_ok_and(|done| !done.already));
    world.run_until(ms(500), |world| world.serves(A));
}

/// Scenario: it is not known whether a peer without a data connection lacks something. An order waits for it as long as
/// an equal one would take. A later order is told at once that the peer is left out.
#[test]
fn a_peer_that_does_not_become_equal_is_not_waited_for_long() {
    let mut world = World::pair(93);
    world.data_cut = true;
    world.run_until(ms(3_000), |world| {
        world.serves(A) && world.view(A).in_sync != InSync::BOTH
    });
    world.order(8, A, Command::Move);
    let (result, _) = ended(&mut world, 8);
    assert!(result.is_err());
    world.run(ms(5_000));
    world.order(9, A, Command::Move);
    let Err(OrderRefusal::Blocked { blockers, waited }) = ended(&mut world, 9).0 else {
        panic!("{}", world.story());
    };
    let left_out =
        |blocker: &Blocker| matches!(blocker, Blocker::PeerNotInSync { returns: false, .. });
    assert!(blockers.iter().any(left_out), "{blockers:?}");
    assert!(waited < ms(100), "{waited:?}");
    world.order(10, A, Command::Secondary);
    let (result, took) = ended(&mut world, 10);
    assert!(result.is_ok() && took < 200, "{result:?} {took} ms");
}

#[test]
fn a_returning_arbitrator_is_no_reason_to_wait_for_the_peer() {
    let mut world = World::pair(94);
    world.data_cut = true;
    world.run_until(ms(3_000), |world| {
        world.serves(A) && world.view(A).in_sync != InSync::BOTH
    });
    world.kill(T);
    world.run(ms(6_000));
    world.start(T);
    world.run(ms(1_500));
    world.order(8, A, Command::Move);
    let (_, took) = ended(&mut world, 8);
    let blockers = world.blockers(8);
    assert!(
        matches!(
            blockers[..],
            [Blocker::PeerNotInSync { returns: false, .. }]
        ) && took < 100,
        "{blockers:?} after {took} ms"
    );
}

/// Scenario: only the Primary's own voter has accepted the Add when the Primary's disk loses its cache. By that view it
/// has to wait for the peer, which knows that it is still left out. A read of the register ends that.
#[test]
fn a_primary_that_steps_down_finds_out_what_became_of_its_add() {
    let mut world = World::pair(95);
    world.kill(B);
    world.run_until(ms(3_000), |world| {
        world.serves(A) && world.view(A).in_sync != InSync::BOTH
    });
    world.run(ms(100));
    world.idle = true;
    let before = world.record(T).acceptor.promised;
    world.restart(B);
    world.run_until(ms(3_000), |world| {
        [B, T].map(|it| world.record(it).acceptor.promised > before) != [false; 2]
    });
    world.cut_one_way(A, B);
    world.cut_one_way(A, T);
    world.run(ms(100));
    let has_add = |node| world.record(node).newest().unwrap().in_sync == InSync::BOTH;
    assert_eq!([A, B, T].map(has_add), [true, false, false]);
    world.run(ms(4_000));
    world.report(A, EngineReport::Detached);
    world.report_facts(A, lost_its_cache(A));
    world.heal();
    world.run_until(ms(10_000), |world| world.who_serves().is_some());
}
