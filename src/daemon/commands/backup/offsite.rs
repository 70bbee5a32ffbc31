//! The state of a resource's off-site copy, which `backup.offsite-command` makes of its backup directory.
//!
//! The state is derived from the backup log, the record of events that both hosts share. From it this file reports a
//! failed or overdue copy for `status`, and decides whether a copy should be made now. Only the results of the command
//! that is configured now count, since an earlier command may have copied to another place.

use replicator::io::clock;
use twinblk_api::{BackupEvent, Code, OffsiteCopy, Problem, rfc3339_seconds};
use twinblk_host::config::Schedule;

use super::log::{BackupLog, expected_by, is_in_future};
use super::{read, update};
use crate::state::daemon::Daemon;

/// How far the off-site copy has followed the backups. Times are in seconds since 1970-01-01 UTC.
#[derive(Default)]
struct CopyState {
    /// The time of the last good backup; 0 for none.
    last: u64,
    /// The time of the newest backup that is off site; 0 for none.
    copied: u64,
    /// The time from which the copy counts as overdue if it falls behind the schedule: that of the newest backup that
    /// any command has copied, or when a command was first configured. `None` until the log records either.
    covered: Option<u64>,
    /// Node and cause of a failure that no success has followed.
    failure: Option<(String, String)>,
}

impl CopyState {
    /// Replays `log`. `present` is the off-site command that is configured now.
    fn of(log: &BackupLog, present: &str) -> Self {
        let mut state = Self {
            last: log.last_success().unwrap_or(0),
            ..Self::default()
        };
        for entry in log.entries() {
            match &entry.event {
                BackupEvent::CopyPlanned => {
                    state.covered = state.covered.max(Some(entry.stamp / 1000))
                }
                BackupEvent::Copied {
                    command,
                    unix_seconds,
                } => {
                    state.covered = state.covered.max(Some(*unix_seconds));
                    if command == present {
                        (state.copied, state.failure) = (*unix_seconds, None);
                    }
                }
                BackupEvent::CopyFailed { command, node, why } if command == present => {
                    state.failure = Some((node.clone(), why.clone()));
                }
                _ => {}
            }
        }
        state
    }

    /// The problem to show if the last copy has failed, or a copy is overdue. Its text does not depend on `now`, and is
    /// the same on both hosts.
    fn problem(&self, resource: &str, schedule: Schedule, now: u64) -> Option<Problem> {
        // `expected_by` is the last scheduled time whose grace period is over.
        let is_old =
            |covered| is_in_future(covered, now) || Some(covered) < expected_by(schedule, now);
        let (what, next) = match &self.failure {
            Some((node, why)) => (
                format!("the off-site copy of {resource} failed on {node}: {why}"),
                format!(
                    "fix that; the copy is repeated within an hour, or after: twinadm backup {resource}"
                ),
            ),
            None if self.last != self.copied && self.covered.is_some_and(is_old) => (
                format!("the off-site copy of {resource} is overdue"),
                "copies run one at a time; check that the line is fast enough for all of them"
                    .to_owned(),
            ),
            None => return None,
        };
        let why = match self.copied {
            0 => "no backup is off site yet".to_owned(),
            time => format!(
                "the newest backup off site is from {}",
                rfc3339_seconds(time.saturating_mul(1000))
            ),
        };
        let give_up =
            format!("if it needs no such copy: twinadm set {resource}.backup.offsite-command=");
        Some(
            Problem::new(Code::OffsiteCopyStale, what)
                .why(why)
                .steps([next, give_up])
                .about(resource),
        )
    }
}

/// The schedule and the command of a resource that has both.
pub(crate) fn configured(daemon: &Daemon, resource: &str) -> Option<(Schedule, String)> {
    let table = daemon.backup_of(resource);
    table.schedule.flatten().zip(
        table
            .offsite_command
            .filter(|command| !command.trim().is_empty()),
    )
}

fn state(daemon: &Daemon, resource: &str) -> Option<(Schedule, CopyState)> {
    let (schedule, command) = configured(daemon, resource)?;
    Some((
        schedule,
        CopyState::of(&read(daemon, resource).ok()?, &command),
    ))
}

/// The time of the newest backup that is off site, or 0. `None` if no copy is configured.
pub(crate) fn copied_until(daemon: &Daemon, resource: &str) -> Option<u64> {
    state(daemon, resource).map(|(_, state)| state.copied)
}

pub(super) fn problem(daemon: &Daemon, resource: &str, now: u64) -> Option<Problem> {
    let (schedule, state) = state(daemon, resource)?;
    state.problem(resource, schedule, now)
}

/// The copy to make now, if the newest backup is not off site yet. It waits for a backup that is due, since both need
/// the lock of the backup directory.
pub(crate) fn pending(
    daemon: &Daemon,
    resource: &str,
    is_peer_away: bool,
) -> Option<(Schedule, OffsiteCopy)> {
    let ((schedule, command), log) = (configured(daemon, resource)?, read(daemon, resource).ok()?);
    let (state, now) = (CopyState::of(&log, &command), clock::unix_millis());
    if state.covered.is_none() {
        // Record from when on copies are expected. If that fails, the next call tries again.
        update(daemon, resource, |log| {
            log.record(BackupEvent::CopyPlanned, now)
        })
        .ok();
    }
    let is_backup_due = log
        .pending(schedule, now / 1000)
        .is_some_and(|due| !due.has_failed);
    let copy = OffsiteCopy {
        plan: daemon.backup_of(resource).plan_at_any_time(resource)?,
        command,
        last_unix_seconds: state.last,
        copied_unix_seconds: state.copied,
        // A host copies a backup that the other host has made only if that host is away, or a copy has failed.
        is_fallback: is_peer_away || state.failure.is_some(),
    };
    (state.last != state.copied && !is_backup_due).then_some((schedule, copy))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3600;

    #[test]
    fn a_copy_is_a_problem_once_it_fails_or_a_day_after_its_backup_was_due() {
        let at_two = Schedule::new(replicator::types::Window::DAILY, 120).unwrap();
        // Planned at hour 12. Then one event an hour, from hour 26: backup, copy, failure, copy by another command.
        for (events, hour, expected) in [
            ("", 9000, None),
            ("b", 49, None),
            ("b", 50, Some("overdue")),
            ("bc", 9000, None),
            ("bf", 28, Some("refused")),
            ("bfb", 29, Some("refused")),
            ("bfc", 9000, None),
            ("bcb", 73, None),
            ("bcb", 74, Some("overdue")),
            ("bo", 74, Some("overdue")),
        ] {
            let mut log = BackupLog::default();
            log.record(BackupEvent::CopyPlanned, 12 * HOUR * 1000);
            for (letter, at) in events.chars().zip(26..) {
                let command = if letter == 'o' { "other" } else { "copy" }.to_owned();
                let event = match letter {
                    'b' => BackupEvent::Succeeded {
                        unix_seconds: at * HOUR,
                    },
                    'f' => BackupEvent::CopyFailed {
                        command,
                        node: "b".to_owned(),
                        why: "refused".to_owned(),
                    },
                    _ => BackupEvent::Copied {
                        command,
                        unix_seconds: log.last_success().unwrap(),
                    },
                };
                log.record(event, at * HOUR * 1000);
            }
            let problem = CopyState::of(&log, "copy").problem("r", at_two, hour * HOUR);
            let last_word = problem
                .as_ref()
                .and_then(|problem| problem.what.rsplit(' ').next());
            assert_eq!(last_word, expected, "{events} at {hour}");
        }
    }
}
