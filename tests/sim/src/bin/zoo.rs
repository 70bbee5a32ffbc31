//! `zoo`: is every planted bug found, by how many seeds, and by which checker?
//!
//! ```text
//! zoo --seeds N [--shrink] [--minutes M] [--report FILE] [--known FILE] [NAME...]      hunts each
//! zoo NAME --seed S [-v] [--shrink]                       what it does to one run
//! ```
//! Only the copy of the tree that `cargo xtask zoo` makes has planted bugs. The report gets a line for each
//! bug: name, seeds run, first seed that broke a promise, the promise, and, with `--shrink`, what is left of
//! the plan once everything is taken out that is not needed; fields are separated by tabs. `--known` names
//! a file with a seed for each bug, which is tried first.
//!
//! A bug counts as found only if the seed that shows it passes without it.

use std::io::Write as _;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use sim::plan::{
    COMPLETE_FROM, FAST_PATHS_FROM, HASTE_FROM, IMPAIRED_FROM, PACKING_FROM, Plan, SAMPLES_FROM,
    SEGMENTS_FROM, STREAMS_FROM,
};
use sim::planted;
use sim::replay::{How, replay};
use sim::rows::{TABLE, run_story, story};
use sim::run::{Stopwatch, campaign, run_plan, run_seed};
use sim::shrink::shrink;

/// The first seed for most bugs. The plans from here on stay as they are, so a hunt does not change whenever a kind of
/// fault is added; they lack the kinds that came with `COMPLETE_FROM`.
const FIRST: u64 = HASTE_FROM;
const THREADS: usize = 2;
/// Number of seeds with which each story is played.
const STORY_SEEDS: u64 = 20;

struct Arguments {
    seeds: u64,
    seed: Option<u64>,
    how: How,
    /// Time after which no further bug is begun.
    limit: Option<Duration>,
    report: Option<String>,
    /// Text of the file with known seeds; empty if none was given.
    known: String,
    names: Vec<String>,
}

fn parse(arguments: impl Iterator<Item = String>) -> Result<Arguments, String> {
    let mut parsed = Arguments {
        seeds: 0,
        seed: None,
        how: How::default(),
        limit: None,
        report: None,
        known: String::new(),
        names: Vec::new(),
    };
    let mut arguments = arguments;
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().ok_or(format!("{argument} needs a value"));
        match argument.as_str() {
            "--seeds" => parsed.seeds = number(&value()?)?,
            "--seed" => parsed.seed = Some(number(&value()?)?),
            "--shrink" => parsed.how.shrink = true,
            "-v" => parsed.how.verbose = true,
            "--minutes" => {
                parsed.limit = Some(Duration::from_secs(number(&value()?)? * 60));
            }
            "--report" => parsed.report = Some(value()?),
            "--known" => {
                let path = value()?;
                let told = |error| format!("{path}: {error}");
                parsed.known = std::fs::read_to_string(&path).map_err(told)?;
            }
            name if planted::NAMES.contains(&name) => parsed.names.push(argument),
            name => return Err(format!("{name} is not planted here")),
        }
    }
    Ok(parsed)
}

fn number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{text} is no number"))
}

fn main() -> ExitCode {
    let arguments = match parse(std::env::args().skip(1)) {
        Ok(arguments) => arguments,
        Err(error) => {
            eprintln!("zoo: {error}");
            return ExitCode::from(2);
        }
    };
    // A panic of the code under test is a violation, and is reported as one.
    std::panic::set_hook(Box::new(|_| {}));
    let clock = Stopwatch::start();
    let (mut found, mut all) = (0, 0);
    for (nr, name) in planted::NAMES.iter().enumerate() {
        if !arguments.names.is_empty() && !arguments.names.iter().any(|one| one == name) {
            continue;
        }
        if arguments
            .limit
            .is_some_and(|limit| clock.elapsed() >= limit)
        {
            println!("zoo: more next time");
            break;
        }
        all += 1;
        planted::plant(Some(nr));
        if let Some(seed) = arguments.seed {
            return match replay(Plan::of_seed(seed), &arguments.how) {
                true => ExitCode::SUCCESS,
                false => ExitCode::FAILURE,
            };
        }
        let known = known_seed(&arguments.known, name);
        let caught = match row_of(name) {
            Some(row) => hunt_in_row(nr, row),
            None => hunt(&arguments, nr, first_seed(name), known),
        };
        let line = match caught {
            Ok(catch) => {
                found += 1;
                catch
            }
            Err(why) => format!("{}\t-\t-\t-\t-\t{why}", arguments.seeds),
        };
        println!("{name}\t{line}");
        if let Some(path) = &arguments.report
            && let Err(error) = add_line(path, &format!("{name}\t{line}"))
        {
            eprintln!("zoo: {path}: {error}");
            return ExitCode::FAILURE;
        }
    }
    println!("zoo: {found} of {all} planted bugs found");
    if found == all {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn add_line(path: &str, line: &str) -> std::io::Result<()> {
    let mut file = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(path)?;
    writeln!(file, "{line}")
}

/// The seed that has shown the bug, from lines of `NAME SEED`.
fn known_seed(known: &str, name: &str) -> Option<u64> {
    let mut lines = known.lines().filter_map(|line| line.split_once(' '));
    lines.find(|(bug, _)| *bug == name)?.1.parse().ok()
}

/// Where the hunt for a bug begins. Smaller seeds than `COMPLETE_FROM` have no NBD sessions, one version, and no
/// stories; those below `IMPAIRED_FROM` have no links that half work.
fn first_seed(name: &str) -> u64 {
    let needs_a_story = [
        "undo-keeps-the-marks",
        "sealed-primary-waits",
        "other-volume-is-read",
        "rounds-wait-for-each-other",
        "add-not-awaited",
        "wait-without-grant",
    ];
    if name.starts_with("link-") {
        IMPAIRED_FROM
    } else if name.starts_with("paced-") {
        STREAMS_FROM
    } else if name.starts_with("sample-") {
        SAMPLES_FROM
    } else if name.starts_with("packing-") {
        PACKING_FROM
    } else if name.starts_with("segment-") {
        SEGMENTS_FROM
    } else if ["durable-", "prefetch-", "stream-"]
        .iter()
        .any(|it| name.starts_with(it))
    {
        FAST_PATHS_FROM
    } else if name.starts_with("nbd-")
        || name.starts_with("versions-")
        || needs_a_story.contains(&name)
    {
        COMPLETE_FROM
    } else {
        FIRST
    }
}

/// The row whose stories must show the bug, if only stories run its code: plans have no guests.
fn row_of(name: &str) -> Option<u64> {
    match name.split_once('-')?.0 {
        "fence" => Some(82),
        "founding" => Some(91),
        "newer" => Some(92),
        "writer" => Some(93),
        "reexec" => Some(95),
        "proposal" => Some(96),
        _ => None,
    }
}

/// Like [`hunt`], among the stories of a row.
fn hunt_in_row(bug: usize, row: u64) -> Result<String, String> {
    let stories = story::parse(TABLE)?;
    for seed in 1..=STORY_SEEDS {
        for story in stories.iter().filter(|it| it.row() == Some(row)) {
            let violation = |bug| {
                planted::plant(bug);
                run_story(story, seed, false).outcome.violation
            };
            let Some(found) = violation(Some(bug)) else {
                continue;
            };
            if violation(None).is_some() {
                return Err(format!("row {row} fails without the bug, too"));
            }
            let detail = found.detail.replace(['\t', '\n'], " ");
            return Ok(format!(
                "{seed}\t{seed}\t{}\t-\t-\trow {row}: {detail}",
                found.promise
            ));
        }
    }
    Err(format!("no story of row {row} shows it"))
}

/// Whether the plan passes while the bug of this number is switched off.
fn passes_without(bug: usize, plan: &Plan) -> bool {
    planted::plant(None);
    let passes = run_plan(plan, false).violation.is_none();
    planted::plant(Some(bug));
    passes
}

/// The first seed that shows the bug of this number, and what was seen; or why there is none.
fn hunt(
    arguments: &Arguments,
    bug: usize,
    first: u64,
    known: Option<u64>,
) -> Result<String, String> {
    let over = AtomicBool::new(false);
    if let Some(seed) = known
        && let Some(violation) = run_seed(seed, false).violation
        && passes_without(bug, &Plan::of_seed(seed))
    {
        return Ok(format!(
            "1\t{seed}\t{}\t-\t-\t{}",
            violation.promise, violation.detail
        ));
    }
    let next = |nr| (nr < arguments.seeds && !over.load(Ordering::Relaxed)).then_some(first + nr);
    let summary = campaign(
        THREADS,
        |seed| run_seed(seed, false),
        next,
        |_, _| over.store(true, Ordering::Relaxed),
    );
    let (seed, violation) = summary.failures.first().ok_or("no seed shows it")?;
    let plan = Plan::of_seed(*seed);
    if !passes_without(bug, &plan) {
        return Err(format!("seed {seed} fails without the bug, too"));
    }
    let small = arguments.how.shrink.then(|| shrink(&plan).0);
    let small = small.filter(|it| passes_without(bug, it)).unwrap_or(plan);
    Ok(format!(
        "{}\t{seed}\t{}\t{}\t{}\t{}",
        seed - first + 1,
        violation.promise,
        small.faults.len(),
        small.ops.len(),
        violation.detail.replace(['\t', '\n'], " "),
    ))
}
