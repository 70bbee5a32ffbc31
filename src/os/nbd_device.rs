//! Finds, creates and ends the block devices of *mapped* volumes: volumes that this host uses itself, as `/dev/nbdN`,
//! through the kernel's NBD driver.
//!
//! The devices outlive the daemon, so all that is known of them is in sysfs and in the daemon's run directory. A
//! device's *backend identifier*, a string that the driver shows in sysfs, is `twinblk RES/VOL MARKER`; the udev rules
//! read it, too. The marker is the path of a file in the run directory, and the device is *live* while that file
//! exists. Some kernels let a disconnected device be connected again, so only the missing marker says that a device has
//! failed for good.
//!
//! Invariant: nothing here opens a device. A thread of the daemon that waits for one would keep the daemon's sockets
//! and disks open after SIGKILL, and no new daemon could start and end that wait.

use std::os::fd::BorrowedFd;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use replicator::io::clock;
use replicator::types::VolumeId;
use twinblk_host::files::{entries, remove_volatile};

use super::nbd_driver::Driver;

const SYS_BLOCK: &str = "/sys/block";

/// After a reconnect the driver resends a request only when the block layer's timer for it expires. It also logs a
/// request that is pending then, so a shorter time floods the log while writes are suspended.
const RESEND_AFTER_MS: &str = "2000";
/// The block layer's own value, for the next user of the device.
const DEFAULT_TIMER_MS: &str = "30000";

/// The path of a mapped volume, whichever device it has.
pub fn stable_path(resource: &str, volume: VolumeId) -> PathBuf {
    format!("/dev/twinblk/{resource}/{}", volume.0).into()
}

/// The devices of the daemon with this run directory. A device that has failed is listed until its last user closes it.
pub fn all(run_dir: &Path) -> Vec<Device> {
    let devices = entries(Path::new(SYS_BLOCK)).filter_map(|entry| {
        let name = entry.file_name()?;
        let index = name.to_str()?.strip_prefix("nbd")?.parse().ok()?;
        let backend = fs::read_to_string(entry.join("backend")).ok()?;
        Device::parse(run_dir, index, backend.trim_end())
    });
    devices.collect()
}

/// The live device of a volume.
pub fn find(run_dir: &Path, resource: &str, volume: VolumeId) -> Option<Device> {
    let mut devices = all(run_dir).into_iter();
    devices.find(|device| device.is_of(resource, volume) && device.is_live())
}

/// Makes all I/O on the devices of a volume fail for good, even if they are mounted. Needs no daemon, but blocks while
/// a hung daemon leaves the device's socket full.
pub fn abort(run_dir: &Path, resource: &str, volume: VolumeId) -> io::Result<()> {
    let devices = all(run_dir);
    let mut own = devices
        .iter()
        .filter(|device| device.is_of(resource, volume));
    own.try_for_each(Device::abort)
}

/// Removes the stable path of a volume, unless it leads to a device whose identifier names that volume.
pub fn remove_dangling_link(resource: &str, volume: VolumeId) {
    let path = stable_path(resource, volume);
    let target = fs::read_link(&path).unwrap_or_default();
    let name = target.file_name().unwrap_or_default();
    let backend = fs::read_to_string(Path::new(SYS_BLOCK).join(name).join("backend"));
    if !backend.is_ok_and(|text| text.starts_with(&format!("twinblk {resource}/{} ", volume.0))) {
        remove_link(&path);
    }
}

fn remove_link(path: &Path) {
    // udev removes the same links, and the directory may have others.
    fs::remove_file(path).ok();
    path.parent().and_then(|dir| fs::remove_dir(dir).ok());
}

/// The directory of a resource's markers. It also tells the devices of several daemons on one machine apart.
fn markers(run_dir: &Path, resource: &str) -> PathBuf {
    let run_dir = std::path::absolute(run_dir).unwrap_or_default();
    run_dir.join("mapped").join(resource)
}

/// A device of the NBD driver that has, or had, a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    pub resource: String,
    pub volume: VolumeId,
    index: u32,
    backend: String,
    /// The file that exists while it is live.
    marker: PathBuf,
}

impl Device {
    /// Creates a live device of size 0. The kernel shows the identifier only after it has announced the device, so with
    /// a size, udev could activate what is inside before its rules can tell whose device this is.
    ///
    /// Fails with [`io::ErrorKind::Unsupported`] if the kernel knows no identifiers.
    pub fn create(
        driver: &Driver,
        run_dir: &Path,
        (resource, volume): (&str, VolumeId),
        (socket, transmission_flags): (BorrowedFd<'_>, u16),
        reconnect_timeout: Duration,
    ) -> io::Result<Self> {
        let dir = markers(run_dir, resource);
        let marker = dir.join(format!("{:032x}", clock::random_id()?));
        let backend = format!("twinblk {resource}/{} {}", volume.0, marker.display());
        driver.connect(&backend, socket, transmission_flags, reconnect_timeout)?;
        let device = all(run_dir)
            .into_iter()
            .find(|device| device.backend == backend);
        let device = device.ok_or(io::ErrorKind::Unsupported)?;
        fs::create_dir_all(dir)?;
        fs::write(&device.marker, "")?;
        fs::write(device.attribute("queue/io_timeout"), RESEND_AFTER_MS)?;
        Ok(device)
    }

    /// Parses the backend identifier of `/dev/nbd{index}`. `None` if the device is not one of the daemon with this run
    /// directory.
    fn parse(run_dir: &Path, index: u32, backend: &str) -> Option<Self> {
        let (name, marker) = backend.strip_prefix("twinblk ")?.split_once(' ')?;
        let (resource, volume) = name.split_once('/')?;
        let marker =
            Some(Path::new(marker)).filter(|path| path.starts_with(markers(run_dir, resource)))?;
        Some(Self {
            resource: resource.to_owned(),
            volume: VolumeId(volume.parse().ok()?),
            index,
            backend: backend.to_owned(),
            marker: marker.to_owned(),
        })
    }

    pub fn is_of(&self, resource: &str, volume: VolumeId) -> bool {
        self.resource == resource && self.volume == volume
    }

    pub fn is_live(&self) -> bool {
        self.marker.exists()
    }

    /// Whether the kernel still has this device. Once it is gone, its number may belong to another program's device.
    pub fn exists(&self) -> bool {
        fs::read_to_string(self.attribute("backend"))
            .is_ok_and(|text| text.trim_end() == self.backend)
    }

    /// `/dev/nbdN`.
    pub fn node(&self) -> PathBuf {
        format!("/dev/nbd{}", self.index).into()
    }

    /// The nodes of the device and of its partitions.
    pub fn nodes(&self) -> Vec<PathBuf> {
        let partitions = entries(&self.attribute(""))
            .filter(|entry| entry.join("partition").exists())
            .filter_map(|entry| Some(Path::new("/dev").join(entry.file_name()?)));
        [self.node()].into_iter().chain(partitions).collect()
    }

    /// Its size in bytes.
    pub fn size(&self) -> u64 {
        let sectors = fs::read_to_string(self.attribute("size")).unwrap_or_default();
        sectors.trim().parse::<u64>().unwrap_or(0) * 512
    }

    /// Gives the device a new socket to the daemon, after the old one has died.
    pub fn reconnect(&self, socket: BorrowedFd<'_>) -> io::Result<()> {
        Driver::open()?.reconnect(self.index, &self.backend, socket)
    }

    pub fn resize(&self, bytes: u64) -> io::Result<()> {
        Driver::open()?.resize(self.index, &self.backend, bytes)
    }

    /// Makes the stable path lead here. udev does so, too, but later, and not on every host.
    pub fn link(&self) -> io::Result<()> {
        let path = stable_path(&self.resource, self.volume);
        let fresh = path.with_extension("new");
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::remove_file(&fresh).ok();
        symlink(format!("../../nbd{}", self.index), &fresh)?;
        twinblk_host::files::rename(&fresh, &path)
    }

    /// Removes the marker and the stable path, and disconnects the device, so that all its I/O fails for good.
    pub fn abort(&self) -> io::Result<()> {
        remove_volatile(&self.marker)?;
        if !self.exists() {
            return Ok(());
        }
        let path = stable_path(&self.resource, self.volume);
        if fs::canonicalize(&path).is_ok_and(|target| target == self.node()) {
            remove_link(&path);
        }
        Driver::open()?.disconnect(self.index)?;
        // Restore the timeout only after the disconnect: since Linux 6.11 this write waits for all pending requests.
        fs::write(self.attribute("queue/io_timeout"), DEFAULT_TIMER_MS).ok();
        Ok(())
    }

    fn attribute(&self, name: &str) -> PathBuf {
        format!("{SYS_BLOCK}/nbd{}/{name}", self.index).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daemon_recognises_only_its_own_devices() {
        let (own, other) = (Path::new("/run/twinblk"), Path::new("/run/kvm-b"));
        let backend = "twinblk vm.web/2 /run/twinblk/mapped/vm.web/00ff";
        let device = Device::parse(Path::new("/run/twinblk/"), 7, backend).unwrap();
        assert!(device.is_of("vm.web", VolumeId(2)));
        assert_eq!(device.node(), Path::new("/dev/nbd7"));
        assert_eq!(device.marker, own.join("mapped/vm.web/00ff"));
        assert_eq!(Device::parse(other, 7, backend), None);
        for foreign in ["", "(null)", "twinblk", "rbd pool/image 1 2"] {
            assert_eq!(Device::parse(own, 7, foreign), None, "{foreign}");
        }
    }
}
