//! The Primary dies while `replace-disk` runs on the Secondary, whose old disk is then the only current copy.

use std::fs;
use std::io::{Read, Write};
use std::process::{Command, Stdio};

use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::{Ran, have};
use crate::support::stepped::Stepped;

/// A cluster whose volume begins with sevens, and the name of the Secondary's disk as `replace-disk` takes it.
fn written() -> (Cluster, String) {
    let cluster = Cluster::serving(&Setup::default());
    let mut nbd = cluster.attach(A);
    nbd.write(0, &[7; 4096]).unwrap();
    nbd.flush().unwrap();
    let disk = format!("{}:{}", NAMES[B], cluster.disk(B).display());
    (cluster, disk)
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
        assert_eq!(refused.contains("the files already name"), is_new);
        cluster.wait_primary(B);
        assert_eq!(cluster.attach(B).read(0, 4096).unwrap(), [7; 4096]);
        cluster.start(A);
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
    cluster.start(A);
    let words = ["replace-disk", RES, &disk, "--yes"];
    let refused = cluster.adm(B, &words).exits(4);
    cluster.follow(B, &refused, "twinadm up");
    cluster.wait_both_up_to_date(B);
    cluster.adm(B, &words).ok();
}
