//! Decides whether a running *task*, a long administrative command such as a backup or a restore, still makes progress.
//!
//! For example, a file server stops answering during a backup. The process lives, so the task's status says "running",
//! with the rate of an hour ago. But a task that flushes a large file, or waits for an operator's answer, copies
//! nothing either, and is healthy. So the daemon samples the task's [`Signs`] of life, from its progress reports and
//! from `/proc`, and a [`StallTimer`] counts the time without any.

use core::time::Duration;
use std::collections::BTreeMap;

use replicator::types::Instant;

/// How long a task may show no sign of life. A file server that wakes its disks or fails over takes up to a minute.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(90);

/// How long the rate of a copy is shown after its last byte.
const RATE_LIFETIME: Duration = Duration::from_secs(20);

/// The least time between two samples: rates over less are noise.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(4);

/// Wake-ups per second of a thread that waits for I/O which completes. One that the kernel throttles because its dirty
/// pages are not written wakes five times a second, and one that repeats an NFS request less often.
const IO_WAKEUPS_MIN: u64 = 10;

/// Wake-ups or clock ticks per second of a thread that computes, or polls for something.
const ACTIVITY_MIN: u64 = 1;

/// Units of [`Signs::children`] per second of a child that works.
const CHILD_WORK_MIN: u64 = 4;

/// What the main thread of a task does at the moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ThreadState {
    /// It runs, or sleeps until an event or a deadline.
    #[default]
    Normal,
    /// It sleeps uninterruptibly, usually for a disk or a file server.
    InKernel,
    /// A signal has stopped it, as Ctrl-Z does.
    Stopped,
}

/// One sample of a task. A task that the daemon carries out itself has no process to sample, and only its reported
/// progress counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Signs {
    /// The step that began last.
    pub step: Option<String>,
    /// Bytes that the step has copied, and their total.
    pub copied: Option<(u64, u64)>,
    /// Changes whenever the process reports that it is alive.
    pub heartbeat: u64,
    /// The process waits on purpose, for as long as it takes.
    pub is_waiting: bool,
    /// The scheduler state of the main thread.
    pub state: ThreadState,
    /// How often the main thread has slept, plus the clock ticks in which it has computed.
    pub activity: u64,
    /// For each child process, its clock ticks plus the quarters of a MiB that it has read or written.
    pub children: BTreeMap<i32, u64>,
}

/// For how long one task has made no progress.
#[derive(Clone, Debug)]
pub struct StallTimer {
    last: Signs,
    sampled_at: Instant,
    without_progress: Duration,
    without_bytes: Duration,
}

impl StallTimer {
    /// Begins with a first sample. `was_stalled` is what the daemon has found before its restart.
    pub fn new(now: Instant, signs: Signs, was_stalled: bool) -> Self {
        let idle = STALL_TIMEOUT * u32::from(was_stalled);
        Self {
            last: signs,
            sampled_at: now,
            without_progress: idle,
            without_bytes: idle,
        }
    }

    /// Adds a sample, unless it follows the last one too closely.
    pub fn sample(&mut self, now: Instant, signs: Signs) {
        let elapsed = now.since(self.sampled_at);
        if elapsed < SAMPLE_INTERVAL {
            return;
        }
        self.without_progress = match makes_progress(&self.last, &signs, elapsed) {
            true => Duration::ZERO,
            false => self.without_progress + elapsed,
        };
        self.without_bytes = match self.last.copied == signs.copied {
            true => self.without_bytes + elapsed,
            false => Duration::ZERO,
        };
        (self.last, self.sampled_at) = (signs, now);
    }

    /// For how long the task has made no progress, once that is a problem.
    pub fn stalled_for(&self) -> Option<Duration> {
        Some(self.without_progress).filter(|time| *time >= STALL_TIMEOUT)
    }

    /// Whether the rate of its copy is out of date.
    pub fn is_rate_stale(&self) -> bool {
        self.without_bytes >= RATE_LIFETIME
    }
}

/// Whether the task has shown a sign of life between two samples: a report, a working child, or an active main thread.
fn makes_progress(old: &Signs, new: &Signs, elapsed: Duration) -> bool {
    let grows = |old: u64, new: u64, per_second: u64| {
        new.saturating_sub(old) >= per_second * elapsed.as_secs()
    };
    let has_reported =
        (&old.step, old.copied, old.heartbeat) != (&new.step, new.copied, new.heartbeat);
    let has_working_child = new.children.iter().any(|(pid, work)| {
        let before = old.children.get(pid);
        before.is_some_and(|before| grows(*before, *work, CHILD_WORK_MIN))
    });
    // During a copy only its bytes count: polling for one that has stopped is no progress.
    let is_copying = new.copied.is_some_and(|(done, total)| done < total);
    let is_active = match new.state {
        ThreadState::Stopped => false,
        _ if new.is_waiting => true,
        ThreadState::InKernel => grows(old.activity, new.activity, IO_WAKEUPS_MIN),
        ThreadState::Normal => !is_copying && grows(old.activity, new.activity, ACTIVITY_MIN),
    };
    has_reported || has_working_child || is_active
}

#[cfg(test)]
mod tests {
    use super::ThreadState::{InKernel, Normal, Stopped};
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO.plus(Duration::from_secs(seconds))
    }

    /// After how many seconds a task is stalled, within an hour. `signs` is called with the time.
    fn stalls_after(signs: impl Fn(u64) -> Signs) -> Option<u64> {
        let mut timer = StallTimer::new(at(0), signs(0), false);
        (1..3600).find(|second| {
            timer.sample(at(*second), signs(*second));
            timer.stalled_for().is_some()
        })
    }

    fn thread(state: ThreadState, activity: u64, copied: Option<(u64, u64)>) -> Signs {
        Signs {
            state,
            activity,
            copied,
            ..Signs::default()
        }
    }

    #[test]
    fn only_a_thread_that_gets_nowhere_is_stalled() {
        let (midway, finished) = (Some((1, 2)), Some((2, 2)));
        for (case, state, per_minute, copied, is_stalled) in [
            ("a server does not answer", InKernel, 20, None, true),
            ("dirty pages are not written", InKernel, 300, midway, true),
            ("a large file is flushed", InKernel, 6000, midway, false),
            ("a program hangs", Normal, 0, None, true),
            ("a polled mirror has stopped", Normal, 600, midway, true),
            ("it polls for a move", Normal, 240, None, false),
            ("it computes after its copy", Normal, 6000, finished, false),
            ("Ctrl-Z", Stopped, 0, midway, true),
        ] {
            let after = stalls_after(|second| thread(state, second * per_minute / 60, copied));
            assert_eq!(after, is_stalled.then_some(92), "{case}");
        }
    }

    #[test]
    fn a_byte_a_step_or_a_heartbeat_in_each_minute_is_progress() {
        let copies = |second| thread(InKernel, 0, Some((second / 60, 1000)));
        let steps = |second: u64| Signs {
            step: Some((second / 60).to_string()),
            ..Signs::default()
        };
        let beats = |second| Signs {
            heartbeat: second / 60,
            ..Signs::default()
        };
        let found = [
            stalls_after(copies),
            stalls_after(steps),
            stalls_after(beats),
        ];
        assert_eq!(found, [None; 3]);
    }

    #[test]
    fn a_task_may_wait_on_purpose_but_not_while_it_is_stopped() {
        for (state, expected) in [(Normal, None), (Stopped, Some(92))] {
            let waits = |_| Signs {
                is_waiting: true,
                ..thread(state, 0, Some((1, 2)))
            };
            assert_eq!(stalls_after(waits), expected);
        }
    }

    #[test]
    fn a_child_counts_while_it_works() {
        for (per_second, expected) in [(40, None), (1, Some(92))] {
            let with_child = |second: u64| Signs {
                children: [(7, second * per_second)].into(),
                ..thread(Normal, 0, Some((1, 100)))
            };
            assert_eq!(stalls_after(with_child), expected);
        }
    }

    #[test]
    fn a_stall_outlasts_a_restart_of_the_daemon_and_ends_with_the_next_byte() {
        let copied = |done| thread(InKernel, 0, Some((done, 9)));
        let mut timer = StallTimer::new(at(0), copied(1), true);
        timer.sample(at(5), copied(1));
        assert!(timer.stalled_for().is_some() && timer.is_rate_stale());
        timer.sample(at(10), copied(2));
        assert!(timer.stalled_for().is_none() && !timer.is_rate_stale());
        timer.sample(at(30), copied(2));
        assert!(timer.stalled_for().is_none() && timer.is_rate_stale());
    }
}
