//! Tests nodes that speak different versions of the datagram protocol, as while a cluster is upgraded.
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::InSync;

use super::failures::misfortune;
use crate::controller::tests::world::{A, B, T, World, ms};
use crate::controller::*;

const THIS: Versions = Versions::OURS;
const NEXT: Versions = Versions {
    oldest: THIS.newest,
    newest: THIS.newest + 1,
};
/// Speaks no version that [`THIS`] speaks.
const AFTER_NEXT: Versions = Versions {
    oldest: NEXT.newest,
    newest: NEXT.newest + 1,
};

fn install(world: &mut World, node: usize, speaks: Versions) {
    world.kill(node);
    world.install(node, speaks);
    world.restart(node);
}

/// Waits until both replicas are in sync, so that one may be lost.
fn wait_for_both(world: &mut World) {
    world.run_until(ms(10_000), |world| {
        let serves = world.who_serves();
        serves.is_some_and(|node| world.view(node).in_sync == InSync::BOTH)
    });
}

/// Kills the Primary, lets the other host take over, and restarts the first one.
fn fail_over(world: &mut World) {
    let primary = world.who_serves().expect("one serves");
    world.kill(primary);
    world.run_until(ms(5_000), |world| world.serves(1 - primary));
    world.restart(primary);
    wait_for_both(world);
}

/// A pair in which all three nodes have the next program.
fn upgraded_pair(seed: u64) -> World {
    let mut world = World::of(seed, Timing::FAST, true, &[]);
    for node in [A, B, T] {
        world.install(node, NEXT);
        world.start(node);
    }
    world.found(A);
    world
}

/// Scenario: a cluster is upgraded twice, one node after the other, and after each step a host dies.
#[test]
fn whatever_is_upgraded_first_the_other_host_takes_over() {
    for (seed, order) in [[A, B, T], [B, A, T], [T, B, A], [A, T, B]]
        .iter()
        .enumerate()
    {
        let mut world = World::pair(9_700 + seed as u64);
        for speaks in [NEXT, AFTER_NEXT] {
            for node in *order {
                install(&mut world, node, speaks);
                wait_for_both(&mut world);
                fail_over(&mut world);
            }
        }
    }
}

/// Scenario: the arbitrator's upgrade is undone. It only answers, and the hosts last spoke to it in a version that it
/// no longer knows.
#[test]
fn an_arbitrator_with_an_older_program_than_before_is_spoken_to_in_its_own_version() {
    let mut world = upgraded_pair(9_710);
    world.run(ms(3_000));
    install(&mut world, T, THIS);
    // Longer than earlier answers count, and at least two beacons.
    world.run(ms(4_000));
    assert!(world.node_snapshot(A).voters[T].seen);
    fail_over(&mut world);
}

/// Scenario: the same by restoring a snapshot of its machine, so that the arbitrator also forgot that B was removed. To
/// A its datagrams look like replayed old ones. A must repeat the newest view to it all the same, before A dies.
#[test]
fn an_arbitrator_put_back_with_its_program_gives_nothing_to_a_host_that_is_behind() {
    for (seed, starts) in [(1, 0), (2, 2)] {
        let mut world = upgraded_pair(9_720 + seed);
        let copy = world.copy_store(T);
        for _ in 0..starts {
            install(&mut world, T, NEXT);
            world.run(ms(1_500));
        }
        world.kill(B);
        world.run_until_only(ms(1_000), NodeId::A);
        world.run(ms(500));
        world.kill(T);
        world.put_store_back(T, copy);
        world.install(T, THIS);
        world.start(T);
        world.run(ms(1_500));
        world.kill(A);
        world.restart(B);
        world.run(ms(10_000));
        assert_eq!(world.who_serves(), None, "{}", world.story());
    }
}

/// Scenario: many faults during an upgrade. A node that starts may have either program.
#[test]
fn on_a_bad_day_with_two_versions_nobody_serves_old_data() {
    for seed in 0..10 {
        let mut world = World::pair(9_800 + seed);
        let mut chaos = random::Random::new(u128::from(seed));
        let mut dead = [false; 3];
        for step in 0..25 {
            for node in [A, B, T].into_iter().filter(|node| dead[*node]) {
                let upgraded = chaos.next_u64().is_multiple_of(2);
                world.install(node, if upgraded { NEXT } else { THIS });
            }
            misfortune(&mut world, &mut chaos, &mut dead, step);
        }
    }
}
