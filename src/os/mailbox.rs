//! A bounded queue between threads, with an eventfd that becomes readable when an item arrives.
//!
//! The reader can therefore wait for items and for its sockets in one poll(2). A writer never waits for room.

use std::collections::VecDeque;
use std::os::fd::{AsFd, BorrowedFd};

use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::guarded::Guarded;

/// Many writers, one reader.
#[derive(Debug)]
pub struct Mailbox<T> {
    queue: Guarded<VecDeque<T>>,
    capacity: usize,
    ready: EventFd,
}

impl<T> Mailbox<T> {
    /// A mailbox for at most `capacity` items.
    ///
    /// # Errors
    /// If the system gives no eventfd.
    pub fn new(capacity: usize) -> std::io::Result<Self> {
        let ready = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        Ok(Self {
            queue: Guarded::new(VecDeque::new()),
            capacity,
            ready,
        })
    }

    /// Adds an item and wakes the reader.
    ///
    /// # Errors
    /// Gives the item back when the mailbox is full.
    pub fn push(&self, item: T) -> Result<(), T> {
        let mut queue = self.queue.lock();
        if queue.len() >= self.capacity {
            return Err(item);
        }
        queue.push_back(item);
        let was_empty = queue.len() == 1;
        drop(queue);
        // The reader empties the queue at once, so only the first item has to wake it.
        if was_empty {
            self.wake();
        }
        Ok(())
    }

    /// Moves items from the front of `items`, as many as fit, so that the reader gets them all at once.
    pub fn push_all(&self, items: &mut Vec<T>) {
        if items.is_empty() {
            return;
        }
        let mut queue = self.queue.lock();
        let room = self.capacity.saturating_sub(queue.len());
        queue.extend(items.drain(..room.min(items.len())));
        drop(queue);
        self.wake();
    }

    /// Wakes the reader without an item.
    pub fn wake(&self) {
        // Fails only when the counter is at its maximum: then the reader is awake anyway.
        self.ready.write(1).ok();
    }

    /// Whether no item waits.
    pub fn is_empty(&self) -> bool {
        self.queue.lock().is_empty()
    }

    /// Takes everything, in order, and rearms the wake-up.
    pub fn drain(&self) -> VecDeque<T> {
        // Rearmed before the queue is emptied: an item added in between wakes once too often
        // rather than never. Fails with EAGAIN when nothing woke us.
        self.ready.read().ok();
        core::mem::take(&mut *self.queue.lock())
    }
}

impl<T> AsFd for Mailbox<T> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.ready.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

    use super::*;

    fn is_ready(mailbox: &Mailbox<u32>) -> bool {
        let mut fds = [PollFd::new(mailbox.as_fd(), PollFlags::POLLIN)];
        poll(&mut fds, PollTimeout::ZERO).unwrap() == 1
    }

    #[test]
    fn of_many_items_those_that_do_not_fit_are_left() {
        let mailbox = Mailbox::new(3).unwrap();
        mailbox.push_all(&mut Vec::new());
        assert!(!is_ready(&mailbox));
        let mut items = vec![1, 2, 3, 4];
        mailbox.push_all(&mut items);
        assert!(is_ready(&mailbox));
        assert_eq!((mailbox.drain(), items), ([1, 2, 3].into(), vec![4]));
    }

    #[test]
    fn a_push_wakes_the_reader_and_a_drain_lets_it_sleep() {
        let mailbox = Mailbox::new(2).unwrap();
        assert!(!is_ready(&mailbox));
        mailbox.push(1).unwrap();
        mailbox.push(2).unwrap();
        assert_eq!(mailbox.push(3), Err(3), "it is bounded");
        assert!(is_ready(&mailbox));
        assert_eq!(mailbox.drain(), [1, 2]);
        assert!(!is_ready(&mailbox));
    }
}
