//! Protects an unmanaged guest from a move of its resource, which takes its disk away and leaves the guest here.
//!
//! An unmanaged guest is a libvirt domain that uses a twinblk volume, but that twinblk neither stops nor migrates,
//! because no `[guest]` table names it. It is found by the process id of the volume's client.

use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport};

use crate::commands::local::Local;
use crate::tasks::guest_pause::VolumeUse;
use crate::workloads::hypervisor::running_guest::RunningGuest;
use twinblk_policy::guests::risk::{Management, OnDisconnect};

/// Refuses to move `resource` while a domain of libvirt would stay behind and get I/O errors. A pause would not help,
/// since a guest never gets back a volume that was served elsewhere.
pub(crate) fn check_stranded_guests(
    local: Local<'_>,
    what: impl FnOnce() -> String,
) -> Result<(), ErrorReport> {
    let libvirt = local.daemon.libvirt().best_effort();
    let uses = VolumeUse::all(local.daemon).into_iter();
    let stranded = uses
        .filter(|used| used.resource.name == local.name())
        .find_map(|used| {
            let guest = RunningGuest::of(used.pid, local.resource, &libvirt)
                .filter(|guest| guest.is_of_libvirt() && guest.management != Management::Managed)?;
            // `OnDisconnect` is what a disk does when it loses its connection, from the worst to the best. Below
            // `Pauses`, the guest gets I/O errors, or the disk's settings are unknown.
            let disks = guest.disks(local.name(), used.volume_count);
            disks
                .iter()
                .any(|disk| *disk < OnDisconnect::Pauses)
                .then_some(guest)
        });
    let Some(guest) = stranded else {
        return Ok(());
    };
    let (node, domain) = (local.node_name(), quoted(&guest.name));
    let why = format!(
        "the unmanaged guest {} would stay on {node} without its disk, and get I/O errors",
        guest.name
    );
    let report = Code::GuestNotPaused
        .error(what(), why)
        .next(format!("on {node}: virsh shutdown {domain}"));
    Err(match guest.management {
        Management::Unmanaged => report.next(format!(
            "or, to let it move too, on {node}: twinadm guest protect {domain}"
        )),
        _ => report,
    })
}
