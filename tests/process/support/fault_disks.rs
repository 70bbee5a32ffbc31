//! A cluster whose hosts can lose power, and whose disks can fail in parts, be slow, freeze or lose writes.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;
use test_common::TestDir;
use testkit::Random;
use testkit::fault_disk::{self, BOOTED};

use crate::admin::daemon_restart::wrap;
use crate::support::cluster::{A, B, Cluster, NAMES, PATIENCE, Setup};
use crate::support::programs::{skip, wait_for};

pub(crate) use testkit::fault_disk::{Fault, FaultDisk, NbdFile, SECTOR_LEN};

const DATA_LEN: usize = 16 << 20;
const META_LEN: usize = 2 << 20;

/// Whether these disks work here. If not, the calling test must return; see [`skip`].
pub(crate) fn can_run() -> bool {
    fault_disk::obstacle().is_none_or(|reason| skip(&reason))
}

/// The cluster and its disks. The cluster is dropped first, and so its daemons do not see their disks disappear.
pub(crate) struct Lab {
    pub(crate) cluster: Cluster,
    /// Those of `kvm-a`, then those of `kvm-b`.
    pub(crate) disks: [Disks; 2],
    random: Random,
    pub(crate) dir: TestDir,
}

/// The disks of a host.
pub(crate) struct Disks {
    pub(crate) data: FaultDisk,
    pub(crate) meta: FaultDisk,
}

impl Lab {
    /// A pair that is in sync; `kvm-a` serves.
    pub(crate) fn serving() -> Self {
        Self::serving_with(Setup::default().timing)
    }

    /// Like [`Self::serving`], with a `timing` of the configuration.
    pub(crate) fn serving_with(timing: &'static str) -> Self {
        let cluster = Cluster::new(&Setup::default().disk_len(DATA_LEN as u64).timing(timing));
        let dir = TestDir::new("disks");
        let disks = [A, B].map(|node| {
            let name = NAMES[node];
            let (data, meta) = (cluster.disk(node), cluster.meta(node));
            fs::remove_file(&data).unwrap();
            Disks {
                data: disk_under(&data, dir.join(format!("{name}.img")), DATA_LEN),
                meta: disk_under(&meta, dir.join(format!("{name}.md")), META_LEN),
            }
        });
        let mut lab = Self {
            cluster,
            disks,
            random: Random::new(1),
            dir,
        };
        lab.cluster.bring_up();
        lab
    }

    /// The power of these hosts fails. About `percent` of the sectors that were written since the last flush reach
    /// their disks.
    pub(crate) fn cut_power(&mut self, nodes: &[usize], percent: usize) {
        for node in nodes {
            self.cluster.signal(*node, Signal::SIGKILL);
        }
        for node in nodes {
            // Waits until the daemon's last operations have ended.
            self.cluster.kill(*node);
            let Disks { data, meta } = &self.disks[*node];
            for disk in [data, meta] {
                disk.cut_power(SECTOR_LEN, || self.random.index(100) < percent);
            }
        }
    }

    /// The host boots again, and starts its daemon.
    pub(crate) fn power_on(&mut self, node: usize) {
        let boot_id = self.dir.join(format!("{}.boot-id", NAMES[node]));
        // That of the boot before, if there was one.
        fs::remove_file(&boot_id).ok();
        let words = [&BOOTED[..], &[boot_id.to_str().unwrap()]].concat();
        self.cluster.start_with(node, |daemon| wrap(daemon, &words));
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for node in [A, B] {
            self.cluster.signal(node, Signal::SIGKILL);
        }
        // A killed daemon ends only when its disks have answered. After a failed test their servers may never do so,
        // but without nbdfuse the kernel answers.
        for Disks { data, meta } in &mut self.disks {
            for disk in [data, meta] {
                disk.unplug();
            }
        }
    }
}

/// A disk full of zeroes at `path`, to which `link` leads.
fn disk_under(link: &Path, path: PathBuf, len: usize) -> FaultDisk {
    symlink(&path, link).unwrap();
    let disk = FaultDisk::start(path, len).unwrap();
    wait_for("the disk is mounted", PATIENCE, || {
        disk.is_mounted().then_some(())
    });
    disk
}

/// Mounts an NBD export over `path`, where a file is created.
pub(crate) fn mount(path: PathBuf, uri: &str) -> NbdFile {
    let file = NbdFile::start(path, uri).unwrap();
    wait_for("nbdfuse has mounted the export", PATIENCE, || {
        file.is_mounted().then_some(())
    });
    file
}
