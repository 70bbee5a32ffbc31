//! Runs a hook whose answer counts: its exit code, and the last line that it prints.
//!
//! Invariant: whatever the hook does, the caller gets an answer within its patience, and holds only a few lines of what
//! the hook prints.

use std::io::{self, PipeReader, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use replicator::admin::{ResourceStatus, Status};
use replicator::io::clock;
use replicator::io::pidfd::PidFd;
use replicator::types::Instant;
use serde::Serialize;

use super::run::{STDIN_LEN_MAX, cannot_run, is_there, reap_later};
use super::{DIRECTORY, SCHEMA, defect};
use crate::daemon::os::polling::poll_until;
use crate::daemon::os::subprocess;
use crate::daemon::state::settings::Settings;

/// How much of the end of a hook's output is kept, in bytes: enough for its last line.
const OUTPUT_LEN_MAX: usize = 4096;

/// Most characters of that line that are shown. They become a part of one line of `status`.
const WORDS_LEN_MAX: usize = 200;

/// What a hook answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Said {
    /// It ended with exit code 0.
    Yes,
    /// It ended in another way; its words.
    No(String),
    /// It did not run, or did not end in time; the reason.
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

/// What such a hook reads from its standard input: one line of JSON. Later versions only add fields.
#[derive(Serialize)]
struct Asked<'a> {
    schema: &'static str,
    hook: &'static str,
    time: &'a str,
    cluster: &'a str,
    node: &'a str,
    peer: &'a str,
    resource: Option<&'a str>,
    reason: &'static str,
    /// The resource as in `status --json`; null if there is none, or if the line would not fit into a pipe.
    status: Option<&'a ResourceStatus>,
}

/// Runs a hook, and kills it with all its children after `patience`.
pub(crate) fn ask_hook(
    settings: &Settings,
    subject: Subject<'_>,
    status: &Status,
    patience: Duration,
) -> Said {
    let path = settings.config_dir().join(DIRECTORY).join(subject.hook);
    match is_there(&path) {
        Ok(true) => {}
        Ok(false) => return Said::Nothing("its file is not there".to_owned()),
        Err(refusal) => return Said::Nothing(refusal.to_string()),
    }
    let peer = settings.peer_name();
    // Nothing would enforce its time limit once the daemon is gone.
    let mut hook = subprocess::tied_command(&path);
    hook.envs([
        ("TWINBLK_HOOK", subject.hook),
        ("TWINBLK_NODE", settings.name()),
        ("TWINBLK_PEER", peer),
        ("TWINBLK_RESOURCE", subject.resource.unwrap_or("")),
        ("TWINBLK_REASON", subject.reason),
    ]);
    let said = ask(hook, &line_for(subject, peer, status), patience);
    judged(&path, said)
}

/// A failure is the answer of the hook at `path` only if its file can be run.
fn judged(path: &Path, said: io::Result<Said>) -> Said {
    match said {
        Ok(Said::No(words)) => match defect::find(path) {
            Some(defect) => Said::Nothing(cannot_run(defect)),
            None => match subprocess::failure_in(&words) {
                Some(error) => Said::Nothing(cannot_run(error)),
                None => Said::No(words),
            },
        },
        Ok(said) => said,
        Err(error) => Said::Nothing(cannot_run(error)),
    }
}

/// The line for the hook's standard input.
fn line_for(subject: Subject<'_>, peer: &str, status: &Status) -> Vec<u8> {
    let line = |resource: Option<&ResourceStatus>| {
        let asked = Asked {
            schema: SCHEMA,
            hook: subject.hook,
            time: &status.generated,
            cluster: &status.cluster.name,
            node: &status.node,
            peer,
            resource: subject.resource,
            reason: subject.reason,
            status: resource,
        };
        let mut line = serde_json::to_vec(&asked).unwrap_or_default();
        line.push(b'\n');
        line
    };
    let mut resources = status.resources.iter();
    let whole = line(resources.find(|it| Some(it.name.as_str()) == subject.resource));
    match whole.len() <= STDIN_LEN_MAX {
        true => whole,
        false => line(None),
    }
}

fn ask(mut hook: Command, stdin: &[u8], patience: Duration) -> io::Result<Said> {
    let deadline = clock::now().plus(patience);
    let (output, writer) = io::pipe()?;
    hook.stdout(writer.try_clone()?).stderr(writer);
    // One signal ends it and all that it started.
    let mut child = hook.stdin(Stdio::piped()).process_group(0).spawn()?;
    drop(hook);
    if let Some(mut pipe) = child.stdin.take() {
        // A hook need not read it.
        pipe.write_all(stdin).ok();
    }
    let pid = i32::try_from(child.id()).unwrap_or(i32::MAX);
    let printed = PidFd::open(pid).map(|process| listen(&process, output, deadline));
    if !matches!(printed, Ok(Some(_))) {
        // Nobody has waited for the process yet, so its id cannot belong to another one.
        killpg(Pid::from_raw(pid), Signal::SIGKILL).ok();
    }
    let Ok(Some(printed)) = printed else {
        reap_later(child);
        printed?;
        return Ok(Said::Nothing(format!(
            "it was killed after {} s",
            patience.as_secs()
        )));
    };
    let status = child.wait()?;
    Ok(match status.success() {
        true => Said::Yes,
        false => Said::No(last_line(&printed).unwrap_or_else(|| format!("it ended with {status}"))),
    })
}

/// The end of what the process has printed when it ends; `None` if it still runs at `deadline`. A child that it leaves
/// in the background may keep the pipe open.
fn listen(process: &PidFd, output: PipeReader, deadline: Instant) -> Option<Vec<u8>> {
    let (mut output, mut printed) = (Some(output), Vec::new());
    let mut chunk = [0; OUTPUT_LEN_MAX];
    while clock::now() < deadline {
        // Asked first: what it printed before its end is in the pipe then.
        let has_ended = process.has_ended();
        let pipe = output.iter().map(AsFd::as_fd);
        let fds = [process.as_fd()].into_iter().chain(pipe);
        let mut fds: Vec<_> = fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        poll_until(&mut fds, Some(deadline));
        let has_more = fds.get(1).is_some_and(|it| it.any() == Some(true));
        drop(fds);
        match output
            .as_mut()
            .filter(|_| has_more)
            .map(|it| it.read(&mut chunk))
        {
            None if has_ended => break,
            None => {}
            Some(Ok(0) | Err(_)) => output = None,
            Some(Ok(len)) => {
                printed.extend_from_slice(&chunk[..len]);
                printed.drain(..printed.len().saturating_sub(OUTPUT_LEN_MAX));
            }
        }
    }
    process.has_ended().then_some(printed)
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
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    fn said(script: &str, patience: Duration) -> Said {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]);
        ask(shell, b"given\n", patience).unwrap()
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
