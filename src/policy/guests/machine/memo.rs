//! The state of a guest (a virtual machine) that has to survive a restart of the daemon, because the hypervisor cannot
//! supply it.
//!
//! For example, an operator shuts a guest down, and a package upgrade then restarts libvirt and the daemon. libvirt has
//! forgotten why the guest is off, so without this record the new daemon would boot it. Nor does libvirt know that
//! somebody is repairing the guest's *volume*, its replicated disk.
//!
//! The guest's state machine produces a [`Memo`], the daemon stores it, and the next daemon process passes it back. A
//! reboot of the host discards it.

use replicator::types::Instant;

/// The state of a guest that survives a restart of the daemon, but not a reboot of the host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memo {
    /// The guest was switched off on purpose, and stays off.
    pub by_hand: bool,
    /// Another client used the volume while the guest was off, for long enough to repair or restore it. Only an
    /// operator starts the guest.
    pub in_hand: bool,
    /// The guest has not run here since the other node served its volume, or the volume was created. So the way it last
    /// ended here does not keep it off.
    pub was_away: bool,
    /// The guest is being created, or was created paused and has not run yet. Nobody has paused it on purpose, so it
    /// may be resumed.
    pub is_being_created: bool,
    /// A process of the guest on this host is the target of a live migration, and the source has not confirmed that it
    /// may run. The next daemon process kills it.
    pub is_incoming: bool,
    /// twinblk has begun to migrate the guest to the other host. If the migration has paused or ended the guest here,
    /// it is not meant to stay so.
    pub departs: bool,
    /// When the guest was last asked to shut down. A shutdown soon afterwards is attributed to that request, and does
    /// not keep the guest off.
    pub asked_to_go: Option<Instant>,
    /// When the hypervisor was last told to end the guest by force. It goes on with that without the daemon.
    pub destroyed_at: Option<Instant>,
}
