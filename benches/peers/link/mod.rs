//! twinblk and QEMU's mirror on a link with a given rate: how much of it they use, and how long a commit waits for it.
//!
//! ```text
//! for each rate: make the cable ─▶ start the systems ─▶ set the rate
//!                ─▶ for each pass, for each case, for each route in a new order: measure ─▶ compare every disk
//! ```
//!
//! | module | job |
//! |---|---|
//! | [`cases`] | what is measured |
//! | [`site`] | one server with its volumes |
//! | [`guest`] | a stream and commits on one queue |
//! | [`resync`] | follows a resync by what arrives on the second disk |
//! | [`sampling`] | one measurement |
//! | [`report`] | tables and the plot |

mod cases;
mod guest;
mod report;
mod resync;
mod sampling;
mod site;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use testkit::network::Cable;
use testkit::wait;

pub(crate) use self::cases::CASES;
use self::cases::{Content, Work};
use self::report::{Link, Series};
use self::sampling::Bench;
use self::site::Site;
use crate::cases::Server;
use crate::measure;
use crate::options::Options;
use crate::report::Report;

/// Bounds of a volume's size in MiB. It must hold more than a stream has in flight, and all volumes are in memory.
const VOLUME_MIB_MIN: usize = 48;
const VOLUME_MIB_MAX: usize = 256;

pub(crate) fn measure_all(options: &Options) -> Result<Report> {
    let busy = measure::busy(Duration::from_millis(200));
    let links = options
        .link_rates
        .iter()
        .map(|&mbit| measure_link(mbit, options).with_context(|| format!("at {mbit} Mbit/s")));
    Ok(report::of(
        &links.collect::<Result<Vec<_>>>()?,
        busy,
        options,
    ))
}

/// An empty series for each case, route and build that is asked for, in the order of the cases.
fn plan(options: &Options) -> Vec<Series> {
    let mut all = Vec::new();
    for case in &CASES {
        for &route in case
            .routes
            .iter()
            .filter(|it| options.has_cell((case.name, **it)))
        {
            let builds = match route.0 {
                Server::Twinblk => options.builds.len(),
                _ => 1,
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

/// What the link carries in the time of one measurement, so that a resync takes about as long.
#[expect(clippy::cast_possible_truncation, reason = "an estimate")]
fn volume_mib(mbit: u64, time: Duration) -> usize {
    ((report::mib_per_second(mbit) * time.as_secs_f64()) as usize)
        .clamp(VOLUME_MIB_MIN, VOLUME_MIB_MAX)
}

fn measure_link(mbit: u64, options: &Options) -> Result<Link> {
    let mut all = plan(options);
    ensure!(!all.is_empty(), "none of these cases has that client");
    let volume_mib = volume_mib(mbit, options.time);
    let has_rootfs = all
        .iter()
        .any(|it| it.case.work == Work::Image(Content::Rootfs));
    let rootfs = has_rootfs.then(|| benches::rootfs::sample(&options.rootfs, volume_mib));
    let rootfs = rootfs
        .transpose()
        .with_context(|| options.rootfs.display().to_string())?;
    let bench = Bench {
        time: options.time,
        rootfs: rootfs.unwrap_or_default(),
    };
    let cable = Cable::new().context("making network namespaces, which needs root, ip and tc")?;
    let mut sites = BTreeMap::new();
    for key in BTreeSet::from_iter(all.iter().map(Series::site)) {
        let name = format!("{mbit}-{:?}-{}", key.0, key.1);
        let site = Site::start(key, &name, volume_mib, &cable, options);
        sites.insert(key, site.with_context(|| format!("starting {name}"))?);
    }
    cable.set_rate(mbit).context("tc")?;
    let mut random = options.seed;
    for pass in 1..=options.passes {
        eprintln!("{mbit} Mbit/s: pass {pass} of {}", options.passes);
        for of_case in all.chunk_by_mut(|a, b| a.case.name == b.case.name) {
            for index in crate::shuffled(of_case.len(), &mut random) {
                wait::sleep(Duration::ZERO)?;
                let series = &mut of_case[index];
                let site = sites.get_mut(&series.site()).context("no such system")?;
                let sample = bench.sample(site, series.case.work, series.route.1);
                let sample =
                    sample.with_context(|| format!("{}: {}", series.route, series.case.name))?;
                series.samples.push(sample);
            }
        }
    }
    sites.values().try_for_each(Site::check)?;
    Ok(Link {
        mbit,
        volume_mib,
        series: all,
    })
}
