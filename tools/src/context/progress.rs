//! Shows the progress of a long copy on stderr: percent, rate and ETA. On a terminal one line is redrawn in place;
//! otherwise a line is printed every ten seconds, for a log.

use std::io::IsTerminal;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use twinblk_api::text::resync_line;
use twinblk_api::{ResyncStatus, TaskProgress};

use crate::context::clock::now;
use crate::context::{Context, Output};

const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A callback that gets the progress of every copy of this process, for the record of its task.
pub(crate) static OBSERVER: OnceLock<fn(TaskProgress)> = OnceLock::new();

pub(crate) struct CopyProgress<'a> {
    context: &'a Context,
    line: ProgressLine,
    /// When the copy was first seen, and how many bytes were done then.
    first: Option<(Instant, u64)>,
    logged_at: Option<Instant>,
}

impl<'a> CopyProgress<'a> {
    pub(crate) fn new(context: &'a Context) -> Self {
        Self {
            context,
            line: ProgressLine::new(context),
            first: None,
            logged_at: None,
        }
    }

    pub(crate) fn show(&mut self, done: u64, total: u64) {
        let now = now();
        let (began, before) = *self.first.get_or_insert((now, done));
        let bytes = u128::from(done.saturating_sub(before));
        let rate = (bytes * 1000).checked_div((now - began).as_millis());
        let rate = rate.and_then(|rate| u64::try_from(rate).ok());
        if let Some(observe) = OBSERVER.get() {
            let mut progress = TaskProgress::default();
            (progress.done_bytes, progress.total_bytes) = (done, total);
            progress.rate_bytes_per_second = rate;
            observe(progress);
        }
        let line = resync_line(&ResyncStatus::new(done, total, rate, None));
        if self.line.is_shown {
            self.line.draw(&line);
        } else if done >= total || self.logged_at.is_none_or(|at| now - at >= LOG_INTERVAL) {
            self.context.tell(&line);
            self.logged_at = Some(now);
        }
    }
}

/// A line that is redrawn in place, if stderr is a terminal. Dropping it ends the line.
pub(crate) struct ProgressLine {
    is_shown: bool,
    is_drawn: bool,
}

impl ProgressLine {
    pub(crate) fn new(context: &Context) -> Self {
        let is_wanted = !context.quiet && context.output == Output::Plain;
        Self {
            is_shown: is_wanted && std::io::stderr().is_terminal(),
            is_drawn: false,
        }
    }

    pub(crate) fn draw(&mut self, text: &str) {
        if self.is_shown {
            super::tell(&format!("\r\x1b[K{text}"));
            self.is_drawn = true;
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if self.is_drawn {
            super::tell("\n");
        }
    }
}
