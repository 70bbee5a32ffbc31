//! A guest with UEFI and a TPM is renamed, meets a new guest with its old name, and is deleted.

use std::fs::{self, File};

use super::{UUID, state, state_files, stopped};
use crate::guests::{DOMAIN, LIMIT, add_guest};
use crate::support::cluster::{A, B, Cluster, NAMES, RES};
use crate::support::programs::wait_until;

const NEW: &str = "Jo's shop";

fn name_on(hosts: &Cluster, node: usize) -> String {
    hosts
        .libvirt(node)
        .virsh(&["domname", UUID])
        .stdout
        .trim()
        .to_owned()
}

fn rules(hosts: &Cluster) -> String {
    fs::read_to_string(hosts.dir.join("etc/resources.d/app.toml")).unwrap()
}

/// One pair for all steps, since the firmware takes long to write its state.
#[test]
fn a_guest_is_known_by_its_uuid_until_it_is_deleted() {
    let Some((hosts, before)) = stopped() else {
        return;
    };
    add_guest(
        &hosts,
        "app",
        "after = [\"web\"]\non-failover = \"leave\"\n",
    );
    hosts.libvirt(B).virsh(&["domrename", DOMAIN, "typo"]).ok();
    wait_until("a rename on the Secondary is undone", LIMIT, || {
        name_on(&hosts, B) == DOMAIN
    });

    rename_while_other_guests_have_both_names(&hosts);
    assert!(state(&hosts, A) == before && state(&hosts, B) == before);
    hosts.adm(A, &["move", NEW, NAMES[B]]).ok();
    hosts.adm(A, &["start", NEW]).ok();
    hosts.libvirt(B).virsh(&["suspend", NEW]).ok();
    let log = format!("libvirt-{B}/var/log/swtpm/libvirt/qemu/{NEW}-swtpm.log");
    let log = fs::read_to_string(hosts.dir.join(log)).unwrap();
    assert!(!log.contains("manufacturing"), "a new TPM: {log}");

    let memory = format!("file={}", hosts.dir.join("memory").display());
    hosts
        .libvirt(B)
        .virsh(&["snapshot-create-as", NEW, "upgrade", "--memspec", &memory])
        .ok();
    hosts.wait_problem(B, "W0475", "twinadm snapshot create vm-web");
    delete_only_what_is_its_own(&hosts);
}

fn rename_while_other_guests_have_both_names(hosts: &Cluster) {
    hosts.libvirt(A).virsh(&["domrename", DOMAIN, NEW]).ok();
    hosts.libvirt(A).define(DOMAIN, "");
    hosts.libvirt(B).define(NEW, "");
    let problem = hosts.wait_problem(A, "W0322", "twinadm guest protect");
    assert_contains!(
        hosts.libvirt(A).virsh(&["start", NEW]).exits(1),
        "E0545",
        "renamed"
    );
    for line in [
        "start web",
        "guest protect web",
        "guest release web",
        "guest delete web",
    ] {
        assert_contains!(
            hosts.adm(A, &Vec::from_iter(line.split(' '))).exits(4),
            "renamed"
        );
    }
    assert_contains!(
        hosts.adm(A, &["guest", "protect", NEW]).exits(4),
        "another domain has that name"
    );
    hosts.libvirt(B).virsh(&["undefine", NEW]).ok();
    hosts.follow(A, &problem.next[0], "twinadm");
    assert_eq!(name_on(hosts, B), NEW);
    assert_contains!(rules(hosts), NEW);
    hosts.wait_no_problem(A, "W0322");
}

fn delete_only_what_is_its_own(hosts: &Cluster) {
    let delete = |flag| hosts.adm(A, &["guest", "delete", NEW, flag]);
    hosts.adm(A, &["stop", "app", "--force"]).ok();
    assert_contains!(delete("--yes").exits(4), "twinadm stop vm-web");
    hosts.adm(A, &["stop", NEW, "--force"]).ok();
    let [free, shared] = [A, B].map(|node| hosts.disk(node).display().to_string());
    let disk = format!("<disk type='file'><source file='{shared}'/><target dev='vda'/></disk>");
    hosts.libvirt(B).define("clone", &disk);
    delete("--yes-lose=vm-web@0").exits(4);
    let listed = delete("--yes");
    assert_contains!(
        listed.stdout,
        UUID,
        &format!("delete {free}"),
        &format!("keep {shared}")
    );
    let confirmation = listed
        .stderr
        .split_whitespace()
        .find(|word| word.starts_with("--yes-lose"))
        .unwrap();

    let reader = File::open(&free).unwrap();
    assert_contains!(delete(confirmation).stderr, "is in use");
    drop(reader);
    delete(confirmation).ok();
    assert_eq!([A, B].map(|node| hosts.disk(node).exists()), [false, true]);
    for node in [A, B] {
        assert_eq!(name_on(hosts, node), "");
        assert_eq!(
            state_files(hosts, node).map(|file| file.exists()),
            [false; 2]
        );
        hosts.adm(node, &["status", RES]).exits(7);
    }
    hosts.libvirt(A).virsh(&["domuuid", DOMAIN]).ok();
    assert!(!rules(hosts).contains(NEW));
}
