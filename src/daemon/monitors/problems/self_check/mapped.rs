//! Reports unsafe uses of a *mapped* volume, one that `twinadm map` has made a block device of this host through the
//! kernel's NBD driver. They work until the first failure:
//!
//! - Swap on the volume can deadlock, since the daemon may wait for memory that only its own writes could free.
//! - So can the daemon's own state directory or disks on the volume.
//! - `forward = true` keeps an external cluster manager from mapping the volume on the other host after a failure.

use std::fs;
use std::path::Path;

use replicator::types::Failover;
use twinblk_api::text::quoted;
use twinblk_api::{Code, Problem};
use twinblk_host::sysfs::place_below;

use crate::state::daemon::Daemon;
use twinblk_host::files::entries;

/// A resource with mapped volumes on this host.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Mapped {
    resource: String,
    /// Such as `/dev/nbd0`.
    devices: Vec<String>,
    /// Failover is manual, so an external cluster manager would have to map the volume on the survivor. But with
    /// `forward`, `map` is refused while the peer is away, since a guest there may use the volume.
    blocks_failover: bool,
}

impl Mapped {
    pub(super) fn all(daemon: &Daemon) -> Vec<Self> {
        let resources = daemon.resources().all().into_iter();
        let mapped = resources.filter_map(|resource| {
            let devices = daemon.read(|board| {
                let mapped = board.resources.get(&resource.id())?.mapped.values();
                Some(Vec::from_iter(mapped.map(|mapped| mapped.device.clone())))
            })?;
            (!devices.is_empty()).then(|| Self {
                resource: resource.name.clone(),
                devices,
                blocks_failover: resource.forward && resource.failover == Failover::Manual,
            })
        });
        mapped.collect()
    }

    /// The problems of this resource's devices. `own_files` are the daemon's state directory and disks. May block.
    pub(super) fn inspect(&self, node: &str, own_files: &[&Path]) -> Vec<Problem> {
        let swaps = fs::read_to_string("/proc/swaps").unwrap_or_default();
        let holds = |path: &Path| place_below(path).is_some_and(|device| self.is_beneath(&device));
        self.problems(node, &swaps, own_files, holds)
    }

    /// Whether the block device with this directory in sysfs is one of the volumes, a partition of one, or stacked on
    /// one.
    fn is_beneath(&self, device: &Path) -> bool {
        let device = fs::canonicalize(device).unwrap_or_default();
        let mut names = self
            .devices
            .iter()
            .filter_map(|path| Path::new(path).file_name());
        let mut lower = entries(&device.join("slaves"));
        names.any(|name| device.iter().any(|part| part == name))
            || lower.any(|lower| self.is_beneath(&lower))
    }

    /// `swaps` is the text of `/proc/swaps`, and `holds` says whether a path is stored on one of the mapped volumes.
    fn problems(
        &self,
        node: &str,
        swaps: &str,
        own_files: &[&Path],
        holds: impl Fn(&Path) -> bool,
    ) -> Vec<Problem> {
        let name = &self.resource;
        let problem = |what: String, why: &str, step: String| {
            let what = format!("{name} is mapped on {node}, and {what}");
            let problem = Problem::new(Code::StorageUnsafe, what);
            problem.about(name).why(why).steps([step])
        };
        let deadlock = "the daemon may wait for a request that only it can serve";
        let mut problems = Vec::new();
        for line in swaps.lines().skip(1) {
            let path = line
                .split_whitespace()
                .next()
                .unwrap_or_default()
                .replace("\\040", " ");
            if holds(Path::new(&path)) {
                let step = format!("on {node}: swapoff {}", quoted(&path));
                problems.push(problem(
                    format!("holds the swap area {path}"),
                    deadlock,
                    step,
                ));
            }
        }
        for path in own_files.iter().filter(|path| holds(path)) {
            let what = format!("holds twinblk's own {}", path.display());
            problems.push(problem(
                what,
                deadlock,
                "move it to local storage".to_owned(),
            ));
        }
        if self.blocks_failover {
            let why = "if this host fails, the other one cannot map it";
            let step = format!("twinadm set {name}.forward false --restart");
            problems.push(problem("has forward = true".to_owned(), why, step));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    #[test]
    fn swap_and_own_files_on_a_mapped_volume_are_reported_through_any_layer() {
        let dir = TestDir::new("mapped");
        for device in ["nbd1/nbd1p2", "dm-0/slaves/nbd1", "dm-1/slaves/nbd10"] {
            fs::create_dir_all(dir.join(device)).unwrap();
        }
        let mapped = Mapped {
            resource: "files".to_owned(),
            devices: vec!["/dev/nbd1".to_owned()],
            blocks_failover: true,
        };
        let swaps = "Filename Type\nnbd1/nbd1p2 partition\ndm-1 partition\n";
        let holds = |path: &Path| mapped.is_beneath(&dir.join(path));
        let found = mapped.problems("a", swaps, &["dm-0", "dm-1"].map(Path::new), holds);
        let expected = [
            "holds the swap area nbd1/nbd1p2",
            "holds twinblk's own dm-0",
            "has forward = true",
        ];
        assert_eq!(
            Vec::from_iter(found.into_iter().map(|problem| problem.what)),
            expected.map(|what| format!("files is mapped on a, and {what}"))
        );
    }
}
