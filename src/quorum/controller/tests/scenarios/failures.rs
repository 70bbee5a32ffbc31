//! Tests the basic cases of failover: the first promotion (*founding*), dead nodes, network partitions, restarts,
//! failed disks and operators' commands, and which node serves after each.
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::{InSync, NodeId, ReplicaFacts, ViewCause, ViewNumber};

use crate::controller::tests::world::{A, B, T, Weather, World, lost_its_cache, ms, used_replica};
use crate::controller::*;

const NODE_A: NodeId = NodeId::A;
const NODE_B: NodeId = NodeId::B;

// ---- founding ----

#[test]
fn a_new_resource_is_founded_by_the_first_primary_and_both_get_in_sync() {
    let world = World::pair(1);
    let view = world.view(A);
    assert_eq!(view.primary, NODE_A);
    assert_eq!(view.size_blocks, 100, "the smaller disk counts");
    assert!(
        view.voters.0.iter().all(Option::is_some),
        "all voters were met"
    );
    assert!(world.serves(A) && !world.serves(B));
    assert_eq!(world.view(B), view, "the Secondary learned it");
}

#[test]
fn a_peer_that_may_have_other_volumes_does_not_make_the_resource_smaller() {
    let mut world = World::new(5, Timing::FAST, true);
    world.configured = Configured {
        // What the peer has ends within the last of its volumes.
        blocks_min: 51,
        ..world.configured
    };
    world.configure(B, vec![world.configured]);
    world.up(A);
    world.up(B);
    world.run(ms(500));
    world.order(1, B, Command::Primary);
    world.run(ms(2_000));
    assert_eq!(world.view(B).size_blocks, 101, "{}", world.story());
}

#[test]
fn without_the_peer_a_resource_is_founded_alone_and_the_third_voter_is_added_later() {
    let mut world = World::of(2, Timing::FAST, true, &[A, T]);
    world.up(A);
    world.order(1, A, Command::Primary);
    world.run(ms(2_000));
    assert!(world.serves(A));
    assert_eq!(world.view(A).voters.0[1], None);
    world.start(B);
    world.run(ms(1_000));
    assert!(world.view(A).voters.0[1].is_some(), "{:?}", world.view(A));
}

#[test]
fn a_founder_records_its_own_vote_although_stores_are_slow() {
    for seed in 0..8 {
        let mut world = World::new(seed, Timing::FAST, true);
        world.up(A);
        world.up(B);
        world.run(ms(500));
        world.weather.store = ms(400);
        world.order(1, A, Command::Primary);
        world.run(ms(4_000));
        assert!(world.view(A).voters.0[A].is_some(), "seed {seed}");
    }
}

#[test]
fn one_voter_alone_founds_nothing() {
    let mut world = World::new(3, Timing::FAST, true);
    world.kill(B);
    world.kill(T);
    world.up(A);
    world.order_within(1, A, Command::Primary, ms(3_000));
    world.run(ms(4_000));
    assert_eq!(world.blockers(1), [Blocker::NoQuorum { seen: 1 }]);
    assert!(!world.active(A));
}

#[test]
fn a_used_replica_without_a_register_is_not_founded_anew() {
    let mut world = World::new(4, Timing::FAST, true);
    world.up(A);
    let used = used_replica(A);
    world.report_facts(A, used);
    world.order(1, A, Command::Primary);
    world.run(ms(10));
    assert_eq!(world.blockers(1), [Blocker::NotBlank]);
}

/// Scenario: B's disk fails before the first `primary`, and works again. Nothing of the resource can be on it.
#[test]
fn a_resource_can_begin_although_a_new_replica_has_failed() {
    for founder in [A, B] {
        let mut world = World::new(6, Timing::FAST, true);
        (world.idle, world.data_cut) = (true, true);
        world.up(A);
        world.up(B);
        let failed = ReplicaFacts {
            eligible: false,
            failed_new: true,
            ..used_replica(B)
        };
        world.report_facts(B, failed);
        world.run(ms(500));
        world.order(1, founder, Command::Primary);
        world.run_until(ms(3_000), |world| world.serves(founder));
        world.run(ms(500));
        // B dies before its metadata say that it is in use.
        world.kill(B);
        world.start(B);
        world.report_facts(B, failed);
        assert!(!world.snapshot(B).blockers.contains(&Blocker::Ineligible));
        world.run_until(ms(5_000), |world| world.serves(founder));
    }
}

#[test]
fn two_first_primaries_at_once_found_one_resource() {
    for seed in 0..20 {
        let mut world = World::new(seed, Timing::FAST, true);
        world.up(A);
        world.up(B);
        world.run(ms(300));
        world.order(1, A, Command::Primary);
        world.order(2, B, Command::Primary);
        world.run(ms(5_000));
        let won = [1, 2]
            .iter()
            .filter(|order| world.orders[order].is_ok())
            .count();
        assert_eq!(won, 1, "seed {seed}: {:?}", world.orders);
    }
}

// ---- failover ----

#[test]
fn the_primary_dies_and_the_peer_takes_over_after_its_grant() {
    let mut world = World::pair(10);
    let died = world.mark();
    world.kill(A);
    let took = world.run_until(ms(2_000), |world| world.serves(B));
    assert!(took >= 590, "not before the grant is over: {took} ms");
    assert!(took <= 800, "{took} ms");
    let view = world.view(B);
    assert_eq!((view.primary, view.in_sync), (NODE_B, InSync::only(NODE_B)));
    world.run(ms(100));
    assert!(world.first_ack_after_mark.unwrap() > died);
    // A returns as Secondary, and is added after a resync.
    world.restart(A);
    world.run_until(ms(3_000), |world| world.view(B).in_sync == InSync::BOTH);
    assert!(world.serves(B) && !world.active(A));
}

#[test]
fn the_peer_dies_and_guests_wait_no_longer_than_the_suspicion() {
    let mut world = World::pair(11);
    let died = world.mark();
    world.kill(B);
    world.run(ms(1_000));
    let stall = world.first_ack_after_mark.unwrap() - died;
    assert!(stall <= 300, "{stall} ms");
    assert_eq!(world.view(A).in_sync, InSync::only(NODE_A));
    let lapsed = world
        .events
        .iter()
        .any(|(_, event)| matches!(event, ControllerEvent::LeaseLapsed { .. }));
    assert!(!lapsed, "the Remove committed before the lease ended");
}

#[test]
fn losing_the_arbitrator_changes_nothing() {
    let mut world = World::pair(12);
    world.kill(T);
    let before = world.acked;
    world.run(ms(5_000));
    assert!(world.serves(A) && world.acked > before + 4_000);
    assert_eq!(world.node_snapshot(A).voters_seen, 2);
    assert!(world.node_snapshot(A).quorum);
}

#[test]
fn a_solo_primary_goes_on_when_everyone_else_is_gone() {
    let mut world = World::pair(13);
    world.kill(B);
    world.run(ms(1_000));
    world.kill(T);
    let before = world.acked;
    world.run(ms(3_000));
    assert!(world.acked > before + 2_900);
    // After a restart it needs one other voter.
    world.kill(A);
    world.restart(A);
    world.run(ms(3_000));
    assert!(!world.active(A));
    world.restart(T);
    world.run_until(ms(2_000), |world| world.serves(A));
}

#[test]
fn a_killed_primary_that_is_back_before_the_lease_ends_serves_again() {
    let mut world = World::pair(14);
    world.kill(A);
    world.run(ms(100));
    world.restart(A);
    let took = world.run_until(ms(1_000), |world| world.serves(A));
    assert!(took < 300, "{took} ms");
    assert_eq!(world.view(A).cause, ViewCause::Recovered);
    world.run(ms(2_000));
    assert!(world.serves(A));
    assert_eq!(world.view(A).in_sync, InSync::BOTH);
}

#[test]
fn a_primary_cut_off_from_both_stops_and_becomes_secondary_when_healed() {
    let mut world = World::pair(15);
    world.cut(A, B);
    world.cut(A, T);
    let stopped = world.run_until(ms(1_000), |world| !world.serves(A));
    assert!(stopped <= 520, "{stopped} ms");
    world.run_until(ms(1_000), |world| world.serves(B));
    world.run(ms(3_000));
    world.heal();
    world.run_until(ms(5_000), |world| world.view(B).in_sync == InSync::BOTH);
    assert!(world.serves(B) && !world.active(A));
}

#[test]
fn a_cut_between_the_hosts_alone_moves_nothing() {
    let mut world = World::pair(16);
    world.cut(A, B);
    world.run(ms(5_000));
    assert!(world.serves(A) && !world.active(B));
    assert_eq!(world.view(A).in_sync, InSync::only(NODE_A));
    // B learns from the arbitrator that it was left out, and does not try again.
    assert_eq!(world.view(B).in_sync, InSync::only(NODE_A));
    world.heal();
    world.run_until(ms(3_000), |world| world.view(A).in_sync == InSync::BOTH);
}

#[test]
fn a_one_way_link_counts_as_down() {
    for (from, to) in [(A, B), (B, A)] {
        let mut world = World::pair(17);
        world.cut_one_way(from, to);
        world.run(ms(3_000));
        assert!(world.serves(A), "{from}->{to}");
        assert_eq!(world.view(A).in_sync, InSync::only(NODE_A));
    }
}

#[test]
fn everything_cut_leaves_nobody_serving_and_heals_by_itself() {
    let mut world = World::pair(18);
    world.kill(T);
    world.run(ms(500));
    world.cut(A, B);
    world.run(ms(3_000));
    assert_eq!(world.who_serves(), None);
    world.heal();
    world.run_until(ms(3_000), |world| world.who_serves().is_some());
    world.run_until(ms(3_000), |world| {
        world.view(A).in_sync == InSync::BOTH || world.view(B).in_sync == InSync::BOTH
    });
}

#[test]
fn a_broken_data_link_alone_removes_the_peer_and_keeps_the_primary() {
    let mut world = World::pair(19);
    world.data_cut = true;
    let began = world.mark();
    world.run(ms(3_000));
    let stall = world.first_ack_after_mark.unwrap() - began;
    assert!(stall <= 1_200, "{stall} ms");
    assert!(world.serves(A));
    world.heal();
    world.run_until(ms(3_000), |world| world.view(A).in_sync == InSync::BOTH);
}

#[test]
fn a_frozen_primary_finds_its_successor_when_it_thaws() {
    let mut world = World::pair(20);
    world.pause(A, true);
    world.run(ms(2_000));
    assert!(world.serves(B));
    world.pause(A, false);
    world.run_until(ms(3_000), |world| !world.active(A));
    world.run_until(ms(3_000), |world| world.view(B).in_sync == InSync::BOTH);
    assert!(world.serves(B));
}

// ---- cold starts ----

#[test]
fn after_a_total_loss_the_primary_of_record_serves_again_whatever_the_order_of_starts() {
    for (first, second) in [(A, B), (B, A)] {
        let mut world = World::pair(30);
        world.kill_all();
        world.run(ms(1_000));
        world.restart(T);
        world.restart(first);
        world.run(ms(200));
        world.restart(second);
        world.run_until(ms(3_000), |world| world.serves(A));
        world.run(ms(3_000));
        assert!(world.serves(A));
        assert_eq!(world.view(A).in_sync, InSync::BOTH);
    }
}

#[test]
fn after_a_total_loss_the_survivor_serves_after_the_boot_wait() {
    let mut world = World::pair(31);
    world.kill_all();
    world.restart(T);
    world.restart(B);
    let took = world.run_until(ms(3_000), |world| world.serves(B));
    assert!((640..900).contains(&took), "{took} ms");
}

#[test]
fn a_replica_left_out_does_not_serve_after_the_other_died() {
    let mut world = World::pair(32);
    world.kill(B);
    world.run(ms(1_000));
    world.kill(A);
    world.restart(B);
    world.run(ms(5_000));
    assert!(!world.active(B));
    world.order(5, B, Command::Primary);
    world.run(ms(100));
    assert!(matches!(world.blockers(5), [Blocker::NotInSync { .. }, ..]));
    world.restart(A);
    world.run_until(ms(2_000), |world| world.serves(A));
}

#[test]
fn a_host_that_lost_its_cache_lets_the_peer_that_kept_it_take_over() {
    let mut world = World::pair(33);
    world.kill(A);
    world.run(ms(50));
    world.start(A);
    let lost = lost_its_cache(A);
    world.report_facts(A, lost);
    world.run_until(ms(2_000), |world| world.serves(B));
    assert!(!world.view(B).lossy);
}

#[test]
fn a_host_that_lost_its_cache_serves_marked_lossy_if_the_peer_stays_away() {
    let mut world = World::pair(34);
    world.kill(A);
    world.kill(B);
    world.run(ms(1_000));
    world.start(A);
    let lost = lost_its_cache(A);
    world.report_facts(A, lost);
    let took = world.run_until(ms(10_000), |world| world.serves(A));
    assert!(took > 5_000, "{took} ms");
    assert!(world.view(A).lossy);
}

#[test]
fn a_primary_with_an_unclean_log_serves_alone_until_the_resync_ends() {
    let mut world = World::pair(35);
    world.kill(A);
    world.run(ms(50));
    world.start(A);
    let unclean = ReplicaFacts {
        unclean: true,
        ..used_replica(A)
    };
    world.report_facts(A, unclean);
    world.run_until(ms(1_000), |world| world.view(A).cause == ViewCause::Removed);
    world.run_until(ms(1_000), |world| world.serves(A));
    world.run_until(ms(3_000), |world| world.view(A).in_sync == InSync::BOTH);
}

// ---- seals, vetoes, drains ----

#[test]
fn a_seal_survives_a_restart_and_refuses_the_ignorant_primary() {
    // B seals the view while no majority can commit its takeover, restarts, and must still refuse A's view.
    let mut world = World::pair(40);
    world.cut(A, B);
    world.cut(A, T);
    world.run_until(ms(1_000), |world| world.record(B).seal > ViewNumber::NONE);
    let seal = world.record(B).seal;
    world.kill(T);
    world.kill(B);
    world.heal();
    world.restart(B);
    world.run(ms(3_000));
    // A stepped down and recovered with B's vote: the way out of a seal (F18).
    assert!(world.serves(A) || world.serves(B));
    assert!(world.view(A).number > seal);
    assert_eq!(world.record(B).seal, seal);
}

#[test]
fn a_failed_drain_vetoes_the_takeover_and_the_primary_recovers() {
    let mut world = World::pair(41);
    world.break_drain(B);
    world.cut(A, B);
    world.cut(A, T);
    world.run(ms(2_000));
    assert!(!world.active(B));
    let vetoed =
        |(_, event): &(usize, ControllerEvent)| matches!(event, ControllerEvent::Vetoed { .. });
    assert_eq!(world.events.iter().filter(|event| vetoed(event)).count(), 1);
    world.heal();
    world.run_until(ms(3_000), |world| world.serves(A));
    let refused = |(_, event): &(usize, ControllerEvent)| {
        let reason = StepDownReason::Refused;
        matches!(event, ControllerEvent::SteppedDown { reason: r, .. } if *r == reason)
    };
    assert!(world.events.iter().any(refused));
}

#[test]
fn nothing_is_promised_while_the_voter_store_does_not_write() {
    let mut world = World::pair(42);
    world.break_store(T, true);
    world.kill(B);
    world.run(ms(1_500));
    assert!(!world.serves(A), "no majority could record the Remove");
    world.break_store(T, false);
    world.run_until(ms(3_000), |world| world.serves(A));
}

#[test]
fn a_slow_arbitrator_delays_a_failover_but_does_not_break_it() {
    let mut world = World::pair(43);
    world.weather.store = ms(2_000);
    world.kill(A);
    world.run_until(ms(15_000), |world| world.serves(B));
}

// ---- voters ----

#[test]
fn a_wiped_arbitrator_has_no_vote() {
    let mut world = World::pair(50);
    world.kill(T);
    world.wipe_store(T);
    world.start(T);
    world.run(ms(1_000));
    world.kill(A);
    world.run(ms(5_000));
    assert!(!world.active(B), "B and a stranger are no majority");
    world.restart(A);
    world.run_until(ms(3_000), |world| world.who_serves().is_some());
}

#[test]
fn without_an_arbitrator_nobody_takes_over() {
    let mut world = World::new(51, Timing::FAST, false);
    world.found(A);
    world.kill(A);
    world.run(ms(5_000));
    assert!(!world.active(B));
    world.order_within(7, B, Command::Primary, ms(1_000));
    world.run(ms(1_500));
    assert_eq!(world.blockers(7), [Blocker::NoQuorum { seen: 1 }]);
    world.restart(A);
    world.run_until(ms(2_000), |world| world.serves(A));
    world.kill(B);
    world.run(ms(2_000));
    assert!(!world.serves(A), "writes are held");
}

// ---- adding ----

#[test]
fn an_add_with_unknown_outcome_is_followed_by_a_remove() {
    let mut world = World::of(60, Timing::FAST, true, &[A, T]);
    world.up(A);
    world.order(1, A, Command::Primary);
    world.run(ms(1_500));
    world.start(B);
    world.up(B);
    // The Accept of the Add is sent, then no answer arrives, then B dies.
    world.run_until(ms(3_000), |world| {
        world.snapshot(A).proposal == Some(consensus::view::ProposalKind::Add)
    });
    world.cut(A, T);
    world.cut(A, B);
    world.run(ms(300));
    world.kill(B);
    world.heal();
    world.run_until(ms(3_000), |world| {
        world.view(A).cause == ViewCause::Removed && world.serves(A)
    });
    world.restart(B);
    world.run_until(ms(3_000), |world| world.view(A).in_sync == InSync::BOTH);
}

#[test]
fn a_primary_whose_disk_failed_leaves_and_never_removes_the_peer() {
    let mut world = World::pair(61);
    world.idle = true;
    world.report(A, EngineReport::DiskFailed);
    let view = world.view(A).number.next();
    world.report(A, EngineReport::LeavePrepared { view });
    world.run(ms(500));
    assert_eq!(world.view(A).in_sync, InSync::only(NODE_B));
    assert_eq!(world.view(A).primary, NODE_A);
    assert!(world.active(A));
    world.kill(B);
    world.run(ms(2_000));
    assert_eq!(
        world.view(A).in_sync,
        InSync::only(NODE_B),
        "no Remove of the only copy"
    );
}

#[test]
fn a_peer_that_went_down_in_order_is_removed_at_once() {
    let mut world = World::pair(62);
    let began = world.mark();
    world.order(8, B, Command::Down);
    world.run(ms(500));
    assert!(world.orders[&8].is_ok());
    assert_eq!(world.view(A).in_sync, InSync::only(NODE_A));
    let stall = world.first_ack_after_mark.unwrap() - began;
    assert!(stall < 150, "{stall} ms");
}

#[test]
fn a_peer_that_comes_up_is_added_once_although_it_said_a_moment_ago_that_it_was_down() {
    for seed in 0..20 {
        let mut world = World::new(seed, Timing::DEFAULT, true);
        world.up(A);
        world.order(1, A, Command::Primary);
        world.run(ms(3_000 + 13 * seed));
        let alone = world.view(A).number;
        world.up(B);
        world.run(ms(3_000));
        let both = world.view(A);
        assert_eq!(both.in_sync, InSync::BOTH, "seed {seed}: {both:?}");
        assert_eq!(both.number, alone.next(), "seed {seed}: {both:?}");
    }
}

#[test]
fn a_peer_that_answers_without_a_disk_is_removed() {
    // Its disk was detached, or missing when it came back: no other report would say so.
    let mut world = World::pair(63);
    world.idle = true;
    world.report(A, EngineReport::Connected { peer_replica: None });
    world.run_until(ms(200), |world| {
        world.view(A).in_sync == InSync::only(NODE_A)
    });
    assert!(world.active(A));
}

// ---- orders ----

#[test]
fn a_demotion_by_hand_holds_against_everything_automatic() {
    let mut world = World::pair(70);
    world.order(2, A, Command::Secondary);
    world.run(ms(500));
    assert!(world.orders[&2].is_ok(), "{:?}", world.orders);
    assert!(world.view(A).held);
    world.run(ms(5_000));
    assert_eq!(world.who_serves(), None);
    // Not even a restart of everything lifts it.
    world.kill_all();
    for node in [A, B, T] {
        world.restart(node);
    }
    world.run(ms(5_000));
    assert_eq!(world.who_serves(), None);
    world.order(3, A, Command::Secondary);
    world.order(4, A, Command::Primary);
    world.run_until(ms(1_000), |world| world.serves(A));
    assert!(matches!(world.orders[&3], Ok(Done { already: true, .. })));
}

#[test]
fn after_a_demotion_the_other_node_may_be_promoted_at_once() {
    let mut world = World::pair(71);
    world.order(2, A, Command::Secondary);
    world.run_until(ms(500), |world| world.orders.contains_key(&2));
    world.order(3, B, Command::Primary);
    let took = world.run_until(ms(1_000), |world| world.serves(B));
    assert!(took < 200, "no lease to wait for: {took} ms");
    assert_eq!(world.view(B).cause, ViewCause::Claimed);
    world.run_until(ms(3_000), |world| world.view(B).in_sync == InSync::BOTH);
}

#[test]
fn primary_is_refused_while_the_other_node_serves() {
    let mut world = World::pair(72);
    world.order(2, B, Command::Primary);
    // Its next beacon shows that it is still alive.
    let took = world.run_until(ms(100), |world| world.orders.contains_key(&2));
    assert!(took <= 52, "{took} ms");
    assert!(matches!(world.blockers(2), [Blocker::PeerActive { .. }]));
    world.order(3, A, Command::Primary);
    assert!(matches!(world.orders[&3], Ok(Done { already: true, .. })));
}

#[test]
fn primary_waits_for_a_dead_peers_lease() {
    // Also if it was heard as Primary a moment ago.
    for since_death in [0, 60, 300] {
        let mut world = World::pair(73);
        world.kill(A);
        world.run(ms(since_death));
        world.order(2, B, Command::Primary);
        assert!(!world.orders.contains_key(&2));
        world.run_until(ms(1_000), |world| world.orders.contains_key(&2));
        assert!(world.orders[&2].is_ok(), "{:?}", world.orders[&2]);
        assert!(world.serves(B));
    }
}

#[test]
fn down_demotes_first_and_up_ends_the_hold_on_the_primary_of_record() {
    let mut world = World::pair(74);
    world.order(2, A, Command::Down);
    world.run(ms(500));
    assert!(world.orders[&2].is_ok());
    assert!(world.view(B).held && !world.record(A).up);
    assert_eq!(world.who_serves(), None);
    world.order(3, A, Command::Up);
    world.run_until(ms(2_000), |world| world.serves(A));
    assert!(!world.view(A).held);
    world.order(4, A, Command::Up);
    assert!(matches!(world.orders[&4], Ok(Done { already: true, .. })));
}

#[test]
fn up_on_the_other_node_ends_no_hold() {
    let mut world = World::pair(75);
    world.order(2, A, Command::Secondary);
    world.order(3, B, Command::Down);
    world.run(ms(500));
    world.order(4, B, Command::Up);
    world.run(ms(3_000));
    assert_eq!(world.who_serves(), None);
    assert!(world.view(A).held);
}

#[test]
fn a_demotion_without_a_majority_is_refused_and_the_primary_serves_on() {
    let mut world = World::pair(76);
    world.kill(B);
    world.run(ms(1_000));
    world.kill(T);
    world.run(ms(5_000));
    for (id, order) in [(2, Command::Secondary), (3, Command::Down)] {
        world.order(id, A, order);
        let took = world.run_until(ms(5_000), |world| world.orders.contains_key(&id));
        assert!(took < 4_000, "there is nothing to wait for: {took} ms");
        assert_eq!(world.blockers(id), [Blocker::NoQuorum { seen: 1 }]);
        assert!(world.serves(A));
    }
}

#[test]
fn orders_for_nobody_and_orders_in_a_row_are_refused() {
    let mut world = World::new(77, Timing::FAST, true);
    world.order(1, T, Command::Primary);
    assert_eq!(world.orders[&1], Err(OrderRefusal::UnknownResource));
    world.order(2, A, Command::Primary);
    assert_eq!(world.blockers(2)[..2], [Blocker::NotUp, Blocker::NoReplica]);
    world.up(A);
    world.order(3, A, Command::Primary);
    world.order(4, A, Command::Primary);
    assert_eq!(world.orders[&4], Err(OrderRefusal::Busy));
    world.order(5, A, Command::Down);
    assert_eq!(world.orders[&3], Err(OrderRefusal::Superseded));
}

// ---- weather ----

#[test]
fn a_rough_network_costs_no_lease_and_no_failover() {
    let mut world = World::new(80, Timing::DEFAULT, true);
    world.found(A);
    world.weather = Weather::ROUGH;
    world.run(ms(60_000));
    assert!(world.serves(A));
    let step_downs = |(_, event): &&(usize, ControllerEvent)| {
        matches!(event, ControllerEvent::SteppedDown { .. })
    };
    assert_eq!(world.events.iter().filter(step_downs).count(), 0);
}

#[test]
fn an_idle_pair_says_little() {
    let mut world = World::new(81, Timing::DEFAULT, true);
    world.found(A);
    let before = world.datagrams;
    world.run(ms(10_000));
    // Five beacons and five answers a second each way, and one in two seconds to and from T each.
    let rate = (world.datagrams - before) / 10;
    assert!(rate <= 23, "{rate} datagrams a second");
}

#[test]
fn whatever_happens_one_node_serves_at_most_and_in_the_end_one_does() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed, Timing::FAST, true);
        world.found(A);
        if seed % 2 == 0 {
            world.weather = Weather::ROUGH;
        }
        let mut chaos = Random::new(u128::from(seed));
        let mut dead = [false; 3];
        for step in 0..25 {
            misfortune(&mut world, &mut chaos, &mut dead, step);
        }
        world.heal();
        world.weather = Weather::CALM;
        for node in [A, B, T] {
            if dead[node] {
                world.restart(node);
            }
        }
        world.run(ms(2_000));
        if world.view(A).held {
            let of_record = world.view(A).primary.index();
            world.order(1_000, of_record, Command::Primary);
        }
        let settled = |world: &World| {
            let in_sync = |node| world.view(node).in_sync == InSync::BOTH;
            world.who_serves().is_some_and(in_sync)
        };
        world.run_until(ms(10_000), settled);
        world.run(ms(2_000));
        assert!(settled(&world), "seed {seed} {}", world.story());
        let before = world.acked;
        world.run(ms(200));
        assert!(world.acked > before + 150, "seed {seed}");
        assert_eq!(
            world.view(A),
            world.view(B),
            "seed {seed} {}",
            world.story()
        );
    }
}

/// Enough to try every fault in every state a few times. 3,000 take two minutes when optimised.
const SEEDS: u64 = 20;

pub(super) fn misfortune(world: &mut World, chaos: &mut Random, dead: &mut [bool; 3], step: u64) {
    let node = usize::try_from(chaos.next_u64() % 3).unwrap();
    let mut paused = None;
    match chaos.next_u64() % 12 {
        0 | 1 if !dead[node] => {
            world.kill(node);
            dead[node] = true;
        }
        0..=3 => {
            if dead[node] {
                world.restart(node);
                dead[node] = false;
            }
        }
        4 => world.cut(node, (node + 1) % 3),
        5 => world.cut_one_way(node, (node + 2) % 3),
        6 => world.data_cut = true,
        7 if node != T && !dead[node] => {
            world.order_within(100 + step, node, Command::Secondary, ms(2_000));
        }
        8 if node != T && !dead[node] => {
            world.order_within(100 + step, node, Command::Primary, ms(2_000));
        }
        9 if !dead[node] => {
            world.pause(node, true);
            paused = Some(node);
        }
        _ => world.heal(),
    }
    world.run(chaos.below(ms(1_500)));
    if let Some(node) = paused {
        world.pause(node, false);
    }
}
