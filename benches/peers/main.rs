//! The end-to-end comparison of twinblk with a local disk and QEMU's synchronous mirror, with the clients and
//! settings that guests have. Run it with `cargo xtask bench-peers`.
//!
//! ```text
//! start the systems ─▶ for each pass, for each case, for each route in a new order: measure
//!                   ─▶ compare every disk with what was written ─▶ memory ─▶ resyncs ─▶ idle ─▶ report
//! ```
//!
//! Absolute rates on one machine mean little. All systems run at the same time and take turns seconds apart, so
//! disturbances affect them alike, and the ratios within a pass mean more.

#![allow(
    clippy::disallowed_methods,
    reason = "a benchmark reads the clock and waits"
)]
#![allow(clippy::cast_precision_loss, reason = "figures for people")]
#![allow(missing_docs, reason = "a program, not a library")]

mod cases;
mod drbd;
mod idle;
mod ledger;
mod load;
mod measure;
mod memory;
mod nbd;
mod options;
mod qemu;
mod replicas;
mod report;
mod resync;
mod systems;
mod twinblk;
mod vhost;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

use cases::{CASES, Client, Server};
use load::{Load, Run};
use options::Options;
use replicas::Storage;
use report::{Results, Sample, Series};
use systems::{RESIDENT, System};

/// Size of the volumes in bytes: more than the activity log covers by default.
const VOLUME_SIZE: u64 = 32 << 30;
/// How long a load runs before it is measured: caches, branch predictors and the activity log have to settle.
const WARM_UP: Duration = Duration::from_millis(50);
/// Requests of the run that tells how many `qemu-img bench` needs for a pass.
const CALIBRATION_REQUESTS: u64 = 2000;

fn main() -> Result<()> {
    let options = options::read()?;
    if let Some(sockets) = &options.drbd_sockets {
        print!("{}", drbd::compare(sockets, &options)?);
        return Ok(());
    }
    measure::go_first();
    let name = format!("twinblk-bench-{}", std::process::id());
    let dir = options.dir.join(name);
    std::fs::create_dir_all(&dir)?;
    let results = measure_all(&dir, &options);
    // After a failure, the daemons' logs may explain it.
    if results.is_ok() || !options.keep {
        std::fs::remove_dir_all(&dir)?;
    }
    let text = report::markdown(&results?, &options);
    print!("{text}");
    if let Some(report) = &options.report {
        std::fs::create_dir_all(report.parent().context("a file for the report")?)?;
        std::fs::write(report, &text)?;
        eprintln!("written: {}", report.display());
    }
    Ok(())
}

fn measure_all(dir: &Path, options: &Options) -> Result<Results> {
    let storage = |name: &str, build: usize, size| Storage {
        dir: dir.join(format!("{name}-{build}")),
        size,
        loops: options.loops,
    };
    let mut results = Results {
        busy: measure::busy(Duration::from_millis(200)),
        series: measure_rates(dir, options)?,
        ..Results::default()
    };
    let builds = || options.builds.iter().enumerate();
    for (build, programs) in builds().filter(|_| options.has_case(memory::CASE)) {
        eprintln!("memory");
        let storage = storage(memory::CASE, build, VOLUME_SIZE);
        results
            .memory_mib
            .push(memory::measure(&storage, programs)?);
    }
    if options.has_case(resync::CASE) {
        let start = |(build, programs): (usize, &PathBuf)| {
            resync::Pair::start(&storage(resync::CASE, build, resync::SIZE), programs)
        };
        let mut pairs = builds().map(start).collect::<Result<Vec<_>>>()?;
        results.resyncs.resize(pairs.len(), Vec::new());
        for pass in 1..=options.passes {
            eprintln!("resync {pass} of {}", options.passes);
            for (pair, rounds) in pairs.iter_mut().zip(&mut results.resyncs) {
                rounds.push(pair.round().context("resync")?);
            }
        }
    }
    for (build, programs) in builds().filter(|_| options.has_case(idle::CASE)) {
        eprintln!("{} idle resources", idle::RESOURCES);
        let dir = dir.join(format!("{}-{build}", idle::CASE));
        results.idle_percent.push(idle::measure(&dir, programs)?);
    }
    Ok(results)
}

/// An empty series for each case, route and build that is asked for, in the order of the cases.
fn plan(options: &Options) -> Vec<Series> {
    let mut all = Vec::new();
    for case in &CASES {
        for &route in case.routes {
            let builds = match route.0.is_twinblk() {
                _ if !options.has_cell((case.name, route)) => 0,
                true => options.builds.len(),
                false => 1,
            };
            all.extend((0..builds).map(|build| Series {
                case,
                route,
                build,
                samples: Vec::new(),
            }));
        }
    }
    all
}

fn measure_rates(dir: &Path, options: &Options) -> Result<Vec<Series>> {
    let mut all = plan(options);
    let vhost_user = all.iter().any(|it| it.route.1 == Client::Vhost);
    let mut systems = BTreeMap::new();
    for (server, build) in BTreeSet::from_iter(all.iter().map(|it| (it.route.0, it.build))) {
        let storage = Storage {
            dir: dir.join(format!("{server:?}-{build}")),
            size: VOLUME_SIZE,
            loops: options.loops,
        };
        let system = start(server, &storage, &options.builds[build], vhost_user);
        systems.insert(
            (server, build),
            system.with_context(|| format!("starting {server:?}"))?,
        );
    }
    let passes = if all.is_empty() { 0 } else { options.passes };
    let mut random = options.seed;
    for pass in 1..=passes {
        eprintln!("pass {pass} of {passes}");
        for of_case in all.chunk_by_mut(|a, b| a.case.name == b.case.name) {
            for index in shuffled(of_case.len(), &mut random) {
                let series = &mut of_case[index];
                let system = systems.get_mut(&(series.route.0, series.build));
                let sample = sample(system.context("no such system")?, series, options.time)
                    .with_context(|| format!("{}: {}", series.route, series.case.title))?;
                series.samples.push(sample);
            }
        }
    }
    systems.values().try_for_each(System::check)?;
    Ok(all)
}

fn start(server: Server, storage: &Storage, programs: &Path, vhost_user: bool) -> Result<System> {
    let settings = twinblk::Settings {
        programs,
        tls: server == Server::Twinblk,
        vhost_user,
        resources: 1,
    };
    let mut system = match server {
        Server::Local => return qemu::local(storage),
        Server::Mirror => qemu::mirror(storage)?,
        Server::Twinblk | Server::Plaintext => twinblk::start(storage, settings)?.1.remove(0),
    };
    system.fill(RESIDENT)?;
    // Touches the ledger's pages, so that no pass pays for their faults.
    system.ledger.record_holes(RESIDENT);
    Ok(system)
}

/// Measures the next pass of a series, for at least `time`.
fn sample(system: &mut System, series: &Series, time: Duration) -> Result<Sample> {
    let load = series.case.load;
    if series.route.1 == Client::Qemu {
        let fastest = series.samples.iter().map(|it| it.rate).reduce(f64::max);
        return sample_qemu(system, load, time, fastest);
    }
    let mut queue = system.connect(series.route.1, load)?;
    let mut run = |system: &mut System, time| {
        load::run(&mut *queue, load, &mut system.ledger, load::during(time))
    };
    run(system, WARM_UP)?;
    let sample = with_cpu_time(system, |system| run(system, time))?;
    if load.span > RESIDENT {
        system.check_and_release()?;
    }
    Ok(sample)
}

/// QEMU's client takes a number of requests, not a time: a run that was too short gives the number for the next.
fn sample_qemu(
    system: &mut System,
    load: Load,
    time: Duration,
    fastest: Option<f64>,
) -> Result<Sample> {
    #[expect(clippy::cast_possible_truncation, reason = "an estimate")]
    let enough = |rate: f64| (1.1 * rate * time.as_secs_f64()) as u64 + 1;
    let mut requests = fastest.map_or(CALIBRATION_REQUESTS, enough);
    loop {
        let sample = with_cpu_time(system, |system| qemu::bench(system, load, requests))?;
        if requests as f64 >= sample.rate * time.as_secs_f64() {
            return Ok(sample);
        }
        // A run below the clock's resolution has an infinite rate.
        requests = enough(sample.rate.min(1e7));
    }
}

fn with_cpu_time(
    system: &mut System,
    run: impl FnOnce(&mut System) -> Result<Run>,
) -> Result<Sample> {
    let cpu_times = |system: &System| -> Result<Vec<Duration>> {
        system
            .servers
            .iter()
            .map(|it| measure::cpu_time(*it))
            .collect()
    };
    let before = cpu_times(system)?;
    let run = run(system)?;
    let mut cpu_us = [f64::NAN; 2];
    for (server, after) in cpu_times(system)?.into_iter().enumerate() {
        cpu_us[server] = (after - before[server]).as_secs_f64() * 1e6 / run.requests as f64;
    }
    Ok(Sample {
        rate: run.rate(),
        latency_us: [500, 990].map(|it| run.latency_us(it)),
        cpu_us,
    })
}

/// All numbers below `count`, in a new random order.
fn shuffled(count: usize, random: &mut u64) -> Vec<usize> {
    let mut order: Vec<usize> = (0..count).collect();
    for last in (1..count).rev() {
        *random = testkit::Random::first(*random);
        order.swap(
            last,
            usize::try_from(*random >> 33).unwrap_or(0) % (last + 1),
        );
    }
    order
}
