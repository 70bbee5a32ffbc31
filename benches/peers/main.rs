//! The end-to-end comparison: twinblk, QEMU's synchronous mirrors and plain NBD servers in one run, verified
//! on every disk. Run it with `cargo xtask bench-peers`; it writes `target/reports/benchmarks.md` and a chart.
//!
//! ```text
//! start all systems ─▶ for each pass, for each case, for each system in a new order: measure
//!                   ─▶ compare every disk with what was written ─▶ resyncs ─▶ idle ─▶ report (pure)
//! ```
//!
//! Absolute times on one machine mean little. Disturbances affect all systems of a case alike, since their
//! turns are a second apart. So the ratios within a pass mean more, and the counts per write most.

#![allow(
    clippy::disallowed_methods,
    reason = "a benchmark reads the clock and waits"
)]
#![allow(clippy::cast_precision_loss, reason = "figures for people")]
#![allow(missing_docs, reason = "a program, not a library")]

mod against;
mod chart;
mod idle;
mod load;
mod measure;
mod options;
mod qemu;
mod relay;
mod replicas;
mod report;
mod resync;
mod stages;
mod systems;
mod twinblk;
mod vhost;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use load::{BLOCK, Load, Written};
use measure::Perf;
use options::Options;
use replicas::Setup;
use report::{Measured, Results};
use systems::System;

/// How long a system runs before it is measured: caches, branch predictors and the activity log have to
/// settle.
const WARM_UP: Duration = Duration::from_millis(100);
/// How long system calls are counted: enough for thousands of writes.
const COUNTED: Duration = Duration::from_millis(200);

/// One kind of load that all systems are measured with.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    load: Load,
    /// Client and servers share the first core: this shows what a write costs, whatever it waits for.
    one_core: bool,
    /// System calls and context switches are counted as well.
    counted: bool,
}

impl Case {
    /// Bytes of one write.
    pub(crate) fn bytes(&self) -> f64 {
        self.load.len as f64
    }

    /// What its requests are called.
    pub(crate) fn word(&self) -> &'static str {
        match self.load.read_percent {
            0 => "write",
            100 => "read",
            _ => "request",
        }
    }

    /// Whether a system can take part. The relay knows nothing but plain writes, and virtio has no FUA.
    fn suits(&self, system: &System) -> bool {
        let is_plain = self.load.read_percent == 0 && !self.load.fua;
        let is_relay = [relay::OF_ONE, relay::OF_TWO].contains(&system.name.as_str());
        (is_plain || !is_relay) && !(self.load.fua && system.vhost_user)
    }

    const fn counted(mut self) -> Self {
        self.counted = true;
        self
    }

    const fn on_one_core(mut self) -> Self {
        self.one_core = true;
        self
    }
}

const fn case(name: &'static str, title: &'static str, load: Load) -> Case {
    Case {
        name,
        title,
        load,
        one_core: false,
        counted: false,
    }
}

const ONE: Load = Load::writes(BLOCK, 1);
const MANY: Load = Load::writes(BLOCK, 32);
const LARGE: Load = Load::writes(1 << 20, 4);

#[rustfmt::skip]
pub(crate) const CASES: [Case; 11] = [
    case("1", "4 KiB random writes, one at a time", ONE).counted(),
    case("16", "4 KiB random writes, 16 at a time: the most that QEMU sends", Load::writes(BLOCK, 16)),
    case("32", "4 KiB random writes, 32 at a time", MANY).counted(),
    case("32x4", "4 KiB random writes, 32 at a time on each of 4 connections", Load { connections: 4, ..MANY }),
    case("1m", "1 MiB writes in order, 4 at a time", LARGE),
    case("fua-32", "4 KiB random writes with FUA, 32 at a time", Load { fua: true, ..MANY }),
    case("read-1", "4 KiB random reads, one at a time", Load { read_percent: 100, ..ONE }),
    case("read-32", "4 KiB random reads, 32 at a time", Load { read_percent: 100, ..MANY }),
    case("mixed-32", "4 KiB random requests, 70 % of them reads, 32 at a time", Load { read_percent: 70, ..MANY }),
    case("1-core-1", "One core for all: 4 KiB random writes, one at a time", ONE).on_one_core(),
    case("1-core-32", "One core for all: 4 KiB random writes, 32 at a time", MANY).on_one_core(),
];

fn main() -> Result<()> {
    relay::serve_if_ordered()?;
    let options = options::read()?;
    measure::go_first();
    let name = format!("twinblk-bench-{}", std::process::id());
    let dir = options.dir.join(name);
    std::fs::create_dir_all(&dir)?;
    let results = compare(&dir, &options);
    // After a failure, the daemons' logs may explain it.
    if results.is_ok() || !options.keep {
        std::fs::remove_dir_all(&dir)?;
    }
    let results = results?;
    let text = match options.against.as_slice() {
        _ if options.has_no_writes() => report::without_writes(&results),
        [] => report::markdown(&results),
        _ => against::markdown(&results),
    };
    print!("{text}");
    if let Some(reports) = &options.reports {
        let report = reports.join("benchmarks.md");
        std::fs::create_dir_all(reports)?;
        std::fs::write(&report, &text)?;
        std::fs::write(reports.join("benchmarks.svg"), chart::svg(&results))?;
        eprintln!("written: {}", report.display());
    }
    Ok(())
}

fn compare(dir: &Path, options: &Options) -> Result<Results> {
    let setup = Setup {
        dir,
        size: options.size,
        loops: options.loops,
        tls: options.tls,
    };
    eprintln!("starting the systems");
    let mut systems = match options.against.as_slice() {
        _ if options.has_no_writes() => Vec::new(),
        [] => systems::all(&setup)?,
        others => against::start(&setup, others)?,
    };
    systems.retain(|system| options.only.split('|').any(|it| system.name.contains(it)));
    let blocks = usize::try_from(options.size)? / BLOCK;
    let mut written: Vec<Written> = systems.iter().map(|_| vec![0; blocks]).collect();
    // Users have volumes in use, not new ones: so every block is written once before anything is measured.
    for (system, written) in systems.iter().zip(&mut written) {
        fill(system, written)?;
    }
    let mut rows = Vec::new();
    let mut busy = Vec::new();
    let mut random = options.seed;
    for pass in 0..options.passes {
        busy.push(measure::busy(COUNTED));
        eprintln!("pass {} of {}", pass + 1, options.passes);
        let wanted = |case: &&Case| options.case.as_ref().is_none_or(|name| case.name == name);
        for case in CASES.iter().filter(wanted) {
            for which in shuffled(systems.len(), &mut random) {
                let system = &systems[which];
                if !case.suits(system) {
                    continue;
                }
                let measured = measure_one(system, case, options, &mut written[which])
                    .with_context(|| format!("{}: {}", system.name, case.title))?;
                rows.push(Measured {
                    system: which,
                    pass,
                    case: case.name,
                    ..measured
                });
            }
        }
    }
    for (system, written) in systems.iter().zip(&written) {
        check(system, written)?;
    }
    let echo_us = systems
        .iter()
        .filter(|it| it.own)
        .find_map(twinblk::echo_us);
    let shown = systems.iter().map(report::Shown::of).collect();
    // The processes end first, then the devices that they hold.
    systems.drain(..).for_each(drop);
    let mut results = Results::new(options, shown, rows, &busy, echo_us);
    if options.has(resync::CASE) {
        results.resyncs = resync::measure(dir, options)?;
    }
    if options.has(idle::CASE) {
        results.idle_percent = Some(idle::measure(dir, options)?);
    }
    Ok(results)
}

/// Writes every block of a system once.
fn fill(system: &System, written: &mut Written) -> Result<()> {
    let all = (written.len() * BLOCK / LARGE.len) as u64;
    system
        .run(LARGE, written, |done| done < all)
        .with_context(|| format!("filling {}", system.name))?;
    Ok(())
}

/// Fails unless every disk of a system holds what was written last.
fn check(system: &System, written: &Written) -> Result<()> {
    for image in &system.images {
        let wrong = load::mismatches(image, written)?;
        if wrong > 0 {
            let image = image.display();
            bail!(
                "{}: {wrong} blocks of {image} are not what was written",
                system.name
            );
        }
    }
    Ok(())
}

fn measure_one(
    system: &System,
    case: &Case,
    options: &Options,
    written: &mut Written,
) -> Result<Measured> {
    if case.one_core {
        measure::pin(&system.servers, true)?;
    }
    let mut run = |goes_on: &mut dyn FnMut(u64) -> bool| system.run(case.load, written, goes_on);
    run(&mut load::during(WARM_UP))?;
    let cpu = || {
        let each = system.servers.iter().map(|pid| measure::cpu_time(*pid));
        each.collect::<Result<Vec<_>>>()
    };
    let before = cpu()?;
    let measured = run(&mut load::during(options.time))?;
    if measured.wrong_reads > 0 && !system.images.is_empty() {
        bail!(
            "{} reads did not return what was written",
            measured.wrong_reads
        );
    }
    let writes = measured.writes as f64;
    let cpu_us = cpu()?
        .iter()
        .zip(&before)
        .map(|(after, before)| (*after - *before).as_secs_f64() * 1e6 / writes)
        .collect();
    // Counted in a separate run: counting slows a system down, the more so the more there is to count.
    let mut counts = None;
    if case.counted
        && let Some(mut perf) = Perf::start(&system.servers, COUNTED)
    {
        let run = run(&mut |_| perf.is_counting())?;
        let a_second = run.writes as f64 / run.seconds;
        counts = perf
            .finish()
            .map(|it| [it.syscalls / a_second, it.switches / a_second]);
    }
    if case.one_core {
        measure::pin(&system.servers, false)?;
    }
    let us = |per_mille| measured.latencies.per_mille(per_mille) as f64 / 1000.0;
    Ok(Measured {
        system: 0,
        pass: 0,
        case: case.name,
        writes_a_second: writes / measured.seconds,
        p50_us: us(500),
        p99_us: us(990),
        cpu_us,
        counts,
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
