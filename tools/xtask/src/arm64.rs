//! `cargo xtask arm64`: the packages for a third machine with a 64-bit ARM processor, such as a Raspberry Pi.
//!
//! They are cross-compiled, and then tested under qemu-user, in a cluster whose hosts run this machine's daemon.

use std::path::Path;
use std::process::Command;

use crate::deb::{self, Profile, Programs};
use crate::{Outcome, Result, at, run};

pub(crate) const TARGET: &str = "aarch64-unknown-linux-gnu";
const LINKER: &str = "aarch64-linux-gnu-gcc";
const EMULATOR: &str = "qemu-aarch64";

/// Where Debian's cross compiler has the C library.
const LIBRARIES: &str = "/usr/aarch64-linux-gnu";

const PROGRAMS: [&str; 2] = ["twinblk-arbitrator", "twinadm"];

/// The process tests that run in the mixed cluster: keys, `join`, `apply`, votes over TLS, and the voter store.
const TESTS: [&str; 2] = [
    "failover::node_replace::every_machine",
    "failover::replacement::an_arbitrator",
];

/// Gives a cargo command the linker for [`TARGET`].
pub(crate) fn cross_compile(build: &mut Command) -> Result<()> {
    if let Some(missing) = [LINKER, EMULATOR]
        .into_iter()
        .find(|it| !run::has_program(it))
    {
        return Err(format!(
            "{missing} is missing: apt-get install gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user; \
             rustup target add {TARGET}"
        ).into());
    }
    build.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", LINKER);
    Ok(())
}

/// Whether these programs of `dir` start in an emulator that is shown no libraries.
pub(crate) fn run_without_libraries(dir: &Path, programs: &[&str]) -> Outcome {
    programs.iter().try_fold(true, |well, name| {
        let mut emulator = Command::new(EMULATOR);
        Ok(run::passes(emulator.arg(dir.join(name)).arg("--help"))? && well)
    })
}

pub(crate) fn arm64(_arguments: &[String]) -> Outcome {
    let mut build = run::cargo(&format!(
        "build --locked --profile small --target {TARGET} -p twinblk -p twinblk-tools"
    ));
    build.args(PROGRAMS.into_iter().flat_map(|it| ["--bin", it]));
    cross_compile(&mut build)?;
    if !run::passes(&mut build)? {
        return Ok(false);
    }
    let dir = run::target_dir().join(TARGET).join("small");
    let mixed = dir.join("mixed");
    write_launchers(&dir, &mixed).map_err(at(&mixed))?;
    let programs = Programs {
        dir,
        twinadm: mixed.join("twinadm"),
        architecture: "arm64".to_owned(),
    };
    let mut tests = run::xtask("test");
    tests.args(TESTS).env("TWINBLK_TEST_PROGRAMS", &mixed);
    Ok(deb::pack_programs(Profile::Arm64, &programs)? && run::passes(&mut tests)?)
}

/// Fills `mixed` with scripts that run the programs of `dir` in the emulator, and the native daemon.
fn write_launchers(dir: &Path, mixed: &Path) -> std::io::Result<()> {
    let launch = |name: &str, prefix: &str, from: &Path| {
        let path = from.join(name).display().to_string().replace('\'', r"'\''");
        deb::write(
            &mixed.join(name),
            &format!("#!/bin/sh\nexec {prefix} '{path}' \"$@\"\n"),
            0o755,
        )
    };
    let emulator = format!("{EMULATOR} -L {LIBRARIES}");
    PROGRAMS
        .iter()
        .try_for_each(|it| launch(it, &emulator, dir))?;
    launch("twinblkd", "", &run::target_dir().join("debug"))
}
