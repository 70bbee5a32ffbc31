//! `cargo xtask test`: finds, builds and runs the tests that are written in Rust. `jobs/table.rs` has the steps of each tier.
//!
//! | module | job |
//! |---|---|
//! | `programs` | asks cargo for the test programs, and builds them |
//! | `scan` | finds their tests in the source |
//! | `tiers` | assigns each test to a tier |
//! | `suite` | selects tests by tier or by name |
//! | `harness` | runs one test program |
//! | `session` | builds and runs a selection |
//! | `feature_set` | checks that all builds get the same features |

mod feature_set;
mod harness;
mod programs;
mod scan;
mod session;
mod suite;
mod tiers;

pub(crate) use self::feature_set::check as check_feature_set;
pub(crate) use self::session::{Group, Session};
use anyhow::bail;

use self::suite::{Selection, Suite};
pub(crate) use self::tiers::Tier;
use crate::synopsis::words;
use crate::{Outcome, jobs, run};

pub(crate) fn test(arguments: &[String]) -> Outcome {
    let (flags, filters): (Vec<_>, Vec<_>) =
        (arguments.iter().cloned()).partition(|word| word.starts_with('-'));
    let tier = flags.iter().find(|it| *it == "--slow" || *it == "--long");
    match (filters.is_empty(), tier.map(String::as_str)) {
        (false, None) => matching(filters, flags),
        (false, Some(tier)) => bail!("a filter selects tests of all tiers: leave out {tier}"),
        (true, _) if flags.len() > usize::from(tier.is_some()) => bail!(
            "give only --slow or only --long, or name the tests that these options are for: cargo xtask test FILTER"
        ),
        (true, None) => run_tier(Tier::Fast),
        (true, Some("--slow")) => run_tier(Tier::Slow),
        (true, Some(_)) => run_tier(Tier::Long),
    }
}

fn matching(filters: Vec<String>, flags: Vec<String>) -> Outcome {
    if Suite::get()?.count(Selection::Matching(&filters)) == 0 {
        bail!(
            "no test has `{}` in its name; names look like tasks::gate::tests::NAME",
            filters.join("` or `")
        );
    }
    let mut session = Session::default();
    (session.filters, session.flags) = (filters, flags);
    jobs::repeat(&words("unit process"), session)
}

fn run_tier(tier: Tier) -> Outcome {
    let (suite, mut session) = (Suite::get()?, Session::default());
    let count = |tier| suite.count(Selection::Tier(tier));
    let selection = match tier {
        Tier::Fast => {
            session.output.left_out = Some(format!(
                "left to `cargo xtask test --slow`: {} tests, the explorer, the simulator, the console, the linters and the packages",
                count(Tier::Slow)
            ));
            "fast"
        }
        Tier::Slow => {
            session.output.left_out = Some(format!(
                "left to `cargo xtask test`: {} tests and the formatting; to `--long`: most of its {} tests",
                count(Tier::Fast),
                count(Tier::Long)
            ));
            "slow"
        }
        Tier::Long => "long",
    };
    jobs::repeat(&words(selection), session)
}

pub(crate) fn tidy(_arguments: &[String]) -> Outcome {
    jobs::repeat(&words("tidy"), Session::default())
}

pub(crate) fn check_tiers() -> Outcome {
    let faults = Suite::get()?.tier_faults();
    faults.iter().for_each(|fault| println!("{fault}"));
    Ok(faults.is_empty())
}

/// Begins the slow tier's build while packages are installed. The job `build-slow` repeats it, and reports its errors.
pub(crate) fn build_early() -> Outcome {
    run::output(&mut session::build_packages(&Suite::get()?.all_programs())).ok();
    Ok(true)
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
