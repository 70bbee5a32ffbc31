//! Derives the settings of a guest's state machine from the configuration.
//!
//! The key `on-demote` lists the steps by which a guest is stopped before its host gives up the Primary role. Its step
//! `kill-at-host-shutdown` applies only during `node evacuate`, which moves the guests away before the host shuts down.

use crate::state::daemon::Daemon;
use twinblk_host::config::{DemoteStep, GuestConfig, ResourceConfig};
use twinblk_policy::guests::{GuestSettings, GuestTiming, StopStep};

pub(crate) fn settings_of(
    daemon: &Daemon,
    resource: &ResourceConfig,
    guest: &GuestConfig,
    timing: GuestTiming,
) -> GuestSettings {
    let is_evacuating = daemon.power().is_evacuating();
    let step_of = |step: &DemoteStep| match *step {
        DemoteStep::Shutdown(timeout) => Some(StopStep::Shutdown(timeout)),
        DemoteStep::Destroy => Some(StopStep::Destroy),
        DemoteStep::KillAtHostShutdown => is_evacuating.then_some(StopStep::Destroy),
    };
    GuestSettings {
        starts: guest.start_on_failover,
        on_demote: guest.on_demote.iter().filter_map(step_of).collect(),
        forwards: resource.forward,
        timing,
    }
}
