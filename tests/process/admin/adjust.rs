//! `adjust`: files that change while the daemons run and guests are served.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use nix::sys::signal::Signal;
use test_common::files::{edit, sparse_file};
use testkit::nbd::Nbd;

use crate::support::cluster::{A, ARBITRATOR, B, Cluster, NAMES, RES, Setup, TIMEOUT};
use crate::support::programs::{hold_for, wait_for, wait_until};

const NEW: &str = "vm-mail";

fn file_of(cluster: &Cluster, resource: &str) -> PathBuf {
    cluster.dir.join(format!("etc/resources.d/{resource}.toml"))
}

/// Writes the file of another resource, and makes its disks.
pub(crate) fn write_resource(cluster: &Cluster, name: &str) {
    let dir = cluster.dir.display();
    for node in NAMES.iter().take(2) {
        sparse_file(cluster.dir.join(format!("{node}-{name}.img")), 16 << 20);
    }
    let text = format!(
        "[resource.{name}]\n[[resource.{name}.volume]]\nid = 0\n\
         disk = {{ kvm-a = \"{dir}/kvm-a-{name}.img\", kvm-b = \"{dir}/kvm-b-{name}.img\" }}\n\
         meta = {{ kvm-a = \"{dir}/kvm-a-{name}.md\", kvm-b = \"{dir}/kvm-b-{name}.md\" }}\n"
    );
    fs::write(file_of(cluster, name), text).unwrap();
}

/// A resource is added, served, mirrored, survives the loss of its Primary, and is removed, while the guest
/// of another one keeps its connection.
#[test]
fn a_resource_comes_and_goes_without_a_restart() {
    let mut cluster = Setup::default().serving();
    let limit = Duration::from_secs(10);
    let mut guest = Nbd::attach(&cluster.nbd_socket(A), RES, limit).unwrap();
    guest.write(0, &[1; 4096]).unwrap();
    write_resource(&cluster, NEW);
    let unknown = cluster.adm(A, &["role", NEW]).exits(7);
    let told = cluster.adm(A, &["adjust", "--dry-run"]);
    assert_eq!(told.code, Some(14), "{told:?}");
    assert!(told.stdout.starts_with("+ resource vm-mail"), "{told:?}");
    cluster.adm(A, &["role", NEW]).exits(7);
    cluster.follow(A, &unknown, "twinadm adjust");
    // The other node gets a signal, which does the same.
    cluster.signal(B, Signal::SIGHUP);
    wait_until("the other node knows it", TIMEOUT, || {
        cluster.adm(B, &["role", NEW]).code == Some(0)
    });
    assert_eq!(cluster.adm(A, &["adjust", "--dry-run"]).ok(), "");
    for node in [A, B] {
        cluster.adm(node, &["create-md", NEW]).ok();
        cluster.adm(node, &["up", NEW]).ok();
    }
    cluster.adm(A, &["primary", NEW]).ok();
    cluster.adm(A, &["wait-sync", NEW]).ok();
    let socket = |node: usize| cluster.run_dir(node).join(format!("nbd/{NEW}.sock"));
    let (on_a, on_b) = (socket(A), socket(B));
    let mut mail = Nbd::attach(&on_a, NEW, limit).unwrap();
    mail.write(8192, &[2; 4096]).unwrap();
    // The first guest noticed nothing of this.
    guest.write(4096, &[1; 4096]).unwrap();
    drop((guest, mail));
    // It is like any other resource: the survivor takes it over, and what was up comes up again.
    cluster.kill(A);
    let mut mail = wait_for("the survivor serves it", TIMEOUT, || {
        Nbd::attach(&on_b, NEW, limit).ok()
    });
    assert_eq!(mail.read(8192, 4096).unwrap(), [2; 4096]);
    drop(mail);
    cluster.start(A).unwrap();
    cluster.adm(A, &["wait-sync", NEW]).ok();
    // Removed from the files, it is kept while it is up, and forgotten afterwards.
    fs::remove_file(file_of(&cluster, NEW)).unwrap();
    let kept = cluster.adm(B, &["adjust"]).ok();
    assert!(kept.starts_with("! resource vm-mail"), "{kept}");
    cluster.adm(B, &["role", NEW]).ok();
    cluster.adm(B, &["down", NEW]).ok();
    let gone = cluster.adm(B, &["adjust"]).ok();
    assert!(gone.starts_with("- resource vm-mail"), "{gone}");
    cluster.adm(B, &["role", NEW]).exits(7);
}

/// Story: somebody writes the file of a new resource on both nodes, and goes on as with DRBD.
#[test]
fn up_takes_a_new_resource_from_its_file_and_nothing_else() {
    const OTHER: &str = "vm-db";
    let cluster = Setup::default().serving();
    write_resource(&cluster, NEW);
    write_resource(&cluster, OTHER);
    for node in [A, B] {
        cluster
            .follow_refusal(node, &["up", NEW], "twinadm create-md")
            .exits(4);
        cluster.adm(node, &["role", OTHER]).exits(7);
    }
    cluster.adm(A, &["primary", NEW]).ok();
    cluster.adm(A, &["wait-sync", NEW]).ok();
    // A file with a mistake is named, and a resource without a file is still unknown.
    let path = file_of(&cluster, OTHER);
    edit(&path, |text| text.replace("id = 0", "id = 0\nsausage = 1"));
    let refused = cluster.adm(A, &["up", OTHER]).exits(3);
    assert_contains!(refused, "sausage");
    fs::remove_file(path).unwrap();
    cluster.adm(A, &["up", OTHER]).exits(7);
}

/// Keys that may change while a resource is up change at once; the others change after it was down.
#[test]
fn keys_change_live_or_wait_until_the_resource_is_down() {
    let cluster = Setup::default().serving();
    let path = file_of(&cluster, RES);
    let old = fs::read_to_string(&path).unwrap();
    let head = format!("[resource.{RES}]\n");
    let new = old.replace(
        &head,
        &format!("{head}failover = \"manual\"\nforward = true\n"),
    );
    fs::write(&path, new).unwrap();
    let cluster_file = cluster.config_file();
    edit(&cluster_file, |text| {
        text.replace("[net]\n", "[net]\ntimeout = \"4s\"\n") + "[resync]\nmax-rate = \"7MiB/s\"\n"
    });
    let told = cluster.adm(A, &["adjust"]).ok();
    let wanted = [
        "! net.timeout  \"3s\" → \"4s\"  applied at the next start of the daemon; twinadm reexec does that while guests run",
        "~ resync.max-rate  \"auto\" → \"7MiB/s\"  live, no interruption",
        "~ vm-web.failover  \"auto\" → \"manual\"  live, no interruption",
        "! vm-web.forward  false → true  applied at the next start of the daemon; twinadm reexec does that while guests run",
    ];
    assert_eq!(told.lines().collect::<Vec<_>>(), wanted);
    // What was applied is not a difference any more. Only one resource is asked about.
    let left = cluster.adm(A, &["adjust", RES, "--dry-run", "-o", "json"]);
    assert_eq!(left.code, Some(14), "{left:?}");
    let left: serde_json::Value = serde_json::from_str(&left.stdout).unwrap();
    assert_eq!(left["changes"].as_array().unwrap().len(), 1, "{left}");
    assert_eq!(left["changes"][0]["effect"], "waits-for-restart");
    cluster.adm(A, &["down", RES]).ok();
    let told = cluster.adm(A, &["adjust", RES]).ok();
    assert_eq!(
        told,
        "~ vm-web.forward  false → true  live, no interruption\n"
    );
    cluster.adm(A, &["up", RES]).ok();
}

/// Files with a mistake change nothing, and the mistake is named.
#[test]
fn files_with_a_mistake_change_nothing() {
    let cluster = Setup::default().serving();
    write_resource(&cluster, NEW);
    let path = file_of(&cluster, NEW);
    edit(&path, |text| text.replace("id = 0", "id = 0\nsausage = 1"));
    let refused = cluster.adm(A, &["adjust"]).exits(3);
    assert_contains!(refused, "sausage", "twinadm check");
    cluster.adm(A, &["role", NEW]).exits(7);
    cluster.adm(A, &["role", RES]).ok();
    cluster.adm(A, &["adjust", "nosuch"]).exits(3);
    fs::remove_file(path).unwrap();
    cluster.adm(A, &["adjust", "nosuch"]).exits(7);
}

/// Both `twinadm` and the daemon that relays its request would give up after five seconds.
#[test]
fn a_slow_node_is_awaited_once_the_timeouts_are_scaled() {
    let cluster = Setup::default().serving();
    cluster.adm(A, &["set", "cluster.timeout-scale", "10"]).ok();
    cluster.signal(ARBITRATOR, Signal::SIGSTOP);
    std::thread::scope(|scope| {
        let mut command = cluster.adm_command(A, &["status", "--node", NAMES[ARBITRATOR]]);
        let asked = scope.spawn(move || command.output().unwrap());
        hold_for(Duration::from_secs(6), || assert!(!asked.is_finished()));
        cluster.signal(ARBITRATOR, Signal::SIGCONT);
        let output = asked.join().unwrap();
        assert!(
            output.stderr.is_empty() && !output.stdout.is_empty(),
            "{output:?}"
        );
    });
}
