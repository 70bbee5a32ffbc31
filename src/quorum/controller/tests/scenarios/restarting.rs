//! Tests the bounds of a planned restart that goes wrong. Row 95 of the simulator has the restarts with guests.
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write.

use crate::controller::restart::{self, RESTART_GRANT, RESUME_TIMEOUT};
use crate::controller::tests::world::{A, B, World, ms};

#[test]
fn without_a_receipt_the_peer_waits_but_guests_get_no_longer_lease() {
    let mut world = World::pair(1);
    let (lease, resource) = (world.timing.lease, world.configured.resource);
    let before = world.controller(A).serves_until(resource);
    restart::announce(world.controller(A));
    // Nobody writes B's record.
    world.run(ms(200));
    assert!(!restart::is_confirmed(world.controller(A)));
    assert!(world.controller(A).serves_until(resource) < before.map(|until| until.plus(lease)));
    world.kill(A);
    let took = world.run_until(RESTART_GRANT * 2, |world| world.serves(B));
    assert!((44_000..47_000).contains(&took), "{took} ms");
}

#[test]
fn a_daemon_that_returns_without_its_disk_keeps_the_resource_only_for_a_while() {
    let mut world = World::pair(2);
    restart::announce(world.controller(A));
    world.run(ms(200));
    restart::note_recorded(world.controller(B), true);
    world.run(ms(200));
    assert!(restart::is_confirmed(world.controller(A)));
    world.kill(A);
    world.run(ms(2_000));
    world.start(A);
    restart::resume(world.controller(A));
    let took = world.run_until(RESUME_TIMEOUT * 2, |world| world.serves(B));
    assert!((29_000..32_000).contains(&took), "{took} ms");
}
