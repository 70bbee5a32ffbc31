//! Loads this process's program and libraries into memory in advance.
//!
//! The daemon locks its memory, but a page is locked only from its first use on. The code that takes over from a failed
//! peer, or kills a guest, is first used in an emergency. By then the kernel may have dropped it from the page cache,
//! and the disk that holds it may be busy or hang.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;

use super::threads::{STACK_LEN, spawn_named};

/// Runs [`load`] on a thread of its own, so that it does not delay a restarting daemon, for which running guests are
/// waiting.
pub fn load_in_background() {
    let warn = |error: io::Error| {
        tracing::warn!(%error, "the program is not loaded in advance: a takeover may wait for its disk");
    };
    let work = move || cache().and_then(|()| load()).unwrap_or_else(warn);
    spawn_named("load", STACK_LEN, work).map_or_else(warn, drop);
}

/// Reads the program's file into the page cache first. [`load`] holds the kernel's lock on the address space while it
/// waits for a disk, so that no other thread could map memory meanwhile.
fn cache() -> io::Result<()> {
    // Read only as much as is mapped. That part comes first in the file, and the debug information behind it is much
    // longer.
    let len = mapped()?.iter().map(|range| range.end - range.start).sum();
    io::copy(
        &mut File::open("/proc/self/exe")?.take(len),
        &mut io::sink(),
    )
    .map(drop)
}

/// Faults in every page of the program and its libraries. Call it after memory is locked, so that these pages stay.
///
/// # Errors
/// If `/proc` is missing, or a file cannot be read.
pub fn load() -> io::Result<()> {
    // A read of this file loads a page as an access does, and needs no `unsafe`.
    let mut memory = File::open("/proc/self/mem")?;
    for range in mapped()? {
        memory.seek(SeekFrom::Start(range.start))?;
        let mut pages = (&memory).take(range.end - range.start);
        io::copy(&mut pages, &mut io::sink())?;
    }
    Ok(())
}

/// The address ranges of this process that map its program and libraries.
fn mapped() -> io::Result<Vec<Range<u64>>> {
    let maps = fs::read("/proc/self/maps")?;
    Ok(String::from_utf8_lossy(&maps)
        .lines()
        .filter_map(code_of)
        .collect())
}

/// The addresses in a line of proc_pid_maps(5), if it is a private, readable mapping of a file.
fn code_of(line: &str) -> Option<Range<u64>> {
    let mut words = line.split_whitespace();
    let (start, end) = words.next()?.split_once('-')?;
    let (access, inode) = (words.next()?, words.nth(2)?);
    let address = |hex| u64::from_str_radix(hex, 16).ok();
    let range = address(start)?..address(end)?;
    (access.starts_with('r') && access.ends_with('p') && inode != "0").then_some(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_private_mappings_of_files_are_loaded() {
        let lines = [
            "1000-3000 r-xp 00002000 fe:00 77   /usr/sbin/twin blkd (deleted)",
            "3000-4000 rw-p 00004000 fe:00 77   /usr/sbin/twinblkd",
            "4000-5000 ---p 00005000 fe:00 77   /usr/sbin/twinblkd",
            "5000-6000 rw-p 00000000 00:00 0    [stack]",
            "6000-7000 rw-s 00000000 00:0f 1060 anon_inode:[io_uring]",
        ];
        let loaded: Vec<_> = lines.into_iter().filter_map(code_of).collect();
        assert_eq!(loaded, [0x1000..0x3000, 0x3000..0x4000]);
    }
}
