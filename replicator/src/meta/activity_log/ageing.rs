//! When extents leave an elastic activity log that still has room.
//!
//! After a crash every extent in the log is compared, and until then there is one good copy. So the log grows only for
//! guests that gain by it: a stream leaves two seconds of extents behind, and scattered writes, which come back to
//! their extents, a minute.

use core::time::Duration;

use super::{SLOTS_DEFAULT, SLOTS_ELASTIC};
use crate::types::Instant;

/// An extent that was unused for this long makes way for a new one.
const REPLACE_AFTER: Duration = Duration::from_secs(2);
/// After this long it may leave although no other one comes.
const VACATE_AFTER: Duration = Duration::from_secs(60);
/// After this long it makes the log shrink. Later than [`VACATE_AFTER`], so that extents leave in batches, and not with a
/// transaction beside each flush.
const OVERDUE_AFTER: Duration = Duration::from_secs(90);

/// Which extents are old, for one transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ageing {
    /// This many extents stay however old they are.
    pub(super) resident: usize,
    /// Latest last use of an extent that makes way for a new one.
    pub(super) replace_until: Instant,
    /// Latest last use of an extent that leaves when the log shrinks.
    pub(super) vacate_until: Instant,
    /// Latest last use of an extent that makes the log shrink.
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

    /// The same, but only an extent that may leave anyway makes way for a new one.
    pub(super) fn growing(self) -> Self {
        Self {
            replace_until: self.vacate_until,
            ..self
        }
    }

    /// The ageing of a log with this many slots.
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
