//! The goals for a run. One that is missed is shown as missed.

use crate::relay;
use crate::report::{Measured, Results};
use crate::resync::Round;

/// One figure and its goal.
pub(crate) struct Goal {
    pub(crate) what: &'static str,
    pub(crate) wanted: &'static str,
    pub(crate) value: String,
    pub(crate) met: bool,
}

/// CPU time per write in µs, on the machine where the goal was set. There QEMU's mirror took 57 µs for the
/// same write, and on other machines the ratio to it counts.
const CPU_US: f64 = 6.0;
const CPU_OF_MIRROR: f64 = CPU_US / 57.0;

/// Names of the systems that are held against the goals. The figures of one that was not measured are NaN.
pub(crate) struct Contender {
    /// With two disks under protocol C, and under A.
    c: &'static str,
    a: &'static str,
    /// With one disk, and with one plain file.
    alone: &'static str,
    plain: &'static str,
}

pub(crate) const TWINBLK: Contender = Contender {
    c: "twinblk C",
    a: "twinblk A",
    alone: "twinblk, one replica",
    plain: "twinblk, one plain file",
};

pub(crate) const RELAY: Contender = Contender {
    c: relay::OF_TWO,
    a: "",
    alone: relay::OF_ONE,
    plain: "",
};

const MIRROR: &[&str] = &["QEMU mirror, write-blocking"];
const QEMU: &[&str] = &[MIRROR[0], "QEMU quorum of 2"];
const QEMU_NBD: &[&str] = &["qemu-nbd native", "qemu-nbd io_uring"];

type Figure = fn(&Measured) -> f64;
const RATE: Figure = |row| row.writes_a_second;

/// Figures by the names of systems.
struct Named<'a>(&'a Results);

impl Named<'_> {
    fn figure(&self, name: &str, case: &str, figure: Figure) -> f64 {
        let system = self.0.system(name);
        system.map_or(f64::NAN, |it| self.0.figure(it, case, figure))
    }

    fn ratio(
        &self,
        name: &str,
        others: &[&str],
        case: &str,
        figure: Figure,
        best: fn(f64, f64) -> f64,
    ) -> f64 {
        let others: Vec<usize> = others.iter().filter_map(|it| self.0.system(it)).collect();
        let system = self.0.system(name);
        system.map_or(f64::NAN, |it| self.0.ratio(it, &others, case, figure, best))
    }

    /// Writes a second, beside the best of the others.
    fn faster(&self, name: &str, others: &[&str], case: &str) -> f64 {
        self.ratio(name, others, case, RATE, f64::max)
    }

    /// Median time of a write, one at a time, beside the best of the others.
    fn slower(&self, name: &str, others: &[&str]) -> f64 {
        self.ratio(name, others, "1", |row| row.p50_us, f64::min)
    }

    fn syscalls(&self, name: &str, case: &str) -> f64 {
        self.figure(name, case, |row| row.counts.map_or(f64::NAN, |it| it[0]))
    }
}

/// The goals for writes.
pub(crate) fn of_writes(results: &Results, contender: &Contender) -> [Goal; 13] {
    let (all, &Contender { c, a, alone, plain }) = (Named(results), contender);
    let cpu = all.figure(c, "32", Measured::cpu);
    let cpu_ratio = all.ratio(c, MIRROR, "32", Measured::cpu, f64::min);
    let large = all.figure(c, "1m", RATE) / 1024.0;
    let (large_ratio, beside_mirror) = (all.faster(c, QEMU, "1m"), all.faster(c, MIRROR, "1m"));
    [
        at_least(
            "4 KiB writes to two disks, 32 at a time, beside QEMU's best; one core",
            "≥ 6×",
            all.faster(c, QEMU, "1-core-32"),
            6.0,
        ),
        at_least(
            "the same, all cores",
            "≥ 5×",
            all.faster(c, QEMU, "32"),
            5.0,
        ),
        Goal {
            what: "CPU time of such a write, both servers",
            wanted: "≤ 6.0 µs, or 0.11× QEMU's mirror",
            value: format!("{cpu:.1} µs, {cpu_ratio:.2}×"),
            met: cpu <= CPU_US || cpu_ratio <= CPU_OF_MIRROR,
        },
        at_most(
            "system calls of such a write, both servers",
            "≤ 0.5",
            all.syscalls(c, "32"),
            0.5,
            "",
        ),
        at_most(
            "the same, one at a time",
            "≤ 6",
            all.syscalls(c, "1"),
            6.0,
            "",
        ),
        at_most(
            "time of a 4 KiB write to two disks, one at a time, beside QEMU's best",
            "≤ 0.6×",
            all.slower(c, QEMU),
            0.6,
            "×",
        ),
        at_least(
            "4 KiB writes to two disks beside our own to one; one core",
            "≥ 0.48×",
            all.faster(c, &[alone], "1-core-32"),
            0.48,
        ),
        Goal {
            what: "1 MiB writes to two disks, beside QEMU's best",
            wanted: "≥ 3.5×, and 1.8 GiB/s",
            value: format!("{large_ratio:.2}× ({beside_mirror:.2}× its mirror), {large:.2} GiB/s"),
            met: large_ratio >= 3.5 && large >= 1.8,
        },
        at_least(
            "4 KiB writes to one disk, 32 at a time, beside the best qemu-nbd",
            "≥ 3×",
            all.faster(alone, QEMU_NBD, "32"),
            3.0,
        ),
        at_least(
            "the same, beside nbdkit's null plugin, which keeps nothing",
            "≥ 1×",
            all.faster(alone, &["nbdkit null (keeps nothing)"], "32"),
            1.0,
        ),
        at_most(
            "time of a 4 KiB write to one disk, one at a time, beside the best qemu-nbd",
            "≤ 1×",
            all.slower(alone, QEMU_NBD),
            1.0,
            "×",
        ),
        at_most(
            "the same, to a plain file",
            "≤ 1×",
            all.slower(plain, &["qemu-nbd native, plain file"]),
            1.0,
            "×",
        ),
        at_most(
            "time of a write with protocol A, one at a time, beside our own to one disk",
            "≤ 1.15×",
            all.slower(a, &[alone]),
            1.15,
            "×",
        ),
    ]
}

/// The goal for a daemon that has nothing to do.
pub(crate) fn of_idle(results: &Results) -> Goal {
    at_most(
        "CPU time of a daemon with 50 resources that nobody uses",
        "≤ 0.1 % of a core",
        results.idle_percent.unwrap_or(f64::NAN),
        0.1,
        " %",
    )
}

/// The goals for resyncs of our own build.
pub(crate) fn of_resyncs(results: &Results) -> [Goal; 3] {
    let median = |figure: fn(&Round) -> f64| {
        let ours = results.resyncs.first();
        ours.map_or(f64::NAN, |ours| ours.median(figure))
    };
    let speed = median(|round| round.gib_a_second[0]);
    let lost = median(|round| 100.0 * (1.0 - round.writes_a_second[1] / round.writes_a_second[0]));
    let slower = median(|round| round.p99_us[1] / round.p99_us[0]);
    [
        Goal {
            what: "a resync between the two, while no guest writes",
            wanted: "≥ 1.5 GiB/s",
            value: format!("{speed:.2} GiB/s"),
            met: speed >= 1.5,
        },
        at_most(
            "writes a second that a busy guest loses to a resync",
            "≤ 30 %",
            lost,
            30.0,
            " %",
        ),
        at_most(
            "p99 of its writes during a resync, beside that without one",
            "≤ 3×",
            slower,
            3.0,
            "×",
        ),
    ]
}

fn at_least(what: &'static str, wanted: &'static str, value: f64, goal: f64) -> Goal {
    Goal {
        what,
        wanted,
        value: format!("{value:.2}×"),
        met: value >= goal,
    }
}

fn at_most(what: &'static str, wanted: &'static str, value: f64, goal: f64, unit: &str) -> Goal {
    Goal {
        what,
        wanted,
        value: format!("{value:.2}{unit}"),
        met: value <= goal,
    }
}
