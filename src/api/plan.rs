//! What a command would do: the answer to a dry run (`twinadm -n`), and the plan that a move or a drain follows.
//!
//! The node that would carry out the command makes the plan, with the checks that the command itself runs.
//!
//! [`FileEdit`] carries a proposed change of a configuration file, so that a daemon can check it before it is written.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::{Code, ErrorReport, FileChange};

/// The result of a command's checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandPlan {
    /// The changes, for people. Empty if there is nothing to do.
    pub would: Vec<String>,
    /// What happens to each guest, if the command moves guests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guests: Vec<GuestPlan>,
    /// Why the command is refused. It then makes none of the changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<ErrorReport>,
}

impl CommandPlan {
    /// For `--live-only`: refuses a plan that interrupts a guest. `what` says what is then not done.
    pub fn require_live(&mut self, what: String) {
        let interrupted = self.guests.iter().filter(|guest| guest.interrupted);
        let reasons = Vec::from_iter(interrupted.map(ToString::to_string));
        if self.refusal.is_none() && !reasons.is_empty() {
            self.refusal = Some(Code::NotLive.error(what, reasons.join("; ")));
        }
    }
}

/// What a move, a drain or an evacuation does to one guest or service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestPlan {
    /// The name of the guest; `None` for a refused resource that has no guest.
    pub guest: Option<String>,
    /// The guest's resource; `None` for a guest that twinblk does not protect.
    pub resource: Option<String>,
    /// What happens to it.
    pub fate: GuestFate,
    /// The reason, for people. A live migration has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// It is refused because it cannot migrate live, so `--restart` may move it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restart_helps: bool,
    /// It runs now, and is shut down by the command or with its host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub interrupted: bool,
}

/// What happens to a guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GuestFate {
    /// It continues on the other host.
    MigratesLive,
    /// It is shut down, and boots on the other host.
    Reboots,
    /// Its resource moves, and it does not run afterwards.
    StaysOff,
    /// Its resource cannot move.
    Refused,
    /// Nothing moves it, so it ends when its host shuts down.
    GoesDown,
}

impl GuestFate {
    /// Whether the guest's resource goes to the other host.
    pub fn moves(self) -> bool {
        !matches!(self, Self::Refused | Self::GoesDown)
    }
}

impl fmt::Display for GuestPlan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let resource = self.resource.as_deref().unwrap_or_default();
        let guest = self.guest.as_deref().unwrap_or(resource);
        match self.fate {
            GuestFate::MigratesLive => write!(out, "{guest} migrates live"),
            GuestFate::Reboots => write!(out, "{guest} reboots"),
            GuestFate::StaysOff => write!(out, "{guest} stays off"),
            GuestFate::Refused => write!(out, "{resource}: stays, since {guest} is refused"),
            GuestFate::GoesDown => write!(out, "{guest} goes down with its host"),
        }?;
        self.why.iter().try_for_each(|why| write!(out, ": {why}"))
    }
}

/// An edit of a configuration file that is not written yet. It has only the changed byte range and its new text, since
/// the whole file may exceed the size limit of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEdit {
    /// The file's path below the configuration directory.
    pub name: String,
    old_len: usize,
    replaced: Range<usize>,
    text: String,
}

impl FileEdit {
    /// The part of `change` from its first difference to its last one.
    pub fn of(change: &FileChange) -> Self {
        let [from, to] = [&change.from, &change.to].map(|text| text.as_deref().unwrap_or_default());
        let head = common_len(from.chars(), to.chars());
        let tail = common_len(from[head..].chars().rev(), to[head..].chars().rev());
        Self {
            name: change.name.clone(),
            old_len: from.len(),
            replaced: head..from.len() - tail,
            text: to[head..to.len() - tail].to_owned(),
        }
    }

    /// Makes the edit in `file`, unless that is evidently another text than the one that was edited.
    pub fn apply_to(&self, file: &mut String) {
        if file.len() == self.old_len && file.get(self.replaced.clone()).is_some() {
            file.replace_range(self.replaced.clone(), &self.text);
        }
    }
}

/// The number of bytes with which both begin.
fn common_len(one: impl Iterator<Item = char>, other: impl Iterator<Item = char>) -> usize {
    let common = one.zip(other).take_while(|(one, other)| one == other);
    common.map(|(character, _)| character.len_utf8()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_turns_its_own_text_into_the_new_one_and_leaves_others_alone() {
        let texts = ["", "a = 1\n", "a = 11\n", "# ä\na = 1\n", "# ö\na = 1\n"];
        for (from, to) in texts.iter().flat_map(|from| texts.map(|to| (*from, to))) {
            let edit = FileEdit::of(&FileChange {
                name: "twinblk.toml".to_owned(),
                from: Some(from.to_owned()),
                to: Some(to.to_owned()),
            });
            for (before, after) in [(from, to), ("b = 2", "b = 2")] {
                let mut file = before.to_owned();
                edit.apply_to(&mut file);
                assert_eq!(file, after);
            }
        }
    }
}
