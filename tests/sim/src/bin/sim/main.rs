//! `sim`: runs seeds and says what broke.

mod journal;
mod rows;

use std::process::ExitCode;
use std::time::Duration;

use sim::clock::MILLIS;
use sim::flags::{self, Flags, Result};
use sim::plan::{Plan, SAMPLES_FROM};
use sim::replay::{How, replay};
use sim::run::{
    FAILURES_MAX, Summary, THREADS, campaign, now, parse_corpus, run_seed, run_seed_twice,
};

const USAGE: &str = "name what to run:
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

/// The options of a run of seeds or stories.
struct Arguments {
    seeds: Option<u64>,
    base: Option<u64>,
    seed: Option<u64>,
    threads: usize,
    how: How,
}

fn main() -> ExitCode {
    flags::main(run)
}

fn run(mut flags: Flags) -> Result<bool> {
    if let Some(path) = flags.value::<String>("--journal")? {
        return flags.finish().map(|()| journal::judge(&path));
    }
    let arguments = Arguments {
        seeds: flags.value("--seeds")?,
        base: flags.value("--base")?,
        seed: flags.value("--seed")?,
        threads: flags.value("--threads")?.unwrap_or(THREADS),
        how: How {
            keep: true,
            ..How::take(&mut flags)
        },
    };
    // A panic of the code under test is reported as a violation, with its seed.
    if !arguments.how.verbose {
        std::panic::set_hook(Box::new(|_| {}));
    }
    let row = flags.value("--row")?;
    if flags.has("--rows") || row.is_some() {
        return rows::run(row, &arguments, flags);
    }
    let path = flags.value::<String>("--plan")?;
    let plan = path.map(|path| flags::read(&path, Plan::from_text));
    if let Some(plan) = plan.transpose()?.or(arguments.seed.map(Plan::of_seed)) {
        return flags.finish().map(|()| replay(plan, &arguments.how));
    }
    if let Some(path) = flags.value::<String>("--corpus")? {
        flags.finish()?;
        let seeds = flags::read(&path, parse_corpus)?;
        return Ok(report(&run_seeds(seeds.into_iter(), &arguments)));
    }
    many_seeds(arguments.seeds.ok_or(USAGE)?, &arguments, flags)
}

/// Prints each violation at once.
fn run_seeds(seeds: impl Iterator<Item = u64> + Send, arguments: &Arguments) -> Summary {
    campaign(arguments.threads, seeds, FAILURES_MAX, |seed| {
        let outcome = match arguments.how.twice {
            true => run_seed_twice(seed),
            false => run_seed(seed, false),
        };
        if let Some(violation) = &outcome.violation {
            println!("seed {seed}: {violation}\n  replay: cargo xtask sim --seed {seed} -v");
        }
        outcome
    })
}

fn many_seeds(seeds: u64, arguments: &Arguments, mut flags: Flags) -> Result<bool> {
    let minutes = flags.value::<u64>("--minutes")?;
    let (path, needs_all_marks) = (flags.value::<String>("--report")?, flags.has("--marks"));
    flags.finish()?;
    let base = arguments.base.unwrap_or_else(fresh_base);
    println!("sim: {seeds} seeds from base {base}");
    let limit = minutes.map(|minutes| Duration::from_secs(minutes * 60));
    let clock = now();
    let next = |nr: u64| {
        let elapsed = clock.elapsed();
        let is_due = nr < seeds && limit.is_none_or(|limit| elapsed < limit);
        if is_due && nr > 0 && nr.is_multiple_of(PROGRESS_EVERY) {
            eprintln!("sim: {}", progress(nr, seeds, elapsed, limit));
        }
        is_due.then_some(base + nr)
    };
    let summary = run_seeds((0..).map_while(next), arguments);
    let seconds = clock.elapsed().as_secs_f64().max(0.001);
    let core_seconds = processor_seconds().unwrap_or(seconds);
    println!(
        "sim: {:.1} seeds/s, {:.0} writes in a second of one core",
        per_second(summary.seeds, seconds),
        per_second(summary.figures.writes, core_seconds)
    );
    let marked = tell_marks() || !needs_all_marks;
    let has_passed = report(&summary);
    if let Some(path) = path {
        let (sums, marks) = (figures_line(&summary), sim::marks::figures_line()?);
        let core_ms = core_seconds * 1000.0;
        let text = format!("seeds base={base} {sums} core_ms={core_ms:.0}\n{marks}");
        std::fs::write(&path, text).map_err(|error| format!("{path}: {error}"))?;
    }
    Ok(has_passed && marked)
}

/// How far a run is that ends after `seeds` or at the `limit`, whichever comes first.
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

/// The sums, as `key=value`.
fn figures_line(summary: &Summary) -> String {
    let figures = &summary.figures;
    format!(
        "count={} violations={} events={} writes={} reads={} flushes={} faults={} failovers={} \
         takeovers={} lossless={} losing={} losing_c={} forced={} over_budget={} deadlines={} failbacks={} grown={} \
         joined={} mended={}",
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
        figures.deadlines,
        figures.failbacks,
        figures.grown,
        figures.joined,
        figures.mended,
    )
}

fn report(summary: &Summary) -> bool {
    if let Some((seed, _)) = summary.failures.first() {
        let outcome = run_seed(*seed, true);
        let lines: Vec<_> = outcome.trace.lines().collect();
        println!("last events of seed {seed}:");
        for line in &lines[lines.len().saturating_sub(40)..] {
            println!("  {line}");
        }
    }
    let (sums, ms) = (figures_line(summary), summary.figures.unserved / MILLIS);
    println!("sim: {sums}; a takeover in a series took at most {ms} ms");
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
