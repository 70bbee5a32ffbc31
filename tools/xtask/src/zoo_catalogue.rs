//! The catalogue of planted bugs: reads `tests/zoo/`, and finds the places in the tree that it names.
//!
//! A bug is a few lines of text: a description, and code from a source file with its wrong replacement.
//! Production code has no switches for any of this.
//!
//! ```text
//! bug   ack-before-peer
//! class acknowledged before it is safe
//! for   K11
//! seen  NATS 2.12.1
//! does  A write is answered as soon as this disk has it.
//! in    replicator/src/engine/request/write.rs write_result
//! - submitted.peer != Leg::Done
//! + false
//! ```
//! The right code (`-`) must occur exactly once in the named function; blanks and line breaks do not count.
//! It and the wrong code (`+`) are whole expressions or whole statements. `for` names the known mistakes that the
//! bug stands for, if any (`known.rs`).

use std::path::Path;

use anyhow::{Context, bail, ensure};

use crate::{Result, files};

/// The directory of the catalogue, from the top of the tree.
pub const PLACE: &str = "tests/zoo";

/// One planted bug.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bug {
    pub name: String,
    /// The kind of mistake, as people who made it would describe it.
    pub class: String,
    /// The kinds of mistakes (K1…) and interleavings (F1…) that it stands for.
    pub stands_for: Vec<String>,
    /// A known system in which such a bug was found, if there is one.
    pub seen: String,
    pub does: String,
    pub edits: Vec<Edit>,
}

/// The right code, and what replaces it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Edit {
    pub file: String,
    pub function: String,
    pub right: String,
    pub wrong: String,
}

/// Reads all bugs of the tree at `root`, in the order of the files.
pub fn read(root: &Path) -> Result<Vec<Bug>> {
    let mut bugs = Vec::new();
    for path in files::list(root.join(PLACE), "", ".txt") {
        let mut own = Vec::new();
        for (number, line) in (1..).zip(files::text(&path)?.lines()) {
            add_line(&mut own, line).with_context(|| format!("{}:{number}", path.display()))?;
        }
        bugs.extend(own);
    }
    ensure!(!bugs.is_empty(), "{PLACE} has no bugs");
    for (nr, bug) in bugs.iter().enumerate() {
        let is_bare = bug.class.is_empty() || bug.does.is_empty() || bug.edits.is_empty();
        ensure!(!is_bare, "{} lacks class, does or in", bug.name);
        let is_new = bugs[..nr].iter().all(|other| other.name != bug.name);
        ensure!(is_new, "there are two bugs named {}", bug.name);
    }
    Ok(bugs)
}

fn add_line(bugs: &mut Vec<Bug>, line: &str) -> Result<()> {
    let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
    let rest = rest.trim();
    if word.is_empty() || word.starts_with('#') {
        return Ok(());
    }
    bugs.extend((word == "bug").then(Bug::default));
    let bug = bugs.last_mut().context("no `bug` before it")?;
    bug.edits.extend((word == "in").then(Edit::default));
    match (word, bug.edits.last_mut()) {
        ("bug", _) => bug.name = rest.to_owned(),
        ("class", _) => bug.class = rest.to_owned(),
        ("for", _) => bug.stands_for = rest.split_whitespace().map(str::to_owned).collect(),
        ("seen", _) => bug.seen = rest.to_owned(),
        ("does", _) => join(&mut bug.does, rest),
        ("in", Some(edit)) => {
            let (file, function) = rest.split_once(' ').context("a file and a function")?;
            (edit.file, edit.function) = (file.to_owned(), function.trim().to_owned());
        }
        ("-", Some(edit)) => join(&mut edit.right, rest),
        ("+", Some(edit)) => join(&mut edit.wrong, rest),
        _ => bail!("`{word}` is unknown, or lacks its `in`"),
    }
    Ok(())
}

fn join(text: &mut String, more: &str) {
    if !text.is_empty() {
        text.push(' ');
    }
    text.push_str(more);
}

/// Where the right code of `edit` is in `text`: its first byte, and the end.
pub fn find(text: &str, edit: &Edit) -> Result<(usize, usize), String> {
    let wanted: Vec<char> = edit.right.chars().filter(|c| !c.is_whitespace()).collect();
    let mut found = Vec::new();
    for (from, to) in functions(text, &edit.function) {
        found.extend(matches(text, from, to, &wanted));
    }
    match found.as_slice() {
        [one] => Ok(*one),
        _ => Err(format!(
            "{}, {}: `{}` stands there {} times",
            edit.file,
            edit.function,
            edit.right,
            found.len()
        )),
    }
}

/// Where the functions with this name are: each from its `fn` to the next one.
fn functions(text: &str, name: &str) -> Vec<(usize, usize)> {
    let mut starts = Vec::new();
    let mut at = 0;
    for line in text.split_inclusive('\n') {
        let code = line.trim_start();
        let is_item =
            code.starts_with("fn ") || code.starts_with("pub") || code.starts_with("const fn ");
        if let Some(after) = code
            .split_once("fn ")
            .filter(|_| is_item)
            .map(|(_, after)| after)
        {
            let word: String = after.chars().take_while(|c| is_word(*c)).collect();
            starts.push((at, word));
        }
        at += line.len();
    }
    let ends = starts.iter().skip(1).map(|(at, _)| *at).chain([text.len()]);
    let spans = starts.iter().zip(ends);
    spans
        .filter(|((_, word), _)| word == name)
        .map(|((from, _), to)| (*from, to))
        .collect()
}

fn matches(text: &str, from: usize, to: usize, wanted: &[char]) -> Vec<(usize, usize)> {
    let letters: Vec<(usize, char)> = text[from..to]
        .char_indices()
        .filter(|(_, c)| !c.is_whitespace())
        .map(|(at, c)| (from + at, c))
        .collect();
    let mut found = Vec::new();
    for window in letters.windows(wanted.len().max(1)) {
        if !window.iter().map(|(_, c)| c).eq(wanted.iter()) {
            continue;
        }
        let (start, first) = window[0];
        let (last_at, last) = window[window.len() - 1];
        let end = last_at + last.len_utf8();
        let cuts =
            |inside: char, outside: Option<char>| is_word(inside) && outside.is_some_and(is_word);
        let before = text[..start].chars().next_back();
        if !cuts(first, before) && !cuts(last, text[end..].chars().next()) {
            found.push((start, end));
        }
    }
    found
}

fn is_word(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}
