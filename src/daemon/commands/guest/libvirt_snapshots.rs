//! Warns of libvirt snapshots (`virsh snapshot-create`) of a managed guest. libvirt skips the disks that twinblk
//! replicates, so the guest cannot be reverted to such a snapshot. Its owner would otherwise find that out only when
//! the snapshot is needed, for example after a failed upgrade.

use twinblk_api::text::quoted;
use twinblk_api::{Code, Problem};

use super::libvirt_hook::libvirt_domain;
use super::state::GuestState;
use crate::state::daemon::Daemon;
use twinblk_host::config::ResourceConfig;
use twinblk_policy::guests::definition::omitted_volumes;

/// The problem for `status` if a libvirt snapshot of the resource's guest omits a replicated disk. It reads libvirt's
/// files, and does not call libvirt.
pub(crate) fn without_volumes(daemon: &Daemon, resource: &ResourceConfig) -> Option<Problem> {
    let (name, domain, node) = (&resource.name, libvirt_domain(resource)?, daemon.name());
    let all = GuestState::new(daemon, name, domain).stored_snapshots();
    let mut found = Vec::from_iter(all.map(|(snapshot, xml)| (snapshot, omitted_volumes(&xml))));
    found.retain(|(_, omitted)| !omitted.is_empty());
    found.sort();
    let (first, omitted) = found.first()?;
    let what = format!(
        "libvirt's snapshot {first} of {domain} on {node} holds no data of the disk {}",
        omitted.join(", ")
    );
    let take = format!("for a snapshot with the disks: twinadm snapshot create {name} NAME");
    let deletions = found.iter().map(|(snapshot, _)| {
        format!(
            "on {node}: virsh snapshot-delete --metadata {} {}",
            quoted(domain),
            quoted(snapshot)
        )
    });
    let problem = Problem::new(Code::SnapshotWithoutDisks, what).about(name);
    let problem =
        problem.why("libvirt skips replicated disks, so the guest cannot return to that snapshot");
    Some(problem.steps([take].into_iter().chain(deletions)))
}
