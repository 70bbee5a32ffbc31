//! Both hosts go from Debian 12 to 13 in turn. Each daemon, libvirt and QEMU sees the `/usr` of its host's release.

use std::fs;
use std::path::Path;

use super::{TEMPLATE, definition, hosts_with, run_firmware, state, wait_replicated};
use crate::guests::{DOMAIN, LIMIT};
use crate::support::cluster::{A, B, Cluster, NAMES, RES};
use crate::support::programs::skip;

fn install(cluster: &mut Cluster, node: usize, system: &Path) {
    let script = r#"mount --bind "$0/usr" /usr && exec "$@""#;
    let words = [
        "unshare",
        "--mount",
        "sh",
        "-c",
        script,
        system.to_str().unwrap(),
    ];
    cluster.wrappers[node] = words.map(str::to_owned).to_vec();
}

/// The steps of the manual. The guest is on the other host.
fn upgrade(hosts: &mut Cluster, node: usize, system: &Path) {
    hosts.adm(node, &["node", "drain", NAMES[node]]).ok();
    hosts.terminate(node, LIMIT);
    hosts.libvirts[node] = None;
    install(hosts, node, system);
    hosts.regain(node);
    hosts.adm(node, &["node", "resume", NAMES[node]]).ok();
    hosts.wait_both_up_to_date(A + B - node);
    let versions = hosts.libvirt(node).virsh(&["version", "--daemon"]).ok();
    assert_contains!(versions, "daemon: 11.");
}

/// Has `step` bring the guest to `node`, where it boots with the state that it had, and changes that.
fn boots_on(hosts: &mut Cluster, node: usize, step: impl FnOnce(&mut Cluster)) {
    let (other, before) = (A + B - node, state(hosts, node));
    assert!(before == state(hosts, other));
    step(hosts);
    run_firmware(hosts, node, &before);
    if hosts.process_id(other).is_none() {
        hosts.regain(other);
    }
    hosts.wait_both_up_to_date(node);
    wait_replicated(hosts, node);
    let blamed = hosts.guest(other).unwrap()["state_copy"]["replaced"].take();
    assert!(blamed.is_null(), "nobody has edited it: {blamed}");
}

fn moves_to(hosts: &mut Cluster, node: usize) {
    boots_on(hosts, node, |hosts| {
        hosts.adm(node, &["move", RES, NAMES[node]]).ok();
    });
}

fn fails_over_to(hosts: &mut Cluster, node: usize) {
    boots_on(hosts, node, |hosts| hosts.lose(A + B - node));
}

#[test]
#[ignore = "needs both releases: cargo xtask debian-upgrade"]
fn a_uefi_guest_moves_and_fails_over_both_ways_during_an_upgrade_of_debian() {
    let Some(systems) = std::env::var_os("TWINBLK_TEST_SYSTEMS") else {
        skip("needs both releases: cargo xtask debian-upgrade");
        return;
    };
    let [old, new] = ["bookworm", "trixie"].map(|suite| Path::new(&systems).join(suite));
    let Some(mut hosts) = hosts_with(|cluster| {
        install(cluster, A, &old);
        install(cluster, B, &old);
    }) else {
        return;
    };
    hosts.libvirt(B).virsh(&["undefine", DOMAIN]).ok();
    run_firmware(&hosts, A, &[fs::read(TEMPLATE).unwrap(), Vec::new()]);
    wait_replicated(&hosts, A);

    upgrade(&mut hosts, B, &new);
    moves_to(&mut hosts, B);
    assert_contains!(definition(&hosts, B), "itco");
    moves_to(&mut hosts, A);
    fails_over_to(&mut hosts, B);
    fails_over_to(&mut hosts, A);
    moves_to(&mut hosts, B);

    upgrade(&mut hosts, A, &new);
    moves_to(&mut hosts, A);
}
