//! Reads the command line of a running QEMU, which shows its devices and options without a call to its monitor.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::io;

/// The arguments of the process, separated by NUL. Blocks while the process hangs in the kernel.
pub(crate) fn read(pid: i32) -> io::Result<String> {
    match twinblk_host::procfs::read(pid, "cmdline")? {
        line if line.is_empty() => Err(io::Error::other("its process has ended")),
        line => Ok(line),
    }
}

/// The argument after the first `option`.
pub(super) fn value_of<'a>(line: &'a str, option: &str) -> Option<&'a str> {
    line.split('\0').skip_while(|word| *word != option).nth(1)
}
