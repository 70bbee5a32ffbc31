//! `twinadm demo` itself: each fault passes, and a corrupted disk fails.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::{fs, thread};

use serde_json::Value;
use test_common::TestDir;

use crate::support::concurrency::Turn;
use crate::support::programs::{Ran, run, twinadm};

/// Longest run, in seconds: what the demo promises a newcomer.
const WALL_MAX: f64 = 20.0;

/// The options of each run. A run takes a fifth of a core for 15 s, so those of a row share their turn.
const RUNS: [&[&str]; 2] = [
    &[
        "--fault kill",
        "--fault pause",
        "--fault partition",
        "--fault switch",
    ],
    &[
        "--fault arbitrator-loss",
        "--fault both-power-loss",
        "--corrupt",
    ],
];

static ENDED: LazyLock<BTreeMap<&str, Ran>> = LazyLock::new(|| {
    let _turn = Turn::take();
    let start = |options: &'static str| {
        let mut command = Command::new(twinadm());
        command.args(["demo", "--json"]).args(options.split(' '));
        thread::spawn(move || (options, run(&mut command)))
    };
    let rows = RUNS
        .into_iter()
        .flat_map(|row| Vec::from_iter(row.iter().copied().map(start)));
    rows.map(|it| it.join().unwrap()).collect()
});

fn demo(options: &str) -> (&'static Ran, Value) {
    let ran = &ENDED[options];
    let verdict =
        serde_json::from_str(&ran.stdout).unwrap_or_else(|error| panic!("{error} in {ran:#?}"));
    (ran, verdict)
}

fn passes(fault: &str) -> Value {
    let (ran, verdict) = demo(&format!("--fault {fault}"));
    assert_eq!(ran.code, Some(0), "{}", ran.stderr);
    assert_eq!(verdict["verdict"], "PASS");
    assert_eq!(verdict["lost"], 0);
    assert_eq!(verdict["identical"], true);
    assert!(verdict["acknowledged"].as_u64().unwrap() > 100, "{verdict}");
    assert!(verdict["seconds"].as_f64().unwrap() < WALL_MAX, "{verdict}");
    verdict
}

#[test]
fn a_killed_primary_loses_nothing() {
    let verdict = passes("kill");
    assert!(verdict["takeover_seconds"].as_f64().is_some());
    let resynced = verdict["resynced_bytes"].as_u64().unwrap();
    assert!(
        resynced > 0 && resynced < verdict["size_bytes"].as_u64().unwrap() / 2,
        "{verdict}"
    );
}

#[test]
fn a_paused_primary_loses_nothing() {
    passes("pause");
}

#[test]
fn a_partitioned_primary_loses_nothing() {
    passes("partition");
}

#[test]
fn after_a_reboot_of_the_switch_the_same_host_serves() {
    let verdict = passes("switch");
    assert!(verdict["stall_seconds"].as_f64().unwrap() > 4.0);
    let story = &demo("--fault switch").0.stderr;
    assert!(story.contains("kvm-a still serves"), "{story}");
}

#[test]
fn a_lost_arbitrator_loses_nothing() {
    let verdict = passes("arbitrator-loss");
    assert!(
        verdict["stall_seconds"].as_f64().unwrap() < 0.5,
        "{verdict}"
    );
}

#[test]
fn both_killed_at_once_lose_nothing() {
    passes("both-power-loss");
}

#[test]
fn a_corrupted_disk_is_a_fail() {
    let (ran, verdict) = demo("--corrupt");
    assert_eq!(ran.code, Some(1), "{}", ran.stderr);
    assert_eq!(verdict["verdict"], "FAIL");
    assert_eq!(verdict["identical"], false);
    assert!(verdict["lost"].as_u64().unwrap() > 0);
}

/// A copy of `twinadm` in `prefix/bin`. It would see through a link.
fn install_twinadm(prefix: &Path) -> PathBuf {
    let installed = prefix.join("bin/twinadm");
    let copied = run(Command::new("install")
        .arg("-D")
        .arg(twinadm())
        .arg(&installed));
    assert_eq!(copied.code, Some(0), "{copied:#?}");
    installed
}

#[test]
fn the_demo_finds_the_daemons_where_the_packages_install_them() {
    let prefix = TestDir::new("demo-packages");
    let installed = install_twinadm(&prefix);
    let without_daemons = run(Command::new(&installed).arg("demo"));
    assert_eq!(without_daemons.code, Some(1));
    assert!(
        without_daemons.stderr.contains("install twinblk,"),
        "{without_daemons:#?}"
    );
    for (dir, name, built) in [
        ("sbin", "twinblkd", env!("CARGO_BIN_EXE_twinblkd")),
        (
            "libexec/twinblk",
            "twinblk-arbitrator",
            env!("CARGO_BIN_EXE_twinblk-arbitrator"),
        ),
    ] {
        fs::create_dir_all(prefix.join(dir)).unwrap();
        symlink(built, prefix.join(dir).join(name)).unwrap();
    }
    let _turn = Turn::take();
    let ran = run(Command::new(&installed).args(["demo", "--json"]));
    assert_eq!(ran.code, Some(0), "{ran:#?}");
    let verdict: Value = serde_json::from_str(&ran.stdout).unwrap();
    assert_eq!(verdict["verdict"], "PASS");
}
