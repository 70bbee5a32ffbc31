//! The client of `cargo xtask bench-drbd`. It runs in the emulated Primary, and takes the place of a guest's driver:
//! each system offers it a vhost-user socket.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::cases::{self, Bound, CASES, DRBD, DRBD_CRC, LARGE, QEMU, Route, VHOST};
use crate::ledger::Ledger;
use crate::load::{self, WORKING_SET};
use crate::options::Options;
use crate::report::{self, Results, Sample, Series};
use crate::series::take_turns;
use crate::systems::fill;
use crate::vhost::VhostQueue;

/// Each system, and the name of its socket.
const SYSTEMS: [(Route, &str); 4] = [
    (VHOST, "vhost"),
    (QEMU, "nbd"),
    (DRBD, "drbd"),
    (DRBD_CRC, "drbd-crc"),
];
/// The cases, each with its bound for vhost-user against DRBD.
const TARGETS: [(&str, Bound); 5] = [
    ("read-1", Bound::Open),
    ("read-32", Bound::Open),
    ("write-1", Bound::AtLeast(1.0)),
    ("flush", Bound::AtLeast(0.9)),
    ("write-32", Bound::AtLeast(1.5)),
];
/// Longer than on real hardware: the emulator translates code when it first runs.
const WARM_UP: Duration = Duration::from_millis(200);

/// Measures the systems in turns, and returns the tables.
pub(crate) fn compare(dir: &Path, options: &Options) -> Result<String> {
    let mut systems = BTreeMap::new();
    for (route, name) in SYSTEMS {
        eprintln!("filling {route}");
        let (socket, mut ledger) = (dir.join(name), Ledger::new(WORKING_SET));
        let mut queue = VhostQueue::connect(&socket, LARGE)?;
        fill(&mut queue, WORKING_SET, &mut ledger)?;
        systems.insert(route, (socket, ledger));
    }
    let (mut results, mut targets) = (Results::default(), Vec::new());
    for (name, bound) in TARGETS {
        let case = CASES.iter().find(|case| case.name == name).context(name)?;
        let series = Series::plan(case, name, &SYSTEMS.map(|(route, _)| route), options);
        results.series.extend(series);
        let mut judged = cases::compare(name, "vhost-user ÷ DRBD", VHOST, DRBD);
        judged.bound = bound;
        let checked = cases::compare(name, "vhost-user ÷ DRBD with crc32c", VHOST, DRBD_CRC);
        let nbd = cases::compare(name, "NBD ÷ DRBD", QEMU, DRBD);
        targets.extend([judged, checked, nbd]);
    }
    take_turns(&mut results.series, options, |series| {
        let (socket, ledger) = systems.get_mut(&series.route).context("no such system")?;
        let mut queue = VhostQueue::connect(socket, series.case.load)?;
        let mut run = |time| load::run(&mut queue, series.case.load, ledger, load::during(time));
        run(WARM_UP)?;
        Ok(Sample::of(&run(options.time)?))
    })?;
    let rates = report::rates(&results, "Medians.");
    Ok(report::targets(&results, &targets, &["ratio".into()]) + &rates)
}
