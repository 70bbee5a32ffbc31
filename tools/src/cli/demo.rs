//! Options of `twinadm demo`, which runs two nodes and an arbitrator on this machine, injects a fault while a client
//! writes, and ends with a *verdict*: PASS if no acknowledged write is lost.

use std::fmt;

use clap::{Args, ValueEnum};

/// Flags of `twinadm demo`.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct DemoArgs {
    /// Which failure to cause
    #[arg(long, value_enum, default_value_t)]
    pub(crate) fault: Fault,
    /// Repeat an earlier run with the same blocks, order and pace (default: a new seed)
    #[arg(long, value_name = "N")]
    pub(crate) seed: Option<u64>,
    /// Keep the directory with configuration, disks, logs and journal
    #[arg(long)]
    pub(crate) keep: bool,
    /// Print the verdict as one JSON object; progress goes to stderr
    #[arg(long)]
    pub(crate) json: bool,
    /// Flip one bit on one disk before the verdict, which must then be FAIL
    #[arg(long)]
    pub(crate) corrupt: bool,
}

/// What happens to the running pair.
#[derive(ValueEnum, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fault {
    /// SIGKILL of the Primary's daemon
    #[default]
    Kill,
    /// SIGSTOP of the Primary past its lease, then SIGCONT
    Pause,
    /// The Primary cut off from both others, TCP and UDP, then reconnected
    Partition,
    /// The switch away for 4 s; the Primary's port is the last to return
    Switch,
    /// SIGKILL of the arbitrator
    ArbitratorLoss,
    /// SIGKILL of both daemons at once
    BothPowerLoss,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().ok_or(fmt::Error)?;
        f.write_str(value.get_name())
    }
}
