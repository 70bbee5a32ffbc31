use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Barrier;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use test_common::TestDir;

use super::job::Lane::{Alone, Beside, Main};
use super::job::Work::{Build, Check, Command};
use super::job::{Inputs, Job};
use super::log::Run;
use super::table::job;
use super::*;
use crate::report::Verdict::{self, Failed, NotRun, Passed, Skipped, Unfinished};
use crate::synopsis::words;

/// The log at the last commit of `history`.
fn log(dir: &Path, history: &str) -> Log {
    let history = words(history);
    Log::open(dir.join("log"), history.last().cloned(), &history).unwrap()
}

fn record(log: &mut Log, job: &Job, verdict: Verdict, figures: &str) {
    let (took, figures) = (minutes(4), Figures::parse(figures).unwrap());
    log.record(
        job,
        Run {
            verdict,
            took,
            figures,
        },
    )
    .unwrap();
}

fn due(table: &[Job], names: &str, log: &Log) -> String {
    let names = words(names);
    let due = Request::new(table, &names, Mode::Resume).unwrap().due(log);
    Vec::from_iter(due.iter().map(|job| job.name)).join(" ")
}

/// Runs the selection `all` for `commit`, in a tree that is at the commit `head`. Commands are ordinary programs.
fn run_all(dir: &Path, table: &[Job], commit: &str, limit: Option<Duration>) -> Outcome {
    let names = words("all");
    let request = Request::new(table, &names, Mode::Resume)?;
    let mut runner = Runner::new(request, log(dir, commit), Session::default(), limit);
    (runner.dir, runner.program) = (dir.into(), "env".into());
    runner.committed = || Some("head".into());
    runner.run()?;
    Ok(runner.finish())
}

#[test]
fn a_command_passes_only_if_it_succeeds_and_skips_nothing() {
    let dir = TestDir::new("jobs");
    for (line, verdict) in [
        ("false", Failed),
        ("KILLS=10 printenv KILLS", Passed),
        ("echo skipped: no root", Skipped),
    ] {
        let table = [job("from-0.1.0", "all", "", 1, Main, Command(line))];
        // The result of the previous command does not count.
        assert_eq!(log(&dir, "head").result(&table[0]).verdict, NotRun);
        assert_eq!(
            run_all(&dir, &table, "head", None).unwrap(),
            verdict == Passed
        );
        assert_eq!(log(&dir, "head").result(&table[0]).verdict, verdict);
    }
}

#[test]
fn a_changed_tree_or_a_lack_of_time_is_no_pass() {
    let dir = TestDir::new("jobs");
    let table = [job("one", "all", "", 1, Main, Command("true"))];
    assert!(run_all(&dir, &table, "old", None).is_err());
    assert_eq!(log(&dir, "old").result(&table[0]).verdict, Unfinished);
    assert!(!run_all(&dir, &table, "head", Some(Duration::ZERO)).unwrap());
}

#[test]
fn a_failed_build_stops_only_its_jobs_and_the_next_run_has_only_these() {
    let dir = TestDir::new("jobs");
    let table = [
        job(
            "build-bad",
            "",
            "",
            1,
            Main,
            Build(|| anyhow::bail!("no cc")),
        ),
        job("build-good", "", "", 1, Main, Build(|| Ok(true))),
        job("one", "all", "good bad", 1, Main, Command("true")),
        job("two", "all some", "good", 1, Main, Command("true")),
    ];
    assert!(!run_all(&dir, &table, "head", None).unwrap());
    let log = log(&dir, "head");
    assert_eq!(due(&table, "all", &log), "build-bad build-good one");
    assert_eq!(due(&table, "some", &log), "");
}

#[test]
fn two_lanes_overlap_and_a_job_that_runs_alone_follows_both() {
    static BOTH_RUN: Barrier = Barrier::new(2);
    static ENDED: AtomicUsize = AtomicUsize::new(0);
    let meet = || {
        BOTH_RUN.wait();
        Ok(ENDED.fetch_add(1, SeqCst) < 2)
    };
    let is_last = || Ok(ENDED.load(SeqCst) == 2);
    let table = [
        job("beside", "all", "", 1, Beside, Check(meet)),
        job("main", "all", "", 1, Main, Check(meet)),
        job("alone", "all", "", 1, Alone, Check(is_last)),
    ];
    assert!(run_all(&TestDir::new("jobs"), &table, "head", None).unwrap());
}

#[test]
fn the_result_of_the_latest_commit_counts_and_a_named_job_needs_that_of_this_one() {
    let dir = TestDir::new("jobs");
    let table = ["one", "two"].map(|name| job(name, "all", "", 1, Main, Command("true")));
    fs::write(dir.join("log"), "{\"commit\":").unwrap();
    for (commit, row, verdict) in [("b", 1, Failed), ("a", 0, Passed), ("a", 1, Passed)] {
        record(&mut log(&dir, commit), &table[row], verdict, "");
    }
    assert_eq!(due(&table, "all", &log(&dir, "a b c")), "two");
    assert_eq!(due(&table, "one", &log(&dir, "a b c")), "one");
    assert_eq!(due(&table, "all", &log(&dir, "b c")), "one two");
}

#[test]
fn a_campaign_continues_with_the_next_seeds_until_its_budget_is_used() {
    let dir = TestDir::new("jobs");
    let table = [job(
        "sim",
        "all",
        "",
        10,
        Main,
        Command("echo {1+used} {minutes}"),
    )];
    let add = |verdict, figures| record(&mut log(&dir, "head"), &table[0], verdict, figures);
    add(Passed, "seeds base=1 count=3 skipped=2");
    for (limit, printed) in [(None, "6 6\n"), (Some(minutes(2)), "6 2\n")] {
        assert!(!run_all(&dir, &table, "head", limit).unwrap());
        assert_eq!(fs::read_to_string(dir.join("sim.log")).unwrap(), printed);
    }
    add(Failed, "");
    add(Passed, "seeds base=6 count=4");
    add(Passed, "");
    assert_eq!(due(&table, "all", &log(&dir, "head")), "");
    assert_eq!(due(&table, "sim", &log(&dir, "head")), "sim");
    add(Failed, "seeds violations=1");
    add(Passed, "");
    let total = log(&dir, "head").result(&table[0]);
    assert_eq!(total.verdict, Failed);
    assert_eq!(
        total.figures.to_string(),
        "seeds base=1 count=7 skipped=2 violations=1\n"
    );
}

#[test]
fn figures_show_every_kind_of_failure() {
    for (good, bad) in [
        ("violations=0", "violations=1"),
        ("noticed=2", "noticed=1"),
        ("found=2", "found=1"),
    ] {
        let figures = |count| Figures::parse(&format!("a count=2 {count}")).unwrap();
        assert!(!figures(good).show_failure() && figures(bad).show_failure());
    }
    assert!(Figures::parse("seeds count=many").is_err());
}

#[test]
fn names_are_unique_and_builds_are_needed_and_end_before_their_jobs() {
    let names = BTreeSet::from_iter(JOBS.iter().map(|job| job.name));
    assert_eq!(names.len(), JOBS.len());
    for (row, job) in JOBS.iter().enumerate() {
        let name = job.name;
        let is_done = |build: &&Job| job.needs(build) && matches!(build.lane, Main | Alone);
        let builds = JOBS[..row].iter().filter(is_done).count();
        assert_eq!(builds, words(job.builds).len(), "{name}");
        assert!(!JOBS.iter().any(|other| other.is_in(name)), "{name}");
        let is_needed = JOBS.iter().any(|other| other.needs(job));
        assert!(
            is_needed || builds > 0 || !job.selections.is_empty(),
            "{name}"
        );
    }
}

#[test]
fn xtask_accepts_every_command() {
    let file = Path::new("file");
    let inputs = Inputs {
        tree: 1,
        used: 1,
        minutes: 1,
        report: file,
        totals: file,
    };
    for line in commands() {
        let mut words = inputs.expand(line);
        words.retain(|word| !word.contains('='));
        let (verb, len) = crate::cli::find(&words).unwrap();
        let request = crate::synopsis::parse(verb.synopsis, &words[len..]);
        assert!(
            matches!(request, crate::synopsis::Request::Run(_)),
            "{line}"
        );
        assert!(!words.concat().contains('{'), "{line}");
    }
}

#[test]
fn every_planted_bug_of_the_verbs_and_every_debian_release_has_a_job() {
    let bugs = crate::verbs::BUGS
        .iter()
        .map(|bug| format!("--plant {}", bug.name));
    let suites = crate::debian::SUITES.map(|suite| format!("conditions --suite {suite}"));
    for words in bugs.chain(suites) {
        assert!(commands().any(|line| line.contains(&words)), "{words}");
    }
}

#[test]
fn gate_and_soak_divide_the_release_and_the_gate_fits_its_time() {
    for job in JOBS {
        let count = |names| words(names).iter().filter(|name| job.is_in(name)).count();
        let groups = count("simulation clusters machines");
        assert_eq!(count("gate soak"), groups, "{}", job.name);
    }
    let gate = JOBS.iter().filter(|job| job.is_in("gate"));
    assert!(gate.map(|job| job.budget_minutes).sum::<u32>() <= 150);
}
