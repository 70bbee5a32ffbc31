//! Tests proposals whose reason ends while the voters have not decided (R24), and the result of their commands
//! (promise 13).
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::{InSync, NodeId, View, ViewCause};

use crate::controller::consensus::view::{Abort, ProposalKind};
use crate::controller::tests::world::{A, B, T, World, lost_its_cache, ms, used_replica};
use crate::controller::*;

const SEEDS: core::ops::Range<u64> = 700..708;

/// Runs until the voter of `node` holds a view with this cause.
fn run_until_voted(world: &mut World, node: usize, cause: ViewCause) {
    world.run_until(ms(3_000), |world| {
        let vote = world.record(node).acceptor.accepted;
        vote.is_some_and(|(_, view)| view.cause == cause)
    });
}

/// B is cut off. A has proposed to continue without it, which only its own voter has accepted.
fn removing(seed: u64) -> (World, View) {
    let mut world = World::pair(seed);
    let before = world.view(A);
    world.accepts_lost.insert(A);
    world.cut(A, B);
    world.cut(B, T);
    run_until_voted(&mut world, A, ViewCause::Removed);
    (world, before)
}

/// A is cut off. B has proposed to take over, which only its own voter has accepted.
fn taking_over(seed: u64) -> World {
    let mut world = World::pair(seed);
    world.accepts_lost.insert(B);
    world.cut(A, B);
    world.cut(A, T);
    run_until_voted(&mut world, B, ViewCause::TookOver);
    world
}

/// An operator has demoted A.
fn held(seed: u64) -> World {
    let mut world = World::pair(seed);
    world.order(2, A, Command::Secondary);
    world.run(ms(500));
    assert!(world.view(A).held);
    world
}

/// A gets an order, and its Accepts are lost until that has timed out.
fn time_out(world: &mut World, id: u64, order: Command) {
    world.accepts_lost.insert(A);
    world.order_within(id, A, order, ms(300));
    world.run(ms(600));
}

fn was_chosen(world: &World, cause: ViewCause) -> bool {
    world.events.iter().any(|(_, event)| {
        matches!(event, ControllerEvent::ViewChanged { view, .. } if view.cause == cause)
    })
}

fn was_withdrawn(world: &World, proposal: ProposalKind) -> bool {
    world.events.iter().any(|(_, event)| {
        matches!(event, ControllerEvent::Aborted { kind, reason: Abort::Withdrawn { .. }, .. } if *kind == proposal)
    })
}

#[test]
fn a_primary_whose_disk_fails_or_hangs_does_not_complete_its_remove() {
    let hangs = EngineReport::Replica(ReplicaFacts {
        doubtful: true,
        ..used_replica(A)
    });
    for seed in SEEDS {
        for report in [EngineReport::DiskFailed, hangs] {
            let (mut world, before) = removing(seed);
            world.report(A, report);
            world.accepts_lost.clear();
            world.run(ms(5_000));
            assert_eq!(world.view(A), before, "{}", world.story());
            world.heal();
            world.run(ms(5_000));
            assert!(!was_chosen(&world, ViewCause::Removed), "{}", world.story());
            assert!(world.view(B).in_sync.contains(NodeId::B));
            let is_settled = was_withdrawn(&world, ProposalKind::Remove) || world.active(B);
            assert!(is_settled, "{}", world.story());
        }
    }
}

#[test]
fn a_remove_goes_on_once_the_disk_answers_again() {
    let (mut world, _) = removing(710);
    for doubtful in [true, false] {
        let facts = ReplicaFacts {
            doubtful,
            ..used_replica(A)
        };
        world.report_facts(A, facts);
        world.accepts_lost.clear();
        world.run(ms(3_000));
        assert_eq!(world.serves(A), !doubtful, "{}", world.story());
    }
}

/// The arbitrator may have accepted the Remove, so A and B alone cannot rule it out.
#[test]
fn a_withdrawn_remove_waits_for_the_arbitrator() {
    let (mut world, before) = removing(711);
    world.kill(T);
    world.report(A, EngineReport::DiskFailed);
    world.accepts_lost.clear();
    world.run(ms(200));
    world.heal();
    world.run(ms(20_000));
    assert!(!was_withdrawn(&world, ProposalKind::Remove));
    assert_eq!(world.view(B), before, "{}", world.story());
    world.restart(T);
    world.run_until(ms(3_000), |world| {
        was_withdrawn(world, ProposalKind::Remove)
    });
}

/// Two voters have accepted the Remove, so it is chosen, although A has not heard that.
#[test]
fn a_remove_that_the_arbitrator_has_accepted_is_not_withdrawn() {
    let (mut world, _) = removing(712);
    world.cut_one_way(T, A);
    world.accepts_lost.clear();
    run_until_voted(&mut world, T, ViewCause::Removed);
    world.report(A, EngineReport::DiskFailed);
    world.run(ms(500));
    world.heal();
    world.run_until_only(ms(5_000), NodeId::A);
    assert!(!was_withdrawn(&world, ProposalKind::Remove));
}

#[test]
fn demoting_a_primary_with_a_failed_disk_does_not_complete_its_remove() {
    let (mut world, before) = removing(713);
    world.report(A, EngineReport::DiskFailed);
    world.accepts_lost.clear();
    world.order_within(8, A, Command::Secondary, ms(3_000));
    world.run(ms(4_000));
    assert!(world.orders[&8].is_err());
    assert_eq!(world.view(A), before, "{}", world.story());
    world.heal();
    world.run_until(ms(5_000), |world| world.serves(B));
}

/// Only A's voter store remembers the Remove. A comes back without its disk, or without the disk's cache.
#[test]
fn nobody_finishes_the_remove_of_a_primary_that_has_lost_writes_since() {
    for seed in SEEDS {
        for facts in [None, Some(lost_its_cache(A))] {
            let (mut world, _) = removing(seed);
            world.cut_power(A);
            world.accepts_lost.clear();
            world.heal();
            world.start(A);
            if let Some(facts) = facts {
                world.report_facts(A, facts);
            }
            world.run_until(ms(5_000), |world| world.serves(B));
            assert!(!was_chosen(&world, ViewCause::Removed), "{}", world.story());
        }
    }
}

#[test]
fn an_old_remove_does_not_shorten_the_wait_for_a_peer_that_has_kept_more() {
    for peer_returns in [true, false] {
        let (mut world, before) = removing(714);
        world.cut_power(A);
        world.accepts_lost.clear();
        world.start(A);
        world.report_facts(A, lost_its_cache(A));
        world.run(ms(4_000));
        assert_eq!(world.view(A), before, "{}", world.story());
        if peer_returns {
            world.heal();
        }
        let server = if peer_returns { B } else { A };
        world.run_until(ms(5_000), |world| world.serves(server));
    }
}

/// Both want to serve, so each ends the other's rounds while it waits for the arbitrator.
#[test]
fn two_nodes_that_both_wait_for_the_third_promise_do_not_wait_for_ever() {
    for seed in SEEDS {
        let (mut world, _) = removing(seed);
        world.kill(T);
        world.cut_power(A);
        world.run(ms(1_000));
        world.accepts_lost.clear();
        world.heal();
        world.start(A);
        world.report_facts(A, lost_its_cache(A));
        world.run_until(ms(2_000), |world| world.serves(A));
    }
}

#[test]
fn a_node_that_cannot_serve_any_more_does_not_complete_its_takeover() {
    let mishaps: [fn(&mut World); 5] = [
        |world| world.report(B, EngineReport::DiskFailed),
        |world| world.report(B, EngineReport::Detached),
        |world| world.order(8, B, Command::Down),
        |world| world.begin_stop(B),
        |world| world.park(B, true),
    ];
    for seed in SEEDS {
        for mishap in mishaps {
            let mut world = taking_over(seed);
            mishap(&mut world);
            world.run(ms(100));
            world.accepts_lost.clear();
            world.run(ms(3_000));
            world.heal();
            world.run(ms(8_000));
            assert!(
                !was_chosen(&world, ViewCause::TookOver),
                "{}",
                world.story()
            );
            assert!(world.active(A), "{}", world.story());
        }
    }
}

/// The answer of the arbitrator, which has accepted the takeover, is on its way.
#[test]
fn a_takeover_that_is_chosen_does_not_activate_a_parked_node() {
    let mut world = taking_over(720);
    world.accepts_lost.clear();
    run_until_voted(&mut world, T, ViewCause::TookOver);
    world.park(B, true);
    world.run(ms(3_000));
    assert_eq!(world.view(B).in_sync, InSync::only(NodeId::B));
    assert!(!world.active(B), "{}", world.story());
    world.park(B, false);
    world.run_until(ms(1_000), |world| world.serves(B));
}

#[test]
fn a_command_whose_view_was_sent_is_undecided_and_its_view_is_withdrawn() {
    for seed in SEEDS {
        let before = held(seed).view(A);
        let shorten = Command::Shorten {
            blocks: before.size_blocks / 2,
            about: before.number,
        };
        for (order, proposal) in [
            (Command::Primary, ProposalKind::Recover),
            (Command::End, ProposalKind::End),
            (shorten, ProposalKind::Resize),
        ] {
            let mut world = held(seed);
            time_out(&mut world, 8, order);
            assert_eq!(world.undecided(8), [Blocker::Undecided]);
            assert!(!world.snapshot(A).removed);
            world.accepts_lost.clear();
            world.run(ms(3_000));
            assert!(was_withdrawn(&world, proposal), "{}", world.story());
            assert_eq!((world.view(A), world.who_serves()), (before, None));
            world.order(9, A, order);
            world.run(ms(500));
            assert!(world.orders[&9].is_ok(), "{order:?}");
        }
    }
}

/// Without the arbitrator nobody can rule the view out, so it is finished.
#[test]
fn an_undecided_command_may_take_effect() {
    let mut world = held(730);
    world.kill(T);
    time_out(&mut world, 8, Command::Primary);
    assert!(!world.undecided(8).is_empty());
    world.accepts_lost.clear();
    world.run_until(ms(3_000), |world| world.serves(A));
}

#[test]
fn a_command_that_has_sent_no_view_is_refused_and_has_no_effect() {
    for order in [Command::Primary, Command::End] {
        let mut world = held(731);
        let before = world.view(A);
        world.cut(A, B);
        world.cut(A, T);
        world.order_within(8, A, order, ms(300));
        world.run(ms(600));
        assert!(!world.blockers(8).is_empty());
        world.heal();
        world.run(ms(5_000));
        assert_eq!((world.view(A), world.who_serves()), (before, None));
    }
}

/// The voter of A holds the hold, which the other voters may never choose.
#[test]
fn repeating_an_undecided_demotion_does_not_report_it_as_done() {
    let mut world = World::pair(732);
    world.kill(T);
    world.accepts_lost.insert(B);
    for id in [8, 9] {
        time_out(&mut world, id, Command::Secondary);
        assert!(!world.undecided(id).is_empty());
    }
    world.accepts_lost.clear();
    world.order(10, A, Command::Secondary);
    world.run(ms(3_000));
    assert!(world.orders[&10].is_ok() && world.view(A).held);
    assert_eq!(world.who_serves(), None);
}

#[test]
fn a_voter_that_is_back_before_its_dismissal_is_decided_keeps_its_vote() {
    let mut world = World::pair(733);
    let voters = world.view(A).voters;
    world.kill(T);
    world.run(ms(5_000));
    world.accepts_lost.insert(A);
    world.order(8, A, Command::ReplaceVoter(NodeId::ARBITRATOR));
    run_until_voted(&mut world, A, ViewCause::VoterDismissed);
    world.restart(T);
    world.run(ms(4_000));
    world.accepts_lost.clear();
    world.run(ms(3_000));
    assert_eq!(world.blockers(8), [Blocker::VoterAlive]);
    assert_eq!(world.view(A).voters, voters);
    assert!(!was_chosen(&world, ViewCause::VoterDismissed));
}
