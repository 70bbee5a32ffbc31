//! Starts the daemon's threads with names and small stacks, singly or as a group of parallel jobs, and waits for
//! threads to end within a timeout.

use std::io;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use twinblk_host::wait::Wait;

/// Stack of a thread that carries out orders, answers clients or builds a status: nothing there is recursive.
pub const STACK_LEN: usize = 256 * 1024;

/// Stack of a thread that only waits for something, such as the end of a child process.
pub const WAITER_STACK_LEN: usize = 64 * 1024;

/// Starts a thread under a name that `top -H` shows.
///
/// # Errors
/// If the system starts no more threads.
pub fn spawn_named<T: Send + 'static>(
    name: &str,
    stack_len: usize,
    run: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    thread::Builder::new()
        .name(name.to_owned())
        .stack_size(stack_len)
        .spawn(run)
}

/// Runs the `jobs` in their order, at most `count` at a time, and returns a channel for the result of each. The threads
/// are not joined, so a job that hangs does not block the caller. A channel closes without a result if no thread is
/// left to run its job.
pub fn in_pool<R: Send + 'static>(
    name: &str,
    count: usize,
    jobs: impl IntoIterator<Item = impl FnOnce() -> R + Send + 'static>,
) -> Vec<Receiver<R>> {
    let with_channel = |job| {
        let (sender, result) = channel();
        ((job, sender), result)
    };
    let (queue, results): (Vec<_>, Vec<_>) = jobs.into_iter().map(with_channel).unzip();
    let queue = Arc::new(Mutex::new(queue.into_iter()));
    for _ in 0..count.min(results.len()) {
        let queue = Arc::clone(&queue);
        let next = move || queue.lock().ok()?.next();
        let work = move || {
            while let Some((job, sender)) = next() {
                sender.send(job()).ok();
            }
        };
        spawn_named(name, STACK_LEN, work).ok();
    }
    results
}

/// Runs `work` for all `items` at once, each on a thread of its own. An error means that the item's thread could not be
/// started, or has panicked.
pub fn in_parallel<T: Sync, R: Send>(
    name: &str,
    items: &[T],
    work: impl Fn(&T) -> R + Sync,
) -> Vec<io::Result<R>> {
    let work = &work;
    thread::scope(|scope| {
        let start = |item| {
            let builder = thread::Builder::new().name(name.to_owned());
            (builder.stack_size(STACK_LEN)).spawn_scoped(scope, move || work(item))
        };
        let threads = Vec::from_iter(items.iter().map(start)).into_iter();
        let panicked = || io::Error::other("its thread panicked");
        Vec::from_iter(threads.map(|thread| thread?.join().map_err(|_| panicked())))
    })
}

/// Waits until all these threads have exited. Returns `false` if that takes longer than `timeout`. A join has no
/// timeout, so a further thread does the joining.
pub fn are_gone(threads: Vec<JoinHandle<()>>, timeout: Duration) -> bool {
    let (gone, all_gone) = channel();
    let join = move || {
        for thread in threads {
            thread.join().ok();
        }
        // Fails if the caller has given up waiting.
        gone.send(()).ok();
    };
    if let Err(error) = spawn_named("end", WAITER_STACK_LEN, join) {
        tracing::error!(%error, "cannot start a thread that waits for the others");
    }
    Wait::new(timeout).recv(&all_gone).is_known()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::sync_channel;

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn a_job_that_hangs_holds_up_no_other_in_its_pool() {
        let (release, released) = sync_channel::<()>(0);
        let jobs =
            [Some(released), None, None, None].map(|gate| move || gate.map(|gate| gate.recv()));
        let results = in_pool("test", 2, jobs);
        for result in &results[1..] {
            assert_eq!(result.recv_timeout(LONG), Ok(None));
        }
        release.send(()).unwrap();
        assert_eq!(results[0].recv_timeout(LONG), Ok(Some(Ok(()))));
    }

    #[test]
    fn one_thread_that_hangs_is_not_waited_for_beyond_the_patience_for_all() {
        let quick = || thread::spawn(|| {});
        assert!(are_gone(vec![quick(), quick()], LONG));
        let (release, released) = sync_channel::<()>(0);
        let hangs = thread::spawn(move || {
            released.recv().ok();
        });
        assert!(!are_gone(vec![quick(), hangs], Duration::from_millis(1)));
        drop(release);
    }
}
