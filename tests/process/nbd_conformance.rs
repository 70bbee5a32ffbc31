//! Runs `nbd-conformance` against a replicated export.

use std::path::PathBuf;

use crate::cluster::{A, Cluster, RES, Setup, Tcp};
use crate::nbd_tcp::Site;
use crate::tools::{built, program};

/// The server violates no sentence of the specification, MUST or SHOULD, and both replicas are equal after
/// everything that `nbd-conformance` wrote, trimmed and zeroed.
#[test]
fn a_replicated_export_keeps_every_sentence() {
    let mut cluster = Cluster::serving(&Setup::default());
    judge_writable(&cluster.nbd_uri(A));
    expect_equal_replicas(&mut cluster);
}

#[test]
fn a_replicated_export_keeps_every_sentence_by_tcp() {
    let mut cluster = Cluster::serving(&Setup {
        tcp: Tcp::Clear,
        ..Setup::default()
    });
    judge_writable(&format!("nbd://{}/{RES}", cluster.nbd_address(A)));
    expect_equal_replicas(&mut cluster);
}

#[test]
fn a_replicated_export_keeps_every_sentence_within_tls() {
    let mut site = Site::serving("");
    let client = site.client("judge");
    judge_writable(&site.uri(A, RES, &client));
    expect_equal_replicas(&mut site.cluster);
}

/// Only here do the sentences about read-only exports apply, and those about a second export.
#[test]
fn a_read_only_export_keeps_every_sentence() {
    let mut cluster = Cluster::serving(&Setup {
        resource: "read-only-export = true\n",
        ..Setup::default()
    });
    let socket = cluster.nbd_socket(A);
    judge(
        &format!("nbd+unix:///{RES}/ro?socket={}", socket.display()),
        150,
    );
    expect_equal_replicas(&mut cluster);
}

/// Other servers may refuse writes above 32 MiB, and then these cases are skipped. This one accepts up to 64 MiB.
fn judge_writable(uri: &str) {
    let rows = judge(uri, 400);
    for case in [
        "write-just-above-32-mib",
        "write-of-64-mib",
        "write-refused-64-mib-are-consumed",
    ] {
        let row = rows.lines().find(|row| row.contains(case));
        assert!(row.is_some_and(|it| it.starts_with("pass")), "{row:?}");
    }
}

/// Checks that more than `count_min` cases apply, and that none fails. Returns the table.
fn judge(uri: &str, count_min: usize) -> String {
    let judge: PathBuf = built("nbd-conformance");
    let judge = judge.to_str().unwrap();
    let said = program(judge, &["--strict", "--uri", uri]);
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
