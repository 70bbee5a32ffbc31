//! Stories that need a run of their own: nothing else may happen, or nobody could say what twinblk owes.
//!
//! Most are about backups that are restored where they should not be. In the others a volume is removed, a disk is gone
//! or read-only, a process stands still for minutes, a takeover fails after its seal, or a copy that has failed becomes
//! the last one. `corners.rs` and `limits.rs` have more.

mod corners;
mod limits;

use replicator::types::NodeId;
use serde::{Deserialize, Serialize};

use super::moments::gather;
use super::narrow::is_patient;
use super::single::is_single;
use super::strikes::is_series;
use super::{
    COMPLETE_FROM, Cue, DiskOp, Fault, FaultWhat, HastyOrder, Op, Options, Profile, all_wires,
    is_under_load,
};
use crate::clock::{MICROS, MILLIS, SECS, SimTime};
use crate::rng::{Rng, Stream};
use corners::Corner;
pub use limits::Beyond;
use limits::Limit;

/// Key of the draws.
const STORIES: u64 = 45 << 24;
/// Length of such a run, without a long pause.
const SAFETY: u64 = 16 * SECS;
/// Shortest and longest pause.
const PAUSE: [u64; 2] = [60 * SECS, 600 * SECS];
/// When something is restored, in milliseconds.
const RESTORED_AT: u64 = 10_500;
const DATA_NODES: [NodeId; 2] = [NodeId::A, NodeId::B];

/// What is put back to an older state. Nothing happens if its process runs, or if there is no such state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Restored {
    /// Data and metadata of both nodes. After the heal an operator goes on with those of one.
    Both {
        /// That one.
        keeps: NodeId,
    },
    /// The data of a node whose peer serves, once guests have nothing more to do.
    Data(NodeId),
    /// The metadata of a node.
    Metadata(NodeId),
    /// The data of a node whose resync broke off, by `undo-resync`.
    Undone(NodeId),
    /// The arbitrator's state directory, if a living host knows the newest view.
    Arbitrator,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Story {
    Both,
    Data,
    Metadata,
    Arbitrator,
    Removal,
    Limit(Limit),
    DeadDisk,
    LongPause,
    Sealed,
    LastCopy,
    Corner(Corner),
}

fn story_of(seed: u64) -> Option<Story> {
    let is_other = is_under_load(seed) || is_series(seed) || is_single(seed) || is_patient(seed);
    if seed < COMPLETE_FROM || is_other {
        return None;
    }
    match Rng::keyed(seed, Stream::Options, STORIES).below(1000) {
        0..12 => Some(Story::Both),
        12..18 => Some(Story::Data),
        18..24 => Some(Story::Metadata),
        24..34 => Some(Story::Arbitrator),
        34..50 => Some(Story::Removal),
        50..56 => Some(Story::DeadDisk),
        56 => Some(Story::LongPause),
        57..62 => Some(Story::Sealed),
        62 => Some(Story::LastCopy),
        63..68 | 90..94 => Some(Story::Corner(Corner::LongZeroes)),
        // Not 69: a seed of the corpus has drawn it.
        68 | 94 => Some(Story::Corner(Corner::UndoneResync)),
        70..75 => Some(Story::Corner(Corner::TwoVolumes)),
        75..77 => Some(Story::Corner(Corner::Switches)),
        77..81 => Some(Story::Corner(Corner::SlowVerify)),
        81 => Some(Story::Corner(Corner::LateEdge)),
        82..85 => Some(Story::Corner(Corner::NewDisk)),
        85 => Some(Story::Corner(Corner::LateRecord)),
        86..88 => Some(Story::Corner(Corner::LateLeave)),
        88..90 => Some(Story::Corner(Corner::LostAdd)),
        200..204 => Some(Story::Limit(Limit::LyingDisk)),
        204..208 => Some(Story::Limit(Limit::Drift)),
        208..211 => Some(Story::Limit(Limit::OldHosts)),
        211..215 => Some(Story::Limit(Limit::ForceAlone)),
        215..220 => Some(Story::Limit(Limit::LateAdd)),
        220..224 => Some(Story::Limit(Limit::SilentKeeper)),
        _ => None,
    }
}

/// The story, if the resource has the volumes for it.
fn story_for(seed: u64, options: &Options) -> Option<Story> {
    story_of(seed).filter(|story| match story {
        Story::Removal => options.row.is_several(),
        Story::Corner(corner) => corner.fits(options),
        _ => true,
    })
}

/// Gives a story its time, and keeps the resource where the story puts it.
pub(super) fn make_room(seed: u64, options: &mut Options) {
    let Some(story) = story_for(seed, options) else {
        return;
    };
    options.kinds.clear();
    options.nbd = false;
    (options.prefer, options.safety) = (None, SimTime(SAFETY));
    if let Story::Limit(limit) = story {
        limit.set_options(&mut Rng::keyed(seed, Stream::Options, STORIES + 9), options);
    }
    if story == Story::LongPause {
        let mut rng = Rng::keyed(seed, Stream::Options, STORIES + 1);
        options.safety.0 += rng.log_between(PAUSE[0], PAUSE[1]);
    } else {
        options.profile = Profile::Fast;
    }
    if let Story::Corner(corner) = story {
        corner.set_options(&mut Rng::keyed(seed, Stream::Options, STORIES + 2), options);
    }
}

/// Replaces all faults by those of the story, if the run has one.
pub(super) fn draw_story(seed: u64, options: &Options, ops: &mut Vec<Op>, faults: &mut Vec<Fault>) {
    let Some(story) = story_for(seed, options) else {
        return;
    };
    let mut rng = Rng::keyed(seed, Stream::Faults, STORIES);
    let node = rng.pick(&DATA_NODES);
    faults.clear();
    let mut teller = Teller { rng, faults };
    match story {
        Story::Both => teller.restore(&[node, node.peer()], |rng| Restored::Both {
            keeps: rng.pick(&DATA_NODES),
        }),
        Story::Metadata => teller.restore(&[node], |_| Restored::Metadata(node)),
        Story::Data => teller.old_data(node),
        Story::Arbitrator => teller.old_arbitrator(node),
        Story::Removal => teller.removal(node, seed),
        Story::Limit(limit) => teller.limit(limit, node, ops),
        Story::DeadDisk => teller.dead_disk(node),
        Story::LongPause => teller.long_pause(options),
        Story::Sealed => teller.sealed_in_vain(),
        Story::LastCopy => teller.failed_copy_is_last(ops),
        Story::Corner(corner) => teller.corner(corner, options, ops),
    }
    faults.sort_by_key(|fault| fault.at);
    if !matches!(story, Story::Corner(_)) {
        gather(seed, ops, faults, options);
    }
    if story == Story::Data {
        ops.retain(|op| op.at.0 < (RESTORED_AT - 1500) * MILLIS);
    }
    ops.sort_by_key(|op| op.at);
}

/// A fault that begins `after` nanoseconds after `node` has voted for a view that it proposed.
fn at_vote_of(node: NodeId, after: u64, what: FaultWhat) -> FaultWhat {
    FaultWhat::OnCue {
        node,
        cue: Cue::Votes,
        after,
        what: Box::new(what),
    }
}

struct Teller<'a> {
    rng: Rng,
    faults: &'a mut Vec<Fault>,
}

impl Teller<'_> {
    /// A time between these milliseconds, in nanoseconds.
    fn within(&mut self, from: u64, to: u64) -> u64 {
        self.rng.between(from * MILLIS, to * MILLIS)
    }

    fn add(&mut self, at: u64, length: u64, what: FaultWhat) {
        let at = SimTime(at);
        self.faults.push(Fault { at, length, what });
    }

    /// The node is killed, or loses its power.
    fn off(&mut self, node: NodeId, at: u64, until: u64) {
        let what = match self.rng.chance(600) {
            true => FaultWhat::Kill(node),
            false => FaultWhat::Power(node),
        };
        self.add(at, until - at, what);
    }

    fn off_for_a_moment(&mut self, node: NodeId, at: u64) {
        let length = self.rng.log_between(5 * MILLIS, SECS);
        self.off(node, at, at + length);
    }

    fn backup(&mut self, node: NodeId) {
        let at = self.within(2000, 4000);
        self.add(at, MILLIS, FaultWhat::Backup(node));
    }

    /// The nodes start again after their backups, or nobody could tell these from the disks of hosts that crashed. Then
    /// they go one after the other, so the view may count on one or on both. They may die again after their return.
    fn restore(&mut self, nodes: &[NodeId], what: impl FnOnce(&mut Rng) -> Restored) {
        let mut goes_at = self.within(7500, 8000);
        for node in nodes {
            self.backup(*node);
            let restarts_at = self.within(4100, 5500);
            self.off_for_a_moment(*node, restarts_at);
            let returns_at = self.within(RESTORED_AT + 10, 11_500);
            self.off(*node, goes_at, returns_at);
            goes_at += self.rng.log_between(MILLIS, 2 * SECS);
            if self.rng.chance(500) {
                let at = returns_at + self.rng.log_between(MILLIS, 2 * SECS);
                self.off_for_a_moment(*node, at);
            }
        }
        let what = FaultWhat::Restore(what(&mut self.rng));
        self.add(RESTORED_AT * MILLIS, MILLIS, what);
    }

    /// Some blocks are written before the node goes, and some are marked while it is away.
    fn old_data(&mut self, node: NodeId) {
        self.backup(node);
        let (at, until) = (self.within(6000, 9000), self.within(10_600, 11_500));
        self.off(node, at, until);
        let what = FaultWhat::Restore(Restored::Data(node));
        self.add(RESTORED_AT * MILLIS, MILLIS, what);
    }

    /// The arbitrator forgets that the pair went on without `behind`, and maybe some of its own starts. The other host
    /// has two seconds to tell it. Then that one dies or is cut off, and `behind` returns.
    fn old_arbitrator(&mut self, behind: NodeId) {
        let (arbitrator, other) = (NodeId::ARBITRATOR, behind.peer());
        let at = self.within(1500, 3000);
        self.add(at, MILLIS, FaultWhat::BackupArbitrator);
        let starts = self.rng.pick(&[0, 0, 1, 2]);
        for nr in 0..starts {
            let at = (3100 + nr * 500) * MILLIS;
            self.off(arbitrator, at, at + 100 * MILLIS);
        }
        let (at, until) = (self.within(4000, 5000), self.within(10_100, 11_000));
        self.off(behind, at, until);
        self.off(arbitrator, 7500 * MILLIS, 8 * SECS);
        // Hosts that heard its later starts ignore it. While this fault lasts, guests have no deadline.
        let length = if starts > 0 { SAFETY } else { MILLIS };
        let what = FaultWhat::Restore(Restored::Arbitrator);
        self.add(7900 * MILLIS, length, what);
        // Not for longer: after a power cut a Primary waits 5 s for its peer, then serves without its writes (R17).
        if self.rng.chance(500) {
            self.off(other, 10 * SECS, 14 * SECS);
        } else {
            let wires = all_wires(|from, to| from.is_data() && to.is_data());
            self.add(10 * SECS, 4 * SECS, FaultWhat::Cut(wires));
        }
    }

    /// `secondary`, `volume del` and `primary`, or `volume del` alone. Mostly a node or the link fails while the voters
    /// decide.
    fn removal(&mut self, asked: NodeId, seed: u64) {
        let (from, to) = (NodeId::A, self.rng.pick(&DATA_NODES));
        let (held_at, held_for) = (self.within(4000, 6000), self.within(1100, 4000));
        if seed < super::OPTIONS_FROM || self.rng.chance(300) {
            self.add(held_at, held_for, FaultWhat::Move { from, to });
        }
        let at = held_at + SECS;
        let edits_after = self.rng.log_between(50 * MILLIS, 6 * SECS);
        self.add(at, edits_after, FaultWhat::RemoveVolume(asked));
        for _ in 0..self.rng.below(3) {
            let at = at + self.rng.log_between(100 * MICROS, 200 * MILLIS);
            let node = self.rng.pick(&NodeId::ALL);
            if self.rng.chance(700) {
                self.off_for_a_moment(node, at);
            } else {
                let wires = all_wires(|from, to| from == node || to == node);
                let length = self.rng.log_between(5 * MILLIS, 2 * SECS);
                self.add(at, length, FaultWhat::Cut(wires));
            }
        }
        // What a node attaches after the files were changed.
        let (node, at) = (self.rng.pick(&DATA_NODES), self.within(11_000, 14_000));
        self.off_for_a_moment(node, at);
    }

    fn dead_disk(&mut self, node: NodeId) {
        let what = FaultWhat::DiskError {
            node,
            op: self.rng.pick(&[DiskOp::Gone, DiskOp::ReadOnly]),
            per_mille: 1000,
            on: None,
        };
        let at = self.within(2000, 5000);
        let length = self.rng.log_between(100 * MILLIS, 2 * SAFETY);
        self.add(at, length, what);
    }

    /// The Primary is cut off. Its peer seals the view, and dies as it records its vote; so does the arbitrator, for
    /// good. Only the Primary can then get past the seal (F18, R22).
    fn sealed_in_vain(&mut self) {
        let (primary, peer) = (NodeId::A, NodeId::B);
        let (at, length) = (self.within(4000, 6000), self.within(1500, 3000));
        let wires = all_wires(|from, to| from == primary || to == primary);
        self.add(at, length, FaultWhat::Cut(wires));
        let away = self.within(5, 3000);
        for (dies, length) in [(NodeId::ARBITRATOR, Fault::FOR_EVER), (peer, away)] {
            self.add(at, length, at_vote_of(peer, 0, FaultWhat::Kill(dies)));
        }
    }

    /// The Primary's disk fails while the voters remove its peer. It is demoted before it hears that they have.
    fn failed_copy_is_last(&mut self, ops: &mut [Op]) {
        let node = NodeId::A;
        let (at, away) = (self.within(4000, 6000), self.within(800, 4000));
        self.add(at, away, FaultWhat::Pause(node.peer()));
        let extra = self.within(1000, 1400);
        let late = FaultWhat::Late { to: node, extra };
        self.add(at, 1500 * MILLIS, at_vote_of(node, 0, late));
        let fails = FaultWhat::DiskError {
            node,
            op: DiskOp::Any,
            per_mille: 1000,
            on: None,
        };
        self.add(at, 3 * SECS, at_vote_of(node, 0, fails));
        let (order, within) = (HastyOrder::Secondary, 300 * MILLIS);
        let demotion = FaultWhat::Hasty {
            node,
            order,
            within,
        };
        self.add(at, within, at_vote_of(node, 150 * MILLIS, demotion));
        // The peer is suspected after 200 ms. Only a request finds out that the disk has failed.
        for op in ops.iter_mut().take(8) {
            op.at = SimTime(at + self.within(230, 330));
        }
    }

    fn long_pause(&mut self, options: &Options) {
        let node = self
            .rng
            .pick(&[NodeId::A, NodeId::A, NodeId::B, NodeId::ARBITRATOR]);
        let at = self.within(4000, 8000);
        self.add(at, options.safety.0 - SAFETY, FaultWhat::Pause(node));
    }
}
