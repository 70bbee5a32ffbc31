//! The durable record that a voter keeps of each resource, and its encoding.
//!
//! Three voters agree by Paxos on a resource's *view*, the numbered record of the Primary and the in-sync replicas. A
//! voter that forgot a vote in a restart could help to elect two Primaries. The same holds for its *seal*, the highest
//! view for which it refuses to grant leases. The record is on the root disk, so it also keeps facts that the replica's
//! own disk cannot be trusted with: for example, that this disk failed, or was in use when the host lost power and so
//! may have lost its write cache. R1 and the like cite docs/dev/rules.md.
//!
//! One record holds everything that must survive a restart, so that one atomic write makes a promise, an acceptance
//! or a seal durable. The file around it, with checksums and copies, is that of `src/host/voter_store/`.

use replicator::types::{CacheLoss, ReplicaId, ReplicaMark, View, ViewNumber};

use super::register::Acceptor;
use crate::controller::wire::codec::{BALLOT_LEN, CodecError, Put, Reader, VIEW_LEN, unknown};

/// Identifies one run of a node's daemon, which ends when the process exits or the host reboots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Life {
    /// Random id of the boot of its host.
    pub boot_id: u128,
    /// Number of the process, durably one more than that of the process before.
    pub incarnation: u32,
}

impl Life {
    /// A sentinel for `boot_id`: the replica's disk has failed since, and may have lost its write cache although the
    /// host kept running.
    const CACHE_LOST: u128 = 0;
    /// Like [`Self::CACHE_LOST`], but only data writes can be lost, and no dirty bits (*marks*) of the bitmap.
    const WRITES_LOST: u128 = u128::MAX;

    /// What the disk may have lost, if `boot_id` is one of the two sentinels.
    fn loss(self) -> Option<CacheLoss> {
        match self.boot_id {
            Self::CACHE_LOST => Some(CacheLoss::WritesAndMarks),
            Self::WRITES_LOST => Some(CacheLoss::Writes),
            _ => None,
        }
    }
}

/// The durable state of one resource at one voter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct VoterRecord {
    /// This voter's part of the register (R1).
    pub acceptor: Acceptor,
    /// Views up to this one are refused for ever (R6). 0: none.
    pub seal: ViewNumber,
    /// The newest view known to be committed. Only a hint after a restart: it gives no right to serve.
    pub committed: Option<View>,
    /// The resource was `up` on this node: it comes up again when the daemon starts.
    pub up: bool,
    /// The replica's disk failed (R23): mirrored here because the disk may forget it.
    pub replica_failed: bool,
    /// The replica attached last. Any other one is refused (R10).
    pub replica: Option<ReplicaId>,
    /// A lower bound on how often that replica's superblock was written. If the superblock itself has a lower count, it
    /// was restored from an old copy. 0: unknown.
    pub written: u64,
    /// The process that attached the replica and has not begun to close it. After a power loss each following process
    /// records itself here instead, even while the disk is missing.
    pub opened_in: Option<Life>,
}

/// First byte of an encoded record.
const RECORD_VERSION: u8 = 4;
/// First byte of a record whose `opened_in` is not [`Life::WRITES_LOST`], which version 3 takes for a boot.
const WITHOUT_LOST_WRITES: u8 = 3;
/// First byte of a record that ends before `opened_in`, because that is `None`.
const WITHOUT_OPENED: u8 = 2;
/// First byte of a record that ends before `written`, because that is 0 and `opened_in` is `None`.
const WITHOUT_WRITTEN: u8 = 1;

const HAS_ACCEPTED: u8 = 1;
const HAS_COMMITTED: u8 = 2;
const UP: u8 = 4;
const REPLICA_FAILED: u8 = 8;

impl VoterRecord {
    /// Bytes of the longest encoded record.
    pub const LEN: usize = 1 + 1 + 2 * BALLOT_LEN + 2 * VIEW_LEN + 8 + 16 + 8 + 16 + 4;

    /// Encodes the record, without a checksum: the store adds one. Uses the oldest version that can express the
    /// record, so that a downgrade stays possible until the record holds something that the older program would
    /// miss.
    pub fn encode(&self) -> Vec<u8> {
        let version = match (self.written, self.opened_in) {
            (_, Some(life)) if life.boot_id == Life::WRITES_LOST => RECORD_VERSION,
            (_, Some(_)) => WITHOUT_LOST_WRITES,
            (0, None) => WITHOUT_WRITTEN,
            (_, None) => WITHOUT_OPENED,
        };
        let mut out = Vec::with_capacity(Self::LEN);
        out.put_u8(version);
        out.put_u8(
            u8::from(self.acceptor.accepted.is_some()) * HAS_ACCEPTED
                + u8::from(self.committed.is_some()) * HAS_COMMITTED
                + u8::from(self.up) * UP
                + u8::from(self.replica_failed) * REPLICA_FAILED,
        );
        out.put_ballot(self.acceptor.promised);
        match &self.acceptor.accepted {
            Some((ballot, view)) => {
                out.put_ballot(*ballot);
                out.put_view(view);
            }
            None => out.resize(out.len() + BALLOT_LEN + VIEW_LEN, 0),
        }
        match &self.committed {
            Some(view) => out.put_view(view),
            None => out.resize(out.len() + VIEW_LEN, 0),
        }
        out.put_u64(self.seal.0);
        out.put_u128(self.replica.map_or(0, |id| id.0));
        if version != WITHOUT_WRITTEN {
            out.put_u64(self.written);
        }
        if let Some(life) = self.opened_in {
            out.put_u128(life.boot_id);
            out.put_u32(life.incarnation);
        }
        out
    }

    /// Decodes a record from bytes made by [`Self::encode`].
    ///
    /// # Errors
    /// [`CodecError`] if the bytes are anything else; never panics.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(bytes);
        let version = reader.u8()?;
        if !(WITHOUT_WRITTEN..=RECORD_VERSION).contains(&version) {
            return Err(CodecError::Version(version));
        }
        let flags = reader.bits(
            "record flags",
            HAS_ACCEPTED | HAS_COMMITTED | UP | REPLICA_FAILED,
        )?;
        let promised = reader.ballot()?;
        let ballot = reader.ballot()?;
        let accepted = optional_view(&mut reader, flags & HAS_ACCEPTED != 0)?;
        let committed = optional_view(&mut reader, flags & HAS_COMMITTED != 0)?;
        let seal = reader.view_number("seal")?;
        let replica = Some(ReplicaId(reader.u128()?)).filter(|id| id.0 != 0);
        let written = match version {
            WITHOUT_WRITTEN => 0,
            _ => reader.u64()?,
        };
        let opened_in = match version {
            WITHOUT_LOST_WRITES.. => Some(Life {
                boot_id: reader.u128()?,
                incarnation: reader.u32()?,
            }),
            _ => None,
        };
        reader.end()?;
        Ok(Self {
            acceptor: Acceptor {
                promised,
                accepted: accepted.map(|view| (ballot, view)),
            },
            seal,
            committed,
            up: flags & UP != 0,
            replica_failed: flags & REPLICA_FAILED != 0,
            replica,
            written,
            opened_in,
        })
    }

    /// Records what the replication engine reports about this node's replica.
    pub fn note(&mut self, mark: ReplicaMark) {
        match mark {
            ReplicaMark::Failed => self.replica_failed = true,
            ReplicaMark::Clean => self.replica_failed = false,
            ReplicaMark::Attached(replica) => {
                // What was known about the previous replica says nothing about this one.
                if self.replica != Some(replica) {
                    (self.replica_failed, self.written) = (false, 0);
                    self.opened_in = None;
                }
                self.replica = Some(replica);
            }
            // Keep the highest count: otherwise, after an old backup was detected, a slightly newer backup would pass
            // as current.
            ReplicaMark::Written(written) => self.written = self.written.max(written),
            // The caller knows the process, and sets `opened_in`. During an orderly stop it need not be recorded.
            ReplicaMark::Opened(written) => {
                self.written = self.written.max(written);
                self.opened_in = None;
            }
            // Store the worse of the earlier loss and this one, as a sentinel in place of the boot id.
            ReplicaMark::LostCache(loss) => {
                self.opened_in = Some(Life {
                    boot_id: match self.cache_lost().max(Some(loss)) {
                        Some(CacheLoss::Writes) => Life::WRITES_LOST,
                        _ => Life::CACHE_LOST,
                    },
                    ..self.opened_in.unwrap_or_default()
                });
            }
            ReplicaMark::Closing => self.opened_in = None,
        }
    }

    /// What the replica's disk may have lost, if it has failed since it was attached. Its metadata may have been unable
    /// to record that.
    pub fn cache_lost(&self) -> Option<CacheLoss> {
        self.opened_in?.loss()
    }

    /// Records that the process `life` starts with a disk that has already lost its write cache. If the power fails
    /// again before the disk is attached, nothing else has been written to it.
    pub(crate) fn begin_without_cache(&mut self, life: Life) {
        let failed = self.opened_in.filter(|last| last.loss().is_some());
        let boot_id = failed.unwrap_or(life).boot_id;
        self.opened_in = Some(Life { boot_id, ..life });
    }

    /// Whether the replica was attached when the process before `life` ended, and the host has booted since or the disk
    /// had failed. If it is attached now, it counts as one that lost what it had not flushed; while the disk is
    /// missing, its node reports that in its place.
    ///
    /// Only the process before counts. A later one may have attached the replica, and the record of that may be lost.
    pub(crate) fn lost_cache_before(&self, life: Life) -> bool {
        self.opened_in.is_some_and(|last| {
            last.incarnation.checked_add(1) == Some(life.incarnation)
                && last.boot_id != life.boot_id
        })
    }

    /// The newest view that this voter has heard of, accepted or committed. It suggests what to propose and gives no
    /// right to serve.
    pub fn newest(&self) -> Option<&View> {
        let accepted = self.acceptor.accepted.as_ref().map(|(_, view)| view);
        [accepted, self.committed.as_ref()]
            .into_iter()
            .flatten()
            .max_by_key(|view| view.number)
    }

    /// Like [`Self::newest`], but `None` once the resource was removed.
    pub fn standing(&self) -> Option<&View> {
        self.newest().filter(|view| !view.is_end())
    }
}

/// Reads a view, or else checks that its place is filled with zeroes.
fn optional_view(reader: &mut Reader<'_>, present: bool) -> Result<Option<View>, CodecError> {
    if present {
        return reader.view().map(Some);
    }
    for _ in 0..VIEW_LEN {
        let byte = reader.u8()?;
        if byte != 0 {
            return Err(unknown("absent view", byte));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use replicator::types::Ballot;

    use super::*;
    use crate::controller::tests::fixtures::{ballot, founded};

    /// Bytes of `opened_in` in an encoded record.
    const OPENED_LEN: usize = 16 + 4;

    fn full() -> VoterRecord {
        VoterRecord {
            acceptor: Acceptor {
                promised: ballot(7, 1),
                accepted: Some((ballot(6, 0), founded())),
            },
            seal: ViewNumber(3),
            committed: Some(founded()),
            up: true,
            replica_failed: true,
            replica: Some(ReplicaId(0xbeef)),
            written: 41,
            opened_in: Some(Life {
                boot_id: 0xb007,
                incarnation: 6,
            }),
        }
    }

    #[test]
    fn a_record_reads_back_as_it_was_written() {
        let closed = VoterRecord {
            opened_in: None,
            ..full()
        };
        for (record, len) in [
            (VoterRecord::default(), VoterRecord::LEN - OPENED_LEN - 8),
            (closed, VoterRecord::LEN - OPENED_LEN),
            (full(), VoterRecord::LEN),
        ] {
            let bytes = record.encode();
            assert_eq!(bytes.len(), len);
            assert_eq!(VoterRecord::decode(&bytes), Ok(record));
        }
    }

    #[test]
    fn a_record_without_the_age_of_metadata_is_one_for_older_programs() {
        let mut bytes = full().encode();
        bytes.truncate(VoterRecord::LEN - OPENED_LEN - 8);
        bytes[0] = WITHOUT_WRITTEN;
        let expected = VoterRecord {
            written: 0,
            opened_in: None,
            ..full()
        };
        assert_eq!(expected.encode(), bytes);
        assert_eq!(VoterRecord::decode(&bytes), Ok(expected));
    }

    #[test]
    fn a_cut_or_longer_record_is_refused() {
        let bytes = full().encode();
        for len in 0..bytes.len() {
            assert!(VoterRecord::decode(&bytes[..len]).is_err(), "length {len}");
        }
        let longer = [bytes.as_slice(), &[0]].concat();
        assert_eq!(VoterRecord::decode(&longer), Err(CodecError::Trailing(1)));
    }

    /// Scenario: a record with a number near its maximum is loaded, the next view is counted from it, and the daemon
    /// dies of the overflow at this and every later start.
    #[test]
    fn a_number_whose_successor_could_overflow_is_refused() {
        let mut last = full();
        last.seal = ViewNumber::MAX;
        last.acceptor.promised.round = Ballot::ROUND_MAX;
        last.committed.as_mut().unwrap().number = ViewNumber::MAX;
        assert_eq!(VoterRecord::decode(&last.encode()), Ok(last));
        let beyond = ViewNumber(ViewNumber::MAX.0 + 1);
        let refused = |change: fn(&mut VoterRecord, ViewNumber), number: ViewNumber| {
            let mut forged = full();
            change(&mut forged, number);
            match VoterRecord::decode(&forged.encode()) {
                Err(CodecError::Value { field, value }) if value == number.0 => field,
                other => panic!("{other:?}"),
            }
        };
        for number in [beyond, ViewNumber(u64::MAX)] {
            assert_eq!(
                refused(|record, number| record.seal = number, number),
                "seal"
            );
            let accepted = |record: &mut VoterRecord, number| {
                record.acceptor.accepted.as_mut().unwrap().1.number = number;
            };
            assert_eq!(refused(accepted, number), "view number");
            let committed = |record: &mut VoterRecord, number| {
                record.committed.as_mut().unwrap().number = number;
            };
            assert_eq!(refused(committed, number), "view number");
        }
        for round in [Ballot::ROUND_MAX + 1, u32::MAX] {
            let mut forged = full();
            forged.acceptor.promised.round = round;
            let (field, value) = ("round", u64::from(round));
            let refusal = Err(CodecError::Value { field, value });
            assert_eq!(VoterRecord::decode(&forged.encode()), refusal);
        }
    }

    /// A false positive could lose acknowledged writes; a false negative only costs time.
    #[test]
    fn a_disk_lost_its_cache_only_between_a_process_and_the_next_one_of_another_boot() {
        let life = |boot_id, incarnation| Life {
            boot_id,
            incarnation,
        };
        let mut record = VoterRecord::default();
        assert!(!record.lost_cache_before(life(2, 8)), "never attached");
        record.note(ReplicaMark::Attached(ReplicaId(1)));
        record.note(ReplicaMark::Opened(3));
        record.opened_in = Some(life(1, 7));
        record.note(ReplicaMark::Written(5));
        for (next, lost) in [
            (life(2, 8), true),
            (life(1, 8), false),
            (life(2, 9), false),
            (life(2, 7), false),
        ] {
            assert_eq!(record.lost_cache_before(next), lost, "{next:?}");
        }
        let mut exchanged = record;
        exchanged.note(ReplicaMark::Attached(ReplicaId(2)));
        assert!(!exchanged.lost_cache_before(life(2, 8)));
        record.note(ReplicaMark::Closing);
        assert!(!record.lost_cache_before(life(2, 8)));
    }

    /// The metadata may have failed with the disk. Then nothing else says that writes are missing.
    #[test]
    fn a_cache_lost_in_a_failure_is_remembered_until_the_replica_is_attached() {
        let mut record = VoterRecord::default();
        record.note(ReplicaMark::Attached(ReplicaId(1)));
        for (next, first, loss) in [
            (ReplicaMark::Opened(3), 7, CacheLoss::WritesAndMarks),
            (ReplicaMark::Closing, 20, CacheLoss::Writes),
        ] {
            record.note(next);
            assert_eq!(record.cache_lost(), None, "{next:?}");
            record.note(ReplicaMark::LostCache(loss));
            record.note(ReplicaMark::LostCache(CacheLoss::Writes));
            // The host does not boot in between.
            for incarnation in first..first + 3 {
                let read = VoterRecord::decode(&record.encode()).unwrap();
                assert_eq!(read.cache_lost(), Some(loss), "{next:?}, {incarnation}");
                record.begin_without_cache(Life {
                    boot_id: 1,
                    incarnation,
                });
            }
        }
        record.note(ReplicaMark::Attached(ReplicaId(2)));
        assert_eq!(record.cache_lost(), None, "another disk");
    }

    #[test]
    fn the_newest_view_may_be_accepted_or_committed() {
        let mut record = full();
        record.acceptor.accepted.as_mut().unwrap().1.number = ViewNumber(9);
        assert_eq!(record.newest().unwrap().number, ViewNumber(9));
        record.committed.as_mut().unwrap().number = ViewNumber(10);
        assert_eq!(record.newest().unwrap().number, ViewNumber(10));
        assert_eq!(VoterRecord::default().newest(), None);
    }
}
