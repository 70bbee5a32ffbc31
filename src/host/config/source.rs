//! Configuration files as text, and positions in them.
//!
//! The parser records the position of each value as a `Span` of bytes. A diagnostic turns that into a [`SourceSpan`]
//! with line and column, so that it can quote the line and put a caret under the mistake.

use std::ops::Range;

/// What a file may define.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// `twinblk.toml`: everything.
    Cluster,
    /// `resources.d/*.toml`: resources only.
    Resources,
}

/// One configuration file, read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceFile {
    /// What it may define.
    pub kind: FileKind,
    /// Its path, as shown in messages.
    pub path: String,
    /// Its text.
    pub text: String,
}

/// A stretch of bytes of one file: what a mistake points at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Span {
    /// Index of the file.
    pub(super) file: usize,
    /// First byte.
    pub(super) start: usize,
    /// One past the last byte.
    pub(super) end: usize,
}

impl Span {
    pub(super) fn new(file: usize, range: Range<usize>) -> Self {
        Self {
            file,
            start: range.start,
            end: range.end,
        }
    }
}

/// A value and where it was written.
#[derive(Clone, Debug)]
pub(super) struct Located<T> {
    pub(super) value: T,
    pub(super) span: Span,
}

/// Part of a line of a file, as messages show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceSpan {
    /// The file.
    pub path: String,
    /// Line, from 1.
    pub line: usize,
    /// Column in characters, from 1.
    pub column: usize,
    /// The whole line, without its end, tabs as blanks.
    pub text: String,
    /// Characters to mark, at least 1.
    pub marked: usize,
}

impl SourceSpan {
    /// The first line of `start..end` in `file`. Any numbers are allowed: they are limited to the text, so that a
    /// wrong span cannot panic.
    pub fn of(file: &SourceFile, start: usize, end: usize) -> Self {
        let text = file.text.as_str();
        let start = text.floor_char_boundary(start);
        let line_start = text[..start].rfind('\n').map_or(0, |newline| newline + 1);
        let line_end = text[start..]
            .find('\n')
            .map_or(text.len(), |length| start + length);
        let end = text.floor_char_boundary(end.clamp(start, line_end));
        Self {
            path: file.path.clone(),
            line: text[..line_start].matches('\n').count() + 1,
            column: text[line_start..start].chars().count() + 1,
            text: text[line_start..line_end].trim_end().replace('\t', " "),
            marked: text[start..end].trim_end().chars().count().max(1),
        }
    }

    /// Shortens the quoted line to at most `chars_max` characters around the marked position, with an ellipsis at each
    /// cut end. The column of the result is relative to the shortened text.
    pub fn part(&self, chars_max: usize) -> Self {
        let beyond = self.text.chars().count().saturating_sub(chars_max);
        if beyond == 0 && self.column <= chars_max + 1 {
            return self.clone();
        }
        // Blanks at the end of a line are not quoted, but a mistake may be there.
        let start = (self.column - 1).min(beyond + chars_max);
        // `cut` characters are dropped at the front, so that about a third of the excerpt precedes the mistake.
        let cut = start.saturating_sub(chars_max / 3).min(beyond);
        let part: String = self.text.chars().skip(cut).take(chars_max).collect();
        let before = if cut > 0 { "…" } else { "" };
        let after = if cut < beyond { "…" } else { "" };
        Self {
            path: self.path.clone(),
            line: self.line,
            column: start - cut + before.chars().count() + 1,
            text: format!("{before}{part}{after}"),
            marked: self.marked.min(chars_max - (start - cut)).max(1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_counts_characters_and_stays_on_its_line() {
        let file = SourceFile {
            kind: FileKind::Cluster,
            path: "x".into(),
            text: "a = 1\n\tname = \"äöü\" # ü\nlast".into(),
        };
        let at = file.text.find("äöü").unwrap();
        let place = SourceSpan::of(&file, at, usize::MAX);
        assert_eq!((place.line, place.column, place.marked), (2, 10, 8));
        assert_eq!(place.text, " name = \"äöü\" # ü");
        assert_eq!(SourceSpan::of(&file, at + 1, at + 3).column, 10);
        assert_eq!(SourceSpan::of(&file, usize::MAX, 0).line, 3);
    }
}
