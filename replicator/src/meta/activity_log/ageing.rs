//! Decides when idle extents leave an elastic activity log that still has room.
//!
//! As in DRBD, the activity log lists the 4 MiB extents that may have writes in flight, and changes by transactions on
//! disk. An *elastic* log has many slots, but uses more than the default number only while the workload needs them.
//!
//! After a crash every extent in the log is compared with the peer's, and until then there is only one good copy. So
//! the log grows only for guests that gain by it. Sequential writes never return to an extent, so theirs are replaced
//! after two seconds. Scattered writes do return, so their extents stay for a minute.

use core::time::Duration;

use super::{SLOTS_DEFAULT, SLOTS_ELASTIC};
use crate::types::Instant;

/// An extent that was unused for this long makes way for a new one.
const REPLACE_AFTER: Duration = Duration::from_secs(2);
/// An extent that was unused for this long is evicted when the log shrinks, even if no new extent needs its slot.
const VACATE_AFTER: Duration = Duration::from_secs(60);
/// An extent that was unused for this long makes the log shrink. This is later than [`VACATE_AFTER`], so that extents
/// leave in batches, and not with a transaction beside each flush.
const OVERDUE_AFTER: Duration = Duration::from_secs(90);

/// Which extents are old, for one transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ageing {
    /// This many extents stay however old they are.
    pub(super) resident: usize,
    /// An extent that was last used at or before this time gives its slot to a new one, even if others are free.
    pub(super) replace_until: Instant,
    /// An extent that was last used at or before this time is evicted when the log shrinks.
    pub(super) vacate_until: Instant,
    /// An extent that was last used at or before this time makes the log shrink.
    pub(super) overdue_until: Instant,
}

impl Ageing {
    /// Extents leave only a full log.
    pub(super) const NEVER: Self = Self {
        resident: 1 << u16::BITS,
        replace_until: Instant::ZERO,
        vacate_until: Instant::ZERO,
        overdue_until: Instant::ZERO,
    };

    /// Every extent leaves as soon as it may.
    pub(crate) fn at_once(now: Instant) -> Self {
        Self {
            resident: 0,
            replace_until: now,
            vacate_until: now,
            overdue_until: now,
        }
    }

    /// The ageing for scattered writes: the log grows, since only an extent that is idle for [`VACATE_AFTER`] is
    /// replaced.
    pub(super) fn growing(self) -> Self {
        Self {
            replace_until: self.vacate_until,
            ..self
        }
    }

    /// The ageing of a log with this many slots. A log is elastic exactly if it has `SLOTS_ELASTIC` slots.
    pub(crate) fn of(slots: u16, now: Instant) -> Self {
        if slots != SLOTS_ELASTIC {
            return Self::NEVER;
        }
        let ago = |age| Instant::ZERO.plus(now.since(Instant::ZERO).saturating_sub(age));
        Self {
            resident: SLOTS_DEFAULT.into(),
            replace_until: ago(REPLACE_AFTER),
            vacate_until: ago(VACATE_AFTER),
            overdue_until: ago(OVERDUE_AFTER),
        }
    }
}
