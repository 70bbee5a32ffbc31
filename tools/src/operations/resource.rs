//! What most operations need of the one resource that they work on: its status, and a wait for its state.

use replicator::admin::{ErrorReport, ResourceStatus, Verb};
use replicator::types::Role;

use crate::cli::Selected;
use crate::cli::selector::Selector;
use crate::client::orders::{give_one, snapshot};
use crate::client::wait::{Goal, wait};
use crate::context::{Context, Failure};

/// Its status on the node of `context`.
pub(super) fn status_of(context: &Context, name: &str) -> Result<ResourceStatus, ErrorReport> {
    Ok(snapshot(context, Some(name))?.resources.remove(0))
}

pub(super) fn is_primary(status: &ResourceStatus) -> bool {
    status.role == Some(Role::Primary)
}

pub(super) fn await_goal(context: &Context, selector: Selector, goal: Goal) -> Result<(), Failure> {
    wait(context, &Selected { selector }, goal).map(drop)
}

/// Makes the node of `context` Primary, without force.
pub(super) fn promote(context: &Context, name: &str) -> Result<(), Failure> {
    let primary = Verb::Primary {
        resource: name.to_owned(),
        force: false,
        yes_lose: None,
    };
    give_one(context, name, primary).map(drop)
}
