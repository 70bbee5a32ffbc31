//! Runs the due jobs in their lanes, records each result, and prints the summary.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::bail;

use super::figures::Figures;
use super::job::{Inputs, Job, Lane, Work};
use super::log::{Log, Run};
use super::request::{Mode, Request};
use crate::report::{Kind, Report, Verdict, now};
use crate::run::{join, lock};
use crate::testing::Session;
use crate::{Result, at, files, run, version};

/// How much of a failed command's output the summary repeats.
const FAILURE_LINES_MAX: usize = 20;

pub(super) struct Runner<'a> {
    request: Request<'a>,
    due: Vec<&'a Job>,
    log: Mutex<Log>,
    session: Mutex<Session>,
    report: Report,
    /// No job starts after it.
    deadline: Option<Instant>,
    /// Holds the output of commands.
    pub(super) dir: PathBuf,
    /// Runs the commands. Tests replace it, and the two fields around it.
    pub(super) program: PathBuf,
    pub(super) committed: fn() -> Option<String>,
}

impl<'a> Runner<'a> {
    pub(super) fn new(
        request: Request<'a>,
        log: Log,
        session: Session,
        limit: Option<Duration>,
    ) -> Self {
        let commit = log.commit.as_deref().unwrap_or("uncommitted");
        Self {
            due: request.due(&log),
            dir: run::target_dir().join("reports/jobs").join(commit),
            request,
            log: Mutex::new(log),
            session: Mutex::new(session),
            report: Report::start(),
            deadline: limit.map(|limit| now() + limit),
            program: run::own_program(),
            committed: version::committed,
        }
    }

    pub(super) fn run(&self) -> Result<()> {
        thread::scope(|scope| {
            let mut background = Vec::new();
            for chain in self.due.chunk_by(|job, next| job.lane == next.lane) {
                let run_chain = move || chain.iter().try_for_each(|job| self.run_job(job));
                match chain[0].lane {
                    Lane::Main => run_chain()?,
                    Lane::Beside | Lane::Idle => background.push(scope.spawn(run_chain)),
                    Lane::Alone => {
                        background.drain(..).try_for_each(join)?;
                        run_chain()?;
                    }
                }
            }
            background.into_iter().try_for_each(join)
        })
    }

    fn run_job(&self, job: &Job) -> Result<()> {
        let is_built = |build| lock(&self.log).result(build).verdict == Verdict::Passed;
        let mut builds = self.request.table.iter().filter(|build| job.needs(build));
        let (begun, mut run) = (now(), Run::default());
        if !builds.all(is_built) || self.deadline.is_some_and(|deadline| begun >= deadline) {
            return Ok(());
        }
        // Otherwise an earlier result would stand for a run that hangs.
        run.verdict = Verdict::Unfinished;
        lock(&self.log).record(job, run.clone())?;
        if job.command().is_none() {
            println!("\n== {}", job.name);
        }
        let verdict = match job.work {
            Work::Command(line) => self.run_command(job, line, &mut run.figures),
            Work::Check(work) | Work::Build(work) => work().map(Verdict::of),
            Work::BuildTests(work) | Work::Tests(work) => {
                let mut session = lock(&self.session);
                let skipped_before = session.output.skipped.len();
                let verdict = work(&mut session).map(Verdict::of);
                let has_skipped = session.output.skipped.len() > skipped_before;
                verdict.map(|verdict| match verdict {
                    Verdict::Passed if has_skipped => Verdict::Skipped,
                    other => other,
                })
            }
        };
        run.took = begun.elapsed();
        run.verdict = verdict.unwrap_or_else(|error| {
            eprintln!("xtask: {}: {error:#}", job.name);
            Verdict::Failed
        });
        let mut log = lock(&self.log);
        if log.commit.is_some() && log.commit != (self.committed)() {
            match self.request.mode {
                Mode::Repeat => log.commit = None,
                Mode::Resume => bail!("the tree has changed during {}", job.name),
            }
        }
        if self.request.mode == Mode::Resume {
            println!(
                "  {}: {} after {:.0?}",
                job.name,
                run.verdict.word(),
                run.took
            );
        }
        log.record(job, run)
    }

    fn run_command(&self, job: &Job, line: &str, figures: &mut Figures) -> Result<Verdict> {
        let [output, report, totals] = ["log", "figures", "totals"]
            .map(|ending| self.dir.join(format!("{}.{ending}", job.name)));
        let so_far = lock(&self.log).result(job);
        let left = self.deadline.map(|deadline| deadline - now());
        let inputs = Inputs {
            tree: run::tree_number(),
            used: so_far.figures.seeds_used(),
            minutes: self.request.minutes_for(job, so_far.took, left),
            report: &report,
            totals: &totals,
        };
        let words = inputs.expand(line);
        files::write(&report, "")?;
        files::write(&totals, so_far.figures.to_string())?;
        if self.request.mode == Mode::Resume {
            println!("{}: {} > {}", job.name, words.join(" "), output.display());
        }
        let file = files::create(&output)?;
        let mut command = self.command(job.lane, &words);
        command.stdout(file.try_clone().map_err(at(&output))?);
        let has_passed = run::passes(command.stderr(file))?;
        let printed = files::text(&output)?;
        if self.request.mode == Mode::Repeat {
            println!("\n== {}\n{}", job.name, printed.trim_end());
        }
        *figures = Figures::parse(&files::text(&report)?)?;
        let skips = |line: &str| line.trim_start().starts_with("skipped: ");
        Ok(match Verdict::of(has_passed && !figures.show_failure()) {
            Verdict::Passed if printed.lines().any(skips) => Verdict::Skipped,
            verdict => verdict,
        })
    }

    fn command(&self, lane: Lane, words: &[String]) -> Command {
        let variables = words.iter().take_while(|word| word.contains('=')).count();
        let mut command = Command::new("env");
        command.args(&words[..variables]).stdin(Stdio::null());
        // That variable would name the programs of another commit.
        command.env_remove("TWINBLK_TEST_PROGRAMS");
        if lane == Lane::Idle {
            command.args(["chrt", "--idle", "0"]);
        }
        command.arg(&self.program).args(&words[variables..]);
        command
    }

    /// Prints the summary, and returns whether all selected jobs have passed.
    pub(super) fn finish(mut self) -> bool {
        let (log, mut session) = (lock(&self.log), lock(&self.session));
        let is_shown =
            |job: &&Job| self.request.selects(job) || self.due.iter().any(|due| due.needs(job));
        for job in self.request.table.iter().filter(is_shown) {
            let Run { took, figures, .. } = log.result(job);
            let kind = match job.work {
                Work::Command(_) | Work::Check(_) => Kind::Check,
                Work::Build(_) | Work::BuildTests(_) => Kind::Build,
                Work::Tests(_) => Kind::Tests,
            };
            let commit = log.commit_of(job).unwrap_or_default();
            let note = match self.request.mode {
                Mode::Repeat => String::new(),
                Mode::Resume => format!(
                    " of {:>4} s  {commit:<12}  {}",
                    60 * job.budget_minutes,
                    job.command().unwrap_or_default()
                ),
            };
            let verdict = self.request.verdict(job, &log);
            self.report.add(job.name, kind, verdict, took, note);
            // A long log is often read only from its end.
            let output = self.dir.join(format!("{}.log", job.name));
            let output = files::text(output)
                .ok()
                .filter(|_| verdict == Verdict::Failed);
            let lines = Vec::from_iter(output.iter().flat_map(|text| text.lines()));
            let last = &lines[lines.len().saturating_sub(FAILURE_LINES_MAX)..];
            for line in figures.to_string().lines().chain(last.iter().copied()) {
                self.report.remark(format!("{}: {line}", job.name));
            }
        }
        self.report.finish(std::mem::take(&mut session.output))
    }
}
