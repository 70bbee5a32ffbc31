//! The Linux guest (`linux_init.sh`): how it is made, and how its records are read from its filesystem.
//!
//! Its records are lines in a file, so a replica has them only if ext4 can recover from what that replica holds.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, Result};
use xtask::{at, files, run};

use super::network::Node;
use super::verdict::{VOLUME_ALIGNMENT, Violation, check_records};
use super::wait;

const INIT: &str = include_str!("linux_init.sh");
const INITRD: &str = include_str!("linux_initrd.sh");

const DISK_LEN: usize = 32 << 20;

/// The label of its filesystem, by which its volume is found, and where ext4 keeps that.
const LABEL: &str = "web-records";
const LABEL_OFFSET: u64 = 1024 + 120;

/// The letters of its reports, beside those of [`Journal`](super::guest::Journal).
pub(super) const FREEZE: char = 'F';
pub(super) const MEMORY: char = 'M';

/// The script that makes the guest on a host, and starts it. Type of domain, machine and CPU are virt-install's choice.
/// With Debian 13's orphan file, `e2fsck -n` would call every copy of the mounted filesystem damaged.
pub(super) fn install() -> String {
    format!(
        "cat > init <<'INIT'\n{INIT}INIT
        sh <<'INITRD'\n{INITRD}INITRD
        cd /var/lib/libvirt
        truncate -s {DISK_LEN} images/web.raw
        mke2fs -q -t ext4 -O ^orphan_file -b 4096 -L {LABEL} images/web.raw
        virt-install --import --noautoconsole --osinfo linux2020 --name web --memory 128 --vcpus 1 \
            --network none --graphics none --controller usb,model=none --serial dev,path=/dev/ttyS1 \
            --channel unix,target.type=virtio,target.name=org.qemu.guest_agent.0 \
            --boot kernel=$PWD/boot/web.vmlinuz,initrd=$PWD/boot/web.initrd,kernel_args='{KERNEL_ARGUMENTS}' \
            --disk $PWD/images/web.raw,bus=virtio"
    )
}

/// All but the first two are for speed under emulation.
pub(super) const KERNEL_ARGUMENTS: &str =
    "console=ttyS0 quiet no_timer_check mitigations=off cryptomgr.notests nowatchdog";

/// The script that prints the records in the image `file`, or fails if its filesystem is damaged.
pub(super) fn list_records(file: &str) -> String {
    format!("e2fsck -fn {file} >&2 && debugfs -R 'cat records' {file}")
}

/// Checks that the output of [`list_records`] on `host` has these records.
pub(super) fn expect_records(host: Node, listing: &str, records: &BTreeSet<u16>) -> Result<()> {
    let found = BTreeSet::from_iter(listing.lines().flat_map(str::parse::<u16>));
    check_records(host, records, |record| found.contains(&record))
}

/// Checks that a host's data disk has these records, in a filesystem that is intact once its journal is replayed.
pub(super) fn check_replica(host: Node, disk: &Path, records: &BTreeSet<u16>) -> Result<()> {
    let copy = disk.with_extension("ext4");
    files::write(&copy, read_volume(host, disk)?)?;
    let script = format!(
        "e2fsck -p -E journal_only \"$0\" >&2 && {}",
        list_records("\"$0\"")
    );
    let listing = run::tool("sh -c", &[&script, &copy]);
    let listing = listing.context(Violation::Damaged { host, copy })?;
    expect_records(host, &listing, records)
}

/// The guest's volume as it is at one instant: the guest keeps writing, so this reads until two reads agree.
fn read_volume(host: Node, disk: &Path) -> Result<Vec<u8>> {
    let file = File::open(disk).map_err(at(disk))?;
    let read = |offset, len| {
        let mut bytes = vec![0; len];
        file.read_exact_at(&mut bytes, offset).map(|()| bytes)
    };
    let len = file.metadata().map_err(at(disk))?.len();
    let has_label = |start: &u64| {
        read(start + LABEL_OFFSET, LABEL.len()).is_ok_and(|it| it == LABEL.as_bytes())
    };
    let start = (0..len).step_by(VOLUME_ALIGNMENT).find(has_label);
    let start = start.ok_or(Violation::NoVolume { host })?;
    wait::until(&format!("{host}'s disk is read between two writes"), || {
        let [first, second] = [(); 2].map(|()| read(start, DISK_LEN).map_err(at(disk)));
        let (first, second) = (first?, second?);
        Ok((first == second).then_some(first))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_needs_every_record_on_a_line_of_its_own() {
        let listing = "Pass 3: Checking directory connectivity\n1\n2\n4\n\x005\n";
        let check = |records: &[u16]| {
            expect_records(Node::KvmB, listing, &records.iter().copied().collect())
        };
        check(&[1, 4]).unwrap();
        let Ok(Violation::Missing { records, .. }) = check(&[2, 3, 5]).unwrap_err().downcast()
        else {
            panic!("nothing is missing");
        };
        assert_eq!(records, [3, 5]);
    }
}
