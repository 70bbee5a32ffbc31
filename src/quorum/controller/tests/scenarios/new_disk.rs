//! Tests a Primary whose disk has failed, and that gets a new one while it serves from its peer's disk.
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::{InSync, NodeId, ReplicaFacts, ReplicaId};

use crate::controller::tests::world::{A, B, T, World, ms, used_replica};
use crate::controller::*;

const NEW: ReplicaId = ReplicaId(0xb0);

/// A serves from B's disk, and everything is being copied to its new one.
fn copying(seed: u64) -> World {
    let mut world = World::pair(seed);
    world.idle = true;
    world.report(A, EngineReport::DiskFailed);
    let view = world.view(A).number.next();
    world.report(A, EngineReport::LeavePrepared { view });
    world.run_until_only(ms(500), NodeId::B);
    world.report(A, EngineReport::Detached);
    let new = ReplicaFacts {
        replica: NEW,
        eligible: false,
        ..used_replica(A)
    };
    world.report_facts(A, new);
    let peer_replica = Some(used_replica(B).replica);
    world.report(A, EngineReport::Connected { peer_replica });
    world
}

fn copied(seed: u64) -> World {
    let mut world = copying(seed);
    world.report(A, EngineReport::ResyncDone);
    world
}

/// Scenario: B burns before everything is copied. What A has then is served only if an operator insists.
#[test]
fn a_primary_with_half_a_copy_gets_away_from_a_peer_that_is_gone() {
    for order in [Command::Force, Command::Secondary, Command::Down] {
        let mut world = copying(402);
        // The engine cannot make anything durable without B.
        world.quiesce_takes = ms(100_000);
        world.kill(B);
        world.run(ms(2_000));
        assert!(world.active(A) && !world.serves(A));
        world.order(8, A, order);
        world.run_until(ms(3_000), |world| world.orders.contains_key(&8));
        assert!(world.orders[&8].is_ok(), "{:?}", world.orders[&8]);
        assert_eq!(world.active(A), order == Command::Force);
        assert_eq!(world.view(A).forced, order == Command::Force);
    }
}

#[test]
fn the_new_disk_of_a_primary_is_added_while_it_serves() {
    let mut world = copied(400);
    world.run_until(ms(1_000), |world| world.view(A).in_sync == InSync::BOTH);
    assert_eq!(world.view(A).replicas[A], Some(NEW));
    assert_eq!(world.view(A).replicas[B], Some(used_replica(B).replica));
    assert!(world.active(A));
}

/// Guests wait for the outcome. A Remove, as after an Add of the peer, would be refused again and again.
#[test]
fn an_add_of_the_own_disk_with_unknown_outcome_is_proposed_again() {
    let mut world = copied(401);
    world.run_until(ms(1_000), |world| {
        world.snapshot(A).proposal == Some(consensus::view::ProposalKind::Add)
    });
    world.cut(A, T);
    world.cut(A, B);
    world.run(ms(100));
    world.heal();
    world.run_until(ms(2_000), |world| world.view(A).in_sync == InSync::BOTH);
    assert_eq!(world.view(A).replicas[A], Some(NEW));
}
