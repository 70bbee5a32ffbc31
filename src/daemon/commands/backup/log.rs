//! The record of a resource's backups: the newest event of each kind, such as "succeeded" or "failed". From it follow
//! the next due backup, and the warnings of `status`. This file does no I/O.
//!
//! Backups are scheduled in one of two ways. A systemd *timer* runs `twinadm backup --scheduled AGE`, which makes one
//! if the last is older than that. Or a `[backup]` *table* in the configuration names *due times*, and the daemon
//! starts the backup.
//!
//! Invariant: two nodes that have seen the same entries, in any order, have the same log. So the hosts can merge their
//! logs by sending each other all entries.

use std::mem::discriminant;

use serde::{Deserialize, Serialize};
use twinblk_api::text::quoted;
use twinblk_api::{BackupEvent, BackupPlan, Code, Problem, rfc3339_seconds};

use twinblk_host::config::{Schedule, last_due, shortest_interval};

/// The longest grace period before a table's backup counts as overdue.
const DAY_SECONDS: u64 = 24 * 3600;

/// A time further in the future comes from a wrong clock, and says nothing about the age of a backup.
const CLOCK_TOLERANCE_SECONDS: u64 = 3600;

/// The `--scheduled` of the packaged timer, which is half of its period.
const DEFAULT_AGE_SECONDS: u64 = 12 * 3600;

/// A backup is overdue at this multiple of `--scheduled`, or of a table's interval. By then the Primary has had time to
/// make a backup that the Secondary has missed.
const OVERDUE_AGE_FACTOR: u64 = 4;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Entry {
    /// Milliseconds since 1970, but later than all entries that its node knew: clocks differ, and jump.
    pub(super) stamp: u64,
    pub(super) event: BackupEvent,
}

/// A backup that a `[backup]` table asks for, and that no host has made yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pending {
    pub(crate) due_unix_seconds: u64,
    pub(crate) has_failed: bool,
}

/// The newest entry of each kind of event, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BackupLog(Vec<Entry>);

/// The schedule that is assumed for a timer of version 0.2.0, which names none.
pub(super) fn default_schedule(resource: &str) -> BackupEvent {
    BackupEvent::Scheduled {
        age_seconds: DEFAULT_AGE_SECONDS,
        command: format!("systemctl start twinblk-backup@{resource}"),
    }
}

impl BackupLog {
    /// Builds a log from the time of the last backup, which is all that version 0.2.0 has recorded. It recorded one-off
    /// backups, too, so the backups count as scheduled only with an enabled timer, or if the time is 0, which only a
    /// timer wrote.
    pub(super) fn of_time(resource: &str, unix_seconds: u64, has_timer: bool) -> Self {
        let mut log = Self::default();
        if has_timer || unix_seconds == 0 {
            log.record(default_schedule(resource), 0);
        }
        log.record(
            BackupEvent::Succeeded { unix_seconds },
            unix_seconds.saturating_mul(1000),
        );
        log
    }

    pub(super) fn entries(&self) -> &[Entry] {
        &self.0
    }

    /// Adds an event that happens now.
    pub(super) fn record(&mut self, event: BackupEvent, unix_millis: u64) {
        // An unchanged schedule keeps its entry, whose stamp says when the schedule began.
        if self.0.iter().any(|it| it.event == event && is_schedule(it)) {
            return;
        }
        let earliest = self.0.last().map_or(0, |it| it.stamp.saturating_add(1));
        let stamp = unix_millis.max(earliest);
        self.merge(Entry { stamp, event });
    }

    /// Adds an entry, unless a newer one supersedes it. An entry supersedes older ones of its kind, and `Unscheduled`
    /// supersedes all older ones.
    pub(super) fn merge(&mut self, entry: Entry) {
        let supersedes = |new: &Entry, old: &Entry| {
            let is_same_kind = discriminant(&new.event) == discriminant(&old.event);
            new >= old && (is_same_kind || new.event == BackupEvent::Unscheduled)
        };
        if !self.0.iter().any(|it| supersedes(it, &entry)) {
            self.0.retain(|it| !supersedes(&entry, it));
            self.0.push(entry);
            self.0.sort();
        }
    }

    pub(super) fn is_scheduled(&self) -> bool {
        self.0.iter().any(is_schedule)
    }

    /// The time of the last good backup; 0 if backups are scheduled, and none has succeeded.
    pub(super) fn last_success(&self) -> Option<u64> {
        let time = self.0.iter().find_map(|it| match it.event {
            BackupEvent::Succeeded { unix_seconds } => Some(unix_seconds),
            _ => None,
        });
        time.or(self.is_scheduled().then_some(0))
    }

    /// The time up to which a table needs no further backup: the last due time that was fulfilled, or else the time
    /// when the table came into force (`Planned`). `None` if neither is recorded.
    pub(super) fn fulfilled_until(&self) -> Option<u64> {
        let fulfilled = self.0.iter().find_map(|it| match it.event {
            BackupEvent::Fulfilled { due_unix_seconds } => Some(due_unix_seconds),
            _ => None,
        });
        let planned = self.0.iter().find(|it| it.event == BackupEvent::Planned);
        fulfilled.or(planned.map(|it| it.stamp / 1000))
    }

    /// However many due times were missed, only the latest is pending.
    pub(super) fn pending(&self, schedule: Schedule, unix_seconds: u64) -> Option<Pending> {
        let (until, due_unix_seconds) =
            (self.fulfilled_until()?, last_due(schedule, unix_seconds)?);
        (due_unix_seconds > until || is_in_future(until, unix_seconds)).then(|| Pending {
            due_unix_seconds,
            has_failed: self.failure().is_some(),
        })
    }

    /// Node, cause and remedy of a failure that no success has followed.
    fn failure(&self) -> Option<(&str, &str, &str)> {
        // The newest result decides: `Some(None)` ends the search at a success, and `None` skips other events.
        self.0.iter().rev().find_map(|it| match &it.event {
            BackupEvent::Failed { node, why, next } => {
                Some(Some((node.as_str(), why.as_str(), next.as_str())))
            }
            BackupEvent::Succeeded { .. } | BackupEvent::Fulfilled { .. } => Some(None),
            _ => None,
        })?
    }

    /// The problem of a timer's backups. Its text does not change with the time, and is the same on both hosts.
    pub(super) fn problem(
        &self,
        resource: &str,
        last_success: Option<u64>,
        unix_seconds: u64,
    ) -> Option<Problem> {
        let (since, age, command) = self.0.iter().find_map(|it| match &it.event {
            BackupEvent::Scheduled {
                age_seconds,
                command,
            } => Some((it.stamp / 1000, *age_seconds, command)),
            _ => None,
        })?;
        // An age of 0 makes a backup at every run, and says nothing about the timer's period.
        let age = if age == 0 { DEFAULT_AGE_SECONDS } else { age };
        // A time far in the future must not silence the warning until then.
        let waited = unix_seconds.abs_diff(last_success.filter(|it| *it > 0).unwrap_or(since));
        let advice = Advice {
            command: command.clone(),
            check: format!(
                "check its timer, on both hosts: systemctl status twinblk-backup@{resource}.timer"
            ),
            give_up: format!(
                "disable its timer, then: twinadm backup unschedule {}",
                quoted(resource)
            ),
        };
        self.failed_or_overdue_problem(
            resource,
            last_success,
            waited > age.saturating_mul(OVERDUE_AGE_FACTOR),
            advice,
        )
    }

    /// Like [`Self::problem`], for the backups of a table.
    pub(super) fn table_problem(
        &self,
        schedule: Schedule,
        plan: &BackupPlan,
        unix_seconds: u64,
    ) -> Option<Problem> {
        self.pending(schedule, unix_seconds)?;
        let (resource, last_success) = (&plan.resource, self.last_success());
        // Overdue: no backup covers the last due time whose grace period is over.
        let expected = expected_by(schedule, unix_seconds);
        let covered_until = [self.fulfilled_until(), last_success].into_iter().flatten();
        let covered_until = covered_until
            .filter(|it| !is_in_future(*it, unix_seconds))
            .max();
        let guard = format!(
            "mountpoint {} && twinadm",
            quoted(&plan.mount_point.to_string_lossy())
        );
        let advice = Advice {
            command: plan
                .words()
                .iter()
                .fold(guard, |line, it| line + " " + &quoted(it)),
            check: "it needs a Primary, and waits for other backups: twinadm tasks".to_owned(),
            give_up: format!("twinadm set {resource}.backup.schedule="),
        };
        self.failed_or_overdue_problem(resource, last_success, expected > covered_until, advice)
    }

    /// The problem for a failed backup, or else for an overdue one. A `last_success` of 0 means that none has
    /// succeeded.
    fn failed_or_overdue_problem(
        &self,
        resource: &str,
        last_success: Option<u64>,
        is_overdue: bool,
        advice: Advice,
    ) -> Option<Problem> {
        let Advice {
            command,
            check,
            give_up,
        } = advice;
        let (what, mut steps) = match self.failure() {
            Some((node, why, next)) => (
                format!("the scheduled backup of {resource} failed on {node}: {why}"),
                vec![
                    next.to_owned(),
                    format!("to try again, on {node}: {command}"),
                ],
            ),
            None if is_overdue => (
                format!("the scheduled backup of {resource} is overdue"),
                vec![
                    check,
                    "check that the clocks of both hosts are right".to_owned(),
                    format!("to back it up now: {command}"),
                ],
            ),
            None => return None,
        };
        steps.push(format!("if it needs no more backups, {give_up}"));
        let why = match last_success.filter(|it| *it > 0) {
            Some(time) => format!(
                "the last good backup is from {}",
                rfc3339_seconds(time.saturating_mul(1000))
            ),
            None => "no backup has succeeded yet".to_owned(),
        };
        Some(
            Problem::new(Code::BackupStale, what)
                .why(why)
                .steps(steps)
                .about(resource),
        )
    }

    /// The damage that the last verification has found.
    pub(super) fn damage(&self, resource: &str) -> Option<Problem> {
        let (directory, count) = self.0.iter().find_map(|it| match &it.event {
            BackupEvent::Verified { directory, damaged } if !damaged.is_empty() => {
                Some((directory, damaged.len()))
            }
            _ => None,
        })?;
        let problem = Problem::new(
            Code::BackupStale,
            format!("{directory} has damaged backups of {resource}"),
        );
        Some(problem.why(format!("{count} of them cannot be restored")).about(resource).steps([
            format!("check that storage; to list the damage: twinadm backup verify {}", quoted(directory)),
            format!(
                "this ends once retention has dropped them; to dismiss it until the next verification: twinadm backup unschedule {}",
                quoted(resource)
            ),
        ]))
    }
}

/// The next steps that differ between a timer and a table.
struct Advice {
    command: String,
    check: String,
    give_up: String,
}

/// The last due time whose grace period is over.
pub(super) fn expected_by(schedule: Schedule, unix_seconds: u64) -> Option<u64> {
    let grace = DAY_SECONDS.min(OVERDUE_AGE_FACTOR * shortest_interval(schedule).as_secs());
    last_due(schedule, unix_seconds.saturating_sub(grace))
}

pub(super) fn is_in_future(time: u64, unix_seconds: u64) -> bool {
    time > unix_seconds.saturating_add(CLOCK_TOLERANCE_SECONDS)
}

fn is_schedule(entry: &Entry) -> bool {
    matches!(entry.event, BackupEvent::Scheduled { .. })
}

#[cfg(test)]
mod tests {
    use replicator::types::SplitMix64;

    use super::*;

    const HOUR: u64 = 3600;

    fn event(letter: char, unix_seconds: u64) -> BackupEvent {
        match letter {
            's' => default_schedule("r"),
            '+' => BackupEvent::Succeeded { unix_seconds },
            '-' => BackupEvent::Failed {
                node: "b".to_owned(),
                why: "full".to_owned(),
                next: "make room".to_owned(),
            },
            _ => BackupEvent::Unscheduled,
        }
    }

    #[test]
    fn only_scheduled_backups_fail_or_become_overdue() {
        // One event an hour, beginning at hour 1.
        for (events, hour, expected) in [
            ("+", 9000, None),
            ("s", 49, None),
            ("sss", 50, Some("overdue")),
            ("s+", 50, None),
            ("s+s", 51, Some("overdue")),
            ("s+-s", 4, Some("full")),
            ("s-+", 4, None),
            ("s+-u", 9000, None),
            ("s+-us", 52, None),
        ] {
            let mut log = BackupLog::default();
            for (letter, hour) in events.chars().zip(1..) {
                log.record(event(letter, hour * HOUR), hour * HOUR * 1000);
            }
            let problem = log.problem("r", log.last_success(), hour * HOUR);
            let last_word = problem.as_ref().and_then(|it| it.what.rsplit(' ').next());
            assert_eq!(last_word, expected, "{events}");
        }
    }

    #[test]
    fn a_due_time_is_pending_until_it_is_fulfilled() {
        let at_two = Schedule::new(replicator::types::Window::DAILY, 120).unwrap();
        let due =
            |log: &BackupLog, hour| Some(log.pending(at_two, hour * HOUR)?.due_unix_seconds / HOUR);
        let is_problem = |log: &BackupLog, hour| {
            log.table_problem(at_two, &BackupPlan::default(), hour * HOUR)
                .is_some()
        };
        let fulfil = |log: &mut BackupLog, hour| {
            log.record(
                BackupEvent::Fulfilled {
                    due_unix_seconds: hour * HOUR,
                },
                0,
            )
        };
        let mut log = BackupLog::default();
        log.record(BackupEvent::Planned, 12 * HOUR * 1000);
        assert_eq!(
            [25, 26, 49, 100].map(|it| due(&log, it)),
            [None, Some(26), Some(26), Some(98)]
        );
        assert_eq!([49, 50].map(|it| is_problem(&log, it)), [false, true]);
        log.record(event('-', 0), 0);
        assert!(is_problem(&log, 27));
        fulfil(&mut log, 98);
        // Also on a host whose clock is behind.
        assert_eq!(
            [97, 121, 122].map(|it| due(&log, it)),
            [None, None, Some(122)]
        );
        assert!(!is_problem(&log, 122));
        fulfil(&mut log, 90_000);
        assert_eq!(
            due(&log, 123),
            Some(122),
            "a clock that was wrong once ends no schedule"
        );
        log.record(BackupEvent::Unscheduled, 0);
        assert_eq!((log.fulfilled_until(), log.last_success()), (None, None));
    }

    #[test]
    fn an_hourly_backup_is_overdue_after_hours_instead_of_a_day() {
        let hourly = twinblk_host::config::parse_schedule("hourly");
        let (hourly, mut log) = (hourly.unwrap().unwrap(), BackupLog::default());
        log.record(BackupEvent::Planned, 100 * HOUR * 1000);
        let problem = |hour| log.table_problem(hourly, &BackupPlan::default(), hour * HOUR);
        assert_eq!([104, 105].map(|it| problem(it).is_some()), [false, true]);
    }

    #[test]
    fn a_backup_that_is_dated_in_the_future_silences_no_warning() {
        let (now, future) = (1000 * HOUR, 9000 * HOUR);
        let daily = Schedule::new(replicator::types::Window::DAILY, 0).unwrap();
        let mut log = BackupLog::default();
        log.record(event('s', 0), 0);
        log.record(event('+', future), future * 1000);
        let due_unix_seconds = future;
        log.record(BackupEvent::Fulfilled { due_unix_seconds }, future * 1000);
        assert!(log.problem("r", log.last_success(), now).is_some());
        assert!(
            log.table_problem(daily, &BackupPlan::default(), now)
                .is_some()
        );

        log.record(event('+', now), now * 1000);
        assert_eq!(log.problem("r", log.last_success(), now), None);
        assert_eq!(log.table_problem(daily, &BackupPlan::default(), now), None);
    }

    #[test]
    fn damage_outlasts_a_good_backup() {
        let verified = |damaged| BackupEvent::Verified {
            directory: "/b".to_owned(),
            damaged,
        };
        let mut log = BackupLog::default();
        log.record(verified(vec![3]), 1);
        log.record(event('+', 2), 2);
        assert!(log.damage("r").is_some());
        log.record(verified(Vec::new()), 3);
        assert_eq!(log.damage("r"), None);
    }

    #[test]
    fn logs_agree_after_an_exchange_whatever_the_clocks_did() {
        for seed in 0..500 {
            let mut random = SplitMix64::new(seed);
            let mut logs = [BackupLog::default(), BackupLog::default()];
            for (step, letter) in (0..).zip("s+-us-+s".chars()) {
                let log = &mut logs[usize::from(random.below(2) == 0)];
                log.record(event(letter, step), random.below(6));
                assert!(log.0.iter().any(|it| it.event == event(letter, step)));
            }
            let [mut a, mut b] = logs.clone();
            logs[1].0.iter().for_each(|it| a.merge(it.clone()));
            logs[0].0.iter().rev().for_each(|it| b.merge(it.clone()));
            assert_eq!(a, b, "{seed}");
        }
    }
}
