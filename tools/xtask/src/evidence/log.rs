//! The log of a campaign, with one line for each part that was run, and the totals of these lines.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::{Result, at};

/// Name of the figure that holds the first seed of a simulated part.
const BASE: &str = "base";

/// Name of the part that records a failed run without figures, such as a crash.
pub(super) const FAILED: &str = "failed";

/// The result of one run: `KIND NAME key=1 key=2`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Part {
    kind: String,
    /// Tells the results of one kind apart, such as the targets of `fuzz`.
    pub(super) name: String,
    figures: BTreeMap<String, u64>,
}

impl Part {
    pub(super) fn parse(line: &str) -> Option<Self> {
        let mut words = line.split_whitespace();
        let (kind, name) = (words.next()?.to_owned(), words.next()?.to_owned());
        let figure = |word: &str| {
            let (key, value) = word.split_once('=')?;
            Some((key.to_owned(), value.parse().ok()?))
        };
        let figures = words.map(figure).collect::<Option<_>>()?;
        Some(Self {
            kind,
            name,
            figures,
        })
    }

    pub(super) fn figure(&self, key: &str) -> Option<u64> {
        self.figures.get(key).copied()
    }

    /// Whether it found a violation, or missed a planted bug or a mutant.
    pub(super) fn has_failed(&self) -> bool {
        let count = self.figure("count");
        let misses = |key| self.figure(key).is_some_and(|it| Some(it) < count);
        self.figure("violations").is_some_and(|it| it > 0) || misses("found") || misses("noticed")
    }

    fn add(&mut self, next: &Self) {
        // An exhaustive search gives the same result every time, so a repetition adds nothing.
        if next.figures.contains_key("exhausted") {
            self.figures.clone_from(&next.figures);
            return;
        }
        // Seeds continue from part to part, so the first base is that of the total.
        for (key, value) in next.figures.iter().filter(|(key, _)| *key != BASE) {
            *self.figures.entry(key.clone()).or_default() += value;
        }
    }
}

impl fmt::Display for Part {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.kind, self.name)?;
        (self.figures.iter()).try_for_each(|(key, value)| write!(out, " {key}={value}"))
    }
}

/// All parts of one campaign. Lines are only appended, so different kinds may run at the same time.
pub(super) struct Log {
    path: PathBuf,
    parts: Vec<Part>,
}

impl Log {
    /// Reads the log at `path`; a missing file is an empty log.
    pub(super) fn open(path: &Path) -> Result<Self> {
        let text = match fs::read_to_string(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => read.map_err(at(&path))?,
        };
        let part = |line| Part::parse(line).ok_or(format!("{}: bad line: {line}", path.display()));
        Ok(Self {
            parts: text.lines().map(part).collect::<Result<_, _>>()?,
            path: path.to_owned(),
        })
    }

    /// Appends a result of `kind`, as programs report it: `NAME key=1 key=2`.
    pub(super) fn add(&mut self, kind: &str, line: &str) -> Result<()> {
        let part = Part::parse(&format!("{kind} {line}")).ok_or(format!("no figures: {line}"))?;
        let file = fs::File::options()
            .create(true)
            .append(true)
            .open(&self.path);
        file.and_then(|mut file| file.write_all(format!("{part}\n").as_bytes()))
            .map_err(at(&self.path))?;
        self.parts.push(part);
        Ok(())
    }

    /// All parts, the oldest first.
    pub(super) fn parts(&self) -> &[Part] {
        &self.parts
    }

    /// The parts of a kind, summed by name.
    pub(super) fn totals(&self, kind: &str) -> Vec<Part> {
        let mut totals: Vec<Part> = Vec::new();
        for part in self.parts.iter().filter(|it| it.kind == kind) {
            match totals.iter_mut().find(|total| total.name == part.name) {
                Some(total) => total.add(part),
                None => totals.push(part.clone()),
            }
        }
        totals
    }

    /// How many seeds the parts of a kind have used, including skipped ones.
    pub(super) fn seeds_used(&self, kind: &str) -> u64 {
        let totals = self.totals(kind);
        let seeds = |it: &Part| ["count", "skipped"].map(|key| it.figure(key));
        totals.iter().flat_map(seeds).flatten().sum()
    }

    /// The totals of these kinds as a Markdown table.
    pub(super) fn report(&self, kinds: &[&str]) -> String {
        let row = |total: Part| {
            let result = if total.has_failed() {
                "**FAILED**"
            } else {
                "passed"
            };
            format!("| {result} | `{total}` |\n")
        };
        let rows = kinds.iter().flat_map(|kind| self.totals(kind)).map(row);
        format!(
            "| result | totals |\n|---|---|\n{}",
            rows.collect::<String>()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    fn log(lines: &[&str]) -> Log {
        Log {
            path: PathBuf::new(),
            parts: lines.iter().map(|it| Part::parse(it).unwrap()).collect(),
        }
    }

    #[test]
    fn a_campaign_continues_from_its_file() {
        let dir = TestDir::new("evidence-log");
        let path = dir.join("log.txt");
        for line in ["seeds base=70 count=3", "seeds base=73 count=2"] {
            Log::open(&path).unwrap().add("sim", line).unwrap();
        }
        let mut log = Log::open(&path).unwrap();
        assert_eq!(
            log.totals("sim")[0].to_string(),
            "sim seeds base=70 count=5"
        );
        assert!(log.add("sim", "seeds count=many").is_err());
    }

    #[test]
    fn a_skipped_seed_is_used_and_a_crash_uses_none() {
        let log = log(&[
            "chaos trials count=3 skipped=2",
            "chaos failed violations=1",
            "chaos trials count=4",
            "sim seeds count=100",
        ]);
        assert_eq!(log.seeds_used("chaos"), 9);
    }

    #[test]
    fn a_repeated_search_counts_once() {
        let log = log(&["explore scope count=7 exhausted=1"; 2]);
        assert_eq!(log.totals("explore")[0].figure("count"), Some(7));
    }

    #[test]
    fn every_kind_of_failure_is_reported() {
        for (good, bad) in [
            ("sim seeds count=5 violations=0", "sim seeds violations=1"),
            ("sim seeds count=5", "sim failed violations=1"),
            ("explore a count=2 noticed=2", "explore b count=2 noticed=1"),
            ("zoo a count=2 found=2", "zoo b count=2 found=1"),
        ] {
            let report = |lines| log(lines).report(&["sim", "explore", "zoo"]);
            let (passed, failed) = ([good], [bad, good]);
            assert!(!report(&passed[..]).contains("FAILED"), "{good}");
            assert!(report(&failed[..]).contains("FAILED"), "{bad}");
        }
    }
}
