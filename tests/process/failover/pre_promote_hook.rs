//! The hook `pre-promote`, which may keep a node from becoming Primary, and an operator who wrongly calls a node dead.

use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use test_common::files::write_with_mode;
use testkit::nbd::Nbd;

use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup, TIMEOUT};
use crate::support::programs::{am_root, have, wait_for, wait_until};

/// Puts a hook beside the configuration in `etc`.
pub(crate) fn put_hook(etc: &Path, name: &str, script: &str) {
    put_file(etc, name, &format!("#!/bin/sh\n{script}\n"), 0o755);
}

/// Like [`put_hook`], with the whole content of the file and its mode.
pub(crate) fn put_file(etc: &Path, name: &str, content: &str, mode: u32) {
    let path = etc.join("hooks").join(name);
    fs::create_dir_all(etc.join("hooks")).unwrap();
    write_with_mode(&path, content, mode);
}

/// A pair in which kvm-a serves. The hook notes what it reads, and then runs the file `answer`, if there is one.
fn asking(timing: &'static str) -> Cluster {
    let mut cluster = Setup::default().timing(timing).prepare();
    let (etc, dir) = (cluster.dir.join("etc"), cluster.dir.display());
    let script = format!("cat >> {dir}/asked\n[ ! -e {dir}/answer ] || . {dir}/answer");
    put_hook(&etc, "pre-promote", &script);
    // A hook that follows prevents nothing, whatever it answers.
    put_hook(&etc, "post-promote", "exit 1");
    cluster.bring_up().unwrap();
    cluster
}

fn answer(cluster: &Cluster, script: &str) {
    fs::write(cluster.dir.join("answer.new"), script).unwrap();
    fs::rename(cluster.dir.join("answer.new"), cluster.dir.join("answer")).unwrap();
}

const REFUSAL: &str = "echo \"no licence for $TWINBLK_RESOURCE ($TWINBLK_REASON)\"; exit 1";

/// Node and reason of each call so far.
fn calls(cluster: &Cluster) -> Vec<String> {
    let text = fs::read_to_string(cluster.dir.join("asked")).unwrap();
    let calls = text.lines().map(|line| {
        let asked: Value = serde_json::from_str(line).unwrap();
        assert!(asked["hook"] == "pre-promote" && asked["status"]["name"] == RES);
        let word = |key: &str| asked[key].as_str().unwrap().to_owned();
        format!("{} {}", word("node"), word("reason"))
    });
    calls.collect()
}

fn wait_refused(cluster: &Cluster) -> Value {
    cluster.wait_status(B, "its hook refuses", |status| {
        let said = status["status"].as_str().unwrap_or_default();
        said.ends_with("refuses: no licence for vm-web (takeover)")
    })
}

#[test]
fn a_move_that_the_hook_refuses_interrupts_nothing() {
    // With shorter leases a busy machine could cause a view of its own.
    let cluster = asking("default");
    let view = cluster.wait_both_up_to_date(A)["view"].clone();
    let mut nbd = cluster.attach(A);
    answer(&cluster, REFUSAL);
    let said = cluster.adm(B, &["move", RES, NAMES[B]]).exits(4);
    let words = "the hook pre-promote on kvm-b refuses: no licence for vm-web (move)";
    assert_contains!(said, "E0495", words);
    nbd.write(0, &[1; 4096]).unwrap();
    assert_eq!(cluster.wait_both_up_to_date(A)["view"], view);

    answer(&cluster, "");
    cluster.adm(A, &["move", RES, NAMES[B]]).ok();
    let asked = ["kvm-a primary", "kvm-b move", "kvm-b move"];
    assert_eq!(calls(&cluster), asked);
}

#[test]
fn a_takeover_that_the_hook_refuses_is_explained_and_follows_when_it_agrees() {
    let mut cluster = asking("fast");
    answer(&cluster, REFUSAL);
    cluster.kill(A);
    assert_eq!(wait_refused(&cluster)["problem"], "E0504");
    let why = cluster.adm(B, &["why", RES]).ok();
    assert_contains!(why, "NO   pre-promote", "no licence");
    let why = cluster.adm(B, &["why", RES, "-o", "json"]).ok();
    let why: Value = serde_json::from_str(&why).unwrap();
    assert_eq!(why["grant"]["seal"], 0, "nothing is sealed");
    answer(&cluster, "");
    cluster.wait_primary(B);
}

#[test]
fn force_goes_past_the_hook_and_gives_nothing_up() {
    let mut cluster = asking("fast");
    answer(&cluster, REFUSAL);
    cluster.kill(A);
    wait_refused(&cluster);
    let said = cluster.adm(B, &["primary", RES]).exits(4);
    assert_contains!(said, "no licence for vm-web (primary)", "--force");
    cluster.adm(B, &["primary", RES, "--force"]).ok();
    assert_eq!(cluster.wait_primary(B)["forced"], false);
    cluster.rejoin(A);
}

/// Row 85 of the failure model. Story: the hook asks a licence server, which was a guest of the host that died.
#[test]
fn a_hook_that_hangs_delays_a_takeover_and_does_not_prevent_it() {
    let mut cluster = asking("fast");
    let pid = cluster.dir.join("pid");
    answer(
        &cluster,
        &format!("echo $$ > {}; exec sleep 600", pid.display()),
    );
    cluster.kill(A);
    wait_for("it has taken over", TIMEOUT * 2, || {
        (cluster.query(B)?["role"] == "Primary").then_some(())
    });
    let history = cluster.adm(B, &["history", RES]).ok();
    assert_contains!(history, "counts as yes: it was killed after 10 s");
    let pid = fs::read_to_string(pid).unwrap();
    assert!(!Path::new("/proc").join(pid.trim()).exists(), "{pid}");
}

#[test]
fn a_hook_that_cannot_be_run_prevents_nothing_and_its_cause_is_named() {
    let mut cluster = asking("fast");
    let etc = cluster.dir.join("etc");
    let wait_named = |cluster: &Cluster, node: usize, cause: &str| {
        wait_for(cause, TIMEOUT, || {
            let history = cluster.adm(node, &["history", RES]).ok();
            let mut lines = history.lines();
            lines
                .any(|it| it.contains("counts as yes") && it.contains(cause))
                .then_some(())
        });
    };
    let files = [
        ("#!/usr/bin/env sh\r\ntrue\r\n", 0o755, "CRLF"),
        (
            "\u{feff}#!/usr/bin/perl\nexit(0);\n",
            0o755,
            "byte order mark",
        ),
        (
            "#!/usr/bin/env absent-shell\n",
            0o755,
            "interpreter absent-shell",
        ),
        ("#!/opt/absent/sh\n", 0o755, "interpreter /opt/absent/sh"),
        ("#!/bin/sh\nexit 1\n", 0o644, "chmod +x"),
    ];
    for (to, (content, mode, cause)) in [B, A].into_iter().cycle().zip(files) {
        put_file(&etc, "pre-promote", content, mode);
        cluster.wait_both_up_to_date(1 - to);
        cluster.adm(to, &["move", RES, NAMES[to]]).ok();
        wait_named(&cluster, to, cause);
    }

    // The codes of a shell for "cannot be run" are a refusal if the hook chooses them.
    cluster.wait_both_up_to_date(B);
    put_hook(&etc, "pre-promote", "exit 127");
    cluster.adm(A, &["move", RES, NAMES[A]]).exits(4);

    put_file(&etc, "pre-promote", "#!/bin/sh -e\r\ntrue\r\n", 0o755);
    let doctor = cluster.adm(A, &["doctor"]).stdout;
    assert_contains!(doctor, "W0260", "CRLF");
    cluster.fail_over_to(A);
    wait_named(&cluster, A, "CRLF");
}

/// Row 83 of the failure model. The lease of kvm-a lasts for 8 s, so it usually still has it when kvm-b serves.
#[test]
fn a_node_that_is_wrongly_confirmed_as_dead_acknowledges_nothing_and_raises_an_alarm() {
    require!(am_root() && have(&["ip", "nft"]));
    let mut cluster = Setup::default().firewalled().timing("relaxed").serving();
    cluster.attach(A).write(0, &[1; 4096]).unwrap();
    let socket = cluster.nbd_socket(A);
    let mut old = wait_for("a client is attached", TIMEOUT, || {
        Nbd::attach(&socket, RES, Duration::from_millis(500)).ok()
    });
    cluster.isolate(A, true);
    wait_until("the word is taken", TIMEOUT, || {
        cluster.adm(B, &["confirm-fenced", NAMES[A]]).code == Some(0)
    });
    cluster.wait_primary(B);
    assert!(old.write(0, &[2; 4096]).is_err());
    cluster.attach(B).write(4096, &[3; 4096]).unwrap();

    cluster.isolate(A, false);
    wait_for("there is an alarm", TIMEOUT, || {
        let history = cluster.adm(B, &["history", RES]).ok();
        history
            .contains("kvm-a was confirmed as dead, but has run")
            .then_some(())
    });
    cluster.wait_both_up_to_date(B);
    let disk = cluster.kill_and_compare_disks();
    assert!(disk[..4096] == [1; 4096] && disk[4096..8192] == [3; 4096]);
}
