//! Which volumes each node's file names, and orders to make the resource larger.

use replicator::engine::{AdminRequest, AttachError};
use replicator::types::{BlockCount, ByteLen, NodeId, ViewCause, VolumeRow};

use crate::clock::MILLIS;
use crate::draws::Whose;
use crate::plan::{LASTING_FROM, STRIKES_FROM};
use crate::rng::Stream;

use super::{Event, World};

impl World {
    /// How far the devices of the volumes that the node's file names reach.
    pub(super) fn device_len(&self, node: NodeId) -> ByteLen {
        let row = &self.nodes[node.index()].row;
        let joins_at = self.joins_at().filter(|_| row == &self.plan.options.row);
        let is_shorter = row.count() < self.plan.options.row.count();
        let ends_at = joins_at.or(self.removed_from.filter(|_| is_shorter));
        let blocks = ends_at.unwrap_or(u64::MAX).min(self.device_blocks().0);
        BlockCount(blocks).bytes()
    }

    /// Where the further volume begins, if there is one.
    fn joins_at(&self) -> Option<u64> {
        let joined = self.plan.options.joined.as_ref()?;
        Some(joined.last_start().0)
    }

    /// Whether the further volume is part of the resource now.
    pub(super) fn has_joined(&self) -> bool {
        self.joins_at().is_some_and(|at| at < self.newest_size())
    }

    pub(super) fn newest_size(&self) -> u64 {
        let newest = self.writer.newest().map(|view| view.size_blocks);
        newest.unwrap_or(self.plan.options.volume_blocks)
    }

    /// Adds the further volume to the node's file, once the last one ends where it begins.
    pub(super) fn name_volume(&mut self, node: NodeId) {
        let size = BlockCount(self.newest_size());
        let joined = self.plan.options.joined.clone();
        let is_new = |row: &VolumeRow| !self.names(node, row);
        if let Some(row) = joined.filter(|row| row.next_segment_starts_at(size) && is_new(row)) {
            self.take_row(node, row);
        }
    }

    /// Whether the node's file has this table, with or without the disk of a removed volume.
    fn names(&self, node: NodeId, row: &VolumeRow) -> bool {
        self.nodes[node.index()].row.segments().eq(row.segments())
    }

    /// Removes the further volume from the node's file, if it still waits. This is not done while the node is down.
    pub(super) fn unname_volume(&mut self, node: NodeId) {
        if self.nodes[node.index()].engine().is_some() && self.may_name_all_disks(node) {
            self.take_row(node, self.plan.options.row.clone());
        }
    }

    /// The node died while the further volume joined. The operator sees an error, and removes the volume from the
    /// file again, or waits for the node.
    pub(super) fn take_volume_back(&mut self, node: NodeId) {
        let newest = self.writer.newest();
        let joins = newest.is_some_and(|view| view.cause == ViewCause::Resized);
        let waits = self.plan.seed >= STRIKES_FROM
            && self.rng(Whose::Node(node), Stream::Power).chance(500);
        if joins && self.has_joined() && !waits && self.may_name_all_disks(node) {
            self.node(node).row = self.plan.options.row.clone();
        }
    }

    /// The simulator goes on writing to a released disk, for its checkers. One without an identity then differs from
    /// its samples, and would rightly be refused.
    fn may_name_all_disks(&self, node: NodeId) -> bool {
        let row = &self.nodes[node.index()].row;
        !self.is_anonymous() || row.disk_places().count() == row.count()
    }

    /// `adjust`: the daemon takes the volumes of its file, or refuses them, and the file is changed back.
    pub(super) fn take_row(&mut self, node: NodeId, row: VolumeRow) {
        let stands_still = self.nodes[node.index()].paused > 0 && self.plan.seed >= LASTING_FROM;
        if self.nodes[node.index()].row == row || stands_still {
            return;
        }
        let target = self.node(node);
        if let Some(side) = target.engine_side()
            && (side.attach_wanted || !side.engine.may_take_row(&row))
        {
            return;
        }
        target.row = row.clone();
        let now = self.now;
        self.trace.say(now, || format!("{node:?} names {row:?}"));
        self.admin(node, AdminRequest::Volumes(row));
        let devices = self.identities(node);
        if !devices.is_empty() {
            self.admin(node, AdminRequest::Devices(devices));
        }
        self.measure(node);
    }

    fn measure(&mut self, node: NodeId) {
        let (device, meta) = (self.device_len(node), self.meta_len());
        self.admin(node, AdminRequest::Measured { device, meta });
    }

    /// Both nodes measure their devices, and the Primary makes the resource larger: by `resize`, or by `volume add`
    /// if a volume that waits joins.
    pub(super) fn grow(&mut self, to: u64) {
        self.order_past_segments();
        match self.tombstone().filter(|at| *at < to) {
            Some(_) if self.has_joined() => {}
            // First as if a further volume were to join together with the tombstone.
            Some(at) => [to, at + VolumeRow::TOMBSTONE.0]
                .into_iter()
                .for_each(|to| self.order_growth(to)),
            None => self.order_growth(to),
        }
    }

    fn order_growth(&mut self, to: u64) {
        for node in [NodeId::A, NodeId::B] {
            self.measure(node);
        }
        for node in [NodeId::A, NodeId::B] {
            let row = self.nodes[node.index()].row.clone();
            let size = self.newest_size();
            let crosses = self.joins_at().is_some_and(|at| size <= at && at < to);
            let known = row != self.plan.options.row;
            if crosses && !(known && row.next_segment_starts_at(BlockCount(size))) {
                continue;
            }
            let joins = if crosses { row.check(self.resource) } else { 0 };
            let to = BlockCount(to);
            self.admin(node, AdminRequest::Grow { to, joins });
        }
    }

    /// If a node's file lacks a volume of the newest view, it is added, and the daemon is started again: a running
    /// one takes no volume that is in use already.
    pub(super) fn put_files_right(&mut self) {
        let Some(row) = self.plan.options.joined.clone() else {
            return;
        };
        for node in [NodeId::A, NodeId::B] {
            if self.has_joined() && !self.names(node, &row) {
                self.kill(node);
                self.node(node).row = row.clone();
                self.schedule(MILLIS, Event::Start { node });
            }
        }
    }

    /// Whether an attach was refused because the node's file lacks a volume.
    pub(super) fn lacks_a_volume(&self, node: NodeId, error: &AttachError) -> bool {
        let target = &self.nodes[node.index()];
        // The node lost its voter store and knew of no view when it attached: its replica may already have the
        // further volume.
        let side = target.process.as_ref().and_then(|it| it.engine.as_ref());
        let blind = side.is_some_and(|side| side.attached_blindly);
        let may_have = self.joins_at().is_some() && blind;
        let lacks = (self.has_joined() || may_have) && target.row == self.plan.options.row;
        // The volume is removed, but a crash has cost the node the view that says so.
        let is_behind = side.is_some_and(|side| side.attached_without_disk);
        (lacks || is_behind) && matches!(error, AttachError::Foreign | AttachError::DeviceTooSmall)
    }
}
