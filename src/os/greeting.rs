//! Waits until a helper process that the daemon has started reports, as its first line on stdout, that it is ready.
//!
//! An example is a *guardian*, the process that kills a guest when this node may no longer run it. A helper that fails
//! says why, or logs it. But on an overloaded host a helper may simply be too slow, and then nothing is in the log.
//! [`NotReady`] tells these cases apart for the administrator.

use std::io::{self, BufRead, BufReader};
use std::process::Child;
use std::sync::mpsc;
use std::time::Duration;

use twinblk_host::wait::Wait;

use super::threads::spawn_named;

const READER_STACK_LEN: usize = 64 * 1024;

/// Why a helper is not ready. Each message is worded to follow the helper's name in a sentence.
#[derive(Debug, thiserror::Error)]
pub enum NotReady {
    #[error("was not ready within {0:?}; the host may be overloaded")]
    TimedOut(Duration),
    #[error("ended before it was ready; see the daemon's log")]
    Ended,
    #[error("cannot start: {0}")]
    Refused(String),
    #[error("cannot be awaited: {0}")]
    NoThread(io::Error),
}

/// Waits for the first line that `child` prints. That is the text `ready` if the child is ready, and otherwise the
/// reason why it is not.
pub fn await_greeting(child: &mut Child, ready: &str, timeout: Duration) -> Result<(), NotReady> {
    let stdout = child.stdout.take().ok_or(NotReady::Ended)?;
    let (sender, line) = mpsc::channel();
    // A read from a pipe has no timeout, so a thread does it. The thread ends with the child at the latest.
    let read = move || {
        let mut text = String::new();
        BufReader::new(stdout).read_line(&mut text).ok();
        sender.send(text).ok();
    };
    spawn_named("greeting", READER_STACK_LEN, read).map_err(NotReady::NoThread)?;
    let text = Wait::new(timeout).recv(&line).result();
    match text.map_err(|_| NotReady::TimedOut(timeout))?.trim_end() {
        text if text == ready => Ok(()),
        "" => Err(NotReady::Ended),
        why => Err(NotReady::Refused(why.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    fn greeting_of(script: &str, timeout: Duration) -> Result<(), String> {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).stdout(Stdio::piped());
        let mut child = shell.spawn().unwrap();
        let result = await_greeting(&mut child, "guards", timeout);
        child.kill().ok();
        child.wait().unwrap();
        result.map_err(|it| it.to_string())
    }

    #[test]
    fn a_helper_that_is_slow_is_told_from_one_that_fails() {
        let long = Duration::from_secs(60);
        assert_eq!(greeting_of("echo guards", long), Ok(()));
        let refused = greeting_of("echo no socket", long).unwrap_err();
        assert_eq!(refused, "cannot start: no socket");
        let ended = greeting_of("exit 1", long).unwrap_err();
        assert!(ended.starts_with("ended before"), "{ended}");
        let slow = greeting_of("exec sleep 100", Duration::from_millis(10)).unwrap_err();
        assert_eq!(
            slow,
            "was not ready within 10ms; the host may be overloaded"
        );
    }
}
