//! The reasons in a status that have remedies of their own. The sentences beside them are only for people.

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
    NewerDataElsewhere,
    /// They may be, and the record of that is lost.
    NewerDataPlaceLost,
    /// The hook `fence` has not succeeded.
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
