//! What operators are told about their orders must be true: `up` and `down` are recorded, a node that was demoted does
//! not serve, and the view names the node that became Primary.

use replicator::types::{NodeId, ViewNumber};
use twinblk_quorum::controller::{Command, Done, OrderId, OrderRefusal};

use crate::checkers::Violation;

use super::World;

impl World {
    /// An order has ended. Returns it if it was carried out.
    pub(super) fn watch_order(
        &mut self,
        node: NodeId,
        order: OrderId,
        result: &Result<Done, OrderRefusal>,
    ) -> Option<Command> {
        let process = self.node(node).process.as_mut()?;
        let Some(what) = process.given.remove(&order) else {
            let detail = format!("{node:?} answers {order:?}, which is not given (any more)");
            self.fail(Violation::new("answered once", detail));
            return None;
        };
        let done = result.as_ref().ok()?;
        if let Some(truth) = self.contradiction(node, what, done) {
            let detail = format!("{node:?} says `{}` is done, but {truth}", what.word());
            self.fail(Violation::new("done means done", detail));
        }
        Some(what)
    }

    /// What shows that the order was not carried out, although the node says so.
    fn contradiction(&self, node: NodeId, what: Command, done: &Done) -> Option<&'static str> {
        let target = &self.nodes[node.index()];
        let controller = &target.process.as_ref()?.controller;
        let shown = controller.snapshot(self.local_now(node), self.resource);
        let serves = shown.is_some_and(|it| it.activated);
        let primary = self.writer.chosen(done.view).map(|view| view.primary);
        let is_elsewhere = primary == Some(node.peer()) || done.view == ViewNumber::NONE;
        match what {
            Command::Up | Command::Down if target.record().up != (what == Command::Up) => {
                Some("a restart would undo it")
            }
            Command::Down | Command::Secondary if serves => Some("it still serves"),
            Command::Primary | Command::Force if is_elsewhere => Some("no view made it Primary"),
            Command::Move if primary == Some(node) => Some("the view still names it"),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{DAMAGE_FROM, Plan};

    #[test]
    fn an_order_that_counts_as_done_but_was_not_carried_out_is_caught() {
        for (what, is_true) in [
            (Command::Up, false),
            (Command::Primary, false),
            // The node is down, and serves nothing.
            (Command::Down, true),
            (Command::Secondary, true),
        ] {
            let mut world = World::new(Plan::of_seed(DAMAGE_FROM), false);
            world.create_metadata();
            world.start(NodeId::A);
            world.order(NodeId::A, what);
            let done = Done {
                already: true,
                view: ViewNumber::NONE,
            };
            world.watch_order(NodeId::A, OrderId(1), &Ok(done));
            assert_eq!(world.violation.is_none(), is_true, "{what:?}");
            world.watch_order(NodeId::A, OrderId(1), &Ok(done));
            assert!(world.violation.is_some(), "answered twice");
        }
    }
}
