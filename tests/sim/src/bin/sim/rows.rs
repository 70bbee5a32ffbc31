//! `sim --rows` and `sim --row`: plays the stories of the numbered scenarios, and prints a line for each.

use std::collections::BTreeSet;
use std::ops::Range;

use sim::clock::SECS;
use sim::flags::{self, Flags, Result};
use sim::rows::story::{Story, parse};
use sim::rows::{Played, TABLE, run_story};
use sim::run::{now, parallel};

use super::Arguments;

/// Number of seeds for each story, unless it is given.
const SEEDS: u64 = 5;

/// Returns whether every story that was asked for holds.
pub(crate) fn run(row: Option<u64>, arguments: &Arguments, mut flags: Flags) -> Result<bool> {
    let mut stories = match flags.value::<String>("--table")? {
        Some(path) => flags::read(&path, parse)?,
        None => parse(TABLE).map_err(|error| format!("rows.txt: {error}"))?,
    };
    let hours = flags.value::<u64>("--hours")?;
    flags.finish()?;
    stories.retain(|story| story.row().is_some() && (row.is_none() || story.row() == row));
    stories.first().ok_or("the table has no such row")?;
    if let Some(hours) = hours {
        (stories.iter_mut()).for_each(|it| it.soak_for(hours.max(1) * 3600 * SECS));
    }
    let is_single = arguments.how.verbose || hours.is_some() || arguments.seed.is_some();
    let count = (arguments.seeds).unwrap_or(if is_single { 1 } else { SEEDS });
    let first = arguments.seed.or(arguments.base).unwrap_or(1);
    let play = |story| play_one(story, first..first + count, hours, arguments.how.verbose);
    let told = parallel(arguments.threads, stories.iter(), play);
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
    Ok(failed == 0)
}

fn play_one(story: &Story, seeds: Range<u64>, hours: Option<u64>, verbose: bool) -> (String, bool) {
    let (clock, row) = (now(), &story.name);
    let (mut runs, mut notes, mut trace, mut holds) = (0, Vec::new(), String::new(), true);
    for seed in seeds.filter(|_| !story.steps.is_empty()) {
        let Played {
            outcome,
            runs: more,
            counts,
        } = run_story(story, seed, verbose);
        runs += more;
        trace = outcome.trace;
        notes.extend(counts.map(|counts| format!("seed {seed}: {counts}")));
        if let Some(violation) = outcome.violation {
            let hours = hours.map_or_else(String::new, |it| format!(" --hours {it}"));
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
