//! `cargo xtask test` and `tidy`: the steps of each tier, cheapest first.
//!
//! | module | job |
//! |---|---|
//! | `programs` | asks cargo for the test programs, and builds them |
//! | `scan` | finds their tests in the source |
//! | `tiers` | assigns each test to a tier |
//! | `suite` | selects tests by tier or by name |
//! | `harness` | runs one test program |
//! | `lanes` | runs two of them at a time |
//! | `session` | builds and runs a selection |
//! | `proofs` | the explorer, the simulator and clippy, which run beside the slow tier |
//! | `feature_set` | checks that all builds get the same features |

mod feature_set;
mod harness;
mod lanes;
mod programs;
mod proofs;
mod scan;
mod session;
mod suite;
mod tiers;

use std::process::Command;

use self::session::{Group, Session, build_exactly, build_packages};
use self::suite::{Selection, Suite};
use self::tiers::Tier;
use crate::plan::{self, is_ci};
use crate::share::Share;
use crate::synopsis::words;
use crate::{Outcome, beside, cockpit, deb, deny, run, shellcheck, targets};

pub(crate) use self::proofs::FRESH_FROM;

/// The package that checks the rules of the tree.
const ARCHITECTURE: &str = "architecture";

/// What the names of the tests of the engine and of the controller contain.
const PURE: &str = "engine::tests:: controller::";

pub(crate) fn test(arguments: &[String]) -> Outcome {
    let (flags, filters): (Vec<_>, Vec<_>) =
        (arguments.iter().cloned()).partition(|word| word.starts_with('-'));
    let tier = flags.iter().find(|it| *it == "--slow" || *it == "--long");
    match (filters.is_empty(), tier.map(String::as_str)) {
        (false, None) => matching(&filters, flags),
        (false, Some(tier)) => Err(format!(
            "a filter selects tests of all tiers: leave out {tier}"
        ).into()),
        (true, _) if flags.len() > usize::from(tier.is_some()) => Err("give only --slow or only --long, or name the tests that these options are for: cargo xtask test FILTER".into()),
        (true, None) => fast_tier(),
        (true, Some("--slow")) => slow_tier(),
        (true, Some(_)) => long_tier(),
    }
}

pub(crate) fn pure(_arguments: &[String]) -> Outcome {
    matching(&words(PURE), Vec::new())
}

/// All tiers, in which a test that cannot run counts as a failure.
pub(crate) fn ci(_arguments: &[String]) -> Outcome {
    let run_tier = |line| run::passes(xtask(line).env("CI", "true"));
    Ok(run_tier("test")? & run_tier("test --slow")? & run_tier("test --long")?)
}

/// Runs a verb in a child process, which can have another environment.
pub(crate) fn xtask(line: &str) -> Command {
    let mut command = Command::new(run::own_program());
    command.args(words(line));
    command
}

pub(crate) fn tidy(_arguments: &[String]) -> Outcome {
    let suite = Suite::read()?;
    let mut session = Session::new(&suite, Selection::Tier(Tier::Fast))?;
    check_tree(&mut session);
    session.finish()
}

/// The checks that compile none of the product.
fn check_tree(session: &mut Session<'_>) {
    session.report.check("tiers", || {
        let faults = session.suite.tier_faults();
        faults.iter().for_each(|fault| println!("{fault}"));
        Ok(faults.is_empty())
    });
    session.report.check("feature set", feature_set::check);
    let mut programs = session.suite.all_programs();
    programs.retain(|program| program.package == ARCHITECTURE);
    session.build("build rules", build_exactly(&programs, &[]));
    session.run("architecture", Group::Other);
    session.report.check("format", || {
        run::passes(&mut run::cargo("fmt --all --check"))
    });
}

fn matching(filters: &[String], flags: Vec<String>) -> Outcome {
    let (suite, selection) = (Suite::read()?, Selection::Matching(filters));
    let programs = suite.programs(selection);
    if programs.is_empty() {
        return Err(format!(
            "no test has `{}` in its name; names look like daemon::operations::gate::tests::NAME",
            filters.join("` or `")
        )
        .into());
    }
    let mut session = Session::new(&suite, selection)?;
    session.harness.flags = flags;
    let started = suite.started_packages(selection);
    let mut builds = build_exactly(&programs, &started);
    builds.extend(
        suite
            .needs_optimised_daemon(selection)
            .then(targets::build_optimised_daemon),
    );
    if session.build("build", builds) {
        session.run("unit", Group::Other);
        session.run("process", Group::Process);
    }
    session.finish()
}

fn fast_tier() -> Outcome {
    let (suite, selection) = (Suite::read()?, Selection::Tier(Tier::Fast));
    let mut session = Session::new(&suite, selection)?;
    check_tree(&mut session);
    let mut programs = suite.programs(selection);
    programs.retain(|program| program.package != ARCHITECTURE);
    if session.build("build", vec![build_packages(&programs)]) {
        session.run("unit", Group::Other);
        session.run("process", Group::Process);
    }
    session.report.remark(format!(
        "left to `cargo xtask test --slow`: {} tests, the explorer, the simulator, the console, the linters and the packages",
        suite.count(Selection::Tier(Tier::Slow))
    ));
    session.finish()
}

fn slow_tier() -> Outcome {
    let suite = Suite::read()?;
    let mut session = Session::new(&suite, Selection::Tier(Tier::Slow))?;
    // All of them, so that each program's own list of tests is compared with the scan.
    let programs = suite.all_programs();
    // Begins while packages are downloaded. The step `build` repeats it, and says what is wrong.
    let mut early = build_packages(&programs);
    let early = std::thread::spawn(move || run::output(&mut early));
    // Already now: neither the installation nor the build of a large crate uses both cores.
    let proofs = beside::start(proofs::steps());
    session.report.check("packages", || {
        // If packages are missing, tests are skipped; only CI insists on all of them.
        Ok(plan::packages(&[])? || !is_ci())
    });
    session.report.check("deny", deny::check);
    session.report.check("shellcheck", shellcheck::check);
    session
        .report
        .build("early build", || Ok(early.join().is_ok()));
    let is_built = session.build("build", vec![build_packages(&programs)]);
    let mut share = Share::new();
    let proof_times = ("TWINBLK_TEST_PROOF_TIMES", share.tests.clone().into());
    session.harness.variables.push(proof_times);
    if is_built {
        let debug = ["--debug".to_owned()];
        session.report.check("packages made", || deb::deb(&debug));
        // First, since they leave much of the processors' time to what runs beside them.
        session.run("process", Group::Process);
        session.report.check("browser", cockpit::browser_tests);
    }
    // Not earlier: it builds the page anew.
    let console = beside::start(vec![("console", words("console --no-browser"))]);
    session.run("other", Group::Other);
    for ended in proofs {
        share.note(&ended);
        session.report.beside(ended);
    }
    console
        .iter()
        .for_each(|ended| session.report.beside(ended));
    session.report.remark(share.line());
    session.report.remark(format!(
        "left to `cargo xtask test`: {} tests and the formatting; to `--long`: most of its {} tests",
        suite.count(Selection::Tier(Tier::Fast)),
        suite.count(Selection::Tier(Tier::Long))
    ));
    session.finish()
}

/// Builds the test programs of all tiers, and the programs that they start.
pub(crate) fn build_all() -> Outcome {
    let suite = Suite::read()?;
    Ok(run::passes(&mut build_packages(&suite.all_programs()))?
        && run::passes(&mut targets::build_optimised_daemon())?)
}

fn long_tier() -> Outcome {
    let (suite, selection) = (Suite::read()?, Selection::Tier(Tier::Long));
    let mut session = Session::new(&suite, selection)?;
    let has_packages = || Ok(plan::packages(&[])? || !is_ci());
    session.report.check("packages", has_packages);
    let started = suite.started_packages(selection);
    let mut builds = build_exactly(&suite.programs(selection), &started);
    // Last, so that it is the daemon that stays in `target/debug`.
    builds.push(targets::build_optimised_daemon());
    if session.build("build", builds) {
        session.run("process", Group::Process);
        session.run("other", Group::Other);
    }
    session.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_that_contradict_each_other_are_refused_before_any_build() {
        for (line, advice) in [
            ("--slow gate", "leave out --slow"),
            ("--ignored", "FILTER"),
            ("--slow --long", "only --slow or only --long"),
        ] {
            assert!(
                test(&words(line)).unwrap_err().to_string().contains(advice),
                "{line}"
            );
        }
    }
}
