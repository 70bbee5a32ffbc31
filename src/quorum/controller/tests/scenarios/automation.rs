//! Tests the limits that an operator can put on automatic failover, such as standby and maintenance, and the takeover
//! after an operator has confirmed that the peer is dead (`Fenced`).
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::InSync;

use crate::controller::tests::world::{A, B, T, World, ms};
use crate::controller::*;

const STANDBY: Automation = Automation {
    standby: true,
    maintenance: false,
    frozen: false,
};
const MAINTENANCE: Automation = Automation {
    standby: false,
    maintenance: true,
    frozen: false,
};
const FROZEN: Automation = Automation {
    standby: false,
    maintenance: false,
    frozen: true,
};

#[test]
fn a_node_in_standby_or_maintenance_takes_nothing_over_until_it_may_again() {
    for (automation, blocker) in [
        (STANDBY, Blocker::Standby),
        (MAINTENANCE, Blocker::Maintenance),
        (FROZEN, Blocker::Frozen),
    ] {
        let mut world = World::pair(130);
        world.automate(B, automation);
        world.kill(A);
        world.run(ms(3_000));
        assert!(!world.active(B));
        assert_eq!(world.why(B).first_blocker(), Some(blocker));
        assert!(world.why(B).awaits_order());
        world.automate(B, Automation::default());
        world.run_until(ms(200), |world| world.serves(B));
    }
}

#[test]
fn an_order_by_hand_and_a_move_are_followed_all_the_same() {
    for automation in [STANDBY, MAINTENANCE, FROZEN] {
        let mut world = World::pair(131);
        world.automate(B, automation);
        world.order(8, A, Command::Move);
        world.run_until(ms(1_000), |world| world.serves(B));
        world.run_until(ms(3_000), |world| world.view(B).in_sync == InSync::BOTH);
        world.order(9, B, Command::Move);
        world.run_until(ms(1_000), |world| world.serves(A));
        world.run_until(ms(3_000), |world| world.view(A).in_sync == InSync::BOTH);
        world.kill(A);
        world.run(ms(250));
        world.order(10, B, Command::Primary);
        world.run_until(ms(2_000), |world| world.serves(B));
    }
}

#[test]
fn what_a_node_served_it_serves_again_and_goes_on_serving() {
    let mut world = World::pair(132);
    for node in [A, B] {
        world.automate(node, MAINTENANCE);
    }
    // Removing a dead peer is allowed: the resource stays on its node.
    world.kill(B);
    world.run_until(ms(1_000), |world| {
        world.serves(A) && world.view(A).in_sync == InSync::only(NodeId::A)
    });
    world.kill(A);
    world.restart(A);
    world.automate(A, MAINTENANCE);
    world.run_until(ms(2_000), |world| world.serves(A));
}

#[test]
fn in_maintenance_and_frozen_a_stop_hands_nothing_over() {
    for automation in [MAINTENANCE, FROZEN] {
        let mut world = World::pair(133);
        world.automate(A, automation);
        world.order(8, A, Command::HandOver);
        world.run(ms(500));
        assert!(matches!(world.orders[&8], Ok(Done { already: true, .. })));
        assert!(world.serves(A) && !world.active(B));
        world.automate(A, Automation::default());
        world.order(9, A, Command::HandOver);
        world.run_until(ms(1_000), |world| world.serves(B));
    }
}

/// Scenario: nothing from B reaches A, so A gets no answers; but B hears A.
#[test]
fn a_peer_that_is_heard_one_way_is_not_dead() {
    let mut world = World::pair(135);
    world.cut_one_way(B, A);
    world.run(ms(400));
    world.order(8, B, Command::Fenced);
    world.run(ms(10));
    assert!(
        matches!(
            &world.orders[&8],
            Err(OrderRefusal::Blocked { blockers, .. })
                if matches!(blockers[..], [Blocker::PeerHeard { .. }])
        ),
        "{:?}",
        world.orders[&8]
    );
}

#[test]
fn a_peer_said_to_be_dead_is_waited_for_no_more_unless_it_is_heard() {
    let mut world = World::pair(134);
    world.order(8, B, Command::Fenced);
    world.run(ms(10));
    let Err(OrderRefusal::Blocked { blockers, .. }) = &world.orders[&8] else {
        panic!("it is alive");
    };
    assert!(matches!(blockers[..], [Blocker::PeerHeard { .. }]));
    world.kill(A);
    world.run(ms(250));
    assert!(!world.active(B));
    world.order(9, B, Command::Fenced);
    let took = world.run_until(ms(500), |world| world.serves(B));
    assert!(took < 100, "no wait for what A was promised: {took} ms");
    assert!(matches!(world.orders[&9], Ok(Done { already: false, .. })));
    // A returns and follows the new Primary.
    world.restart(A);
    world.run_until(ms(3_000), |world| world.view(B).in_sync == InSync::BOTH);
    world.order(10, B, Command::Fenced);
    world.run(ms(10));
    assert!(world.orders[&10].is_err(), "it is heard again");
}

#[test]
fn a_peer_said_to_be_dead_stays_so_when_the_arbitrator_restarts() {
    let mut world = World::new(136, Timing::DEFAULT, true);
    world.found(A);
    world.run(ms(3_000));
    world.kill(A);
    world.kill(T);
    world.run(ms(1_100));
    world.order(8, B, Command::Fenced);
    world.start(T);
    let took = world.run_until(ms(5_000), |world| world.serves(B));
    assert!(took < 1_000, "no wait for what A was promised: {took} ms");
}

#[test]
fn a_word_about_one_life_says_nothing_of_the_next() {
    let mut world = World::pair(135);
    world.kill(T);
    world.kill(A);
    world.run(ms(250));
    // Without a majority the operator's word decides nothing.
    world.order(8, B, Command::Fenced);
    world.run(ms(200));
    assert!(!world.active(B));
    world.restart(A);
    world.run_until(ms(3_000), |world| world.serves(A));
    assert!(!world.active(B));
}

#[test]
fn manual_failover_stays_manual_after_the_word() {
    let mut world = World::of(136, Timing::FAST, true, &[]);
    world.configured.failover = Failover::Manual;
    for node in [A, B, T] {
        world.start(node);
    }
    world.found(A);
    world.kill(A);
    world.run(ms(250));
    world.order(8, B, Command::Fenced);
    world.run(ms(2_000));
    assert!(!world.active(B));
    world.order(9, B, Command::Primary);
    world.run_until(ms(500), |world| world.serves(B));
}
