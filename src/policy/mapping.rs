//! Decides how to keep a *mapped* volume's block device (a kernel NBD device on this host) in step with the volume.
//!
//! For example, when the daemon restarts, the device loses its socket, but a filesystem may still be mounted on it. If
//! the device still has its *claim*, the exclusive right to write to the volume, it is reconnected. If not, another
//! writer may have changed the data under its page cache, so it must fail for good. [`ownership`](super::ownership)
//! decides whether a claim survives.

/// What this node knows of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Volume {
    /// Its resource is coming up, or the daemon is about to restart.
    Unknown,
    /// Its resource is down, or no device has a claim on it: somebody else may have written to it.
    Unclaimed,
    /// A device has a claim on it.
    Claimed {
        /// Whether the device has a connection to the daemon.
        is_connected: bool,
        /// Whether this node answers its requests.
        service: Service,
        /// Size of the volume in bytes.
        size: u64,
    },
}

/// Whether this node answers requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// Another node is Primary, or none.
    NotPrimary,
    /// Requests wait, for a quorum or for an operator.
    Suspended,
    /// Requests are answered.
    Serving,
}

/// What is to be done for a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Give up the claim, and make the device fail for good.
    Revoke,
    /// Give the device a new connection.
    Reconnect,
    /// Enlarge the device to the size of the volume.
    Grow,
}

/// The step that is due, if any. `device` is the size in bytes of the volume's live device, if it has one.
pub fn next_step(device: Option<u64>, volume: Volume) -> Option<Step> {
    match (device, volume) {
        (_, Volume::Unknown) | (None, Volume::Unclaimed) => None,
        (Some(_), Volume::Unclaimed) | (None, Volume::Claimed { .. }) => Some(Step::Revoke),
        (
            Some(device_size),
            Volume::Claimed {
                is_connected,
                service,
                size,
            },
        ) => match (is_connected, service) {
            (false, Service::Suspended | Service::Serving) => Some(Step::Reconnect),
            // To resize, the kernel waits for the requests in flight, and accepts no new socket meanwhile. So a resize
            // needs a volume that answers.
            (true, Service::Serving) if size > device_size => Some(Step::Grow),
            _ => None,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claimed(is_connected: bool, service: Service) -> Volume {
        Volume::Claimed {
            is_connected,
            service,
            size: 8192,
        }
    }

    #[test]
    fn a_device_waits_through_a_restart_and_fails_without_its_claim() {
        let step = |volume| next_step(Some(8192), volume);
        assert_eq!(step(Volume::Unknown), None);
        assert_eq!(step(claimed(false, Service::NotPrimary)), None);
        assert_eq!(
            step(claimed(false, Service::Serving)),
            Some(Step::Reconnect)
        );
        assert_eq!(step(claimed(true, Service::Serving)), None);
        assert_eq!(step(Volume::Unclaimed), Some(Step::Revoke));
    }

    #[test]
    fn a_claim_ends_with_its_device() {
        let orphan = claimed(false, Service::NotPrimary);
        assert_eq!(next_step(None, orphan), Some(Step::Revoke));
        assert_eq!(next_step(None, Volume::Unclaimed), None);
    }

    #[test]
    fn a_device_grows_only_while_its_requests_are_answered() {
        let step = |volume| next_step(Some(4096), volume);
        assert_eq!(step(claimed(true, Service::Serving)), Some(Step::Grow));
        assert_eq!(step(claimed(true, Service::Suspended)), None);
        assert_eq!(
            step(claimed(false, Service::Serving)),
            Some(Step::Reconnect)
        );
    }
}
