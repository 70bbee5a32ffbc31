//! Threads that keep every core, the memory bus and the nodes' disk busy, as guests and a backup do.

use std::fs::{self, File};
use std::hint::black_box;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use testkit::error::TestError;

/// Threads that compute, for each core: so that any other thread has to wait for its turn.
const THREADS_PER_CORE: usize = 2;
/// Memory that each of them gets from the kernel, fills and gives back, again and again.
const MEMORY_LEN: usize = 256 << 20;
/// Threads that write. While one waits for its flush, the other one fills the page cache.
const DISK_THREADS: usize = 2;
/// Bytes from one flush of such a thread to the next.
const BURST_LEN: usize = 16 << 20;
/// Bursts after which it begins its file again.
const BURSTS_PER_FILE: u64 = 32;

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    flushed_bytes: AtomicU64,
}

/// The running threads. Dropping this ends them.
pub(super) struct Hogs {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<io::Result<()>>>,
}

impl Hogs {
    /// Starts them; those that write have their files in `dir`.
    pub(super) fn start(dir: &Path) -> Self {
        let shared = Arc::new(Shared::default());
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let mut threads = Vec::new();
        for _ in 0..cores * THREADS_PER_CORE {
            let shared = Arc::clone(&shared);
            threads.push(thread::spawn(move || {
                while !shared.stop.load(Ordering::Relaxed) {
                    black_box(vec![1_u8; MEMORY_LEN]);
                }
                Ok(())
            }));
        }
        for number in 0..DISK_THREADS {
            let (shared, path) = (Arc::clone(&shared), dir.join(format!("hog-{number}")));
            threads.push(thread::spawn(move || write(&path, &shared)));
        }
        Self { shared, threads }
    }

    /// Ends them; returns how many bytes they wrote and flushed.
    pub(super) fn finish(mut self) -> Result<u64, TestError> {
        self.join()
            .map_err(|error| TestError::io("keeping the disk busy", error))?;
        Ok(self.shared.flushed_bytes.load(Ordering::Relaxed))
    }

    fn join(&mut self) -> io::Result<()> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let panicked = |_| Err(io::Error::other("a thread panicked"));
        let mut ends = self.threads.drain(..).map(JoinHandle::join);
        ends.try_for_each(|end| end.unwrap_or_else(panicked))
    }
}

impl Drop for Hogs {
    fn drop(&mut self) {
        // Only after another error, which is the one to report.
        drop(self.join());
    }
}

fn write(path: &Path, shared: &Shared) -> io::Result<()> {
    let file = File::create_new(path)?;
    fs::remove_file(path)?;
    let burst = vec![1_u8; BURST_LEN];
    let places = (0..BURSTS_PER_FILE).cycle();
    for place in places.take_while(|_| !shared.stop.load(Ordering::Relaxed)) {
        file.write_all_at(&burst, place * BURST_LEN as u64)?;
        file.sync_all()?;
        let flushed = &shared.flushed_bytes;
        flushed.fetch_add(BURST_LEN as u64, Ordering::Relaxed);
    }
    Ok(())
}
