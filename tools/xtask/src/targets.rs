//! The cargo commands of development builds. All of them get the same features, so they share what they compile.

use std::process::Command;

use crate::plan::is_ci;
use crate::run;

/// The package whose selection gives a build the features of the whole workspace: `tools/feature-set/Cargo.toml`.
pub(crate) const FEATURE_SET: &str = "feature-set";

/// The packages of the daemon, the arbitrator and `twinadm`.
pub(crate) const PRODUCT: [&str; 2] = ["twinblk", "twinblk-tools"];

/// `cargo VERB` for some `targets`, such as `--bins`, of these packages.
///
/// In CI clippy checks while it compiles: it is a compiler with more lints. On its own it would read all dependencies
/// again first, a tenth of the work of a whole run. Elsewhere that was mostly done before, and a build by clippy would
/// make the next `cargo build` begin from the start.
pub(crate) fn cargo(verb: &str, packages: &[&str], targets: &str) -> Command {
    let mut command = run::cargo(&format!("{verb} --locked {targets} -p {FEATURE_SET}"));
    command.args(packages.iter().flat_map(|package| ["-p", package]));
    match is_ci() {
        true => compiled_by_clippy(command),
        false => command,
    }
}

/// Builds the daemon, the arbitrator and `twinadm` into `target/debug`.
pub(crate) fn build_product() -> Command {
    cargo("build", &PRODUCT, "--bins")
}

/// Replaces daemon and arbitrator in `target/debug` by ones at optimisation level 1, until the next usual build. The
/// crates below the host layer are shared with that build.
pub(crate) fn build_optimised_daemon() -> Command {
    let mut command = cargo("build", &["twinblk"], "--bins");
    for layer in ["bridge", "host", "os", "net", "datapath", "daemon"] {
        let setting = format!("profile.dev.package.twinblk-{layer}.opt-level=1");
        command.args(["--config", &setting]);
    }
    command
}

/// Builds a driver of trials, and the programs that it starts.
pub(crate) fn build_example(name: &str) -> Command {
    let packages = [&PRODUCT[..], &["campaigns", "sim"]].concat();
    cargo("build", &packages, &format!("--bins --example {name}"))
}

pub(crate) fn compiled_by_clippy(mut cargo: Command) -> Command {
    cargo.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver");
    cargo.env("CLIPPY_ARGS", "-Dwarnings");
    cargo
}
