//! Tests flap damping: when the link between the hosts fails repeatedly, the peer must stay connected for a growing
//! *hold-off* time before it counts as in sync again.
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::InSync;

use crate::controller::tests::world::{A, B, World, ms};
use crate::controller::*;

fn both(world: &World) -> bool {
    world.view(A).in_sync == InSync::BOTH
}

/// Cuts the link until A serves alone, and repairs it.
fn flap(world: &mut World) {
    world.cut(A, B);
    world.run_until(ms(5_000), |world| !both(world));
    world.heal();
}

/// A pair whose link has gone for the third time.
fn held_off(seed: u64) -> World {
    let mut world = World::pair(seed);
    for _ in 0..3 {
        world.run_until(ms(5_000), both);
        flap(&mut world);
    }
    world.run_until(ms(1_200), |world| world.snapshot(A).hold_off.is_some());
    world
}

/// With `fast`, G is 650 ms.
#[test]
fn from_the_third_loss_on_the_peer_waits_twice_as_long_each_time_up_to_a_limit() {
    let mut world = World::pair(1);
    let mut waits = Vec::new();
    for _ in 0..8 {
        flap(&mut world);
        waits.push(world.run_until(ms(20_000), both) / 1_300);
    }
    assert_eq!(waits, [0, 0, 1, 2, 4, 8, 8, 8]);
}

/// Scenario: a bad cable carries for a second at a time. Each Add would cost the guests another stall.
#[test]
fn a_link_that_never_lasts_causes_no_more_views() {
    let mut world = held_off(2);
    let before = world.view(A).number;
    for _ in 0..20 {
        world.cut(A, B);
        world.run(ms(1_500));
        world.heal();
        world.run(ms(1_000));
    }
    assert_eq!(world.view(A).number, before);
    assert!(world.serves(A));
    world.run_until(ms(2_000), both);
}

/// Scenario: the operator drains the host with the bad interface, or a UPS shuts it down.
#[test]
fn an_order_that_needs_the_peer_ends_its_wait() {
    for order in [Command::Move, Command::HandOver] {
        let mut world = held_off(3);
        for _ in 0..3 {
            world.run_until(ms(20_000), both);
            flap(&mut world);
        }
        // Longer than an equal replica is otherwise waited for.
        world.run(ms(7_000));
        assert!(!both(&world));
        world.order(9, A, order);
        world.run_until(ms(1_000), |world| world.serves(B));
    }
}

/// Scenario: the resource has a guest, so the daemon waits for the peer before it stops that guest and gives the order.
#[test]
fn so_does_the_word_that_such_an_order_is_coming() {
    let mut world = held_off(5);
    world.need_peer(A);
    world.run_until(ms(100), both);
}

#[test]
fn a_peer_that_was_restarted_is_added_at_once() {
    let mut world = held_off(4);
    for _ in 0..3 {
        world.run_until(ms(20_000), both);
        flap(&mut world);
    }
    world.kill(B);
    world.restart(B);
    world.run_until(ms(3_000), both);
}
