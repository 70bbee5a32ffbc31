//! What a guest needs from its hosts: `protect` provides it, and its loss shows everywhere.

use std::fs;
use std::process::Command;

use test_common::files::{edit, sparse_file};

use super::{BOOT, Hosts, LIMIT, libvirt_of, write_boot_sector};
use crate::support::cluster::{A, B, Cluster, NAMES, Setup};
use crate::support::programs::{am_root, have, wait_until};

const SHOP: &str = "vm-shop";

/// Two hosts. Where `kvm-a` sees the directory `media`, the daemon of `kvm-b` sees `media-b`.
fn hosts_with_their_own_media() -> Hosts {
    let mut cluster = Cluster::new(&Setup::default().timing("default"));
    let libvirts = [A, B].map(|node| libvirt_of(&cluster, node));
    for node in [A, B] {
        let (table, uri) = (format!("[node.{}]\n", NAMES[node]), libvirts[node].uri());
        let with = format!("{table}libvirt = \"{uri}\"\n");
        edit(&cluster.config_file(), |text| text.replace(&table, &with));
        let profile = cluster.dir.join(format!("{}.profile", NAMES[node]));
        fs::write(
            profile,
            format!("virsh() {{ command virsh -c '{uri}' \"$@\"; }}\n"),
        )
        .unwrap();
    }
    for name in [
        "media/my images",
        "media/logs",
        "media-b",
        "kvm-a.pool",
        "kvm-b.pool",
    ] {
        fs::create_dir_all(cluster.dir.join(name)).unwrap();
    }
    cluster.bring_up();
    cluster.kill(B);
    let media = cluster.dir.join("media");
    cluster.start_with(B, |daemon| {
        let mut apart = Command::new("unshare");
        apart.args([
            "--mount",
            "sh",
            "-c",
            r#"mount --bind "$0-b" "$0" && exec "$@""#,
        ]);
        apart
            .arg(media)
            .arg(daemon.get_program())
            .args(daemon.get_args());
        apart.envs(
            daemon
                .get_envs()
                .filter_map(|(key, value)| Some((key, value?))),
        );
        *daemon = apart;
        daemon
    });
    cluster.wait_connected(B);
    Hosts::of(cluster, libvirts)
}

#[test]
fn what_a_guest_needs_is_provided_and_its_loss_is_reported() {
    require!(have(&["libvirtd", "virsh", "qemu-system-x86_64", "unshare"]) && am_root());
    let hosts = hosts_with_their_own_media();
    let cluster = &hosts.cluster;
    let path = |name: &str| cluster.dir.join(name).display().to_string();
    let virsh = |node, words: &[&str]| hosts.libvirt(node).virsh(words).ok();
    let network = "<network><name>desk</name><forward mode='bridge'><interface dev='lo'/></forward></network>";
    fs::write(path("desk.xml"), network).unwrap();
    for node in [A, B] {
        virsh(node, &["net-define", &path("desk.xml")]);
    }
    virsh(A, &["net-start", "desk"]);
    let (disk, iso, log) = (
        path("shop.img"),
        path("media/my images/a.iso"),
        path("media/logs/shop"),
    );
    let content = [vec![7; 1 << 20], vec![0; 1 << 20], vec![9; 2048]].concat();
    fs::write(&iso, &content).unwrap();
    sparse_file(&disk, 1 << 20);
    write_boot_sector(disk.as_ref(), BOOT);
    let devices = format!(
        "<disk type='file'><source file='{disk}'/><target dev='vda'/></disk>\
         <disk type='file' device='cdrom'><source file='{iso}'/><target dev='sda' bus='sata'/></disk>\
         <serial type='file'><source path='{log}'/></serial>\
         <graphics type='vnc' autoport='yes'><listen type='network' network='desk'/></graphics>"
    );
    hosts.libvirt(A).define("shop", &devices);

    let pools = [A, B].map(|node| format!("--pool={0}:{1}.pool", NAMES[node], path(NAMES[node])));
    let protect = |more: &[&str]| {
        cluster.adm(
            A,
            &[&["guest", "protect", "shop", &pools[A], &pools[B]], more].concat(),
        )
    };
    assert_contains!(
        protect(&["-n"]).stdout,
        "a.iso to kvm-b",
        "start the network desk on kvm-b",
        "autostart the network desk on kvm-a"
    );
    assert_contains!(protect(&[]).exits(4), "E0477", "media/logs", "--yes");
    assert_eq!(fs::read_dir(path("media-b")).unwrap().count(), 0);
    protect(&["--yes"]).ok();
    let copy = path("media-b/my images/a.iso");
    assert!(fs::read(&copy).unwrap() == content);
    assert!(fs::metadata(path("media-b/logs")).unwrap().is_dir());
    for node in [A, B] {
        assert_contains!(virsh(node, &["net-list", "--autostart"]), "desk");
    }

    // A move asks anew, and leaves the guest running.
    virsh(A, &["start", "shop"]);
    let process = hosts.processes(A, "shop");
    wait_until("it is seen", LIMIT, || {
        cluster
            .adm(A, &["status", SHOP, "--json"])
            .ok()
            .contains("\"running\"")
    });
    virsh(B, &["net-destroy", "desk"]);
    fs::remove_file(&copy).unwrap();
    let refusal = || cluster.adm(A, &["move", SHOP, NAMES[B]]).exits(4);
    assert_contains!(
        refusal(),
        "E0477",
        "the network desk is not started",
        "a.iso is missing"
    );
    // Both hosts see this file, as if somebody had copied it. It is in no definition of the standby.
    sparse_file(path("extra.img"), 1 << 20);
    virsh(
        A,
        &["attach-disk", "shop", &path("extra.img"), "vdb", "--live"],
    );
    assert_contains!(refusal(), "would stay behind", "vdb");
    assert_eq!(hosts.processes(A, "shop"), process);

    cluster.wait_problem(A, "W0320", "desk");
    cluster.wait_problem(B, "W0321", "on kvm-a: twinadm guest protect shop");
    assert_contains!(
        cluster.adm(A, &["what-if", "kill", NAMES[A]]).stdout,
        "shop would not be started",
        "desk",
        "extra.img"
    );
    let doctor = cluster.adm(A, &["doctor"]);
    assert_contains!(doctor.stdout + &doctor.stderr, "W0320", "W0321");
    assert_eq!(cluster.adm(B, &["status", "--nagios"]).code, Some(1));

    // The guest cannot unplug a disk.
    virsh(A, &["destroy", "shop"]);
    let follow = |start| {
        let problem = cluster.wait_problem(B, "W0320", start);
        cluster.follow(B, &problem.next.join("\n"), start);
    };
    follow("virsh net-start");
    // A copy by hand that was cut off.
    fs::write(&copy, &content[..1 << 20]).unwrap();
    cluster.wait_problem(B, "W0320", "a.iso differs");
    fs::remove_file(&copy).unwrap();
    cluster.wait_problem(B, "W0320", "a.iso is missing");
    follow("twinadm guest protect");
    assert!(fs::read(&copy).unwrap() == content);
    for (node, id) in [(B, "W0321"), (B, "W0320"), (A, "W0320")] {
        cluster.wait_no_problem(node, id);
    }
}
