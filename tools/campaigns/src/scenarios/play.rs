//! One row from beginning to end: the pair, the story, the heal, and the judgement.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use testkit::clock::now;
use testkit::cluster::{A, ARBITRATOR, B, Cluster, NAMES};
use testkit::error::TestError;
use testkit::network;

use super::expecting::why;
use super::judge::{self, Seen};
use super::setup;
use super::stage::{Bench, Stage};
use super::story::{Row, Step};

/// The result of a row.
#[derive(Default)]
pub(super) struct Outcome {
    /// What must never happen, however slow the machine is: a lost write, two Primaries, a daemon that ends.
    pub(super) violations: Vec<String>,
    /// The step at which the story went another way. A machine that stands still for a second can cause that.
    pub(super) missed: Option<String>,
    /// The time bounds that were not kept.
    pub(super) late: Vec<String>,
    /// What was counted and measured.
    pub(super) figures: Vec<String>,
    pub(super) took: Duration,
    /// The row's directory, if it was kept: that is so unless the row has passed.
    pub(super) dir: Option<PathBuf>,
}

impl Outcome {
    /// All that is wrong.
    pub(super) fn found(&self) -> Vec<&str> {
        let all = self.violations.iter().chain(&self.missed).chain(&self.late);
        all.map(String::as_str).collect()
    }

    /// Removes the row's directory, if it was kept.
    pub(super) fn discard(self) -> Result<(), TestError> {
        let removed = self.dir.map_or(Ok(()), fs::remove_dir_all);
        removed.map_err(|error| TestError::io("removing the directory of a row", error))
    }

    /// Sorts the error that has ended a part of the row. Only Ctrl-C is passed on.
    fn note(&mut self, part: &str, error: TestError) -> Result<(), TestError> {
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

/// Plays a row on new hosts. Rows that run at the same time need different seeds.
pub(super) fn play(row: &Row, seed: u64, bench: Bench<'_>) -> Result<Outcome, TestError> {
    // The namespaces of the client end with this thread.
    network::in_thread(|| {
        let (begun, mut outcome) = (now(), Outcome::default());
        let mut cluster = setup::prepare(row, seed, bench)?;
        match Stage::begin(row, &mut cluster, seed, bench) {
            Ok(stage) => tell_and_judge(stage, seed, &mut outcome)?,
            Err(error) => outcome.note("the start", error)?,
        }
        if bench.keep || !outcome.found().is_empty() {
            cluster.keep();
            outcome.dir = Some(cluster.dir().to_owned());
        }
        outcome.took = now() - begun;
        Ok(outcome)
    })
}

/// A story that went another way is healed and judged all the same.
fn tell_and_judge(mut stage: Stage<'_>, run: u64, outcome: &mut Outcome) -> Result<(), TestError> {
    if let Err((part, error)) = tell(&mut stage) {
        keep_explanations(stage.cluster);
        outcome.note(&part, error)?;
    }
    outcome.late = std::mem::take(&mut stage.late);
    outcome.figures = std::mem::take(&mut stage.figures);
    if let Err(error) = end(stage, run, outcome) {
        // If the story went as it should, no slow machine explains a pair that does not become whole.
        match outcome.missed.is_none() && !matches!(error, TestError::Interrupted) {
            true => outcome.violations.push(format!("the end: {error}")),
            false => outcome.note("the end", error)?,
        }
    }
    Ok(())
}

/// Takes the steps of the row. An error comes with the name of its step.
fn tell(stage: &mut Stage<'_>) -> Result<(), (String, TestError)> {
    let start = |error| ("the start".to_owned(), error);
    stage.take(Step::ServesAll(A, &[A, B])).map_err(start)?;
    // Else a power cut would be allowed to take everything.
    let is_flushed = |stage: &Stage<'_>| stage.writer.progress().flushed > 0;
    stage
        .wait("a write is flushed", is_flushed)
        .map_err(start)?;
    for step in stage.row.from {
        stage.take(*step).map_err(start)?;
    }
    stage.writer.reset_stall();
    for (nr, step) in (1..).zip(stage.row.story) {
        let taken = stage.take(*step);
        taken.map_err(|error| (format!("step {nr}"), error))?;
    }
    Ok(())
}

fn end(mut stage: Stage<'_>, run: u64, outcome: &mut Outcome) -> Result<(), TestError> {
    stage.take(Step::Heal)?;
    stage.take(Step::Whole)?;
    stage.end_witness()?;
    let (row, bench, cluster) = (stage.row, stage.bench, stage.cluster);
    let progress = stage.writer.finish()?;
    let seen = Seen {
        served: stage.served,
        silences: stage.silences,
        given_up: stage.given_up,
    };
    cluster.wait_up_to_date()?;
    cluster.kill_all(&[A, B, ARBITRATOR]);
    if row.needs_relay() {
        let (stall, dropped) = (progress.stall.as_millis(), cluster.dropped_packets()?);
        let figures = format!("longest stall {stall} ms, {dropped} packets dropped");
        outcome.figures.push(figures);
    }
    judge::all(cluster, run, row.loss_max, bench.checker, &seen, outcome)
}

/// Writes what each data node says about itself into the directory, for whoever looks into the failure.
fn keep_explanations(cluster: &Cluster) {
    for node in [A, B] {
        let why = serde_json::to_string_pretty(&why(cluster, node));
        let status = serde_json::to_string_pretty(&cluster.query_status(node));
        let text = why.unwrap_or_default() + &status.unwrap_or_default();
        // The failure is reported without it, too.
        fs::write(cluster.dir().join(format!("{}.why", NAMES[node])), text).ok();
    }
}
