//! Probes and measures the volumes that share the same physical disks, to find dead or slow hardware.
//!
//! A probe is a small test read. The disk monitor calls `check` at the end of each measuring window. That turns the
//! window's request latencies into speeds, allowing for the load from other volumes on the same hardware, and starts a
//! round of probes. A disk's twin is its counterpart on the peer, with whose speed it is compared.
//!
//! A hundred probes at once would keep a hard disk busy for a second, and push a slow one over its timeout. So one
//! thread probes its volumes in turn, within a budget of time. While a volume is dead, each probe gets a thread of its
//! own, so that the others are still tested. A volume that hangs keeps one thread.

use std::path::PathBuf;
use std::thread::JoinHandle;
use std::time::Duration;

use nix::errno::Errno;
use replicator::io::clock;
use replicator::io::probe::DiskProbe;
use replicator::types::Instant;
use replicator::types::disk_meter::RequestKind;

use super::{Part, Watched};
use twinblk_os::threads::{STACK_LEN, spawn_named};

/// A round begins no further probe after this time, which is 0.4 % of a window.
const ROUND_BUDGET: Duration = Duration::from_millis(20);
/// A round probes a quarter of the volumes, but at least four. This constant is both the divisor and that minimum.
const ROUND_PART: usize = 4;
/// At this request latency, guest I/O already shows that the disk is slow, and a probe would only add to the load.
const STRAINED: Duration = Duration::from_secs(1);
/// A round that has run for this long counts as hung, and the next one may begin beside it.
const ROUND_STUCK: Duration = Duration::from_secs(14);

type Results = Vec<(PathBuf, Result<(), Errno>)>;

/// The measuring state of one set of physical disks.
#[derive(Default)]
pub(super) struct Hardware {
    /// The start of the current window, and the kernel's counter of I/O work on this hardware at that time.
    window_start: Option<(Instant, u64)>,
    /// The probe threads that have not been collected yet, each with its start time.
    rounds: Vec<(Instant, JoinHandle<Results>)>,
}

impl Hardware {
    pub(super) fn is_probing(&self) -> bool {
        self.rounds.iter().any(|(_, round)| !round.is_finished())
    }

    /// Ends the current window of `disks`, and begins a round of probes. `work` is the kernel's counter of all I/O work
    /// on this hardware, and `twin` gives the service time of a disk's twin.
    pub(super) fn check(
        &mut self,
        work: u64,
        disks: &mut [&mut Watched],
        twin: impl Fn(&Part, RequestKind) -> Option<Duration>,
    ) {
        let now = clock::now();
        self.end_round(now, disks);
        let (since, work_before) = self
            .window_start
            .replace((now, work))
            .unwrap_or((now, work));
        let windows = Vec::from_iter(disks.iter().map(|disk| disk.probe.take_window(now)));
        let total = work
            .saturating_sub(work_before)
            .max(windows.iter().map(|window| window.work).sum());
        let speeds = Vec::from_iter(windows.iter().map(|window| {
            // The load that other volumes and programs put on the same hardware, per second.
            let foreign_rate =
                (total - window.work) as f64 / now.since(since).as_secs_f64().max(1.0);
            RequestKind::ALL.map(|kind| window.speed(kind, foreign_rate))
        }));
        // Volumes that were not probed in this window get the fastest probe result of the same hardware.
        let probes = speeds
            .iter()
            .filter_map(|speeds| speeds[RequestKind::Probe as usize]);
        let best = probes.min_by_key(|speed| speed.service);
        for ((disk, window), mut speeds) in disks.iter_mut().zip(&windows).zip(speeds) {
            let probe = &mut speeds[RequestKind::Probe as usize];
            *probe = probe.or(best.filter(|_| disk.is_probed));
            let twin = |kind| twin(&disk.part, kind);
            disk.health.note_window(speeds, window.is_silent(), twin);
        }
        if self
            .rounds
            .iter()
            .all(|(round_start, _)| now.since(*round_start) >= ROUND_STUCK)
        {
            let is_strained = windows
                .iter()
                .any(|window| window.latency_max() >= STRAINED);
            self.begin_round(disks, is_strained);
        }
    }

    /// Collects the finished rounds, and records each probe's result in its disk's health.
    fn end_round(&mut self, now: Instant, disks: &mut [&mut Watched]) {
        let ended = self.rounds.extract_if(.., |(_, round)| round.is_finished());
        for (path, result) in ended.flat_map(|(_, round)| round.join().unwrap_or_default()) {
            let Some(disk) = disks
                .iter_mut()
                .find(|disk| disk.is_probed && disk.path == path)
            else {
                continue;
            };
            disk.probed_at = now;
            match result {
                // These errors come from the path, permissions or resource limits, and say nothing about the disk.
                Err(
                    Errno::ENOENT
                    | Errno::EACCES
                    | Errno::EMFILE
                    | Errno::ENFILE
                    | Errno::ENOMEM
                    | Errno::EINVAL,
                ) => {}
                _ => disk.health.note_probe(result.map_err(|errno| errno as i32)),
            }
        }
    }

    /// Starts probes for all disks whose probes have failed, and unless `is_strained` for those probed longest ago.
    fn begin_round(&mut self, disks: &mut [&mut Watched], is_strained: bool) {
        disks.sort_by_key(|disk| disk.probed_at);
        let probed = disks
            .iter()
            .filter(|disk| disk.is_probed && !disk.probe.is_running());
        let (failed, mut others): (Vec<_>, Vec<_>) =
            probed.partition(|disk| disk.health.has_failed_probes());
        others.truncate(if is_strained {
            0
        } else {
            ROUND_PART.max(disks.len().div_ceil(ROUND_PART))
        });
        let due = failed.iter().chain(&others);
        let due = Vec::from_iter(due.map(|disk| (disk.path.clone(), disk.probe.clone())));
        // Healthy hardware gets one thread for all probes. Otherwise each probe gets its own.
        let is_healthy = failed.is_empty() && self.rounds.is_empty();
        let probes_per_thread = if is_healthy { usize::MAX } else { 1 };
        for due in due.chunks(probes_per_thread).map(<[_]>::to_vec) {
            let round = spawn_named("disk-probe", STACK_LEN, move || run_round(due));
            self.rounds.extend(round.map(|round| (clock::now(), round)));
        }
    }
}

fn run_round(due: Vec<(PathBuf, DiskProbe)>) -> Results {
    let (round_start, mut results) = (clock::now(), Vec::new());
    for (path, probe) in due {
        results.push((path, probe.run()));
        if clock::now().since(round_start) > ROUND_BUDGET {
            break;
        }
    }
    results
}
