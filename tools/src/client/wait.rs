//! Polls the daemon's status until resources are connected to their peer, or in sync with it. This serves `twinadm
//! wait-connect` and `wait-sync`, and the commands that wait for a resync as one of their steps.

use replicator::types::DiskState;
use twinblk_api::{Code, ErrorReport, PeerStatus, ResourceStatus, Status, exit};
use twinblk_host::wait::{FOREVER, Wait};

use crate::cli::{self, selector::Selector};
use crate::client::orders::selected;
use crate::context::progress::ProgressLine;
use crate::context::{Context, Failure};
use twinblk_api::text::{resource_line, resync_line};

/// What to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// Every peer is connected.
    Connected,
    /// Every replica is up to date.
    InSync,
}

/// Waits until all selected resources have reached the goal, or `--timeout` is over; without it there is no
/// limit. With `all`, resources that are not up are ignored. With `--timeout`, the daemon may still be starting.
///
/// # Errors
/// If it takes too long, a named resource is not up, or the daemon is gone.
pub(crate) fn wait(
    context: &Context,
    arguments: &cli::Selected,
    goal: Goal,
) -> Result<u8, Failure> {
    wait_for(
        context,
        Some(&arguments.selector),
        goal,
        &mut user_wait(context),
    )
}

/// The wait of a command, which only `--timeout` limits.
pub(crate) fn user_wait(context: &Context) -> Wait<'static> {
    Wait::new(context.timeout.unwrap_or(FOREVER))
}

/// Waits for the daemon, and until every resource that can be resynced is in sync.
pub(crate) fn await_resyncs(context: &Context, wait: &mut Wait<'_>) -> Result<(), Failure> {
    wait_for(context, None, Goal::InSync, wait).map(drop)
}

/// Whether [`await_resyncs`] would wait.
pub(crate) fn needs_resync(status: &Status) -> bool {
    let mut mirrored = status
        .resources
        .iter()
        .filter(|resource| is_mirrored(resource));
    mirrored.any(|resource| !resource.up || !is_reached(resource, Goal::InSync))
}

/// Whether [`await_resyncs`] waits for this resource. Nothing is resynced without a Primary, so it waits only for a
/// resource that is served, or that may be.
fn is_mirrored(resource: &ResourceStatus) -> bool {
    // `held` means that an operator has demoted the resource. `view_primary` is the Primary that this node knows of.
    let is_served = !resource.held && resource.view_primary.is_some();
    // A node that is not connected yet may not have heard that its peer is Primary.
    let is_informed = !resource.peers.is_empty() && is_reached(resource, Goal::Connected);
    !resource.removed && (is_served || resource.up && !is_informed)
}

/// The status of what is selected, once the daemon answers.
pub(crate) fn await_daemon(
    context: &Context,
    selector: Option<&Selector>,
    wait: &mut Wait<'_>,
) -> Result<Status, ErrorReport> {
    let away = [
        Code::DaemonUnreachable,
        Code::DaemonGone,
        Code::NodeUnreachable,
    ];
    let mut is_told = false;
    loop {
        match selected(context, selector) {
            Err(report) if away.contains(&report.id) && wait.pause().is_ok() => {
                if !std::mem::replace(&mut is_told, true) {
                    context.tell(&format!("waiting: {}", report.what));
                }
            }
            result => return result,
        }
    }
}

/// The loop of [`wait`], or without a `selector` that of [`await_resyncs`]. The two differ for a resource that is down:
/// `wait` fails if the user has named it, while `await_resyncs` waits for it to come up.
fn wait_for(
    context: &Context,
    selector: Option<&Selector>,
    goal: Goal,
    wait: &mut Wait<'_>,
) -> Result<u8, Failure> {
    let mut progress = ProgressLine::new(context);
    let mut told = None;
    loop {
        let mut status = match selector.is_none() || context.timeout.is_some() {
            true => await_daemon(context, selector, wait)?,
            false => selected(context, selector)?,
        };
        status.resources.retain(|resource| match selector {
            Some(selector) => resource.up || selector.resource.is_some(),
            None => is_mirrored(resource),
        });
        if let Some(down) = status.resources.iter().find(|resource| !resource.up) {
            // A daemon that has just started is still bringing its resources up.
            if selector.is_some() || wait.pause().is_err() {
                return Err(not_up(down).into());
            }
            let text = format!(
                "waiting for a replica that is down: twinadm up {}",
                down.name
            );
            if told.replace(text.clone()).as_ref() != Some(&text) {
                context.tell(&text);
            }
            continue;
        }
        let Some(resource) = status.resources.iter().find(|it| !is_reached(it, goal)) else {
            return Ok(exit::OK);
        };
        if wait.pause().is_err() {
            return Err(timed_out(resource, goal).into());
        }
        // A configured volume that is not added yet keeps the resource from getting in sync. That is not an error,
        // since `volume add` may be running.
        if let Some(command) = missing_addition(resource, goal)
            && told.as_ref() != Some(&command)
        {
            // Ends the line that was drawn so far.
            progress = ProgressLine::new(context);
            context.tell(&format!(
                "waiting for a volume that is not added yet: {command}"
            ));
            told = Some(command);
        }
        let mut volumes = resource.peer_volumes();
        let resync = volumes.find_map(|volume| volume.resync.as_ref());
        progress.draw(&resync.map_or_else(|| resource_line(resource), resync_line));
    }
}

/// Whether the resource has reached the goal.
pub(crate) fn is_reached(resource: &ResourceStatus, goal: Goal) -> bool {
    match goal {
        Goal::Connected => resource.peers.iter().all(PeerStatus::is_connected),
        Goal::InSync => {
            let own = resource
                .volumes
                .iter()
                .all(|v| v.disk == Some(DiskState::UpToDate));
            let mut theirs = resource.peer_volumes();
            own && theirs.all(|volume| volume.disk == DiskState::UpToDate)
        }
    }
}

fn not_up(resource: &ResourceStatus) -> ErrorReport {
    let name = &resource.name;
    Code::NotUp
        .error(
            format!("{name} is not up here"),
            "so there is nothing to wait for",
        )
        .next(format!("twinadm up {name}"))
}

fn timed_out(resource: &ResourceStatus, goal: Goal) -> ErrorReport {
    let wanted = match goal {
        Goal::Connected => "connected",
        Goal::InSync => "in sync",
    };
    let what = format!("{} is not {wanted} yet", resource.name);
    let report = Code::TimedOut.error(what, resource_line(resource));
    match missing_addition(resource, goal) {
        Some(command) => report.next(command),
        None => report,
    }
}

/// The `volume add` without which the goal is never reached.
fn missing_addition(resource: &ResourceStatus, goal: Goal) -> Option<String> {
    let volume = resource.waiting_volume().filter(|_| goal == Goal::InSync)?;
    Some(format!("twinadm volume add {}/{volume}", resource.name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::samples::{healthy, quorum_lost, resyncing};

    #[test]
    fn goals_are_reached_by_states_alone() {
        let (healthy, syncing, cut) = (healthy(), resyncing(), quorum_lost());
        assert!(is_reached(&healthy.resources[1], Goal::InSync));
        assert!(is_reached(&syncing.resources[0], Goal::Connected));
        assert!(!is_reached(&syncing.resources[0], Goal::InSync));
        assert!(!is_reached(&cut.resources[0], Goal::Connected));
    }
}
