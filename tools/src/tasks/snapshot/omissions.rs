//! Finds out whether a snapshot or backup of a resource has all data of its guest, and warns if it does not.
//!
//! A snapshot covers only the resource's volumes. The guest may have further disks, such as a local image that was
//! attached after `guest protect`, and a rollback or restore would silently lack those.

use twinblk_api::text::quoted;
use twinblk_api::{Code, ContentQuery, ErrorReport, OmittedStorage, Status};
use twinblk_host::rpc;

use super::guest::domain;
use crate::client;
use crate::context::Context;

/// Whether a resource has all data of its guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Coverage {
    Complete,
    /// A sentence for each disk that it lacks.
    Partial(Vec<String>),
    /// The guest's host has not answered, for this reason.
    Unknown(String),
}

impl Coverage {
    /// Asks the libvirt of the Primary now, about the resource in `status`.
    pub(crate) fn ask(context: &Context, status: &Status) -> Self {
        let resource = &status.resources[0];
        let Some(domain) = domain(context, resource) else {
            return Self::Complete;
        };
        let primary = resource.view_primary.as_deref();
        let name = &resource.name;
        let request = rpc::content(name, ContentQuery::Omissions);
        let omissions = match client::send(context, primary, request) {
            Err(error) if error.is_unsupported() => return Self::ask_older(context, primary, name),
            answer => answer.map(|report| report.omissions),
        };
        Self::of(omissions.map_err(Into::into), domain, name)
    }

    /// A daemon of version 0.5.0 reports such disks only among the problems that it finds when it assesses the guest.
    fn ask_older(context: &Context, primary: Option<&str>, resource: &str) -> Self {
        let report = match client::send(context, primary, rpc::assess(resource)) {
            Ok(report) => report,
            Err(error) => return Self::Unknown(error.to_string()),
        };
        let problems = report.obstacles.into_iter().chain(report.warnings);
        let disks = problems.filter(|problem| problem.is(Code::DiskNotReplicated));
        match Vec::from_iter(disks.map(|problem| problem.what)) {
            omissions if omissions.is_empty() => Self::Complete,
            omissions => Self::Partial(omissions),
        }
    }

    fn of(answer: Result<Vec<OmittedStorage>, ErrorReport>, domain: &str, resource: &str) -> Self {
        let describe = |OmittedStorage { target, place }| {
            let place = place.map(|place| format!(" ({place})")).unwrap_or_default();
            format!("the disk {target}{place} of {domain} is not a volume of {resource}")
        };
        match answer {
            Ok(omitted) if omitted.is_empty() => Self::Complete,
            Ok(omitted) => Self::Partial(omitted.into_iter().map(describe).collect()),
            Err(report) => Self::Unknown(report.summary()),
        }
    }

    /// Warns, even with `--quiet`, unless the coverage is complete. `subject` names the snapshot or backup.
    pub(crate) fn warn(&self, context: &Context, status: &Status, subject: &str) {
        let resource = &status.resources[0];
        let Some(domain) = resource.guest.as_ref().map(|guest| &guest.domain) else {
            return;
        };
        let primary = resource.view_primary.as_ref().unwrap_or(&status.node);
        let (what, why, next) = match self {
            Self::Complete => return,
            Self::Partial(omissions) => (
                format!("{subject} leaves out data of {domain}"),
                omissions.join("; "),
                format!("on {primary}: twinadm guest protect {}", quoted(domain)),
            ),
            Self::Unknown(why) => (
                format!("it is not known whether {subject} has all disks of {domain}"),
                why.clone(),
                format!(
                    "to see its disks, on {primary}: virsh domblklist {}",
                    quoted(domain)
                ),
            ),
        };
        context.tell_warning(&Code::DiskNotReplicated.error(what, why).next(next));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_answer_is_neither_complete_nor_partial() {
        let of = |answer| Coverage::of(answer, "web", "vm-web");
        assert_eq!(of(Ok(Vec::new())), Coverage::Complete);
        let disk = OmittedStorage {
            target: "vdb".to_owned(),
            place: Some("/b.raw".to_owned()),
        };
        let sentence = "the disk vdb (/b.raw) of web is not a volume of vm-web";
        assert_eq!(
            of(Ok(vec![disk])),
            Coverage::Partial(vec![sentence.to_owned()])
        );
        let silence = Code::TimedOut.error("", "");
        assert!(matches!(of(Err(silence)), Coverage::Unknown(_)));
    }
}
