//! Machine-readable reasons in a status for why a disk is unusable, or a guest does not run.
//!
//! A status also describes each fault in a sentence, but that is only for people. The code that chooses advice matches
//! on these values, so a reason is listed only if it has a remedy of its own.

// SPDX-License-Identifier: MIT OR Apache-2.0

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Why a disk cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DiskFault {
    /// The thin pool or filesystem below it is full. Nothing is broken.
    NoSpace,
    /// Another program wrote to it while it was not attached. An operator has to say which copy to keep.
    OutsideWrites,
    /// Its resource was taken down, but operations on it have not ended.
    StillLeaving,
    /// A reason that only another version knows.
    #[serde(other)]
    Unknown,
}

/// Why a guest does not run, or could not be started on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum GuestObstacle {
    /// Its newest data are only on the other host.
    // After an external libvirt snapshot, a guest writes to an overlay file on its host, which is not replicated. The
    // other host records that, and does not start the guest from the stale volume.
    NewerDataElsewhere,
    /// They may be, and the record of that is lost.
    // The file with those records is unreadable, so any guest may have such an overlay on the other host.
    NewerDataPlaceLost,
    /// The hook `fence` has not succeeded.
    // `fence` is the administrator's program that powers the other host off before its guests are started here.
    NotFenced,
    /// One of its disks is full.
    NoSpace,
    /// The libvirt of the Secondary does not answer, and nothing else is known against a start there.
    LibvirtSilent,
    /// It was switched off from within the guest, or by hand.
    SwitchedOff,
    /// A reason that only another version knows.
    #[serde(other)]
    Unknown,
}
