//! Stories that need a kernel of their own, and therefore run in emulated machines. `cargo xtask` starts this program.
//!
//! | module | job |
//! |---|---|
//! | `hosts` | three whole Debian machines with the packages, and their stories |
//! | `machine` | one small machine that runs a shell script from its initramfs |
//! | `stories` | these scripts, each with its kernel and hardware |
//! | `bench_drbd` | measures DRBD and twinblk in two small machines |

// SPDX-License-Identifier: MIT OR Apache-2.0

mod bench_drbd;
mod hosts;
mod machine;
mod stories;

use std::process::ExitCode;

fn main() -> ExitCode {
    let words = Vec::from_iter(std::env::args().skip(1));
    let name = words.first().map_or("", String::as_str);
    let outcome = match name {
        "hosts" => hosts::hosts(&words[1..]),
        "bench-drbd" => bench_drbd::bench(&words[1..]),
        _ => stories::play(&words),
    };
    xtask::exit_code(name, outcome)
}
