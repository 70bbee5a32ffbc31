//! The program behind `cargo xtask`.

// SPDX-License-Identifier: MIT OR Apache-2.0

fn main() -> std::process::ExitCode {
    xtask::cli::main()
}
