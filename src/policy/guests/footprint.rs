//! Estimates how much memory a guest needs from what it has really used.
//!
//! For example, ten guests with 8 GiB each share a host with 32 GiB, because none of them touches more than 2 GiB. By
//! their definitions most could not fail over. By their use right after a boot any number could, until they have grown
//! and the kernel kills one. So a guest is assumed to need what it last used on either host, until it has had time to
//! grow to that size again.
//!
//! The daemon stores each guest's last use and sends it to the peer. Before it starts a guest that arrives from the
//! other host, it checks that the guest's [`Footprint`] fits into the available memory.

use core::time::Duration;

use serde::{Deserialize, Serialize};

/// How long after its boot a guest is assumed to need its earlier use. A day includes its nightly jobs.
const REGROWTH_TIME: Duration = Duration::from_secs(24 * 3600);
/// How long after a failover a guest whose earlier use is unknown is assumed to need its full size.
const BOOT_TIME: Duration = Duration::from_secs(300);
/// What QEMU may need beside the guest's memory.
const OVERHEAD_BYTES: u64 = 256 << 20;
/// Uses are rounded up to a multiple of this, since each change is stored and sent to the peer.
const STEP_BYTES: u64 = 32 << 20;

/// The last known memory use of a guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryUse {
    /// Resident and swapped memory, without reserved huge pages.
    pub bytes: u64,
    /// It was measured on this host.
    pub is_local: bool,
}

/// What is known about the memory of one guest.
#[derive(Clone, Copy, Debug)]
pub struct MemoryFacts {
    /// Its last known use.
    pub recorded: Option<MemoryUse>,
    /// Its maximum size, if known. Reserved huge pages are left out: if they are missing, only this guest's start
    /// fails.
    pub size_bytes: Option<u64>,
    /// This node has taken its resource over in a failover.
    pub has_failed_over: bool,
    /// What its process here uses, and the age of that process.
    pub process: Option<(u64, Duration)>,
}

/// The demand that a guest makes on this host's memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// What it is expected to take in addition to what it has now.
    pub growth_bytes: u64,
    /// It comes from the other host. A guest that last ran here starts in any case, as it would without twinblk.
    pub is_arriving: bool,
}

impl MemoryFacts {
    /// The record to store after measuring the guest's process; `None` if the old one stays.
    pub fn new_record(&self) -> Option<MemoryUse> {
        let (used_bytes, age) = self.process?;
        let used_bytes = used_bytes.next_multiple_of(STEP_BYTES);
        let bytes = match self.recorded.map(|recorded| recorded.bytes) {
            // Without a record, the guest is assumed to need its full size. A low reading during its boot must not end
            // that.
            None if self.has_failed_over && age < BOOT_TIME => return None,
            // The guest may still grow back to its earlier use.
            Some(before) if before > used_bytes && age < REGROWTH_TIME => before,
            // A change of about 3 % or less is not worth storing and sending.
            Some(before) if before.abs_diff(used_bytes) <= before / 32 => before,
            _ => used_bytes,
        };
        let record = MemoryUse {
            bytes,
            is_local: true,
        };
        (self.recorded != Some(record)).then_some(record)
    }

    /// How much more memory the guest is expected to take on this host.
    pub fn footprint(&self) -> Footprint {
        // The definition may have less memory by now.
        let bytes_max =
            (self.size_bytes).map_or(u64::MAX, |size| size.saturating_add(OVERHEAD_BYTES));
        let (expected_bytes, is_arriving) = match self.recorded {
            Some(recorded) => (recorded.bytes.min(bytes_max), !recorded.is_local),
            None if self.has_failed_over => (self.size_bytes.unwrap_or(0), true),
            // A guest without a record that has not failed over is new here, and starts unchecked.
            None => (0, false),
        };
        let used_bytes = self.process.map_or(0, |(bytes, _)| bytes);
        Footprint {
            growth_bytes: expected_bytes.saturating_sub(used_bytes),
            is_arriving,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// A guest of 8 GiB after a failover, which used this much on the other host.
    fn arriving(used_bytes: Option<u64>) -> MemoryFacts {
        MemoryFacts {
            recorded: used_bytes.map(|bytes| MemoryUse {
                bytes,
                is_local: false,
            }),
            size_bytes: Some(8 * GIB),
            has_failed_over: true,
            process: None,
        }
    }

    /// The expected growth once the guest's process has this size and age.
    fn growth(facts: &mut MemoryFacts, used_bytes: u64, age: Duration) -> u64 {
        facts.process = Some((used_bytes, age));
        facts.recorded = facts.new_record().or(facts.recorded);
        facts.footprint().growth_bytes
    }

    #[test]
    fn a_guest_counts_with_its_earlier_use_until_it_has_had_time_to_reach_that() {
        let mut facts = arriving(Some(3 * GIB));
        let expected = Footprint {
            growth_bytes: 3 * GIB,
            is_arriving: true,
        };
        assert_eq!(facts.footprint(), expected);
        assert_eq!(growth(&mut facts, GIB, BOOT_TIME), 2 * GIB);
        assert!(!facts.footprint().is_arriving);
        assert_eq!(growth(&mut facts, GIB, REGROWTH_TIME), 0);
    }

    #[test]
    fn an_unknown_use_counts_as_the_full_size_but_only_in_a_failover() {
        let mut facts = arriving(None);
        let planned = MemoryFacts {
            has_failed_over: false,
            ..facts
        };
        assert_eq!(planned.footprint(), Footprint::default());
        assert_eq!(growth(&mut facts, GIB, Duration::ZERO), 7 * GIB);
        assert_eq!(growth(&mut facts, GIB, BOOT_TIME), 0);
    }

    #[test]
    fn a_guest_that_was_made_smaller_counts_with_its_new_size() {
        let growth_bytes = arriving(Some(20 * GIB)).footprint().growth_bytes;
        assert_eq!(growth_bytes, 8 * GIB + OVERHEAD_BYTES);
    }

    #[test]
    fn growth_is_recorded_at_once_and_a_small_change_never() {
        let mut facts = arriving(Some(3 * GIB));
        growth(&mut facts, 4 * GIB, Duration::ZERO);
        assert_eq!(facts.recorded.map(|record| record.bytes), Some(4 * GIB));
        facts.process = Some((4 * GIB + STEP_BYTES, REGROWTH_TIME));
        assert_eq!(facts.new_record(), None);
    }
}
