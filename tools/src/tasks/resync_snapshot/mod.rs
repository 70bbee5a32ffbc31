//! LVM snapshots of a replica from before a resync. During a resync the target is inconsistent, so if the source is
//! lost then, the snapshots have the only consistent copy.
//!
//! The daemon takes, checks and drops them through a twinadm worker ([`run_step`]), since LVM commands may hang.
//! `twinadm undo-resync` merges them back.
//!
//! ```text
//! engine: may a resync begin? → daemon → worker → host::snapshot::resync   (docs/dev/design.md#snapshots)
//! an operator whose source is gone: undo-resync → down → LVM → metadata → up
//! ```

mod plan;
mod undo;

use std::path::PathBuf;

use twinblk_api::{ErrorReport, Reply, ResyncSnapshotStep, exit};
use twinblk_host::config::Config;
use twinblk_host::snapshot::{SnapshotError, resync};

use crate::client::local;
use crate::context::{Context, Failure};

pub(crate) use undo::undo_resync;

/// A job of the daemon: takes, drops or checks the snapshots. The answer has the form of
/// the control socket.
///
/// # Errors
/// If nobody reads the answer.
pub(crate) fn run_step(
    context: &Context,
    step: ResyncSnapshotStep,
    disks: &[PathBuf],
) -> Result<u8, Failure> {
    let answer = match carry_out(step, disks) {
        Ok(word) => Reply::Done {
            changed: true,
            message: word.to_owned(),
        },
        Err(error) => Reply::Error(error.into()),
    };
    context.put_json(&answer, true)?;
    Ok(exit::OK)
}

fn carry_out(step: ResyncSnapshotStep, disks: &[PathBuf]) -> Result<&'static str, SnapshotError> {
    let volumes = resync::volumes_of(disks)?;
    match step {
        ResyncSnapshotStep::Take { bytes } => resync::take(&volumes, bytes).map(|()| "taken"),
        ResyncSnapshotStep::Drop => resync::remove_all(&volumes).map(|()| "dropped"),
        ResyncSnapshotStep::Look => resync::health(&volumes).map(resync::Health::word),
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
