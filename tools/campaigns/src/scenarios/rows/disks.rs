//! Disks that fail or hang.

use std::time::Duration;

use replicator::types::DiskState;
use testkit::fault_disk::Fault;

use super::super::story::Step::*;
use super::super::story::{Fact, ROW, Row};
use super::{A, B, BOTH, at_most, seconds};

/// Four times the default of `disk-timeout`: the disk may freeze in a flush, which later writes wait behind.
const FLUSH_TIMEOUT: Duration = seconds(20);

pub(super) const ROWS: &[Row] = &[
    Row {
        nrs: &[47],
        what: "A's disk hangs",
        story: &[
            Disk(A, Fault::Freeze),
            Serves(A, &[B]),
            at_most(FLUSH_TIMEOUT),
            Says(A, Fact::OwnDisk(DiskState::Failed)),
            Lasts(Duration::ZERO, seconds(30)),
            Heal,
            Serves(A, BOTH),
        ],
        patience: seconds(60),
        volatile: true,
        ..ROW
    },
    Row {
        nrs: &[48],
        what: "B's disk hangs",
        story: &[
            Disk(B, Fault::Freeze),
            Serves(A, &[A]),
            at_most(FLUSH_TIMEOUT),
            Heal,
            Serves(A, BOTH),
        ],
        patience: seconds(60),
        volatile: true,
        ..ROW
    },
    Row {
        nrs: &[46],
        what: "A's disk returns errors",
        story: &[
            Disk(A, Fault::Fail),
            Serves(A, &[B]),
            at_most(Duration::ZERO),
            Says(A, Fact::OwnDisk(DiskState::Failed)),
            Heal,
            Serves(A, BOTH),
        ],
        volatile: true,
        ..ROW
    },
];
