//! Snapshots of a replica's logical volumes from before a resync: the way back if its source is lost.
//!
//! ```text
//! engine: may a resync begin? → daemon → its own twinadm: keep-replica → LVM       (docs/design.md#snapshots)
//! an operator whose source is gone: undo-resync → down → LVM → metadata → up
//! ```

mod seen;
mod undo;
mod volumes;

use std::path::PathBuf;

use replicator::admin::{ErrorReport, Response, exit};
use twinblk::config::Config;

use self::seen::Kept;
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
        Err(report) => Response::Error(report),
    };
    context.put_json(&answer, true)?;
    Ok(exit::OK)
}

fn keep(arguments: &cli::KeepReplica) -> Result<&'static str, ErrorReport> {
    let volumes = volumes::of(&arguments.disks)?;
    match arguments.step {
        KeepStep::Take => volumes::take(&volumes, arguments.bytes).map(|()| "taken"),
        KeepStep::Drop => volumes::drop_all(&volumes).map(|()| "dropped"),
        // Whether the replica can go back to all snapshots together.
        KeepStep::Look => {
            let mut is_crowded = false;
            for volume in &volumes {
                let seen = volumes::look(volume)?;
                is_crowded |= seen.pool.is_some_and(|it| it.is_full);
                match seen.kept {
                    Kept::Whole | Kept::Merging => {}
                    // An order to go back is not finished: the other volumes may still have to.
                    Kept::Nothing if seen.goes_back => {}
                    Kept::Overflowed => return Ok("overflowed"),
                    Kept::Nothing | Kept::Foreign => return Ok("gone"),
                }
            }
            Ok(if is_crowded { "crowded" } else { "there" })
        }
    }
}

/// The disks of this node's replica, in the order of its volumes.
fn disks(config: &Config, node: &str, resource: &str) -> Result<Vec<PathBuf>, ErrorReport> {
    let node = local::data_node(config, node)?;
    let known = config.resources.iter().find(|it| it.name == resource);
    let volumes = known
        .ok_or_else(|| local::no_such_resource(resource))?
        .volumes
        .iter();
    Ok(volumes
        .map(|volume| volume.replica(node).disk.clone())
        .collect())
}
