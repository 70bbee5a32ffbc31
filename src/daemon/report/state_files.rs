//! The problems that `status` shows when a file in the daemon's state directory is unreadable: one for the file itself,
//! and one for each resource that depended on its records.

use std::io;
use std::path::Path;

use twinblk_api::text::quoted;
use twinblk_api::{Code, Problem};

/// The problem for an unreadable file that the daemon has left in place.
pub(crate) fn unreadable(node: &str, file: &Path, error: &io::Error) -> Problem {
    let what = format!("{node} cannot read {}: {error}", file.display());
    of_file(node, file, what)
}

/// The problem for an unreadable file that the daemon has renamed to `file`, and no longer uses.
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

/// The problem for a resource whose replicas may differ unnoticed, since `node` has lost the record that would say so.
/// `subject` names that record in the message.
pub(crate) fn needs_verify(node: &str, resource: &str, subject: &str) -> Problem {
    let what = format!("{resource}: {node} has lost its record of {subject}");
    Problem::new(Code::StateUnreadable, what)
        .about(resource)
        .why("the replicas may differ although both are UpToDate")
        .steps([format!("twinadm verify {resource}")])
}

/// The problem for a guest or service that stays off, since `node` no longer knows whether an operator has stopped it.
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
