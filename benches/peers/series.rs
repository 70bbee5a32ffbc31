//! Measures several systems in turns. Within a pass, disturbances of the machine affect all routes of a case alike.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use testkit::report::figures::Quartiles;
use testkit::{Random, wait};

use crate::cases::{Route, Server};
use crate::options::Options;

/// All passes of one case `C` on one route, with a sample `S` of each.
#[derive(Debug)]
pub(crate) struct Series<C: 'static, S> {
    pub(crate) case: &'static C,
    pub(crate) name: &'static str,
    pub(crate) route: Route,
    /// Index into [`Options::builds`].
    pub(crate) build: usize,
    pub(crate) samples: Vec<S>,
}

impl<C, S> Series<C, S> {
    /// An empty series for each of the routes and builds that are asked for.
    pub(crate) fn plan(
        case: &'static C,
        name: &'static str,
        routes: &[Route],
        options: &Options,
    ) -> Vec<Self> {
        let mut all = Vec::new();
        for &route in routes {
            let builds = match route.0 {
                _ if !options.has_cell((name, route)) => 0,
                Server::Compressing => 1,
                server if server.is_twinblk() => options.builds.len().max(1),
                _ => 1,
            };
            all.extend((0..builds).map(|build| Self {
                case,
                name,
                route,
                build,
                samples: Vec::new(),
            }));
        }
        all
    }

    pub(crate) fn quartiles(&self, figure: impl Fn(&S) -> f64) -> Quartiles {
        Quartiles::of(self.samples.iter().map(figure))
    }

    /// Its route, and its build unless that is the judged one.
    pub(crate) fn label(&self, builds: &[String]) -> String {
        match self.build {
            0 => self.route.to_string(),
            other => format!("{} ({})", self.route, builds[other]),
        }
    }
}

/// Adds a sample to each series in each pass. The routes of a case get a new order each time.
pub(crate) fn take_turns<C, S>(
    all: &mut [Series<C, S>],
    options: &Options,
    mut sample: impl FnMut(&Series<C, S>) -> Result<S>,
) -> Result<()> {
    let mut random = Random::new(options.seed);
    for pass in 1..=options.passes {
        eprintln!("pass {pass} of {}", options.passes);
        for of_case in all.chunk_by_mut(|a, b| a.name == b.name) {
            let mut order = Vec::from_iter(of_case);
            order.sort_by_cached_key(|_| random.next_u64());
            for series in order {
                wait::sleep(Duration::ZERO)?;
                let place = format!("{}: {}", series.route, series.name);
                let sample = sample(series).context(place)?;
                series.samples.push(sample);
            }
        }
    }
    Ok(())
}

/// Runs `load` in another thread during `measure`. The load can ask whether that still runs.
pub(crate) fn beside<L: Send, M>(
    load: impl FnOnce(&dyn Fn() -> bool) -> Result<L> + Send,
    measure: impl FnOnce() -> Result<M>,
) -> Result<(L, M)> {
    let goes_on = AtomicBool::new(true);
    std::thread::scope(|scope| {
        let load = scope.spawn(|| load(&|| goes_on.load(Ordering::Relaxed)));
        let measured = measure();
        goes_on.store(false, Ordering::Relaxed);
        let load = load.join().map_err(|_| anyhow!("a client panicked"))?;
        Ok((load?, measured?))
    })
}
