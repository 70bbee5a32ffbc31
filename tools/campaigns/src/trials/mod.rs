//! `cargo xtask failover`: repeats the kill of the demo many times, and measures it.
//!
//! ```text
//! trial (what is killed, when) ─▶ witness (who served)  ─┐
//!                              ─▶ writer, verdict        ├─▶ figures ─▶ page ─▶ target/reports/
//! soak (nothing is killed)     ─▶ writer, hogs          ─┘
//! ```
//!
//! Defines what a trial is and what its figures mean; the processes, the writer and the verdict come from the
//! demo. A run that finds a lost write, or two nodes that served at once, ends there and writes no page.

mod figures;
mod hogs;
mod page;
mod soak;
mod trial;

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use clap::{Parser, ValueEnum};
use serde::{Deserialize, Serialize};

use figures::{About, Record};
use testkit::clock::fresh_seed;
use testkit::cluster::Setup;
use testkit::error::{Result, ensure};
use testkit::report::machine;

use crate::outcome::Outcome;
use crate::{best_topology, exit_code, programs_dir, say};

/// How long the pair may take for any step, as a multiple of the goal for a takeover.
const TIMEOUT_FACTOR: u32 = 10;

/// Flags of `cargo xtask failover`.
#[derive(Parser, Clone, Debug)]
#[command(
    name = "cargo xtask failover",
    about = "Kill the Primary and the Secondary under load, again and again; measure and verify"
)]
pub struct TrialArgs {
    /// How often each of the two is killed
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    pub trials: u32,
    /// Kill nothing, but keep all cores and the disk busy for this long, and count false takeovers
    #[arg(long, value_name = "MINUTES", conflicts_with = "trials", value_parser = clap::value_parser!(u32).range(1..))]
    pub soak: Option<u32>,
    /// `[quorum] timing` of the pair
    #[arg(long, value_enum, default_value_t)]
    pub profile: Profile,
    /// Repeat an earlier run with the same blocks, order and moments (default: a new seed)
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Only print the result; do not write target/reports/failover.md
    #[arg(long)]
    pub no_docs: bool,
    /// Keep the directory with configuration, disks, logs and journal
    #[arg(long)]
    pub keep: bool,
}

/// A timing profile.
#[derive(ValueEnum, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// Takeover in less than a second
    #[default]
    Fast,
    /// The default of the configuration
    Default,
    /// For slow links and busy hosts
    Relaxed,
}

/// Runs the trials and writes the report into the directory `reports`; returns the exit code.
#[must_use]
pub fn run(args: &TrialArgs, reports: &Path) -> u8 {
    exit_code("failover trials", || try_run(args, reports))
}

fn try_run(args: &TrialArgs, reports: &Path) -> Result<bool> {
    let seed = args.seed.unwrap_or_else(fresh_seed);
    if !args.no_docs {
        // An hour's figures must not be lost to a file that cannot be read.
        recorded(reports)?;
    }
    let topology = best_topology();
    let about = About {
        profile: args.profile,
        code: machine::code(),
        machine: format!(
            "{}; topology {topology:?}; {} % busy with other things at the start",
            machine::describe(),
            machine::busy_percent(Duration::from_secs(2))
        ),
        seed,
    };
    if args.soak.is_none() {
        machine::go_first();
    }
    let setup = Setup {
        seed,
        keep: args.keep,
        timeout: TIMEOUT_FACTOR * args.profile.goal().takeover,
        timing: args.profile.name(),
        tls: "required",
        topology,
        programs: programs_dir()?,
        ..Setup::default()
    };
    let title = format!("{} · seed {seed}", setup.timing);
    let mut measured = None;
    let outcome = Outcome::of(&setup, |cluster, outcome| {
        say(&format!("{title} · {}", cluster.dir.display()));
        cluster.bring_up()?;
        let record = match args.soak {
            Some(minutes) => Record::Soak(soak::run(cluster, about, minutes)?),
            None => Record::Trials(trial::run(cluster, about, args.trials)?),
        };
        match measured.insert(record) {
            Record::Soak(soak) => ensure(soak.takeovers == 0, "a false takeover")?,
            Record::Trials(run) => outcome.figures.push(format!("{} writes", run.acknowledged)),
        }
        Ok(())
    })?;
    let mut again = format!("failover --profile {} --seed {seed}", setup.timing);
    again += &args
        .soak
        .map_or(format!(" --trials {}", args.trials), |minutes| {
            format!(" --soak {minutes}")
        });
    say(&outcome.report(&title, &again));
    let Some(record) = measured else {
        return Ok(false);
    };
    say(&page::summary(&record));
    if !args.no_docs {
        write_report(reports, record)?;
        say(&format!(
            "written: {}",
            reports.join("failover.md").display()
        ));
    }
    Ok(outcome.found().is_empty())
}

fn recorded(reports: &Path) -> io::Result<Vec<Record>> {
    figures::read(&fs::read_to_string(reports.join("failover.jsonl")).unwrap_or_default())
}

/// Replaces the last record of the same kind and profile, and writes the page and the chart again.
fn write_report(reports: &Path, record: Record) -> io::Result<()> {
    let records = figures::replaced(recorded(reports)?, record);
    fs::create_dir_all(reports)?;
    fs::write(reports.join("failover.jsonl"), figures::text(&records)?)?;
    fs::write(reports.join("failover.md"), page::markdown(&records))?;
    let chart = page::chart(&figures::runs(&records));
    fs::write(reports.join("failover.svg"), chart)
}

#[cfg(test)]
mod tests {
    use super::figures::Run;
    use super::*;
    use test_common::TestDir;

    #[test]
    fn a_run_replaces_only_the_figures_of_its_profile() {
        let dir = TestDir::new("failover-report");
        let reports = dir.join("reports");
        for (profile, takeover_ms) in [
            (Profile::Fast, 701),
            (Profile::Default, 3003),
            (Profile::Fast, 655),
        ] {
            let about = About {
                profile,
                ..About::default()
            };
            let run = Run {
                about,
                takeover_ms: vec![takeover_ms],
                stall_ms: vec![200],
                ..Run::default()
            };
            write_report(&reports, Record::Trials(run)).unwrap();
        }
        let page = fs::read_to_string(reports.join("failover.md")).unwrap();
        assert!(page.contains("| `fast` | 1 | 655 ms |"), "{page}");
        assert!(page.contains("| `default` | 1 | 3003 ms |"), "{page}");
        assert!(!page.contains("701"), "{page}");
    }
}
