//! Walks through a volume in chunks of 1 MiB, together with the digests that the other host computes of its own copy.
//! Checks of snapshots, and rollbacks, compare the two hosts with this, without sending the data.
//!
//! Only chunks in which some copy has data are visited, so holes cost nothing.

use std::ops::Range;
use std::sync::mpsc::sync_channel;
use std::thread;

use twinblk_api::{ContentQuery, ErrorReport};
use twinblk_host::image::{CHUNK_LEN, coalesce};

use super::query;
use crate::context::Context;
use crate::context::progress::CopyProgress;

const CHUNK: u64 = CHUNK_LEN as u64;

/// The chunks of a volume in which any of its copies may have data.
pub(super) struct Chunks(Vec<Range<u64>>);

impl Chunks {
    pub(super) fn covering(mut extents: Vec<Range<u64>>, size: u64) -> Self {
        extents.retain(|run| run.start < run.end.min(size));
        extents.sort_unstable_by_key(|run| run.start);
        let outward = |run: Range<u64>| {
            run.start / CHUNK * CHUNK..run.end.min(size).next_multiple_of(CHUNK).min(size)
        };
        Self(coalesce(extents.into_iter().map(outward)))
    }

    /// A function that takes the length of each visited chunk, and shows the progress of the walk.
    pub(super) fn progress<'a>(&self, context: &'a Context) -> impl FnMut(usize) + use<'a> {
        let (mut progress, mut done, total) = (CopyProgress::new(context), 0, bytes(&self.0));
        move |len| {
            done += len as u64;
            progress.show(done, total);
        }
    }

    pub(super) fn offsets(&self) -> impl Iterator<Item = u64> {
        self.0.iter().flat_map(|run| run.clone().step_by(CHUNK_LEN))
    }
}

pub(super) fn bytes(extents: &[Range<u64>]) -> u64 {
    let lens = extents.iter().map(|run| run.end.saturating_sub(run.start));
    lens.fold(0, u64::saturating_add)
}

/// A volume in the replica or in a snapshot of one node.
#[derive(Clone, Copy)]
pub(super) struct NodeVolume<'a> {
    pub(super) context: &'a Context,
    pub(super) node: &'a str,
    pub(super) resource: &'a str,
    pub(super) snapshot: Option<&'a str>,
    pub(super) volume: u16,
}

/// The other node's answer about one chunk.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Remote {
    Digest(String),
    Unreadable,
    /// The node is away, too old, or has no current copy.
    Unknown,
}

impl<'a> NodeVolume<'a> {
    /// The volume in the replica of `node`.
    pub(super) fn new(context: &'a Context, node: &'a str, resource: &'a str, volume: u16) -> Self {
        Self {
            context,
            node,
            resource,
            snapshot: None,
            volume,
        }
    }

    /// The same volume in the node's copy of the snapshot `name`.
    pub(super) fn in_snapshot(mut self, name: &'a str) -> Self {
        self.snapshot = Some(name);
        self
    }

    /// The ascending byte ranges that may have data.
    pub(super) fn extents(self) -> Result<Vec<Range<u64>>, ErrorReport> {
        let (snapshot, volume) = (self.snapshot.map(str::to_owned), self.volume);
        let asked = ContentQuery::Extents { snapshot, volume };
        Ok(query(self.context, Some(self.node), self.resource, asked)?.extents)
    }

    /// Asks the node for the digest of the chunk at each offset. An inner `None` is an unreadable chunk; the outer
    /// `None` means that the node has given no usable answer.
    pub(super) fn digests(self, offsets: Vec<u64>) -> Option<Vec<Option<String>>> {
        let (snapshot, volume, count) =
            (self.snapshot.map(str::to_owned), self.volume, offsets.len());
        let asked = ContentQuery::Digests {
            snapshot,
            volume,
            offsets,
        };
        let report = query(self.context, Some(self.node), self.resource, asked).ok()?;
        Some(report.digests).filter(|digests| digests.len() == count)
    }
}

/// Calls `visit` with the offset of each chunk, in order, and with that chunk's digest in `other`. A thread fetches the
/// digests ahead, so the other node has read a chunk before `visit` may overwrite it. Without `other`, or once its node
/// fails to answer, `visit` gets [`Remote::Unknown`].
pub(super) fn each_chunk<E>(
    chunks: &Chunks,
    other: Option<NodeVolume<'_>>,
    mut visit: impl FnMut(u64, Remote) -> Result<(), E>,
) -> Result<(), E> {
    thread::scope(|scope| {
        let (sender, batches) = sync_channel(1);
        scope.spawn(move || {
            let mut offsets = chunks.offsets().peekable();
            while offsets.peek().is_some() {
                let batch = offsets.by_ref().take(ContentQuery::DIGESTS_MAX).collect();
                sender.send(other?.digests(batch)?).ok()?;
            }
            Some(())
        });
        let digests = batches.into_iter().flatten();
        let mut digests = digests.map(|digest| digest.map_or(Remote::Unreadable, Remote::Digest));
        chunks
            .offsets()
            .try_for_each(|offset| visit(offset, digests.next().unwrap_or(Remote::Unknown)))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn exactly_the_chunks_with_data_are_visited_once(
            runs in prop::collection::vec((0..40 * CHUNK, 1..3 * CHUNK), 0..12),
            size in 1..40 * CHUNK,
        ) {
            let extents: Vec<_> = runs.iter().map(|&(start, len)| start..start + len).collect();
            let has_data = |at: &u64| extents.iter().any(|it| it.start < size.min(at + CHUNK) && *at < it.end);
            let expected: Vec<_> = (0..size).step_by(CHUNK_LEN).filter(has_data).collect();
            prop_assert_eq!(Vec::from_iter(Chunks::covering(extents, size).offsets()), expected);
        }
    }
}
