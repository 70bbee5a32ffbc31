//! Tests a power cut after which one node's disk is missing, while the other replica has lost acknowledged writes from
//! its cache: when that replica must wait for the missing disk, and when it may serve
//! (docs/dev/design.md#a-disk-missing-after-a-power-cut).
//!
//! A `World` simulates the controllers of the data nodes `A` and `B` and of the arbitrator `T` in virtual time, and
//! checks after every event that at most one node serves and that it has every acknowledged write. A *view* is the
//! three voters' numbered record of the Primary and the in-sync replicas; an *order* is an operator's command.

use replicator::types::{InSync, ReplicaId, ViewNumber};

use crate::controller::tests::world::{A, B, RESOURCE, World, lost_its_cache, ms};
use crate::controller::*;

/// The blocker of a node that waits for the disk of the other one for ever.
const WAITS: Blocker = Blocker::PeerKeptMore {
    ahead: false,
    keeper: Keeper::Diskless,
};

/// Both hosts have power again, but only the disk of `here` came back.
fn only_one_disk_returns(world: &mut World, here: usize) {
    world.start(A);
    world.start(B);
    world.report_facts(here, lost_its_cache(here));
}

/// Past bug: no node served until somebody used force, or the disk came back. Where the other host did not start at
/// all, it was waited for only a few seconds.
#[test]
fn after_a_power_cut_of_both_a_missing_disk_is_waited_for_like_a_silent_host() {
    for (here, away) in [(A, B), (B, A)] {
        let mut world = World::pair(300);
        world.open_disk(away);
        world.cut_power(A);
        world.cut_power(B);
        only_one_disk_returns(&mut world, here);
        world.run(ms(3_000));
        assert_eq!(world.who_serves(), None);
        assert_eq!(world.snapshot(here).awaited_disk, None);
        assert_eq!(world.snapshot(away).awaited_disk, None);
        world.run_until(ms(5_000), |world| world.serves(here));
        assert!(world.view(here).lossy);
        world.run(ms(3_000));
        assert_eq!(world.view(here).in_sync, InSync::only(NodeId::ALL[here]));
        // The disk comes after all: it gets what it lacks.
        world.attach(away);
        world.run_until(ms(5_000), |world| {
            world.view(here).in_sync == InSync::BOTH && world.serves(here)
        });
    }
}

/// Power that returns often fails again soon.
#[test]
fn a_second_power_cut_before_the_disk_is_back_changes_nothing() {
    let mut world = World::pair(305);
    world.open_disk(B);
    for _ in 0..2 {
        world.cut_power(A);
        world.cut_power(B);
        only_one_disk_returns(&mut world, A);
        world.run(ms(1_000));
        assert_eq!(world.who_serves(), None);
    }
    world.run_until(ms(8_000), |world| world.serves(A));
}

/// A's host lost power, and B's disk is away for some reason.
#[test]
fn a_missing_disk_that_may_have_kept_more_is_waited_for() {
    type Story = fn(&mut World);
    let stories: [(&str, Story); 4] = [
        ("only its process died", |world| world.kill(B)),
        ("it was closed in order", |world| {
            world.mark_disk(B, ReplicaMark::Closing);
            world.cut_power(B);
        }),
        ("another process may have used it since", |world| {
            world.cut_power(B);
            world.start(B);
            world.kill(B);
        }),
        ("another replica was used since", |world| {
            world.mark_disk(B, ReplicaMark::Attached(ReplicaId(9)));
            world.mark_disk(B, ReplicaMark::Opened(1));
            world.cut_power(B);
        }),
    ];
    for (story, happens) in stories {
        let mut world = World::pair(310);
        world.open_disk(B);
        world.cut_power(A);
        happens(&mut world);
        only_one_disk_returns(&mut world, A);
        world.run(ms(20_000));
        assert_eq!(world.who_serves(), None, "{story}");
        assert_eq!(world.why(A).first_blocker(), Some(WAITS), "{story}");
        for node in [A, B] {
            let awaited = world.snapshot(node).awaited_disk;
            assert_eq!(awaited, Some(NodeId::B), "{story}, on {node}");
        }
    }
}

/// What a host says whose replica has lost its cache.
fn lacks_writes(world: &World, attached: bool) -> wire::message::BeaconEntry {
    wire::message::BeaconEntry {
        resource: RESOURCE,
        view: world.view(A).number,
        up: true,
        active: false,
        attached,
        eligible: attached,
        kept: false,
        cache_lost: !attached,
        blank: false,
        handed_over: false,
        size_blocks: 0,
    }
}

/// Scenario: A has lost its power. B has kept every write, and stands still for a moment, in which somebody replays
/// what it once said. Past bug: A served at once, without those writes.
#[test]
fn a_recording_does_not_end_the_wait_for_a_silent_peer() {
    let mut world = World::pair(314);
    world.pause(B, true);
    world.cut_power(A);
    world.start(A);
    world.report_facts(A, lost_its_cache(A));
    for _ in 0..30 {
        world.replay_beacon(A, lacks_writes(&world, true));
        world.run(ms(100));
        assert!(!world.active(A), "{}", world.story());
    }
    world.pause(B, false);
    world.run_until(ms(5_000), |world| world.serves(B));
    assert!(!world.view(B).lossy);
}

/// Scenario: A's host was restored from a backup, and B stands still. Somebody replays a beacon in which B's replica
/// had lost its cache, like A's. That is a reason to wait, even if it may be a recording. Past bug: after five seconds
/// only the want of a quorum kept A from serving its old data.
#[test]
fn data_from_a_backup_wait_for_a_newer_disk_that_may_be_a_recording() {
    let mut world = World::pair(316);
    let recording = lacks_writes(&world, true);
    world.pause(B, true);
    world.cut_power(A);
    world.wipe_store(A);
    world.start(A);
    world.order(7, A, Command::Up);
    world.run(ms(30));
    let restored = ReplicaFacts {
        unvouched: Some(ViewNumber::NONE),
        ..lost_its_cache(A)
    };
    world.report_facts(A, restored);
    for _ in 0..150 {
        world.replay_beacon(A, recording);
        world.run(ms(100));
        assert!(!world.active(A), "{}", world.story());
    }
    let waits = Blocker::PeerKeptMore {
        ahead: false,
        keeper: Keeper::Newer,
    };
    assert_eq!(world.why(A).first_blocker(), Some(waits));
}

/// Scenario: B's disk is away and may have kept more. Then B is switched off, and somebody replays what it once said.
#[test]
fn a_recording_does_not_end_the_wait_for_a_missing_disk() {
    for attached in [true, false] {
        let mut world = World::pair(315);
        world.open_disk(B);
        world.cut_power(A);
        world.kill(B);
        only_one_disk_returns(&mut world, A);
        world.run(ms(10_000));
        world.kill(B);
        world.replay_beacon(A, lacks_writes(&world, attached));
        world.run(ms(20_000));
        assert_eq!(world.who_serves(), None, "{}", world.story());
    }
}

/// A Primary under protocol A has writes that were never sent, whether or not its disk lost its cache.
#[test]
fn the_missing_disk_of_a_primary_under_protocol_a_is_given_up_by_force_only() {
    let mut world = World::pair(320);
    let under_a = Configured::new(RESOURCE, ReplicationProtocol::A, Failover::Bounded);
    for node in [A, B] {
        world.configure(node, vec![under_a]);
    }
    world.configured = under_a;
    world.open_disk(A);
    world.cut_power(A);
    world.cut_power(B);
    only_one_disk_returns(&mut world, B);
    world.run(ms(20_000));
    assert_eq!(world.who_serves(), None);
    assert_eq!(world.why(B).first_blocker(), Some(WAITS));
    for node in [A, B] {
        let awaited = world.snapshot(node).awaited_disk;
        assert_eq!(awaited, Some(NodeId::A), "on {node}");
    }
}

/// Both hosts lost power, and A's was restored from a backup. Only B's disk, which is away, certainly has what guests
/// have flushed since.
#[test]
fn data_from_a_backup_are_not_served_while_the_other_disk_is_away() {
    let mut world = World::pair(330);
    world.open_disk(B);
    world.cut_power(A);
    world.cut_power(B);
    world.wipe_store(A);
    world.start(A);
    world.start(B);
    world.order(7, A, Command::Up);
    world.run(ms(30));
    let restored = ReplicaFacts {
        unvouched: Some(ViewNumber::NONE),
        ..lost_its_cache(A)
    };
    world.report_facts(A, restored);
    world.run(ms(20_000));
    assert_eq!(world.who_serves(), None);
    assert_eq!(world.why(A).first_blocker(), Some(WAITS));
}
