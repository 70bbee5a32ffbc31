//! Tests voters that have lost their durable store of votes, as after a reinstall: they have no vote until an operator
//! readmits or replaces them (R11 in docs/dev/rules.md).
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::{Failover, InSync, ViewNumber, VoterSet};

use crate::controller::tests::world::{A, B, T, Weather, World, lost_its_cache, ms, used_replica};
use crate::controller::*;

const ARBITRATOR: NodeId = NodeId::ARBITRATOR;

const KEPT: Blocker = Blocker::PeerKeptMore {
    ahead: false,
    keeper: Keeper::There,
};

/// Replaces the root disk of a node: its voter store is new, its replica is unchanged.
fn forget(world: &mut World, node: usize) {
    world.kill(node);
    world.wipe_store(node);
    world.start(node);
    if node != T {
        world.up(node);
    }
}

fn votes(world: &World, of: usize) -> VoterSet {
    world.view(of).voters
}

#[test]
fn an_arbitrator_with_a_new_store_votes_again_by_one_order() {
    let mut world = World::pair(300);
    forget(&mut world, T);
    world.run(ms(2_000));
    assert_eq!(votes(&world, A).0[T], Some(VoterId(102)), "not by itself");
    world.order(8, A, Command::ReadmitVoter(ARBITRATOR));
    world.run_until(ms(1_000), |world| world.orders.contains_key(&8));
    assert!(matches!(world.orders[&8], Ok(Done { already: false, .. })));
    assert_eq!(votes(&world, A).0[T], Some(VoterId(902)));
    // When repeated, the order has nothing to do. And the new vote counts:
    world.order(9, A, Command::ReadmitVoter(ARBITRATOR));
    world.run(ms(10));
    assert!(matches!(world.orders[&9], Ok(Done { already: true, .. })));
    world.kill(A);
    world.run_until(ms(3_000), |world| world.serves(B));
}

/// Both voters that are left must agree. One of them with the new voter is no majority.
#[test]
fn nobody_is_readmitted_by_one_voter() {
    let mut world = World::pair(301);
    forget(&mut world, T);
    world.kill(B);
    world.run(ms(2_000));
    world.order_within(8, A, Command::ReadmitVoter(ARBITRATOR), ms(1_000));
    world.run(ms(1_500));
    assert_eq!(world.blockers(8), [Blocker::OthersNeeded { gone: false }]);
    assert_eq!(votes(&world, A).0[T], Some(VoterId(102)));
    world.restart(B);
    world.order(9, A, Command::ReadmitVoter(ARBITRATOR));
    world.run_until(ms(3_000), |world| {
        votes(world, A).0[T] == Some(VoterId(902))
    });
}

/// Before it has a vote its grants are no lease: it may have sealed the view and forgotten that.
#[test]
fn a_data_node_with_a_new_store_is_in_sync_again_once_it_votes() {
    let mut world = World::pair(302);
    forget(&mut world, B);
    world.run_until(ms(2_000), |world| {
        world.serves(A) && world.view(A).in_sync == InSync::only(NodeId::A)
    });
    // It must not be added only to be removed again, not even while its last grant from before runs.
    let left_out = world.view(A).number;
    world.run(ms(2_000));
    assert_eq!(world.view(A).in_sync, InSync::only(NodeId::A));
    assert_eq!(world.view(A).number, left_out, "{}", world.story());
    world.order(8, A, Command::ReadmitVoter(NodeId::B));
    world.run_until(ms(3_000), |world| world.view(A).in_sync == InSync::BOTH);
    world.kill(A);
    world.run_until(ms(3_000), |world| world.serves(B));
}

/// The old Primary's own store is new. It serves by the votes of the others, and gives itself its vote back.
#[test]
fn a_primary_that_forgot_serves_what_is_its_own_and_votes_again() {
    let mut world = World::pair(303);
    world.kill(B);
    world.run_until_only(ms(2_000), NodeId::A);
    world.restart(B);
    world.cut(A, B);
    forget(&mut world, A);
    world.run(ms(1_000));
    world.heal();
    world.run_until(ms(5_000), |world| world.serves(A));
    assert_eq!(votes(&world, A).0[A], Some(VoterId(100)));
    world.order(8, A, Command::ReadmitVoter(NodeId::A));
    world.run_until(ms(3_000), |world| {
        votes(world, A).0[A] == Some(VoterId(900)) && world.view(A).in_sync == InSync::BOTH
    });
}

/// The machine was destroyed, and a new one comes in a week: it then gets the vote without another order.
#[test]
fn whoever_comes_in_place_of_a_voter_that_was_replaced_gets_its_vote() {
    let mut world = World::pair(304);
    world.order(7, A, Command::ReplaceVoter(ARBITRATOR));
    world.run(ms(10));
    assert_eq!(world.blockers(7), [Blocker::VoterAlive]);
    world.kill(T);
    world.run(ms(5_000));
    world.order(8, A, Command::ReadmitVoter(ARBITRATOR));
    world.order(9, A, Command::ReplaceVoter(ARBITRATOR));
    world.run(ms(500));
    assert_eq!(world.orders.get(&9), Some(&Err(OrderRefusal::Busy)));
    world.run_until(ms(31_000), |world| world.orders.contains_key(&8));
    assert_eq!(world.blockers(8), [Blocker::VoterSilent]);
    world.order(10, A, Command::ReplaceVoter(ARBITRATOR));
    world.run_until(ms(1_000), |world| world.orders.contains_key(&10));
    assert_eq!(votes(&world, A).0[T], None);
    world.wipe_store(T);
    world.start(T);
    world.run_until(ms(3_000), |world| {
        votes(world, A).0[T] == Some(VoterId(902))
    });
}

/// Scenario: the Primary's daemon starts again, which takes another view, while an arbitrator that is alive is named by
/// mistake. If that passed for replaced, a new machine would be put in its place, and have no vote.
#[test]
fn a_living_voter_is_not_replaced_by_any_other_decision() {
    let mut world = World::pair(327);
    world.kill(B);
    world.run_until_only(ms(2_000), NodeId::A);
    world.kill(A);
    world.restart(A);
    let before = world.view(A).number;
    world.order(8, A, Command::ReplaceVoter(ARBITRATOR));
    world.run_until(ms(5_000), |world| world.orders.contains_key(&8));
    assert_eq!(world.blockers(8), [Blocker::VoterAlive]);
    assert!(world.view(A).number > before, "{}", world.story());
    assert_eq!(votes(&world, A).0[T], Some(VoterId(102)));
}

/// Scenario: the arbitrator still boots, with the store that it always had, when an operator readmits it.
#[test]
fn a_voter_that_was_only_silent_is_readmitted_when_it_is_heard() {
    let mut world = World::pair(328);
    world.kill(T);
    world.run(ms(5_000));
    world.order(8, A, Command::ReadmitVoter(ARBITRATOR));
    world.run(ms(500));
    assert_eq!(world.orders.get(&8), None);
    world.restart(T);
    world.run_until(ms(3_000), |world| world.orders.contains_key(&8));
    assert!(matches!(world.orders[&8], Ok(Done { already: true, .. })));
}

/// Only a node that serves changes the votes, because its view was committed since it started.
#[test]
fn the_vote_of_a_held_resource_passes_on_once_somebody_serves() {
    let mut world = World::pair(305);
    world.order(7, A, Command::Secondary);
    world.run(ms(500));
    forget(&mut world, T);
    world.run(ms(2_000));
    let before = world.view(A);
    for (order, node) in [(8, A), (9, B)] {
        world.order(order, node, Command::ReadmitVoter(ARBITRATOR));
        world.run(ms(10));
        assert_eq!(world.blockers(order)[0], Blocker::NobodyServes);
    }
    world.run(ms(1_000));
    assert_eq!(world.view(A), before);
    world.order(10, A, Command::Primary);
    world.run_until(ms(2_000), |world| world.serves(A));
    world.order(11, A, Command::ReadmitVoter(ARBITRATOR));
    world.run_until(ms(2_000), |world| world.orders.contains_key(&11));
    assert!(world.orders[&11].is_ok(), "{:?}", world.orders[&11]);
    assert_eq!(votes(&world, A).0[T], Some(VoterId(902)));
}

/// Two of three voters are lost or have new stores, and the third one holds no data. Only a forced promotion helps,
/// and it does.
#[test]
fn a_node_that_forgot_beside_a_dead_peer_is_promoted_by_force_alone() {
    let mut world = World::pair(306);
    world.kill(A);
    forget(&mut world, B);
    world.run(ms(5_000));
    assert!(!world.active(B), "it has no vote");
    assert_eq!(world.why(B).first_blocker(), Some(Blocker::NoVote));
    world.order(8, B, Command::Force);
    world.run_until(ms(5_000), |world| world.serves(B));
    world.run_until(ms(3_000), |world| votes(world, B).needed() == 2);
}

/// Scenario: the Primary's host lost power, and the writes in the cache of its disk. The peer has them, but lost its
/// root disk. Each waits for the other one, until an operator forces the peer.
#[test]
fn a_peer_that_kept_more_but_has_no_vote_serves_by_force_and_votes_again() {
    let mut world = World::pair(307);
    world.kill(A);
    forget(&mut world, B);
    world.start(A);
    world.report_facts(A, lost_its_cache(A));
    world.run(ms(3_000));
    assert!(!world.active(A) && !world.active(B));
    assert_eq!(world.why(A).first_blocker(), Some(KEPT));
    world.order_within(8, A, Command::ReadmitVoter(NodeId::B), ms(1_000));
    world.run(ms(1_500));
    assert_eq!(world.blockers(8), [Blocker::NobodyServes, KEPT]);
    world.order(9, B, Command::Force);
    world.run_until(ms(5_000), |world| world.serves(B));
    world.order(10, B, Command::ReadmitVoter(NodeId::B));
    world.run_until(ms(5_000), |world| {
        votes(world, B).0[B] == Some(VoterId(901))
    });
}

/// Scenario: the disk of the last Primary was exchanged while it was down, and its peer lost its root disk. The two
/// orders that `status` names are enough.
#[test]
fn a_peer_without_a_vote_serves_once_the_primary_with_another_disk_is_demoted() {
    let mut world = World::pair(326);
    world.kill(A);
    forget(&mut world, B);
    world.start(A);
    world.renew_disk(A);
    world.run(ms(5_000));
    assert!(!world.active(A) && !world.active(B));
    assert_eq!(world.why(A).first_blocker(), Some(Blocker::WrongReplica));
    assert_eq!(world.why(B).first_blocker(), Some(Blocker::NoVote));
    world.order(8, A, Command::Secondary);
    world.run_until(ms(2_000), |world| world.orders.contains_key(&8));
    assert!(world.orders[&8].is_ok(), "{:?}", world.orders[&8]);
    world.run(ms(100));
    world.order(9, B, Command::Primary);
    world.run_until(ms(3_000), |world| world.serves(B));
    world.order(10, B, Command::ReadmitVoter(NodeId::B));
    world.run_until(ms(5_000), |world| {
        votes(world, B).0[B] == Some(VoterId(901))
    });
}

/// Whatever is lost and whichever node dies in between: there is one Primary with every acknowledged write, and in
/// the end three votes.
#[test]
fn voters_are_replaced_in_rough_weather() {
    for seed in 0..24 {
        let mut world = World::pair(30_700 + seed);
        world.weather = Weather::ROUGH;
        let lost = usize::try_from(seed % 3).unwrap();
        forget(&mut world, lost);
        world.run(ms(200 * (seed / 3)));
        let voter = NodeId::ALL[lost];
        for node in [A, B] {
            world.order_within(
                8 + node as u64,
                node,
                Command::ReadmitVoter(voter),
                ms(2_000),
            );
        }
        world.run(ms(20 * seed));
        let victim = usize::try_from(seed / 3 % 3).unwrap();
        world.kill(victim);
        world.run(ms(1_500));
        world.restart(victim);
        let whole = |world: &World| {
            world.who_serves().is_some_and(|primary| {
                let view = world.view(primary);
                let has_votes = view.voters.0[lost] == Some(VoterId(900 + lost as u128));
                has_votes && view.in_sync == InSync::BOTH
            })
        };
        // An order may have died with its node: it is given again.
        for order in 20..32 {
            world.run_until(ms(20_000), |world| world.who_serves().is_some());
            let primary = world.who_serves().unwrap();
            world.order_within(order, primary, Command::ReadmitVoter(voter), ms(2_000));
            world.run(ms(2_500));
            if whole(&world) {
                break;
            }
        }
        assert!(whole(&world), "seed {seed}{}", world.story());
    }
}

/// Scenario: the arbitrator comes back while it is being replaced. Its promise shows that it is alive, even if that
/// arrives before its first beacon.
#[test]
fn a_voter_that_returns_meanwhile_is_not_dismissed() {
    for seed in 0..30 {
        let mut world = World::pair(30_800 + seed);
        world.kill(T);
        world.run(ms(5_000));
        world.restart(T);
        world.run(ms(seed % 10));
        world.order_within(8, A, Command::ReplaceVoter(ARBITRATOR), ms(1_000));
        world.run_until(ms(1_500), |world| {
            assert!(
                votes(world, A).0[T].is_some(),
                "seed {seed}{}",
                world.story()
            );
            world.orders.contains_key(&8)
        });
        assert!(world.orders[&8].is_err(), "seed {seed}");
    }
}

/// A node with a new store hears of the newest view only by the arbitrator's promise. The operator did not know of
/// that view, and is asked again.
#[test]
fn a_force_without_a_vote_does_not_overrule_what_the_arbitrator_tells_of() {
    let mut world = World::pair(309);
    forget(&mut world, B);
    world.run(ms(2_000));
    world.cut(A, B);
    world.order(7, A, Command::Secondary);
    let accepted = |world: &World| world.record(T).newest().map(|view| view.number);
    let known = world.view(B).number;
    world.run_until(ms(2_000), |world| accepted(world) > Some(known));
    world.kill(A);
    world.run(ms(2_000));
    assert_eq!(
        world.view(B).number,
        known,
        "nobody told that it is committed"
    );
    world.order(8, B, Command::Force);
    world.run_until(ms(3_000), |world| world.orders.contains_key(&8));
    let newest = accepted(&world).unwrap();
    assert_eq!(world.blockers(8), [Blocker::ViewMoved { view: newest }]);
    assert!(!world.active(B));
    // Now the operator was told.
    world.order(9, B, Command::Force);
    world.run_until(ms(3_000), |world| world.serves(B));
}

/// Two voters are recorded, and one loses its store. No other voter is left to agree, and guests wait until an
/// operator forces this node.
#[test]
fn without_an_arbitrator_a_lost_voter_is_overruled_by_force() {
    let mut world = World::new(310, Timing::FAST, false);
    world.up(A);
    world.up(B);
    world.found(A);
    world.run_until(ms(5_000), |world| world.view(A).in_sync == InSync::BOTH);
    forget(&mut world, B);
    world.run(ms(3_000));
    assert!(!world.serves(A), "what B grants is no lease");
    world.order(8, A, Command::ReadmitVoter(NodeId::B));
    world.run(ms(100));
    assert_eq!(world.blockers(8), [Blocker::OthersNeeded { gone: true }]);
    world.order(9, A, Command::Force);
    world.run_until(ms(5_000), |world| world.serves(A));
    world.run_until(ms(5_000), |world| {
        votes(world, A).0[B] == Some(VoterId(901))
    });
}

/// Scenario: A serves alone. B's host is replaced, and so is the arbitrator's disk. A can serve without them, but no
/// majority is left that could ever add a second copy.
#[test]
fn a_primary_alone_among_new_voters_begins_again_by_force() {
    let mut world = World::pair(321);
    world.kill(B);
    world.run_until_only(ms(2_000), NodeId::A);
    world.order(7, A, Command::Force);
    world.run(ms(10));
    assert!(matches!(world.orders[&7], Ok(Done { already: true, .. })));
    world.wipe_store(B);
    world.start(B);
    world.up(B);
    forget(&mut world, T);
    world.run(ms(2_000));
    assert!(world.serves(A));
    world.order_within(8, A, Command::ReadmitVoter(NodeId::B), ms(1_000));
    world.run(ms(1_500));
    assert_eq!(world.blockers(8), [Blocker::OthersNeeded { gone: false }]);
    world.order(9, A, Command::Force);
    world.run_until(ms(5_000), |world| world.view(A).forced && world.serves(A));
    world.forget_lineage(B);
    world.run_until(ms(5_000), |world| {
        let has_votes = votes(world, A).0.iter().flatten().count() == 3;
        has_votes && world.view(A).in_sync == InSync::BOTH
    });
}

/// Scenario: the arbitrator's store was lost and nobody readmitted it; then the Primary dies. Two voters answer, but
/// one of them has no vote. This is reported as it is, and a forced promotion is enough.
#[test]
fn who_is_left_with_a_stranger_is_no_majority_and_may_be_forced() {
    let mut world = World::pair(320);
    forget(&mut world, T);
    world.run(ms(2_000));
    assert!(matches!(
        world.fate(B, A),
        Fate::NobodyServes { blockers } if blockers == [Blocker::NoQuorum { seen: 1 }]
    ));
    assert!(matches!(world.fate(A, B), Fate::Held { .. }));
    world.kill(A);
    world.run(ms(3_000));
    assert!(!world.active(B) && !world.snapshot(B).may_promote);
    world.order_within(8, B, Command::Primary, ms(500));
    world.run(ms(600));
    assert_eq!(world.blockers(8), [Blocker::NoQuorum { seen: 1 }]);
    let old = world.view(B).data_generation;
    world.order(9, B, Command::Force);
    let took = world.run_until(ms(3_000), |world| world.serves(B));
    assert!(took >= 590, "as long as a takeover waits: {took} ms");
    assert_ne!(world.view(B).data_generation, old);
    // Both other voters get their votes again.
    world.restart(A);
    world.run_until(ms(5_000), |world| {
        world.view(B).voters.0.iter().flatten().count() == 3
    });
    assert!(world.serves(B) && !world.active(A));
}

/// Under manual failover, the Primary's whole host was restored from a backup, and its voter store deleted, as the
/// manual says. Its peer has everything.
fn primary_from_a_backup(seed: u64) -> World {
    let mut world = World::of(seed, Timing::FAST, true, &[]);
    world.configured.failover = Failover::Manual;
    for node in [A, B, T] {
        world.start(node);
    }
    world.found(A);
    world.kill(A);
    world.wipe_store(A);
    world.start(A);
    world.order(7, A, Command::Up);
    world.run(ms(30));
    let restored = ReplicaFacts {
        unvouched: Some(ViewNumber::NONE),
        ..used_replica(A)
    };
    world.report_facts(A, restored);
    world
}

#[test]
fn a_primary_from_a_backup_lets_its_peer_go_first() {
    let mut world = primary_from_a_backup(322);
    world.run(ms(20_000));
    assert!(!world.active(A) && !world.active(B));
    let newer = Blocker::PeerKeptMore {
        ahead: false,
        keeper: Keeper::Newer,
    };
    assert_eq!(world.why(A).first_blocker(), Some(newer));
    world.order(8, B, Command::Primary);
    world.run_until(ms(3_000), |world| world.serves(B));
}

/// Both hosts lost power, too. What was in the peer's cache was not flushed, but old data may lack anything.
#[test]
fn a_primary_from_a_backup_is_older_than_a_peer_that_lost_its_cache() {
    let mut world = primary_from_a_backup(325);
    let restored = ReplicaFacts {
        unvouched: Some(ViewNumber::NONE),
        ..lost_its_cache(A)
    };
    world.report_facts(A, restored);
    world.report_facts(B, lost_its_cache(B));
    world.run(ms(20_000));
    assert!(!world.active(A) && !world.active(B));
    world.order(8, B, Command::Primary);
    world.run_until(ms(3_000), |world| world.serves(B));
}

/// Only its root disk was lost: its replica was closed in order, in the newest view.
#[test]
fn a_primary_with_a_new_root_disk_serves_again_by_itself() {
    let mut world = primary_from_a_backup(324);
    let closed = ReplicaFacts {
        unvouched: Some(world.view(B).number),
        ..used_replica(A)
    };
    world.report_facts(A, closed);
    world.run_until(ms(5_000), |world| world.active(A));
}

/// Its data may be old, but nobody has newer data.
#[test]
fn a_primary_from_a_backup_does_not_wait_for_ever() {
    let mut world = primary_from_a_backup(323);
    world.kill(B);
    world.run(ms(20_000));
    let alone = Blocker::NoQuorum { seen: 1 };
    assert_eq!(world.why(A).first_blocker(), Some(alone));
}
