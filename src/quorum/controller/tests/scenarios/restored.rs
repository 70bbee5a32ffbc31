//! Tests an arbitrator whose state directory was restored from a backup. It votes with its old state and cannot detect
//! that, so the running data nodes must resend it the views that it has lost.
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::{InSync, View};

use super::failures::misfortune;
use crate::controller::consensus::register::Acceptor;
use crate::controller::tests::fixtures::{ballot, founded};
use crate::controller::tests::world::{A, B, RESOURCE, T, World, ms, used_replica};
use crate::controller::*;

/// B was off when A and the arbitrator decided to go on without it. Then the arbitrator is restored from a copy from
/// before that, which does not know of its last `starts` starts.
fn restored(seed: u64, starts: usize) -> World {
    let mut world = World::pair(seed);
    let copy = world.copy_store(T);
    for _ in 0..starts {
        world.kill(T);
        world.start(T);
        world.run(ms(1_500));
    }
    world.kill(B);
    world.run_until_only(ms(1_000), NodeId::A);
    world.run(ms(500));
    world.kill(T);
    world.put_store_back(T, copy);
    world.start(T);
    world
}

/// Scenario: then A dies and B is switched on. B must not get the guests, since its data are from before its removal.
#[test]
fn a_restored_arbitrator_gives_nothing_to_a_host_that_is_behind() {
    for (seed, starts) in [(1, 0), (2, 1), (3, 3)] {
        let mut world = restored(9_200 + seed, starts);
        world.run(ms(1_500));
        world.kill(A);
        world.restart(B);
        world.run(ms(10_000));
        assert_eq!(world.who_serves(), None, "{}", world.story());
        assert_eq!(world.view(B).in_sync, InSync::only(NodeId::A));
        world.restart(A);
        world.run_until(ms(5_000), |world| world.serves(A));
    }
}

/// Scenario: A is alive and serves alone, and only its links to B are cut when B is switched on.
#[test]
fn a_restored_arbitrator_lets_nobody_serve_beside_the_primary() {
    for (seed, starts) in [(1, 0), (2, 1), (3, 3)] {
        let mut world = restored(9_300 + seed, starts);
        world.run(ms(1_500));
        world.cut(A, B);
        world.restart(B);
        world.run(ms(10_000));
        assert_eq!(world.who_serves(), Some(A), "{}", world.story());
    }
}

/// Scenario: after a demotion by hand there is no Primary, and A, which knows that, only waits.
#[test]
fn a_restored_arbitrator_hears_of_a_hold_from_a_secondary() {
    let mut world = World::pair(94);
    let copy = world.copy_store(T);
    world.kill(B);
    world.run(ms(1_500));
    world.order(2, A, Command::Secondary);
    world.run(ms(500));
    assert!(world.view(A).held);
    world.kill(T);
    world.put_store_back(T, copy);
    world.start(T);
    world.run(ms(1_500));
    world.kill(A);
    world.restart(B);
    world.run(ms(10_000));
    assert_eq!(world.who_serves(), None, "{}", world.story());
    assert!(world.view(B).held);
}

/// Scenario: the hosts were off, too. A holds the newest view and does not serve. It asks the arbitrator what it knows
/// before it repeats anything to it: the arbitrator's promise must not shut out what A knows.
#[test]
fn a_restored_arbitrator_that_promised_first_is_told_all_the_same() {
    for turn in 0..10 {
        let mut world = World::pair(9_600 + turn);
        let copy = world.copy_store(T);
        world.kill(B);
        world.run(ms(1_500));
        world.order(2, A, Command::Secondary);
        world.run(ms(500));
        world.kill(T);
        world.kill(A);
        world.restart(A);
        world.run(ms(5_000 + 100 * turn));
        world.put_store_back(T, copy);
        world.start(T);
        world.run(ms(3_000));
        world.kill(A);
        world.restart(B);
        world.run(ms(10_000));
        assert_eq!(world.who_serves(), None, "{}", world.story());
    }
}

/// Scenario: then A, which heard its later starts, ignores it. Its machine runs and can be reached, so it must not be
/// called silent. After as many starts as it has forgotten it is heard again.
#[test]
fn a_restored_arbitrator_that_is_ignored_is_not_called_silent() {
    let mut world = restored(9_700, 2);
    world.run(ms(5_000));
    let arbitrator = world.node_snapshot(A).voters[T];
    assert!(!arbitrator.seen && arbitrator.from_copy, "{arbitrator:?}");
    for _ in 0..2 {
        world.kill(T);
        world.start(T);
    }
    world.run(ms(1_500));
    let arbitrator = world.node_snapshot(A).voters[T];
    assert!(arbitrator.seen && !arbitrator.from_copy, "{arbitrator:?}");
    world.kill(T);
    world.run(ms(5_000));
    let arbitrator = world.node_snapshot(A).voters[T];
    assert!(!arbitrator.seen && !arbitrator.from_copy, "{arbitrator:?}");
}

/// Scenario: nobody who knew the newest view was alive, so B has taken over by another view of the same number. A
/// returns. It has to believe what the voters hold, or it would for ever take its own copy for the only one that
/// counts.
#[test]
fn a_view_that_the_voters_have_replaced_is_forgotten() {
    let own = founded();
    let theirs = View {
        primary: NodeId::B,
        in_sync: InSync::only(NodeId::B),
        ..own
    };
    let record = VoterRecord {
        acceptor: Acceptor {
            promised: ballot(4, 0),
            accepted: Some((ballot(4, 0), own)),
        },
        committed: Some(own),
        up: true,
        ..VoterRecord::default()
    };
    let settings = ControllerSettings {
        node: NodeId::A,
        cluster: 1,
        voter: VoterId(1),
        boot_id: 1,
        incarnation: 2,
        timing: Timing::FAST,
        answered: Timing::FAST,
        has_arbitrator: true,
        starting_until: Instant::ZERO,
        seed: 1,
        configured: vec![Configured::usual(RESOURCE)],
        stored: vec![(RESOURCE, record)],
    };
    let now = Instant::ZERO.plus(ms(1_000));
    let mut controller = Controller::new(settings, now).unwrap();
    let mut out = Vec::new();
    let attached = Input::Engine {
        resource: RESOURCE,
        report: EngineReport::Replica(used_replica(A)),
    };
    controller.handle(now, attached, &mut out);
    let sent = out.iter().filter_map(|action| match action {
        Action::Send { datagram, .. } => Some(&datagram.parts),
        _ => None,
    });
    let asked = sent.flatten().find_map(|part| match part {
        Part::Prepare { ballot, .. } => Some(*ballot),
        _ => None,
    });
    let round = asked.expect("A wants to serve again");
    for (from, voter) in [(NodeId::B, 2), (NodeId::ARBITRATOR, 3)] {
        let header = Header {
            version: Versions::OURS.newest,
            speaks: Versions::OURS,
            cluster: 1,
            from,
            to: NodeId::A,
            boot_id: 1,
            voter: VoterId(voter),
            incarnation: 1,
            seq: 1,
        };
        let parts = vec![Part::Promise {
            resource: RESOURCE,
            ballot: round,
            accepted: Some((ballot(4, 1), theirs)),
        }];
        let datagram = Datagram { header, parts };
        controller.handle(now, Input::Received { path: 0, datagram }, &mut out);
    }
    let known = controller.snapshot(now, RESOURCE).unwrap().view;
    assert_eq!(known, Some(theirs));
    assert!(out.iter().any(|action| matches!(
        action,
        Action::Engine { command: EngineCommand::Learned(view), .. } if *view == theirs
    )));
}

/// Scenario: the same among many other faults, whatever was decided since the copy was made. Once all nodes could talk
/// for a few seconds, the arbitrator is as good as any: the world checks which node serves, and with which data.
#[test]
fn whatever_it_forgot_a_restored_arbitrator_is_told_in_time() {
    for seed in 0..SEEDS {
        let mut world = World::new(9_500 + seed, Timing::FAST, true);
        world.found(A);
        let mut chaos = Random::new(u128::from(seed));
        let mut dead = [false; 3];
        let copied_after = chaos.next_u64() % 8;
        let mut copy = world.copy_store(T);
        for step in 0..8 {
            misfortune(&mut world, &mut chaos, &mut dead, step);
            if step == copied_after {
                copy = world.copy_store(T);
            }
        }
        if !dead[T] {
            world.kill(T);
        }
        world.put_store_back(T, copy);
        world.heal();
        for node in [A, B, T] {
            if dead[node] || node == T {
                world.restart(node);
            }
        }
        world.run(ms(3_000));
        dead = [false; 3];
        for step in 8..20 {
            misfortune(&mut world, &mut chaos, &mut dead, step);
        }
    }
}

/// 300 take a minute when optimised.
const SEEDS: u64 = 10;
