//! Runs `nbd-conformance` against a replicated export.

mod bare;

use std::path::PathBuf;

use test_common::TestDir;

use crate::nbd::tcp::Site;
use crate::support::cluster::{A, B, Cluster, RES, Setup, Tcp};
use crate::support::programs::{built, program};

/// The server violates no sentence of the specification, MUST or SHOULD, and both replicas are equal after
/// everything that `nbd-conformance` wrote, trimmed and zeroed.
#[test]
fn a_replicated_export_keeps_every_sentence() {
    let mut cluster = Setup::default().serving();
    let down = cluster.adm_command(A, &["down", RES]);
    let words = [down.get_program()].into_iter().chain(down.get_args());
    let down: Vec<_> = words.map(|it| format!("'{}'", it.display())).collect();
    let (secondary, down) = (cluster.nbd_uri(B), down.join(" "));
    let help = ["--refused-uri", &secondary, "--stop-command", &down];
    let rows = judge_writable(&cluster.nbd_uri(A), &help);
    expect_passed(&rows, &["policy-", "shutdown-is-announced"]);
    expect_equal_replicas(&mut cluster);
}

#[test]
fn a_replicated_export_keeps_every_sentence_by_tcp() {
    let mut cluster = Setup::default().tcp(Tcp::Clear).serving();
    let [primary, secondary] = [A, B].map(|it| format!("nbd://{}/{RES}", cluster.nbd_address(it)));
    let rows = judge_writable(&primary, &["--refused-uri", &secondary]);
    expect_passed(&rows, &["policy-"]);
    expect_equal_replicas(&mut cluster);
}

#[test]
fn a_replicated_export_keeps_every_sentence_within_tls() {
    let mut site = Site::serving("");
    let client = site.client("judge");
    let secondary = site.uri(B, RES, &client);
    let rows = judge_writable(&site.uri(A, RES, &client), &["--refused-uri", &secondary]);
    expect_passed(&rows, &["policy-"]);
    expect_equal_replicas(&mut site.cluster);
}

/// Only here do the sentences about read-only exports apply, and those about a second export.
#[test]
fn a_read_only_export_keeps_every_sentence() {
    let mut cluster = Setup::default()
        .resource("read-only-export = true\n")
        .serving();
    let socket = cluster.nbd_socket(A);
    judge(
        &format!("nbd+unix:///{RES}/ro?socket={}", socket.display()),
        &[],
        150,
    );
    expect_equal_replicas(&mut cluster);
}

/// The pure session keeps them by itself, whatever is behind it.
#[test]
fn the_session_alone_keeps_every_sentence() {
    let dir = TestDir::new("bare");
    let socket = dir.join("bare.sock");
    bare::serve(&socket);
    judge_writable(
        &format!("nbd+unix:///bare?socket={}", socket.display()),
        &[],
    );
}

/// Other servers may refuse writes above 32 MiB, and then these cases are skipped. This one accepts up to 64 MiB.
fn judge_writable(uri: &str, help: &[&str]) -> String {
    let rows = judge(uri, help, 400);
    let cases = [
        "write-just-above-32-mib",
        "write-of-64-mib",
        "write-refused-64-mib-are-consumed",
    ];
    expect_passed(&rows, &cases);
    rows
}

/// Checks that there are cases with each of these words in their names, and that none of them was skipped.
fn expect_passed(rows: &str, words: &[&str]) {
    for word in words {
        let rows: Vec<&str> = rows.lines().filter(|row| row.contains(word)).collect();
        let have_passed = rows.iter().all(|row| row.starts_with("pass"));
        assert!(!rows.is_empty() && have_passed, "{word}: {rows:#?}");
    }
}

/// Checks that more than `count_min` cases apply, and that none fails. Returns the table.
fn judge(uri: &str, help: &[&str], count_min: usize) -> String {
    let judge: PathBuf = built("nbd-conformance");
    let judge = judge.to_str().unwrap();
    let said = program(judge, &[&["--strict", "--uri", uri], help].concat());
    let failed: Vec<&str> = said
        .stdout
        .lines()
        .filter(|l| l.starts_with("FAIL"))
        .collect();
    assert!(
        said.code == Some(0) && failed.is_empty(),
        "{failed:#?} {}",
        said.stderr
    );
    let passed = said
        .stdout
        .lines()
        .filter(|l| l.starts_with("pass"))
        .count();
    assert!(passed > count_min, "only {passed} cases apply");
    said.stdout
}

fn expect_equal_replicas(cluster: &mut Cluster) {
    // An orderly end, so that nothing is under way.
    cluster.adm(A, &["down", "vm-web"]).ok();
    cluster.kill_and_compare_disks();
}
