//! A Linux guest on a vhost-user disk, which writes files and compares them without end.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use super::qemu_guest::{initramfs, kernel};
use crate::guests::{DOMAIN, Hosts, configure, libvirt_of};
use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::{am_root, have, hold_for, poll, run};
use crate::vhost_user::{attach, grow, qemu_arguments, serve_alone, setup, socket};

/// Enough for booting under emulation on a loaded machine.
const LIMIT: Duration = Duration::from_secs(180);
/// Pages that the guest zeroes before a read would be migrated again even without the dirty log.
const COMMAND_LINE: &str =
    "console=ttyS0 panic=-1 quiet init_on_alloc=0 tsc=reliable clocksource=tsc";

/// Each round rewrites four of twelve files at once, and compares all of them with their copies in memory. The others were
/// read into the page cache a round before, so that pages which the daemon has written are used after a migration.
const INIT: &str = r#"#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t proc proc /proc; mount -t sysfs sysfs /sys; mount -t devtmpfs dev /dev
while read module; do insmod /modules/$module; done < /modules/order
echo GUEST BOOTED
fail() { echo GUEST FAILED "$@"; }
mke2fs /dev/vda 32768 > /dev/null 2>&1 || fail mke2fs
mkdir /mnt /copies; mount -t ext4 -o discard /dev/vda /mnt || fail mount
cd /copies; round=0
while :; do
  round=$((round + 1))
  for worker in 1 2 3 4; do
    file=$worker.$((round % 3))
    (dd if=/dev/urandom of=$file bs=64k count=2 && dd if=$file of=/mnt/$file bs=64k conv=fsync || fail write) 2> /dev/null &
  done
  wait
  [ "$(md5sum ?.?)" = "$(cd /mnt; md5sum ?.?)" ] || fail compare
  sync; echo 3 > /proc/sys/vm/drop_caches
  cat /mnt/?.? > /dev/null || fail read
  dmesg | grep -E 'I/O error|EXT4-fs error|is not a head' && fail kernel
  echo GUEST ROUND $round SECTORS $(cat /sys/block/vda/size)
done
"#;

/// The file that gets the guest's console.
struct Console(PathBuf);

impl Console {
    #[track_caller]
    fn count(&self, words: &str) -> usize {
        let said = String::from_utf8_lossy(&fs::read(&self.0).unwrap_or_default()).into_owned();
        assert!(!said.contains("GUEST FAILED"), "{said}");
        said.matches(words).count()
    }

    #[track_caller]
    fn wait(&self, cluster: &Cluster, words: &str, count: usize) {
        let found = poll(LIMIT, || (self.count(words) >= count).then_some(()));
        let said = || String::from_utf8_lossy(&fs::read(&self.0).unwrap_or_default()).into_owned();
        assert!(
            found.is_some(),
            "no {words:?} in:\n{}\n{}",
            said(),
            cluster.logs()
        );
    }

    /// Waits for a whole round that begins after now.
    #[track_caller]
    fn wait_round(&self, cluster: &Cluster) {
        self.wait(cluster, "GUEST ROUND", self.count("GUEST ROUND") + 2);
    }
}

struct Qemu(Child);

impl Drop for Qemu {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

#[test]
fn a_guest_sees_a_resize_and_survives_reexec_and_kills() {
    let Some(kernel) = kernel() else { return };
    let mut cluster = Cluster::serving(&setup());
    let (initrd, console) = (
        cluster.dir.join("initrd"),
        Console(cluster.dir.join("console")),
    );
    fs::write(&initrd, initramfs(&kernel, INIT)).unwrap();
    let mut qemu = Command::new("qemu-system-x86_64");
    qemu.args([
        "-accel",
        "tcg,thread=single",
        "-machine",
        "q35",
        "-m",
        "256",
        "-smp",
        "2",
    ])
    .args([
        "-nodefaults",
        "-display",
        "none",
        "-no-reboot",
        "-serial",
        "stdio",
    ])
    .args(["-append", COMMAND_LINE, "-kernel"])
    .arg(&kernel.image)
    .arg("-initrd")
    .arg(&initrd)
    .args(qemu_arguments(&socket(&cluster, A), 256));
    let output = File::create(&console.0).unwrap();
    qemu.stdin(Stdio::null())
        .stdout(output.try_clone().unwrap())
        .stderr(output);
    let guest = Qemu(qemu.spawn().unwrap());
    console.wait(&cluster, "SECTORS 131072", 1);
    grow(&cluster);
    console.wait(&cluster, "SECTORS 196608", 1);

    serve_alone(&mut cluster);
    cluster.adm(A, &["reexec"]).ok();
    console.wait_round(&cluster);
    let kills = std::env::var("TWINBLK_TEST_KILLS").map_or(2, |it| it.parse().unwrap());
    for kill in 0..kills {
        if kill % 2 == 0 {
            // The guest's next write is then certainly in flight.
            cluster.adm(A, &["suspend-io", RES]).ok();
            hold_for(Duration::from_secs(1), || ());
        }
        cluster.kill(A);
        cluster.start(A);
        console.wait_round(&cluster);
    }
    drop(guest);
    cluster.start(B);
    cluster.wait_both_up_to_date(A);
    cluster.kill_and_compare_disks();
}

/// A domain with this disk element; `memory`: its `<memoryBacking>`.
fn domain(dir: &Path, kernel: &Path, memory: &str, disk: &str) -> String {
    let (dir, kernel) = (dir.display(), kernel.display());
    format!(
        "<domain type='qemu'><name>{DOMAIN}</name><uuid>6ba7b810-9dad-41d1-80b4-00c04fd43099</uuid>\
         <memory unit='MiB'>192</memory>{memory}<vcpu>1</vcpu><iothreads>1</iothreads>\
         <os><type arch='x86_64' machine='q35'>hvm</type><kernel>{kernel}</kernel><initrd>{dir}/initrd</initrd>\
         <cmdline>{COMMAND_LINE}</cmdline></os><features><acpi/></features><devices>{disk}\
         <serial type='file'><source path='{dir}/console' append='on'/></serial>\
         <controller type='usb' model='none'/><memballoon model='none'/></devices></domain>"
    )
}

#[test]
fn a_guest_is_bound_started_and_migrated_live_in_both_directions() {
    let Some(kernel) = kernel().filter(|_| have(&["libvirtd", "virsh", "unshare"]) && am_root())
    else {
        return;
    };
    let cluster = Cluster::new(&Setup {
        timing: "default",
        ..setup()
    });
    let (dir, console) = (
        cluster.dir.to_path_buf(),
        Console(cluster.dir.join("console")),
    );
    fs::write(dir.join("initrd"), initramfs(&kernel, INIT)).unwrap();
    let libvirts = [A, B].map(|node| libvirt_of(&cluster, node));
    // The nodes of one machine have different paths, unlike two hosts.
    let table = "migrate-to = \"qemu+unix:///system?socket={dir}/{node}.libvirt\"\n\
                 migrate-options = \"--bandwidth 64 --xml {dir}/{node}.xml --migrateuri unix://{dir}/{node}.memory\"\n\
                 on-demote = \"destroy\"\n";
    configure(&cluster, &libvirts, table);
    let file = |node: usize, ending: &str| dir.join(format!("{}.{ending}", NAMES[node]));
    let define = |node: usize, memory: &str, disk: &str| {
        fs::write(file(node, "xml"), domain(&dir, &kernel.image, memory, disk)).unwrap();
        libvirts[node]
            .virsh(&["define", "--validate", file(node, "xml").to_str().unwrap()])
            .ok();
    };
    let shared = "<memoryBacking><source type='memfd'/><access mode='shared'/></memoryBacking>";
    let printed = cluster.adm(B, &["guest", "xml", RES, "--transport", "vhost-user"]);
    assert!(printed.stderr.contains(shared), "{printed:?}");
    define(B, shared, &printed.ok());

    let by_nbd = cluster.adm(A, &["guest", "xml", RES]).ok();
    let bind = |domain| {
        cluster.adm(
            A,
            &[
                "guest",
                "bind",
                domain,
                "vda",
                "--into",
                RES,
                "--transport",
                "vhost-user",
            ],
        )
    };
    define(A, "", &by_nbd);
    let refused = bind(DOMAIN);
    assert!(
        refused.code != Some(0) && refused.stderr.contains("memfd"),
        "{refused:?}"
    );
    define(A, shared, &by_nbd);
    bind(DOMAIN).ok();
    symlink(libvirts[A].socket(), file(A, "libvirt")).unwrap();

    let mut hosts = Hosts::of(cluster, libvirts);
    hosts.cluster.bring_up();
    hosts.wait_guest(A, "running");
    let running = hosts
        .libvirt(A)
        .virsh(&["dumpxml", "--migratable", DOMAIN])
        .ok();
    let path = |node| socket(&hosts.cluster, node).display().to_string();
    assert!(running.contains(&path(A)), "{running}");
    for node in [A, B] {
        fs::write(file(node, "xml"), running.replace(&path(A), &path(node))).unwrap();
    }

    // While the other libvirt keeps the migration waiting, a connection ends with its queues running.
    let silent = UnixListener::bind(file(B, "libvirt")).unwrap();
    let other = attach(&socket(&hosts.cluster, A));
    let mut command = hosts.cluster.adm_command(A, &["move", RES, NAMES[B]]);
    let moving = thread::spawn(move || run(&mut command));
    hosts.wait_guest(A, "running-migrating");
    drop(other);
    let said = moving.join().unwrap().exits(1);
    assert!(
        said.contains("E1016") && said.contains("interrupted"),
        "{said}"
    );
    drop(silent);
    fs::remove_file(file(B, "libvirt")).unwrap();
    symlink(hosts.libvirt(B).socket(), file(B, "libvirt")).unwrap();

    console.wait_round(&hosts.cluster);
    for (from, to) in [(A, B), (B, A)] {
        let moved = hosts.cluster.adm(from, &["move", RES, NAMES[to]]).exits(0);
        assert!(moved.contains("was migrated live"), "{moved}");
        hosts.wait_guest(to, "running");
        console.wait_round(&hosts.cluster);
        hosts.cluster.wait_both_up_to_date(to);
    }
    assert_eq!(console.count("GUEST BOOTED"), 1);
}
