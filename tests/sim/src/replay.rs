//! Runs one plan again and prints it, its events and what broke.

use std::{fs, io};

use crate::flags::Flags;
use crate::plan::Plan;
use crate::run::run_plan;
use crate::shrink::shrink;

/// Options of a replay.
#[derive(Clone, Copy, Debug, Default)]
pub struct How {
    /// Print the last events, too.
    pub verbose: bool,
    /// Shrink the plan to the smallest that breaks the same promise.
    pub shrink: bool,
    /// Write the shrunk plan to a file, too.
    pub keep: bool,
    /// Run it a second time, which must go the same way.
    pub twice: bool,
}

impl How {
    /// Takes its options from a command line.
    pub fn take(flags: &mut Flags) -> Self {
        Self {
            verbose: flags.has("-v"),
            shrink: flags.has("--shrink"),
            keep: false,
            twice: flags.has("--twice"),
        }
    }
}

/// Where shrunk plans are written, from the top of the tree.
const PLANS: &str = "target/plans";

/// Runs the plan and prints all of it; returns whether every promise held.
#[must_use]
pub fn replay(mut plan: Plan, how: &How) -> bool {
    let seed = plan.seed;
    if how.shrink {
        let (small, runs) = shrink(&plan);
        println!(
            "shrunk in {runs} runs to {} faults and {} requests",
            small.faults.len(),
            small.ops.len()
        );
        plan = small;
    }
    println!("seed {seed}: {:?}", plan.options);
    for (nr, fault) in plan.faults.iter().enumerate() {
        println!("  fault {nr}: {fault:?}");
    }
    let outcome = run_plan(&plan, how.verbose);
    print!("{}", outcome.trace);
    println!("{:?}", outcome.figures);
    println!("trace hash {:016x}", outcome.hash);
    if how.twice {
        let again = run_plan(&plan, false);
        if again.hash != outcome.hash {
            println!("FAILED: the second run's hash is {:016x}", again.hash);
            return false;
        }
    }
    if how.shrink && how.keep {
        match keep(&plan) {
            Ok(path) => println!("replay: cargo xtask sim --plan {path} -v"),
            Err(error) => println!("the plan was not written to {PLANS}: {error}"),
        }
    }
    match &outcome.violation {
        None => println!("OK: the plan of seed {seed} holds every promise"),
        Some(violation) => println!("FAILED: the plan of seed {seed}: {violation}"),
    }
    outcome.violation.is_none()
}

/// Writes the plan to a file, and returns its path.
fn keep(plan: &Plan) -> io::Result<String> {
    let path = format!("{PLANS}/{}.toml", plan.seed);
    fs::create_dir_all(PLANS)?;
    fs::write(&path, plan.to_text())?;
    Ok(path)
}
