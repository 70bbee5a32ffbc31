//! Runs `-n` before a command that nothing disturbs, and requires that both agree: they pass, or have the same exit
//! code. The model never hears of the dry run, so a change that it made would show in the next comparison.

use std::time::Duration;

use testkit::clock::{now, pause};
use testkit::error::{Result, ensure};

use super::Session;
use crate::verbs::lab::commands;
use crate::verbs::model::{Action, Verb};

/// The exit code of a dry run that has found something to do.
const PENDING: i32 = 14;

/// Words of the errors that show only while a command does its work.
const UNFORESEEABLE: [&str; 4] = [
    "has not shut down",
    "No space left",
    "did not start on",
    // A dry run reads none of a backup's data.
    "do not match their digest",
];

impl Session<'_> {
    /// Like [`Self::perform`].
    pub(super) fn perform_after_dry_run(&mut self, action: &Action) -> Result<bool> {
        if matches!(action.verb, Verb::Write { .. } | Verb::Virsh(_)) {
            return self.perform(action);
        }
        let (mut foreseen, mut code) = self.run_both(action)?;
        if foreseen == Some(0) && code != Some(0) {
            // On a busy machine a view can change during any command. A check that the dry run lacks fails again.
            self.note(&[action.ended(false)])?;
            pause(Duration::from_secs(1));
            (foreseen, code) = self.run_both(action)?;
        }
        let kind = action.kind();
        ensure(
            code == foreseen,
            format!("{kind:?} exits with {code:?}, but its dry run foresaw {foreseen:?}"),
        )?;
        Ok(code == Some(0))
    }

    /// The exit codes of the dry run and of the command. If the former could not know, both are that of the command.
    fn run_both(&mut self, action: &Action) -> Result<(Option<i32>, Option<i32>)> {
        let (cluster, action) = (&*self.cluster, self.on_able_host(action));
        commands::prepare(cluster, &action)?;
        let run = |flags| {
            commands::end_with_code(cluster, commands::begin_with(cluster, &action, flags)?)
        };
        let dry_run =
            || run(" -n").map(|(code, _)| code.map(|code| if code == PENDING { 0 } else { code }));
        let mut foreseen = dry_run()?;
        if foreseen != Some(0) {
            // The cause may be one that is just passing, such as the last step of the command before.
            pause(Duration::from_secs(1));
            foreseen = dry_run()?;
        }
        let begun = now();
        let (code, output) = run("")?;
        if code == Some(0) {
            self.durations.insert(action.kind(), begun.elapsed());
        }
        let is_excused = foreseen == Some(0)
            && UNFORESEEABLE.iter().any(|words| output.contains(words))
            || !self.tracker.upsets.all(self.cluster).is_empty();
        Ok((if is_excused { code } else { foreseen }, code))
    }
}
