//! Gives the copies of a running guest's disks a reconnect delay, just before the guest is switched to them.
//!
//! Earlier, the guest's writes would wait for a daemon that has died during the copy, although they do not need it yet.

use twinblk_host::disk_error_policy::behaviour;
use twinblk_host::libvirt;
use twinblk_host::qemu_disks::delay;
use twinblk_policy::guests::definition::connections;
use twinblk_policy::guests::risk::OnDisconnect;

use super::domain::Domain;

/// Covers the mirrors into `resource` whose errors would reach the guest. A failure is no reason to give the copy up:
/// the daemon tries again after the switch, and reports the guest if that fails, too.
pub(super) fn extend_for_pivot(guest: &libvirt::Domain, domain: &Domain, resource: &str) {
    for connection in connections(&domain.live_definition).unwrap_or_default() {
        let fails =
            behaviour(&connection, resource).is_some_and(|disk| disk < OnDisconnect::Pauses);
        if connection.is_mirror && fails {
            delay::extend(guest, &domain.processes(), &connection).ok();
        }
    }
}
