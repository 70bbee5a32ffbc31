//! Assigns each test to a tier, by the table in `tests/tiers.txt`. Pure.

use anyhow::bail;

use crate::Result;

/// The table, relative to the top of the tree.
pub(super) const FILE: &str = "tests/tiers.txt";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tier {
    /// `cargo xtask test`
    Fast,
    /// `cargo xtask test --slow`
    Slow,
    /// `cargo xtask test --long`; the slow tier includes a sample of these.
    Long,
}

/// One line of the table.
#[derive(Debug)]
struct Rule {
    line: usize,
    tier: Tier,
    /// A prefix of the first source file of a test program.
    source: String,
    /// A prefix of the names of tests; empty for all.
    name: String,
}

impl Rule {
    fn covers(&self, source: &str, name: &str) -> bool {
        source.starts_with(&self.source) && name.starts_with(&self.name)
    }
}

#[derive(Debug)]
pub(super) struct Tiers(Vec<Rule>);

impl Tiers {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let mut rules = Vec::new();
        for (line, text) in (1..).zip(text.lines()) {
            let words = text.split('#').next().unwrap_or_default();
            let words = Vec::from_iter(words.split_whitespace());
            let (tier, source, name) = match words[..] {
                [] => continue,
                [tier, source] => (tier, source, ""),
                [tier, source, name] => (tier, source, name),
                _ => bail!("{FILE}:{line}: expected `TIER PROGRAM [TESTS]`"),
            };
            rules.push(Rule {
                line,
                tier: match tier {
                    "fast" => Tier::Fast,
                    "slow" => Tier::Slow,
                    "long" => Tier::Long,
                    _ => bail!("{FILE}:{line}: `{tier}` is not fast, slow or long"),
                },
                source: source.to_owned(),
                name: name.to_owned(),
            });
        }
        Ok(Self(rules))
    }

    /// The tier of the test `name` in the program that begins with `source`.
    pub(super) fn of(&self, source: &str, name: &str) -> Option<Tier> {
        self.deciding(source, name).map(|rule| rule.tier)
    }

    fn deciding(&self, source: &str, name: &str) -> Option<&Rule> {
        let rules = self.0.iter().filter(|rule| rule.covers(source, name));
        rules.max_by_key(|rule| (rule.name.len(), rule.source.len()))
    }

    /// Names each of `tests` that has no tier, and each line that decides about none of them.
    pub(super) fn faults(&self, tests: &[(&str, &str)]) -> Vec<String> {
        let mut faults = Vec::new();
        let mut unused = Vec::from_iter(self.0.iter().map(|rule| rule.line));
        for (source, name) in tests {
            match self.deciding(source, name) {
                Some(rule) => unused.retain(|line| *line != rule.line),
                None => faults.push(format!(
                    "{name} of {source} belongs to no tier: add a line to {FILE}"
                )),
            }
        }
        let unused = unused.iter();
        faults.extend(unused.map(|line| format!("{FILE}:{line}: this line matches no test")));
        faults
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "# comment\n\nfast src/\nslow src/host/ lvm::\n\
                         fast tests/process/ failover::move\nslow tests/process/ failover:: # the rest\n";

    #[test]
    fn the_longest_prefix_decides() {
        let tiers = Tiers::parse(TABLE).unwrap();
        for (source, name, tier) in [
            ("src/lib.rs", "lvm::a", Some(Tier::Fast)),
            ("src/host/lib.rs", "lvm::a", Some(Tier::Slow)),
            ("tests/process/main.rs", "failover::moves", Some(Tier::Fast)),
            ("tests/process/main.rs", "failover::drill", Some(Tier::Slow)),
            ("tests/process/main.rs", "storage::a", None),
        ] {
            assert_eq!(tiers.of(source, name), tier, "{name}");
        }
    }

    #[test]
    fn a_test_without_a_tier_and_a_line_without_a_test_are_faults() {
        let tests = [
            ("src/host/lib.rs", "lvm::a"),
            ("src/lib.rs", "a"),
            ("tests/process/main.rs", "failover::drill"),
            ("tools/new/lib.rs", "b"),
        ];
        assert_eq!(
            Tiers::parse(TABLE).unwrap().faults(&tests),
            [
                "b of tools/new/lib.rs belongs to no tier: add a line to tests/tiers.txt",
                "tests/tiers.txt:5: this line matches no test"
            ]
        );
    }

    #[test]
    fn a_wrong_line_is_named() {
        for wrong in ["fast", "quick src/", "fast src/ a b"] {
            let error = Tiers::parse(&format!("slow a\r\n{wrong}\r\n"))
                .unwrap_err()
                .to_string();
            assert!(error.starts_with("tests/tiers.txt:2: "), "{error}");
        }
    }
}
