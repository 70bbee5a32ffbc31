//! Keeps a guest from starting on a replicated volume while newer data of it exist only on the other host.
//!
//! Example: an administrator takes an external libvirt snapshot on host A. The guest now writes to an overlay file on
//! A, so the volume is stale, or half merged with that file. If A fails, B must not boot the guest from the volume. So
//! B follows A's reports while A is alive, and keeps a note of where the newest data are. [`locate`] says how one
//! report changes that note.
//!
//! Invariant: the note is cleared only when the guest runs: on the other host from the volume, or here because an
//! administrator started it. Any other report may be wrong: while a host shuts down, a guest that is off there may
//! wrongly appear to be mirrored.

use replicator::types::GuestPhase;

/// What the node that serves a resource reports of its guest.
#[derive(Clone, Copy, Debug)]
pub struct GuestReport {
    /// The state of the guest on that node.
    pub phase: GuestPhase,
    /// Whether that node could start the guest. It is also `Some(false)` while its hypervisor does not answer, so that
    /// the guest's disk is unknown.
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

/// Where the newest data are according to `report`; `None` if it proves nothing, and the note stays unchanged.
pub fn locate(report: GuestReport) -> Option<NewestData> {
    // `Unguarded` also runs from the volume; it only lacks the process that would fence it. `Unmirrored` means that the
    // guest writes to something else, such as an overlay file.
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
