//! Which backups `--keep` and its siblings keep. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;

use replicator::admin::rfc3339_seconds;

use crate::cli::KeepPeriods;

const DAY_SECONDS: u64 = 24 * 60 * 60;

/// How many backups each rule keeps. Without any rule, all are kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Policy {
    pub(crate) last: usize,
    pub(crate) daily: usize,
    pub(crate) weekly: usize,
    pub(crate) monthly: usize,
}

/// In UTC, so that both hosts agree.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Period {
    Day(u64),
    Week(u64),
    Month(String),
}

impl Period {
    fn day(unix_seconds: u64) -> Self {
        Self::Day(unix_seconds / DAY_SECONDS)
    }

    /// An ISO week begins on Monday, and 1970 began on a Thursday.
    fn week(unix_seconds: u64) -> Self {
        Self::Week((unix_seconds / DAY_SECONDS + 3) / 7)
    }

    fn month(unix_seconds: u64) -> Self {
        let mut time = rfc3339_seconds(unix_seconds.saturating_mul(1000));
        time.truncate("1970-01".len());
        Self::Month(time)
    }
}

impl Policy {
    pub(crate) fn new(last: Option<NonZeroUsize>, periods: &KeepPeriods) -> Self {
        let count = |it: Option<NonZeroUsize>| it.map_or(0, usize::from);
        Self {
            last: count(last),
            daily: count(periods.keep_daily),
            weekly: count(periods.keep_weekly),
            monthly: count(periods.keep_monthly),
        }
    }

    /// `times` has each backup's number and time. The numbers give the order, since a clock may have been wrong.
    ///
    /// Each rule keeps the newest backup of its newest periods. It skips the periods in which an earlier rule has kept
    /// one, and the backups that an earlier rule has passed over.
    pub(crate) fn kept(self, times: &BTreeMap<u32, u64>) -> BTreeSet<u32> {
        if self == Self::default() {
            return times.keys().copied().collect();
        }
        let mut kept: BTreeSet<_> = times.keys().rev().take(self.last).copied().collect();
        let mut undecided: Vec<_> = times.keys().rev().skip(self.last).copied().collect();
        let periods = [Period::day, Period::week, Period::month];
        for (count, period_of) in [self.daily, self.weekly, self.monthly]
            .into_iter()
            .zip(periods)
        {
            let covered: BTreeSet<_> = kept.iter().map(|it| period_of(times[it])).collect();
            let mut newest = BTreeMap::new();
            for number in &undecided {
                let period = period_of(times[number]);
                if newest.len() < count && !covered.contains(&period) {
                    newest.entry(period).or_insert(*number);
                }
            }
            undecided.retain(|it| !newest.contains_key(&period_of(times[it])));
            kept.extend(newest.into_values());
        }
        kept
    }
}

#[cfg(test)]
mod tests {
    use replicator::admin::unix_seconds;

    use super::*;

    #[test]
    fn each_rule_covers_the_periods_that_the_earlier_ones_leave() {
        let times = [
            "2026-09-30T01",
            "2026-11-29T01",
            "2026-11-30T01",
            "2026-12-27T23", // a Sunday
            "2026-12-28T00",
            "2027-01-01T01",
            "2027-01-03T01",
            "2027-01-03T13",
            "2027-01-04T01",
            "2027-01-04T13",
        ];
        let times = (1..)
            .zip(times.map(|it| unix_seconds(&format!("{it}:00:00Z")).unwrap()))
            .collect();
        let kept = |last, daily, weekly, monthly| {
            Vec::from_iter(
                Policy {
                    last,
                    daily,
                    weekly,
                    monthly,
                }
                .kept(&times),
            )
        };
        assert_eq!(kept(0, 0, 0, 0).len(), 10);
        assert_eq!(kept(3, 0, 0, 0), [8, 9, 10]);
        assert_eq!(kept(0, 3, 0, 0), [6, 8, 10]);
        assert_eq!(kept(1, 1, 0, 0), [8, 10]);
        assert_eq!(kept(0, 0, 3, 0), [4, 8, 10]);
        assert_eq!(kept(0, 0, 0, 9), [1, 3, 5, 10]);
        assert_eq!(kept(1, 1, 1, 1), [3, 4, 8, 10]);
        // The weekly rule has passed over 5, the last of December.
        assert_eq!(kept(0, 0, 2, 1), [4, 8, 10]);
    }
}
