//! Lookups and refusals that many commands share.

use replicator::admin::{ErrorId, ErrorReport};

pub(crate) fn no_such_resource(name: &str) -> ErrorReport {
    let what = format!("there is no resource {name}");
    let next = "if it was added to the files after the daemon started: twinadm adjust";
    ErrorReport::new(ErrorId::NoSuchResource, what, "it is not configured").next(next)
}
