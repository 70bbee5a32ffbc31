//! Commands of earlier releases that are now a selection of jobs or tests.

use anyhow::bail;

use crate::synopsis::{take, words};
use crate::testing::Session;
use crate::{Outcome, fuzz, jobs, run, testing};

/// All tiers, in which a test that cannot run counts as a failure.
pub(crate) fn ci(_arguments: &[String]) -> Outcome {
    let run_tier = |line| run::passes(run::xtask(line).env("CI", "true"));
    Ok(run_tier("test")? & run_tier("test --slow")? & run_tier("test --long")?)
}

pub(crate) fn pure(_arguments: &[String]) -> Outcome {
    testing::test(&words("engine::tests:: controller::"))
}

pub(crate) fn release(arguments: &[String]) -> Outcome {
    let mut names = arguments.to_vec();
    take(&mut names, "--since");
    match names.iter().all(|name| name == "--list") {
        true => jobs::jobs(&[&words("gate soak"), arguments].concat()),
        false => jobs::jobs(arguments),
    }
}

pub(crate) fn build(sets: &[String]) -> Outcome {
    if sets.is_empty() {
        bail!("name the programs to build; `--help` lists them");
    }
    let names = Vec::from_iter(sets.iter().map(|set| format!("build-{set}")));
    jobs::repeat(&names, Session::default())
}

/// Gives each kind the same time.
pub(crate) fn evidence(arguments: &[String]) -> Outcome {
    let mut kinds = arguments.to_vec();
    let minutes = take(&mut kinds, "--minutes").unwrap_or("3".into());
    let timed = vec!["--minutes".to_owned(), minutes];
    let log = take(&mut kinds, "--parts").map_or_else(Vec::new, |path| vec!["--log".into(), path]);
    let targets = Vec::from_iter(std::iter::from_fn(|| take(&mut kinds, "--target")));
    let run_job = |name: &str, limit: &[String]| jobs::jobs(&[&words(name), limit, &log].concat());
    if kinds.is_empty() {
        return run_job("campaigns explore meet zoo --list", &[]).map(|_| true);
    }
    kinds.iter().try_fold(true, |have_passed, kind| {
        let outcome = match kind.as_str() {
            "corpora" => fuzz::fuzz(&words("--keep-corpora")),
            "fuzz" if !targets.is_empty() => fuzz::fuzz(&[&targets[..], &timed].concat()),
            "explore" | "meet" | "zoo" => run_job(kind, &[]),
            "tiers" => run_job("campaign-power-cuts", &timed),
            _ => run_job(&format!("campaign-{kind}"), &timed),
        };
        Ok(outcome? && have_passed)
    })
}
