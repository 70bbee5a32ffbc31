//! Handles a managed guest that was renamed with `virsh domrename`, until `twinadm guest protect` records the new name.
//!
//! twinblk finds and fences a guest's process by the name in the resource's `[guest]` table of the configuration. So
//! the guest must never start under another name. An administrator who asks for a start is told what to do. A failover
//! has nobody to ask, and renames the domain back to the name in the table.

use twinblk_api::ErrorReport;
use twinblk_api::text::quoted;

use super::libvirt_hook::{disk_sockets, has_volume, libvirt_domain, start_refused};
use super::state::{GuestState, Transfer};
use crate::state::daemon::Daemon;
use crate::state::history::History;
use crate::workloads::hypervisor::guest_state::{InstallLock, StateError};
use twinblk_host::config::ResourceConfig;

/// A guest that has another name in this host's libvirt than in its table.
pub(crate) struct Renamed<'a> {
    old: &'a str,
    pub(super) new: String,
    /// Another domain has been defined under the table's name since.
    is_old_taken: bool,
}

impl<'a> Renamed<'a> {
    /// Finds the renamed guest of `resource` in libvirt's files, without calling libvirt. A new domain with the old
    /// name and the same volumes is not a rename: `guest state` handles that.
    pub(crate) fn find(daemon: &Daemon, resource: &'a ResourceConfig) -> Option<Self> {
        let old = libvirt_domain(resource)?;
        let stored = |name: &str| GuestState::new(daemon, &resource.name, name).stored_definition();
        let state = GuestState::new(daemon, &resource.name, old);
        // Finds the domain that uses the resource's socket in place of the configured one. If twinblk has recorded the
        // guest's UUID, that domain must have it.
        let new = state.naming().other_name()?;
        let sockets = disk_sockets(&stored(&new)?);
        has_volume(daemon.config(), daemon.run_dir(), resource, &sockets).then_some(Self {
            old,
            new,
            is_old_taken: stored(old).is_some(),
        })
    }

    /// The command that makes table and libvirt agree again.
    pub(super) fn remedy(&self, node: &str, is_primary: bool) -> String {
        let (old, new) = (quoted(self.old), quoted(&self.new));
        match (is_primary, self.is_old_taken) {
            (true, _) => {
                format!("to rename it on both hosts, on {node}: twinadm guest protect {new}")
            }
            (false, false) => format!("while it is off, on {node}: virsh domrename {new} {old}"),
            (false, true) => format!(
                "another domain has its name; while that is off, on {node}: virsh domrename {old} {}",
                quoted(&format!("{}-other", self.old))
            ),
        }
    }

    pub(crate) fn start_refusal(&self, node: &str, is_primary: bool) -> ErrorReport {
        let why = format!(
            "it was renamed, and would not be fenced while its guest table says {}",
            self.old
        );
        start_refused(&self.new, why).next(self.remedy(node, is_primary))
    }
}

/// Renames the domain with this UUID to the name in the guest's table, provided that it uses the resource's volume. No
/// domain may have that name on this host. Returns whether a domain was renamed.
pub(super) fn take_name(
    guest: &Transfer<'_>,
    history: &History,
    lock: &InstallLock,
    uuid: &str,
) -> Result<bool, StateError> {
    let old = guest
        .local()
        .naming()
        .rename(lock, uuid, |xml| guest.check_disk(xml).is_ok())?;
    if let Some(old) = &old {
        let (name, node) = (guest.domain, guest.daemon.name());
        guest.note(
            history,
            format!("{old} is renamed to {name} on {node}, as its guest table says"),
        );
    }
    Ok(old.is_some())
}

/// Like [`take_name`], with the UUID that this host has recorded for the guest. It is called before the daemon starts a
/// guest whose domain is missing, as in a failover.
pub(super) fn take_recorded_name(
    guest: &Transfer<'_>,
    history: &History,
) -> Result<bool, StateError> {
    let local = guest.local();
    local.naming().recorded().map_or(Ok(false), |recorded| {
        take_name(guest, history, &local.lock()?, &recorded.uuid)
    })
}
