//! A host dies in the middle of a resync, or of a round of the voters. The round is stuck because the network loses one
//! kind of its messages, and each story sees that it is before it goes on.

use replicator::types::{DiskState, ViewCause};

use super::super::story::Step::*;
use super::super::story::{Fact, ROW, Row};
use super::{A, A_ALONE, B, T};
use crate::scenarios::packets::Packets;

pub(super) const ROWS: &[Row] = &[
    Row {
        nrs: &[28],
        what: "A dies when half of a resync is done",
        from: A_ALONE,
        story: &[
            Says(A, Fact::PeerLacks(400)),
            Slow(B, 300),
            Adm(A, "resync vm-demo --max-rate unlimited"),
            PowerOn(&[B]),
            Says(A, Fact::Resynced(50)),
            PowerOff(&[A]),
            Says(B, Fact::OwnDisk(DiskState::Inconsistent)),
            Refuses(B, "in-sync"),
            NobodyServes,
        ],
        ..ROW
    },
    Row {
        nrs: &[29],
        what: "A dies when only itself has accepted the Add of B",
        from: A_ALONE,
        story: &[
            Lose(Packets::Accept, A, B),
            Lose(Packets::Accept, A, T),
            PowerOn(&[B]),
            Undecided(A, ViewCause::Added),
            PowerOff(&[A]),
            Refuses(B, "in-sync"),
            NobodyServes,
        ],
        ..ROW
    },
    Row {
        nrs: &[29],
        what: "A dies when the Add of B is chosen, and no node knows it",
        from: A_ALONE,
        story: &[
            Lose(Packets::Accept, A, B),
            Lose(Packets::Accepted, T, A),
            PowerOn(&[B]),
            Undecided(T, ViewCause::Added),
            Undecided(A, ViewCause::Added),
            PowerOff(&[A]),
            Serves(B, &[B]),
        ],
        ..ROW
    },
    Row {
        nrs: &[30],
        what: "B dies while its Add is undecided",
        from: A_ALONE,
        story: &[
            Lose(Packets::Accept, A, B),
            Lose(Packets::Accepted, T, A),
            PowerOn(&[B]),
            Undecided(T, ViewCause::Added),
            Undecided(A, ViewCause::Added),
            PowerOff(&[B]),
            Refuses(A, "lease"),
            NobodyServes,
            Mend,
            Serves(A, &[A]),
        ],
        ..ROW
    },
    Row {
        nrs: &[32],
        what: "A dies when the arbitrator has accepted the Remove of B, and B has not",
        story: &[
            Lose(Packets::Accept, A, B),
            Lose(Packets::Accepted, T, A),
            Lose(Packets::Data, A, B),
            Undecided(T, ViewCause::Removed),
            Undecided(A, ViewCause::Removed),
            Says(B, Fact::BothInSync),
            PowerOff(&[A]),
            Refuses(B, "in-sync"),
            NobodyServes,
        ],
        ..ROW
    },
];
