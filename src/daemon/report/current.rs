//! Assembles this node's present `Status` from memory alone: the configuration in force, and the board, the shared
//! state in which the daemon's threads publish what they know. It reads no file.

use replicator::io::clock;
use twinblk_api::Status;

use super::status::{Moment, StatusContext, assemble};
use crate::state::daemon::Daemon;

pub(crate) fn moment() -> Moment {
    Moment {
        now: clock::now(),
        unix_millis: clock::unix_millis(),
    }
}

/// The status of one resource, or of all. It lacks placement, idle clients and the watchdog, which come from files.
pub(crate) fn board_status(daemon: &Daemon, resource: Option<&str>) -> Status {
    let moment = moment();
    let context = StatusContext {
        config: daemon.config(),
        protocol: daemon.net_protocol(),
        resources: &daemon.resources().all(),
        node: daemon.node(),
        run_dir: daemon.run_dir(),
    };
    daemon.read(|board| assemble(context, board, moment, resource))
}
