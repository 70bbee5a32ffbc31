//! `twinadm demo`: runs a pair and an arbitrator on this machine, with a writer and a fault, and judges the
//! result.
//!
//! The `testkit` crate starts the programs that are installed with `twinadm`, and a writer that is a real NBD client.
//! The demo knows nothing of how replication works: it runs `twinadm` commands and watches `status --json`. It judges
//! only by the writer's journal of acknowledged writes and by the bytes of both backing files, never by what a daemon
//! reports. `story.rs` has the scenario, and `report.rs` its output.

// SPDX-License-Identifier: MIT OR Apache-2.0

mod report;
mod story;

use report::Reporter;
use testkit::error::TestError;
use testkit::wait;
use twinblk_api::exit;

/// Runs the demo and prints its story; returns the exit code of `twinadm`. `json` makes the verdict one JSON
/// object on stdout and moves the story to stderr.
pub(crate) fn run(args: &crate::cli::demo::DemoArgs, json: bool) -> u8 {
    // `cargo xtask demo` sets this: its users have no `twinadm` on the path.
    let typed = std::env::var("TWINBLK_DEMO_AS").unwrap_or_else(|_| "twinadm demo".to_owned());
    let mut reporter = Reporter::new(json || args.json, typed);
    if let Err(error) = wait::catch_signals() {
        return reporter.failed(&error);
    }
    match story::tell(args, &mut reporter) {
        Ok(outcome) if outcome.verdict.passed() => exit::OK,
        Ok(_) => exit::FAILED,
        Err(TestError::Interrupted) => exit::INTERRUPTED,
        Err(error) => reporter.failed(&error),
    }
}
