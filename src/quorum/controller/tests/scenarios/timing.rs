//! Tests nodes with different lease timings, as while `[quorum] timing` is being changed: a takeover must wait for as
//! long as the old Primary relies on its lease.
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::InSync;

use crate::controller::tests::world::{A, B, T, World, ms};
use crate::controller::*;

/// Scenario: the timing was made shorter in the configuration, and B's daemon was restarted first. A still relies on an
/// answer for its old lease of 8 s when it is cut off.
#[test]
fn a_node_with_a_shorter_timing_waits_for_as_long_as_the_other_relies_on_it() {
    let mut world = World::new(17, Timing::RELAXED, true);
    world.found(A);
    world.timing = Timing::FAST;
    world.kill(B);
    world.restart(B);
    world.run_until(ms(20_000), |world| world.view(A).in_sync == InSync::BOTH);
    world.run(ms(2_000));
    world.cut(A, B);
    world.cut(A, T);
    let both = |world: &World| world.serves(A) && world.serves(B);
    let took = world.run_until(ms(20_000), |world| {
        assert!(!both(world), "two serve");
        world.serves(B)
    });
    assert!((8_000..15_000).contains(&took), "{took} ms");
}

/// Scenario: the same, but B was down when A was cut off. So A can never tell it how long it relies on what B answered
/// before.
#[test]
fn what_was_answered_before_a_start_is_waited_for_as_it_was_meant() {
    let mut world = World::new(18, Timing::RELAXED, true);
    world.found(A);
    world.run_until(ms(20_000), |world| world.view(A).in_sync == InSync::BOTH);
    world.run(ms(2_000));
    world.cut(A, B);
    world.cut(A, T);
    world.kill(B);
    world.timing = Timing::FAST;
    world.answered = Some(Timing::RELAXED);
    world.restart(B);
    let took = world.run_until(ms(30_000), |world| {
        assert!(!(world.serves(A) && world.serves(B)), "two serve");
        world.serves(B)
    });
    assert!((8_000..20_000).contains(&took), "{took} ms");
}
