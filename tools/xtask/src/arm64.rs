//! `cargo xtask arm64`: the packages for a third machine with a 64-bit ARM processor, such as a Raspberry Pi.
//!
//! They are cross-compiled, and then tested under qemu-user, in a cluster whose hosts run this machine's daemon.

use std::path::Path;
use std::process::Command;

use crate::deb::{self, Profile, Programs};
use crate::{Outcome, Result, files, run};

pub(crate) const TARGET: &str = "aarch64-unknown-linux-gnu";
const LINKER: &str = "aarch64-linux-gnu-gcc";
const EMULATOR: &str = "qemu-aarch64";

/// Where Debian's cross compiler has the C library.
const LIBRARIES: &str = "/usr/aarch64-linux-gnu";

/// What the third machine runs.
pub(crate) const PROGRAMS: [&str; 2] = ["twinblk-arbitrator", "twinadm"];

/// The process tests that run in the mixed cluster: keys, `join`, `apply`, votes over TLS, and the voter store.
const TESTS: [&str; 2] = [
    "failover::node_replace::every_machine",
    "failover::replacement::an_arbitrator",
];

/// Whether the programs in `dir` start in an emulator that is shown no libraries.
pub(crate) fn run_without_libraries(dir: &Path) -> Outcome {
    for name in PROGRAMS {
        run::tool(EMULATOR, &[&dir.join(name), &"--help"])?;
    }
    Ok(true)
}

/// The command that builds [`PROGRAMS`] for a processor, as small as possible.
pub(crate) fn build_small(target: &str) -> Result<Command> {
    let mut build = run::cargo("build --locked --profile small -p twinblk -p twinblk-tools");
    build.args(PROGRAMS.map(|name| format!("--bin={name}")));
    build.args(["--target", target]);
    if target == TARGET {
        let all = "gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user";
        let advice = format!("{all}; rustup target add {TARGET}");
        run::require(&[(LINKER, &advice), (EMULATOR, &advice)])?;
        build.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", LINKER);
    }
    Ok(build)
}

pub(crate) fn arm64(_arguments: &[String]) -> Outcome {
    run::succeed(&mut build_small(TARGET)?)?;
    let dir = run::target_dir().join(TARGET).join("small");
    // Scripts that run these programs in the emulator, and the native daemon.
    let mixed = dir.join("mixed");
    let launcher = |name: &str, prefix: &str, from: &Path| {
        let path = from.join(name).display().to_string().replace('\'', r"'\''");
        let script = format!("#!/bin/sh\nexec {prefix} '{path}' \"$@\"\n");
        files::install(mixed.join(name), script)
    };
    for name in PROGRAMS {
        launcher(name, &format!("{EMULATOR} -L {LIBRARIES}"), &dir)?;
    }
    launcher("twinblkd", "", &run::target_dir().join("debug"))?;
    let programs = Programs {
        dir,
        twinadm: mixed.join("twinadm"),
        architecture: "arm64".to_owned(),
    };
    deb::pack_programs(Profile::Arm64, &programs)?;
    let mut tests = run::xtask("test");
    run::passes(tests.args(TESTS).env("TWINBLK_TEST_PROGRAMS", &mixed))
}
