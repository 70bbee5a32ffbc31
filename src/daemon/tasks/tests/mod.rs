//! Tests of task records and their exclusion, on a pair of daemons in this process.

mod admission;
mod gate;
mod hangs;
mod lock;
mod moves;
mod reconcile;
mod store;
mod undo;

use twinblk_api::TaskChange;

const NOTHING: [&str; 0] = [];

/// The task begins a step, and so has changed something.
fn step() -> TaskChange {
    TaskChange::Step("grow the disks".to_owned())
}

/// The task is about to overwrite volume 0.
fn overwriting() -> TaskChange {
    TaskChange::Incomplete(vec![0])
}

/// All volumes are complete again.
fn written() -> TaskChange {
    TaskChange::Incomplete(Vec::new())
}
