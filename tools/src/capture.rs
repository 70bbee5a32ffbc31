//! Runs another program for its output, with a time limit.

use std::io::{self, Read};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use crate::context::clock::{Deadline, POLL, pause};

/// What a program printed, and how it ended.
#[derive(Debug)]
pub(crate) struct Said {
    /// Its exit code. `None`: a signal ended it, for instance because its time was over.
    pub(crate) code: Option<i32>,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: Vec<u8>,
}

/// A command whose output is parsed: it prints English messages and decimal points, whatever the user's locale is.
pub(crate) fn in_c_locale(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env("LC_ALL", "C");
    command
}

/// Runs `command` without input, and kills it after `patience`.
///
/// # Errors
/// If it cannot be started.
pub(crate) fn capture(command: Command, patience: Duration) -> io::Result<Said> {
    capture_at_most(command, patience, u64::MAX)
}

/// Like [`capture`], but closes each of the program's outputs after `limit` bytes.
pub(crate) fn capture_at_most(
    mut command: Command,
    patience: Duration,
    limit: u64,
) -> io::Result<Said> {
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    // Read while the program runs: its output may be longer than a pipe holds.
    let stdout = reader(child.stdout.take().map(|it| it.take(limit)));
    let stderr = reader(child.stderr.take().map(|it| it.take(limit)));
    let deadline = Deadline::after(Some(patience));
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if deadline.is_over() {
            child.kill()?;
            break child.wait()?;
        }
        pause(POLL);
    };
    // A child of the program may hold the pipe open, so stop when nothing more arrives for a moment.
    let rest = |bytes: Receiver<Vec<u8>>| {
        let mut all = Vec::new();
        while let Ok(piece) = bytes.recv_timeout(POLL) {
            all.extend(piece);
        }
        all
    };
    Ok(Said {
        code: status.code(),
        stdout: rest(stdout),
        stderr: rest(stderr),
    })
}

fn reader(pipe: Option<impl Read + Send + 'static>) -> Receiver<Vec<u8>> {
    let (sender, receiver) = channel();
    thread::spawn(move || {
        let Some(mut pipe) = pipe else { return };
        let mut buffer = vec![0; 64 << 10];
        while let Ok(count @ 1..) = pipe.read(&mut buffer) {
            if sender.send(buffer[..count].to_vec()).is_err() {
                return;
            }
        }
    });
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(line: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", line]);
        command
    }

    #[test]
    fn all_is_heard_however_much_it_is() {
        let said = capture(
            shell("head -c 300000 /dev/zero; echo no >&2; exit 3"),
            Duration::from_secs(60),
        );
        let said = said.unwrap();
        assert_eq!((said.code, said.stdout.len()), (Some(3), 300_000));
        assert_eq!(said.stderr, b"no\n");
    }

    #[test]
    fn who_does_not_end_is_ended() {
        let said = capture(
            shell("echo begun; exec sleep 600"),
            Duration::from_millis(300),
        )
        .unwrap();
        assert_eq!((said.code, &*said.stdout), (None, &b"begun\n"[..]));
    }
}
