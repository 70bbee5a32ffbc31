//! Threads: for several clusters side by side, since each of them mostly waits, and for work beside a cluster.

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread::{self, JoinHandle};

/// Does `work` for each item in `jobs` threads, and passes each result to `done` in the calling thread. An item is drawn
/// only when a thread is free, so the iterator can end the run.
pub fn for_each<T, R: Send>(
    jobs: usize,
    items: impl Iterator<Item = T> + Send,
    work: impl Fn(T) -> R + Sync,
    done: impl FnMut(R),
) {
    let (items, work) = (Mutex::new(items), &work);
    let next = &|| lock(&items).next();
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

/// Ignores poisoning, since the panic that has caused it is reported anyway.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Threads that work until this is finished or dropped.
pub struct Workers<T> {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<T>>,
}

impl<T: Send + 'static> Workers<T> {
    /// Starts `count` threads. Each gets its index, and a function that tells whether it should continue.
    pub fn start(
        count: usize,
        work: impl Fn(usize, &dyn Fn() -> bool) -> T + Clone + Send + 'static,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let spawn = |index| {
            let (stop, work) = (Arc::clone(&stop), work.clone());
            thread::spawn(move || work(index, &|| !stop.load(Ordering::Relaxed)))
        };
        let threads = (0..count).map(spawn).collect();
        Self { stop, threads }
    }

    /// Stops the threads, and returns their results.
    pub fn finish(mut self) -> impl Iterator<Item = T> {
        let threads = std::mem::take(&mut self.threads).into_iter();
        drop(self);
        threads.map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
    }
}

impl<T> Drop for Workers<T> {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).map(JoinHandle::join).for_each(drop);
    }
}
