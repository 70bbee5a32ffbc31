//! The model test of twinadm's verbs.
//!
//! A round runs two verbs at once on real daemons, often with a fault, and follows the advice that they print. Every
//! volume, replica, snapshot, backup and file must then be as the model has it after the two verbs in one order or the
//! other, where a verb that failed has had all of its effect or none. A verb without effect must succeed when it is
//! repeated alone.
//!
//! | module | job |
//! |---|---|
//! | `model` | pure: the verbs, their effect, and the comparison with an observation |
//! | `schedule` | pure: what each round does |
//! | `lab` | one real cluster: runs verbs, breaks hosts, observes |
//! | `race` | overlaps verbs and a fault |
//! | `session` | the rounds of one cluster, and their checks |
//! | `tally` | what a run has covered |

// SPDX-License-Identifier: MIT OR Apache-2.0

mod error;
mod lab;
mod model;
mod race;
mod schedule;
mod session;
mod tally;

use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;

use clap::builder::RangedU64ValueParser;
use testkit::clock::{fresh_seed, now};

use lab::Lab;
pub use lab::obstacle;
use session::Session;
use tally::Tally;

/// Random verbs and faults against real daemons, compared with a model.
#[derive(clap::Parser)]
pub struct Options {
    /// The directory with twinblkd, twinblk-arbitrator and twinadm
    #[arg(long, value_name = "DIR")]
    programs: PathBuf,
    /// From 1,000 on, every pair of verbs must have overlapped
    #[arg(long, default_value_t = 2000, value_parser = positive())]
    rounds: usize,
    /// Determines verbs and faults, but not their timing [default: a new one]
    #[arg(long)]
    seed: Option<u64>,
    /// Clusters that run at once
    #[arg(long, default_value_t = 12, value_parser = positive())]
    jobs: usize,
    /// Number of the first round
    #[arg(long, default_value_t = 0)]
    from: usize,
    /// Rounds after which a cluster is replaced
    #[arg(long, default_value_t = 20, value_parser = positive())]
    per_cluster: usize,
    /// Continue with the other clusters after a failure
    #[arg(long)]
    keep_going: bool,
    /// Save the logs and files of a failed cluster here
    #[arg(long, value_name = "DIR")]
    reports: Option<PathBuf>,
}

fn positive() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=1_000_000)
}

/// Runs the test, prints its progress and failures, and returns whether it has passed.
pub fn run(options: &Options) -> bool {
    let (seed, begun) = (options.seed.unwrap_or_else(fresh_seed), now());
    println!("seed {seed}");
    let end = options.from.saturating_add(options.rounds);
    let (next, stop) = (&AtomicUsize::new(options.from), &AtomicBool::new(false));
    let (mut total, mut failures) = (Tally::default(), 0);
    let (sender, results) = mpsc::channel();
    thread::scope(|scope| {
        for sender in vec![sender; options.jobs.min(options.rounds)] {
            scope.spawn(move || {
                loop {
                    let first = next.fetch_add(options.per_cluster, Ordering::Relaxed);
                    if first >= end || stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let rounds = first..end.min(first + options.per_cluster);
                    let mut tally = Tally::default();
                    let failure = run_cluster(options, seed, rounds, stop, &mut tally);
                    stop.fetch_or(failure.is_some() && !options.keep_going, Ordering::Relaxed);
                    drop(sender.send((tally, failure)));
                }
            });
        }
        for (tally, failure) in results {
            total.add(tally);
            if let Some(report) = failure {
                failures += 1;
                println!("{report}");
            }
            println!("{}", total.progress(options.rounds, begun.elapsed()));
        }
    });
    let gaps = total.gaps();
    println!("{total}failed clusters: {failures}");
    gaps.iter().for_each(|gap| println!("NOT COVERED: {gap}"));
    failures == 0 && gaps.is_empty()
}

/// Returns the report of a failure.
fn run_cluster(
    options: &Options,
    seed: u64,
    rounds: Range<usize>,
    stop: &AtomicBool,
    tally: &mut Tally,
) -> Option<String> {
    let first = rounds.start;
    let mut lab = match Lab::start(&options.programs, first) {
        Ok(lab) => lab,
        Err(error) => return Some(format!("cannot start a cluster: {error}")),
    };
    let mut session = Session::new(&mut lab, tally);
    let mut last = first;
    let mut wanted = rounds.take_while(|_| !stop.load(Ordering::Relaxed));
    let played = wanted.try_for_each(|round| {
        last = round;
        session.play(seed, round)
    });
    let error = played.and_then(|()| session.finish()).err()?;
    let count = last + 1 - first;
    let mut report = format!(
        "{}FAILED: seed {seed}, round {last}: {error}\n  \
         again: cargo xtask verbs --seed {seed} --from {first} --rounds {count} --per-cluster {count}",
        lab.diagnosis()
    );
    if let Some(dir) = &options.reports {
        let dir = dir.join(format!("{seed}-{last}"));
        report += &match lab.save(&dir) {
            Ok(()) => format!("\n  logs: {}", dir.display()),
            Err(error) => format!("\n  no logs: {error}"),
        };
    }
    Some(report)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn real_daemons_agree_with_the_model() {
        let Ok(programs) = std::env::var("TWINBLK_TEST_PROGRAMS") else {
            test_common::skip("needs the programs that `cargo xtask test` builds");
            return;
        };
        if obstacle().is_none_or(|why| test_common::skip(&why)) {
            let words = "verb-model --seed 1 --rounds 24 --per-cluster 4 --jobs 6 --programs";
            let words = words.split(' ').chain([programs.as_str()]);
            assert!(run(&Options::parse_from(words)));
        }
    }
}
