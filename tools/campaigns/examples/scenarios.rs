//! Rows of the failure model with real processes: `cargo xtask scenarios` builds and runs it.

use std::process::ExitCode;

use campaigns::scenarios::{self, ScenarioArgs};
use clap::Parser;

fn main() -> ExitCode {
    ExitCode::from(scenarios::run(&ScenarioArgs::parse()))
}
