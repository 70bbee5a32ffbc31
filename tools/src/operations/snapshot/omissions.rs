//! The writable disks of a guest that a snapshot or backup of its resource leaves out.

use replicator::admin::text::quoted;
use replicator::admin::{Code, ErrorReport, GuestStateReport, Status};
use twinblk_control::guests::definition::{Inventory, Source, WritableDisk};

use crate::client::orders;
use crate::compat;
use crate::context::Context;

/// A sentence for each such disk of the resource in `status`. `state` is that of the snapshot, if it has one.
pub(crate) fn omissions(
    context: &Context,
    status: &Status,
    state: Option<&GuestStateReport>,
) -> Vec<String> {
    let resource = &status.resources[0];
    let Some(guest) = resource.guest.as_ref().filter(|it| !it.service) else {
        return Vec::new();
    };
    let name = resource.name.as_str();
    let disks = state.map_or_else(Vec::new, |it| disks_outside(&it.definition, name));
    // Only the Primary knows of a disk that is attached until the guest stops.
    let primary = Context {
        node: resource.view_primary.clone(),
        ..context.clone()
    };
    let problems = orders::snapshot(&primary, Some(name))
        .map_or_else(|_| status.problems(), |it| it.problems());
    let reported = problems
        .into_iter()
        .filter(|it| it.is(Code::DiskNotReplicated));
    let is_named = |what: &str| {
        disks
            .iter()
            .any(|disk| compat::names_disk(what, &disk.target))
    };
    let further = reported.map(|it| it.what).filter(|what| !is_named(what));
    let describe = |disk: &WritableDisk| {
        let place = match &disk.source {
            Some(Source::Path(path)) => format!(" ({path})"),
            Some(Source::Volume { pool, volume }) => format!(" ({pool}/{volume})"),
            _ => String::new(),
        };
        format!(
            "the disk {}{place} of {} is not a volume of {name}",
            disk.target, guest.domain
        )
    };
    disks.iter().map(describe).chain(further).collect()
}

/// Warns that `subject` has these omissions, if any. `--quiet` does not hide that.
pub(crate) fn warn_of_omissions(
    context: &Context,
    status: &Status,
    subject: &str,
    omissions: &[String],
) {
    let resource = &status.resources[0];
    let Some(guest) = resource.guest.as_ref().filter(|_| !omissions.is_empty()) else {
        return;
    };
    let primary = resource.view_primary.as_ref().unwrap_or(&status.node);
    let what = format!("{subject} leaves out data of {}", guest.domain);
    let next = format!(
        "on {primary}: twinadm guest protect {}",
        quoted(&guest.domain)
    );
    context.tell_warning(
        &ErrorReport::new(Code::DiskNotReplicated, what, omissions.join("; ")).next(next),
    );
}

fn disks_outside(definition: &str, resource: &str) -> Vec<WritableDisk> {
    let mut disks = Inventory::of(definition).unwrap_or_default().disks;
    disks.retain(|disk| match &disk.source {
        // The socket of a resource exports volume 0 under the empty name, too.
        Some(Source::Export {
            name,
            socket: Some(socket),
        }) if name.is_empty() => !socket.ends_with(&format!("/{resource}.sock")),
        Some(Source::Export { name, .. }) => name.split('/').next() != Some(resource),
        _ => true,
    });
    disks
}
