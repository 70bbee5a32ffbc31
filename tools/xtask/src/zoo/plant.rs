//! Makes a copy of the tree that contains every planted bug, each behind its own switch.
//!
//! All of them are built at once, or each would cost a build. A small module in the copy's `replicator`, and
//! another in its `nbd-frontend`, says which bug is active, and the copy's simulator knows their names.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{anyhow, bail};

use crate::zoo_catalogue::{self as catalogue, Bug, Edit};
use crate::{Outcome, Result, copy, files};

/// The crates that get a switch: they know no other one.
const SWITCHED: [&str; 2] = ["replicator/", "nbd-frontend/"];

/// Appended to the `lib.rs` of each of them in the copy.
const SWITCH: &str = "
pub mod planted {
    use core::sync::atomic::{AtomicUsize, Ordering};
    static BUG: AtomicUsize = AtomicUsize::new(0);
    /// Whether this program has the bug of that number.
    pub fn has(nr: usize) -> bool { BUG.load(Ordering::Relaxed) == nr }
    /// From now on it has, and no other; 0 is none.
    pub fn set(nr: usize) { BUG.store(nr, Ordering::Relaxed); }
}
";

/// Code on which the result of a hunt depends.
const SIMULATED: &[&str] = &[
    "replicator/src/types",
    "replicator/src/protocol",
    "replicator/src/meta",
    "replicator/src/engine",
    "nbd-frontend/src",
    "src/bridge/lib.rs",
    "src/quorum/controller",
    "src/quorum/engine_adapter.rs",
    "tests/sim/src",
    "Cargo.lock",
    "Cargo.toml",
];

/// An edit, and the bytes that it replaces.
struct Place<'a> {
    from: usize,
    to: usize,
    /// Number of the bug, from 1 on.
    nr: usize,
    edit: &'a Edit,
}

/// Makes the copy of `root` at `copy`, or updates it: only changed files are written. Returns whether
/// simulated code has changed.
pub(crate) fn plant(root: &Path, copy: &Path, bugs: &[Bug]) -> Outcome {
    let mut changed = planted_sources(root, bugs)?;
    for library in SWITCHED.map(|dir| format!("{dir}src/lib.rs")) {
        let text = files::text(root.join(&library))?;
        changed.entry(library).or_insert(text).push_str(SWITCH);
    }
    changed.insert("tests/sim/src/planted.rs".into(), names(bugs));
    let manifest = files::text(root.join("Cargo.toml"))?;
    let quiet = "[workspace.lints.rust]\nwarnings = \"allow\"";
    changed.insert(
        "Cargo.toml".into(),
        manifest.replace("[workspace.lints.rust]", quiet),
    );
    let written = copy::update(root, copy, &changed)?;
    let is_simulated = |path: &String| SIMULATED.iter().any(|place| path.starts_with(place));
    Ok(written.iter().any(is_simulated))
}

/// The source files that get bugs, with all their edits.
fn planted_sources(root: &Path, bugs: &[Bug]) -> Result<BTreeMap<String, String>> {
    let paths = bugs
        .iter()
        .flat_map(|bug| &bug.edits)
        .map(|edit| &edit.file);
    let plant = |path: &String| {
        Ok((
            path.clone(),
            plant_in(path, &files::text(root.join(path))?, bugs)?,
        ))
    };
    BTreeSet::from_iter(paths).into_iter().map(plant).collect()
}

fn plant_in(path: &str, text: &str, bugs: &[Bug]) -> Result<String> {
    let mut places = Vec::new();
    for (nr, bug) in (1..).zip(bugs) {
        for edit in bug.edits.iter().filter(|edit| edit.file == path) {
            let (from, to) =
                catalogue::find(text, edit).map_err(|why| anyhow!("{}: {why}", bug.name))?;
            places.push(Place { from, to, nr, edit });
        }
    }
    places.sort_by_key(|place| (place.from, usize::MAX - place.to, place.nr));
    render(text, 0, text.len(), &places)
}

/// `text[from..to]` with a switch at each place. A place may lie within another one.
fn render(text: &str, from: usize, to: usize, places: &[Place<'_>]) -> Result<String> {
    let mut out = String::new();
    let mut at = from;
    let mut rest = places;
    while let Some(first) = rest.first() {
        let inside = rest.iter().take_while(|it| it.from < first.to).count();
        let (mine, others) = rest.split_at(inside);
        if let Some(crossing) = mine.iter().find(|it| it.to > first.to) {
            bail!(
                "`{}` and `{}` overlap in {}",
                first.edit.right,
                crossing.edit.right,
                first.edit.file
            );
        }
        let same = mine
            .iter()
            .take_while(|it| it.to == first.to && it.from == first.from);
        let (same, within) = mine.split_at(same.count());
        out.push_str(&text[at..first.from]);
        let right = render(text, first.from, first.to, within)?;
        out.push_str(&switched(same, &right));
        at = first.to;
        rest = others;
    }
    out.push_str(&text[at..to]);
    Ok(out)
}

fn switched(places: &[Place<'_>], right: &str) -> String {
    // A statement must remain one; an expression may stand anywhere.
    let is_statement = right.ends_with([';', '}']);
    let (open, close) = if is_statement { ('{', '}') } else { ('(', ')') };
    let mut text = String::from(open);
    for Place { nr, edit, .. } in places {
        let home = if SWITCHED.iter().any(|dir| edit.file.starts_with(dir)) {
            "crate"
        } else {
            "replicator"
        };
        let wrong = &edit.wrong;
        text.push_str(&format!(
            "if {home}::planted::has({nr}) {{ {wrong} }} else "
        ));
    }
    text.push_str(&format!("{{ {right} }}{close}"));
    text
}

/// The text of the copy's `tests/sim/src/planted.rs`.
fn names(bugs: &[Bug]) -> String {
    let names: Vec<_> = bugs.iter().map(|bug| format!("{:?}", bug.name)).collect();
    format!(
        "/// All of them.\npub const NAMES: &[&str] = &[{}];\n\
         /// From now on this program has this bug and no other.\n\
         pub fn plant(bug: Option<usize>) {{\n\
         let nr = bug.map_or(0, |nr| nr + 1); replicator::planted::set(nr); nbd_frontend::planted::set(nr); }}\n",
        names.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "fn a(&self) -> bool {\n    self.x()\n        && held\n}\n\nfn b() {\n    go(1);\n    held\n}\n";

    fn bug(name: &str, function: &str, right: &str, wrong: &str) -> Bug {
        let edit = Edit {
            file: "src/x.rs".into(),
            function: function.into(),
            right: right.into(),
            wrong: wrong.into(),
        };
        Bug {
            name: name.into(),
            edits: vec![edit],
            ..Bug::default()
        }
    }

    fn planted(bugs: &[Bug]) -> Result<String> {
        plant_in("src/x.rs", TEXT, bugs)
    }

    #[test]
    fn words_are_found_whatever_the_line_breaks_and_replaced_by_a_switch() {
        let text = planted(&[
            bug("one", "a", "self.x() && held", "true"),
            bug("two", "a", "held", "false"),
            bug("three", "b", "go(1);", ""),
        ])
        .unwrap();
        assert_eq!(
            text,
            "fn a(&self) -> bool {\n    (if replicator::planted::has(1) { true } else { self.x()\n        \
             && (if replicator::planted::has(2) { false } else { held }) })\n}\n\nfn b() {\n    \
             {if replicator::planted::has(3) {  } else { go(1); }}\n    held\n}\n"
        );
    }

    #[test]
    fn words_that_are_gone_ambiguous_or_crossing_are_complaints() {
        assert!(planted(&[bug("gone", "a", "go(1);", "")]).is_err());
        assert!(planted(&[bug("part of a word", "a", "hel", "")]).is_err());
        let crossing = [
            bug("one", "b", "go(1); held", ""),
            bug("two", "b", "(1); held }", ""),
        ];
        assert!(planted(&crossing).is_err_and(|why| why.to_string().contains("overlap")));
    }
}
