//! The problems of a node that has lost records, because a file of its state directory was unreadable.

use std::io;
use std::path::Path;

use twinblk_api::text::quoted;
use twinblk_api::{Code, Problem};

/// A file that is still in its place.
pub(crate) fn unreadable(node: &str, file: &Path, error: &io::Error) -> Problem {
    let what = format!("{node} cannot read {}: {error}", file.display());
    of_file(node, file, what)
}

/// A file that the daemon has given up, and kept as `file`.
pub(crate) fn set_aside(node: &str, file: &Path) -> Problem {
    let kept = file.display();
    let what = format!("{node} could not read a state file, and has kept it as {kept}");
    of_file(node, file, what)
}

fn of_file(node: &str, file: &Path, what: String) -> Problem {
    let file = file.to_string_lossy();
    Problem::new(Code::StateUnreadable, what)
        .why("its records are unknown; /usr/share/doc/twinblk/troubleshooting.md says what depends on them")
        .steps([format!("check the disk of that file; then, on {node}: rm {}", quoted(&file))])
}

/// A resource whose replicas may differ, since `node` has lost its record of `subject`.
pub(crate) fn needs_verify(node: &str, resource: &str, subject: &str) -> Problem {
    let what = format!("{resource}: {node} has lost its record of {subject}");
    Problem::new(Code::StateUnreadable, what)
        .about(resource)
        .why("the replicas may differ although both are UpToDate")
        .steps([format!("twinadm verify {resource}")])
}

/// A workload that stays off, since `node` has lost its record of stops.
pub(crate) fn needs_intent(node: &str, resource: &str) -> Problem {
    let what = format!("{resource}: {node} has lost its record of stopped guests and services");
    Problem::new(Code::StateUnreadable, what)
        .about(resource)
        .why("it does not start this one until the peer has restored that record")
        .steps([
            format!("if it is meant to run: twinadm start {resource}"),
            format!("if it is meant to be off: twinadm stop {resource}"),
        ])
}
