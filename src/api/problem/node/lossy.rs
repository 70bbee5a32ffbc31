//! Explains `lossy:yes`, once for all resources of one Primary.

use crate::problem::advice::advice;
use crate::{Code, Problem, ResourceStatus};

/// Most names of resources in one sentence.
const NAMES_MAX: usize = 5;

pub(crate) fn of(resources: &[ResourceStatus]) -> Vec<Problem> {
    let marked = resources.iter().filter(|it| it.up && it.lossy && !it.held);
    let marked: Vec<_> = marked
        .filter_map(|it| Some((it.view_primary.as_deref()?, it.name.as_str())))
        .collect();
    let mut primaries: Vec<_> = marked.iter().map(|(primary, _)| *primary).collect();
    primaries.sort_unstable();
    primaries.dedup();
    let explain = |primary: &str| {
        let served = marked.iter().filter(|(node, _)| *node == primary);
        let names: Vec<_> = served.map(|(_, name)| *name).collect();
        let mut list = names[..names.len().min(NAMES_MAX)].join(", ");
        let mut selector = names.join(" ");
        if names.len() > NAMES_MAX {
            selector = "all".to_owned();
            list += &format!(" and {} more", names.len() - NAMES_MAX);
        }
        let what = format!(
            "lossy:yes: the last writes to {list} before {primary} began to serve may have been lost"
        );
        Problem::new(Code::Lossy, what)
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
    primaries.into_iter().map(explain).collect()
}
