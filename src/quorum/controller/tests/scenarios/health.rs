//! Tests that a node's report of a hanging or failed disk reaches the other nodes with its heartbeats, and is cleared
//! afterwards.
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::Ailment;

use crate::controller::tests::world::{A, B, RESOURCE, T, World, ms};
use crate::controller::*;

/// Scenario: the card of the arbitrator hangs, and nothing has to be decided for weeks.
#[test]
fn both_hosts_hear_of_a_voter_store_that_hangs_and_of_its_recovery() {
    let mut world = World::pair(1);
    let heard = |world: &World| [A, B].map(|node| world.node_snapshot(node).voters[T].store);
    let view = world.view(A);
    let health = Health {
        store: Some(Ailment::Hangs),
        ..Health::default()
    };
    world.set_health(T, health);
    world.run_until(ms(10_000), |it| heard(it) == [Some(Ailment::Hangs); 2]);
    for _ in 0..100 {
        world.run(ms(100));
        assert_eq!(heard(&world), [Some(Ailment::Hangs); 2]);
    }
    world.set_health(T, Health::default());
    world.run_until(ms(10_000), |it| heard(it) == [None; 2]);
    assert_eq!(world.view(A), view);
}

#[test]
fn a_host_hears_why_its_peer_has_no_disk_for_as_long_as_it_hears_the_peer() {
    let mut world = World::pair(2);
    let health = Health {
        store: None,
        replicas: vec![(RESOURCE, Ailment::Full)],
    };
    world.set_health(B, health);
    let heard = |world: &World| world.snapshot(A).peer_disk;
    world.run_until(ms(200), |it| heard(it) == Some(Ailment::Full));
    world.kill(B);
    world.run_until(ms(500), |it| heard(it).is_none());
}
