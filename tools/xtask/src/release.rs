//! `cargo xtask release`: every long test, on one commit.
//!
//! Each part has a log and a result in `target/reports/release/COMMIT/`. A later call runs only the parts that have not
//! passed.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::report::now;
use crate::synopsis::words;
use crate::{Outcome, evidence, hosts, plan, run, verbs};

const SEEDS: u64 = 50_000;

struct Part {
    name: String,
    program: Program,
}

enum Program {
    Xtask(String),
    Cargo(&'static str),
}

/// The quick parts come first. `number` determines the seeds.
fn parts(number: u64) -> Vec<Part> {
    let mut all = Vec::new();
    let mut add = |name: &str, line: &str| {
        all.push(Part {
            name: name.to_owned(),
            program: Program::Xtask(line.to_owned()),
        });
    };
    add("test", "ci");
    add("deb", "deb");
    add("arm64", "arm64");
    add("console-guest", "console --guest");
    add("verbs", &format!("verbs --rounds 2000 --seed {number}"));
    for bug in verbs::BUGS {
        add(
            &format!("verbs-{}", bug.name),
            &format!("verbs --plant {} --seed {number}", bug.name),
        );
    }
    add(
        "sim",
        &format!("sim --seeds {SEEDS} --base {}", plan::FRESH_FROM + number),
    );
    add("zoo", "zoo");
    add("chaos", &format!("chaos --trials 100 --seed {number}"));
    add("scenarios", "scenarios");
    // Each target has a turn of at most a minute before one has a second, and two run at once.
    let minutes = evidence::fuzz_target_count().div_ceil(2) + 1;
    add(
        "fuzz",
        &format!("evidence fuzz --minutes {minutes} --parts /dev/null"),
    );
    for profile in ["fast", "default"] {
        add(
            &format!("failover-{profile}"),
            &format!("failover --trials 100 --profile {profile} --seed {number}"),
        );
    }
    for machine in [
        "lvm",
        "lvm snapshots",
        "lvm routes",
        "lvm backup",
        "drbd",
        "map",
        "watchdog",
        "database",
    ] {
        add(&machine.replace(' ', "-"), &format!("{machine} --release"));
    }
    for story in hosts::stories() {
        add(&format!("hosts-{story}"), &format!("hosts --story {story}"));
    }
    // The default story starts from the latest one.
    for (version, _) in &hosts::RELEASES[1..] {
        add(
            &format!("hosts-from-{version}"),
            &format!("hosts --from {version}"),
        );
    }
    all.push(Part {
        name: "vhost-user-kills".to_owned(),
        program: Program::Cargo("test --locked --workspace --test process vhost_guest"),
    });
    all
}

/// Why a part that has exited with 0 proves less than it should.
fn omission(log: &str) -> Option<&str> {
    let omits =
        |line: &&str| line.starts_with("skipped: ") || line.contains(" is not made: it needs ");
    log.lines().map(str::trim).find(omits)
}

impl Part {
    fn shown(&self) -> String {
        match &self.program {
            Program::Xtask(line) => format!("cargo xtask {line}"),
            Program::Cargo(line) => format!("cargo {line}"),
        }
    }

    /// Its verdict and duration, as the table shows them.
    fn result(&self, dir: &Path) -> String {
        fs::read_to_string(dir.join(format!("{}.result", self.name)))
            .unwrap_or_else(|_| "NOT RUN".to_owned())
    }

    fn has_passed(&self, dir: &Path) -> bool {
        self.result(dir).starts_with("ok ")
    }

    fn run(&self, xtask: &Path, dir: &Path, commit: &str) -> io::Result<()> {
        let mut command = match &self.program {
            Program::Xtask(line) => {
                let mut command = Command::new(xtask);
                command.args(words(line));
                command
            }
            Program::Cargo(line) => {
                let mut command = run::cargo(line);
                command.env("CI", "true").env("TWINBLK_TEST_KILLS", "10");
                command.env("TWINBLK_TEST_GUEST_KERNEL", crate::kernel::SMALL.dir());
                command
            }
        };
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
        fs::write(
            path.with_extension("result"),
            format!("{verdict:<7} {minutes:5.1} min"),
        )
    }
}

pub(crate) fn release(arguments: &[String]) -> Outcome {
    let all = parts(run::tree_number());
    let (lists, named): (Vec<_>, Vec<_>) = arguments.iter().partition(|it| *it == "--list");
    if let Some(unknown) = named
        .iter()
        .find(|name| all.iter().all(|it| it.name != ***name))
    {
        return Err(format!(
            "no part `{unknown}`; see `cargo xtask release --list`"
        ));
    }
    let commit = evidence::commit();
    if lists.is_empty() && !evidence::is_committed(&commit) {
        return Err(
            "results belong to a commit, and this tree differs from any: commit it first"
                .to_owned(),
        );
    }
    let dir = evidence::reports_dir()?.join("release").join(&commit);
    fs::create_dir_all(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    // Before a part rebuilds this program, which would leave it without a path.
    let xtask = std::env::current_exe().map_err(|error| error.to_string())?;
    let is_due = |it: &&Part| {
        lists.is_empty() && (named.is_empty() || named.contains(&&it.name)) && !it.has_passed(&dir)
    };
    let due = Vec::from_iter(all.iter().filter(is_due));
    println!("logs: {}", dir.display());
    for (done, part) in due.iter().enumerate() {
        println!("part {} of {}: {}", done + 1, due.len(), part.shown());
        part.run(&xtask, &dir, &commit)
            .map_err(|error| format!("{}: {error}", part.name))?;
        println!("  {}", part.result(&dir));
    }
    println!("\n== release of {commit}");
    for part in &all {
        println!(
            "  {:<22} {:<18} {}",
            part.name,
            part.result(&dir),
            part.shown()
        );
    }
    let passed = all.iter().filter(|it| it.has_passed(&dir)).count();
    println!("xtask: {passed} of {} parts passed", all.len());
    Ok(passed == all.len())
}

#[cfg(test)]
mod tests {
    use test_common::TestDir;

    use super::*;
    use crate::synopsis::{Request, parse};

    #[test]
    fn every_part_is_a_command_that_xtask_accepts() {
        for part in parts(1) {
            if let Program::Xtask(line) = part.program {
                let words = words(&line);
                let verb = crate::VERBS.iter().find(|it| it.name == words[0]).unwrap();
                assert!(
                    matches!(parse(verb.synopsis, &words[1..]), Request::Run(_)),
                    "{line}"
                );
            }
        }
    }

    #[test]
    fn a_part_passes_only_if_it_succeeds_and_skips_nothing() {
        let dir = TestDir::new("release");
        for (line, verdict) in [
            ("false", "FAILED"),
            ("echo skipped: no root", "SKIPPED"),
            ("true", "ok"),
        ] {
            let part = Part {
                name: "from-0.1.0".into(),
                program: Program::Xtask(line.into()),
            };
            assert!(!part.has_passed(&dir));
            part.run("env".as_ref(), &dir, &evidence::commit()).unwrap();
            assert!(part.result(&dir).starts_with(verdict));
            assert_eq!(part.has_passed(&dir), verdict == "ok");
        }
    }
}
