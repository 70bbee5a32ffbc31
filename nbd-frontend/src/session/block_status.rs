//! The metadata contexts that an NBD client may select, and the fitting of an answer to its BLOCK_STATUS request.
//! `base:allocation` reports holes and zeroes. `x-twinblk:dirty` reports the bytes that the other replica may lack.
//!
//! The caller reports what it knows. What it does not know is filled in here on the safe side, so that no
//! caller can make a client skip data that is there.

// SPDX-License-Identifier: MIT OR Apache-2.0

use super::limits::STATUS_EXTENT_COUNT_MAX;
use crate::proto::constants::{BASE_ALLOCATION, TWINBLK_DIRTY, TWINBLK_DIRTY_SHORT, status};
use crate::proto::reply::StatusExtent;

/// Metadata contexts, selected or asked about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Contexts {
    /// `base:allocation`.
    pub allocation: bool,
    /// `x-twinblk:dirty`.
    pub dirty: bool,
    /// `twinblk:dirty`, the shorter name of `x-twinblk:dirty`.
    pub dirty_short: bool,
}

impl Contexts {
    /// Whether no context is selected.
    pub const fn is_empty(self) -> bool {
        !self.allocation && !self.wants_dirty()
    }

    /// Whether `x-twinblk:dirty` is selected under either name.
    pub const fn wants_dirty(self) -> bool {
        self.dirty || self.dirty_short
    }

    /// Ids and names of the selected contexts, in the order of the ids.
    pub(super) fn iter(self) -> impl Iterator<Item = (u32, &'static str)> {
        let all = [
            (self.allocation, (ALLOCATION_ID, BASE_ALLOCATION)),
            (self.dirty, (DIRTY_ID, TWINBLK_DIRTY)),
            (self.dirty_short, (DIRTY_SHORT_ID, TWINBLK_DIRTY_SHORT)),
        ];
        all.into_iter()
            .filter_map(|(selected, context)| selected.then_some(context))
    }

    /// The contexts that `queries` list: a context by its name, all of a namespace by its wildcard, and every
    /// context if there is no query. Unknown queries match nothing.
    pub(super) fn listed(queries: &[&str]) -> Self {
        let matches = |name: &str, namespace: &str| {
            let mut found = queries.iter();
            queries.is_empty() || found.any(|query| *query == name || *query == namespace)
        };
        Self {
            allocation: matches(BASE_ALLOCATION, "base:"),
            dirty: matches(TWINBLK_DIRTY, "x-twinblk:"),
            dirty_short: matches(TWINBLK_DIRTY_SHORT, "twinblk:"),
        }
    }

    /// The contexts that `queries` select: by name only.
    pub(super) fn selected(queries: &[&str]) -> Self {
        Self {
            allocation: queries.contains(&BASE_ALLOCATION),
            dirty: queries.contains(&TWINBLK_DIRTY),
            dirty_short: queries.contains(&TWINBLK_DIRTY_SHORT),
        }
    }
}

/// Id of `base:allocation` once selected.
const ALLOCATION_ID: u32 = 1;
/// Id of `x-twinblk:dirty` once selected.
const DIRTY_ID: u32 = 2;
/// Id of `twinblk:dirty` once selected.
const DIRTY_SHORT_ID: u32 = 3;

/// What the caller knows about a range, from its first byte on.
///
/// A list may end early, and extents may be empty, equal to their neighbours, or reach beyond the
/// range. A list without bytes means: nothing is known, so the range may hold data, and other
/// copies may lack it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BlockStatus {
    /// For `base:allocation`: [`status::HOLE`] and [`status::ZERO`].
    pub allocation: Vec<StatusExtent>,
    /// For `x-twinblk:dirty`: [`status::DIRTY`].
    pub dirty: Vec<StatusExtent>,
}

impl BlockStatus {
    /// The answer for the context with this id, fitted to a request of `len` bytes; `one`: only the first extent.
    pub(super) fn answer(&self, id: u32, len: u64, one: bool) -> Vec<StatusExtent> {
        // `unknown` is the safe status for a range of which nothing is known: allocated data (no flag), or dirty.
        let (known, unknown) = if id == ALLOCATION_ID {
            (&self.allocation, 0)
        } else {
            (&self.dirty, status::DIRTY)
        };
        let count_max = if one { 1 } else { STATUS_EXTENT_COUNT_MAX };
        let mut fit = fit(known, len, count_max);
        if fit.is_empty() {
            fit.push(StatusExtent {
                len,
                status: unknown,
            });
        }
        fit
    }
}

/// `extents` without empty ones, neighbours of one status joined, cut off at `len` bytes in all and at
/// `count_max`. A shorter answer than was asked for is always allowed: the client asks again from there.
fn fit(extents: &[StatusExtent], len: u64, count_max: usize) -> Vec<StatusExtent> {
    let mut fit: Vec<StatusExtent> = Vec::new();
    let mut left = len;
    for extent in extents {
        let part = extent.len.min(left);
        if part == 0 {
            continue;
        }
        let is_full = fit.len() == count_max;
        match fit.last_mut() {
            Some(last) if last.status == extent.status => last.len += part,
            _ if is_full => break,
            _ => fit.push(StatusExtent {
                len: part,
                ..*extent
            }),
        }
        left -= part;
    }
    fit
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extent(len: u64, status: u32) -> StatusExtent {
        StatusExtent { len, status }
    }

    #[test]
    fn extents_are_joined_and_cut_off_at_the_request() {
        let known = [
            extent(0, 1),
            extent(10, 3),
            extent(5, 3),
            extent(0, 0),
            extent(20, 0),
            extent(100, 3),
        ];
        let answer = |len, one| {
            let status = BlockStatus {
                allocation: known.to_vec(),
                dirty: Vec::new(),
            };
            status.answer(ALLOCATION_ID, len, one)
        };
        assert_eq!(
            answer(40, false),
            [extent(15, 3), extent(20, 0), extent(5, 3)]
        );
        assert_eq!(answer(40, true), [extent(15, 3)]);
        assert_eq!(answer(12, true), [extent(12, 3)]);
        assert_eq!(answer(15, false), [extent(15, 3)]);
    }

    #[test]
    fn what_is_not_known_may_hold_data_that_others_lack() {
        let unknown = BlockStatus::default();
        assert_eq!(unknown.answer(ALLOCATION_ID, 7, false), [extent(7, 0)]);
        assert_eq!(unknown.answer(DIRTY_ID, 7, true), [extent(7, 1)]);
    }

    #[test]
    fn an_answer_is_bounded() {
        let known: Vec<_> = (0..3000).map(|nr| extent(1, nr % 2)).collect();
        assert_eq!(fit(&known, 3000, STATUS_EXTENT_COUNT_MAX).len(), 1024);
    }
}
