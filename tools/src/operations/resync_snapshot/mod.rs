//! Snapshots of a replica's logical volumes from before a resync: the way back if its source is lost.
//!
//! ```text
//! engine: may a resync begin? → daemon → worker → host::snapshot::resync   (docs/dev/design.md#snapshots)
//! an operator whose source is gone: undo-resync → down → LVM → metadata → up
//! ```

mod plan;
mod undo;

use std::path::PathBuf;

use replicator::admin::{ErrorReport, Response, exit};
use twinblk_host::config::Config;
use twinblk_host::snapshot::{SnapshotError, resync};

use crate::cli::{self, KeepStep};
use crate::client::local;
use crate::context::{Context, Failure};

pub(crate) use undo::undo_resync;

/// `keep-replica`, which the daemon runs: takes, drops or checks the snapshots. The answer has the form of
/// the control socket.
///
/// # Errors
/// If nobody reads the answer.
pub(crate) fn keep_replica(context: &Context, arguments: &cli::KeepReplica) -> Result<u8, Failure> {
    let answer = match keep(arguments) {
        Ok(word) => Response::Done {
            changed: true,
            message: word.to_owned(),
        },
        Err(error) => Response::Error(error.into()),
    };
    context.put_json(&answer, true)?;
    Ok(exit::OK)
}

fn keep(arguments: &cli::KeepReplica) -> Result<&'static str, SnapshotError> {
    let volumes = resync::volumes_of(&arguments.disks)?;
    match arguments.step {
        KeepStep::Take => resync::take(&volumes, arguments.bytes).map(|()| "taken"),
        KeepStep::Drop => resync::remove_all(&volumes).map(|()| "dropped"),
        KeepStep::Look => resync::health(&volumes).map(resync::Health::word),
    }
}

/// The disks of this node's replica, in the order of its volumes.
fn disks(config: &Config, node: &str, resource: &str) -> Result<Vec<PathBuf>, ErrorReport> {
    let node = local::data_node(config, node)?;
    let volumes = local::resource(config, resource)?.volumes.iter();
    Ok(volumes
        .map(|volume| volume.replica(node).disk.clone())
        .collect())
}
