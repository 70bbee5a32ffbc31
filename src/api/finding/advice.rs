//! Advice: commands, the nodes on which they run, and the prose between them.
//!
//! "Fix the disk, then: twinadm attach web" is right only on the host that says it. The command is a value, so another
//! host can say where it runs, a terminal does not wrap it, and a test can parse it.

use core::fmt;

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

/// A line for a shell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// Where it runs.
    pub place: Place,
    /// The operator replaces words in capitals, such as `TOKEN`.
    pub command: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Prose(String),
    Step(Step),
}

/// One `action:` of a status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Advice(pub(crate) Vec<Part>);

/// Joins `"prose"`, `["command"]`, `[place => "command"]` and other advice. The literals are format strings.
macro_rules! advice {
    (@add $all:ident, $prose:literal) => { $all.prose(format_args!($prose)) };
    (@add $all:ident, [$command:literal]) => { $all.step($crate::Place::Reporter, format_args!($command)) };
    (@add $all:ident, [$place:expr => $command:literal]) => { $all.step($place.into(), format_args!($command)) };
    (@add $all:ident, $other:ident) => { $all.0.extend($other.0) };
    ($($part:tt)+) => {{
        let mut all = $crate::Advice::default();
        $(advice!(@add all, $part);)+
        all
    }};
}
pub(super) use advice;

impl Advice {
    pub(crate) fn prose(&mut self, text: impl ToString) {
        self.0.push(Part::Prose(text.to_string()));
    }

    pub(crate) fn step(&mut self, place: Place, command: impl ToString) {
        let command = command.to_string();
        self.0.push(Part::Step(Step { place, command }));
    }

    /// Its commands, alternatives included.
    pub fn steps(&self) -> impl Iterator<Item = &Step> {
        self.0.iter().filter_map(|part| match part {
            Part::Step(step) => Some(step),
            Part::Prose(_) => None,
        })
    }

    /// The advice of `reporter` for a reader on another node.
    pub(super) fn read_elsewhere(mut self, reporter: &str) -> Self {
        let is_unplaced = |step: &Step| step.place == Place::Reporter;
        if !self.steps().next().is_some_and(is_unplaced) {
            return self;
        }
        for part in &mut self.0 {
            if let Part::Step(step) = part
                && is_unplaced(step)
            {
                step.place = reporter.into();
            }
        }
        advice!("on {reporter}: " self)
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|part| match part {
            Part::Prose(text) | Part::Step(Step { command: text, .. }) => out.write_str(text),
        })
    }
}
