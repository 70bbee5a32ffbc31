//! Answers BLOCK_STATUS: the disk knows which parts are holes, the engine which ones differ from the peer.
//!
//! Holes of a file are searched for on a thread, since the filesystem may have to read from its disk. For a block
//! device, the queue of its operations knows what was zeroed since it was opened, and the pool of a thin
//! volume is asked once (`survey`). Then the engine is asked for a
//! read of length 0: only what passes its gate may be answered (R2), and during a role change the request waits
//! there, or is dropped, like any other.
//!
//! ```text
//! begin_status ──file, read by guests──▶ FindExtents ──▶ on_extents_found ─┐
//!       └───────any other disk, or not asked───────────────────────────────┴▶ engine ─▶ end_status
//! ```
//!
//! A disk that does not answer delays a block status by at most [`LOOK_TIMEOUT`], and a thin pool by some seconds:
//! then the request goes on without the result of the search.
//!
//! Invariant: a hole is reported only on the disk that guests read when the answer is given; for a file, they must
//! have read it before the search, too. What is not known is left out, and the session takes it for data.

// SPDX-License-Identifier: MIT OR Apache-2.0

use core::time::Duration;

use nbd_frontend::proto::constants::status;
use nbd_frontend::session::limits::STATUS_EXTENT_COUNT_MAX;
use nbd_frontend::{BlockStatus, StatusExtent};
use replicator::engine::{GuestError, GuestKind, GuestReply, GuestRequest, Input};
use replicator::io::{Completion, KnownExtent, Op};
use replicator::types::slab::Key;
use replicator::types::{BLOCK_LEN, ByteLen, ByteRange, Instant, Payload, RequestId};

use super::token::Owner;
use super::{Shard, Timer};
use crate::bridge::{self, StatusQuestion};

/// Most searches for holes at once, of all resources. Each occupies one of the backend's eight threads for blocking
/// file operations, for as long as its disk hangs; the other threads are left for reads and writes. Further
/// requests are answered without a search.
const LOOKS_MAX: usize = 4;
/// How long one search may take: a healthy filesystem answers in microseconds, or after a few reads.
const LOOK_TIMEOUT: Duration = Duration::from_secs(1);

/// A block status request that is being answered.
#[derive(Debug)]
pub(super) struct StatusQuery {
    request: Key,
    resource: Key,
    /// Place of the volume asked about; the range in `question` is within the whole row.
    place: usize,
    question: StatusQuestion,
    holes: Vec<KnownExtent>,
    /// When the search for holes is given up; `None` while there is none.
    look_until: Option<Instant>,
    /// The survey that it waits for instead of a search.
    pub(super) survey: Option<u64>,
}

impl Shard {
    pub(super) fn begin_status(
        &mut self,
        request: Key,
        resource: Key,
        place: usize,
        question: StatusQuestion,
    ) {
        let StatusQuestion { range, .. } = question;
        let own = self.resources.get(resource);
        let start = own.map_or(0, |resource| resource.setup.row.offset(place).0);
        let file = own.and_then(|resource| {
            let asked = question.contexts.allocation;
            let file = || resource.file_of_guests(place).cloned();
            asked.then(file).flatten()
        });
        let looks = &self.group.counts().looks;
        let file = file.filter(|_| looks.get() < LOOKS_MAX);
        let survey = (question.contexts.allocation).then(|| self.survey_to_await(resource, place));
        let survey = survey.flatten();
        let look_until = match survey {
            Some((_, until)) => Some(until),
            None => file.is_some().then(|| self.now.plus(LOOK_TIMEOUT)),
        };
        let key = self.statuses.insert(StatusQuery {
            request,
            resource,
            place,
            holes: Vec::new(),
            question,
            look_until,
            survey: survey.map(|(number, _)| number),
        });
        if let Some(guest) = self.requests.get_mut(request) {
            guest.status = Some(key);
        }
        let Some(until) = look_until else {
            return self.ask_gate(key);
        };
        self.timers.insert((until, Timer::Look(key)));
        let Some(file) = file else { return };
        self.looks.push(self.group.counts().looks.one_more());
        let find = Op::FindExtents {
            file,
            offset: range.offset().0 - start,
            len: range.len().0,
            count_max: question.count_max(),
            found: Vec::new(),
        };
        self.backend.submit(Owner::Extents(key).token(), find);
    }

    pub(super) fn on_extents_found(&mut self, key: Key, completion: Completion) {
        self.looks.pop();
        let holes = match (completion.result, completion.op) {
            (Ok(_), Op::FindExtents { found, .. }) => found,
            (result, _) => {
                tracing::debug!(?result, "looking for holes");
                Vec::new()
            }
        };
        self.end_look(key, holes);
    }

    /// Ends the search for holes, or gives it up, and asks the engine next. Does so only once for each request.
    pub(super) fn end_look(&mut self, key: Key, holes: Vec<KnownExtent>) {
        // None: its client was dropped meanwhile.
        let Some(query) = self.statuses.get_mut(key) else {
            return;
        };
        let Some(until) = query.look_until.take() else {
            return;
        };
        query.holes = holes;
        self.timers.remove(&(until, Timer::Look(key)));
        self.ask_gate(key);
    }

    fn ask_gate(&mut self, key: Key) {
        let Some(query) = self.statuses.get(key) else {
            return;
        };
        let request = GuestRequest {
            request: RequestId(query.request.to_u64()),
            kind: GuestKind::Read {
                offset: query.question.range.offset(),
                len: ByteLen(0),
            },
        };
        self.inputs
            .push_back((query.resource, Input::Guest(request)));
    }

    /// Puts the answer together, in the same step in which the engine's gate was passed.
    pub(super) fn end_status(
        &self,
        query: StatusQuery,
        result: Result<GuestReply, GuestError>,
    ) -> nbd_frontend::Completion<Payload> {
        if result.is_err() {
            return bridge::completion(result);
        }
        let mut known = BlockStatus::default();
        if let Some(resource) = self.resources.get(query.resource) {
            let count_max = query.question.count_max();
            if resource.file_of_guests(query.place).is_some() {
                known.allocation = query.holes.iter().map(allocation).collect();
            } else if query.question.contexts.allocation {
                let range = query.question.range;
                let start = resource.setup.row.offset(query.place).0;
                let asked = (range.offset().0 - start, range.len().0);
                let extents = resource.known_extents(query.place, asked, count_max);
                known.allocation = extents.iter().map(allocation).collect();
            }
            let blocks = query.question.range.blocks_outward();
            if query.question.contexts.wants_dirty()
                && let Some(runs) = resource.marks(blocks, count_max)
            {
                let runs = runs.iter().map(|run| StatusExtent {
                    len: run.count.bytes().0,
                    status: if run.is_marked { status::DIRTY } else { 0 },
                });
                known.dirty = from_within(runs.collect(), query.question.range);
            }
        }
        nbd_frontend::Completion::Status(known)
    }
}

impl StatusQuestion {
    fn count_max(self) -> usize {
        if self.one { 1 } else { STATUS_EXTENT_COUNT_MAX }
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

/// Cuts off what lies before the first byte of `range` in extents that begin with a whole block.
fn from_within(mut extents: Vec<StatusExtent>, range: ByteRange) -> Vec<StatusExtent> {
    if let Some(first) = extents.first_mut() {
        first.len -= range.offset().0 % BLOCK_LEN;
    }
    extents
}
