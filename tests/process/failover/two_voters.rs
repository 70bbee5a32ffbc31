//! A pair without an arbitrator: both must agree, nothing is taken over, and an operator decides what a silence means.

use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::{Ran, hold_for, twinadm};

/// Longer than a takeover with the `fast` timing takes.
const TAKEOVER: Duration = Duration::from_millis(1500);

fn pair_alone() -> Cluster {
    let mut cluster = Setup::default().tls("off").prepare();
    let file = cluster.config_file();
    let text = fs::read_to_string(&file).unwrap();
    let (head, rest) = text.split_once("[node.arb]").unwrap();
    fs::write(
        &file,
        [head, &rest[rest.find("[quorum]").unwrap()..]].concat(),
    )
    .unwrap();
    for node in [A, B] {
        cluster.adm(node, &["create-md", RES]).ok();
        cluster.start(node).unwrap();
    }
    cluster.adm_on_both(&["up", RES]);
    cluster.adm(A, &["primary", RES]).ok();
    cluster.wait_both_up_to_date(A);
    cluster
}

/// Runs `primary --force` on a terminal, and types a line there.
fn force_on_terminal(cluster: &Cluster, node: usize, flags: &str, typed: &str) -> Ran {
    let (program, run_dir) = (twinadm().display(), cluster.run_dir(node));
    let line = format!(
        "{program} --run-dir {} primary {RES} --force {flags}",
        run_dir.display()
    );
    let mut terminal = Command::new("script")
        .args(["--quiet", "--return", "--command", &line, "/dev/null"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // It stays open: at its end `script` would end the command.
    let mut keyboard = terminal.stdin.take().unwrap();
    writeln!(keyboard, "{typed}").unwrap();
    Ran::of(&terminal.wait_with_output().unwrap())
}

#[test]
fn without_an_arbitrator_only_a_typed_force_replaces_a_dead_primary() {
    let mut cluster = pair_alone();
    cluster.attach(A).write(0, &[1; 4096]).unwrap();
    // Both agree, so that needs nobody else.
    cluster.adm(A, &["move", RES, NAMES[B]]).ok();
    let view = cluster.wait_both_up_to_date(B)["view"].clone();
    cluster.attach(B).write(4096, &[2; 4096]).unwrap();
    cluster.wait_status(A, "it knows the view", |status| status["view"] == view);

    cluster.kill(B);
    hold_for(TAKEOVER, || {
        assert!(cluster.query(A).is_none_or(|it| it["role"] == "Secondary"));
    });
    for words in [["primary", RES], ["confirm-fenced", NAMES[B]]] {
        let refused = cluster
            .adm(A, &[&words[..], &["--timeout", "2s"]].concat())
            .exits(5);
        assert_contains!(refused, "if kvm-b is dead, see what force would lose");
        assert!(!refused.contains("the arbitrator"), "{refused}");
    }

    for (flags, typed) in [("", "yes"), ("--yes", ""), ("", "vm-web@999")] {
        let refused = force_on_terminal(&cluster, A, flags, typed);
        assert_eq!(refused.code, Some(4), "{refused:?}");
        assert_contains!(refused.stdout, "type vm-web@VIEW");
    }
    force_on_terminal(&cluster, A, "", &format!("{RES}@{view}")).ok();
    let mut nbd = cluster.attach(A);
    assert_eq!(nbd.read(0, 8192).unwrap(), [[1; 4096], [2; 4096]].concat());
    nbd.write(8192, &[3; 4096]).unwrap();

    cluster.start(B).unwrap();
    cluster.wait_field(A, "/problem", "E0301");
    let resolve = [
        "split-brain",
        "resolve",
        RES,
        "--keep",
        NAMES[A],
        "--yes-discard",
    ];
    cluster.adm(A, &resolve).ok();
    cluster.wait_both_up_to_date(A);

    // Now the Primary is the one that is left: its guests wait until the peer is back.
    cluster.kill(B);
    cluster.wait_field(A, "/suspended", "quorum");
    cluster.rejoin(B);
    nbd.write(12_288, &[4; 4096]).unwrap();
    drop(nbd);
    cluster.kill_and_compare_disks();
}
