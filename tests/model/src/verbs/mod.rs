//! The model test of twinadm's verbs.
//!
//! A round runs two verbs at once on real daemons, often with a fault, and follows the advice that they print. Every
//! volume, replica, snapshot, backup and file must then be as the model has it after the two verbs in one order or the
//! other, where a verb that failed has had all of its effect or none. A verb without effect must succeed when it is
//! repeated alone. The same holds for where each resource is served, and for a managed guest that begins each round
//! paused, asleep, crashed or in another condition.
//!
//! | module | job |
//! |---|---|
//! | `model` | pure: the verbs, their effect, and the comparison with an observation |
//! | `schedule` | pure: what each round does |
//! | `lab` | on a real cluster: runs verbs, breaks hosts, observes |
//! | `session` | the rounds of one cluster, and their checks |
//! | `tally` | what a run has covered |

mod lab;
mod model;
mod schedule;
mod session;
mod tally;

use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::RangedU64ValueParser;
use testkit::clock::{fresh_seed, now};
use testkit::cluster::HOSTS;

use crate::transport::Transport;
use model::{KINDS, Kind};
use schedule::{Deck, Scenario};
use session::Session;
use tally::Tally;

/// Random verbs and faults against real daemons, compared with a model.
#[derive(clap::Parser)]
pub struct Options {
    /// The directory with twinblkd, twinblk-arbitrator and twinadm
    #[arg(long, value_name = "DIR")]
    programs: PathBuf,
    /// From 2,000 on, every pair of verbs must have overlapped
    #[arg(long, default_value_t = 2000, value_parser = positive())]
    rounds: usize,
    /// Determines verbs, faults and transports, but not their timing [default: a new one]
    #[arg(long)]
    seed: Option<u64>,
    /// Clusters that run at once; six keep two cores busy
    #[arg(long, default_value_t = 6, value_parser = positive())]
    jobs: usize,
    /// Number of the first round
    #[arg(long, default_value_t = 0)]
    from: usize,
    /// Rounds after which a cluster is replaced
    #[arg(long, default_value_t = 20, value_parser = positive())]
    per_cluster: usize,
    /// Only pairs with one of these verbs, as in `stop,cluster-stop`
    #[arg(long, value_name = "VERBS", value_delimiter = ',', value_parser = kind)]
    with: Vec<Kind>,
    /// Only these scenarios, and no pairs
    #[arg(
        long,
        value_name = "NAMES",
        value_delimiter = ',',
        conflicts_with = "with"
    )]
    scenarios: Vec<Scenario>,
    /// The transport of all guests
    #[arg(long, conflicts_with = "no_guest")]
    transport: Option<Transport>,
    /// Leave out the guest, `start`, `stop` and `virsh`; needs no libvirt
    #[arg(long)]
    no_guest: bool,
    /// Continue with the other clusters after a failure
    #[arg(long)]
    keep_going: bool,
    /// Print the commands of the clusters that pass, too
    #[arg(long)]
    verbose: bool,
    /// Save the logs and files of a failed cluster here
    #[arg(long, value_name = "DIR")]
    reports: Option<PathBuf>,
}

impl Options {
    /// Why the test cannot run on this machine.
    pub fn obstacle(&self) -> Option<String> {
        lab::obstacle(!self.no_guest)
    }

    fn deck(&self) -> Deck {
        Deck::new(&self.with, !self.no_guest).only(&self.scenarios)
    }

    /// The options that determine the rounds.
    fn deck_words(&self) -> String {
        let with = self.with.iter().map(|it| format!(" --with {it:?}"));
        let scenarios = self
            .scenarios
            .iter()
            .filter_map(Scenario::to_possible_value);
        let scenarios = scenarios.map(|it| format!(" --scenarios {}", it.get_name()));
        let transport = self
            .transport
            .map(|it| format!(" --transport {}", it.name()));
        String::from_iter(with.chain(scenarios).chain(transport))
            + if self.no_guest { " --no-guest" } else { "" }
    }
}

fn kind(word: &str) -> Result<Kind, String> {
    let is_named = |it: &&Kind| format!("{it:?}").eq_ignore_ascii_case(&word.replace('-', ""));
    (KINDS.iter().find(is_named).copied()).ok_or_else(|| format!("the verbs are {KINDS:?}"))
}

fn positive() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=1_000_000)
}

/// Runs the test, prints its progress and failures, and returns whether it has passed.
pub fn run(options: &Options) -> bool {
    if options.deck().lacks_guest() {
        println!("these verbs or scenarios need the guest");
        return false;
    }
    let (seed, begun) = (options.seed.unwrap_or_else(fresh_seed), now());
    println!("seed {seed}");
    let end = options.from.saturating_add(options.rounds);
    let stop = &AtomicBool::new(false);
    // Clusters run side by side and end together, so an estimate from those that have ended would be far too long.
    let played = &AtomicUsize::new(0);
    let (mut total, mut failures) = (Tally::default(), 0);
    let firsts = (options.from..end).step_by(options.per_cluster);
    let firsts = firsts.take_while(|_| !stop.load(Ordering::Relaxed));
    let play = |first: usize| {
        let rounds = first..end.min(first + options.per_cluster);
        let mut tally = Tally::default();
        let failure = run_cluster(options, seed, rounds, stop, played, &mut tally);
        stop.fetch_or(failure.is_some() && !options.keep_going, Ordering::Relaxed);
        (tally, failure)
    };
    let jobs = options.jobs.min(options.rounds);
    testkit::parallel::for_each(jobs, firsts, play, |(tally, failure)| {
        total.add(tally);
        if let Some(report) = failure {
            failures += 1;
            println!("{report}");
        }
        let done = played.load(Ordering::Relaxed);
        println!("{}", progress(done, options.rounds, begun.elapsed()));
    });
    let mut gaps = total.gaps();
    gaps.retain(|_| options.deck().is_full());
    println!("{total}failed clusters: {failures}");
    gaps.iter().for_each(|gap| println!("NOT COVERED: {gap}"));
    failures == 0 && gaps.is_empty()
}

fn progress(done: usize, rounds: usize, elapsed: Duration) -> String {
    let seconds = elapsed.as_secs_f64();
    let (percent, rate) = (100 * done / rounds, done.max(1) as f64 / seconds);
    let eta = (rounds - done) as f64 / rate;
    format!("{percent:3}%  {done}/{rounds} rounds in {seconds:.0} s  {rate:.1}/s  eta {eta:.0} s")
}

/// Counts its rounds in `played`, and returns the report of a failure.
fn run_cluster(
    options: &Options,
    seed: u64,
    rounds: Range<usize>,
    stop: &AtomicBool,
    played: &AtomicUsize,
    tally: &mut Tally,
) -> Option<String> {
    let (first, deck) = (rounds.start, options.deck());
    let mut cluster = match lab::start(&options.programs, !options.no_guest) {
        Ok(cluster) => cluster,
        Err(error) => return Some(format!("cannot start a cluster: {error}")),
    };
    let mut session = Session::new(&mut cluster, tally, options.transport);
    let mut last = first;
    let mut wanted = rounds.take_while(|_| !stop.load(Ordering::Relaxed));
    let result = wanted.try_for_each(|round| {
        last = round;
        let result = session.play(&deck, seed, round);
        played.fetch_add(1, Ordering::Relaxed);
        result
    });
    let result = result.and_then(|()| session.finish());
    if options.verbose {
        print!("{}", cluster.transcript());
    }
    let error = result.err()?;
    for host in HOSTS {
        drop(lab::commands::attempt(&cluster, host, "status"));
    }
    let transcript = cluster.transcript().clone();
    let round = &transcript[transcript.rfind(&format!("round {last}: ")).unwrap_or(0)..];
    let count = last + 1 - first;
    let mut report = format!(
        "{round}{}\nFAILED: seed {seed}, round {last}: {error}\n  \
         again: cargo xtask verbs --seed {seed} --from {first} --rounds {count} --per-cluster {count}{}",
        cluster.logs(),
        options.deck_words()
    );
    if let Some(dir) = &options.reports {
        let dir = dir.join(format!("{seed}-{last}"));
        report += &format!("\n  {}", cluster.save(&dir));
    }
    Some(report)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn assert_passes(words: &str) {
        let Ok(programs) = std::env::var("TWINBLK_TEST_PROGRAMS") else {
            test_common::skip("needs the programs that `cargo xtask test` builds");
            return;
        };
        let start = ["verb-model", "--programs", &programs];
        let options = Options::parse_from(start.into_iter().chain(words.split(' ')));
        if options.obstacle().is_none_or(|why| test_common::skip(&why)) {
            assert!(run(&options));
        }
    }

    #[test]
    fn real_daemons_agree_with_the_model() {
        assert_passes("--seed 1 --rounds 16 --per-cluster 4 --no-guest");
    }

    #[test]
    fn real_daemons_withstand_bad_values_reused_names_and_full_disks() {
        assert_passes(
            "--seed 5 --from 4 --rounds 3 --per-cluster 1 --no-guest --scenarios unstartable,reused-name,full-state",
        );
    }

    #[test]
    fn real_guests_agree_with_the_model() {
        assert_passes("--seed 3 --from 13 --rounds 2 --with stop,drain,set,node-replace");
    }
}
