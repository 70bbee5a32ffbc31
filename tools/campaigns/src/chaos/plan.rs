//! What happens in a trial, drawn from its seed before it begins.
//!
//! ```text
//! opening (the serving node is hit, for longer than a takeover) ─▶ up to two more, at any time ─▶ repair
//!         ─▶ up to two in the middle of the resyncs that follow ─▶ repair ─▶ now and then a bad disk
//! ```

use std::fmt;
use std::time::Duration;

use replicator::types::ReplicationProtocol;

use testkit::Random;
use testkit::cluster::{A, ARBITRATOR, AtMark, B, Fault, Mark, NODES, TRUE_CLOCKS};
use testkit::fault_disk::Fault as DiskFault;
use testkit::network::{Loss, Net};
use testkit::pattern::BLOCK_LEN;
use testkit::relay::LinkFault;

/// The first fault begins within this many milliseconds of load: some writes are under way then.
const OPENING_WITHIN: u64 = 400;
/// The other faults begin within this many milliseconds of load.
const BEGIN_WITHIN: u64 = 2500;
/// Shortest and longest fault, in milliseconds: no lease notices the shortest, and the longest ends all of them.
const LENGTHS: [u64; 2] = [20, 2600];
/// Milliseconds after which another node serves.
const TAKEOVER: u64 = 900;
/// Most further faults of a trial; they may overlap.
const FURTHER_MAX: u64 = 2;
/// Most resyncs that are hit in their middle.
const RESYNCS_HIT_MAX: u64 = 2;
/// MiB/s of resyncs that are to be hit: slow enough to catch one that copies the changes of a second of load.
const SLOW_RESYNC: u64 = 16;
/// Longest delay of a link in milliseconds. Beacons are sent every 50 ms, so they may queue up.
const DELAY_MAX: u64 = 80;
/// Slowest link, in kB/s; the writer writes some ten times as much.
const RATE_MIN: u64 = 1000;
/// Longest time in milliseconds that a disk is slow or frozen: a few of them together are still shorter than
/// `disk-timeout`, after which a replica counts as failed until it is attached again.
const DISK_FAULT_MAX: u64 = 1200;
/// Longest time in milliseconds that a slow disk takes for a request. It serves one after the other.
const SLOWEST: u64 = 10;
/// A damaged or missing byte comes after fewer than two to this power.
const BYTE_BITS: u64 = 16;
/// Nodes that die or stop in a rare branch do so in one of the first few that they take.
const MARKS_MAX: u64 = 5;
/// The others do so in one of these, which nodes that return often take.
pub(super) const NAMED_MARKS: [&str; 6] = [
    "a replica hears that it is outdated (R10)",
    "a replica hears from others that it was added (R19)",
    "a flush waits for what the metadata write beside it says",
    "a peer is lost",
    "serving waits for operations of before (R14)",
    "what the peer may lack is marked (R21)",
];
/// Most packets that a lossy link drops, in percent.
const LOSS_MAX: u64 = 30;
/// Fewest blocks in the bad part of a disk: the writer comes by within some tenths of a second. The most are 64 times as
/// many.
const BAD_BLOCKS_MIN: u64 = 16;
/// What clocks may do, in millionths of the true rate: leases are safe while each is off by at most 1 %.
const CLOCK_RATES: [u64; 3] = [990_000, 1_000_000, 1_010_000];

/// A node by its role when the fault begins: nobody knows in advance which one serves then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Who {
    /// The data node that acknowledged last.
    Serving,
    /// Its peer.
    Peer,
    /// The third voter, which has no data.
    Arbitrator,
}

impl Who {
    pub(super) fn node(self, serving: usize) -> usize {
        match self {
            Self::Serving => serving,
            Self::Peer => A + B - serving,
            Self::Arbitrator => ARBITRATOR,
        }
    }
}

const ALL: [Who; 3] = [Who::Serving, Who::Peer, Who::Arbitrator];

/// All faults of a trial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// In the order in which they begin.
    pub(super) faults: Vec<Scheduled>,
    /// Faults in the middle of a resync, one after the other, once all `faults` are over.
    pub(super) in_resync: Vec<Scheduled>,
    /// `[resync] max-rate`, in MiB/s.
    pub(super) resync_rate: Option<u64>,
    /// When writes are acknowledged, and so which of them may be lost.
    pub(super) protocol: ReplicationProtocol,
    /// Whether the nodes speak TLS.
    pub(super) tls: bool,
    /// The writer uses vhost-user instead of NBD.
    pub(super) vhost_user: bool,
    /// What a data node that was killed and started again does to itself.
    pub(super) mark: Option<AtMark>,
    /// How fast the clock of each node runs, in millionths of the true rate.
    pub(super) clocks: [u64; NODES],
    /// Hosts can lose power. That needs disks that not every machine can have, and that are slower than files.
    pub(super) volatile: bool,
    /// What comes when all other faults are over. It needs these disks, too.
    pub(super) bad_disk: Option<BadDisk>,
}

/// A part of a disk that fails, swallows writes or misdirects them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BadDisk {
    pub(super) fault: DiskFault,
    pub(super) of: Who,
    /// How many blocks, from the first of a region that the writer writes to.
    pub(super) blocks: u64,
}

impl Plan {
    /// What its faults do, except for the bad disk.
    pub(super) fn whats(&self) -> impl Iterator<Item = &Fault<Who>> {
        self.faults.iter().chain(&self.in_resync).map(|it| &it.what)
    }

    /// In their order: when a fault begins or ends, its index in [`Self::whats`], and whether it begins. The end of a fault
    /// in a resync counts from its beginning.
    pub(super) fn events(&self) -> Vec<(When, usize, bool)> {
        let mut events = Vec::new();
        for (index, fault) in self.faults.iter().chain(&self.in_resync).enumerate() {
            let end = match fault.when {
                When::After(begin) => begin + fault.length,
                When::Resynced(_) => fault.length,
            };
            events.extend([(fault.when, index, true), (When::After(end), index, false)]);
        }
        events[..2 * self.faults.len()].sort();
        events
    }

    /// Whether something is done to bytes on their way. Else hosts of their own need no relay, and one TCP connection
    /// goes from daemon to daemon.
    pub(super) fn needs_relay(&self) -> bool {
        self.whats()
            .any(|it| matches!(it, Fault::Links(fault, _) if *fault != LinkFault::Cut))
    }

    /// Whether it has faults that no relay can make on loopback.
    pub(super) fn needs_own_hosts(&self) -> bool {
        self.whats().any(|it| matches!(it, Fault::Packets(..)))
    }
}

/// One fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Scheduled {
    /// When it begins.
    pub(super) when: When,
    /// How long it lasts.
    pub(super) length: Duration,
    /// What it is.
    pub(super) what: Fault<Who>,
}

/// When a fault begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum When {
    /// This long after the first acknowledged write.
    After(Duration),
    /// Once a resync has done this part of its work, in percent.
    Resynced(u32),
}

impl fmt::Display for Scheduled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (length, what) = (self.length.as_millis(), &self.what);
        match self.when {
            When::After(at) => write!(f, "{} ms: {what:?} for {length} ms", at.as_millis()),
            When::Resynced(percent) => write!(f, "resync at {percent} %: {what:?} for {length} ms"),
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults = self.faults.iter().chain(&self.in_resync);
        let words: Vec<_> = faults.map(ToString::to_string).collect();
        let tls = if self.tls { " in TLS" } else { "" };
        write!(f, "protocol {}{tls}; {}", self.protocol, words.join("; "))?;
        if self.vhost_user {
            f.write_str("; through vhost-user")?;
        }
        if let Some(BadDisk { fault, of, blocks }) = self.bad_disk {
            write!(f, "; at last: {fault:?} {blocks} blocks of {of:?}")?;
        }
        if let Some(rate) = self.resync_rate {
            write!(f, "; resyncs at {rate} MiB/s")?;
        }
        if self.clocks != TRUE_CLOCKS {
            write!(f, "; clocks at {:?} millionths of their rate", self.clocks)?;
        }
        match self.mark {
            Some(mark) => write!(f, "; nodes that return: {mark:?}"),
            None => Ok(()),
        }
    }
}

/// The plan that belongs to a seed.
pub(super) fn draw(seed: u64) -> Plan {
    let mut random = Random::new(seed);
    let volatile = random.below(4) == 0;
    let mut faults = vec![draw_opening(&mut random, volatile)];
    for _ in 0..random.below(FURTHER_MAX + 1) {
        let when = When::After(Duration::from_millis(random.below(BEGIN_WITHIN)));
        faults.push(draw_fault(&mut random, when, volatile));
    }
    faults.sort_by_key(|fault| fault.when);
    let bad_disk = (volatile && random.below(3) == 0).then(|| draw_bad_disk(&mut random));
    let hits = random.below(RESYNCS_HIT_MAX + 1);
    let in_resync = (0..hits).map(|_| {
        let when = When::Resynced(u32::try_from(random.below(95)).unwrap_or(0));
        draw_fault(&mut random, when, volatile)
    });
    Plan {
        faults,
        in_resync: in_resync.collect(),
        resync_rate: (hits > 0).then_some(SLOW_RESYNC),
        protocol: match random.below(4) {
            0 => ReplicationProtocol::A,
            1 => ReplicationProtocol::B,
            _ => ReplicationProtocol::C,
        },
        tls: random.below(4) == 0,
        // A fail-point could be hit while the disk is bad, which has to be the only fault.
        mark: draw_mark(&mut random).filter(|_| bad_disk.is_none()),
        clocks: match random.below(2) {
            0 => TRUE_CLOCKS,
            _ => std::array::from_fn(|_| CLOCK_RATES[random.index(CLOCK_RATES.len())]),
        },
        volatile,
        bad_disk,
        vhost_user: random.below(3) == 0,
    }
}

fn draw_mark(random: &mut Random) -> Option<AtMark> {
    let mark = match random.below(2) {
        0 => Mark::Nr(1 + random.below(MARKS_MAX)),
        _ => Mark::Named(NAMED_MARKS[random.index(NAMED_MARKS.len())]),
    };
    match random.below(4) {
        0 => Some(AtMark::Die(mark)),
        1 => Some(AtMark::Stop(mark)),
        _ => None,
    }
}

/// Only the Secondary's disk lies: a guest would read from the Primary's what it did, and a repair would copy that.
fn draw_bad_disk(random: &mut Random) -> BadDisk {
    let astray = DiskFault::Misdirect(BLOCK_LEN << random.below(11));
    let (fault, of) = match random.below(4) {
        0 => (DiskFault::Fail, Who::Serving),
        1 => (DiskFault::Fail, Who::Peer),
        2 => (DiskFault::Swallow, Who::Peer),
        _ => (astray, Who::Peer),
    };
    let blocks = BAD_BLOCKS_MIN << random.below(7);
    BadDisk { fault, of, blocks }
}

/// A fault that removes the serving node for longer than the others wait for it.
fn draw_opening(random: &mut Random, volatile: bool) -> Scheduled {
    let what = match random.below(100) {
        _ if volatile => draw_power_cut(random, [Who::Serving, Who::Peer]),
        0..50 => Fault::Kill(vec![Who::Serving]),
        50..70 => Fault::Stop(Who::Serving),
        70..90 => isolate(Who::Serving),
        _ => cut(from_all(Who::Serving)
            .map(|(it, other)| (other, it))
            .collect()),
    };
    Scheduled {
        when: When::After(Duration::from_millis(random.below(OPENING_WITHIN))),
        length: draw_long(random),
        what,
    }
}

fn draw_fault(random: &mut Random, when: When, volatile: bool) -> Scheduled {
    let length = draw_length(random);
    let what = draw_what(random, volatile);
    let longest = match what {
        Fault::Disk(..) => DISK_FAULT_MAX,
        _ => LENGTHS[1],
    };
    Scheduled {
        when,
        length: length.min(Duration::from_millis(longest)),
        what,
    }
}

fn draw_length(random: &mut Random) -> Duration {
    if random.below(3) > 0 {
        return draw_long(random);
    }
    // Each doubling of the length is equally likely, so short faults are as frequent as long ones.
    let shortest = LENGTHS[0] << random.below(u64::from((TAKEOVER / LENGTHS[0]).ilog2()));
    Duration::from_millis(shortest + random.below(shortest))
}

fn draw_long(random: &mut Random) -> Duration {
    Duration::from_millis(TAKEOVER + random.below(LENGTHS[1] - TAKEOVER))
}

fn draw_what(random: &mut Random, volatile: bool) -> Fault<Who> {
    // The serving node is hit more often, because its peer then has to act.
    let data_nodes = match random.below(3) {
        0 => [Who::Peer, Who::Serving],
        _ => [Who::Serving, Who::Peer],
    };
    let any = [Who::Serving, Who::Serving, Who::Peer, Who::Arbitrator][random.index(4)];
    let other = from_all(any).nth(random.index(2)).map_or(any, |it| it.1);
    if volatile && random.below(2) == 0 {
        let slow = DiskFault::Slow(Duration::from_millis(1 + random.below(SLOWEST)));
        return match random.below(6) {
            0 => Fault::Disk(slow, data_nodes[0]),
            1 => Fault::Disk(DiskFault::Freeze, data_nodes[0]),
            _ => draw_power_cut(random, data_nodes),
        };
    }
    match random.below(112) {
        0..24 => Fault::Kill(vec![data_nodes[0]]),
        24..32 => Fault::Kill(data_nodes.to_vec()),
        32..37 => Fault::Kill(vec![Who::Arbitrator]),
        37..49 => Fault::Stop(any),
        49..57 => isolate(any),
        57..64 => cut(vec![(any, other), (other, any)]),
        64..68 => cut(from_all(any).collect()),
        68..72 => cut(vec![(any, other)]),
        72..84 => draw_loss(random, (any, other)),
        _ => draw_bad_link(random, (any, other)),
    }
}

/// The hosts of the first data node, of both, or of all nodes lose power.
fn draw_power_cut(random: &mut Random, data_nodes: [Who; 2]) -> Fault<Who> {
    Fault::PowerCut(match random.below(4) {
        0 => data_nodes.to_vec(),
        1 => [&data_nodes[..], &[Who::Arbitrator]].concat(),
        _ => vec![data_nodes[0]],
    })
}

/// A link that is disturbed but not cut: `any`, or the one between the data nodes if the fault needs much data.
fn draw_bad_link(random: &mut Random, any: (Who, Who)) -> Fault<Who> {
    let data = (Who::Serving, Who::Peer);
    // Each doubling of the distance is equally likely.
    let bits = 1 + random.below(BYTE_BITS);
    let byte = random.below(1 << bits);
    let (fault, link) = match random.below(6) {
        0 => (LinkFault::Hold, any),
        1 => (LinkFault::Delay(1 + random.below(DELAY_MAX)), any),
        2 => (LinkFault::Rate(RATE_MIN << random.below(4)), data),
        3 => (LinkFault::Flip(byte), data),
        4 => (LinkFault::Replay, any),
        _ => (LinkFault::End(byte), data),
    };
    Fault::Links(fault, draw_directions(random, link))
}

/// A link that loses some packets, `any`, or one that loses all of them on one network.
fn draw_loss(random: &mut Random, any: (Who, Who)) -> Fault<Who> {
    let (only_on, percent, link) = match random.below(4) {
        0 => (Some(Net::Backplane), 100, (Who::Serving, Who::Peer)),
        1 => (Some(Net::Lan), 100, any),
        _ => (None, 1 + random.below(LOSS_MAX), any),
    };
    Fault::Packets(Loss { only_on, percent }, draw_directions(random, link))
}

/// One direction between two nodes, or both.
fn draw_directions(random: &mut Random, (one, other): (Who, Who)) -> Vec<(Who, Who)> {
    match random.below(3) {
        0 => vec![(one, other)],
        1 => vec![(other, one)],
        _ => vec![(one, other), (other, one)],
    }
}

/// The links from a node to the others.
fn from_all(node: Who) -> impl Iterator<Item = (Who, Who)> {
    let others = ALL.into_iter().filter(move |other| *other != node);
    others.map(move |other| (node, other))
}

fn cut(links: Vec<(Who, Who)>) -> Fault<Who> {
    Fault::Links(LinkFault::Cut, links)
}

fn isolate(node: Who) -> Fault<Who> {
    cut(from_all(node)
        .flat_map(|(it, other)| [(it, other), (other, it)])
        .collect())
}

#[cfg(test)]
mod tests;
