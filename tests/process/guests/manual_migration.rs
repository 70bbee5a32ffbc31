//! Live migration by hand (`forward`), and what becomes of the guest when the link is cut before its volume has followed.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;

use super::DOMAIN;
use super::pause::with_longest_pause;
use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup, Topology};
use crate::support::programs::have;

impl Setup {
    /// Two hosts, and a guest on `kvm-a` that can be migrated.
    pub(super) fn migratable(self) -> Option<Cluster> {
        let leave = "on-failover = \"leave\"\non-demote = \"destroy\"\n";
        let hosts = self.serving_guest(leave)?;
        let [here, there] = [A, B].map(|node| hosts.libvirt(node));
        here.virsh(&["start", DOMAIN]).ok();
        hosts.wait_guest(A, "running");
        hosts.wait_boots(A, 1);
        // Two nodes on one machine have different socket paths, unlike two hosts.
        let [old, new] = [A, B].map(|node| hosts.nbd_socket(node).display().to_string());
        let definition = here.virsh(&["dumpxml", "--migratable", DOMAIN]).ok();
        let file = migrated_definition(&hosts);
        fs::write(&file, definition.replace(&old, &new)).unwrap();
        // Defined separately on both hosts, they have different UUIDs, and libvirt takes them for two guests.
        there.virsh(&["undefine", DOMAIN]).ok();
        there.virsh(&["define", &file.display().to_string()]).ok();
        Some(hosts)
    }
}

/// The guest as it is defined on `kvm-b`.
fn migrated_definition(hosts: &Cluster) -> PathBuf {
    hosts.dir.join("migrated.xml")
}

/// Arguments with which virsh on `kvm-a` migrates the guest to `kvm-b`.
pub(super) fn migration_words(hosts: &Cluster) -> Vec<String> {
    let to = hosts.libvirt(B).uri();
    let by = format!("tcp://127.0.0.1:{}", hosts.nbd_address(B).port());
    let file = migrated_definition(hosts).display().to_string();
    let words = ["migrate", "--live", "--persistent", DOMAIN, &to];
    let ways = [
        "--migrateuri",
        &by,
        "--xml",
        &file,
        "--persistent-xml",
        &file,
    ];
    words.into_iter().chain(ways).map(str::to_owned).collect()
}

fn migrate(hosts: &Cluster) {
    let words = migration_words(hosts);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    hosts.libvirt(A).virsh(&words).ok();
    assert_eq!(hosts.process(A), None);
    hosts.wait_boots(A, 1);
}

fn forwarding() -> Setup {
    Setup::default().resource("forward = true\n")
}

/// Story: a host is emptied without a pause. First the guest migrates, and reaches its volume through the Secondary
/// for a while; then the volume follows. The guest never boots again, and only one process uses the volume at a time.
#[test]
fn a_guest_is_migrated_live_and_its_volume_follows() {
    let Some(hosts) = forwarding().migratable() else {
        return;
    };
    let ((), migrating) = with_longest_pause(&hosts, || migrate(&hosts));
    let process = hosts.process(B).unwrap();

    let (_, moving) = with_longest_pause(&hosts, || hosts.adm(B, &["move", RES, NAMES[B]]).ok());
    let [migrating, moving] = [migrating, moving].map(|it| it.as_millis());
    println!(
        "the guest did not write for {migrating} ms as it was migrated, for {moving} ms as its volume moved"
    );
    hosts.wait_guest(B, "running");
    hosts.wait_boots(B, 1);
    assert_eq!(hosts.process(B), Some(process));

    // Who forgets the migration finds the guest off, and is told so.
    hosts.wait_both_up_to_date(B);
    let drained = hosts.adm(B, &["node", "drain", NAMES[B]]).exits(0);
    assert_contains!(drained, "on kvm-a: twinadm start web");
}

/// Story: the link is cut when the guest has been migrated, but not its volume. The guest waits for its disk, and
/// nothing starts another one where the volume is. After the repair the volume follows, and the guest goes on.
#[test]
fn a_migrated_guest_that_is_cut_off_from_its_volume_is_the_only_one() {
    require!(have(&["ip", "nft"]));
    let setup = Setup {
        topology: Topology::PrivateLoopback,
        ..forwarding()
    };
    let Some(hosts) = setup.migratable() else {
        return;
    };
    migrate(&hosts);
    let process = hosts.process(B);
    hosts.cut_between_data_nodes();
    hosts.wait_in_sync(A, 1);
    // Nothing that the guest has sent may arrive after the repair: by then another one could have written.
    let is_cut_off = |status: &Value| status["volumes"][0]["nbd_clients"] == 0;
    for node in [A, B] {
        hosts.wait_status(node, "it is cut off", is_cut_off);
    }
    assert_eq!([A, B].map(|node| hosts.process(node)), [None, process]);
    hosts.isolate(A, false);
    hosts.wait_both_up_to_date(A);
    hosts.adm(B, &["move", RES, NAMES[B]]).ok();
    hosts.wait_guest(B, "running");
    hosts.wait_boots(B, 1);
    assert_eq!([A, B].map(|node| hosts.process(node)), [None, process]);
}
