//! What a guest waits for when its volume has come from the other host: the hook `fence`, or nothing.

use std::fs;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::plain::running_after;
use super::{LIMIT, processes_with};
use crate::failover::pre_promote_hook::{put_file, put_hook};
use crate::support::cluster::{A, B, Cluster, NAMES, RES};
use crate::support::programs::{hold_for, wait_for, wait_until};

/// kvm-a runs the guest, and kvm-b has a hook `fence` that fails until the file `mended` is there.
fn with_fence() -> Option<Cluster> {
    running_after(|cluster| {
        let dir = cluster.dir.display();
        let script = format!(
            "echo $TWINBLK_PEER >> {dir}/fenced\n[ -e {dir}/mended ] || {{ echo no route to its board >&2; exit 1; }}"
        );
        put_hook(&cluster.dir.join("etc-kvm-b"), "fence", &script);
    })
}

fn calls(hosts: &Cluster) -> usize {
    let text = fs::read_to_string(hosts.dir.join("fenced")).unwrap_or_default();
    assert!(text.lines().all(|it| it == NAMES[A]), "{text}");
    text.lines().count()
}

/// Waits until kvm-b serves the volume, and says why its guest does not run.
#[track_caller]
fn wait_blocked(hosts: &Cluster) {
    let status = hosts.wait_status(B, "its guest is blocked", |status| {
        let said = status["status"].as_str().unwrap_or_default();
        said.ends_with("the hook fence failed: no route to its board")
    });
    assert!(status["role"] == "Primary" && status["guest"]["state"] == "blocked");
    let action = status["action"].as_str().unwrap();
    assert!(action.ends_with("twinadm confirm-fenced kvm-a"), "{action}");
    assert_eq!(hosts.process(B), None);
}

/// Row 82 of the failure model.
#[test]
fn a_guest_waits_for_the_fence_hook_also_after_a_restart_and_its_volume_does_not() {
    let Some(mut hosts) = with_fence() else {
        return;
    };
    hosts.kill(A);
    wait_blocked(&hosts);
    hosts.attach(B).write(1 << 20, &[1; 4096]).unwrap();
    hosts.restart(B);
    wait_blocked(&hosts);

    fs::write(hosts.dir.join("mended"), "").unwrap();
    hosts.wait_guest(B, "running");
    hosts.wait_boots(B, 2);

    // Nobody is fenced for a guest that runs.
    let before = calls(&hosts);
    hosts.restart(B);
    hosts.wait_guest(B, "running");
    hold_for(Duration::from_millis(500), || {
        assert_eq!(calls(&hosts), before)
    });
}

#[test]
fn a_fence_hook_that_cannot_be_run_releases_no_guest() {
    let Some(mut hosts) = running_after(|cluster| {
        let etc = cluster.dir.join("etc-kvm-b");
        put_file(&etc, "fence", "#!/bin/sh\r\ntrue\r\n", 0o755);
    }) else {
        return;
    };
    hosts.kill(A);
    let status = hosts.wait_status(B, "the cause is named", |status| {
        status["status"]
            .as_str()
            .is_some_and(|it| it.contains("CRLF"))
    });
    assert_eq!(status["guest"]["state"], "blocked");
    assert_eq!(hosts.process(B), None);
}

#[test]
fn a_host_that_is_back_without_the_guest_need_not_be_fenced() {
    let Some(mut hosts) = with_fence() else {
        return;
    };
    hosts.kill(A);
    wait_blocked(&hosts);
    hosts.start(A).unwrap();
    hosts.wait_guest(B, "running");
    hosts.wait_boots(B, 2);
}

/// Row 83 of the failure model. Story: daemon and guardian of kvm-a hang, so its guest outlives the takeover. The hook
/// keeps a second one from being started, until an operator says what is not true.
#[test]
fn the_guest_of_a_host_that_was_wrongly_confirmed_as_dead_is_killed_when_it_is_back() {
    let Some(hosts) = with_fence() else {
        return;
    };
    let sockets = hosts.run_dir(A).join("guardian");
    let guardian = processes_with(&["twinblk-guardian", RES, &sockets.display().to_string()]);
    let guardian = Stopped(Pid::from_raw(guardian[0]));
    kill(guardian.0, Signal::SIGSTOP).unwrap();
    hosts.signal(A, Signal::SIGSTOP);
    wait_blocked(&hosts);
    wait_until("the word is taken", LIMIT, || {
        hosts.adm(B, &["confirm-fenced", NAMES[A]]).code == Some(0)
    });
    hosts.wait_field(B, "/guest/state", "running");
    assert!(hosts.process(A).is_some());

    hosts.signal(A, Signal::SIGCONT);
    wait_for("the old guest is killed, with an alarm", LIMIT, || {
        let history = hosts.adm(B, &["history", RES]).ok();
        let has_alarm = history.contains("kvm-a was confirmed as dead, but has run");
        (has_alarm && hosts.process(A).is_none()).then_some(())
    });
    hosts.wait_boots(B, 2);
    hosts.wait_both_up_to_date(B);
}

/// A process that continues when the test ends, however it ends.
struct Stopped(Pid);

impl Drop for Stopped {
    fn drop(&mut self) {
        kill(self.0, Signal::SIGCONT).ok();
    }
}

/// The old host has stopped the guest before it handed over: neither κ nor the hook is waited for.
#[test]
fn after_a_move_the_guest_waits_for_nothing() {
    let Some(hosts) = with_fence() else {
        return;
    };
    hosts.adm(A, &["move", RES, NAMES[B]]).ok();
    hosts.wait_boots(B, 2);
    let log = fs::read_to_string(hosts.dir.join("kvm-b.log")).unwrap();
    assert!(
        log.contains("guest starting") && !log.contains("waiting-for-fence"),
        "{log}"
    );
    assert_eq!(calls(&hosts), 0);
}

/// Only kvm-b has the hook.
#[test]
fn a_move_that_pre_promote_refuses_stops_no_guest() {
    let hook = |cluster: &Cluster| {
        put_hook(
            &cluster.dir.join("etc-kvm-b"),
            "pre-promote",
            "echo no bridge; exit 1",
        );
    };
    let Some(hosts) = running_after(hook) else {
        return;
    };
    let guest = hosts.process(A);
    let said = hosts.adm(A, &["move", RES, NAMES[B]]).exits(4);
    assert_contains!(said, "refuses: no bridge");
    assert_eq!(hosts.process(A), guest);
    hosts.wait_boots(A, 1);
}
