//! The arbitrator: the third voter of one or many pairs of data nodes.

use std::process::ExitCode;

use twinblk::daemon;

fn main() -> ExitCode {
    replicator::admin::version::set_commit(option_env!("TWINBLK_COMMIT"));
    daemon::arbitrator_main()
}
