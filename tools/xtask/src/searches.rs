//! Searches that are tests of other crates. These commands run them at full size, and report their figures.

use anyhow::{Context, bail};

use crate::report::now;
use crate::synopsis::{take, take_number};
use crate::{Outcome, jobs, run};

/// The first word of the line with which each model check of the engine ends.
const MODEL_CHECKS: [&str; 4] = ["meetings", "histories", "every-order", "orders"];

/// Checks all ways in which two replicas can meet within some steps, all orders of what happens between them,
/// and all that a crash can leave of their metadata.
pub(crate) fn meet(arguments: &[String]) -> Outcome {
    let report = take(&mut arguments.to_vec(), "--report");
    let test = |words| {
        let line = format!("test --locked --profile sim -p replicator {words}");
        run::echoed_output(&mut run::cargo(&line))
    };
    let output = test("--lib -- --ignored --nocapture tests::meetings tests::orders")?;
    for check in MODEL_CHECKS {
        let line = output
            .lines()
            .rfind(|line| line.split(' ').next() == Some(check));
        let line = line.with_context(|| format!("the check `{check}` has printed no figures"))?;
        jobs::report(report.as_deref(), line)?;
    }
    let output = test("--test crash_images -- --show-output")?;
    let count = |line: &str| line.split_once(" crash images")?.0.parse::<u64>().ok();
    let images: u64 = output.lines().filter_map(count).sum();
    if images == 0 {
        bail!("the tests do not say how many crash images they opened");
    }
    jobs::report(report.as_deref(), &format!("images count={images}"))?;
    Ok(true)
}

/// Runs the tests with filesystems and a database on hosts that lose power: once, and again while there is time.
pub(crate) fn power_cuts(arguments: &[String]) -> Outcome {
    let mut words = arguments.to_vec();
    let report = take(&mut words, "--report");
    let end = now() + jobs::minutes(take_number(&mut words, "--minutes")?.unwrap_or(0));
    loop {
        let mut tests = run::xtask("test --show-output _survives_power_cuts");
        // A test that cannot run must not count as one that passed.
        let Ok(output) = run::echoed_output(tests.env("CI", "true")) else {
            jobs::report(report.as_deref(), "tests violations=1")?;
            return Ok(false);
        };
        for line in output.lines().filter_map(|line| line.strip_prefix("tier ")) {
            jobs::report(report.as_deref(), line)?;
        }
        if now() >= end {
            return Ok(true);
        }
    }
}
