//! Detects clock skew between the two hosts, for scheduled backups. Either host may make a backup, but the Primary's
//! clock always dates it.
//!
//! If the clocks differ by a day, each host finds the other's backup too old or too new, and makes its own. Within
//! days, retention has then replaced all earlier backups. So while the clocks differ, only one host follows the
//! schedule.

use replicator::types::Role;
use twinblk_api::text::duration;
use twinblk_api::{Code, ContentQuery, ErrorReport, ResourceStatus};

use crate::client;
use crate::context::Context;
use crate::context::clock::unix_millis;
use twinblk_host::rpc;

/// Largest tolerated difference between the clocks. It is far more than a query takes, and less than the shortest
/// period of a schedule.
const SKEW_SECONDS_MAX: u64 = 600;

/// Asks the connected peer for its wall-clock time; `None` if it does not answer.
fn peer_unix_millis(context: &Context, resource: &ResourceStatus) -> Option<u64> {
    let peer = resource.connected_peer()?;
    let request = rpc::content(&resource.name, ContentQuery::UnixMillis);
    let report = client::send(context, Some(&peer.node), request).ok()?;
    Some(report.unix_millis)
}

/// The Primary's clock, if it can be read.
pub(super) fn primary_unix_millis(context: &Context, resource: &ResourceStatus) -> Option<u64> {
    match resource.role {
        Some(Role::Primary) => Some(unix_millis()),
        _ => peer_unix_millis(context, resource),
    }
}

/// A warning, if the clocks are known to differ too much for a common schedule.
pub(super) fn skew(context: &Context, resource: &ResourceStatus) -> Option<ErrorReport> {
    let seconds = peer_unix_millis(context, resource)?.abs_diff(unix_millis()) / 1000;
    (seconds > SKEW_SECONDS_MAX).then(|| {
        let what = format!("the clocks of the hosts differ by {}", duration(seconds));
        let why =
            "the Primary's clock dates the backups, so only that host makes the scheduled ones";
        Code::ClocksDiffer.error(what, why)
    })
}
