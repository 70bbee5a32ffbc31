//! The status at this moment, as far as the settings and the board have it.

use replicator::io::clock;
use twinblk_api::Status;

use super::status::{Moment, StatusContext, assemble};
use crate::state::board::Board;
use crate::state::settings::Settings;

pub(crate) fn moment() -> Moment {
    Moment {
        now: clock::now(),
        unix_millis: clock::unix_millis(),
    }
}

/// The status of one resource, or of all. It lacks placement, idle clients and the watchdog, which come from files.
pub(crate) fn board_status(settings: &Settings, board: &Board, resource: Option<&str>) -> Status {
    let moment = moment();
    let context = StatusContext {
        config: settings.config(),
        protocol: settings.net_protocol(),
        resources: &settings.resources().all(),
        node: settings.node(),
        run_dir: settings.run_dir(),
    };
    board.read(|board| assemble(context, board, moment, resource))
}
