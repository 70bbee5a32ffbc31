//! The words in which a row is told: what it is run with, what happens, and what must be seen then.

use std::time::Duration;

use replicator::types::{DiskState, ViewCause};
use testkit::fault_disk::Fault;
use testkit::network::Net;
use testkit::writer::SILENCE_MAX;
use twinblk_api::{Code, Status};

use crate::scenarios::packets::Packets;

/// One story. It begins with a pair under a writer: A is Primary, both replicas are in sync, and all voters are seen.
/// After its last step everything is healed; then both replicas must become equal, and hold what was acknowledged.
#[derive(Clone, Copy)]
pub(super) struct Row {
    /// The rows of the failure model that it shows.
    pub(super) nrs: &'static [u32],
    pub(super) what: &'static str,
    /// Steps that lead to the state from which the row begins.
    pub(super) from: &'static [Step],
    pub(super) story: &'static [Step],
    /// Lines of the resource's table.
    pub(super) resource: &'static str,
    /// How many acknowledged writes a takeover may lose, if it says so and they were not flushed.
    pub(super) loss_max: u64,
    /// The disks have caches that a power cut empties, and can fail or hang. Else they are ordinary files.
    pub(super) volatile: bool,
    /// A is the preferred node. That delays a takeover by a node that has just started, so it would hide a wrong one.
    pub(super) prefers_a: bool,
    /// The hosts ping an address on the LAN, beside the arbitrator.
    pub(super) pings: bool,
    /// How many other resources there are, without a writer.
    pub(super) others: usize,
    /// MiB of the volume.
    pub(super) size: u64,
    /// How long any step may take.
    pub(super) patience: Duration,
    /// How long the writer waits for a node that does not answer, before it tries the other one.
    pub(super) silence_max: Duration,
}

/// What a row is run with unless it says otherwise.
pub(super) const ROW: Row = Row {
    nrs: &[],
    what: "",
    from: &[],
    story: &[],
    resource: "",
    loss_max: 0,
    volatile: false,
    prefers_a: false,
    pings: false,
    others: 0,
    size: 4,
    // Many times what a step needs on a busy machine.
    patience: Duration::from_secs(45),
    silence_max: SILENCE_MAX,
};

impl Row {
    /// Whether it needs programs of the next version.
    pub(super) fn upgrades(&self) -> bool {
        self.story.iter().any(|it| matches!(it, Step::Upgrade(_)))
    }

    /// Whether its packets go through the relay.
    pub(super) fn needs_relay(&self) -> bool {
        self.story.iter().any(|it| matches!(it, Step::Jitter(_)))
    }

    /// Whether it needs the machine for itself.
    pub(super) fn is_heavy(&self) -> bool {
        self.others > 0
    }
}

/// Something that happens, or that must be seen. Numbers without a unit are nodes.
#[derive(Clone, Copy)]
pub(super) enum Step {
    /// Their packets vanish, and their processes die.
    PowerOff(&'static [usize]),
    /// They boot, and start their programs.
    PowerOn(&'static [usize]),
    /// SIGKILL; the host goes on.
    Kill(usize),
    Start(usize),
    /// SIGSTOP.
    Stop(usize),
    Continue(usize),
    /// Nothing passes between these two.
    Cut(usize, usize),
    /// Like [`Self::Cut`], on one network.
    CutOn(Net, usize, usize),
    /// These packets from the first node to the second are lost.
    Lose(Packets, usize, usize),
    /// Like [`Self::Lose`], on one network.
    LoseOn(Net, Packets, usize, usize),
    /// Like [`Self::Lose`], between all nodes.
    LoseEverywhere(Packets),
    /// Everything between nodes is late by up to this many milliseconds.
    Jitter(u64),
    /// Each cable to this node carries this many kB/s.
    Slow(usize, u64),
    /// The node's disk has a fault.
    Disk(usize, Fault),
    /// A host that is off is replaced by a new one.
    Replace(usize),
    /// The next version is installed, and the daemon told to run it.
    Upgrade(usize),
    /// `twinadm` with these words, which must succeed.
    Adm(usize, &'static str),
    /// `primary --force`, confirmed as its refusal says. The writes since the node's power failed are given up.
    Force(usize),
    /// Writer and witness close their connections.
    ClientsLeave,
    ClientsReturn,
    /// The last fault lasts this long; for the second time if the row was asked for by its number.
    Lasts(Duration, Duration),
    /// The faults of the network end.
    Mend,
    /// All faults end, and all nodes run again.
    Heal,

    /// The node acknowledges writes, in a view that counts on these replicas.
    Serves(usize, &'static [usize]),
    /// Like [`Self::Serves`], for all resources.
    ServesAll(usize, &'static [usize]),
    /// Either node serves, and both replicas are in sync.
    Whole,
    /// For longer than a takeover takes, the view stays that of the last [`Self::Serves`], and writes go on.
    Undisturbed,
    /// `why` on the node names this precondition as not met.
    Refuses(usize, &'static str),
    /// No write was acknowledged since the last fault. And for longer than a takeover takes, no node answers anything.
    NobodyServes,
    /// The node's status says this.
    Says(usize, Fact),
    /// `quorum show` on the node has a view with this cause as accepted, but not as committed.
    Undecided(usize, ViewCause),
    /// The disk of a host that is off is noted.
    NoteDisk(usize),
    /// It is still as it was noted, for longer than a resync takes to begin.
    DiskUnchanged(usize),
    /// A bound: the longest wait between two acknowledged writes, since the story began or this was last asked.
    Stalled(Duration, Duration),
    /// A bound: the node took the last of all resources over at most this long after the grant.
    AllTakenOverWithin(usize, Duration),
}

/// Something that a status says.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fact {
    /// The arbitrator is not seen, and that counts as a problem.
    NoArbitrator,
    /// The address that is pinged answers.
    Ping,
    /// The id of the resource's problem.
    Problem(&'static str),
    OwnDisk(DiskState),
    /// The newest view that the node knows counts on both replicas.
    BothInSync,
    /// The data take the second path.
    Detour,
    /// They take the first one.
    NoDetour,
    /// The peer lacks this many KiB at least.
    PeerLacks(u64),
    /// A resync runs, and has done this many percent at least.
    Resynced(u8),
    /// The peer is this many seconds behind at least.
    Lag(u8),
    /// The node became Primary by a planned move.
    HandedOver,
    Lossy,
    Forced,
}

impl Fact {
    pub(super) fn is_in(self, status: &Status) -> bool {
        let Some(resource) = status.resources.first() else {
            return false;
        };
        let peer = resource.peers.first();
        let volume = peer.and_then(|it| it.volumes.first());
        match self {
            Self::NoArbitrator => {
                let cluster = &status.cluster;
                cluster.arbitrator.as_ref().is_some_and(|it| !it.seen) && cluster.problems > 0
            }
            Self::Ping => status.cluster.ping.iter().any(|it| it.reached),
            Self::Problem(id) => resource.problem.as_ref().map(Code::code) == Some(id),
            Self::OwnDisk(state) => resource.disk(0) == Some(state),
            Self::BothInSync => resource.in_sync.len() == 2,
            Self::Detour => peer.is_some_and(|it| it.detour().is_some()),
            Self::NoDetour => peer
                .and_then(|it| it.paths.first())
                .is_some_and(|it| it.used),
            Self::PeerLacks(kibibytes) => {
                volume.and_then(|it| it.out_of_sync_bytes) >= Some(kibibytes << 10)
            }
            Self::Resynced(percent) => volume
                .and_then(|it| it.resync.as_ref())
                .is_some_and(|it| it.total_bytes > 0 && it.done_ratio * 100.0 >= percent.into()),
            Self::Lag(seconds) => volume.is_some_and(|it| it.lag_seconds >= seconds.into()),
            Self::HandedOver => resource
                .failovers
                .iter()
                .any(|it| it.reason == "handed-over"),
            Self::Lossy => resource.lossy,
            Self::Forced => resource.forced,
        }
    }
}
