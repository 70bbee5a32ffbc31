//! What the tests share that run real programs on hosts of their own.

use std::path::PathBuf;

use testkit::{fault_disk, network};

/// The directory of the programs. `None` if they are missing, or hosts cannot be made here: then the test is skipped.
pub(super) fn programs_for_hosts() -> Option<PathBuf> {
    let programs = std::env::var_os("TWINBLK_TEST_PROGRAMS").map(PathBuf::from);
    let obstacle = match programs {
        Some(_) => network::obstacle().or_else(fault_disk::obstacle),
        None => Some("needs the programs that `cargo xtask test` builds".to_owned()),
    };
    obstacle
        .is_none_or(|why| test_common::skip(&why))
        .then_some(programs?)
}
