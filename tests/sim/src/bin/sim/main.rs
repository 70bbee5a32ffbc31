//! `sim`: runs seeds and says what broke.

mod journal;
mod rows;

use std::process::ExitCode;
use std::time::Duration;

use sim::checkers::Violation;
use sim::clock::MILLIS;
use sim::plan::{Plan, SAMPLES_FROM};
use sim::replay::{How, replay};
use sim::run::{Summary, campaign, run_seed, run_seed_twice};

const USAGE: &str = "\
sim --seeds N [--base B] [--minutes M] [--threads T]   N seeds from B on (B is random by default)
    [--twice] [--report FILE]                          each twice; the figures into a file
sim --seed S [-v] [--shrink] [--twice]                 one seed; -v prints the last events
sim --plan FILE [-v] [--shrink] [--twice]              the plan in FILE, as --shrink writes it
sim --corpus FILE                                      every seed in FILE
sim --rows [--seeds N] [--base B] [--table FILE]       the numbered scenarios, each with N seeds from B on
sim --row R [--seed S [-v]] [--hours H]                one of them; --hours is the length of row 80
sim --journal FILE                                     what a client of real nodes saw, as chaos records it";

/// After how many seeds a run says how far it is.
const PROGRESS_EVERY: u64 = 2000;

#[derive(Debug, Default)]
struct Arguments {
    seeds: Option<u64>,
    base: Option<u64>,
    minutes: Option<u64>,
    threads: Option<usize>,
    seed: Option<u64>,
    plan: Option<String>,
    corpus: Option<String>,
    report: Option<String>,
    journal: Option<String>,
    rows: bool,
    row: Option<u64>,
    /// A file with other stories than those of `rows.txt`.
    table: Option<String>,
    hours: Option<u64>,
    /// A coverage mark that no run reached is a failure.
    marks: bool,
    how: How,
}

fn parse(arguments: impl Iterator<Item = String>) -> Result<Arguments, String> {
    let mut parsed = Arguments::default();
    let mut arguments = arguments;
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().ok_or(format!("{argument} needs a value"));
        let number = |text: String| {
            text.parse::<u64>()
                .map_err(|_| format!("{argument}: {text} is not a number"))
        };
        match argument.as_str() {
            "--seeds" => parsed.seeds = Some(number(value()?)?),
            "--base" => parsed.base = Some(number(value()?)?),
            "--minutes" => parsed.minutes = Some(number(value()?)?),
            "--threads" => {
                parsed.threads = Some(usize::try_from(number(value()?)?).unwrap_or(1).max(1));
            }
            "--seed" => parsed.seed = Some(number(value()?)?),
            "--plan" => parsed.plan = Some(value()?),
            "--corpus" => parsed.corpus = Some(value()?),
            "--report" => parsed.report = Some(value()?),
            "--journal" => parsed.journal = Some(value()?),
            "--rows" => parsed.rows = true,
            "--row" => parsed.row = Some(number(value()?)?),
            "--table" => parsed.table = Some(value()?),
            "--hours" => parsed.hours = Some(number(value()?)?),
            "--marks" => parsed.marks = true,
            "-v" => parsed.how.verbose = true,
            "--shrink" => (parsed.how.shrink, parsed.how.keep) = (true, true),
            "--twice" => parsed.how.twice = true,
            _ => return Err(format!("unknown argument {argument}")),
        }
    }
    Ok(parsed)
}

fn main() -> ExitCode {
    let arguments = match parse(std::env::args().skip(1)) {
        Ok(arguments) => arguments,
        Err(error) => {
            eprintln!("sim: {error}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    if let Some(path) = &arguments.journal {
        return ExitCode::from(u8::from(!journal::judge(path)));
    }
    // A panic of the code under test is reported as a violation, with its seed.
    if !arguments.how.verbose {
        std::panic::set_hook(Box::new(|_| {}));
    }
    if arguments.rows || arguments.row.is_some() {
        return ExitCode::from(u8::from(!rows::run(&arguments)));
    }
    let (how, seed) = (&arguments.how, arguments.seed);
    let good = match (&arguments.plan, seed, &arguments.corpus, arguments.seeds) {
        (Some(path), ..) => planned(path, how),
        (None, Some(seed), ..) => replay(Plan::of_seed(seed), how),
        (None, None, Some(path), _) => corpus(path, &arguments),
        (None, None, None, Some(seeds)) => many_seeds(seeds, &arguments),
        (None, None, None, None) => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    if good {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn planned(path: &str, how: &How) -> bool {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
    match text.and_then(|text| Plan::from_text(&text)) {
        Ok(plan) => replay(plan, how),
        Err(error) => {
            println!("FAILED: {path}: {}", error.trim_end());
            false
        }
    }
}

fn corpus(path: &str, arguments: &Arguments) -> bool {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) => {
            println!("FAILED: {path}: {error}");
            return false;
        }
    };
    let seeds: Vec<u64> = match sim::run::parse_corpus(&text) {
        Ok(seeds) => seeds,
        Err(error) => {
            println!("FAILED: {path}: {error}");
            return false;
        }
    };
    let threads = arguments.threads.unwrap_or(2);
    let next = |nr| seeds.get(usize::try_from(nr).ok()?).copied();
    let run = |seed| run_seed(seed, false);
    let summary = campaign(threads, run, next, tell);
    report(&summary)
}

fn many_seeds(seeds: u64, arguments: &Arguments) -> bool {
    let base = arguments.base.unwrap_or_else(fresh_base);
    println!("sim: {seeds} seeds from base {base}");
    let limit = arguments
        .minutes
        .map(|minutes| Duration::from_secs(minutes * 60));
    let clock = sim::run::Stopwatch::start();
    let threads = arguments.threads.unwrap_or(2);
    let next = |nr: u64| {
        let elapsed = clock.elapsed();
        let is_due = nr < seeds && limit.is_none_or(|limit| elapsed < limit);
        if is_due && nr > 0 && nr.is_multiple_of(PROGRESS_EVERY) {
            eprintln!("sim: {}", progress(nr, seeds, elapsed, limit));
        }
        is_due.then_some(base + nr)
    };
    let run = |seed| match arguments.how.twice {
        true => run_seed_twice(seed),
        false => run_seed(seed, false),
    };
    let summary = campaign(threads, run, next, tell);
    let seconds = clock.elapsed().as_secs_f64().max(0.001);
    let core_seconds = processor_seconds().unwrap_or(seconds);
    println!(
        "sim: {:.1} seeds/s, {:.0} writes in a second of one core",
        per_second(summary.seeds, seconds),
        per_second(summary.figures.writes, core_seconds)
    );
    let written = match &arguments.report {
        Some(path) => sim::marks::figures_line().and_then(|marks| {
            std::fs::write(path, figures_line(base, core_seconds, &summary) + &marks)
        }),
        None => Ok(()),
    };
    if let Err(error) = &written {
        println!("FAILED: no report: {error}");
    }
    let marked = tell_marks() || !arguments.marks;
    report(&summary) & written.is_ok() & marked
}

/// How far a run is that ends after `seeds` or at the `limit`, whichever comes first.
#[allow(clippy::cast_precision_loss, reason = "figures for people")]
fn progress(done: u64, seeds: u64, elapsed: Duration, limit: Option<Duration>) -> String {
    let seconds = elapsed.as_secs_f64();
    let rate = per_second(done, seconds);
    let by_seeds = seeds as f64 / rate;
    let total = limit.map_or(by_seeds, |limit| by_seeds.min(limit.as_secs_f64()));
    let (percent, minutes) = (100.0 * seconds / total, (total - seconds) / 60.0);
    format!("{percent:.0} %, {rate:.1} seeds/s, {minutes:.0} min left")
}

/// Prints the coverage marks that no run reached, and returns whether all were reached.
fn tell_marks() -> bool {
    match sim::marks::never_taken() {
        Ok((never, all)) => {
            println!("sim: {} of {all} marks taken", all - never.len());
            for name in &never {
                println!("  never: {name}");
            }
            never.is_empty()
        }
        Err(error) => {
            println!("sim: no marks: {error}");
            false
        }
    }
}

#[allow(clippy::cast_precision_loss, reason = "a rate for people")]
fn per_second(count: u64, seconds: f64) -> f64 {
    count as f64 / seconds
}

/// Processor time that this process has used on all cores; `None` if the kernel does not tell.
fn processor_seconds() -> Option<f64> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The program's name, in brackets, may contain anything.
    let (_, fields) = stat.rsplit_once(')')?;
    let ticks = |nr| fields.split_whitespace().nth(nr)?.parse::<u64>().ok();
    // In user mode and in the kernel, in hundredths of a second (proc(5)).
    let (user, kernel) = (ticks(11)?, ticks(12)?);
    Some(per_second(user + kernel, 100.0).max(0.01))
}

/// A random first seed: probably nobody has run these seeds yet, and they are short enough to type.
fn fresh_base() -> u64 {
    use std::hash::{BuildHasher, Hasher};
    let hasher = std::collections::hash_map::RandomState::new().build_hasher();
    SAMPLES_FROM + hasher.finish() % 1_000_000_000
}

fn tell(seed: u64, violation: &Violation) {
    println!("seed {seed}: {violation}");
    println!("  replay: cargo xtask sim --seed {seed} -v");
}

/// A line for programs: a name, and then figures as `key=value`.
fn figures_line(base: u64, core_seconds: f64, summary: &Summary) -> String {
    let figures = &summary.figures;
    format!(
        "seeds base={base} count={} violations={} events={} writes={} reads={} flushes={} faults={} failovers={} \
         takeovers={} lossless={} losing={} losing_c={} forced={} over_budget={} core_ms={:.0}\n",
        summary.seeds,
        summary.failures.len(),
        figures.events,
        figures.writes,
        figures.reads,
        figures.flushes,
        figures.faults,
        figures.failovers,
        figures.takeovers,
        figures.lossless,
        figures.losing,
        figures.losing_c,
        figures.forced,
        figures.over_budget,
        core_seconds * 1000.0,
    )
}

fn report(summary: &Summary) -> bool {
    let figures = &summary.figures;
    if let Some((seed, _)) = summary.failures.first() {
        let outcome = run_seed(*seed, true);
        let lines: Vec<_> = outcome.trace.lines().collect();
        println!("last events of seed {seed}:");
        for line in &lines[lines.len().saturating_sub(40)..] {
            println!("  {line}");
        }
    }
    println!(
        "sim: {} seeds, {} events, {} writes, {} reads, {} flushes, {} faults, {} failovers, \
         {} of them takeovers ({} lossless, {} losing, {} ms at most in a series), {} deadlines after a single fault, \
         {} forced, {} failbacks, {} grown, {} joined, {} mended, {} over budget",
        summary.seeds,
        figures.events,
        figures.writes,
        figures.reads,
        figures.flushes,
        figures.faults,
        figures.failovers,
        figures.takeovers,
        figures.lossless,
        figures.losing,
        figures.unserved / MILLIS,
        figures.deadlines,
        figures.forced,
        figures.failbacks,
        figures.grown,
        figures.joined,
        figures.mended,
        figures.over_budget,
    );
    let failed = summary.failures.len();
    let verdict = if failed == 0 { "OK" } else { "FAILED" };
    println!(
        "{verdict}: {} passed, {failed} failed",
        summary.seeds - failed as u64
    );
    failed == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_towards_the_nearer_end() {
        let minutes = |count: u64| Duration::from_secs(count * 60);
        for (limit, line) in [
            (None, "10 %, 50.0 seeds/s, 18 min left"),
            (Some(minutes(60)), "10 %, 50.0 seeds/s, 18 min left"),
            (Some(minutes(8)), "25 %, 50.0 seeds/s, 6 min left"),
        ] {
            assert_eq!(progress(6000, 60_000, minutes(2), limit), line);
        }
    }
}
