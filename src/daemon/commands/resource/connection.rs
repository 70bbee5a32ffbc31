//! `connect` and `disconnect`: the data link of a resource.

use std::time::Duration;

use replicator::admin::{ErrorId, ErrorReport};
use replicator::engine::AdminRequest;
use replicator::types::ConnectionState;

use crate::daemon::commands::checks::check_running;
use crate::daemon::commands::disk::attach::{check_disk_is_here, check_no_guests_live_here};
use crate::daemon::commands::resync::verify::newest;
use crate::daemon::commands::{Outcome, done};
use crate::daemon::report::status;
use crate::daemon::shard::api::Shards;
use crate::daemon::state::board::Board;
use crate::daemon::state::settings::Settings;
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::Timeout;

pub(crate) fn set_connected(
    settings: &Settings,
    board: &Board,
    shards: &Shards,
    resource: &ResourceConfig,
    connect: bool,
    timeout: Option<Duration>,
) -> Outcome {
    check_running(settings, board, resource)?;
    let is_so = |state: ConnectionState| (state != ConnectionState::StandAlone) == connect;
    let (name, peer) = (&resource.name, settings.peer_name());
    let (word, request) = match connect {
        true => ("connecting to", AdminRequest::Connect),
        false => ("disconnected from", AdminRequest::Disconnect),
    };
    if board.engine(resource, |it| is_so(it.connection) && it.refused.is_none()) {
        return done(false, format!("{name} is {word} {peer} already"));
    }
    if !connect {
        check_disk_is_here(settings, board, resource)?;
        check_no_guests_live_here(settings, board, resource, "connected", "disconnect")?;
    }
    shards.admin(resource, request);
    let timeout = timeout.unwrap_or(Timeout::Cluster.get());
    if board.wait_engine(resource, timeout, |it| is_so(it.connection)) {
        return done(true, format!("{name} is {word} {peer}"));
    }
    let refused = newest(board, resource).and_then(|engine| engine.refused);
    let what = format!("{name} is not {word} {peer}");
    let why = refused.map_or_else(
        || "the engine did not answer".to_owned(),
        status::refusal_words,
    );
    Err(ErrorReport::new(ErrorId::Unrelated, what, why))
}
