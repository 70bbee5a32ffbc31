//! Rows of the failure model with real processes: `cargo xtask scenarios` builds and runs it.

use std::process::ExitCode;

use clap::Parser;
use tools::demo::scenarios::{self, ScenarioArgs};

fn main() -> ExitCode {
    ExitCode::from(scenarios::run(&ScenarioArgs::parse()))
}
