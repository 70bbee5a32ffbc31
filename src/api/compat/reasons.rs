//! Reads the reasons in the status of a guest or a volume.

use crate::{
    GuestStatus, NEWEST_ELSEWHERE, NO_SPACE, NOT_FENCED, OUTSIDE_WRITES, STILL_LEAVING,
    VolumeStatus,
};

/// An error of a disk that has its own remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskFault {
    NoSpace,
    OutsideWrites,
    StillLeaving,
}

impl VolumeStatus {
    pub(crate) fn fault(&self) -> Option<DiskFault> {
        match self.disk_error.as_deref()? {
            NO_SPACE => Some(DiskFault::NoSpace),
            OUTSIDE_WRITES => Some(DiskFault::OutsideWrites),
            STILL_LEAVING => Some(DiskFault::StillLeaving),
            _ => None,
        }
    }
}

/// A reason for a guest's state that has its own remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuestObstacle {
    /// Its newest data are only on the other host.
    NewerDataElsewhere,
    /// The hook `fence` has not succeeded.
    NotFenced,
    /// One of its disks is full.
    NoSpace,
}

impl GuestObstacle {
    /// The obstacle that a reason names, in a status or in the record of a failed start.
    #[must_use]
    pub fn named_by(why: &str) -> Option<Self> {
        if why.starts_with(NOT_FENCED) {
            Some(Self::NotFenced)
        } else if why.contains(NEWEST_ELSEWHERE) {
            Some(Self::NewerDataElsewhere)
        } else {
            why.contains(": no space").then_some(Self::NoSpace)
        }
    }
}

impl GuestStatus {
    /// The [`why`](Self::why) of a Secondary whose libvirt does not answer.
    pub const LIBVIRT_SILENT: &'static str = "libvirt does not answer";

    /// Whether that is the only reason known against a start on this node.
    #[must_use]
    pub fn is_libvirt_silent(&self) -> bool {
        self.why.as_deref() == Some(Self::LIBVIRT_SILENT)
    }

    /// The [`why`](Self::why) of a guest that is off because it, or an operator, wanted that.
    pub const SWITCHED_OFF: &'static str = "it was switched off from within the guest or by hand";

    /// Whether it is off for that reason.
    #[must_use]
    pub fn is_switched_off(&self) -> bool {
        (self.why.as_deref()).is_some_and(|why| why.starts_with(Self::SWITCHED_OFF))
    }

    /// Stands for the place of a guest's newest data, if the record of that is lost.
    pub const UNKNOWN_PLACE: &'static str =
        "the other host if it has an external snapshot there; the record of that is lost";

    pub(crate) fn is_place_unknown(&self) -> bool {
        (self.why.as_deref()).is_some_and(|why| why.contains(Self::UNKNOWN_PLACE))
    }

    /// The obstacle that [`why`](Self::why) names.
    #[must_use]
    pub fn obstacle(&self) -> Option<GuestObstacle> {
        GuestObstacle::named_by(self.why.as_ref()?)
    }

    /// For an unmirrored guest: which disk is which file, in one line.
    #[must_use]
    pub fn unmirrored_disk(&self) -> String {
        let why = self.why.as_deref().unwrap_or("its disk is not the volume");
        // The rest explains what this means on the guest's host.
        let disk = why.split(", not the volume").next().unwrap_or(why);
        disk.replace('\n', " ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn because(why: &str) -> GuestStatus {
        GuestStatus {
            why: Some(why.to_owned()),
            ..GuestStatus::default()
        }
    }

    #[test]
    fn the_sentences_of_the_released_version_are_understood() {
        for (why, obstacle) in [
            (
                "it is not started: what it wrote last is only on kvm-a, where vda is /web.b",
                Some(GuestObstacle::NewerDataElsewhere),
            ),
            (
                "it may still run on the other host: the hook fence failed: no space",
                Some(GuestObstacle::NotFenced),
            ),
            ("vdb: no space", Some(GuestObstacle::NoSpace)),
            ("vdb: unspecified error", None),
        ] {
            assert_eq!(because(why).obstacle(), obstacle, "{why}");
        }
        let why = "vda is /images/web.b, not the volume, so what is written there is not mirrored";
        assert_eq!(because(why).unmirrored_disk(), "vda is /images/web.b");
    }
}
