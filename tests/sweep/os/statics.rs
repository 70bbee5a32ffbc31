//! Gives each simulated process its own static variables, by exchanging them at each switch between processes.
//!
//! Otherwise two daemons would share their log, and a task of `twinadm` would be part of another one's.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicPtr, Ordering};

use libc::{c_char, c_int};

pub(super) type Strings = *const *const c_char;
type Constructor = extern "C" fn(c_int, Strings, Strings);

unsafe extern "C" {
    static mut __data_start: u8;
    static _edata: u8;
    static _end: u8;
    static __init_array_start: Constructor;
    static __init_array_end: Constructor;
    pub(super) static mut environ: Strings;
}

/// The variables before `main`, when none of them owns memory yet.
static INITIAL: AtomicPtr<Statics> = AtomicPtr::new(std::ptr::null_mut());

#[used]
#[unsafe(link_section = ".init_array")]
static SAVE_INITIAL: Constructor = save_initial;

extern "C" fn save_initial(_: c_int, _: Strings, _: Strings) {
    if INITIAL.load(Ordering::Relaxed).is_null() {
        let initial = Box::into_raw(Box::<Statics>::default());
        INITIAL.store(initial, Ordering::Relaxed);
        // SAFETY: there is no other thread yet.
        unsafe { (*initial).save(&used_pages()) };
    }
}

/// Pages by their address. A missing one holds zeroes.
#[derive(Clone, Default)]
pub(super) struct Statics {
    pages: BTreeMap<*mut u8, Vec<u8>>,
    environment: Strings,
}

impl Statics {
    pub(super) fn initial(environment: Strings) -> Self {
        // SAFETY: it is set before `main`, and never changed.
        let pages = unsafe { (*INITIAL.load(Ordering::Relaxed)).pages.clone() };
        Self { pages, environment }
    }

    /// # Safety
    /// No other thread may run.
    pub(super) unsafe fn save(&mut self, pages: &[*mut [u8]]) {
        // SAFETY: the pages are mapped.
        unsafe {
            for &page in pages {
                (*page).clone_into(self.pages.entry(page.cast()).or_default());
            }
            self.environment = environ;
        }
    }

    /// # Safety
    /// Until the next call, only threads of this copy's process may run.
    pub(super) unsafe fn load(&self, pages: &[*mut [u8]]) {
        // SAFETY: the pages are mapped and writable.
        unsafe {
            for &page in pages {
                match self.pages.get(&page.cast()) {
                    Some(saved) => (*page).copy_from_slice(saved),
                    None => page.cast::<u8>().write_bytes(0, page.len()),
                }
            }
            environ = self.environment;
        }
    }
}

/// The pages of `.data`, and the few of `.bss` that were ever touched.
pub(super) fn used_pages() -> Vec<*mut [u8]> {
    // SAFETY: the linker's symbols enclose mapped memory, and `resident` has a byte for each page of it.
    unsafe {
        let len = usize::try_from(libc::sysconf(libc::_SC_PAGESIZE)).unwrap();
        let first = (&raw mut __data_start).map_addr(|address| address / len * len);
        let mut resident = vec![0; ((&raw const _end).addr() - first.addr()).div_ceil(len)];
        assert_eq!(
            libc::mincore(first.cast(), resident.len() * len, resident.as_mut_ptr()),
            0
        );
        let pages = (0..)
            .map(|index| first.wrapping_add(index * len))
            .zip(resident);
        pages
            .filter(|(page, flags)| flags & 1 == 1 || page.addr() < (&raw const _edata).addr())
            .map(|(page, _)| std::ptr::slice_from_raw_parts_mut(page, len))
            .collect()
    }
}

/// Runs the executable's constructors, as the loader does. The standard library learns the arguments from that.
///
/// # Safety
/// `arguments` has `count` strings, and is never freed.
pub(super) unsafe fn construct(count: c_int, arguments: Strings) {
    let mut next = std::hint::black_box(&raw const __init_array_start);
    while next < &raw const __init_array_end {
        // SAFETY: the linker's symbols enclose an array of such functions.
        unsafe { (*next)(count, arguments, environ) };
        next = next.wrapping_add(1);
    }
}
