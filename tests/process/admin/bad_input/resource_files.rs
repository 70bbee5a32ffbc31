//! A file of `resources.d` that is wrong costs its own resource at most, and is named.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;

use crate::admin::adjust::write_resource;
use crate::support::cluster::{A, ARBITRATOR, B, Cluster, NAMES, RES, Setup, TIMEOUT};
use crate::support::programs::wait_for;

const OTHER: &str = "vm-mail";

fn file(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.dir.join("etc/resources.d").join(name)
}

/// The names of the files that `node` does not use, and whether it refuses them.
fn unused(cluster: &Cluster, node: usize) -> Vec<(String, bool)> {
    let status = wait_for("the daemon answers", TIMEOUT, || {
        cluster.ask_status_of_all(node)
    });
    let files = status["cluster"]["unused_files"].as_array().cloned();
    let named = |it: Value| {
        let name = it["file"].as_str().unwrap().rsplit('/').next().unwrap();
        (name.to_owned(), it["refused"] == true)
    };
    files.unwrap_or_default().into_iter().map(named).collect()
}

/// Makes the record of the files in use that of an earlier boot.
fn reboot(cluster: &mut Cluster, node: usize) {
    cluster.kill(node);
    let path = cluster.state_dir(node).join("resource-files");
    let mut record: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    record["boot_id"] = "0".into();
    fs::write(path, record.to_string()).unwrap();
}

#[test]
fn both_hosts_start_and_serve_beside_wrong_files() {
    let mut cluster = Setup::default().serving();
    let mut guest = cluster.attach(A);
    guest.write(0, &[5; 4096]).unwrap();
    guest.flush().unwrap();
    guest.leave().unwrap();
    for node in [A, B] {
        reboot(&mut cluster, node);
    }
    let good = fs::read_to_string(cluster.resource_file()).unwrap();
    // It sorts first, and is older by its time, too: only the record says who had the disks.
    fs::write(
        file(&cluster, "a-copy.toml"),
        good.replace(&format!("resource.{RES}"), "resource.a-copy"),
    )
    .unwrap();
    fs::write(file(&cluster, "cut.toml"), "[resource.cut]\npriority = 3\n").unwrap();
    fs::write(file(&cluster, "nul.toml"), [0; 4096]).unwrap();
    fs::write(file(&cluster, "vm-db.res"), "").unwrap();
    fs::write(file(&cluster, "vm-db.toml~"), "").unwrap();
    fs::write(cluster.resource_file(), good).unwrap();
    cluster.start_all(&[A, B]);
    let primary = cluster.wait_any_primary();
    assert_eq!(cluster.attach(primary).read(0, 4096).unwrap(), [5; 4096]);
    let named = [
        ("a-copy.toml", true),
        ("cut.toml", true),
        ("nul.toml", true),
        ("vm-db.res", false),
    ];
    assert_eq!(
        unused(&cluster, A),
        named.map(|(name, refused)| (name.to_owned(), refused))
    );

    let checked = cluster.adm(A, &["check"]).exits(3);
    assert_contains!(checked, "nul.toml", "vm-db.res is ignored");
    let why = cluster.adm(A, &["role", "vm-db"]).exits(7);
    assert_contains!(why, "rename it to vm-db.toml");
    let why = cluster.adm(A, &["create-md", "cut"]).exits(3);
    assert_contains!(why, "has no `volume`");

    write_resource(&cluster, OTHER);
    let made = cluster.adm(A, &["create-md", OTHER]);
    assert_contains!(made.stderr, "cut.toml is left out");
    made.ok();
    let told = cluster.adm(A, &["adjust"]).exits(3);
    assert_contains!(told, "a-copy.toml", "+ resource vm-mail");
    cluster.adm(A, &["up", OTHER]).ok();

    for (name, _) in named {
        fs::remove_file(file(&cluster, name)).unwrap();
    }
    cluster.adm(A, &["adjust"]).ok();
    assert_eq!(unused(&cluster, A), []);
}

#[test]
fn a_running_resource_outlives_its_file_until_the_host_reboots() {
    let mut cluster = Setup::default().serving();
    // From here on only the file of kvm-a is wrong.
    let own = cluster.dir.join(format!("etc-{}", NAMES[A]));
    fs::create_dir_all(own.join("resources.d")).unwrap();
    let broken = cluster.resource_file();
    let name = format!("resources.d/{RES}.toml");
    for name in ["twinblk.toml", &name] {
        fs::copy(cluster.dir.join("etc").join(name), own.join(name)).unwrap();
    }
    fs::rename(&own, cluster.dir.join(format!("etc-{}", NAMES[B]))).unwrap();
    let good = fs::read_to_string(&broken).unwrap();
    fs::write(&broken, &good[..good.len() - 20]).unwrap();

    let mut guest = cluster.attach(A);
    let told = cluster.adm(A, &["adjust"]).exits(3);
    assert_contains!(told, "stays in use");
    guest.write(0, &[6; 4096]).unwrap();
    guest.flush().unwrap();
    guest.leave().unwrap();
    cluster.adm(A, &["reexec"]).ok();
    let primary = cluster.wait_any_primary();
    cluster.wait_both_up_to_date(primary);
    assert_eq!(unused(&cluster, A), [(format!("{RES}.toml"), true)]);

    // Now kvm-a has no definition, but its vote is all that kvm-b needs.
    reboot(&mut cluster, A);
    cluster.kill(ARBITRATOR);
    cluster.start(A).unwrap();
    cluster.adm(A, &["role", RES]).exits(7);
    cluster.wait_primary(B);
    assert_eq!(cluster.attach(B).read(0, 4096).unwrap(), [6; 4096]);

    fs::write(&broken, good).unwrap();
    cluster.adm(A, &["adjust"]).ok();
    cluster.adm(A, &["up", RES]).ok();
    cluster.wait_both_up_to_date(B);
}

/// Protocol A with automatic failover is refused in each resource, which must not let `[net]` through.
#[test]
fn a_cluster_file_that_invalidates_a_running_resource_is_not_applied() {
    let cluster = Setup::default().serving();
    let path = cluster.config_file();
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, text.replace("[net]\n", "[net]\nprotocol = \"A\"\n")).unwrap();
    cluster.adm(A, &["adjust"]).exits(3);
    assert_ne!(cluster.adm(A, &["reexec"]).code, Some(0));
    fs::write(&path, text).unwrap();
    assert_eq!(cluster.adm(A, &["adjust", "--dry-run"]).ok(), "");
    cluster.wait_both_up_to_date(A);
}
