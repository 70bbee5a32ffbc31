//! Lets resyncs and verifies skip the blocks that are holes on both replicas.
//!
//! ```text
//!   the side that requests blocks or digests              its peer
//!   searches its disk ── no hole: the blocks are read
//!     └─ HolesRequest ──────────────────────────────────▶ searches its disk
//!   skips the holes that both have ◀───────────────────── Holes
//! ```
//! Each side counts only the blocks whose lock was free when its search began, and it holds no lock, so guests never
//! wait for a search. A write that is under way may be one that the other replica does not get, and its blocks are
//! therefore read in the ordinary way. Every later write goes to both replicas, or ends the *session*, the connection
//! to the peer. So a common hole stays equal for the rest of the session, even if it is no hole any more.
//!
//! A hole may exist only in a disk's cache. Its marks in the dirty bitmap are cleared like those of copied blocks, so
//! they stay on disk until both replicas have flushed (promise 4 in docs/dev/rules.md).

use crate::engine::disk::ops::DiskOp;
use crate::engine::{CloseReason, DiskCommand, DiskReply, Engine, Outbox};
use crate::protocol::{Message, WriteId};
use crate::types::{BlockCount, BlockIndex, BlockRange, HoleMap, Instant, SessionId};

/// The id of the `ResyncAck` by which a target tells its source that it has skipped common holes. No request for blocks
/// has this id.
pub(super) const HOLES_ACK: WriteId = WriteId(0);

/// Shortest run of blocks that is worth a search, unless it reaches the end of the volume: 32 MiB. Copying pauses for a
/// round trip during a search.
const RUN_BLOCKS_MIN: u64 = 1 << 13;

/// The holes that both replicas are known to have in this session, and the search for more.
#[derive(Clone, Debug)]
pub(crate) struct CommonHoles {
    /// When the session or its last verify began.
    since: Instant,
    /// The result of the last search.
    known: Option<HoleMap>,
    search: Option<Search>,
    /// Blocks that were skipped from `since` on.
    skipped_blocks: u64,
}

#[derive(Clone, Debug)]
struct Search {
    stage: Stage,
    /// The blocks that nothing has ruled out so far.
    candidates: HoleMap,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// This disk is searched, and the peer is asked next.
    Own,
    /// The peer's answer is awaited.
    Asked,
    /// This disk is searched because the peer has asked.
    ForPeer,
}

/// What a resync or verify does at the start of a run of blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// It reads as usual.
    Read,
    /// It counts these first blocks of the run as equal.
    Skip(BlockRange),
    /// It waits for a search.
    Wait,
}

impl CommonHoles {
    pub(crate) fn new(since: Instant) -> Self {
        Self {
            since,
            known: None,
            search: None,
            skipped_blocks: 0,
        }
    }

    /// A verify begins. It looks for changes that bypassed the engine, so it relies on no earlier search.
    pub(crate) fn begin_verify(&mut self, now: Instant) {
        (self.since, self.known, self.skipped_blocks) = (now, None, 0);
        if let Some(search) = &mut self.search {
            search.candidates.holes.clear();
        }
    }

    pub(super) fn skipped_blocks(&self) -> u64 {
        self.skipped_blocks
    }

    pub(super) fn note_skipped(&mut self, blocks: BlockCount) {
        self.skipped_blocks = self.skipped_blocks.saturating_add(blocks.0);
    }

    /// `None` if the start of `run` has not been searched, and no search is under way.
    fn step_at(&mut self, run: BlockRange) -> Option<Step> {
        let has_start = |range: BlockRange| (range.start()..range.end()).contains(&run.start());
        let Some(HoleMap { holes, .. }) = self.known.as_ref().filter(|it| has_start(it.range))
        else {
            return self.search.is_some().then_some(Step::Wait);
        };
        let next = holes.partition_point(|hole| hole.end() <= run.start());
        let Some(hole) = holes.get(next).filter(|hole| has_start(**hole)) else {
            return Some(Step::Read);
        };
        let skipped = intersection(*hole, run);
        self.note_skipped(skipped.count());
        Some(Step::Skip(skipped))
    }
}

impl Engine {
    /// Decides how a resync or verify goes on with `run`, and begins a search if that is needed.
    pub(crate) fn step_at(&mut self, run: BlockRange, out: &mut Outbox) -> Step {
        let Some(holes) = self.peer.holes_mut() else {
            return Step::Read;
        };
        if let Some(step) = holes.step_at(run) {
            return step;
        }
        let is_worthwhile = run.count().0 >= RUN_BLOCKS_MIN
            || run.end() >= BlockIndex(self.volume_blocks().0)
            // Only the simulator takes this branch. It is legal, since the limit only saves round trips.
            || crate::buggify!("a short run is searched for holes");
        if !is_worthwhile || !self.may_search(run) {
            return Step::Read;
        }
        self.begin_search(run, Stage::Own, out);
        Step::Wait
    }

    /// Whether the local disk may be searched in `range`. With an integrity map (block checksums) every block is read
    /// instead, since a hole may be a write that the disk has lost.
    fn may_search(&self, range: BlockRange) -> bool {
        let fits = range.end().0 <= self.disk.replica_blocks().0;
        fits && self.disk.is_attached() && !self.disk.has_integrity_map()
    }

    /// Starts a search of the local disk. Its candidates are the blocks of `range` that no write has locked now.
    fn begin_search(&mut self, range: BlockRange, stage: Stage, out: &mut Outbox) {
        let candidates = HoleMap {
            range,
            holes: self.locks.unwritten_in(range),
        };
        if let Some((session, holes)) = self.peer.session_id().zip(self.peer.holes_mut()) {
            holes.search = Some(Search { stage, candidates });
            let since = holes.since;
            let command = DiskCommand::FindHoles { range, since };
            self.submit_io(DiskOp::FindHoles(session), command, out);
        }
    }

    /// The peer asks for the holes in `range`. Only one search runs at a time, so a second one is a protocol error.
    pub(crate) fn on_holes_request(&mut self, range: BlockRange, out: &mut Outbox) {
        let is_expected = self.peer.holes().is_some_and(|it| it.search.is_none());
        if !is_expected || range.is_empty() {
            self.end_session(CloseReason::Protocol, out);
        } else if self.may_search(range) {
            self.begin_search(range, Stage::ForPeer, out);
        } else {
            self.peer.send(Message::Holes(HoleMap::none(range)), out);
        }
    }

    /// This disk was searched. After an error there is no `reply`: the blocks are then read, which shows what is wrong.
    pub(crate) fn on_own_holes(
        &mut self,
        session: SessionId,
        reply: Option<DiskReply>,
        out: &mut Outbox,
    ) {
        let is_current = self.peer.session_id() == Some(session);
        let Some(holes) = self.peer.holes_mut().filter(|_| is_current) else {
            return;
        };
        let Some(Search { stage, candidates }) = holes.search.take() else {
            return;
        };
        let own = match reply {
            Some(DiskReply::Holes(found)) => narrowed(&candidates, &found),
            _ => HoleMap::none(candidates.range),
        };
        if stage == Stage::ForPeer {
            self.peer.send(Message::Holes(own), out);
        } else if own.holes.is_empty() {
            holes.known = Some(own);
            self.pull(out);
        } else {
            let range = own.range;
            holes.search = Some(Search {
                stage: Stage::Asked,
                candidates: own,
            });
            self.peer.send(Message::HolesRequest { range }, out);
        }
    }

    /// The peer has answered `HolesRequest`. It may have searched only the beginning of the range; any other answer is
    /// a protocol error. The resync then requests more blocks (`pull`).
    pub(crate) fn on_peer_holes(&mut self, theirs: &HoleMap, out: &mut Outbox) {
        let is_answered = |search: &mut Search| {
            let (asked, searched) = (search.candidates.range, theirs.range);
            let fits = searched.start() == asked.start() && asked.contains(searched);
            search.stage == Stage::Asked && fits && !searched.is_empty()
        };
        if let Some(holes) = self.peer.holes_mut()
            && let Some(search) = holes.search.take_if(is_answered)
        {
            holes.known = Some(narrowed(&search.candidates, theirs));
            self.pull(out);
        } else {
            self.end_session(CloseReason::Protocol, out);
        }
    }
}

/// The holes of `found` that are among the `candidates`, as many as a map may have.
fn narrowed(candidates: &HoleMap, found: &HoleMap) -> HoleMap {
    let mut both = HoleMap::none(found.range);
    let (mut left, mut right) = (&candidates.holes[..], &found.holes[..]);
    while let ([one, after_one @ ..], [other, after_other @ ..]) = (left, right) {
        if one.overlaps(*other) && both.holes.len() < HoleMap::HOLES_MAX {
            both.holes.push(intersection(*one, *other));
        }
        match one.end() < other.end() {
            true => left = after_one,
            false => right = after_other,
        }
    }
    both
}

fn intersection(one: BlockRange, other: BlockRange) -> BlockRange {
    BlockRange::between(one.start().max(other.start()), one.end().min(other.end()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::engine::request::overlap::{Access, LockOwner, RangeLocks};
    use crate::types::slab::Key;

    fn range(start: u64, count: u64) -> BlockRange {
        BlockRange::new(BlockIndex(start), BlockCount(count))
    }

    proptest! {
        /// The oracle looks at each block.
        #[test]
        fn a_block_is_skipped_if_it_is_a_hole_that_nobody_writes(
            locked in prop::collection::vec((0..80_u64, 1..12_u64, any::<bool>()), 0..8),
            edges in prop::collection::btree_set(10..=70_u64, 0..12),
        ) {
            let (all, mut locks, mut written) = (range(10, 60), RangeLocks::default(), BTreeSet::new());
            for (start, count, writes) in locked {
                let access = if writes { Access::Exclusive } else { Access::Shared };
                locks.acquire(range(start, count), access, LockOwner::Write(Key::default()));
                written.extend((start..start + count).filter(|_| writes));
            }
            let edges = Vec::from_iter(edges);
            let holes = edges.as_chunks::<2>().0.iter().map(|it| range(it[0], it[1] - it[0]));
            let found = HoleMap { range: all, holes: holes.collect() };
            let free = HoleMap { range: all, holes: locks.unwritten_in(all) };
            let mut common = CommonHoles::new(Instant::ZERO);
            common.known = Some(narrowed(&free, &found));
            for nr in 0..80 {
                let block = range(nr, 1);
                let is_hole = found.holes.iter().any(|hole| hole.contains(block));
                let expected = match is_hole && !written.contains(&nr) {
                    true => Step::Skip(block),
                    false => Step::Read,
                };
                prop_assert_eq!(common.step_at(block), all.contains(block).then_some(expected));
            }
        }
    }
}
