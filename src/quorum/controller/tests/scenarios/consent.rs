//! Tests the `pre-promote` hook, whose consent a node needs before it becomes Primary. The test plays the hook, and
//! answers the controller's questions.
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::InSync;

use crate::controller::promotion::consent::{Occasion, Question, Reply};
use crate::controller::tests::world::{A, B, T, World, ms};
use crate::controller::*;

/// A serves, and both nodes have the hook.
fn asking(seed: u64) -> World {
    let mut world = World::pair(seed);
    for node in [A, B] {
        world.set_asks(node, true);
    }
    world
}

/// Waits for a question of `node`.
#[track_caller]
fn question(world: &mut World, node: usize, occasion: Occasion) -> Question {
    world.run_until(ms(6_000), |world| world.snapshot(node).question.is_some());
    let question = world.snapshot(node).question.unwrap();
    assert_eq!(question.occasion, occasion);
    question
}

#[track_caller]
fn answer(world: &mut World, node: usize, occasion: Occasion, agrees: bool) {
    let question = question(world, node, occasion).number;
    world.reply(node, Reply::Answer { question, agrees });
}

fn questions(world: &World) -> usize {
    let events = world.events.iter();
    let asked = events.filter(|(_, it)| matches!(it, ControllerEvent::ConsentWanted { .. }));
    asked.count()
}

#[test]
fn a_takeover_waits_for_the_hook_which_is_asked_again_after_a_refusal() {
    let mut world = asking(900);
    world.run(ms(1_000));
    assert_eq!(questions(&world), 0, "nothing is asked while A serves");
    world.kill(A);
    question(&mut world, B, Occasion::Takeover);
    world.run(ms(1_000));
    assert_eq!(world.why(B).first_blocker(), Some(Blocker::HookAsked));
    answer(&mut world, B, Occasion::Takeover, false);
    world.run(ms(4_000));
    assert_eq!(questions(&world), 1);
    question(&mut world, B, Occasion::Takeover);
    assert_eq!(world.why(B).first_blocker(), Some(Blocker::HookRefused));
    assert!(!world.active(B));
    answer(&mut world, B, Occasion::Takeover, true);
    world.run_until(ms(200), |world| world.serves(B));
    assert_eq!(questions(&world), 2);
}

/// Scenario: the hook of B refuses, and A was only cut off. It goes on where it was, without a question of its own.
#[test]
fn a_refusal_seals_nothing_and_a_late_yes_counts_for_nothing() {
    let mut world = asking(901);
    let seal = world.record(B).seal;
    world.cut(A, B);
    world.cut(A, T);
    answer(&mut world, B, Occasion::Takeover, false);
    let late = question(&mut world, B, Occasion::Takeover).number;
    assert_eq!(world.record(B).seal, seal);
    world.heal();
    world.run_until(ms(3_000), |world| {
        world.serves(A) && world.view(A).in_sync == InSync::BOTH
    });
    world.run(ms(1_000));
    assert_eq!(world.snapshot(B).question, None);
    world.kill(A);
    question(&mut world, B, Occasion::Takeover);
    let (question, agrees) = (late, true);
    world.reply(B, Reply::Answer { question, agrees });
    world.run(ms(1_000));
    assert!(!world.active(B));
}

#[test]
fn a_node_that_is_cut_off_and_one_that_serves_again_ask_nothing() {
    let mut world = asking(902);
    world.kill(T);
    world.run(ms(4_000));
    world.kill(A);
    world.run(ms(3_000));
    world.restart(A);
    world.set_asks(A, true);
    world.kill(B);
    world.restart(T);
    world.run_until(ms(10_000), |world| world.serves(A));
    assert_eq!(questions(&world), 0);
}

#[test]
fn an_order_gets_an_answer_of_its_own_and_may_do_without_one() {
    let mut world = asking(903);
    let lineage = world.view(B).data_generation;
    world.kill(A);
    answer(&mut world, B, Occasion::Takeover, false);
    world.order(8, B, Command::Primary);
    answer(&mut world, B, Occasion::Order, false);
    assert_eq!(world.blockers(8), [Blocker::HookRefused]);
    world.reply(B, Reply::Waived);
    world.order(9, B, Command::Primary);
    world.run_until(ms(200), |world| world.serves(B));
    assert_eq!(world.view(B).data_generation, lineage);

    // The waiver was for one order. The node that served last is asked, too, once it was demoted by hand.
    world.order(10, B, Command::Secondary);
    world.run_until(ms(2_000), |world| world.orders.contains_key(&10));
    assert!(world.why(B).awaits_order());
    world.order(11, B, Command::Primary);
    answer(&mut world, B, Occasion::Order, true);
    world.run_until(ms(200), |world| world.serves(B));
}

/// A refusal is no reason to begin another lineage.
#[test]
fn force_asks_nothing_and_forces_nothing_for_a_hook() {
    let mut world = asking(904);
    world.kill(A);
    answer(&mut world, B, Occasion::Takeover, false);
    world.order(8, B, Command::Force);
    world.run_until(ms(200), |world| world.serves(B));
    assert!(!world.view(B).forced);
    assert_eq!(questions(&world), 1);
}

#[test]
fn a_move_that_was_agreed_before_is_not_asked_about_and_any_other_one_may_be_refused() {
    let mut world = asking(905);
    world.reply(B, Reply::BeforeMove { agrees: true });
    world.order(8, A, Command::Move);
    world.run_until(ms(1_000), |world| world.serves(B));
    assert_eq!(questions(&world), 0);
    world.run_until(ms(3_000), |world| world.view(B).in_sync == InSync::BOTH);

    world.order(9, B, Command::Move);
    answer(&mut world, A, Occasion::HandOver, false);
    world.run_until(ms(3_000), |world| world.orders.contains_key(&9));
    assert_eq!(world.blockers(9), [Blocker::NotTaken]);
    world.run_until(ms(1_000), |world| world.serves(B));
}

#[test]
fn a_yes_to_a_move_is_none_to_a_takeover_and_a_hook_that_is_removed_refuses_nothing() {
    let mut world = asking(906);
    world.reply(B, Reply::BeforeMove { agrees: true });
    world.kill(A);
    answer(&mut world, B, Occasion::Takeover, false);
    world.set_asks(B, false);
    world.run_until(ms(200), |world| world.serves(B));
}

/// Scenario: the voter store takes longer for the seal than a yes lasts.
#[test]
fn nothing_is_asked_once_the_old_view_is_sealed() {
    let mut world = asking(907);
    let view = world.view(B).number;
    world.kill(A);
    answer(&mut world, B, Occasion::Takeover, true);
    world.run_until(ms(200), |world| world.why(B).grant.seal == view);
    world.break_store(B, true);
    world.break_store(T, true);
    world.run(ms(12_000));
    assert!(!world.active(B));
    world.break_store(B, false);
    world.break_store(T, false);
    world.run_until(ms(5_000), |world| world.serves(B));
    assert_eq!(questions(&world), 1);
}
