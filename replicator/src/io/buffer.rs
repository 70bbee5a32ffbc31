//! Aligned memory for O_DIRECT, pooled.
//!
//! Owns the buffers that disks read into and sockets receive into. A buffer is handed out as
//! [`AlignedBuf`], filled, and frozen into a [`Payload`]; when the last handle to it is dropped,
//! on whichever thread, its memory returns to the pool. Invariant: memory returns exactly once,
//! and never while a handle to it exists (the handle owns it).
//!
//! Idle buffers are kept on *shelves*: free lists for a range of lengths, each with a limit on its total size.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes, KnownLayout};

use crate::types::{Loan, Payload};

/// Alignment of every buffer: a page, at least what any O_DIRECT device asks for.
pub const BUFFER_ALIGN: usize = 4096;

/// Lengths that buffers are rounded up to, ascending. Longer ones have whole pages.
const CLASS_LENS: [usize; 6] = [4 << 10, 16 << 10, 64 << 10, 256 << 10, 512 << 10, 1 << 20];

/// Idle buffers are kept, since a new one costs page faults and is filled with zeroes first. Each lies on the first
/// shelf that takes its length. Together they are little enough to forget about: 28 MiB, and only after a load that
/// needed them.
const SHELVES: [ShelfLimits; 4] = [
    // The deepest queue of small requests that one guest can have.
    ShelfLimits::new(4 << 10, 4 << 20),
    ShelfLimits::new(16 << 10, 4 << 20),
    ShelfLimits::new(64 << 10, 4 << 20),
    // A resync's window, or a stream in whichever length its guest likes: Linux sends 1280 KiB or 4 MiB.
    ShelfLimits::new(4 << 20, 16 << 20),
];

struct ShelfLimits {
    /// Bytes of its longest buffer.
    len_max: usize,
    /// Bytes of all its buffers.
    bytes_max: usize,
}

impl ShelfLimits {
    const fn new(len_max: usize, bytes_max: usize) -> Self {
        Self { len_max, bytes_max }
    }
}

/// The shelf for buffers of `len` bytes; `None` if they are too long to be kept.
fn shelf_of(len: usize) -> Option<usize> {
    SHELVES.iter().position(|shelf| len <= shelf.len_max)
}

/// Idle buffers, the oldest first.
#[derive(Default)]
struct Shelf {
    buffers: VecDeque<Arc<Memory>>,
    /// The sum of their lengths.
    bytes: usize,
}

impl Shelf {
    /// The newest buffer of `len` bytes: it is the most likely to be in the processor's cache.
    fn take(&mut self, len: usize) -> Option<Arc<Memory>> {
        let place = self.buffers.iter().rposition(|it| it.len() == len)?;
        self.bytes -= len;
        self.buffers.remove(place)
    }

    /// Keeps `memory`, and frees the oldest buffers beyond `bytes_max`.
    fn put(&mut self, memory: Arc<Memory>, bytes_max: usize) {
        self.bytes += memory.len();
        self.buffers.push_back(memory);
        while self.bytes > bytes_max
            && let Some(oldest) = self.buffers.pop_front()
        {
            self.bytes -= oldest.len();
        }
    }
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C, align(4096))]
struct Page([u8; BUFFER_ALIGN]);

/// A source of aligned buffers; cloning it makes another handle to the same pool.
#[derive(Clone, Default)]
pub struct BufferPool {
    shared: Arc<Shared>,
}

/// The state that all handles of a pool share.
#[derive(Default)]
struct Shared {
    idle: Mutex<[Shelf; SHELVES.len()]>,
    /// Bytes handed out and not yet returned. Changed only under the lock of `idle`, but read without it.
    out_bytes: AtomicUsize,
}

/// The memory of one buffer.
struct Memory {
    /// A `Vec` and not a box: memory that the kernel writes into must not be claimed to be unaliased when its owner
    /// moves.
    pages: Vec<Page>,
    /// The pool that counts it as handed out; `None` while it is idle.
    lender: Option<Arc<Shared>>,
}

impl Memory {
    fn len(&self) -> usize {
        self.pages.len() * BUFFER_ALIGN
    }
}

impl BufferPool {
    /// An empty pool; it grows with use.
    pub fn new() -> Self {
        Self::default()
    }

    /// A buffer of `len` bytes, aligned to [`BUFFER_ALIGN`]. Its content is arbitrary.
    ///
    /// # Panics
    /// When the machine is out of memory.
    pub fn take(&self, len: usize) -> AlignedBuf {
        let bytes = Self::footprint(len);
        let mut memory = self.shared.hand_out(bytes).unwrap_or_else(|| {
            let pages = Page::new_vec_zeroed(bytes / BUFFER_ALIGN)
                .expect("memory for a buffer: allocation failure ends the process anyway");
            let lender = None;
            Arc::new(Memory { pages, lender })
        });
        exclusive_mut(&mut memory).lender = Some(Arc::clone(&self.shared));
        let memory = Some(memory);
        AlignedBuf { memory, len }
    }

    /// Bytes that a buffer of `len` takes.
    pub fn footprint(len: usize) -> usize {
        let class = CLASS_LENS.iter().find(|&&class_len| len <= class_len);
        class.map_or_else(
            || len.next_multiple_of(BUFFER_ALIGN),
            |class_len| *class_len,
        )
    }

    /// Bytes handed out and not yet returned. The admission of more work depends on this.
    pub fn out_bytes(&self) -> usize {
        self.shared.out_bytes.load(Ordering::Relaxed)
    }

    /// A copy of `bytes` in an aligned buffer.
    pub fn copy_of(&self, bytes: &[u8]) -> Payload {
        let mut buffer = self.take(bytes.len());
        buffer.as_mut().copy_from_slice(bytes);
        buffer.freeze()
    }
}

impl Shared {
    /// Counts a buffer of `bytes` bytes as handed out, and returns an idle one if there is any.
    fn hand_out(&self, bytes: usize) -> Option<Arc<Memory>> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let out = self.out_bytes.load(Ordering::Relaxed);
        self.out_bytes.store(out + bytes, Ordering::Relaxed);
        idle[shelf_of(bytes)?].take(bytes)
    }

    /// Counts a buffer of `bytes` bytes as returned, and keeps its `memory` unless that is too long.
    fn take_back(&self, bytes: usize, memory: Option<Arc<Memory>>) {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let out = self.out_bytes.load(Ordering::Relaxed);
        self.out_bytes.store(out - bytes, Ordering::Relaxed);
        if let Some(memory) = memory
            && let Some(shelf) = shelf_of(bytes)
        {
            idle[shelf].put(memory, SHELVES[shelf].bytes_max);
        }
    }
}

/// Memory that has no other handle: it is idle, being filled, or being returned.
fn exclusive_mut(memory: &mut Arc<Memory>) -> &mut Memory {
    Arc::get_mut(memory).expect("only payloads share memory")
}

impl Loan for Memory {
    fn bytes(&self) -> &[u8] {
        self.pages.as_bytes()
    }

    /// Called when the last handle is dropped: returns the memory to its pool.
    fn end(mut self: Arc<Self>) {
        if let Some(lender) = exclusive_mut(&mut self).lender.take() {
            lender.take_back(self.len(), Some(self));
        }
    }
}

impl Drop for Memory {
    /// Corrects the pool's count if the memory is freed without being returned. That happens when its last two handles
    /// are dropped at the same moment, so that neither sees itself as the last.
    fn drop(&mut self) {
        if let Some(lender) = &self.lender {
            lender.take_back(self.len(), None);
        }
    }
}

/// A buffer with one owner, to be filled.
pub struct AlignedBuf {
    /// `None` only while this is frozen or dropped.
    memory: Option<Arc<Memory>>,
    len: usize,
}

impl AlignedBuf {
    /// Usable length in bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether it has no byte.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Keeps the first `len` bytes.
    ///
    /// # Panics
    /// If the buffer is shorter: callers know its length.
    pub fn truncate(&mut self, len: usize) {
        assert!(
            len <= self.len,
            "truncating a buffer of {} bytes to {len}",
            self.len
        );
        self.len = len;
    }

    /// Turns it into shared bytes; the memory returns to the pool with the last handle.
    #[must_use]
    pub fn freeze(mut self) -> Payload {
        let lent = |memory| Payload::lent(memory as Arc<Memory>, self.len);
        self.memory.take().map(lent).unwrap_or_default()
    }
}

impl AsRef<[u8]> for AlignedBuf {
    fn as_ref(&self) -> &[u8] {
        let memory = self.memory.as_ref();
        memory.map_or(&[], |it| &it.bytes()[..self.len])
    }
}

impl AsMut<[u8]> for AlignedBuf {
    fn as_mut(&mut self) -> &mut [u8] {
        let memory = self.memory.as_mut().map(exclusive_mut);
        memory.map_or(&mut [], |it| &mut it.pages.as_mut_bytes()[..self.len])
    }
}

impl Drop for AlignedBuf {
    fn drop(&mut self) {
        if let Some(memory) = self.memory.take() {
            memory.end();
        }
    }
}

impl std::fmt::Debug for AlignedBuf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "AlignedBuf({} bytes)", self.len)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::engine::Engine;
    use crate::types::BLOCK_LEN;

    fn idle_bytes(pool: &BufferPool) -> usize {
        let shelves = pool.shared.idle.lock().unwrap();
        let buffers = shelves.iter().flat_map(|shelf| &shelf.buffers);
        buffers.map(|it| it.len()).sum()
    }

    #[test]
    fn every_buffer_is_page_aligned_and_as_long_as_asked() {
        let pool = BufferPool::new();
        for len in [0, 1, 4096, 4097, 65_536, 1 << 20, (1 << 20) + 1, 5 << 20] {
            let buffer = pool.take(len);
            assert_eq!(pool.out_bytes(), BufferPool::footprint(len));
            assert_eq!(buffer.len(), len);
            assert_eq!(buffer.as_ref().as_ptr().align_offset(BUFFER_ALIGN), 0);
        }
        assert_eq!(pool.out_bytes(), 0);
    }

    #[test]
    fn memory_returns_when_the_last_slice_of_a_payload_is_dropped() {
        let pool = BufferPool::new();
        let payload = pool.copy_of(&[7; 8192]);
        let address = payload.as_ptr();
        let slice = payload.slice(4096, 8192);
        drop(payload);
        assert_eq!(pool.out_bytes(), 16 << 10);
        assert_eq!(slice[0], 7);
        drop(slice);
        assert_eq!(pool.out_bytes(), 0);
        assert_eq!(
            pool.take(8192).as_ref().as_ptr(),
            address,
            "reused, not allocated"
        );
    }

    /// Otherwise a disk or the peer would get the data of another write, or of another place in the same one.
    #[test]
    fn a_slice_keeps_its_own_bytes_while_the_pool_serves_others() {
        let pool = BufferPool::new();
        let data: Vec<u8> = (0..=250).cycle().take(4096).collect();
        let slice = pool.copy_of(&data).slice(100, 3000).slice(7, 2000);
        for held in [slice.clone(), slice] {
            let _others = [(); 3].map(|()| pool.copy_of(&[0xee; 4096]));
            assert_eq!(*held, data[107..2100]);
        }
        assert_eq!(pool.out_bytes(), 0);
    }

    #[test]
    fn idle_memory_is_bounded() {
        let pool = BufferPool::new();
        for len in CLASS_LENS.into_iter().chain([1280 << 10, 4 << 20, 5 << 20]) {
            let many: Vec<_> = (0..(20 << 20) / len).map(|_| pool.take(len)).collect();
            drop(many);
            assert!(idle_bytes(&pool) <= 28 << 20, "{len}");
        }
        assert_eq!(idle_bytes(&pool), 28 << 20);
    }

    /// A new buffer has zeroes, so one with other bytes has been used before.
    #[test]
    fn a_stream_finds_its_buffers_again_whatever_came_before() {
        let pool = BufferPool::new();
        for (len, depth) in [(1 << 20, 16), (1280 << 10, 12), (4 << 20, 4), (200_000, 64)] {
            let take = || -> Vec<_> { (0..depth).map(|_| pool.take(len)).collect() };
            for mut buffer in take() {
                buffer.as_mut()[0] = 1;
            }
            assert!(take().iter().all(|it| it.as_ref()[0] == 1), "{len}");
        }
    }

    /// A buffer that is not kept is allocated and filled with zeroes for the next request.
    #[test]
    fn a_resync_finds_all_its_buffers_again() {
        let pool = BufferPool::new();
        let len = usize::try_from(Engine::RESYNC_REQUEST_BLOCKS * BLOCK_LEN).unwrap();
        assert_eq!(BufferPool::footprint(len), len, "no larger than needed");
        let take = || -> Vec<_> { (0..Engine::RESYNC_WINDOW).map(|_| pool.take(len)).collect() };
        let addresses = |buffers: &[AlignedBuf]| -> BTreeSet<_> {
            buffers.iter().map(|it| it.as_ref().as_ptr()).collect()
        };
        let first = take();
        let before = addresses(&first);
        drop(first);
        assert_eq!(addresses(&take()), before);
    }

    #[test]
    fn a_payload_may_be_dropped_on_another_thread() {
        let pool = BufferPool::new();
        let payload = pool.copy_of(&[1; 100]);
        std::thread::spawn(move || drop(payload)).join().unwrap();
        assert_eq!(pool.out_bytes(), 0);
    }

    /// What happens if the last two handles of a payload are dropped at once, and neither sees that it is the last.
    #[test]
    fn memory_that_is_freed_instead_of_returned_no_longer_counts() {
        let pool = BufferPool::new();
        drop(pool.take(100).memory.take());
        assert_eq!(pool.out_bytes(), 0);
        assert_eq!(idle_bytes(&pool), 0);
    }

    #[test]
    fn a_pool_ends_with_its_last_handle_and_its_last_buffer() {
        let pool = BufferPool::new();
        let shared = Arc::downgrade(&pool.shared);
        let [first, second] = [1, 2].map(|byte| pool.copy_of(&[byte; 100]));
        drop((first, pool));
        assert_eq!(*second.slice(10, 50).slice(38, 40), [2, 2]);
        drop(second);
        assert!(shared.upgrade().is_none());
    }
}
