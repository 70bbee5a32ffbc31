//! vhost-user inflight I/O tracking: records which of a guest's requests have been taken but not completed, so that
//! they can be resubmitted after a restart of the daemon. The record is in a memfd that the *client* (QEMU) keeps and
//! hands to the next connection.
//!
//! Requests complete out of order, so the rings alone do not say which ones are left. A request is identified by its
//! *head*, the index of its first descriptor. The layout is the one that the vhost-user specification suggests for
//! split rings; a batch is always one request.
//!
//! Invariant: wherever this process ends, the requests taken from a ring are those in the used ring and those that
//! [`Record::recover`] returns.

use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, ftruncate, memfd_create};
use vhost::vhost_user::message::{FrontendReq, VhostUserInflight};
use vm_memory::{AtomicAccess, Bytes, VolatileSlice};

use crate::error::{Error, RingError};
use crate::mapping::Mapping;
use crate::message::QUEUE_SIZE_MAX;

/// Offsets in the header of a queue's record.
const VERSION: usize = 8;
const ENTRY_COUNT: usize = 10;
const LAST_HEAD: usize = 12;
const USED_INDEX: usize = 14;
const HEADER_LEN: usize = 16;
/// An entry begins with a byte that says whether its descriptor is the head of a request under way.
const ENTRY_LEN: usize = 16;
/// Offset in an entry of the number that orders the requests.
const SEQUENCE: usize = 8;

/// Why an access cannot fail.
const CHECKED: &str = "the record is aligned, and has an entry for each descriptor of its ring";

/// The records of all queues.
pub(crate) struct Inflight {
    mapping: Mapping,
    queue_count: u16,
    /// Bytes of each queue's record.
    record_len: usize,
}

fn record_len(queue_size: u16) -> usize {
    (HEADER_LEN + ENTRY_LEN * usize::from(queue_size)).next_multiple_of(64)
}

/// Bytes of the file for all queues. There is room for the largest rings: some builds of QEMU let a guest make larger
/// ones than they have announced.
fn area_len(area: &VhostUserInflight) -> u64 {
    u64::from(area.num_queues) * record_len(QUEUE_SIZE_MAX) as u64
}

impl Inflight {
    /// An empty file for these queues, and the payload of the reply that describes it.
    pub(crate) fn create(area: &VhostUserInflight) -> Result<(OwnedFd, Vec<u8>), Error> {
        let fd = memfd_create(
            "vhost-inflight",
            MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING,
        )?;
        ftruncate(&fd, area_len(area))?;
        fcntl_add_seals(&fd, SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL)?;
        // By hand, since the struct has padding.
        let shape = u64::from(area.num_queues) | u64::from(area.queue_size) << 16;
        Ok((
            fd,
            [area_len(area), 0, shape].map(u64::to_le_bytes).concat(),
        ))
    }

    /// Maps the file that the client hands back, and derives the length of each queue's record from its size.
    pub(crate) fn map(area: &VhostUserInflight, fd: OwnedFd) -> Result<Self, Error> {
        // The daemon that made the file may have made it no larger than was asked.
        let has_room =
            |size| area.mmap_size >= u64::from(area.num_queues) * record_len(size) as u64;
        let size = [QUEUE_SIZE_MAX, area.queue_size]
            .into_iter()
            .find(|it| has_room(*it));
        let record_len = record_len(size.ok_or(Error::Malformed(FrontendReq::SET_INFLIGHT_FD))?);
        let len = u64::from(area.num_queues) * record_len as u64;
        Ok(Self {
            mapping: Mapping::new(fd, area.mmap_offset, len)?,
            queue_count: area.num_queues,
            record_len,
        })
    }

    /// Whether every access so far has reached the client's file, which fails if the client has truncated it.
    pub(crate) fn is_intact(&self) -> bool {
        self.mapping.is_intact()
    }

    /// The record of a queue with `size` descriptors.
    pub(crate) fn record(&self, queue: u8, size: u16) -> Result<Record<'_>, RingError> {
        if u16::from(queue) >= self.queue_count || record_len(size) > self.record_len {
            return Err(RingError::Inflight);
        }
        let len = self.record_len;
        let bytes = self
            .mapping
            .bytes()
            .subslice(usize::from(queue) * len, len)
            .expect(CHECKED);
        Ok(Record { bytes, size })
    }
}

/// What an earlier connection has left of a queue.
pub(crate) struct Recovered {
    /// The heads of its requests, the oldest first.
    pub(crate) heads: Vec<u16>,
    pub(crate) next_sequence: u64,
}

/// The record of one queue. Heads are below its size.
pub(crate) struct Record<'a> {
    bytes: VolatileSlice<'a>,
    size: u16,
}

impl Record<'_> {
    /// Returns the requests that an earlier connection has left in flight, or `None` if the record is new. `used_index`
    /// is the index of the used ring. If that is one ahead of the record, the earlier process ended in the middle of a
    /// completion, which is finished here.
    pub(crate) fn recover(&self, used_index: u16) -> Result<Option<Recovered>, RingError> {
        if self.load::<u16>(VERSION) == 0 {
            self.store(ENTRY_COUNT, self.size);
            self.store(USED_INDEX, used_index);
            self.store(VERSION, 1_u16);
            return Ok(None);
        }
        match (
            used_index.wrapping_sub(self.load(USED_INDEX)),
            self.load(LAST_HEAD),
        ) {
            (0, _) => {}
            (1, head) if head < self.size => self.end_completion(head, used_index),
            _ => return Err(RingError::Inflight),
        }
        let open = (0..self.size).filter(|head| self.load::<u8>(entry(*head)) != 0);
        let mut open: Vec<(u64, u16)> = open
            .map(|head| (self.load(entry(head) + SEQUENCE), head))
            .collect();
        open.sort_unstable();
        Ok(Some(Recovered {
            next_sequence: open.last().map_or(0, |(last, _)| last.wrapping_add(1)),
            heads: open.into_iter().map(|(_, head)| head).collect(),
        }))
    }

    /// Marks a request as in flight. `sequence` gives the order of resubmission.
    pub(crate) fn note_taken(&self, head: u16, sequence: u64) {
        self.store(entry(head) + SEQUENCE, sequence);
        self.store(entry(head), 1_u8);
    }

    /// Called before a request enters the used ring.
    pub(crate) fn begin_completion(&self, head: u16) {
        self.store(LAST_HEAD, head);
    }

    /// Called after a request has entered the used ring.
    pub(crate) fn end_completion(&self, head: u16, used_index: u16) {
        self.store(entry(head), 0_u8);
        self.store(USED_INDEX, used_index);
    }

    fn load<T: AtomicAccess>(&self, at: usize) -> T {
        self.bytes.load(at, Ordering::Acquire).expect(CHECKED)
    }

    fn store<T: AtomicAccess>(&self, at: usize, value: T) {
        self.bytes
            .store(value, at, Ordering::Release)
            .expect(CHECKED);
    }
}

/// Offset in a queue's record of the entry for descriptor `head`.
fn entry(head: u16) -> usize {
    HEADER_LEN + ENTRY_LEN * usize::from(head)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ring_may_be_larger_than_announced_if_the_file_has_room() {
        let mut area = VhostUserInflight::new(0, 0, 2, 128);
        for (len, fits) in [(area_len(&area), true), (2 * record_len(128) as u64, false)] {
            area.mmap_size = len;
            let inflight = Inflight::map(&area, Inflight::create(&area).unwrap().0).unwrap();
            inflight.record(1, 128).unwrap().note_taken(127, 0);
            let large = inflight.record(1, 1024);
            assert_eq!(large.map(|it| it.note_taken(1023, 1)).is_ok(), fits);
        }
    }

    /// Requests 5, 2 and 7 are taken, and the process ends after each step of the completion of 2.
    #[test]
    fn a_request_is_either_used_or_recovered_wherever_the_process_ends() {
        for steps in 0..=4 {
            let mut area = VhostUserInflight::new(0, 0, 2, 8);
            area.mmap_size = area_len(&area);
            let inflight = Inflight::map(&area, Inflight::create(&area).unwrap().0).unwrap();
            let record = inflight.record(1, 8).unwrap();
            assert!(record.recover(u16::MAX).unwrap().is_none());
            for (sequence, head) in (0..).zip([5, 2, 7]) {
                record.note_taken(head, sequence);
            }
            if steps >= 1 {
                record.begin_completion(2);
            }
            let used_index = if steps >= 2 { 0 } else { u16::MAX };
            if steps >= 3 {
                record.store(entry(2), 0_u8);
            }
            if steps >= 4 {
                record.end_completion(2, used_index);
            }
            let recovered = record.recover(used_index).unwrap().unwrap();
            let left: &[u16] = if steps >= 2 { &[5, 7] } else { &[5, 2, 7] };
            assert_eq!((&recovered.heads[..], recovered.next_sequence), (left, 3));
            assert_eq!(record.recover(9).err(), Some(RingError::Inflight));
        }
    }
}
