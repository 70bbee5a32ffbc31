//! The counts that a command reports, one line for each subject: `seeds base=70 count=3 violations=0`.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::Context;

use crate::{Result, run};

/// The counts by subject and key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Figures(BTreeMap<String, BTreeMap<String, u64>>);

/// Appends a line of figures to the file of a command's `--report`.
pub(crate) fn report(path: Option<&str>, line: &str) -> Result<()> {
    path.map_or(Ok(()), |path| run::append_line(path.as_ref(), line))
}

impl Figures {
    /// Adds up the lines of each subject.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let count = |word: &str| {
            let (key, value) = word.split_once('=')?;
            Some((key.to_owned(), value.parse().ok()?))
        };
        let mut figures = Self::default();
        for line in text.lines() {
            let mut words = line.split_whitespace();
            let parsed = words.next().zip(words.map(count).collect());
            let parsed = parsed.with_context(|| format!("not a line of figures: {line}"))?;
            figures.add(&Self([(parsed.0.to_owned(), parsed.1)].into()));
        }
        Ok(figures)
    }

    pub(super) fn add(&mut self, later: &Self) {
        for (subject, counts) in &later.0 {
            let totals = self.0.entry(subject.clone()).or_default();
            for (key, value) in counts {
                // Seeds continue from run to run, so the first base is that of the total.
                if key != "base" || !totals.contains_key(key) {
                    *totals.entry(key.clone()).or_default() += value;
                }
            }
        }
    }

    /// The count of `key` for each subject that has it.
    pub(crate) fn of(&self, key: &str) -> BTreeMap<String, u64> {
        let subjects = self.0.iter();
        subjects
            .filter_map(|(subject, counts)| Some((subject.clone(), *counts.get(key)?)))
            .collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn seeds_used(&self) -> u64 {
        self.of("count")
            .values()
            .chain(self.of("skipped").values())
            .sum()
    }

    /// Whether they show a violation, or a planted bug or mutant that was missed.
    pub(super) fn show_failure(&self) -> bool {
        self.0.values().any(|counts| {
            let misses = |key| counts.contains_key(key) && counts.get(key) < counts.get("count");
            counts.get("violations") > Some(&0) || misses("found") || misses("noticed")
        })
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(subject, counts)| {
            let counts = counts.iter().map(|(key, value)| format!(" {key}={value}"));
            writeln!(f, "{subject}{}", String::from_iter(counts))
        })
    }
}
