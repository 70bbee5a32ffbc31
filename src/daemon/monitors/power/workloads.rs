//! Shuts down this host's workloads for a cluster stop, in the reverse of the start order of both hosts.
//!
//! A workload is a guest or a service, and its rank is its position in the start order. The cluster stop monitor calls
//! `advance` repeatedly. Each call asks the workloads whose rank is due to shut down, and kills them once the stop's
//! kill time has come. A `GuestStopped` is such a request: it keeps the workload off until it is dropped.
//!
//! A service is configured as a `GuestConfig` too, so the same requests stop it. The `board` is the state that the
//! daemon's threads share, including what the peer has reported about its workloads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::ResourceId;

use crate::commands::guest::stop::{GuestStopped, request_guest_stop, time_to_shut_down};
use crate::commands::local::Local;
use crate::commands::power::cluster::{is_on, may_run_here};
use crate::state::daemon::Daemon;
use twinblk_host::config::{GuestConfig, Rank, ResourceConfig, Workloads};
use twinblk_policy::cluster_stop::ClusterStop;
use twinblk_policy::guests::Stop;

/// No default of `on-demote`, the configured steps for stopping a workload, allows less time than this. An
/// administrator who allows less has shortened it on purpose.
const USUAL_SHUTDOWN: Duration = Duration::from_secs(60);

/// The shutdown requests of one cluster stop. Dropping this withdraws them.
#[derive(Default)]
pub(super) struct Shutdowns {
    /// The requests for the workloads that were on at the last pass.
    requests: BTreeMap<ResourceId, Request>,
    /// The names of the workloads that were ended by force.
    killed: BTreeSet<String>,
}

/// The request to shut one workload down and, after the kill time, the request to kill it.
struct Request {
    asked: GuestStopped,
    forced: Option<GuestStopped>,
}

impl Shutdowns {
    /// Asks the workloads whose rank is due to shut down, and kills them after the stop's kill time. Returns whether
    /// all workloads of this host are off.
    pub(super) fn advance(&mut self, daemon: &Daemon, stop: &ClusterStop) -> bool {
        let (all, now) = (daemon.resources().all(), clock::now());
        let ranked = ranked(&all);
        // `is_on` says whether a workload may be running on either host, since the order of ranks spans both.
        let states: Vec<_> = daemon.read(|board| {
            ranked
                .iter()
                .map(|(rank, resource, _)| (*rank, is_on(daemon, board, resource)))
                .collect()
        });
        let due = stop.due_rank(now, &states);
        let mut are_off = true;
        for (rank, resource, guest) in ranked {
            let id = resource.id();
            // `may_run_here` looks only at this host, which stops only its own workloads.
            let is_on = daemon.read(|board| may_run_here(board, resource));
            // `kill()` kills nothing: it returns why the workload was killed, if it was. Note each kill, even one that
            // `on-demote = "destroy"` asks for: the administrator needs to know which guests will recover as from a
            // crash.
            let request = self.requests.get(&id);
            if request.is_some_and(|request| request.asked.kill().is_some()) {
                self.killed.insert(guest.domain.clone());
            }
            if !is_on {
                self.requests.remove(&id);
                continue;
            }
            are_off = false;
            if due.is_some_and(|due| rank >= due) {
                let ask = |how| request_guest_stop(Local::new(daemon, resource), how);
                let new = || Request {
                    asked: ask(request_for(guest)),
                    forced: None,
                };
                let request = self.requests.entry(id).or_insert_with(new);
                if now >= stop.kill_at() {
                    request.forced.get_or_insert_with(|| ask(Stop::Forced));
                }
            }
        }
        are_off
    }

    pub(super) fn killed(&self) -> Vec<String> {
        self.killed.iter().cloned().collect()
    }
}

/// A workload may take until the stop's kill time (`Graceful`), unless its operator has shortened `on-demote`, whose
/// steps then apply (`Asked`).
fn request_for(guest: &GuestConfig) -> Stop {
    match time_to_shut_down(&guest.on_demote) < USUAL_SHUTDOWN {
        true => Stop::Asked,
        false => Stop::Graceful,
    }
}

fn ranked(all: &[Arc<ResourceConfig>]) -> Vec<(Rank, &ResourceConfig, &GuestConfig)> {
    let rules = Workloads::of(all.iter().map(Arc::as_ref));
    let ranked = all.iter().filter_map(|resource| {
        let guest = resource.guest.as_ref()?;
        Some((rules.rank(&guest.domain), &**resource, guest))
    });
    ranked.collect()
}
