//! Runs libFuzzer on every target of `tests/fuzz`, without cargo-fuzz: a plain build with the right flags.
//!
//! In the target directory, `fuzz/corpora` collects the inputs that reached something new: the next turn of a target
//! goes on from there. `fuzz/found` has those that broke something.

mod corpora;
mod shares;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::bail;

use self::corpora::inputs_of;
use self::shares::share;
use crate::jobs::Figures;
use crate::report::now;
use crate::run::lock;
use crate::synopsis::{choose, take, take_flag, take_number};
use crate::{Outcome, Result, at, files, jobs, run};

/// The flags that cargo-fuzz sets, without the address sanitizer: there is hardly any unsafe code to check.
const FLAGS: &str = "-Cpasses=sancov-module \
    -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
    -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares \
    -Ccodegen-units=1";

/// Has one source file for each target.
const HOME: &str = "tests/fuzz/fuzz_targets";

/// Name of the figure that says how long a target ran.
const SECONDS: &str = "seconds";

/// How long a target runs at most before it is another's turn.
const TURN: Duration = Duration::from_secs(60);

/// An input that takes this long is a bug. The longest of the simulator takes a second; the rest is for busy machines.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn fuzz(arguments: &[String]) -> Outcome {
    let mut wanted = arguments.to_vec();
    if take_flag(&mut wanted, "--keep-corpora") {
        return corpora::keep();
    }
    let minutes = take_number(&mut wanted, "--minutes")?;
    let figures = take(&mut wanted, "--report");
    let earlier = match take(&mut wanted, "--after") {
        Some(path) => Figures::parse(&files::text(&path)?)?,
        None => Figures::default(),
    };
    let mut targets = Targets::build()?;
    for name in &wanted {
        choose(name, &targets.names, |known| known)?;
    }
    if !wanted.is_empty() {
        targets.names = wanted;
    }
    // By default each target gets at least one turn.
    let round = TURN + targets.names.chunks(2).map(|_| TURN).sum::<Duration>();
    let end = now() + minutes.map_or(round, jobs::minutes);
    targets.run_until(end, earlier.of(SECONDS), figures.as_deref())
}

/// The names of all targets, and the directory of their programs.
struct Targets {
    names: Vec<String>,
    programs: PathBuf,
}

impl Targets {
    fn build() -> Result<Self> {
        let home = run::root().join(HOME);
        let name = |path: &PathBuf| files::name(path).replace(".rs", "");
        let names = Vec::from_iter(files::list(&home, "", ".rs").iter().map(name));
        let triple = run::tool("rustc --print host-tuple", &[])?;
        let target_dir = run::target_dir().join("fuzz");
        let mut command = run::cargo("build --release --locked --bins --target");
        command
            .arg(triple.trim())
            .env("RUSTC_WRAPPER", home.join("rustc.sh"))
            .env("TWINBLK_FUZZ_FLAGS", FLAGS)
            .env("RUSTFLAGS", "--cfg fuzzing")
            .env("CARGO_TARGET_DIR", &target_dir)
            .current_dir(&home);
        run::succeed(&mut command)?;
        Ok(Self {
            names,
            programs: target_dir.join(triple.trim()).join("release"),
        })
    }

    /// Runs targets until `end`, always those that had least of their share. `so_far` has the seconds of earlier runs.
    /// Returns whether no target found anything.
    fn run_until(
        &self,
        end: Instant,
        so_far: BTreeMap<String, u64>,
        figures: Option<&str>,
    ) -> Outcome {
        let (so_far, taken) = (Mutex::new(so_far), Mutex::new(BTreeSet::new()));
        let take_next = || {
            let mut taken = lock(&taken);
            let name = next(&self.names, &lock(&so_far), &taken).filter(|_| now() < end)?;
            taken.insert(name.clone());
            Some(name)
        };
        run::two_at_a_time(take_next, |name| {
            let begun = now();
            let left = end.saturating_duration_since(begun).min(turn(&name));
            let (count, is_good) = self.run(&name, left)?;
            let seconds = begun.elapsed().as_secs().max(1);
            *lock(&so_far).entry(name.clone()).or_default() += seconds;
            // What a target has found would soon stop it again.
            if is_good {
                lock(&taken).remove(&name);
            }
            let verdict = if is_good { "nothing found" } else { "FAILED" };
            println!("{name}: {count} executions in {seconds} s, {verdict}");
            let violations = u64::from(!is_good);
            let line = format!("{name} count={count} {SECONDS}={seconds} violations={violations}");
            jobs::report(figures, &line).map(|()| is_good)
        })
    }

    /// Runs a target for one turn, with the inputs that earlier turns kept and those in the tree. Returns the number of
    /// executions, and whether all went well.
    fn run(&self, name: &str, time: Duration) -> Result<(u64, bool)> {
        let found = made(&format!("found/{name}"))?;
        let mut command = self.command(name, &found)?;
        // New inputs go into the first directory.
        let output = command
            .args(inputs_of(name)?)
            .arg(format!("-max_total_time={}", time.as_secs().max(1)))
            .arg(format!("-timeout={}", TIMEOUT.as_secs()))
            .arg("-print_final_stats=1")
            .output()
            .map_err(at(name))?;
        let told = String::from_utf8_lossy(&output.stderr);
        let is_good = output.status.success();
        if !is_good {
            println!("{}", report(&self.programs.join(name), &told));
        }
        match executions(&told) {
            Some(count) => Ok((count, is_good)),
            // It was killed, perhaps for want of memory.
            None if !is_good => Ok((0, false)),
            None => bail!("{name} does not say how many inputs it ran"),
        }
    }

    /// The program of a target. What breaks it is written to the directory `found`.
    fn command(&self, name: &str, found: &Path) -> Result<Command> {
        let mut command = Command::new(self.programs.join(name));
        command
            // libFuzzer takes it for a directory only if it ends like one.
            .arg(format!("-artifact_prefix={}/", found.display()))
            .arg(format!("-max_len={}", share(name).len_max))
            .current_dir(made("")?)
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        Ok(command)
    }
}

/// The directory `path` for fuzzing in the target directory. It is made if it does not exist.
fn made(path: &str) -> Result<PathBuf> {
    files::dir(run::target_dir().join("fuzz").join(path))
}

/// How many inputs a target ran, as it says at its end.
fn executions(told: &str) -> Option<u64> {
    let mut lines = told.lines();
    let count = lines.find_map(|line| line.strip_prefix("stat::number_of_executed_units:"))?;
    count.trim().parse().ok()
}

/// What a target says about the input that broke it, and the command that runs this input again.
fn report(program: &Path, told: &str) -> String {
    let lines: Vec<&str> = told.lines().collect();
    let begins = |line: &&str| line.contains("panicked at") || line.contains("ERROR: libFuzzer");
    let begin = lines.iter().position(begins);
    let begin = begin.unwrap_or(lines.len().saturating_sub(30));
    let file = lines
        .iter()
        .find_map(|line| Some(line.split_once("Test unit written to ")?.1));
    let again = match file {
        Some(file) => format!("again with: {} {file}", program.display()),
        None => "it left no input".to_owned(),
    };
    format!("{}\n{again}", lines[begin..].join("\n"))
}

/// How long a turn of this target is.
fn turn(name: &str) -> Duration {
    TURN.min(Duration::from_secs(share(name).seconds))
}

/// The target that had least of its share, of those that nobody has taken.
fn next(
    names: &[String],
    so_far: &BTreeMap<String, u64>,
    taken: &BTreeSet<String>,
) -> Option<String> {
    let had = |name: &&String| {
        let seconds = so_far.get(*name).copied().unwrap_or(0);
        // In thousandths of its share.
        seconds.saturating_mul(1000) / share(name).seconds
    };
    let free = names.iter().filter(|name| !taken.contains(*name));
    free.min_by_key(had).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_had_least_of_its_share_is_next_and_nobody_twice_at_once() {
        let names = ["a", "b", "peer_session"].map(str::to_owned);
        let mut so_far = BTreeMap::from([("a".to_owned(), 20), ("peer_session".to_owned(), 120)]);
        let taken = BTreeSet::from(["b".to_owned()]);
        assert_eq!(
            next(&names, &so_far, &taken).as_deref(),
            Some("peer_session")
        );
        so_far.insert("peer_session".to_owned(), 240);
        assert_eq!(next(&names, &so_far, &taken).as_deref(), Some("a"));
        assert_eq!(next(&names[1..2], &so_far, &taken), None);
    }

    #[test]
    fn what_a_target_found_is_told_with_the_command_that_repeats_it() {
        let told = "#9\tNEW cov: 1\nthread 'main' panicked at a.rs:1:\nwhy\n==7== ERROR: libFuzzer: deadly signal\n\
            artifact_prefix='/f/'; Test unit written to /f/crash-0123\n\
            stat::number_of_executed_units: 5123\nstat::peak_rss_mb: 40\n";
        assert_eq!(executions(told), Some(5123));
        let report = report(Path::new("/p/bitmap"), told);
        assert!(report.starts_with("thread 'main' panicked"), "{report}");
        assert!(report.ends_with("again with: /p/bitmap /f/crash-0123"));
    }

    /// Executions a second of the quickest targets, as measured beside another campaign. The others add a few millions.
    const RATES: [(&str, u64); 4] = [
        ("voter_record", 604_000),
        ("drbd_superblock", 581_000),
        ("sealed_datagram", 462_000),
        ("peer_frame", 226_000),
    ];

    #[test]
    fn seventeen_minutes_reach_the_goal_with_a_margin_and_most_go_to_targets_with_a_state() {
        const END: u64 = 17 * 60;
        let targets = std::fs::read_dir(run::root().join("tests/fuzz/fuzz_targets")).unwrap();
        let names = targets.flatten().filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            Some(name.strip_suffix(".rs")?.to_owned())
        });
        let names = Vec::from_iter(names.collect::<BTreeSet<_>>());
        let mut so_far = BTreeMap::new();
        // Until when each worker is busy, and with what; the one that is free next comes first.
        let mut workers = [(0, String::new()), (0, String::new())];
        while workers[0].0 < END {
            let taken = BTreeSet::from([workers[1].1.clone()]);
            let name = next(&names, &so_far, &taken).unwrap();
            // libFuzzer takes a second more than it is given.
            let seconds = turn(&name).as_secs().min(END - workers[0].0) + 1;
            *so_far.entry(name.clone()).or_default() += seconds;
            workers[0] = (workers[0].0 + seconds, name);
            workers.sort();
        }
        let count: u64 = RATES.iter().map(|(name, rate)| so_far[*name] * rate).sum();
        assert!(count >= 345_000_000, "{count}: {so_far:?}");
        let stateful = [
            "peer_messages",
            "peer_session",
            "sim_plan",
            "voter_datagrams",
            "nbd_differential",
            "nbd_handshake",
            "nbd_transmission",
        ];
        let seconds: u64 = stateful.iter().map(|name| so_far[*name]).sum();
        assert!(seconds > END, "{so_far:?}");
        assert_eq!(so_far.len(), names.len());
    }

    /// The targets are built with `--locked`, and only by a campaign: nothing else would notice that their lock file is
    /// out of date. With the same versions as in the tree's, hardly anything has to be downloaded.
    #[test]
    fn the_targets_can_be_built_with_their_lock_file() {
        let read = |path: &str| std::fs::read_to_string(run::root().join(path)).unwrap();
        let (own, tree) = (
            read("tests/fuzz/fuzz_targets/Cargo.lock"),
            read("Cargo.lock"),
        );
        let packages: Vec<&str> = own.split("[[package]]\n").skip(1).collect();
        let only_here = ["arbitrary", "fuzz-targets", "jobserver", "libfuzzer-sys"];
        let only_here = only_here.map(|name| format!("name = \"{name}\""));
        for package in &packages {
            let mut lines = package.lines();
            let (name, version) = (lines.next().unwrap(), lines.next().unwrap());
            assert!(
                tree.contains(&format!("{name}\n{version}\n"))
                    || only_here.iter().any(|it| it == name),
                "{name}, {version}: copy Cargo.lock over that of the targets, and run `cargo metadata` there"
            );
        }
        for (name, dir) in [
            ("fuzz", "tests/fuzz"),
            ("nbd-frontend", "nbd-frontend"),
            ("replicator", "replicator"),
            ("sim", "tests/sim"),
            ("twinblk-api", "src/api"),
            ("twinblk-bridge", "src/bridge"),
            ("twinblk-policy", "src/policy"),
            ("twinblk-quorum", "src/quorum"),
            ("twinblk-host", "src/host"),
            ("twinblk-tools", "tools"),
            ("vhost-blk", "src/vhost-blk"),
        ] {
            let head = format!("name = \"{name}\"\n");
            let package = packages.iter().find(|it| it.starts_with(&head)).unwrap();
            let manifest = read(&format!("{dir}/Cargo.toml"));
            let (_, needed) = manifest.split_once("\n[dependencies]\n").unwrap();
            let needed = needed.split("\n[").next().unwrap().lines();
            for line in needed.filter(|it| !it.is_empty() && !it.contains("optional = true")) {
                let needed = line.split(['.', ' ']).next().unwrap();
                let is_locked = [format!("\"{needed}\""), format!("\"{needed} ")];
                assert!(
                    is_locked.iter().any(|it| package.contains(it)),
                    "{name} needs {needed}"
                );
            }
        }
    }
}
