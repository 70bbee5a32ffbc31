//! What is still promised at the limits of the failure model (`plan/stories/limits.rs`).
//!
//! * A disk that only claims to flush: the other replica keeps everything, and guests never see the old blocks while it
//!   serves. The verify at the end finds them.
//! * Clocks beyond their bound: guests may wait, and a Primary that was replaced may still answer reads and flushes. But
//!   its successor has every write that it acknowledges.
//! * Whole machines that are restored: nobody notices it. The pair goes on from the backup of its Primary, with all
//!   promises for what is written from then on. The verify at the end finds where the other backup differs.
//! * A force without voters: the node serves, but only after one grant. Under protocol C it lacks nothing if it was in
//!   sync. When the others return they follow it, and the old history is overwritten only by order.
//!
//! Blocks that are stale on one replica are left out of its check at each answer for the rest of the run, even if they
//! are written again. Reads, activations and the end of the run still check them.

use std::collections::BTreeSet;

use replicator::types::time::Duration;
use replicator::types::{InSync, NodeId, ReplicationProtocol, View};
use twinblk_quorum::controller::{Command, VoterRecord};

use crate::checkers::writer::OneWriter;
use crate::checkers::{Checked, Violation, dirty};
use crate::clock::{SECS, SimTime, nanos};
use crate::disk::Device;
use crate::draws::Whose;
use crate::plan::{Beyond, OpKind};
use crate::rng::Stream;
use crate::stamp::CELLS_PER_BLOCK;
use crate::store::Store;

use super::World;
use super::backups::Image;
use super::clients::Asked;
use super::node::StoreKey;
use super::restores::flush;
use super::watch::cell_of;

/// The error of a clock's rate that leases allow for, in parts per million.
const RATE_PPM_ASSUMED: u64 = 10_000;
/// Time that an operator gives a force without voters, in nanoseconds.
const FORCED_WITHIN: u64 = 3 * SECS;

#[derive(Debug, Default)]
pub(super) struct Limits {
    /// For each node whose disks lie: what they held when that began.
    lies_since: [Option<Device>; 3],
    /// A node, and the blocks in which it may have old data that nobody knows of.
    stale: Option<(NodeId, BTreeSet<u64>)>,
    hosts: [Option<Host>; 3],
    /// When a force without voters was ordered, and how many faults had begun by then.
    forced: Option<(SimTime, u64)>,
    /// Answers of a Primary that had been replaced.
    pub(super) late_answers: u64,
}

/// The backup of a whole machine.
#[derive(Debug)]
struct Host {
    image: Image,
    store: Store<StoreKey, VoterRecord>,
    starts: u32,
    remembered: u64,
    /// What had been decided by then.
    writer: OneWriter,
}

impl World {
    pub(super) fn beyond_begins(&mut self, what: Beyond) {
        match what {
            Beyond::LieOnFlush(node) => {
                self.limits.lies_since[node.index()] = Some(self.nodes[node.index()].data.clone());
            }
            Beyond::BackupHost(node) => self.keep_host(node),
            Beyond::RestoreHosts => self.restore_hosts(),
            Beyond::ForceAlone(node) => self.force_alone(node),
        }
    }

    pub(super) fn beyond_ends(&mut self, what: Beyond) {
        match what {
            Beyond::LieOnFlush(node) => self.limits.lies_since[node.index()] = None,
            Beyond::ForceAlone(node) => self.watch_forced_alone(node),
            Beyond::BackupHost(_) | Beyond::RestoreHosts => {}
        }
    }

    /// Whether nothing is demanded of this block of the node.
    pub(super) fn may_be_stale(&self, node: NodeId, block: u64) -> bool {
        let stale = self.limits.stale.as_ref();
        stale.is_some_and(|(of, blocks)| *of == node && blocks.contains(&block))
    }

    pub(super) fn is_under_c(&self) -> bool {
        self.plan.options.protocol == ReplicationProtocol::C && !self.switches
    }

    // --- A disk that lies ---------------------------------------------------------------------

    /// The node has lost its power. If its disks lied, about half of the blocks written since then are old again.
    pub(super) fn show_lies(&mut self, node: NodeId) {
        let Some(old) = self.limits.lies_since[node.index()].take() else {
            return;
        };
        let both = self.writer.newest().map(|view| view.in_sync) == Some(InSync::BOTH);
        if !both || !self.is_under_c() || self.nodes[node.peer().index()].tainted {
            return;
        }
        let mut rng = self.rng(Whose::Node(node), Stream::Power);
        let written = dirty::unequal(&old, &self.nodes[node.index()].data);
        let lost: BTreeSet<u64> = written.filter(|_| rng.chance(500)).collect();
        self.trace.say(self.now, || {
            format!("{node:?} never flushed the blocks {lost:?}")
        });
        for block in &lost {
            self.change_silently(node, *block, old.current(*block).clone());
        }
        self.limits.stale = Some((node, lost));
    }

    // --- Clocks -------------------------------------------------------------------------------

    /// Whether leases and deadlines mean nothing in this run.
    pub(super) fn has_wild_clocks(&self) -> bool {
        let mut rates = self.plan.options.rate_ppm.iter();
        rates.any(|it| it.unsigned_abs() > RATE_PPM_ASSUMED)
    }

    /// Whether only such clocks let this node answer: it was replaced.
    pub(super) fn answers_late(&self, node: NodeId) -> bool {
        self.has_wild_clocks() && self.writer.newest().is_some_and(|it| it.primary != node)
    }

    /// Such a node answers. The history takes its write as one of unknown outcome, since it is looked for here.
    pub(super) fn check_late_answer(&mut self, node: NodeId, asked: &Asked) -> Checked {
        self.limits.late_answers += 1;
        let Some(write) = asked.write else {
            return Ok(());
        };
        self.history.forget(write);
        let data = &self.nodes[node.peer().index()].data;
        let lacks = |cell: &u64| {
            let value = cell_of(data.current(cell / CELLS_PER_BLOCK), *cell);
            asked.op.kind != OpKind::Trim && self.history.is_before(*cell, value, write)
        };
        self.history
            .cells_of(write)
            .find(lacks)
            .map_or(Ok(()), |cell| {
                let detail = format!("its successor lacks {write:?} in cell {cell}");
                Err(Violation::new("no clock loses a write", detail))
            })
    }

    // --- Whole machines -----------------------------------------------------------------------

    fn keep_host(&mut self, node: NodeId) {
        let target = &self.nodes[node.index()];
        let mut image = Image::new(target.data.clone(), target.meta.clone());
        flush(&mut image.data);
        flush(&mut image.meta);
        let is_settled = target.record().newest() == self.writer.newest();
        self.limits.hosts[node.index()] = is_settled.then(|| Host {
            image,
            store: target.store.backup(),
            starts: target.starts,
            remembered: target.exchanged.remembered,
            writer: self.writer.clone(),
        });
    }

    fn restore_hosts(&mut self) {
        let [Some(a), Some(b), Some(arbitrator)] = core::mem::take(&mut self.limits.hosts) else {
            return;
        };
        let hosts = [a, b, arbitrator];
        let Some(view) = hosts[0].writer.newest().copied() else {
            return;
        };
        let is_one_view = hosts.iter().all(|it| it.writer.newest() == Some(&view));
        if !is_one_view || view.in_sync != InSync::BOTH || self.nodes.iter().any(|it| it.powered) {
            return;
        }
        for (target, host) in self.nodes.iter_mut().zip(hosts) {
            target.take_image(host.image);
            (target.store, target.starts) = (host.store, host.starts);
            target.exchanged.remembered = host.remembered;
            self.writer = host.writer;
        }
        self.trace
            .say(self.now, || "all machines are put back to backups".into());
        self.history.force();
        self.owe_data_of(view.primary);
        let differing: BTreeSet<u64> =
            dirty::unequal(&self.nodes[0].data, &self.nodes[1].data).collect();
        self.verified.rotten.extend(&differing);
        self.limits.stale = Some((view.primary.peer(), differing));
    }

    // --- A force without voters ---------------------------------------------------------------

    fn is_last_alive(&self, node: NodeId) -> bool {
        let mut nodes = self.nodes.iter();
        nodes.all(|it| it.process.is_some() == (it.id == node))
    }

    fn force_alone(&mut self, node: NodeId) {
        let counts = self
            .writer
            .newest()
            .is_some_and(|it| it.in_sync.contains(node));
        if counts && self.is_last_alive(node) {
            self.limits.forced = Some((self.now, self.figures.faults));
            self.order_within(node, Command::Force, Duration::from_nanos(FORCED_WITHIN));
        }
    }

    /// A view was decided by force.
    pub(super) fn watch_force(&mut self, view: &View) {
        let clock = self.nodes[view.primary.index()].clock;
        let grant = nanos(self.timing().grant);
        let is_due = |(at, _): (SimTime, u64)| {
            let since = clock.read(at.max(self.nodes[view.primary.index()].down_since));
            nanos(clock.read(self.now).since(since)) >= grant
        };
        if view.voters.needed() == 1 && !self.limits.forced.is_some_and(is_due) {
            let detail = format!("{view:?} was chosen without an order, or within a grant of it");
            self.fail(Violation::new("one voter decides only by force", detail));
        }
    }

    fn watch_forced_alone(&mut self, node: NodeId) {
        let is_due = |(at, faults): (SimTime, u64)| {
            at.plus(FORCED_WITHIN) <= self.now && faults == self.figures.faults
        };
        if !self.limits.forced.is_some_and(is_due) || !self.is_last_alive(node) {
            return;
        }
        // A Primary that had left its peer behind needs nobody, and no force.
        let is_alone = |it: &View| it.primary == node && !it.in_sync.contains(node.peer());
        let is_decided = (self.writer.newest()).is_some_and(|it| it.forced || is_alone(it));
        if !is_decided || !self.sight_of(node).serves {
            let detail = format!("{node:?} does not: {}", self.who_waits());
            self.fail(Violation::new("a force without voters serves", detail));
        } else if let Some((cell, write)) = self.missing_on(node).first()
            && self.is_under_c()
        {
            let detail = format!("cell {cell} of {node:?} lacks {write:?}");
            self.fail(Violation::new(
                "force gives up only what was missing",
                detail,
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{COMPLETE_FROM, FaultWhat, Plan};

    /// Whether one of the first runs with such a plan ends like this. None of them may break a promise.
    fn happens(is_planned: impl Fn(&Plan) -> bool, has_happened: impl Fn(&World) -> bool) -> bool {
        let plans = (COMPLETE_FROM..).map(Plan::of_seed).filter(is_planned);
        plans.take(20).any(|plan| {
            let plan = Plan::from_text(&plan.to_text()).unwrap();
            let mut world = World::new(plan, false);
            world.begin();
            while !world.done && world.violation.is_none() {
                world.run_until(world.now);
            }
            assert_eq!((&world.violation, world.over_budget), (&None, false));
            has_happened(&world)
        })
    }

    fn has(what: Beyond) -> impl Fn(&Plan) -> bool {
        move |plan| {
            let mut faults = plan.faults.iter();
            faults.any(|it| matches!(it.what, FaultWhat::Beyond(it) if it == what))
        }
    }

    #[test]
    fn each_story_gets_beyond_its_limit() {
        let is_stale = |it: &World| it.limits.stale.as_ref().is_some_and(|it| !it.1.is_empty());
        for node in [NodeId::A, NodeId::B] {
            assert!(happens(has(Beyond::LieOnFlush(node)), is_stale));
            assert!(happens(has(Beyond::ForceAlone(node)), |it| it
                .figures
                .forced
                > 0));
        }
        assert!(happens(has(Beyond::RestoreHosts), is_stale));
        let is_wild = |plan: &Plan| plan.options.rate_ppm[0].abs() > 100_000;
        assert!(happens(is_wild, |it| it.limits.late_answers > 0));
    }
}
