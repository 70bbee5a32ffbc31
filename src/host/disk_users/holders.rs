//! Finds the devices that the kernel has stacked on a disk or its partitions.
//!
//! A replica holds a guest's whole disk. If that has a volume group, the host's LVM activates it at boot, and the
//! replica can no longer be opened exclusively.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::lvm_filter::lvm_filter_step;
use crate::disk_identity::split_lvm_uuid;
use crate::files::entries;
use crate::sysfs::{attribute, block_device};

/// A volume group that is active on a disk.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    name: String,
    uuid: String,
}

/// What is stacked on a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holders {
    devices: BTreeSet<String>,
    groups: BTreeSet<Group>,
}

impl Holders {
    /// The holders of `disk`; none for a file.
    pub fn of(disk: &Path) -> Self {
        sysfs_dir(disk).map_or_else(Self::default, |dir| Self::below(&dir))
    }

    /// The holders of the disk whose sysfs directory is `dir`, and those of its partitions.
    fn below(dir: &Path) -> Self {
        let partitions = entries(dir).filter(|dir| dir.join("partition").exists());
        let all = partitions.chain([dir.to_owned()]);
        let mut found = Self::default();
        for holder in all.flat_map(|dir| entries(&dir.join("holders"))) {
            let Some(name) = attribute(&holder, "dm/name") else {
                let name = holder.file_name().unwrap_or_default();
                found.devices.insert(format!("/dev/{}", name.display()));
                continue;
            };
            let uuid = attribute(&holder, "dm/uuid").unwrap_or_default();
            found.groups.extend(Group::of(&name, &uuid));
            found.devices.insert(format!("/dev/mapper/{name}"));
        }
        found
    }

    /// Whether this host has activated a volume group on the disk.
    pub fn has_volume_group(&self) -> bool {
        !self.groups.is_empty()
    }

    /// A sentence that says what holds `disk`, and the steps by which an administrator can release it. `None` if
    /// nothing holds it.
    pub fn explain(&self, disk: &Path) -> Option<(String, Vec<String>)> {
        let devices = Vec::from_iter(self.devices.iter().cloned()).join(", ");
        if !self.has_volume_group() {
            let step = format!("if this host does not need it, stop {devices}");
            return (!devices.is_empty()).then(|| (format!("it is held by {devices}"), vec![step]));
        }
        let names = Vec::from_iter(self.groups.iter().map(|group| group.name.as_str()));
        let why = format!(
            "this host's LVM has activated the volume group {} on it, so it is held by {devices}",
            names.join(", ")
        );
        // The group is selected by UUID, since a guest's group often has the same name as that of its host.
        let deactivate = self.groups.iter().map(|Group { name, uuid }| {
            format!("if {name} belongs to a guest, and not to this host: vgchange -an --select vg_uuid={uuid}")
        });
        Some((why, deactivate.chain([lvm_filter_step(disk)]).collect()))
    }
}

impl Group {
    /// The group of a device-mapper device, if that is a logical volume: its name is `VG-LV` with each hyphen of both
    /// doubled, and its UUID is `LVM-` with that of the group and that of the volume.
    fn of(dm_name: &str, dm_uuid: &str) -> Option<Self> {
        let (uuid, _) = split_lvm_uuid(dm_uuid.strip_prefix("LVM-")?)?;
        let name = dm_name.replace("--", "/");
        let name = name.split('-').next()?.replace('/', "-");
        Some(Self { name, uuid })
    }
}

/// Whether `disk` is a block device that LVM may scan: by default it does not look into logical volumes.
pub fn may_be_scanned_by_lvm(disk: &Path) -> bool {
    let is_volume =
        |dir: &Path| attribute(dir, "dm/uuid").is_some_and(|uuid| uuid.starts_with("LVM-"));
    sysfs_dir(disk).is_some_and(|dir| !is_volume(&dir))
}

/// Whether the block device `part` is a partition of `whole`.
pub fn is_partition_of(part: &Path, whole: &Path) -> bool {
    let both = sysfs_dir(part).zip(sysfs_dir(whole));
    both.is_some_and(|(part, whole)| part.parent() == Some(&whole))
}

/// Where the kernel describes a block device.
fn sysfs_dir(disk: &Path) -> Option<PathBuf> {
    fs::canonicalize(block_device(disk)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    #[test]
    fn a_volume_group_in_a_partition_is_named_with_the_filter() {
        let dir = TestDir::new("holders");
        let put = |path: &str, text: &str| {
            fs::create_dir_all(dir.join(path).parent().unwrap()).unwrap();
            fs::write(dir.join(path), format!("{text}\n")).unwrap();
        };
        let explain = || Holders::below(&dir).explain(Path::new("/dev/disk/by-id/wwn-1"));
        put("sdb3/partition", "3");
        assert_eq!(explain(), None);
        put("holders/md127/size", "1");
        assert_eq!(explain().unwrap().0, "it is held by /dev/md127");
        put("sdb3/holders/dm-2/dm/name", "web--vg-root");
        let uuid = format!("LVM-aaaaaabbbbccccddddeeeeffffgggggg{}", "v".repeat(32));
        put("sdb3/holders/dm-2/dm/uuid", &uuid);
        let (why, steps) = explain().unwrap();
        assert!(
            why.contains("group web-vg on it") && why.contains("/dev/mapper/web--vg-root"),
            "{why}"
        );
        let select = "vgchange -an --select vg_uuid=aaaaaa-bbbb-cccc-dddd-eeee-ffff-gggggg";
        assert!(steps[0].ends_with(select), "{steps:?}");
        assert!(steps[1].contains("global_filter"), "{steps:?}");
    }
}
