//! What the tests share that run real programs on hosts of their own.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

use super::{fault_disk, network};

/// The directory of the programs. `None` if they are missing, or hosts cannot be made here: then the test is skipped.
pub(super) fn programs_for_hosts() -> Option<PathBuf> {
    let Some(programs) = std::env::var_os("TWINBLK_TEST_PROGRAMS") else {
        return skip("needs the programs that `cargo xtask test` builds");
    };
    match network::obstacle().or_else(fault_disk::obstacle) {
        Some(why) => skip(&why),
        None => Some(programs.into()),
    }
}

/// As the tests of whole clusters do: CI skips nothing, and `cargo xtask test` lists what was skipped.
fn skip(why: &str) -> Option<PathBuf> {
    let test = std::thread::current().name().unwrap_or("a test").to_owned();
    let is_ci = std::env::var("CI").as_deref() == Ok("true");
    assert!(!is_ci, "{test} cannot run: {why}");
    eprintln!("skipped: {test}: {why}");
    let list = File::options()
        .append(true)
        .open(std::env::var_os("TWINBLK_TEST_SKIPS")?);
    writeln!(list.unwrap(), "{test}: {why}").unwrap();
    None
}
