//! Tests of `move`, on a pair of daemons in this process.

use std::time::Duration;

use replicator::engine::AdminRequest::Hurry;
use replicator::types::ViewNumber;
use twinblk_api::TaskKind::{Backup, Resize};
use twinblk_api::{Code, Reply, Verb};

use crate::tests::{Guest, Host, Peer, Replica, pair, pair_with_guest_keys, pair_with_migration};
use twinblk_quorum::controller::Blocker;

const NOTHING: [&str; 0] = [];

/// The default of `on-demote` gives a guest this long to shut down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(300);

/// Neither the guest nor the controller has noticed the command.
#[track_caller]
fn assert_undisturbed(primary: &Host) {
    assert_eq!(primary.take_events(), NOTHING);
    assert!(primary.serves("web") && primary.runs_guest());
}

/// This test takes a second, since the command wants to see the guest run twice.
#[test]
fn the_guest_shuts_down_before_the_handover_and_starts_on_the_target() {
    let (a, b) = pair();
    let message = a.run("move web kvm-b").assert_changed();
    assert_eq!(
        message,
        "web moved from kvm-a to kvm-b in view 2; web runs there"
    );
    assert_eq!(
        a.take_events(),
        [
            "kvm-a: shut down guest",
            "kvm-a: order Move web",
            "kvm-b: start guest"
        ]
    );
    assert!(b.serves("web") && b.runs_guest() && a.serves("data"));
}

#[test]
fn the_target_forwards_the_command_to_the_primary() {
    let (a, b) = pair();
    b.run("move data kvm-b").assert_changed();

    let forwarded = Verb::Move {
        resource: "data".to_owned(),
        to: "kvm-b".to_owned(),
        passed_on: true,
        restart: false,
    };
    assert_eq!(a.take_requests().last(), Some(&forwarded));
    assert_eq!(a.take_events(), ["kvm-a: order Move data"]);
    assert!(b.serves("data"));
}

#[test]
fn a_move_to_the_primary_changes_nothing_whichever_host_is_asked() {
    let (a, b) = pair();
    for asked in [&a, &b] {
        let message = asked.run("move web kvm-a").assert_unchanged();
        assert_eq!(message, "web is Primary on kvm-a already");
    }
    // The Secondary asks its controller, which has nothing to do.
    assert_eq!(b.take_events(), ["kvm-b: order Move web"]);
    assert_undisturbed(&a);
}

#[test]
fn a_stopped_guest_stays_off_on_the_target() {
    let (a, b) = pair();
    a.run("stop web").assert_changed();
    a.run("move web kvm-b").assert_changed();
    assert_eq!(
        a.take_events(),
        ["kvm-a: shut down guest", "kvm-a: order Move web"]
    );

    assert_eq!(a.run("start web").assert_changed(), "web runs on kvm-b");
    assert!(b.runs_guest());
}

#[test]
fn a_guest_that_is_stopped_during_a_move_or_drain_is_not_waited_for() {
    for (line, ending) in [
        ("move web kvm-b", "it was switched off or stopped meanwhile"),
        ("node drain", "kvm-b"),
    ] {
        let (a, b) = pair();
        a.set_guest(Guest::IgnoresShutdown);
        let moving = a.spawn(line);
        a.wait_for("kvm-a: shut down guest");

        a.run("stop web --force").assert_changed();

        let message = moving.finish().assert_changed();
        assert!(message.contains(ending), "{message}");
        assert!(b.serves("web") && !b.runs_guest() && !a.runs_guest());
    }
}

#[test]
fn a_guest_that_a_cluster_stop_keeps_off_is_not_waited_for() {
    let (a, b) = pair();
    a.set_guest(Guest::IgnoresShutdown);
    let moving = a.spawn("move web kvm-b");
    a.wait_for("kvm-a: shut down guest");
    let mut stopping = a.spawn("cluster stop");
    stopping.progress();
    a.sync_with_peer();

    a.set_guest(Guest::ShutDown);

    let message = moving.finish().assert_changed();
    assert!(message.ends_with("stopped meanwhile"), "{message}");
    assert!(!a.runs_guest() && !b.runs_guest());
    a.run("cluster start").assert_changed();
    stopping.finish().assert_refused(Code::PowerRefused);
}

#[test]
fn a_move_of_a_demoted_resource_promotes_the_target() {
    let (a, b) = pair();
    a.run("secondary data").assert_changed();
    a.run("move data kvm-b").assert_changed();
    assert_eq!(
        a.take_events(),
        ["kvm-a: order Secondary data", "kvm-b: order Primary data"]
    );
    assert!(b.serves("data"));
}

#[test]
fn wrong_names_are_refused() {
    let (a, _b) = pair();
    a.run("move nothing kvm-b")
        .assert_refused(Code::NoSuchResource);
    a.run("move web kvm-c").assert_refused(Code::NoSuchNode);
    a.run("move web arb")
        .assert_refused(Code::ArbitratorHoldsNoData);
    assert_undisturbed(&a);
}

#[test]
fn a_replica_that_cannot_be_handed_over_is_refused_before_the_guest_is_stopped() {
    for (condition, code) in [
        (Replica::Down, Code::NotUp),
        (Replica::Mapped, Code::ClientsAttached),
        (Replica::Suspended, Code::IoSuspended),
        (Replica::NotCompared, Code::NotCompared),
    ] {
        let (a, _b) = pair();
        a.set_replica("web", condition);
        a.run("move web kvm-b").assert_refused(code);
        assert_undisturbed(&a);
    }
}

#[test]
fn a_peer_that_cannot_take_the_resource_is_refused_before_the_guest_is_stopped() {
    let outdated = Blocker::PeerNotInSync {
        view: ViewNumber(1),
        returns: false,
    };
    for blocker in [outdated, Blocker::PeerNotUp] {
        let (a, _b) = pair();
        a.block_moves(blocker);
        a.run("move web kvm-b")
            .assert_refused(Code::PeerCannotFollow);
        assert_undisturbed(&a);
    }
}

#[test]
fn a_target_without_memory_takes_only_a_stopped_guest() {
    let (a, b) = pair();
    b.set_guest(Guest::LacksMemory);
    let report = a.run("move web kvm-b").assert_refused(Code::GuestStays);
    assert_eq!(
        report.what,
        "web stays on kvm-a: its guest web could not be started on kvm-b"
    );
    assert_undisturbed(&a);

    a.run("stop web").assert_changed();
    a.run("move web kvm-b").assert_changed();
}

#[test]
fn the_hook_of_the_target_vetoes_before_the_guest_is_stopped() {
    let (a, b) = pair();
    b.set(Peer::VetoesPromotion);
    a.run("move web kvm-b").assert_refused(Code::HookRefused);
    assert_undisturbed(&a);
}

#[test]
fn guests_are_throttled_only_while_the_move_waits_for_a_lagging_peer() {
    let (a, _b) = pair();
    a.set_replica("web", Replica::PeerLags);
    a.run("move web kvm-b --timeout 10ms")
        .assert_refused(Code::TimedOut);
    let requests = a.take_engine_requests();
    assert!(
        matches!(requests[..], [Hurry(true), Hurry(false)]),
        "{requests:?}"
    );
    assert_undisturbed(&a);
}

#[test]
fn a_resize_on_either_host_prevents_a_move_and_a_backup_does_not() {
    let (a, b) = pair();
    for host in [&a, &b] {
        let resize = host.begin(Resize, "web");
        a.run("move web kvm-b --timeout 0ms")
            .assert_refused(Code::TaskRunning);
        resize.finish();
    }
    assert_undisturbed(&a);

    let _backup = a.begin(Backup, "data");
    a.run("move data kvm-b").assert_changed();
}

#[test]
fn a_target_that_cannot_reach_the_primary_advises_a_promotion() {
    let (a, b) = pair();
    a.set(Peer::Silent);
    let report = b
        .run("move web kvm-b")
        .assert_refused(Code::NodeUnreachable);
    let advice = "if kvm-a is dead: twinadm primary web --node kvm-b";
    assert_eq!(report.next.last().unwrap(), advice);
    assert_undisturbed(&a);
}

#[test]
fn a_target_that_sends_beacons_but_does_not_answer_gets_the_resource() {
    let (a, b) = pair();
    b.set(Peer::Silent);
    a.run("move data kvm-b").assert_changed();
    assert!(b.serves("data"));
}

#[test]
fn the_guest_starts_again_if_the_controller_refuses_after_its_shutdown() {
    let (a, _b) = pair();
    // This blocker may pass, so it does not prevent the attempt.
    a.block_moves(Blocker::PeerNotReady);
    a.run("move web kvm-b")
        .assert_refused(Code::PeerCannotFollow);
    assert_eq!(
        a.take_events(),
        [
            "kvm-a: shut down guest",
            "kvm-a: order Move web",
            "kvm-a: start guest"
        ]
    );
    assert!(a.serves("web") && a.runs_guest());
}

#[test]
fn the_guest_starts_again_if_the_target_is_drained_during_its_shutdown() {
    let (a, b) = pair();
    a.set_guest(Guest::IgnoresShutdown);
    let moving = a.spawn("move web kvm-b");
    a.wait_for("kvm-a: shut down guest");

    b.run("node drain").assert_changed();
    a.set_guest(Guest::ShutDown);

    moving.finish().assert_refused(Code::NotDrained);
    assert_eq!(
        a.take_events(),
        ["kvm-a: shut down guest", "kvm-a: start guest"]
    );
}

#[test]
fn a_guest_that_ignores_the_shutdown_is_destroyed_as_configured() {
    let (a, b) =
        pair_with_guest_keys("on-failover = \"leave\"\non-demote = \"shutdown:5m,destroy\"");
    a.run("start web").assert_changed();
    a.take_events();
    a.set_guest(Guest::IgnoresShutdown);
    let moving = a.spawn("move web kvm-b");
    a.wait_for("kvm-a: shut down guest");

    a.advance_guest_clock(SHUTDOWN_TIMEOUT);

    let message = moving.finish().assert_changed();
    assert!(
        message.ends_with(
            "starts no guest: web; on kvm-b: twinadm start web\n\
             warning: web was killed: it did not shut down in the time that `on-demote` allows"
        ),
        "{message}"
    );
    assert_eq!(
        a.take_events(),
        [
            "kvm-a: shut down guest",
            "kvm-a: destroy guest",
            "kvm-a: order Move web"
        ]
    );
    assert!(b.serves("web"));
}

#[test]
fn by_default_a_guest_that_ignores_the_shutdown_keeps_its_resource() {
    for (command, code) in [
        ("move web kvm-b", Code::GuestStays),
        ("secondary web", Code::GuestStays),
        ("node drain", Code::NotDrained),
    ] {
        let (a, _b) = pair();
        a.set_guest(Guest::IgnoresShutdown);
        let pending = a.spawn(command);
        a.wait_for("kvm-a: shut down guest");

        a.advance_guest_clock(SHUTDOWN_TIMEOUT);

        let report = pending.finish().assert_refused(code);
        assert!(
            report.why.contains("has not shut down within 5"),
            "{report:?}"
        );
        assert!(a.serves("web") && a.runs_guest(), "{command}");
    }
}

#[test]
fn a_move_after_an_evacuation_kills_nothing() {
    let (a, b) = pair();
    b.set(Peer::Away);
    a.run("node evacuate").assert_refused(Code::NotDrained);
    a.set_guest(Guest::IgnoresShutdown);
    let pending = a.spawn("secondary web");
    a.wait_for("kvm-a: shut down guest");

    a.advance_guest_clock(SHUTDOWN_TIMEOUT);

    pending.finish().assert_refused(Code::GuestStays);
    assert!(a.runs_guest());
}

#[test]
fn a_move_that_the_daemons_end_interrupts_does_not_blame_the_guest() {
    let (a, _b) = pair();
    a.set_guest(Guest::IgnoresShutdown);
    let moving = a.spawn("move web kvm-b");
    a.wait_for("kvm-a: shut down guest");

    a.daemon().board.update(|board| board.stopping = true);

    let report = moving.finish().assert_refused(Code::GuestStays);
    assert_eq!(report.why, "twinblkd was stopped or restarted meanwhile");
    assert!(a.serves("web") && a.runs_guest());
}

#[test]
fn the_shutdown_of_its_host_kills_such_a_guest_unless_that_is_configured_otherwise() {
    for (keys, is_killed) in [("", true), ("on-demote = \"shutdown:5m\"", false)] {
        let (a, b) = pair_with_guest_keys(keys);
        a.set_guest(Guest::IgnoresShutdown);
        let evacuating = a.spawn("node evacuate");
        a.wait_for("kvm-a: shut down guest");
        a.advance_guest_clock(SHUTDOWN_TIMEOUT - Duration::from_secs(1));
        assert!(a.runs_guest());

        a.advance_guest_clock(Duration::from_secs(1));

        match is_killed {
            true => drop(evacuating.finish().assert_changed()),
            false => drop(evacuating.finish().assert_refused(Code::NotDrained)),
        }
        assert_eq!((a.runs_guest(), b.runs_guest()), (!is_killed, is_killed));
    }
}

#[test]
fn a_guest_is_not_blamed_when_libvirt_does_not_answer() {
    let (a, b) = pair();
    a.set_guest(Guest::CannotBeInspected);
    let report = a.run("move web kvm-b").assert_refused(Code::GuestStays);
    assert_eq!(
        report.why,
        "it was not asked to shut down, because libvirt has failed or not answered"
    );
    assert_undisturbed(&a);

    a.set_guest(Guest::Healthy);
    a.run("move web kvm-b").assert_changed();
    assert!(b.runs_guest());
}

mod advice {
    use super::super::*;
    use twinblk_host::config::QemuConfig;

    /// Story: one guest has libvirt, and the other one is a script. Each is off after a move.
    #[test]
    fn a_guest_is_started_by_hand_with_what_its_host_has() {
        let web = GuestConfig {
            domain: "web".to_owned(),
            target: None,
            qemu: None,
            service: None,
            start_on_failover: false,
            on_demote: Vec::new(),
            migration: None,
            replicate_state: false,
            after: Vec::new(),
            apart_from: Vec::new(),
            ..GuestConfig::default()
        };
        let qemu = QemuConfig {
            program: "/etc/twinblk/guests/db".into(),
            monitor: "/run/db.qmp".into(),
        };

        let db = GuestConfig {
            domain: "db".to_owned(),
            qemu: Some(qemu),
            ..web.clone()
        };
        let said = manual_start_advice(&[web, db], "kvm-b");
        let steps = ": web, db; on kvm-b: twinadm start web; twinadm start db";
        assert!(said.ends_with(steps), "{said}");
    }
}

#[test]
fn a_guest_that_powers_off_before_its_migration_moves_without_one() {
    let (a, b) = pair_with_migration();
    let moving = a.during_snapshot("web", || {
        // Only this makes the command choose a migration here, where the guest has no real process.
        let moving = a.during_migration(|| {
            let mut moving = a.spawn("move web kvm-b");
            assert_eq!(moving.progress(), "waiting for a snapshot of web");
            moving
        });
        a.set_guest(Guest::ShutDown);
        moving
    });
    moving.finish().assert_changed();
    assert!(b.serves("web"));
}

#[test]
fn a_second_move_does_not_take_the_volume_of_a_guest_that_is_being_migrated() {
    let (a, _b) = pair_with_migration();
    a.during_migration(|| {
        a.set_guest(Guest::ShutDown);
        let report = a
            .run("move web kvm-b --timeout 10ms")
            .assert_refused(Code::GuestNotMigrated);
        assert!(report.why.contains("another command"), "{report:?}");
    });
    assert!(a.serves("web"));
}

/// Its status arrives, but not its assessment.
const LIBVIRT_HANGS: Peer = Peer::Scripted(|command| {
    let report = Code::LibvirtFailed
        .error("libvirt hangs", "")
        .next("start it");
    matches!(command, Verb::Readiness(_)).then_some(Reply::Error(report))
});

#[test]
fn no_guest_is_stopped_for_a_peer_that_has_not_confirmed_that_it_can_run_it() {
    for (peer, code) in [
        (Peer::Silent, Code::PeerCannotFollow),
        (LIBVIRT_HANGS, Code::PeerCannotRunGuest),
    ] {
        let (a, b) = pair();
        b.set(peer);
        a.run("move web kvm-b").assert_refused(code);
        assert_undisturbed(&a);
        a.run("node drain").assert_refused(Code::NotDrained);
        assert_undisturbed(&a);
    }
}

#[test]
fn the_peers_remedy_for_its_libvirt_comes_before_a_move_without_checks() {
    let (a, b) = pair();
    b.set(LIBVIRT_HANGS);
    let report = a
        .run("move web kvm-b")
        .assert_refused(Code::PeerCannotRunGuest);
    assert_eq!(
        (report.next[1].as_str(), report.next.len()),
        ("start it", 3)
    );
}

#[test]
fn a_hook_that_was_not_heard_has_not_agreed() {
    let (a, b) = pair();
    // A host with the hook expects one on its peer.
    a.set(Peer::VetoesPromotion);
    b.set(Peer::Scripted(|command| {
        let report = Code::DaemonGone.error("", "");
        matches!(command, Verb::PrePromote { .. }).then_some(Reply::Error(report))
    }));
    let mut moving = a.spawn("move web kvm-b");
    moving.progress();
    assert_eq!(
        moving.progress(),
        "web: kvm-b has not said whether its hook agrees"
    );
    moving.finish().assert_refused(Code::PeerCannotFollow);
    assert_undisturbed(&a);
}

#[test]
fn a_host_without_its_network_stops_a_guest_only_for_a_peer_that_is_ready() {
    for (peer, stops) in [
        (Peer::Healthy, true),
        (Peer::Silent, false),
        (Peer::VetoesPromotion, false),
        (LIBVIRT_HANGS, false),
    ] {
        let (a, b) = pair();
        b.set(peer);
        a.set_reaches_gateway(false);
        b.set_reaches_gateway(true);
        a.run_placement();
        let events = a.take_events();
        assert_eq!(
            events.contains(&"kvm-a: shut down guest".to_owned()),
            stops,
            "{peer:?}: {events:?}"
        );
    }
}

#[test]
fn a_guest_that_was_just_started_by_hand_counts_as_running() {
    for (line, code) in [
        ("move web kvm-b", Code::GuestStays),
        ("node drain", Code::NotDrained),
    ] {
        let (a, b) = pair();
        a.run("stop web").assert_changed();
        b.set_guest(Guest::LacksMemory);
        a.set_guest(Guest::JustStarted);
        let report = a.run(line).assert_refused(code);
        assert!(report.why.contains("memory"), "{report:?}");
        assert!(a.runs_guest() && !b.keeps_guest_off());
    }
}

#[test]
fn a_guest_that_is_started_during_the_checks_is_not_stopped_unchecked() {
    let (a, _b) = pair();
    a.run("stop web").assert_changed();
    a.take_events();
    let moving = a.during_snapshot("web", || {
        let mut moving = a.spawn("move web kvm-b");
        while moving.progress() != "waiting for a snapshot of web" {}
        a.set_guest(Guest::JustStarted);
        moving
    });
    moving.finish().assert_refused(Code::GuestStays);
    assert_undisturbed(&a);
}

#[test]
fn a_drain_moves_nothing_to_a_drained_peer_that_does_not_answer() {
    let (a, b) = pair();
    b.run("node drain").assert_changed();
    b.set(Peer::Silent);

    let report = a.run("node drain").assert_refused(Code::NotDrained);

    assert!(report.why.contains("may be in standby"), "{report:?}");
    assert_undisturbed(&a);
    assert!(a.serves("data"));
}

#[test]
fn a_resource_with_forwarding_moves_only_after_the_peer_has_confirmed_the_pause() {
    let answers_something_else = Peer::Scripted(|command| {
        let files = std::collections::BTreeMap::new();
        matches!(command, Verb::PauseForwarded { .. }).then_some(Reply::Files { files })
    });
    let (a, b) = pair_with_guest_keys("[resource.data]\nforward = true");
    for peer in [Peer::Silent, answers_something_else] {
        b.set(peer);
        let report = a
            .run("move data kvm-b")
            .assert_refused(Code::GuestNotPaused);
        assert!(report.why.contains("has not confirmed"), "{report:?}");
        assert_undisturbed(&a);
    }
    b.set(Peer::Healthy);
    a.run("move data kvm-b").assert_changed();
}

#[test]
fn a_host_is_drained_once_its_peer_answers() {
    let (a, b) = pair();
    a.run("stop web").assert_changed();
    b.set(Peer::Silent);
    a.run("node drain").assert_refused(Code::NotDrained);

    b.set(Peer::Healthy);
    a.run("node drain").assert_changed();

    assert!(b.serves("data") && b.serves("web"));
}
