//! `resize`: makes the volume larger, first on both replicas and then in the view. Since the size is part of the view,
//! a takeover never makes the volume small again (F24 in docs/dev/rules.md).
//!
//! ```text
//! Primary, mirroring                           Secondary
//!   Grow{blocks} ────────────────────────────▶ zero them, flush, metadata
//!   zero them, flush, metadata                      │
//!   both have them durably  ◀───────── Grown ───────┘
//!   Event::ResizePrepared ─▶ the view n + 1 has the new size ─▶ guests see it
//! ```
//!
//! Until that view is committed the volume has its old size, even if a replica has room for more; from then on it has
//! the new size, which every replica of the view has durably. So a crash at any moment leaves the old size or the new
//! one, and nothing to repair.
//!
//! The new blocks are zeroed on both replicas and not marked: the replicas are equal there without a resync, and
//! guests do not wait. The request to zero them is sent in the session, in order with its writes, so a late one can
//! never zero what guests have written since.
//!
//! A further volume joins in the same way: its blocks follow those of the others (`volumes.rs`). `Grow` then carries a
//! checksum of the new layout, `joins`, so that both nodes add the same volume. A further segment and a tombstone are
//! appended in the same way.
//!
//! On disk the pages of the larger bitmap are written first, then the superblock with the new size. Both superblock
//! copies and the activity log stay where they are.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. The
//! *controller* negotiates views with the other nodes. The *row* is all volumes of the resource as one address space,
//! and a *place* is a volume's position in it. A *session* is one replication connection to the peer; it begins with a
//! *hello* from each side. A *mark* is a dirty bit in the bitmap.
//!
//! A *segment* is a range of the row that belongs to one volume; a volume that is not the last one grows by a further
//! segment at the row's end. A *tombstone* is a small entry at the row's end that records the removal of a volume. An
//! *order* is the Primary's command to grow, and a *run* is one node's share of the work.
//!
//! The file also stores the measured sizes of the devices ([`Room`]), and decides when the configured row may be
//! replaced.

use super::volumes::{joining, may_join};
use crate::engine::disk::growth::{Growth, GrowthStep};
use crate::engine::disk::ops::{DiskOp, MetaThen};
use crate::engine::replication::session::Phase;
use crate::engine::request::alignment;
use crate::engine::role::split_brain::known_view;
use crate::engine::{Action, CloseReason, DiskCommand, Engine, Event, Outbox};
use crate::meta::{BitmapPageNr, Layout, MetaOptions};
use crate::protocol::{Message, WriteId};
use crate::types::{
    BlockCount, BlockIndex, BlockRange, ByteLen, DiskError, DiskState, InSync, View, ViewNumber,
    VolumeRow,
};

/// How long the devices of the attached replica are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// A counter that increases with each measurement.
    pub number: u64,
    /// All volumes end to end, in bytes.
    pub device: ByteLen,
    /// The metadata area, in bytes.
    pub meta: ByteLen,
    /// The options of the metadata, for their layout.
    pub options: MetaOptions,
}

impl Room {
    /// The largest volume that both devices have room for.
    pub fn blocks(&self) -> BlockCount {
        BlockCount::whole_blocks_in(self.device)
            .min(Layout::largest_volume(self.meta, self.options))
    }
}

/// State of an order to make the volume larger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrowReport {
    /// A counter that increases with each order.
    pub number: u64,
    /// Blocks of the larger volume.
    pub to_blocks: u64,
    /// New blocks that this node has zeroed so far.
    pub zeroed_blocks: u64,
    /// All new blocks.
    pub new_blocks: u64,
    /// How it ended; `None` while it runs.
    pub end: Option<GrowEnd>,
}

/// How an order to make the volume larger ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrowEnd {
    /// The view has the new size.
    Done,
    /// The replicas were not both in sync and connected.
    NotMirrored,
    /// The device or the metadata area here has no room, or was not measured.
    NoRoom,
    /// The new blocks belong to other volumes here than in the order. Nothing was zeroed.
    OtherVolumes,
    /// The peer could not provide the new blocks.
    PeerFailed(DiskError),
    /// This node's disk could not provide the new blocks, or failed.
    DiskFailed(DiskError),
    /// The session with the peer ended.
    SessionLost,
    /// Another view was decided meanwhile.
    ViewChanged,
    /// This node is not Primary any more.
    RoleChanged,
    /// This node lost its disk, its role or the peer while the view with the new size was being decided: it may have
    /// been committed.
    Undecided,
}

/// Everything about making the volume larger.
#[derive(Clone, Debug, Default)]
pub(crate) struct Grow {
    /// The last measurement of the devices.
    room: Option<Room>,
    measured: u64,
    /// How many growths were begun on this node.
    runs: u64,
    run: Option<Run>,
    /// A piece is being zeroed, perhaps for a growth given up since. The next piece waits, because it may be the same
    /// blocks.
    zeroing: bool,
    /// The Primary's order that is in progress.
    order: Option<GrowRequest>,
    report: Option<GrowReport>,
    /// The view in which this node last reported new blocks as durable, and their end: the next view may include them
    /// already.
    granted: Option<(ViewNumber, BlockIndex)>,
}

impl Grow {
    pub(crate) fn forget_room(&mut self) {
        self.room = None;
        self.run = None;
    }

    pub(crate) fn room(&self) -> Option<Room> {
        self.room
    }

    fn has_room(&self, to: BlockIndex) -> bool {
        self.room.is_some_and(|room| to.0 <= room.blocks().0)
    }

    pub(crate) fn report(&self) -> Option<GrowReport> {
        self.report
    }

    fn end_report(&mut self, end: GrowEnd, out: &mut Outbox) {
        if let Some(report) = &mut self.report {
            report.end = Some(end);
        }
        out.push(Action::Event(Event::Changed));
    }

    /// Ends the order; a piece that is being zeroed ends by itself.
    pub(crate) fn end(&mut self, end: GrowEnd, out: &mut Outbox) {
        self.run = None;
        let Some(order) = self.order.take() else {
            return;
        };
        let known = matches!(end, GrowEnd::Done | GrowEnd::ViewChanged);
        // The controller may have proposed the view already, so the outcome is unknown.
        let end = if order.told && !known {
            crate::rare!("a growth may have been decided");
            self.granted = Some((order.view, order.range.end()));
            GrowEnd::Undecided
        } else {
            end
        };
        self.end_report(end, out);
    }

    /// The session ended. If both replicas are ready, the view with the new size may still be decided.
    pub(crate) fn lose_session(&mut self, out: &mut Outbox) {
        self.run = None;
        if self.order.as_ref().is_some_and(|order| !order.told) {
            self.end(GrowEnd::SessionLost, out);
        }
    }

    fn begin_run(&mut self, range: BlockRange, peer_request: Option<WriteId>) {
        self.runs += 1;
        self.run = Some(Run {
            range,
            stage: Stage::Zeroing(range.start()),
            peer_request,
        });
    }

    /// The blocks that this Primary is adding.
    pub(super) fn ordered(&self) -> Option<BlockRange> {
        self.order.as_ref().map(|it| it.range)
    }

    /// Whether the volume is being made larger, on this side or the peer's.
    pub(crate) fn is_running(&self) -> bool {
        self.run.is_some() || self.order.is_some()
    }

    fn stage_of(&self, run: u64) -> Option<(Stage, BlockRange)> {
        let found = self.run.as_ref().filter(|_| run == self.runs)?;
        Some((found.stage, found.range))
    }

    fn set_stage(&mut self, stage: Stage) {
        if let Some(run) = &mut self.run {
            run.stage = stage;
        }
    }

    pub(crate) fn check_invariants(&self, is_active: bool) {
        assert!(
            is_active || self.order.is_none(),
            "a growth outlives its activation"
        );
        let is_unended = self.report.is_some_and(|it| it.end.is_none());
        assert_eq!(self.order.is_some(), is_unended);
    }
}

/// What this node does for a growth.
#[derive(Clone, Debug)]
struct Run {
    range: BlockRange,
    stage: Stage,
    /// On a Secondary: the Primary's request, which waits for an answer.
    peer_request: Option<WriteId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The new blocks before this one are zeroed.
    Zeroing(BlockIndex),
    /// The zeroes are being made durable.
    Flushing,
    /// The bitmap's pages before this one are written, or on their way.
    Pages(BitmapPageNr),
    /// The superblock is being written.
    Recording,
}

/// An order to make the volume larger, on the Primary.
#[derive(Clone, Debug)]
struct GrowRequest {
    id: WriteId,
    range: BlockRange,
    /// The view in which the order began: another view may name another replica.
    view: ViewNumber,
    /// This node has the new blocks durably.
    here: bool,
    /// The peer has the new blocks durably.
    there: bool,
    /// `Event::ResizePrepared` was sent: the view decides now.
    told: bool,
}

impl Engine {
    /// Progress is reported each time this many pieces are zeroed.
    const GROW_PROGRESS_EVERY: u64 = 64;

    // --- Room ------------------------------------------------------------------------------

    /// Stores the measured lengths of the data devices and the metadata area. A device that has lost its whole length
    /// fails the replica, if the peer's replica can serve instead.
    pub(crate) fn note_room(&mut self, device: ByteLen, meta: ByteLen, out: &mut Outbox) {
        if !self.disk.is_attached() {
            return;
        }
        let blocks = BlockCount::whole_blocks_in(device);
        let row = &self.config.row;
        // The last volume's disk has no length: it was pulled out, for example. Guests keep the whole volume, because
        // the peer has it. One that only became shorter stays: that may have been done on both nodes by mistake.
        let is_empty = blocks.0 <= row.last_start().0 && blocks < self.volume_blocks();
        // Whether the peer's replica is in sync, so that this one can be done without.
        let is_spare = match self.authority.is_active() {
            true => self.strict() && self.peer.is_equal(),
            false => {
                self.authority.view().is_some()
                    && !self.authority.is_only_in_sync()
                    && !self.is_only_for_peer()
            }
        };
        let is_gone = is_empty && is_spare;
        let Some(options) = self.disk.superblock().map(|it| it.options) else {
            return;
        };
        if !is_gone {
            self.disk.note_device_size(blocks);
        }
        self.grow.measured += 1;
        self.grow.room = Some(Room {
            number: self.grow.measured,
            device,
            meta,
            options,
        });
        out.push(Action::Event(Event::Changed));
        if is_gone {
            self.fail_local_disk(DiskError::Gone, out);
        }
    }

    // --- The Primary's order -----------------------------------------------------------------

    /// Starts to enlarge the row to `to` blocks. `joins` is the checksum of the intended layout if volumes join, and
    /// otherwise 0.
    pub(crate) fn begin_grow(&mut self, to: BlockCount, joins: u32, out: &mut Outbox) {
        if self.grow.order.is_some() {
            return;
        }
        let from = BlockIndex(self.volume_blocks().0);
        let range = BlockRange::between(from, BlockIndex(to.0.max(from.0)));
        let number = self.grow.report.map_or(0, |last| last.number) + 1;
        self.grow.report = Some(GrowReport {
            number,
            to_blocks: to.0,
            zeroed_blocks: 0,
            new_blocks: range.count().0,
            end: None,
        });
        let Some(view) = self.mirrored_view().filter(|_| !self.shrink.is_running()) else {
            return self.grow.end_report(GrowEnd::NotMirrored, out);
        };
        if range.is_empty() {
            return self.grow.end_report(GrowEnd::Done, out);
        }
        // The configuration may have changed since the order was given. These blocks could then belong to another
        // volume, whose data must not be zeroed.
        if joins != joining(&self.config, range) {
            return self.grow.end_report(GrowEnd::OtherVolumes, out);
        }
        // A tombstone must join alone, and every remaining volume must have its disk.
        if !may_join(&self.config.row, range) {
            return self.grow.end_report(GrowEnd::OtherVolumes, out);
        }
        // After a promotion by force the replica may have less than the view says: guests would see new blocks before
        // the peer has them.
        let whole = self
            .authority
            .view()
            .is_some_and(|view| view.size_blocks == from.0);
        if !whole || !self.grow.has_room(range.end()) {
            return self.grow.end_report(GrowEnd::NoRoom, out);
        }
        let id = WriteId(number);
        self.grow.order = Some(GrowRequest {
            id,
            range,
            view,
            here: false,
            there: false,
            told: false,
        });
        self.peer.send(Message::Grow { id, range, joins }, out);
        self.grow.begin_run(range, None);
        // This growth appends a tombstone, so the removed volume takes no more requests.
        if self.config.row.removed_by(range).next().is_some() {
            out.push(Action::Event(Event::VolumeClosed));
        }
        out.push(Action::Event(Event::Changed));
    }

    /// The view of this Primary, if both replicas are in sync and equal.
    pub(super) fn mirrored_view(&self) -> Option<ViewNumber> {
        let view = self.authority.active_view()?;
        let both = view.in_sync == InSync::BOTH && !self.authority.is_adding();
        (self.authority.is_serving() && self.peer.is_mirroring() && both && self.local_usable())
            .then_some(view.number)
    }

    /// Handles the Secondary's answer to `Grow`.
    pub(crate) fn on_peer_grown(
        &mut self,
        id: WriteId,
        range: BlockRange,
        result: Result<(), DiskError>,
        out: &mut Outbox,
    ) {
        // The answer may belong to an order that has ended.
        let Some(order) = self.grow.order.as_mut().filter(|it| it.id == id) else {
            return;
        };
        if order.range != range {
            return self.end_session(CloseReason::Protocol, out);
        }
        match result {
            Ok(()) => order.there = true,
            Err(error) => return self.grow.end(GrowEnd::PeerFailed(error), out),
        }
        self.tell_growth(out);
    }

    /// Reports to the controller once both replicas have the new blocks durably.
    fn tell_growth(&mut self, out: &mut Outbox) {
        let now = self.mirrored_view();
        let Some(order) = self
            .grow
            .order
            .as_mut()
            .filter(|it| it.here && it.there && !it.told)
        else {
            return;
        };
        if now != Some(order.view) {
            return self.grow.end(GrowEnd::ViewChanged, out);
        }
        order.told = true;
        let (view, size_blocks) = (order.view.next(), order.range.end().0);
        out.push(Action::Event(Event::ResizePrepared { view, size_blocks }));
    }

    /// Ends the order if the view that this Primary has committed decides it.
    pub(crate) fn note_view_of_growth(&mut self, view: &View, out: &mut Outbox) {
        let row = self.config.row.up_to(BlockCount(view.size_blocks));
        // The view ends with a tombstone, so it has removed a volume, whose clients must be disconnected. The order may
        // have ended undecided, and a client may have opened the volume since.
        if row.growing().is_none() {
            out.push(Action::Event(Event::VolumeClosed));
        }
        let Some(order) = &self.grow.order else {
            return;
        };
        if view.number == order.view {
            return;
        }
        let grown = view.size_blocks >= order.range.end().0;
        let end = if grown {
            GrowEnd::Done
        } else {
            GrowEnd::ViewChanged
        };
        self.grow.end(end, out);
        if grown {
            self.verify.widen(self.volume_blocks());
        }
    }

    // --- The Secondary is asked --------------------------------------------------------------

    /// Handles the Primary's `Grow`: begins to zero the new blocks, or answers with an error if this node has no room
    /// for them, or is configured with other volumes.
    pub(crate) fn on_grow(&mut self, id: WriteId, range: BlockRange, joins: u32, out: &mut Outbox) {
        let mirrors = self
            .peer
            .session()
            .is_some_and(|session| matches!(session.phase, Phase::MirrorTarget));
        // Blocks that this node knows to be part of the volume are never zeroed, even on request.
        if !mirrors || range.is_empty() || range.start().0 < self.volume_blocks().0 {
            return self.end_session(CloseReason::Protocol, out);
        }
        let same_volumes = joins == joining(&self.config, range);
        if !self.disk.is_attached() || !self.grow.has_room(range.end()) || !same_volumes {
            crate::rare!("a peer cannot grow");
            let result = Err(DiskError::NoSpace.into());
            return self.peer.send(Message::Grown { id, range, result }, out);
        }
        self.grow.begin_run(range, Some(id));
    }

    // --- What each side does -----------------------------------------------------------------

    /// How far the next view may reach, as far as this node knows; `None` while a growth is under way.
    fn max_size_of_next_view(&self) -> Option<BlockCount> {
        let known = self.authority.view_number();
        let granted = self.grow.granted.filter(|(view, _)| *view >= known);
        let granted = granted.map_or(0, |(_, end)| end.0);
        let blocks = self
            .authority
            .view()
            .map_or(self.volume_blocks().0, |view| view.size_blocks);
        (!self.grow.is_running()).then_some(BlockCount(blocks.max(granted)))
    }

    /// Zeroes the next piece, once none of an earlier growth can still land on it.
    pub(crate) fn pump_grow(&mut self, out: &mut Outbox) {
        let run = self.grow.runs;
        let Some((Stage::Zeroing(at), range)) = self.grow.stage_of(run) else {
            return;
        };
        if self.grow.zeroing || !self.disk.is_attached() {
            return;
        }
        let rest = BlockRange::between(at, range.end());
        let Some(piece) = alignment::pieces(rest, Self::GROW_PIECE_BLOCKS).next() else {
            self.grow.set_stage(Stage::Flushing);
            return self.submit_io(DiskOp::GrowFlush(run), DiskCommand::Flush, out);
        };
        self.grow.zeroing = true;
        let command = DiskCommand::Zeroes {
            range: piece,
            may_unmap: true,
        };
        self.submit_io(DiskOp::GrowZeroes(run), command, out);
    }

    pub(crate) fn on_grow_zeroes(
        &mut self,
        run: u64,
        result: Result<(), DiskError>,
        out: &mut Outbox,
    ) {
        self.grow.zeroing = false;
        let Some((Stage::Zeroing(at), range)) = self.grow.stage_of(run) else {
            return;
        };
        if let Err(error) = result {
            crate::rare!("the zeroes for a growth fail");
            // These blocks are not part of the volume yet: the replica is as good as before.
            return self.end_run(Err(error), out);
        }
        let next = BlockIndex(at.0.saturating_add(Self::GROW_PIECE_BLOCKS)).min(range.end());
        self.grow.set_stage(Stage::Zeroing(next));
        let zeroed = next.0 - range.start().0;
        if self.grow.order.is_some()
            && let Some(report) = &mut self.grow.report
        {
            report.zeroed_blocks = zeroed;
        }
        if zeroed.is_multiple_of(Self::GROW_PIECE_BLOCKS * Self::GROW_PROGRESS_EVERY) {
            out.push(Action::Event(Event::Changed));
        }
    }

    pub(crate) fn on_grow_flush(
        &mut self,
        run: u64,
        result: Result<(), DiskError>,
        out: &mut Outbox,
    ) {
        if let Err(error) = result {
            crate::rare!("the flush for a growth fails");
            // A flush covers the whole device: writes to the volume that were in its cache may be lost (promise 6).
            return self.fail_local_disk(error, out);
        }
        let Some((Stage::Flushing, _)) = self.grow.stage_of(run) else {
            return;
        };
        let Some(replica) = self.disk.replica() else {
            return;
        };
        let first = replica.bitmap.first_growth_page();
        self.grow.set_stage(Stage::Pages(first));
        self.write_growth(run, out);
    }

    /// Writes the next pages of the larger bitmap, and after the last one the superblock.
    pub(crate) fn write_growth(&mut self, run: u64, out: &mut Outbox) {
        let Some((Stage::Pages(next), range)) = self.grow.stage_of(run) else {
            return;
        };
        // This node may not have heard of the Primary's view yet.
        let view = self.peer.hello().map_or(ViewNumber::NONE, |peer| peer.view);
        let view = view.max(known_view(&self.authority, &self.disk));
        let growth = Growth {
            run,
            size: BlockCount(range.end().0),
            view,
        };
        match self
            .disk
            .write_growth(self.now, &self.config, growth, next, out)
        {
            Some(GrowthStep::Pages(end)) => self.grow.set_stage(Stage::Pages(end)),
            Some(GrowthStep::Recording) => self.grow.set_stage(Stage::Recording),
            Some(GrowthStep::Ended(result)) => self.end_run(result, out),
            None => {}
        }
    }

    /// One superblock copy records the new size: the size counts here from now on, even if nothing waits for the
    /// growth any more.
    pub(crate) fn on_growth_recorded(&mut self, run: u64, out: &mut Outbox) {
        self.disk.adopt_recorded_size();
        // Both copies must have the new size before a view counts on it. If one could not be read later, and no other
        // node had reported the size yet, the old size would be written over the newer copy.
        self.disk
            .record(self.now, |_| (), MetaThen::GrownTwice(run), out);
    }

    /// The second copy of the superblock records the new size, too.
    pub(crate) fn on_growth_recorded_twice(&mut self, run: u64, out: &mut Outbox) {
        if let Some((Stage::Recording, _)) = self.grow.stage_of(run) {
            self.end_run(Ok(()), out);
        }
    }

    /// Ends this node's share of a growth. A Secondary answers the Primary; a Primary goes on with its order.
    fn end_run(&mut self, result: Result<(), DiskError>, out: &mut Outbox) {
        let Some(run) = self.grow.run.take() else {
            return;
        };
        out.push(Action::Event(Event::Changed));
        if let Some(id) = run.peer_request {
            let granted = result
                .is_ok()
                .then(|| (known_view(&self.authority, &self.disk), run.range.end()));
            // An earlier grant that reaches further still counts: its view may be committed without this node knowing.
            self.grow.granted = self.grow.granted.max(granted);
            let (range, result) = (run.range, result.map_err(Into::into));
            return self.peer.send(Message::Grown { id, range, result }, out);
        }
        match result {
            Err(error) => self.grow.end(GrowEnd::DiskFailed(error), out),
            Ok(()) => {
                if let Some(order) = &mut self.grow.order {
                    order.here = true;
                }
                self.tell_growth(out);
            }
        }
    }

    /// Whether the engine may be configured with these volumes from now on. Volumes may be added behind the end
    /// of the view, and waiting ones removed, but not while the next view may be about to include them. Nor
    /// during an attach: that was asked for with what the voter store knew of the present row.
    pub fn may_take_row(&self, row: &VolumeRow) -> bool {
        self.disk_state() != DiskState::Attaching && self.row_fits(row)
    }

    /// Whether `row` can replace the configured one: it must agree with it up to the largest size that the next view
    /// may have, and may drop a volume's disk only once a committed view has removed that volume.
    fn row_fits(&self, row: &VolumeRow) -> bool {
        // A tombstone that was only granted may never be committed, and then its volume is still served.
        let committed = self.authority.view().map(|it| BlockCount(it.size_blocks));
        let is_removed = committed.is_some_and(|blocks| row.has_disks_for(blocks));
        let has_disk = |row: &VolumeRow, place| row.disk_index(place).is_some();
        let releases =
            (0..row.count()).any(|it| !has_disk(row, it) && has_disk(&self.config.row, it));
        (is_removed || !releases)
            && self
                .max_size_of_next_view()
                .is_some_and(|blocks| row.up_to(blocks) == self.config.row.up_to(blocks))
    }

    /// Takes over this row of volumes, if it still fits the view.
    pub(crate) fn set_row(&mut self, row: VolumeRow, out: &mut Outbox) {
        if self.row_fits(&row) {
            self.disk.watch_devices(row.count());
            self.config.row = row;
            self.disk
                .forget_devices(self.now, &self.config, self.authority.view_number(), out);
        }
    }
}
