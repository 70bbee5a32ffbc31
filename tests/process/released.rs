//! The programs of the last release beside those of this tree, as they are in the middle of an upgrade.
//!
//! `cargo xtask mixed` builds them, and names their directory in `TWINBLK_TEST_RELEASED`. Each cluster is set up by the
//! released programs, and each node uses the `twinadm` of its own version.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};
use test_common::files::{edit, write_with_mode};
use testkit::writer::Writer;
use twinblk_quorum::controller::restart::RESTART_GRANT;

use crate::guests::LIMIT;
use crate::guests::plain::run_plain;
use crate::support::cgroups::Hierarchy;
use crate::support::cluster::{A, ARBITRATOR, B, Cluster, NAMES, RES, Setup, TIMEOUT};
use crate::support::programs::{hold_for, skip, twinadm, wait_for, wait_until};

const NODES: [usize; 3] = [A, B, ARBITRATOR];

/// A message waits for `delay`, and longer after the start of a host.
const MAIL_TIMEOUT: Duration = Duration::from_secs(60);

const SENDMAIL: &str = "#!/bin/sh\ncd \"${0%/*}\" && cat > new.$$ && mv new.$$ mail/$$\n";

fn setup() -> Setup {
    let setup = Setup::default().timing("default").tls("required");
    setup.disk_len(8 << 20)
}

fn released_dir() -> Option<PathBuf> {
    let dir = std::env::var_os("TWINBLK_TEST_RELEASED");
    if dir.is_none() {
        skip("needs the released programs: cargo xtask mixed");
    }
    dir.map(|it| std::path::absolute(it).unwrap())
}

fn install_everywhere(cluster: &mut Cluster, dir: &Path) {
    for node in NODES {
        cluster.install_packages(node, dir).unwrap();
    }
}

/// Which of the nodes run a program of this tree.
fn upgraded(cluster: &Cluster) -> Vec<usize> {
    let runs_new = |node: &usize| {
        let name = cluster.program(*node).file_name().unwrap();
        let running = fs::canonicalize(format!("/proc/{}/exe", cluster.pid(*node)));
        running.unwrap() == fs::canonicalize(twinadm().with_file_name(name)).unwrap()
    };
    NODES.into_iter().filter(runs_new).collect()
}

/// Upgrades these nodes in turn, while `primary` keeps the resource.
fn upgrade(cluster: &mut Cluster, nodes: &[usize], primary: usize) {
    for &node in nodes {
        let dir = twinadm().parent().unwrap();
        cluster.install_packages(node, dir).unwrap();
        cluster.adm(node, &["reexec"]).ok();
        cluster.wait_both_up_to_date(primary);
    }
    assert_eq!(upgraded(cluster), nodes);
}

/// The peer may still honour the long grant of a restart.
#[track_caller]
fn wait_takeover(cluster: &Cluster, node: usize) {
    cluster.wait_status_within(RESTART_GRANT + TIMEOUT, node, "it serves", |status| {
        status["role"] == "Primary"
    });
}

/// Upgrades all nodes with the one command of the manual.
fn finish_upgrade(cluster: &mut Cluster, primary: usize) {
    install_everywhere(cluster, twinadm().parent().unwrap());
    cluster.adm(primary, &["reexec", "--all"]).ok();
    cluster.wait_both_up_to_date(primary);
    assert_eq!(upgraded(cluster), NODES);
}

/// A cluster whose nodes each have their own files, and store their mails in `bin/mail`.
fn released_cluster(released: &Path) -> Cluster {
    let mut cluster = setup().prepare();
    install_everywhere(&mut cluster, released);
    let bin = cluster.dir.join("bin");
    fs::create_dir_all(bin.join("mail")).unwrap();
    write_with_mode(&bin.join("sendmail"), SENDMAIL, 0o755);
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    cluster.environment.push(("PATH", path));
    let table = "[notify]\nmail = ['ops@lab.test']\ndelay = '2s'\n";
    edit(&cluster.config_file(), |text| text + table);
    for node in NODES {
        let etc = cluster.dir.join(format!("etc-{}", NAMES[node]));
        fs::create_dir_all(etc.join("resources.d")).unwrap();
        fs::copy(cluster.config_file(), etc.join("twinblk.toml")).unwrap();
        if node != ARBITRATOR {
            fs::copy(cluster.resource_file(), resource_file(&cluster, node)).unwrap();
        }
    }
    cluster.bring_up().unwrap();
    cluster
}

fn resource_file(cluster: &Cluster, node: usize) -> PathBuf {
    let name = format!("resources.d/{RES}.toml");
    cluster.config_dir(node).join(name)
}

/// Waits until exactly one mail has these words in its subject.
#[track_caller]
fn wait_one_mail(cluster: &Cluster, words: &str) {
    let subjects = wait_for(&format!("a mail says `{words}`"), MAIL_TIMEOUT, || {
        let files = fs::read_dir(cluster.dir.join("bin/mail")).unwrap();
        let mails = files.map(|it| fs::read_to_string(it.unwrap().path()).unwrap());
        let text = String::from_iter(mails);
        let subjects = text.lines().filter(|it| it.starts_with("Subject: "));
        let found = Vec::from_iter(subjects.filter(|it| it.contains(words)).map(str::to_owned));
        (!found.is_empty()).then_some(found)
    });
    assert_eq!(subjects.len(), 1, "{subjects:?}");
}

/// `set` on `node` reaches the files of the other nodes.
fn set_everywhere(cluster: &Cluster, node: usize) {
    let time = format!("{}h", node + 2);
    let keys = [
        format!("{RES}.hold-down={time}"),
        format!("notify.downtime={time}"),
    ];
    cluster.adm(node, &["set", &keys[0], &keys[1]]).ok();
    let files = NODES.map(|it| cluster.config_dir(it).join("twinblk.toml"));
    for file in files
        .into_iter()
        .chain([A, B].map(|it| resource_file(cluster, it)))
    {
        assert_contains!(fs::read_to_string(file).unwrap(), &format!("\"{time}\""));
    }
}

/// Continues the one chain of backups on `primary`. Without snapshots that needs an unused volume.
fn back_up(cluster: &Cluster, primary: usize, number: u64) {
    let dir = cluster.dir.join("backups");
    let dir = dir.to_str().unwrap();
    let json_of = |node, words: &[&str]| -> Value {
        let words = [words, &["-o", "json"]].concat();
        serde_json::from_str(&cluster.adm(node, &words).ok()).unwrap()
    };
    cluster.wait_field(primary, "/volumes/0/nbd_clients", 0);
    let made = json_of(primary, &["backup", RES, "--to", dir]);
    assert_eq!(made["backup"]["volumes"][0]["incremental"], number > 1);
    for node in [A, B] {
        let good = json_of(node, &["backup", "verify", dir])["good"].take();
        assert_eq!(good, json!(Vec::from_iter(1..=number)), "{}", NAMES[node]);
    }
}

/// Each host serves, is lost, and takes over, while the nodes `new` run this tree's programs.
fn volumes_work_with(new: &[usize]) {
    let Some(released) = released_dir() else {
        return;
    };
    let mut cluster = released_cluster(&released);
    back_up(&cluster, A, 1);
    let mut workload = cluster.workload(&[A, B]);
    workload.pace = Some(Duration::from_millis(20));
    let client = Writer::start(workload).unwrap();
    client.wait_for_writes(20).unwrap();
    upgrade(&mut cluster, new, A);
    if new.contains(&A) {
        // A takeover that waits for this grant would cause further mails.
        hold_for(RESTART_GRANT, || client.wait_for_writes(1).unwrap());
    }
    client.finish().unwrap();
    for (number, (from, to)) in (2..).zip([(A, B), (B, A)]) {
        let client = Writer::start(cluster.workload(&[A, B])).unwrap();
        set_everywhere(&cluster, from);
        for (asked, target) in [(from, to), (from, from)] {
            cluster.adm(asked, &["move", RES, NAMES[target]]).ok();
            cluster.wait_both_up_to_date(target);
            client.wait_for_writes(20).unwrap();
        }
        cluster.fail_over_to(to);
        client.wait_for_writes(20).unwrap();
        wait_one_mail(
            &cluster,
            &format!("PROBLEM: {} does not answer", NAMES[from]),
        );
        cluster.rejoin(from);
        wait_one_mail(&cluster, &format!("RESOLVED: {} is back", NAMES[from]));
        client.finish().unwrap();
        cluster.assert_acknowledged(RES, cluster.attach(to));
        back_up(&cluster, to, number);
    }
    for node in [A, B] {
        wait_until("no problem is left", TIMEOUT, || {
            cluster.adm(node, &["status", "--check"]).code == Some(0)
        });
    }

    let client = Writer::start(cluster.workload(&[A, B])).unwrap();
    finish_upgrade(&mut cluster, A);
    client.wait_for_writes(20).unwrap();
    client.finish().unwrap();
    cluster.assert_acknowledged(RES, cluster.attach(A));
    back_up(&cluster, A, 4);
    cluster.kill_and_compare_disks();
}

/// The host `new` is upgraded first. What its peer cannot read is refused, and changes no file.
fn new_keys_wait_for_the_peer_of(new: usize) {
    let Some(released) = released_dir() else {
        return;
    };
    let (mut cluster, old) = (released_cluster(&released), A + B - new);
    upgrade(&mut cluster, &[new], A);
    let files = |cluster: &Cluster| {
        let main = NODES.map(|it| cluster.config_dir(it).join("twinblk.toml"));
        let paths = main
            .into_iter()
            .chain([A, B].map(|it| resource_file(cluster, it)));
        Vec::from_iter(paths.map(|it| fs::read_to_string(it).unwrap()))
    };
    let before = files(&cluster);
    let new_value = ["set", "verify.schedule=auto"];
    let new_key = [
        "set",
        "vm-web.guest.domain=web",
        "vm-web.guest.allow-unreplicated=/srv/share",
    ];
    for words in [&new_value[..], &new_key] {
        assert_contains!(cluster.adm(new, words).stderr, "E0511", NAMES[old]);
        assert_eq!(files(&cluster), before);
    }
    finish_upgrade(&mut cluster, A);
    cluster.adm(new, &new_value).ok();

    // The value alone stands in the way of a downgrade.
    cluster.install_packages(old, &released).unwrap();
    assert_ne!(cluster.adm(old, &["reexec"]).code, Some(0));
    assert_eq!(upgraded(&cluster), NODES);
    cluster
        .adm(new, &["set", "--unset", "verify.schedule"])
        .ok();
    cluster.adm(old, &["reexec"]).ok();
    cluster.wait_both_up_to_date(A);
    cluster.attach(A).write(0, &[7; 4096]).unwrap();
    cluster.kill_and_compare_disks();
}

/// Each host stops and starts the guest, and the other one follows that after a failover.
fn a_guest_works_with(new: &[usize]) {
    let Some(released) = released_dir() else {
        return;
    };
    let Some(mut hosts) = setup().plain(Hierarchy::None) else {
        return;
    };
    install_everywhere(&mut hosts, &released);
    let mut hosts = run_plain(hosts, "");
    let first = hosts.process(A);
    upgrade(&mut hosts, new, A);
    assert_eq!(hosts.process(A), first);

    let mut boots = 1;
    let mut wait_booted = |hosts: &Cluster, node| {
        boots += 1;
        hosts.wait_guest(node, "running");
        hosts.wait_boots(node, boots);
    };
    for (from, to) in [(A, B), (B, A)] {
        hosts.adm(to, &["stop", RES, "--force"]).ok();
        hosts.lose(from);
        wait_takeover(&hosts, to);
        let status = hosts.ask_status(to).unwrap();
        assert_eq!(status["workloads"][0]["stopped"], true);
        hosts.rejoin(from);
        assert_eq!([hosts.process(A), hosts.process(B)], [None; 2]);

        hosts.adm(from, &["start", RES]).ok();
        wait_booted(&hosts, to);
        hosts.lose(to);
        wait_booted(&hosts, from);
        hosts.rejoin(to);

        hosts.adm(to, &["move", RES, NAMES[to]]).ok();
        wait_booted(&hosts, to);
        hosts.wait_both_up_to_date(to);
    }

    let last = hosts.process(A);
    for node in [A, B] {
        wait_until("the resource is healthy", LIMIT, || {
            hosts.query(node).is_some_and(|it| it["problem"].is_null())
        });
    }
    finish_upgrade(&mut hosts, A);
    hosts.wait_guest(A, "running");
    assert_eq!(hosts.process(A), last);
}

#[test]
#[ignore = "needs the released programs: cargo xtask mixed"]
fn volumes_work_if_only_the_first_host_is_new() {
    volumes_work_with(&[A]);
}

#[test]
#[ignore = "needs the released programs: cargo xtask mixed"]
fn volumes_work_if_only_the_second_host_is_new() {
    volumes_work_with(&[B]);
}

#[test]
#[ignore = "needs the released programs: cargo xtask mixed"]
fn volumes_work_if_only_the_first_host_is_old() {
    volumes_work_with(&[B, ARBITRATOR]);
}

#[test]
#[ignore = "needs the released programs: cargo xtask mixed"]
fn volumes_work_if_only_the_second_host_is_old() {
    volumes_work_with(&[A, ARBITRATOR]);
}

#[test]
#[ignore = "needs the released programs: cargo xtask mixed"]
fn new_keys_wait_if_only_the_first_host_is_new() {
    new_keys_wait_for_the_peer_of(A);
}

#[test]
#[ignore = "needs the released programs: cargo xtask mixed"]
fn new_keys_wait_if_only_the_second_host_is_new() {
    new_keys_wait_for_the_peer_of(B);
}

#[test]
#[ignore = "needs the released programs: cargo xtask mixed"]
fn a_guest_works_if_only_the_first_host_is_new() {
    a_guest_works_with(&[A]);
}

#[test]
#[ignore = "needs the released programs: cargo xtask mixed"]
fn a_guest_works_if_only_the_first_host_is_old() {
    a_guest_works_with(&[B, ARBITRATOR]);
}
