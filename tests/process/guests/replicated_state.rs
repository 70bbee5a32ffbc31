//! `replicate-state`: the definition, OVMF's variables and swtpm's state follow the guest.

mod debian_upgrade;
mod names;
mod newer_libvirt;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::{DOMAIN, LIMIT, configure, hook_file, libvirts_of, processes_with};
use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::{am_root, have, wait_for, wait_until};

const UUID: &str = "0a9f52c4-3c1e-4d0b-9a57-6f1d2e7b8c90";
const FIRMWARE: &str = "/usr/share/OVMF/OVMF_CODE_4M.fd";
const TEMPLATE: &str = "/usr/share/OVMF/OVMF_VARS_4M.fd";

/// Two hosts. `kvm-a` has a guest with UEFI and a TPM, and `kvm-b` another domain of the same name.
fn hosts() -> Option<Cluster> {
    hosts_with(|_| {})
}

/// Like [`hosts`], with a change before the daemons start.
fn hosts_with(prepare: impl FnOnce(&mut Cluster)) -> Option<Cluster> {
    let programs = ["libvirtd", "qemu-system-x86_64", "swtpm", "swtpm_setup"];
    if !have(&programs) || !am_root() || !Path::new(FIRMWARE).exists() {
        return None;
    }
    // A stall of a busy machine must not move anything.
    let mut cluster = Setup::default().timing("default").prepare();
    prepare(&mut cluster);
    let libvirts = libvirts_of(&mut cluster);
    let table = "replicate-state = true\non-demote = \"destroy\"\n";
    configure(&cluster, table);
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
    cluster.bring_up().unwrap();
    Some(cluster.with_libvirts(libvirts))
}

fn state_files(hosts: &Cluster, node: usize) -> [PathBuf; 2] {
    let root = hosts.dir.join(format!("libvirt-{node}"));
    [
        format!("var/lib/libvirt/qemu/nvram/{DOMAIN}_VARS.fd"),
        format!("var/lib/libvirt/swtpm/{UUID}/tpm2/tpm2-00.permall"),
    ]
    .map(|file| root.join(file))
}

fn state(hosts: &Cluster, node: usize) -> [Vec<u8>; 2] {
    state_files(hosts, node).map(|file| fs::read(file).unwrap_or_default())
}

fn definition(hosts: &Cluster, node: usize) -> String {
    let words = ["dumpxml", "--inactive", "--security-info", DOMAIN];
    hosts.libvirt(node).virsh(&words).stdout
}

/// How many run on both hosts. Those of other tests have the same arguments, but other mounts.
fn swtpms(hosts: &Cluster) -> usize {
    let root = format!("{}/libvirt-", hosts.dir.file_name().unwrap().display());
    let all = processes_with(&["--tpmstate", UUID]).into_iter();
    let mounts = all.filter_map(|pid| fs::read_to_string(format!("/proc/{pid}/mountinfo")).ok());
    mounts.filter(|mounts| mounts.contains(&root)).count()
}

fn set_title(hosts: &Cluster, node: usize, title: &str) {
    let words = ["desc", DOMAIN, "--config", "--title", title];
    hosts.libvirt(node).virsh(&words).ok();
}

/// Lets the firmware run until it has changed both files, and pauses it: it would keep a processor busy.
fn run_firmware(hosts: &Cluster, node: usize, before: &[Vec<u8>; 2]) {
    hosts.wait_guest_within(6 * LIMIT, node, "running");
    wait_until("the firmware writes", 6 * LIMIT, || {
        let now = state(hosts, node);
        now.iter().zip(before).all(|(now, before)| now != before)
    });
    hosts.libvirt(node).virsh(&["suspend", DOMAIN]).ok();
}

#[track_caller]
fn wait_replicated(hosts: &Cluster, primary: usize) {
    wait_until("both hosts have the same files", 3 * LIMIT, || {
        state(hosts, A) == state(hosts, B)
    });
    let is_current = |it: &serde_json::Value| it["guest"]["state_copy"]["current"] == true;
    hosts.wait_status_within(3 * LIMIT, primary, "it is confirmed", is_current);
}

/// Story: a guest with UEFI and a TPM is edited on both hosts, and fails over. Its first host returns with older state.
#[test]
fn definition_uefi_variables_and_tpm_state_follow_the_guest() {
    let Some(mut hosts) = hosts() else {
        return;
    };
    run_firmware(&hosts, A, &[fs::read(TEMPLATE).unwrap(), Vec::new()]);

    let refused = hosts.adm(A, &["move", RES, NAMES[B]]).exits(4);
    assert_contains!(refused, "E0540", "another domain has its name");
    wait_until("status says so", 2 * LIMIT, || {
        hosts.adm(A, &["status"]).stdout.contains("W0285")
    });
    hosts.libvirt(B).virsh(&["undefine", DOMAIN]).ok();
    wait_replicated(&hosts, A);
    let socket = hosts.nbd_socket(B).display().to_string();
    assert_contains!(definition(&hosts, B), UUID, "passwd='hush'", &socket);
    for file in state_files(&hosts, B) {
        assert_eq!(fs::metadata(file).unwrap().mode() & 0o777, 0o600);
    }

    let (marked, file) = (definition(&hosts, A), hosts.dir.join("edited.xml"));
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
                let said = hosts.adm(B, &["doctor"]).stdout;
                said.contains("vda of web lacks snapshot='no'") == is_noted
            },
        );
    }

    set_title(&hosts, A, "edited");
    let has_edit = |hosts: &Cluster| definition(hosts, B).contains("<title>edited<");
    wait_until("the edit follows", LIMIT, || has_edit(&hosts));
    wait_replicated(&hosts, A);
    wait_until("kvm-b has recorded it", LIMIT, || {
        let store = hosts.state_dir(B).join("guests").join(RES);
        let time = |file: PathBuf| fs::metadata(file).unwrap().modified().unwrap();
        let file = format!("libvirt-{B}/etc/libvirt/qemu/{DOMAIN}.xml");
        time(store.join("received")) >= time(hosts.dir.join(file))
    });
    set_title(&hosts, B, "standby");
    let kept = wait_for("that edit is replaced", LIMIT, || {
        let kept = hosts.guest(B)?["state_copy"]["replaced"].take();
        Some(PathBuf::from(kept.as_str()?))
    });
    let old = fs::read_to_string(kept.join("domain.xml")).unwrap();
    assert!(old.contains("<title>standby<") && has_edit(&hosts), "{old}");
    assert_contains!(hosts.adm(B, &["status"]).stdout, "was changed on kvm-b");

    // The journal of an installation that a crash has interrupted is completed before the guest starts.
    let before = state(&hosts, B);
    hosts.wait_both_up_to_date(A);
    hosts.kill(B);
    let journal = json!({"definition": definition(&hosts, B).replace("edited", "journal")});
    let store = hosts.state_dir(B).join("guests").join(RES);
    fs::write(store.join("pending"), journal.to_string()).unwrap();
    hosts.libvirts[A] = None;
    hosts.rejoin(B);
    hosts.lose(A);
    run_firmware(&hosts, B, &before);
    assert_contains!(definition(&hosts, B), "<title>journal<");
    let history = hosts.adm(B, &["history", RES]).ok();
    assert_contains!(history, "TPM state received from kvm-a");
    let log = format!("libvirt-{B}/var/log/swtpm/libvirt/qemu/{DOMAIN}-swtpm.log");
    let log = fs::read_to_string(hosts.dir.join(log)).unwrap();
    assert!(!log.contains("manufacturing"), "a new TPM: {log}");

    let newer = state(&hosts, B);
    // It ends with its QEMU, and holds the lock on the state until then.
    wait_until("the first swtpm has ended", LIMIT, || swtpms(&hosts) == 1);
    hosts.regain(A);
    wait_replicated(&hosts, B);
    assert!(state(&hosts, A) == newer, "older state has won");
    assert_contains!(definition(&hosts, A), "<title>journal<");
    let blamed = hosts.guest(A).unwrap()["state_copy"]["replaced"].take();
    assert!(blamed.is_null(), "nobody has edited it on kvm-a: {blamed}");
}

/// A guest that has run on `kvm-a` and is stopped, with its state, which both hosts have.
fn stopped() -> Option<(Cluster, [Vec<u8>; 2])> {
    let hosts = hosts()?;
    hosts.libvirt(B).virsh(&["undefine", DOMAIN]).ok();
    run_firmware(&hosts, A, &[fs::read(TEMPLATE).unwrap(), Vec::new()]);
    let state = stop(&hosts);
    Some((hosts, state))
}

fn stop(hosts: &Cluster) -> [Vec<u8>; 2] {
    hosts.adm(A, &["stop", RES, "--force"]).ok();
    wait_until("swtpm has ended", LIMIT, || swtpms(hosts) == 0);
    wait_replicated(hosts, A);
    state(hosts, A)
}

/// How many TPMs libvirt has created on this host.
fn tpms_made(hosts: &Cluster, node: usize) -> usize {
    let log = format!("libvirt-{node}/var/log/swtpm/libvirt/qemu/{DOMAIN}-swtpm.log");
    let log = fs::read_to_string(hosts.dir.join(log)).unwrap();
    log.matches("Starting vTPM manufacturing").count()
}

fn undefine(hosts: &Cluster, node: usize) {
    hosts
        .libvirt(node)
        .virsh(&["undefine", DOMAIN, "--nvram"])
        .ok();
}

fn define(hosts: &Cluster, text: &str) {
    let file = hosts.dir.join("again.xml");
    fs::write(&file, text).unwrap();
    hosts
        .libvirt(A)
        .virsh(&["define", file.to_str().unwrap()])
        .ok();
}

#[test]
fn every_start_completes_lost_state_or_is_refused() {
    let Some((mut hosts, good)) = stopped() else {
        return;
    };
    let (text, files) = (definition(&hosts, A), state_files(&hosts, A));
    let virsh_start = |hosts: &Cluster| hosts.libvirt(A).virsh(&["start", DOMAIN, "--paused"]);
    undefine(&hosts, A);
    hosts.follow_problem(A, "W0322", "twinadm guest state");
    assert!(state(&hosts, A) == good);

    fs::write(&files[0], "").unwrap();
    fs::write(&files[1], &good[1][..700]).unwrap();
    hosts.wait_problem(A, "W0720", "has lost");
    assert!(state(&hosts, B) == good);
    virsh_start(&hosts).ok();
    assert!(state(&hosts, A)[0] == good[0]);
    hosts.wait_no_problem(A, "W0720");
    stop(&hosts);

    // Without a record, as after an upgrade, only the peer can help.
    hosts.kill(B);
    hosts.kill(A);
    undefine(&hosts, A);
    fs::remove_dir_all(hosts.state_dir(A).join("guests")).unwrap();
    define(&hosts, &text);
    assert_contains!(virsh_start(&hosts).exits(1), "twinblkd does not answer");
    hosts.start(A).unwrap();
    hosts.wait_primary(A);
    let refused = virsh_start(&hosts).exits(1);
    assert_contains!(refused, "lacks its TPM state, and kvm-b does not answer");
    hosts.rejoin(B);
    hosts.follow(A, &refused, "twinadm start");
    hosts.libvirt(A).virsh(&["suspend", DOMAIN]).ok();
    assert_eq!(tpms_made(&hosts, A), 1);
    wait_replicated(&hosts, A);

    // The Secondary loses everything just before a failover, and has no hook.
    hosts.wait_both_up_to_date(A);
    fs::write(hook_file(&hosts, B), "#!/bin/sh\ncat >/dev/null\n").unwrap();
    hosts.libvirts[A] = None;
    undefine(&hosts, B);
    hosts.lose(A);
    hosts.wait_guest_within(6 * LIMIT, B, "running");
    assert_eq!(tpms_made(&hosts, B), 0);
}

#[test]
fn a_generation_ends_only_on_request_and_can_be_restored() {
    let Some((hosts, good)) = stopped() else {
        return;
    };
    let (cluster, text) = (&hosts, definition(&hosts, A));
    let verb = |words: &[&str]| cluster.adm(A, &[&["guest", "state", DOMAIN], words].concat());
    let refuse_and_restore = |why: &str| {
        let refused = hosts.libvirt(A).virsh(&["start", DOMAIN]).exits(1);
        assert_contains!(refused, why);
        cluster.wait_problem(A, "W0720", why);
        assert!(state(&hosts, B) == good);
        cluster.follow(A, &refused, "twinadm guest state web --restore");
        assert!(state(&hosts, A) == good && definition(&hosts, A) == text);
    };
    undefine(&hosts, A);
    define(&hosts, &text.replace("0a9f52c4", "11111111"));
    refuse_and_restore("its UUID has changed");
    if Path::new(&TEMPLATE.replace("_4M", "")).exists() {
        define(&hosts, &text.replace("_4M", ""));
        refuse_and_restore("another firmware");
    }

    verb(&["--reset", "tpm"]).ok();
    cluster.adm(A, &["start", RES]).ok();
    assert_contains!(verb(&["--reset", "tpm"]).exits(4), "twinadm stop");
    let [_, blank] = stop(&hosts);
    assert_eq!(tpms_made(&hosts, A), 2);
    fs::remove_dir_all(cluster.state_dir(A).join("guests/vm-web/replaced")).unwrap();
    let listed: serde_json::Value = serde_json::from_str(&verb(&["-o", "json"]).stdout).unwrap();
    let names = listed["copies"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|kept| kept["copy"].as_str());
    let generations = Vec::from_iter(names.filter(|name| name.ends_with("-generation")));
    assert_eq!(generations.len(), 1, "boots end none: {listed}");
    verb(&["--restore", generations[0]]).ok();
    assert!(state(&hosts, A) == good && state(&hosts, B) == good);

    let swap_tpm = || fs::write(&state_files(&hosts, A)[1], &blank).unwrap();
    swap_tpm();
    refuse_and_restore("its TPM was replaced");
    swap_tpm();
    verb(&["--accept"]).ok();
    assert!(state(&hosts, B)[1] == blank);

    let device = text.find("<tpm").unwrap()..text.find("</tpm>").unwrap() + "</tpm>".len();
    define(&hosts, &text.replace(&text[device], ""));
    cluster.adm(A, &["start", RES]).ok();
    cluster.adm(A, &["stop", RES, "--force"]).ok();
    verb(&["--restore", generations[0]]).ok();

    cluster
        .adm(A, &["set", "vm-web.guest.replicate-state", "false"])
        .ok();
    cluster.follow_problem(B, "W0285", "twinadm set");

    // Another UUID inherits the TPM, unless the guest is installed anew.
    undefine(&hosts, A);
    define(&hosts, &text.replace("0a9f52c4", "11111111"));
    verb(&["--accept"]).ok();
    cluster.adm(A, &["start", RES]).ok();
    cluster.adm(A, &["stop", RES, "--force"]).ok();
    assert_eq!(tpms_made(&hosts, A), 2);
    undefine(&hosts, A);
    verb(&["--reset", "nvram,tpm"]).ok();
    define(&hosts, &text.replace("0a9f52c4", "22222222"));
    cluster.adm(A, &["start", RES]).ok();
    assert_eq!(tpms_made(&hosts, A), 3);
}

/// Story: a q35 guest has no free port for a further disk. It gets the disk when it boots on the other host.
#[test]
fn a_disk_that_could_not_be_plugged_leaves_no_warning_after_the_next_boot() {
    let Some(hosts) = hosts() else {
        return;
    };
    hosts.libvirt(B).virsh(&["undefine", DOMAIN]).ok();
    run_firmware(&hosts, A, &[fs::read(TEMPLATE).unwrap(), Vec::new()]);
    let [a, b] =
        [A, B].map(|node| format!("--pool={}:{}", NAMES[node], hosts.run_dir(node).display()));
    let add = ["volume", "add", RES, "--size=1MiB", "--attach", &a, &b];
    let failed = (0..9)
        .map(|_| hosts.adm(A, &add))
        .find(|ran| ran.code != Some(0));
    assert_contains!(failed.unwrap().stderr, "when it is shut down and started");
    hosts.wait_problem(B, "W0324", "on the Primary");

    // Afterwards kvm-a soon has what the firmware writes on kvm-b.
    let before = state(&hosts, A);
    hosts.adm(A, &["move", RES, NAMES[B]]).ok();

    run_firmware(&hosts, B, &before);
    wait_replicated(&hosts, B);
    for node in [A, B] {
        hosts.wait_no_problem(node, "W0324");
        let status = hosts.adm(node, &["status"]).stdout;
        assert!(!status.contains("W0286"), "{status}");
    }
}
