//! Random pairs whose Primaries lose their disks.

use super::*;

impl World {
    /// Checks the marks. Not with disks that fail or are replaced: these get everything, marked or not.
    pub(super) fn assert_marked(&self) {
        if !self.breaking && !self.exchanging {
            self.pair.assert_dirty_superset();
        }
    }

    /// The disk of a Primary fails while its peer can serve for it.
    pub(super) fn break_disk(&mut self) {
        let Some(node) = self.primary() else { return };
        let both = self.pair.view.is_some_and(|it| it.in_sync == InSync::BOTH);
        if both && self.pair.nodes[node.index()].engine.peer.is_equal() {
            self.pair.fail_disk(node);
            self.stumbled = true;
        }
    }

    /// Whether the node is Primary without its own replica, and gets it back while it serves.
    pub(super) fn may_return(&self, node: NodeId) -> bool {
        let is_left = self
            .pair
            .view
            .is_some_and(|it| it.in_sync == InSync::only(node.peer()));
        self.returning && is_left && self.is_active(node)
    }

    /// An operator repairs a failed disk and attaches it again.
    pub(super) fn repair_disk(&mut self, node: NodeId) {
        match self.pair.snapshot(node).disk {
            DiskState::Failed => self.pair.admin(node, AdminRequest::Detach),
            DiskState::Diskless => {
                self.pair.heal_disk(node);
                self.pair.begin_attach(node);
            }
            _ => {}
        }
    }
}

/// Primaries get their disks back while guests go on, and every other fault meets that.
#[test]
fn random_pairs_keep_their_promises_when_disks_return_to_primaries() {
    for seed in seeds() {
        let mut world = World::new(seed, ReplicationProtocol::C);
        (world.breaking, world.returning) = (true, true);
        world.run_randomly(1500);
        world.heal();
        world.check_all();
    }
}

/// The protocol keeps changing. A node that serves for a failed disk reports that it has everything, and must have it.
#[test]
fn random_pairs_keep_their_promises_when_disks_fail() {
    for seed in seeds() {
        let mut world = World::new(seed, ReplicationProtocol::C);
        (world.switching, world.breaking) = (true, true);
        world.run_randomly(1500);
        for node in [A, B] {
            world.configure(node, ReplicationProtocol::C);
        }
        world.heal();
        world.check_all();
    }
}
