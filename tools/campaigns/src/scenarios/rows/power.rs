//! All hosts lose power, and their disks what was not flushed. Then some of them return.

use std::time::Duration;

use twinblk_quorum::controller::BOOT_TIMEOUT;

use super::super::story::Step::*;
use super::super::story::{Fact, ROW, Row};
use super::{A, A_ALONE, B, BOTH, T, seconds};

const ALL: &[usize] = &[A, B, T];

pub(super) const ROWS: &[Row] = &[
    // B waits for the preferred node: a grant and 5 s, or until this machine has been up for three minutes.
    Row {
        nrs: &[23],
        what: "all lose power; B and the arbitrator return",
        story: &[
            PowerOff(ALL),
            PowerOn(&[B, T]),
            Serves(B, &[B]),
            Says(B, Fact::Lossy),
            Stalled(seconds(8), Duration::MAX),
        ],
        volatile: true,
        prefers_a: true,
        patience: BOOT_TIMEOUT.saturating_add(ROW.patience),
        ..ROW
    },
    Row {
        nrs: &[24],
        what: "A is alone; all lose power; B and the arbitrator return",
        from: A_ALONE,
        story: &[
            PowerOff(&[A, T]),
            PowerOn(&[B, T]),
            Refuses(B, "in-sync"),
            NobodyServes,
        ],
        volatile: true,
        ..ROW
    },
    Row {
        nrs: &[27],
        what: "all lose power; only A returns",
        story: &[
            PowerOff(ALL),
            PowerOn(&[A]),
            Refuses(A, "majority"),
            NobodyServes,
        ],
        volatile: true,
        ..ROW
    },
    Row {
        nrs: &[22],
        what: "all lose power and return",
        story: &[PowerOff(ALL), PowerOn(ALL), Serves(A, BOTH)],
        volatile: true,
        prefers_a: true,
        ..ROW
    },
    Row {
        nrs: &[25],
        what: "A is alone; all lose power; A and the arbitrator return",
        from: A_ALONE,
        story: &[PowerOff(&[A, T]), PowerOn(&[A, T]), Serves(A, &[A])],
        volatile: true,
        ..ROW
    },
    Row {
        nrs: &[26],
        what: "all lose power; A and B return",
        story: &[PowerOff(ALL), PowerOn(BOTH), Serves(A, BOTH)],
        volatile: true,
        prefers_a: true,
        ..ROW
    },
];
