//! `cargo xtask release`: every test, on one commit. It first builds the sets of programs that its parts need, and then
//! runs these, group by group.
//!
//! Each part has a log and a result in `target/reports/release/COMMIT/`. A later call runs only the parts that have not
//! passed. With `--since`, earlier commits count too: a fix need not cost the hours of all other parts again.

mod lanes;
mod parts;
mod sets;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use self::parts::{GROUP_MINUTES, GROUPS, Part, part};
use self::sets::Set;
pub(crate) use self::sets::build;
use crate::report::now;
use crate::synopsis::words;
use crate::{Outcome, Result, at, evidence, run};

const NOT_RUN: &str = "NOT RUN";

/// Why a part that has exited with 0 proves less than it should.
fn omission(log: &str) -> Option<&str> {
    let omits =
        |line: &&str| line.starts_with("skipped: ") || line.contains(" is not made: it needs ");
    log.lines().map(str::trim).find(omits)
}

impl Part {
    fn shown(&self) -> String {
        format!("cargo xtask {}", self.line)
    }

    /// Its verdict and duration, as the table shows them. Those of another command do not count.
    fn result(&self, dir: &Path) -> String {
        let text = fs::read_to_string(dir.join(format!("{}.result", self.name)));
        let mut lines = text.as_deref().unwrap_or_default().lines();
        let result = lines.next().filter(|_| lines.all(|it| it == self.shown()));
        result.unwrap_or(NOT_RUN).to_owned()
    }

    fn note(&self, dir: &Path, result: &str) -> io::Result<()> {
        let path = dir.join(format!("{}.result", self.name));
        fs::write(path, format!("{result}\n{}\n", self.shown()))
    }

    fn has_passed(&self, dir: &Path) -> bool {
        self.result(dir).starts_with("ok ")
    }

    fn run(&self, xtask: &Path, dir: &Path, commit: &str) -> io::Result<()> {
        let mut command = Command::new(xtask);
        command.args(words(&self.line)).envs(self.variable);
        // A test that cannot run then fails. It also has clippy compile the tests' programs, so a part without it would
        // build them again.
        command.env("CI", "true");
        // Else the result of an earlier commit would stand for a run that hangs.
        self.note(dir, "UNFINISHED")?;
        let path = dir.join(format!("{}.log", self.name));
        let (log, begun) = (File::create(&path)?, now());
        // That variable would name programs of another commit.
        command
            .env_remove("TWINBLK_TEST_PROGRAMS")
            .stdin(Stdio::null());
        let status = command.stdout(log.try_clone()?).stderr(log).status()?;
        if evidence::commit() != commit {
            return Err(io::Error::other("the tree has changed meanwhile"));
        }
        let verdict = match omission(&String::from_utf8_lossy(&fs::read(&path)?)) {
            _ if !status.success() => "FAILED",
            Some(_) => "SKIPPED",
            None => "ok",
        };
        let minutes = begun.elapsed().as_secs_f64() / 60.0;
        self.note(dir, &format!("{verdict:<7} {minutes:5.1} min"))
    }
}

/// A commit whose results count.
struct Tested {
    commit: String,
    dir: PathBuf,
    /// With the seeds of this commit.
    parts: Vec<Part>,
}

/// The commits from `HEAD` back to `since` of the repository at `root`, the latest first.
fn history(root: &Path, reports: &Path, since: &str) -> Result<Vec<Tested>> {
    let git = |words: &[&str]| run::output(Command::new("git").args(words).current_dir(root));
    git(&["merge-base", "--is-ancestor", since, "HEAD"]).ok_or(format!(
        "--since {since}: that is no commit before this one"
    ))?;
    let parents = format!("{since}^@");
    // Not the commits of a merged branch, which may lack `since`.
    let format = [
        "--first-parent",
        "--no-show-signature",
        "--abbrev=10",
        "--format=%h %T",
    ];
    let log = git(&[&["log"][..], &format, &["HEAD", "--not", &parents]].concat());
    let log = log.ok_or("git cannot list the commits")?;
    let commits = log.lines().filter_map(|line| line.split_once(' '));
    let tested = commits.map(|(commit, tree)| Tested {
        commit: commit.to_owned(),
        dir: reports.join(commit),
        parts: parts::all(run::number_of_tree(tree)),
    });
    Ok(tested.collect())
}

/// The latest commit at which part number `index` ran, whatever came of it; else the latest of all.
fn latest(history: &[Tested], index: usize) -> (&Tested, &Part) {
    let has_run = |it: &&Tested| it.parts[index].result(&it.dir) != NOT_RUN;
    let tested = history.iter().find(has_run).unwrap_or(&history[0]);
    (tested, &tested.parts[index])
}

fn has_passed(history: &[Tested], index: usize) -> bool {
    let (tested, part) = latest(history, index);
    part.has_passed(&tested.dir)
}

/// Whether `names`, which are of groups and parts, include this part. No names include all.
fn is_selected(names: &[&str], part: &Part) -> bool {
    names.is_empty() || names.iter().any(|it| *it == part.group || *it == part.name)
}

/// The selected parts that have not passed.
fn due<'a>(history: &'a [Tested], names: &[&str]) -> Vec<&'a Part> {
    let Tested { dir, parts, .. } = &history[0];
    let is_due = |(index, part): &(usize, &Part)| match names.contains(&part.name.as_str()) {
        // Whoever names a part wants its result for this commit.
        true => !part.has_passed(dir),
        false => is_selected(names, part) && !has_passed(history, *index),
    };
    let parts = parts.iter().enumerate().filter(is_due);
    parts.map(|(_, part)| part).collect()
}

pub(crate) fn release(arguments: &[String]) -> Outcome {
    let (mut names, mut is_listing, mut since) = (Vec::new(), false, "HEAD");
    let mut rest = arguments.iter().map(String::as_str);
    while let Some(word) = rest.next() {
        match word {
            "--list" => is_listing = true,
            "--since" => since = rest.next().ok_or("--since needs a commit")?,
            name if parts::all(0).iter().any(|it| is_selected(&[name], it)) => names.push(name),
            name => {
                return Err(
                    format!("no group or part `{name}`; see `cargo xtask release --list`").into(),
                );
            }
        }
    }
    let commit = evidence::commit();
    if !is_listing && !evidence::is_committed(&commit) {
        return Err(
            "results belong to a commit, and this tree differs from any: commit it first".into(),
        );
    }
    let history = history(
        &run::root(),
        &evidence::reports_dir()?.join("release"),
        since,
    )?;
    let dir = &history[0].dir;
    fs::create_dir_all(dir).map_err(at(&dir))?;
    println!("logs: {}", dir.display());
    if !is_listing {
        build_and_run(due(&history, &names), dir, &commit)?;
    }
    println!("\n== release of {commit}");
    Ok(summarise(&history, &names))
}

/// Leaves out the parts whose programs do not build.
fn build_and_run(mut due: Vec<&Part>, dir: &Path, commit: &str) -> Result<()> {
    // Before a part rebuilds this program, which would leave it without a path.
    let xtask = std::env::current_exe().map_err(|error| error.to_string())?;
    let run = |title: &str, part: &Part| -> Outcome {
        println!("{title}: {}", part.shown());
        part.run(&xtask, dir, commit)
            .map_err(|error| format!("{}: {error}", part.name))?;
        println!("  {}: {}", part.name, part.result(dir));
        Ok(part.has_passed(dir))
    };
    for set in Set::ALL {
        let name = set.name();
        let build = part(format!("build-{name}"), format!("build {name}"), &[]);
        if due.iter().any(|it| it.needs.contains(&set)) && !run("programs", &build)? {
            due.retain(|it| !it.needs.contains(&set));
        }
    }
    let begun = AtomicUsize::new(0);
    for group in due.chunk_by(|a, b| a.group == b.group) {
        lanes::run(|lane| {
            for part in group.iter().filter(|it| it.lane == lane) {
                let number = begun.fetch_add(1, Ordering::Relaxed) + 1;
                run(&format!("part {number} of {}", due.len()), part)?;
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Prints the table of the groups that have selected parts, and returns whether these parts have passed.
fn summarise(history: &[Tested], names: &[&str]) -> bool {
    let parts = &history[0].parts;
    let is_wanted = |index: &usize| is_selected(names, &parts[*index]);
    for (group, _) in GROUPS {
        let members = Vec::from_iter((0..parts.len()).filter(|it| parts[*it].group == group));
        if !members.iter().any(is_wanted) {
            continue;
        }
        println!("{group}");
        let mut times = Vec::new();
        for index in members {
            let (tested, part) = latest(history, index);
            let (name, result) = (&part.name, part.result(&tested.dir));
            println!(
                "  {name:<22} {result:<18} {}  {}",
                tested.commit,
                part.shown()
            );
            times.extend(minutes_of(&result).map(|it| (part.lane, it)));
        }
        let minutes = lanes::minutes(&times);
        println!("  {minutes:.0} of {GROUP_MINUTES} minutes");
    }
    let passed = |index: &usize| has_passed(history, *index);
    let count = (0..parts.len()).filter(passed).count();
    println!(
        "xtask: {count} of the release's {} parts passed",
        parts.len()
    );
    (0..parts.len()).filter(is_wanted).all(|it| passed(&it))
}

fn minutes_of(result: &str) -> Option<f64> {
    result.split_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use test_common::TestDir;

    use super::*;

    #[test]
    fn a_group_runs_alone_resumes_and_passes_without_the_others() {
        let dir = TestDir::new("release-group");
        let history = [Tested {
            commit: String::new(),
            dir: dir.to_path_buf(),
            parts: parts::all(1),
        }];
        let names = ["simulation"];
        let group = due(&history, &names);
        assert!(group.len() > 1 && group.iter().all(|it| it.group == "simulation"));
        for (done, part) in group.iter().enumerate() {
            part.note(&dir, "FAILED    1.0 min").unwrap();
            assert_eq!(due(&history, &names).len(), group.len() - done);
            assert!(!summarise(&history, &names));
            part.note(&dir, "ok       12.5 min").unwrap();
        }
        assert!(summarise(&history, &names) && !summarise(&history, &[]));
        assert_eq!(
            due(&history, &[]).len(),
            history[0].parts.len() - group.len()
        );
        assert_eq!(minutes_of(&group[0].result(&dir)), Some(12.5));
    }

    #[test]
    fn of_the_commits_since_the_given_one_the_latest_result_counts() {
        let dir = TestDir::new("release-since");
        let git = |line: &str| {
            let mut git = Command::new("git");
            git.args(words("-c user.name=a -c user.email=a@b"))
                .args(words(line));
            run::output(git.current_dir(&dir)).unwrap()
        };
        git("init");
        for _ in 0..3 {
            git("commit --no-gpg-sign --allow-empty -m text");
        }
        let all = history(&dir, &dir, "HEAD~2").unwrap();
        assert_eq!(all.len(), 3);
        for (age, part, result) in [
            (2, "explore", "ok "),
            (2, "meet", "ok "),
            (1, "meet", "FAILED"),
        ] {
            fs::create_dir_all(&all[age].dir).unwrap();
            fs::write(all[age].dir.join(format!("{part}.result")), result).unwrap();
        }
        assert_eq!(
            [0, 1, 2].map(|it| has_passed(&all, it)),
            [true, false, false]
        );
        assert_eq!(latest(&all, 0).0.commit, all[2].commit);
        assert!(!has_passed(&history(&dir, &dir, "HEAD~1").unwrap(), 0));
        assert!(history(&dir, &dir, "no-such-commit").is_err());
    }

    #[test]
    fn a_run_that_breaks_off_or_another_command_is_no_pass() {
        let dir = TestDir::new("release-broken");
        let part = |line: &str| part("sim", line, &[]);
        part("sim --seeds 1").note(&dir, "ok ").unwrap();
        assert!(part("sim --seeds 1").has_passed(&dir));
        assert_eq!(part("sim --seeds 2").result(&dir), NOT_RUN);
        part("true")
            .run("env".as_ref(), &dir, "another commit")
            .unwrap_err();
        assert_eq!(part("true").result(&dir), "UNFINISHED");
    }

    #[test]
    fn a_part_passes_only_if_it_succeeds_and_skips_nothing() {
        let dir = TestDir::new("release");
        for (line, verdict) in [
            ("false", "FAILED"),
            ("echo skipped: no root", "SKIPPED"),
            ("true", "ok"),
        ] {
            let part = part("from-0.1.0", line, &[]);
            assert!(!part.has_passed(&dir));
            part.run("env".as_ref(), &dir, &evidence::commit()).unwrap();
            assert!(part.result(&dir).starts_with(verdict));
            assert_eq!(part.has_passed(&dir), verdict == "ok");
        }
    }
}
