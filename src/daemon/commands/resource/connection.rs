//! `twinadm connect` and `disconnect`: open or close a resource's replication link, as in DRBD. The request goes to the
//! resource's replication engine on its event loop thread (shard). The command then waits until the engine's connection
//! state has left or reached `StandAlone`.

use std::time::Duration;

use replicator::engine::AdminRequest;
use replicator::protocol::SessionRefusal;
use replicator::types::ConnectionState;
use twinblk_api::{Code, ErrorReport};

use crate::commands::checks::check_running;
use crate::commands::disk::attach::{check_not_serving_from_peer, check_peer_does_not_need_disk};
use crate::commands::local::Local;
use crate::commands::{Outcome, done};
use crate::report::status;
use crate::state::shards::Shards;
use twinblk_host::wait::Timeout;

pub(crate) fn set_connected(
    local: Local<'_>,
    shards: &Shards,
    connect: bool,
    timeout: Option<Duration>,
) -> Outcome {
    check_running(local)?;
    let is_as_requested =
        |state: ConnectionState| (state != ConnectionState::StandAlone) == connect;
    let (name, peer) = (local.name(), local.peer_name());
    let (word, request) = match connect {
        true => ("connecting to", AdminRequest::Connect),
        false => ("disconnected from", AdminRequest::Disconnect),
    };
    // `refused` is set if the handshake has rejected the peer, as in a split brain. The request is then sent even if
    // the state seems right, so that `connect` tries again.
    if local.engine(|engine| is_as_requested(engine.connection) && engine.refused.is_none()) {
        return done(false, format!("{name} is {word} {peer} already"));
    }
    if !connect {
        // A diskless Primary serves from its peer's disk over this link, so neither side may close it then.
        check_not_serving_from_peer(local)?;
        check_peer_does_not_need_disk(local, "connected", "disconnect")?;
    }
    if local.is_dry_run {
        return local.would(if connect { "connect" } else { "disconnect" });
    }
    shards.admin(local.resource, request);
    let timeout = timeout.unwrap_or(Timeout::Cluster.get());
    if local.wait_engine(timeout, |engine| is_as_requested(engine.connection)) {
        return done(true, format!("{name} is {word} {peer}"));
    }
    let refused = local.snapshot().and_then(|engine| engine.refused);
    let what = format!("{name} is not {word} {peer}");
    // A refused session cannot keep the engine from disconnecting.
    Err(failure(what, refused.filter(|_| connect)))
}

fn failure(what: String, refused: Option<SessionRefusal>) -> ErrorReport {
    match refused {
        Some(refusal) => Code::Unrelated.error(what, status::refusal_words(refusal)),
        None => Code::TimedOut.error(what, "the engine did not answer"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refused_session_is_blamed_on_the_data() {
        let ids = [None, Some(SessionRefusal::Diverged)]
            .map(|refused| failure(String::new(), refused).id);
        assert_eq!(ids, [Code::TimedOut, Code::Unrelated]);
    }
}
