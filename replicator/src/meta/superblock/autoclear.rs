//! Superblock feature bits that clear themselves when a version that does not know them writes the superblock, like the
//! autoclear bits of qcow2.
//!
//! They record two things: whether the *sample page*, which holds checksums of a few sectors to recognise each data
//! disk, is valid ([`Sampling`]), and whether data on the disks of a new replica may be overwritten.
//!
//! Example: after a downgrade, guests write, and nobody updates the sample page. The next upgrade must not refuse the
//! disk for that. Older versions keep unknown compatible bits, but zero the end of the first sector. So these bits are
//! repeated there, and count only if both places have them.

use super::{RawSuperblock, Superblock};
use crate::meta::page::PageBytes;

const SAMPLES_KEPT: u64 = 1 << 0;
const SAMPLES_WAIVED: u64 = 1 << 1;
const EXPENDABLE: u64 = 1 << 2;
const SAMPLES_PENDING: u64 = 1 << 3;
const SAMPLING: u64 = SAMPLES_KEPT | SAMPLES_WAIVED | SAMPLES_PENDING;
const ALL: u64 = SAMPLING | EXPENDABLE;
const REPEATED_AT: usize = size_of::<RawSuperblock>();

/// Whether the sample page describes the disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sampling {
    /// The replica was last used by a version that takes no samples.
    Absent,
    /// The samples are up to date, so a disk must match them.
    Kept,
    /// The content has changed in a way that the metadata account for, as after `repair-md --yes`.
    Waived,
    /// Others have written to the only copy. Any content is accepted, but not that all data are gone.
    Stale,
    /// A full resync has just taken other disks, and the samples may still be those of the old ones. Any content is
    /// accepted, but only on a disk with the recorded identity.
    Pending,
}

/// Writes the second copy of the autoclear bits, behind the superblock's fields.
pub(super) fn put(page: &mut PageBytes, compat: u64) {
    page[REPEATED_AT] = (compat & ALL).to_le_bytes()[0];
}

/// The bits of `compat` that still count: an autoclear bit is dropped unless its second copy is set, too.
pub(super) fn valid(page: &PageBytes, compat: u64) -> u64 {
    compat & (!ALL | u64::from(page[REPEATED_AT]))
}

impl Superblock {
    /// Decodes the three sampling bits. `Stale` has no bit of its own, and is stored as both `KEPT` and `WAIVED`.
    pub(crate) fn sampling(&self) -> Sampling {
        match self.features.compat & SAMPLING {
            SAMPLES_KEPT => Sampling::Kept,
            SAMPLES_WAIVED => Sampling::Waived,
            SAMPLES_PENDING => Sampling::Pending,
            0 => Sampling::Absent,
            _ => Sampling::Stale,
        }
    }

    pub(crate) fn set_sampling(&mut self, sampling: Sampling) {
        self.features.compat &= !SAMPLING;
        self.features.compat |= match sampling {
            Sampling::Absent => 0,
            Sampling::Kept => SAMPLES_KEPT,
            Sampling::Waived => SAMPLES_WAIVED,
            Sampling::Stale => SAMPLES_KEPT | SAMPLES_WAIVED,
            Sampling::Pending => SAMPLES_PENDING,
        };
    }

    /// Records that unrecognised data on the disks of this new replica are left over from earlier volumes, or that the
    /// operator has given them up.
    #[must_use]
    pub fn expendable(mut self) -> Self {
        self.features.compat |= EXPENDABLE;
        self
    }

    /// Whether the replica was made [expendable](Self::expendable).
    pub fn is_expendable(&self) -> bool {
        self.features.compat & EXPENDABLE != 0
    }
}
