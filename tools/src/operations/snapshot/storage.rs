//! The worker's part of a named snapshot: one step on this host's storage.

use replicator::admin::{Response, SnapshotReport, StorageOrder, exit};
use twinblk_host::snapshot::named;
pub(super) use twinblk_host::snapshot::named::FULL_PERCENT;

use crate::context::{Context, Failure};
use crate::operations::provision::said_of;

/// Carries out the request, and prints the reply in the form of the control socket.
pub(crate) fn run(context: &Context, request: StorageOrder) -> Result<u8, Failure> {
    let reply = match named::execute(request) {
        Ok(snapshots) => Response::Snapshots(Box::new(SnapshotReport {
            snapshots,
            ..SnapshotReport::default()
        })),
        Err(error) => Response::Error(said_of(&context.local_node(), error.into())),
    };
    context.put_json(&reply, true)?;
    Ok(exit::OK)
}
