//! What each verb does, as a list of steps that a newcomer can read.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::Outcome;
use crate::counts::Counts;
use crate::evidence::FIRST_LOAD_SEED;
use crate::failures::Failures;
use crate::report::Report;
use crate::share::Share;
use crate::synopsis::words;
use crate::{
    beside, cockpit, deb, deny, kernel, next, packages as debian, run, shellcheck, targets,
};

/// The profile of the simulator and the explorer: optimised, with assertions.
const SIM_PROFILE: &str = "--profile sim";

/// Seeds that once found a bug.
const CORPUS: &str = "tests/seeds.txt";

/// Number of new seeds in each run. The tree decides which ones, so a given commit always passes or always fails.
const FRESH_SEEDS: &str = "1200";

/// First of the new seeds. From here on every kind of fault is drawn, and every seventh run is a series of takeovers.
pub(crate) const FRESH_FROM: u64 = 26_000_000_000_000;

/// How many of the new seeds are run again, twice each: both runs must have the same events.
const TWICE_SEEDS: &str = "50";

/// Number of runs under load, always the same ones.
const LOAD_SEEDS: &str = "20";

/// Number of seeds for each story of the numbered scenarios, always the same ones.
const ROW_SEEDS: &str = "3";

/// How many planted bugs each test run looks for: others with each commit.
const ZOO_SAMPLE: &str = "10";

/// What the names of the tests of the engine and of the controller contain. These are state machines that need no disk,
/// process or clock.
const PURE: [&str; 2] = ["engine::tests::", "controller::"];

/// The row of the failure model in which nodes are upgraded.
const UPGRADE_ROW: u32 = 55;

/// The row in which 200 resources are taken over: its time depends on the speed of the programs.
const HEAVY_ROW: u32 = 76;

/// May be more than there are cores: a test with processes mostly waits for them.
const TEST_THREADS: &str = "6";

pub(crate) fn demo(arguments: &[String]) -> Outcome {
    println!("building the programs without optimisation, then: twinadm demo");
    if !run::passes(&mut run::cargo(
        "build --profile demo --locked -p twinblk -p twinblk-tools --bins --no-default-features --features twinblk/daemon",
    ))? {
        return Ok(false);
    }
    let program = run::target_dir().join("demo").join("twinadm");
    let mut command = std::process::Command::new(program);
    // The demo suggests commands that begin with this.
    command.env("TWINBLK_DEMO_AS", "cargo xtask demo");
    run::passes(command.arg("demo").args(arguments))
}

/// The benchmark as `cargo bench` builds it: with the `dev` profile, in which its clients are optimised.
pub(crate) const BENCH_PEERS: &str = "bench --locked --profile dev -p benches --bench peers";

pub(crate) fn bench_peers(arguments: &[String]) -> Outcome {
    let mut command = run::cargo(BENCH_PEERS);
    command.arg("--").args(arguments);
    if !arguments
        .iter()
        .any(|it| it == "--programs" || it == "--help")
    {
        if !build_release()? {
            return Ok(false);
        }
        command
            .arg("--programs")
            .arg(run::target_dir().join("release"));
    }
    let report = run::target_dir().join("reports/benchmarks.md");
    run::passes(command.arg("--report").arg(report))
}

/// The benchmark finds the programs that it starts in its own profile's directory.
pub(crate) fn bench_sizes(arguments: &[String]) -> Outcome {
    let mut command = run::cargo("bench --locked -p benches --bench sizes --");
    Ok(build_release()? && run::passes(command.args(arguments))?)
}

pub(crate) fn bench_backup(arguments: &[String]) -> Outcome {
    let mut command = run::cargo("bench --locked -p benches --bench backup --");
    Ok(build_release()? && run::passes(command.args(arguments))?)
}

/// The programs of the packages. Whatever needs optimised programs takes these, so they are built once.
pub(crate) fn build_release() -> Outcome {
    run::passes(&mut run::cargo(
        "build --release --locked -p twinblk -p twinblk-tools --bins --no-default-features --features twinblk/daemon,twinblk/aws-lc",
    ))
}

pub(crate) fn failover(arguments: &[String]) -> Outcome {
    // On its own, or the programs would get its features. It starts those in the directory above it.
    let mut trials = run::cargo("run --release --locked -p campaigns --example failover --");
    Ok(build_release()? && run::passes(trials.args(arguments))?)
}

/// With the programs of the tests: these have assertions, and marks by which a node can be killed or stopped in a rare
/// branch.
pub(crate) fn chaos(arguments: &[String]) -> Outcome {
    checked_trials("chaos", arguments, None)
}

/// With the programs of chaos. Two rows need others, which are only built if that row is to run.
pub(crate) fn scenarios(arguments: &[String]) -> Outcome {
    let mut words = arguments.to_vec();
    if runs_row(arguments, UPGRADE_ROW) {
        words.extend(["--next".to_owned(), next::build()?.display().to_string()]);
    }
    let optimised = runs_row(arguments, HEAVY_ROW).then(|| run::target_dir().join("release"));
    if optimised.is_some() && !build_release()? {
        return Ok(false);
    }
    checked_trials("scenarios", &words, optimised)
}

/// Whether these arguments of `scenarios` name `row`, or no row at all.
fn runs_row(arguments: &[String], row: u32) -> bool {
    let before = std::iter::once("").chain(arguments.iter().map(String::as_str));
    let words = before
        .zip(arguments)
        .filter(|(before, _)| *before != "--jobs");
    let rows: Vec<u32> = words.filter_map(|(_, word)| word.parse().ok()).collect();
    let is_help = arguments.iter().any(|it| it == "--help" || it == "-h");
    !is_help && (rows.is_empty() || rows.contains(&row))
}

/// Runs trials in which the simulator's checker judges what the clients saw.
fn checked_trials(name: &str, arguments: &[String], optimised: Option<PathBuf>) -> Outcome {
    let programs = run::target_dir().join("debug");
    let mut trials = std::process::Command::new(programs.join("examples").join(name));
    trials.arg("--checker").arg(programs.join("sim"));
    trials.envs(optimised.map(|dir| ("TWINBLK_TEST_OPTIMISED", dir)));
    Ok(run::passes(&mut targets::build_example(name))?
        && write_back()?
        && run::passes(trials.args(arguments))?)
}

/// Writes what was just built to disk, or the syncs of the tests would wait for it.
fn write_back() -> Outcome {
    run::passes(&mut std::process::Command::new("sync"))
}

pub(crate) fn test(_arguments: &[String]) -> Outcome {
    let mut report = Report::new();
    // Begins while packages are downloaded. The step `build` waits for it, and says what is wrong.
    let early = targets::build_for_process_tests()
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    report.check("packages", || {
        let all = packages(&[])?;
        // If packages are missing, tests are skipped; only CI insists on all of them.
        Ok(all || !is_ci())
    });
    // Already now: the build of a large crate leaves a core idle.
    let proofs = beside::start(proofs());
    report.check("format", || {
        run::passes(&mut run::cargo("fmt --all --check"))
    });
    report.check("deny", deny::check);
    report.check("shellcheck", shellcheck::check);
    report.check(if is_ci() { "build and clippy" } else { "build" }, || {
        early.and_then(|mut build| build.wait()).ok();
        run::passes(&mut targets::build_for_process_tests())
    });
    report.check("packages made", || deb::deb(&["--debug".into()]));
    let skipped = skip_list();
    let mut share = Share::new();
    // First, since they leave a third of the processors' time to what runs beside them.
    report.tests("process", |failures| {
        run_tests(targets::process_tests(), &skipped, &share, failures)
    });
    report.check("browser", cockpit::browser_tests);
    // Not earlier: it builds the page anew.
    let console = beside::start(vec![("console", words("console --no-browser"))]);
    report.tests("test", |failures| {
        run_tests(targets::other_tests()?, &skipped, &share, failures)
    });
    for ended in proofs {
        share.note(&ended);
        report.beside(ended);
    }
    console.iter().for_each(|ended| report.beside(ended));
    report.remark(share.line());
    let skipped = std::fs::read_to_string(&skipped).unwrap_or_default();
    let skipped: Vec<String> = skipped.lines().map(str::to_owned).collect();
    Ok(report.finish(&skipped))
}

/// Runs the tests of `command`, but for those of [`PURE`]: exactly these run beside, see [`proofs`].
fn run_tests(
    mut command: std::process::Command,
    skipped: &Path,
    share: &Share,
    failures: &mut Failures,
) -> Result<(bool, Counts), String> {
    write_back()?;
    command.args(["--no-fail-fast", "--"]);
    command.args(PURE.into_iter().flat_map(|name| ["--skip", name]));
    command.env("RUST_TEST_THREADS", TEST_THREADS);
    command.env("TWINBLK_TEST_SKIPS", skipped);
    command.env("TWINBLK_TEST_PROOF_TIMES", &share.tests);
    command.env("PROPTEST_RNG_SEED", proptest_seed());
    command.env("TWINBLK_TEST_GUEST_KERNEL", kernel::SMALL.dir());
    command.env("TWINBLK_TEST_PROGRAMS", run::target_dir().join("debug"));
    run::counted(&mut command, failures)
}

/// What only needs processor time: the tests of the state machines, the explorer, the simulator and the planted bugs, to
/// the extent of every test run, and clippy. Explorer, simulator and planted bugs are built without the features for
/// disks, networks and processes, so that the pure parts cannot use these. (In a build of the whole workspace cargo
/// unifies features, which would hide such a use.)
///
/// Explorer and simulator come from the copy with the planted bugs, all of them switched off: optimising the pure parts
/// a second time would take longer than most of these checks. `cargo xtask sim` is built from the tree itself.
fn proofs() -> Vec<beside::Step> {
    let base = FRESH_FROM + run::tree_number();
    // What the tests leave out, if clippy compiled those.
    let clippy = match is_ci() {
        true => "clippy --rest",
        false => "clippy",
    };
    vec![
        // First: `cargo test` starts only while no other cargo builds in the same profile, and this has another one.
        ("explore", words("zoo --healthy explore --small")),
        // This builds all tests but the process tests, too.
        ("pure", words("pure --built")),
        (
            "sim corpus",
            words(&format!("zoo --healthy sim --corpus {CORPUS}")),
        ),
        (
            "sim fresh",
            words(&format!(
                "zoo --healthy sim --seeds {FRESH_SEEDS} --base {base}"
            )),
        ),
        (
            "sim twice",
            words(&format!(
                "zoo --healthy sim --seeds {TWICE_SEEDS} --base {base} --twice"
            )),
        ),
        (
            "sim load",
            words(&format!(
                "zoo --healthy sim --seeds {LOAD_SEEDS} --base {FIRST_LOAD_SEED}"
            )),
        ),
        (
            "sim rows",
            words(&format!("zoo --healthy sim --rows --seeds {ROW_SEEDS}")),
        ),
        ("zoo", words(&format!("zoo --sample {ZOO_SAMPLE}"))),
        ("clippy", words(clippy)),
    ]
}

/// Lints all targets; with `--rest` only those that no test needs, by a build.
pub(crate) fn clippy(arguments: &[String]) -> Outcome {
    if arguments.iter().any(|it| it == "--rest") {
        let rest = run::cargo("build --locked --workspace --examples --benches");
        return run::passes(&mut targets::compiled_by_clippy(rest));
    }
    run::passes(&mut run::cargo(
        "clippy --locked --workspace --all-targets -- -D warnings",
    ))
}

/// The tests of [`PURE`], built without the features for disks, processes and clocks; with `--built` as [`test()`]
/// builds them.
pub(crate) fn pure(arguments: &[String]) -> Outcome {
    let mut command = match arguments.iter().any(|it| it == "--built") {
        true => targets::other_tests()?,
        false => run::cargo("test --locked -p replicator -p twinblk --no-default-features --lib"),
    };
    command.args(["--no-fail-fast", "--"]).args(PURE);
    command.env("PROPTEST_RNG_SEED", proptest_seed());
    run::passes(&mut command)
}

/// As with the new seeds: other cases for every commit, but the same ones whenever that is tested again.
fn proptest_seed() -> String {
    run::tree_number().to_string()
}

pub(crate) fn ci(arguments: &[String]) -> Outcome {
    // A child is needed, because a process must not change its own environment.
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let mut command = std::process::Command::new(program);
    run::passes(command.arg("test").args(arguments).env("CI", "true"))
}

pub(crate) fn tidy(_arguments: &[String]) -> Outcome {
    Ok(run::passes(&mut run::cargo("fmt --all --check"))?
        & run::passes(&mut run::cargo(
            "test --quiet --locked -p twinblk --test architecture",
        ))?)
}

pub(crate) fn fix(_arguments: &[String]) -> Outcome {
    run::passes(&mut run::cargo("fmt --all"))
}

pub(crate) fn sim(arguments: &[String]) -> Outcome {
    optimised("sim", arguments)
}

pub(crate) fn explore(arguments: &[String]) -> Outcome {
    optimised("explore", arguments)
}

pub(crate) fn nbd_conformance(arguments: &[String]) -> Outcome {
    let mut command = run::cargo("run --quiet --locked -p nbd-conformance --");
    run::passes(command.args(arguments))
}

pub(crate) fn console(arguments: &[String]) -> Outcome {
    if arguments.iter().any(|it| it == "--no-browser") {
        return cockpit::check();
    }
    let tests = match arguments.iter().any(|it| it == "--guest") {
        true => cockpit::guest_tests,
        false => cockpit::browser_tests,
    };
    let mut programs = run::cargo("build --locked -p twinblk -p twinblk-tools --bins");
    Ok(cockpit::check()? && run::passes(&mut programs)? && tests()?)
}

pub(crate) fn packages(_arguments: &[String]) -> Outcome {
    Ok(debian::install()? & kernel::SMALL.fetch()? & cockpit::fetch_server()?)
}

fn optimised(program: &str, arguments: &[String]) -> Outcome {
    run::passes(simulator(program).args(arguments))
}

/// The command that runs a program of the simulator, optimised and with assertions.
pub(crate) fn simulator(program: &str) -> std::process::Command {
    run::cargo(&format!(
        "run --quiet --locked {SIM_PROFILE} -p sim --bin {program} --"
    ))
}

/// The command that runs the simulator with the same assertions, but optimised as a whole: for runs of many minutes.
pub(crate) fn campaign() -> std::process::Command {
    let mut command = run::cargo("run --quiet --locked --profile campaign -p sim --bin sim --");
    // Each run takes its memory and frees it again. If the allocator keeps that, in huge pages, runs are a tenth faster.
    let tunables = "glibc.malloc.trim_threshold=1073741824:glibc.malloc.top_pad=67108864:\
                    glibc.malloc.tcache_count=512:glibc.malloc.hugetlb=1";
    command.env("GLIBC_TUNABLES", tunables);
    command
}

pub(crate) fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|value| value == "true")
}

/// Makes an empty file, to which tests that skip themselves add a line each.
fn skip_list() -> PathBuf {
    let path = run::target_dir().join("skipped-tests.txt");
    if let Err(error) = std::fs::write(&path, "") {
        eprintln!(
            "xtask: {}: {error}; skipped tests will not be listed",
            path.display()
        );
    }
    path
}
