//! Advice: commands, the nodes on which they run, and the prose between them.
//!
//! "Fix the disk, then: twinadm attach web" is right only on the host that says it. The command is a value, so another
//! host can say where it runs, a terminal does not wrap it, and a test can parse it.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::borrow::Borrow;
use std::fmt;
use std::ops::{Deref, Range};

use serde::{Deserialize, Serialize};

use super::commands::command_spans;

/// Where a command runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// On the node that gives the advice. The text does not say so.
    Reporter,
    /// On this node, which the text or the option `--node` names.
    Node(String),
    /// On a node that the operator chooses, as the text describes.
    Chosen,
}

impl From<&str> for Place {
    fn from(node: &str) -> Self {
        Self::Node(node.to_owned())
    }
}

/// A command within advice. The operator replaces words in capitals, such as `TOKEN`.
#[derive(Clone, Debug)]
struct Step {
    place: Place,
    span: Range<usize>,
}

/// One thing to do about a problem. In JSON it is its text, and two are equal if their texts are.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Advice {
    text: String,
    steps: Vec<Step>,
}

/// Words by which plain text leaves the node of a command to the operator, or names several.
const CHOSEN_PLACES: [&str; 6] = [
    "on the node ",
    "on the Primary",
    "on the other ",
    "on a ",
    "on both ",
    "on each ",
];

/// Joins `"prose"`, `["command"]`, `[place => "command"]` and other advice. The literals are format strings.
macro_rules! advice {
    (@add $all:ident, $prose:literal) => { $all.prose(format_args!($prose)) };
    (@add $all:ident, [$command:literal]) => { $all.step($crate::Place::Reporter, format_args!($command)) };
    (@add $all:ident, [$place:expr => $command:literal]) => { $all.step($place.into(), format_args!($command)) };
    (@add $all:ident, $other:ident) => { $all.append($other) };
    ($($part:tt)+) => {{
        let mut all = $crate::Advice::default();
        $(advice!(@add all, $part);)+
        all
    }};
}
pub(super) use advice;

impl Advice {
    /// Reads advice that is plain text. `nodes` are the names that it may use for the place of a command. A command's
    /// place is the node in its `--node` option, or else the last "on NODE" before it, or else the last one in the
    /// whole text.
    pub(super) fn parse(text: &str, nodes: &[&str]) -> Self {
        let last_named = |text: &str, lead: &str| {
            let at = |node| Some((text.rfind(&format!("{lead} {node}"))?, node));
            nodes.iter().copied().filter_map(at).max()
        };
        let unnamed = match CHOSEN_PLACES.iter().any(|words| text.contains(words)) {
            true => Place::Chosen,
            false => Place::Reporter,
        };
        let step = |span: Range<usize>| {
            let named = last_named(&text[span.clone()], "--node")
                .or_else(|| last_named(&text[..span.start], "on"))
                .or_else(|| last_named(text, "on"));
            let place = named.map_or_else(|| unnamed.clone(), |(_, node)| node.into());
            Step { place, span }
        };
        Self {
            text: text.to_owned(),
            steps: command_spans(text, &[]).into_iter().map(step).collect(),
        }
    }

    /// The plain advice of `reporter` for a reader who may be anywhere. `nodes` are the names of all nodes.
    pub fn placed(text: &str, reporter: &str, nodes: &[&str]) -> Self {
        Self::parse(text, nodes).read_elsewhere(reporter)
    }

    /// Puts `resource` where general advice has the word `RES`.
    pub(super) fn about(self, resource: &str) -> Self {
        if !self.text.split(' ').any(|word| word == "RES") {
            return self;
        }
        let name = |word| if word == "RES" { resource } else { word };
        Vec::from_iter(self.text.split(' ').map(name))
            .join(" ")
            .into()
    }

    pub(super) fn prose(&mut self, text: impl ToString) {
        self.text += &text.to_string();
    }

    pub(super) fn step(&mut self, place: Place, command: impl ToString) {
        let start = self.text.len();
        self.prose(command);
        let span = start..self.text.len();
        self.steps.push(Step { place, span });
    }

    pub(super) fn append(&mut self, other: Self) {
        let offset = self.text.len();
        self.text += &other.text;
        self.steps.extend(other.steps.into_iter().map(|step| Step {
            span: step.span.start + offset..step.span.end + offset,
            ..step
        }));
    }

    /// Its commands, alternatives included, and where they run.
    pub fn commands(&self) -> impl Iterator<Item = (&Place, &str)> {
        let steps = self.steps.iter();
        steps.map(|step| (&step.place, &self.text[step.span.clone()]))
    }

    /// Whether the character at this byte offset belongs to a command.
    pub(crate) fn is_in_command(&self, offset: usize) -> bool {
        self.steps.iter().any(|step| step.span.contains(&offset))
    }

    /// Rewrites the advice of `reporter` for a reader on another node: if its first command runs on the reporter, the
    /// text gets the prefix "on REPORTER: ".
    pub(super) fn read_elsewhere(mut self, reporter: &str) -> Self {
        let is_unplaced = |step: &Step| step.place == Place::Reporter;
        if !self.steps.first().is_some_and(is_unplaced) {
            return self;
        }
        for step in self.steps.iter_mut().filter(|step| is_unplaced(step)) {
            step.place = reporter.into();
        }
        advice!("on {reporter}: " self)
    }
}

impl<T: AsRef<str>> PartialEq<T> for Advice {
    fn eq(&self, other: &T) -> bool {
        self.text == other.as_ref()
    }
}

impl Eq for Advice {}

impl Deref for Advice {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl AsRef<str> for Advice {
    fn as_ref(&self) -> &str {
        self
    }
}

impl Borrow<str> for Advice {
    fn borrow(&self) -> &str {
        self
    }
}

impl From<&str> for Advice {
    fn from(text: &str) -> Self {
        Self::parse(text, &[])
    }
}

impl From<String> for Advice {
    fn from(text: String) -> Self {
        Self::parse(&text, &[])
    }
}

impl From<&String> for Advice {
    fn from(text: &String) -> Self {
        Self::parse(text, &[])
    }
}

impl From<&Advice> for String {
    fn from(advice: &Advice) -> Self {
        advice.text.clone()
    }
}

impl From<Advice> for String {
    fn from(advice: Advice) -> Self {
        advice.text
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self)
    }
}
