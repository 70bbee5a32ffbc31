//! The stories of one small machine: a script each, and the kernel, hardware and programs that it needs.

use std::time::Duration;

use xtask::synopsis::{choose, take_flag};
use xtask::{Outcome, kernel};

use crate::machine::{self, Machine};

const STORIES: [Machine; 12] = [
    LVM, SNAPSHOTS, POOLS, HOLES, ROUTES, BACKUP, GUESTS, SPEED, DATABASE, DRBD, MAP, WATCHDOG,
];

const EXT4_ON_LVM: &str = "crc16 crc32c_generic libcrc32c mbcache jbd2 ext4 dax dm-mod";

/// Real logical volumes. Few machines of developers and of CI have a device-mapper, and none should risk its own.
pub(crate) const LVM: Machine = Machine {
    name: "lvm",
    story: include_str!("lvm.sh"),
    kernel: &kernel::SMALL,
    modules: &[
        EXT4_ON_LVM,
        "dm-bufio dm-snapshot dm-persistent-data dm-bio-prison dm-thin-pool",
        "dm-log dm-region-hash dm-mirror dm-writecache nbd",
    ],
    // One for the volume group of each host.
    disks: &["a.disk", "b.disk"],
    // Nothing is measured, so one processor is enough. `-no-reboot` ends the run if the kernel fails.
    hardware: "-smp 1 -no-reboot",
    command_line: "panic=-1",
    // It takes less than half of this.
    limit: Duration::from_secs(1500),
    packages: &[],
    programs: &[],
    paths: &[],
    udev_rules: &[],
};

const SNAPSHOTS: Machine = Machine {
    name: "lvm-snapshots",
    story: include_str!("lvm_snapshots.sh"),
    ..LVM
};

/// A thin pool that fills up.
const POOLS: Machine = Machine {
    name: "lvm-pools",
    story: include_str!("lvm_pools.sh"),
    modules: &[
        EXT4_ON_LVM,
        "dm-bufio dm-persistent-data dm-bio-prison dm-thin-pool nbd brd",
    ],
    ..LVM
};

/// Resyncs and verifies of thin volumes that are mostly unmapped.
const HOLES: Machine = Machine {
    name: "lvm-holes",
    story: include_str!("lvm_holes.sh"),
    ..LVM
};

/// Volumes that change while they are open.
const ROUTES: Machine = Machine {
    name: "lvm-routes",
    story: include_str!("lvm_routes.sh"),
    kernel: &kernel::LINUX_6_12_43,
    ..LVM
};

const BACKUP: Machine = Machine {
    name: "lvm-backup",
    story: include_str!("lvm_backup.sh"),
    packages: &["qemu-utils"],
    programs: &["qemu-img", "thin_delta"],
    ..LVM
};

/// A plain guest beside a protected one, under libvirt.
const GUESTS: Machine = Machine {
    name: "lvm-guests",
    story: include_str!("lvm_guests.sh"),
    modules: &[EXT4_ON_LVM, "dm-bufio dm-snapshot dm-crypt"],
    hardware: "-smp 2 -m 2048 -no-reboot",
    packages: &[
        "libvirt-daemon",
        "libvirt-daemon-driver-qemu",
        "libvirt-clients",
        "qemu-system-x86",
        "qemu-system-common",
        "qemu-system-data",
        "qemu-utils",
        "seabios",
    ],
    programs: &["libvirtd", "virsh", "qemu-img", "qemu-io"],
    paths: &[
        "usr/bin/qemu-system-x86_64",
        "usr/lib/x86_64-linux-gnu/libvirt/connection-driver/libvirt_driver_qemu.so",
        "usr/lib/x86_64-linux-gnu/libvirt/connection-driver/libvirt_driver_secret.so",
        "usr/lib/x86_64-linux-gnu/libvirt/storage-file",
        "usr/lib/x86_64-linux-gnu/qemu",
        "usr/share/libvirt",
        "usr/share/qemu/kvmvapic.bin",
        "usr/share/seabios/bios-256k.bin",
    ],
    ..LVM
};

/// Measures thin volumes against thick ones.
const SPEED: Machine = Machine {
    name: "lvm-speed",
    story: include_str!("lvm_speed.sh"),
    hardware: "-smp 2 -no-reboot",
    packages: &["fio"],
    programs: &["fio"],
    ..LVM
};

/// SQLite on ext4 on a volume whose host dies again and again. Each committed row must survive.
const DATABASE: Machine = Machine {
    name: "database",
    story: include_str!("database.sh"),
    modules: &[EXT4_ON_LVM, "nbd"],
    hardware: "-smp 2 -no-reboot",
    ..LVM
};

/// Migrates a resource from the kernel's DRBD 8.4 and back, with the commands of the manual.
const DRBD: Machine = Machine {
    name: "drbd",
    story: concat!(
        "cat > /migrating.md << 'END OF PAGE'\n",
        include_str!("../../../../docs/migrating.md"),
        "END OF PAGE\n",
        include_str!("drbd.sh"),
    ),
    modules: &[EXT4_ON_LVM, "nbd lru_cache drbd"],
    ..LVM
};

/// A mounted filesystem on a mapped volume through restarts, a resize, a takeover and a shortage of memory; udev's rules;
/// and fio beside `nbd-client`.
const MAP: Machine = Machine {
    name: "map",
    story: concat!(
        "cat > /61-twinblk.rules << 'END OF RULES'\n",
        include_str!("../../../../tools/packaging/udev/61-twinblk.rules"),
        "END OF RULES\n",
        include_str!("map.sh"),
    ),
    modules: &[EXT4_ON_LVM, "md-mod raid1 nbd"],
    hardware: "-smp 2 -no-reboot",
    limit: Duration::from_secs(1800),
    packages: &["fio", "mdadm", "udev"],
    programs: &["fio", "mdadm", "udevadm"],
    udev_rules: &[
        "60-persistent-storage.rules",
        "64-md-raid-assembly.rules",
        "69-lvm.rules",
    ],
    ..LVM
};

/// A host that hangs with running guests is reset by its watchdog, and no other host is. The script continues after each
/// reset.
const WATCHDOG: Machine = Machine {
    name: "watchdog",
    story: include_str!("watchdog.sh"),
    kernel: &kernel::WHOLE,
    modules: &["watchdog i6300esb"],
    // Records how far the story has come.
    disks: &["stage.disk"],
    // The second processor is for a guest that cannot be ended.
    hardware: "-smp 2 -device i6300esb -action watchdog=reset",
    // After a panic the kernel hangs, as on most hosts. What follows the hyphens are arguments of the first process,
    // which make it look like a guest.
    command_line: "panic=0 -- guest=immortal /run/kvm-a/nbd/vm-web.sock",
    limit: Duration::from_secs(600),
    ..LVM
};

/// Runs the story of a command line such as `lvm backup --release`.
pub(crate) fn play(words: &[String]) -> Outcome {
    let mut words = words.to_vec();
    let is_release = take_flag(&mut words, "--release");
    let story = choose(&words.join("-"), &STORIES, |story| story.name)?;
    machine::play(story, is_release)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The machine is not part of CI, so this is what notices a page that the story no longer fits.
    #[test]
    fn the_story_runs_exactly_the_steps_of_the_page() {
        let lines = || DRBD.story.lines();
        let marked = lines().filter_map(|it| it.strip_prefix("<!-- step: ")?.strip_suffix(" -->"));
        let run = lines().filter_map(|it| it.strip_prefix("step ")?.split(' ').nth(1));
        let (marked, run): (BTreeSet<_>, BTreeSet<_>) = (marked.collect(), run.collect());
        assert!(marked.contains("leave-drbd"), "{marked:?}");
        assert_eq!(marked, run);
    }
}
