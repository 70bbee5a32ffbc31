//! Planned restarts of a daemon: what the daemon tells its controller, and the file in which the peer records its wait.

use replicator::types::NodeId;
use twinblk_quorum::controller::{Controller, Input, restart};

use crate::clock::MILLIS;
use crate::rows::deed::Act;
use crate::world::{Event, World};

use super::Turn;

/// How long a healthy disk takes to change the record.
const RECORDED_IN: u64 = 5 * MILLIS;

impl World {
    fn running_controller(&mut self, node: NodeId) -> Option<&mut Controller> {
        Some(&mut self.node(node).process.as_mut()?.controller)
    }

    pub(super) fn announce_restart(&mut self, node: NodeId) {
        if let Some(controller) = self.running_controller(node) {
            restart::announce(controller);
            self.tell_controller(node, Input::Tick);
        }
    }

    /// A daemon has started, and its controller has had no input yet.
    pub(super) fn recall_restarts(&mut self, node: NodeId) {
        let is_planned = |act| matches!(act, Act::Announce(at) | Act::Exec(at) if at == node);
        let is_reexecuted = self.stage.has(is_planned) && self.is_same_boot(node);
        let is_recorded = self.stage.restart_records[node.index()];
        let Some(controller) = self.running_controller(node) else {
            return;
        };
        if is_reexecuted {
            restart::resume(controller);
        }
        if is_recorded {
            restart::recall_record(controller);
        }
    }

    pub(super) fn begin_restart_record(&mut self, node: NodeId, is_awaited: bool) {
        let target = self.node(node);
        let (life, takes) = (target.life, RECORDED_IN + target.broken.store_extra);
        let turn = Turn::RestartRecorded {
            node,
            life,
            is_awaited,
        };
        self.schedule(takes, Event::Stage(turn));
    }

    pub(super) fn end_restart_record(&mut self, node: NodeId, life: u32, is_awaited: bool) {
        let target = self.node(node);
        let (lives, is_durable) = (target.life == life, target.broken.store_full == 0);
        let Some(controller) = self.running_controller(node).filter(|_| lives) else {
            return;
        };
        restart::note_recorded(controller, is_durable);
        if is_durable {
            self.stage.restart_records[node.index()] = is_awaited;
        }
    }
}
