//! When replicas are compared or backed up: times of the day, week or month, written as for systemd.
//!
//! A schedule such as `Mon..Fri 08..18/2:30 Europe/Berlin` has weekdays, days of the month, hours and a zone; all but
//! the hours are optional. Each of its times is due once, also where summer time skips or repeats it.

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::Offset;
use replicator::types::{Window, Zone};

use super::failback::{days_text, parse_clock, parse_days};
use super::zone::{split_zone, with_zone};

/// The accepted forms, for hints.
pub(super) const WANTED: &str = "\"hourly\", \"daily\", \"weekly\", \"monthly\", times such as \"Sun 03:00\", \"06:00,18:00\" or \"*-*-01 03:00\", in UTC unless a time zone such as \"Europe/Berlin\" follows, or \"\" for never";

/// All days of a month: bit n stands for the n-th.
const ALL_DAYS: u32 = !1;

const HOUR_SECONDS: u64 = 3600;
const DAY_SECONDS: i64 = 24 * 3600;

/// How far the search for a due time goes. Even the 31st of a month falls on each weekday within three years.
const SEARCHED_DAYS_MAX: i64 = 3 * 366;

/// For each hour of the day, the minute at which a schedule is due in it.
type Minutes = [Option<u8>; 24];

/// The recurring times at which a job starts. A schedule does not limit how long the job runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Schedule {
    /// The days of the week: bit 0 is Monday.
    week: u8,
    /// The days of the month: bit n is the n-th. A day must match both `week` and `days`.
    days: u32,
    minutes: Minutes,
    zone: Zone,
}

impl Schedule {
    /// Due on these days of the week (bit 0: Monday), `begin` minutes after midnight UTC.
    pub fn new(week: u8, begin: u16) -> Option<Self> {
        // The window is built only to validate `week` and `begin`.
        Window::new(week, begin, Window::USUAL_MINUTES)?;
        let mut minutes = Minutes::default();
        minutes[usize::from(begin / 60)] = u8::try_from(begin % 60).ok();
        Some(Self {
            week,
            days: ALL_DAYS,
            minutes,
            zone: Zone::UTC,
        })
    }

    /// When it was last due, if that was less than an hour ago. Both times are seconds since 1970-01-01 UTC.
    pub fn due_at(&self, unix_seconds: u64) -> Option<u64> {
        self.last_due(unix_seconds, 1)
            .filter(|due| unix_seconds - due < HOUR_SECONDS)
    }

    /// The latest due time up to `unix_seconds`, searching at most `days` days back.
    fn last_due(&self, unix_seconds: u64, days: i64) -> Option<u64> {
        let today = self.day_of(unix_seconds);
        // Tomorrow is included: if summer time ends across midnight, a time with tomorrow's date has already passed.
        (today - days..=today + 1)
            .rev()
            .find_map(|day| self.due_on(day).filter(|due| *due <= unix_seconds).max())
    }

    /// Days since 1970-01-01 on the zone's calendar.
    fn day_of(&self, unix_seconds: u64) -> i64 {
        (self.zone.local_seconds(unix_seconds)).div_euclid(DAY_SECONDS)
    }

    /// Its times of the day, in seconds after midnight.
    fn times(&self) -> impl Iterator<Item = i64> {
        (0..24_i64)
            .zip(self.minutes)
            .filter_map(|(hour, minute)| Some(hour * 3600 + i64::from(minute?) * 60))
    }

    /// The due times on `day` (local days since 1970-01-01), in Unix seconds. Empty if the schedule skips that day.
    fn due_on(&self, day: i64) -> impl Iterator<Item = u64> {
        let is_its_day = Timestamp::from_second(day * DAY_SECONDS).is_ok_and(|midnight| {
            let date = Offset::UTC.to_datetime(midnight);
            self.week >> date.weekday().to_monday_zero_offset() & 1 == 1
                && self.days >> date.day() & 1 == 1
        });
        let instant =
            move |time: i64| u64::try_from(self.zone.unix_seconds(day * DAY_SECONDS + time));
        (self.times().take_while(move |_| is_its_day)).filter_map(move |time| instant(time).ok())
    }
}

/// When replicas are compared without a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum VerifySchedule {
    /// Each resource every four weeks, and after a crash.
    #[default]
    Auto,
    /// All resources at these times, and after a crash.
    At(Schedule),
    /// Not at all.
    Never,
}

impl VerifySchedule {
    /// The accepted forms, for hints.
    pub(super) const WANTED: &str = "\"auto\", \"weekly\", \"monthly\", times such as \"Sun 03:00\" or \"*-*-01 03:00\", in UTC unless a time zone such as \"Europe/Berlin\" follows, or \"\" for never";

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        match text.trim() {
            "auto" => Ok(Self::Auto),
            _ => Ok(parse_schedule(text)?.map_or(Self::Never, Self::At)),
        }
    }

    pub(super) fn text(&self) -> String {
        match self {
            Self::Auto => "auto".to_owned(),
            Self::At(times) => schedule_text(Some(*times)),
            Self::Never => schedule_text(None),
        }
    }
}

/// The latest due time up to `unix_seconds`.
pub fn last_due(schedule: Schedule, unix_seconds: u64) -> Option<u64> {
    schedule.last_due(unix_seconds, SEARCHED_DAYS_MAX)
}

/// The first due time after `unix_seconds`.
pub fn next_due(schedule: Schedule, unix_seconds: u64) -> Option<u64> {
    let today = schedule.day_of(unix_seconds);
    (today - 1..=today + SEARCHED_DAYS_MAX)
        .find_map(|day| schedule.due_on(day).filter(|due| *due > unix_seconds).min())
}

/// The least time between two of its times of the day; a day if it has only one.
pub fn shortest_interval(schedule: Schedule) -> Duration {
    let tomorrow = schedule.times().map(|time| time + DAY_SECONDS);
    let following = schedule.times().chain(tomorrow).skip(1);
    let intervals = following
        .zip(schedule.times())
        .map(|(next, time)| next - time);
    Duration::from_secs(intervals.min().unwrap_or(DAY_SECONDS).unsigned_abs())
}

/// The zone of its days and hours.
pub fn zone_of(schedule: Schedule) -> Zone {
    schedule.zone
}

/// Parses a schedule; `None` for an empty text: never. The error is a hint for the user.
pub fn parse_schedule(text: &str) -> Result<Option<Schedule>, String> {
    let (text, zone) = split_zone(text)?;
    let text = match text {
        "" => return Ok(None),
        "hourly" => "*:00",
        "daily" => "00:00",
        "weekly" => "Mon 00:00",
        "monthly" => "*-*-01 00:00",
        other => &other.replace(", ", ","),
    };
    let mut words = text.split_whitespace().peekable();
    let is_date = |word: &&str| word.contains('-');
    let is_days = |word: &&str| !word.contains([':', '-']);
    let week = match words.next_if(is_days) {
        Some(days) => parse_days(days).map_err(|_| hint())?,
        None => Window::DAILY,
    };
    let days = match words.next_if(is_date) {
        Some(date) => days_of_month(date).ok_or_else(hint)?,
        None => ALL_DAYS,
    };
    let minutes = parse_times(words.next().ok_or_else(hint)?)?;
    match words.next() {
        Some(_) => Err(hint()),
        None => Ok(Some(Schedule {
            week,
            days,
            minutes,
            zone,
        })),
    }
}

fn hint() -> String {
    format!("write {WANTED}")
}

/// Parses `03:00`, `06:00,18:30`, or several hours with one minute, as in `06,18:00`.
fn parse_times(text: &str) -> Result<Minutes, String> {
    let times = match text.split(',').all(|item| item.contains(':')) {
        true => Vec::from_iter(text.split(',')),
        false => vec![text],
    };
    let mut minutes = Minutes::default();
    for time in times {
        let (hours, minute) = time.split_once(':').ok_or_else(hint)?;
        let minute = minute.strip_suffix(":00").unwrap_or(minute);
        let too_often = || "a schedule is due at most once in each hour".to_owned();
        if minute.contains(['*', '/', ',']) {
            return Err(too_often());
        }
        let minute = parse_clock(&format!("00:{minute}")).map_err(|_| hint())?;
        let minute = u8::try_from(minute).map_err(|_| hint())?;
        for item in hours.split(',') {
            for hour in parse_hours(item).ok_or_else(hint)? {
                if *minutes[hour].get_or_insert(minute) != minute {
                    return Err(too_often());
                }
            }
        }
    }
    Ok(minutes)
}

/// Parses `03`, `08..18` or `*`, each with an optional step: `00/6` is every sixth hour from midnight on.
fn parse_hours(text: &str) -> Option<impl Iterator<Item = usize>> {
    let number = |text: &str| {
        let is_plain = text.len() <= 2 && text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse::<usize>()
            .ok()
            .filter(|hour| is_plain && *hour < 24)
    };
    let (range, step) = match text.split_once('/') {
        Some((range, step)) => (range, Some(number(step).filter(|step| *step > 0)?)),
        None => (text, None),
    };
    let (first, last) = match range.split_once("..") {
        Some((first, last)) => (number(first)?, number(last)?),
        None if range == "*" => (0, 23),
        None if step.is_some() => (number(range)?, 23),
        None => (number(range)?, number(range)?),
    };
    (first <= last).then(|| (first..=last).step_by(step.unwrap_or(1)))
}

/// Parses the days of `*-*-01`, `*-*-01,15` or `*-*-01..07`. Year and month must be `*`.
fn days_of_month(date: &str) -> Option<u32> {
    let list = date.strip_prefix("*-*-")?;
    if list == "*" {
        return Some(ALL_DAYS);
    }
    let day = |text: &str| text.parse().ok().filter(|day| (1..=31_u32).contains(day));
    let mut days = 0;
    for item in list.split(',') {
        let (first, last) = item.split_once("..").unwrap_or((item, item));
        let (first, last) = (day(first)?, day(last)?);
        days |= (first..=last).fold(0, |days, day| days | 1 << day);
    }
    (days != 0).then_some(days)
}

/// A text that reads back as `schedule`.
pub fn schedule_text(schedule: Option<Schedule>) -> String {
    let Some(schedule) = schedule else {
        return String::new();
    };
    let mut text = days_text(schedule.week);
    if schedule.days != ALL_DAYS {
        let days = (1..=31).filter(|day| schedule.days >> day & 1 == 1);
        let days = Vec::from_iter(days.map(|day| format!("{day:02}")));
        text += &format!("*-*-{} ", days.join(","));
    }
    text += &match schedule.minutes {
        [Some(minute), rest @ ..] if rest == [Some(minute); 23] => format!("*:{minute:02}"),
        _ => {
            let clock = |time: i64| format!("{:02}:{:02}", time / 3600, time / 60 % 60);
            Vec::from_iter(schedule.times().map(clock)).join(",")
        }
    };
    with_zone(text, schedule.zone)
}

#[cfg(test)]
mod tests {
    use twinblk_api::{rfc3339_seconds, unix_seconds};

    use super::*;

    fn schedule(text: &str) -> Schedule {
        parse_schedule(text).unwrap().unwrap()
    }

    #[test]
    fn what_systemd_takes_for_these_times_is_taken() {
        for (written, short) in [
            ("Sun 03:00", "Sun 03:00"),
            ("Sunday 3:00 UTC", "Sun 03:00"),
            ("Sun *-*-* 03:00:00", "Sun 03:00"),
            ("*-*-* 03:00", "03:00"),
            ("daily", "00:00"),
            ("weekly", "Mon 00:00"),
            ("monthly", "*-*-01 00:00"),
            ("*-*-01 03:00:00", "*-*-01 03:00"),
            ("*-*-1,15 03:00", "*-*-01,15 03:00"),
            ("Sat *-*-01..03 22:30", "Sat *-*-01,02,03 22:30"),
            ("hourly", "*:00"),
            ("*-*-* *:15:00", "*:15"),
            ("0/8:00", "00:00,08:00,16:00"),
            ("*/12:05", "00:05,12:05"),
            ("06,18:00", "06:00,18:00"),
            ("18:30, 6:00", "06:00,18:30"),
            (
                "Mon..Fri 08..13/2,22:00",
                "Mon..Fri 08:00,10:00,12:00,22:00",
            ),
            ("daily asia/kolkata", "00:00 Asia/Kolkata"),
            ("*-*-01 03:00 Etc/GMT-1", "*-*-01 03:00 Etc/GMT-1"),
        ] {
            let read = schedule(written);
            assert_eq!(schedule_text(Some(read)), short);
            assert_eq!(schedule(short), read, "{short}");
        }
        assert_eq!(parse_schedule(" "), Ok(None));
        assert_eq!(schedule_text(None), "");
    }

    #[test]
    fn everything_else_is_refused_with_examples() {
        for text in [
            "never",
            "minutely",
            "Sun",
            "Sun 03:00-05:00",
            "2026-11-21 03:00",
            "*-11-* 03:00",
            "*-*-32 03:00",
            "*-*-0 03:00",
            "*-*-07..01 03:00",
            "*-*-~1 03:00",
            "*:0/10",
            "Sun 03:00:30",
            "03:00 Sun",
            "Sun Mon 03:00",
            "24:00",
            "03:60",
            "03:00,03:30",
            "*:00,30",
            "0/0:00",
            "18..08:00",
            "03:00,",
            ",:00",
            "Europe/Berlin",
            "03:00 Mars/Olympus",
            "03:00 +01:00",
        ] {
            assert!(parse_schedule(text).is_err(), "{text}");
        }
        assert!(parse_schedule("yearly").unwrap_err().contains("\"daily\""));
    }

    /// The next `count` due times in UTC, as `MM-DDTHH:MM`. Checks that looking back finds the same ones.
    fn runs(text: &str, from: &str, count: usize) -> Vec<String> {
        let (schedule, mut now) = (schedule(text), unix_seconds(from).unwrap());
        let next = |_| {
            let due = next_due(schedule, now).unwrap();
            assert_eq!(last_due(schedule, due - 1), last_due(schedule, now));
            assert_eq!(last_due(schedule, due), Some(due));
            assert_eq!(schedule.due_at(due + 60), Some(due));
            now = due;
            rfc3339_seconds(due * 1000)[5..16].to_owned()
        };
        (0..count).map(next).collect()
    }

    /// New York skips 02:00 to 03:00 on 2027-03-14, at 07:00 UTC.
    #[test]
    fn a_time_that_summer_time_skips_is_due_once() {
        assert_eq!(
            runs("02:30 America/New_York", "2027-03-13T00:00:00Z", 3),
            ["03-13T07:30", "03-14T07:30", "03-15T06:30"]
        );
        assert_eq!(
            runs("*:30 America/New_York", "2027-03-14T06:00:00Z", 3),
            ["03-14T06:30", "03-14T07:30", "03-14T08:30"]
        );
    }

    /// It repeats 01:00 to 02:00 on 2027-11-07, from 06:00 UTC on.
    #[test]
    fn a_time_that_winter_time_repeats_is_due_once() {
        assert_eq!(
            runs("01:30 America/New_York", "2027-11-06T00:00:00Z", 3),
            ["11-06T05:30", "11-07T05:30", "11-08T06:30"]
        );
        assert_eq!(
            runs("hourly America/New_York", "2027-11-07T03:30:00Z", 3),
            ["11-07T04:00", "11-07T05:00", "11-07T07:00"]
        );
    }

    #[test]
    fn each_day_of_a_year_has_one_run_whatever_the_clocks_of_its_zone_do() {
        // These change at midnight, by half an hour, by two hours, or in the southern summer.
        let zones =
            "America/Havana America/Santiago Australia/Lord_Howe Antarctica/Troll America/Nuuk";
        let first = unix_seconds("2027-01-02T12:00:00Z").unwrap();
        for zone in zones.split(' ') {
            for time in ["00:00", "00:30", "02:15", "23:30"] {
                let schedule = schedule(&format!("{time} {zone}"));
                let hours = (0..365 * 24).step_by(5);
                let mut all = Vec::from_iter(hours.map(|it| last_due(schedule, first + it * 3600)));
                all.dedup();
                let hours_between = |it: &[Option<u64>]| (it[1].unwrap() - it[0].unwrap()) / 3600;
                let mut intervals = all.windows(2).map(hours_between);
                assert!(all.len() >= 365, "{time} {zone}");
                assert!(intervals.all(|it| (22..=26).contains(&it)), "{time} {zone}");
            }
        }
    }

    #[test]
    fn days_are_those_of_the_zone() {
        assert_eq!(
            runs("monthly Pacific/Auckland", "2027-01-15T00:00:00Z", 1),
            ["01-31T11:00"]
        );
        assert_eq!(
            runs("Sun 20:00 America/Los_Angeles", "2027-01-01T00:00:00Z", 1),
            ["01-04T04:00"]
        );
    }

    #[test]
    fn the_shortest_interval_may_span_midnight() {
        for (text, hours) in [("weekly", 24), ("hourly", 1), ("01:00,12:00,22:00", 3)] {
            assert_eq!(shortest_interval(schedule(text)).as_secs(), hours * 3600);
        }
    }

    #[test]
    fn the_first_saturday_of_a_month_is_one() {
        let first = schedule("Sat *-*-01..07 02:00");
        let at = |text: &str| first.due_at(unix_seconds(text).unwrap());
        let seventh = unix_seconds("2026-11-07T02:00:00Z");
        assert_eq!(at("2026-11-07T02:59:59Z"), seventh);
        for other in [
            "2026-11-07T01:59:59Z",
            "2026-11-07T03:00:00Z",
            "2026-11-14T02:00:00Z",
        ] {
            assert_eq!(at(other), None, "{other}");
        }
    }
}
