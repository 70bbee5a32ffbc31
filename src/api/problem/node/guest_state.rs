//! Finds the problems with a guest's state outside its volumes: its libvirt definition, UEFI variables and TPM state.
//!
//! The Primary copies these files to its peer, which needs them after a failover. `status` reports when that copy is
//! overdue, and when it has overwritten a definition that somebody edited on the Secondary.

use crate::problem::advice::advice;
use crate::text::quoted;
use crate::{Code, Problem, ResourceStatus};

pub(crate) fn of(node: &str, resource: &ResourceStatus) -> Vec<Problem> {
    let guest = resource.guest.as_ref();
    let Some((domain, copy)) =
        guest.and_then(|guest| Some((&guest.domain, guest.state_copy.as_ref()?)))
    else {
        return Vec::new();
    };
    let stale = copy.overdue.then(|| {
        let cause = copy.why.as_deref().unwrap_or("the transfer has not ended");
        let what = format!(
            "the definition, UEFI variables and TPM state of {domain} are not replicated: {cause}"
        );
        Problem::new(Code::GuestStateStale, what)
            .why("a failover would use older ones, and a move is refused")
    });
    let replaced = copy.replaced.iter().map(|directory| {
        let what = format!(
            "the definition of {domain} was changed on {node}, and the Primary's has replaced it"
        );
        let directory = quoted(directory);
        Problem::new(Code::DefinitionReplaced, what).steps([
            advice!("repeat the change on the Primary; the old one is in {directory} on {node}"),
            advice!("remove that directory to end this note"),
        ])
    });
    let all = stale.into_iter().chain(replaced);
    all.map(|problem| problem.about(&resource.name)).collect()
}
