//! Helps with a resource name that the daemon does not know, by looking at the configuration files. The resource's file
//! may be new, invalid or misnamed; [`explained`] then says so in the error, and otherwise lists the names that exist.
//! [`resources_with_guests`] lists the resources with their guests' names, since a user may have typed the name of a
//! guest.

use std::path::Path;

use twinblk_api::{ErrorCause, ErrorReport};
use twinblk_host::config::IGNORED_BECAUSE;

use crate::cli::guest_names::Named;
use crate::context::Context;

/// Most names that are listed. Among more, `twinadm status` is easier to read.
const NAMES_MAX: usize = 8;

/// The name of each resource in the files, even in invalid ones, with the name of its guest.
///
/// If `changes_line` returns true for that list, it is corrected from the daemon's status, since an edit of the files
/// may not be in force yet. The daemon is also asked if the list is empty and `--node` is given: the arbitrator has no
/// resource files.
pub(crate) fn resources_with_guests(
    context: &Context,
    changes_line: &dyn Fn(&[Named]) -> bool,
) -> Vec<Named> {
    let Ok(usable) = context.load_usable() else {
        return Vec::new();
    };
    let invalid = usable
        .refused
        .iter()
        .filter_map(|file| Path::new(&file.path).file_stem()?.to_str());
    let mut all = Vec::from_iter(invalid.map(|name| (name.to_owned(), None)));
    let valid = usable.checked.config.resources.into_iter();
    all.extend(valid.map(|resource| (resource.name, resource.guest.map(|guest| guest.domain))));
    if changes_line(&all) || all.is_empty() && context.node.is_some() {
        let report = super::status_if_running(context);
        for resource in report.into_iter().flat_map(|report| report.resources) {
            all.retain(|(name, _)| *name != resource.name);
            all.push((resource.name, resource.guest.map(|guest| guest.domain)));
        }
    }
    all
}

/// Completes the daemon's report that there is no resource `name`. Other reports stay as they are.
pub(crate) fn explained(context: &Context, name: &str, report: ErrorReport) -> ErrorReport {
    if report.cause != Some(ErrorCause::NotConfigured) {
        return report;
    }
    let Ok(usable) = context.load_usable() else {
        return report;
    };
    let is_own_file = |path: &&String| {
        let file = Path::new(path).file_name().and_then(|name| name.to_str());
        let rest = file.and_then(|file| file.strip_prefix(name));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    let refused = usable.refusal_of(name).map(|file| {
        let why = format!("{} is not valid: {}", file.path, file.reason());
        (why, "correct the file, then: twinadm adjust".to_owned())
    });
    let ignored = usable.ignored.iter().find(is_own_file).map(|path| {
        let why = format!("{path} is ignored: {IGNORED_BECAUSE}");
        (
            why,
            format!("rename it to {name}.toml, then: twinadm adjust"),
        )
    });
    let config = &usable.checked.config;
    if let Some((why, next)) = refused
        .or(ignored)
        .filter(|_| config.resource(name).is_none())
    {
        let next = vec![next];
        return ErrorReport {
            why,
            next,
            ..report
        };
    }
    let resources = config.resources.iter();
    let names: Vec<&str> = resources.map(|resource| resource.name.as_str()).collect();
    completed(name, &names, context.node.as_deref(), report)
}

/// Rewrites the reason and the advice of `report`: the daemon has not read the resource's file yet, or the user should
/// pick one of `names`, the resources in this host's files. `node` is the node named by `--node`, if any.
fn completed(name: &str, names: &[&str], node: Option<&str>, report: ErrorReport) -> ErrorReport {
    let (why, next) = if names.contains(&name) {
        match node {
            None => (
                "the daemon has not read its file yet".to_owned(),
                "twinadm adjust, then run the command again".to_owned(),
            ),
            // Only this host's files can be read, so it is not known whether `node` has the file.
            Some(node) => (
                format!("{node} does not have its file, or has not read it yet"),
                format!(
                    "copy the file to {node}, then: twinadm adjust --node {node}, then run the command again"
                ),
            ),
        }
    } else if names.is_empty() || names.len() > NAMES_MAX {
        return report;
    } else {
        (
            format!("the configuration has {}", names.join(", ")),
            format!("name one of these, or create it: twinadm create {name} --size SIZE"),
        )
    };
    ErrorReport {
        why,
        next: vec![next],
        ..report
    }
}

#[cfg(test)]
mod tests {
    use twinblk_api::{Code, ErrorCause};

    use super::*;

    fn told(name: &str, names: &[&str], node: Option<&str>) -> ErrorReport {
        let what = format!("there is no resource {name}");
        let report = Code::NoSuchResource
            .error(what, "it is not configured")
            .caused_by(ErrorCause::NotConfigured);
        completed(name, names, node, report)
    }

    /// Story: somebody writes the file of a new resource, and asks for its status at once.
    #[test]
    fn a_resource_whose_file_is_new_needs_adjust() {
        let report = told("vm-db", &["vm-db", "vm-web"], None);
        assert_eq!(report.why, "the daemon has not read its file yet");
        assert!(report.next[0].starts_with("twinadm adjust, "), "{report:?}");
        let report = told("vm-db", &["vm-db"], Some("kvm-b"));
        assert!(report.why.starts_with("kvm-b "), "{report:?}");
        assert!(report.next[0].contains("--node kvm-b"), "{report:?}");
    }

    #[test]
    fn a_mistyped_name_is_answered_with_those_that_exist() {
        let report = told("vm-wbe", &["vm-db", "vm-web"], None);
        assert_eq!(report.why, "the configuration has vm-db, vm-web");
        let many = ["vm"; NAMES_MAX + 1];
        assert_eq!(told("vm-wbe", &many, None).why, "it is not configured");
        assert_eq!(told("vm-wbe", &[], None).why, "it is not configured");
    }
}
