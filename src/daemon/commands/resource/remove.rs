//! `remove` on one node: the voters end the resource, then each data node removes its part
//! (docs/design.md#removing-a-resource). `twinadm` erases the data and edits the files, in a process of its own, as it
//! does when it creates a resource.
//!
//! Invariant: nothing of a resource is removed before this node's own voter knows that it has ended, whoever asks.

use std::io;
use std::time::Duration;

use replicator::admin::{ErrorId, ErrorReport, RemoveStep, Response};
use replicator::io::clock;
use replicator::types::{NodeId, ResourceId, Role};

use super::provision::{failed, hand_on};
use super::up_down::Claim;
use crate::config::ResourceConfig;
use crate::controller::Order;
use crate::daemon::commands::role::change_role::client_names;
use crate::daemon::commands::{ORDER_TIMEOUT, Outcome, done};
use crate::daemon::net::request::{Answers, Asker};
use crate::daemon::quorum::handle::{Answer, Question};
use crate::daemon::report::errors;
use crate::daemon::runtime::sinks::Node;

/// Hidden subcommand of `twinadm` that removes this node's part.
const WORD: &str = "remove-half";

/// How long to wait for news of a committed view: the next beacon of the other node repeats it.
const NEWS_PATIENCE: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(100);

impl Node {
    /// Ends the resource for all voters, even if only the voters still know it.
    pub(crate) fn end_order_of(
        &self,
        name: &str,
        timeout: Option<Duration>,
        asker: &dyn Answers,
    ) -> Outcome {
        let timeout = timeout.unwrap_or(ORDER_TIMEOUT);
        let id = ResourceId::of_name(name);
        let resource = match self.resource(name) {
            Ok(resource) => Some(resource),
            Err(report) => match self.remembers(id)? {
                true => None,
                false => return Err(report),
            },
        };
        // Keeps other orders from bringing it up meanwhile.
        let _claim = match &resource {
            Some(resource) => {
                let claim = Claim::take(self, resource, timeout)?;
                self.check_unused(resource)?;
                Some(claim)
            }
            None => None,
        };
        let order = self.begin_order_about(id, Order::End, timeout);
        match self.end_order(order, || !asker.is_gone()) {
            Some(Ok(ended)) => done(
                !ended.already,
                format!("{name} has ended: no node serves it any more"),
            ),
            Some(Err(refusal)) => {
                let names = self.names_for(name);
                Err(errors::refusal_report(&refusal, Order::End, names))
            }
            None => {
                let what = format!(
                    "no answer about {name} within {}",
                    crate::config::duration_text(timeout)
                );
                let why = "it may still end: run the command again";
                Err(ErrorReport::new(ErrorId::TimedOut, what, why))
            }
        }
    }

    /// Whether this node's voter knows a view of the resource.
    fn remembers(&self, id: ResourceId) -> Result<bool, ErrorReport> {
        match self.ask(Question::Why(id)) {
            Some(Answer::Why(why)) => Ok(why.is_some_and(|it| it.view.is_some())),
            _ => Err(self.controller_silent()),
        }
    }

    /// Refuses if a Secondary here has clients: they use the Primary through this node, or wait for one. That includes
    /// guests without a connection.
    fn check_unused(&self, resource: &ResourceConfig) -> Result<(), ErrorReport> {
        let (clients, serves) = self.board.read(|board| {
            let shard = board.shard_state(resource.id());
            let clients = shard.map_or(0, |it| it.nbd_clients.len());
            (
                clients,
                shard.is_some_and(|it| it.engine.role == Role::Primary),
            )
        });
        if serves {
            // The controller refuses and says what to do.
            return Ok(());
        }
        let what = format!("{} is not removed", resource.name);
        if clients == 0 {
            let idle = self.idle_clients(resource);
            if idle.is_empty() {
                return Ok(());
            }
            let (names, node) = (client_names(&idle), self.name());
            let why = format!("{names} has it on {node}, and will connect again");
            return Err(ErrorReport::new(ErrorId::ClientsAttached, what, why)
                .next("stop that process, then run the command again")
                .next(self.forget_idle_clients(resource)));
        }
        let why = format!("{clients} NBD clients are attached on {}", self.name());
        Err(ErrorReport::new(ErrorId::ClientsAttached, what, why)
            .next("shut them down, then run the command again"))
    }

    /// Starts the removal of this node's part, and hands the answers on.
    ///
    /// # Errors
    /// When the client is gone; what was begun is completed anyway.
    pub(crate) fn remove_node_part(
        &self,
        name: &str,
        step: RemoveStep,
        asker: Asker,
        answers: &mut dyn Answers,
    ) -> io::Result<()> {
        if let Err(report) = self.check_ended(name) {
            return answers.send(&Response::Error(report));
        }
        let by = self.asker_words(asker);
        let word = match step {
            RemoveStep::Erase => "erase",
            RemoveStep::Forget => "forget",
        };
        tracing::info!(
            resource = name,
            "{word}: the resource was removed, ordered by {by}"
        );
        if step == RemoveStep::Forget
            && let Err(error) = self.placement.forget(name)
        {
            tracing::warn!(%error, resource = name, "its preferred place is still recorded, and would apply to a new \
                                                     resource with this name");
        }
        let response = match self.start_twinadm(&[WORD, word, name], Ok(Vec::new())) {
            Ok(child) => hand_on(child, answers)?,
            Err(error) => Some(failed(&format!("it cannot be run: {error}"))),
        };
        response.map_or(Ok(()), |response| answers.send(&response))
    }

    /// Refuses unless this node's voter knows that the resource has ended. Waits for that news for a while.
    fn check_ended(&self, name: &str) -> Result<(), ErrorReport> {
        let id = ResourceId::of_name(name);
        let until = clock::now().plus(NEWS_PATIENCE);
        while self.node.is_data() {
            if !self.remembers(id)? {
                return Ok(());
            }
            if clock::now() >= until {
                break;
            }
            self.board.wait(LOOK_EVERY, |_| None::<()>);
        }
        let what = format!("{name} is not removed from {}", self.name());
        let why = match self.node {
            NodeId::ARBITRATOR => "it is the arbitrator, and has no part of it",
            _ => "as far as this node knows, the resource has not ended",
        };
        Err(ErrorReport::new(ErrorId::StillServed, what, why)
            .next(format!("twinadm remove {name}")))
    }
}
