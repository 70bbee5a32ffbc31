//! When replicas are compared or backed up: a time of the week or month in UTC, written as for systemd.

use replicator::admin::rfc3339_seconds;
use replicator::types::Window;

use super::failback::{parse_clock, parse_days, window_text};

/// The accepted forms, for hints.
pub(super) const WANTED: &str = "\"daily\", \"weekly\", \"monthly\", a time such as \"Sun 03:00\" or \"*-*-01 03:00:00\", or \"\" for never";

/// All days of a month: bit n stands for the n-th.
const ALL_DAYS: u32 = !1;

/// A recurring time at which something begins. It has no end: what was begun runs to its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Schedule {
    /// The days of the week, and the time of day.
    week: Window,
    /// Only these days of the month.
    days: u32,
}

impl Schedule {
    /// Due on these days of the week (bit 0: Monday), `begin` minutes after midnight UTC.
    #[must_use]
    pub fn new(week: u8, begin: u16) -> Option<Self> {
        let week = Window::new(week, begin, Window::USUAL_MINUTES)?;
        let days = ALL_DAYS;
        Some(Self { week, days })
    }

    /// When it was last due, if that was less than an hour ago. Both times are seconds since 1970-01-01 UTC.
    #[must_use]
    pub fn due_at(&self, unix_seconds: u64) -> Option<u64> {
        let due = self.week.opened_at(unix_seconds)?;
        let day: u32 = rfc3339_seconds(due * 1000).get(8..10)?.parse().ok()?;
        (self.days >> day & 1 == 1).then_some(due)
    }
}

/// The latest due time up to `unix_seconds`.
pub fn last_due(schedule: Schedule, unix_seconds: u64) -> Option<u64> {
    // Even a 31st falls on each day of the week within three years.
    const HOURS_MAX: usize = 3 * 366 * 24;
    (0..=unix_seconds)
        .rev()
        .step_by(3600)
        .take(HOURS_MAX)
        .find_map(|it| schedule.due_at(it))
}

/// Parses a schedule; `None` for an empty text: never. The error is a hint for the user.
pub(super) fn parse_schedule(text: &str) -> Result<Option<Schedule>, String> {
    let text = match text.trim() {
        "" => return Ok(None),
        "daily" => "00:00",
        "weekly" => "Mon 00:00",
        "monthly" => "*-*-01 00:00",
        other => other.strip_suffix(" UTC").unwrap_or(other),
    };
    let hint = || format!("write {WANTED}");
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
    let clock = words.next().ok_or_else(hint)?;
    let clock = match clock.matches(':').count() {
        2 => clock.strip_suffix(":00").ok_or_else(hint)?,
        _ => clock,
    };
    let begin = parse_clock(clock)?;
    match (Schedule::new(week, begin), words.next()) {
        (Some(schedule), None) => Ok(Some(Schedule { days, ..schedule })),
        _ => Err(hint()),
    }
}

/// Parses the days of `*-*-01`, `*-*-01,15` or `*-*-01..07`. Year and month must be `*`.
fn days_of_month(date: &str) -> Option<u32> {
    let list = date.strip_prefix("*-*-")?;
    if list == "*" {
        return Some(ALL_DAYS);
    }
    let day = |text: &str| text.parse::<u32>().ok().filter(|it| (1..=31).contains(it));
    let mut days = 0;
    for item in list.split(',') {
        let (first, last) = item.split_once("..").unwrap_or((item, item));
        let (first, last) = (day(first)?, day(last)?);
        days |= (first..=last).fold(0, |days, day| days | 1 << day);
    }
    (days != 0).then_some(days)
}

/// A text that reads back as `schedule`.
pub(super) fn schedule_text(schedule: Option<Schedule>) -> String {
    let Some(Schedule { week, days }) = schedule else {
        return String::new();
    };
    let text = window_text(week);
    if days == ALL_DAYS {
        return text;
    }
    let days = (1..=31).filter(|day| days >> day & 1 == 1);
    let days: Vec<_> = days.map(|day| format!("{day:02}")).collect();
    let date = format!("*-*-{}", days.join(","));
    match text.rsplit_once(' ') {
        Some((week, clock)) => format!("{week} {date} {clock}"),
        None => format!("{date} {text}"),
    }
}

#[cfg(test)]
mod tests {
    use replicator::admin::unix_seconds;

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
            "hourly",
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
        ] {
            assert!(parse_schedule(text).is_err(), "{text}");
        }
        assert!(parse_schedule("hourly").unwrap_err().contains("\"daily\""));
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
