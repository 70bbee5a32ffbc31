//! The released options of `twinadm demo`.

use std::fmt;

use clap::{Args, ValueEnum};

use crate::cli::demo;

/// Flags of `twinadm demo`.
#[derive(Args, Clone, Debug, Default)]
pub struct DemoArgs {
    /// Which failure to cause
    #[arg(long, value_enum, default_value_t)]
    pub fault: Fault,
    /// Repeat an earlier run with the same blocks, order and pace (default: a new seed)
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Keep the directory with configuration, disks, logs and journal
    #[arg(long)]
    pub keep: bool,
    /// Print the verdict as one JSON object; progress goes to stderr
    #[arg(long)]
    pub json: bool,
    /// Flip one bit on one disk before the verdict, which must then be FAIL
    #[arg(long)]
    pub corrupt: bool,
}

/// What happens to the running pair.
#[derive(ValueEnum, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL of the Primary's daemon
    #[default]
    Kill,
    /// SIGSTOP of the Primary past its lease, then SIGCONT
    Pause,
    /// The Primary cut off from both others, TCP and UDP, then reconnected
    Partition,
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

impl From<&DemoArgs> for demo::DemoArgs {
    fn from(released: &DemoArgs) -> Self {
        Self {
            fault: match released.fault {
                Fault::Kill => demo::Fault::Kill,
                Fault::Pause => demo::Fault::Pause,
                Fault::Partition => demo::Fault::Partition,
                Fault::ArbitratorLoss => demo::Fault::ArbitratorLoss,
                Fault::BothPowerLoss => demo::Fault::BothPowerLoss,
            },
            seed: released.seed,
            keep: released.keep,
            json: released.json,
            corrupt: released.corrupt,
        }
    }
}
