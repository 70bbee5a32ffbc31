//! Decides whether a backup is due on this host, from what has started the run and from the age of the newest backup.
//! Does no I/O.
//!
//! An operator's backup is always due. A timer or the daemon's schedule fires on both hosts, which share one directory.
//! So a run is skipped if the newest backup is fresh, and the Primary leaves the work to its Secondary unless that has
//! failed to do it.

use twinblk_api::text::duration;

/// A Primary leaves a timer's backups to its Secondary until one fails, or the newest is this many times as old as
/// `--scheduled` allows.
const PRIMARY_AGE_FACTOR: u64 = 3;

/// What has started this run of `twinadm backup`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trigger {
    Operator,
    /// An external timer, with `--scheduled AGE`: a backup is due once the newest is `age_seconds` old. `is_alarmed`
    /// means that the daemon reports a failed or overdue backup.
    Timer {
        age_seconds: u64,
        is_alarmed: bool,
    },
    /// The daemon, for `[backup] schedule`: a backup is due unless one was made since the Unix time `due`.
    /// `is_fallback` means that the Secondary has had its turn.
    Schedule {
        due: u64,
        is_fallback: bool,
    },
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NotDue<'a> {
    #[error("the last one is {} old", duration(*.0))]
    Fresh(u64),
    #[error("it is not overdue, and {0} is its Secondary")]
    LeftTo(&'a str),
}

impl Trigger {
    /// Why this host should make no backup now; `None` if it should. `now` and `newest`, the time of the newest backup,
    /// are in Unix seconds. `secondary` is the other host, if this is the Primary and that host can make the backup.
    pub(super) fn not_due(
        self,
        now: u64,
        newest: Option<u64>,
        secondary: Option<&str>,
    ) -> Option<NotDue<'_>> {
        // The age is an absolute difference. So a backup that is dated slightly ahead counts as fresh, but one from far
        // in the future does not stop the schedule.
        let age = newest.map_or(u64::MAX, |it| it.abs_diff(now));
        let (is_left, is_fresh) = match self {
            Self::Operator => (false, false),
            Self::Timer {
                age_seconds,
                is_alarmed,
            } => (
                !is_alarmed && age < age_seconds.saturating_mul(PRIMARY_AGE_FACTOR),
                age < age_seconds,
            ),
            Self::Schedule { due, is_fallback } => (!is_fallback, age <= now.saturating_sub(due)),
        };
        let left = secondary.filter(|_| is_left).map(NotDue::LeftTo);
        left.or(is_fresh.then_some(NotDue::Fresh(age)))
    }

    /// Whether this run, if it finds a fresh backup, should still apply the retention and report success: the run that
    /// made that backup may have failed before doing so.
    pub(super) fn follows_up(self) -> bool {
        matches!(
            self,
            Self::Timer {
                is_alarmed: true,
                ..
            } | Self::Schedule { .. }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::NotDue::{Fresh, LeftTo};
    use super::*;

    #[test]
    fn a_primary_waits_for_its_secondary_but_not_for_ever() {
        let timer = |is_alarmed| Trigger::Timer {
            age_seconds: 10,
            is_alarmed,
        };
        let schedule = |is_fallback| Trigger::Schedule {
            due: 95,
            is_fallback,
        };
        for (trigger, newest, secondary, expected) in [
            (Trigger::Operator, 100, Some("b"), None),
            (timer(false), 91, None, Some(Fresh(9))),
            (timer(false), 90, None, None),
            (timer(false), 71, Some("b"), Some(LeftTo("b"))),
            (timer(false), 70, Some("b"), None),
            (timer(true), 90, Some("b"), None),
            (schedule(false), 95, None, Some(Fresh(5))),
            (schedule(false), 94, Some("b"), Some(LeftTo("b"))),
            (schedule(true), 94, Some("b"), None),
            (schedule(true), 9999, None, None),
        ] {
            assert_eq!(
                trigger.not_due(100, Some(newest), secondary),
                expected,
                "{trigger:?} {newest}"
            );
        }
    }
}
