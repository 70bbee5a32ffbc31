//! The goals for a run. One that is missed is shown as missed.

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

/// Goals that no case of this benchmark measures. They are shown all the same, or they would seem to be met.
const NOT_MEASURED: [(&str, &str); 2] = [
    (
        "CPU time of 50 resources that nobody uses",
        "≤ 0.1 % of a core",
    ),
    ("memory allocations of a write, both servers", "0"),
];

pub(crate) fn all(results: &Results) -> Vec<Goal> {
    let find = |names: &[&str]| -> Vec<usize> {
        let found = names.iter().filter_map(|name| results.system(name));
        found.collect()
    };
    let qemu = find(&["QEMU mirror, write-blocking", "QEMU quorum of 2"]);
    let plain = find(&["qemu-nbd native", "qemu-nbd io_uring"]);
    let null = find(&["nbdkit null (keeps nothing)"]);
    let [Some(c), Some(a), Some(alone)] =
        ["twinblk C", "twinblk A", "twinblk, one replica"].map(|name| results.system(name))
    else {
        return Vec::new();
    };
    let rate = |row: &Measured| row.writes_a_second;
    let p50 = |row: &Measured| row.p50_us;
    let count = |row: &Measured| row.counts.map_or(f64::NAN, |it| it[0]);
    let faster = |ours, others: &[usize], case| results.ratio(ours, others, case, rate, f64::max);
    let cpu = results.figure(c, "32", Measured::cpu);
    let cpu_ratio = results.ratio(c, &qemu[..qemu.len().min(1)], "32", Measured::cpu, f64::min);
    let large = results.figure(c, "1m", rate) / 1024.0;
    let large_ratio = faster(c, &qemu, "1m");
    let beside_mirror = faster(c, &qemu[..qemu.len().min(1)], "1m");
    let measured = [
        at_least(
            "4 KiB writes to two disks, 32 at a time, beside QEMU's best; one core",
            "≥ 6×",
            faster(c, &qemu, "1-core-32"),
            6.0,
        ),
        at_least("the same, all cores", "≥ 5×", faster(c, &qemu, "32"), 5.0),
        Goal {
            what: "CPU time of such a write, both servers",
            wanted: "≤ 6.0 µs, or 0.11× QEMU's mirror",
            value: format!("{cpu:.1} µs, {cpu_ratio:.2}×"),
            met: cpu <= CPU_US || cpu_ratio <= CPU_OF_MIRROR,
        },
        at_most(
            "system calls of such a write, both servers",
            "≤ 0.5",
            results.figure(c, "32", count),
            0.5,
            "",
        ),
        at_most(
            "the same, one at a time",
            "≤ 6",
            results.figure(c, "1", count),
            6.0,
            "",
        ),
        at_most(
            "time of a 4 KiB write to two disks, one at a time, beside QEMU's best",
            "≤ 0.6×",
            results.ratio(c, &qemu, "1", p50, f64::min),
            0.6,
            "×",
        ),
        at_least(
            "4 KiB writes to two disks beside our own to one; one core",
            "≥ 0.48×",
            faster(c, &[alone], "1-core-32"),
            0.48,
        ),
        Goal {
            what: "1 MiB writes to two disks, beside QEMU's best",
            wanted: "≥ 3.5×",
            value: format!("{large_ratio:.2}× ({beside_mirror:.2}× its mirror), {large:.2} GiB/s"),
            met: large_ratio >= 3.5,
        },
        at_least(
            "4 KiB writes to one disk, 32 at a time, beside the best qemu-nbd",
            "≥ 3×",
            faster(alone, &plain, "32"),
            3.0,
        ),
        at_least(
            "the same, beside nbdkit's null plugin, which keeps nothing",
            "≥ 1×",
            faster(alone, &null, "32"),
            1.0,
        ),
        at_most(
            "time of a 4 KiB write to one disk, one at a time, beside the best qemu-nbd",
            "≤ 1×",
            results.ratio(alone, &plain, "1", p50, f64::min),
            1.0,
            "×",
        ),
        at_most(
            "the same, to a plain file",
            "≤ 1×",
            results
                .system("twinblk, one plain file")
                .map_or(f64::NAN, |ours| {
                    let theirs = find(&["qemu-nbd native, plain file"]);
                    results.ratio(ours, &theirs, "1", p50, f64::min)
                }),
            1.0,
            "×",
        ),
        at_most(
            "time of a write with protocol A, one at a time, beside our own to one disk",
            "≤ 1.15×",
            results.ratio(a, &[alone], "1", p50, f64::min),
            1.15,
            "×",
        ),
    ];
    let others = NOT_MEASURED.map(|(what, wanted)| Goal {
        what,
        wanted,
        value: f64::NAN.to_string(),
        met: false,
    });
    let measured = measured.into_iter().chain(of_resyncs(results));
    measured.chain(others).collect()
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
