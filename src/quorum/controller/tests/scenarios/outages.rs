//! Tests the Primary's head start after an outage of the network, with the default timing.
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time. Here
//! each has one port on the same switch.

use replicator::types::{InSync, ViewNumber};

use crate::controller::tests::world::{A, B, T, World, ms};
use crate::controller::*;

fn pair(seed: u64) -> World {
    let mut world = World::new(seed, Timing::DEFAULT, true);
    world.found(A);
    world.idle = true;
    world.run(ms(1_000 + seed * 137 % 2_000));
    world
}

/// Lets `millis` pass while exactly these ports are down.
fn run_without(world: &mut World, ports: &[usize], millis: u64) {
    world.heal();
    for &port in ports {
        world.cut(port, (port + 1) % 3);
        world.cut(port, (port + 2) % 3);
    }
    world.run(ms(millis));
}

#[track_caller]
fn assert_primary_stays(world: &mut World) {
    run_without(world, &[], 1_000);
    assert!(world.serves(A), "{}", world.story());
    world.run_until(ms(60_000), |world| world.view(A).in_sync == InSync::BOTH);
    assert_eq!(world.record(B).seal, ViewNumber::NONE, "{}", world.story());
}

#[test]
fn the_primary_stays_in_whichever_order_the_ports_go_and_return() {
    // With two ports down nobody is connected, so only the first to go and the last to return matter.
    for (first, lead, outage, lag) in [
        (A, 0, 2_000, 7_000),
        (A, 0, 4_000, 0),
        (A, 2_000, 4_000, 13_000),
        (B, 700, 4_000, 4_000),
        (T, 4_000, 4_000, 4_000),
    ] {
        for (seed, last) in (lag..).zip([A, B, T]) {
            let mut world = pair(seed);
            run_without(&mut world, &[first], lead);
            run_without(&mut world, &[A, B], outage);
            run_without(&mut world, &[last], lag);
            assert_primary_stays(&mut world);
        }
    }
}

#[test]
fn the_primary_stays_while_the_switch_flaps() {
    for (seed, up) in (0..).zip([30, 250, 1_000, 4_000]) {
        let mut world = pair(seed);
        for _ in 0..3 {
            run_without(&mut world, &[A, B], 4_000);
            run_without(&mut world, &[A], 1_000);
            run_without(&mut world, &[T], up);
        }
        assert_primary_stays(&mut world);
    }
}

#[test]
fn a_primary_that_died_in_the_outage_is_replaced_when_why_says() {
    let mut world = pair(1);
    world.kill(A);
    run_without(&mut world, &[B], 20_000);
    assert_eq!(
        world.why(B).first_blocker(),
        Some(Blocker::NoQuorum { seen: 1 })
    );
    run_without(&mut world, &[], 5_000);
    let Some(Blocker::AfterOutage { remaining }) = world.why(B).first_blocker() else {
        panic!("{:?}", world.why(B));
    };
    assert!(
        (ms(9_800)..ms(10_400)).contains(&remaining),
        "{remaining:?}"
    );
    assert_eq!(world.fate(B, A), Fate::ServesHere { after: remaining });
    world.run_until(remaining + ms(300), |world| world.serves(B));
}

#[test]
fn a_flapping_link_does_not_renew_the_head_start_of_a_dead_primary() {
    let mut world = pair(2);
    world.kill(A);
    for _ in 0..9 {
        run_without(&mut world, &[T], 3_000);
        run_without(&mut world, &[], 2_000);
    }
    assert!(world.serves(B));
}

#[test]
fn an_operator_ends_the_head_start() {
    for order in [Command::Primary, Command::Fenced] {
        let mut world = pair(3);
        world.kill(A);
        run_without(&mut world, &[B], 5_000);
        run_without(&mut world, &[], 2_000);
        world.order(8, B, order);
        world.run_until(ms(500), |world| world.serves(B));
    }
}

#[test]
fn a_dead_host_is_replaced_after_the_usual_delay_whatever_was_away_before() {
    for (seed, away) in (0..).zip([&[][..], &[T], &[A, B]]) {
        let mut world = pair(seed);
        run_without(&mut world, away, 10_000);
        assert_primary_stays(&mut world);
        world.kill(A);
        // The first beacons to the arbitrator are lost, too.
        run_without(&mut world, &[], 700);
        run_without(&mut world, &[T], 500);
        world.heal();
        world.run_until(ms(2_000), |world| world.serves(B));
    }
}
