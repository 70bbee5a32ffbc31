//! Programs the tests drive, time, and skipping with a reason.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

pub(crate) use test_common::skip;
pub(crate) use testkit::clock::now;
pub(crate) use testkit::cluster::{command_behind, wait_for, wait_until};
pub(crate) use testkit::process::{Ran, run};
pub(crate) use testkit::wait::poll;

/// The pause between two checks of [`hold_for`].
const POLL_EVERY: Duration = Duration::from_millis(50);

/// Calls `look` again and again for `time`; it must panic if something happened that should not.
pub(crate) fn hold_for(time: Duration, mut look: impl FnMut()) {
    let check = || {
        look();
        Ok(())
    };
    testkit::wait::hold(time, POLL_EVERY, check).unwrap();
}

/// Whether all of `programs` are installed. If not, the calling test must return; see [`skip`].
pub(crate) fn have(programs: &[&str]) -> bool {
    testkit::process::missing(programs).is_none_or(|reason| skip(&reason))
}

/// Whether the test runs as root. If not, the calling test must return; see [`skip`].
pub(crate) fn am_root() -> bool {
    nix::unistd::geteuid().is_root() || skip("needs root")
}

/// Whether each node can have a network namespace of its own. If not, the calling test must return; see [`skip`].
pub(crate) fn have_own_hosts() -> bool {
    testkit::network::obstacle().is_none_or(|reason| skip(&reason))
}

/// Path of `twinadm`.
pub(crate) fn twinadm() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| built("twinadm"))
}

/// Path of a program of another package. Cargo does not build those for these tests; `cargo xtask test` does.
pub(crate) fn built(program: &str) -> PathBuf {
    let path = match std::env::var_os("TWINBLK_TEST_PROGRAMS") {
        Some(programs) => Path::new(&programs).join(program),
        None => Path::new(env!("CARGO_BIN_EXE_twinblkd")).with_file_name(program),
    };
    assert!(
        path.is_file(),
        "{} is not built; use `cargo xtask test NAME`",
        path.display()
    );
    path
}

/// Binds a port of the test's own cluster. While another test starts a process, that has copies of all sockets until
/// its program begins, and so keeps ports for a moment that were closed here.
#[track_caller]
pub(crate) fn occupy<S>(mut bind: impl FnMut() -> std::io::Result<S>) -> S {
    wait_for("the port is free", Duration::from_secs(5), || bind().ok())
}

/// Runs a program with arguments; see [`run`].
pub(crate) fn program(name: &str, arguments: &[&str]) -> Ran {
    run(Command::new(name).args(arguments))
}
