//! Maps a file that a client shares, so that the client cannot end this process with it.
//!
//! An access beyond the end of a truncated file raises SIGBUS, and so does one for which tmpfs or hugetlbfs has no
//! page. Seals prevent only the first, and not every client's files can be sealed. So a handler replaces the mapping
//! with private memory, in which the access succeeds, and marks it as lost.
//!
//! Linux locks a process's address space for a whole `munmap`, which takes many seconds for a large guest. No other
//! thread can map memory or start a thread meanwhile, and page faults queue behind those that try. So a mapping is
//! removed in pieces.
//!
//! Invariant: what was read from a mapping counts only if [`Mapping::is_intact`] is true afterwards.
//!
//! The *client* is the vhost-user front end (QEMU), and its files hold the guest's memory.
#![allow(
    unsafe_code,
    reason = "a signal handler, and calls that change mappings"
)]

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, compiler_fence};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::{ptr, thread};

use libc::{c_int, c_void};
use rustix::fs::{fcntl_get_seals, fstat, fstatfs};
use vm_memory::{MmapRegion, VolatileMemory, VolatileSlice};

use crate::error::Error;

/// Most mappings of all clients: a quarter of what Linux allows a process by default.
const MAPPINGS_MAX: usize = 16_384;

/// Most bytes that one call unmaps: 2,048 small pages, which take less than a millisecond.
const UNMAP_LEN_MAX: usize = 8 << 20;

/// What the handler knows of one mapping. Free while `start` is 0.
struct Slot {
    start: AtomicUsize,
    len: AtomicUsize,
    is_lost: AtomicBool,
}

static SLOTS: [Slot; MAPPINGS_MAX] = [const {
    Slot {
        start: AtomicUsize::new(0),
        len: AtomicUsize::new(0),
        is_lost: AtomicBool::new(false),
    }
}; MAPPINGS_MAX];

/// Held while a slot is filled or freed, and by any thread that needs a slot's mapping to stay mapped.
static FILLING: Mutex<()> = Mutex::new(());

/// How many mappings are being removed.
static UNMAPPING: AtomicUsize = AtomicUsize::new(0);

/// The action for SIGBUS before [`on_bus_error`].
static PREVIOUS: OnceLock<libc::sigaction> = OnceLock::new();

/// A part of a client's file, mapped for reading and writing.
pub(crate) struct Mapping {
    /// Only a view of `pages`.
    region: Arc<MmapRegion>,
    slot: &'static Slot,
    pages: Pages,
}

/// Owns a range of addresses, and unmaps it in pieces.
struct Pages {
    start: usize,
    len: usize,
    /// A multiple of the file's page size.
    piece_len: usize,
    /// Closed last, so that the kernel frees the memory of a guest that has ended without any lock of this process.
    file: OwnedFd,
    /// Dropped after the file.
    unmapping: Option<Unmapping>,
}

/// Counts in [`UNMAPPING`] while it lives.
struct Unmapping;

impl Unmapping {
    fn begin() -> Self {
        UNMAPPING.fetch_add(1, Ordering::SeqCst);
        Self
    }
}

impl Drop for Unmapping {
    fn drop(&mut self) {
        UNMAPPING.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Pages {
    const ACCESS: c_int = libc::PROT_READ | libc::PROT_WRITE;
    const FLAGS: c_int = libc::MAP_SHARED | libc::MAP_NORESERVE;

    fn map(file: OwnedFd, offset: u64, len: usize, page_len: usize) -> io::Result<Self> {
        let (offset, fd) = (
            offset.try_into().map_err(io::Error::other)?,
            file.as_raw_fd(),
        );
        // SAFETY: the kernel chooses addresses that are not in use.
        let start =
            unsafe { libc::mmap(ptr::null_mut(), len, Self::ACCESS, Self::FLAGS, fd, offset) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        Ok(Self {
            start: start.expose_provenance(),
            len,
            piece_len: UNMAP_LEN_MAX.next_multiple_of(page_len.max(1)),
            file,
            unmapping: None,
        })
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        self.unmapping = Some(Unmapping::begin());
        for skipped in (0..self.len).step_by(self.piece_len) {
            if skipped > 0 {
                // Otherwise this thread would take the lock again before those that it has woken.
                thread::yield_now();
            }
            let piece = ptr::with_exposed_provenance_mut(self.start + skipped);
            // SAFETY: this value owns the range, and each piece is unmapped once.
            unsafe { libc::munmap(piece, self.piece_len.min(self.len - skipped)) };
        }
    }
}

impl Mapping {
    /// Maps `len` bytes of `fd` from `offset`, and registers the range with the SIGBUS handler. The file must be in
    /// memory.
    pub(crate) fn new(fd: OwnedFd, offset: u64, len: u64) -> Result<Self, Error> {
        // Only files in memory have seals, and asking for them reaches no filesystem that could hang.
        fcntl_get_seals(&fd).map_err(|_| Error::NotInMemory)?;
        let file_len = u64::try_from(fstat(&fd)?.st_size).unwrap_or(0);
        if offset.checked_add(len).is_none_or(|end| end > file_len) {
            return Err(Error::MemoryLost);
        }
        // A part of a huge page can be mapped, but not unmapped or replaced.
        let page_len = usize::try_from(fstatfs(&fd)?.f_bsize).unwrap_or(0);
        let has_huge_pages = page_len > 64 << 10;
        let len = usize::try_from(len)
            .ok()
            .filter(|len| !has_huge_pages || len.is_multiple_of(page_len));
        let len = len.ok_or(rustix::io::Errno::INVAL)?;
        PREVIOUS.get_or_init(install_handler);
        let pages = Pages::map(fd, offset, len, page_len)?;
        let start = ptr::with_exposed_provenance_mut::<c_void>(pages.start);
        // SAFETY: the range stays mapped for as long as this value lives, and the view is not accessed after that.
        let region =
            unsafe { MmapRegion::build_raw(start.cast(), len, Pages::ACCESS, Pages::FLAGS) };
        let region = region.map_err(io::Error::other)?;
        // SAFETY: the range is this mapping, and neither call changes its content. If one fails, the guest's pages stay
        // locked like those of this process, or are part of its core dump.
        unsafe {
            libc::munlock(start, len);
            libc::madvise(start, len, libc::MADV_DONTDUMP);
        }
        let _filling = FILLING.lock().unwrap_or_else(PoisonError::into_inner);
        let slot = SLOTS.iter().find(|it| it.start.load(Ordering::SeqCst) == 0);
        let slot = slot.ok_or(rustix::io::Errno::NOMEM)?;
        slot.is_lost.store(false, Ordering::SeqCst);
        slot.len.store(len, Ordering::SeqCst);
        slot.start.store(pages.start, Ordering::SeqCst);
        let region = Arc::new(region);
        Ok(Self {
            region,
            slot,
            pages,
        })
    }

    pub(crate) fn file(&self) -> &OwnedFd {
        &self.pages.file
    }

    /// The memory itself. It must not be accessed after this value is dropped.
    pub(crate) fn region(&self) -> &Arc<MmapRegion> {
        &self.region
    }

    pub(crate) fn bytes(&self) -> VolatileSlice<'_> {
        self.region.as_volatile_slice()
    }

    /// Whether every access so far has reached the client's file.
    pub(crate) fn is_intact(&self) -> bool {
        compiler_fence(Ordering::SeqCst);
        !self.slot.is_lost.load(Ordering::Relaxed)
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        let _filling = FILLING.lock().unwrap_or_else(PoisonError::into_inner);
        self.slot.start.store(0, Ordering::SeqCst);
    }
}

/// Whether a thread is unmapping or freeing a client's memory. An `exec` would wait for it.
pub fn is_unmapping() -> bool {
    UNMAPPING.load(Ordering::SeqCst) > 0
}

/// Empties this process's page tables for the memory of all clients, so that an `exec` has little left to undo. The
/// memory keeps its content, and devices go on using it. `on_piece` is called every few milliseconds.
pub fn drop_page_tables(mut on_piece: impl FnMut()) {
    for slot in &SLOTS {
        for skipped in (0..).step_by(UNMAP_LEN_MAX) {
            let filling = FILLING.lock().unwrap_or_else(PoisonError::into_inner);
            let [start, len] = [&slot.start, &slot.len].map(|it| it.load(Ordering::SeqCst));
            if start == 0 || skipped >= len {
                break;
            }
            let piece = ptr::with_exposed_provenance_mut(start + skipped);
            // SAFETY: the lock keeps the slot's mapping alive. It is shared, so the next access finds the same bytes;
            // those of a lost one do not count. The call may fail for huge pages, which have few entries anyway.
            unsafe { libc::madvise(piece, UNMAP_LEN_MAX.min(len - skipped), libc::MADV_DONTNEED) };
            drop(filling);
            on_piece();
            thread::yield_now();
        }
    }
}

/// Installs [`on_bus_error`] for SIGBUS, and returns the previous action.
fn install_handler() -> libc::sigaction {
    let handler: extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void) = on_bus_error;
    // SAFETY: zeroes are a valid `sigaction` with an empty mask, and the handler has the signature that `SA_SIGINFO`
    // asks for. The call cannot fail for SIGBUS.
    unsafe {
        let [mut action, mut previous]: [libc::sigaction; 2] = std::mem::zeroed();
        action.sa_sigaction = handler as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        libc::sigaction(libc::SIGBUS, &raw const action, &raw mut previous);
        previous
    }
}

/// Uses only atomics and system calls, since it may interrupt anything.
extern "C" fn on_bus_error(signal: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    // SAFETY: the kernel passes a valid `siginfo_t`. A positive code means a fault, which has an address.
    let address = unsafe { ((*info).si_code > 0).then(|| (*info).si_addr().addr()) };
    if address.is_some_and(replace_mapping_at) {
        return;
    }
    // SAFETY: the previous action is one that the kernel has returned, and zeroes are the default action. A fault is
    // repeated when this handler returns; a signal from a process has to be raised again.
    unsafe {
        let previous = PREVIOUS.get().copied().unwrap_or(std::mem::zeroed());
        libc::sigaction(signal, &raw const previous, ptr::null_mut());
        if address.is_none() {
            libc::raise(signal);
        }
    }
}

/// Replaces the client's mapping that contains `address` by anonymous memory, and marks it as lost. Returns `false` if
/// there is no such mapping, or it cannot be replaced.
fn replace_mapping_at(address: usize) -> bool {
    for slot in &SLOTS {
        let (start, len) = (
            slot.start.load(Ordering::SeqCst),
            slot.len.load(Ordering::SeqCst),
        );
        // Another thread may fill this slot anew between the two loads.
        if start == 0
            || address.wrapping_sub(start) >= len
            || slot.start.load(Ordering::SeqCst) != start
        {
            continue;
        }
        slot.is_lost.store(true, Ordering::SeqCst);
        let flags = libc::MAP_FIXED | libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        let (start, access) = (
            ptr::with_exposed_provenance_mut(start),
            libc::PROT_READ | libc::PROT_WRITE,
        );
        // SAFETY: the range is a mapping that the interrupted thread is accessing, so it is alive. All accesses to it
        // are volatile or atomic, and expect any content.
        return unsafe { libc::mmap(start, len, access, flags, -1, 0) } != libc::MAP_FAILED;
    }
    false
}

#[cfg(test)]
mod tests {
    use rustix::fs::{MemfdFlags, ftruncate, memfd_create};
    use vm_memory::Bytes;

    use super::*;

    const NAME: &str = "unmapped-in-pieces";

    /// Reading this needs the lock that `munmap` holds.
    fn mapped_len() -> Option<u64> {
        let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
        let line = maps.lines().find(|it| it.contains(NAME))?;
        let (start, end) = line.split(' ').next()?.split_once('-')?;
        let [start, end] = [start, end].map(|it| u64::from_str_radix(it, 16).unwrap());
        Some(end - start)
    }

    #[test]
    fn memory_keeps_its_content_without_its_page_tables() {
        const LEN: usize = 2 * UNMAP_LEN_MAX + 4096;
        let file = memfd_create("without-page-tables", MemfdFlags::CLOEXEC).unwrap();
        ftruncate(&file, LEN as u64).unwrap();
        let mapping = Mapping::new(file, 0, LEN as u64).unwrap();
        let places = [0, UNMAP_LEN_MAX, LEN - 1];
        let resident = || {
            let all = std::fs::read_to_string("/proc/self/smaps").unwrap();
            let mut own = all
                .lines()
                .skip_while(|it| !it.contains("without-page-tables"));
            own.find_map(|it| it.strip_prefix("Rss:"))
                .unwrap()
                .trim()
                .to_owned()
        };
        for at in places {
            mapping.bytes().write_obj(7_u8, at).unwrap();
        }

        drop_page_tables(|| {});

        assert_eq!(resident(), "0 kB");
        assert_eq!(
            places.map(|at| mapping.bytes().read_obj::<u8>(at).unwrap()),
            [7; 3]
        );
        assert_ne!(resident(), "0 kB");
    }

    #[test]
    fn other_threads_get_the_address_space_while_a_large_guest_is_unmapped() {
        const LEN: u64 = (16 << 30) + 4096;
        let sees_a_part = || {
            let file = memfd_create(NAME, MemfdFlags::CLOEXEC).unwrap();
            ftruncate(&file, LEN).unwrap();
            let mapping = Mapping::new(file, 0, LEN).unwrap();
            let unmapping = thread::spawn(move || drop(mapping));
            let mut has_seen = false;
            while !has_seen && !unmapping.is_finished() {
                has_seen = mapped_len().is_some_and(|len| len < LEN);
            }
            unmapping.join().unwrap();
            assert_eq!(mapped_len(), None);
            has_seen
        };
        assert!((0..100).any(|_| sees_a_part()));
    }
}
