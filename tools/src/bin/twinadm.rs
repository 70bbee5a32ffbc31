//! The entry point of `twinadm`, twinblk's administration command. It records the commit of this build for `--version`,
//! and leaves everything else to `tools::run`.

use std::process::ExitCode;

fn main() -> ExitCode {
    twinblk_api::version::set_commit(option_env!("TWINBLK_COMMIT"));
    ExitCode::from(tools::run::main(std::env::args_os().collect()))
}
