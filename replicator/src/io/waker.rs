//! Wakes the I/O event loop from another thread, through an eventfd that the loop waits on.
//!
//! A thread first queues its work for the loop, and then calls [`Waker::wake`]. The flag `pending` coalesces wake-ups:
//! only the first call since the loop last read the eventfd writes to it.

use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;
use nix::sys::eventfd::{EfdFlags, EventFd};

/// Makes a `turn` of the loop return soon. Cheap to clone; all calls between two turns cost only one system call.
#[derive(Clone, Debug)]
pub struct Waker {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    event: EventFd,
    pending: AtomicBool,
}

impl Waker {
    pub(crate) fn new() -> Result<Self, Errno> {
        let event = EventFd::from_flags(EfdFlags::EFD_CLOEXEC)?;
        Ok(Self {
            shared: Arc::new(Shared {
                event,
                pending: AtomicBool::new(false),
            }),
        })
    }

    /// Wakes the loop, which then sees everything that was queued before this call.
    pub fn wake(&self) {
        if self.shared.pending.swap(true, Ordering::AcqRel) {
            return;
        }
        // The counter cannot overflow, since `pending` allows only one write until `note_consumed`, and the descriptor
        // is ours. So the write cannot fail; if it does anyway, the loop still wakes at its next deadline.
        if let Err(errno) = self.shared.event.write(1) {
            tracing::error!(%errno, "waking the event loop failed");
        }
    }

    /// Reads the eventfd. Called by the loop that uses poll(2) in place of io_uring, when the descriptor is readable.
    pub(crate) fn consume(&self) {
        // Cannot block: readable, and this thread is the only reader.
        if let Err(errno) = self.shared.event.read() {
            tracing::error!(%errno, "reading the wake-up counter failed");
        }
        self.note_consumed();
    }

    /// Must be called after the counter was read and before the loop looks at its queues. A `wake` that found
    /// this wake-up pending wrote nothing, and its work was queued before.
    pub(crate) fn note_consumed(&self) {
        self.shared.pending.store(false, Ordering::Release);
    }

    pub(crate) fn fd(&self) -> BorrowedFd<'_> {
        self.shared.event.as_fd()
    }
}
