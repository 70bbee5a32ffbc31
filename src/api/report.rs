//! The report of a refused or failed command: what was not done, why, and what to do next. Its [`Code`], an entry of
//! the error catalogue, supplies the exit code and the general next steps.
//!
//! The exit codes of all programs are defined here, too, in [`exit`].

use serde::{Deserialize, Serialize};

use super::catalogue::Code;

/// Exit codes of `twinadm` and of the daemons; documented in every man page.
pub mod exit {
    /// Done.
    pub const OK: u8 = 0;
    /// The operation failed.
    pub const FAILED: u8 = 1;
    /// Wrong command line.
    pub const USAGE: u8 = 2;
    /// Invalid configuration.
    pub const CONFIG: u8 = 3;
    /// A safety rule forbids it.
    pub const REFUSED: u8 = 4;
    /// No quorum, or no lease.
    pub(crate) const QUORUM: u8 = 5;
    /// Daemon or peer not reachable.
    pub const UNREACHABLE: u8 = 6;
    /// No such resource, node or guest.
    pub const NOT_FOUND: u8 = 7;
    /// Not permitted.
    pub(crate) const PERMISSION: u8 = 8;
    /// Timed out waiting.
    pub const TIMEOUT: u8 = 9;
    /// `status --check`: degraded.
    pub const DEGRADED: u8 = 12;
    /// `status --check`: data unavailable or held.
    pub const UNAVAILABLE: u8 = 13;
    /// `--dry-run`: something would change.
    pub const PENDING: u8 = 14;
    /// Interrupted.
    pub const INTERRUPTED: u8 = 130;
}

/// An error as users see it. Made from a catalogue entry, so that it always has an id, an exit
/// code and a next step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorReport {
    /// Stable id, `E` and four digits.
    pub id: Code,
    /// What was not done; no full stop.
    pub what: String,
    /// Why; no full stop. May be empty when `what` says it all.
    pub why: String,
    /// What to do next, most likely first; never empty.
    pub next: Vec<String>,
    /// Exit code of the command.
    pub exit: u8,
    /// The cause, where a caller acts on more than the id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<ErrorCause>,
}

/// Tells errors with the same id apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum ErrorCause {
    /// The daemon knows nothing of the resource, not even a file with an error.
    NotConfigured,
    /// The guest's filesystems cannot be frozen. A snapshot without a freeze could succeed.
    NotFrozen,
    /// The command would discard this much data, which `--yes-discard` has to confirm.
    WouldDiscard { bytes: u64 },
    /// A cause that only another version knows.
    #[serde(other)]
    Unknown,
}

impl Code {
    /// An error with this code's standard next steps and exit code. `what` says what did not happen, `why` the cause.
    pub fn error(self, what: impl Into<String>, why: impl Into<String>) -> ErrorReport {
        ErrorReport {
            id: self,
            what: what.into(),
            why: why.into(),
            next: self.next().iter().map(|step| (*step).to_owned()).collect(),
            exit: self.exit(),
            cause: None,
        }
    }
}

impl ErrorReport {
    /// `WHAT: WHY`, for a log or as the cause in another report.
    pub fn summary(&self) -> String {
        format!("{}: {}", self.what, self.why)
    }

    /// Adds the cause.
    #[must_use]
    pub fn caused_by(self, cause: ErrorCause) -> Self {
        Self {
            cause: Some(cause),
            ..self
        }
    }

    /// Removes the next steps that contain `word`, unless no others are left.
    #[must_use]
    pub fn without_step(mut self, word: &str) -> Self {
        if self.next.iter().any(|step| !step.contains(word)) {
            self.next.retain(|step| !step.contains(word));
        }
        self
    }

    /// Prefixes the next steps that are commands with "on `node`", for a report that `node` has made and that is read
    /// on another node. A command with `--node` already says where it acts.
    #[must_use]
    pub fn read_elsewhere(mut self, node: &str) -> Self {
        for step in &mut self.next {
            if step.contains("--node") {
                continue;
            }
            if step.starts_with("twinadm ") {
                *step = format!("on {node}: {step}");
            } else if let Some(command) = step.strip_prefix("then: ") {
                *step = format!("then, on {node}: {command}");
            }
        }
        self
    }

    /// Whether the command has neither succeeded nor been refused: it may have taken effect, or may still do so.
    pub fn is_undecided(&self) -> bool {
        matches!(
            self.id,
            Code::Undecided | Code::Unconfirmed | Code::DaemonGone
        )
    }

    /// Adds a next step for this particular case, as [`Self::steps`] does.
    #[must_use]
    pub fn next(self, step: impl Into<String>) -> Self {
        self.steps([step])
    }

    /// Adds next steps for this particular case. If there are any, they replace the catalogue's general steps. To keep
    /// those, pass them and the further ones in one call.
    #[must_use]
    pub fn steps(mut self, steps: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let mut steps = steps.into_iter().map(Into::into).peekable();
        let general = self.id.next();
        if steps.peek().is_some() && self.next == general {
            self.next.clear();
        }
        self.next.extend(steps);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_steps_stay_even_if_they_have_the_words_of_the_catalogue() {
        for code in Code::ALL.iter().copied() {
            let expected = [code.next(), &["or wait"]].concat();
            let report = code.error("", "").steps(expected.clone());
            assert_eq!(report.next, expected);
        }
    }

    #[test]
    fn the_first_added_step_replaces_those_of_the_catalogue() {
        for code in Code::ALL.iter().copied() {
            let new = code.error("", "");
            for report in [new.clone(), new] {
                assert_eq!(report.next("wait").next, ["wait"]);
            }
        }
    }

    /// Story: `move vm-web kvm-b` is typed on kvm-a while the resource is down, and kvm-b answers.
    #[test]
    fn commands_for_one_node_are_not_typed_on_the_other() {
        let report = Code::NotUp
            .error("vm-web is not up on kvm-b", "")
            .next("twinadm up vm-web")
            .next("then: twinadm primary vm-web")
            .next("or: twinadm primary vm-web --node kvm-a")
            .read_elsewhere("kvm-b");
        assert_eq!(
            report.next,
            [
                "on kvm-b: twinadm up vm-web",
                "then, on kvm-b: twinadm primary vm-web",
                "or: twinadm primary vm-web --node kvm-a",
            ]
        );
    }
}
