//! The Primary dies while `replace-disk` runs on the Secondary, whose old disk is then the only current copy.

use std::fs;
use std::io::{Read, Write};
use std::process::{Command, Stdio};

use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup, TIMEOUT};
use crate::support::programs::{Ran, have, wait_until};
use crate::support::stepped::Stepped;

/// A cluster whose volume begins with sevens, and the name of the Secondary's disk as `replace-disk` takes it.
fn written() -> (Cluster, String) {
    let cluster = Setup::default().tls("required").serving();
    let mut nbd = cluster.attach(A);
    nbd.write(0, &[7; 4096]).unwrap();
    nbd.flush().unwrap();
    let disk = format!("{}:{}", NAMES[B], cluster.disk(B).display());
    (cluster, disk)
}

fn names_pool(cluster: &Cluster, node: usize) -> bool {
    let file = cluster.config_dir(node).join("resources.d/vm-web.toml");
    fs::read_to_string(file).unwrap().contains("ssd/")
}

#[test]
fn a_host_that_took_over_while_the_question_waited_keeps_serving() {
    if !have(&["script"]) {
        return;
    }
    let (mut cluster, disk) = written();
    let adm = cluster.adm_command(B, &["replace-disk", RES, &disk]);
    let words = [adm.get_program()].into_iter().chain(adm.get_args());
    let line = Vec::from_iter(words.map(|it| it.to_str().unwrap())).join(" ");
    let mut terminal = Command::new("script")
        .args(["--quiet", "--return", "--command", &line, "/dev/null"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut shown = Vec::new();
    while !shown.ends_with(b"[y/N]") {
        let (mut byte, screen) = ([0], terminal.stdout.as_mut().unwrap());
        let has_ended = screen.read(&mut byte).unwrap() == 0;
        assert!(!has_ended, "{}", String::from_utf8_lossy(&shown));
        shown.extend(byte);
    }
    cluster.fail_over_to(B);
    let view = cluster.wait_in_sync(B, 1)["view"].clone();
    // It stays open: at its end `script` would end the command.
    let mut keyboard = terminal.stdin.take().unwrap();
    writeln!(keyboard, "y").unwrap();
    let refused = Ran::of(&terminal.wait_with_output().unwrap());
    assert_eq!(refused.code, Some(4), "{refused:?}");
    assert_contains!(refused.stdout, "E0429");
    assert_eq!(cluster.wait_primary(B)["view"], view, "never demoted");
    assert_eq!(cluster.attach(B).read(0, 4096).unwrap(), [7; 4096]);
}

#[test]
fn a_host_that_took_over_after_the_last_check_serves_again_from_its_old_disk() {
    for is_new in [false, true] {
        let (mut cluster, disk) = written();
        let pool = cluster.dir.join("ssd");
        fs::create_dir(&pool).unwrap();
        let mut words = vec!["replace-disk", RES, "--yes"];
        match is_new {
            true => words.extend(["--pool", pool.to_str().unwrap()]),
            false => words.push(&disk),
        }
        let mut command = Stepped::start(&cluster, B, &words);
        assert!(command.run_until(|request| request.contains("\"down\"")));
        cluster.fail_over_to(B);
        let refused = command.finish().exits(4);
        assert_contains!(refused, "E0429", "is up again");
        assert!(!names_pool(&cluster, B));
        cluster.restart(B);
        cluster.wait_primary(B);
        assert_eq!(cluster.attach(B).read(0, 4096).unwrap(), [7; 4096]);
        cluster.start(A).unwrap();
        cluster.follow(B, &refused, "twinadm wait-sync");
        cluster.wait_both_up_to_date(B);
        cluster.adm(B, &words).ok();
        cluster.wait_both_up_to_date(B);
        assert_eq!(cluster.attach(B).read(0, 4096).unwrap(), [7; 4096]);
    }
}

#[test]
fn the_advice_for_an_only_copy_that_is_down_brings_its_peer_up_to_date() {
    let (mut cluster, disk) = written();
    cluster.fail_over_to(B);
    cluster.adm(B, &["down", RES]).ok();
    cluster.start(A).unwrap();
    let words = ["replace-disk", RES, &disk, "--yes"];
    let refused = cluster.adm(B, &words).exits(4);
    cluster.follow(B, &refused, "twinadm up");
    cluster.wait_both_up_to_date(B);
    cluster.adm(B, &words).ok();
}

#[test]
fn the_files_change_only_for_a_dropped_replica_and_change_back_if_the_peer_dies() {
    // Before and after the peer has got the file.
    for verb in ["\"apply\"", "\"adjust\""] {
        let (mut cluster, _) = written();
        let pool = cluster.dir.join("ssd").display().to_string();
        fs::create_dir(&pool).unwrap();
        let words = ["replace-disk", RES, "--yes", "--pool", &pool];
        let mut command = Stepped::start(&cluster, B, &words);
        assert!(command.run_until(|request| request.contains(verb) && names_pool(&cluster, B)));
        assert_eq!(
            cluster.wait_primary(A)["in_sync"],
            serde_json::json!([NAMES[A]])
        );
        cluster.kill(A);
        assert_contains!(command.finish().stderr, "is up again");
        assert!(!names_pool(&cluster, B));
        cluster.start(A).unwrap();
        cluster.wait_both_up_to_date(A);
        wait_until("the peer has the old paths", TIMEOUT, || {
            !names_pool(&cluster, A)
        });
        cluster.adm(B, &words).ok();
        cluster.wait_both_up_to_date(A);
    }
}

#[test]
fn the_old_disk_is_named_if_the_command_is_killed_and_the_peer_is_lost() {
    // Before the new metadata exist, and with the new disk attached.
    for (verb, is_attached) in [("\"adjust\"", false), ("\"verb\":\"up\"", true)] {
        let (mut cluster, _) = written();
        cluster.adm(A, &["secondary", RES]).ok();
        let pool = cluster.dir.join("ssd").display().to_string();
        fs::create_dir(&pool).unwrap();
        let mut command = Stepped::start(
            &cluster,
            B,
            &["replace-disk", RES, "--yes", "--pool", &pool],
        );
        assert!(command.run_until(|request| request.contains(verb)));
        command.kill();
        cluster.kill(A);
        cluster.restart(B);
        assert_eq!(cluster.adm(B, &["up", RES]).code == Some(0), is_attached);
        cluster.follow_problem(
            B,
            "W0721",
            if is_attached {
                "twinadm down"
            } else {
                "twinadm set"
            },
        );
        if is_attached {
            // A replica that returns after another one was attached serves only by force.
            let refused = cluster.adm(B, &["primary", RES, "--force"]).exits(4);
            cluster.follow(B, &refused, "twinadm primary vm-web --force");
        } else {
            cluster.adm(B, &["primary", RES]).ok();
        }
        assert_eq!(cluster.attach(B).read(0, 4096).unwrap(), [7; 4096]);
    }
}

#[test]
fn the_only_copy_is_named_after_a_takeover_between_set_and_replace_disk() {
    let (mut cluster, _) = written();
    let new = cluster.dir.join("new.img");
    test_common::files::sparse_file(&new, 64 << 20);
    cluster
        .adm(
            B,
            &["set", "vm-web.volume.0.disk.kvm-b", new.to_str().unwrap()],
        )
        .ok();
    cluster.fail_over_to(B);
    cluster.restart(B);
    cluster.wait_problem(B, "W0721", "kvm-b.img");
    cluster.follow_refusal(B, &["up", RES], "twinadm set");
    cluster.wait_primary(B);
    assert_eq!(cluster.attach(B).read(0, 4096).unwrap(), [7; 4096]);
}
