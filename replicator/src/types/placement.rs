//! The setting `failback`, which says when a resource moves back to its preferred node after a failover, and the weekly
//! time [`Window`] to which such moves can be restricted.

use core::ops::Range;

use super::time::Duration;
use super::zone::Zone;

const MINUTE: i64 = 60;
const DAY: i64 = 24 * 60 * MINUTE;

/// 1970-01-01 was a Thursday, three days after a Monday.
const EPOCH_WEEKDAY: i64 = 3;

/// When a resource returns to its preferred node automatically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Failback {
    /// Never automatically.
    Never,
    /// As soon as the preferred node is in sync and has been able to take over for the hold-down time.
    #[default]
    WhenSynced,
    /// Like [`Self::WhenSynced`], but only within this window.
    Window(Window),
}

/// A time of the week, in UTC unless it names a zone. It never follows the host's own zone: both nodes must mean the
/// same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Window {
    /// The days on which it opens, as bits: bit 0 is Monday. Never 0.
    days: u8,
    /// Start, in minutes after midnight.
    begin: u16,
    /// Length in minutes, at most a day.
    minutes: u16,
    zone: Zone,
}

impl Window {
    /// The bits of all seven days.
    pub const DAILY: u8 = 0x7f;
    /// Length in minutes of a window that is configured with only a start.
    pub const USUAL_MINUTES: u16 = 60;
    /// Minutes in a day.
    pub const DAY_MINUTES: u16 = 24 * 60;

    /// Makes a window that opens on `days` (bits, bit 0 is Monday), `begin` minutes after midnight, for
    /// `minutes`. `None` if it would never open, or if `begin` or `minutes` do not fit into a day.
    pub fn new(days: u8, begin: u16, minutes: u16) -> Option<Self> {
        let days_known = days != 0 && days & !Self::DAILY == 0;
        let fits = begin < Self::DAY_MINUTES && (1..=Self::DAY_MINUTES).contains(&minutes);
        (days_known && fits).then_some(Self {
            days,
            begin,
            minutes,
            zone: Zone::UTC,
        })
    }

    /// The same days and hours on the wall clock of `zone`.
    #[must_use]
    pub fn in_zone(self, zone: Zone) -> Self {
        Self { zone, ..self }
    }

    /// The zone of its days and hours.
    pub fn zone(&self) -> Zone {
        self.zone
    }

    /// The days on which it opens, as bits: bit 0 is Monday.
    pub fn days(&self) -> u8 {
        self.days
    }

    /// When it begins, in minutes after midnight.
    pub fn begin(&self) -> u16 {
        self.begin
    }

    /// How long it is open, in minutes.
    pub fn minutes(&self) -> u16 {
        self.minutes
    }

    /// When the window last opened, if it is open at `unix_seconds`. Both times are in seconds after 1970-01-01 UTC.
    pub fn opened_at(&self, unix_seconds: u64) -> Option<u64> {
        let open = self.spans_around(unix_seconds);
        let open = open.filter(|span| span.contains(&unix_seconds));
        open.map(|span| span.start).max()
    }

    /// Time from `unix_seconds` (after 1970-01-01 UTC) until the window opens; zero while it is open.
    pub fn opens_in(&self, unix_seconds: u64) -> Duration {
        let mut spans = self.spans_around(unix_seconds);
        let next = spans.find(|span| span.end > unix_seconds);
        Duration::from_secs(next.map_or(u64::MAX, |span| span.start.saturating_sub(unix_seconds)))
    }

    /// When it is open, in order, from the day before yesterday to a week from now.
    fn spans_around(self, unix_seconds: u64) -> impl Iterator<Item = Range<u64>> {
        let today = self.zone.local_seconds(unix_seconds).div_euclid(DAY);
        let len = i64::from(self.minutes) * MINUTE;
        let opens_on = move |day: &i64| self.days >> (day + EPOCH_WEEKDAY).rem_euclid(7) & 1 == 1;
        (today - 2..=today + 7).filter(opens_on).map(move |day| {
            let local = day * DAY + i64::from(self.begin) * MINUTE;
            let [begin, end] = [local, local + len].map(|it| self.zone.unix_seconds(it));
            // A window in the hour that summer time skips is postponed as a whole.
            let end = if end > begin { end } else { begin + len };
            begin.max(0).cast_unsigned()..end.max(0).cast_unsigned()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60;
    const DAY: u64 = 24 * 60 * MINUTE;
    const WEEK: u64 = 7 * DAY;

    /// 2026-11-21, a Saturday, 02:00:00 UTC.
    const SATURDAY_AT_TWO: u64 = 1_795_226_400;

    #[test]
    fn a_saturday_is_a_saturday() {
        let window = Window::new(1 << 5, 120, 60).unwrap();
        assert_eq!(window.opens_in(SATURDAY_AT_TWO), Duration::ZERO);
        assert_eq!(window.opens_in(SATURDAY_AT_TWO + 3599), Duration::ZERO);
        let week = Duration::from_secs(WEEK);
        let hour = Duration::from_secs(3600);
        assert_eq!(window.opens_in(SATURDAY_AT_TWO + 3600), week - hour);
        let second = Duration::from_secs(1);
        assert_eq!(window.opens_in(SATURDAY_AT_TWO - 1), second);
    }

    #[test]
    fn windows_that_never_open_or_are_no_times_are_none() {
        for (days, begin, minutes) in [(0, 0, 60), (0x80, 0, 60), (1, 1440, 60), (1, 0, 0)] {
            assert_eq!(Window::new(days, begin, minutes), None);
        }
        assert_eq!(Window::new(1, 0, 1441), None);
    }

    /// The slow way: counts minutes from a Monday until one lies in the window.
    fn oracle(window: Window, minute_of_week: u64) -> u64 {
        let inside = |minute: u64| {
            // The window began today, or yesterday and lasts past midnight.
            (0..2).any(|back| {
                let day = (minute / 1440 + 7 - back) % 7;
                let from = u64::from(window.begin);
                let at = minute % 1440 + back * 1440;
                window.days >> day & 1 == 1
                    && (from..from + u64::from(window.minutes)).contains(&at)
            })
        };
        (0..10_080)
            .find(|wait| inside((minute_of_week + wait) % 10_080))
            .expect("each window opens within a week")
    }

    #[test]
    fn the_wait_is_what_counting_minutes_gives() {
        // 1970-01-05 was a Monday.
        let monday = 4 * DAY;
        for days in [1, 1 << 6, 0b110_0000, 0b000_1010, Window::DAILY] {
            for (begin, minutes) in [(0, 1440), (120, 60), (1439, 2), (1380, 1440), (0, 1)] {
                let window = Window::new(days, begin, minutes).unwrap();
                for minute in (0..10_080).step_by(127) {
                    let now = monday + 13 * WEEK + minute * MINUTE;
                    let wait = Duration::from_secs(oracle(window, minute) * MINUTE);
                    assert_eq!(window.opens_in(now), wait, "{window:?} minute {minute}");
                    let opened = window.opened_at(now);
                    assert_eq!(opened.is_some(), wait == Duration::ZERO);
                    let just_before = opened.map(|at| window.opened_at(at - 1));
                    assert!(opened.is_none_or(|at| window.opened_at(at) == Some(at)));
                    assert!(just_before.is_none_or(|at| at != opened));
                }
            }
        }
    }
}
