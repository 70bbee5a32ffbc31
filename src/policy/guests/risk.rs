//! Decides which running guests (virtual machines) need a precaution or a warning: those that would get I/O errors when
//! the daemon restarts, and those that would not fail over.
//!
//! For example, libvirt 9.0 gives no NBD disk a reconnect delay. A guest with the default error policy then gets I/O
//! errors from every restart of the daemon, unless it is paused meanwhile.
//!
//! A guest is *managed* if the `[guest]` table in the configuration of its *resource*, its set of replicated disks,
//! names it. twinblk starts, resumes and fails over only managed guests. Automatic failover also needs an *arbitrator*,
//! the third voter.

/// What a guest's disk does when its connection ends, from the worst to the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OnDisconnect {
    /// Its settings could not be read.
    Unknown,
    /// The guest gets I/O errors at once.
    Fails,
    /// The guest gets I/O errors after the reconnect delay.
    FailsLater,
    /// QEMU pauses the guest at once, and somebody has to resume it.
    Pauses,
    /// Requests wait, and the guest never gets an error.
    Waits,
}

impl OnDisconnect {
    /// The behaviour of an NBD disk. `stops`: its error policy is `stop`, for both reads and writes.
    pub fn of_nbd(has_delay: bool, stops: bool) -> Self {
        match (has_delay, stops) {
            (false, false) => Self::Fails,
            (true, false) => Self::FailsLater,
            (false, true) => Self::Pauses,
            (true, true) => Self::Waits,
        }
    }

    /// Whether the shortest interruption may give the guest an I/O error.
    pub fn is_fragile(self) -> bool {
        self <= Self::Fails
    }

    /// Whether the guest is paused around a planned interruption. Only a managed guest is resumed after an I/O error.
    pub fn needs_pause(self, is_managed: bool) -> bool {
        self < Self::Pauses || self == Self::Pauses && !is_managed
    }
}

/// The guest table of a resource, as it concerns one guest that uses its volumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Management {
    /// The table names this guest.
    Managed,
    /// The resource has no table.
    Unmanaged,
    /// The table names another guest.
    OtherGuest,
}

/// Whether twinblk gives a running guest's `disk` an unlimited reconnect delay. An unmanaged guest gets it only if
/// `is_safe_after_restart`: its persistent definition avoids these I/O errors from its next start on, which shows that
/// they are unwanted.
pub fn needs_delay(
    disk: OnDisconnect,
    management: Management,
    is_safe_after_restart: bool,
) -> bool {
    matches!(disk, OnDisconnect::Fails | OnDisconnect::FailsLater)
        && (management == Management::Managed || is_safe_after_restart)
}

/// What the administrator has said about the failover of a resource's guests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverIntent {
    /// Nothing, so they are expected to fail over.
    Automatic,
    /// `unmanaged = true`: guests without a table are intended.
    Unmanaged,
    /// Somebody else decides about each failover.
    Manual,
}

/// Whether a guest would not fail over although the administrator may expect that.
pub fn is_unprotected(
    management: Management,
    intent: FailoverIntent,
    has_arbitrator: bool,
) -> bool {
    match (management, intent) {
        (_, FailoverIntent::Manual) => false,
        (Management::Managed, _) => !has_arbitrator,
        (_, intent) => intent == FailoverIntent::Automatic,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_disk_is_treated_like_one_that_fails() {
        use OnDisconnect::{Fails, FailsLater, Pauses, Unknown, Waits};
        // Fragile, paused if managed, paused if unmanaged.
        for (disk, expected) in [
            (Unknown, [true, true, true]),
            (Fails, [true, true, true]),
            (FailsLater, [false, true, true]),
            (Pauses, [false, false, true]),
            (Waits, [false, false, false]),
        ] {
            let found = [
                disk.is_fragile(),
                disk.needs_pause(true),
                disk.needs_pause(false),
            ];
            assert_eq!(found, expected, "{disk:?}");
        }
    }

    #[test]
    fn a_disk_that_would_fail_gets_a_delay_unless_an_unmanaged_guest_is_defined_so() {
        use OnDisconnect::{Fails, FailsLater, Pauses, Unknown, Waits};
        let disks = [Unknown, Fails, FailsLater, Pauses, Waits];
        let needs = |management, is_safe| disks.map(|disk| needs_delay(disk, management, is_safe));
        let failing = [false, true, true, false, false];
        assert_eq!(needs(Management::Managed, false), failing);
        assert_eq!(needs(Management::Unmanaged, true), failing);
        assert_eq!(needs(Management::Unmanaged, false), [false; 5]);
    }

    #[test]
    fn a_guest_that_would_not_fail_over_is_reported_unless_that_is_intended() {
        let intents = [
            FailoverIntent::Automatic,
            FailoverIntent::Unmanaged,
            FailoverIntent::Manual,
        ];
        let reported = |management, has_arbitrator| {
            intents.map(|intent| is_unprotected(management, intent, has_arbitrator))
        };
        assert_eq!(reported(Management::Managed, true), [false; 3]);
        assert_eq!(reported(Management::Managed, false), [true, true, false]);
        for management in [Management::Unmanaged, Management::OtherGuest] {
            for has_arbitrator in [false, true] {
                assert_eq!(reported(management, has_arbitrator), [true, false, false]);
            }
        }
    }
}
