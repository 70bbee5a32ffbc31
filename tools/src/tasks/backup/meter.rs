//! Shows the progress of a copy, limits its rate, and ends it at Ctrl-C.

use std::time::{Duration, Instant};

use twinblk_api::{Code, ErrorReport, exit};
use twinblk_host::wait::Wait;

use super::error::Result;
use super::verifier::Advance;
use crate::context::clock::{POLL, now};
use crate::context::liveness::Waiting;
use crate::context::progress::CopyProgress;
use crate::context::{Context, interrupt};

/// A pause for the rate limit of at least this length is announced to the daemon, which could otherwise report the
/// backup as stalled.
const LONG_PAUSE: Duration = Duration::from_secs(10);

pub(super) struct Meter<'a> {
    progress: CopyProgress<'a>,
    total: u64,
    done: u64,
    shown: Instant,
    /// The limit in bytes per second, and the time from which more may be read.
    limit: Option<(u64, Instant)>,
}

impl<'a> Meter<'a> {
    pub(super) fn new(context: &'a Context, total: u64, limit: Option<u64>) -> Self {
        let mut progress = CopyProgress::new(context);
        if total > 0 {
            progress.show(0, total);
        }
        Self {
            progress,
            total,
            done: 0,
            shown: now(),
            limit: limit.map(|rate| (rate, now())),
        }
    }

    /// Counts `bytes` as done, and sleeps as the rate limit requires. Fails once Ctrl-C was pressed.
    pub(super) fn advance(&mut self, bytes: u64) -> Result<()> {
        self.done += bytes;
        if let Some((rate, due)) = &mut self.limit {
            let cost = Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / *rate);
            // `due` never lies in the past, so the time lost in a stall is not made up by a burst above the limit.
            *due = (*due + cost).max(now());
            let _waiting = (cost >= LONG_PAUSE).then(|| Waiting::begin("its rate limit"));
            Wait::new(due.saturating_duration_since(now())).until(interrupt::is_pressed);
        }
        if interrupt::is_pressed() {
            let why = "the earlier backups are unchanged";
            return Err(ErrorReport {
                exit: exit::INTERRUPTED,
                ..Code::BackupRefused.error("the backup was interrupted", why)
            });
        }
        if self.done < self.total && now() >= self.shown + POLL {
            self.progress.show(self.done, self.total);
            self.shown = now();
        }
        Ok(())
    }

    pub(super) fn finish(mut self) {
        if self.total > 0 {
            self.progress.show(self.total, self.total);
        }
    }
}

/// Runs `work`, which reports each read to the callback that it is given. The title and the progress appear at the
/// first read, so work that reads nothing prints nothing.
pub(super) fn metered<T>(
    context: &Context,
    title: &str,
    total: u64,
    limit: Option<u64>,
    work: impl FnOnce(Advance<'_>) -> Result<T>,
) -> Result<T> {
    let mut meter = None;
    let begin = || {
        context.tell(title);
        Meter::new(context, total, limit)
    };
    let result = work(&mut |bytes| meter.get_or_insert_with(begin).advance(bytes))?;
    if let Some(meter) = meter {
        meter.finish();
    }
    Ok(result)
}
