//! `replicate-state`: the definition, OVMF's variables and swtpm's state follow the guest.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::{DOMAIN, Hosts, LIMIT, configure, libvirt_of, processes_with};
use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::{am_root, have, wait_for, wait_until};

const UUID: &str = "0a9f52c4-3c1e-4d0b-9a57-6f1d2e7b8c90";
const FIRMWARE: &str = "/usr/share/OVMF/OVMF_CODE_4M.fd";
const TEMPLATE: &str = "/usr/share/OVMF/OVMF_VARS_4M.fd";

/// Two hosts. `kvm-a` has a guest with UEFI and a TPM, and `kvm-b` another domain of the same name.
fn hosts() -> Option<Hosts> {
    let programs = ["libvirtd", "qemu-system-x86_64", "swtpm", "swtpm_setup"];
    if !have(&programs) || !am_root() || !Path::new(FIRMWARE).exists() {
        return None;
    }
    // A stall of a busy machine must not move anything.
    let mut cluster = Cluster::new(&Setup::default().timing("default"));
    let roots = cluster.dir.join("libvirt-").display().to_string();
    cluster
        .environment
        .push(("TWINBLK_TEST_LIBVIRT_ROOT", roots));
    let libvirts = [A, B].map(|node| libvirt_of(&cluster, node));
    let table = "replicate-state = true\non-demote = \"destroy\"\n";
    configure(&cluster, &libvirts, table);
    let [disk, other] = [A, B].map(|node| cluster.adm(node, &["guest", "xml", RES]).ok());
    let file = cluster.dir.join("uefi.xml");
    let definition = format!(
        "<domain type='qemu'><name>{DOMAIN}</name><uuid>{UUID}</uuid><memory unit='MiB'>128</memory>\
         <iothreads>1</iothreads><os><type arch='x86_64' machine='q35'>hvm</type>\
         <loader readonly='yes' type='pflash'>{FIRMWARE}</loader><nvram template='{TEMPLATE}'/></os>\
         <features><acpi/></features><devices>{disk}\
         <tpm model='tpm-tis'><backend type='emulator' version='2.0'/></tpm>\
         <graphics type='vnc' passwd='hush'><listen type='none'/></graphics><video><model type='none'/></video>\
         </devices></domain>"
    );
    fs::write(&file, definition).unwrap();
    libvirts[A].virsh(&["define", file.to_str().unwrap()]).ok();
    libvirts[B].define(DOMAIN, &other);
    cluster.bring_up();
    Some(Hosts::of(cluster, libvirts))
}

fn state_files(hosts: &Hosts, node: usize) -> [PathBuf; 2] {
    let root = hosts.cluster.dir.join(format!("libvirt-{node}"));
    [
        format!("var/lib/libvirt/qemu/nvram/{DOMAIN}_VARS.fd"),
        format!("var/lib/libvirt/swtpm/{UUID}/tpm2/tpm2-00.permall"),
    ]
    .map(|file| root.join(file))
}

fn state(hosts: &Hosts, node: usize) -> [Vec<u8>; 2] {
    state_files(hosts, node).map(|file| fs::read(file).unwrap_or_default())
}

fn definition(hosts: &Hosts, node: usize) -> String {
    let words = ["dumpxml", "--inactive", "--security-info", DOMAIN];
    hosts.libvirt(node).virsh(&words).stdout
}

fn set_title(hosts: &Hosts, node: usize, title: &str) {
    let words = ["desc", DOMAIN, "--config", "--title", title];
    hosts.libvirt(node).virsh(&words).ok();
}

/// Lets the firmware run until it has changed both files, and pauses it: it would keep a processor busy.
fn run_firmware(hosts: &Hosts, node: usize, before: &[Vec<u8>; 2]) {
    hosts.wait_guest_within(6 * LIMIT, node, "running");
    wait_until("the firmware writes", 6 * LIMIT, || {
        let now = state(hosts, node);
        now.iter().zip(before).all(|(now, before)| now != before)
    });
    hosts.libvirt(node).virsh(&["suspend", DOMAIN]).ok();
}

#[track_caller]
fn wait_replicated(hosts: &Hosts, primary: usize) {
    wait_until("both hosts have the same files", 3 * LIMIT, || {
        state(hosts, A) == state(hosts, B)
    });
    let is_current = |it: &serde_json::Value| it["guest"]["state_copy"]["current"] == true;
    (hosts.cluster).wait_status_within(3 * LIMIT, primary, "it is confirmed", is_current);
}

/// Story: a guest with UEFI and a TPM is edited on both hosts, and fails over. Its first host returns with older state.
#[test]
fn definition_uefi_variables_and_tpm_state_follow_the_guest() {
    let Some(mut hosts) = hosts() else {
        return;
    };
    run_firmware(&hosts, A, &[fs::read(TEMPLATE).unwrap(), Vec::new()]);

    let refused = hosts.cluster.adm(A, &["move", RES, NAMES[B]]).exits(4);
    assert_contains!(refused, "E0540", "another domain has its name");
    wait_until("status says so", 2 * LIMIT, || {
        hosts.cluster.adm(A, &["status"]).stdout.contains("W0285")
    });
    hosts.libvirt(B).virsh(&["undefine", DOMAIN]).ok();
    wait_replicated(&hosts, A);
    let socket = hosts.cluster.nbd_socket(B).display().to_string();
    assert_contains!(definition(&hosts, B), UUID, "passwd='hush'", &socket);
    for file in state_files(&hosts, B) {
        assert_eq!(fs::metadata(file).unwrap().mode() & 0o777, 0o600);
    }

    let (marked, file) = (definition(&hosts, A), hosts.cluster.dir.join("edited.xml"));
    for (text, is_noted) in [
        (marked.replace(" snapshot='no'", ""), true),
        (marked, false),
    ] {
        fs::write(&file, text).unwrap();
        hosts
            .libvirt(A)
            .virsh(&["define", file.to_str().unwrap()])
            .ok();
        wait_until(
            "doctor notes only a disk that allows snapshots",
            LIMIT,
            || {
                let said = hosts.cluster.adm(B, &["doctor"]).stdout;
                said.contains("vda of web lacks snapshot='no'") == is_noted
            },
        );
    }

    set_title(&hosts, A, "edited");
    let has_edit = |hosts: &Hosts| definition(hosts, B).contains("<title>edited<");
    wait_until("the edit follows", LIMIT, || has_edit(&hosts));
    wait_replicated(&hosts, A);
    wait_until("kvm-b has recorded it", LIMIT, || {
        let store = hosts.cluster.state_dir(B).join("guests").join(RES);
        let time = |file: PathBuf| fs::metadata(file).unwrap().modified().unwrap();
        let file = format!("libvirt-{B}/etc/libvirt/qemu/{DOMAIN}.xml");
        time(store.join("received")) >= time(hosts.cluster.dir.join(file))
    });
    set_title(&hosts, B, "standby");
    let kept = wait_for("that edit is replaced", LIMIT, || {
        let kept = hosts.guest(B)?["state_copy"]["replaced"].take();
        Some(PathBuf::from(kept.as_str()?))
    });
    let old = fs::read_to_string(kept.join("domain.xml")).unwrap();
    assert!(old.contains("<title>standby<") && has_edit(&hosts), "{old}");
    assert_contains!(
        hosts.cluster.adm(B, &["status"]).stdout,
        "was changed on kvm-b"
    );

    // The journal of an installation that a crash has interrupted is completed before the guest starts.
    let before = state(&hosts, B);
    hosts.cluster.wait_both_up_to_date(A);
    hosts.cluster.kill(B);
    let journal = json!({"definition": definition(&hosts, B).replace("edited", "journal")});
    let store = hosts.cluster.state_dir(B).join("guests").join(RES);
    fs::write(store.join("pending"), journal.to_string()).unwrap();
    hosts.libvirts[A] = None;
    hosts.cluster.rejoin(B);
    hosts.lose(A);
    run_firmware(&hosts, B, &before);
    assert_contains!(definition(&hosts, B), "<title>journal<");
    let history = hosts.cluster.adm(B, &["history", RES]).ok();
    assert_contains!(history, "TPM state received from kvm-a");
    let log = format!("libvirt-{B}/var/log/swtpm/libvirt/qemu/{DOMAIN}-swtpm.log");
    let log = fs::read_to_string(hosts.cluster.dir.join(log)).unwrap();
    assert!(!log.contains("manufacturing"), "a new TPM: {log}");

    let newer = state(&hosts, B);
    // It ends with its QEMU, and holds the lock on the state until then.
    wait_until("the first swtpm has ended", LIMIT, || {
        processes_with(&["--tpmstate", UUID]).len() == 1
    });
    hosts.regain(A);
    wait_replicated(&hosts, B);
    assert!(state(&hosts, A) == newer, "older state has won");
    assert_contains!(definition(&hosts, A), "<title>journal<");
}
