//! Explains the flag `lossy:yes` of `status`: the resource is served although acknowledged writes may be missing, for
//! example after a takeover under protocol A. The flag stays until an operator clears it.
//!
//! One event usually flags many resources, so there is one problem for each Primary, which lists them. Resources that
//! an operator has stopped (`held`) are left out.

use crate::problem::advice::advice;
use crate::text::brief_list;
use crate::{Code, Problem, ResourceStatus};
use std::collections::BTreeMap;

/// Most names of resources in one command.
const NAMES_MAX: usize = 5;

pub(crate) fn of(resources: &[ResourceStatus]) -> Vec<Problem> {
    let mut by_primary = BTreeMap::<&str, Vec<&str>>::new();
    for resource in resources {
        if resource.up
            && resource.lossy
            && !resource.held
            && let Some(primary) = &resource.view_primary
        {
            by_primary.entry(primary).or_default().push(&resource.name);
        }
    }
    let explain = |(primary, names): (&str, Vec<&str>)| {
        let list = brief_list(&names);
        let selector = match names.len() > NAMES_MAX {
            true => "all".to_owned(),
            false => names.join(" "),
        };
        let what = format!(
            "lossy:yes: the last writes to {list} before {primary} began to serve may have been lost"
        );
        let mut problem = Problem::new(Code::Lossy, what);
        problem
            .resources
            .extend(names.iter().copied().map(str::to_owned));
        problem
            .why(
                "a power cut of both hosts loses only writes that guests had not flushed, as on any disk; a takeover \
                 under protocol A, a failed flush or a forced promotion can lose more. Later writes are not affected, \
                 but there is no automatic failback until the mark is cleared",
            )
            .steps([advice!(
                "once all clients from before have been restarted and their data is fine, clear the mark (guests keep \
                 running): " ["twinadm primary {selector} --accept-loss"]
            )])
    };
    by_primary.into_iter().map(explain).collect()
}
