//! Measures what a run costs the servers, and what else the machine does.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

/// CPU time that a process has used so far, with all its threads and the kernel's work for them.
pub(crate) fn cpu_time(pid: u32) -> Result<Duration> {
    let clock = clock_getcpuclockid(Pid::from_raw(pid.try_into()?))?;
    Ok(clock.now()?.into())
}

/// Raises the priority of this process and its future children, if that is allowed.
pub(crate) fn go_first() {
    let own = std::process::id().to_string();
    let mut renice = Command::new("renice");
    renice.args(["-n", "-15", "-p", &own]);
    let _allowed = renice.stdout(Stdio::null()).stderr(Stdio::null()).status();
}

/// How busy the machine is with other things, from 0 to 1, during `time` in which nothing is measured.
pub(crate) fn busy(time: Duration) -> f64 {
    let look = || {
        let text = std::fs::read_to_string("/proc/stat").unwrap_or_default();
        let line = text.lines().next().unwrap_or_default().to_owned();
        let fields = line.split_whitespace().skip(1);
        let ticks: Vec<f64> = fields.filter_map(|it| it.parse().ok()).collect();
        let idle = ticks.get(3).unwrap_or(&0.0) + ticks.get(4).unwrap_or(&0.0);
        (ticks.iter().take(8).sum::<f64>(), idle)
    };
    let before = look();
    std::thread::sleep(time);
    let after = look();
    let all = (after.0 - before.0).max(1.0);
    1.0 - (after.1 - before.1) / all
}

/// The resident memory of a process that is its own: neither its program nor what it shares with a guest.
pub(crate) fn anonymous_memory_mib(pid: u32) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|it| it.strip_prefix("RssAnon:"));
    let kib = line.and_then(|it| it.split_whitespace().next());
    Ok(kib.context("a daemon has ended")?.parse::<f64>()? / 1024.0)
}
