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

mod caches;
pub(super) mod checker;
mod figures;
mod plan;
pub(super) mod post_mortem;
#[cfg(test)]
mod tests;
mod trial;
mod vhost_user;

use std::fs;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use clap::Parser;

use figures::Figures;
use plan::Plan;
use testkit::clock::fresh_seed;
use testkit::clock::now;
use testkit::error::TestError;
use testkit::fault_disk;
use testkit::network;
use trial::{Bench, Outcome};

use crate::{exit_code, in_parallel, programs_dir, say};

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

fn try_run(args: &ChaosArgs) -> Result<bool, TestError> {
    let programs = programs_dir()?;
    let first = args.seed.unwrap_or_else(fresh_seed);
    let no_hosts = network::obstacle();
    if let Some(why) = &no_hosts {
        say(&format!(
            "chaos: all nodes are on loopback, since a host for each {why}"
        ));
    }
    let campaign = Campaign {
        args,
        bench: Bench {
            programs: &programs,
            checker: args.checker.as_deref(),
            keep: args.keep,
            own_hosts: no_hosts.is_none(),
            timing: "fast",
            resync_within: RESYNC_WITHIN,
        },
        no_power_cuts: fault_disk::obstacle(),
        no_hosts,
        figures: Mutex::default(),
    };
    let end = args
        .minutes
        .map(|minutes| now() + Duration::from_secs(minutes * 60));
    let seeds = first..=first.saturating_add(args.trials - 1);
    let seeds = seeds.take_while(|_| end.is_none_or(|end| now() < end));
    let jobs = u8::try_from(args.jobs).unwrap_or(u8::MAX);
    let ended = in_parallel(jobs, seeds, |seed| campaign.one(seed));
    let figures = campaign
        .figures
        .into_inner()
        .unwrap_or_else(PoisonError::into_inner);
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

/// What the threads that run trials in parallel share.
struct Campaign<'a> {
    args: &'a ChaosArgs,
    bench: Bench<'a>,
    /// Why hosts cannot lose power here, if they cannot.
    no_power_cuts: Option<String>,
    /// Why they cannot have namespaces.
    no_hosts: Option<String>,
    figures: Mutex<Figures>,
}

impl Campaign<'_> {
    fn one(&self, seed: u64) -> Result<(), TestError> {
        let plan = plan::draw(seed);
        if let Some(why) = self.obstacle(&plan) {
            let mut figures = self.figures.lock().unwrap_or_else(PoisonError::into_inner);
            say(&format!("seed {seed}: {plan}"));
            say(&format!("  skipped: {why}"));
            figures.add("skipped", 1);
            figures.add("count", 0);
            return self.report(&figures);
        }
        let result = trial::run(seed, &plan, self.bench);
        if let Err(failure) = &result
            && matches!(failure.error, TestError::Interrupted)
        {
            return Err(TestError::Interrupted);
        }
        let mut figures = self.figures.lock().unwrap_or_else(PoisonError::into_inner);
        say(&format!("seed {seed}: {plan}"));
        let found = match result {
            Ok((outcome, dir)) => {
                figures.add_outcome(&plan, &outcome, self.bench.own_hosts);
                tell(&outcome);
                outcome.found().map(|what| (what, dir))
            }
            Err(failure) => Some((failure.error.to_string(), failure.dir)),
        };
        figures.add("violations", u64::from(found.is_some()));
        if let Some((what, dir)) = found {
            say(&format!("  FAILED: {what}"));
            say(&format!("  logs, disks and journal: {dir}"));
            say(&format!(
                "  again: cargo xtask chaos --trials 1 --seed {seed}"
            ));
        }
        figures.add("count", 1);
        figures.add_plan(&plan, self.bench.own_hosts);
        self.report(&figures)
    }

    /// Why this machine cannot carry out the plan; `None` if it can.
    fn obstacle(&self, plan: &Plan) -> Option<String> {
        match (&self.no_power_cuts, &self.no_hosts) {
            (Some(why), _) if plan.volatile => Some(format!("to cut the power of hosts {why}")),
            (_, Some(why)) if plan.needs_own_hosts() => Some(format!("to drop packets {why}")),
            _ => None,
        }
    }

    fn report(&self, figures: &Figures) -> Result<(), TestError> {
        match &self.args.report {
            Some(path) => fs::write(path, figures.line())
                .map_err(|error| TestError::io("writing the report", error)),
            None => Ok(()),
        }
    }
}

fn tell(outcome: &Outcome) {
    let verdict = &outcome.verdict;
    say(&format!(
        "  {} writes acknowledged, {} lost, {} given up, {} failovers, {} resyncs hit, {} packets dropped, \
             longest wait afterwards {} ms, replicas {}",
        verdict.acknowledged,
        verdict.lost,
        verdict.given_up,
        outcome.failovers,
        outcome.in_resyncs.len(),
        outcome.dropped_packets,
        outcome.longest_wait.as_millis(),
        if verdict.identical() {
            "equal"
        } else {
            "DIFFER"
        }
    ));
    for mark in &outcome.marks_hit {
        say(&format!("  fail-point: {mark}"));
    }
    for blocks in &outcome.marked_blocks {
        say(&format!(
            "  with both nodes dead {blocks} blocks differed, all of them marked"
        ));
    }
    if outcome.repaired_blocks > 0 {
        let blocks = outcome.repaired_blocks;
        say(&format!(
            "  verify found and mended all {blocks} blocks that differed"
        ));
    }
}
