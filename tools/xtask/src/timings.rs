//! Finds the slowest tests in the output of test programs that run with `--report-time`. Pure.

use std::time::Duration;

/// How many tests the summary names.
const SLOWEST_MAX: usize = 8;

/// Tests that take less are not worth naming.
const SLOW_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Timings {
    /// Slowest first.
    slowest: Vec<(Duration, String)>,
}

impl Timings {
    /// Takes the next line of the output. That of a finished test reads `test NAME ... ok <1.234s>`.
    pub(crate) fn note_line(&mut self, line: &str) {
        let timed = || {
            let (name, result) = line.strip_prefix("test ")?.split_once(" ... ")?;
            let seconds = result.rsplit_once('<')?.1.strip_suffix("s>")?;
            let took = Duration::try_from_secs_f64(seconds.parse().ok()?).ok()?;
            (took >= SLOW_MIN).then(|| (took, name.to_owned()))
        };
        if let Some(test) = timed() {
            let place = self.slowest.partition_point(|(took, _)| *took >= test.0);
            self.slowest.insert(place, test);
            self.slowest.truncate(SLOWEST_MAX);
        }
    }

    pub(crate) fn slowest(&self) -> &[(Duration, String)] {
        &self.slowest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_tests_come_first_and_quick_ones_are_left_out() {
        let mut timings = Timings::default();
        for line in [
            "test quick ... ok <0.010s>",
            "test slow ... ok <2.500s>",
            "test long ... ignored, takes <60s",
            "test slowest ... FAILED <30.000s>",
            "test result: ok. 3 passed; finished in 31.00s",
        ] {
            timings.note_line(line);
        }
        let expected = [(30_000, "slowest"), (2_500, "slow")];
        let expected = expected.map(|(ms, name)| (Duration::from_millis(ms), name.to_owned()));
        assert_eq!(timings.slowest(), expected);
        (0..2 * SLOWEST_MAX).for_each(|_| timings.note_line("test more ... ok <3.0s>"));
        assert_eq!(timings.slowest().len(), SLOWEST_MAX);
        assert_eq!(timings.slowest()[0].1, "slowest");
    }
}
