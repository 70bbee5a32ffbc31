//! Lets the peer catch up while guests continue, before a planned move of the Primary. Under the asynchronous protocols
//! A and B the peer may lack many seconds of writes, and the move would hold all guest I/O until the peer has them. So
//! the replication engine is first told to throttle the guests (`Hurry`), until its status shows a small lag.

use std::time::Duration;

use replicator::engine::{AdminRequest, Snapshot};
use replicator::io::clock;
use twinblk_api::{Code, ErrorReport};

use crate::commands::local::Local;
use crate::state::shards::Shards;
use twinblk_host::config::ResourceConfig;

/// Guests are held for the move once the peer is less than this far behind.
const LAG_MAX: Duration = Duration::from_secs(1);

/// Part of the order's timeout that is reserved for the move itself, but at most half of it.
const HANDOVER_RESERVE: Duration = Duration::from_secs(10);

/// Guests are slowed down until this is dropped.
pub(crate) struct Throttle<'a> {
    shards: &'a Shards,
    resource: &'a ResourceConfig,
}

impl Drop for Throttle<'_> {
    fn drop(&mut self) {
        self.shards.admin(self.resource, AdminRequest::Hurry(false));
    }
}

/// Whether the peer is at most [`LAG_MAX`] behind.
fn is_lag_small(engine: &Snapshot) -> bool {
    engine
        .lag_since
        .is_none_or(|at| clock::now().since(at) <= LAG_MAX)
}

/// Slows guests down until the returned value is dropped, if the peer is more than [`LAG_MAX`] behind.
pub(crate) fn throttle_if_peer_lags<'a>(
    local: Local<'a>,
    shards: &'a Shards,
) -> Option<Throttle<'a>> {
    if local.engine(is_lag_small) {
        return None;
    }
    shards.admin(local.resource, AdminRequest::Hurry(true));
    Some(Throttle {
        shards,
        resource: local.resource,
    })
}

/// Waits until the peer is at most [`LAG_MAX`] behind. If it is further behind, guests are slowed down until the
/// returned value is dropped. `command` is the operator's command line, which the error suggests repeating with a
/// longer timeout.
pub(crate) fn let_peer_catch_up<'a>(
    local: Local<'a>,
    shards: &'a Shards,
    command: &str,
    timeout: Duration,
) -> Result<Option<Throttle<'a>>, ErrorReport> {
    let Some(throttle) = throttle_if_peer_lags(local, shards) else {
        return Ok(None);
    };
    let time_limit = timeout.saturating_sub(HANDOVER_RESERVE).max(timeout / 2);
    if local.wait_engine(time_limit, is_lag_small) {
        return Ok(Some(throttle));
    }
    let (name, peer) = (local.name(), local.peer_name());
    let what = format!("{peer} cannot serve {name} yet");
    let why = format!(
        "{peer} is more than {} s behind the guests' writes, and did not catch up within {} s although the guests \
         were slowed down",
        LAG_MAX.as_secs(),
        time_limit.as_secs()
    );
    Err(Code::TimedOut
        .error(what, why)
        .next(format!("give it more time: {command} --timeout 5m"))
        .next(format!(
            "to see how far behind it is: lag_seconds in twinadm status {name} --json"
        )))
}
