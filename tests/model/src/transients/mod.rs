//! Gives each part of a site each transient fault for each length, under a real guest, and measures what that costs.
//!
//! A switch that is away for 30 s may pause the guest. It must not lose a write, reboot the guest or need a command.
//!
//! | module | job |
//! |---|---|
//! | `cell` | pure: parts, faults and lengths |
//! | `pair` | pure: a second fault or a reflex beside the first |
//! | `outcome` | pure: the figures and the verdict of a cell |
//! | `site` | the cluster of one cell, and its service manager |
//! | `guest`, `watch` | the guest's acknowledged writes; its pauses |
//! | `injector` | the faults, and the evidence of their effect |
//! | `second` | the steps of that second half |
//! | `trial` | the steps of one cell |

mod cell;
mod guest;
mod injector;
mod outcome;
mod pair;
mod second;
mod site;
mod trial;
mod watch;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use testkit::cgroup::GuestCgroups;
use testkit::clock::now;
use testkit::error::{Result, ensure};
use testkit::{fault_disk, libvirt, network, parallel, process, report, wait};

use cell::Cell;
use outcome::{PASSED, TITLES};

/// About what a cell takes beyond its fault.
const OVERHEAD: Duration = Duration::from_secs(25);

/// Every transient fault of every part, under a real guest.
#[derive(clap::Parser)]
pub struct Options {
    /// Only these cells, such as `switch`, `data/slow` or `link-a/gone,lossy/5`
    #[arg(value_name = "FILTER")]
    filters: Vec<String>,
    /// Run this many pairs instead, each with a second fault or an administrator's reflex; a filter selects by the first
    #[arg(long, value_name = "COUNT")]
    pairs: Option<u64>,
    /// The seed of the first pair; each further one has the next
    #[arg(long, default_value_t = 0, requires = "pairs")]
    seed: u64,
    /// The directory with twinblkd, twinblk-arbitrator and twinadm
    #[arg(long, value_name = "DIR")]
    programs: PathBuf,
    /// The directory for the result of each cell, and the logs of those that fail
    #[arg(long, value_name = "DIR")]
    reports: PathBuf,
    /// Cells that run at once
    #[arg(long, default_value_t = 14, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    /// Skip the cells that have passed in an earlier run
    #[arg(long)]
    resume: bool,
    /// Also cut kvm-b off for the first 2 s of each fault, so that the nodes have to vote
    #[arg(long)]
    votes: bool,
    /// How long a cluster may take to recover without a command
    #[arg(long, value_name = "SECONDS", default_value_t = 180)]
    patience: u64,
    /// Also keep the logs of cells that pass
    #[arg(long)]
    keep: bool,
}

impl Options {
    fn logs(&self, cell: &Cell) -> PathBuf {
        let name = match cell.to_string().split_once(':') {
            Some((seed, _)) => format!("pair-{seed}"),
            None => cell.names.join("-"),
        };
        (self.reports).join(name + if self.votes { "-votes" } else { "" })
    }

    fn cells(&self) -> Vec<Cell> {
        let singles = Cell::select(&self.filters);
        let Some(count) = self.pairs else {
            return singles;
        };
        let pairs = (self.seed..)
            .take(usize::try_from(count).unwrap_or(usize::MAX))
            .map(pair::draw);
        pairs
            .filter(|pair| singles.iter().any(|it| it.names == pair.names))
            .collect()
    }

    fn result_file(&self, cell: &Cell) -> PathBuf {
        self.logs(cell).with_extension("tsv")
    }

    fn stored_row(&self, cell: &Cell) -> Option<[String; TITLES.len()]> {
        let line = fs::read_to_string(self.result_file(cell)).ok()?;
        Vec::from_iter(line.trim_end().split('\t').map(str::to_owned))
            .try_into()
            .ok()
    }

    fn has_passed(&self, cell: &Cell) -> bool {
        self.stored_row(cell)
            .is_some_and(|[_, result, ..]| result == PASSED)
    }
}

/// Why the table cannot run on this machine.
pub fn obstacle() -> Option<String> {
    libvirt::obstacle()
        .or_else(|| process::missing(&["mkfs.xfs", "mkfs.ext4", "tc"]))
        .or_else(fault_disk::obstacle)
        .or_else(network::obstacle)
        .or_else(|| GuestCgroups::make().err().map(|error| error.to_string()))
}

/// Runs the cells, prints their progress and table, and returns whether all have passed.
pub fn run(options: &Options) -> Result<bool> {
    for filter in options.filters.chunks(1) {
        let unknown = format!(
            "no cell matches `{}`; docs/dev/testing.md lists them",
            filter[0]
        );
        ensure(!Cell::select(filter).is_empty(), unknown)?;
    }
    let cells = options.cells();
    let due = cells
        .iter()
        .filter(|cell| !(options.resume && options.has_passed(cell)));
    fs::create_dir_all(&options.reports)?;
    play(options, &Vec::from_iter(due))?;
    print!("\n{}", report::head(&TITLES, 3));
    for row in cells.iter().filter_map(|cell| options.stored_row(cell)) {
        print!("{}", report::row(&row));
    }
    let passed = cells.iter().filter(|cell| options.has_passed(cell)).count();
    println!("\n{passed} of {} cells passed", cells.len());
    if passed < cells.len() {
        println!("the same command with --resume repeats only the others");
    }
    Ok(passed == cells.len())
}

fn play(options: &Options, cells: &[&Cell]) -> Result<()> {
    for cell in cells {
        fs::write(options.result_file(cell), "")?;
        fs::remove_dir_all(options.logs(cell)).ok();
    }
    let weight = |cell: &Cell| (cell.length + OVERHEAD).as_secs();
    let mut left: u64 = cells.iter().copied().map(weight).sum();
    let (begun, jobs, mut done) = (now(), usize::from(options.jobs), 0);
    let (mut planned, mut spent, mut stored) = (0, 0, Vec::new());
    println!("{} cells, {jobs} at once", cells.len());
    let play = |cell| {
        let begun = now();
        let outcome = network::in_thread(|| trial::run(cell, options, &options.logs(cell)));
        (cell, outcome.row(cell), begun.elapsed().as_secs())
    };
    let until_interrupt = cells
        .iter()
        .copied()
        .take_while(|_| wait::sleep(Duration::ZERO).is_ok());
    parallel::for_each(jobs, until_interrupt, play, |(cell, row, took)| {
        stored.push(fs::write(options.result_file(cell), row.join("\t") + "\n"));
        (done, left) = (done + 1, left - weight(cell));
        (planned, spent) = (planned + weight(cell), spent + took);
        let eta = left * spent / planned / (cells.len() - done).clamp(1, jobs) as u64;
        let (total, elapsed) = (cells.len(), begun.elapsed().as_secs());
        print!(
            "[{done}/{total}, {elapsed} s, ETA {eta} s] {}",
            report::row(&row)
        );
    });
    Ok(stored.into_iter().collect::<std::io::Result<()>>()?)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    /// No result of these cells depends on the speed of the machine.
    const SAMPLE: [&str; 4] = [
        "switch/gone/5",
        "data-a/lossy/1",
        "system-a/gone/5",
        "daemon-b/gone/1",
    ];

    #[test]
    fn a_sample_of_the_transient_faults_costs_no_reboot_and_no_command() {
        passes(&SAMPLE);
    }

    #[test]
    fn a_sample_of_pairs_loses_nothing() {
        passes(&["--pairs", "2", "--seed", "0"]);
    }

    fn passes(arguments: &[&str]) {
        let Ok(programs) = std::env::var("TWINBLK_TEST_PROGRAMS") else {
            test_common::skip("needs the programs that `cargo xtask test` builds");
            return;
        };
        if obstacle().is_none_or(|why| test_common::skip(&why)) {
            let dir = test_common::TestDir::new("transients");
            let words = [
                "transients",
                "--programs",
                &programs,
                "--reports",
                dir.to_str().unwrap(),
            ];
            assert!(run(&Options::parse_from(words.iter().chain(arguments))).unwrap());
        }
    }
}
