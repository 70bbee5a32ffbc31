//! The lease check of `twinadm qualify`: measures how long a Primary waits for answers to its heartbeats while writes
//! saturate the link and both disks.
//!
//! Each answered heartbeat (beacon) renews the Primary's lease. After a silence as long as the suspicion timeout, the
//! Primary goes on without its peer. Heartbeats share the link with the data, so if a full queue in a switch delays
//! them that much, a guest that merely copies a large file costs the cluster its redundancy. If the margin is thin, a
//! slower timing profile is suggested.

use std::io;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use twinblk_api::{Code, LatencyStatus, Status};
use twinblk_host::wait::{Deadline, Timeout};
use twinblk_quorum::controller::Timing;

use crate::client::bench::export_of;
use crate::client::bench::load::Buffer;
use crate::client::nbd::Nbd;
use crate::client::orders::{missing, snapshot};
use crate::context::clock::{POLL, now};
use crate::context::{Context, Failure, liveness};
use crate::tasks::qualify::outcome::{Check, Figure, Suggestion, Unit};
use crate::tasks::qualify::probe::Probe;
use crate::tasks::qualify::run::Run;
use crate::tasks::qualify::scratch::{self, NAME};
use crate::tasks::qualify::text::quantity;

pub(super) const ID: &str = "lease-margin";

pub(super) const TIME_NEEDED: Duration = Duration::from_secs(15);

const LOAD_TIME: Duration = Duration::from_secs(8);

/// The load rewrites this much at the end of the volume, which the guest does not use. More would only lengthen the
/// resync after the failover.
const REGION_LEN: u64 = 32 << 20;
const WRITE_LEN: usize = 256 << 10;

/// From the fastest to the slowest.
const PROFILES: [(&str, Timing); 3] = [
    ("fast", Timing::FAST),
    ("default", Timing::DEFAULT),
    ("relaxed", Timing::RELAXED),
];

/// What a host has seen under the load.
#[derive(Debug, Serialize, Deserialize)]
pub(in super::super) struct Observed {
    /// The profile that its daemon runs with.
    timing: String,
    /// The longest time from sending a heartbeat that was answered until the answer to a later one.
    silence: Duration,
    /// Whether the Primary has continued without its peer. That takes a new view, the voters' numbered decision on who
    /// is in sync, so the view number shows it. `silence` does not include that gap.
    has_separated: bool,
    bytes_per_second: f64,
}

/// How far the observed silence stays below the suspicion timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Margin {
    Ample,
    /// Answers that are twice as late would separate the hosts.
    Thin,
    Exceeded,
}

pub(super) fn check(run: &Run<'_>, host: &str) -> Result<(), Failure> {
    run.step(&format!("watching the leases of {host} under load"));
    let observed: Observed = run.probe(host, Probe::Failures(super::Probe::Leases))?;
    let (check, suggestion) = observed
        .judge()
        .ok_or_else(|| missing("the measurement of the leases"))?;
    run.record(check.about(host));
    if let Some(suggestion) = suggestion {
        run.suggest(suggestion);
    }
    Ok(())
}

/// Runs on the host that serves the scratch (test) resource: writes to it at full speed for [`LOAD_TIME`], and samples
/// the time left on its lease.
pub(in super::super) fn observe(context: &Context) -> Result<Observed, Failure> {
    let failed = |why: String| {
        let what = format!("{NAME} cannot be put under load");
        Code::NoPrimary.error(what, why)
    };
    let io_failed = |error: io::Error| failed(error.to_string());
    let first = snapshot(context, Some(NAME))?;
    let served = first.resources.first().filter(|it| super::is_mirroring(it));
    let (socket, export) = served
        .and_then(|resource| export_of(resource.volumes.first()?))
        .ok_or_else(|| failed("this host does not serve it with its peer in sync".to_owned()))?;
    let mut nbd =
        Nbd::connect(Path::new(&socket), &export, Timeout::Cluster.get()).map_err(io_failed)?;
    // Data that compress would not fill the link.
    let mut noise = Buffer::new(WRITE_LEN);
    noise.scramble(1);
    let start = nbd.size().saturating_sub(REGION_LEN);
    let began = now();
    let (end, mut next_sample) = (Deadline::after(LOAD_TIME), Deadline::after(POLL));
    let (mut written, mut least_sampled) = (0, f64::INFINITY);
    while !end.is_over() {
        nbd.write_at(start + written % REGION_LEN, noise.bytes())
            .map_err(io_failed)?;
        written += WRITE_LEN as u64;
        if next_sample.is_over() {
            liveness::heartbeat();
            let left = scratch::status(context)?.lease_remaining_seconds;
            least_sampled = least_sampled.min(left.unwrap_or(f64::INFINITY));
            next_sample = Deadline::after(POLL);
        }
    }
    nbd.drain().map_err(io_failed)?;
    let rate = written as f64 / now().saturating_duration_since(began).as_secs_f64();
    let last = snapshot(context, Some(NAME))?;
    let observed = Observed::between(&first, &last, least_sampled, rate);
    Ok(observed.ok_or_else(|| failed("its lease was never renewed".to_owned()))?)
}

impl Observed {
    /// Derives the longest silence from the statuses before and after the load. `least_sampled` is the fewest seconds
    /// that any sample in between showed to be left on the lease.
    fn between(
        first: &Status,
        last: &Status,
        least_sampled: f64,
        bytes_per_second: f64,
    ) -> Option<Self> {
        let (before, leases) = (first.cluster.leases.as_ref(), last.cluster.leases.as_ref()?);
        let view = |status: &Status| status.resources.first().and_then(|resource| resource.view);
        // The daemon's all-time minimum is exact, but belongs to this load only if it has fallen meanwhile. Otherwise,
        // its histogram of gaps shows the lost answers, and the samples show the late ones.
        let least = match before.is_none_or(|old| leases.least_seconds < old.least_seconds) {
            true => least_sampled.min(leases.least_seconds),
            false => least_sampled,
        };
        let gaps = leases
            .gaps
            .since(before.map_or(&LatencyStatus::default(), |old| &old.gaps));
        // A lease counts from the sending of the answered heartbeat. So its length, minus the least time that was left,
        // is the longest silence.
        let late = Duration::try_from_secs_f64(leases.lease_seconds - least).unwrap_or_default();
        Some(Self {
            timing: leases.timing.clone(),
            silence: late.max(gaps.per_mille(1000).unwrap_or_default()),
            has_separated: view(first) != view(last),
            bytes_per_second,
        })
    }

    /// The margin under the profile with the index `running` in [`PROFILES`]. Unless that is ample, also suggests the
    /// first slower profile with enough margin, or else the slowest.
    fn margin(&self, running: usize) -> (Margin, Option<&'static str>) {
        let timing = PROFILES[running].1;
        let silence = match self.has_separated {
            true => self.silence.max(timing.suspicion),
            false => self.silence,
        };
        // Even without any delay, answers are one beacon interval apart. Only the silence beyond that is due to the
        // load, and a profile has enough margin if it tolerates twice as much.
        let delay = silence.saturating_sub(timing.beacon);
        let has_margin = |timing: &Timing| timing.beacon + delay * 2 <= timing.suspicion;
        let margin = match self.has_separated {
            true => Margin::Exceeded,
            false if has_margin(&timing) => return (Margin::Ample, None),
            false => Margin::Thin,
        };
        let slower = &PROFILES[running + 1..];
        let better = slower
            .iter()
            .find(|(_, timing)| has_margin(timing))
            .or(slower.last());
        (margin, better.map(|(word, _)| *word))
    }

    /// The check's result, and a suggested timing profile. `None` if this version does not know the daemon's profile.
    fn judge(&self) -> Option<(Check, Option<Suggestion>)> {
        let running = PROFILES.iter().position(|(word, _)| *word == self.timing)?;
        let (margin, better) = self.margin(running);
        let [silence, limit] =
            [self.silence, PROFILES[running].1.suspicion].map(|time| time.as_secs_f64());
        let load = format!(
            "under {} of writes",
            quantity(self.bytes_per_second, Unit::BytesPerSecond)
        );
        let seen = format!(
            "{load} the peer was silent for up to {}; it is left behind after {}",
            quantity(silence, Unit::Seconds),
            quantity(limit, Unit::Seconds)
        );
        let figure = Figure::seconds("longest silence of the peer", silence).limit(limit);
        let check = match margin {
            Margin::Ample => return Some((Check::passed(ID, seen).with(figure), None)),
            Margin::Thin => Check::warning(ID, seen).with(figure),
            Margin::Exceeded => Check::failed(
                ID,
                format!("{load} the hosts lost each other, or a disk stalled"),
            ),
        };
        let suggestion = better.map(|word| Suggestion {
            command: format!("twinadm set quorum.timing {word} --restart"),
            reason: format!(
                "under load, heartbeats are answered too late for {} timing",
                self.timing
            ),
        });
        let path = "give the hosts a second path, on which heartbeats do not queue behind the data";
        let next = match &suggestion {
            Some(Suggestion { command, .. }) => format!("{path}, or: {command}"),
            None => path.to_owned(),
        };
        Some((check.next(next), suggestion))
    }
}

#[cfg(test)]
mod tests {
    use twinblk_api::{ClusterStatus, LeasesStatus, ResourceStatus};

    use super::*;
    use crate::tasks::qualify::outcome::Verdict;

    #[test]
    fn a_slower_timing_is_suggested_if_twice_the_delay_would_separate_the_hosts() {
        for (timing, millis, has_separated, verdict, suggested) in [
            ("fast", 60, false, Verdict::Passed, None),
            ("fast", 130, false, Verdict::Warning, Some("default")),
            ("fast", 60, true, Verdict::Failed, Some("default")),
            ("default", 600, false, Verdict::Passed, None),
            ("default", 601, false, Verdict::Warning, Some("relaxed")),
            ("default", 2400, false, Verdict::Warning, Some("relaxed")),
            ("relaxed", 500, false, Verdict::Passed, None),
            ("relaxed", 2000, false, Verdict::Warning, None),
            ("relaxed", 500, true, Verdict::Failed, None),
        ] {
            let observed = Observed {
                timing: timing.to_owned(),
                silence: Duration::from_millis(millis),
                has_separated,
                bytes_per_second: 1e8,
            };
            let (check, suggestion) = observed.judge().unwrap();
            let command = suggested.map(|it| format!("twinadm set quorum.timing {it} --restart"));
            let found = (check.verdict, suggestion.map(|it| it.command));
            assert_eq!(found, (verdict, command), "{observed:?}");
        }
    }

    /// A status under default timing, with the gaps between answers as `(seconds, count)`.
    fn status(view: u64, least_seconds: f64, buckets: &[(f64, u64)]) -> Status {
        let leases = LeasesStatus {
            timing: "default".to_owned(),
            lease_seconds: 2.5,
            least_seconds,
            least_day_seconds: least_seconds,
            gaps: LatencyStatus {
                count: buckets.iter().map(|(_, count)| count).sum(),
                sum_seconds: 0.0,
                buckets: buckets.to_vec(),
            },
            gap_p9999_seconds: None,
            narrow: 0,
            suggested: None,
        };
        Status {
            schema: String::new(),
            generated: String::new(),
            node: "kvm-a".to_owned(),
            cluster: ClusterStatus {
                leases: Some(leases),
                ..ClusterStatus::default()
            },
            resources: vec![ResourceStatus {
                view: Some(view),
                ..ResourceStatus::default()
            }],
            ..Status::default()
        }
    }

    #[test]
    fn only_the_silence_under_this_load_counts() {
        // Some day before, the peer was silent for a second.
        let first = status(3, 1.5, &[(0.25, 900), (1.0, 1)]);
        let seen = |last: Status, least_sampled| {
            let observed = Observed::between(&first, &last, least_sampled, 1.0).unwrap();
            (observed.silence.as_millis(), observed.has_separated)
        };
        let calm = [(0.25, 940), (1.0, 1)];
        let lossy = [(0.25, 937), (0.5, 1), (1.0, 1)];
        assert_eq!(seen(status(3, 1.5, &calm), f64::INFINITY), (250, false));
        assert_eq!(seen(status(3, 1.5, &calm), 1.75), (750, false), "late");
        assert_eq!(seen(status(3, 1.5, &lossy), 2.25), (500, false), "lost");
        assert_eq!(seen(status(3, 1.25, &calm), 2.25), (1250, false));
        assert_eq!(seen(status(5, 1.5, &calm), 2.25), (250, true));
    }
}
