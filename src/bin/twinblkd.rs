//! The daemon: mirrors volumes with a peer and serves them to guests over NBD.

use std::process::ExitCode;

use twinblk::daemon;

fn main() -> ExitCode {
    replicator::admin::version::set_commit(option_env!("TWINBLK_COMMIT"));
    daemon::data_node_main()
}
