//! Schedules the *routine* verifies, which run without a command: every four weeks, and after a replica was not closed
//! in order. A verify compares both replicas block by block.
//!
//! Example: a disk's cache ignores flushes, and after a power cut one block is old again. The resync bitmap does not
//! list it, and without a verify nobody would know until a failover serves it.
//!
//! Each node keeps a [`Record`] of each resource, and merges the peer's into it: only the Primary can verify, but the
//! Secondary may be the one that has lost power. This file does no I/O: the resync monitor passes the facts in, and
//! starts the verify.

#[cfg(test)]
mod tests;

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use replicator::engine::UncleanEnd;
use replicator::types::{Instant, NodeId, ResourceId};
use serde::{Deserialize, Serialize};
use twinblk_api::{Verification, rfc3339_seconds, unix_seconds};

use twinblk_host::config::{VerifySchedule, last_due};

const HOUR_SECONDS: u64 = 3600;
const DAY_SECONDS: u64 = 24 * HOUR_SECONDS;
const INTERVAL_SECONDS: u64 = 28 * DAY_SECONDS;
/// A verify that was due this long ago is overdue.
const GRACE_SECONDS: u64 = 7 * DAY_SECONDS;
/// A crash of the daemon loses no write, but leaves the disks unlocked until its next start. That is less urgent.
const CRASH_DELAY_SECONDS: u64 = HOUR_SECONDS;

/// No verify begins until its resource has been ready, and no other one has been verified or resynced, for this long.
const QUIET_MIN: Duration = Duration::from_secs(20);
/// The second node waits this much longer, so that both do not begin at the same moment.
const STAGGER: Duration = Duration::from_secs(5);
/// The pause before a verify of the same resource is begun again.
const RETRY_DELAY: Duration = Duration::from_secs(600);
/// The pause after an operator has stopped a verify.
const STOP_DELAY: Duration = Duration::from_secs(DAY_SECONDS);
/// How often the peer is asked for its records, and how soon after a change of roles or states.
const ASK_INTERVAL: Duration = Duration::from_secs(600);
const ASK_DELAY: Duration = Duration::from_secs(5);

/// What outlasts a restart, by the name of the resource.
pub(super) type Records = BTreeMap<String, Record>;

/// The verifies of one resource. Times are seconds since 1970-01-01 UTC.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// When this node began to keep the record.
    since: u64,
    /// When every block was last compared or copied.
    verified: Option<u64>,
    /// An unclean stop *requests* a verify. These are the numbers of the newest request, and of the newest one that a
    /// verify has served. They only grow, so the nodes agree on them whatever their clocks say.
    requested: u64,
    served: u64,
    /// When the next request for a verify takes effect. It is set after an unclean stop.
    request_at: Option<u64>,
}

impl Record {
    /// Takes over the peer's newer values.
    pub(super) fn merge(&mut self, peer: &Verification) {
        let verified = peer.last_complete.as_deref().and_then(unix_seconds);
        self.verified = self.verified.max(verified);
        self.requested = self.requested.max(peer.requested);
        self.served = self.served.max(peer.served);
    }

    /// When the next four-weekly verify is due. First verifies are spread over four weeks by the resource's id, so that
    /// they do not all begin after an upgrade.
    fn due(&self, id: ResourceId) -> u64 {
        match self.verified {
            Some(verified) => verified + INTERVAL_SECONDS,
            None => {
                // The ids of similar names differ in few bits, so mix them (Fibonacci hashing).
                let spread = id.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
                self.since + DAY_SECONDS + spread % (INTERVAL_SECONDS - DAY_SECONDS)
            }
        }
    }

    fn is_overdue(&self, schedule: VerifySchedule, unix_seconds: u64) -> bool {
        let last = self.verified.unwrap_or(self.since);
        let is_old = unix_seconds > last + INTERVAL_SECONDS + GRACE_SECONDS;
        match schedule {
            VerifySchedule::Auto => is_old,
            // With a configured schedule, one of its times must also have been missed by the grace period.
            VerifySchedule::At(times) => {
                is_old && last_due(times, unix_seconds - GRACE_SECONDS) > Some(last)
            }
            VerifySchedule::Never => false,
        }
    }

    /// The record as `status` shows it, which is also how the peer gets it. Replicas that cannot be compared now are
    /// not reported as overdue, since they have a graver problem.
    pub(super) fn report(
        &self,
        pair: &ReplicaPair<'_>,
        schedule: VerifySchedule,
        now: u64,
    ) -> Verification {
        Verification {
            last_complete: self.verified.map(|time| rfc3339_seconds(time * 1000)),
            overdue: (pair.ready || pair.verifying) && self.is_overdue(schedule, now),
            requested: self.requested,
            served: self.served,
        }
    }
}

/// The present state of a resource's replicas.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplicaPair<'n> {
    pub(super) name: &'n str,
    /// This node is its Primary.
    pub(super) serves: bool,
    /// Both replicas are up to date, and nothing else is going on.
    pub(super) ready: bool,
    pub(super) verifying: bool,
    pub(super) resyncing: bool,
    /// Counts the verifies. It reveals one that began and ended between two passes, as that of a sparse volume does.
    pub(super) verifies_begun: u64,
    /// How the last use of the attached replica ended, unless it was closed in order.
    pub(super) unclean_end: Option<UncleanEnd>,
    /// When this node last finished comparing or copying every block.
    pub(super) completed: Option<Instant>,
    /// When an operator stopped the newest verify.
    pub(super) stopped: Option<Instant>,
}

/// Why a verify begins, the most urgent reason first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Occasion {
    UncleanEnd,
    Interval,
}

/// What the last pass has seen of a resource.
#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    /// [`ReplicaPair::serves`], [`ReplicaPair::ready`] and [`ReplicaPair::verifies_begun`].
    state: (bool, bool, u64),
    unclean_end: Option<UncleanEnd>,
    completed: Option<Instant>,
    not_before: Instant,
}

/// Keeps the records up to date, and chooses the next verify. `quiet_since` is the time since which no verify or resync
/// runs, and `ask_at` when the peer's records are fetched next.
#[derive(Debug)]
pub(super) struct Routine {
    quiet_min: Duration,
    seen: BTreeMap<String, Seen>,
    quiet_since: Option<Instant>,
    ask_at: Option<Instant>,
}

impl Routine {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            quiet_min: QUIET_MIN + STAGGER * u32::from(node.raw()),
            seen: BTreeMap::new(),
            quiet_since: None,
            ask_at: None,
        }
    }

    /// Updates the records with the verifies that have completed, and the unclean stops that were found, since the last
    /// pass.
    pub(super) fn observe(
        &mut self,
        records: &mut Records,
        (now, unix_seconds): (Instant, u64),
        all: &[ReplicaPair<'_>],
    ) {
        let names = BTreeSet::from_iter(all.iter().map(|pair| pair.name));
        self.seen.retain(|name, _| names.contains(name.as_str()));
        for pair in all {
            let seen = self.seen.entry(pair.name.to_owned()).or_default();
            let record = records.entry(pair.name.to_owned()).or_insert(Record {
                since: unix_seconds,
                ..Record::default()
            });
            if pair.completed.is_some() && pair.completed != seen.completed {
                (record.verified, record.request_at) = (Some(unix_seconds), None);
                record.served = record.requested;
            }
            if let Some(end) = pair.unclean_end.filter(|_| seen.unclean_end.is_none()) {
                // `Host`: the host went down, so the disk may have lost writes. `Process`: the daemon died, or the disk
                // failed.
                let at = match end {
                    UncleanEnd::Host => unix_seconds,
                    UncleanEnd::Process => unix_seconds + CRASH_DELAY_SECONDS,
                };
                record.request_at = Some(record.request_at.map_or(at, |earlier| earlier.min(at)));
            }
            if record
                .request_at
                .take_if(|at| *at <= unix_seconds)
                .is_some()
            {
                // Using the time as the number makes it greater than an earlier request that only the peer knows.
                record.requested = unix_seconds.max(record.requested.saturating_add(1));
            }
            // A clock that was once far ahead must not put all verifies off.
            record.since = record.since.min(unix_seconds);
            record.verified = record.verified.map(|time| time.min(unix_seconds));

            let state = (pair.serves, pair.ready, pair.verifies_begun);
            if state != seen.state {
                let soon = now.plus(ASK_DELAY);
                self.ask_at = Some(self.ask_at.map_or(soon, |at| at.min(soon)));
                seen.not_before = seen.not_before.max(now.plus(QUIET_MIN));
            }
            (seen.state, seen.unclean_end, seen.completed) =
                (state, pair.unclean_end, pair.completed);
        }
        self.quiet_since = match all.iter().any(|pair| pair.verifying || pair.resyncing) {
            true => None,
            false => self.quiet_since.or(Some(now)),
        };
    }

    /// Asks for the peer's records if that is due. `ask` returns whether the peer has answered.
    pub(super) fn ask_peer(
        &mut self,
        now: Instant,
        all: &[ReplicaPair<'_>],
        ask: impl FnOnce() -> bool,
    ) {
        let is_connected = all.iter().any(|pair| pair.ready || pair.verifying);
        if is_connected && self.ask_at.is_some_and(|at| at <= now) {
            self.ask_at = Some(now.plus(if ask() { ASK_INTERVAL } else { QUIET_MIN }));
        }
    }

    /// The resource to verify now, if any.
    pub(super) fn next<'n>(
        &mut self,
        records: &Records,
        schedule: VerifySchedule,
        (now, unix_seconds): (Instant, u64),
        all: &[ReplicaPair<'n>],
    ) -> Option<(&'n str, Occasion)> {
        if schedule == VerifySchedule::Never || now < self.quiet_since?.plus(self.quiet_min) {
            return None;
        }
        let candidates = all.iter().filter_map(|pair| {
            let (record, seen) = (records.get(pair.name)?, self.seen.get(pair.name)?);
            let due = record.due(ResourceId::of_name(pair.name));
            let occasion = if record.requested > record.served {
                Occasion::UncleanEnd
            } else if schedule == VerifySchedule::Auto && due <= unix_seconds {
                Occasion::Interval
            } else {
                return None;
            };
            let is_stopped = pair.stopped.is_some_and(|at| now < at.plus(STOP_DELAY));
            let may_begin = pair.serves && pair.ready && !is_stopped && seen.not_before <= now;
            may_begin.then_some((occasion, due, pair.name))
        });
        let (occasion, _, name) = candidates.min()?;
        self.seen.get_mut(name)?.not_before = now.plus(RETRY_DELAY);
        self.quiet_since = None;
        Some((name, occasion))
    }
}
