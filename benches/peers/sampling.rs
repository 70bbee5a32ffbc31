//! One measurement: it brings a system into the setting of a case, and runs the load.

use std::time::Duration;

use anyhow::{Context, Result};

use crate::cases::{Case, Client, LARGE, Setting};
use crate::load::{self, Load, Run};
use crate::replicas::Medium;
use crate::report::{Sample, Series};
use crate::series::beside;
use crate::systems::{RESIDENT, System};
use crate::{qemu, twinblk};

/// The idle time of [`Setting::WarmLog`].
const IDLE_TIME: Duration = Duration::from_secs(2);
/// How long a load runs before it is measured: caches, branch predictors and the activity log have to settle.
pub(crate) const WARM_UP: Duration = Duration::from_millis(50);
/// Requests of the run that tells how many `qemu-img bench` needs for a pass.
const CALIBRATION_REQUESTS: u64 = 2000;

/// Measures the next pass of a series, for at least `time`.
pub(crate) fn sample(system: &mut System, series: &Series, time: Duration) -> Result<Sample> {
    let Case {
        load,
        setting,
        medium,
        ..
    } = *series.case;
    let client = series.route.1;
    if client == Client::Qemu {
        let fastest = series.samples.iter().map(|it| it.rate).reduce(f64::max);
        return sample_qemu(system, load, time, fastest);
    }
    if setting == Setting::WarmLog || setting == Setting::ColdLog && series.samples.is_empty() {
        load::visit_places(
            &mut *system.connect(client, load)?,
            load,
            &mut system.ledger,
        )?;
    }
    let time = match medium {
        // Few requests need more time for their percentiles.
        _ if !load.pause.is_zero() => 2 * time,
        // A stream must last long enough to include twinblk's own flushes.
        Medium::Disk if load.depth > 1 => 4 * time,
        _ => time,
    };
    let measure = |system: &mut System, warm_up| {
        let mut queue = system.connect(client, load)?;
        let mut run = |system: &mut System, time| {
            load::run(&mut *queue, load, &mut system.ledger, load::during(time))
        };
        run(system, warm_up)?;
        with_cpu_time(system, |system| run(system, time))
    };
    let sample = match setting {
        Setting::Busy | Setting::Alone => measure(system, WARM_UP),
        Setting::WarmLog => {
            std::thread::sleep(IDLE_TIME);
            measure(system, Duration::ZERO)
        }
        Setting::ColdLog => {
            twinblk::empty_logs(system)?;
            measure(system, Duration::ZERO)
        }
        Setting::Neighbour => {
            let mut neighbour = system.neighbour.take().context("no neighbour")?;
            let both = beside(
                |goes_on| neighbour.run(Client::Lean, LARGE, |_| goes_on()),
                || measure(system, WARM_UP),
            );
            system.neighbour = Some(neighbour);
            Ok(both?.1)
        }
    }?;
    if load.span > RESIDENT && medium != Medium::Disk {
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
    let before = system.cpu_times()?;
    let run = run(system)?;
    let mut sample = Sample::of(&run);
    for (server, after) in system.cpu_times()?.into_iter().enumerate() {
        sample.cpu_us[server] = (after - before[server]).as_secs_f64() * 1e6 / run.requests as f64;
    }
    Ok(sample)
}
