//! Tests recovery from interrupted steps: a node dies before it can report a decision, or a replication engine aborts a
//! change that it was preparing. Each case must resolve without an operator.
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::{Failover, InSync, NodeId, View, ViewCause, ViewNumber};

use crate::controller::consensus::view::ProposalKind;
use crate::controller::tests::fixtures::ballot;
use crate::controller::tests::world::{A, B, T, Weather, World, lost_its_cache, ms, used_replica};
use crate::controller::*;

/// A serves alone; B has just come back, and the engines prepare to add it.
fn being_added(seed: u64) -> World {
    let mut world = World::pair(seed);
    world.kill(B);
    world.run_until_only(ms(1_000), NodeId::A);
    world.restart(B);
    world.run_until(ms(3_000), World::add_is_begun);
    world
}

#[test]
fn a_view_decided_for_a_node_that_nobody_told_is_found_by_it() {
    let mut world = being_added(70);
    // The Accept of the Add reaches only the arbitrator; then A dies and does not return.
    world.run_until(ms(2_000), |world| {
        world.snapshot(A).proposal == Some(ProposalKind::Add)
    });
    world.cut(A, B);
    world.run_until(ms(1_000), |world| world.view(A).in_sync == InSync::BOTH);
    assert_eq!(world.view(B).in_sync, InSync::only(NodeId::A));
    world.kill(A);
    world.heal();
    world.run_until(ms(4_000), |world| world.serves(B));
}

#[test]
fn a_view_that_only_the_arbitrator_can_prove_is_found_after_a_restart() {
    let mut world = being_added(71);
    world.run_until(ms(2_000), |world| {
        world.snapshot(A).proposal == Some(ProposalKind::Add)
    });
    world.cut(A, B);
    world.run_until(ms(1_000), |world| world.view(A).in_sync == InSync::BOTH);
    world.kill(A);
    world.kill(B);
    world.heal();
    world.restart(B);
    world.run_until(ms(4_000), |world| world.serves(B));
}

/// Scenario: after a demotion by hand both hosts were off. The first one is up alone and gets the order `up`. Before
/// any other voter is there to record that, another order is given and refused.
#[test]
fn an_up_that_no_majority_heard_yet_is_ended_only_by_its_contrary() {
    for (contrary, serves) in [(false, true), (true, false)] {
        let mut world = World::pair(73);
        world.order(2, A, Command::Secondary);
        world.run_until(ms(1_000), |world| world.view(A).held);
        world.kill(B);
        world.kill(T);
        world.run(ms(5_000));
        world.order(3, A, Command::Up);
        world.run_until(ms(1_000), |world| world.orders.contains_key(&3));
        let next = match contrary {
            true => Command::Secondary,
            false => Command::ReadmitVoter(NodeId::ARBITRATOR),
        };
        world.order_within(4, A, next, ms(300));
        world.run_until(ms(1_000), |world| world.orders.contains_key(&4));
        assert_eq!(world.orders[&4].is_ok(), contrary);
        world.restart(B);
        world.run(ms(5_000));
        assert_eq!(world.serves(A), serves);
    }
}

/// Scenario: the root disk has no room for the record of a new resource, so `up` is given up. The next order is under
/// way when there is room again.
#[test]
fn a_record_written_after_its_order_was_given_up_ends_no_other_order() {
    let mut world = World::new(88, Timing::FAST, true);
    world.break_store(A, true);
    world.order_within(1, A, Command::Up, ms(300));
    world.run_until(ms(1_000), |world| world.orders.contains_key(&1));
    assert_eq!(world.undecided(1), [Blocker::StoreSlow]);
    world.attach(A);
    world.order(2, A, Command::Primary);
    world.run(ms(100));
    assert!(!world.orders.contains_key(&2), "{:?}", world.orders);
    world.break_store(A, false);
    world.run_until(ms(5_000), |world| world.orders.contains_key(&2));
    let story = world.story();
    assert!(world.orders[&2].is_ok() && world.active(A), "{story}");
}

/// Scenario: the root disk has no room for the record, so the order is given up, and given again. It must not pass for
/// done already: after a restart this node would not know of it.
#[test]
fn an_up_or_down_that_is_not_recorded_yet_is_not_done_already() {
    let mut world = World::new(91, Timing::FAST, true);
    for (first, what) in [(1, Command::Up), (4, Command::Down)] {
        world.break_store(A, true);
        for order in [first, first + 1] {
            world.order_within(order, A, what, ms(300));
            world.run_until(ms(1_000), |world| world.orders.contains_key(&order));
            assert_eq!(world.undecided(order), [Blocker::StoreSlow]);
        }
        world.break_store(A, false);
        let last = first + 2;
        world.order(last, A, what);
        world.run_until(ms(5_000), |world| world.orders.contains_key(&last));
        assert!(world.orders[&last].is_ok(), "{}", world.story());
    }
}

/// Scenario: B's host failed, and A died when only its own voter had accepted that A takes over. B came back without
/// its last view on its disk, and finished that view once more with the arbitrator. Then B is lost, and A returns. What
/// A wanted followed from its own takeover, which the voters refuse for ever.
#[test]
fn a_takeover_that_was_never_decided_does_not_keep_its_node_from_the_next() {
    let mut world = World::new(89, Timing::FAST, true);
    world.found(B);
    world.kill_all();
    let served = world.record(A).committed.expect("founded");
    let round = world.record(T).acceptor.promised.round;
    let undecided = View {
        number: served.number.next(),
        primary: NodeId::A,
        in_sync: InSync::only(NodeId::A),
        cause: ViewCause::TookOver,
        ..served
    };
    world.put_vote(A, ballot(round + 1, 0), undecided);
    world.put_vote(T, ballot(round + 2, 1), served);
    world.restart(T);
    world.restart(A);
    world.run_until(ms(5_000), |world| world.serves(A));
}

/// Scenario: after a power cut A asks whether it may serve again, and the answers do not arrive. Meanwhile it gets a
/// new disk. When the answers come, they are about the old one.
#[test]
fn a_node_does_not_serve_from_another_disk_than_the_voters_agreed_to() {
    let mut world = World::pair(90);
    world.kill_all();
    world.restart(T);
    world.restart(A);
    world.run_until(ms(1_000), |world| {
        world.snapshot(A).proposal == Some(ProposalKind::Recover)
    });
    world.cut(A, T);
    world.run(ms(100));
    world.report(A, EngineReport::Detached);
    world.renew_disk(A);
    world.run(ms(100));
    world.heal();
    world.run(ms(2_000));
    assert!(!world.active(A), "{}", world.story());
}

#[test]
fn a_node_at_rest_asks_the_voters_once() {
    let mut world = World::pair(72);
    world.order(5, A, Command::Secondary);
    world.run(ms(5_000));
    let promised = world.record(T).acceptor.promised;
    world.run(ms(20_000));
    assert_eq!(world.record(T).acceptor.promised, promised);
}

#[test]
fn an_add_that_the_engines_gave_up_is_tried_again() {
    let mut world = being_added(73);
    world.report(A, world.add_aborted());
    world.run_until(ms(2_000), |world| world.view(A).in_sync == InSync::BOTH);
}

/// Scenario: the end of an earlier session is reported late, when the engines are preparing an Add in the next one.
/// They would go on with it, although nobody waits for it any more. Then the peer dies.
#[test]
fn an_add_that_is_prepared_after_it_seemed_to_have_ended_does_not_bind_the_primary() {
    let mut world = being_added(76);
    world.report(A, EngineReport::Disconnected);
    world.run(ms(10));
    world.kill(B);
    world.run(ms(1_000));
    assert!(!world.add_is_begun());
    assert!(world.serves(A), "guests need nobody else");
}

/// Scenario: the engines report an Add as prepared just before they hear that it is off, and the report is slow. By the
/// time it arrives another Add of the same view has begun. If the voters decided that, guests could be answered without
/// a peer that counts (seed 8000000004516).
#[test]
fn the_answer_to_an_add_that_was_given_up_prepares_no_later_one() {
    let mut world = being_added(77);
    let late = world.add_prepared();
    world.report(A, world.add_aborted());
    world.run_until(ms(1_000), |world| !world.add_is_begun());
    world.run_until(ms(1_000), World::add_is_begun);
    world.report(A, late);
    assert_eq!(world.snapshot(A).proposal, None);
    world.run_until(ms(2_000), |world| world.view(A).in_sync == InSync::BOTH);
}

#[test]
fn a_prepared_add_whose_session_ends_before_its_accept_does_not_bind_the_primary() {
    let mut world = being_added(74);
    // No voter promises in time, so no Accept is sent.
    world.weather.store = ms(2_000);
    world.run(ms(20));
    world.cut(A, B);
    assert!(world.add_is_begun());
    world.run(ms(1_000));
    assert!(!world.add_is_begun());
    assert!(world.serves(A), "guests need nobody else");
}

/// Scenario: A's disk, the only one that counts, fails when B has everything, and no voter has been asked yet.
#[test]
fn a_prepared_add_is_proposed_although_the_disk_has_failed() {
    let mut world = being_added(92);
    world.idle = true;
    world.report(A, world.add_prepared());
    world.report(A, EngineReport::DiskFailed);
    world.run_until(ms(1_000), |world| world.view(A).in_sync == InSync::BOTH);
}

/// Scenario: the same, but no voter can be asked, and B loses its power and the writes in its cache. A's disk has them,
/// and was only full.
#[test]
fn a_peer_that_lost_writes_is_not_added_because_the_disk_has_failed() {
    let mut world = being_added(94);
    world.idle = true;
    world.kill(T);
    world.report(A, world.add_prepared());
    world.report(A, EngineReport::DiskFailed);
    world.kill(B);
    world.run(ms(1_000));
    world.start(B);
    world.report_facts(B, lost_its_cache(B));
    world.restart(T);
    world.run(ms(3_000));
    assert_eq!(world.view(A).in_sync, InSync::only(NodeId::A));
    world.report(A, EngineReport::Detached);
    world.attach(A);
    world.run_until(ms(2_000), |world| world.serves(A));
}

/// Scenario: A asks the voters to count B, too. Nobody hears that, and A's disk fails. The arbitrator has promised a
/// later round since, so A must ask again. A view without B would leave guests nothing.
#[test]
fn an_add_with_unknown_outcome_is_proposed_again_if_the_disk_has_failed() {
    let mut world = being_added(93);
    world.idle = true;
    let (alone, promised) = (world.view(A), world.record(T).acceptor.promised);
    // The engines stay connected, but only the arbitrator can vote.
    world.silence_beacons_between_hosts();
    world.run_until(ms(500), |world| {
        world.record(T).acceptor.promised > promised
    });
    world.cut_one_way(A, T);
    world.run_until(ms(500), |world| {
        world.snapshot(A).proposal == Some(ProposalKind::Add)
    });
    world.report(A, EngineReport::DiskFailed);
    let round = world.record(T).acceptor.promised.round;
    world.kill(T);
    world.put_vote(T, ballot(round + 1, 1), alone);
    world.heal();
    world.restart(T);
    world.run_until(ms(5_000), |world| world.view(A).number > alone.number);
    assert_eq!(world.view(A).in_sync, InSync::BOTH, "{}", world.story());
    let view = world.view(A).number.next();
    world.report(A, EngineReport::LeavePrepared { view });
    world.run_until_only(ms(3_000), NodeId::B);
}

/// Scenario: A's host pauses right after it proposed to add B, and B's answer is lost. B finishes that view, reports it
/// and takes over. Of all that A hears only the report, after its lease has ended. If it took the Add for dead it would
/// serve beside B.
#[test]
fn a_primary_that_hears_from_others_that_its_add_was_decided_needs_its_lease() {
    for seed in 0..5 {
        let mut world = being_added(1_000 + seed);
        let added = world.view(A).number.next();
        world.cut(A, T);
        world.run_until(ms(2_000), |world| {
            world.snapshot(A).proposal == Some(ProposalKind::Add)
        });
        world.pause(A, true);
        world.weather.loss = 100;
        world.run(ms(10));
        world.weather.loss = 0;
        world.run_until(ms(4_000), |world| world.why(B).committed == added);
        world.cut(A, B);
        world.run_until(ms(2_000), |world| world.serves(B));
        world.pause(A, false);
        world.run_until(ms(100), |world| world.why(A).committed == added);
        world.run(ms(300));
        assert!(world.serves(B) && !world.serves(A), "seed {seed}");
        world.heal();
        world.run_until(ms(5_000), |world| world.view(B).in_sync == InSync::BOTH);
    }
}

#[test]
fn a_primary_goes_on_with_a_voter_that_missed_its_view() {
    let mut world = World::pair(75);
    world.kill(B);
    world.run_until_only(ms(1_000), NodeId::A);
    // B never accepted the view that it returns to, and is now needed for a majority.
    world.kill(T);
    world.events.clear();
    world.restart(B);
    world.run_until(ms(3_000), |world| world.view(A).in_sync == InSync::BOTH);
    let stepped_down = |(node, event): &(usize, ControllerEvent)| {
        *node == A && matches!(event, ControllerEvent::SteppedDown { .. })
    };
    assert!(!world.events.iter().any(stepped_down), "{}", world.story());
}

/// The peer was made equal a little too late. What guests waited for is there now, so the peer stays in the view.
#[test]
fn a_peer_that_is_back_before_it_is_removed_stays() {
    let mut world = World::pair(78);
    world.idle = true;
    let view = world.view(A).number;
    world.report(A, EngineReport::PeerLost);
    world.run(ms(500));
    world.report(A, EngineReport::PeerBack);
    world.run(ms(3_000));
    assert_eq!(world.view(A).number, view);
    world.report(A, EngineReport::PeerLost);
    world.run_until_only(ms(3_000), NodeId::A);
}

#[test]
fn a_diskless_primary_makes_way_when_its_peer_lost_acknowledged_writes() {
    let mut world = World::pair(76);
    world.idle = true;
    world.report(A, EngineReport::DiskFailed);
    let view = world.view(A).number.next();
    world.report(A, EngineReport::LeavePrepared { view });
    world.run(ms(500));
    let failed = ReplicaFacts {
        eligible: false,
        ..used_replica(A)
    };
    world.report_facts(A, failed);
    world.kill(B);
    world.run(ms(50));
    world.start(B);
    let lost = lost_its_cache(B);
    world.report_facts(B, lost);
    world.run(ms(100));
    assert!(world.active(A));
    world.report(A, EngineReport::PeerLostWrites);
    assert!(!world.active(A));
    world.run_until(ms(3_000), |world| world.serves(B));
    assert!(world.view(B).lossy, "what was lost is not hidden");
}

#[test]
fn a_node_whose_disk_failed_is_no_reason_to_wait_for_it() {
    // The Leave was never committed, so the view still counts on both. A's last beacon about its replica is from
    // before the disk failed.
    let mut world = World::pair(77);
    world.idle = true;
    world.report(A, EngineReport::DiskFailed);
    world.kill(B);
    world.run(ms(50));
    world.start(B);
    let lost = lost_its_cache(B);
    world.report_facts(B, lost);
    world.run(ms(100));
    world.report(A, EngineReport::PeerLostWrites);
    world.run_until(ms(3_000), |world| world.serves(B));
}

#[test]
fn a_primary_whose_only_replica_is_let_go_steps_down_and_serves_again_with_it() {
    let mut world = World::pair(78);
    world.kill(B);
    world.run(ms(1_000));
    world.report(A, EngineReport::DiskFailed);
    world.run(ms(100));
    world.report(A, EngineReport::Detached);
    assert!(!world.active(A));
    world.run(ms(1_000));
    assert!(!world.active(A));
    world.attach(A);
    world.run_until(ms(2_000), |world| world.serves(A));
}

/// Scenario: A's failed disk is let go in the moment in which B is added, which could serve for it. But B turns out not
/// to be whole. A disk can be attached again only once A has stepped down.
#[test]
fn a_primary_without_a_disk_steps_down_when_its_peer_leaves_the_view() {
    let mut world = World::pair(94);
    world.idle = true;
    world.report(A, EngineReport::DiskFailed);
    world.report(A, EngineReport::Detached);
    world.run(ms(100));
    assert!(world.active(A), "it may serve from B's disk");
    world.report(A, EngineReport::PeerUnprepared);
    world.run_until(ms(1_000), |world| !world.active(A));
    assert_eq!(world.view(A).in_sync, InSync::only(NodeId::A));
    world.attach(A);
    world.run_until(ms(2_000), |world| world.serves(A));
}

/// Scenario: the disk failed before the engine was told to serve. Its report came when the next view had already
/// followed, and named the one before: the node seemed to serve, and nobody took over.
#[test]
fn an_engine_that_could_not_be_activated_leaves_no_phantom_primary() {
    let mut world = World::pair(79);
    let view = ViewNumber::NONE.next();
    assert!(world.active(A) && world.view(A).number > view);
    world.report(A, EngineReport::NotActivated { view });
    assert!(!world.active(A));
    world.run_until(ms(3_000), |world| world.serves(A) || world.serves(B));
}

#[test]
fn guests_of_a_solo_primary_do_not_wait_for_a_peer_whose_beacons_stopped() {
    let mut world = being_added(80);
    world.weather.store = ms(20_000); // No round ends.
    world.silence_beacons_between_hosts();
    world.run(ms(1_500));
    assert!(!world.add_is_begun());
    assert!(world.serves(A));
}

#[test]
fn a_host_that_lost_its_cache_waits_for_a_peer_that_only_restarts() {
    let mut world = World::pair(81);
    world.order(5, A, Command::Secondary);
    world.run(ms(500));
    world.kill(A);
    world.start(A);
    let lost = lost_its_cache(A);
    world.report_facts(A, lost);
    // Long after A's own start, B's daemon is restarted; B kept everything.
    world.run(ms(10_000));
    world.kill(B);
    world.order_within(6, A, Command::Primary, ms(3_000));
    world.run(ms(1_000));
    assert!(!world.active(A), "B may be back at any moment");
    world.restart(B);
    world.run(ms(3_000));
    assert!(!world.active(A), "B kept what A lost");
}

/// Simulator, seed 6000000036597: A wanted to go on without B, and its host lost power when only its own voter had
/// accepted that. Then this voter is slower than the others, who still count on B. A must not serve in their view.
#[test]
fn a_host_that_lost_its_cache_does_not_overlook_a_peer_whose_removal_was_not_decided() {
    let mut world = World::pair(85);
    world.kill(B);
    world.run_until(ms(1_000), |world| {
        world.snapshot(A).proposal == Some(ProposalKind::Remove)
    });
    world.kill(T);
    world.run_until(ms(1_000), |world| {
        let record = world.record(A);
        record
            .newest()
            .is_some_and(|view| view.in_sync == InSync::only(NodeId::A))
    });
    world.cut_power(A);
    world.break_store(A, true);
    world.restart(B);
    world.restart(T);
    world.start(A);
    world.report_facts(A, lost_its_cache(A));
    world.run_until(ms(3_000), |world| world.serves(B));
    assert!(!world.view(B).lossy, "B kept what A lost");
}

/// Scenario: B could not take over, because one of its disks had been exchanged. Since then everything was copied to
/// it.
#[test]
fn a_veto_ends_when_the_replica_is_whole_again() {
    let mut world = World::pair(91);
    world.break_drain(B);
    world.cut(A, B);
    world.cut(A, T);
    world.run(ms(2_000));
    world.heal();
    world.run_until(ms(3_000), |world| world.serves(A));
    world.run(ms(300));
    let could_follow = |world: &World| world.snapshot(A).peer.is_some_and(|it| it.eligible);
    assert!(!could_follow(&world), "{}", world.story());
    for eligible in [false, true] {
        let facts = ReplicaFacts {
            eligible,
            ..used_replica(B)
        };
        world.report_facts(B, facts);
    }
    world.run(ms(300));
    assert!(could_follow(&world), "{}", world.story());
}

#[test]
fn a_primary_whose_disk_is_in_doubt_does_not_remove_its_peer() {
    // Interleavings F9: the peer only restarts, and must serve if the disk is given up.
    let mut world = World::pair(79);
    let facts = ReplicaFacts {
        doubtful: true,
        ..used_replica(A)
    };
    world.report_facts(A, facts);
    world.kill(B);
    world.run(ms(3_000));
    assert_eq!(world.view(A).in_sync, InSync::BOTH);
    let answering = ReplicaFacts {
        doubtful: false,
        ..facts
    };
    world.report_facts(A, answering);
    world.run_until_only(ms(1_000), NodeId::A);
}

#[test]
fn a_primary_whose_disk_failed_is_rid_of_a_peer_that_never_joined() {
    // Simulator, seed 1500002624: the Add was decided late, the peer's record of it had gone with
    // its session, and the only replica's metadata had failed in between.
    let mut world = World::pair(80);
    world.report(A, EngineReport::DiskFailed);
    world.run(ms(1_000));
    assert_eq!(
        world.view(A).in_sync,
        InSync::BOTH,
        "it may have to serve (R18)"
    );
    world.report(A, EngineReport::PeerUnprepared);
    world.run_until_only(ms(1_000), NodeId::A);
}

/// Scenario: nobody vouches for the marks of B's whole replica, so it is to leave the view. Before the arbitrator is
/// back to decide that, A's disk fails: now B's replica is the one that is needed.
#[test]
fn a_primary_whose_disk_failed_keeps_a_peer_that_should_have_left() {
    let mut world = World::pair(83);
    world.kill(T);
    world.report(A, EngineReport::PeerBehind);
    world.report(A, EngineReport::DiskFailed);
    world.restart(T);
    world.run(ms(1_000));
    assert_eq!(world.view(A).in_sync, InSync::BOTH);
}

/// The peer confirmed the Leave, died before anything was decided, and came back with another disk.
#[test]
fn a_leave_ends_with_the_session_in_which_it_was_prepared() {
    let mut world = World::pair(81);
    world.kill(T);
    world.kill(B);
    world.report(A, EngineReport::DiskFailed);
    let view = world.view(A).number.next();
    world.report(A, EngineReport::LeavePrepared { view });
    world.report(A, EngineReport::Disconnected);
    world.restart(B);
    world.report(A, EngineReport::PeerUnprepared);
    world.run_until_only(ms(5_000), NodeId::A);
}

#[test]
fn late_word_of_an_unprepared_peer_does_not_remove_it_from_a_later_view() {
    let mut world = World::pair(82);
    world.kill(B);
    world.run_until_only(ms(3_000), NodeId::A);
    world.report(A, EngineReport::PeerUnprepared);
    world.restart(B);
    world.run_until(ms(3_000), |world| world.view(A).in_sync == InSync::BOTH);
    let joined = world.view(A);
    world.run(ms(2_000));
    assert_eq!(world.view(A), joined, "{}", world.story());
}

#[test]
fn a_peer_that_gives_its_data_up_is_left_out_and_added_again() {
    let mut world = World::pair(86);
    world.report(A, EngineReport::PeerGivesUpData);
    let both = world.view(A).number;
    world.run_until_only(ms(3_000), NodeId::A);
    assert_eq!(world.view(A).number, both.next(), "{}", world.story());
    world.run_until(ms(5_000), |world| world.view(A).in_sync == InSync::BOTH);
    let joined = world.view(A);
    world.run(ms(2_000));
    assert_eq!(world.view(A), joined, "once: {}", world.story());
}

#[test]
fn a_resource_that_is_configured_later_is_one_like_the_others() {
    let mut world = World::new(83, Timing::FAST, true);
    let configured = world.configured;
    for node in [A, B] {
        world.configure(node, Vec::new());
    }
    world.order(1, A, Command::Up);
    world.run(ms(50));
    assert_eq!(world.orders[&1], Err(OrderRefusal::UnknownResource));
    for node in [A, B] {
        world.configure(node, vec![configured]);
    }
    world.found(A);
    world.run_until(ms(3_000), |world| world.view(A).in_sync == InSync::BOTH);
    world.kill(A);
    world.run_until(ms(3_000), |world| world.serves(B));
}

#[test]
fn failover_by_hand_counts_from_the_moment_it_is_configured() {
    let mut world = World::pair(84);
    let manual = Configured {
        failover: Failover::Manual,
        ..world.configured
    };
    world.configure(B, vec![manual]);
    world.kill(A);
    world.run(ms(5_000));
    assert!(!world.active(B), "{}", world.story());
    world.configure(B, vec![world.configured]);
    world.run_until(ms(3_000), |world| world.serves(B));
}

/// While the resource is held no node relies on a grant, and the last one runs out. A node that becomes Primary then
/// needs some time to say so. The peer, which knows the new view first, must not take it for dead.
#[test]
fn a_peer_that_was_just_made_primary_is_waited_for() {
    for seed in 0..40 {
        let mut world = World::pair(800 + seed);
        world.weather = Weather::ROUGH;
        world.order(5, A, Command::Secondary);
        world.run(ms(1_500));
        world.order(6, A, Command::Primary);
        world.run(ms(1_500));
        let view = world.view(A);
        assert!(world.serves(A), "seed {seed}: {view:?}");
        assert!(matches!(world.orders[&6], Ok(Done { .. })), "seed {seed}");
    }
}

/// The Primary of record could not decide alone that it goes on. It asks a returning node at once. If it waited for
/// its next regular try, the peer would have taken over by then.
#[test]
fn the_primary_of_record_goes_on_although_the_peer_starts_later() {
    for seed in 0..40 {
        let mut world = World::pair(900 + seed);
        world.kill_all();
        world.restart(A);
        world.run(ms(5_000 + 37 * seed));
        world.restart(B);
        world.run(ms(3_000));
        let view = world.view(A);
        assert!(world.serves(A), "seed {seed}: {view:?}");
    }
}

/// A sends but hears nothing, as with a half-broken switch port or network card. It cannot serve, and must not keep
/// B from serving.
#[test]
fn a_primary_that_hears_nobody_is_superseded_although_it_is_heard() {
    let mut world = World::pair(960);
    world.cut_one_way(B, A);
    world.cut_one_way(T, A);
    world.run_until(ms(4_000), |world| world.serves(B));
    assert!(!world.serves(A));
    world.heal();
    world.run_until(ms(3_000), |world| {
        !world.active(A) && world.view(B).in_sync == InSync::BOTH
    });
    assert!(world.serves(B));
}

/// Like the last story, but while A is adding B. The view with both may have been decided, so A cannot serve. B
/// finds that view once nothing keeps it from asking.
#[test]
fn a_primary_that_hears_nobody_while_it_adds_its_peer_is_superseded() {
    let mut world = being_added(961);
    world.run_until(ms(2_000), |world| {
        world.snapshot(A).proposal == Some(ProposalKind::Add)
    });
    world.cut_one_way(B, A);
    world.cut_one_way(T, A);
    world.run_until(ms(4_000), |world| world.serves(B));
    assert!(!world.serves(A));
}

/// The Primary's host lost power, and the writes in the cache of its disk. The peer runs, but its disk is not
/// attached: detached by hand, or refused by the kernel for a moment. That disk may have all these writes.
#[test]
fn what_a_peer_without_its_disk_may_have_kept_is_given_up_by_force_only() {
    let mut world = World::pair(970);
    world.kill(A);
    world.report(B, EngineReport::Detached);
    world.start(A);
    world.report_facts(A, lost_its_cache(A));
    world.run(ms(20_000));
    assert!(!world.active(A) && !world.active(B));
    assert_eq!(
        world.why(A).first_blocker(),
        Some(Blocker::PeerKeptMore {
            ahead: false,
            keeper: Keeper::Diskless
        })
    );
    // The peer's daemon or host is restarted to fix that.
    world.kill(B);
    world.run(ms(20_000));
    assert!(!world.active(A));
    world.order_within(5, A, Command::Primary, ms(1_000));
    world.run(ms(1_500));
    assert!(world.orders[&5].is_err() && !world.active(A));
    world.order(6, A, Command::Force);
    world.run_until(ms(3_000), |world| world.serves(A));
}

/// That the other node has the data stays true after it has died.
#[test]
fn nobody_founds_beside_data_whose_node_has_just_died() {
    let mut world = World::new(76, Timing::FAST, true);
    world.up(A);
    world.up(B);
    world.report_facts(A, used_replica(A));
    world.run(ms(100));
    world.kill(A);
    world.order(2, B, Command::Primary);
    assert_eq!(world.blockers(2), [Blocker::PeerNotBlank]);
    // Nor later, when the order is given again.
    world.run(ms(2_000));
    world.order(3, B, Command::Primary);
    assert_eq!(world.blockers(3), [Blocker::PeerNotBlank]);
    // A node that is lost permanently does not block the resource for ever: the operator takes it down and up again.
    for (order, what) in [(4, Command::Down), (5, Command::Up), (6, Command::Primary)] {
        world.order(order, B, what);
        world.run(ms(500));
    }
    assert!(world.active(B));
}

/// Scenario: the disk of A is the smaller one, and does not answer when the disks are compared.
#[test]
fn the_data_of_the_first_primary_are_not_cut_to_a_smaller_disk_of_its_peer() {
    for protected in [false, true] {
        let mut world = World::new(84, Timing::FAST, true);
        world.up(A);
        world.up(B);
        let facts = ReplicaFacts {
            blank: true,
            protected,
            ..used_replica(B)
        };
        world.report_facts(B, facts);
        world.run(ms(500));
        world.order(1, B, Command::Primary);
        world.run(ms(2_000));
        let expected = used_replica(if protected { B } else { A }).size_blocks;
        assert_eq!(world.view(B).size_blocks, expected, "{}", world.story());
    }
}
