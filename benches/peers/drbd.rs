//! The client of `cargo xtask bench-drbd`. It runs in the emulated Primary, and takes the place of a guest's driver:
//! each system offers it a vhost-user socket.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use testkit::report::figures::{Quartiles, grouped, ratio};
use testkit::report::{section, verdict};

use crate::cases::{CASES, Case, LARGE};
use crate::ledger::Ledger;
use crate::load::{self, WORKING_SET};
use crate::options::Options;
use crate::systems::fill;
use crate::vhost::VhostQueue;

/// The name of each system's socket, and its title.
const SYSTEMS: [(&str, &str); 4] = [
    ("vhost", "twinblk, vhost-user"),
    ("nbd", "twinblk, NBD"),
    ("drbd", "DRBD"),
    ("drbd-crc", "DRBD with crc32c"),
];
/// The columns of ratios, as indices into [`SYSTEMS`]. The targets are for the first.
const RATIOS: [(&str, usize, usize); 3] = [
    ("vhost-user ÷ DRBD", 0, 2),
    ("vhost-user ÷ DRBD with crc32c", 0, 3),
    ("NBD ÷ DRBD", 1, 2),
];
/// The cases, each with its target if it has one.
const TARGETS: [(&str, Option<f64>); 5] = [
    ("read-1", None),
    ("read-32", None),
    ("write-1", Some(1.0)),
    ("flush", Some(0.9)),
    ("write-32", Some(1.5)),
];
/// Longer than on real hardware: the emulator translates code when it first runs.
const WARM_UP: Duration = Duration::from_millis(200);

struct Row {
    case: &'static Case,
    target: Option<f64>,
    /// For each pass, the requests a second of each system.
    rates: Vec<[f64; SYSTEMS.len()]>,
}

/// Measures the systems in turns, and returns the tables.
pub(crate) fn compare(dir: &Path, options: &Options) -> Result<String> {
    let connect = |system: usize, load| VhostQueue::connect(&dir.join(SYSTEMS[system].0), load);
    let mut ledgers = SYSTEMS.map(|_| Ledger::new(WORKING_SET));
    for (system, ledger) in ledgers.iter_mut().enumerate() {
        eprintln!("filling {}", SYSTEMS[system].1);
        fill(&mut connect(system, LARGE)?, WORKING_SET, ledger)?;
    }
    let row = |case: &'static Case| {
        let (_, target) = TARGETS.into_iter().find(|it| it.0 == case.name)?;
        options.has_case(case.name).then_some(Row {
            case,
            target,
            rates: Vec::new(),
        })
    };
    let mut rows = Vec::from_iter(CASES.iter().filter_map(row));
    let mut random = options.seed;
    for pass in 1..=options.passes {
        eprintln!("pass {pass} of {}", options.passes);
        for Row { case, rates, .. } in &mut rows {
            let mut of_pass = [0.0; SYSTEMS.len()];
            for system in crate::shuffled(SYSTEMS.len(), &mut random) {
                let mut queue = connect(system, case.load)?;
                let mut run = |time| {
                    load::run(
                        &mut queue,
                        case.load,
                        &mut ledgers[system],
                        load::during(time),
                    )
                    .with_context(|| format!("{}: {}", SYSTEMS[system].1, case.title))
                };
                run(WARM_UP)?;
                of_pass[system] = run(options.time)?.rate();
            }
            rates.push(of_pass);
        }
    }
    Ok(ratios(&rows) + &rates(&rows))
}

fn ratios(rows: &[Row]) -> String {
    let cells = |row: &Row| {
        let ratios =
            RATIOS.map(|(_, a, b)| Quartiles::of(row.rates.iter().map(|it| it[a] / it[b])));
        let target = |least| format!("{least}: {}", verdict(ratios[0].median >= least));
        let mut cells = vec![row.case.title.to_owned()];
        cells.extend(ratios.iter().map(|it| it.show(ratio)));
        cells.push(row.target.map_or_else(String::new, target));
        cells
    };
    let mut head = vec!["load".to_owned()];
    head.extend(RATIOS.map(|it| it.0.to_owned()));
    head.push("target of the first".to_owned());
    let note = "Ratios within each pass: the median, and the quartiles in brackets.";
    section("twinblk ÷ DRBD", note, &head, 1, rows.iter().map(cells))
}

fn rates(rows: &[Row]) -> String {
    let cells = |row: &Row| {
        let median =
            |system: usize| grouped(Quartiles::of(row.rates.iter().map(|it| it[system])).median);
        let mut cells = vec![row.case.title.to_owned()];
        cells.extend((0..SYSTEMS.len()).map(median));
        cells
    };
    let mut head = vec!["requests per second".to_owned()];
    head.extend(SYSTEMS.map(|it| it.1.to_owned()));
    section("Rates", "Medians.", &head, 1, rows.iter().map(cells))
}
