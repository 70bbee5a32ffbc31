//! Stories that lead to branches which faults at random times hardly ever reach. Each such branch has a mark.

use replicator::types::{NodeId, ReplicationProtocol};

use super::super::{
    Cue, DiskOp, EXTENT_BLOCKS, FaultWhat, Op, OpKind, Options, all_wires, untouched_blocks,
};
use super::{DATA_NODES, Restored, Teller, at_vote_of};
use crate::clock::{MICROS, MILLIS, SECS, SimTime};
use crate::rng::Rng;
use crate::stamp::CELLS_PER_BLOCK;

/// Requests for long zeroes at once. Each is at least an extent long, and an engine begins eight extents.
const ZEROES: u64 = 12;
/// In these stories the first Primary is still Primary when something happens.
const PRIMARY: NodeId = NodeId::A;
const WRITE: OpKind = OpKind::Write { fua: false };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Corner {
    LongZeroes,
    UndoneResync,
    TwoVolumes,
    NewDisk,
    Switches,
    LateRecord,
    SlowVerify,
    LateEdge,
    LateLeave,
    LostAdd,
}

impl Corner {
    /// Whether the resource has the volumes for it.
    pub(super) fn fits(self, options: &Options) -> bool {
        match self {
            Self::LongZeroes => options.volume_blocks > EXTENT_BLOCKS,
            Self::TwoVolumes => options.row.is_several(),
            Self::LateRecord => options.protocol != ReplicationProtocol::A,
            _ => true,
        }
    }

    pub(super) fn set_options(self, rng: &mut Rng, options: &mut Options) {
        match self {
            Self::LongZeroes => {
                // Only a session tells the engine that a client is gone.
                (options.depth, options.nbd) = (2 * ZEROES, rng.chance(600));
                options.never_unmaps = rng.chance(400).then(|| rng.pick(&DATA_NODES));
            }
            Self::Switches => options.disk_latency[1] = 20 * MILLIS,
            Self::LateEdge => options.errors = true,
            Self::LateLeave => {
                (options.disk_latency[1], options.store_latency[1]) = (20 * MILLIS, 200 * MICROS);
            }
            _ => {}
        }
    }
}

/// A request for one block, a moment after `at`.
fn request(at: u64, kind: OpKind, block: u64) -> Op {
    Op {
        at: SimTime(at + MICROS),
        client: 0,
        follows: false,
        kind,
        first_cell: block * CELLS_PER_BLOCK,
        cells: CELLS_PER_BLOCK,
    }
}

impl Teller<'_> {
    pub(super) fn corner(&mut self, corner: Corner, options: &Options, ops: &mut Vec<Op>) {
        match corner {
            Corner::LongZeroes => self.long_zeroes(options, ops),
            Corner::UndoneResync => self.undone_resync(),
            Corner::TwoVolumes => self.two_volumes(options, ops),
            Corner::NewDisk => self.new_disk(options, ops),
            Corner::LateRecord => self.late_record(),
            Corner::LateLeave => self.late_leave(options, ops),
            Corner::LostAdd => self.lost_add(),
            Corner::Switches => self.switches(options, ops),
            Corner::SlowVerify => self.slow_verify(options, ops),
            Corner::LateEdge => self.late_edge(options, ops),
        }
    }

    fn disk_fails(&mut self, at: u64, length: u64, node: NodeId, op: DiskOp, on: Option<usize>) {
        let per_mille = 1000;
        let what = FaultWhat::DiskError {
            node,
            op,
            per_mille,
            on,
        };
        self.add(at, length, what);
    }

    /// A guest asks for more zeroes than an engine begins at once, and goes on with the same blocks. Meanwhile a node
    /// goes, the resource is moved, the only disk is full, or guests are held.
    fn long_zeroes(&mut self, options: &Options, ops: &mut Vec<Op>) {
        let at = self.within(4000, 6000);
        let (extent, end) = (
            EXTENT_BLOCKS * CELLS_PER_BLOCK,
            options.volume_blocks * CELLS_PER_BLOCK,
        );
        let first = self.rng.below(end - extent);
        for nr in 0..ZEROES + 6 {
            let first_cell = first.saturating_sub(self.rng.below(64));
            let may_unmap = self.rng.chance(500);
            let (kind, cells) = match self.rng.below(6) {
                0 if nr < ZEROES => (OpKind::Trim, extent),
                _ if nr < ZEROES => (OpKind::Zeroes { may_unmap }, extent),
                0..3 => (OpKind::Read, 64),
                _ => (WRITE, 64),
            };
            ops.push(Op {
                at: SimTime(at),
                client: 0,
                follows: false,
                kind,
                first_cell,
                cells,
            });
        }
        // So that the zeroes are not over before that.
        let (node, on) = (PRIMARY, None);
        self.add(at, 100 * MILLIS, FaultWhat::DiskStall { node, on });
        let soon = at + self.within(5, 20);
        match self.rng.below(8) {
            0 => {}
            1 => {
                let node = self.rng.pick(&DATA_NODES);
                self.off_for_a_moment(node, soon);
            }
            2..4 => self.add(soon, SECS, FaultWhat::MoveAway(node)),
            4..6 => {
                self.off(node.peer(), at - 1500 * MILLIS, at + SECS);
                self.disk_fails(at, SECS, node, DiskOp::Space, None);
                self.add(soon, 500 * MILLIS, FaultWhat::SuspendIo(node));
            }
            // For longer than the guest's patience.
            _ => self.add(soon, 3 * SECS, FaultWhat::SuspendIo(node)),
        }
    }

    /// A replica is left behind and gets a snapshot. Its resync is slow and breaks off, and `undo-resync` puts the
    /// snapshot back (F13).
    fn undone_resync(&mut self) {
        let node = PRIMARY.peer();
        let (at, returns_at) = (self.within(2000, 3000), self.within(6000, 7000));
        self.off(node, at, returns_at);
        self.add(returns_at - 100 * MILLIS, MILLIS, FaultWhat::Backup(node));
        let rate = self.rng.log_between(4 << 10, 64 << 10);
        let slow = FaultWhat::PaceResync {
            node: PRIMARY,
            rate,
        };
        self.add(5 * SECS, 6 * SECS, slow);
        let goes_at = returns_at + self.within(500, 3000);
        self.off(node, goes_at, 12 * SECS);
        let undo = FaultWhat::Restore(Restored::Undone(node));
        self.add(11 * SECS, MILLIS, undo);
    }

    /// Each node loses the disk of another volume, so that neither has a complete copy (F20).
    fn two_volumes(&mut self, options: &Options, ops: &mut Vec<Op>) {
        let count = options.row.count() as u64;
        let first = self.rng.below(count);
        let second = (first + self.rng.between(1, count - 1)) % count;
        let [first, second] = [first, second].map(|it| usize::try_from(it).unwrap_or_default());
        let [one, other] = [first, second].map(|place| options.row.start(place).0);
        let node = self.rng.pick(&[PRIMARY, PRIMARY, PRIMARY.peer()]);
        let (at, until) = (self.within(2000, 4000), self.within(12_000, 15_000));
        self.disk_fails(at, until - at, node, DiskOp::Any, Some(first));
        ops.extend([request(at, WRITE, one), request(5 * SECS, WRITE, other)]);
        let at = self.within(6000, 9000);
        let op = self.rng.pick(&[DiskOp::Read, DiskOp::Read, DiskOp::Write]);
        self.disk_fails(at, until - at, node.peer(), op, Some(second));
        ops.extend([
            request(at, OpKind::Read, other),
            request(at + SECS, WRITE, other),
        ]);
    }

    /// The Primary's disk fails for a moment. If it is attached again, it is copied to slowly, and one of the disks
    /// fails meanwhile.
    fn new_disk(&mut self, options: &Options, ops: &mut Vec<Op>) {
        let (node, at) = (PRIMARY, self.within(4000, 6000));
        let rate = options.volume_blocks * 1024;
        self.add(at - SECS, 6 * SECS, FaultWhat::PaceResync { node, rate });
        self.disk_fails(at, 100 * MILLIS, node, DiskOp::Any, None);
        let again = at + self.within(1000, 2000);
        let (node, op) = self.rng.pick(&[
            (node, DiskOp::Write),
            (node.peer(), DiskOp::Read),
            (node.peer(), DiskOp::Write),
        ]);
        self.disk_fails(again, 2 * SECS, node, op, None);
        ops.extend([request(at, WRITE, 0), request(again + SECS, WRITE, 0)]);
    }

    /// The protocol is changed and changed back faster than the disks record it. The Primary's disk fails at the
    /// beginning or at the end of the last change.
    fn switches(&mut self, options: &Options, ops: &mut Vec<Op>) {
        use ReplicationProtocol::{A, B, C};
        let mut at = self.within(3000, 4000);
        for _ in 0..6 {
            let length = self.rng.log_between(MILLIS, 100 * MILLIS);
            let protocol = self.rng.pick(&[A, B, C]);
            for node in DATA_NODES {
                self.add(at, length, FaultWhat::Configure { node, protocol });
            }
            at += self.within(500, 1000);
        }
        let protocol = if options.protocol == A { C } else { A };
        // The peer's file stays, since its change would begin the switch anew.
        for (node, length) in [(PRIMARY, SECS), (PRIMARY.peer(), 3 * SECS)] {
            if node == PRIMARY || protocol == A {
                self.add(at, length, FaultWhat::Configure { node, protocol });
            }
        }
        let at = at + self.rng.pick(&[0, SECS]);
        self.disk_fails(at, SECS, PRIMARY, DiskOp::Any, None);
        ops.push(request(at + self.within(0, 20), WRITE, 0));
    }

    /// The Primary is slow to record that it may be ahead. By then protocol A is off again, and the peer is removed.
    fn late_record(&mut self) {
        let (at, protocol) = (self.within(4000, 6000), ReplicationProtocol::A);
        let node = PRIMARY.peer();
        self.add(at - SECS, 3 * SECS, FaultWhat::Configure { node, protocol });
        self.add(at, SECS, FaultWhat::Pause(node));
        let (node, at) = (PRIMARY, at + self.within(90, 140));
        self.add(at, 300 * MILLIS, FaultWhat::DiskHang { node, on: None });
        self.add(at, 10 * MILLIS, FaultWhat::Configure { node, protocol });
    }

    /// The Primary's disk fails while the voters decide on a larger size. The Leave is prepared for the same number.
    fn late_leave(&mut self, options: &Options, ops: &mut Vec<Op>) {
        let (node, at) = (PRIMARY, self.within(4000, 6000));
        if options.joined.is_none() {
            let to = options.device_blocks;
            self.add(at, MILLIS, FaultWhat::Grow { to });
        }
        let extra = self.within(90, 130);
        let late = FaultWhat::Late { to: node, extra };
        self.add(at, 30 * MILLIS, at_vote_of(node, 0, late));
        let fails = FaultWhat::DiskError {
            node,
            op: DiskOp::Any,
            per_mille: 1000,
            on: None,
        };
        self.add(at, SECS, at_vote_of(node, 0, fails));
        ops.extend((0..25).map(|nr| request(at + nr * 15 * MILLIS, OpKind::Read, 0)));
        ops.extend((0..25).map(|nr| request(at + nr * 15 * MILLIS, WRITE, 1)));
    }

    /// Only the Primary's own voter hears of an Add, and the peer's round outranks it. The Primary's voter store is
    /// slow then, so it reads from the others that nothing was decided (R4).
    fn lost_add(&mut self) {
        let (node, at) = (PRIMARY, self.within(3000, 4000));
        self.add(at, 1500 * MILLIS, FaultWhat::Kill(node.peer()));
        let (extra, silent) = (self.within(60, 120), self.within(2300, 3500));
        let on_cue = |cue, after, what| FaultWhat::OnCue {
            node,
            cue,
            after,
            what: Box::new(what),
        };
        let late = FaultWhat::Late { to: node, extra };
        self.add(at, SECS, on_cue(Cue::AddBegins, 0, late));
        let soon = self.rng.between(extra / 2, extra);
        self.add(
            at,
            silent,
            on_cue(Cue::AddPrepared, soon, FaultWhat::Mute(node)),
        );
        let extra = 300 * MILLIS;
        let slow = FaultWhat::StoreStall { node, extra };
        self.add(at, 2 * SECS, on_cue(Cue::AddPrepared, silent, slow));
    }

    /// A verify takes up to two seconds. Meanwhile guests are held again and again while it has something to repair,
    /// the resource grows, or the Primary's disk stalls.
    fn slow_verify(&mut self, options: &Options, ops: &[Op]) {
        let (node, at) = (PRIMARY, self.within(4000, 6000));
        let rate = options.volume_blocks * 2048;
        self.add(at - SECS, 5 * SECS, FaultWhat::PaceResync { node, rate });
        self.add(at, 6 * SECS, FaultWhat::Verify { node, repair: true });
        let may_grow = options.joined.is_none() && options.device_blocks > options.volume_blocks;
        match self.rng.below(3) {
            // A smaller volume is verified in one step.
            _ if may_grow && options.volume_blocks > EXTENT_BLOCKS => {
                let to = options.device_blocks;
                self.add(at + MILLIS, MILLIS, FaultWhat::Grow { to });
            }
            1 => self.add(at, 2 * SECS, FaultWhat::DiskStall { node, on: None }),
            _ => {
                for block in untouched_blocks(options, ops).into_iter().take(8) {
                    let node = node.peer();
                    self.add(at - SECS, MILLIS, FaultWhat::Rot { node, block });
                }
                for nr in 0..10 {
                    self.add(
                        at + (1 + 6 * nr) * MILLIS,
                        4 * MILLIS,
                        FaultWhat::SuspendIo(node),
                    );
                }
            }
        }
    }

    /// Writes of a part of a block wait for a disk that stalls, and fail for want of a quorum. The reads of these
    /// blocks fail before that, or after it.
    fn late_edge(&mut self, options: &Options, ops: &mut [Op]) {
        let (node, at) = (PRIMARY, self.within(4000, 6000));
        let wires = all_wires(|from, to| from == node || to == node);
        self.add(at, 3 * SECS, FaultWhat::Cut(wires));
        let stalls_for = self.within(700, 2200);
        self.add(at, stalls_for, FaultWhat::DiskStall { node, on: None });
        self.disk_fails(at, 3 * SECS, node, DiskOp::Read, None);
        for op in ops.iter_mut().take(4) {
            op.at = SimTime(at + self.within(0, 20));
            op.kind = WRITE;
            (op.first_cell, op.cells) = (self.rng.pick(&options.hot_blocks) * CELLS_PER_BLOCK, 1);
        }
    }
}
