//! Failover, again and again, with real processes: `cargo xtask failover` builds and runs it.

use std::process::ExitCode;

use campaigns::trials::{self, TrialArgs};
use clap::Parser;

fn main() -> ExitCode {
    // The program is TARGET/PROFILE/examples/failover.
    let program = std::env::current_exe().unwrap_or_default();
    let target_dir = program.ancestors().nth(3).unwrap_or("target".as_ref());
    ExitCode::from(trials::run(
        &TrialArgs::parse(),
        &target_dir.join("reports"),
    ))
}
