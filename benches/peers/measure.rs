//! Measures what a run costs the servers, and what else the machine does.

use std::time::Duration;

use anyhow::{Context, Result};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use testkit::report::machine;

/// CPU time that a process has used so far, with all its threads and the kernel's work for them.
pub(crate) fn cpu_time(pid: u32) -> Result<Duration> {
    let clock = clock_getcpuclockid(Pid::from_raw(pid.try_into()?))?;
    Ok(clock.now()?.into())
}

/// How busy the machine is with other things, from 0 to 1, during `time` in which nothing is measured.
pub(crate) fn busy(time: Duration) -> f64 {
    machine::busy_percent(time) as f64 / 100.0
}

/// The resident memory of a process that is its own: neither its program nor what it shares with a guest.
pub(crate) fn anonymous_memory_mib(pid: u32) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|it| it.strip_prefix("RssAnon:"));
    let kib = line.and_then(|it| it.split_whitespace().next());
    Ok(kib.context("a daemon has ended")?.parse::<f64>()? / 1024.0)
}
