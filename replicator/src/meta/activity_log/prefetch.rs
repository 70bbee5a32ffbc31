//! Predicts which extents guests write next, so that one transaction of the activity log brings them in together.
//!
//! A write to a *cold* 4 MiB extent, one that the log does not list, is a *miss*: it waits for a durable transaction
//! that makes the extent *hot*. Recent misses are classified as sequential, scattered or lone, and the pattern selects
//! the extents that fill the rest of the transaction.
//!
//! A needless extent in the log is safe. But it costs 4 MiB of comparison after a crash, so a lone miss prefetches
//! nothing.

use core::time::Duration;
use std::collections::VecDeque;

use crate::types::{ExtentNr, Instant};

/// Misses that are remembered, one for each transaction.
const MISSES_MAX: usize = 16;
/// For how long a miss counts.
const RECENT: Duration = Duration::from_secs(2);
/// A miss still continues a stream if it lies up to this many extents beyond the last prefetched one: those between may
/// be hot, or skipped.
const STREAM_GAP_MAX: u32 = 8;
/// Extents prefetched ahead of a stream: the rest of a transaction.
const AHEAD_MAX: u32 = 63;
/// Writes count as scattered over an area once it has had this many recent misses.
const SCATTERED_MIN: usize = 7;
/// How far from a miss cold neighbours are looked for. This bounds the search in an area that is nearly all hot.
const DISTANCE_MAX: u32 = 1024;

/// How a miss relates to the recent ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pattern {
    Lone,
    /// It continues a stream. `ahead` doubles with each miss, like a filesystem's readahead.
    Sequential {
        ahead: u32,
    },
    /// Misses are frequent between these extents, and the log can hold them all.
    Scattered {
        first: u32,
        last: u32,
    },
}

/// A write has found its extent cold.
#[derive(Clone, Copy, Debug)]
pub(super) struct Miss {
    extent: u32,
    at: Instant,
    pattern: Pattern,
    /// How many consecutive extents writes were waiting for, from this one on.
    run: u32,
}

impl Miss {
    /// The extents that are likely next, nearest first. Some may be hot, or behind the end of the volume.
    pub(super) fn likely(self) -> impl Iterator<Item = ExtentNr> {
        let (behind, ahead) = match self.pattern {
            Pattern::Lone => (0, 0),
            Pattern::Sequential { ahead } => (0, ahead),
            Pattern::Scattered { first, last } => (self.extent - first, last - self.extent),
        };
        let both = move |distance| {
            [
                self.extent
                    .checked_add(distance)
                    .filter(|_| distance <= ahead),
                self.extent
                    .checked_sub(distance)
                    .filter(|_| distance <= behind),
            ]
        };
        let distances = 1..=ahead.max(behind).min(DISTANCE_MAX);
        distances.flat_map(both).flatten().map(ExtentNr)
    }

    pub(super) fn is_scattered(self) -> bool {
        matches!(self.pattern, Pattern::Scattered { .. })
    }

    fn ahead(self) -> u32 {
        match self.pattern {
            Pattern::Sequential { ahead } => ahead,
            Pattern::Lone | Pattern::Scattered { .. } => 0,
        }
    }

    fn is_continued_at(self, extent: u32) -> bool {
        extent > self.extent && extent - self.extent <= self.run.max(self.ahead() + STREAM_GAP_MAX)
    }
}

/// The newest misses, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct MissHistory {
    misses: VecDeque<Miss>,
}

impl MissHistory {
    /// Classifies a miss in a log with this many `slots`.
    pub(super) fn classify(&self, at: Instant, ExtentNr(extent): ExtentNr, slots: u16) -> Miss {
        let recent = self.misses.iter().filter(|it| at.since(it.at) < RECENT);
        let stream = recent.clone().rfind(|it| it.is_continued_at(extent));
        // The recent misses that belong to no stream (`ahead` is 0), and are so near that the log could hold all
        // extents between them.
        let near = recent
            .filter(|it| it.ahead() == 0 && it.extent.abs_diff(extent) < u32::from(slots / 2))
            .map(|it| it.extent);
        let pattern = match stream {
            Some(stream) => Pattern::Sequential {
                ahead: AHEAD_MAX.min(2 * stream.ahead() + 1),
            },
            None if near.clone().count() >= SCATTERED_MIN => Pattern::Scattered {
                first: near.clone().fold(extent, u32::min),
                last: near.fold(extent, u32::max),
            },
            None => Pattern::Lone,
        };
        Miss {
            extent,
            at,
            pattern,
            run: 1,
        }
    }

    /// Remembers a miss, with the `awaited` extents of its transaction.
    pub(super) fn note(&mut self, mut miss: Miss, awaited: impl Iterator<Item = ExtentNr>) {
        for ExtentNr(extent) in awaited {
            miss.run += u32::from(extent == miss.extent + miss.run);
        }
        if self.misses.len() == MISSES_MAX {
            self.misses.pop_front();
        }
        self.misses.push_back(miss);
    }
}
