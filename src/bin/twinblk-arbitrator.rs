//! The arbitrator: the third voter of one or many pairs of data nodes.

use std::process::ExitCode;

fn main() -> ExitCode {
    twinblk_api::version::set_commit(option_env!("TWINBLK_COMMIT"));
    twinblk_daemon::arbitrator_main()
}
