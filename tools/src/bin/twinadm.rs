//! `twinadm`.

use std::process::ExitCode;

fn main() -> ExitCode {
    twinblk_api::version::set_commit(option_env!("TWINBLK_COMMIT"));
    ExitCode::from(tools::run::main(std::env::args_os().collect()))
}
