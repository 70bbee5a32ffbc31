//! Tests of the guest's program, with the assembler and with QEMU.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use test_common::TestDir;
use test_common::files::{open_for_writing, sparse_file};
use twinblk_host::program::is_installed;
use twinblk_host::wait::{Deadline, sleep};

use super::records::{BLOCK_LEN, BLOCKS, BOOT_SECTOR, Ledger, Record, in_journal};
use super::replica::Replica;
use crate::context::clock::POLL;

/// `TWINBLK_TEST_BLESS=1` rewrites the file.
#[test]
fn the_boot_sector_is_its_source_assembled() {
    if !cfg!(target_arch = "x86_64") {
        return;
    }
    let dir = TestDir::new("qualify-boot-sector");
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/tasks/qualify/guest");
    let script = r#"as --32 -o boot.o "$0/boot.s" && objcopy -O binary -j .text boot.o boot.bin"#;
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).arg(&sources).current_dir(&*dir);
    assert!(shell.status().unwrap().success());
    let assembled = fs::read(dir.join("boot.bin")).unwrap();
    if std::env::var_os("TWINBLK_TEST_BLESS").is_some() {
        return fs::write(sources.join("boot.bin"), assembled).unwrap();
    }
    assert_eq!(assembled, BOOT_SECTOR);
}

/// Runs the guest until it has printed three records, and returns all that it has printed.
fn boot(dir: &Path, journal: &str) -> Vec<Record> {
    let options = "-nodefaults -display none -m 16 -drive file=disk,format=raw,if=virtio -serial";
    let mut qemu = Command::new("qemu-system-x86_64");
    qemu.args(options.split(' ')).arg(format!("file:{journal}"));
    let mut qemu = qemu.current_dir(dir).stdin(Stdio::null()).spawn().unwrap();
    let printed = || Vec::from_iter(in_journal(&fs::read(dir.join(journal)).unwrap_or_default()));
    let deadline = Deadline::after(Duration::from_secs(120));
    while printed().len() < 3 && !deadline.is_over() {
        sleep(POLL);
    }
    qemu.kill().unwrap();
    qemu.wait().unwrap();
    printed()
}

#[test]
fn the_guest_continues_after_its_last_record_and_hides_no_loss() {
    if !is_installed("qemu-system-x86_64") && !test_common::skip("needs qemu-system-x86_64") {
        return;
    }
    let dir = TestDir::new("qualify-guest");
    let replica = Replica(dir.join("disk"));
    sparse_file(&replica.0, u64::from(BLOCKS) * BLOCK_LEN as u64);
    let disk = open_for_writing(&replica.0);
    disk.write_all_at(BOOT_SECTOR, 0).unwrap();
    let loss = |ledger: &Ledger| ledger.loss(&replica.records(ledger.highest()).unwrap());

    let mut ledger = Ledger::of(boot(&dir, "first"));
    let last = ledger.highest();
    assert!(last >= 3);
    assert_eq!((ledger.count(), loss(&ledger)), (u64::from(last), None));

    // The last acknowledged record is lost, and so is the one that may have been in flight.
    let offset = u64::from(last) * BLOCK_LEN as u64;
    disk.write_all_at(&[0; 2 * BLOCK_LEN], offset).unwrap();
    let second = boot(&dir, "second");
    assert_eq!(second[0].number, last);
    ledger.merge(Ledger::of(second));
    let lost = loss(&ledger).unwrap();
    assert_eq!((lost.count, lost.first), (1, last));
}
