//! The life of one cluster in any campaign: its namespaces, the judgement of its disks, and what is kept of a failure.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use testkit::clock::now;
use testkit::cluster::{A, ARBITRATOR, B, Cluster, Setup};
use testkit::error::{Result, TestError};
use testkit::network;
use testkit::verdict::{self, Verdict};

use crate::{checker, post_mortem};

/// The result of a run.
#[derive(Default)]
pub(crate) struct Outcome {
    /// What must never happen, however slow the machine is: a lost write, two Primaries, a daemon that ends.
    pub(crate) violations: Vec<String>,
    /// The step at which the story went another way. A machine that stands still for a second can cause that.
    pub(crate) missed: Option<String>,
    /// The time bounds that were not kept.
    pub(crate) late: Vec<String>,
    /// What was counted and measured.
    pub(crate) figures: Vec<String>,
    pub(crate) took: Duration,
    /// The run's directory, if it was kept: that is so unless the run has passed.
    pub(crate) dir: Option<PathBuf>,
}

impl Outcome {
    /// Runs `play` on a new cluster. Clusters that run at the same time need different seeds.
    pub(crate) fn of(
        setup: &Setup,
        play: impl FnOnce(&mut Cluster, &mut Self) -> Result<()> + Send,
    ) -> Result<Self> {
        // The namespaces of the client end with this thread.
        network::in_thread(|| {
            let (begun, mut outcome) = (now(), Self::default());
            let mut cluster = match Cluster::prepare(setup) {
                Ok(cluster) => cluster,
                Err(error) => return outcome.note("the setup", error).map(|()| outcome),
            };
            play(&mut cluster, &mut outcome).or_else(|error| outcome.note("the run", error))?;
            if setup.keep || !outcome.found().is_empty() {
                cluster.keep();
                outcome.dir = Some(cluster.dir.clone());
            }
            outcome.took = now() - begun;
            Ok(outcome)
        })
    }

    /// Kills the nodes. Then both replicas must be equal and have what was acknowledged, no read may have been old, and no
    /// request may have failed. `loss_max` is that of [`verdict::judge_lossy`].
    pub(crate) fn judge(
        &mut self,
        cluster: &mut Cluster,
        run: u64,
        loss_max: Option<u64>,
        checker: Option<&Path>,
    ) -> Result<Verdict> {
        cluster.kill_all(&[A, B, ARBITRATOR]);
        post_mortem::of_end(cluster)?;
        cluster.release_disks()?;
        let (journal, disks) = (cluster.journal(), [A, B].map(|node| cluster.disk(node)));
        let verdict = verdict::judge_lossy(run, &journal, &disks, loss_max)?;
        let (writes, lost) = (verdict.acknowledged, verdict.given_up);
        self.figures
            .insert(0, format!("{writes} writes, {lost} lost as a view said"));
        if !verdict.passed() {
            self.violations.push(format!("{verdict:?}"));
        }
        let history = checker::history(run, &journal, &disks, loss_max)?;
        if let Some(program) = checker {
            self.violations.extend(checker::judge(program, &history)?);
        }
        Ok(verdict)
    }

    /// A line for a run that has passed, and more for one that has not. `cargo xtask` repeats it with the words `again`.
    pub(crate) fn report(&self, title: &str, again: &str) -> String {
        let found = self.found().join("\n  ");
        let word = if found.is_empty() { "ok" } else { "FAILED" };
        let (took, figures) = (self.took.as_secs(), self.figures.join(", "));
        let mut text = format!("{word:<6} {title} ({took} s: {figures})");
        if !found.is_empty() {
            text += &format!("\n  {found}\n  again: cargo xtask {again}");
        }
        if let Some(dir) = &self.dir {
            text += &format!("\n  logs, disks and journal: {}", dir.display());
        }
        text
    }

    /// All that is wrong.
    pub(crate) fn found(&self) -> Vec<&str> {
        let all = self.violations.iter().chain(&self.missed).chain(&self.late);
        all.map(String::as_str).collect()
    }

    /// Removes the run's directory, if it was kept.
    pub(crate) fn discard(self) -> Result<()> {
        Ok(self.dir.map_or(Ok(()), fs::remove_dir_all)?)
    }

    /// Sorts the error that has ended a part of the run. Only Ctrl-C is passed on.
    pub(crate) fn note(&mut self, part: &str, error: TestError) -> Result<()> {
        let words = format!("{part}: {error}");
        match error {
            TestError::Interrupted => return Err(error),
            TestError::Waited { .. } | TestError::Unexpected(_) | TestError::Verb { .. } => {
                self.missed.get_or_insert(words);
            }
            _ => self.violations.push(words),
        }
        Ok(())
    }
}
