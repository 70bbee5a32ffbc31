//! What the command lines of all benchmarks have in common.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};

/// Parses the command line, without the flag that `cargo bench` adds.
pub fn parse<T: clap::Parser>() -> T {
    T::parse_from(std::env::args().filter(|word| word != "--bench"))
}

pub fn seconds(text: &str) -> Result<Duration> {
    let time = Duration::try_from_secs_f64(text.parse()?)?;
    ensure!(!time.is_zero(), "it must be more than 0");
    Ok(time)
}

pub fn directory(path: &str) -> std::io::Result<PathBuf> {
    std::fs::canonicalize(path)
}
