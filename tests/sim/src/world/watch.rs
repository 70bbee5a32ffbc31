//! Where the checkers are called, and what they are shown.

use std::rc::Rc;

use replicator::engine::{AttachError, GuestError, GuestReply, Suspension};
use replicator::meta::{Loader, NewReplica, Recovered, ReplicaState, Superblock, format};
use replicator::types::{
    BLOCK_LEN, BlockCount, BlockIndex, DiskState, InSync, Instant, NodeId, ReplicationProtocol,
    ReplicationState, Role, View, ViewCause, ViewNumber,
};

use crate::checkers::history::{Covers, Must};
use crate::checkers::writer::Accepted;
use crate::checkers::{Checked, Violation, dirty, state};
use crate::disk::{Content, Device, PAGE_LEN, bytes_of};
use crate::plan::{DAMAGE_FROM, FaultKind, FaultWhat, OpKind};
use crate::stamp::{self, CELL_LEN, CELLS_PER_BLOCK, Value};

use super::World;
use super::clients::Asked;

/// A node's metadata, or why they could not be read.
pub(super) type Metadata = Rc<Result<Recovered, String>>;

const DATA_NODES: [NodeId; 2] = [NodeId::A, NodeId::B];

pub(super) fn cell_of(content: &Content, cell: u64) -> Value {
    let Some(bytes) = content else {
        return Value::Zero;
    };
    let at = usize::try_from(cell % CELLS_PER_BLOCK).expect("below eight") * CELL_LEN;
    stamp::identify(cell, &bytes[at..at + CELL_LEN])
}

/// Whether both are the same bytes in memory, as they are when one write has put them on two disks.
fn is_same(one: &Content, other: &Content) -> bool {
    core::ptr::eq(bytes_of(one), bytes_of(other))
}

impl World {
    // --- Answers ----------------------------------------------------------------------------

    pub(super) fn watch_answer(
        &mut self,
        node: NodeId,
        view: ViewNumber,
        asked: &Asked,
        reply: GuestReply,
    ) {
        let checked = self.check_answer(node, view, asked, &reply);
        self.check(checked.map_err(|violation| Violation {
            detail: format!("{node:?} answers {:?}: {}", asked.op, violation.detail),
            ..violation
        }));
        self.watch_lag(node, asked.write);
        if let Some(write) = asked.write {
            self.note_trailing(node, write);
        }
    }

    fn check_answer(
        &mut self,
        node: NodeId,
        view: ViewNumber,
        asked: &Asked,
        reply: &GuestReply,
    ) -> Checked {
        if self.answers_late(node) {
            return self.check_late_answer(node, asked);
        }
        self.writer.note_answer(node, view)?;
        match (asked.op.kind, reply) {
            (OpKind::Read, GuestReply::Data(data)) => {
                self.figures.reads += 1;
                let cells = asked.op.first_cell..asked.op.first_cell + asked.op.cells;
                if data.len() as u64 != asked.op.cells * CELL_LEN as u64 {
                    let detail = format!("{} bytes for {:?}", data.len(), asked.op);
                    return Err(Violation::new("read length", detail));
                }
                for (cell, bytes) in cells.clone().zip(data.as_chunks::<CELL_LEN>().0) {
                    let value = stamp::identify(cell, bytes);
                    self.history.observe(cell, value, asked.invoked, self.now)?;
                    self.history
                        .check_told(cell, value, asked.invoked, self.now)?;
                }
                // What a guest has read must survive like what it has written (R15).
                self.check_replicas(&cells, Must::Acknowledged, false)?;
            }
            (OpKind::Flush, GuestReply::Done) => {
                self.figures.flushes += 1;
                let cells = self.history.flush(asked.invoked, self.flush_covers(node));
                self.check_replicas(&cells.iter().copied(), Must::Flushed, false)?;
            }
            (kind, GuestReply::Done) => {
                let write = asked.write.expect("every other request writes");
                let fua = self.plan.options.has_fua(kind);
                self.figures.writes += 1;
                let durable = fua.then(|| self.flush_covers(node));
                self.history.acknowledge(self.now, write, durable)?;
                let cells = self.history.cells_of(write);
                self.check_replicas(&cells, Must::Acknowledged, false)?;
                if fua {
                    self.check_replicas(&cells, Must::Flushed, false)?;
                }
            }
            (kind, reply) => {
                let detail = format!("{reply:?} to {kind:?}");
                return Err(Violation::new("answer fits", detail));
            }
        }
        if core::mem::take(&mut self.disturbed) {
            self.check_replicas(&self.history.touched(), Must::Acknowledged, true)?;
            let in_sync = self
                .writer
                .newest()
                .map(|view| view.in_sync)
                .unwrap_or_default();
            for node in DATA_NODES
                .into_iter()
                .filter(|node| in_sync.contains(*node))
            {
                (self.node(node).tainted, self.node(node).disordered) = (false, false);
            }
        }
        Ok(())
    }

    /// Checks these cells on every replica that the newest view counts on. A replica that lost its power may have
    /// lost what it had confirmed before: it is only checked for flushed data, or if `all`.
    fn check_replicas(
        &self,
        cells: &(impl Iterator<Item = u64> + Clone),
        must: Must,
        all: bool,
    ) -> Checked {
        let Some(in_sync) = self.writer.newest().map(|view| view.in_sync) else {
            return Ok(());
        };
        // Just after the answer, since at the very moment the write could still count as pending.
        let then = self.now.plus(1);
        let mut checked: Option<&Device> = None;
        for node in DATA_NODES {
            let target = &self.nodes[node.index()];
            let excused =
                must == Must::Acknowledged && (target.tainted && !all || self.is_ahead_of(node));
            if !in_sync.contains(node) || excused || target.exchanged.is_foreign {
                continue;
            }
            let must = match must {
                Must::Acknowledged | Must::Untold => must,
                Must::Flushed | Must::FlushedOn(_) => Must::FlushedOn(node),
            };
            for cell in cells.clone() {
                let page = cell / CELLS_PER_BLOCK;
                let content = match must {
                    Must::Acknowledged | Must::Untold => target.data.current(page),
                    Must::Flushed | Must::FlushedOn(_) => target.data.durable(page),
                };
                if checked.is_some_and(|other| is_same(other.current(page), content)) {
                    continue;
                }
                if let Err(violation) = self.history.check(cell, cell_of(content, cell), then, must)
                    && !self.may_be_stale(node, page)
                {
                    return Err(on_replica(node, violation));
                }
            }
            // The same is demanded of both replicas then, so the same bytes need no second look. Bytes that were
            // excused as stale pass on the other replica, too, until a read, an activation or the end looks at them.
            checked = (must == Must::Acknowledged).then_some(&target.data);
        }
        Ok(())
    }

    /// Which disks a flush covers that this node answers: with `flush-sync = false` only its own, while guests may be
    /// ahead of the peer.
    fn flush_covers(&self, node: NodeId) -> Covers {
        if self.plan.options.ahead.flush_sync {
            return Covers::All;
        }
        let engine = self.nodes[node.index()].engine();
        match engine.is_some_and(|it| it.snapshot().protocol == ReplicationProtocol::A) {
            true => Covers::Only(node),
            false => Covers::All,
        }
    }

    /// Flushes that only one disk covered do not count any more if that disk failed or was left behind.
    fn give_up_flushes_of_one(&mut self) {
        let Some(view) = self.writer.newest().copied() else {
            return;
        };
        for node in DATA_NODES {
            let alone = !self.plan.options.ahead.flush_sync;
            if alone && (!view.in_sync.contains(node) || self.is_marked_failed(node)) {
                self.history.give_up_alone(node);
            }
        }
    }

    /// Whether guests may have answers to writes that this node has only in memory, or has not received yet.
    fn is_ahead_of(&self, node: NodeId) -> bool {
        let active = self.nodes[node.index()]
            .engine()
            .is_some_and(|engine| engine.role() == Role::Primary);
        let below_c = self.plan.options.protocol != ReplicationProtocol::C;
        !active && (below_c || self.switches) && !self.answers_for_all(node)
    }

    /// Whether the protocol changes in this run, and the node reports that everything older is on its disk and new
    /// writes use protocol C.
    fn answers_for_all(&self, node: NodeId) -> bool {
        let engine = self.nodes[node.index()].engine();
        self.switches
            && engine.is_some_and(|engine| {
                let snapshot = engine.snapshot();
                snapshot.replication == ReplicationState::Established
                    && snapshot.protocol == ReplicationProtocol::C
            })
    }

    /// Whether the node's replica does not count any more. The cluster does not wait for a replica whose disk just
    /// failed, though it may hold what the other one lost with its power: those are two faults within a moment, and
    /// the view is marked lossy.
    pub(super) fn is_lost(&self, node: NodeId) -> bool {
        let engine = self.nodes[node.index()].engine();
        let fails = engine.is_some_and(|engine| engine.disk_state() == DiskState::Failed);
        fails || self.is_marked_failed(node) || self.nodes[node.index()].exchanged.is_foreign
    }

    /// Whether operators have taken both disks: the node's was given up, and then its peer got another one.
    fn has_no_disk_left(&self, node: NodeId) -> bool {
        self.nodes[node.index()].exchanged.is_given_up
            && self.is_lost(node)
            && self.nodes[node.peer().index()].exchanged.is_foreign
    }

    /// A guest got an error: only a broken disk excuses that, or none being left, or a lost quorum if guests get errors
    /// instead of waiting. For smaller seeds it is enough that a disk could have broken in that run.
    pub(super) fn watch_error(&mut self, node: NodeId, asked: &Asked, error: GuestError) {
        if let Some(write) = asked.write {
            match error {
                GuestError::Io(_) => self.history.fail(write),
                _ => self.history.forget(write),
            }
        }
        if error == GuestError::NoQuorum && self.plan.options.errors {
            let now = self.local_now(node);
            let side = self.node(node).engine_side();
            let checked = side.map_or(Ok(()), |side| side.bond.check_error(now));
            return self.check(checked.map_err(|violation| Violation {
                detail: format!("{node:?} {}", violation.detail),
                ..violation
            }));
        }
        let is_strict = self.plan.seed >= DAMAGE_FROM;
        let kinds = &self.plan.options.kinds;
        let drawn = kinds.contains(&FaultKind::DiskError) || kinds.contains(&FaultKind::MetaError);
        let mut faults = self.plan.faults.iter();
        let broken = faults.any(|it| {
            let breaks = matches!(
                it.what,
                FaultWhat::DiskError { .. } | FaultWhat::MetaError { .. }
            );
            breaks && (it.at <= self.now || !is_strict)
        });
        let is_excused = match is_strict {
            true => (broken || self.has_no_disk_left(node)) && matches!(error, GuestError::Io(_)),
            false => broken || drawn,
        };
        if !is_excused {
            let detail = format!("{node:?} fails {:?} though no disk does", asked.op);
            self.fail(Violation::new("needless error", detail));
        }
    }

    /// If no replica in the newest view has kept its cache, what was not flushed is excused, as for any single disk.
    /// A replica whose disk failed does not count.
    pub(super) fn excuse_if_all_lost(&mut self) {
        self.give_up_flushes_of_one();
        let Some(view) = self.writer.newest().copied() else {
            return;
        };
        let in_sync = view.in_sync;
        // A process that died still kept the order of writes: what is missing is checked when the replica serves.
        let mut counted = DATA_NODES.into_iter().filter(|it| in_sync.contains(*it));
        if self.may_be_behind(&view) && !counted.any(|it| self.nodes[it.index()].disordered) {
            return;
        }
        let kept = DATA_NODES
            .into_iter()
            .filter(|node| in_sync.contains(*node) && !self.is_lost(*node))
            .any(|node| self.vouches_for_cache(node) && !self.is_done_without(node, &view));
        if !kept && !self.is_all_in_drawer() {
            let checked = self.history.power_cut(self.now, |_| Vec::new());
            self.check(checked);
        }
    }

    // --- Activations and views --------------------------------------------------------------

    /// A Primary begins to serve: its replica holds everything acknowledged, and nothing asked of
    /// an earlier activation may have an effect any more.
    pub(super) fn watch_serving(&mut self, node: NodeId) {
        self.watch_exchanged(node, "serves");
        self.forget_unanswered(node.peer());
        self.history.close_unknown(self.now);
        self.history.give_up_alone(node.peer());
        self.watch_marks("at activation");
        let Some(view) = self.writer.newest().copied() else {
            return;
        };
        if !view.in_sync.contains(node) {
            return self.watch_loss(node, &view);
        }
        if self.may_be_behind(&view) {
            let target = &self.nodes[node.index()];
            let holds = |cell| cell_of(target.data.current(cell / CELLS_PER_BLOCK), cell);
            let in_order = !target.disordered;
            let checked = self.history.survive(self.now, node, in_order, holds);
            self.check(checked);
        }
        let checked = self.check_image(node);
        self.check(checked);
        self.tally(node, &view);
        self.watch_loss(node, &view);
        (self.node(node).tainted, self.node(node).disordered) = (false, false);
    }

    /// Whether the Primary of this view may lack writes that were acknowledged by its predecessor.
    fn may_be_behind(&self, view: &View) -> bool {
        let below_c = self.plan.options.protocol != ReplicationProtocol::C;
        view.lossy && (below_c || self.switches)
    }

    /// Requests of another activation stay with their engine, but count as unknown.
    fn forget_unanswered(&mut self, node: NodeId) {
        let Some(side) = self.node(node).engine_side() else {
            return;
        };
        let writes: Vec<_> = side
            .asked
            .values()
            .filter_map(|asked| asked.write)
            .collect();
        for write in writes {
            self.history.forget(write);
        }
    }

    pub(super) fn check_image(&self, node: NodeId) -> Checked {
        self.check_image_for(node, Must::Acknowledged)
    }

    pub(super) fn check_image_for(&self, node: NodeId, must: Must) -> Checked {
        let data = &self.nodes[node.index()].data;
        for cell in self.history.touched() {
            let content = data.current(cell / CELLS_PER_BLOCK);
            self.history
                .check(cell, cell_of(content, cell), self.now, must)
                .map_err(|violation| on_replica(node, violation))?;
        }
        Ok(())
    }

    /// A voter's record may have become durable.
    pub(super) fn note_store(&mut self, node: NodeId) {
        let target = &self.nodes[node.index()];
        let Some((ballot, view)) = target.record().acceptor.accepted else {
            return;
        };
        let accepted = Accepted {
            voter: target.voter,
            ballot,
            view,
        };
        let before = self.writer.newest().map(|view| view.number);
        let checked = self.writer.note_accepted(node, accepted);
        self.check(checked);
        if self.writer.newest().map(|view| view.number) != before {
            self.end_doomed();
            self.note_removal();
            self.watch_segments();
            self.excuse_if_all_lost();
            if let Some(view) = self.writer.newest().copied() {
                self.patience.waited_for[view.primary.index()].take_if(|it| *it == view);
                self.watch_takeover(&view);
                self.count_takeover(&view);
            }
            if view.cause == ViewCause::Forced {
                self.history.force();
                self.figures.forced += 1;
                self.watch_force(&view);
                self.excuse_exchanged(view.primary);
            }
        }
        if self.trace.is_text() && self.writer.newest().map(|view| view.number) != before {
            let view = self.writer.newest().copied();
            self.trace.say(self.now, || {
                format!("CHOSEN {}", view.map_or_else(String::new, tell))
            });
        }
    }

    pub(super) fn watch_state(&mut self, node: NodeId) {
        let Some(engine) = self.nodes[node.index()].engine() else {
            return;
        };
        let snapshot = engine.snapshot();
        let checked = state::check_truth(node, &snapshot, self.writer.newest());
        self.check(checked);
        if snapshot.disk == DiskState::UpToDate && self.speaks_of_exchanged(node, snapshot.view) {
            let was_put_back = self.is_reverted(node);
            self.watch_exchanged(node, "says UpToDate");
            let is_whole = !self.nodes[node.index()].tainted && !self.is_ahead_of(node);
            if was_put_back && is_whole && snapshot.role != Role::Primary {
                // Older data look like any others, so they are compared with what guests wrote.
                let checked = self.check_image(node);
                self.check(checked);
            }
        }
        self.watch_lineage(node, snapshot.replication);
        self.watch_lag(node, None);
        let is_settled = snapshot.suspension == Some(Suspension::Settled);
        let was_settled = core::mem::replace(&mut self.node(node).is_settled, is_settled);
        // A peer that restarts during the suspension is resynced, and a disk that fails then may tear those writes.
        if is_settled && !(was_settled && self.is_lost(node.peer())) {
            self.watch_suspended(node);
        }
    }

    pub(super) fn note_lineage(&mut self, node: NodeId) {
        let peer = self.nodes[node.peer().index()].replica;
        // Half a copy of the peer's data has no history of its own, and is completed even if the peer was promoted by
        // force meanwhile.
        let is_half =
            |it: &Superblock| it.state == ReplicaState::SyncTarget && it.bitmap_base == Some(peer);
        let loaded = self.load_metadata(node);
        let known = loaded.as_ref().as_ref().ok();
        let whole = known
            .map(|it| it.superblock.current())
            .filter(|it| !is_half(it));
        self.node(node).lineage = whole.and_then(|it| it.data_generation);
    }

    /// The peer took over, so the lease that relied on its promise not to do so must be over (R5). An answer may
    /// leave for as long as σ after the check of the lease that allowed it, so the lease must be over for that long.
    fn watch_takeover(&mut self, view: &View) {
        let node = view.primary.peer();
        // A machine that is suspended runs nothing, and its clock stands still. What it answers later is checked then.
        if self.has_wild_clocks() || self.stage.is_suspended(node) {
            return;
        }
        let effect = self.timing().effect;
        let now = self.local_now(node);
        let Some(side) = self.node(node).engine_side() else {
            return;
        };
        if view.cause == ViewCause::TookOver && side.serving && side.lease.plus(effect) > now {
            let detail = format!(
                "{node:?} has one until {:?}, and {view:?} is chosen",
                side.lease
            );
            self.fail(Violation::new("a lease is over before a takeover", detail));
        }
    }

    /// Checks that no node gets a lease from a peer that has taken over.
    pub(super) fn watch_lease(&mut self, node: NodeId, until: Instant) {
        let newest = self.writer.newest().copied();
        let taken = |view: &View| view.primary != node && view.cause == ViewCause::TookOver;
        if let Some(view) = newest.filter(taken)
            && until > self.local_now(node)
            && !self.has_wild_clocks()
        {
            let detail = format!("{node:?} gets one until {until:?}, and {view:?} was chosen");
            self.fail(Violation::new("a lease is over before a takeover", detail));
        }
    }

    /// A resync begins: it must never overwrite a replica of another history, whose writes only an operator may give
    /// up (promise 9).
    fn watch_lineage(&mut self, node: NodeId, replication: ReplicationState) {
        let is_target = replication == ReplicationState::SyncTarget;
        let begins = is_target && !self.nodes[node.index()].is_target;
        self.node(node).is_target = is_target;
        let Some(view) = self.writer.newest().copied().filter(|_| begins) else {
            return;
        };
        let own = self.nodes[node.index()].lineage;
        if own.is_some_and(|own| own != view.data_generation) {
            let detail = format!("{node:?} holds {own:?} and is written over by {view:?}");
            self.fail(Violation::new("no history is lost unasked", detail));
        }
    }

    /// The nodes refuse each other because of two histories. Here no voter has forgotten anything unnoticed, so a
    /// replica may never conclude from the views that it has a history of its own.
    pub(super) fn watch_own_lineage(&mut self, node: NodeId) {
        let loaded = self.load_metadata(node);
        let known = loaded.as_ref().as_ref().ok();
        let took_own = known.is_some_and(|it| {
            let superblock = it.superblock.current();
            superblock.data_generation == Some(Superblock::own_lineage(superblock.replica))
        });
        if took_own {
            let detail = format!("{node:?} takes its replica for one of another history");
            self.fail(Violation::new("only force makes two histories", detail));
        }
    }

    /// A Primary reports that snapshots can be taken: every replica that the view counts on must hold the same, even
    /// after a power cut.
    fn watch_suspended(&mut self, node: NodeId) {
        let both = |view: &View| view.primary == node && view.in_sync == InSync::BOTH;
        // Nothing is promised about a disk that was exchanged meanwhile.
        let is_other = self.nodes.iter().any(|node| node.exchanged.is_foreign);
        if is_other || !self.writer.newest().is_some_and(both) {
            return;
        }
        let [a, b] = [&self.nodes[0].data, &self.nodes[1].data];
        let found = dirty::differing(a, b)
            .filter(|page| self.is_inside(*page))
            .find(|page| !self.is_rotten(*page));
        if let Some(page) = found {
            let detail =
                format!("{node:?} says that writes are suspended, and block {page} differs");
            self.fail(Violation::new("suspended means equal", detail));
        }
    }

    pub(super) fn watch_attach_error(&mut self, node: NodeId, error: &AttachError) {
        let known = matches!(error, AttachError::Disk(_) | AttachError::Serving);
        let is_right = match error {
            AttachError::OtherDevice { .. } => !self.is_reverted(node),
            AttachError::PutBack => self.is_reverted(node),
            AttachError::OnlyCopyMissing => self.is_renewed(node),
            AttachError::Foreign => self.stage.has_foreign_disks(node),
            _ => false,
        };
        let target = &self.nodes[node.index()];
        if is_right && target.exchanged.is_foreign {
            self.node(node).exchanged.is_refused = true;
        } else if *error == AttachError::OtherReplica
            && target.record().replica != Some(target.replica)
        {
            // The voter store was full from the arrival of a new replica until a crash. It must be replaced again.
            self.exceed_budget([node]);
        } else if self.doubts_a_waiting_disk(node, error) {
            // Safe, but it takes a `repair-md`.
            self.exceed_budget([node]);
        } else if !known && !self.lacks_a_volume(node, error) {
            let detail = format!("{node:?} cannot attach: {error:?}");
            self.fail(Violation::new("metadata is atomic", detail));
        }
    }

    /// Whether the disk of a volume that has not joined is another one, and a node without its voter store could not
    /// know that no guest has that volume.
    fn doubts_a_waiting_disk(&self, node: NodeId, error: &AttachError) -> bool {
        let AttachError::OtherDevice { device, .. } = error else {
            return false;
        };
        let target = &self.nodes[node.index()];
        let side = target.process.as_ref().and_then(|it| it.engine.as_ref());
        side.is_some_and(|it| it.attached_blindly)
            && !self.is_inside(target.row.start(device.place).0)
    }

    // --- Crashes ----------------------------------------------------------------------------

    /// A node lost its power: writes that had their last copy there and were never flushed are excused.
    pub(super) fn watch_power(&mut self, node: NodeId) {
        if !node.is_data() {
            return;
        }
        self.disturbed = false;
        let Some(in_sync) = self.writer.newest().map(|view| view.in_sync) else {
            return;
        };
        (self.node(node).tainted, self.node(node).disordered) = (true, true);
        self.give_up_flushes_of_one();
        let good: Vec<_> = DATA_NODES
            .into_iter()
            .filter(|node| in_sync.contains(*node) && !self.is_lost(*node))
            .collect();
        let nodes = &self.nodes;
        let holds = |node: &NodeId, cell: u64| {
            cell_of(
                nodes[node.index()].data.current(cell / CELLS_PER_BLOCK),
                cell,
            )
        };
        let untainted: Vec<_> = good
            .iter()
            .filter(|node| self.vouches_for_cache(**node))
            .copied()
            .collect();
        let is_ahead = untainted.iter().any(|node| self.is_ahead_of(*node));
        let checked = if is_ahead || self.is_all_in_drawer() {
            // What such a replica holds is checked when it serves.
            Ok(())
        } else {
            self.history.power_cut(self.now, |cell| {
                untainted.iter().map(|node| holds(node, cell)).collect()
            })
        };
        let flushed = self.history.touched().try_for_each(|cell| {
            good.iter().try_for_each(|node| {
                self.history
                    .check(cell, holds(node, cell), self.now, Must::FlushedOn(*node))
                    .map_err(|violation| on_replica(*node, violation))
            })
        });
        self.check(checked.and(flushed));
    }

    /// A process dies. Under protocols A and B its replica may then lack writes that the Primary has acknowledged.
    pub(super) fn watch_kill(&mut self, node: NodeId) {
        if !node.is_data() || !self.is_ahead_of(node) {
            return;
        }
        self.node(node).tainted = true;
        self.excuse_if_all_lost();
    }

    pub(super) fn watch_crash(&mut self, node: NodeId, when: &str) {
        if node.is_data() {
            self.watch_marks(when);
        }
    }

    // --- Marks ------------------------------------------------------------------------------

    /// Blocks that differ must be marked in the durable metadata of one of the nodes.
    pub(super) fn watch_marks(&mut self, when: &str) {
        if self.violation.is_some() || DATA_NODES.into_iter().any(|node| self.is_lost(node)) {
            return;
        }
        let loaded = DATA_NODES.map(|node| self.load_metadata(node));
        let [Ok(a), Ok(b)] = loaded.each_ref().map(|it| it.as_ref()) else {
            return;
        };
        if everything_is_marked(a, b) {
            return;
        }
        let devices = [&self.nodes[0].data, &self.nodes[1].data];
        let checked = dirty::check_superset(devices, when, |block: BlockIndex| {
            !self.is_inside(block.0)
                || a.bitmap.is_set(block)
                || b.bitmap.is_set(block)
                || self.is_rotten(block.0)
        });
        self.check(checked);
    }

    /// The node's durable metadata, as an attach would read them. Cached, since they are needed several times at each
    /// moment.
    pub(super) fn load_metadata(&self, node: NodeId) -> Metadata {
        let target = &self.nodes[node.index()];
        let changes = target.meta.changes();
        let mut known = target.metadata.borrow_mut();
        match &*known {
            Some((at, loaded)) if *at == changes => Rc::clone(loaded),
            _ => {
                let loaded = Rc::new(self.read_metadata(&target.meta));
                *known = Some((changes, Rc::clone(&loaded)));
                loaded
            }
        }
    }

    pub(super) fn read_metadata(&self, meta: &Device) -> Result<Recovered, String> {
        let mut loader = Loader::new(self.meta_len());
        let mut bytes = Vec::new();
        while let Some(range) = loader.next_read() {
            let first = range.offset().0 / BLOCK_LEN;
            bytes.clear();
            for page in first..first + range.len().0 / BLOCK_LEN {
                bytes.extend_from_slice(bytes_of(meta.durable(page)));
            }
            loader.feed(&bytes);
        }
        loader.finish().map_err(|error| error.to_string())
    }

    pub(super) fn superblock_says_failed(&self, node: NodeId) -> bool {
        let loaded = self.load_metadata(node);
        let known = loaded.as_ref().as_ref().ok();
        known.is_some_and(|it| it.superblock.current().state == ReplicaState::Failed)
    }

    // --- The end ----------------------------------------------------------------------------

    /// Healed and settled: both replicas are equal and hold everything.
    pub(super) fn watch_end(&mut self) {
        self.watch_marks("at the end");
        self.watch_owed(NodeId::A);
        self.watch_owed(NodeId::B);
        let inside = |page: u64| self.is_inside(page);
        let checked = state::check_identical(&self.nodes[0].data, &self.nodes[1].data, inside)
            .and_then(|()| self.check_image(NodeId::A))
            .and_then(|()| self.check_image(NodeId::B));
        self.check(checked);
    }

    /// Whether the block is within the size that the newest view records.
    pub(super) fn is_inside(&self, block: u64) -> bool {
        let newest = self.writer.newest().map(|view| view.size_blocks);
        block < newest.unwrap_or(self.plan.options.volume_blocks)
    }

    /// A guest sees the size of the volume: no later one is smaller.
    pub(super) fn watch_size(&mut self, node: NodeId, size: u64) {
        self.watch_removed(node, size);
        if size < self.largest {
            let detail = format!(
                "{node:?} shows {size} blocks, and {} were shown",
                self.largest
            );
            self.fail(Violation::new("a volume only grows", detail));
        }
        self.largest = size;
    }

    // --- The beginning ----------------------------------------------------------------------

    /// `create-md` on both data nodes.
    pub(super) fn create_metadata(&mut self) {
        for node in DATA_NODES {
            self.create_replica(node, self.volume_blocks(), self.plan.options.zero_proven);
            // Old content behind the end of the volume, which must not show when it grows.
            let garbage: Content = Some(vec![0xd0 + node.raw(); PAGE_LEN].into());
            for page in self.volume_blocks().0..self.device_blocks().0 {
                self.node(node).data.write(page, garbage.clone(), true);
            }
        }
    }

    /// Metadata for a replica that has never held data.
    pub(super) fn create_replica(&mut self, node: NodeId, size: BlockCount, zero_proven: bool) {
        let mut superblock = Superblock::blank(NewReplica {
            resource: self.plan.options.row.identity(self.resource),
            volume: self.plan.options.row.first(),
            node,
            replica: self.node(node).replica,
            size,
            options: self.plan.options.meta_options(node.index()),
            zero_proven,
        });
        superblock.devices = self.identities(node);
        let plan = format(&superblock).expect("plans have volumes of sane size");
        for page in plan.pages {
            let at = page.offset.0 / BLOCK_LEN;
            self.node(node).meta.write(at, Some(page.bytes), true);
        }
    }
}

/// Whether the next handshake of these two marks every block anyway.
pub(super) fn everything_is_marked(a: &Recovered, b: &Recovered) -> bool {
    let [a, b] = [a.superblock.current(), b.superblock.current()];
    let blank = |one: &Superblock| one.state == ReplicaState::Blank;
    let knows = |one: &Superblock, other: &Superblock| one.bitmap_base == Some(other.replica);
    match (blank(a), blank(b)) {
        (true, true) => true,
        (true, false) => {
            !(knows(b, a) || b.bitmap_base.is_none() && b.zero_proven && a.zero_proven)
        }
        (false, true) => {
            !(knows(a, b) || a.bitmap_base.is_none() && a.zero_proven && b.zero_proven)
        }
        (false, false) => !(knows(a, b) && knows(b, a)),
    }
}

pub(super) fn on_replica(node: NodeId, violation: Violation) -> Violation {
    Violation {
        detail: format!("replica of {node:?}: {}", violation.detail),
        ..violation
    }
}

fn tell(view: View) -> String {
    let InSync { a, b } = view.in_sync;
    let members = match (a, b) {
        (true, true) => "A,B",
        (true, false) => "A",
        (false, true) => "B",
        (false, false) => "-",
    };
    format!(
        "view {} {:?}: {{{members}}}|{:?}{}{}",
        view.number,
        view.cause,
        view.primary,
        if view.held { " held" } else { "" },
        if view.lossy { " lossy" } else { "" },
    )
}
