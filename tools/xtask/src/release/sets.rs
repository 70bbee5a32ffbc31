//! `cargo xtask build`: the sets of programs that a release builds before its first test.
//!
//! A part builds what it needs by the same functions, so it also works alone. After this, cargo finds nothing to do.

use crate::{Outcome, Result, deb, hosts, next, oci, plan, run, targets, testing, verbs};

/// Programs that are built together, with one profile and one choice of features.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Set {
    /// Unoptimised, with all test programs and the drivers of trials.
    Tests,
    /// With the explorer.
    Simulator,
    /// Optimised, with assertions and the planted bugs of the model test.
    Verbs,
    /// Of a version that does not exist yet.
    Next,
    /// What users get.
    Packages,
    /// The optimised driver of the failover trials.
    Trials,
    /// For the container image.
    Static,
    /// The packages of the latest release.
    Released,
}

impl Set {
    pub(super) const ALL: [Self; 8] = [
        Self::Tests,
        Self::Simulator,
        Self::Verbs,
        Self::Next,
        Self::Packages,
        Self::Trials,
        Self::Static,
        Self::Released,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Tests => "tests",
            Self::Simulator => "simulator",
            Self::Verbs => "verbs",
            Self::Next => "next",
            Self::Packages => "packages",
            Self::Trials => "trials",
            Self::Static => "static",
            Self::Released => "released",
        }
    }

    fn build(self) -> Outcome {
        match self {
            Self::Tests => Ok(testing::build_all()?
                && run::passes(&mut targets::build_example("chaos"))?
                && run::passes(&mut targets::build_example("scenarios"))?),
            Self::Simulator => {
                let line = format!("build --locked {} -p sim --bins", plan::SIM_PROFILE);
                run::passes(&mut run::cargo(&line))
            }
            Self::Verbs => verbs::build().map(|_| true),
            Self::Next => next::build().map(|_| true),
            Self::Packages => deb::programs(deb::Profile::Release),
            Self::Trials => {
                run::passes(&mut run::cargo(&format!("build {}", plan::FAILOVER_DRIVER)))
            }
            Self::Static => oci::build_native().map(|_| true),
            Self::Released => hosts::released_programs().map(|_| true),
        }
    }
}

pub(crate) fn build(names: &[String]) -> Outcome {
    let known = Set::ALL.map(Set::name).join(" ");
    let find = |name: &String| {
        let set = Set::ALL.into_iter().find(|it| it.name() == name);
        set.ok_or_else(|| format!("{name} is none of: {known}"))
    };
    let sets: Vec<Set> = names.iter().map(find).collect::<Result<_, _>>()?;
    if sets.is_empty() {
        return Err(format!("name some of: {known}").into());
    }
    sets.into_iter()
        .try_fold(true, |well, set| Ok(well && set.build()?))
}
