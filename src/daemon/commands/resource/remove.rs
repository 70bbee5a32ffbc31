//! One node's part of `twinadm remove`, and of renaming or deleting a guest (docs/dev/design.md#removing-a-resource).
//!
//! A removal has two phases. First the voters (the nodes of the quorum) end the resource: they agree that no node
//! serves it any more, and forget its view, their record of its Primary. Then each data node erases its data, and
//! forgets its files and records. A separate `twinadm` process, the worker, erases the data and edits the
//! configuration.
//!
//! Invariant: nothing of a resource is removed before this node's own voter knows that it has ended, whoever asks.

use std::io;
use std::time::Duration;

use replicator::types::{NodeId, ResourceId};
use twinblk_api::{Code, ErrorReport, GuestPart, Job, RemoveStep, Reply};

use super::up_down::Claim;
use crate::commands::checks::{ask_controller, describe_asker, find_resource};
use crate::commands::disk::former_paths;
use crate::commands::local::Local;
use crate::commands::query::why::controller_silent;
use crate::commands::resource::idle_clients::check_none_idle;
use crate::commands::snapshot::generations;
use crate::commands::{Outcome, backup, done, would};
use crate::quorum::handle::QuorumHandle;
use crate::readiness::own_storage;
use crate::report::errors::{self, names_for};
use crate::state::daemon::Daemon;
use crate::state::guest_rules::forget_departure;
use crate::state::placement::PlacementFile;
use crate::state::power::clear_intent;
use crate::tasks::claims::Claims;
use crate::tasks::{self, worker};
use crate::workloads::hypervisor::guest_state::GuestState;
use twinblk_datapath::api::StampFile;
use twinblk_host::config::name_fault;
use twinblk_host::wait::{Timeout, Wait};
use twinblk_net::request::{Answers, Asker};
use twinblk_quorum::controller::Command;

/// Carries out one step of this node's part of `remove`, and passes the worker's answers on.
///
/// # Errors
/// When the client is gone; what was begun is completed anyway.
pub(crate) fn remove_part(
    daemon: &Daemon,
    quorum: &QuorumHandle,
    placement_file: &PlacementFile,
    name: &str,
    step: RemoveStep,
    asker: Asker,
    answers: &mut dyn Answers,
) -> io::Result<()> {
    if let Err(report) = check_ended(daemon, quorum, name) {
        return answers.send(&Reply::Error(report));
    }
    let by = describe_asker(daemon, asker);
    let word = match step {
        RemoveStep::Erase => "erase",
        RemoveStep::Forget => "forget",
    };
    tracing::info!(
        resource = name,
        "{word}: the resource was removed, ordered by {by}"
    );
    if step == RemoveStep::Forget
        && let Err(error) = placement_file.forget(name)
    {
        tracing::warn!(%error, resource = name, "its preferred place is still recorded, and would apply to a new \
                                                     resource with this name");
    }
    // Delete the resource's records in the state directory. Validate the name first: it comes from the client, and
    // becomes part of paths.
    let forgets = step == RemoveStep::Forget && name_fault(name).is_none();
    if forgets {
        // A guest's state includes the secrets of its TPM.
        GuestState::discard_copies(daemon, name);
        former_paths::forget(daemon, name);
        backup::forget(daemon, name);
        forget_departure(daemon, name);
        own_storage::forget(daemon, name);
        StampFile::of(daemon.state_dir(), name).remove().ok();
        clear_intent(daemon, name);
        generations::forget(daemon, name);
    }
    tasks::forget(daemon, name);
    let resource = name.to_owned();
    let answered = worker::run(daemon, &Job::Remove { resource, step }, answers);
    // Until the worker removed the configuration, a synchronization with the peer could restore the records and locks
    // of its tasks, and a probe the record of its guest's storage.
    tasks::forget(daemon, name);
    if forgets {
        own_storage::forget(daemon, name);
    }
    answered
}

/// Has a worker carry out this host's part in renaming or deleting a guest.
pub(crate) fn guest_part(
    daemon: &Daemon,
    quorum: &QuorumHandle,
    resource: String,
    part: GuestPart,
    asker: Asker,
) -> Outcome {
    if matches!(part, GuestPart::Delete { dry_run: false, .. }) {
        check_ended(daemon, quorum, &resource)?;
        tracing::info!(
            resource,
            "deleting its guest and its disks, requested by {}",
            describe_asker(daemon, asker)
        );
    }
    let answer = worker::start(daemon, &Job::Guest { resource, part }).and_then(worker::answer_of);
    answer.map_err(|error| {
        let what = format!("twinadm could not do the part of {}", daemon.name());
        Code::PartFailed.error(what, error.to_string())
    })
}

/// Ends the resource for all voters, even if only the voters still know it.
pub(crate) fn end_resource(
    daemon: &Daemon,
    claims: &Claims,
    quorum: &QuorumHandle,
    name: &str,
    timeout: Option<Duration>,
    asker: Asker,
    answers: &dyn Answers,
) -> Outcome {
    let timeout = timeout.unwrap_or(Timeout::Cluster.get());
    let id = ResourceId::of_name(name);
    let resource = match find_resource(daemon, name) {
        Ok(resource) => Some(resource),
        Err(_) if voter_has_view(daemon, quorum, id)? => None,
        Err(report) => return Err(report),
    };
    // The claim is a lock that keeps other commands from bringing the resource up meanwhile.
    let _claim = match &resource {
        Some(resource) => {
            let claim = Claim::take(daemon, claims, resource, timeout)?;
            check_unused(Local::new(daemon, resource))?;
            Some(claim)
        }
        None => None,
    };
    let names = names_for(daemon, name);
    if asker.is_dry_run {
        let outcome = quorum.foresee(id, Command::End, timeout);
        let outcome = outcome.ok_or_else(|| controller_silent(daemon))?;
        errors::order_outcome(Some(outcome), Command::End, timeout, names)?;
        return would([format!("{name}: end it for all voters")]);
    }
    let order = quorum.begin_order_about(id, Command::End, timeout);
    let outcome = quorum.end_order(order, || !answers.is_gone());
    let ended = errors::order_outcome(outcome, Command::End, timeout, names)?;
    done(
        !ended.already,
        format!("{name} has ended: no node serves it any more"),
    )
}

/// Whether this node's voter knows a view of the resource.
fn voter_has_view(
    daemon: &Daemon,
    quorum: &QuorumHandle,
    id: ResourceId,
) -> Result<bool, ErrorReport> {
    Ok(ask_controller(daemon, quorum, id)?.is_some_and(|why| why.view.is_some()))
}

/// Refuses if a Secondary here has clients: they use the Primary through this node, or wait for one. That includes
/// guests without a connection.
fn check_unused(local: Local<'_>) -> Result<(), ErrorReport> {
    if local.is_primary() {
        // On a Primary, the quorum controller itself refuses to end the resource, with its own advice.
        return Ok(());
    }
    let what = format!("{} is not removed", local.name());
    let clients = local.clients().len();
    if clients == 0 {
        return check_none_idle(local, what);
    }
    let why = format!(
        "{clients} NBD clients are attached on {}",
        local.node_name()
    );
    Err(Code::ClientsAttached
        .error(what, why)
        .next("shut them down, then run the command again"))
}

/// Refuses unless this node's voter knows that the resource has ended. Waits for that news for a while.
fn check_ended(daemon: &Daemon, quorum: &QuorumHandle, name: &str) -> Result<(), ErrorReport> {
    let id = ResourceId::of_name(name);
    // If this node has missed the decision, the other node's next heartbeat repeats it.
    let mut wait = Wait::new(Timeout::Peer);
    while daemon.node().is_data() {
        if !voter_has_view(daemon, quorum, id)? {
            return Ok(());
        }
        if wait.pause().is_err() {
            break;
        }
    }
    let what = format!("{name} is not removed from {}", daemon.name());
    let why = match daemon.node() {
        NodeId::ARBITRATOR => "it is the arbitrator, and has no part of it",
        _ => "as far as this node knows, the resource has not ended",
    };
    Err(Code::StillServed
        .error(what, why)
        .next(format!("twinadm remove {name}")))
}
