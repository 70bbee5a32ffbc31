//! When extents leave an elastic activity log that still has room.
//!
//! After a crash every extent in the log is compared, and until then there is one good copy. So the log should be no
//! longer than the disks can read in a minute or two. What guests write within two seconds is a measure of that: some
//! hundred extents on a rotating disk, and many thousands on flash.

use core::time::Duration;

use super::{SLOTS_DEFAULT, SLOTS_ELASTIC};
use crate::types::Instant;

/// An extent that was unused for this long makes way for a new one.
const REPLACE_AFTER: Duration = Duration::from_secs(2);
/// After this long it leaves although no other one comes.
const VACATE_AFTER: Duration = Duration::from_secs(10);

/// Which extents are old, for one transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ageing {
    /// This many extents stay however old they are.
    pub(super) resident: usize,
    /// Latest last use of an extent that makes way for a new one.
    pub(super) replace_until: Instant,
    /// Latest last use of an extent that leaves in any case.
    pub(super) vacate_until: Instant,
}

impl Ageing {
    /// Extents leave only a full log.
    pub(super) const NEVER: Self = Self {
        resident: 1 << u16::BITS,
        replace_until: Instant::ZERO,
        vacate_until: Instant::ZERO,
    };

    /// Every extent leaves as soon as it may.
    pub(crate) fn at_once(now: Instant) -> Self {
        Self {
            resident: 0,
            replace_until: now,
            vacate_until: now,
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
        }
    }
}
