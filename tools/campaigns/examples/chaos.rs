//! Faults at random against real processes: `cargo xtask chaos` builds and runs it.

use std::process::ExitCode;

use campaigns::chaos::{self, ChaosArgs};
use clap::Parser;

fn main() -> ExitCode {
    ExitCode::from(chaos::run(&ChaosArgs::parse()))
}
