//! Runs a hook, an administrator's program, whose answer decides something: `pre-promote` or `fence`. The exit code is
//! the answer, and the last line of output is the reason.
//!
//! Invariant: whatever the hook does, the caller gets an answer within its timeout, and only the tail of the hook's
//! output is kept in memory.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::json;
use twinblk_api::Status;

use super::run::{cannot_run, is_there, stdin_line};
use super::{DIRECTORY, defect};
use crate::state::daemon::Daemon;
use twinblk_host::program::{Program, ProgramError};
use twinblk_os::subprocess;

/// How much of the end of a hook's output is kept, in bytes: enough for its last line.
const OUTPUT_LEN_MAX: usize = 4096;

/// Most characters of that line that are shown. They become a part of one line of `status`.
const WORDS_LEN_MAX: usize = 200;

/// What a hook answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Said {
    /// It ended with exit code 0.
    Yes,
    /// The hook failed. The text is its last line of output, or else its exit status.
    No(String),
    /// The hook could not be run, or timed out, for this reason.
    Nothing(String),
}

/// What a hook is asked about.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subject<'a> {
    /// Name of the hook's file.
    pub(crate) hook: &'static str,
    /// The resource; `None` if the question concerns the other node.
    pub(crate) resource: Option<&'a str>,
    /// Why it is asked, in a word.
    pub(crate) reason: &'static str,
}

/// Runs a hook, and kills it with all its children after `timeout`.
pub(crate) fn ask_hook(
    daemon: &Daemon,
    subject: Subject<'_>,
    status: &Status,
    timeout: Duration,
) -> Said {
    let path = daemon.config_dir().join(DIRECTORY).join(subject.hook);
    match is_there(&path) {
        Ok(true) => {}
        Ok(false) => return Said::Nothing("its file is not there".to_owned()),
        Err(refusal) => return Said::Nothing(refusal.to_string()),
    }
    let peer = daemon.peer_name();
    // A tied command dies with the daemon. Otherwise nothing would enforce its timeout once the daemon is gone.
    let mut hook = subprocess::tied_command(&path);
    hook.envs([
        ("TWINBLK_HOOK", subject.hook),
        ("TWINBLK_NODE", daemon.name()),
        ("TWINBLK_PEER", peer),
        ("TWINBLK_RESOURCE", subject.resource.unwrap_or("")),
        ("TWINBLK_REASON", subject.reason),
    ]);
    let details = json!({ "peer": peer, "reason": subject.reason });
    let line = stdin_line(subject.hook, status, subject.resource, &details);
    judged(&path, ask(hook, &line, timeout))
}

/// Tells a veto from a broken hook. A failure counts as the answer of the hook at `path` only if its file has no
/// defect, such as a missing interpreter, and its output is not the launcher's report that it could not be started.
fn judged(path: &Path, said: Result<Said, ProgramError>) -> Said {
    match said {
        Ok(Said::No(words)) => match defect::find(path) {
            Some(defect) => Said::Nothing(cannot_run(defect)),
            None => match subprocess::parse_launch_failure(&words) {
                Some(error) => Said::Nothing(cannot_run(error)),
                None => Said::No(words),
            },
        },
        Ok(said) => said,
        Err(error) => Said::Nothing(cannot_run(error)),
    }
}

fn ask(hook: Command, stdin: &[u8], timeout: Duration) -> Result<Said, ProgramError> {
    let hook = Program::from(hook).input(stdin).process_group();
    match hook.merge_stderr().keep_tail(OUTPUT_LEN_MAX).run(timeout) {
        Ok(output) if output.status.success() => Ok(Said::Yes),
        Ok(output) => Ok(Said::No(
            last_line(&output.stdout).unwrap_or_else(|| output.message()),
        )),
        Err(ProgramError::TimedOut { .. }) => Ok(Said::Nothing(format!(
            "it was killed after {} s",
            timeout.as_secs()
        ))),
        Err(error) => Err(error),
    }
}

/// The last line that is not empty, without anything that a terminal would obey.
fn last_line(printed: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(printed);
    let line = text.lines().map(str::trim).rfind(|it| !it.is_empty())?;
    let letters = line
        .chars()
        .map(|it| if it.is_control() { ' ' } else { it });
    Some(letters.take(WORDS_LEN_MAX).collect())
}

#[cfg(test)]
mod tests {
    use replicator::io::clock;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    fn said(script: &str, timeout: Duration) -> Said {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]);
        ask(shell, b"given\n", timeout).unwrap()
    }

    fn no(words: &str) -> Said {
        Said::No(words.to_owned())
    }

    #[test]
    fn the_exit_code_decides_and_the_last_line_says_why() {
        assert_eq!(said("echo no >&2", LONG), Said::Yes);
        assert_eq!(said("echo first; cat >&2; echo; exit 1", LONG), no("given"));
        assert_eq!(said("exit 3", LONG), no("it ended with exit status: 3"));
        assert_eq!(said("printf 'a\\033[2Jb'; exit 1", LONG), no("a [2Jb"));
    }

    #[test]
    fn a_hook_may_print_more_than_a_pipe_holds() {
        assert_eq!(said("seq 100000; exit 1", LONG), no("100000"));
        let long = said("seq 100000 | tr -c x x; exit 1", LONG);
        assert_eq!(long, no(&"x".repeat(WORDS_LEN_MAX)));
    }

    /// The child ends when nobody reads what it prints.
    #[test]
    fn a_child_in_the_background_is_not_waited_for() {
        let begun = clock::now();
        assert_eq!(
            said("while sleep 0.2; do echo || exit; done & exit 0", LONG),
            Said::Yes
        );
        assert!(clock::now().since(begun) < LONG);
    }

    #[test]
    fn a_hook_that_does_not_end_says_nothing() {
        for script in ["sleep 600 & wait", "exec yes", "exec sleep 600 >&- 2>&-"] {
            let said = said(script, Duration::from_millis(100));
            assert!(matches!(said, Said::Nothing(_)), "{script}: {said:?}");
        }
    }
}
