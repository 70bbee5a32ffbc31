//! Publishes what this host remembers about guests that have moved to or from it, for the decisions on failback.
//!
//! A guest's [`Trial`] says whether it has just arrived, failed to start, or was running when it left. If a guest does
//! not start on its new host, the old host takes it back only if it had been running there. A [`Departure`] says why
//! the guest has left. Both are stored in the state directory, and copied to the board, the daemon's shared state.

use std::sync::Arc;

use replicator::types::ResourceId;

use super::board::{Publisher, Step, subject};
use super::daemon::Daemon;
use super::guest_rules::Departure;
use super::placement::PlacementFile;
use crate::state::guest_rules::departure_file;
use twinblk_host::config::ResourceConfig;
use twinblk_policy::guests::Trial;

/// The only writer of these records on the board. It is called by commands that move a resource, by the placement
/// monitor, and whenever this node becomes Primary (an *activation*).
pub(crate) struct GuestMoves {
    publisher: Publisher<subject::Moves>,
    placement_file: Arc<PlacementFile>,
}

impl GuestMoves {
    pub(crate) fn new(
        publisher: Publisher<subject::Moves>,
        placement_file: &Arc<PlacementFile>,
    ) -> Self {
        Self {
            publisher,
            placement_file: Arc::clone(placement_file),
        }
    }

    /// Records that a command has moved the resource away. `ran`: its guest ran here until then.
    pub(crate) fn note_left(&self, resource: &ResourceConfig, ran: bool) {
        if resource.guest.is_none() {
            return;
        }
        let trial = Trial {
            ran,
            ..self.placement_file.trial(&resource.name)
        };
        self.placement_file.note_trial(&resource.name, &trial);
        self.show_trial(resource.id(), trial);
    }

    /// Publishes on the board the guest's [`Trial`], as the placement file has it.
    pub(crate) fn show_trial(&self, id: ResourceId, trial: Trial) {
        self.publisher.set(|step| step.trial(id), Some(trial));
    }

    /// Forgets that the guest has run here, since the other node may have run it meanwhile. `step` is the critical
    /// section of the board in which the caller records the activation.
    pub(crate) fn note_taken_over<S>(&self, step: &mut Step<'_, S>, id: ResourceId) {
        step.join(&self.publisher).forget_run(id);
    }

    /// Counts a command that waits until the guest runs on the other node. Returns the number of the newest activation.
    pub(crate) fn begin_awaiting(&self, id: ResourceId) -> u64 {
        self.publisher.publish(|step| {
            *step.awaited(id) += 1;
            let activation = step.known(id).guest.activation;
            activation.map_or(0, |activation| activation.number)
        })
    }

    pub(crate) fn end_awaiting(&self, id: ResourceId) {
        self.publisher.publish(|step| *step.awaited(id) -= 1);
    }

    /// Publishes the departures that earlier daemon processes have recorded. A damaged or unknown record counts as
    /// [`Departure::ByHand`], which causes no automatic move.
    pub(crate) fn recall_departures(&self, daemon: &Daemon) {
        for resource in daemon.resources().all() {
            let departure = departure_file(daemon, &resource.name).load(|| Departure::ByHand);
            if departure.is_some() {
                self.publisher
                    .set(|step| step.departure(resource.id()), departure);
            }
        }
    }

    /// Records why the guest has left, or clears that for `None`. A failed write is only logged, since a full disk must
    /// not keep a guest from leaving.
    pub(crate) fn set_departure(
        &self,
        daemon: &Daemon,
        resource: &ResourceConfig,
        departure: Option<Departure>,
    ) {
        self.publisher
            .publish(|step| *step.departure(resource.id()) = departure);
        if let Err(error) = departure_file(daemon, &resource.name).set(departure.as_ref()) {
            tracing::warn!(%error, resource = resource.name, "why its guest has left is kept in memory only");
        }
    }
}
