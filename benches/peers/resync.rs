//! What a full resync costs: how fast it is, alone and beside a busy guest, and what that guest loses.
//! `cargo xtask bench-peers --case resync` measures nothing else, in a minute or two.
//!
//! ```text
//! zero the second disk ─▶ invalidate-remote ─▶ read `last_resync` of the Primary ─▶ compare both disks
//! ```
//!
//! The second disk is zeroed without its daemon's knowledge, because it would otherwise hold the right data even if
//! nothing was copied.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use serde_json::{Value, json};
use testkit::cluster::{A, B, NAMES, ask_socket};

use crate::load::{self, BLOCK, Load, Run, Written};
use crate::options::Options;
use crate::replicas::{Setup, fill_with_zeroes};
use crate::report;
use crate::systems::System;
use crate::twinblk::{self, Build};

/// Name of this case on the command line.
pub(crate) const CASE: &str = "resync";

/// Size of the volume, compared with those of the other cases. The first half second of a resync has no limit,
/// and most of it should come after that.
const TIMES: u64 = 16;
const ROUNDS: usize = 5;
/// The guest that always writes.
const GUEST: Load = Load::writes(BLOCK, 32);
/// How long the guest writes before the resync.
const BEFORE: Duration = Duration::from_secs(2);
/// How long it writes during the resync, at most: the rest is then copied without it, so that a slow resync does not
/// take minutes.
const DURING_MAX: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// A resync that takes longer than this has failed.
const PATIENCE: Duration = Duration::from_secs(300);

/// Figures of one round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Round {
    /// Copying speed: alone, and beside the guest.
    pub(crate) gib_a_second: [f64; 2],
    /// The guest's writes: before the resync, and during it.
    pub(crate) writes_a_second: [f64; 2],
    /// 99th percentile of the duration of these writes.
    pub(crate) p99_us: [f64; 2],
    /// Speed of a verify, from the order to its result.
    verify_gib_a_second: f64,
}

/// All rounds of one build.
#[derive(Debug)]
pub(crate) struct Resyncs {
    system: String,
    rounds: Vec<Round>,
}

impl Resyncs {
    pub(crate) fn median(&self, figure: impl Fn(&Round) -> f64) -> f64 {
        report::median(self.rounds.iter().map(figure))
    }
}

/// Measures our own build, and those that it is compared with, in turns.
pub(crate) fn measure(dir: &Path, options: &Options) -> Result<Vec<Resyncs>> {
    let mut builds = vec![Build::own()?];
    builds.extend(options.against.iter().map(|other| Build::other(other)));
    let mut pairs = Vec::new();
    for (nr, build) in builds.into_iter().enumerate() {
        let pair = Pair::start(dir.join(format!("resync-{nr}")), build, options)?;
        pairs.push((pair, Vec::new()));
    }
    for nr in 1..=ROUNDS {
        eprintln!("resyncs: round {nr} of {ROUNDS}");
        for (pair, rounds) in &mut pairs {
            let round = pair.round();
            rounds.push(round.with_context(|| format!("resync of {}", pair.system.name))?);
        }
    }
    let shown = pairs.into_iter().map(|(pair, rounds)| Resyncs {
        system: pair.system.name.clone(),
        rounds,
    });
    Ok(shown.collect())
}

/// Two daemons with one volume, which is full of data.
struct Pair {
    control: PathBuf,
    system: System,
    written: Written,
}

impl Pair {
    fn start(dir: PathBuf, build: Build, options: &Options) -> Result<Self> {
        std::fs::create_dir_all(&dir)?;
        let setup = Setup {
            dir: &dir,
            size: TIMES * options.size,
            loops: options.loops,
            tls: options.tls,
        };
        let system = twinblk::start_one(&setup, &build)?;
        let mut written = vec![0; usize::try_from(setup.size)? / BLOCK];
        crate::fill(&system, &mut written)?;
        Ok(Self {
            control: twinblk::cluster(&system)?.control_socket(A),
            system,
            written,
        })
    }

    fn round(&mut self) -> Result<Round> {
        self.zero_second_disk()?;
        self.begin_resync()?;
        let alone = self.end_resync()?;
        // Zeroed first: after a second without writes the guest would have to fill the activity log again.
        self.zero_second_disk()?;
        self.write(load::during(crate::WARM_UP))?;
        let before = self.write(load::during(BEFORE))?;
        self.begin_resync()?;
        let (during, beside) = self.write_during_resync()?;
        self.end_resync()?;
        let runs = [before, during];
        Ok(Round {
            verify_gib_a_second: self.verify()?,
            gib_a_second: [alone, beside],
            writes_a_second: runs.each_ref().map(|run| run.writes as f64 / run.seconds),
            p99_us: runs
                .each_ref()
                .map(|run| run.latencies.per_mille(990) as f64 / 1000.0),
        })
    }

    /// Compares both replicas; returns how fast that was.
    fn verify(&self) -> Result<f64> {
        let begun = Instant::now();
        twinblk::cluster(&self.system)?.run(A, &["verify", self.system.export, "--wait"])?;
        Ok(self.size() as f64 / f64::from(1 << 30) / begun.elapsed().as_secs_f64())
    }

    fn zero_second_disk(&self) -> Result<()> {
        fill_with_zeroes(&self.system.images[1], self.size())
    }

    fn size(&self) -> u64 {
        (self.written.len() * BLOCK) as u64
    }

    fn write(&mut self, goes_on: impl FnMut(u64) -> bool) -> Result<Run> {
        let (system, written) = (&self.system, &mut self.written);
        load::run(&system.socket, system.export, GUEST, written, goes_on)
    }

    /// Writes until the resync is over, but not for ever; returns that run, and how fast was copied meanwhile.
    fn write_during_resync(&mut self) -> Result<(Run, f64)> {
        let control = self.control.clone();
        let begun = Instant::now();
        let (run, seen) = std::thread::scope(|scope| {
            let watch = scope.spawn(|| {
                wait(&control, |replica| {
                    is_over(replica) || begun.elapsed() >= DURING_MAX
                })
            });
            let run = self.write(|_| !watch.is_finished());
            (run, watch.join())
        });
        let seen = seen.map_err(|_| anyhow!("the thread that watches the resync panicked"))??;
        Ok((run?, speed(&seen)))
    }

    /// Gives the second replica's data up, and waits until it is copied again.
    fn begin_resync(&self) -> Result<()> {
        let order = ["invalidate-remote", self.system.export, "--peer", NAMES[B]];
        twinblk::cluster(&self.system)?.run(A, &order)?;
        wait(&self.control, |replica| {
            let state = &replica["replication"];
            state == "WFBitMapS" || state == "SyncSource"
        })?;
        Ok(())
    }

    /// Waits until both replicas are up to date, and compares them; returns how fast was copied.
    fn end_resync(&self) -> Result<f64> {
        let replica = wait(&self.control, is_over)?;
        if replica["last_resync"]["copied_bytes"].as_u64() < Some(self.size()) {
            bail!("not everything was copied in one go: {replica}");
        }
        crate::check(&self.system, &self.written)?;
        Ok(speed(&replica))
    }
}

/// Waits until the Primary's status of the second replica is as wanted, and returns that status. Asks the daemon
/// directly: a process for each question would take time from what is measured.
fn wait(control: &Path, is_wanted: impl Fn(&Value) -> bool) -> Result<Value> {
    let begun = Instant::now();
    loop {
        let status = ask_socket(control, &json!({ "verb": "status" }));
        let status = status.context("the daemon does not answer")?;
        let replica = status.pointer("/resources/0/peers/0/volumes/0");
        let replica = replica.with_context(|| format!("the daemon answers {status}"))?;
        if is_wanted(replica) {
            return Ok(replica.clone());
        }
        if begun.elapsed() > PATIENCE {
            bail!("gave up waiting for a resync: {replica}");
        }
        std::thread::sleep(LOOK_EVERY);
    }
}

fn is_over(replica: &Value) -> bool {
    let is_equal = replica["replication"] == "Established" && replica["disk"] == "UpToDate";
    is_equal && replica["last_resync"]["ended"].is_string()
}

/// GiB a second, as the daemon reports it for the last resync, or for the running one so far (as it was up to half a
/// second ago).
fn speed(replica: &Value) -> f64 {
    let figure = |name: &str| replica["last_resync"][name].as_f64().unwrap_or(f64::NAN);
    figure("copied_bytes") / figure("seconds") / f64::from(1 << 30)
}

/// The section of the report; empty if nothing was measured.
pub(crate) fn markdown(all: &[Resyncs]) -> String {
    if all.is_empty() {
        return String::new();
    }
    let mut text = format!(
        "\n## A full resync\n\nThe peer's replica is copied again as a whole, on a volume {TIMES} times as large, once \
         alone and once beside a guest that makes 4 KiB random writes, 32 at a time. Guests have priority, as always \
         unless configured otherwise. Medians of {ROUNDS} rounds; both disks were compared after each resync.\n\n\
         | system | GiB/s alone | GiB/s beside the guest | writes/s before → during | p99 µs before → during | \
         GiB/s of a verify |\n|---|---:|---:|---:|---:|---:|\n"
    );
    for one in all {
        let both =
            |figure: fn(&Round) -> [f64; 2]| [0, 1].map(|nr| one.median(|it| figure(it)[nr]));
        let [alone, beside] = both(|round| round.gib_a_second);
        let [before, during] = both(|round| round.writes_a_second);
        let [usual, slower] = both(|round| round.p99_us);
        writeln!(
            text,
            "| {} | {alone:.2} | {beside:.2} | {before:.0} → {during:.0} | {usual:.0} → {slower:.0} | {:.2} |",
            one.system,
            one.median(|round| round.verify_gib_a_second)
        )
        .expect("a string takes all");
    }
    text
}
