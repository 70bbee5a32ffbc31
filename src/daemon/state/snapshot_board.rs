//! What the board knows about the named snapshots of a resource, and who has reserved it.

use replicator::admin::{GuestStateReport, Problem};

#[derive(Debug, Default)]
pub(crate) struct SnapshotBoard {
    /// `snapshot_changes` of the board when the records of this resource last changed.
    pub(crate) changed: u64,
    /// This node is taking a snapshot, as the Primary.
    pub(crate) is_taking: bool,
    /// The name of that snapshot and the guest's state, until the hosts have stored it.
    pub(crate) guest_state: Option<(String, Box<GuestStateReport>)>,
    /// The process that has reserved the resource.
    pub(crate) writer: Option<i32>,
    /// Snapshots that are filling up or unusable.
    pub(crate) at_risk: Vec<Problem>,
}

impl SnapshotBoard {
    pub(crate) fn problems(&self) -> impl Iterator<Item = &Problem> {
        self.at_risk.iter()
    }
}
