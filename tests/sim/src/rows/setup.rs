//! What a story begins with (`with …`), and the plan that a seed makes of it.
//!
//! A story names the time that a takeover may take. So latencies stay within what the profile `fast` is meant for, and
//! engine and controller take no unusual ways (`buggify!`), each of which costs time.

use replicator::types::time::Duration;
use replicator::types::{
    AheadTerms, BlockIndex, CongestionPolicy, Failover, NodeId, ReplicationProtocol, VolumeId,
    VolumeRow,
};

use crate::clock::{MICROS, MILLIS, RATE_PPM_MAX, SECS, SimTime};
use crate::draws::Draws;
use crate::net::NetOptions;
use crate::plan::{COMPLETE_FROM, Fault, FaultWhat, Mischief, Op, OpKind, Options, Plan, Profile};
use crate::rng::{Rng, Stream};
use crate::stamp::CELLS_PER_BLOCK;

use super::deed::{node, number};
use super::story::time;

/// Size of the resource.
const VOLUME_BLOCKS: u64 = 96;
/// Size to which it can grow.
pub(super) const DEVICE_BLOCKS: u64 = 128;
/// Number of different seeds. Each has [`CANDIDATES`] among those whose runs have every checker.
const SEEDS: u64 = 100_000_000_000;
/// Odd and no multiple of three, since some options go by the remainders of a seed.
const CANDIDATES: u64 = 61;
/// A moment that no story reaches.
pub(crate) const NEVER: SimTime = SimTime(u64::MAX / 2);

/// What a story begins with. Without any word it is a pair with one volume and its guest, under protocol C and the
/// profile `fast`.
#[derive(Clone, Debug)]
pub struct Setup {
    profile: Profile,
    protocol: ReplicationProtocol,
    failover: Failover,
    ahead: AheadTerms,
    volumes: u64,
    /// By how many parts per million the clock of A is slow, and that of B fast; `None`: they are drawn.
    clock_error: Option<i64>,
    doubles: bool,
    keeps_order: bool,
    /// The node that has the profile `fast`, whatever the others have.
    pub(crate) fast_node: Option<NodeId>,
    /// Mean time between two requests, in nanoseconds.
    pub(crate) request_gap: u64,
    /// Number of resources. Only the first has engines.
    pub(crate) resources: u64,
    /// Every second resource begins on B.
    pub(crate) spread: bool,
    /// Number of pairs, whose arbitrators share a disk.
    pub(crate) pairs: u64,
    /// Each resource has a guest.
    pub(crate) guests: bool,
    /// These guests are services on the hosts.
    pub(crate) service: bool,
    /// How long a guest may stay frozen, in nanoseconds.
    pub(crate) freeze_limit: u64,
    /// Daemons attach failed disks again.
    pub(crate) reattach: bool,
    /// The node whose disk holds data before the first promotion. The resource begins there.
    pub(crate) data_on: Option<NodeId>,
    /// Hosts have an armed watchdog.
    pub(crate) watchdog: bool,
    /// Hosts have the hook `pre-promote`.
    pub(crate) pre_promote: bool,
    /// Hosts have the hook `fence`.
    pub(crate) fence: bool,
    /// Hosts ping the gateway of the LAN.
    pub(crate) ping: bool,
    /// Resources prefer the node on which they began, and go back after this hold-down, in nanoseconds.
    pub(crate) failback: Option<u64>,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            profile: Profile::Fast,
            protocol: ReplicationProtocol::C,
            failover: Failover::Auto,
            ahead: AheadTerms::default(),
            volumes: 1,
            clock_error: None,
            doubles: false,
            keeps_order: false,
            fast_node: None,
            request_gap: 25 * MILLIS,
            resources: 1,
            spread: false,
            pairs: 1,
            guests: true,
            service: false,
            freeze_limit: 600 * SECS,
            reattach: false,
            data_on: None,
            watchdog: false,
            pre_promote: false,
            fence: false,
            ping: false,
            failback: None,
        }
    }
}

impl Setup {
    pub(super) fn add(&mut self, text: &str) -> Result<(), String> {
        match text.split(' ').collect::<Vec<_>>()[..] {
            ["profile", "default"] => self.profile = Profile::Default,
            ["profile", "fast", "on", at] => self.fast_node = Some(node(at)?),
            ["protocol", "A"] => self.protocol = ReplicationProtocol::A,
            ["protocol", "B"] => self.protocol = ReplicationProtocol::B,
            ["failover", "manual"] => self.failover = Failover::Manual,
            ["failover", "bounded"] => self.failover = Failover::Bounded,
            ["lag", most] => self.ahead.age = Duration::from_nanos(time(most)?),
            ["pull-ahead"] => self.ahead.beyond = CongestionPolicy::PullAhead,
            ["no", "flush-sync"] => self.ahead.flush_sync = false,
            [count, "volumes"] => self.volumes = number(count)?.clamp(1, 3),
            ["worst", "clocks"] => self.clock_error = Some(10_000),
            ["clocks", "off", "by", percent] => {
                let ppm = number(percent.trim_end_matches('%'))?.saturating_mul(10_000);
                self.clock_error = i64::try_from(ppm.min(RATE_PPM_MAX)).ok();
            }
            ["doubled", "datagrams"] => self.doubles = true,
            ["ordered", "datagrams"] => self.keeps_order = true,
            ["requests", "every", gap] => self.request_gap = time(gap)?.max(MILLIS),
            [count, "resources"] => self.resources = number(count)?.max(1),
            ["half", "on", "B"] => self.spread = true,
            [count, "pairs"] => self.pairs = number(count)?.max(1),
            ["no", "guests"] => self.guests = false,
            ["data", "on", at] => self.data_on = Some(node(at)?),
            ["service"] => self.service = true,
            ["freeze-limit", limit] => self.freeze_limit = time(limit)?,
            ["reattach"] => self.reattach = true,
            ["watchdog"] => self.watchdog = true,
            ["hook", "pre-promote"] => self.pre_promote = true,
            ["hook", "fence"] => self.fence = true,
            ["ping"] => self.ping = true,
            ["failback", "after", hold_down] => self.failback = Some(time(hold_down)?),
            _ => return Err(format!("a story cannot begin with `{text}`")),
        }
        Ok(())
    }

    /// A plan in which nothing happens yet. What is sent to the nodes in `replayed` is recorded.
    pub(crate) fn plan(&self, seed: u64, replayed: impl Iterator<Item = NodeId>) -> Plan {
        let mut seed = COMPLETE_FROM + seed % SEEDS * CANDIDATES;
        while Draws::new(seed).choices(SimTime(0)).is_some() {
            seed += 1;
        }
        let replay = |to| Fault {
            at: NEVER,
            length: MILLIS,
            what: FaultWhat::Wire(Mischief::Replay(to)),
        };
        // No later request is larger, which the checker of memory relies on.
        let largest = Op {
            at: SimTime(0),
            client: 0,
            follows: false,
            kind: OpKind::Write { fua: false },
            first_cell: 0,
            cells: 8 * CELLS_PER_BLOCK,
        };
        Plan {
            seed,
            options: self.options(seed),
            ops: vec![largest],
            faults: replayed.map(replay).collect(),
        }
    }

    fn options(&self, seed: u64) -> Options {
        let mut rng = Rng::keyed(seed, Stream::Options, 90);
        let drawn = Plan::of_seed(0).options;
        let mut rate = || i64::try_from(rng.below(20_001)).expect("small") - 10_000;
        let rate_ppm = match self.clock_error {
            Some(error) => [-error, error, rate()],
            None => [rate(), rate(), rate()],
        };
        let starts = (0..self.volumes).map(|place| {
            let id = VolumeId(place.try_into().expect("few volumes"));
            (id, BlockIndex(place * VOLUME_BLOCKS / self.volumes))
        });
        let delay_min = rng.log_between(20 * MICROS, 500 * MICROS);
        let jitter = rng.log_between(MICROS, 2 * MILLIS);
        let is_behind = self.protocol == ReplicationProtocol::A;
        Options {
            profile: self.profile,
            protocol: self.protocol,
            failover: self.failover,
            ahead: self.ahead,
            row: VolumeRow::from_starts(starts.collect()).expect("in ascending order"),
            volume_blocks: VOLUME_BLOCKS,
            device_blocks: DEVICE_BLOCKS,
            hot_blocks: (0..32).map(|nr| 3 * nr + rng.below(3)).collect(),
            al_slots: rng.pick(&[2, 16]),
            metadata: Vec::new(),
            clients: rng.between(1, 3),
            depth: rng.log_between(if is_behind { 16 } else { 1 }, 16),
            safety: NEVER,
            net: NetOptions {
                delay_min,
                delay_max: delay_min + if self.keeps_order { 0 } else { jitter },
                loss_per_mille: 0,
                double_per_mille: if self.doubles { 300 } else { 0 },
            },
            disk_latency: [20 * MICROS, rng.log_between(100 * MICROS, 3 * MILLIS)],
            store_latency: [100 * MICROS, rng.log_between(200 * MICROS, 5 * MILLIS)],
            thread_delay: [MICROS, rng.log_between(2 * MICROS, 500 * MICROS)],
            tears_at: 32,
            patient: false,
            // A peer on a narrow link is not to be taken for a silent one.
            peer_timeout: is_behind.then_some(20 * SECS),
            rate_ppm,
            zero_proven: rng.chance(800) && self.data_on.is_none(),
            bad_sectors: true,
            flushes_lose: true,
            nbd: rng.chance(333),
            kinds: Vec::new(),
            ..drawn
        }
    }
}
