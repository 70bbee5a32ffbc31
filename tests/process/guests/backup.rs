//! A backup has the guest's definition, UEFI variables and TPM state, and a restore puts them back.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::{DOMAIN, LIMIT, configure, libvirt_of};
use crate::support::cluster::{A, B, Cluster, RES, Setup};
use crate::support::programs::{am_root, have, wait_until};

const UUID: &str = "5d1c7f0e-8b3a-4c52-9e61-2a7b4f90c3d8";
const FIRMWARE: &str = "/usr/share/OVMF/OVMF_CODE_4M.fd";

#[test]
fn a_restore_into_a_new_cluster_defines_the_guest_with_its_state() {
    require!(
        have(&["libvirtd", "qemu-system-x86_64", "swtpm"])
            && am_root()
            && Path::new(FIRMWARE).exists()
    );
    let mut cluster = Cluster::new(&Setup::default().timing("default").disk_len(4 << 20));
    let roots = cluster.dir.join("libvirt-").display().to_string();
    cluster
        .environment
        .push(("TWINBLK_TEST_LIBVIRT_ROOT", roots.clone()));
    let libvirts = [A, B].map(|node| libvirt_of(&cluster, node));
    configure(&cluster, &libvirts, "on-failover = \"leave\"\n");
    let disk = cluster.adm(A, &["guest", "xml", RES]).ok();
    let nvram = format!("/var/lib/libvirt/qemu/nvram/{DOMAIN}_VARS.fd");
    let definition = format!(
        "<domain type='qemu'><name>{DOMAIN}</name><uuid>{UUID}</uuid><memory unit='MiB'>128</memory>\
         <iothreads>1</iothreads><os><type arch='x86_64' machine='q35'>hvm</type>\
         <loader readonly='yes' type='pflash'>{FIRMWARE}</loader><nvram>{nvram}</nvram></os>\
         <features><acpi/></features><devices>{disk}\
         <tpm model='tpm-tis'><backend type='emulator' version='2.0'/></tpm></devices></domain>"
    );
    let file = cluster.dir.join("uefi.xml");
    fs::write(&file, definition).unwrap();
    libvirts[A].virsh(&["define", file.to_str().unwrap()]).ok();
    let tpm = format!("/var/lib/libvirt/swtpm/{UUID}/tpm2/tpm2-00.permall");
    let files = |node: usize| [&nvram, &tpm].map(|it| format!("{roots}{node}{it}"));
    let state = |node| files(node).map(|it| fs::read_to_string(it).unwrap());
    let set_state = |contents: [&str; 2]| {
        for (file, content) in files(A).iter().zip(contents) {
            fs::create_dir_all(Path::new(file).parent().unwrap()).unwrap();
            fs::write(file, content).unwrap();
        }
    };
    let saved = ["variables", "secrets"];
    set_state(saved);
    cluster.bring_up();

    let dir = cluster.dir.join("backups");
    let path = dir.to_str().unwrap();
    cluster.adm(A, &["backup", RES, "--to", path]).ok();
    let tpm_copy = dir.join("backup-000001.tpm");
    assert_eq!(fs::read_to_string(&tpm_copy).unwrap(), "secrets");
    assert_eq!(fs::metadata(&tpm_copy).unwrap().mode() & 0o777, 0o600);

    let restore = ["restore", path, "--into", RES, "--yes-lose", RES];
    set_state(["newer", "newer"]);
    cluster.adm(A, &restore).ok();
    assert_eq!(state(A), saved);

    // A disk that is no volume is named by the backup, and wherever that is used.
    let (scratch, partial) = (cluster.dir.join("scratch.raw"), format!("{path}-partial"));
    test_common::files::sparse_file(&scratch, 1 << 20);
    libvirts[A]
        .virsh(&[
            "attach-disk",
            DOMAIN,
            scratch.to_str().unwrap(),
            "vdx",
            "--config",
        ])
        .ok();
    let said = cluster.adm(A, &["backup", RES, "--to", &partial]).exits(0);
    assert_contains!(said, "is partial", "vdx", "scratch.raw");
    assert!(
        !said.contains("complete") && !said.contains("disk vda"),
        "{said}"
    );
    assert_contains!(
        cluster.adm(A, &["backup", "list", &partial]).exits(0),
        "vdx"
    );
    assert_contains!(
        cluster
            .adm(A, &["restore", &partial, "--into", RES, "-n"])
            .stdout,
        "vdx"
    );
    libvirts[A]
        .virsh(&["detach-disk", DOMAIN, "vdx", "--config"])
        .ok();

    // Like a new cluster, kvm-b knows neither the guest nor its table, and has another socket.
    test_common::files::edit(&cluster.resource_file(), |text| {
        let table = format!("[resource.{RES}.guest]");
        text.split_once(&table).unwrap().0.to_owned()
    });
    cluster.adm_on_both(&["adjust"]);
    wait_until("kvm-b serves", LIMIT, || {
        cluster.adm(A, &["move", RES, "kvm-b"]).code == Some(0)
    });
    cluster.wait_both_up_to_date(B);
    cluster.adm(B, &restore).ok();
    assert_eq!(state(B), saved);
    let socket = cluster.nbd_socket(B).display().to_string();
    assert_contains!(libvirts[B].virsh(&["dumpxml", DOMAIN]).ok(), UUID, &socket);

    fs::write(&files(B)[1], "newer").unwrap();
    cluster.adm(B, &restore).ok();
    assert_eq!(state(B), saved);

    fs::write(&tpm_copy, "damaged").unwrap();
    assert_contains!(
        cluster.adm(B, &["backup", "verify", path]).exits(1),
        "backup-000001.tpm"
    );
}
