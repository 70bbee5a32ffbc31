//! The stage `failures`: each host in turn serves under load, and is cut off while it runs the guest. Then the
//! arbitrator is cut off.
//!
//! | file | job |
//! |---|---|
//! | `cut.rs` | decides whether a node or only the scratch resource is cut off, and does it |
//! | `failover.rs` | the loss of a host |
//! | `arbitrator.rs` | the loss of the arbitrator |
//! | `leases.rs` | the margin of a host's leases under load |
//!
//! The host that runs this is cut off, too. Meanwhile its daemon forwards no request, so whatever asks the other host
//! during a cut must bear an error.

mod arbitrator;
mod cut;
mod failover;
mod leases;

use std::time::Duration;

use replicator::admin::ResourceStatus;
use replicator::types::Role;
use serde::{Deserialize, Serialize};
use twinblk_host::wait::Timeout;

pub(super) use self::cut::announcement;
use super::guest::{self, Guest};
use super::outcome::Check;
use super::probe::to_value;
use super::run::{Run, describe, failed};
use crate::client::standing::status_of;
use crate::context::{Context, Failure};

/// What the other host does for this stage.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Probe {
    /// Writes to the scratch volume, which this host serves, and watches its lease.
    Leases,
}

/// The kinds of checks in this stage.
#[derive(Clone, Copy, Debug)]
enum Trial {
    Leases,
    Failover,
    Arbitrator,
}

impl Trial {
    const fn id(self) -> &'static str {
        match self {
            Self::Leases => leases::ID,
            Self::Failover => failover::ID,
            Self::Arbitrator => arbitrator::ID,
        }
    }

    /// A check that begins with less time would fail for the lack of it. If the guest `must_move` to the other host
    /// first, that costs one more start.
    fn time_needed(self, must_move: bool, longest_start: Duration) -> Duration {
        let own = match self {
            Self::Leases => leases::TIME_NEEDED,
            Self::Failover => failover::time_needed(longest_start),
            Self::Arbitrator => arbitrator::TIME_NEEDED,
        };
        own + longest_start * u32::from(must_move)
    }
}

pub(super) fn answer(
    context: &Context,
    resource: &str,
    probe: Probe,
) -> Result<serde_json::Value, Failure> {
    match probe {
        Probe::Leases => to_value(&leases::observe(context, resource)?),
    }
}

pub(super) fn run(run: &Run<'_>) -> Result<(), Failure> {
    let guest = match guest::ensure_running(run) {
        Ok(guest) => guest,
        Err(failure) => {
            run.check_in()?;
            let why = format!("it needs a running guest: {}", describe(&failure));
            run.record(Check::failed(failover::ID, why).next("twinadm qualify --only guest"));
            return Ok(());
        }
    };
    // The first failover brings the guest to the second host, and the second one brings it back.
    for (host, survivor) in [(&run.node, &run.peer), (&run.peer, &run.node)] {
        attempt(run, Trial::Leases, host, || {
            serve_on(run, host)?;
            leases::check(run, host)
        })?;
        attempt(run, Trial::Failover, host, || {
            serve_on(run, host)?;
            failover::check(run, &guest, host, survivor)
        })?;
    }
    let Some(node) = &run.arbitrator else {
        run.record(Check::optional(arbitrator::ID, "the cluster has none"));
        return Ok(());
    };
    attempt(run, Trial::Arbitrator, node, || {
        run.settle()?;
        arbitrator::check(run, &guest, node)
    })
}

/// Runs a check of `node` that records its own result. Its error fails that check, and does not end the stage.
fn attempt(
    run: &Run<'_>,
    trial: Trial,
    node: &str,
    check: impl FnOnce() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let guest_host = match trial {
        Trial::Leases | Trial::Failover => node,
        Trial::Arbitrator => &run.node,
    };
    let (id, must_move) = (trial.id(), !serves(run, guest_host));
    if !run.reserve(trial.time_needed(must_move, run.longest_start())) {
        let skipped = Check::skipped(id, "the time for this stage is used up");
        run.record(skipped.about(node).next("twinadm qualify --only failures"));
    } else if let Err(failure) = check() {
        run.check_in()?;
        run.record(failed(id, &failure).about(node));
    }
    run.check_in()
}

/// Waits until `host` serves with its peer in sync. Moves the guest there, unless a failover has done so.
fn serve_on(run: &Run<'_>, host: &str) -> Result<(), Failure> {
    let resource = run.resource();
    if serves(run, host) && wait_for_scratch(run, host, Timeout::Change.get(), is_mirroring)? {
        return Ok(());
    }
    run.settle()?;
    if host != run.node {
        run.step(&format!("moving the guest to {host}"));
        run.twinadm::<serde_json::Value>(&run.node, &["move", resource, host, "--restart"])?;
        wait_for_scratch(run, host, Timeout::Change.get(), is_mirroring)?;
    }
    Ok(())
}

/// The scratch resource as `host` sees it; `None` while that host cannot be asked.
fn scratch_on(run: &Run<'_>, host: &str) -> Option<ResourceStatus> {
    status_of(&run.on(host), run.resource())
}

fn serves(run: &Run<'_>, host: &str) -> bool {
    scratch_on(run, host).is_some_and(|it| it.role == Some(Role::Primary))
}

fn is_mirroring(resource: &ResourceStatus) -> bool {
    resource.role == Some(Role::Primary) && resource.in_sync.len() == 2
}

/// Whether `host` shows the scratch resource as `is_wanted` within `timeout`.
fn wait_for_scratch(
    run: &Run<'_>,
    host: &str,
    timeout: Duration,
    is_wanted: impl Fn(&ResourceStatus) -> bool,
) -> Result<bool, Failure> {
    let found = run.poll(timeout, || scratch_on(run, host).filter(&is_wanted))?;
    Ok(found.is_some())
}

/// Records whether both replicas have every acknowledged record, after the cut of `node` has ended.
fn audit(run: &Run<'_>, guest: &Guest, node: &str) -> Result<(), Failure> {
    const ID: &str = "records";
    run.step("looking for the acknowledged records on both disks");
    let check = match guest.audit(run) {
        Ok(audit) => audit.check(ID),
        Err(failure) => {
            run.check_in()?;
            failed(ID, &failure)
        }
    };
    run.record(check.about(format!("after the cut of {node}")));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_needs_time_for_each_start_of_the_guest() {
        // Seconds: the longest start, and the time needed without and with a move.
        for (trial, start, needed) in [
            (Trial::Leases, 3, [15, 18]),
            (Trial::Failover, 3, [60, 63]),
            (Trial::Arbitrator, 3, [20, 23]),
            (Trial::Leases, 84, [15, 99]),
            (Trial::Failover, 84, [114, 198]),
            (Trial::Arbitrator, 84, [20, 104]),
        ] {
            let start = Duration::from_secs(start);
            let found =
                [false, true].map(|must_move| trial.time_needed(must_move, start).as_secs());
            assert_eq!(found, needed, "{trial:?}");
        }
    }
}
