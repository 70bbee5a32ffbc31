//! How close the leases of this node came to expiring since this process started. Pure, and only for people: no
//! decision depends on it.
//!
//! A Primary serves only while it holds a lease, which the peer extends by answering each heartbeat (*beacon*). The
//! *margin* is the time that was left on a lease when it was extended, and a *gap* is the time between two answered
//! beacons. From these, `status` suggests the fastest `[quorum] timing` that this network tolerates.

use std::collections::VecDeque;
use std::time::Duration;

use replicator::types::{Instant, LatencyCounts};
use twinblk_api::{LatencyStatus, LeasesStatus};

use super::daemon::timing;
use twinblk_host::config::TimingProfile;
use twinblk_quorum::controller::Timing;

/// For how many hours the smallest margin of each hour is kept.
const HOURS: u64 = 24;

const HOUR: Duration = Duration::from_secs(60 * 60);

/// Fewer answers than this say nothing about the slowest 1 in 10,000.
const GAPS_MIN: u64 = 10_000;

/// A gap counts as a narrow escape if less than this share of the peer's suspicion timeout was left, in percent.
const NARROW_PERCENT: u32 = 30;

/// From the fastest to the slowest.
pub(super) const PROFILES: [TimingProfile; 3] = [
    TimingProfile::Fast,
    TimingProfile::Default,
    TimingProfile::Relaxed,
];

/// Statistics that are updated whenever the peer's answer extends a lease.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaseMargin {
    /// A histogram of the gaps. It is allocated only at the first gap, since an arbitrator has this struct for each of
    /// hundreds of clusters, and holds no leases.
    gaps: Option<Box<LatencyCounts>>,
    /// End of the newest lease. One answer extends the leases of all resources, but its gap counts once.
    newest: Instant,
    /// Smallest time that was left on a lease in each hour, newest hour last.
    least: VecDeque<(u64, Duration)>,
    /// Smallest time that was left on a lease since this process started.
    least_ever: Option<Duration>,
    /// The number of gaps that came within [`NARROW_PERCENT`] of the time after which the peer is suspected dead.
    narrow: u64,
    /// The hour in which the peer last rejoined. It may have been dropped for a silence that `gaps` does not include.
    returned: Option<u64>,
}

impl LeaseMargin {
    /// Records that a lease that would have ended at `before` now lasts until `until`.
    pub(crate) fn note(&mut self, before: Instant, until: Instant, now: Instant, timing: &Timing) {
        let hour = now.0 / u64::try_from(HOUR.as_nanos()).unwrap_or(u64::MAX);
        // A Primary without its peer needs no lease (`NEVER`), so a finite lease means that the peer has rejoined.
        if before == Instant::NEVER && until != Instant::NEVER {
            self.returned = Some(hour);
        }
        // Skip the first lease of an activation, and one that had already expired: then the peer was away, which
        // `history` shows.
        if before <= now || until <= before || until == Instant::NEVER {
            return;
        }
        let left = before.since(now);
        self.least_ever = Some(self.least_ever.map_or(left, |least| least.min(left)));
        match self.least.back_mut() {
            Some((newest, least)) if *newest == hour => *least = left.min(*least),
            _ => self.least.push_back((hour, left)),
        }
        self.least.retain(|(old, _)| old + HOURS >= hour);
        if until > self.newest {
            self.newest = until;
            let gap = until.since(before);
            self.gaps.get_or_insert_default().note(gap);
            let timeout = timing.suspicion * (100 - NARROW_PERCENT) / 100;
            self.narrow += u64::from(gap > timeout);
        }
    }

    /// Upper bound of all gaps but the longest 1 in 10,000. `None` if there were fewer than [`GAPS_MIN`].
    fn longest_gap(&self) -> Option<Duration> {
        let gaps = self.gaps.as_ref()?;
        let total: u64 = gaps.buckets().map(|(_, count)| count).sum();
        let rare = total / GAPS_MIN;
        let mut below = 0;
        let mut buckets = gaps.buckets().filter(|_| rare > 0);
        let found = buckets.find(|(_, count)| {
            below += count;
            below + rare >= total
        });
        found.map(|(bound, _)| bound)
    }

    /// The statistics for `status`; `None` before a lease was first extended.
    pub(crate) fn shown(&self, profile: TimingProfile) -> Option<LeasesStatus> {
        let timing = timing(profile);
        let least = self.least.iter().map(|(_, least)| *least).min();
        let newest = self.least.back().map_or(0, |(hour, _)| *hour);
        let returned = self.returned.is_some_and(|hour| hour + HOURS >= newest);
        let seconds = |time: Duration| time.as_secs_f64();
        Some(LeasesStatus {
            timing: profile.word().to_owned(),
            lease_seconds: seconds(timing.lease),
            least_seconds: self.least_ever.map(seconds)?,
            least_day_seconds: least.map(seconds)?,
            gaps: LatencyStatus::of(self.gaps.as_deref().unwrap_or(&LatencyCounts::default())),
            gap_p9999_seconds: self.longest_gap().map(seconds),
            narrow: self.narrow,
            suggested: self.longest_gap().map(|gap| {
                let longest = timing.lease.saturating_sub(least.unwrap_or_default());
                // If the peer was dropped within the last day, never suggest a faster profile than the present one.
                let timeout = match returned {
                    true => timing.suspicion,
                    false => Duration::ZERO,
                };
                let found = suggested(gap, longest, timeout, &timing);
                found.word().to_owned()
            }),
        })
    }
}

/// The fastest profile whose suspicion timeout, after which a silent peer is dropped, is at least `timeout`, and
/// tolerates both twice the delay in `gap` and the delay in `longest`. `gap` bounds all but 1 in 10,000 gaps, and
/// `longest` is the longest of the last day. The *delay* of a gap is its excess over the beacon interval of `current`,
/// the timing under which it was measured.
fn suggested(
    gap: Duration,
    longest: Duration,
    timeout: Duration,
    current: &Timing,
) -> TimingProfile {
    let late = gap.saturating_sub(current.beacon) * 2;
    let late = late.max(longest.saturating_sub(current.beacon));
    let tolerates_delay = |profile: &TimingProfile| {
        let timing = timing(*profile);
        timing.beacon + late <= timing.suspicion && timeout <= timing.suspicion
    };
    let found = PROFILES.into_iter().find(tolerates_delay);
    found.unwrap_or(TimingProfile::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant(5_000_000_000_000);

    /// Statistics of a Primary with the profile `default` whose answered beacons are this many milliseconds apart.
    fn answered(gaps: impl IntoIterator<Item = u64>) -> LeaseMargin {
        let mut margin = LeaseMargin::default();
        let (mut sent, mut end) = (START, Instant::ZERO);
        for gap in gaps {
            sent = sent.plus(Duration::from_millis(gap));
            let until = sent.plus(Timing::DEFAULT.lease);
            // Two resources, of which one has just been promoted.
            margin.note(end, until, sent, &Timing::DEFAULT);
            margin.note(Instant::ZERO, until, sent, &Timing::DEFAULT);
            margin.note(end, until, sent, &Timing::DEFAULT);
            end = until;
        }
        margin
    }

    #[test]
    fn what_was_left_at_least_is_known_at_once_and_the_rarest_gap_after_ten_thousand() {
        assert_eq!(
            LeaseMargin::default().shown(TimingProfile::Default),
            None,
            "it never served with a peer"
        );
        let few = answered([200, 200, 900, 200]);
        let few = few.shown(TimingProfile::Default).unwrap();
        assert_eq!((few.gaps.count, few.narrow), (3, 1));
        assert!((few.least_seconds - 1.6).abs() < 1e-9, "{few:?}");
        assert_eq!((few.gap_p9999_seconds, few.suggested), (None, None));

        // A delay that occurs in 1 of 10,000 answers counts twice, a single one as it was: either would separate
        // the hosts.
        for (late, suggested) in [(250, "fast"), (500, "default"), (1500, "relaxed")] {
            let often = (0..20_000).map(|it| if it % 5_000 == 9 { late } else { 200 });
            let often = answered(often).shown(TimingProfile::Default).unwrap();
            assert_eq!(often.suggested.as_deref(), Some(suggested), "{late}");
            let gap = often.gap_p9999_seconds.unwrap() * 1000.0;
            let late = late as f64;
            assert!((late..=late * 1.25).contains(&gap), "{gap} for {late}");
        }
        let seldom = (0..100_000).map(|it| if it == 9 { 900 } else { 200 });
        let seldom = answered(seldom).shown(TimingProfile::Default).unwrap();
        assert_eq!(seldom.suggested.as_deref(), Some("default"));
    }

    /// Story: the view left out a busy peer for its silence, which is not recorded as a gap between two answers.
    #[test]
    fn nothing_quicker_is_suggested_on_a_day_on_which_the_peer_was_away() {
        let mut margin = answered((0..20_000).map(|_| 200));
        let suggested = |margin: &LeaseMargin| {
            let shown = margin.shown(TimingProfile::Default);
            shown.unwrap().suggested.unwrap()
        };
        assert_eq!(suggested(&margin), "fast");
        let now = START.plus(HOUR * 2);
        let until = now.plus(Timing::DEFAULT.lease);
        margin.note(Instant::NEVER, until, now, &Timing::DEFAULT);
        assert_eq!(suggested(&margin), "default");
    }

    #[test]
    fn a_night_is_forgotten_after_a_day_but_not_since_the_start() {
        let mut margin = answered([200, 200, 900]);
        let mut now = START.plus(HOUR * 26);
        for _ in 0..3 {
            let end = now.plus(Duration::from_millis(2_300));
            let until = end.plus(Duration::from_millis(200));
            margin.note(end, until, now, &Timing::DEFAULT);
            now = now.plus(Duration::from_millis(200));
        }
        let shown = margin.shown(TimingProfile::Default).unwrap();
        assert!(shown.least_seconds < 1.7 && shown.least_day_seconds > 2.2);
    }

    /// Story: the peer's host was rebooted, and meanwhile this node served alone. That was no narrow escape.
    #[test]
    fn a_peer_that_was_away_says_nothing_about_the_timing() {
        let shown = answered([200, 200, 120_000, 200]).shown(TimingProfile::Default);
        let shown = shown.unwrap();
        assert_eq!((shown.gaps.count, shown.narrow), (2, 0));
    }
}
