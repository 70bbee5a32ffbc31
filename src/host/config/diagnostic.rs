//! The errors and warnings about configuration files ([`Diagnostic`]), and their rendering in the style of a compiler,
//! with a caret under the offending text.
//!
//! The parser of the configuration makes two passes, first over the shape of each file and then over the rules between
//! the parts. Both add to [`Findings`], which limits their number, withholds errors that only follow from others, and
//! sorts them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use twinblk_api::{Code, ErrorReport};

use super::source::{SourceFile, SourceSpan, Span};

/// Most errors that are reported for one file: a file that is no configuration at all has one in every line.
const ERRORS_MAX: usize = 30;

/// Most warnings that are reported for one file.
const WARNINGS_MAX: usize = 200;

/// Most characters of a line that are quoted. Generated files may have everything on one line.
const QUOTED_MAX: usize = 200;

/// Most characters of a message or a label, which may quote a value.
const MESSAGE_MAX: usize = 1000;

/// One mistake or warning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// Its id in the catalogue of errors and warnings.
    pub id: Code,
    /// What is wrong; no full stop.
    pub message: String,
    /// Its place in a file; `None` if no file is to blame.
    pub place: Option<SourceSpan>,
    /// The hint beside the caret.
    pub label: String,
    /// What to do, if the label does not say it.
    pub next: Option<String>,
}

impl Diagnostic {
    /// A diagnostic without a place.
    pub fn nowhere(id: Code, message: impl Into<String>) -> Self {
        Self {
            id,
            message: message.into(),
            place: None,
            label: String::new(),
            next: None,
        }
    }

    /// The text that users see: several lines, each with its end.
    pub fn render(&self) -> String {
        let word = if self.id.is_warning() {
            "warning"
        } else {
            "error"
        };
        let message = printable(&self.message, usize::MAX);
        let mut out = format!("{word}[{}]: {message}\n", self.id.code());
        if let Some(place) = &self.place {
            let blank = " ".repeat(place.line.to_string().len());
            let part = place.part(QUOTED_MAX);
            let before = " ".repeat(part.column - 1);
            let caret = "^".repeat(part.marked);
            let marked = format!("{blank} │ {before}{caret} {}", self.label);
            _ = writeln!(
                out,
                "{blank} ┌─ {}:{}:{}",
                printable(&place.path, usize::MAX),
                place.line,
                place.column
            );
            _ = writeln!(
                out,
                "{} │ {}",
                place.line,
                printable(&part.text, usize::MAX)
            );
            _ = writeln!(out, "{}", marked.trim_end());
        }
        if let Some(next) = self.next_step() {
            _ = writeln!(out, "  next   {next}");
        }
        out
    }

    /// What to do next, unless the label beside the caret says it already.
    fn next_step(&self) -> Option<&str> {
        match &self.next {
            Some(next) => Some(next),
            None if self.place.is_some() && !self.label.is_empty() => None,
            None => self.id.next().first().copied(),
        }
    }
}

impl From<&Diagnostic> for ErrorReport {
    fn from(diagnostic: &Diagnostic) -> Self {
        let why = diagnostic.place.as_ref().map_or_else(String::new, |place| {
            let at = format!("{}:{}:{}", place.path, place.line, place.column);
            if diagnostic.label.is_empty() {
                at
            } else {
                format!("{at}: {}", diagnostic.label)
            }
        });
        let report = diagnostic.id.error(diagnostic.message.clone(), why);
        match &diagnostic.next {
            Some(next) => report.next(next.clone()),
            None => report,
        }
    }
}

/// The mistakes and warnings that the two passes have found so far.
#[derive(Default)]
pub(super) struct Findings {
    found: Vec<LocatedMessage>,
    /// How many there are, kept or not, by file and by whether they are warnings.
    counts: BTreeMap<(Option<usize>, bool), usize>,
    /// The last finding over the limit. It exists only so that a reference to it can be returned.
    dropped: Option<Diagnostic>,
    /// The keys that are written, but have an error, so that the rules do not see their values.
    invalid: BTreeSet<Key>,
}

/// The name of a key, and its table; `None`: any table.
type Key = (String, Option<Span>);

fn limit(is_warning: bool) -> usize {
    if is_warning { WARNINGS_MAX } else { ERRORS_MAX }
}

/// At most `chars_max` characters of `text`, with control characters replaced.
pub(super) fn printable(text: &str, chars_max: usize) -> String {
    let mut chars = text.chars();
    let kept = chars.by_ref().take(chars_max);
    let mut shown: String = kept
        .map(|c| if c.is_control() { '\u{fffd}' } else { c })
        .collect();
    shown.extend(chars.next().map(|_| '…'));
    shown
}

struct LocatedMessage {
    span: Option<Span>,
    diagnostic: Diagnostic,
    /// It is withheld if one of these keys is invalid.
    premises: Vec<Key>,
}

impl Findings {
    /// Records that `key` has an invalid value, so that errors which only follow from that are withheld. Call it before
    /// the error itself is added.
    pub(super) fn note_invalid(&mut self, key: &str, at: Span) {
        // Over the limit the error itself is not shown, so it must not hide others.
        if !self.is_full(at.file) {
            self.invalid.insert((key.to_owned(), None));
        }
    }

    /// Records that an unknown key of `table` probably means `key`, so that `key` is not also reported as missing. Call
    /// it before the error about the unknown key is added.
    pub(super) fn note_misspelt(&mut self, key: &str, table: Span) {
        if !self.is_full(table.file) {
            self.invalid
                .extend([None, Some(table)].map(|table| (key.to_owned(), table)));
        }
    }

    /// Runs rules that depend on `keys` of any table. An invalid key looks absent to a rule, so what these rules find
    /// is then withheld: `schedule = "25:00"` is not also reported as a missing `schedule`.
    pub(super) fn given<T>(&mut self, keys: &[&str], rules: impl FnOnce(&mut Self) -> T) -> T {
        self.given_in(None, keys, rules)
    }

    /// Like [`Self::given`], for the keys of one `table`.
    pub(super) fn given_in<T>(
        &mut self,
        table: Option<Span>,
        keys: &[&str],
        rules: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let first = self.found.len();
        let result = rules(self);
        for finding in &mut self.found[first..] {
            let premises = keys.iter().map(|key| ((*key).to_owned(), table));
            finding.premises.extend(premises);
        }
        result
    }

    /// Adds a finding at a place, and returns it so that the caller can set `next`.
    pub(super) fn at(
        &mut self,
        id: Code,
        span: Span,
        message: impl Into<String>,
        label: impl Into<String>,
    ) -> &mut Diagnostic {
        let diagnostic = Diagnostic {
            label: label.into(),
            ..Diagnostic::nowhere(id, message)
        };
        self.note(Some(span), diagnostic)
    }

    /// Adds a finding without a place.
    pub(super) fn nowhere(&mut self, id: Code, message: impl Into<String>) -> &mut Diagnostic {
        self.note(None, Diagnostic::nowhere(id, message))
    }

    /// Stores a finding, or only counts it if its file has reached the limit. The caller may amend the returned one.
    fn note(&mut self, span: Option<Span>, mut diagnostic: Diagnostic) -> &mut Diagnostic {
        let is_warning = diagnostic.id.is_warning();
        let count = self
            .counts
            .entry((span.map(|span| span.file), is_warning))
            .or_default();
        *count += 1;
        if *count > limit(is_warning) {
            return self.dropped.insert(diagnostic);
        }
        diagnostic.message = printable(&diagnostic.message, MESSAGE_MAX);
        diagnostic.label = printable(&diagnostic.label, MESSAGE_MAX);
        self.found.push(LocatedMessage {
            span,
            diagnostic,
            premises: Vec::new(),
        });
        let last = self.found.len() - 1;
        &mut self.found[last].diagnostic
    }

    /// Whether further errors in `file` are only counted, so that they need no hint.
    pub(super) fn is_full(&self, file: usize) -> bool {
        self.counts
            .get(&(Some(file), false))
            .is_some_and(|count| *count >= ERRORS_MAX)
    }

    /// Whether there is an error among the findings.
    pub(super) fn has_errors(&self) -> bool {
        self.found
            .iter()
            .any(|finding| !finding.diagnostic.id.is_warning())
    }

    /// All findings by file and place, those without a place last, so that the same input gives the same list.
    pub(super) fn into_diagnostics(mut self, files: &[SourceFile]) -> Vec<Diagnostic> {
        let is_invalid = |key: &_| self.invalid.contains(key);
        // Drop the messages that only follow from a key that was already reported as invalid.
        self.found
            .retain(|message| !message.premises.iter().any(is_invalid));
        self.found
            .sort_by_key(|finding| (finding.span.is_none(), finding.span, finding.diagnostic.id));
        let mut diagnostics: Vec<Diagnostic> = Vec::new();
        let mut long_lines = Vec::new();
        for LocatedMessage {
            span,
            mut diagnostic,
            ..
        } in self.found
        {
            if let Some((span, file)) = span.and_then(|span| Some((span, files.get(span.file)?))) {
                // A place holds a copy of its line, so a huge line gets one error and one warning.
                let kind = (span.file, diagnostic.id.is_warning());
                let is_on = |(of, end): &(_, usize)| *of == kind && span.start <= *end;
                if long_lines.iter().any(is_on) {
                    continue;
                }
                let place = SourceSpan::of(file, span.start, span.end);
                if place.text.len() > super::RECOVERED_LEN_MAX {
                    let rest = file.text.get(span.start..).and_then(|rest| rest.find('\n'));
                    long_lines.push((kind, rest.map_or(usize::MAX, |len| span.start + len)));
                }
                diagnostic.place = Some(place);
            }
            diagnostics.push(diagnostic);
        }
        // The last diagnostic shown for each file says how many more were left out.
        for ((file, is_warning), count) in self.counts {
            let path = file
                .and_then(|index| files.get(index))
                .map(|file| &file.path);
            let is_like = |other: &&mut Diagnostic| {
                other.id.is_warning() == is_warning
                    && other.place.as_ref().map(|place| &place.path) == path
            };
            let more = count.saturating_sub(limit(is_warning));
            if more > 0
                && let Some(last) = diagnostics.iter_mut().rfind(is_like)
            {
                let kind = if is_warning { "warnings" } else { "errors" };
                last.next = Some(format!(
                    "correct these first: {more} more {kind} are not shown"
                ));
            }
        }
        diagnostics
    }
}
