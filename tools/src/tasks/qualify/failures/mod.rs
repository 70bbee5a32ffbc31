//! The stage `failures` of `twinadm qualify`, which simulates network failures under a test guest.
//!
//! Each host in turn serves the test resource under load, and runs the guest while first all nodes are cut off, and
//! then only that host. Last, the arbitrator (the third voter) is cut off. After each cut, an audit looks for all of
//! the guest's acknowledged writes on both disks.
//!
//! | file | job |
//! |---|---|
//! | `cut.rs` | decides whether a node or only the scratch resource is cut off, and does it |
//! | `failover.rs` | the loss of a host |
//! | `switch.rs` | the loss of the whole network |
//! | `arbitrator.rs` | the loss of the arbitrator |
//! | `leases.rs` | the margin of a host's leases under load |
//!
//! The host that runs this is cut off, too. Meanwhile its daemon forwards no request, so code that asks the other host
//! during a cut must tolerate an error.
//!
//! The *scratch resource* is the temporary test resource. A *cut* makes a daemon drop network traffic for a fixed time.

mod arbitrator;
mod cut;
mod failover;
mod leases;
mod switch;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use twinblk_api::ResourceStatus;
use twinblk_host::wait::Timeout;

pub(super) use self::cut::announcement;
pub(super) use self::leases::observe;
use super::guest;
use super::outcome::Check;
use super::run::{Run, describe, failed};
use super::scratch::NAME;
use crate::client::standing::status_of;
use crate::context::Failure;

/// A request of this stage that has to be carried out on a certain host, which may be the peer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Probe {
    /// Writes to the scratch volume, which this host serves, and watches its lease.
    Leases,
}

/// The kinds of checks in this stage.
#[derive(Clone, Copy, Debug)]
enum Trial {
    Leases,
    Switch,
    Failover,
    Arbitrator,
}

impl Trial {
    const fn id(self) -> &'static str {
        match self {
            Self::Leases => leases::ID,
            Self::Switch => switch::ID,
            Self::Failover => failover::ID,
            Self::Arbitrator => arbitrator::ID,
        }
    }

    /// The time to reserve for this check. `longest_start` is the guest's slowest start so far. If the guest
    /// `must_move` to the other host first, that costs one more start.
    fn time_needed(self, must_move: bool, longest_start: Duration) -> Duration {
        let own = match self {
            Self::Leases => leases::TIME_NEEDED,
            Self::Switch => switch::TIME_NEEDED,
            Self::Failover => failover::time_needed(longest_start),
            Self::Arbitrator => arbitrator::TIME_NEEDED,
        };
        own + longest_start * u32::from(must_move)
    }
}

/// Runs the stage, and records each check in `run`.
pub(super) fn run(run: &Run<'_>) -> Result<(), Failure> {
    if let Err(failure) = guest::ensure_running(run) {
        run.check_in()?;
        let why = format!("it needs a running guest: {}", describe(&failure));
        run.record(Check::failed(failover::ID, why).next("twinadm qualify --only guest"));
        return Ok(());
    }
    // The first failover brings the guest to the second host, and the second one brings it back.
    for (host, survivor) in [(&run.node, &run.peer), (&run.peer, &run.node)] {
        attempt(run, Trial::Leases, host, || {
            serve_on(run, host)?;
            leases::check(run, host)
        })?;
        if let Some(arbitrator) = &run.arbitrator {
            attempt(run, Trial::Switch, host, || {
                serve_on(run, host)?;
                switch::check(run, host, survivor, arbitrator)
            })?;
        }
        attempt(run, Trial::Failover, host, || {
            serve_on(run, host)?;
            failover::check(run, host, survivor)
        })?;
    }
    let Some(node) = &run.arbitrator else {
        run.record(Check::optional(arbitrator::ID, "the cluster has none"));
        return Ok(());
    };
    attempt(run, Trial::Arbitrator, node, || {
        run.settle()?;
        arbitrator::check(run, node)
    })
}

/// Runs `check` for `node`, if enough of the run's time is left. `check` records its own result. An error is recorded
/// as a failed check; only an interruption of the run, which `check_in` reports, ends the stage.
fn attempt(
    run: &Run<'_>,
    trial: Trial,
    node: &str,
    check: impl FnOnce() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let guest_host = match trial {
        Trial::Leases | Trial::Switch | Trial::Failover => node,
        Trial::Arbitrator => &run.node,
    };
    let (id, must_move) = (trial.id(), !serves(run, guest_host));
    let time = trial.time_needed(must_move, run.longest_start());
    if run.reserve(id, node, time)
        && let Err(failure) = check()
    {
        run.check_in()?;
        run.record(failed(id, &failure).about(node));
    }
    run.check_in()
}

/// Waits until `host` serves with its peer in sync. Moves the guest there, unless a failover has done so.
fn serve_on(run: &Run<'_>, host: &str) -> Result<(), Failure> {
    if serves(run, host) && wait_for_scratch(run, host, Timeout::Change.get(), is_mirroring)? {
        return Ok(());
    }
    run.settle()?;
    // `settle` has waited for sync, and has made the host of this process the Primary.
    if host != run.node {
        run.step(&format!("moving the guest to {host}"));
        run.twinadm(&["move", NAME, host, "--restart"])?;
        wait_for_scratch(run, host, Timeout::Change.get(), is_mirroring)?;
    }
    Ok(())
}

/// The scratch resource as `host` sees it; `None` while that host cannot be asked.
fn scratch_on(run: &Run<'_>, host: &str) -> Option<ResourceStatus> {
    status_of(&run.on(host), NAME)
}

fn serves(run: &Run<'_>, host: &str) -> bool {
    scratch_on(run, host).is_some_and(|status| status.is_primary())
}

fn is_mirroring(resource: &ResourceStatus) -> bool {
    resource.is_primary() && resource.in_sync.len() == 2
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
fn audit(run: &Run<'_>, node: &str) -> Result<(), Failure> {
    run.step("looking for the acknowledged records on both disks");
    let check = guest::audit(run).unwrap_or_else(|failure| failed("records", &failure));
    run.check_in()?;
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
