//! Waits in poll(2) until a deadline.

use std::os::fd::BorrowedFd;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use replicator::io::clock;
use replicator::types::Instant;

/// Waits until one of `fds` is ready, or until `deadline`; `None`: without a limit. It may return earlier, because of
/// a signal for example, so the caller has to check what has happened.
pub fn poll_until(fds: &mut [PollFd<'_>], deadline: Option<Instant>) {
    poll(fds, timeout_until(deadline)).ok();
}

/// Like [`poll_until`], for a caller that waits for input on any of `fds`, and need not know which one has it.
pub fn await_input<'a>(fds: impl IntoIterator<Item = BorrowedFd<'a>>, deadline: Option<Instant>) {
    let fds = fds.into_iter().map(|fd| PollFd::new(fd, PollFlags::POLLIN));
    poll_until(&mut Vec::from_iter(fds), deadline);
}

/// The time until `deadline`, as poll(2) and epoll(7) take it.
pub fn timeout_until(deadline: Option<Instant>) -> PollTimeout {
    deadline.map_or(PollTimeout::NONE, |deadline| {
        // Rounded up: waking a little early would only spin.
        let millis = deadline.since(clock::now()).as_nanos().div_ceil(1_000_000);
        PollTimeout::try_from(millis).unwrap_or(PollTimeout::MAX)
    })
}
