//! A QEMU guest (software emulation is enough) on the NBD socket, across a daemon's death.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use std::{fs, thread};

use test_common::TestDir;
use testkit::guest::linux;
pub(crate) use testkit::guest::linux::Kernel;

use crate::support::cluster::{A, B, Setup};
use crate::support::programs::{have, run, skip};

/// Enough for booting under emulation and all writes, on a loaded machine.
const LIMIT: Duration = Duration::from_secs(120);

/// The guest: a file system on the volume, files with checksums, everything read again at the end.
const INIT: &str = r#"#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t proc proc /proc; mount -t sysfs sysfs /sys; mount -t devtmpfs dev /dev
while read module; do insmod /modules/$module; done < /modules/order
mke2fs /dev/vda > /dev/null 2>&1 || echo GUEST FAILED mke2fs
mkdir /mnt; mount -t ext2 /dev/vda /mnt || echo GUEST FAILED mount
cd /mnt
for i in $(seq 1 80); do
  dd if=/dev/urandom of=file$i bs=64k count=4 2> /dev/null || echo GUEST FAILED write
  md5sum file$i >> /sums || echo GUEST FAILED sum
  sync
  echo GUEST WROTE $i
done
cd /; umount /mnt; mount -t ext2 /dev/vda /mnt || echo GUEST FAILED remount
cd /mnt; md5sum -c -s /sums && echo GUEST PASSED || echo GUEST FAILED compare
cd /; umount /mnt; sync; poweroff -f
"#;

/// The guest writes, its daemon is killed with SIGKILL and started again, the guest waits and goes
/// on: no error inside, every file as written.
#[test]
fn a_guest_survives_a_daemon_restart() {
    let Some(kernel) = kernel() else { return };
    let mut cluster = Setup::default().serving();
    // Without the peer, which would take over: this guest knows only one socket.
    cluster.kill(B);
    cluster.wait_in_sync(A, 1);
    let initrd = cluster.dir.join("initrd");
    fs::write(&initrd, initramfs(&kernel, INIT)).unwrap();
    let mut guest = Guest::boot(&kernel.image, &initrd, &cluster.nbd_socket(A));
    guest.wait_for("GUEST WROTE 5");
    cluster.restart(A);
    guest.wait_for("GUEST PASSED");
    drop(guest);
    cluster.rejoin(B);
}

/// The kernel that the slow tier unpacks; without it the test cannot run.
pub(crate) fn kernel() -> Option<Kernel> {
    if !have(&["qemu-system-x86_64", "busybox"]) {
        return None;
    }
    let dir = std::env::var_os("TWINBLK_TEST_GUEST_KERNEL").map_or_else(
        || {
            Path::new(env!("CARGO_BIN_EXE_twinblkd"))
                .ancestors()
                .nth(2)
                .unwrap()
                .join("tools/guest-kernel")
        },
        PathBuf::from,
    );
    let kernel = Kernel::find(&dir);
    if kernel.is_none() {
        skip("needs a guest kernel: cargo xtask packages");
    }
    kernel
}

pub(crate) fn initramfs(kernel: &Kernel, init: &str) -> Vec<u8> {
    kernel.initramfs(init).unwrap()
}

pub(crate) fn program_archive(names: &[&str]) -> Vec<u8> {
    linux::program_archive(names).unwrap()
}

struct Guest {
    qemu: Child,
    lines: Receiver<String>,
    heard: Vec<String>,
}

impl Guest {
    fn boot(kernel: &Path, initrd: &Path, socket: &Path) -> Self {
        let mut qemu = Command::new("qemu-system-x86_64")
            .args([
                "-accel",
                "tcg,thread=multi",
                "-machine",
                "q35",
                "-m",
                "256",
                "-nodefaults",
            ])
            .args([
                "-display",
                "none",
                "-no-reboot",
                "-serial",
                "stdio",
                "-kernel",
            ])
            .arg(kernel)
            .arg("-initrd")
            .arg(initrd)
            .args([
                "-append",
                "console=ttyS0 panic=-1 quiet tsc=reliable clocksource=tsc",
            ])
            .arg("-blockdev")
            .arg(format!(
                "driver=nbd,node-name=volume,server.type=unix,server.path={},export=vm-web,\
                 reconnect-delay=60,cache.direct=on,discard=unmap",
                socket.display()
            ))
            .args(["-device", "virtio-blk-pci,drive=volume"])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .expect("QEMU starts");
        let stdout = qemu.stdout.take().unwrap();
        let (sender, lines) = channel();
        thread::spawn(move || {
            for line in BufReader::new(stdout).split(b'\n').map_while(Result::ok) {
                if sender
                    .send(String::from_utf8_lossy(&line).trim().to_owned())
                    .is_err()
                {
                    break;
                }
            }
        });
        Self {
            qemu,
            lines,
            heard: Vec::new(),
        }
    }

    /// Waits for a line on the guest's console; panics when the guest says that it failed.
    fn wait_for(&mut self, wanted: &str) {
        let deadline = crate::support::programs::now() + LIMIT;
        loop {
            let left = deadline.saturating_duration_since(crate::support::programs::now());
            let Ok(line) = self.lines.recv_timeout(left) else {
                panic!("the guest never said {wanted:?}; it said {:#?}", self.heard);
            };
            assert!(
                !line.contains("GUEST FAILED"),
                "{line}; before: {:#?}",
                self.heard
            );
            let found = line.contains(wanted);
            self.heard.push(line);
            if found {
                return;
            }
        }
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        self.qemu.kill().ok();
        self.qemu.wait().ok();
    }
}

/// busybox can read the archive, so the kernel should, too.
#[test]
fn the_initramfs_is_a_readable_archive() {
    require!(have(&["busybox"]));
    let archive = linux::archive(&["dir"], &[("dir/file".into(), "seven b".into())].into());
    let dir = TestDir::new("cpio");
    let path = dir.join("archive");
    fs::write(&path, archive).unwrap();
    let listed = run(Command::new("busybox")
        .args(["cpio", "-t", "-F"])
        .arg(&path))
    .ok();
    assert_eq!(listed.lines().collect::<Vec<_>>(), ["dir", "dir/file"]);
}
