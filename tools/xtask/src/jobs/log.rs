//! The results of all jobs, one line of JSON for each start and each end. Lines are only appended, so several runs may
//! share the file.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};

use super::figures::Figures;
use super::job::Job;
use crate::report::Verdict;
use crate::{Result, files, run};

/// The result of one run of a job, or the total of a campaign's runs.
#[derive(Clone, Debug, Default)]
pub(super) struct Run {
    pub(super) verdict: Verdict,
    pub(super) took: Duration,
    pub(super) figures: Figures,
}

struct Entry {
    commit: Option<String>,
    job: String,
    /// With its placeholders. A result does not count once the table has another command.
    command: Option<String>,
    run: Run,
}

impl Entry {
    fn parse(line: &str) -> Option<Self> {
        let entry: Value = serde_json::from_str(line).ok()?;
        let text = |key: &str| entry[key].as_str().map(str::to_owned);
        Some(Self {
            commit: text("commit"),
            job: text("job")?,
            command: text("command"),
            run: Run {
                verdict: Verdict::parse(&text("verdict")?)?,
                took: Duration::try_from_secs_f64(entry["seconds"].as_f64()?).ok()?,
                figures: Figures::parse(&text("figures")?).ok()?,
            },
        })
    }
}

pub(super) struct Log {
    path: PathBuf,
    /// The commit that is tested. Without one, results stay in memory.
    pub(super) commit: Option<String>,
    /// Those of the oldest commit come first.
    entries: Vec<Entry>,
}

impl Log {
    /// Reads the results of the commits in `history`, which begins with the oldest.
    pub(super) fn open(path: PathBuf, commit: Option<String>, history: &[String]) -> Result<Self> {
        let mut entries = Vec::new();
        if !history.is_empty() && path.exists() {
            let text = files::text(&path)?;
            // A crash may leave half a line. Its job then counts as unfinished.
            entries.extend(text.lines().filter_map(Entry::parse));
        }
        let place = |entry: &Entry| {
            history
                .iter()
                .position(|commit| Some(commit) == entry.commit.as_ref())
        };
        entries.retain(|entry| place(entry).is_some());
        entries.sort_by_key(place);
        Ok(Self {
            path,
            commit,
            entries,
        })
    }

    pub(super) fn record(&mut self, job: &Job, run: Run) -> Result<()> {
        if let Some(commit) = &self.commit {
            let line = json!({
                "commit": commit,
                "job": job.name,
                "command": job.command(),
                "verdict": run.verdict.word(),
                "seconds": run.took.as_secs_f64(),
                "figures": run.figures.to_string(),
            });
            // A crash may have left the previous line without its end.
            run::append_line(&self.path, &format!("\n{line}"))?;
        }
        self.entries.push(Entry {
            commit: self.commit.clone(),
            job: job.name.to_owned(),
            command: job.command().map(str::to_owned),
            run,
        });
        Ok(())
    }

    fn entries_of(&self, job: &Job) -> impl Iterator<Item = &Entry> {
        let entries = self.entries.iter();
        entries.filter(|entry| entry.job == job.name && entry.command.as_deref() == job.command())
    }

    /// The latest commit at which the job has started.
    pub(super) fn commit_of(&self, job: &Job) -> Option<String> {
        self.entries_of(job).last()?.commit.clone()
    }

    /// The job's result at that commit. A campaign that has failed stays so, because its later runs have other seeds. A run
    /// without figures, such as one that did not build, has used no seeds.
    pub(super) fn result(&self, job: &Job) -> Run {
        let (commit, mut total) = (self.commit_of(job), Run::default());
        let mut has_found_fault = false;
        for Entry { run, .. } in self.entries_of(job).filter(|entry| entry.commit == commit) {
            if !job.is_campaign() {
                total = Run::default();
            }
            if !has_found_fault {
                total.verdict = run.verdict;
            }
            has_found_fault |=
                job.is_campaign() && run.verdict == Verdict::Failed && !run.figures.is_empty();
            total.took += run.took;
            total.figures.add(&run.figures);
        }
        total
    }
}
