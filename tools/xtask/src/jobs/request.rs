//! Which jobs a command line asks for, and which of them are due after the results so far. Pure.

use std::time::Duration;

use anyhow::bail;

use super::job::Job;
use super::log::Log;
use super::minutes;
use crate::Result;
use crate::report::Verdict;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// For a tier: the output of commands is printed, and they may skip what this machine cannot run.
    Repeat,
    /// For runs of hours: a command has to skip nothing, and the tree has to stay unchanged.
    Resume,
}

pub(super) struct Request<'a> {
    pub(super) table: &'a [Job],
    /// Of jobs and selections.
    names: &'a [String],
    pub(super) mode: Mode,
}

impl<'a> Request<'a> {
    pub(super) fn new(table: &'a [Job], names: &'a [String], mode: Mode) -> Result<Self> {
        let is_known = |name: &str| table.iter().any(|job| job.name == name || job.is_in(name));
        match names.iter().find(|name| !is_known(name)) {
            Some(name) => bail!("no job or selection `{name}`; `cargo xtask jobs` lists them"),
            None => Ok(Self { table, names, mode }),
        }
    }

    fn names(&self, job: &Job) -> bool {
        self.names.iter().any(|name| name == job.name)
    }

    pub(super) fn selects(&self, job: &Job) -> bool {
        self.names(job) || self.names.iter().any(|name| job.is_in(name))
    }

    pub(super) fn names_a_selection(&self) -> bool {
        self.table
            .iter()
            .any(|job| self.selects(job) && !self.names(job))
    }

    /// A campaign of a selection is unfinished until it has used its budget.
    pub(super) fn verdict(&self, job: &Job, log: &Log) -> Verdict {
        let result = log.result(job);
        let is_short = job.is_campaign() && result.took < minutes(job.budget_minutes);
        match result.verdict {
            Verdict::Passed if is_short && !self.names(job) => Verdict::Unfinished,
            Verdict::Skipped if self.mode == Mode::Repeat => Verdict::Passed,
            verdict => verdict,
        }
    }

    fn is_due(&self, job: &Job, log: &Log) -> bool {
        // Naming a job asks for its result at this commit, or for another run of a campaign.
        let is_stale = self.names(job) && (job.is_campaign() || log.commit_of(job) != log.commit);
        let has_passed = job.command().is_some() && self.verdict(job, log) == Verdict::Passed;
        self.selects(job) && (is_stale || !has_passed)
    }

    /// The jobs to run, with their builds, in the order of the table.
    pub(super) fn due(&self, log: &Log) -> Vec<&'a Job> {
        let due = Vec::from_iter(self.table.iter().filter(|job| self.is_due(job, log)));
        let is_wanted = |row: &&Job| due.iter().any(|job| job.name == row.name || job.needs(row));
        self.table.iter().filter(is_wanted).collect()
    }

    /// The minutes for the next run of a campaign that has `spent` some time, if the whole run has some `left`.
    pub(super) fn minutes_for(&self, job: &Job, spent: Duration, left: Option<Duration>) -> u64 {
        let budget = minutes(job.budget_minutes);
        let time = match self.names(job) {
            true => left.unwrap_or(budget),
            false => left.unwrap_or(budget).min(budget.saturating_sub(spent)),
        };
        time.as_secs().div_ceil(60).max(1)
    }
}
