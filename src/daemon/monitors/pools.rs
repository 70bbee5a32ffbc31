//! Watches the space of the pools that hold this host's replicas, and publishes it for `status`.
//!
//! A filesystem or LVM may hang. So the disks of each directory, such as `/srv/images` or `/dev/vg0`, are a *source*
//! that a thread of its own reads. The pools of a source that does not answer are unknown, and the others stay fresh.
//!
//! Results are published on the *board*, the daemon's shared state. The parameter `step` of the closures that do so is
//! the locked board.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};
use std::sync::mpsc::Receiver;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::Instant;
use twinblk_api::{Code, PoolKind, PoolStatus};
use twinblk_host::pools;
use twinblk_host::wait::{Answer, Deadline, Timeout, Wait};
use twinblk_os::threads::in_pool;
use twinblk_policy::pool_space::PoolWatch;

use super::scheduler::{Monitor, Node};
use crate::state::board::{BoardState, Publisher, subject};
use crate::state::daemon::Daemon;

const INTERVAL: Duration = Duration::from_secs(10);

/// `lvs` reads the label of every disk, so it runs less often, unless a fast writer could fill a pool in between.
const LVM_INTERVAL: Duration = Duration::from_secs(60);
const FAST_WRITER_BYTES: u64 = 64 << 30;

/// How often `lvs` runs if a disk has probes switched off so that it can spin down, unless a pool is at risk.
const LVM_INTERVAL_UNPROBED: Duration = Duration::from_secs(24 * 3600);

pub(crate) struct PoolMonitor {
    publisher: Publisher<subject::Pools>,
    sources: BTreeMap<PathBuf, Source>,
    /// By the name of the pool.
    watches: BTreeMap<String, PoolWatch>,
    /// How many resources were attached at the last pass; `None` before the first.
    attached: Option<usize>,
}

/// The disks of one directory, and their pools as they were last read.
#[derive(Default)]
struct Source {
    disks: Vec<PathBuf>,
    pools: Vec<PoolStatus>,
    /// When the newest reading began, and when that of `pools` did.
    asked_at: Instant,
    read_at: Instant,
    running: Option<Receiver<Vec<PoolStatus>>>,
}

impl Source {
    /// The time between two readings.
    fn interval(&self, allows_probes: bool) -> Duration {
        let is_at_risk = |pool: &PoolStatus| pool.is_overcommitted() || pool.why_unknown.is_some();
        let is_urgent = |pool: &PoolStatus| {
            pool.kind != PoolKind::VolumeGroup
                && is_at_risk(pool)
                && pool.free_bytes < Some(FAST_WRITER_BYTES)
        };
        let needs_lvm = self
            .pools
            .iter()
            .any(|pool| pool.kind != PoolKind::Filesystem);
        if !needs_lvm || self.pools.iter().any(is_urgent) {
            INTERVAL
        } else if allows_probes || self.pools.iter().any(is_at_risk) {
            LVM_INTERVAL
        } else {
            LVM_INTERVAL_UNPROBED
        }
    }

    fn start(&mut self, disks: Vec<PathBuf>, now: Instant) {
        (self.disks, self.asked_at) = (disks.clone(), now);
        // If the thread does not start, its channel closes, which `collect` reports.
        self.running = in_pool("pool-read", 1, [move || pools::read(&disks)]).pop();
    }

    /// Takes the result of the running reading, if it comes within `time`.
    fn collect(&mut self, directory: &Path, time: Duration, now: Instant) {
        let Some(answer) = (self.running.as_ref()).map(|running| Wait::new(time).recv(running))
        else {
            return;
        };
        if !answer.is_timeout() {
            self.running = None;
        }
        if let Answer::Known(pools) = answer {
            (self.pools, self.read_at) = (pools, self.asked_at);
        } else if self.running.is_none() || now.since(self.asked_at) >= Timeout::Cluster.get() {
            if self.pools.is_empty() {
                let name = directory.to_string_lossy();
                self.pools.push(PoolStatus::new(name, PoolKind::Filesystem));
            }
            for pool in &mut self.pools {
                *pool = PoolStatus::unknown(&pool.name, pool.kind, "it does not answer");
            }
        }
    }
}

fn attached(board: &BoardState) -> usize {
    let resources = board.resources.values();
    resources.filter(|known| known.is_attached()).count()
}

/// Whether a disk has failed, by its probes or because its attach is being retried. That is reported as a problem of
/// its own, and explains a pool that cannot be read.
fn has_failed_disk(board: &BoardState) -> bool {
    board.disks.iter().any(|disks| !disks.dead.is_empty())
        || board.resources.values().any(|known| known.retried)
}

/// Each pool once, with the time of its reading. Several directories may be on one filesystem. Their *promised* bytes,
/// the space that their images may still allocate, are then added up. A pool that one source cannot read is unknown.
fn merged<'a>(
    sources: impl Iterator<Item = &'a Source>,
) -> BTreeMap<String, (PoolStatus, Instant)> {
    let mut merged = BTreeMap::new();
    for (pool, at) in
        sources.flat_map(|source| source.pools.iter().map(|pool| (pool, source.read_at)))
    {
        match merged.entry(pool.name.clone()) {
            Entry::Vacant(entry) => _ = entry.insert((pool.clone(), at)),
            Entry::Occupied(mut entry) if pool.why_unknown.is_some() => {
                entry.get_mut().0 = pool.clone()
            }
            Entry::Occupied(entry) if pool.kind == PoolKind::Filesystem => {
                let promised = &mut entry.into_mut().0.promised_bytes;
                *promised = promised
                    .zip(pool.promised_bytes)
                    .map(|(sum, more)| sum.saturating_add(more));
            }
            Entry::Occupied(_) => {}
        }
    }
    merged
}

impl PoolMonitor {
    pub(crate) fn new(publisher: Publisher<subject::Pools>) -> Self {
        Self {
            publisher,
            sources: BTreeMap::new(),
            watches: BTreeMap::new(),
            attached: None,
        }
    }

    /// Reads the sources that are due, and waits briefly for them. `has_new_disks` makes those due that had no pool.
    fn read(&mut self, daemon: &Daemon, has_new_disks: bool) {
        let (resources, now) = (daemon.resources().all(), clock::now());
        let mut wanted = BTreeMap::<PathBuf, Vec<PathBuf>>::new();
        for disk in resources
            .iter()
            .flat_map(|own| own.data_disks(daemon.node()))
        {
            let directory = disk.parent().unwrap_or(disk).to_owned();
            wanted.entry(directory).or_default().push(disk.clone());
        }
        self.sources
            .retain(|directory, _| wanted.contains_key(directory));
        let allows_probes = resources
            .iter()
            .all(|resource| daemon.allows_probes(Some(&resource.name)));
        for (directory, disks) in wanted {
            let source = self.sources.entry(directory).or_default();
            let is_due = source.disks != disks
                || has_new_disks && source.pools.is_empty()
                || now.since(source.asked_at) >= source.interval(allows_probes);
            if is_due && source.running.is_none() {
                source.start(disks, now);
            }
        }
        let end = Deadline::after(Timeout::Brief);
        for (directory, source) in &mut self.sources {
            source.collect(directory, end.left(), now);
        }
    }
}

impl Monitor for PoolMonitor {
    fn interval(&self) -> Duration {
        INTERVAL
    }

    fn has_news(&self, _: &Daemon, board: &BoardState) -> bool {
        self.attached != Some(attached(board))
    }

    fn run(&mut self, node: &Node) {
        let daemon = &node.daemon;
        let before = self.attached.replace(daemon.read(attached));
        self.read(daemon, before != self.attached);
        let merged = merged(self.sources.values());
        self.watches.retain(|name, _| merged.contains_key(name));
        let is_explained = daemon.read(has_failed_disk);
        let assessed = merged.into_iter().map(|(name, (mut pool, read_at))| {
            daemon.name().clone_into(&mut pool.node);
            let watch = self.watches.entry(name).or_default();
            // Sets the pool's `problem`, if it has one.
            watch.assess(&mut pool, read_at, clock::now());
            pool.problem
                .take_if(|id| is_explained && *id == Code::PoolUnknown);
            pool
        });
        let assessed = Vec::from_iter(assessed);
        self.publisher.set(|step| step.pools(), assessed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;

    fn source(name: &str, kind: PoolKind, promised: u64) -> Source {
        let pool = PoolStatus {
            size_bytes: Some(100),
            free_bytes: Some(50),
            promised_bytes: Some(promised),
            ..PoolStatus::new(name, kind)
        };
        Source {
            pools: vec![pool],
            ..Source::default()
        }
    }

    #[test]
    fn a_source_that_hangs_is_unknown_until_it_answers() {
        let mut source = source("/srv", PoolKind::Filesystem, 1);
        let (known, (sender, receiver)) = (source.pools.clone(), sync_channel(1));
        source.running = Some(receiver);
        let collect = |source: &mut Source, seconds| {
            let now = Instant::ZERO.plus(Duration::from_secs(seconds));
            source.collect(Path::new("/srv/images"), Duration::ZERO, now);
            (source.pools[0].free_bytes, source.running.is_some())
        };
        assert_eq!(collect(&mut source, 1), (Some(50), true));
        assert_eq!(collect(&mut source, 600), (None, true));
        sender.send(known).unwrap();
        assert_eq!(collect(&mut source, 610), (Some(50), false));
    }

    #[test]
    fn a_pool_below_two_directories_is_told_once() {
        let promised = |kind| {
            let sources = [source("pool", kind, 30), source("pool", kind, 30)];
            Vec::from_iter(
                merged(sources.iter())
                    .into_values()
                    .map(|(pool, _)| pool.promised_bytes),
            )
        };
        assert_eq!(promised(PoolKind::Filesystem), [Some(60)]);
        assert_eq!(promised(PoolKind::ThinPool), [Some(30)]);
    }

    #[test]
    fn lvm_is_asked_often_only_about_a_pool_that_can_fill() {
        let thin = |promised| source("vg0/thin", PoolKind::ThinPool, promised);
        assert_eq!(thin(10).interval(true), LVM_INTERVAL);
        assert_eq!(thin(10).interval(false), LVM_INTERVAL_UNPROBED);
        assert_eq!(thin(90).interval(false), INTERVAL);
    }
}
