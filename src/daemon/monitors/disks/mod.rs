//! Finds the dead and slow disks of this host, also while no guest uses them.
//!
//! The Secondary's disk of an archive may get no request for months, and its death would show only at a failover.
//! `hardware.rs` probes and measures, `policy::disk_health` judges, and `text.rs` words the warnings. The peer's
//! `status` repeats them.
//!
//! This file keeps the list of watched disks: data, metadata, and the disk of the state directory. Time is divided into
//! windows. At the end of each, the disks are grouped by their backing (the physical disks below them), their latencies
//! are judged, and new probes (small test reads) are started. A disk counts as slow by comparison with its own past and
//! with its counterpart on the peer.
//!
//! Results are published on the *board*, the daemon's shared state. The parameter `step` of the closures that do so is
//! the locked board.

mod hardware;
mod text;

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use replicator::io::probe::DiskProbe;
use replicator::types::disk_meter::RequestKind;
use replicator::types::{DiskState, Instant, VolumeId};
use twinblk_api::DiskSpeed;
use twinblk_host::disk_load::Backing;
use twinblk_host::rpc;
use twinblk_host::voter_store::STORE_FILE;
use twinblk_policy::disk_health::{DiskDiagnosis, DiskHealth, Past, WINDOW};

use self::hardware::Hardware;
use super::scheduler::{Monitor, Node};
use crate::state::board::{Publisher, subject};
use crate::state::disks::DiskReport;
use crate::state::guest_state::is_heard;
use twinblk_os::state_file::{Format, Kind};
use twinblk_os::stored::Stored;

/// The hardware below the disks is looked up again after so many passes.
const LOOKUP_PASSES: u64 = 12;

/// What a disk holds, with the name of its resource. The peer's disk with the same part is its *twin*.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Volume(String, VolumeId),
    Metadata(String),
    /// The state directory, which holds the voter store: the file with this node's failover votes.
    System,
}

impl Part {
    /// The fields `resource` and `disk` of a [`DiskSpeed`].
    fn labels(&self) -> (Option<&str>, String) {
        match self {
            Self::Volume(resource, volume) => (Some(resource), volume.0.to_string()),
            Self::Metadata(resource) => (Some(resource), "metadata".to_owned()),
            Self::System => (None, "system".to_owned()),
        }
    }

    /// The service time of the twin for this `kind` of request, from the peer's `speeds`. If the twin has no figure for
    /// that kind, as a Secondary has none for reads, its slowest kind is used instead.
    fn twin_in(&self, speeds: &[DiskSpeed], kind: RequestKind) -> Option<Duration> {
        let (resource, disk) = self.labels();
        let of_twin = speeds
            .iter()
            .filter(|speed| speed.resource.as_deref() == resource && speed.disk == disk);
        let times = of_twin.filter_map(|speed| {
            let time = Duration::try_from_secs_f64(speed.service_seconds.max(speed.usual_seconds));
            Some((speed.op == kind.word(), time.ok()?))
        });
        // `true` sorts last, so a figure of the same kind wins over any other.
        times.max().map(|(_, time)| time)
    }
}

/// A disk that is in use.
struct Watched {
    part: Part,
    path: PathBuf,
    probe: DiskProbe,
    /// Whether the configuration key `probe` allows test reads of this disk.
    is_probed: bool,
    probed_at: Instant,
    backing: Backing,
    health: DiskHealth,
}

/// All disks that this daemon watches.
#[derive(Default)]
pub(crate) struct Disks {
    watched: Vec<Watched>,
    hardware: BTreeMap<Backing, Hardware>,
    /// The path of the voter store, and the probe for its disk.
    system: Option<(PathBuf, DiskProbe)>,
    /// The usual latencies of each disk that has been slow since the boot. They are stored, so that after a restart or
    /// an attach its slowness is not learnt as normal.
    pasts: Option<Stored<BTreeMap<PathBuf, Past>>>,
    passes: u64,
    due: Instant,
}

impl Disks {
    /// Ends a window if that is due, and begins the next probes without waiting for them.
    pub(crate) fn check(&mut self, node: &Node) -> Option<Arc<DiskReport>> {
        if clock::now() < self.due {
            return None;
        }
        self.due = clock::now().plus(WINDOW);
        self.passes += 1;
        self.update_list(node);
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for disk in &mut self.watched {
            groups.entry(disk.backing.clone()).or_default().push(disk);
        }
        self.hardware
            .retain(|backing, hardware| groups.contains_key(backing) || hardware.is_probing());
        let of_peer = LazyCell::new(|| speeds_of_peer(node).unwrap_or_default());
        for (backing, mut disks) in groups {
            let work = backing.work();
            let hardware = self.hardware.entry(backing).or_default();
            hardware.check(work, &mut disks, |part, kind| part.twin_in(&of_peer, kind));
        }
        for disk in &self.watched {
            if let (Some(DiskDiagnosis::Slow(_)), Some(pasts)) =
                (disk.health.verdict(), &self.pasts)
            {
                // The next pass repeats a write that fails.
                pasts
                    .update(|all| all.insert(disk.path.clone(), disk.health.past))
                    .ok();
            }
        }
        Some(Arc::new(text::report(&node.daemon, &self.watched)))
    }

    /// Rebuilds `watched` from the attached disks and the state directory. A disk keeps its measurements while its path
    /// leads to the same device.
    fn update_list(&mut self, node: &Node) {
        let daemon = &node.daemon;
        let pasts = self.pasts.get_or_insert_with(|| {
            let file = Kind::volatile(Format::JSON).at(daemon.run_dir(), "slow-disks");
            Stored::open(file, BTreeMap::new)
        });
        let store = daemon.state_dir().join(STORE_FILE);
        if self.system.as_ref().is_none_or(|(path, _)| *path != store) {
            self.system = DiskProbe::at(store.clone()).map(|probe| (store, probe));
        }
        let system = self
            .system
            .clone()
            .map(|(path, probe)| (Part::System, path, probe));
        let mut earlier =
            BTreeMap::from_iter(self.watched.drain(..).map(|disk| (disk.path.clone(), disk)));
        for (part, path, probe) in attached(node).into_iter().chain(system) {
            let is_probed = daemon.allows_probes(part.labels().0);
            let known = earlier
                .remove(&path)
                .filter(|disk| disk.probe.number == probe.number);
            let disk = match known {
                Some(mut disk) if disk.is_probed == is_probed => {
                    if self.passes.is_multiple_of(LOOKUP_PASSES) {
                        disk.backing = Backing::of(probe.number.device());
                    }
                    Watched {
                        part,
                        probe,
                        ..disk
                    }
                }
                _ => {
                    let mut health = DiskHealth::default();
                    let past = known.map(|disk| disk.health.past);
                    health.past = past
                        .or_else(|| pasts.get().get(&path).copied())
                        .unwrap_or_default();
                    let (backing, probed_at) = (Backing::of(probe.number.device()), Instant::ZERO);
                    Watched {
                        part,
                        path,
                        probe,
                        is_probed,
                        probed_at,
                        backing,
                        health,
                    }
                }
            };
            self.watched.push(disk);
        }
    }
}

/// The data and metadata disks of the attached replicas. A failed replica is left out, since it is reported already.
fn attached(node: &Node) -> Vec<(Part, PathBuf, DiskProbe)> {
    let (here, mut all) = (node.daemon.node(), Vec::new());
    for resource in node.daemon.resources().all() {
        let probes = node.daemon.read(|board| {
            let known = board.known(resource.id());
            let shard = known.shard.as_ref()?;
            let is_used = shard.devices.is_some() && shard.engine.disk != DiskState::Failed;
            is_used.then(|| known.tally.disk_probes.clone())
        });
        all.extend(probes.into_iter().flatten().filter_map(|(volume, probe)| {
            let name = resource.name.clone();
            // The probe without a volume is that of the metadata disk.
            let Some(id) = volume else {
                return Some((Part::Metadata(name), resource.meta(here).path, probe));
            };
            let volume = resource.volumes.iter().find(|volume| volume.id == id)?;
            let path = volume.replica(here).disk.clone();
            Some((Part::Volume(name, id), path, probe))
        }));
    }
    all
}

/// The disk latencies in the peer's status, if it answers.
fn speeds_of_peer(node: &Node) -> Option<Vec<DiskSpeed>> {
    let peer = node.daemon.node().is_data().then(|| node.daemon.peer());
    let peer = peer.filter(|peer| node.daemon.read(|board| is_heard(board, *peer)))?;
    Some(node.peers.query(peer, rpc::status(None)).ok()?.disks)
}

/// Publishes the health of a data node's disks.
pub(crate) struct DiskMonitor {
    publisher: Publisher<subject::Disks>,
    disks: Disks,
}

impl DiskMonitor {
    pub(crate) fn new(publisher: Publisher<subject::Disks>) -> Self {
        Self {
            publisher,
            disks: Disks::default(),
        }
    }
}

impl Monitor for DiskMonitor {
    fn interval(&self) -> Duration {
        self.disks.due.since(clock::now())
    }

    fn run(&mut self, node: &Node) {
        if let Some(report) = self.disks.check(node) {
            self.publisher.set(|step| step.disks(), Some(report));
        }
    }
}
