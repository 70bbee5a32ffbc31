//! The text and chart of `target/reports/failover.md`. Pure.

use std::time::Duration;

use testkit::report::figures::grouped;
use testkit::report::plot::{self, Bar, Colour, Panel};
use testkit::report::{section, verdict};

use super::Profile;
use super::figures::{self, About, MOVE_GOAL, Record, Run, Soak, millis, percentile};

const HEAD: &str = "\
# Failover, measured

This page shows how long guests wait when a host dies. It was measured with real daemons on one machine, with TLS
between them, a client that writes over NBD and records every acknowledgement in a journal, and `SIGKILL` at a random moment:

1. The Primary is killed under load. The time is measured from the kill to the first write that the other
   node acknowledges. Then that node's disk is compared with the journal.
2. The killed node starts again and is resynced while the load continues.
3. It is killed once more, now as Secondary. The result is the longest time without an acknowledgement.
4. It comes back, and the volume is moved to it and back again, with `twinadm move`.
5. Both disks are compared with the journal and with each other. In the next trial the two nodes change roles.

A second client reads from both nodes around the kills. If an acknowledged write is missing, or a node serves
after the other one has taken over, the run stops and this page is not updated.

![time without service](failover.svg)
";

const SOAK: &str = "\
Two threads for each core fill fresh memory without a pause, and two more write and flush to the disk that holds the
replicas and the votes. The daemons have the same priority as these threads, except for their beacons. The client writes
as above. No node may take the other one for dead.";

const FOOT: &str = "\nThe figures of every kill are in [failover.jsonl](failover.jsonl).\n";

/// A time that each trial measures: its title, its values in milliseconds, and the goal for their p99.
type Measure = (&'static str, fn(&Run) -> &[u64], fn(Profile) -> Duration);

const MEASURES: [Measure; 3] = [
    (
        "The Primary dies: until the other node acknowledges",
        |run| &run.takeover_ms,
        |profile| profile.goal().takeover,
    ),
    (
        "The Secondary dies: longest wait of a write",
        |run| &run.stall_ms,
        |profile| profile.goal().stall,
    ),
    (
        "The volume is moved: longest wait of a write",
        |run| &run.move_ms,
        |_| MOVE_GOAL,
    ),
];

/// The page of these records.
pub(super) fn markdown(records: &[Record]) -> String {
    let runs = figures::runs(records);
    let mut text = HEAD.to_owned();
    for (title, values, goal) in MEASURES {
        let rows = runs.iter().map(|run| {
            let (values, goal) = (values(run), millis(goal(run.about.profile)));
            let [p50, p99, max] = [50, 99, 100].map(|at| percentile(values, at));
            let mut row = vec![
                format!("`{}`", run.about.profile.name()),
                values.len().to_string(),
            ];
            row.extend([p50, p99, max, goal].map(|time| format!("{time} ms")));
            row.push(verdict(p99 <= goal).to_owned());
            row
        });
        let head = ["profile", "times", "p50", "p99", "max", "goal", ""];
        text += &section(title, "The goal is for the p99.", &head, 1, rows);
    }
    let rows = runs.iter().map(|run| {
        let figures = [run.acknowledged, percentile(&run.return_ms, 50)];
        row(&run.about, &figures)
    });
    let head = [
        &ABOUT[..],
        &["writes acknowledged", "back in sync, median ms"],
    ]
    .concat();
    let note = "No acknowledged write was lost, and there were never two Primaries.";
    text += &section(
        "What was written, and where",
        note,
        &head,
        ABOUT.len(),
        rows,
    );
    let rows = records.iter().filter_map(|record| match record {
        Record::Soak(soak) => Some(row(&soak.about, &soak_columns(soak).map(|column| column.1))),
        Record::Trials(_) => None,
    });
    let head = [
        &ABOUT[..],
        &soak_columns(&Soak::default()).map(|column| column.0),
    ]
    .concat();
    let title = "Nothing dies, but the machine is full";
    text + &section(title, SOAK, &head, ABOUT.len(), rows) + FOOT
}

/// The first columns of [`row`].
const ABOUT: [&str; 3] = ["profile", "code", "machine"];

fn row(about: &About, figures: &[u64]) -> Vec<String> {
    let labels = [about.profile.name(), &about.code, &about.machine].map(str::to_owned);
    Vec::from_iter(labels.into_iter().chain(figures.iter().map(u64::to_string)))
}

fn soak_columns(soak: &Soak) -> [(&'static str, u64); 9] {
    [
        ("minutes", soak.minutes.into()),
        ("cores busy, %", soak.busy_percent),
        ("written beside, MiB/s", soak.disk_mib_per_second),
        ("false takeovers", soak.takeovers),
        ("leases lost", soak.lapses),
        ("views changed", soak.views),
        ("least lease left, ms", soak.least_lease_ms),
        ("longest wait of a write, ms", soak.stall_ms),
        ("writes acknowledged, none lost", soak.acknowledged),
    ]
}

/// The distribution of each time in each run, beside its goal.
pub(super) fn chart(runs: &[&Run]) -> String {
    let bar = |label, time: u64, colour| Bar {
        label,
        value: time as f64,
        colour,
    };
    let mut panels = Vec::new();
    for run in runs {
        for (title, values, goal) in MEASURES {
            let measured = |at| bar(format!("p{at}"), percentile(values(run), at), Colour::Blue);
            let mut bars = Vec::from([0, 50, 90, 99, 100].map(measured));
            bars.push(bar(
                "goal".to_owned(),
                millis(goal(run.about.profile)),
                Colour::Grey,
            ));
            panels.push(Panel {
                title: format!("{title}, in ms ({})", run.about.profile.name()),
                number: grouped,
                marks_one: false,
                bars,
            });
        }
    }
    plot::svg(&panels)
}

/// The summary that is printed at the end.
pub(super) fn summary(record: &Record) -> String {
    match record {
        Record::Trials(run) => String::from_iter(MEASURES.map(|(title, values, _)| {
            let [p50, p99, max] = [50, 99, 100].map(|at| percentile(values(run), at));
            format!("\n  {title:<54}p50 {p50} ms · p99 {p99} ms · max {max} ms")
        })),
        Record::Soak(soak) => soak_columns(soak)
            .map(|(title, value)| format!("\n  {title:<32}{value}"))
            .concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_goal_that_was_missed_is_said() {
        let run = |takeover| {
            Record::Trials(Run {
                takeover_ms: vec![700, takeover],
                stall_ms: vec![210],
                ..Run::default()
            })
        };
        assert!(markdown(&[run(1000)]).contains("| 700 ms | 1000 ms | 1000 ms | 1000 ms | met |"));
        let missed = "| 700 ms | 1001 ms | 1001 ms | 1000 ms | **missed** |";
        assert!(markdown(&[run(1001)]).contains(missed));
        let svg = chart(&figures::runs(&[run(2500)]));
        assert!(svg.contains(">700<") && svg.contains(">2,500<"), "{svg}");
        assert!(summary(&run(900)).contains("p50 700 ms · p99 900 ms"));
    }
}
