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

use twinblk_api::{Reply, ResyncSnapshotStep};
use twinblk_host::snapshot::{SnapshotError, resync};

pub(crate) use undo::undo_resync;

/// Runs in the daemon's worker: takes, drops or checks the snapshots of `disks`.
pub(crate) fn run_step(step: ResyncSnapshotStep, disks: &[PathBuf]) -> Reply {
    match carry_out(step, disks) {
        Ok(word) => Reply::Done {
            changed: true,
            message: word.to_owned(),
        },
        Err(error) => Reply::Error(error.into()),
    }
}

/// Returns the word by which the daemon learns the result.
fn carry_out(step: ResyncSnapshotStep, disks: &[PathBuf]) -> Result<&'static str, SnapshotError> {
    let volumes = resync::volumes_of(disks)?;
    match step {
        ResyncSnapshotStep::Take { bytes } => resync::take(&volumes, bytes).map(|()| "taken"),
        ResyncSnapshotStep::Drop => resync::remove_all(&volumes).map(|()| "dropped"),
        ResyncSnapshotStep::Look => resync::health(&volumes).map(resync::Health::word),
    }
}
