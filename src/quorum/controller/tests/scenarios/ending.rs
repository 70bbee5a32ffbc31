//! Tests the removal of a resource, which commits a final view, and new resources that reuse its name
//! (docs/dev/design.md#removing-a-resource).
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::{InSync, NodeId, View};

use crate::controller::tests::world::{A, B, T, Weather, World, ms};
use crate::controller::*;

const END: u64 = 40;
const AGAIN: u64 = 41;

fn is_done(world: &World, order: u64) -> bool {
    matches!(world.orders.get(&order), Some(Ok(_)))
}

/// Demotes the Primary, then removes the resource on `node`. Returns the last view.
fn end(world: &mut World, node: usize) -> View {
    if let Some(primary) = world.who_serves() {
        world.order(39, primary, Command::Secondary);
        world.run_until(ms(2_000), |world| is_done(world, 39));
    }
    world.order(END, node, Command::End);
    world.run_until(ms(2_000), |world| is_done(world, END));
    // The other two voters may have been the majority, while this node's disk still writes.
    let newest = |world: &World| *world.record(node).newest().unwrap();
    world.run_until(ms(20), |world| newest(world).is_end());
    newest(world)
}

#[test]
fn a_removed_resource_leaves_its_name_to_a_blank_one() {
    let mut world = World::pair(500);
    let old = world.view(A).data_generation;
    let last = end(&mut world, B);
    world.run(ms(3_000));
    assert_eq!(world.who_serves(), None, "{}", world.story());
    assert_eq!(world.snapshot(A).view, None, "nothing of it is shown");
    world.attach(B);
    world.run(ms(200));
    for node in [A, B] {
        world.renew_disk(node);
    }
    // The peer's last beacon still describes its old replica. This must also work in the process that founded the old
    // resource: the lineage is another one.
    world.order(AGAIN, A, Command::Primary);
    world.run_until(ms(4_000), |world| {
        world.serves(A) && world.view(A).in_sync == InSync::BOTH
    });
    let view = world.view(A);
    assert!(view.number > last.number && view.data_generation != old);
    world.kill(A);
    world.run_until(ms(3_000), |world| world.serves(B));
}

/// The old replica holds the data of a removed resource: it must not be the first copy of a new one.
#[test]
fn an_old_replica_founds_nothing() {
    let mut world = World::pair(501);
    end(&mut world, A);
    for node in [A, B] {
        world.attach(node);
    }
    world.order_within(AGAIN, A, Command::Primary, ms(1_000));
    world.run(ms(1_500));
    let left_over = Blocker::LeftOver { here: true };
    assert!(world.blockers(AGAIN).contains(&left_over));
    world.order_within(AGAIN + 1, A, Command::Force, ms(1_000));
    world.run(ms(1_500));
    assert!(world.blockers(AGAIN + 1).contains(&left_over));
}

#[test]
fn an_old_replica_on_a_peer_that_runs_prevents_a_new_resource() {
    let mut world = World::pair(503);
    end(&mut world, A);
    world.attach(B);
    world.renew_disk(A);
    world.order_within(AGAIN, A, Command::Primary, ms(5_000));
    world.run(ms(500));
    let left_over = Blocker::LeftOver { here: false };
    assert!(world.blockers(AGAIN).contains(&left_over));
}

#[test]
fn an_old_replica_on_a_peer_that_has_just_died_prevents_no_new_resource() {
    let mut world = World::pair(504);
    end(&mut world, A);
    world.attach(B);
    world.run(ms(200));
    world.renew_disk(A);
    world.kill(B);
    world.order_within(AGAIN, A, Command::Primary, ms(5_000));
    world.run_until(ms(5_000), |world| world.serves(A));
    assert_eq!(world.view(A).in_sync, InSync::only(NodeId::ALL[A]));
}

/// Scenario: a host dies, its resource is removed meanwhile, and a new guest gets the name. The host comes back with
/// the old data and the old view, in which it was Primary. At that moment the other host dies.
#[test]
fn a_host_that_was_away_takes_nothing_over_with_old_data() {
    let mut world = World::pair(502);
    world.kill(A);
    world.run_until(ms(3_000), |world| world.serves(B));
    let last = end(&mut world, B);
    world.renew_disk(B);
    world.order(AGAIN, B, Command::Primary);
    world.run_until(ms(2_000), |world| world.serves(B));
    assert!(world.view(B).number > last.number);
    world.restart(A);
    world.run(ms(1_000));
    assert_eq!(
        world.view(B).in_sync,
        InSync::only(NodeId::B),
        "no copy is made over it"
    );
    world.kill(B);
    world.run(ms(8_000));
    assert_eq!(world.who_serves(), None, "{}", world.story());
    world.order_within(50, A, Command::Primary, ms(1_000));
    world.run(ms(1_500));
    assert!(!is_done(&world, 50));
}

/// Like the last story, but before a new resource exists: the arbitrator alone knows of the end.
#[test]
fn a_host_that_was_away_hears_of_the_end_from_the_arbitrator_alone() {
    let mut world = World::pair(503);
    world.kill(A);
    world.run_until(ms(3_000), |world| world.serves(B));
    end(&mut world, B);
    world.kill(B);
    world.restart(A);
    world.run(ms(8_000));
    assert_eq!(world.who_serves(), None, "{}", world.story());
    assert!(world.record(A).newest().unwrap().is_end());
    world.renew_disk(A);
    world.order(AGAIN, A, Command::Primary);
    world.run_until(ms(4_000), |world| world.serves(A));
}

#[test]
fn an_arbitrator_that_was_away_votes_for_no_old_view() {
    let mut world = World::pair(504);
    world.kill(T);
    end(&mut world, A);
    world.restart(T);
    world.kill(A);
    world.renew_disk(B);
    world.order(AGAIN, B, Command::Primary);
    world.run_until(ms(4_000), |world| world.serves(B));
    world.restart(A);
    world.run(ms(2_000));
    assert_eq!(world.who_serves(), Some(B));
}

#[test]
fn what_is_served_or_may_be_is_not_removed() {
    let mut world = World::pair(505);
    for (order, node) in [(END, A), (END + 1, B)] {
        world.order(order, node, Command::End);
        world.run(ms(100));
        let here = node == A;
        assert_eq!(world.blockers(order), [Blocker::MayServe { here }]);
    }
    assert!(world.serves(A));
    // A silent peer may still serve a guest.
    world.cut(A, B);
    world.order(END + 2, B, Command::End);
    world.run(ms(100));
    let here = false;
    assert_eq!(world.blockers(END + 2), [Blocker::MayServe { here }]);
}

#[test]
fn one_voter_removes_nothing() {
    let mut world = World::pair(506);
    world.order(39, A, Command::Secondary);
    world.run(ms(500));
    world.kill(B);
    world.kill(T);
    world.order_within(END, A, Command::End, ms(4_000));
    world.run(ms(4_500));
    assert!(matches!(world.blockers(END), [Blocker::NoQuorum { .. }]));
    // The proposal may still be decided later, like that of any order without a known result. When the order is
    // repeated, it ends.
    world.restart(B);
    world.restart(T);
    end(&mut world, A);
}

/// The file of the resource was deleted first, as one does with DRBD. The voters still remember the resource.
#[test]
fn a_resource_that_no_file_has_any_more_is_removed() {
    let mut world = World::pair(508);
    world.order(39, A, Command::Secondary);
    world.run(ms(500));
    for node in [A, B] {
        world.configure(node, Vec::new());
    }
    world.run(ms(500));
    world.order(AGAIN, B, Command::Primary);
    world.run(ms(100));
    assert_eq!(world.orders[&AGAIN], Err(OrderRefusal::UnknownResource));
    end(&mut world, B);
}

/// A resource that was never served needs no last view.
#[test]
fn a_resource_that_was_never_served_is_removed_at_once() {
    let mut world = World::new(507, Timing::FAST, true);
    world.order(END, A, Command::End);
    world.run(ms(500));
    assert!(matches!(world.orders[&END], Ok(Done { already: true, .. })));
}

/// Removes and founds resources in turn, with nodes that die at any moment and a bad network. The world checks that
/// at most one node serves, and that it has all acknowledged writes of the present resource.
#[test]
fn names_are_used_again_and_again_whoever_dies_meanwhile() {
    for seed in 0..8 {
        let mut world = World::pair(600 + seed);
        world.weather = Weather::ROUGH;
        for turn in 0..3 {
            let (dies, lives) = if (seed + turn) % 2 == 0 {
                (A, B)
            } else {
                (B, A)
            };
            if let Some(primary) = world.who_serves() {
                world.order(100 + turn, primary, Command::Secondary);
                world.run(ms(700));
            }
            world.order(110 + turn, lives, Command::End);
            world.run(ms(seed * 7 % 120));
            world.kill(dies);
            world.run(ms(1_500));
            let mut tries = 0;
            while !world.record(lives).newest().is_some_and(View::is_end) {
                tries += 1;
                assert!(tries < 9, "seed {seed} turn {turn}: {}", world.story());
                if world.who_serves() == Some(lives) {
                    world.order(200 + 20 * turn + tries, lives, Command::Secondary);
                    world.run(ms(700));
                }
                world.order(300 + 20 * turn + tries, lives, Command::End);
                world.run(ms(2_000));
            }
            world.renew_disk(lives);
            world.order(400 + turn, lives, Command::Primary);
            world.run_until(ms(9_000), |world| world.serves(lives));
            // It returns with its old replica, which the new resource cannot use.
            world.restart(dies);
            world.run(ms(1_000));
            assert_ne!(world.who_serves(), Some(dies));
            world.renew_disk(dies);
            world.run_until(ms(9_000), |world| {
                world.serves(lives) && world.view(lives).in_sync == InSync::BOTH
            });
        }
    }
}

// --- The last volume leaves --------------------------------------------------------------------

/// A resource in use, on which `Secondary` was ordered; with its size.
fn held(seed: u64) -> (World, u64) {
    let mut world = World::pair(seed);
    let all = world.view(A).size_blocks;
    world.order(39, A, Command::Secondary);
    world.run_until(ms(2_000), |world| is_done(world, 39) && world.view(B).held);
    (world, all)
}

#[test]
fn the_last_volume_leaves_on_the_word_of_either_node() {
    for (node, seed) in [(A, 510), (B, 511)] {
        let (mut world, all) = held(seed);
        let (blocks, about) = (all - 1, world.view(node).number);
        world.order(END, node, Command::Shorten { blocks, about });
        world.run_until(ms(2_000), |world| is_done(world, END));
        assert!(world.view(node).held);
        let other = A + B - node;
        world.order(AGAIN, other, Command::Primary);
        world.run_until(ms(4_000), |world| world.serves(other));
        assert_eq!(world.view(other).size_blocks, blocks);
    }
}

#[test]
fn a_volume_stays_that_is_served_or_was_since_it_was_looked_at() {
    let mut world = World::pair(512);
    let view = world.view(A);
    let (blocks, about) = (view.size_blocks - 1, view.number);
    for (order, node) in [(END, A), (END + 1, B)] {
        world.order(order, node, Command::Shorten { blocks, about });
        world.run(ms(100));
        let here = node == A;
        assert_eq!(world.blockers(order), [Blocker::MayServe { here }]);
    }
    world.order(39, A, Command::Secondary);
    world.run_until(ms(2_000), |world| is_done(world, 39));
    world.order(END + 2, A, Command::Shorten { blocks, about });
    world.run(ms(500));
    assert_eq!(world.orders[&(END + 2)], Err(OrderRefusal::Superseded));
    assert_eq!(world.view(A).size_blocks, view.size_blocks);
}

/// A guest is started on the other node at the same moment, or the node that was asked dies.
#[test]
fn a_volume_that_was_reported_gone_is_never_served_again() {
    for seed in 0..30 {
        let (mut world, all) = held(700 + seed);
        world.weather = Weather::ROUGH;
        let (blocks, about) = (all - 1, world.view(A).number);
        world.order(END, A, Command::Shorten { blocks, about });
        world.run(ms(seed * 5 % 60));
        world.order(AGAIN, B, Command::Primary);
        if seed % 3 == 0 {
            world.run(ms(seed % 20));
            world.kill(A);
        }
        world.run(ms(5_000));
        if !world.serves(B) {
            world.order(AGAIN + 1, B, Command::Primary);
            world.run_until(ms(9_000), |world| world.serves(B));
        }
        let size = world.view(B).size_blocks;
        match world.orders.get(&END) {
            Some(Ok(_)) => assert_eq!(size, blocks, "seed {seed}"),
            Some(Err(OrderRefusal::Superseded)) => assert_eq!(size, all, "seed {seed}"),
            // Not known: either is right.
            _ => assert!([blocks, all].contains(&size), "seed {seed}"),
        }
    }
}
