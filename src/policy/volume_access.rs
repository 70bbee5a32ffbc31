//! Decides which processes of a host may open the volumes of a *resource* (a set of replicated disks), even to read
//! them. The daemon asks when a local client connects to the resource's socket.
//!
//! All guests of libvirt run as one user, and that user can reach every socket. So a guest that has broken into its
//! QEMU could read the disks of all others. Such a process can take any name and command line, so the caller must not
//! rely on either when it classifies a client as a [`LocalClient`] that is let in. Whether a client may also write is
//! decided by [`super::ownership`].

/// What is known about a client on this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalClient {
    /// It runs as root, or as the daemon's user.
    Privileged,
    /// The QEMU of a guest to which the administrator has given a volume of the resource.
    OwnGuest,
    /// The QEMU of any other libvirt guest, or a process that such a QEMU may have started.
    ForeignGuest,
    /// Any other process. The administrator has let its user reach the socket.
    Other,
}

/// Why a process may open no volume of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessRefusal {
    /// It belongs to a guest that was not given the resource.
    ForeignGuest,
    /// The resource belongs to a guest, and the process is not that guest.
    NotTheGuest,
}

/// Checks `client`. `has_guest` says whether the resource is some guest's alone, and is called only if that matters.
///
/// # Errors
/// If the client is refused.
pub fn check(client: LocalClient, has_guest: impl FnOnce() -> bool) -> Result<(), AccessRefusal> {
    match client {
        LocalClient::ForeignGuest => Err(AccessRefusal::ForeignGuest),
        LocalClient::Other if has_guest() => Err(AccessRefusal::NotTheGuest),
        LocalClient::Privileged | LocalClient::OwnGuest | LocalClient::Other => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_foreign_guest_opens_nothing_and_another_user_only_what_no_guest_has() {
        use LocalClient::{ForeignGuest, Other, OwnGuest, Privileged};
        let admitted = |has_guest| {
            [Privileged, OwnGuest, ForeignGuest, Other]
                .map(|client| check(client, || has_guest).is_ok())
        };
        assert_eq!(admitted(true), [true, true, false, false]);
        assert_eq!(admitted(false), [true, true, false, true]);
    }
}
