//! Tests failover under the asynchronous protocols A (a write is acknowledged before the peer has it) and B (once it is
//! in the peer's memory): which node may take over, and whether the view is marked *lossy*, that is, as possibly
//! missing acknowledged writes.
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::{Failover, InSync, NodeId, ReplicationProtocol, ViewCause};

use crate::controller::tests::world::{A, B, T, World, lost_its_cache, ms, used_replica};
use crate::controller::*;

fn configured(protocol: ReplicationProtocol, failover: Failover) -> World {
    let mut world = World::of(90, Timing::FAST, true, &[]);
    world.configured = Configured {
        protocol,
        failover,
        ..world.configured
    };
    for node in [A, B, T] {
        world.start(node);
    }
    world.found(A);
    world
}

#[test]
fn under_manual_failover_the_survivor_waits_for_an_order() {
    for (protocol, lossy) in [
        (ReplicationProtocol::C, false),
        (ReplicationProtocol::B, false),
        (ReplicationProtocol::A, true),
    ] {
        let mut world = configured(protocol, Failover::Manual);
        world.kill(A);
        world.run(ms(20_000));
        assert!(!world.active(B), "{protocol:?}");
        world.order(2, B, Command::Primary);
        world.run_until(ms(3_000), |world| world.serves(B));
        assert_eq!(world.view(B).lossy, lossy, "{protocol:?}");
    }
}

/// Scenario: A died under protocol B. B had acknowledged writes that its disk then could not take. A is back, and an
/// operator stops it so that B can serve. But only A has those writes.
#[test]
fn a_held_resource_is_not_claimed_by_a_replica_that_lacks_what_it_acknowledged() {
    let mut world = configured(ReplicationProtocol::B, Failover::Manual);
    world.break_drain(B);
    world.order(2, A, Command::Secondary);
    world.run_until(ms(3_000), |world| world.view(B).held);
    world.order(3, B, Command::Primary);
    world.run_until(ms(3_000), |world| world.orders.contains_key(&3));
    assert!(world.orders[&3].is_err() && !world.active(B));
    world.order(4, A, Command::Primary);
    world.run_until(ms(3_000), |world| world.serves(A));
}

/// Scenario: B is far behind, but cannot be removed at once, because A's own disk is in doubt.
#[test]
fn a_peer_that_caught_up_meanwhile_is_not_removed() {
    let mut world = configured(ReplicationProtocol::A, Failover::Manual);
    world.run_until(ms(5_000), |world| world.view(A).in_sync == InSync::BOTH);
    for caught_up in [true, false] {
        let doubtful = ReplicaFacts {
            doubtful: true,
            ..used_replica(A)
        };
        world.report_facts(A, doubtful);
        world.report(A, EngineReport::PeerBehind);
        world.run(ms(500));
        if caught_up {
            world.report(A, EngineReport::PeerCaughtUp);
        }
        assert_eq!(world.view(A).in_sync, InSync::BOTH);
        let before = world.view(A).number;
        world.report_facts(A, used_replica(A));
        world.run(ms(500));
        assert_eq!(world.view(A).number == before, caught_up);
    }
}

/// The configuration says beforehand that writes which the peer may lack can be given up.
#[test]
fn under_bounded_failover_the_survivor_takes_over_and_says_what_it_is() {
    for (protocol, lossy) in [
        (ReplicationProtocol::C, false),
        (ReplicationProtocol::B, false),
        (ReplicationProtocol::A, true),
    ] {
        let mut world = configured(protocol, Failover::Bounded);
        world.kill(A);
        world.run_until(ms(5_000), |world| world.serves(B));
        assert_eq!(world.view(B).lossy, lossy, "{protocol:?}");
    }
}

/// Scenario: B was just changed from protocol A to C, and A answered ahead of it once more before it died. B's engine
/// says so only while it drains.
#[test]
fn a_takeover_is_lossy_if_the_engine_reports_late_that_it_may_be_behind() {
    let mut world = configured(ReplicationProtocol::C, Failover::Bounded);
    let view = world.view(B).number;
    world.kill(A);
    world.run_until(ms(5_000), |world| world.is_sealed(B, view));
    let behind = ReplicaFacts {
        behind: true,
        ..used_replica(B)
    };
    world.report_facts(B, behind);
    world.run_until(ms(5_000), |world| world.serves(B));
    assert!(world.view(B).lossy);
}

/// Scenario: B's lossy takeover is decided, but B does not hear of it from its own round. So it needs another view,
/// before any guest has been told.
#[test]
fn a_lossy_takeover_that_activated_nobody_is_followed_by_a_lossy_view() {
    let mut world = configured(ReplicationProtocol::A, Failover::Bounded);
    let behind = ReplicaFacts {
        behind: true,
        ..used_replica(B)
    };
    world.report_facts(B, behind);
    world.kill(A);
    world.run_until(ms(5_000), |world| {
        let accepted = world.record(T).acceptor.accepted;
        accepted.is_some_and(|(_, view)| view.primary == NodeId::B)
    });
    assert!(!world.active(B));
    world.kill(B);
    world.restart(B);
    world.report_facts(B, behind);
    world.run_until(ms(5_000), |world| world.serves(B));
    assert_eq!(
        (world.view(B).cause, world.view(B).lossy),
        (ViewCause::Recovered, true)
    );
}

/// Both hosts lost power: each replica may lack what the other one has, and no operator is asked.
#[test]
fn under_bounded_failover_one_serves_after_a_power_cut() {
    let mut world = configured(ReplicationProtocol::A, Failover::Bounded);
    world.kill(A);
    world.run(ms(50));
    world.start(A);
    let facts = ReplicaFacts {
        ahead: true,
        ..lost_its_cache(A)
    };
    world.report_facts(A, facts);
    world.run(ms(20_000));
    assert!(world.serves(A) != world.serves(B));
}

/// With `flush-sync = false` the bound holds only for a peer that has kept its cache.
#[test]
fn without_flushes_a_peer_that_lost_its_cache_leaves_the_choice_to_a_person() {
    for (flush_sync, kept, takes_over) in [
        (false, true, true),
        (false, false, false),
        (true, false, true),
    ] {
        let mut world = configured(ReplicationProtocol::A, Failover::Bounded);
        world.configured.flush_sync = flush_sync;
        world.configure(B, vec![world.configured]);
        world.kill(A);
        if !kept {
            world.kill(B);
            world.start(B);
            world.report_facts(B, lost_its_cache(B));
        }
        world.run(ms(20_000));
        assert_eq!(world.serves(B), takes_over, "{flush_sync} {kept}");
    }
}

#[test]
fn under_manual_failover_the_primary_of_record_still_serves_again_by_itself() {
    let mut world = configured(ReplicationProtocol::A, Failover::Manual);
    world.kill(A);
    world.run(ms(2_000));
    world.restart(A);
    world.run_until(ms(3_000), |world| world.serves(A));
    assert!(!world.view(A).lossy, "its disk has all that was answered");
}

#[test]
fn a_primary_of_record_without_its_cache_leaves_the_choice_to_a_person() {
    // The peer has every acknowledged write; serving from here would overwrite them.
    let mut world = configured(ReplicationProtocol::C, Failover::Manual);
    world.kill(A);
    world.run(ms(50));
    world.start(A);
    let lost = lost_its_cache(A);
    world.report_facts(A, lost);
    world.run(ms(20_000));
    assert!(!world.active(A) && !world.active(B));
    world.order(2, B, Command::Primary);
    world.run_until(ms(3_000), |world| world.serves(B));
    assert!(!world.view(B).lossy);
}

/// Scenario: the same under protocol A. Each disk may have writes that the other one lacks, so a person must decide
/// which ones are given up.
#[test]
fn where_both_replicas_lost_something_a_person_chooses() {
    for chosen in [A, B] {
        let mut world = configured(ReplicationProtocol::A, Failover::Manual);
        world.kill(A);
        world.run(ms(50));
        world.start(A);
        let facts = ReplicaFacts {
            ahead: true,
            ..lost_its_cache(A)
        };
        world.report_facts(A, facts);
        world.run(ms(20_000));
        assert!(!world.active(A) && !world.active(B));
        let blocker = world.why(A).first_blocker();
        let kept = Blocker::PeerKeptMore {
            ahead: true,
            keeper: Keeper::There,
        };
        assert_eq!(blocker, Some(kept));
        world.order_within(2, chosen, Command::Primary, ms(1_000));
        if chosen == A {
            // This would overwrite acknowledged writes, so an order without force is refused.
            world.run(ms(1_500));
            assert!(world.orders[&2].is_err() && !world.active(A));
            world.order(3, A, Command::Force);
        }
        world.run_until(ms(3_000), |world| world.serves(chosen));
        let view = world.view(chosen);
        assert!(view.lossy || view.forced, "{view:?}");
    }
}

#[test]
fn a_demotion_in_order_under_a_loses_nothing() {
    let mut world = configured(ReplicationProtocol::A, Failover::Manual);
    world.order(2, A, Command::Secondary);
    world.run(ms(2_000));
    assert!(!world.active(A));
    world.order(3, B, Command::Primary);
    world.run_until(ms(3_000), |world| world.serves(B));
    assert!(!world.view(B).lossy);
}

#[test]
fn a_peer_that_took_writes_under_a_waits_for_a_person_whatever_is_configured_now() {
    let mut world = configured(ReplicationProtocol::C, Failover::Auto);
    let behind = ReplicaFacts {
        behind: true,
        ..used_replica(1)
    };
    world.report_facts(B, behind);
    world.kill(A);
    world.run(ms(20_000));
    assert!(!world.active(B), "nobody said so");
    world.order(2, B, Command::Primary);
    world.run_until(ms(3_000), |world| world.serves(B));
    assert!(world.view(B).lossy);
}

/// Scenario: the Primary's host dies, and comes back without its disk. Writes that only that disk had are lost,
/// whatever is configured by now. What the peer recorded shows whether there were any.
#[test]
fn a_hold_of_a_primary_that_did_not_end_in_order_is_claimed_as_a_loss() {
    for (protocol, behind, lossy) in [
        (ReplicationProtocol::C, false, false),
        (ReplicationProtocol::B, false, false),
        (ReplicationProtocol::A, true, true),
        (ReplicationProtocol::C, true, true),
    ] {
        let mut world = configured(protocol, Failover::Manual);
        let facts = ReplicaFacts {
            behind,
            ..used_replica(1)
        };
        world.report_facts(B, facts);
        world.kill(A);
        world.run(ms(50));
        world.start(A);
        world.report(A, EngineReport::Detached);
        world.order(2, A, Command::Secondary);
        world.run(ms(3_000));
        assert!(world.view(A).held, "{protocol:?}");
        world.order(3, B, Command::Primary);
        world.run_until(ms(3_000), |world| world.serves(B));
        assert_eq!(world.view(B).lossy, lossy, "{protocol:?}, {behind}");
    }
}

/// Scenario: A's disk, the only one that counts, fails when B has caught up and is about to be added. Then the link
/// breaks. Under protocol A some acknowledged writes may have been on their way, and only A's disk has them.
#[test]
fn a_peer_that_may_lack_writes_is_not_added_because_the_disk_has_failed() {
    for (protocol, is_added) in [
        (ReplicationProtocol::A, false),
        (ReplicationProtocol::B, true),
    ] {
        let mut world = configured(protocol, Failover::Manual);
        world.idle = true;
        world.kill(B);
        world.run_until_only(ms(1_000), NodeId::A);
        world.restart(B);
        world.run_until(ms(3_000), World::add_is_begun);
        world.report(A, world.add_prepared());
        world.report(A, EngineReport::DiskFailed);
        world.report(A, EngineReport::Disconnected);
        world.run(ms(2_000));
        let in_sync = world.view(A).in_sync;
        assert_eq!(in_sync == InSync::BOTH, is_added, "{protocol:?}");
    }
}

#[test]
fn a_protocol_changed_live_decides_here_before_the_engine_hears_of_it() {
    // The protocol changes from C with automatic failover to A. Whatever the engines agree on later, no node takes
    // over automatically any more.
    let mut world = configured(ReplicationProtocol::C, Failover::Auto);
    let under_a = Configured {
        protocol: ReplicationProtocol::A,
        failover: Failover::Manual,
        ..world.configured
    };
    for node in [A, B] {
        world.configure(node, vec![under_a]);
        assert_eq!(world.protocols_told(node), [ReplicationProtocol::A]);
        // Configuring the same again is no change.
        world.configure(node, vec![under_a]);
        assert_eq!(world.protocols_told(node).len(), 1);
    }
    world.kill(A);
    world.run(ms(20_000));
    assert!(!world.active(B));
    world.order(2, B, Command::Primary);
    world.run_until(ms(3_000), |world| world.serves(B));
    assert!(world.view(B).lossy);
}

#[test]
fn a_primary_that_was_ahead_and_is_let_go_of_is_a_loss_whatever_is_configured_now() {
    let mut world = configured(ReplicationProtocol::C, Failover::Manual);
    let ahead = ReplicaFacts {
        ahead: true,
        ..used_replica(0)
    };
    let behind = ReplicaFacts {
        behind: true,
        ..used_replica(1)
    };
    world.report_facts(B, behind);
    world.kill(A);
    world.run(ms(50));
    world.start(A);
    world.report_facts(A, ahead);
    world.report(A, EngineReport::Detached);
    world.order(2, A, Command::Secondary);
    world.run(ms(3_000));
    assert!(world.view(A).held);
    world.order(3, B, Command::Primary);
    world.run_until(ms(3_000), |world| world.serves(B));
    assert!(world.view(B).lossy);
}
