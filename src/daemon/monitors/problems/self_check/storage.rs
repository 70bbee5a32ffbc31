//! Reports storage that was made unsafe after its replica was attached, as by `lvchange -Zn` or a loop mount.
//!
//! LVM and ZFS may hang, so a thread asks them, and the other checks go on meanwhile.
//!
//! A replica is *unsound* if its content can change behind twinblk's back: through a *direct writer*, a guest or loop
//! device that has the backing disk open, or through an LVM snapshot merge that is postponed to the next activation.

use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::Instant;
use twinblk_api::text::quoted;
use twinblk_api::{Code, Problem, Severity};
use twinblk_host::disk_users::{guest_or_loop, release_advice};
use twinblk_host::storage_hazards::{Hazard, Inspection};

use super::direct_writes::DirectWrites;
use super::mapped::Mapped;
use crate::state::daemon::Daemon;
use twinblk_os::threads::{STACK_LEN, spawn_named};

/// `lvs` reads the label of every disk, so it does not run more often.
const INTERVAL: Duration = Duration::from_secs(60);
/// How often `lvs` runs if a disk has probes switched off so that it can spin down, unless the storage changes or has a
/// problem.
const INTERVAL_UNPROBED: Duration = Duration::from_secs(24 * 3600);

/// The storage that a node uses.
#[derive(Clone, Default, PartialEq, Eq)]
struct Storage {
    node: String,
    state_dir: PathBuf,
    /// The data and metadata disks that are attached, each with the name of its resource.
    disks: Vec<(String, PathBuf)>,
    mapped: Vec<Mapped>,
}

/// Inspects the storage periodically, and whenever a disk is attached or detached. `inspected` is the storage of the
/// newest inspection, and `found` the problems of the last finished one.
#[derive(Default)]
pub(super) struct StorageCheck {
    inspected: Storage,
    due: Option<Instant>,
    lvm_due: Instant,
    running: Option<JoinHandle<Findings>>,
    found: Vec<Problem>,
    unsound: Vec<String>,
}

/// The result of one inspection.
struct Findings {
    problems: Vec<Problem>,
    /// The resources that have a direct writer.
    written: Vec<String>,
    /// The resources with a direct writer or a postponed merge.
    unsound: Vec<String>,
}

impl StorageCheck {
    /// The resources whose replicas the last inspection has found unsound; each only once.
    pub(super) fn take_unsound(&mut self) -> Vec<String> {
        std::mem::take(&mut self.unsound)
    }

    /// Starts an inspection if one is due, and returns the problems of the last one that has ended.
    pub(super) fn check(
        &mut self,
        daemon: &Daemon,
        direct_writes: &mut DirectWrites,
    ) -> Vec<Problem> {
        // On an arbitrator the only hazard is a state directory on ZFS with `sync=disabled`. It may serve hundreds of
        // clusters, so start no threads if ZFS is not loaded.
        if !daemon.node().is_data() && !Path::new("/sys/module/zfs").exists() {
            return Vec::new();
        }
        let finished = self.running.take_if(|thread| thread.is_finished());
        if let Some(Ok(findings)) = finished.map(JoinHandle::join) {
            (self.found, self.unsound) = (findings.problems, findings.unsound);
            direct_writes.note_open(findings.written);
        }
        let (storage, now) = (Storage::in_use(daemon), clock::now());
        if self.running.is_none() && (storage != self.inspected || Some(now) >= self.due) {
            let asks_lvm = storage
                .disks
                .iter()
                .all(|(name, _)| daemon.allows_probes(Some(name)))
                || storage != self.inspected
                || !self.found.is_empty()
                || now >= self.lvm_due;
            if asks_lvm {
                self.lvm_due = now.plus(INTERVAL_UNPROBED);
            }
            (self.inspected, self.due) = (storage.clone(), Some(now.plus(INTERVAL)));
            self.running = spawn_named("storage-check", STACK_LEN, move || {
                storage.inspect(asks_lvm)
            })
            .ok();
        }
        self.found.clone()
    }
}

impl Storage {
    fn in_use(daemon: &Daemon) -> Self {
        let mut disks = Vec::new();
        for resource in daemon.resources().all() {
            if daemon.read(|board| board.known(resource.id()).is_attached()) {
                let paths = resource.replica_paths(daemon.node());
                disks.extend(paths.map(|path| (resource.name.clone(), path.to_path_buf())));
            }
        }
        Self {
            node: daemon.name().to_owned(),
            state_dir: daemon.state_dir().to_owned(),
            disks,
            mapped: Mapped::all(daemon),
        }
    }

    /// Checks the state directory, each disk and each mapped device. May block. LVM is skipped unless `asks_lvm`.
    fn inspect(&self, asks_lvm: bool) -> Findings {
        let mut unsound = Vec::new();
        let mut inspection = Inspection::default();
        // The state directory holds the failover votes, which must be durable. It belongs to no single resource, hence
        // "all".
        let of_votes = inspection.of_zfs(&self.state_dir);
        let mut found =
            Vec::from_iter(of_votes.map(|hazard| self.problem("all", &self.state_dir, hazard)));
        for (name, disk) in &self.disks {
            let of_lvm = asks_lvm.then(|| inspection.of_lvm(disk));
            for hazard in of_lvm.into_iter().flatten().chain(inspection.of_zfs(disk)) {
                if matches!(hazard, Hazard::MergePostponed(_)) {
                    unsound.push(name.clone());
                }
                found.push(self.problem(name, disk, hazard).about(name));
            }
        }
        let writers = self.direct_writers();
        let written = Vec::from_iter(writers.iter().filter_map(|it| it.resource.clone()));
        found.extend(writers);
        let disks = self.disks.iter().map(|(_, disk)| disk.as_path());
        let own_files = Vec::from_iter(disks.chain([self.state_dir.as_path()]));
        for mapped in &self.mapped {
            found.extend(mapped.inspect(&self.node, &own_files));
        }
        unsound.extend(written.clone());
        Findings {
            problems: found,
            written,
            unsound,
        }
    }

    /// Reports each resource with a backing disk that a guest or loop device has open for writing. An attach refuses
    /// such a disk, but no lock keeps out a writer that comes later.
    fn direct_writers(&self) -> Vec<Problem> {
        let (mut unreported, mut problems) = (self.disks.clone(), Vec::new());
        while !unreported.is_empty()
            && let paths = Vec::from_iter(unreported.iter().map(|(_, disk)| disk.clone()))
            && let Some((path, writer)) = guest_or_loop(&paths)
            && let Some((name, _)) = self.disks.iter().find(|(_, disk)| *disk == path)
        {
            let (node, shown) = (&self.node, path.display());
            let what = format!("{name}: {writer} has {shown} open for writing on {node}");
            problems.push(Problem::new(Code::StorageUnsafe, what)
                .about(name)
                .why("its writes are not replicated, so the replicas may differ although both are UpToDate")
                .steps([format!("on {node}: {}", release_advice(&writer)), format!("then: twinadm verify {name}")]));
            unreported.retain(|(other, disk)| other != name && *disk != path);
        }
        problems
    }

    fn problem(&self, resource: &str, path: &Path, hazard: Hazard) -> Problem {
        let (node, path) = (&self.node, path.display());
        let problem =
            |what: String| Problem::new(Code::StorageUnsafe, format!("{path} on {node} {what}"));
        match hazard {
            Hazard::PoolNotZeroing(pool) => problem(format!("is in the thin pool {pool}, which does not zero new chunks"))
                .why("guests can read other volumes' old data in place of zeroes")
                .steps([format!("on {node}: lvchange -Zy {pool}"), format!("then: twinadm verify {resource}")]),
            Hazard::MergePostponed(snapshot) => problem(format!("has a postponed merge of the snapshot {snapshot}"))
                .why("at its next activation, as at a reboot, this replica loses all writes since that snapshot")
                .steps([format!("before that, while the other replica is up to date, on {node}: twinadm replace-disk {resource} --pool {} --yes", snapshot.group)]),
            Hazard::SyncDisabled(dataset) => problem(format!("is on the ZFS dataset {dataset}, which has sync=disabled"))
                .why("a power cut loses data that was reported as durable")
                .steps([format!("on {node}: zfs set sync=standard {}", quoted(&dataset))]),
            // An arbitrator in a container has no way to ask its host's ZFS, so this raises no alarm.
            Hazard::Unknown(cause) => Problem {
                severity: Severity::Note,
                ..problem(format!("cannot be checked for unsafe settings: {cause}"))
                    .steps(["check them yourself: /usr/share/doc/twinblk/storage.md, \"Unsafe storage\""])
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use test_common::TestDir;

    use super::*;

    #[test]
    fn every_resource_with_a_direct_writer_is_reported() {
        let dir = TestDir::new("writers");
        let disks = ["web", "idle", "db"].map(|name| (name.to_owned(), dir.join(name)));
        for (_, disk) in &disks {
            std::fs::write(disk, "").unwrap();
        }
        // A shell under QEMU's name has two of the three disks open.
        let program = dir.join("qemu-system-x86");
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        let mut guest = Command::new(program)
            .args(["-c", "exec 3<>\"$0\" 4<>\"$1\"; echo; read end"])
            .args([&disks[0].1, &disks[2].1])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        guest.stdout.take().unwrap().read_exact(&mut [0]).unwrap();

        let storage = Storage {
            disks: disks.into(),
            ..Storage::default()
        };
        let mut written = storage.inspect(false).written;
        guest.wait().unwrap();
        written.sort();
        assert_eq!(written, ["db", "web"]);
    }
}
