//! Asks the main thread to end the process, or to start its program again.

use std::io;
use std::sync::Arc;

use super::board::Board;
use crate::daemon::os::mailbox::Mailbox;

/// The only writer of the board's `fatal`.
pub(crate) struct Shutdown {
    board: Board,
    wakeups: Mailbox<()>,
}

impl Shutdown {
    pub(crate) fn new(board: &Board) -> io::Result<Self> {
        Ok(Self {
            board: board.clone(),
            wakeups: Mailbox::new(1)?,
        })
    }

    /// Reports that this node cannot go on, so that the main thread ends the process. An arbitrator that has other
    /// clusters gives up only this one.
    pub(crate) fn fatal(&self, why: &str) {
        tracing::error!("{why}");
        self.board.update(|state| {
            state.fatal.get_or_insert_with(|| why.to_owned());
        });
        self.wakeups.wake();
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
