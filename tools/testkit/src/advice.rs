//! Finds the commands in printed advice (`next`, `action`), and the nodes that they are for. Pure.

use twinblk_api::command_spans;

use crate::cluster::{A, B, NAMES};

/// Most words between two commands of a step that `status` has wrapped: "then, on the other data node:".
const WRAPPED_WORDS_MAX: usize = 6;

/// A line for a shell on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step<'a> {
    pub node: usize,
    pub command: &'a str,
}

/// What an administrator who reads `text` on the node `reader` types: the first command that begins with `start`, and
/// those that follow it in a list or after "then". Alternatives are left out. Empty if there is no such command.
pub fn steps<'a>(text: &'a str, reader: usize, start: &str) -> Vec<Step<'a>> {
    let mut steps = Vec::new();
    let (mut end, mut nodes) = (0, vec![reader]);
    for span in command_spans(text, &[start]) {
        let (lead, after) = (&text[end..span.start], &text[span.end..]);
        end = span.end;
        let command = &text[span];
        let is_sequel = continues(lead);
        // `status` wraps its lines; in an error, each line is a step that names its own node.
        let is_same_step = !lead.contains('\n') || lead.starts_with([';', ',']);
        match place_after(after, reader).or_else(|| place_before(lead, reader)) {
            Some(named) => nodes = named,
            None if is_sequel && is_same_step => {}
            None => nodes = vec![reader],
        }
        match steps.is_empty() {
            true if !command.starts_with(start) => {}
            false if !is_sequel => break,
            _ => steps.extend(nodes.iter().map(|&node| Step { node, command })),
        }
    }
    steps
}

fn words(text: &str) -> Vec<&str> {
    let all = text.split(|it: char| it.is_whitespace() || ";,.:`".contains(it));
    all.filter(|it| !it.is_empty()).collect()
}

/// Whether the text between two commands makes the second one a further step.
fn continues(lead: &str) -> bool {
    // Otherwise the further step is no command, and this command belongs to a later one.
    let is_wrapped = !lead.starts_with('\n') && words(lead).len() <= WRAPPED_WORDS_MAX;
    let is_one_step = is_wrapped || !lead.trim().contains('\n');
    match words(lead)[..] {
        [] => lead.starts_with([';', ',']),
        ["then" | "and", ..] | ["after", "that", ..] => is_one_step && !lead.contains("action:"),
        _ => false,
    }
}

/// The nodes that words such as "on kvm-b" name at the beginning of `words`, and the number of those words.
fn place(words: &[&str], reader: usize) -> Option<(Vec<usize>, usize)> {
    Some(match words {
        [
            "on",
            "both" | "each",
            "node" | "nodes" | "host" | "hosts",
            ..,
        ] => (vec![A, B], 3),
        ["on", "both", ..] => (vec![A, B], 2),
        ["on", "the", "other", "data", _, ..] => (vec![A + B - reader], 5),
        ["on", "the", "other", _, ..] => (vec![A + B - reader], 4),
        ["on", name, ..] => (vec![NAMES.iter().position(|it| it == name)?], 2),
        _ => return None,
    })
}

fn place_after(after: &str, reader: usize) -> Option<Vec<usize>> {
    let clause = after.split([';', '.', '\n']).next()?;
    Some(place(&words(clause), reader)?.0)
}

fn place_before(lead: &str, reader: usize) -> Option<Vec<usize>> {
    let step = match lead.rsplit_once("action:") {
        Some((_, action)) => action,
        None if lead.starts_with([';', ',', '.']) => lead,
        None => lead.rsplit('\n').next()?,
    };
    let is_there = words(step).last() == Some(&"there");
    // A place ends a clause, as in "then, on kvm-b:", unless "there" refers to it.
    step.rsplit([',', ':', ';']).find_map(|clause| {
        let words = words(clause);
        (0..words.len()).rev().find_map(|at| {
            let (nodes, len) = place(&words[at..], reader)?;
            (is_there || at + len == words.len()).then_some(nodes)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequels_are_followed_on_their_nodes_and_alternatives_are_not() {
        for (text, expected) in [
            (
                "why    down on kvm-b\nnext   twinadm up r\n  twinadm why r",
                "0 up r",
            ),
            (
                "on kvm-b: twinadm up r\n  then: twinadm move r kvm-b",
                "1 up r|0 move r kvm-b",
            ),
            (
                "twinadm up r\n  then try again\n  more   twinadm help E0405",
                "0 up r",
            ),
            (
                "action: fix it on kvm-b, then\n  there: twinadm up r; or: twinadm why r",
                "1 up r",
            ),
            (
                "on kvm-b: twinadm up r, twinadm primary r, which asks",
                "1 up r|1 primary r",
            ),
            (
                "on kvm-b: twinadm why r; or: twinadm up 'a, b'",
                "0 up 'a, b'",
            ),
            ("twinadm up r on both nodes", "0 up r|1 up r"),
            (
                "run `twinadm up r`; then, on the other node: twinadm maintenance on",
                "0 up r|1 maintenance on",
            ),
            ("twinadm down r", ""),
        ] {
            let found = steps(text, A, "twinadm up").into_iter();
            let found = found.map(|it| it.command.replace("twinadm", &it.node.to_string()));
            assert_eq!(Vec::from_iter(found).join("|"), expected, "{text}");
        }
    }
}
