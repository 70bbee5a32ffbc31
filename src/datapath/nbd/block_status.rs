//! Answers NBD's BLOCK_STATUS: the disk knows which ranges are holes, and the replication engine's dirty bitmap which
//! ranges differ from the peer.
//!
//! Holes of a file are searched for on a thread, since the filesystem may have to read from its disk. For a block
//! device, the disk queue knows what was zeroed since the device was opened, and for a thin volume the thin pool's
//! mapping is read once (a *survey*).
//!
//! Then the engine gets a read of length 0. That takes the request through the *gate*, the check that this node may
//! still serve (R2). During a role change the request therefore waits, or is dropped, like any other.
//!
//! ```text
//! begin_status ──file, read by guests──▶ FindExtents ──▶ on_extents_found ─┐
//!       └───────any other disk, or not asked───────────────────────────────┴▶ engine ─▶ answer
//! ```
//!
//! A disk that does not answer delays the reply by at most [`HOLE_SEARCH_TIMEOUT`], and a thin pool by some seconds.
//! Then the request continues without the result of the search.
//!
//! Invariant: a hole is reported only if guests read from the local disk when the answer is given; for a file, they
//! must have read from it before the search, too. Unknown ranges are left out, and the session reports them as data.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::sync::Arc;

use core::time::Duration;

use nbd_frontend::proto::constants::status;
use nbd_frontend::session::limits::STATUS_EXTENT_COUNT_MAX;
use nbd_frontend::{BlockStatus, StatusExtent};
use replicator::engine::{GuestError, GuestReply, MarkRun, spans};
use replicator::io::{Completion, KnownExtent, Op};
use replicator::types::slab::{Key, Slab};
use replicator::types::{BLOCK_LEN, ByteRange, Instant, Payload};

use super::shared::SharedNbd;
use crate::frontend::{Context, Volume};
use crate::reactor::{Counted, NbdOp, NbdTimer};
use crate::resources::Resource;
use twinblk_bridge as bridge;
use twinblk_bridge::StatusQuestion;

/// Most searches for holes at once, of all resources. Each occupies a thread for as long as its disk hangs. A file gets
/// at most eight threads, so others are left for its reads and writes. Further requests are answered without a search.
const HOLE_SEARCHES_MAX: usize = 4;
/// How long one search may take: a healthy filesystem answers in microseconds, or after a few reads.
const HOLE_SEARCH_TIMEOUT: Duration = Duration::from_secs(1);

/// A block status request that is being answered.
#[derive(Debug)]
pub(super) struct StatusQuery {
    request: Key,
    /// The volume asked about; the range in `question` counts from its start.
    volume: Volume,
    question: StatusQuestion,
    holes: Vec<KnownExtent>,
    /// When the search for holes is given up; `None` while there is none.
    search_deadline: Option<Instant>,
    /// Number of the thin pool survey that it waits for instead of a search.
    survey: Option<u64>,
}

/// The block status requests under way, with the holes found so far.
pub(super) struct StatusQueries {
    statuses: Slab<StatusQuery>,
    /// One for each search for holes under way, including those whose client no longer waits.
    hole_searches: Vec<Counted>,
    shared: Arc<SharedNbd>,
}

impl StatusQueries {
    pub(super) fn new(shared: Arc<SharedNbd>) -> Self {
        Self {
            statuses: Slab::default(),
            hole_searches: Vec::new(),
            shared,
        }
    }

    /// Begins a request. Its engine's reply has to be given to [`StatusQuery::answer`].
    pub(super) fn begin_status(
        &mut self,
        cx: &mut Context<'_>,
        request: Key,
        volume: Volume,
        question: StatusQuestion,
    ) -> Key {
        let (resource, place) = (volume.resource(), volume.place());
        // `None` unless the client asks for `base:allocation`; the dirty bitmap needs no search.
        let allocation_resource = cx
            .resources
            .get(resource)
            .filter(|_| question.contexts.allocation);
        let file = allocation_resource.and_then(|allocation_resource| {
            cx.disks
                .replica(resource)?
                .guest_image_file(allocation_resource, place)
                .cloned()
        });
        let file = file.filter(|_| self.shared.hole_searches.get() < HOLE_SEARCHES_MAX);
        let survey = allocation_resource.and_then(|allocation_resource| {
            cx.disks
                .survey_to_await(cx.io, resource, allocation_resource, place)
        });
        let search_deadline = match survey {
            Some((_, until)) => Some(until),
            None => file
                .is_some()
                .then(|| cx.io.now().plus(HOLE_SEARCH_TIMEOUT)),
        };
        let key = self.statuses.insert(StatusQuery {
            request,
            volume,
            holes: Vec::new(),
            question,
            search_deadline,
            survey: survey.map(|(number, _)| number),
        });
        match search_deadline {
            Some(until) => cx.io.set_timer(until, NbdTimer::Look(key)),
            None => cx.pass_gate(request, volume),
        }
        if let Some(file) = file {
            self.hole_searches
                .push(self.shared.hole_searches.one_more());
            let find = Op::FindExtents {
                file,
                offset: question.range.offset().0,
                len: question.range.len().0,
                count_max: extent_count_max(question),
                data_step: None,
                found: Vec::new(),
            };
            cx.io.submit(NbdOp::Extents(key), find);
        }
        key
    }

    pub(super) fn on_extents_found(
        &mut self,
        cx: &mut Context<'_>,
        key: Key,
        completion: Completion,
    ) {
        self.hole_searches.pop();
        let holes = match (completion.result, completion.op) {
            (Ok(_), Op::FindExtents { found, .. }) => found,
            (result, _) => {
                tracing::debug!(?result, "looking for holes");
                Vec::new()
            }
        };
        self.end_hole_search(cx, key, holes);
    }

    /// Ends the search for holes, or gives it up, and asks the engine next. Does so only once for each request.
    pub(super) fn end_hole_search(
        &mut self,
        cx: &mut Context<'_>,
        key: Key,
        holes: Vec<KnownExtent>,
    ) {
        // None: its client was dropped meanwhile.
        let Some(query) = self.statuses.get_mut(key) else {
            return;
        };
        let Some(until) = query.search_deadline.take() else {
            return;
        };
        query.holes = holes;
        cx.io.clear_timer(until, NbdTimer::Look(key));
        cx.pass_gate(query.request, query.volume);
    }

    /// Goes on with the requests that wait for this survey.
    pub(super) fn on_surveyed(&mut self, cx: &mut Context<'_>, survey: u64) {
        for key in self.statuses.keys_where(|it| it.survey == Some(survey)) {
            self.end_hole_search(cx, key, Vec::new());
        }
    }

    /// Ends a request.
    pub(super) fn remove(&mut self, key: Key) -> Option<StatusQuery> {
        self.statuses.remove(key)
    }

    pub(super) fn count(&self) -> usize {
        self.statuses.len()
    }
}

impl StatusQuery {
    /// Puts the answer together, in the same step in which the engine's gate was passed.
    pub(super) fn answer(
        self,
        cx: &Context<'_>,
        result: Result<GuestReply, GuestError>,
    ) -> nbd_frontend::Completion<Payload> {
        if result.is_err() {
            return bridge::completion(result);
        }
        let mut known = BlockStatus::default();
        let (key, place) = (self.volume.resource(), self.volume.place());
        if let (Some(resource), Some(replica)) = (cx.resources.get(key), cx.disks.replica(key)) {
            let count_max = extent_count_max(self.question);
            if replica.guest_image_file(resource, place).is_some() {
                known.allocation = self.holes.iter().map(allocation).collect();
            } else if self.question.contexts.allocation {
                let range = self.question.range;
                let asked = (range.offset().0, range.len().0);
                let extents = replica.known_extents(resource, place, asked, count_max);
                known.allocation = extents.iter().map(allocation).collect();
            }
            if self.question.contexts.wants_dirty()
                && let Some(runs) = marks(resource, place, self.question.range, count_max)
            {
                let runs = runs.iter().map(|run| StatusExtent {
                    len: run.count.bytes().0,
                    status: if run.is_marked { status::DIRTY } else { 0 },
                });
                known.dirty = trim_to_range_start(runs.collect(), self.question.range);
            }
        }
        nbd_frontend::Completion::Status(known)
    }
}

/// The runs of dirty and clean blocks in a range of the volume at position `place`, at most `count_max`.
fn marks(
    resource: &Resource,
    place: usize,
    range: ByteRange,
    count_max: usize,
) -> Option<Vec<MarkRun>> {
    let mut runs = Vec::new();
    for (offset, len) in spans(&resource.setup().row, place, range.offset(), range.len()) {
        let blocks = ByteRange::new(offset, len)?.blocks_outward();
        runs.extend(resource.engine().marks(blocks, count_max - runs.len())?);
    }
    Some(runs)
}

/// Most extents in the reply: a single one if the client has set `NBD_CMD_FLAG_REQ_ONE`.
fn extent_count_max(question: StatusQuestion) -> usize {
    if question.one {
        1
    } else {
        STATUS_EXTENT_COUNT_MAX
    }
}

fn allocation(extent: &KnownExtent) -> StatusExtent {
    StatusExtent {
        len: extent.len,
        status: match (extent.is_zero, extent.is_unmapped) {
            (true, true) => status::HOLE | status::ZERO,
            (true, false) => status::ZERO,
            (false, _) => 0,
        },
    }
}

/// Shortens the first extent, which begins at a block boundary, so that it begins at the first byte of `range`.
fn trim_to_range_start(mut extents: Vec<StatusExtent>, range: ByteRange) -> Vec<StatusExtent> {
    if let Some(first) = extents.first_mut() {
        first.len -= range.offset().0 % BLOCK_LEN;
    }
    extents
}
