//! Runs several clusters side by side, since each of them mostly waits.

use std::sync::{Mutex, PoisonError, mpsc};
use std::thread;

/// Does `work` for each item in `jobs` threads, and passes each result to `done` in the calling thread. An item is drawn
/// only when a thread is free, so the iterator can end the run.
pub fn for_each<T, R: Send>(
    jobs: usize,
    items: impl Iterator<Item = T> + Send,
    work: impl Fn(T) -> R + Sync,
    done: impl FnMut(R),
) {
    let (items, work) = (Mutex::new(items), &work);
    let next = &|| items.lock().unwrap_or_else(PoisonError::into_inner).next();
    let (sender, results) = mpsc::channel();
    thread::scope(|scope| {
        for sender in vec![sender; jobs] {
            scope.spawn(move || {
                while let Some(item) = next() {
                    drop(sender.send(work(item)));
                }
            });
        }
        results.into_iter().for_each(done);
    });
}
