//! How orders of operators end.

use core::time::Duration;

use replicator::types::ViewNumber;

use super::output::Blocker;

/// An order was carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Done {
    /// Nothing had to be done.
    pub already: bool,
    /// The newest committed view known at that time; 0 if the resource was never founded.
    pub view: ViewNumber,
}

/// Why an order was not carried out. Nothing stays half done: what it had begun was undone.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OrderRefusal {
    /// The resource is not configured on this node.
    UnknownResource,
    /// Another order for the resource is being carried out.
    Busy,
    /// A later order for the resource replaced it.
    Superseded,
    /// The order cannot be carried out now: either waiting does not help, or it did not within the time given.
    Blocked {
        /// What stands in the way; never empty.
        blockers: Vec<Blocker>,
        /// How long the order waited; zero if it was refused at once.
        waited: Duration,
    },
}
