//! The text of `target/reports/failover.md`. Pure.

use std::fmt::Write;
use std::time::Duration;

use super::Profile;
use super::figures::{self, MOVE_GOAL, Record, Run, Soak, percentile};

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

![time without service, one mark for each kill](failover.svg)

";

const SOAK: &str = "
## Nothing dies, but the machine is full

Two threads for each core fill fresh memory without a pause, and two more write and flush to the disk that holds the
replicas and the votes. The daemons have the same priority as these threads, except for their beacons. The client writes
as above. No node may take the other one for dead.

| profile | time | cores busy | written beside | false takeovers | leases lost | views changed | least lease left | longest wait of a write | writes acknowledged | lost | code | machine |
|---|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|---|---|
";

const FOOT: &str = "\nThe figures of every kill are in [failover.jsonl](failover.jsonl).\n";

/// The page of these records.
pub(super) fn markdown(records: &[Record]) -> String {
    let runs = figures::runs(records);
    let mut text = HEAD.to_owned();
    text += &table(
        "The Primary dies: until the other node acknowledges",
        &runs,
        |run| &run.takeover_ms,
        |profile| profile.goal().takeover,
    );
    text += &table(
        "The Secondary dies: longest wait of a write",
        &runs,
        |run| &run.stall_ms,
        |profile| profile.goal().stall,
    );
    text += &table(
        "The volume is moved: longest wait of a write",
        &runs,
        |run| &run.move_ms,
        |_| MOVE_GOAL,
    );
    text += "## What was written, and where\n\n\
             | profile | writes acknowledged | lost | two Primaries | back in sync, median | code | machine |\n\
             |---|---:|---:|---:|---:|---|---|\n";
    for run in runs {
        let (writes, back) = (run.acknowledged, percentile(&run.return_ms, 50));
        let (profile, code, machine) = (&run.about.profile, &run.about.code, &run.about.machine);
        line(
            &mut text,
            format_args!("| `{profile}` | {writes} | 0 | 0 | {back} ms | {code} | {machine} |"),
        );
    }
    let soaks = records.iter().filter_map(|record| match record {
        Record::Soak(soak) => Some(soak_row(soak)),
        Record::Trials(_) => None,
    });
    let soaks: String = soaks.collect();
    if !soaks.is_empty() {
        text = text + SOAK + &soaks;
    }
    text + FOOT
}

fn soak_row(soak: &Soak) -> String {
    format!(
        "| `{}` | {} min | {} % | {} MiB/s | {} | {} | {} | {} ms | {} ms | {} | 0 | {} | {} |\n",
        soak.about.profile,
        soak.minutes,
        soak.busy_percent,
        soak.disk_mib_per_second,
        soak.takeovers,
        soak.lapses,
        soak.views,
        soak.least_lease_ms,
        soak.stall_ms,
        soak.acknowledged,
        soak.about.code,
        soak.about.machine,
    )
}

/// The summary that is printed at the end.
pub(super) fn summary(record: &Record) -> String {
    let of = |values: &[u64]| {
        let [p50, p99, max] = [50, 99, 100].map(|at| percentile(values, at));
        format!("p50 {p50} ms · p99 {p99} ms · max {max} ms")
    };
    match record {
        Record::Trials(run) => format!(
            "\n{} · {} kills of each · {} writes acknowledged\n  \
             Primary killed, other node serves   {}\n  \
             Secondary killed, writes wait       {}\n  \
             volume moved, writes wait           {}\n  \
             acknowledged writes lost            0\n  two Primaries                       0",
            run.about.profile,
            run.takeover_ms.len(),
            run.acknowledged,
            of(&run.takeover_ms),
            of(&run.stall_ms),
            of(&run.move_ms),
        ),
        Record::Soak(soak) => format!(
            "\n{} · {} min with the cores {} % busy · {} writes acknowledged\n  \
             false takeovers            {}\n  \
             leases lost                {}, and at least {} ms were left of the others\n  \
             acknowledged writes lost   0",
            soak.about.profile,
            soak.minutes,
            soak.busy_percent,
            soak.acknowledged,
            soak.takeovers,
            soak.lapses,
            soak.least_lease_ms,
        ),
    }
}

fn table(
    title: &str,
    runs: &[&Run],
    values: fn(&Run) -> &[u64],
    goal: fn(Profile) -> Duration,
) -> String {
    let mut text = format!(
        "## {title}\n\n| profile | times | p50 | p99 | max | goal for p99 | |\n|---|---:|---:|---:|---:|---:|---|\n"
    );
    for run in runs {
        let values = values(run);
        let [p50, p99, max] = [50, 99, 100].map(|at| percentile(values, at));
        let profile = Profile::ALL
            .into_iter()
            .find(|it| it.name() == run.about.profile);
        let goal = profile.map_or(0, |it| goal(it).as_millis());
        let met = if u128::from(p99) <= goal {
            "met"
        } else {
            "**missed**"
        };
        let (name, times) = (&run.about.profile, values.len());
        line(
            &mut text,
            format_args!(
                "| `{name}` | {times} | {p50} ms | {p99} ms | {max} ms | {goal} ms | {met} |"
            ),
        );
    }
    text + "\n"
}

fn line(text: &mut String, words: std::fmt::Arguments<'_>) {
    writeln!(text, "{words}").expect("a string takes all");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_goal_that_was_missed_is_said() {
        let run = |takeover| {
            Record::Trials(Run {
                about: figures::About {
                    profile: "fast".to_owned(),
                    ..Default::default()
                },
                takeover_ms: vec![700, takeover],
                stall_ms: vec![210],
                ..Run::default()
            })
        };
        assert!(markdown(&[run(1000)]).contains("| 700 ms | 1000 ms | 1000 ms | 1000 ms | met |"));
        let missed = "| 700 ms | 1001 ms | 1001 ms | 1000 ms | **missed** |";
        assert!(markdown(&[run(1001)]).contains(missed));
        assert!(summary(&run(900)).contains("p50 700 ms · p99 900 ms"));
    }
}
