//! The report of `import-drbd`: for each part of DRBD's configuration, whether it was mapped to a twinblk setting,
//! dropped as unnecessary, or refused, and why.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::drbd::statement::Span;

/// What became of a part of DRBD's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ImportOutcome {
    Mapped,
    Dropped,
    Refused,
}

/// One line of the report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Note {
    pub(super) verdict: ImportOutcome,
    /// The resource, or `common` for what applies to all of them.
    pub(super) subject: String,
    /// The part of DRBD's configuration.
    pub(super) what: String,
    /// What it became, or why it was left out.
    pub(super) why: String,
    /// Where it stood first.
    #[serde(skip)]
    pub(super) at: Option<Span>,
}

/// The notes so far.
#[derive(Debug, Default)]
pub(super) struct Notes {
    pub(super) lines: Vec<Note>,
    /// By subject and reason: the index of the line, and the parts that it names.
    index: BTreeMap<(String, String), (usize, BTreeSet<String>)>,
}

impl Notes {
    /// Adds a note. What has the same fate for the same reason shares a line.
    pub(super) fn add(
        &mut self,
        verdict: ImportOutcome,
        subject: &str,
        what: &str,
        why: &str,
        at: Option<Span>,
    ) {
        let key = (subject.to_owned(), why.to_owned());
        let new = (self.lines.len(), BTreeSet::new());
        let (line, named) = self.index.entry(key).or_insert(new);
        if !named.insert(what.to_owned()) {
            return;
        }
        match self.lines.get_mut(*line) {
            Some(note) => note.what += &format!(", {what}"),
            None => self.lines.push(Note {
                verdict,
                subject: subject.to_owned(),
                what: what.to_owned(),
                why: why.to_owned(),
                at,
            }),
        }
    }

    /// The report as text, with a heading for each subject. `place` returns file and line of a span.
    pub(super) fn text(&self, place: impl Fn(Span) -> String) -> String {
        let mut text = String::new();
        for notes in self.lines.chunk_by(|a, b| a.subject == b.subject) {
            text += &format!("{}\n", notes[0].subject);
            for note in notes {
                let Note { what, why, at, .. } = note;
                text += &match (note.verdict, *at) {
                    (ImportOutcome::Mapped, _) => format!("  mapped   {what} → {why}\n"),
                    (ImportOutcome::Dropped, _) => format!("  dropped  {what}: {why}\n"),
                    (ImportOutcome::Refused, None) => format!("  refused  {what}: {why}\n"),
                    // The place is only needed for what has to be changed by hand.
                    (ImportOutcome::Refused, Some(at)) => {
                        format!("  refused  {what} ({}): {why}\n", place(at))
                    }
                };
            }
        }
        text
    }
}
