//! The command line of `cargo xtask hosts`.

use std::fmt;
use std::path::PathBuf;

use xtask::released::RELEASES;

use super::image::SUITES;
use super::network::{NODES, Node};
use super::payload::Packages;
use super::steps::{STEPS, STORIES, Step};

pub(super) struct Options {
    pub(super) suite: &'static str,
    pub(super) dir: Option<PathBuf>,
    pub(super) packages: Packages,
    pub(super) action: Action,
}

pub(super) enum Action {
    Steps {
        steps: Vec<&'static Step>,
        /// Whether the machines stay up afterwards.
        keep: bool,
    },
    Script(Node, String),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum UsageError {
    MissingValue(String),
    Unknown { kind: &'static str, word: String },
}

impl fmt::Display for UsageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MissingValue(option) => write!(f, "{option} needs a value"),
            Self::Unknown { kind, word } => write!(f, "no {kind} `{word}`"),
        }?;
        f.write_str("; see `cargo xtask hosts --help`")
    }
}

fn unknown(kind: &'static str, word: &str) -> UsageError {
    let word = word.to_owned();
    UsageError::Unknown { kind, word }
}

fn step(name: &str) -> Result<&'static Step, UsageError> {
    let step = STEPS.iter().find(|it| it.name == name);
    step.ok_or_else(|| unknown("step or option", name))
}

impl Options {
    pub(super) fn parse(arguments: &[String]) -> Result<Self, UsageError> {
        let (mut suite, mut dir, mut packages) = (SUITES[0], None, Packages::default());
        let (mut steps, mut keep, mut action) = (Vec::new(), false, None);
        let mut story = STORIES[0];
        let mut words = arguments.iter();
        while let Some(word) = words.next() {
            let mut value = || {
                let value = words.next();
                value.ok_or_else(|| UsageError::MissingValue(word.clone()))
            };
            match word.as_str() {
                "--suite" => {
                    let name = value()?;
                    let known = SUITES.into_iter().find(|it| it == name);
                    suite = known.ok_or_else(|| unknown("suite", name))?;
                }
                "--story" => {
                    let name = value()?;
                    let known = STORIES.iter().find(|it| it.0 == name);
                    story = *known.ok_or_else(|| unknown("story", name))?;
                }
                "--dir" => dir = Some(value()?.into()),
                "--packages" => packages.current = Some(value()?.into()),
                "--released" => packages.released = Some(value()?.into()),
                "--from" => {
                    let name = value()?;
                    let known = RELEASES.iter().position(|it| it.0 == name);
                    packages.release = known.ok_or_else(|| unknown("release", name))?;
                }
                "--keep" => keep = true,
                "--on" => {
                    let name = value()?;
                    let node = NODES.into_iter().find(|it| it.name() == name);
                    let node = node.ok_or_else(|| unknown("machine", name))?;
                    action = Some(Action::Script(node, value()?.clone()));
                }
                name => steps.push(step(name)?),
            }
        }
        keep |= !steps.is_empty();
        if steps.is_empty() {
            let all = story.1.split_whitespace().map(step);
            steps = all.collect::<Result<_, _>>()?;
        }
        packages.needs_released =
            packages.released.is_some() || steps.iter().any(|it| it.name == "install-released");
        Ok(Self {
            suite,
            dir,
            packages,
            action: action.unwrap_or(Action::Steps { steps, keep }),
        })
    }
}

pub(super) fn usage() -> String {
    let mut text = String::from(
        "usage: cargo xtask hosts [OPTION...] [STEP...]

Tests the packages on three emulated Debian machines. Without steps it does a whole run, and powers the machines off.
After named steps, or Ctrl-C, they stay up until the step `stop`.

  --suite SUITE        bookworm (Debian 12, the default) or trixie (Debian 13)
  --story STORY        what a whole run does: see below; the first is the default
  --packages DIR       the packages to test (default: those that `cargo xtask deb` builds); read by `boot`
  --from VERSION       the release to upgrade from (default: the latest)
  --released DIR       its packages (default: built from its commit); read by `boot`
  --dir DIR            for images, disks and logs (default: target/hosts); short, since it holds Unix sockets
  --keep               leave the machines up after a whole run
  --on MACHINE SCRIPT  run a shell script on kvm-a, kvm-b or arb instead of steps

steps:
",
    );
    for step in STEPS {
        text += &format!("  {:<20} {}\n", step.name, step.summary);
    }
    text += "\nstories:\n";
    for (name, steps) in STORIES {
        text += &format!("  {name:<20} {steps}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options, UsageError> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        Options::parse(&words)
    }

    fn plan(line: &str) -> (Vec<&'static str>, bool) {
        let Action::Steps { steps, keep } = parse(line).unwrap().action else {
            panic!("no steps in `{line}`");
        };
        (steps.iter().map(|it| it.name).collect(), keep)
    }

    #[test]
    fn every_story_and_every_release_has_a_job() {
        let lines = xtask::jobs::commands().filter_map(|line| line.strip_prefix("hosts "));
        let lines = Vec::from_iter(lines);
        assert!(lines.iter().all(|line| parse(line).is_ok()));
        for (name, _) in STORIES.iter().chain(&RELEASES) {
            assert!(lines.iter().any(|line| line.contains(name)), "{name}");
        }
    }

    #[test]
    fn a_whole_run_leaves_out_no_step_and_leaves_nothing_running() {
        let (mut names, keep) = plan("--suite trixie");
        for (story, _) in STORIES {
            names.extend(plan(&format!("--story {story}")).0);
        }
        let left_out = STEPS.iter().map(|it| it.name);
        let left_out: Vec<_> = left_out.filter(|it| !names.contains(it)).collect();
        assert_eq!((left_out, keep), (vec!["image", "stop"], false));
    }

    #[test]
    fn a_story_runs_alone_on_new_machines() {
        let (names, keep) = plan("--story protect");
        assert_eq!((&names[..2], keep), (&["boot", "uefi-guest"][..], false));
    }

    #[test]
    fn the_machines_stay_up_after_named_steps() {
        assert_eq!(plan("kill --dir x doctor"), (vec!["kill", "doctor"], true));
    }

    #[test]
    fn mistakes_are_refused_before_anything_runs() {
        let error = |line| parse(line).err().unwrap();
        assert_eq!(error("boot kil"), unknown("step or option", "kil"));
        assert_eq!(error("--suite sid"), unknown("suite", "sid"));
        assert_eq!(error("--on arb"), UsageError::MissingValue("--on".into()));
    }
}
