//! Composes the advice for a `global_filter` in `lvm.conf` that hides a replica's disk from the host's LVM.
//!
//! The kernel names disks in the order in which it finds them. A filter on `/dev/sdb` may therefore hide the host's own
//! system disk at the next boot, so only names that stay with the disk are used.

use std::fs;
use std::path::{Path, PathBuf};

/// udev's directories of lasting names, the best first.
const LASTING_NAMES: [&str; 3] = ["disk/by-id", "disk/by-partuuid", "disk/by-path"];

/// The instruction for an administrator that hides `disk` and its partitions from the host's LVM.
pub fn lvm_filter_step(disk: &Path) -> String {
    step_below(Path::new("/dev"), disk)
}

/// Does the work of [`lvm_filter_step`]. `dev` is `/dev`, or another directory in tests.
fn step_below(dev: &Path, disk: &Path) -> String {
    let Some(name) = lasting_name(dev, disk) else {
        return format!(
            "{} has no name that outlasts a reboot, so no filter of LVM can hide it: give the disk a serial number, or \
             put the replica on a logical volume",
            disk.display()
        );
    };
    let name = name.to_string_lossy();
    // The filter is a regular expression, so its special characters are escaped by brackets.
    let literal = name.chars().map(|char| match ".+*?()$".contains(char) {
        true => format!("[{char}]"),
        false => char.to_string(),
    });
    format!(
        "to hide a guest's disk from LVM, write global_filter = [ \"r|^{}(-?p(art)?[0-9]+)?$|\" ] into the section \
         devices of /etc/lvm/lvm.conf (or put that pattern first in the list that is there). Debian 12's LVM ignores that \
         name at boot: there, also list all of the host's own volume groups in the section activation, as in \
         auto_activation_volume_list = [ \"vg0\" ]. Then: update-initramfs -u",
        literal.collect::<String>()
    )
}

/// A name of `disk` below `dev` that neither depends on the order of detection, nor on what the guest writes.
fn lasting_name(dev: &Path, disk: &Path) -> Option<PathBuf> {
    // A path in a subdirectory of `/dev`, such as `/dev/disk/by-id/…`, is taken to be a lasting name already.
    if disk.starts_with(dev) && disk.parent() != Some(dev) {
        return Some(disk.to_owned());
    }
    let device = fs::canonicalize(disk).ok()?;
    LASTING_NAMES.iter().find_map(|dir| {
        // A link `lvm-pv-*` is named after what the guest has written on the disk.
        let links = fs::read_dir(dev.join(dir)).ok()?.flatten();
        links
            .filter(|link| !link.file_name().to_string_lossy().starts_with("lvm-pv-"))
            .map(|link| link.path())
            .filter(|link| fs::canonicalize(link).is_ok_and(|target| target == device))
            .min()
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use test_common::TestDir;

    use super::*;

    #[test]
    fn the_filter_names_a_disk_by_what_outlasts_a_reboot() {
        let dev = TestDir::new("lvm-filter");
        let link = |name: &str| {
            fs::create_dir_all(dev.join(name).parent().unwrap()).unwrap();
            symlink(dev.join("sdb"), dev.join(name)).unwrap();
        };
        fs::write(dev.join("sdb"), "").unwrap();
        let step = || step_below(&dev, &dev.join("sdb"));
        link("disk/by-id/lvm-pv-uuid-of-the-guest");
        assert!(!step().contains("global_filter"), "{}", step());
        link("disk/by-path/pci-1");
        assert!(step().contains("/disk/by-path/pci-1(-?p(art)?[0-9]+)?$|"));
        link("disk/by-id/nvme-eui.1a");
        assert!(step().contains("/disk/by-id/nvme-eui[.]1a(-?p(art)?[0-9]+)?$|"));
        assert!(step_below(&dev, &dev.join("md/data")).contains("/md/data(-?p"));
    }
}
