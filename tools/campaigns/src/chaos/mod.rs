//! `cargo xtask chaos`: real processes under load, with random faults.
//!
//! ```text
//! seed ─▶ plan (which faults, when) ─▶ trial (a pair, a writer, the faults, then repair) ─▶ post-mortem, verdict, checker
//! ```
//!
//! This module decides what fails and when; the processes, the relay that is cut, the writer and the verdict come
//! from the demo. Each trial begins with new disks, so that its seed alone repeats it. Several trials run in
//! parallel, since most of a trial is waiting.
//!
//! As root, each trial has network namespaces of its own, in which nft drops packets. Else the nodes are on loopback,
//! where the relay makes the cuts.
//!
//! In every fourth trial hosts lose power. Where the machine cannot do that, or cannot drop packets for a seed that
//! needs it, the seed is skipped, and counted as that: else it would say that something was tried which was not.

mod bad_disk;
mod caches;
mod figures;
mod plan;
#[cfg(test)]
mod tests;
mod trial;
mod vhost_user;

use std::fs;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use clap::Parser;
use testkit::clock::{fresh_seed, now};
use testkit::cluster::{Setup, Topology};
use testkit::error::Result;
use testkit::fault_disk;
use testkit::parallel::lock;

use crate::{best_topology, exit_code, in_parallel, programs_dir, say};
use figures::Figures;
use trial::Bench;

/// How long to wait for a resync that a fault should hit: there may be nothing to resync.
const RESYNC_WITHIN: Duration = Duration::from_millis(1500);

/// Flags of `cargo xtask chaos`.
#[derive(Parser, Clone, Debug)]
#[command(
    name = "cargo xtask chaos",
    about = "Kill and stop real nodes, cut power and links at random under load; then compare journal and disks"
)]
pub struct ChaosArgs {
    /// How many trials
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
    pub trials: u64,
    /// Seed of the first trial; each later one adds 1 (default: a new seed)
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Start no new trial after this many minutes
    #[arg(long, value_name = "N")]
    pub minutes: Option<u64>,
    /// How many trials run at the same time
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=64))]
    pub jobs: u64,
    /// Write the figures into this file, for programs; it is complete after each trial
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Also have each journal judged by `PROGRAM --journal FILE`; `cargo xtask chaos` names the simulator
    #[arg(long, value_name = "PROGRAM")]
    pub checker: Option<PathBuf>,
    /// Keep the directory of each trial: configuration, disks, logs and journal
    #[arg(long)]
    pub keep: bool,
}

/// Runs the trials, and returns the exit code.
#[must_use]
pub fn run(args: &ChaosArgs) -> u8 {
    exit_code("chaos", || try_run(args))
}

fn try_run(args: &ChaosArgs) -> Result<bool> {
    let first = args.seed.unwrap_or_else(fresh_seed);
    let setup = Setup {
        programs: programs_dir()?,
        keep: args.keep,
        topology: best_topology(),
        ..Setup::default()
    };
    let bench = Bench {
        setup: &setup,
        checker: args.checker.as_deref(),
        resync_within: RESYNC_WITHIN,
    };
    let end = args
        .minutes
        .map(|minutes| now() + Duration::from_secs(minutes * 60));
    let seeds = first..=first.saturating_add(args.trials - 1);
    let seeds = seeds.take_while(|_| end.is_none_or(|end| now() < end));
    let jobs = u8::try_from(args.jobs).unwrap_or(u8::MAX);
    let total = Mutex::new(Figures::default());
    let ended = in_parallel(jobs, seeds, |seed| {
        let figures = run_seed(seed, bench)?;
        let mut total = lock(&total);
        total.merge(figures);
        let mut report = args.report.iter();
        Ok(report.try_for_each(|path| fs::write(path, total.line()))?)
    });
    let figures = lock(&total);
    say(&format!("chaos: {}", figures.line().trim_end()));
    ended?;
    let failed = figures.of("violations");
    let passed = figures.of("count") - failed;
    let skipped = figures.of("skipped");
    // If every seed was skipped, nothing is proved.
    let is_good = failed == 0 && (passed > 0 || skipped == 0);
    let verdict = if is_good { "OK" } else { "FAILED" };
    let skipped = match skipped {
        0 => String::new(),
        count => format!(", {count} skipped"),
    };
    say(&format!(
        "{verdict}: {passed} passed, {failed} failed{skipped}"
    ));
    Ok(is_good)
}

/// Runs the trial of a seed if this machine can, and prints its result.
fn run_seed(seed: u64, bench: Bench<'_>) -> Result<Figures> {
    let (plan, mut figures) = (plan::draw(seed), Figures::default());
    let own_hosts = bench.setup.topology == Topology::Hosts;
    let obstacle = match plan.needs_own_hosts() && !own_hosts {
        true => Some("needs a host for each node".to_owned()),
        false => fault_disk::obstacle().filter(|_| plan.volatile),
    };
    let title = format!("seed {seed}: {plan}");
    figures.add("count", obstacle.is_none().into());
    if let Some(why) = obstacle {
        say(&format!("{title}\n  skipped: it {why}"));
        figures.add("skipped", 1);
        return Ok(figures);
    }
    let outcome = trial::run(seed, &plan, bench, &mut figures)?;
    let report = outcome.report(&title, &format!("chaos --trials 1 --seed {seed}"));
    say(&format!("{report}\n  {}", figures.line().trim_end()));
    figures.add("violations", (!outcome.found().is_empty()).into());
    figures.add_plan(&plan, own_hosts);
    Ok(figures)
}
