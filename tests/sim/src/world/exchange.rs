//! Disks that are exchanged while their node is down or has detached them, and what operators do when that was a
//! mistake (docs/dev/design.md#disk-identity).
//!
//! The metadata stay, but are not true for the other disk: until everything was copied to it, its replica must not
//! count as up to date, nor serve. Or all disks are others, with the metadata of a new replica (`docs/recovery.md`).

use core::ops::Range;
use std::collections::BTreeMap;

use replicator::engine::AdminRequest;
use replicator::types::{
    BlockCount, DeviceIdentity, DiskState, InSync, NodeId, Payload, ReplicaId, View, ViewNumber,
};

use crate::checkers::Violation;
use crate::clock::MILLIS;
use crate::disk::{Content, Device, PAGE_LEN, bytes_of};
use crate::plan::{DAMAGE_FROM, EXCHANGES_FROM};

use super::backups::{Backup, Image};
use super::node::random_id;
use super::{Event, World};

/// What a disk that was used before is full of. Nothing else ever writes it.
const FOREIGN: u8 = 0xee;

/// The disks of a node.
#[derive(Debug, Default)]
pub(super) struct Disks {
    /// How often the disk of the volume in each place was exchanged.
    pub(super) numbers: BTreeMap<usize, u32>,
    /// What was taken out last, while it may still have to come back.
    pub(super) drawer: Option<Taken>,
    /// The last backup of all disks.
    pub(super) backup: Option<Backup>,
    /// The highest age of the metadata (number of writes) that the voter store has confirmed to remember.
    pub(super) remembered: u64,
    /// Another disk or a backup is in place, and not everything was copied to it yet.
    pub(super) is_foreign: bool,
    /// Its disk was given up while the peer had its own, and is not attached again yet.
    pub(super) is_given_up: bool,
    /// The node has refused the other disk.
    pub(super) is_refused: bool,
    /// The disks were put back to a backup after the last order to serve by force.
    pub(super) is_reverted_since_force: bool,
}

impl Disks {
    /// Whether another disk is in `place`, and not everything was copied to it yet.
    pub(super) fn is_exchanged(&self, place: usize) -> bool {
        self.is_foreign && matches!(self.drawer, Some(Taken::Disk { place: it, .. }) if it == place)
    }
}

/// What was taken out, with everything that was written to it.
#[derive(Debug)]
pub(super) enum Taken {
    /// A disk, in whose place there is another one.
    Disk {
        place: usize,
        number: u32,
        pages: BTreeMap<u64, Content>,
    },
    /// What all disks held before they were put back to a backup.
    Newest(Image),
    /// A whole replica, in whose place there is a new one.
    Replica {
        id: ReplicaId,
        image: Image,
        numbers: BTreeMap<usize, u32>,
    },
}

impl World {
    /// Identities of the disks for the volumes that the node's file names.
    pub(super) fn identities(&self, node: NodeId) -> Vec<DeviceIdentity> {
        if self.plan.seed < EXCHANGES_FROM {
            return Vec::new();
        }
        let count = self.nodes[node.index()].row.count();
        (0..count).map(|place| self.identity(node, place)).collect()
    }

    fn identity(&self, node: NodeId, place: usize) -> DeviceIdentity {
        if self.is_anonymous() {
            return DeviceIdentity::default();
        }
        let numbers = &self.nodes[node.index()].exchanged.numbers;
        let number = numbers.get(&place).copied().unwrap_or_default();
        identity_of(node, place, number)
    }

    /// The blocks of that volume, as far as its disk reaches.
    fn blocks_of(&self, node: NodeId, place: usize) -> Vec<Range<u64>> {
        let all = self.nodes[node.index()].pages_of(place).into_iter();
        all.map(|it| it.start..it.end.min(self.device_blocks().0))
            .collect()
    }

    /// Another disk is put in, if there is such a volume and nothing is under way on it.
    pub(super) fn exchange(&mut self, node: NodeId, place: usize, empty: bool) {
        let target = &self.nodes[node.index()];
        let in_use = target.engine().map(|it| it.disk_state());
        let is_free = in_use.is_none_or(|it| it == DiskState::Diskless);
        // A released disk is none of the replica's any more, although the checkers go on reading it.
        let is_released = place < target.row.count() && target.row.is_hole(target.row.start(place));
        let there = place < target.disks.count() && is_free && !is_released;
        // A disk that was put in by mistake is only taken out to put the old one back.
        if !there || !target.is_quiet() || target.exchanged.is_foreign {
            return;
        }
        // Without a sample, nothing tells one anonymous disk from another (docs/guarantees.md#assumptions).
        if self.is_anonymous() && !self.has_checksum(node, place) {
            return;
        }
        let ranges = self.blocks_of(node, place);
        let foreign = (!empty).then(|| Payload::from(vec![FOREIGN; PAGE_LEN]));
        let target = self.node(node);
        let mut pages = BTreeMap::new();
        for range in ranges {
            let new = range.clone().map(|page| (page, foreign.clone())).collect();
            pages.extend(target.data.exchange(range, new));
        }
        let number = target.exchanged.numbers.entry(place).or_default();
        let old = core::mem::replace(number, *number + 1);
        target.exchanged.drawer = Some(Taken::Disk {
            place,
            number: old,
            pages,
        });
        target.exchanged.is_foreign = true;
        self.trace.say(self.now, || {
            format!("{node:?} has another disk in place {place}, empty {empty}")
        });
        // What only the old disk held is lost, unless that comes back.
        self.excuse_if_all_lost();
    }

    /// The engine was told to let go of its disks. If it has, one of them or the whole replica is another one from now
    /// on, and is attached by the same process.
    pub(super) fn swap(&mut self, node: NodeId, place: Option<usize>, empty: bool) {
        let disk = self.nodes[node.index()]
            .engine()
            .map(|engine| engine.disk_state());
        if disk != Some(DiskState::Diskless) {
            return;
        }
        match place {
            Some(place) => self.exchange(node, place, empty),
            None => self.renew(node, empty),
        }
        self.want_attach(node);
    }

    /// `detach` on a Primary whose disk works. The daemon refuses it if the peer could not serve. An operator attaches
    /// the disk again later (`gets_disk_back`).
    pub(super) fn give_up_disk(&mut self, node: NodeId) {
        let now = self.local_now(node);
        let process = self.nodes[node.index()].process.as_ref();
        let shown = process.and_then(|it| it.controller.snapshot(now, self.resource));
        if shown.is_some_and(|it| it.activated && it.move_blocker.is_none()) {
            let has_spare = !self.nodes[node.peer().index()].exchanged.is_foreign;
            self.node(node).exchanged.is_given_up |= has_spare;
            self.admin(node, AdminRequest::Leave);
        }
    }

    /// `create-md` on other disks. Not before a view counts on some data, since a founder's disk may hold anything, and
    /// not if a further volume may join: the new metadata would have to name it.
    pub(super) fn renew(&mut self, node: NodeId, empty: bool) {
        let target = &self.nodes[node.index()];
        let is_simple = self.writer.newest().is_some() && self.plan.options.joined.is_none();
        if !is_simple || !target.is_quiet() || target.exchanged.is_foreign {
            return;
        }
        let (size, places) = (self.newest_size(), target.disks.count());
        let mut data = Device::new();
        if !empty {
            let foreign = Payload::from(vec![FOREIGN; PAGE_LEN]);
            (0..size).for_each(|page| data.write(page, Some(foreign.clone()), true));
        }
        let other = Image::new(data, Device::tearing(self.plan.options.tears_at));
        let new = ReplicaId(random_id(&self.plan, node, (1 << 40) + self.agenda.added()));
        let target = self.node(node);
        let image = target.take_image(other);
        let id = core::mem::replace(&mut target.replica, new);
        let disks = &mut target.exchanged;
        let numbers = disks.numbers.clone();
        for place in 0..places {
            *disks.numbers.entry(place).or_default() += 1;
        }
        disks.drawer = Some(Taken::Replica { id, image, numbers });
        // The age of metadata says something only about the same replica.
        (disks.is_foreign, disks.remembered) = (true, 0);
        if let Some(process) = &mut target.process {
            process.told = None;
        }
        let zero_proven = empty && self.plan.options.zero_proven;
        self.create_replica(node, BlockCount(size), zero_proven);
        self.trace.say(self.now, || {
            format!("{node:?} has a new replica, empty {empty}")
        });
        self.excuse_if_all_lost();
    }

    /// Whether the node has got a new replica, and not everything was copied to that yet.
    pub(super) fn is_renewed(&self, node: NodeId) -> bool {
        let disks = &self.nodes[node.index()].exchanged;
        disks.is_foreign && matches!(disks.drawer, Some(Taken::Replica { .. }))
    }

    /// Puts an old disk back if it is needed, as operators do who read `status`.
    pub(super) fn put_disks_back(&mut self) {
        if self.are_both_restored() {
            return;
        }
        for node in [NodeId::A, NodeId::B] {
            let disks = &self.nodes[node.index()].exchanged;
            let view = self.writer.newest();
            let counts = view.is_none_or(|view| view.in_sync.contains(node));
            let missed = self.healed && counts && !self.is_served();
            if disks.is_foreign && (disks.is_refused || missed) && self.is_remembered(node) {
                self.put_back(node);
            }
        }
    }

    /// Whether the node would recognise what is in the drawer.
    pub(super) fn is_remembered(&self, node: NodeId) -> bool {
        let (place, number) = match &self.nodes[node.index()].exchanged.drawer {
            Some(Taken::Disk { place, .. }) if self.is_anonymous() => {
                return self.is_rejected(node, *place);
            }
            Some(Taken::Disk { place, number, .. }) => (*place, *number),
            Some(Taken::Newest(image)) => return !self.is_outdated(node, image),
            Some(Taken::Replica { id, .. }) => {
                // While another copy counts, too, this one would come back as one that failed.
                let is_only_copy = |view: &View| {
                    view.in_sync == InSync::only(node) && view.replicas[node.index()] == Some(*id)
                };
                // The node also goes by a view that only it has accepted, and asks for its old disk then.
                let target = &self.nodes[node.index()];
                let asks = target.exchanged.is_refused
                    && target.record().newest().is_some_and(is_only_copy);
                return asks || self.writer.newest().is_some_and(is_only_copy);
            }
            None => return false,
        };
        let identity = identity_of(node, place, number);
        let loaded = self.load_metadata(node);
        let known = loaded.as_ref().as_ref().ok();
        known.is_some_and(|it| it.superblock.current().devices.get(place) == Some(&identity))
    }

    /// Whether the view counts on one replica only, and that is in the drawer with all that was written. The node
    /// refuses any other disk then, so the old one comes back, and nothing is lost.
    pub(super) fn is_all_in_drawer(&self) -> bool {
        let view = self.writer.newest();
        let Some(view) = view.filter(|_| self.plan.seed >= DAMAGE_FROM) else {
            return false;
        };
        [NodeId::A, NodeId::B].into_iter().any(|node| {
            let target = &self.nodes[node.index()];
            view.in_sync == InSync::only(node)
                && target.exchanged.is_foreign
                && !target.tainted
                && self.is_remembered(node)
                && !self.is_marked_failed(node)
        })
    }

    fn put_back(&mut self, node: NodeId) {
        self.kill(node);
        let target = self.node(node);
        if target.is_quiet()
            && let Some(taken) = target.exchanged.drawer.take()
        {
            match taken {
                Taken::Disk {
                    place,
                    number,
                    pages,
                } => {
                    for there in target.pages_of(place) {
                        let own = pages.range(there.clone()).map(|(nr, it)| (*nr, it.clone()));
                        target.data.exchange(there, own.collect());
                    }
                    target.exchanged.numbers.insert(place, number);
                }
                Taken::Newest(image) => drop(target.take_image(image)),
                Taken::Replica { id, image, numbers } => {
                    drop(target.take_image(image));
                    target.replica = id;
                    target.exchanged.numbers = numbers;
                }
            }
            (target.exchanged.is_foreign, target.exchanged.is_refused) = (false, false);
            self.restores.unnoticed[node.index()] = false;
            self.trace
                .say(self.now, || format!("{node:?} has its old disk back"));
        }
        self.schedule(MILLIS, Event::Start { node });
    }

    /// Whether the node's state in `view` covers the exchanged disk, whose volume may have joined later.
    pub(super) fn speaks_of_exchanged(&self, node: NodeId, view: ViewNumber) -> bool {
        let target = &self.nodes[node.index()];
        let view = self.writer.chosen(view).filter(|it| it.size_blocks > 0);
        let (Some(Taken::Disk { place, .. }), Some(view)) = (&target.exchanged.drawer, view) else {
            return true;
        };
        target.disks.start(*place).0 < view.size_blocks
    }

    /// An operator forces the node to serve with what it has. If a resync was not finished, the rest is that of the
    /// other disk, which is excused: it counts as never written, since no guest wrote it.
    pub(super) fn excuse_exchanged(&mut self, node: NodeId) {
        // It was exchanged while the voters decided. The force is about the one in the drawer.
        let drawer = &self.nodes[node.index()].exchanged.drawer;
        let is_about_drawer = !matches!(drawer, Some(Taken::Newest(_)))
            || self.nodes[node.index()].exchanged.is_reverted_since_force;
        if is_about_drawer && self.is_remembered(node) {
            return;
        }
        let target = self.node(node);
        if core::mem::take(&mut target.exchanged.is_foreign) {
            target.data.zero_sectors_of(FOREIGN);
        }
        target.exchanged.drawer = None;
    }

    /// The node serves, or reports that its replica is up to date: the new disk must have been copied in full.
    pub(super) fn watch_exchanged(&mut self, node: NodeId, what: &str) {
        self.watch_restored_claim(node, what);
        if !self.nodes[node.index()].exchanged.is_foreign {
            return;
        }
        let foreign = vec![FOREIGN; PAGE_LEN];
        let data = &self.nodes[node.index()].data;
        let left = (0..data.end())
            .filter(|page| self.is_inside(*page))
            .find(|page| bytes_of(data.current(*page)) == foreign);
        if let Some(block) = left {
            let detail = format!("{node:?} {what}, and block {block} was never copied to it");
            self.fail(Violation::new("another disk is copied in full", detail));
        }
        self.node(node).exchanged.is_foreign = false;
        self.node(node).exchanged.drawer = None;
        // What an empty disk lacks is found at the next answer.
        self.disturbed = true;
    }
}

fn identity_of(node: NodeId, place: usize, number: u32) -> DeviceIdentity {
    let id = format!("{}-{place}-{number}", node.raw());
    DeviceIdentity::new("LV", &id)
}

#[cfg(test)]
mod tests {
    use replicator::types::{Ballot, DataGeneration, ViewCause, VoterId, VoterSet};

    use super::*;
    use crate::checkers::history::Effect;
    use crate::checkers::writer::Accepted;
    use crate::clock::{SECS, SimTime};
    use crate::plan::{Fault, FaultWhat, Plan};
    use crate::stamp::{CELLS_PER_BLOCK, Value};

    /// Whether a write that was never flushed may be missing once the disk of A was exchanged. B has lost its cache.
    fn may_be_lost(in_sync: InSync) -> bool {
        let mut world = World::new(Plan::of_seed(DAMAGE_FROM), false);
        world.create_metadata();
        let view = View {
            number: ViewNumber(1),
            primary: NodeId::A,
            in_sync,
            data_generation: DataGeneration(1),
            replicas: [None, None],
            voters: VoterSet([Some(VoterId(1)), Some(VoterId(2)), Some(VoterId(3))]),
            size_blocks: 8,
            held: false,
            lossy: false,
            forced: false,
            cause: ViewCause::Founded,
        };
        let ballot = Ballot {
            round: 1,
            node: NodeId::A.raw(),
            incarnation: 1,
        };
        for (node, voter) in [(NodeId::A, VoterId(1)), (NodeId::B, VoterId(2))] {
            let accepted = Accepted {
                voter,
                ballot,
                view,
            };
            world.writer.note_accepted(node, accepted).unwrap();
        }
        let history = &mut world.history;
        let write = history.invoke(SimTime(1), Effect::Data, 0, CELLS_PER_BLOCK);
        history.acknowledge(SimTime(2), write, None).unwrap();
        world.now = SimTime(3);
        world.node(NodeId::B).tainted = true;
        world.exchange(NodeId::A, 0, true);
        assert!(world.nodes[0].exchanged.is_foreign);
        world.history.may_hold(0, Value::Zero, SimTime(4))
    }

    #[test]
    fn a_running_node_gets_another_disk_or_a_new_replica() {
        for place in [Some(0), None] {
            let what = FaultWhat::Swap {
                node: NodeId::B,
                place,
                empty: false,
            };
            let fault = Fault {
                at: SimTime(3 * SECS),
                length: SECS,
                what,
            };
            let mut world = World::quiet(vec![fault]);
            let before = world.node(NodeId::B).replica;
            for (end, is_foreign) in [(3900, false), (4000, true), (11_900, false)] {
                world.run_until(SimTime(end * MILLIS));
                assert_eq!(world.violation, None, "{place:?} after {end} ms");
                let target = &world.nodes[1];
                assert_eq!(target.exchanged.is_foreign, is_foreign, "{end} ms");
                assert_eq!(target.starts, 1);
            }
            let is_new = world.node(NodeId::B).replica != before;
            assert_eq!(is_new, place.is_none());
            let newest = world.writer.newest().unwrap();
            assert_eq!(newest.in_sync, InSync::BOTH);
        }
    }

    #[test]
    fn a_primary_goes_on_without_its_disk_and_gets_it_back() {
        let faults = [NodeId::A, NodeId::B].map(|node| Fault {
            at: SimTime(3 * SECS),
            length: MILLIS,
            what: FaultWhat::GiveUpDisk(node),
        });
        let mut world = World::quiet(faults.into());
        world.run_until(SimTime(2900 * MILLIS));
        let before = *world.writer.newest().unwrap();
        world.run_until(SimTime(11_900 * MILLIS));
        assert_eq!(world.violation, None);
        let newest = world.writer.newest().unwrap();
        // A view without its disk, and one with it.
        assert!(newest.number.0 >= before.number.0 + 2, "{newest:?}");
        let ends = [&before, newest].map(|view| (view.primary, view.in_sync));
        assert_eq!(ends, [(before.primary, InSync::BOTH); 2]);
    }

    #[test]
    fn the_disk_of_the_only_copy_comes_back_so_its_exchange_excuses_no_loss() {
        assert!(!may_be_lost(InSync::only(NodeId::A)));
        assert!(may_be_lost(InSync::BOTH), "B goes on without it");
    }
}
