//! Faults at random against real processes: `cargo xtask chaos` builds and runs it.

use std::process::ExitCode;

use clap::Parser;
use tools::demo::chaos::{self, ChaosArgs};

fn main() -> ExitCode {
    ExitCode::from(chaos::run(&ChaosArgs::parse()))
}
