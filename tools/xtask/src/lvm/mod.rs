//! `cargo xtask lvm`: runs the real programs on real logical volumes, in an emulated machine. Most hosts of
//! developers and of CI have no device-mapper to experiment with, and none should risk its own.

use std::time::Duration;

use crate::machine::{self, Extras, Machine};
use crate::{Outcome, kernel};

/// The machine; `story.sh` has the commands that are run in it.
const LVM: Machine = Machine {
    name: "lvm",
    story: include_str!("story.sh"),
    kernel: &kernel::SMALL,
    modules: &[
        "crc16",
        "crc32c_generic",
        "libcrc32c",
        "mbcache",
        "jbd2",
        "ext4",
        "dax",
        "dm-mod",
        "dm-bufio",
        "dm-snapshot",
        "dm-persistent-data",
        "dm-bio-prison",
        "dm-thin-pool",
        "dm-log",
        "dm-region-hash",
        "dm-mirror",
        "dm-writecache",
        "nbd",
    ],
    // One for each of two volume groups.
    disks: &["a.disk", "b.disk"],
    // Nothing is measured, so one processor is enough. `-no-reboot` ends the run if the kernel fails.
    hardware: "-smp 1 -no-reboot",
    command_line: "panic=-1",
    // It takes a third of this.
    limit: Duration::from_secs(900),
};

/// The same machine, with a story about `twinadm snapshot`.
const SNAPSHOTS: Machine = Machine {
    name: "lvm-snapshots",
    story: include_str!("snapshots.sh"),
    ..LVM
};

/// The same machine, with a story about volumes that change while they are open.
const ROUTES: Machine = Machine {
    name: "lvm-routes",
    story: include_str!("routes.sh"),
    kernel: &kernel::LINUX_6_12_43,
    ..LVM
};

/// The same machine, with a story about `twinadm backup`.
const BACKUP: Machine = Machine {
    name: "lvm-backup",
    story: include_str!("backup.sh"),
    limit: Duration::from_secs(1500),
    ..LVM
};
const BACKUP_EXTRAS: Extras = Extras {
    packages: &["qemu-utils"],
    programs: &["qemu-img", "thin_delta"],
    udev_rules: &[],
};

/// The same machine with two processors, which measures thin volumes against thick ones.
const SPEED: Machine = Machine {
    name: "lvm-speed",
    story: include_str!("speed.sh"),
    hardware: "-smp 2 -no-reboot",
    ..LVM
};
const SPEED_EXTRAS: Extras = Extras {
    packages: &["fio"],
    programs: &["fio"],
    udev_rules: &[],
};

/// Boots the machine and runs a story; returns whether it succeeded.
pub(crate) fn lvm(arguments: &[String]) -> Outcome {
    match arguments {
        [story, rest @ ..] if story == "snapshots" => machine::play(&SNAPSHOTS, rest),
        [story, rest @ ..] if story == "routes" => machine::play(&ROUTES, rest),
        [story, rest @ ..] if story == "backup" => {
            machine::play_with(&BACKUP, &BACKUP_EXTRAS, rest)
        }
        [story, rest @ ..] if story == "speed" => machine::play_with(&SPEED, &SPEED_EXTRAS, rest),
        _ => machine::play(&LVM, arguments),
    }
}
