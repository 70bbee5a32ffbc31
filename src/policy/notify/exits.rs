//! Decides when the unexpected exits of guests and services are reported, so that none is missed and a crash loop
//! causes no flood.
//!
//! Unlike a problem, an exit has no duration: the guest may run again a second later. It waits for `delay`, so that
//! exits with one cause share a message. Each message doubles that wait for its guests, and their further exits are
//! counted meanwhile. With the default, a guest that crashes every five minutes causes about a dozen messages on the
//! first day, and four a day from then on.
//!
//! `delay` is the setting `[notify] delay`.

use core::time::Duration;
use std::collections::BTreeMap;

use replicator::types::Instant;
use serde::{Deserialize, Serialize};

/// The longest wait. A guest that has had no exit for this long begins with `delay` again.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(6 * 3600);

/// The unreported exits of one guest or service, as in the body of a webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitReport {
    /// Its resource.
    pub resource: String,
    /// How many there were. The other fields describe the last one.
    pub count: u64,
    /// How the guest ended, in one word, such as `crashed` or `killed`.
    pub cause: String,
    /// When it was noticed, in the form of RFC 3339.
    pub time: String,
    /// What has happened. A sentence without a full stop.
    pub what: String,
    /// Its possible causes, if they are known.
    pub why: Option<String>,
}

/// The exits that no message has named yet, by resource.
pub(super) type Unreported = BTreeMap<String, ExitReport>;

/// The recent exits of one guest.
#[derive(Clone, Copy, Debug)]
struct Series {
    /// How many messages have named this guest. Each doubles the wait for the next one.
    messages: u32,
    last_exit_at: Instant,
    /// When the oldest unreported exit was noted.
    waits_since: Option<Instant>,
}

/// When the [`Unreported`] exits are due.
#[derive(Debug, Default)]
pub(super) struct ExitSchedule(BTreeMap<String, Series>);

impl ExitSchedule {
    /// The schedule at a start of the daemon, whose predecessor has left `unreported`.
    pub(super) fn new(now: Instant, unreported: &Unreported) -> Self {
        let mut schedule = Self::default();
        for resource in unreported.keys() {
            schedule.note(now, resource);
        }
        schedule
    }

    /// Adds `exit` to `unreported`, where it replaces an earlier exit of the same guest and inherits its count.
    pub(super) fn add(&mut self, now: Instant, unreported: &mut Unreported, mut exit: ExitReport) {
        self.note(now, &exit.resource);
        let earlier = unreported
            .get(&exit.resource)
            .map_or(0, |report| report.count);
        exit.count = exit.count.saturating_add(earlier);
        unreported.insert(exit.resource.clone(), exit);
    }

    fn note(&mut self, now: Instant, resource: &str) {
        self.0.retain(|_, pace| {
            pace.waits_since.is_some() || now.since(pace.last_exit_at) < WAIT_MAX
        });
        let series = self.0.entry(resource.to_owned()).or_insert(Series {
            messages: 0,
            last_exit_at: now,
            waits_since: None,
        });
        series.last_exit_at = now;
        series.waits_since.get_or_insert(now);
    }

    /// For how long a message has been due; `None` if none is.
    pub(super) fn overdue(&self, now: Instant, delay: Duration) -> Option<Duration> {
        let overdue = |series: &Series| {
            let wait = delay.saturating_mul(2_u32.saturating_pow(series.messages));
            now.since(series.waits_since?)
                .checked_sub(wait.min(WAIT_MAX))
        };
        self.0.values().filter_map(overdue).max()
    }

    /// Takes all exits for a message. Those that are not due yet are included, which saves a later message.
    pub(super) fn take(&mut self, unreported: &mut Unreported) -> Vec<ExitReport> {
        for series in self.0.values_mut() {
            let is_named = series.waits_since.take().is_some();
            series.messages = series.messages.saturating_add(is_named.into());
        }
        core::mem::take(unreported).into_values().collect()
    }
}
