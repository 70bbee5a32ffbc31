//! Tests views that only one voter had accepted when their proposer died: the next node that asks the voters completes
//! them.
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::{InSync, NodeId, View, ViewCause};

use crate::controller::tests::fixtures::ballot;
use crate::controller::tests::world::{A, B, T, World, ms};

/// A served, and both replicas were in sync. Then `proposer` wanted to serve alone, and every node died when only the
/// arbitrator had accepted that. The arbitrator is back.
fn accepted_by_the_arbitrator(seed: u64, proposer: NodeId, cause: ViewCause) -> World {
    let mut world = World::pair(seed);
    world.kill_all();
    let served = world.record(A).committed.expect("founded");
    assert_eq!(served.in_sync, InSync::BOTH);
    let round = world.record(T).acceptor.promised.round + 1;
    let alone = View {
        number: served.number.next(),
        primary: proposer,
        in_sync: InSync::only(proposer),
        cause,
        ..served
    };
    world.put_vote(T, ballot(round, proposer.raw()), alone);
    world.restart(T);
    world
}

/// A may have answered guests without B already: its own vote would have been the second one.
#[test]
fn a_remove_that_only_the_arbitrator_accepted_keeps_the_removed_node_from_serving() {
    let mut world = accepted_by_the_arbitrator(94, NodeId::A, ViewCause::Removed);
    world.restart(B);
    world.run(ms(5_000));
    assert_eq!(world.who_serves(), None, "{}", world.story());
    assert_eq!(world.view(B).in_sync, InSync::only(NodeId::A));
    world.restart(A);
    world.run_until(ms(8_000), |world| world.serves(A));
}

#[test]
fn a_takeover_that_only_the_arbitrator_accepted_keeps_the_old_primary_from_serving() {
    let mut world = accepted_by_the_arbitrator(95, NodeId::B, ViewCause::TookOver);
    world.restart(A);
    world.run(ms(5_000));
    assert_eq!(world.who_serves(), None, "{}", world.story());
    assert_eq!(world.view(A).primary, NodeId::B);
    world.restart(B);
    world.run_until(ms(8_000), |world| world.serves(B));
}
