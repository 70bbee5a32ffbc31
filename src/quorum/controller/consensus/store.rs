//! Delays a voter's replies until its record is on disk. A voter that sent a Paxos promise, crashed and forgot it could
//! help to elect two Primaries (R1 in docs/dev/rules.md). This module does no I/O: it tells its caller which record to
//! write, and is told when the write has completed.
//!
//! At most one write per resource is outstanding. Everything that changes meanwhile goes into the next one, so a
//! slow disk gets fewer writes. What must wait for a write, such as a voter's answer, is held back as a *dependent*
//! of the record's version, and handed out when that version is durable.

use core::time::Duration;

use replicator::types::{Instant, NodeId, OpId};

use super::record::VoterRecord;
use crate::controller::wire::message::Part;

/// Maximum number of dependents per resource. Three nodes with a round each need fewer, even with retransmissions. When
/// the queue is full the oldest reply is dropped, and its proposer asks again.
const DEPENDENTS_MAX: usize = 24;

/// Delay before a failed write is retried: faster retries would not help a full disk.
const RETRY: Duration = Duration::from_secs(1);

/// Something that may happen once the record is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(
    clippy::large_enum_variant,
    reason = "at most DEPENDENTS_MAX exist per resource, for the length of a disk write"
)]
pub(crate) enum Dependent {
    /// A voter's answer may be sent.
    Reply { to: NodeId, part: Part },
    /// A fact that the replication engine reported about its disk, such as a failure, is recorded: confirm that to the
    /// engine.
    Mark { op: OpId },
    /// The operator's command `up` or `down` is recorded, and so complete.
    UpRecorded,
}

/// One resource's voter record, with its version in memory and the version that is on disk.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    record: VoterRecord,
    /// Counts the changes of `record` since the daemon started.
    version: u64,
    durable_version: u64,
    /// The outstanding write, and the version that it carries.
    writing: Option<(OpId, u64)>,
    retry_at: Option<Instant>,
    /// Whether the last write that ended has failed.
    failing: bool,
    /// Each with the version that it waits for.
    dependents: Vec<(u64, Dependent)>,
}

impl Store {
    /// `record` as read from the disk.
    pub(crate) fn new(record: VoterRecord) -> Self {
        Self {
            record,
            version: 0,
            durable_version: 0,
            writing: None,
            retry_at: None,
            failing: false,
            dependents: Vec::new(),
        }
    }

    pub(crate) fn record(&self) -> &VoterRecord {
        &self.record
    }

    /// Changes the record in memory; a write follows if it really changed. Returns the version that must be durable
    /// before others may hear of the change.
    pub(crate) fn change(&mut self, change: impl FnOnce(&mut VoterRecord)) -> u64 {
        let before = self.record;
        change(&mut self.record);
        if self.record != before {
            self.version += 1;
        }
        self.version
    }

    pub(crate) fn is_durable(&self, version: u64) -> bool {
        self.durable_version >= version
    }

    /// Holds `dependent` back until `version` is durable.
    pub(crate) fn when_durable(&mut self, version: u64, dependent: Dependent) {
        if self.dependents.contains(&(version, dependent.clone())) {
            return;
        }
        if self.dependents.len() == DEPENDENTS_MAX {
            replicator::rare!("too many answers wait for the voter store");
            let oldest_reply = self
                .dependents
                .iter()
                .position(|(_, waiting)| matches!(waiting, Dependent::Reply { .. }));
            match oldest_reply {
                Some(index) => drop(self.dependents.remove(index)),
                None => return,
            }
        }
        self.dependents.push((version, dependent));
    }

    /// Drops a dependent that nobody waits for any more.
    pub(crate) fn forget(&mut self, dependent: &Dependent) {
        self.dependents.retain(|(_, waiting)| waiting != dependent);
    }

    /// Takes the dependents whose version is durable. Call it after every change and completion.
    pub(crate) fn take_ready(&mut self) -> Vec<Dependent> {
        let durable_version = self.durable_version;
        let (ready, waiting) = self
            .dependents
            .drain(..)
            .partition(|(version, _)| *version <= durable_version);
        self.dependents = waiting;
        ready.into_iter().map(|(_, dependent)| dependent).collect()
    }

    /// The write to begin now, if any; `op` names it.
    pub(crate) fn next_write(&mut self, now: Instant, op: OpId) -> Option<VoterRecord> {
        let due = self.retry_at.is_none_or(|at| at <= now);
        if self.writing.is_some() || self.durable_version >= self.version || !due {
            return None;
        }
        self.retry_at = None;
        self.writing = Some((op, self.version));
        Some(self.record)
    }

    /// Notes the end of a write; ignored if `op` is not the outstanding one. Returns whether the store changed from
    /// working to failing, or back.
    pub(crate) fn note_written(&mut self, now: Instant, op: OpId, ok: bool) -> bool {
        let Some((_, version)) = self.writing.take_if(|(writing, _)| *writing == op) else {
            return false;
        };
        if ok {
            self.durable_version = version;
        } else {
            replicator::rare!("a voter store takes no record");
            self.retry_at = Some(now.plus(RETRY));
        }
        core::mem::replace(&mut self.failing, !ok) == ok
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.retry_at
    }

    pub(crate) fn check_invariants(&self) {
        let writing = self.writing.map_or(self.version, |(_, version)| version);
        assert!(self.durable_version <= writing && writing <= self.version);
        assert!(self.dependents.len() <= DEPENDENTS_MAX);
        debug_assert!(
            self.dependents
                .iter()
                .all(|(version, _)| *version <= self.version)
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn up(store: &mut Store, up: bool) -> u64 {
        store.change(|record| record.up = up)
    }

    #[test]
    fn nothing_is_ready_before_its_version_is_durable() {
        let mut store = Store::new(VoterRecord::default());
        let version = up(&mut store, true);
        store.when_durable(version, Dependent::UpRecorded);
        assert!(store.take_ready().is_empty());
        assert!(store.next_write(Instant(0), OpId(1)).unwrap().up);
        // Changed while the write is under way: the write does not cover it.
        let later = up(&mut store, false);
        store.when_durable(later, Dependent::Mark { op: OpId(9) });
        assert!(store.next_write(Instant(0), OpId(2)).is_none());
        store.note_written(Instant(1), OpId(1), true);
        assert_eq!(store.take_ready(), [Dependent::UpRecorded]);
        assert!(store.next_write(Instant(1), OpId(2)).is_some());
        store.note_written(Instant(1), OpId(2), true);
        assert_eq!(store.take_ready(), [Dependent::Mark { op: OpId(9) }]);
        assert!(store.next_write(Instant(1), OpId(3)).is_none());
    }

    #[test]
    fn a_failed_write_is_repeated_later_and_promises_nothing() {
        let mut store = Store::new(VoterRecord::default());
        let version = up(&mut store, true);
        store.when_durable(version, Dependent::UpRecorded);
        assert!(store.next_write(Instant(0), OpId(1)).is_some());
        store.note_written(Instant(0), OpId(1), false);
        assert!(store.take_ready().is_empty());
        assert!(store.next_write(Instant(1), OpId(2)).is_none());
        let retry = store.next_deadline().unwrap();
        assert!(store.next_write(retry, OpId(2)).is_some());
        store.note_written(retry, OpId(2), true);
        assert_eq!(store.take_ready(), [Dependent::UpRecorded]);
    }

    #[test]
    fn a_completion_of_another_write_changes_nothing() {
        let mut store = Store::new(VoterRecord::default());
        let version = up(&mut store, true);
        assert!(store.next_write(Instant(0), OpId(1)).is_some());
        store.note_written(Instant(0), OpId(7), true);
        assert!(!store.is_durable(version));
    }

    #[test]
    fn a_change_that_changes_nothing_writes_nothing() {
        let mut store = Store::new(VoterRecord::default());
        let version = up(&mut store, false);
        assert!(store.is_durable(version));
        assert!(store.next_write(Instant(0), OpId(1)).is_none());
    }

    #[test]
    fn the_number_of_held_back_replies_is_bounded() {
        let mut store = Store::new(VoterRecord::default());
        let version = up(&mut store, true);
        store.when_durable(version, Dependent::UpRecorded);
        for round in 0..100 {
            let part = Part::Prepare {
                resource: replicator::types::ResourceId(round),
                ballot: Default::default(),
            };
            let to = NodeId::A;
            store.when_durable(version, Dependent::Reply { to, part });
        }
        assert_eq!(store.dependents.len(), DEPENDENTS_MAX);
        assert!(store.dependents.contains(&(version, Dependent::UpRecorded)));
    }
}
