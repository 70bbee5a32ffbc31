//! Gives the NBD connections of QEMU's mirror jobs a reconnect delay, just before `guest protect` switches the guest to
//! them (the pivot).
//!
//! With the delay, QEMU holds requests back while the daemon restarts, instead of failing them. It is set this late
//! because a mirror with a delay would stall the guest's writes if the daemon died during the copy, although the guest
//! does not depend on the daemon yet.

use twinblk_host::disk_error_policy::behaviour;
use twinblk_host::libvirt;
use twinblk_host::qemu_disks::delay;
use twinblk_policy::guests::definition::connections;
use twinblk_policy::guests::risk::OnDisconnect;

use super::domain::Domain;

/// Sets the delay on each mirror into `resource` whose I/O errors would reach the guest. A failure does not abort the
/// copy: the daemon tries again after the switch, and reports the guest if that fails, too.
pub(super) fn extend_for_pivot(guest: &libvirt::Domain, domain: &Domain, resource: &str) {
    for connection in connections(&domain.live_definition).unwrap_or_default() {
        // `OnDisconnect` says what the guest sees when the connection ends, ordered from worst to best. With anything
        // below `Pauses` it gets I/O errors, or its settings are unknown.
        let fails =
            behaviour(&connection, resource).is_some_and(|disk| disk < OnDisconnect::Pauses);
        if connection.is_mirror && fails {
            delay::extend(guest, &domain.processes(), &connection).ok();
        }
    }
}
