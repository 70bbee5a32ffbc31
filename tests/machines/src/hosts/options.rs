//! The command line of `cargo xtask hosts`.

use std::path::PathBuf;

use anyhow::Result;
use xtask::debian::SUITES;
use xtask::released::RELEASES;
use xtask::synopsis::{choose, take, take_flag};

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

impl Options {
    pub(super) fn parse(arguments: &[String]) -> Result<Self> {
        let mut words = arguments.to_vec();
        let on = words.windows(3).position(|three| three[0] == "--on");
        let on = on.map(|at| Vec::from_iter(words.drain(at..at + 3)));
        let mut value = |option, default: &str| take(&mut words, option).unwrap_or(default.into());
        let suite = choose(&value("--suite", SUITES[0]), &SUITES, |suite| suite)?;
        let story = choose(&value("--story", STORIES[0].0), STORIES, |story| story.0)?;
        let release = choose(&value("--from", RELEASES[0].0), &RELEASES, |from| from.0)?;
        let [dir, current, released] = ["--dir", "--packages", "--released"]
            .map(|option| take(&mut words, option).map(PathBuf::from));
        let keep = take_flag(&mut words, "--keep") || !words.is_empty();
        if words.is_empty() {
            words = xtask::synopsis::words(story.1);
        }
        let step = |name: &String| choose(name, STEPS, |step| step.name);
        let steps = words.iter().map(step).collect::<Result<_>>()?;
        let needs_released = words.iter().any(|name| name == "install-released");
        let packages = Packages {
            current,
            released,
            commit: needs_released.then_some(release.1),
        };
        let action = match on.as_deref() {
            Some([_, name, script]) => {
                Action::Script(*choose(name, &NODES, |node| node.name())?, script.clone())
            }
            _ => Action::Steps { steps, keep },
        };
        Ok(Self {
            suite,
            dir,
            packages,
            action,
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

    fn parse(line: &str) -> Result<Options> {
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
        for (line, word) in [
            ("boot kil", "kil"),
            ("--suite sid", "sid"),
            ("--on arb", "--on"),
        ] {
            let error = parse(line).err().unwrap().to_string();
            assert!(error.starts_with(&format!("{word} is none of")), "{error}");
        }
    }
}
