//! The retention policy: computes which backups `--keep`, `--keep-hourly`, `--keep-daily`, `--keep-weekly` and
//! `--keep-monthly` keep, from the backups' numbers and times. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;

use replicator::types::Zone;
use twinblk_api::rfc3339_seconds;

use crate::cli::KeepPeriods;

const HOUR_SECONDS: u64 = 60 * 60;
const DAY_SECONDS: u64 = 24 * HOUR_SECONDS;

/// How many backups each rule keeps. Without any rule, all are kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Policy {
    pub(crate) last: usize,
    pub(crate) hourly: usize,
    pub(crate) daily: usize,
    pub(crate) weekly: usize,
    pub(crate) monthly: usize,
    pub(crate) zone: Zone,
}

/// A calendar period. It is in the policy's time zone, not the host's, so that both hosts agree.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Period {
    Hour(u64),
    Day(u64),
    Week(u64),
    Month(String),
}

impl Period {
    fn hour(local_seconds: u64) -> Self {
        Self::Hour(local_seconds / HOUR_SECONDS)
    }

    fn day(local_seconds: u64) -> Self {
        Self::Day(local_seconds / DAY_SECONDS)
    }

    /// An ISO week begins on Monday, and 1970 began on a Thursday.
    fn week(local_seconds: u64) -> Self {
        Self::Week((local_seconds / DAY_SECONDS + 3) / 7)
    }

    fn month(local_seconds: u64) -> Self {
        let mut time = rfc3339_seconds(local_seconds.saturating_mul(1000));
        time.truncate("1970-01".len());
        Self::Month(time)
    }
}

impl Policy {
    /// Builds the policy from the options. Without any rule the time zone is ignored, so that the result equals the
    /// default, which keeps everything.
    pub(crate) fn new(last: Option<NonZeroUsize>, periods: &KeepPeriods) -> Self {
        let count = |it: Option<NonZeroUsize>| it.map_or(0, usize::from);
        let rules = Self {
            last: count(last),
            hourly: count(periods.keep_hourly),
            daily: count(periods.keep_daily),
            weekly: count(periods.keep_weekly),
            monthly: count(periods.keep_monthly),
            zone: Zone::UTC,
        };
        let zone = periods.time_zone.filter(|_| rules != Self::default());
        Self {
            zone: zone.unwrap_or_default(),
            ..rules
        }
    }

    /// The most backups that it keeps.
    pub(crate) fn count(self) -> usize {
        let counts = [
            self.last,
            self.hourly,
            self.daily,
            self.weekly,
            self.monthly,
        ];
        counts.into_iter().fold(0, usize::saturating_add)
    }

    /// The numbers of the backups to keep. `times` has each backup's number and Unix time. The numbers give the order,
    /// since a clock may have been wrong.
    ///
    /// The rules apply in turn: last, hourly, daily, weekly, monthly. A rule with the count N keeps the newest backup
    /// of each of the N newest periods that have one. It skips the periods in which an earlier rule has kept a backup.
    /// The other backups of the periods that it has chosen are decided, too: no later rule keeps them.
    pub(crate) fn kept(self, times: &BTreeMap<u32, u64>) -> BTreeSet<u32> {
        if self == Self::default() {
            return times.keys().copied().collect();
        }
        let mut kept: BTreeSet<_> = times.keys().rev().take(self.last).copied().collect();
        let mut undecided: Vec<_> = times.keys().rev().skip(self.last).copied().collect();
        let local = |time: &u64| self.zone.local_seconds(*time).max(0).cast_unsigned();
        let times = BTreeMap::from_iter(times.iter().map(|(number, it)| (*number, local(it))));
        let periods = [Period::hour, Period::day, Period::week, Period::month];
        for (count, period_of) in [self.hourly, self.daily, self.weekly, self.monthly]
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
    use twinblk_api::unix_seconds;

    use super::*;

    fn periods(hourly: usize, daily: usize, zone: &str) -> Policy {
        let periods = KeepPeriods {
            keep_hourly: NonZeroUsize::new(hourly),
            keep_daily: NonZeroUsize::new(daily),
            time_zone: twinblk_host::config::parse_zone(zone).ok(),
            ..KeepPeriods::default()
        };
        Policy::new(None, &periods)
    }

    #[test]
    fn hourly_backups_thin_out_to_the_last_of_each_local_day() {
        let policy = periods(3, 2, "America/Los_Angeles");
        let (first, mut times) = (
            unix_seconds("2027-01-01T00:00:09Z").unwrap(),
            BTreeMap::new(),
        );
        for hour in 0..=4 * 24 + 20 {
            times.insert(hour, first + u64::from(hour) * HOUR_SECONDS);
            let kept = policy.kept(&times);
            times.retain(|number, _| kept.contains(number));
        }
        let left = times.values().map(|it| rfc3339_seconds(it * 1000));
        // 07:00 UTC is 23:00 there.
        assert_eq!(
            Vec::from_iter(left.map(|it| it[8..13].to_owned())),
            ["04T07", "05T07", "05T18", "05T19", "05T20"]
        );
    }

    #[test]
    fn summer_time_costs_no_nightly_backup_its_place() {
        // 01:30 in Berlin, on three days; in UTC the last two are on the same.
        let times = ["27T00:30", "28T00:30", "28T23:30"];
        let times = times.map(|it| unix_seconds(&format!("2027-03-{it}:00Z")).unwrap());
        let kept = periods(0, 3, "Europe/Berlin").kept(&(1..).zip(times).collect());
        assert_eq!(Vec::from_iter(kept), [1, 2, 3]);
        assert_eq!(periods(0, 0, "Europe/Berlin"), Policy::default());
    }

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
                    ..Policy::default()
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
