//! Last messages of a process that must end. They go straight to stderr, past everything that may be stuck.
//!
//! The log thread may be blocked on a pipe that nobody reads, and hold std's lock of stderr. A daemon whose event loop
//! has died must not wait for that: its heartbeats would go on, and the peer would not take over. The panic hook that
//! writes in this way is here, too.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io;
use std::os::fd::AsFd;
use std::panic::PanicHookInfo;

use nix::poll::{PollFd, PollFlags, poll};
use nix::unistd::write;

use super::log::stderr_is_journal;

/// How long to wait until the reader of stderr makes room, in milliseconds.
const TIMEOUT_MS: u16 = 300;

/// A pipe that is ready accepts this many bytes at once (`PIPE_BUF`).
const PIECE_LEN: usize = 4096;

/// Writes `text` to stderr, as far as somebody reads it.
pub fn say(text: &str) {
    say_to(&io::stderr(), text);
}

fn say_to(stream: &impl AsFd, text: &str) {
    for piece in text.as_bytes().chunks(PIECE_LEN) {
        let mut fds = [PollFd::new(stream.as_fd(), PollFlags::POLLOUT)];
        let ready = poll(&mut fds, TIMEOUT_MS).is_ok_and(|ready| ready > 0);
        // There is no other place to report a failure.
        if !ready || write(stream, piece).is_err() {
            return;
        }
    }
}

/// Installs a panic hook that, unlike the default one, does not wait for stderr.
pub fn on_panic() {
    std::panic::set_hook(Box::new(|info: &PanicHookInfo<'_>| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("a thread without name");
        let mut text = format!("{name}: {info}\n");
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            text += &format!("{backtrace}\n");
        }
        say(&with_priority(&text, stderr_is_journal()));
    }));
}

/// Starts each line with the priority 2 (*critical*) if stderr goes to journald. It files lines without a priority
/// as *info*, where a panic is easily overlooked.
fn with_priority(text: &str, is_journal: bool) -> String {
    if !is_journal {
        return text.to_owned();
    }
    text.lines().map(|line| format!("<2>{line}\n")).collect()
}

#[cfg(test)]
mod tests {
    use nix::fcntl::{FcntlArg, OFlag, fcntl};
    use nix::unistd::{pipe, read};

    use super::*;

    #[test]
    fn the_journal_files_each_line_of_a_panic_under_critical() {
        assert_eq!(
            with_priority("shard: panicked\nat x\n", true),
            "<2>shard: panicked\n<2>at x\n"
        );
        assert_eq!(
            with_priority("shard: panicked\n", false),
            "shard: panicked\n"
        );
    }

    #[test]
    fn whoever_listens_hears_it_and_nobody_is_waited_for() {
        let (reader, writer) = pipe().unwrap();
        say_to(&writer, "farewell");
        let mut heard = [0; 16];
        let len = read(&reader, &mut heard).unwrap();
        assert_eq!(&heard[..len], b"farewell");
        let flags = OFlag::from_bits_retain(fcntl(&writer, FcntlArg::F_GETFL).unwrap());
        fcntl(&writer, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK)).unwrap();
        while write(&writer, &[0; PIECE_LEN]).is_ok() {}
        fcntl(&writer, FcntlArg::F_SETFL(flags)).unwrap();
        // The test is that this returns although the pipe is full.
        say_to(&writer, "nobody hears this");
    }
}
