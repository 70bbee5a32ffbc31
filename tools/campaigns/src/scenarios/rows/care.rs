//! What operators do and bear: they force, replace, drain and upgrade, have many resources, or a bad network.

use std::time::Duration;

use testkit::network::Net;
use twinblk_quorum::controller::Versions;

use super::super::story::Step::*;
use super::super::story::{Fact, ROW, Row};
use super::{A, A_ALONE, B, BOTH, FOR_A_REMOVE, FOR_A_TAKEOVER, T, at_most, seconds};
use crate::scenarios::packets::Packets;

/// For a peer that has left the view several times, and may have to stay out for a while.
const LONG: Duration = seconds(30 * 60);

pub(super) const ROWS: &[Row] = &[
    Row {
        nrs: &[80],
        what: "30 % of all packets are lost, and the others late by up to 200 ms",
        story: &[
            Jitter(200),
            LoseEverywhere(Packets::Percent(30)),
            Lasts(seconds(10), seconds(600)),
        ],
        size: 32,
        patience: LONG,
        ..ROW
    },
    // The clients leave as a guest does that is shut down. They are no guests, and would keep the resource on A.
    Row {
        nrs: &[11],
        what: "A loses the LAN",
        from: &[
            Says(A, Fact::Ping),
            Says(B, Fact::Ping),
            Says(A, Fact::NoDetour),
            Serves(A, BOTH),
        ],
        story: &[
            CutOn(Net::Lan, A, B),
            CutOn(Net::Lan, A, T),
            Undisturbed,
            ClientsLeave,
            Says(B, Fact::HandedOver),
            ClientsReturn,
            Serves(B, BOTH),
        ],
        pings: true,
        patience: seconds(90),
        ..ROW
    },
    Row {
        nrs: &[55],
        what: "the nodes are upgraded one after the other, and hosts die in between",
        story: &[
            Upgrade(T),
            Serves(A, BOTH),
            Upgrade(B),
            Serves(A, BOTH),
            FOR_A_REMOVE,
            // Each version takes over from the other one.
            PowerOff(&[A]),
            Serves(B, &[B]),
            PowerOn(&[A]),
            Serves(B, BOTH),
            PowerOff(&[B]),
            Serves(A, &[A]),
            PowerOn(&[B]),
            Serves(A, BOTH),
            FOR_A_TAKEOVER,
            Upgrade(A),
            Serves(A, BOTH),
            FOR_A_REMOVE,
            // Now no node needs the old version any more.
            LoseEverywhere(Packets::OfVersion(Versions::OURS.newest)),
            Undisturbed,
            PowerOff(&[A]),
            Serves(B, &[B]),
            FOR_A_TAKEOVER,
        ],
        patience: LONG,
        ..ROW
    },
    Row {
        nrs: &[20, 21],
        what: "A is alone and dies, B is forced, A returns",
        from: A_ALONE,
        story: &[
            Says(A, Fact::PeerLacks(64)),
            PowerOff(&[A]),
            NoteDisk(A),
            PowerOn(&[B]),
            Refuses(B, "in-sync"),
            Force(B),
            Serves(B, &[B]),
            Says(B, Fact::Forced),
            Says(B, Fact::Problem("W0141")),
            PowerOn(&[A]),
            Says(A, Fact::Problem("E0301")),
            Says(B, Fact::Problem("E0301")),
            DiskUnchanged(A),
            Adm(B, "split-brain resolve vm-demo --keep kvm-b --yes-discard"),
            Serves(B, BOTH),
        ],
        ..ROW
    },
    Row {
        nrs: &[43],
        what: "B's host is replaced, then A dies",
        from: A_ALONE,
        story: &[
            Replace(B),
            PowerOn(&[B]),
            Adm(B, "create-md vm-demo"),
            Adm(B, "up vm-demo"),
            Says(A, Fact::Problem("W0155")),
            Adm(B, "voter readmit kvm-b"),
            Serves(A, BOTH),
            PowerOff(&[A]),
            Serves(B, &[B]),
        ],
        ..ROW
    },
    Row {
        nrs: &[41],
        what: "the arbitrator is replaced, then A dies",
        story: &[
            PowerOff(&[T]),
            Replace(T),
            PowerOn(&[T]),
            Says(A, Fact::Problem("W0155")),
            Adm(A, "voter readmit arb"),
            Serves(A, BOTH),
            PowerOff(&[A]),
            Serves(B, &[B]),
        ],
        ..ROW
    },
    Row {
        nrs: &[67],
        what: "A is drained",
        story: &[
            Adm(A, "node drain kvm-a"),
            Serves(B, BOTH),
            at_most(Duration::ZERO),
        ],
        ..ROW
    },
    Row {
        nrs: &[76],
        what: "A dies with 200 resources",
        story: &[
            PowerOff(&[A]),
            ServesAll(B, &[B]),
            AllTakenOverWithin(B, Duration::from_millis(100)),
            PowerOn(&[A]),
            ServesAll(B, BOTH),
        ],
        others: 199,
        patience: seconds(180),
        ..ROW
    },
];
