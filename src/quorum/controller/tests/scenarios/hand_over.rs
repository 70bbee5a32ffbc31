//! Tests the clean shutdown of a Primary, which hands over so that its peer takes over without waiting for the lease to
//! expire.
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::InSync;

use crate::controller::consensus::view::ProposalKind;
use crate::controller::tests::world::{A, B, T, World, ms};
use crate::controller::*;

#[test]
fn a_primary_that_stops_is_followed_at_once() {
    let mut world = World::pair(64);
    let began = world.mark();
    world.order(8, A, Command::HandOver);
    let took = world.run_until(ms(500), |world| world.serves(B));
    assert!(took < 200, "no wait for the grant: {took} ms");
    world.run(ms(100));
    assert!(world.orders[&8].is_ok());
    assert!(world.first_ack_after_mark.unwrap() - began < 300);
    // The old process never serves again, whatever happens to its successor.
    world.kill(B);
    world.run(ms(3_000));
    assert!(!world.active(A));
    world.restart(B);
    world.run_until(ms(3_000), |world| world.serves(B));
}

#[test]
fn a_primary_hands_over_without_an_arbitrator_too() {
    let mut world = World::new(65, Timing::FAST, false);
    world.found(A);
    world.run_until(ms(3_000), |world| world.view(A).in_sync == InSync::BOTH);
    world.order(8, A, Command::HandOver);
    world.run_until(ms(500), |world| world.serves(B));
}

#[test]
fn without_a_peer_that_could_follow_nothing_is_handed_over() {
    let mut world = World::pair(66);
    world.kill(B);
    world.run(ms(1_000));
    world.order(8, A, Command::HandOver);
    world.run(ms(500));
    assert!(world.orders[&8].as_ref().is_ok_and(|done| done.already));
    assert!(world.serves(A), "it goes on until it is stopped");
}

#[test]
fn word_of_an_earlier_view_shortens_no_later_wait() {
    let mut world = World::pair(67);
    world.order(8, A, Command::HandOver);
    world.run_until(ms(500), |world| world.serves(B));
    world.kill(A);
    world.restart(A);
    world.run_until(ms(3_000), |world| world.view(B).in_sync == InSync::BOTH);
    // Now B serves. What A once said about its own view must not shorten any later wait.
    world.kill(B);
    let took = world.run_until(ms(2_000), |world| world.serves(A));
    assert!(took >= 590, "not before the grant is over: {took} ms");
}

#[test]
fn nothing_is_handed_over_before_everything_is_durable() {
    let mut world = World::pair(68);
    world.quiesce_takes = ms(1_000);
    world.order(8, A, Command::HandOver);
    world.run(ms(900));
    assert!(world.active(A) && !world.active(B));
    world.run_until(ms(500), |world| world.serves(B));
}

/// Scenario: the engine is quiet in the moment in which the order is given up, and guests go on. The next order must
/// not take that late answer for its own: guests have written since.
#[test]
fn the_late_answer_to_an_order_given_up_ends_no_later_one() {
    let mut world = World::pair(72);
    world.quiesce_takes = ms(200);
    world.order_within(8, A, Command::Secondary, ms(100));
    world.run_until(ms(150), |world| world.orders.contains_key(&8));
    assert_eq!(world.blockers(8), [Blocker::NotQuiet]);
    world.quiesce_takes = ms(1_000);
    world.order(9, A, Command::Secondary);
    world.run(ms(800));
    assert!(world.active(A), "{}", world.story());
    world.run_until(ms(1_500), |world| world.orders.contains_key(&9));
    assert!(world.orders[&9].is_ok() && !world.active(A));
}

/// Scenario: the controller's thread is late, so the answers to two orders that were given up arrive during the third.
#[test]
fn two_late_answers_end_no_later_order() {
    for what in [Command::Secondary, Command::HandOver] {
        let mut world = World::pair(73);
        world.quiesce_takes = ms(400);
        for order in [8, 9] {
            world.order_within(order, A, what, ms(150));
            world.run_until(ms(200), |world| world.orders.contains_key(&order));
            assert_eq!(world.blockers(order), [Blocker::NotQuiet]);
        }
        world.quiesce_takes = ms(1_000);
        world.order(10, A, what);
        world.run(ms(800));
        assert!(world.active(A), "{}", world.story());
        world.run_until(ms(1_500), |world| !world.active(A));
    }
}

#[test]
fn nothing_is_handed_over_to_a_peer_that_is_being_left_out() {
    // The peer's data are given up while the Primary makes everything durable. The answers to the Remove are late,
    // so when the engine is quiet it is not known whether the Remove was chosen.
    let mut world = World::pair(87);
    world.quiesce_takes = ms(200);
    world.order(8, A, Command::HandOver);
    world.run(ms(100));
    world.report(A, EngineReport::PeerGivesUpData);
    world.run_until(ms(100), |world| {
        world.snapshot(A).proposal == Some(ProposalKind::Remove)
    });
    world.cut_one_way(B, A);
    world.cut_one_way(T, A);
    world.run(ms(200));
    assert!(world.active(A), "{}", world.story());
    world.heal();
    world.run_until(ms(500), |world| world.orders.contains_key(&8));
    let done = &world.orders[&8];
    let story = world.story();
    assert!(done.as_ref().is_ok_and(|done| done.already), "{story}");
    world.run_until(ms(3_000), |world| world.serves(A));
    assert!(!world.active(B), "{}", world.story());
}

/// Scenario: the volume is being made larger when the daemon is stopped. The voters have accepted that, but their
/// answers are late. A person decides about takeovers here, but a hand-over needs none.
#[test]
fn nothing_is_handed_over_before_the_next_view_is_known() {
    let mut world = World::pair(88);
    let manual = Configured {
        failover: Failover::Manual,
        ..world.configured
    };
    world.configure(B, vec![manual]);
    world.quiesce_takes = ms(50);
    world.order(8, A, Command::HandOver);
    let now = world.view(A);
    let larger = EngineReport::ResizePrepared {
        view: now.number.next(),
        size_blocks: now.size_blocks + 1,
    };
    world.report(A, larger);
    world.run_until(ms(40), |world| {
        world.snapshot(A).proposal == Some(ProposalKind::Resize)
    });
    world.cut_one_way(B, A);
    world.cut_one_way(T, A);
    world.run(ms(60));
    world.heal();
    world.run_until(ms(1_000), |world| world.serves(B));
    assert_eq!(world.view(B).size_blocks, now.size_blocks + 1);
}

/// Scenario: the UPS shut both hosts down at once, and they exchanged their resources. The host that was back first
/// could not serve what it had served before.
#[test]
fn after_a_stop_of_both_hosts_together_either_can_serve_alone() {
    for first in [A, B] {
        let mut world = World::pair(69);
        for node in [A, B] {
            world.begin_stop(node);
        }
        world.order_within(8, A, Command::HandOver, ms(500));
        world.run(ms(2_000));
        assert!(!world.active(A) && !world.active(B), "{}", world.story());
        for node in [A, B] {
            world.kill(node);
        }
        world.restart(first);
        world.run_until(ms(3_000), |world| world.serves(first));
    }
}

#[test]
fn a_move_to_a_node_that_is_stopping_leaves_the_resource_where_it_was() {
    let mut world = World::pair(70);
    world.begin_stop(B);
    world.order(8, A, Command::Move);
    world.run_until(ms(3_000), |world| world.orders.contains_key(&8));
    assert!(world.orders[&8].is_err() && !world.active(B));
    world.run_until(ms(1_000), |world| world.serves(A));
}

/// The daemon of the peer is only restarting. A person decides about takeovers, but none is needed for a hand-over.
#[test]
fn a_peer_that_was_stopping_takes_over_if_it_is_back_in_time() {
    let mut world = World::pair(71);
    world.configured.failover = Failover::Manual;
    world.begin_stop(B);
    world.order(8, A, Command::HandOver);
    world.run(ms(300));
    assert!(!world.active(A) && !world.active(B), "{}", world.story());
    world.kill(B);
    world.restart(B);
    world.run_until(ms(500), |world| world.serves(B));
}
