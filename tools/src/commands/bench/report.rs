//! The result of `twinadm bench` as text, Markdown and JSON, and the comparison of two results. A *case* is one I/O
//! pattern, such as 4 KiB writes at queue depth 32, with its rate and latencies. Only [`Machine::here`] does I/O.

use std::fs;

use serde::{Deserialize, Serialize};

use crate::client::bench::load::Measured;

/// Version of the JSON format; within a version, fields are only added.
pub(super) const SCHEMA: &str = "twinblk.bench/1";

/// The result of one run of `bench`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) schema: String,
    /// Which verb: `disk`, `net`, `volume`.
    pub(super) kind: String,
    /// The path, volume or connection that was measured.
    pub(super) target: String,
    /// The machine that was measured; `null` if it is not the one that `twinadm` ran on.
    pub(super) machine: Option<Machine>,
    pub(super) cases: Vec<Case>,
    /// What the figures mean, a sentence.
    #[serde(default)]
    pub(super) verdict: String,
}

/// The machine on which a result was measured.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Machine {
    pub(super) kernel: String,
    pub(super) cpus: usize,
    /// CPU frequency governor; `null` if the kernel does not report it.
    pub(super) governor: Option<String>,
    pub(super) twinadm: String,
}

/// The figures of one case.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Case {
    pub(super) name: String,
    pub(super) block_bytes: u64,
    pub(super) depth: u64,
    pub(super) operations: u64,
    pub(super) operations_per_second: f64,
    pub(super) bytes_per_second: f64,
    pub(super) p50_microseconds: f64,
    pub(super) p99_microseconds: f64,
    pub(super) p999_microseconds: f64,
}

/// One case of two results, compared: operations per second of each.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Row {
    pub(super) name: String,
    pub(super) first: f64,
    pub(super) second: f64,
    /// Operations per second: the second result divided by the first.
    pub(super) ratio: f64,
    /// Median latency: the second result divided by the first.
    pub(super) p50_ratio: f64,
}

impl Machine {
    /// The machine that this process runs on.
    pub(super) fn here() -> Self {
        let line = |path: &str| fs::read_to_string(path).ok().map(|it| it.trim().to_owned());
        Self {
            kernel: line("/proc/sys/kernel/osrelease").unwrap_or_else(|| "unknown".to_owned()),
            cpus: std::thread::available_parallelism().map_or(1, usize::from),
            governor: line("/sys/devices/system/cpu/cpu0/cpufreq/scaling_governor"),
            twinadm: env!("CARGO_PKG_VERSION").to_owned(),
        }
    }
}

impl Case {
    pub(super) fn of(name: &str, block_len: usize, depth: usize, measured: &Measured) -> Self {
        let operations = measured.latencies.total();
        let per_second = operations as f64 / measured.time.as_secs_f64().max(f64::EPSILON);
        let microseconds = |per_mille| measured.latencies.per_mille(per_mille) as f64 / 1000.0;
        Self {
            name: name.to_owned(),
            block_bytes: block_len as u64,
            depth: depth as u64,
            operations,
            operations_per_second: per_second,
            bytes_per_second: per_second * block_len as f64,
            p50_microseconds: microseconds(500),
            p99_microseconds: microseconds(990),
            p999_microseconds: microseconds(999),
        }
    }

    /// The case's row of the table, in the order of [`COLUMNS`].
    fn cells(&self) -> [String; 6] {
        [
            self.name.clone(),
            format!("{:.0}", self.operations_per_second),
            format!("{:.1}", self.bytes_per_second / f64::from(1 << 20)),
            format!("{:.0}", self.p50_microseconds),
            format!("{:.0}", self.p99_microseconds),
            format!("{:.0}", self.p999_microseconds),
        ]
    }
}

const COLUMNS: [&str; 6] = ["case", "ops/s", "MiB/s", "p50 µs", "p99 µs", "p99.9 µs"];

impl Report {
    pub(super) fn new(
        kind: &str,
        target: String,
        machine: Option<Machine>,
        cases: Vec<Case>,
        verdict: String,
    ) -> Self {
        Self {
            schema: SCHEMA.to_owned(),
            kind: kind.to_owned(),
            target,
            machine,
            cases,
            verdict,
        }
    }

    pub(super) fn to_json(&self) -> String {
        let mut text = serde_json::to_string_pretty(self).expect("strings and numbers");
        text.push('\n');
        text
    }

    pub(super) fn to_text(&self) -> String {
        let mut text = self.head() + "\n";
        text += &row(&COLUMNS.map(str::to_owned));
        for case in &self.cases {
            text += &row(&case.cells());
        }
        text + &format!("  verdict  {}\n", self.verdict)
    }

    pub(super) fn to_markdown(&self) -> String {
        let mut text = format!("{}\n\n| {} |\n", self.head(), COLUMNS.join(" | "));
        text += "|---|---:|---:|---:|---:|---:|\n";
        for case in &self.cases {
            text += &format!("| {} |\n", case.cells().join(" | "));
        }
        text + &format!("\n{}\n", self.verdict)
    }

    /// The title line: what was measured, and on which machine.
    pub(super) fn head(&self) -> String {
        let Some(machine) = &self.machine else {
            return format!("{} {}", self.kind, self.target);
        };
        let governor = machine.governor.as_deref().unwrap_or("unknown");
        format!(
            "{} {}   kernel {}   {} CPUs   governor {governor}   twinadm {}",
            self.kind, self.target, machine.kernel, machine.cpus, machine.twinadm
        )
    }

    pub(super) fn case(&self, name: &str) -> Option<&Case> {
        self.cases.iter().find(|case| case.name == name)
    }
}

/// What the figures of a disk mean for a guest.
pub(super) fn disk_verdict(cases: &[Case]) -> String {
    let case = |name| cases.iter().find(|case| case.name == name);
    match (case("4k-write-flush-1"), case("4k-read-1")) {
        (Some(flushed), _) => format!(
            "half of a guest's commits (write and flush) take {:.0} µs or more on this disk alone; \
             with protocol C they also wait for the peer's",
            flushed.p50_microseconds
        ),
        (None, Some(read)) => format!(
            "half of the random reads take {:.0} µs or more; writes were not measured: for that, name a new file on \
             the same disk",
            read.p50_microseconds
        ),
        (None, None) => "nothing was measured".to_owned(),
    }
}

fn row(cells: &[String]) -> String {
    let figures = String::from_iter(cells[1..].iter().map(|cell| format!("{cell:>11}")));
    format!("  {:<18}{figures}\n", cells[0])
}

/// The cases that both have, in the order of the first.
pub(super) fn compare(first: &Report, second: &Report) -> Vec<Row> {
    let both = first.cases.iter().filter_map(|case| {
        let other = second.case(&case.name)?;
        let ratio = |a: f64, b: f64| if a > 0.0 { b / a } else { f64::NAN };
        Some(Row {
            name: case.name.clone(),
            first: case.operations_per_second,
            second: other.operations_per_second,
            ratio: ratio(case.operations_per_second, other.operations_per_second),
            p50_ratio: ratio(case.p50_microseconds, other.p50_microseconds),
        })
    });
    both.collect()
}

pub(super) fn comparison_text(first: &Report, second: &Report, rows: &[Row]) -> String {
    let mut text = format!("A  {}\nB  {}\n", first.head(), second.head());
    let head = ["case", "A ops/s", "B ops/s", "B/A", "B/A of p50"];
    text += &row(&head.map(str::to_owned));
    for case in rows {
        let cells = [
            case.name.clone(),
            format!("{:.0}", case.first),
            format!("{:.0}", case.second),
            format!("{:.2}", case.ratio),
            format!("{:.2}", case.p50_ratio),
        ];
        text += &row(&cells);
    }
    text
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use replicator::types::Histogram;

    use super::*;

    fn report(name: &str, micros: u64) -> Report {
        let mut latencies = Histogram::default();
        for _ in 0..1000 {
            latencies.add(micros * 1000);
        }
        let time = Duration::from_secs(2);
        let case = Case::of(name, 4096, 1, &Measured { latencies, time });
        let machine = Machine {
            kernel: "6.1".to_owned(),
            cpus: 2,
            governor: None,
            twinadm: "0.1.0".to_owned(),
        };
        let verdict = disk_verdict(std::slice::from_ref(&case));
        let target = "/dev/vg0/x".to_owned();
        Report::new("disk", target, Some(machine), vec![case], verdict)
    }

    #[test]
    fn a_result_is_the_same_after_json_and_says_what_it_means() {
        let report = report("4k-write-flush-1", 50);
        let again: Report = serde_json::from_str(&report.to_json()).unwrap();
        assert_eq!(again, report);
        assert!((report.cases[0].operations_per_second - 500.0).abs() < 0.1);
        let text = report.to_text();
        assert!(
            text.contains("4k-write-flush-1") && text.contains("500"),
            "{text}"
        );
        assert!(text.contains("commits (write and flush) take"), "{text}");
        let markdown = report.to_markdown();
        assert!(
            markdown.contains("| 4k-write-flush-1 | 500 | 2.0 |"),
            "{markdown}"
        );
    }

    #[test]
    fn two_results_are_compared_where_they_have_the_same_cases() {
        let (slow, fast) = (report("4k-read-1", 100), report("4k-read-1", 50));
        let rows = compare(&slow, &fast);
        assert_eq!(rows.len(), 1);
        assert!((rows[0].ratio - 1.0).abs() < 0.01 && (rows[0].p50_ratio - 0.5).abs() < 0.05);
        let text = comparison_text(&slow, &fast, &rows);
        assert!(
            text.contains("4k-read-1") && text.contains("1.00"),
            "{text}"
        );
        assert!(compare(&slow, &report("1m-read-1", 1)).is_empty());
    }

    #[test]
    fn reads_alone_say_how_writes_are_measured() {
        let text = report("4k-read-1", 80).to_text();
        assert!(text.contains("name a new file"), "{text}");
    }
}
