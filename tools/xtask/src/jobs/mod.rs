//! Runs a selection of the table of jobs. A tier, a campaign and the release differ only in their rows.
//!
//! | module | job |
//! |---|---|
//! | `table` | every job, with its selections, builds and budget |
//! | `job` | the meaning of a row |
//! | `request` | decides which jobs are due, and which have passed |
//! | `runner` | runs them in their lanes |
//! | `log` | keeps the results of each commit |
//! | `figures` | adds up what the runs of a campaign have counted |

mod figures;
mod job;
mod log;
mod request;
mod runner;
mod table;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::time::Duration;

pub(crate) use self::figures::{Figures, report};
use anyhow::bail;

use self::log::Log;
use self::request::{Mode, Request};
use self::runner::Runner;
use self::table::JOBS;
use crate::synopsis::{take, take_flag, take_number};
use crate::testing::Session;
use crate::{Outcome, Result, plan, run, version};

/// `cargo xtask jobs`
pub(crate) fn jobs(arguments: &[String]) -> Outcome {
    if !plan::is_ci() {
        // A test that cannot run then fails, and all jobs share CI's build.
        return run::passes(run::xtask("jobs").args(arguments).env("CI", "true"));
    }
    let mut names = arguments.to_vec();
    let since = take(&mut names, "--since");
    let path = take(&mut names, "--log").map_or_else(log_path, |path| Ok(path.into()))?;
    let limit = take_number(&mut names, "--minutes")?.map(minutes);
    let is_listing = take_flag(&mut names, "--list");
    if names.is_empty() {
        print!("{}", table::overview());
        return Ok(true);
    }
    let request = Request::new(JOBS, &names, Mode::Resume)?;
    let commit = version::committed();
    if commit.is_none() && !is_listing && request.names_a_selection() {
        bail!(
            "results belong to a commit, and this tree differs from any: commit it first, or name single jobs"
        );
    }
    let history = match commit.is_some() || is_listing {
        true => version::history(&run::root(), since.as_deref().unwrap_or("HEAD"))?,
        false => Vec::new(),
    };
    let log = Log::open(path, commit, &history)?;
    let runner = Runner::new(request, log, Session::default(), limit);
    if !is_listing {
        runner.run()?;
    }
    Ok(runner.finish())
}

/// Runs these jobs or selections, even if they have passed before.
pub(crate) fn repeat(names: &[String], session: Session) -> Outcome {
    let request = Request::new(JOBS, names, Mode::Repeat)?;
    let log = Log::open(log_path()?, version::committed(), &[])?;
    let runner = Runner::new(request, log, session, None);
    runner.run()?;
    Ok(runner.finish())
}

/// The command lines of all jobs that have one.
pub fn commands() -> impl Iterator<Item = &'static str> {
    JOBS.iter().filter_map(|job| job.command())
}

fn log_path() -> Result<PathBuf> {
    Ok(run::reports_dir()?.join("results.jsonl"))
}

pub(crate) fn minutes(count: u32) -> Duration {
    Duration::from_secs(60) * count
}
