//! Carries out the steps of `create` and `adopt` by sending requests to the two data nodes.
//!
//! A part is what one node has to make for a new resource: its configuration file, disk and metadata. An order
//! ([`PartOrder`]) describes a part. The two commands differ only in their orders and in the sequence of steps.
//!
//! Each request names a [`PartStep`]: `Look` only checks, `Claim` writes the configuration file, `Make` creates the
//! rest and brings the resource up, and `Finish` removes the "new" marks that let a repeated command reuse the disks.

use twinblk_api::{ErrorReport, PartOrder, PartStep, TaskKind, TaskRequest, Verb};

use super::plan::Step;
use super::{request_part, steps_of};
use crate::client::orders::send_order;
use crate::context::{Context, Failure};
use crate::tasks::task::{self, Task};

/// The orders of one command. A [`Step`] names a part by its index in `orders`.
pub(super) struct NodeOrders {
    pub(super) context: Context,
    /// Each data node with its order.
    pub(super) orders: [(String, PartOrder); 2],
    /// The node that serves the resource at first.
    pub(super) serving: String,
}

impl NodeOrders {
    pub(super) fn name(&self) -> &str {
        &self.orders[0].1.resource
    }

    /// Has the node of a step check it, and returns the step's description.
    pub(super) fn check(&self, step: Step) -> Result<String, ErrorReport> {
        Ok(match step {
            Step::Make(part) => self.ask(part, PartStep::Look)?.join("\n"),
            Step::Serve => format!("{}: twinadm primary {}", self.serving, self.name()),
            Step::AbandonRivals | Step::WriteFiles | Step::Commit(_) => String::new(),
        })
    }

    pub(super) fn carry_out(&self, step: Step) -> Result<(), Failure> {
        match step {
            Step::AbandonRivals => abandon_rivals(&self.context, self.name())?,
            // The files are always written in the order of the nodes, and a node refuses an order that contradicts its
            // file. So if two `adopt` commands run at once, each for a disk of another node, only one gets past the
            // first node, and neither overwrites the other's disk.
            Step::WriteFiles => {
                let (first, order) = &self.orders[0];
                for disk in &order.disks {
                    // The index of the order for `disk.node`: 0 for the node `first`, and 1 for the other.
                    self.ask(usize::from(disk.node != *first), PartStep::Claim)?;
                }
            }
            Step::Make(part) => {
                let done = self.ask(part, PartStep::Make)?;
                done.iter().for_each(|line| self.context.tell(line));
            }
            Step::Serve => {
                let primary = Verb::Primary {
                    resource: self.name().to_owned(),
                    force: false,
                    yes_lose: None,
                };
                send_order(&self.context.at(&self.serving), self.name(), primary)?;
            }
            Step::Commit(part) => _ = self.ask(part, PartStep::Finish)?,
        }
        Ok(())
    }

    fn ask(&self, part: usize, step: PartStep) -> Result<Vec<String>, ErrorReport> {
        let (node, order) = self.orders[part].clone();
        let order = Box::new(PartOrder { step, ..order });
        request_part(&self.context, &node, Verb::Part { order })
            .map(|report| steps_of(&node, &report))
    }
}

/// Abandons the interrupted tasks of a clone or a `guest protect` that were to create a resource of the same name. If
/// such a task were resumed, it would take this resource for its own, and overwrite it.
fn abandon_rivals(context: &Context, name: &str) -> Result<(), ErrorReport> {
    let own = task::current(name);
    let resumed = own
        .as_ref()
        .and_then(Task::previous)
        .map(|record| &record.id);
    for other in task::unfinished(context)? {
        let fills = matches!(other.kind, TaskKind::Restore | TaskKind::Protect);
        let is_rival = fills && other.resource == name && Some(&other.id) != resumed;
        // A task that needs recovery has left a guest paused or volumes locked, so its record must stay.
        if is_rival && other.is_interrupted() && !other.needs_recovery() {
            let abandon = |node| {
                let (id, dry_run) = (other.id.clone(), false);
                task::request(context, node, TaskRequest::Abandon { id, dry_run })
            };
            // If the task's own host refuses or is away, the local daemon abandons it.
            abandon(Some(&other.node)).or_else(|_| abandon(None))?;
            let id = &other.id;
            context.tell_result(&format!(
                "task {id} is abandoned: it was to create {name}, too"
            ));
        }
    }
    Ok(())
}
