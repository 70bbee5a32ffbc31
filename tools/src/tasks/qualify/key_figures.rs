//! Picks the four headline measurements from the result of `twinadm qualify`, for the top of its text and HTML reports.
//! No I/O.
//!
//! The constants are the names under which the checks record those measurements.

use super::outcome::{Check, Qualification, THROUGHPUT, Verdict};
use super::text::quantity;

pub(super) const FAILOVER_TIME: &str = "time until the guest writes again";
pub(super) const PAUSE: &str = "pause";
pub(super) const COMMIT_LATENCY: &str = "commit latency";

pub(super) struct KeyFigure {
    pub(super) title: &'static str,
    pub(super) meaning: &'static str,
    /// `None` if it was not measured.
    pub(super) value: Option<String>,
}

pub(super) fn of(result: &Qualification) -> [KeyFigure; 4] {
    let checks = |id: &'static str| {
        let all = result.stages.iter().flat_map(|stage| &stage.checks);
        all.filter(move |check| check.id == id)
    };
    // The speed stage records two checks with the id `volume`: first with replication, and then with the peer
    // disconnected. Only the first one describes normal operation.
    let replicated = || checks("volume").take(1);
    [
        KeyFigure {
            title: "failover",
            meaning: "until the test guest writes again; a real one must also boot",
            value: largest(checks("failover"), FAILOVER_TIME),
        },
        KeyFigure {
            title: "migration pause",
            meaning: "longest time without a write of the test guest",
            value: largest(checks("live-migration"), PAUSE),
        },
        KeyFigure {
            title: "commit latency",
            meaning: "median of a 4 KiB write and a flush, on both hosts",
            value: largest(replicated(), COMMIT_LATENCY),
        },
        KeyFigure {
            title: "throughput",
            meaning: "large writes, on both hosts",
            value: largest(replicated(), THROUGHPUT),
        },
    ]
}

/// The largest figure called `name` among `checks`, formatted, or "failed" if any of them has failed. A failover or
/// migration is checked in both directions, and a good time in one must not hide a failure in the other.
fn largest<'a>(checks: impl Iterator<Item = &'a Check> + Clone, name: &str) -> Option<String> {
    if checks.clone().any(|check| check.verdict == Verdict::Failed) {
        return Some(Verdict::Failed.word().to_owned());
    }
    let figures = checks.flat_map(|check| &check.figures);
    let named = figures.filter(|figure| figure.name == name);
    let largest = named.max_by(|a, b| a.value.total_cmp(&b.value))?;
    Some(quantity(largest.value, largest.unit))
}

#[cfg(test)]
mod tests {
    use super::super::outcome::{Figure, sample};
    use super::*;

    #[test]
    fn the_worse_direction_counts_and_the_volume_only_with_its_peer() {
        let timed = |id, name, seconds| Check::passed(id, "").with(Figure::seconds(name, seconds));
        let mut result = sample();
        result.stages[0].checks = vec![
            timed("failover", FAILOVER_TIME, 6.0),
            timed("failover", FAILOVER_TIME, 5.0),
            Check::failed("live-migration", ""),
            timed("volume", COMMIT_LATENCY, 0.002),
            timed("volume", COMMIT_LATENCY, 0.003).with(Figure::throughput(1e9)),
        ];
        let values = of(&result).map(|figure| figure.value.unwrap_or_default());
        assert_eq!(values, ["6.00 s", "failed", "2.00 ms", ""]);
    }
}
