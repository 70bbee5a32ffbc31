//! Backups that are restored in other ways than to one whole replica (`plan/stories.rs`), and what twinblk owes then.
//!
//! * Both replicas: no node serves or says UpToDate. An operator chooses one by `repair-md --yes`, which still serves
//!   only by force, unless the view counts on no other. In the end both hold that backup, and what was written since.
//! * Only metadata: the first attach notices it.
//! * Only data: nobody notices it. The verify at the end finds the blocks, and both hold the Primary's data after it.
//! * Data, by `undo-resync`: the metadata say so, and all promises hold (F13).
//! * The arbitrator's store: a host tells it what it forgot, so all promises hold. That takes for granted that one of
//!   the six or more beacons arrives for which the story leaves time (docs/dev/design.md#lost-and-restored-voters).

use std::collections::BTreeSet;

use replicator::meta::{ReplicaState, go_on_with_older_data, note_undone_resync};
use replicator::types::{BLOCK_LEN, InSync, NodeId, Role};
use twinblk_quorum::controller::{Command, VoterRecord};

use crate::checkers::{Violation, dirty};
use crate::clock::{MILLIS, SECS, SimTime};
use crate::disk::Device;
use crate::plan::Restored;
use crate::stamp::{CELLS_PER_BLOCK, WriteNr};
use crate::store::Store;

use super::backups::Image;
use super::node::StoreKey;
use super::watch::cell_of;
use super::{Event, World};

const DATA_NODES: [NodeId; 2] = [NodeId::A, NodeId::B];
/// Time between `repair-md` and `primary --force`: longer than a node waits before it serves automatically.
const FORCED_AFTER: u64 = 8 * SECS;

#[derive(Debug, Default)]
pub(super) struct Restores {
    /// How far the operator is, if both replicas were restored.
    step: Option<Step>,
    /// What both replicas must hold where this write and later ones do not go.
    owed: Option<(Device, WriteNr)>,
    /// For each data node: it has not attached since its metadata were restored.
    pub(super) unnoticed: [bool; 2],
    /// A copy of the arbitrator's store, and how often it had started by then.
    arbitrator: Option<(Store<StoreKey, VoterRecord>, u32)>,
    /// That copy was put back.
    arbitrator_is_old: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Nothing was ordered yet.
    Restored { keeps: NodeId },
    /// `repair-md --yes` was run, on a replica that is not the only one that counts.
    Repaired { keeps: NodeId, at: SimTime },
    /// It may serve.
    Chosen { keeps: NodeId, by: Command },
    /// It has served.
    Served,
}

impl World {
    pub(super) fn restore(&mut self, what: Restored) {
        match what {
            Restored::Both { keeps } => self.restore_both(keeps),
            Restored::Data(node) => self.restore_data(node),
            Restored::Metadata(node) => self.restore_metadata(node),
            Restored::Undone(node) => self.undo_resync(node),
            Restored::Arbitrator => self.restore_arbitrator(),
        }
    }

    /// The node's backup, if it holds a replica and the voter store remembers a newer one.
    fn old_backup(&self, node: NodeId) -> Option<Image> {
        let mut image = self.fitting_backup(node)?;
        let state = self
            .read_metadata(&image.meta)
            .ok()?
            .superblock
            .current()
            .state;
        flush(&mut image.data);
        (state != ReplicaState::Blank && self.is_outdated(node, &image)).then_some(image)
    }

    fn restore_both(&mut self, keeps: NodeId) {
        let [Some(a), Some(b)] = DATA_NODES.map(|node| self.old_backup(node)) else {
            return;
        };
        for (node, image) in DATA_NODES.into_iter().zip([a, b]) {
            self.revert_to(node, image);
        }
        self.restores.unnoticed = [true; 2];
        self.restores.step = Some(Step::Restored { keeps });
        self.owe_data_of(keeps);
    }

    fn restore_metadata(&mut self, node: NodeId) {
        if let Some(Image { meta, .. }) = self.old_backup(node) {
            let data = self.nodes[node.index()].data.clone();
            self.revert_to(node, Image::new(data, meta));
            self.restores.unnoticed[node.index()] = true;
        }
    }

    /// Guests would read old data from this node, so none does: its peer is Primary, and stays it.
    fn restore_data(&mut self, node: NodeId) {
        let peer = self.nodes[node.peer().index()].engine();
        let is_spare = peer.is_some_and(|it| it.role() == Role::Primary) && self.clients_done();
        let Some(old) = self.fitting_backup(node).filter(|_| is_spare) else {
            return;
        };
        let changed: Vec<u64> = dirty::unequal(&old.data, &self.nodes[node.index()].data).collect();
        self.trace.say(self.now, || {
            format!("{node:?} has old data in the blocks {changed:?}")
        });
        for block in changed {
            self.change_silently(node, block, old.data.current(block).clone());
            let first = block * CELLS_PER_BLOCK;
            self.history.disown(first..first + CELLS_PER_BLOCK);
        }
        self.owe_data_of(node.peer());
    }

    /// `undo-resync`, with the backup as the snapshot. The command refuses a replica that has everything.
    fn undo_resync(&mut self, node: NodeId) {
        let Some(Image { mut data, .. }) = self.fitting_backup(node) else {
            return;
        };
        flush(&mut self.node(node).meta);
        let Ok(mut found) = self.read_metadata(&self.nodes[node.index()].meta) else {
            return;
        };
        let said = found.superblock.current();
        let is_target = said.state == ReplicaState::SyncTarget && said.in_sync_from.is_none();
        if !is_target || found.bitmap.count().0 == 0 {
            return;
        }
        let mut meta = self.nodes[node.index()].meta.clone();
        for state in [ReplicaState::SyncTarget, ReplicaState::Outdated] {
            let page = (found.superblock).next_write(|it| note_undone_resync(it, state));
            meta.write(page.offset.0 / BLOCK_LEN, Some(page.bytes), true);
        }
        flush(&mut data);
        self.node(node).take_image(Image::new(data, meta));
        self.trace
            .say(self.now, || format!("{node:?}: undo-resync"));
    }

    pub(super) fn keep_arbitrator(&mut self) {
        let target = &self.nodes[NodeId::ARBITRATOR.index()];
        self.restores.arbitrator = Some((target.store.backup(), target.starts));
    }

    /// If no living host knows the newest view, that is outside the model (`docs/guarantees.md`).
    fn restore_arbitrator(&mut self) {
        let newest = self.writer.newest().copied();
        let knows = |node: NodeId| {
            let host = &self.nodes[node.index()];
            host.process.is_some() && host.record().committed == newest
        };
        let is_known = DATA_NODES.into_iter().any(knows);
        let target = &mut self.nodes[NodeId::ARBITRATOR.index()];
        if is_known
            && !self.restores.arbitrator_is_old
            && target.process.is_none()
            && let Some(copy) = self.restores.arbitrator.take()
        {
            (target.store, target.starts) = copy;
            self.restores.arbitrator_is_old = true;
            self.trace
                .say(self.now, || "the arbitrator is put back to a backup".into());
        }
    }

    pub(super) fn owe_data_of(&mut self, node: NodeId) {
        let data = self.nodes[node.index()].data.clone();
        self.restores.owed = Some((data, self.history.next_write()));
    }

    /// Whether both replicas were restored: then no newer disks can be put back.
    pub(super) fn are_both_restored(&self) -> bool {
        self.restores.step.is_some()
    }

    /// The next step of `docs/recovery.md` for two replicas that were restored.
    pub(super) fn choose_a_backup(&mut self) {
        match self.restores.step {
            Some(Step::Restored { keeps }) => self.repair_metadata(keeps),
            Some(Step::Repaired { keeps, at }) if at.plus(FORCED_AFTER) <= self.now => {
                let by = Command::Force;
                self.restores.step = Some(Step::Chosen { keeps, by });
            }
            Some(Step::Chosen { keeps, by }) if !self.is_served() => self.order(keeps, by),
            _ => {}
        }
    }

    /// `repair-md --yes`, once the daemon has recorded that the metadata are old.
    fn repair_metadata(&mut self, keeps: NodeId) {
        let loaded = self.load_metadata(keeps);
        let known = loaded.as_ref().as_ref().ok();
        if !known.is_some_and(|it| it.superblock.current().put_back) {
            return;
        }
        self.kill(keeps);
        self.schedule(MILLIS, Event::Start { node: keeps });
        flush(&mut self.node(keeps).meta);
        let target = &self.nodes[keeps.index()];
        let Ok(mut found) = self.read_metadata(&target.meta) else {
            return;
        };
        let record = target.record();
        let is_only_copy = (record.newest()).is_some_and(|it| it.in_sync == InSync::only(keeps));
        let page = found.superblock.next_write(|superblock| {
            superblock.only_copy_in = None;
            go_on_with_older_data(superblock, is_only_copy);
        });
        let target = self.node(keeps);
        (target.meta).write(page.offset.0 / BLOCK_LEN, Some(page.bytes), true);
        (target.exchanged.is_foreign, target.exchanged.drawer) = (false, None);
        self.restores.unnoticed[keeps.index()] = false;
        self.history.force();
        let (at, by) = (self.now, Command::Primary);
        self.trace.say(at, || format!("{keeps:?}: repair-md --yes"));
        self.restores.step = Some(match is_only_copy {
            true => Step::Chosen { keeps, by },
            false => Step::Repaired { keeps, at },
        });
    }

    /// The node has attached its replica.
    pub(super) fn watch_restored_attach(&mut self, node: NodeId) {
        let is_doubted = self
            .node(node)
            .engine_side()
            .is_some_and(|it| it.is_doubted);
        if core::mem::take(&mut self.restores.unnoticed[node.index()]) && !is_doubted {
            let detail = format!("{node:?} attaches the metadata of a backup, and trusts them");
            self.fail(Violation::new("old metadata are noticed", detail));
        }
    }

    /// The node serves, or says that its replica is up to date.
    pub(super) fn watch_restored_claim(&mut self, node: NodeId, what: &str) {
        match self.restores.step {
            None => {}
            Some(Step::Served) => self.watch_owed(node),
            Some(Step::Chosen { keeps, .. }) if keeps == node => {
                self.watch_owed(node);
                if self.is_served() {
                    self.restores.step = Some(Step::Served);
                }
            }
            Some(step) => {
                let detail = format!("{node:?} {what}, and the operator is at {step:?}");
                self.fail(Violation::new("a backup serves only by order", detail));
            }
        }
    }

    /// Where no guest has written since the restore, the node holds exactly the data that count.
    pub(super) fn watch_owed(&mut self, node: NodeId) {
        let Some((owed, first)) = &self.restores.owed else {
            return;
        };
        let since = (first.0..self.history.next_write().0).map(WriteNr);
        let written: BTreeSet<u64> = since.flat_map(|it| self.history.cells_of(it)).collect();
        let data = &self.nodes[node.index()].data;
        let value = |of: &Device, cell: u64| cell_of(of.current(cell / CELLS_PER_BLOCK), cell);
        let wrong = dirty::unequal(owed, data)
            .filter(|block| self.is_inside(*block))
            .flat_map(|block| block * CELLS_PER_BLOCK..(block + 1) * CELLS_PER_BLOCK)
            .find(|cell| !written.contains(cell) && value(owed, *cell) != value(data, *cell));
        if let Some(cell) = wrong {
            let (found, owed) = (value(data, cell), value(owed, cell));
            let detail = format!("cell {cell} of {node:?} holds {found:?}, not {owed:?}");
            self.fail(Violation::new("the chosen data count", detail));
        }
    }
}

pub(super) fn flush(device: &mut Device) {
    device.end_flush(.., device.begin_flush());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{COMPLETE_FROM, FaultWhat, Plan};

    /// The worlds at the end of the first runs in which something like this is planned.
    fn ends(is_it: fn(&Restored) -> bool) -> impl Iterator<Item = World> {
        let is_planned = move |plan: &Plan| {
            let mut faults = plan.faults.iter();
            faults.any(|it| matches!(&it.what, FaultWhat::Restore(what) if is_it(what)))
        };
        let plans = (COMPLETE_FROM..).map(Plan::of_seed).filter(is_planned);
        plans.take(5).map(|plan| {
            let plan = Plan::from_text(&plan.to_text()).unwrap();
            let mut world = World::new(plan, false);
            world.begin();
            while !world.done && world.violation.is_none() {
                world.run_until(world.now);
            }
            assert_eq!((&world.violation, world.over_budget), (&None, false));
            world
        })
    }

    #[test]
    fn a_pair_of_backups_ends_with_the_chosen_one_and_other_data_are_caught() {
        let mut ends = ends(|it| matches!(it, Restored::Both { .. }));
        let is_served = |world: &World| world.restores.step == Some(Step::Served);
        let mut world = ends.find(is_served).unwrap();
        world.owe_data_of(NodeId::A);
        world.rot(NodeId::B, 0);
        world.watch_owed(NodeId::B);
        assert!(world.violation.is_some());
    }

    #[test]
    fn old_data_and_old_arbitrators_are_really_put_back() {
        assert!(ends(|it| matches!(it, Restored::Data(_))).any(|it| it.restores.owed.is_some()));
        assert!(ends(|it| *it == Restored::Arbitrator).any(|it| it.restores.arbitrator_is_old));
    }
}
