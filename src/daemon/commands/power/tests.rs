//! Tests of `start`, `stop` and `restart`, on a pair of daemons in this process.

use twinblk_api::Code;
use twinblk_api::TaskKind::Resize;

use crate::state::power::store_stop;
use crate::tests::{Guest, Host, Peer, Replica, pair, pair_with_guest_keys};

const INTENTS: &str = "run-intents.json";
const NOTHING: [&str; 0] = [];

fn pair_with_stopped_guest() -> (Host, Host) {
    let (a, b) = pair();
    a.run("stop web").assert_changed();
    a.take_events();
    (a, b)
}

#[test]
fn stop_and_start_act_on_the_primary_whichever_host_is_asked() {
    let (a, b) = pair();
    for asked in [&a, &b] {
        let message = asked.run("stop web").assert_changed();
        assert_eq!(message, "web is stopped until: twinadm start web");
        assert_eq!(a.take_events(), ["kvm-a: shut down guest"]);
        assert!(!a.runs_guest() && a.serves("web"));
        assert!(a.keeps_guest_off() && b.keeps_guest_off());

        assert_eq!(asked.run("start web").assert_changed(), "web runs on kvm-a");
        assert_eq!(a.take_events(), ["kvm-a: start guest"]);
        assert!(a.runs_guest());
        assert!(!a.keeps_guest_off() && !b.keeps_guest_off());
    }
}

#[test]
fn a_repeated_command_changes_nothing() {
    let (a, _b) = pair();
    assert_eq!(
        a.run("start web").assert_unchanged(),
        "web runs on kvm-a already"
    );
    a.run("stop web").assert_changed();
    assert_eq!(
        a.run("stop web").assert_unchanged(),
        "web is stopped already"
    );
    assert_eq!(a.take_events(), ["kvm-a: shut down guest"]);
}

#[test]
fn restart_shuts_the_guest_down_or_kills_it_and_stores_no_stop() {
    let (a, b) = pair();
    b.run("restart web").assert_changed();
    assert_eq!(
        a.take_events(),
        ["kvm-a: shut down guest", "kvm-a: start guest"]
    );
    b.run("restart web --force").assert_changed();
    assert_eq!(a.take_events(), ["kvm-a: kill guest", "kvm-a: start guest"]);
    assert!(a.runs_guest());
    assert!(!a.state_file(INTENTS).exists());
}

#[test]
fn a_dry_run_names_the_step_and_takes_none() {
    let (a, b) = pair();
    assert_eq!(
        b.run("stop web --force -n").assert_changed(),
        "stop web on kvm-a by force"
    );
    assert_eq!(
        b.run("start web -n").assert_unchanged(),
        "start web on kvm-a"
    );
    assert_eq!(a.take_events(), NOTHING);
    assert!(!a.keeps_guest_off());
}

#[test]
fn a_resource_without_a_guest_and_an_unknown_one_are_refused() {
    let (a, _b) = pair();
    for verb in ["start", "stop", "restart"] {
        a.run(&format!("{verb} data"))
            .assert_refused(Code::NoSuchGuest);
        a.run(&format!("{verb} nothing"))
            .assert_refused(Code::NoSuchResource);
    }
}

#[test]
fn a_stop_outlasts_restarts_of_the_daemons_and_a_failover() {
    let (a, b) = pair_with_stopped_guest();
    a.restart_daemon();
    b.restart_daemon();
    a.set(Peer::Away);
    b.take_over();
    assert_eq!(b.take_events(), NOTHING);

    b.run("start web").assert_changed();
    assert!(b.runs_guest());

    a.set(Peer::Healthy);
    a.sync_with_peer();
    assert!(
        !a.keeps_guest_off() && !b.keeps_guest_off(),
        "the later command wins"
    );
}

#[test]
fn a_stop_that_the_end_of_the_daemon_interrupts_is_withdrawn_while_the_guest_has_its_memory() {
    for condition in [
        Guest::Healthy,
        Guest::Paused,
        Guest::Suspended,
        Guest::Panicked,
    ] {
        let (a, b) = pair();
        a.set_guest(condition);
        store_stop(&a.daemon(), "web").unwrap();
        a.restart_daemon();
        a.sync_with_peer();
        let is_kept_off = a.keeps_guest_off() || b.keeps_guest_off();
        assert!(!is_kept_off, "{condition:?}");
    }
}

#[test]
fn both_hosts_know_the_stop_before_the_guest_is_asked_to_shut_down() {
    let (a, b) = pair();
    a.set_guest(Guest::IgnoresShutdown);
    let stopping = a.spawn("stop web");
    a.wait_for("kvm-a: shut down guest");
    assert!(a.keeps_guest_off() && b.keeps_guest_off());

    a.set_guest(Guest::ShutDown);
    stopping.finish().assert_changed();
}

/// Each host has its own UPS, and the second battery runs low while the first host hands its guests over.
#[test]
fn a_host_that_shuts_down_waits_for_a_cluster_stop_that_begins_while_it_moves_its_guests() {
    let (a, _b) = pair();
    a.set_guest(Guest::IgnoresShutdown);
    let mut leaving = a.spawn("node evacuate");
    a.wait_for("kvm-a: shut down guest");
    let mut stopping = a.spawn("cluster stop");
    stopping.progress();

    a.set_guest(Guest::ShutDown);

    while !leaving.progress().starts_with("waiting for the replicas") {}
    a.run("cluster start").assert_changed();
    leaving.finish().assert_refused(Code::PowerRefused);
    stopping.finish().assert_refused(Code::PowerRefused);
}

#[test]
fn an_unreachable_peer_learns_of_a_stop_later() {
    for condition in [Peer::Away, Peer::Silent] {
        let (a, b) = pair();
        b.set(condition);
        let message = a.run("stop web").assert_changed();
        assert!(
            message.contains("kvm-b learns that when it answers"),
            "{message}"
        );
        assert!(!a.runs_guest() && !b.keeps_guest_off());

        b.set(Peer::Healthy);
        a.sync_with_peer();
        assert!(b.keeps_guest_off());
    }
}

#[test]
fn a_secondary_that_cannot_reach_the_primary_stores_no_stop() {
    let (a, b) = pair();
    a.set(Peer::Silent);
    b.run("stop web").assert_refused(Code::NodeUnreachable);
    assert!(a.runs_guest() && !b.keeps_guest_off());
}

#[test]
fn a_daemon_that_has_just_started_learns_where_the_guest_is_before_it_acts() {
    for (line, runs) in [("stop web", false), ("restart web", true)] {
        let (a, b) = pair();
        b.set_informed(false);
        let mut command = b.spawn(line);
        assert_eq!(
            command.progress(),
            "waiting for kvm-a to say whether it has web"
        );

        b.set_informed(true);

        let message = command.finish().assert_changed();
        assert!(!message.contains("warning"), "{message}");
        assert_eq!(a.take_events()[0], "kvm-a: shut down guest");
        assert_eq!(a.runs_guest(), runs);
    }
}

/// This test takes three seconds, in which the host waits for its peer.
#[test]
fn a_host_that_cannot_know_where_the_guest_is_says_so_and_its_advice_stops_it() {
    let (a, b) = pair();
    a.set(Peer::Away);
    b.set_informed(false);

    let message = b.run("stop web").assert_changed();

    let warning =
        "if kvm-a has taken web over, web still runs there; to stop it, on kvm-a: twinadm stop web";
    assert!(message.ends_with(warning) && a.runs_guest(), "{message}");
    a.run("stop web").assert_changed();
    assert!(!a.runs_guest());
}

#[test]
fn a_stop_that_cannot_be_stored_leaves_the_guest_alone() {
    let (a, b) = pair();
    a.set_writable(INTENTS, false);
    a.run("stop web").assert_refused(Code::DirectoryUnusable);
    assert_eq!(a.take_events(), NOTHING);
    assert!(!a.keeps_guest_off() && !b.keeps_guest_off());
}

#[test]
fn a_start_that_either_host_cannot_store_is_a_problem_on_both_and_still_fails_over() {
    for name in ["kvm-a", "kvm-b"] {
        let (a, b) = pair_with_stopped_guest();
        let full = if name == "kvm-a" { &a } else { &b };
        full.set_writable(INTENTS, false);
        let message = a.run("start web").assert_changed();
        let warning = format!("\nwarning: {name} cannot store that");
        assert!(message.contains(&warning), "{message}");
        assert!(a.runs_guest());
        assert!(a.warns_of(Code::StateUnsaved) && b.warns_of(Code::StateUnsaved));

        a.set(Peer::Away);
        b.take_over();
        assert!(b.runs_guest(), "{name}");
    }
}

#[test]
fn a_stop_that_the_peer_cannot_store_still_holds_after_a_failover() {
    let (a, b) = pair();
    b.set_writable(INTENTS, false);
    let message = a.run("stop web").assert_changed();
    assert!(message.contains("kvm-b cannot store that"), "{message}");
    assert!(a.warns_of(Code::StateUnsaved) && b.warns_of(Code::StateUnsaved));

    a.set(Peer::Away);
    b.take_over();
    assert!(!b.runs_guest());
}

#[test]
fn an_intent_is_stored_as_soon_as_that_is_possible_even_without_the_peer() {
    let (a, b) = pair_with_stopped_guest();
    b.set_writable(INTENTS, false);
    a.run("start web").assert_changed();
    assert!(b.keeps_guest_off(), "in its file");

    a.set(Peer::Away);
    b.set_writable(INTENTS, true);
    b.sync_with_peer();
    assert!(!b.warns_of(Code::StateUnsaved));
    b.restart_daemon();
    b.take_over();
    assert!(b.runs_guest());
}

#[test]
fn a_start_is_refused_while_a_peer_that_could_take_over_does_not_confirm_it() {
    let (a, b) = pair_with_stopped_guest();
    b.set(Peer::Silent);
    let report = (a.run("start web --timeout 10ms")).assert_refused(Code::StartUnconfirmed);
    assert_eq!(report.what, "web is not started");
    assert_eq!(a.take_events(), NOTHING);
    assert!(a.keeps_guest_off() && !a.warns_of(Code::IntentUnconfirmed));

    b.set(Peer::Healthy);
    a.run("start web").assert_changed();
    assert!(a.runs_guest() && !b.keeps_guest_off());
}

#[test]
fn a_peer_that_has_missed_a_start_is_told_before_it_joins_in_sync() {
    let (a, b) = pair_with_stopped_guest();
    b.set(Peer::Away);
    a.run("start web").assert_changed();
    a.take_events();

    b.set(Peer::Healthy);
    a.finish_resync("web");
    assert_eq!(a.take_events(), NOTHING);
    a.sync_with_peer();
    assert_eq!(a.take_events(), ["kvm-a: add peer to web"]);
    assert!(!b.keeps_guest_off());
}

#[test]
fn an_intent_that_the_peer_has_not_taken_is_a_problem_until_it_does() {
    let (a, b) = pair();
    a.sync_with_peer();
    b.set(Peer::Silent);
    a.run("stop web").assert_changed();
    assert!(a.warns_of(Code::IntentUnconfirmed));

    b.set(Peer::Healthy);
    a.sync_with_peer();
    assert!(!a.warns_of(Code::IntentUnconfirmed) && b.keeps_guest_off());
}

#[test]
fn a_guest_that_ignores_the_shutdown_runs_on_and_still_fails_over() {
    let (a, b) = pair();
    a.set_guest(Guest::IgnoresShutdown);
    a.run("stop web --timeout 10ms")
        .assert_refused(Code::GuestStays);
    assert!(a.runs_guest());
    assert!(!a.keeps_guest_off() && !b.keeps_guest_off());

    b.take_over();
    assert!(b.runs_guest());
}

#[test]
fn a_guest_is_not_waited_for_when_libvirt_has_not_asked_it() {
    for command in ["stop web", "restart web"] {
        let (a, _b) = pair();
        a.set_guest(Guest::CannotBeInspected);
        let report = a.run(command).assert_refused(Code::GuestStays);
        assert!(report.why.contains("libvirt has failed"), "{report:?}");
        assert!(a.runs_guest() && !a.keeps_guest_off());

        a.set_guest(Guest::Healthy);
        a.run(command).assert_changed();
    }
}

#[test]
fn a_forced_stop_kills_the_guest_that_another_stop_waits_for() {
    let (a, b) = pair();
    a.set_guest(Guest::IgnoresShutdown);
    let waiting = a.spawn("stop web");
    a.wait_for("kvm-a: shut down guest");

    let killed =
        "web is stopped until: twinadm start web\nwarning: web was killed: a command had --force";
    assert_eq!(b.run("stop web --force").assert_changed(), killed);

    assert_eq!(waiting.finish().assert_changed(), killed);
    assert_eq!(
        a.take_events(),
        ["kvm-a: shut down guest", "kvm-a: kill guest"]
    );
    assert!(a.keeps_guest_off());
}

#[test]
fn start_resumes_or_wakes_a_guest_and_replaces_a_crashed_one() {
    let (a, _b) = pair();
    for condition in [Guest::Paused, Guest::JustPaused, Guest::Suspended] {
        a.set_guest(condition);
        a.run("start web").assert_changed();
        assert!(a.runs_guest(), "{condition:?}");
        assert_eq!(a.take_events(), NOTHING);
    }
    a.set_guest(Guest::Panicked);
    a.run("start web").assert_changed();
    assert_eq!(a.take_events(), ["kvm-a: kill guest", "kvm-a: start guest"]);
}

#[test]
fn a_guest_that_is_paused_or_asleep_shuts_down_cleanly() {
    for line in ["stop web", "restart web", "move web kvm-b", "secondary web"] {
        for condition in [Guest::Paused, Guest::Suspended] {
            let (a, _b) = pair();
            a.set_guest(condition);
            let message = a.run(line).assert_changed();
            assert!(!message.contains("killed"), "{message}");
            let events = a.take_events();
            assert_eq!(events[0], "kvm-a: shut down guest", "{line}, {condition:?}");
        }
    }
}

#[test]
fn each_command_names_its_kill_and_no_earlier_one() {
    for line in [
        "start web",
        "stop web",
        "restart web",
        "move web kvm-b",
        "secondary web",
        "node drain",
    ] {
        let (a, _b) = pair();
        a.set_guest(Guest::Panicked);
        let message = a.run(line).assert_changed();
        assert!(
            message.contains("\nwarning: web was killed: it had crashed"),
            "{line}: {message}"
        );
    }
    let (a, _b) = pair();
    a.run("stop web --force").assert_changed();
    let message = a.run("move web kvm-b").assert_changed();
    assert!(!message.contains("killed"), "{message}");
}

#[test]
fn start_brings_back_a_guest_that_has_ended_by_itself() {
    let (a, _b) = pair_with_guest_keys("on-failover = \"leave\"");
    a.run("start web").assert_changed();
    for end in [Guest::ShutDown, Guest::Crashed] {
        a.set_guest(end);
        assert!(!a.runs_guest(), "{end:?}");
        a.run("start web").assert_changed();
        assert!(a.runs_guest(), "{end:?}");
    }
}

#[test]
fn a_failed_start_reports_the_reason_and_can_be_repeated() {
    let (a, b) = pair_with_stopped_guest();
    a.set_guest(Guest::FailsToStart);
    let report = b.run("start web").assert_refused(Code::GuestNotStarted);
    assert!(report.why.contains("no bootable device"), "{report:?}");
    assert!(!a.keeps_guest_off() && !b.keeps_guest_off());

    a.set_guest(Guest::Healthy);
    b.run("start web").assert_changed();
    assert!(a.runs_guest());
}

#[test]
fn a_guest_is_not_started_on_a_mapped_volume() {
    let (a, _b) = pair_with_stopped_guest();
    a.set_replica("web", Replica::Mapped);
    a.run("start web").assert_refused(Code::ClientsAttached);
    assert_eq!(a.take_events(), NOTHING);
    assert!(a.keeps_guest_off());
}

#[test]
fn only_a_forced_stop_passes_a_task_that_changes_the_resource() {
    let (a, _b) = pair();
    let _resize = a.begin(Resize, "web");
    for line in ["stop web", "restart web", "restart web --force"] {
        a.run(line).assert_refused(Code::TaskRunning);
    }
    a.run("stop web --force").assert_changed();
    a.run("start web").assert_refused(Code::TaskRunning);
    assert_eq!(a.take_events(), ["kvm-a: kill guest"]);
}

#[test]
fn a_forced_stop_ends_a_restart_that_waits_and_the_guest_stays_off() {
    let (a, b) = pair();
    a.set_guest(Guest::IgnoresShutdown);
    let waiting = a.spawn("restart web");
    a.wait_for("kvm-a: shut down guest");

    b.run("stop web --force").assert_changed();

    waiting.finish().assert_refused(Code::GuestNotStarted);
    assert_eq!(
        a.take_events(),
        ["kvm-a: shut down guest", "kvm-a: kill guest"]
    );
    assert!(a.keeps_guest_off() && b.keeps_guest_off());
    a.run("start web").assert_changed();
}

#[test]
fn a_forced_stop_passes_a_migration_and_a_full_disk() {
    let stop = |host: &Host| {
        let message = host.run("stop web --force").assert_changed();
        assert_eq!(host.take_events(), ["kvm-a: kill guest"]);
        message
    };
    let (a, _b) = pair();
    a.during_migration(|| stop(&a));
    assert!(!a.runs_guest());

    let (a, _b) = pair();
    a.set_writable(INTENTS, false);
    assert!(stop(&a).contains("kvm-a cannot store that"));
}
