//! Decides whether the local disk of a replica is dead or slow. The daemon passes in the measurements of each *window*
//! of five seconds, and the results of *probes*, its own test reads.
//!
//! *Latency* is the time from the submission of a request to its completion. *Service time* is the latency divided by
//! the work that the disk has completed meanwhile, so it does not depend on the queue depth. A disk's *twin* is the
//! peer's disk, and its *past* is its own long-term mean.
//!
//! A hard disk that mirrors an SSD is slower than its twin, and both are slower under load than at night. Neither is a
//! fault. So a disk is slow only if its service time is high in absolute terms, against its own past, and against its
//! twin.
//!
//! The diagnosis only causes a warning: no replica is given up because of it.

#[cfg(test)]
mod tests;

use core::time::Duration;

use replicator::types::disk_meter::{RequestKind, Speed};
use serde::{Deserialize, Serialize};

/// Length of a window.
pub const WINDOW: Duration = Duration::from_secs(5);

/// Guests hardly notice a lower latency.
const LATENCY_MIN: Duration = Duration::from_millis(100);
/// A healthy hard disk serves a random request faster.
const SERVICE_MIN: Duration = Duration::from_millis(20);
/// A slow disk takes at least this many times its usual service time.
const PAST_FACTOR: u32 = 10;
/// A slow disk takes at least this many times the service time of its twin.
const TWIN_FACTOR: u32 = 20;
/// No higher service time counts as usual, so a disk cannot become slow unnoticed by small steps.
const USUAL_MAX: Duration = Duration::from_millis(25);
/// A twin that is not known counts as a hard disk.
const TWIN_UNKNOWN: Duration = Duration::from_millis(10);
/// The past is a mean over about a day.
const PAST_WINDOWS: u32 = 17_280;

/// Number of slow windows, net of good ones, at which a disk is reported as slow.
const SLOW_WINDOWS: u32 = 4;
/// Number of failed probes, net of successful ones, at which a disk is reported as failing.
const FAILED_PROBES: u32 = 3;
/// Number of consecutive windows without any completion after which a disk is reported as hung.
const SILENT_WINDOWS: u32 = 5;
/// The last speed of a kind of request, and a verdict that rests on it, are dropped after this many windows without
/// such a request.
const STALE_WINDOWS: u32 = 9;

/// The speed of each [`RequestKind`] in one window.
pub type Speeds = [Option<Speed>; 4];

/// What is wrong with a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskDiagnosis {
    /// Probes fail, the last one with this errno.
    Fails(i32),
    /// A probe has had no answer for this long.
    Hangs(Duration),
    /// It works, but slowly.
    Slow(Slowness),
}

/// The figures of a slow disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slowness {
    /// The slowest requests.
    pub kind: RequestKind,
    /// Their speed.
    pub speed: Speed,
    /// Their usual service time, unless the disk has always been slow.
    pub usual: Option<Duration>,
    /// The service time of the peer's disk, if that is known.
    pub twin: Option<Duration>,
}

/// A disk's usual speed. For each kind of request: the mean service time while the disk was healthy, and the number of
/// windows in that mean.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Past([(Duration, u32); 4]);

impl Past {
    /// The usual service time of such requests, but at least that of a probe: a hard disk's cache makes other requests
    /// fast only until it is full. `None` before the first measurement.
    pub fn usual(&self, kind: RequestKind) -> Option<Duration> {
        let means = [kind, RequestKind::Probe].map(|kind| self.0[kind as usize]);
        means
            .iter()
            .filter(|(_, count)| *count > 0)
            .map(|(mean, _)| *mean)
            .max()
    }

    /// Adds a measurement to the running mean, capped at [`USUAL_MAX`].
    fn learn(&mut self, kind: RequestKind, service: Duration) {
        let (mean, count) = &mut self.0[kind as usize];
        *count = (*count).min(PAST_WINDOWS) + 1;
        *mean = (USUAL_MAX.min(*mean) * (*count - 1) + USUAL_MAX.min(service)) / *count;
    }
}

/// A counter with hysteresis, which rises with bad results and falls with good ones. `is_raised` is set when it reaches
/// `TOP`, and cleared when it is back at zero.
#[derive(Clone, Copy, Debug, Default)]
struct Score<const TOP: u32> {
    level: u32,
    is_raised: bool,
}

impl<const TOP: u32> Score<TOP> {
    fn rise(&mut self, by: u32) {
        self.level = TOP.min(self.level.saturating_add(by));
        self.is_raised |= self.level == TOP;
    }

    fn fall(&mut self) {
        self.level = self.level.saturating_sub(1);
        self.is_raised &= self.level > 0;
    }
}

/// The history of one disk.
#[derive(Clone, Debug, Default)]
pub struct DiskHealth {
    /// The usual service times. The daemon may replace them with those that it stored before a restart.
    pub past: Past,
    /// The last speed of each kind, with its age in windows.
    recent: [Option<(Speed, u32)>; 4],
    slow: Score<SLOW_WINDOWS>,
    /// The figures of the last slow window.
    slowness: Option<Slowness>,
    failing: Score<FAILED_PROBES>,
    /// The error of the last failed probe.
    errno: i32,
    silent_windows: u32,
}

impl DiskHealth {
    /// Records the result of a probe, with the errno if it failed. Each probe reads another offset, so one bad sector
    /// does not count as a dead disk.
    pub fn note_probe(&mut self, result: Result<(), i32>) {
        match result {
            Ok(()) => self.failing.fall(),
            Err(errno) => {
                self.failing.rise(1);
                self.errno = errno;
            }
        }
    }

    /// Whether further probes have to confirm or refute a failure.
    pub fn has_failed_probes(&self) -> bool {
        self.failing.level > 0
    }

    /// Records the measurements of one window. `is_silent` says that a probe is pending and no request has completed.
    /// `twin` gives the service time of the peer's disk, and is called only if that matters.
    pub fn note_window(
        &mut self,
        speeds: Speeds,
        is_silent: bool,
        mut twin: impl FnMut(RequestKind) -> Option<Duration>,
    ) {
        self.silent_windows = if is_silent {
            self.silent_windows + 1
        } else {
            0
        };
        let mut slowest: Option<Slowness> = None;
        for (kind, speed) in RequestKind::ALL.into_iter().zip(speeds) {
            let recent = &mut self.recent[kind as usize];
            let older = recent
                .map(|(speed, age)| (speed, age + 1))
                .filter(|(_, age)| *age < STALE_WINDOWS);
            *recent = speed.map(|speed| (speed, 0)).or(older);
            let Some(speed) = speed else { continue };
            let usual = self.past.usual(kind);
            if !self.is_unusual(speed, usual) {
                // Learn only while the disk is under no suspicion.
                if self.slow.level == 0 {
                    self.past.learn(kind, speed.service);
                }
                continue;
            }
            let twin = twin(kind);
            // A twin that becomes slow as well does not end the warning.
            let is_slow =
                self.slow.is_raised || speed.service / TWIN_FACTOR >= twin.unwrap_or(TWIN_UNKNOWN);
            if is_slow && slowest.is_none_or(|other| other.speed.service < speed.service) {
                slowest = Some(Slowness {
                    kind,
                    speed,
                    usual,
                    twin,
                });
            }
        }
        self.score(slowest);
    }

    /// Whether `speed` is slow both in absolute terms and against the disk's `usual` service time.
    fn is_unusual(&self, speed: Speed, usual: Option<Duration>) -> bool {
        // Hysteresis: the warning ends only at half of the limits.
        let margin = 1 + u32::from(self.slow.is_raised);
        speed.latency * margin >= LATENCY_MIN
            && speed.service * margin >= SERVICE_MIN
            && speed.service * margin / PAST_FACTOR >= usual.unwrap_or(USUAL_MAX)
    }

    /// Updates the slowness score with the slowest kind of request in a window; `None` if no kind was slow.
    fn score(&mut self, slowest: Option<Slowness>) {
        if let Some(found) = slowest {
            // A request that spans windows counts twice, but a single stall never suffices.
            self.slow.rise(1 + u32::from(found.speed.latency > WINDOW));
            self.slowness = slowest;
        } else if let Some(earlier) = self.slowness {
            // Only the kind that was slow can clear the score: fast reads say nothing about slow flushes. Age 0 means
            // that this window has measured that kind, and `None` that its last measurement is stale.
            match self.recent[earlier.kind as usize] {
                Some((_, 0)) => self.slow.fall(),
                Some(_) => {}
                None => self.slow = Score::default(),
            }
        }
    }

    /// Whether a probe has waited throughout the last window.
    pub fn is_silent(&self) -> bool {
        self.silent_windows > 0
    }

    /// The last speed of such requests, unless that is stale.
    pub fn recent(&self, kind: RequestKind) -> Option<Speed> {
        self.recent[kind as usize].map(|(speed, _)| speed)
    }

    /// `None` while the disk is well.
    pub fn verdict(&self) -> Option<DiskDiagnosis> {
        if self.failing.is_raised {
            Some(DiskDiagnosis::Fails(self.errno))
        } else if self.silent_windows >= SILENT_WINDOWS {
            Some(DiskDiagnosis::Hangs(WINDOW * self.silent_windows))
        } else {
            self.slowness
                .filter(|_| self.slow.is_raised)
                .map(DiskDiagnosis::Slow)
        }
    }
}
