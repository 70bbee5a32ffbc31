//! `sim --rows` and `sim --row`: plays the stories of the numbered scenarios, and prints a line for each.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use sim::clock::SECS;
use sim::rows::story::{Story, parse};
use sim::rows::{Played, TABLE, run_story};
use sim::run::Stopwatch;

use super::Arguments;

/// Number of seeds for each story, unless it is given.
const SEEDS: u64 = 5;

/// Returns whether every story that was asked for holds.
pub(crate) fn run(arguments: &Arguments) -> bool {
    let stories = match chosen(arguments) {
        Ok(stories) => stories,
        Err(error) => {
            println!("FAILED: {error}");
            return false;
        }
    };
    let is_single = arguments.how.verbose || arguments.hours.is_some() || arguments.seed.is_some();
    let count = (arguments.seeds).unwrap_or(if is_single { 1 } else { SEEDS });
    let first = arguments.seed.or(arguments.base).unwrap_or(1);
    let told = play_all(&stories, first..first + count, arguments);
    println!(" row  verdict   runs     ms  story");
    told.iter().for_each(|(lines, _)| println!("{lines}"));
    let rows = |is_it: &dyn Fn(&Story, bool) -> bool| {
        let all = stories.iter().zip(&told);
        let found = all.filter(|(story, (_, holds))| is_it(story, *holds));
        found.map(|it| it.0.row()).collect::<BTreeSet<_>>().len()
    };
    let failed = rows(&|_, holds| !holds);
    let in_part = rows(&|story, _| story.lacks.is_some() && !story.steps.is_empty());
    let not_run = rows(&|story, _| story.steps.is_empty());
    let whole = rows(&|_, _| true) - rows(&|story, _| story.lacks.is_some());
    println!(
        "{}: {whole} rows run, {in_part} only in part, {not_run} not at all; {count} seeds from {first}; {failed} rows failed",
        if failed == 0 { "OK" } else { "FAILED" },
    );
    failed == 0
}

fn chosen(arguments: &Arguments) -> Result<Vec<Story>, String> {
    let mut stories = match &arguments.table {
        Some(path) => (std::fs::read_to_string(path).map_err(|error| error.to_string()))
            .and_then(|text| parse(&text))
            .map_err(|error| format!("{path}: {error}"))?,
        None => parse(TABLE).map_err(|error| format!("rows.txt: {error}"))?,
    };
    stories
        .retain(|it| it.row().is_some() && arguments.row.is_none_or(|row| it.row() == Some(row)));
    if let Some(hours) = arguments.hours {
        (stories.iter_mut()).for_each(|it| it.soak_for(hours.max(1) * 3600 * SECS));
    }
    match stories.is_empty() {
        true => Err("the table has no such row".into()),
        false => Ok(stories),
    }
}

/// For each story: what to print, and whether it holds.
fn play_all(stories: &[Story], seeds: Range<u64>, arguments: &Arguments) -> Vec<(String, bool)> {
    let (next, told) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..arguments.threads.unwrap_or(2) {
            scope.spawn(|| {
                loop {
                    let nr = next.fetch_add(1, Ordering::Relaxed);
                    let Some(story) = stories.get(nr) else { return };
                    let one = play_one(story, seeds.clone(), arguments);
                    told.lock().expect("runs do not panic").push((nr, one));
                }
            });
        }
    });
    let mut told = told.into_inner().expect("runs do not panic");
    told.sort();
    told.into_iter().map(|(_, one)| one).collect()
}

fn play_one(story: &Story, seeds: Range<u64>, arguments: &Arguments) -> (String, bool) {
    let (clock, row) = (Stopwatch::start(), &story.name);
    let (mut runs, mut notes, mut trace, mut holds) = (0, Vec::new(), String::new(), true);
    for seed in seeds.filter(|_| !story.steps.is_empty()) {
        let Played {
            outcome,
            runs: more,
            counts,
        } = run_story(story, seed, arguments.how.verbose);
        runs += more;
        trace = outcome.trace;
        notes.extend(counts.map(|counts| format!("seed {seed}: {counts}")));
        if let Some(violation) = outcome.violation {
            let hours = (arguments.hours).map_or_else(String::new, |it| format!(" --hours {it}"));
            notes.push(format!("seed {seed}: {violation}"));
            notes.push(format!(
                "replay: cargo xtask sim --row {row} --seed {seed}{hours} -v"
            ));
            holds = false;
            break;
        }
    }
    notes.extend(
        story
            .lacks
            .iter()
            .map(|why| format!("not simulated: {why}")),
    );
    let verdict = match (holds, &story.lacks) {
        (false, _) => "FAILED",
        (true, None) => "holds",
        (true, Some(_)) if runs > 0 => "in part",
        (true, Some(_)) => "not run",
    };
    let (millis, title) = (clock.elapsed().as_millis(), &story.title);
    notes.insert(
        0,
        format!("{trace}{row:>4}  {verdict:<8}{runs:>6}{millis:>7}  {title}"),
    );
    (notes.join(&format!("\n{:31}", "")), holds)
}
