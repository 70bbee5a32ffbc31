//! The Primary dies while writes are acknowledged ahead of the peer, under protocols A and B.

use super::super::story::Step::*;
use super::super::story::{Fact, ROW, Row};
use super::{A, B, FOR_A_TAKEOVER};

pub(super) const ROWS: &[Row] = &[
    Row {
        nrs: &[70],
        what: "protocol A: A dies when B is 5 s behind",
        story: &[
            Slow(B, 40),
            Says(A, Fact::Lag(5)),
            PowerOff(&[A]),
            Serves(B, &[B]),
            Says(B, Fact::Lossy),
        ],
        resource: "protocol = \"A\"\nfailover = \"bounded\"\n[resource.vm-demo.congestion]\nage = \"20s\"\n",
        loss_max: 1024,
        volatile: true,
        ..ROW
    },
    Row {
        nrs: &[71],
        what: "protocol A without flushes to B: B falls further behind than the bound, and A dies",
        story: &[
            Slow(B, 40),
            Serves(A, &[A]),
            PowerOff(&[A]),
            Refuses(B, "in-sync"),
            NobodyServes,
        ],
        resource: "protocol = \"A\"\nfailover = \"bounded\"\nflush-sync = false\n[resource.vm-demo.congestion]\npolicy = \"pull-ahead\"\nbytes = \"64KiB\"\n",
        ..ROW
    },
    Row {
        nrs: &[71],
        what: "the same with manual failover: A is killed when B is behind",
        story: &[
            Slow(B, 40),
            Says(A, Fact::Lag(1)),
            Kill(A),
            Refuses(B, "allowed"),
            NobodyServes,
        ],
        resource: "protocol = \"A\"\nfailover = \"manual\"\nflush-sync = false\n",
        ..ROW
    },
    Row {
        nrs: &[73],
        what: "protocol B: A dies",
        story: &[PowerOff(&[A]), Serves(B, &[B]), FOR_A_TAKEOVER],
        resource: "protocol = \"B\"\n",
        volatile: true,
        ..ROW
    },
];
