//! Runs another twinadm command as a child process of `twinadm qualify`, and parses its JSON output or its error.
//!
//! The self-test uses the real commands, such as `move` or `backup`, so that it tests what an administrator would run.

use std::fs::File;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;
use serde_json::Value;
use twinblk_api::{Code, ErrorReport, exit};
use twinblk_host::program::Program;
use twinblk_host::wait::Timeout;

use crate::context::clock::POLL;
use crate::context::{Context, Failure, Output};
use crate::tasks::task::background::own_command;

/// The exit code and the output of a command.
#[derive(Clone, Debug)]
pub(super) struct Printed {
    pub(super) exit: u8,
    pub(super) stdout: String,
    pub(super) stderr: String,
}

/// Runs `twinadm --yes -o json WORDS` for `node`. Calls `check_in` while it waits, and interrupts the child if that
/// fails, as after Ctrl-C.
///
/// `lock` is the lock file of this test run, which the child inherits as its stdin. The daemon cleans up after a killed
/// run only once that file is closed, and so not while the child still works.
pub(super) fn run(
    context: &Context,
    node: &str,
    words: &[&str],
    lock: Option<File>,
    check_in: impl Fn() -> Result<(), Failure>,
) -> Result<Printed, Failure> {
    let spawn_error = |why: String| {
        let what = format!("twinadm {} cannot be run", words.join(" "));
        Code::SystemRefused.error(what, why)
    };
    let json = Context {
        output: Output::Json,
        ..context.clone()
    };
    let command = own_command(&json).map_err(|error| spawn_error(error.to_string()))?;
    let mut program = Program::from(command).args(["--yes", "--node", node]);
    if let Some(lock) = lock {
        program = program.stdin(lock);
    }
    let spawned = program.args(words).spawn();
    let mut child = spawned.map_err(|error| spawn_error(error.to_string()))?;
    while !child.ends_within(POLL) {
        if let Err(failure) = check_in() {
            if let Ok(pid) = i32::try_from(child.id()) {
                kill(Pid::from_raw(pid), Signal::SIGINT).ok();
            }
            child.finish(Timeout::Disk.get()).ok();
            return Err(failure);
        }
    }
    let ended = child.finish(Timeout::Disk.get());
    let output = ended.map_err(|error| spawn_error(error.to_string()))?;
    let code = output.status.code().and_then(|it| u8::try_from(it).ok());
    Ok(Printed {
        exit: code.unwrap_or(exit::FAILED),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

impl Printed {
    /// The last value on stdout; `null` if there is none.
    pub(super) fn value<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        let values = serde_json::Deserializer::from_str(&self.stdout).into_iter::<Value>();
        let values = values.collect::<Result<Vec<_>, _>>()?;
        serde_json::from_value(values.into_iter().next_back().unwrap_or_default())
    }

    /// The error that has ended the command `words`: the last JSON error on stderr, or else one that names the exit
    /// code.
    pub(super) fn error(&self, words: &[&str]) -> ErrorReport {
        let parse = |line: &str| {
            let mut error = serde_json::from_str::<Value>(line)
                .ok()?
                .get_mut("error")?
                .take();
            // The printed form has no exit code.
            error
                .as_object_mut()?
                .insert("exit".to_owned(), self.exit.into());
            serde_json::from_value(error).ok()
        };
        self.stderr
            .lines()
            .rev()
            .find_map(parse)
            .unwrap_or_else(|| {
                let what = format!("twinadm {} has failed", words.join(" "));
                let why = format!("it ended with exit code {}", self.exit);
                Code::PartFailed.error(what, why)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::message::{error_json, result_json};

    #[test]
    fn the_last_value_and_the_error_of_a_verb_are_read_back() {
        let report = Code::NoQuorum.error("r is not moved", "no majority");
        let printed = |stdout: &str| Printed {
            exit: report.exit,
            stdout: stdout.to_owned(),
            stderr: error_json(&report) + &result_json("afterwards"),
        };
        assert_eq!(printed("").error(&["move"]), report);
        assert_eq!(printed("").value::<Value>().unwrap(), Value::Null);
        assert_eq!(printed("{}\n[\n1\n]\n").value::<Vec<u8>>().unwrap(), [1]);
        assert!(printed("text").value::<Value>().is_err());
    }
}
