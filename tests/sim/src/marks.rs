//! Coverage marks: the rare branches and unusual ways of the simulated code that have a name, and those that no run
//! took.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

/// Directories with marks, relative to the top of the tree.
const PLACES: [&str; 4] = [
    "replicator/src/engine",
    "replicator/src/meta",
    "replicator/src/protocol",
    "src/quorum/controller",
];

/// Every mark in the sources of the tree at `root`.
///
/// # Errors
/// If they cannot be read.
pub fn all(root: &Path) -> io::Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    let mut dirs: Vec<_> = PLACES.iter().map(|place| root.join(place)).collect();
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            if path.is_dir() {
                dirs.push(path);
            } else if path.extension().is_some_and(|end| end == "rs") {
                found.extend(in_text(&fs::read_to_string(path)?));
            }
        }
    }
    Ok(found)
}

fn in_text(text: &str) -> impl Iterator<Item = String> + '_ {
    let uses = ["rare!(", "buggify!("].into_iter();
    let rests = uses.flat_map(move |it| text.split(it).skip(1));
    let names = rests.filter_map(|rest| {
        let (_, name) = rest.split_once('"')?;
        name.split_once('"')
    });
    names.map(|(name, _)| name.to_owned())
}

/// The marks that no run of this process reached, and the number of all marks in the tree it was built from.
///
/// # Errors
/// If the sources cannot be read.
pub fn never_taken() -> io::Result<(Vec<String>, usize)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let (all, seen) = (all(&root)?, replicator::marks::seen());
    let never = all.iter().filter(|name| !seen.contains(name.as_str()));
    Ok((never.cloned().collect(), all.len()))
}

/// A line for programs: each mark with 1 if a run reached it, else with 0.
///
/// # Errors
/// If the sources cannot be read.
pub fn figures_line() -> io::Result<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let (all, seen) = (all(&root)?, replicator::marks::seen());
    let figure = |name: &String| {
        let key: String = name.split(' ').collect::<Vec<_>>().join("-");
        format!(" {key}={}", u8::from(seen.contains(name.as_str())))
    };
    Ok(format!(
        "marks{}\n",
        all.iter().map(figure).collect::<String>()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_found_on_one_line_and_on_several() {
        let text = "a(); crate::rare!(\"one\"); replicator::rare!(\n    \"two\",\n    if b\n); \
                    crate::buggify!(\"three\")";
        assert_eq!(in_text(text).collect::<Vec<_>>(), ["one", "two", "three"]);
    }

    #[test]
    fn a_run_takes_some_of_them_and_the_sources_have_them_all() {
        assert!(
            crate::run::run_seed(crate::plan::VOLUMES_FROM, false)
                .violation
                .is_none()
        );
        let (never, all) = never_taken().unwrap();
        assert!(all >= 40 && never.len() < all, "{never:?}");
        let line = figures_line().unwrap();
        let figures: Vec<&str> = line.split_whitespace().skip(1).collect();
        let taken = figures.iter().filter(|it| it.ends_with("=1")).count();
        assert!(figures.len() == all && taken >= all - never.len(), "{line}");
    }
}
