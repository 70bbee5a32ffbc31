//! Finds the [`Conflict`]s of a guest whose replicated disks use vhost-user instead of NBD: settings and circumstances
//! under which it would hang, fail to start, or have no backup.
//!
//! The checks run on the guest's present state, because no single command sees every combination. For example, a guest
//! whose replica is a file on ext4 is switched to vhost-user with `virsh edit`, and backups are scheduled a month
//! later. ext4 has no snapshots, and QEMU cannot copy a disk whose requests bypass it, so the first backup would fail.

use crate::guests::condition::Condition;
use crate::guests::definition::VhostUse;

/// The first QEMU that handles the end of a vhost-user connection while the device is stopped. An older one takes the
/// next connection for the old one, so it never shares its memory there, and it ignores every later end.
pub const QEMU_RECONNECTS_SINCE: (u32, u32) = (9, 1);

/// The facts about the host that matter to a guest with vhost-user disks.
#[derive(Clone, Debug, Default)]
pub struct Surroundings {
    /// The path of a vhost-user socket in the guest's definition that only its owner may open.
    pub private_socket: Option<String>,
    /// The peer runs twinblk 0.5.0, which has no socket for write-through disks.
    pub has_older_peer: bool,
    /// A disk of this host's replica cannot have snapshots.
    pub lacks_snapshots: bool,
    /// The older of the installed QEMU and that of the running guest, as major and minor version. `None` until libvirt
    /// has reported a version.
    pub qemu: Option<(u32, u32)>,
}

/// The QEMU version that was installed when a guest's process was first seen. A package upgrade does not change a
/// running process.
#[derive(Debug, Default)]
pub struct GuestQemu {
    pid: Option<i32>,
    version: (u32, u32),
}

impl GuestQemu {
    /// The older of the `installed` release and that of the guest's process, if it has one here.
    pub fn oldest(&mut self, pid: Option<i32>, installed: (u32, u32)) -> (u32, u32) {
        if pid.is_none() || pid != self.pid {
            (self.pid, self.version) = (pid, installed);
        }
        self.version.min(installed)
    }
}

/// One thing that cannot work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// A disk is not set to reconnect, so the guest's I/O would hang after a restart of the daemon.
    NoReconnect,
    /// The guest's memory is not shared, or is backed by a file on a disk. The daemon has to map it for vhost-user, and
    /// may refuse to.
    Memory,
    /// Only a QEMU that runs as the owner of this socket can open it.
    PrivateSocket(String),
    /// A vhost-user disk selects its cache mode by the socket that it connects to. The peer is too old to offer the
    /// write-through socket, so the guest could not fail over.
    OlderPeer,
    /// Neither a snapshot nor QEMU can hold the disks still for a backup.
    NoLiveBackup,
    /// This QEMU is older than [`QEMU_RECONNECTS_SINCE`].
    OldQemu((u32, u32)),
}

/// The conflicts of a guest. `defined` describes the vhost-user disks of its persistent definition, and `live` those of
/// its process, if it runs on this host.
pub fn conflicts(
    defined: &VhostUse,
    live: Option<&VhostUse>,
    around: &Surroundings,
) -> Vec<Conflict> {
    let either = |holds: fn(&VhostUse) -> bool| holds(defined) || live.is_some_and(holds);
    let old_qemu = around
        .qemu
        .filter(|version| *version < QEMU_RECONNECTS_SINCE);
    let all = [
        either(VhostUse::lacks_reconnect).then_some(Conflict::NoReconnect),
        either(|used| used.lacks_memory).then_some(Conflict::Memory),
        (either(VhostUse::writes_through) && around.has_older_peer).then_some(Conflict::OlderPeer),
        around.private_socket.clone().map(Conflict::PrivateSocket),
        (either(VhostUse::is_used) && around.lacks_snapshots).then_some(Conflict::NoLiveBackup),
        (old_qemu.filter(|_| either(VhostUse::is_used))).map(Conflict::OldQemu),
    ];
    all.into_iter().flatten().collect()
}

/// Whether QEMU has stopped the vhost-user devices of a guest in this condition, which may run again.
pub fn has_stopped_devices(condition: Condition) -> bool {
    matches!(
        condition,
        Condition::Paused | Condition::IoError | Condition::Suspended
    )
}

#[cfg(test)]
mod tests {
    use super::Conflict::*;
    use super::*;

    const FIT: &str = "<memoryBacking><source type='memfd'/><access mode='shared'/></memoryBacking>\
        <disk><source type='unix' path='/run/vhost/db.sock'><reconnect enabled='yes'/></source></disk>";

    #[test]
    fn a_conflict_stands_while_the_definition_or_the_running_guest_has_it() {
        let with = |from, to| VhostUse::of(&FIT.replace(from, to));
        let (fit, foreign) = (VhostUse::of(FIT), with("yes", "no").on("web"));
        let plain = Surroundings::default();
        let worst = Surroundings {
            lacks_snapshots: true,
            ..Surroundings::default()
        };
        let mixed = Surroundings {
            has_older_peer: true,
            ..Surroundings::default()
        };
        let through = with("db.sock", "db.sock+sync.sock");
        for (defined, live, around, expected) in [
            (&fit, None, &plain, &[][..]),
            (&foreign, None, &worst, &[]),
            (&fit, None, &mixed, &[]),
            (&through, None, &plain, &[]),
            (&through, None, &mixed, &[OlderPeer]),
            (&fit, None, &worst, &[NoLiveBackup]),
            (&foreign, Some(&fit), &worst, &[NoLiveBackup]),
            (&with("memfd", "file"), None, &plain, &[Memory]),
            (&fit, Some(&with("yes", "no")), &plain, &[NoReconnect]),
        ] {
            assert_eq!(conflicts(defined, live, around), expected, "{defined:?}");
        }
    }

    #[test]
    fn a_qemu_before_9_1_is_a_conflict_only_for_a_guest_with_vhost_user() {
        let (fit, foreign) = (VhostUse::of(FIT), VhostUse::of(FIT).on("web"));
        for (defined, live, qemu, expected) in [
            (&fit, None, Some((7, 2)), &[OldQemu((7, 2))][..]),
            (&foreign, Some(&fit), Some((9, 0)), &[OldQemu((9, 0))]),
            (&foreign, None, Some((7, 2)), &[]),
            (&fit, None, Some((9, 1)), &[]),
            (&fit, None, Some((10, 0)), &[]),
            (&fit, None, None, &[]),
        ] {
            let around = Surroundings {
                qemu,
                ..Surroundings::default()
            };
            assert_eq!(conflicts(defined, live, &around), expected, "{qemu:?}");
        }
    }

    #[test]
    fn a_newer_qemu_counts_only_from_the_guests_next_process_on() {
        let (old, new, mut qemu) = ((7, 2), (10, 0), GuestQemu::default());
        for (pid, installed, oldest) in [
            (None, old, old),
            (Some(5), old, old),
            (Some(5), new, old),
            (Some(6), new, new),
            (Some(6), old, old),
            (None, new, new),
        ] {
            assert_eq!(qemu.oldest(pid, installed), oldest, "{pid:?}");
        }
    }
}
