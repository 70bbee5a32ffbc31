//! Finds the commands in advice that is plain text, so that a terminal does not wrap them.

use core::ops::Range;

/// The programs that advice names.
const PROGRAMS: [&str; 5] = [
    "twinadm ",
    "virsh ",
    "systemctl ",
    "systemd-run ",
    "qemu-img ",
];

/// Words with which a sentence continues after a command.
const PROSE: [&str; 6] = [" on ", " says ", " shows ", " goes ", " lists ", " gives "];

/// Where the commands are in printed advice. One begins with a usual program, or with one of `other_starts`.
pub fn command_spans(text: &str, other_starts: &[&str]) -> Vec<Range<usize>> {
    let mut spans: Vec<Range<usize>> = Vec::new();
    for (at, _) in text.char_indices() {
        let (before, rest) = text.split_at(at);
        let is_in_word = before.ends_with(|last: char| last.is_alphanumeric() || last == '/');
        if !is_in_word
            && spans.last().is_none_or(|last| last.end <= at)
            && (PROGRAMS.iter().chain(other_starts)).any(|start| rest.starts_with(start))
        {
            spans.push(at..at + command_len(rest));
        }
    }
    spans
}

/// A command reaches to the end of its line, or to punctuation or prose outside of quotes.
fn command_len(text: &str) -> usize {
    let (mut in_quotes, mut previous) = (false, ' ');
    for (at, char) in text.char_indices() {
        let rest = &text[at..];
        let after_marks = rest.trim_start_matches([';', ',', '.', ':', ')']);
        let is_stop = after_marks.len() < rest.len()
            && after_marks.chars().next().is_none_or(char::is_whitespace);
        let is_prose = |word: &&str| {
            rest.strip_prefix(word)
                .is_some_and(|more| !more.starts_with(['-', '&', '(']))
        };
        let is_aside = rest.starts_with(['\n', '`']) || rest.starts_with(" (");
        if char == '\'' {
            // Neither an apostrophe nor the escaped quote of `'\''` opens a quotation.
            in_quotes = !in_quotes && " ':=".contains(previous);
        } else if !in_quotes && (is_stop || is_aside || PROSE.iter().any(is_prose)) {
            return at;
        }
        previous = char;
    }
    text.len()
}
