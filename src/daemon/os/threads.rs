//! Starts the daemon's threads.

use std::io;
use std::thread::{self, JoinHandle};

/// Stack of a thread that carries out orders, answers clients or builds a status: nothing there is recursive.
pub(crate) const STACK_LEN: usize = 256 * 1024;

/// Stack of a thread that only waits for something, such as the end of a child process.
pub(crate) const WAITER_STACK_LEN: usize = 64 * 1024;

/// Starts a thread under a name that `top -H` shows.
///
/// # Errors
/// If the system starts no more threads.
pub(crate) fn spawn_named<T: Send + 'static>(
    name: &str,
    stack_len: usize,
    run: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    thread::Builder::new()
        .name(name.to_owned())
        .stack_size(stack_len)
        .spawn(run)
}
