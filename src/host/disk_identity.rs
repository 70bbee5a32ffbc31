//! Identifies a disk independently of its path. The identity stays the same when a disk is renamed or appears in
//! another place, and is another one if a disk was created again under the old name.
//!
//! A logical volume and a partition have a UUID, a ZFS volume has a GUID, a disk has a serial number, a file has its
//! inode and the time of its creation; a loop device counts as the file behind it. What cannot be read is not known,
//! which is no error.
//!
//! The file also detects LVM snapshots of a disk, and a running merge, which brings back old data under the same
//! identity. [`location`] says where a disk is plugged in, which helps to tell disks without an identity apart.

use std::fs::{self, Metadata};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use nix::sys::stat::{major, minor};
use nix::sys::statfs::statfs;
use replicator::types::DeviceIdentity;
use twinblk_api::rfc3339_seconds;

use crate::program::Program;
pub use crate::sysfs::place_of as sysfs;
use crate::sysfs::{attribute, block_device, slaves};

/// `zfs` hangs while its pool is suspended, and an attach has ten seconds for all its disks.
const ZFS_TIMEOUT: Duration = Duration::from_secs(2);
/// Length of each of the two UUIDs by which the device-mapper knows a logical volume: that of its group, which
/// changes with `vgsplit`, and its own.
const LVM_UUID_LEN: usize = 32;
/// Suffix of the device-mapper's UUID of the device that stores a snapshot's changed blocks.
const COW_SUFFIX: &str = "-cow";
/// Suffix of the device-mapper's UUID of the device that holds the data of a volume that has snapshots.
const REAL_SUFFIX: &str = "-real";
/// Lengths of the groups into which LVM's own tools divide a UUID by dashes.
const LVM_GROUPS: [usize; 7] = [6, 4, 4, 4, 4, 4, 6];

/// What the kernel and LVM say about the disks of a replica.
#[derive(Clone, Debug, Default)]
pub struct Identified {
    /// Identities of the disks, in the order of the volumes.
    pub devices: Vec<DeviceIdentity>,
    /// LVM is merging a snapshot into one of them, which brings back old data.
    pub reverting: bool,
    /// The disks may have been written to outside twinblk. Either a new replica's disks, which were all zeroes when its
    /// metadata were created, no longer are; or writes to a failed replica's disks since it was closed cannot be ruled
    /// out.
    pub filled: bool,
}

/// Identifies all disks of a replica; see [`of`].
pub fn of_all<'f, F: AsFd + 'f>(files: impl Iterator<Item = &'f F>) -> Identified {
    let mut found = Identified::default();
    for file in files {
        found.devices.push(of(file));
        found.reverting |= block_device(&path_of(file)).is_some_and(|device| is_merging(&device));
    }
    found
}

/// Identifies an open file or block device. May block, like every access to it.
pub fn of(file: &impl AsFd) -> DeviceIdentity {
    at(&path_of(file))
}

/// A path that leads to the open file itself, even if its name leads elsewhere by now. It is short enough for a socket
/// address.
pub fn path_of(file: &impl AsFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_fd().as_raw_fd()).into()
}

/// Identifies the file or block device that a path leads to.
pub fn at(path: &Path) -> DeviceIdentity {
    match fs::metadata(path) {
        Ok(found) if found.file_type().is_block_device() => of_device(found.rdev()),
        Ok(found) if found.is_file() && has_stable_inodes(path) => of_file(&found),
        Ok(_) | Err(_) => DeviceIdentity::default(),
    }
}

/// A checksum of the place where the block device at `path` is plugged in; never 0. Unlike an identity it says nothing
/// about the disk, but it stays when a boot exchanges the names of two disks.
pub fn location(path: &Path) -> Option<u32> {
    Some(crc32c::crc32c(hardware_path(&block_device(path)?)?.as_bytes()).max(1))
}

/// The hardware path of a device, or of the first one beneath it. A virtual device has only its name.
fn hardware_path(device: &Path) -> Option<String> {
    let device = fs::canonicalize(device).ok()?;
    if let Some(number) = attribute(&device, "partition") {
        return Some(format!("{}/{number}", hardware_path(device.parent()?)?));
    }
    if let Some(lower) = slaves(&device)
        .iter()
        .filter_map(|lower| hardware_path(lower))
        .min()
    {
        return Some(lower);
    }
    let hardware = fs::canonicalize(device.join("device")).unwrap_or(device);
    Some(without_probe_order(&hardware.to_string_lossy()))
}

/// Drops the numbers of virtio devices and SCSI hosts, which the kernel gives out in the order in which it finds them.
fn without_probe_order(hardware: &str) -> String {
    let is_numbered = |part: &&str| {
        let mut kinds = ["virtio", "host", "target"].into_iter();
        kinds.any(|kind| part.starts_with(kind))
    };
    let parts = hardware.split('/').filter(|part| !is_numbered(part));
    // A SCSI address is `host:channel:target:lun`. Only its host number is dropped.
    let parts = parts.map(|part| match part.split_once(':') {
        Some((_host, address)) if address.matches(':').count() == 2 => address,
        _ => part,
    });
    Vec::from_iter(parts).join("/")
}

/// Whether a file can be recognised after the next mount. An overlay makes a new file at the first write, and some
/// filesystems number their files with each mount.
fn has_stable_inodes(path: &Path) -> bool {
    // statfs(2): overlayfs, FAT, exFAT, CIFS, SMB2.
    const UNSTABLE_FILESYSTEMS: [i64; 5] =
        [0x794c_7630, 0x4d44, 0x2011_bab0, 0xff53_4d42, 0xfe53_4d42];
    statfs(path).is_ok_and(|stat| !UNSTABLE_FILESYSTEMS.contains(&stat.filesystem_type().0))
}

/// Identifies a file by its inode number and creation time. The identity is unknown without a creation time.
fn of_file(file: &Metadata) -> DeviceIdentity {
    let created = file.created().ok();
    let created = created.and_then(|created| created.duration_since(UNIX_EPOCH).ok());
    // A filesystem that does not record the time of creation may say 1970.
    let Some(created) = created.filter(|created| created.as_secs() > 0) else {
        return DeviceIdentity::default();
    };
    let second = rfc3339_seconds(created.as_secs() * 1000);
    let (second, nanos) = (second.trim_end_matches('Z'), created.subsec_nanos());
    DeviceIdentity::new("file", &format!("{} of {second}.{nanos:09}Z", file.ino()))
}

/// Whether LVM is merging a snapshot into this volume or into one beneath it. Then the volume uses the store of that
/// snapshot, which otherwise only the snapshot itself uses.
fn is_merging(device: &Path) -> bool {
    let own_store = dm_uuid(device) + COW_SUFFIX;
    slaves(device).iter().any(|lower| {
        let uuid = dm_uuid(lower);
        (uuid.ends_with(COW_SUFFIX) && uuid != own_store) || is_merging(lower)
    })
}

/// Whether this volume or one beneath it has a snapshot that LVM could merge into it. `device`: its directory in sysfs.
pub fn has_snapshot(device: &Path) -> bool {
    let data = dm_uuid(device) + REAL_SUFFIX;
    slaves(device)
        .iter()
        .any(|lower| dm_uuid(lower) == data || has_snapshot(lower))
}

/// The UUID by which the device-mapper knows a device; empty if it does not.
fn dm_uuid(device: &Path) -> String {
    attribute(device, "dm/uuid").unwrap_or_default()
}

/// Identifies the block device with this number, from sysfs and udev's database.
fn of_device(number: u64) -> DeviceIdentity {
    let sysfs = sysfs(number);
    let read = |path: &Path| fs::read_to_string(path).ok();
    if let Some(file) = read(&sysfs.join("loop/backing_file")) {
        return at(Path::new(file.trim_end_matches('\n')));
    }
    let udev = format!("/run/udev/data/b{}:{}", major(number), minor(number));
    let udev = read(Path::new(&udev));
    let facts = Facts {
        attribute: &|name| read(&sysfs.join(name)),
        properties: [read(&sysfs.join("uevent")), udev],
        zfs_guid: &zfs_guid,
    };
    facts.identity()
}

/// The GUID of a dataset, which stays the same for its whole life (zfsprops(7)).
fn zfs_guid(dataset: &str) -> Option<u64> {
    let zfs = Program::new("zfs").args(["get", "-Hp", "-o", "value", "guid", dataset]);
    zfs.try_stdout(ZFS_TIMEOUT)?.trim().parse().ok()
}

/// What the system says about a block device.
struct Facts<'a> {
    /// Reads a file of the device's directory in sysfs.
    attribute: &'a dyn Fn(&str) -> Option<String>,
    /// Lines `KEY=VALUE` of the kernel, and of udev, which knows more of them on older kernels.
    properties: [Option<String>; 2],
    /// Asks ZFS for the GUID of a dataset.
    zfs_guid: &'a dyn Fn(&str) -> Option<u64>,
}

impl Facts<'_> {
    /// Takes the first kind of identifier that applies: device-mapper UUID, partition UUID, ZFS GUID, MD UUID, WWID,
    /// serial number. An empty value makes the identity unknown.
    fn identity(&self) -> DeviceIdentity {
        let has = |name: &str| (self.attribute)(name).filter(|value| !value.trim().is_empty());
        if let Some(uuid) = (self.attribute)("dm/uuid") {
            return of_dm_uuid(uuid.trim());
        }
        if has("partition").is_some() {
            let uuid = self
                .property("PARTUUID")
                .or_else(|| self.property("ID_PART_ENTRY_UUID"));
            // A partition table of DOS that has no id, so the UUID is not unique.
            let uuid = uuid.filter(|uuid| !uuid.starts_with("00000000-"));
            return DeviceIdentity::new("partition", &uuid.unwrap_or_default());
        }
        let mut links = self.lines();
        // In udev's database, `S:` lines are the device's symbolic links. A ZFS volume has `zvol/DATASET`.
        if let Some(dataset) = links.find_map(|line| line.strip_prefix("S:zvol/")) {
            let guid = (self.zfs_guid)(dataset).map(|guid| guid.to_string());
            return DeviceIdentity::new("zvol", &guid.unwrap_or_default());
        }
        if let Some(uuid) = self.property("MD_UUID") {
            return DeviceIdentity::new("array", &uuid);
        }
        if let Some(number) = has("wwid").or_else(|| has("device/wwid")) {
            return DeviceIdentity::new("disk", &number);
        }
        let serial = has("serial").or_else(|| has("device/cid"));
        let serial = serial.map(|serial| format!("serial.{}", serial.trim()));
        DeviceIdentity::new("disk", &serial.unwrap_or_default())
    }

    fn lines(&self) -> impl Iterator<Item = &str> {
        let texts = self.properties.iter().flatten();
        texts.flat_map(|text| text.lines())
    }

    fn property(&self, key: &str) -> Option<String> {
        let mut values = self.lines().filter_map(|line| {
            let line = line.strip_prefix("E:").unwrap_or(line);
            line.strip_prefix(key)?.strip_prefix('=')
        });
        values.next().map(str::to_owned)
    }
}

/// Splits one of LVM's UUIDs off the start of `text`, and writes it with dashes, as LVM's tools do.
pub(crate) fn split_lvm_uuid(mut text: &str) -> Option<(String, &str)> {
    let mut groups = Vec::new();
    for len in LVM_GROUPS {
        let (group, rest) = text.split_at_checked(len)?;
        groups.push(group);
        text = rest;
    }
    Some((groups.join("-"), text))
}

/// Identifies a device-mapper device by that part of its UUID that never changes.
fn of_dm_uuid(uuid: &str) -> DeviceIdentity {
    if let Some(both) = uuid.strip_prefix("LVM-")
        && let Some((own, layer)) = both.get(LVM_UUID_LEN..).and_then(split_lvm_uuid)
    {
        return DeviceIdentity::new("LV", &(own + layer));
    }
    // A multipath disk counts as a disk, since it may appear without multipath another time.
    if let Some(number) = uuid.strip_prefix("mpath-") {
        return DeviceIdentity::new("disk", &format!("mpath.{number}"));
    }
    // CRYPT-LUKS2-UUID-NAME: the name may be another one next time, and the version may be converted.
    let parts: Vec<_> = uuid.splitn(4, '-').collect();
    match parts[..] {
        ["CRYPT", kind, id, _] if kind.starts_with("LUKS") => {
            DeviceIdentity::new("mapped", &format!("LUKS-{id}"))
        }
        _ => DeviceIdentity::new("mapped", uuid),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_depends_on_the_slot_and_not_on_the_order_of_probing() {
        let disk = |slot: u8, host: u8, unit: u8| {
            without_probe_order(&format!(
                "/sys/devices/pci0000:00/0000:00:0{slot}.0/virtio{host}/host{host}/target{host}:0:0/{host}:0:0:{unit}"
            ))
        };
        assert_eq!(disk(5, 1, 0), disk(5, 2, 0));
        assert_ne!(disk(5, 1, 0), disk(6, 1, 0));
        assert_ne!(disk(5, 1, 0), disk(5, 1, 1));
    }
    use test_common::TestDir;

    fn identity(attributes: &[(&str, &str)], udev: &str) -> String {
        let attribute = |name: &str| {
            let found = attributes.iter().find(|(known, _)| *known == name)?;
            Some(found.1.to_owned())
        };
        let facts = Facts {
            attribute: &attribute,
            properties: [None, Some(udev.to_owned())],
            zfs_guid: &|dataset| (dataset == "tank/web").then_some(4711),
        };
        facts.identity().as_text().to_owned()
    }

    #[test]
    fn a_device_is_known_by_what_stays() {
        let group = "z".repeat(32);
        let lv = "3xgPqkaaaabbbbccccddddeeee123456";
        let uuid = format!("LVM-{group}{lv}\n");
        let said = identity(&[("dm/uuid", &uuid)], "");
        assert_eq!(said, "LV 3xgPqk-aaaa-bbbb-cccc-dddd-eeee-123456");
        // After `vgsplit`.
        let moved = uuid.replace('z', "y");
        assert_eq!(identity(&[("dm/uuid", &moved)], ""), said);
        let opened = |name: &str| {
            let uuid = format!("CRYPT-LUKS2-0123456789abcdef0123456789abcdef-{name}");
            identity(&[("dm/uuid", &uuid)], "")
        };
        assert_eq!(opened("web"), opened("web-old"));
        let alone = DeviceIdentity::new("disk", "naa.3600a");
        let [first, other] = ["mpath-3600a", "mpath-3600b"].map(of_dm_uuid);
        assert!(!first.is_other_than(&alone) && first.is_other_than(&other));
        let disk = [("wwid", ""), ("device/wwid", "naa.5000c500a1b2c3d4\n")];
        assert_eq!(identity(&disk, ""), "disk naa.5000c500a1b2c3d4");
        assert_eq!(
            identity(&[("serial", "vol-0a1b")], ""),
            "disk serial.vol-0a1b"
        );
    }

    #[test]
    fn a_volume_that_goes_back_is_told_from_one_that_has_a_snapshot() {
        let dir = TestDir::new("merging");
        let device = |path: &str, uuid: &str| {
            let at = dir.join(path);
            fs::create_dir_all(at.join("dm")).unwrap();
            fs::write(at.join("dm/uuid"), format!("{uuid}\n")).unwrap();
        };
        // As the kernel links them: beneath each device are those that it uses.
        for (path, uuid) in [
            ("origin", "LVM-web"),
            ("origin/slaves/dm-1", "LVM-web-real"),
            ("snapshot", "LVM-old"),
            ("snapshot/slaves/dm-1", "LVM-web-real"),
            ("snapshot/slaves/dm-2", "LVM-old-cow"),
            ("merging", "LVM-web"),
            ("merging/slaves/dm-1", "LVM-web-real"),
            ("merging/slaves/dm-2", "LVM-old-cow"),
            ("opened", "CRYPT-LUKS2-1-web"),
            ("opened/slaves/dm-0", "LVM-web"),
            ("opened/slaves/dm-0/slaves/dm-2", "LVM-old-cow"),
        ] {
            device(path, uuid);
        }
        let names = ["origin", "snapshot", "merging", "opened", "none"];
        let merging = names.map(|name| is_merging(&dir.join(name)));
        assert_eq!(merging, [false, false, true, true, false]);
        let may_go_back = names.map(|name| has_snapshot(&dir.join(name)));
        assert_eq!(may_go_back, [true, false, true, false, false]);
    }

    #[test]
    fn a_zfs_volume_is_known_by_its_guid() {
        assert_eq!(
            identity(&[], "S:tank/web\nS:zvol/tank/web\nI:9\n"),
            "zvol 4711"
        );
        assert_eq!(identity(&[], "S:zvol/suspended/web\n"), "");
    }

    #[test]
    fn of_a_partition_the_disk_says_nothing() {
        let said = [
            ("partition", "1\n"),
            ("device/wwid", "naa.5000c500a1b2c3d4"),
        ];
        let udev = "S:disk/by-id/x\nE:ID_PART_ENTRY_UUID=0a1b2c3d-01\n";
        assert_eq!(identity(&said, udev), "partition 0a1b2c3d-01");
        assert_eq!(identity(&said, "E:ID_PART_ENTRY_UUID=00000000-01"), "");
        assert_eq!(identity(&said, ""), "");
        assert_eq!(identity(&[("dm/uuid", "\n")], ""), "");
    }

    #[test]
    fn a_file_is_the_same_when_it_is_written_and_renamed_and_another_when_made_anew() {
        let dir = TestDir::new("disk-identity");
        let path = dir.join("disk");
        let renamed = path.with_extension("renamed");
        let file = fs::File::create(&path).unwrap();
        let before = of(&file);
        file.set_len(1 << 20).unwrap();
        fs::rename(&path, &renamed).unwrap();
        assert_eq!(at(&renamed), before);
        // Created while the old one is still there, so that it cannot get its inode.
        fs::File::create(&path).unwrap();
        assert_eq!(at(&path).is_other_than(&before), before.is_known());
        fs::remove_file(&path).unwrap();
        fs::remove_file(&renamed).unwrap();
        assert!(!at(&path).is_known());
    }
}
