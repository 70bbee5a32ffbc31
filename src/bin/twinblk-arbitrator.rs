//! The executable `twinblk-arbitrator`: the third voter in the failover decisions of one or many pairs of data nodes.
//! It holds no data. All its code is in the daemon's crate.

use std::process::ExitCode;

fn main() -> ExitCode {
    twinblk_api::version::set_commit(option_env!("TWINBLK_COMMIT"));
    twinblk_daemon::arbitrator_main()
}
