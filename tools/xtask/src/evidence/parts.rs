//! The file that records the parts of a campaign. Each is a line, and lines are only added. It is committed.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use super::{FIRST_LOAD_SEED, FIRST_SEED};

/// Its path from the top of the tree.
pub(super) const FILE: &str = "docs/evidence.txt";

/// First seed of the simulated parts that do not say it: all that are shown began with this one.
const UNSAID_SEED: u64 = 5_000_000_000_000;

/// Name of the figure that says with which seed a simulated part began.
const BASE: &str = "base";

/// Name of the part that stands for a run that failed, and had no figure to say so.
pub(super) const FAILED: &str = "failed";

/// Numbers by name.
pub(crate) type Figures = BTreeMap<String, u64>;

/// The result of one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    /// Name of the code that it depends on.
    pub(crate) code: String,
    /// A commit that has this code.
    pub(crate) commit: String,
    pub(crate) kind: String,
    /// Which one, if there are several of a kind.
    pub(crate) name: String,
    pub(crate) figures: Figures,
}

impl Part {
    /// The first seed of a simulated part.
    fn base(&self) -> u64 {
        self.figures.get(BASE).copied().unwrap_or(UNSAID_SEED)
    }

    /// How many seeds it has taken, with those that were skipped.
    pub(crate) fn seeds(&self) -> u64 {
        let figure = |key| self.figures.get(key).copied().unwrap_or_default();
        figure("count") + figure("skipped")
    }

    /// Whether it found something, or missed a mistake that was made on purpose.
    pub(crate) fn has_failed(&self) -> bool {
        let figure = |key| self.figures.get(key).copied();
        let misses = |key| figure(key).is_some_and(|it| Some(it) < figure("count"));
        figure("violations").is_some_and(|it| it > 0) || misses("found") || misses("noticed")
    }

    /// The command that simulates the same seeds again.
    pub(crate) fn simulated_again(&self) -> String {
        let count = self.figures.get("count").copied().unwrap_or_default();
        format!("cargo xtask sim --base {} --seeds {count}", self.base())
    }

    fn line(&self) -> String {
        let Self {
            code,
            commit,
            kind,
            name,
            figures,
        } = self;
        let figures: Vec<_> = figures
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        format!("{code} {commit} {kind} {name} {}", figures.join(" "))
    }

    fn parse(line: &str) -> Option<Self> {
        let mut words = line.splitn(4, ' ');
        let (code, commit, kind) = (words.next()?, words.next()?, words.next()?);
        let (name, figures) = named_figures(words.next()?)?;
        Some(Self {
            code: code.to_owned(),
            commit: commit.to_owned(),
            kind: kind.to_owned(),
            name,
            figures,
        })
    }
}

/// Parses `NAME key=1 key=2`, as programs report their figures.
pub(crate) fn named_figures(line: &str) -> Option<(String, Figures)> {
    let (name, rest) = line.split_once(' ')?;
    let figure = |word: &str| {
        let (key, value) = word.split_once('=')?;
        Some((key.to_owned(), value.parse().ok()?))
    };
    let figures: Option<Figures> = rest.split_whitespace().map(figure).collect();
    Some((name.to_owned(), figures?))
}

/// All parts that were run so far.
pub(crate) struct Parts {
    path: PathBuf,
    all: Vec<Part>,
}

impl Parts {
    /// Opens the file at `path`, if there is one. `code` returns the name of the code that a kind depends on in a
    /// commit. Only if the commit is unknown, the name in the file is used.
    pub(crate) fn open(
        path: &Path,
        code: impl Fn(&str, &str) -> Option<String>,
    ) -> Result<Self, String> {
        let told = |error| format!("{}: {error}", path.display());
        let text = if path.exists() {
            fs::read_to_string(path).map_err(told)?
        } else {
            String::new()
        };
        let all: Option<Vec<Part>> = text.lines().map(Part::parse).collect();
        let mut all = all.ok_or(format!("{}: a line of it is no part", path.display()))?;
        let mut known: BTreeMap<(String, String), Option<String>> = BTreeMap::new();
        for part in &mut all {
            let key = (part.kind.clone(), part.commit.clone());
            let id = known
                .entry(key)
                .or_insert_with_key(|(kind, commit)| code(kind, commit));
            part.code = id.clone().unwrap_or_else(|| part.code.clone());
        }
        let path = path.to_owned();
        Ok(Self { path, all })
    }

    pub(crate) fn add(&mut self, part: Part) -> Result<(), String> {
        let told = |error| format!("{}: {error}", self.path.display());
        let mut file = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.path)
            .map_err(told)?;
        writeln!(file, "{}", part.line()).map_err(told)?;
        self.all.push(part);
        Ok(())
    }

    /// All of them, the oldest first.
    pub(crate) fn all(&self) -> &[Part] {
        &self.all
    }

    /// The parts of a kind about this code, summed up by name, in the order of their first ones; without [`FAILED`].
    pub(crate) fn sums(&self, code: &str, kind: &str) -> Vec<Part> {
        let mut sums = self.all_sums(code, kind);
        sums.retain(|sum| sum.name != FAILED);
        sums
    }

    fn all_sums(&self, code: &str, kind: &str) -> Vec<Part> {
        let mut sums: Vec<Part> = Vec::new();
        for part in self
            .all
            .iter()
            .filter(|it| it.code == code && it.kind == kind)
        {
            match sums.iter_mut().find(|sum| sum.name == part.name) {
                None => sums.push(part.clone()),
                // A search always gives the same result, so the new one replaces the old one.
                Some(sum) if part.figures.contains_key("exhausted") => *sum = part.clone(),
                Some(sum) => {
                    sum.commit.clone_from(&part.commit);
                    // The seeds of a part follow those of the part before, so the first base is that of all.
                    let added = part.figures.iter().filter(|(key, _)| key.as_str() != BASE);
                    for (key, value) in added {
                        *sum.figures.entry(key.clone()).or_default() += value;
                    }
                }
            }
        }
        sums
    }

    /// The sums of a kind for the code that it was last run with.
    pub(crate) fn newest(&self, kind: &str) -> Vec<Part> {
        let last = self.last(kind);
        last.map_or_else(Vec::new, |it| self.sums(&it.code, kind))
    }

    pub(crate) fn last(&self, kind: &str) -> Option<&Part> {
        self.all.iter().rfind(|it| it.kind == kind)
    }

    /// The sums of a kind that have failed with the code that it was last run with, also [`FAILED`].
    pub(crate) fn failures(&self, kind: &str) -> Vec<Part> {
        let last = self.last(kind);
        let mut sums = last.map_or_else(Vec::new, |it| self.all_sums(&it.code, kind));
        sums.retain(Part::has_failed);
        sums
    }

    /// The seed after those of all parts of a simulated kind about this code.
    pub(crate) fn next_seed(&self, code: &str, kind: &str) -> u64 {
        let sums = self.sums(code, kind);
        let first = match kind {
            "load" => FIRST_LOAD_SEED,
            _ => FIRST_SEED,
        };
        sums.first().map_or(first, Part::base) + self.count(code, kind)
    }

    /// How many seeds all parts of a kind about this code have taken.
    pub(crate) fn count(&self, code: &str, kind: &str) -> u64 {
        self.sums(code, kind).iter().map(Part::seeds).sum()
    }
}

#[cfg(test)]
impl Parts {
    /// Parts that are in no file, from lines like `KIND NAME key=1`. All are about the same code.
    pub(super) fn of(lines: &[&str]) -> Self {
        let part = |line: &&str| Part::parse(&format!("c0de 1234 {line}")).unwrap();
        Self {
            path: PathBuf::from("/dev/null"),
            all: lines.iter().map(part).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(name: &str, line: &str) -> Part {
        Part::parse(&format!("c0de 1234 sim {name} {line}")).unwrap()
    }

    #[test]
    fn a_part_is_read_as_it_was_written() {
        let one = part("seeds", "count=3 writes=70");
        assert_eq!(Part::parse(&one.line()), Some(one));
        assert_eq!(Part::parse("c0de 1234 sim seeds count=many"), None);
    }

    #[test]
    fn a_failure_takes_no_seed_and_stays_until_the_code_changes() {
        let mut parts = Parts::of(&["sim failed violations=1"]);
        assert_eq!(parts.next_seed("c0de", "sim"), FIRST_SEED);
        parts
            .all
            .push(part("seeds", "base=70 count=3 violations=0"));
        assert_eq!(parts.next_seed("c0de", "sim"), 73);
        assert_eq!(parts.failures("sim").len(), 1);
        parts.all.push(Part {
            code: "mended".into(),
            ..part("seeds", "count=9 violations=0")
        });
        assert!(parts.failures("sim").is_empty());
    }

    #[test]
    fn a_skipped_seed_is_taken_though_it_is_no_run() {
        let mut parts = Parts {
            path: PathBuf::new(),
            all: Vec::new(),
        };
        parts.all.push(part("trials", "count=3 skipped=2"));
        parts.all.push(part("trials", "count=4"));
        assert_eq!(parts.count("c0de", "sim"), 9);
        assert_eq!(parts.sums("c0de", "sim")[0].figures["count"], 7);
    }

    #[test]
    fn a_campaign_goes_on_from_the_seed_that_it_began_with() {
        let mut parts = Parts {
            path: PathBuf::new(),
            all: Vec::new(),
        };
        assert_eq!(parts.next_seed("c0de", "sim"), FIRST_SEED);
        parts.all.push(part("seeds", "base=70 count=3"));
        parts.all.push(part("marks", "a-disk-fails=2"));
        parts.all.push(part("seeds", "base=73 count=2"));
        assert_eq!(parts.next_seed("c0de", "sim"), 75);
        assert_eq!(
            parts.sums("c0de", "sim")[0].simulated_again(),
            "cargo xtask sim --base 70 --seeds 5"
        );
    }

    #[test]
    fn parts_of_the_same_code_add_up_and_a_search_is_said_again() {
        let mut parts = Parts {
            path: PathBuf::new(),
            all: Vec::new(),
        };
        parts.all.push(part("seeds", "count=3 writes=70"));
        parts.all.push(part("seeds", "count=2 writes=30"));
        parts.all.push(Part {
            code: "other".into(),
            ..part("seeds", "count=9")
        });
        assert_eq!(parts.count("c0de", "sim"), 5);
        assert_eq!(parts.sums("c0de", "sim")[0].figures["writes"], 100);
        assert_eq!(parts.newest("sim")[0].figures["count"], 9, "of other code");
        assert!(parts.newest("zoo").is_empty());
        parts.all.push(part("scope", "count=7 exhausted=1"));
        parts.all.push(part("scope", "count=7 exhausted=1"));
        assert_eq!(parts.count("c0de", "sim"), 12);
    }
}
