//! The end-to-end comparison of twinblk with a local disk and QEMU's synchronous mirror, with the clients and
//! settings that guests have. Run it with `cargo xtask bench-peers`.
//!
//! ```text
//! start the systems ─▶ for each pass, for each case, for each route in a new order: measure
//!                   ─▶ compare every disk with what was written ─▶ memory ─▶ resyncs ─▶ idle ─▶ report
//! ```
//!
//! With `--link` it measures the cases of [`link`] instead.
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
mod link;
mod load;
mod measure;
mod memory;
mod nbd;
mod options;
mod qemu;
mod replicas;
mod report;
mod resync;
mod sampling;
mod systems;
mod twinblk;
mod vhost;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use testkit::wait;

use cases::{CASES, Client, Server, Setting};
use options::Options;
use replicas::Medium;
use report::{Results, Series};
use sampling::sample;
use systems::{RESIDENT, System};

/// Size of the volumes in bytes: more than the activity log covers by default.
const VOLUME_SIZE: u64 = 32 << 30;

fn main() -> Result<()> {
    let options = options::read()?;
    if let Some(sockets) = &options.drbd_sockets {
        print!("{}", drbd::compare(sockets, &options)?);
        return Ok(());
    }
    // Ctrl-C ends the run between two measurements, so that it removes its loop devices and files.
    wait::catch_signals()?;
    testkit::report::machine::go_first();
    let report = match options.link_rates.is_empty() {
        true => measure_all(&options).map(|it| report::of(&it, &options)),
        false => link::measure_all(&options),
    };
    // After a failure, the daemons' logs may explain it.
    if report.is_ok() || !options.keep {
        for dir in [Medium::Memory, Medium::Disk].map(|it| options.root(it)) {
            if dir.exists() {
                std::fs::remove_dir_all(&dir)?;
            }
        }
    }
    let report = report?;
    print!("{}", report.markdown);
    if let Some(dir) = &options.reports {
        std::fs::create_dir_all(dir)?;
        for (extension, text) in [("md", &report.markdown), ("svg", &report.svg)] {
            let path = dir.join(report.name).with_extension(extension);
            std::fs::write(&path, text)?;
            eprintln!("written: {}", path.display());
        }
    }
    Ok(())
}

fn measure_all(options: &Options) -> Result<Results> {
    let storage = |name: &str, build: usize, size| {
        options.storage(Medium::Memory, &format!("{name}-{build}"), size)
    };
    let mut results = Results {
        busy: measure::busy(Duration::from_millis(200)),
        series: measure_rates(options)?,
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
                wait::sleep(Duration::ZERO)?;
                rounds.push(pair.round().context("resync")?);
            }
        }
    }
    for (build, programs) in builds().filter(|_| options.has_case(idle::CASE)) {
        eprintln!("{} idle resources", idle::RESOURCES);
        let dir = options
            .root(Medium::Memory)
            .join(format!("{}-{build}", idle::CASE));
        results.idle_percent.push(idle::measure(&dir, programs)?);
    }
    Ok(results)
}

/// An empty series for each case, route and build that is asked for, in the order of the cases.
fn plan(options: &Options) -> Vec<Series> {
    let mut all = Vec::new();
    for case in CASES
        .iter()
        .filter(|it| options.loops || it.medium != Medium::WriteThrough)
    {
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

fn measure_rates(options: &Options) -> Result<Vec<Series>> {
    let mut all = plan(options);
    let mut systems = BTreeMap::new();
    for key in BTreeSet::from_iter(all.iter().map(Series::system)) {
        let system = start(key, &all, options).with_context(|| format!("starting {key:?}"))?;
        systems.insert(key, system);
    }
    let passes = if all.is_empty() { 0 } else { options.passes };
    let mut random = options.seed;
    for pass in 1..=passes {
        eprintln!("pass {pass} of {passes}");
        for of_case in all.chunk_by_mut(|a, b| a.case.name == b.case.name) {
            for index in shuffled(of_case.len(), &mut random) {
                wait::sleep(Duration::ZERO)?;
                let series = &mut of_case[index];
                let system = systems.get_mut(&series.system());
                let sample = sample(system.context("no such system")?, series, options.time)
                    .with_context(|| format!("{}: {}", series.route, series.case))?;
                series.samples.push(sample);
            }
        }
    }
    eprintln!("comparing the disks");
    systems.values().try_for_each(System::check)?;
    Ok(all)
}

/// Starts a system with what its series need.
fn start(key: (Medium, Server, usize), all: &[Series], options: &Options) -> Result<System> {
    let (medium, server, build) = key;
    let own = || all.iter().filter(|it| it.system() == key);
    let name = format!("{medium:?}-{server:?}-{build}");
    let [storage, in_memory] =
        [medium, Medium::Memory].map(|it| options.storage(it, &name, VOLUME_SIZE));
    let mut system = match server {
        Server::Local => return qemu::local(&storage),
        Server::Mirror => qemu::mirror(&storage, None)?,
        Server::Twinblk | Server::Plaintext | Server::Compressing => {
            let settings = twinblk::Settings {
                vhost_user: own().any(|it| it.route.1 == Client::Vhost),
                ..twinblk::Settings::of(server, &options.builds[build])
            };
            let mut storages = vec![&storage];
            storages.extend(
                own()
                    .any(|it| it.case.setting == Setting::Neighbour)
                    .then_some(&in_memory),
            );
            let mut systems = twinblk::start(&storages, settings)?.1;
            let mut system = systems.remove(0);
            system.neighbour = systems.pop().map(Box::new);
            system
        }
    };
    system.fill(RESIDENT)?;
    // Touches the ledger's pages, so that no pass pays for their faults.
    system.ledger.record_holes(RESIDENT);
    Ok(system)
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
