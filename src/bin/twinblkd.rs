//! The executable `twinblkd`: the daemon that mirrors volumes with a peer and serves them to guests over NBD. All its
//! code is in the daemon's crate.

use std::process::ExitCode;

fn main() -> ExitCode {
    twinblk_api::version::set_commit(option_env!("TWINBLK_COMMIT"));
    twinblk_daemon::data_node_main()
}
