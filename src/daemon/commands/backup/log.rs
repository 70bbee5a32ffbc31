//! The newest backup event of each kind, and the problem that follows from them. Pure.
//!
//! Invariant: two nodes that have seen the same entries, in any order, have the same log.

use std::mem::discriminant;

use replicator::admin::text::quoted;
use replicator::admin::{BackupEvent, ErrorId, Problem, rfc3339_seconds};
use serde::{Deserialize, Serialize};

/// The `--scheduled` of the packaged timer, which is half of its period.
const DEFAULT_AGE_SECONDS: u64 = 12 * 3600;

/// A backup is overdue at this multiple of `--scheduled`. By then the Primary has stepped in, too.
const OVERDUE_AGE_FACTOR: u64 = 4;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Entry {
    /// Milliseconds since 1970, but later than all entries that its node knew: clocks differ, and jump.
    pub(super) stamp: u64,
    pub(super) event: BackupEvent,
}

/// Oldest first.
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
    /// From the time that version 0.2.0 has recorded. It did so for one-off backups too, but only a timer recorded 0.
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
        // The stamp of a schedule says when it began.
        if self.0.iter().any(|it| it.event == event && is_schedule(it)) {
            return;
        }
        let earliest = self.0.last().map_or(0, |it| it.stamp.saturating_add(1));
        let stamp = unix_millis.max(earliest);
        self.merge(Entry { stamp, event });
    }

    /// Adds an entry, unless a newer one supersedes it.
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

    /// Its text does not change with the time, and is the same on both hosts.
    pub(super) fn problem(
        &self,
        resource: &str,
        last_success: Option<u64>,
        unix_seconds: u64,
    ) -> Option<Problem> {
        let (mut schedule, mut failure) = (None, None);
        for Entry { stamp, event } in &self.0 {
            match event {
                BackupEvent::Scheduled {
                    age_seconds,
                    command,
                } => schedule = Some((stamp / 1000, *age_seconds, command)),
                BackupEvent::Failed { node, why, next } => failure = Some((node, why, next)),
                _ => failure = None,
            }
        }
        let (since, age, command) = schedule?;
        let age = if age == 0 { DEFAULT_AGE_SECONDS } else { age };
        let last_success = last_success.filter(|it| *it > 0);
        let waited = unix_seconds.saturating_sub(last_success.unwrap_or(since));
        let timer = format!("twinblk-backup@{resource}.timer");
        let (what, mut steps) = match failure {
            Some((node, why, next)) => (
                format!("the scheduled backup of {resource} failed on {node}: {why}"),
                vec![next.clone(), format!("to try again, on {node}: {command}")],
            ),
            None if waited > age.saturating_mul(OVERDUE_AGE_FACTOR) => (
                format!("the scheduled backup of {resource} is overdue"),
                vec![
                    format!("check its timer, on both hosts: systemctl status {timer}"),
                    format!("to back it up now: {command}"),
                ],
            ),
            None => return None,
        };
        steps.push(format!(
            "if it needs no more backups, disable its timer, then: twinadm backup unschedule {}",
            quoted(resource)
        ));
        let why = match last_success {
            Some(time) => format!(
                "the last good backup is from {}",
                rfc3339_seconds(time.saturating_mul(1000))
            ),
            None => "no backup has succeeded yet".to_owned(),
        };
        Some(
            Problem::new(ErrorId::BackupStale, what)
                .why(why)
                .steps(steps)
                .about(resource),
        )
    }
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
