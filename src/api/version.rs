//! The version of the running program.
//!
//! Only the programs' own crates know the commit, so that a new commit recompiles no library.

use std::sync::OnceLock;

const RELEASE: &str = env!("CARGO_PKG_VERSION");

static WITH_COMMIT: OnceLock<String> = OnceLock::new();

/// Records the commit that the program was built from. To be called first in `main`.
pub fn set_commit(commit: Option<&str>) {
    if let Some(commit) = commit.filter(|hash| !hash.is_empty()) {
        WITH_COMMIT.get_or_init(|| format!("{RELEASE}+{commit}"));
    }
}

/// The release, with the commit as build metadata if that is known: `0.3.0+f4bc128ea7b2`.
pub fn full() -> &'static str {
    WITH_COMMIT.get().map_or(RELEASE, String::as_str)
}

/// The commit; `None` unless the build had it in `TWINBLK_COMMIT`, which `cargo xtask` sets.
pub fn commit() -> Option<&'static str> {
    full().split_once('+').map(|(_, commit)| commit)
}
