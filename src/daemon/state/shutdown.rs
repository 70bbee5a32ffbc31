//! Lets any thread ask the main thread to end the process, or to execute the daemon's program anew (`reexec`).
//!
//! The request is a flag on the board, the daemon's shared state: `fatal` with its reason, or `again` for `reexec`. The
//! main thread then sets `stopping`, by which all other threads learn that the orderly stop has begun.

use std::io;
use std::sync::Arc;

use super::board::{Publisher, subject};
use twinblk_os::mailbox::Mailbox;

/// Decides whether and how this process ends.
pub(crate) struct Shutdown {
    publisher: Publisher<subject::Shutdown>,
    wakeups: Mailbox<()>,
}

impl Shutdown {
    pub(crate) fn new(publisher: Publisher<subject::Shutdown>) -> io::Result<Self> {
        Ok(Self {
            publisher,
            wakeups: Mailbox::new(1)?,
        })
    }

    /// Reports that this node cannot go on, so that the main thread ends the process. An arbitrator that has other
    /// clusters gives up only this one.
    pub(crate) fn fatal(&self, why: &str) {
        tracing::error!("{why}");
        self.publisher.publish(|step| {
            step.fatal().get_or_insert_with(|| why.to_owned());
        });
        self.wakeups.wake();
    }

    /// Tells all threads that the orderly stop has begun.
    pub(crate) fn begin_stop(&self) {
        self.publisher.publish(|step| *step.stopping() = true);
    }

    /// Asks for `reexec`, which the main thread notices when it is woken. Returns `false` if the process is already
    /// about to stop.
    pub(crate) fn request_restart(&self) -> bool {
        self.publisher.publish(|step| {
            let is_free = !step.stopping && !step.again;
            *step.again() |= is_free;
            is_free
        })
    }

    /// Wakes the main thread, which then reads `fatal` and `again` from the board.
    pub(crate) fn wakeups(&self) -> &Mailbox<()> {
        &self.wakeups
    }
}

/// Ends the process if the thread that owns this panics. Each essential thread has one: beacons that go on for a dead
/// event loop would keep the peer from taking over.
pub(crate) struct PanicGuard(Arc<Shutdown>);

impl PanicGuard {
    pub(crate) fn new(shutdown: &Arc<Shutdown>) -> Self {
        Self(Arc::clone(shutdown))
    }
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.fatal("a thread of this daemon panicked");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::board::Board;

    #[test]
    fn a_restart_is_granted_once_and_not_during_a_stop() {
        let fresh = || Shutdown::new(Board::with_publishers().1.shutdown).unwrap();
        let shutdown = fresh();
        assert!(shutdown.request_restart());
        assert!(!shutdown.request_restart());
        let shutdown = fresh();
        shutdown.begin_stop();
        assert!(!shutdown.request_restart());
    }
}
