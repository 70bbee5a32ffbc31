//! Whether a guest may start from this node's copy of its volume.
//!
//! After an external snapshot, a guest writes to a file on its host, and the volume is older than that file, or half
//! merged with it. The other node notes that while it can still ask, and does not start the guest.
//!
//! Invariant: a note ends only when the guest runs, on the other host from the volume, or here because an
//! administrator started it. Any other news may be wrong: while a host shuts down, a guest that is off there may seem
//! to be in order.

use replicator::types::GuestPhase;

/// What the node that serves a resource reports of its guest.
#[derive(Clone, Copy, Debug)]
pub struct GuestReport {
    /// What the guest does there.
    pub phase: GuestPhase,
    /// `Some(false)` also while the hypervisor does not answer there, so that the guest's disk is not known.
    pub can_start: Option<bool>,
}

/// Where the newest data of a guest are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewestData {
    /// In the volume.
    Mirrored,
    /// Only on the host that reports.
    OnPeer,
}

/// What the note about the guest becomes; `None`: it stays as it is.
#[must_use]
pub fn locate(report: GuestReport) -> Option<NewestData> {
    let is_on_volume = matches!(report.phase, GuestPhase::Running | GuestPhase::Unguarded);
    if report.phase == GuestPhase::Unmirrored {
        Some(NewestData::OnPeer)
    } else if is_on_volume && report.can_start != Some(false) {
        Some(NewestData::Mirrored)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::GuestPhase::*;
    use super::*;

    #[test]
    fn only_a_guest_that_runs_says_where_its_newest_data_are() {
        let found = |phase, can_start| locate(GuestReport { phase, can_start });
        assert_eq!(found(Unmirrored, Some(false)), Some(NewestData::OnPeer));
        assert_eq!(found(Running, Some(true)), Some(NewestData::Mirrored));
        assert_eq!(found(Unguarded, Some(true)), Some(NewestData::Mirrored));
        // With `on-failover = "leave"`.
        assert_eq!(found(Running, None), Some(NewestData::Mirrored));
        // libvirt does not answer, and the daemon there has just started.
        assert_eq!(found(Running, Some(false)), None);
        // The host shuts down: libvirt had stopped before it was asked about the disk of the guest, which is off.
        for phase in [Off, Blocked, Paused, Unknown, Frozen] {
            assert_eq!(found(phase, Some(true)), None, "{phase:?}");
        }
    }
}
