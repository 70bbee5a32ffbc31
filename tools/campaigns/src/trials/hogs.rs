//! Threads that keep every core, the memory bus and the nodes' disk busy, as guests and a backup do.

use std::fs::{self, File};
use std::hint::black_box;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::{io, thread};

use testkit::parallel::Workers;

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

/// Starts the threads, with their files in `dir`. Each returns how many bytes it has written and flushed.
pub(super) fn start(dir: PathBuf) -> Workers<io::Result<u64>> {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let count = DISK_THREADS + cores * THREADS_PER_CORE;
    Workers::start(count, move |index, continues| {
        if index < DISK_THREADS {
            return write(&dir.join(format!("hog-{index}")), continues);
        }
        while continues() {
            black_box(vec![1_u8; MEMORY_LEN]);
        }
        Ok(0)
    })
}

fn write(path: &Path, continues: &dyn Fn() -> bool) -> io::Result<u64> {
    let file = File::create_new(path)?;
    fs::remove_file(path)?;
    let burst = vec![1_u8; BURST_LEN];
    let mut flushed = 0;
    while continues() {
        file.write_all_at(&burst, flushed % (BURSTS_PER_FILE * BURST_LEN as u64))?;
        file.sync_all()?;
        flushed += BURST_LEN as u64;
    }
    Ok(flushed)
}
