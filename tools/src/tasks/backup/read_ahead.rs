//! Reads and hashes the 64 KiB *clusters* of a volume or a backup on several threads, and hands them to the caller in
//! their order.
//!
//! Hashing takes about as long as reading from a fast disk. One thread that did both in turn would leave the disk idle
//! for half of the time.

use std::collections::VecDeque;
use std::{iter, panic, thread};

use super::digests::{Digest, digest};
use super::error::{Result, no_thread};
use super::qcow2::CLUSTER_LEN;

/// Clusters that one thread reads, with one request if they are adjacent.
const BATCH_LEN: usize = 32;
/// Batches that are read at the same time.
const BATCHES_MAX: usize = 4;
/// What O_DIRECT needs of memory, offsets and lengths.
pub(super) const ALIGNMENT: usize = 4096;

/// The first `len` bytes of `buffer` from an address that is fit for O_DIRECT. The buffer grows as needed.
pub(super) fn aligned(buffer: &mut Vec<u8>, len: usize) -> &mut [u8] {
    buffer.resize(buffer.len().max(len + ALIGNMENT), 0);
    let start = buffer.as_ptr().addr().wrapping_neg() % ALIGNMENT;
    &mut buffer[start..][..len]
}

/// The data of a cluster, and their digest; `None` if they are zeroes.
pub(super) type Hashed<'a> = (&'a [u8], Option<Digest>);

/// Calls `take` with each of `clusters` and the result of reading it, until `take` or `clusters` fails.
///
/// `read` runs on other threads. It fills a buffer with a run of clusters, each of which `is_adjacent` to the next. Its
/// error is the result for the whole run.
pub(super) fn read_ahead<C: Send>(
    clusters: impl Iterator<Item = Result<C>>,
    is_adjacent: impl Fn(&C, &C) -> bool + Sync,
    read: impl Fn(&[C], &mut [u8]) -> Result<()> + Sync,
    mut take: impl FnMut(C, Result<Hashed<'_>>) -> Result<()>,
) -> Result<()> {
    let read_batch = &|batch: Vec<C>, mut buffer: Vec<u8>| {
        let mut rest = aligned(&mut buffer, batch.len() * CLUSTER_LEN);
        let mut digests = Vec::new();
        for run in batch.chunk_by(&is_adjacent) {
            let data;
            (data, rest) = rest.split_at_mut(run.len() * CLUSTER_LEN);
            let result = read(run, data);
            let hashed = |cluster| result.clone().map(|()| digest(cluster));
            digests.extend(data.chunks(CLUSTER_LEN).map(hashed));
        }
        (batch, buffer, digests)
    };
    let mut clusters = clusters.fuse();
    let mut batches = iter::from_fn(|| {
        let batch: Result<Vec<C>> = clusters.by_ref().take(BATCH_LEN).collect();
        (!batch.as_ref().is_ok_and(Vec::is_empty)).then_some(batch)
    });
    thread::scope(|scope| {
        let (mut free, mut under_way) = (vec![Vec::new(); BATCHES_MAX], VecDeque::new());
        loop {
            while let Some(buffer) = free.pop()
                && let Some(batch) = batches.next().transpose()?
            {
                let reader = thread::Builder::new()
                    .spawn_scoped(scope, move || read_batch(batch, buffer))
                    .map_err(no_thread)?;
                under_way.push_back(reader);
            }
            let Some(oldest) = under_way.pop_front() else {
                return Ok(());
            };
            let (batch, mut buffer, digests) = oldest
                .join()
                .unwrap_or_else(|cause| panic::resume_unwind(cause));
            let data = aligned(&mut buffer, batch.len() * CLUSTER_LEN).chunks(CLUSTER_LEN);
            for ((cluster, data), digest) in batch.into_iter().zip(data).zip(digests) {
                take(cluster, digest.map(|digest| (data, digest)))?;
            }
            free.push(buffer);
        }
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Mutex;

    use super::super::error::damaged;
    use super::*;

    /// Reads clusters that are filled with their own number. Returns those that were taken, and the first cluster and
    /// the length of each read.
    fn read_numbers(numbers: &[u8], unreadable: u8) -> (Result<()>, Vec<u8>, Vec<(u8, usize)>) {
        let (mut taken, reads) = (Vec::new(), Mutex::new(Vec::new()));
        let read = |run: &[u8], data: &mut [u8]| {
            assert!(data.as_ptr().addr().is_multiple_of(ALIGNMENT));
            reads.lock().unwrap().push((run[0], run.len()));
            for (cluster, number) in data.chunks_mut(CLUSTER_LEN).zip(run) {
                cluster.fill(*number);
            }
            match run.contains(&unreadable) {
                true => Err(damaged(Path::new("image"), "a bad sector")),
                false => Ok(()),
            }
        };
        let take = |number, hashed: Result<Hashed<'_>>| {
            let (data, found) = hashed?;
            assert!(data == [number; CLUSTER_LEN] && found == digest(data));
            taken.push(number);
            Ok(())
        };
        let clusters = numbers.iter().copied().map(Ok);
        let result = read_ahead(clusters, |one, next| one + 1 == *next, read, take);
        let mut reads = reads.into_inner().unwrap();
        reads.sort_unstable();
        (result, taken, reads)
    }

    #[test]
    fn clusters_arrive_in_order_and_adjacent_ones_are_read_together() {
        let numbers = Vec::from_iter((0..170).chain([200, 210, 211]));
        let (result, taken, reads) = read_numbers(&numbers, 255);
        result.unwrap();
        assert_eq!(taken, numbers);
        assert_eq!(reads[4..], [(128, 32), (160, 10), (200, 1), (210, 2)]);
    }

    #[test]
    fn nothing_is_taken_from_an_unreadable_batch_on() {
        let (result, taken, reads) = read_numbers(&Vec::from_iter(0..250), 40);
        assert!(result.is_err());
        assert_eq!(taken, Vec::from_iter(0..32));
        assert_eq!(reads.len(), 1 + BATCHES_MAX);
    }
}
