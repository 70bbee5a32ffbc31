//! Lists the mistakes that were found on the way, and the commits that mended them: by the seeds of `tests/seeds.txt`,
//! which are run again with every change, and by all other means, for which `tests/found.txt` is kept by hand.

use super::code;

const SEEDS: &str = "tests/seeds.txt";
const OTHERS: &str = "tests/found.txt";

/// A mistake.
#[derive(Debug, PartialEq, Eq)]
struct Found {
    /// The seed that showed it, or what else did.
    by: String,
    what: String,
    /// The commit that mended it.
    commit: String,
    subject: String,
}

pub(super) fn section() -> String {
    let seeds = table("seed", &found(SEEDS));
    let others = table("found by", &found(OTHERS));
    if seeds.is_empty() {
        return String::new();
    }
    format!(
        "## Found on the way\n\nWhat the simulator found and people had not thought of. Each seed is run again with every \
         change (`cargo xtask sim --corpus {SEEDS}`); the commit mended what was wrong, in the programs or in the \
         simulator. The plans of seeds below 20,000,000,000,000 are kept as they are now, and later ones may gain new kinds \
         of faults. But any change of the engine or the simulator may change what a plan meets: so a seed need not come to \
         the moment again at which it once failed.\n\n{seeds}\nFound by other means, or by seeds that were not kept:\n\n{others}\n"
    )
}

fn table(by: &str, found: &[Found]) -> String {
    if found.is_empty() {
        return String::new();
    }
    let mut text = format!("| what went wrong | {by} | mended by |\n|---|---|---|\n");
    for one in found {
        text.push_str(&format!(
            "| {} | {} | {} {} |\n",
            one.what, one.by, one.commit, one.subject
        ));
    }
    text
}

/// What a file lists.
fn found(file: &str) -> Vec<Found> {
    let blamed = code::git(&["blame", "--line-porcelain", "--", file]).unwrap_or_default();
    read(&blamed, |commit| {
        code::git(&["show", "--no-patch", "--format=%s", commit])
    })
}

/// Parses the output of `git blame --line-porcelain`, which has for each line a header, some facts, and the line itself
/// after a tab. `subject_of` looks up the commits that lines name themselves.
fn read(blamed: &str, subject_of: impl Fn(&str) -> Option<String>) -> Vec<Found> {
    let (mut commit, mut subject) = ("", "");
    let mut found = Vec::new();
    for line in blamed.lines() {
        if let Some(text) = line.strip_prefix('\t') {
            if let Some((by, told)) = mistake(text) {
                let (what, commit, subject) = match named_fix(told) {
                    Some((what, fix)) => (what, fix, subject_of(fix).unwrap_or_default()),
                    None => (told, commit.get(..10).unwrap_or(commit), subject.to_owned()),
                };
                found.push(Found {
                    by: by.to_owned(),
                    what: what.to_owned(),
                    commit: commit.to_owned(),
                    subject: subject.trim().to_owned(),
                });
            }
            commit = "";
        } else if let Some(text) = line.strip_prefix("summary ") {
            subject = text;
        } else if commit.is_empty() {
            commit = line.split(' ').next().unwrap_or_default();
        }
    }
    found
}

/// Splits a line into what found the mistake, and what is told about it; `None` for a comment.
fn mistake(line: &str) -> Option<(&str, &str)> {
    let (by, told) = line.split_once(" # ")?;
    (!by.starts_with('#')).then_some((by.trim(), told.trim()))
}

/// Splits `WHAT (fix COMMIT)`; the commit has ten digits.
fn named_fix(told: &str) -> Option<(&str, &str)> {
    let (what, commit) = told.strip_suffix(')')?.rsplit_once(" (fix ")?;
    let is_commit = commit.len() == 10 && commit.bytes().all(|it| it.is_ascii_hexdigit());
    is_commit.then_some((what, commit))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run;

    const BLAMED: &str = "0123456789abcdef 1 1 1\nauthor A\nsummary first\n\t# Seeds.\n\
                          fedcba9876543210 2 2 2\nauthor A\nsummary a vote counts once\n\t17 # it counted twice\n\
                          fedcba9876543210 3 3\nauthor A\nsummary a vote counts once\n\t18\n\
                          fedcba9876543210 4 4\nauthor A\nsummary a vote counts once\n\t19 # lost (fix 00ff00ff00)\n";

    fn lines(file: &str) -> Vec<String> {
        let text = std::fs::read_to_string(run::root().join(file)).unwrap();
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        lines.map(str::to_owned).collect()
    }

    #[test]
    fn a_mistake_has_the_commit_that_its_line_names_or_came_with() {
        let found = |by: &str, what: &str, commit: &str, subject: &str| Found {
            by: by.to_owned(),
            what: what.to_owned(),
            commit: commit.to_owned(),
            subject: subject.to_owned(),
        };
        let subject_of = |commit: &str| (commit == "00ff00ff00").then(|| "it is kept\n".to_owned());
        assert_eq!(
            read(BLAMED, subject_of),
            [
                found("17", "it counted twice", "fedcba9876", "a vote counts once"),
                found("19", "lost", "00ff00ff00", "it is kept"),
            ]
        );
    }

    #[test]
    fn what_only_looks_like_a_commit_belongs_to_the_words() {
        assert_eq!(named_fix("lost (fix 00ff)"), None);
        assert_eq!(named_fix("lost (fix it, please)"), None);
        assert_eq!(
            named_fix("lost (both) (fix 00ff00ff00)"),
            Some(("lost (both)", "00ff00ff00"))
        );
    }

    #[test]
    fn every_mistake_is_described_and_in_its_place() {
        for file in [SEEDS, OTHERS] {
            for line in lines(file) {
                assert!(mistake(&line).is_some(), "{file}: what went wrong? {line}");
            }
        }
        let seed = |line: &String| mistake(line).and_then(|(seed, _)| seed.parse::<u64>().ok());
        assert!(lines(SEEDS).is_sorted_by_key(seed), "{SEEDS}");
        assert!(lines(OTHERS).is_sorted(), "{OTHERS}");
    }
}
