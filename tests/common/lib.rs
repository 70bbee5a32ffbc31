//! Fixtures that the tests of several crates share. No installed program links this crate.

// SPDX-License-Identifier: MIT OR Apache-2.0

#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test that fails"
)]
#![allow(
    missing_docs,
    clippy::new_without_default,
    reason = "only tests use it"
)]

pub mod allocations;
pub mod authority;
pub mod engine_pair;
mod evidence;
pub mod files;
mod stand_in;
mod test_dir;

use std::fs::File;
use std::io::Write;

pub use evidence::assert_unknown_never_permits;
pub use stand_in::StandIn;
pub use test_dir::TestDir;

/// Reports why the calling test cannot run, also to the list that `cargo xtask test` collects; panics with
/// `CI=true`. Always returns false.
pub fn skip(reason: &str) -> bool {
    let test = std::thread::current().name().unwrap_or("a test").to_owned();
    assert!(
        std::env::var("CI").as_deref() != Ok("true"),
        "{test} cannot run: {reason}"
    );
    eprintln!("skipped: {test}: {reason}");
    if let Some(list) = std::env::var_os("TWINBLK_TEST_SKIPS")
        && let Ok(mut list) = File::options().append(true).create(true).open(list)
    {
        writeln!(list, "{test}: {reason}").expect("the list of skipped tests can be written");
    }
    false
}

/// Ends the calling test unless its prerequisites hold; each of them calls [`skip`] if it does not.
#[macro_export]
macro_rules! require {
    ($prerequisites:expr) => {
        if !$prerequisites {
            return;
        }
    };
}

/// Panics unless the text contains each of the parts, and shows the text then.
#[macro_export]
macro_rules! assert_contains {
    ($text:expr, $($part:expr),+ $(,)?) => {{
        let text = &$text;
        $(assert!(text.contains($part), "{:?} is missing in:\n{text}", $part);)+
    }};
}
