//! Counts tests by the last lines that `cargo test` prints for each program. Pure: lines in, numbers out.

/// How many tests (or checks) passed, failed and were skipped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) passed: u64,
    pub(crate) failed: u64,
    pub(crate) skipped: u64,
}

impl Counts {
    /// Adds the counts from a line of output, if it is one that ends a test run.
    pub(crate) fn note_line(&mut self, line: &str) {
        let result = line.trim().strip_prefix("test result:").unwrap_or_default();
        for pair in Vec::from_iter(result.split([' ', ';'])).windows(2) {
            match (pair[0].parse::<u64>(), pair[1]) {
                (Ok(count), "passed") => self.passed += count,
                (Ok(count), "failed") => self.failed += count,
                (Ok(count), "ignored") => self.skipped += count,
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closing_lines_are_added_up_and_other_lines_ignored() {
        let mut counts = Counts::default();
        for line in [
            "running 3 tests",
            "test a ... ok",
            "test result: ok. 12 passed; 0 failed; 1 ignored; 0 measured; 4 filtered out; finished in 0.31s",
            "test result: FAILED. 2 passed; 3 failed; 0 ignored; 0 measured; 0 filtered out; finished in 1.00s",
            "the test result: nothing",
            "test result: garbage",
        ] {
            counts.note_line(line);
        }
        assert_eq!(
            counts,
            Counts {
                passed: 14,
                failed: 3,
                skipped: 1
            }
        );
    }
}
