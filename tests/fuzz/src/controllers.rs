//! Datagrams of voters: one that was understood can be encoded again, and no sequence of them breaks a node.
//!
//! Real datagrams have a seal that only members of the cluster can make. So this tests what a faulty member
//! could do. Whatever that is: a voter keeps its promises, and answers only what its disk holds (`votes.rs`); a
//! datagram for another cluster or node has no effect.

// SPDX-License-Identifier: MIT OR Apache-2.0

#[cfg(test)]
mod tests;
mod votes;

use std::collections::VecDeque;
use std::sync::LazyLock;
use std::time::Duration;

use replicator::types::{Instant, NodeId, OpId, ResourceId, VoterId};
use twinblk_host::identity::SECRET_LEN;
use twinblk_host::identity::sealing::DatagramKeys;
use twinblk_quorum::controller::wire::header::HEADER_LEN;
use twinblk_quorum::controller::{
    Action, Command, Configured, Controller, ControllerSettings, DATAGRAM_LEN_MAX, Datagram, Input,
    OrderId, Timing, VoterRecord,
};
use twinblk_quorum::paths::Probe;

use votes::Votes;

const RESOURCE: ResourceId = ResourceId(1);
const START: Instant = Instant(1_000_000_000);
/// Bits beside the length of a datagram: until the next one the disk ends no write; the writes that it ends fail.
const SLOW: u16 = 1 << 15;
const FAILING: u16 = 1 << 14;
const CLUSTER: u64 = 0x2020_2020_2020_2020;
/// Offset of a datagram's checksum.
const CRC_AT: usize = HEADER_LEN - 4;
/// Offsets of sender and receiver.
const NODES_AT: core::ops::Range<usize> = 5..7;

/// The keys of the nodes A and B.
static KEYS: LazyLock<[DatagramKeys; 2]> = LazyLock::new(|| {
    let secret = [5; SECRET_LEN];
    [NodeId::A, NodeId::B].map(|node| DatagramKeys::new(&secret, 1, node))
});

/// Fuzzes a node: one byte of choices, then datagrams, each after two bytes with its length and the state of the disk.
pub fn datagrams(data: &[u8]) {
    if let Some(choice) = data.first() {
        let node = NodeId::ALL[usize::from(choice % 3)];
        compare(|| controller(node, START), node, data);
    }
}

/// Runs a controller and, if some datagrams were not for it, another one that does not get those.
fn compare(make: impl Fn() -> Controller, node: NodeId, data: &[u8]) {
    let all = run(make(), node, data, Strays::Heard);
    if all.has_strays {
        let own = run(make(), node, data, Strays::Lost);
        let [state, own_state] = [&all, &own].map(|it| it.controller.voters(it.now));
        assert!(
            all.actions == own.actions && state == own_state,
            "a datagram for others has an effect"
        );
    }
}

/// What happens to datagrams that are not from another node of this cluster to this node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Strays {
    Heard,
    Lost,
}

fn run(controller: Controller, node: NodeId, data: &[u8], strays: Strays) -> Voter {
    let mut voter = Voter {
        controller,
        node,
        now: START,
        writing: VecDeque::new(),
        votes: Votes::default(),
        actions: Vec::new(),
        has_strays: false,
    };
    if data[0] & 4 != 0 && node.is_data() {
        let order = Input::Order {
            order: OrderId(1),
            resource: RESOURCE,
            what: Command::Primary,
            deadline: START.plus(Duration::from_secs(60)),
        };
        voter.settle(order, 0);
    }
    let mut rest = &data[1..];
    while let Some((head, after)) = rest.split_first_chunk::<2>() {
        let head = u16::from_be_bytes(*head);
        let len = usize::from(head & !(SLOW | FAILING)) % (DATAGRAM_LEN_MAX + 8);
        let (bytes, after) = after.split_at(len.min(after.len()));
        rest = after;
        let mut bytes = bytes.to_vec();
        make_checksum_right(&mut bytes);
        let Ok(datagram) = Datagram::decode(&bytes) else {
            continue;
        };
        let again = Datagram::decode(&datagram.encode());
        assert_eq!(
            again.as_ref(),
            Ok(&datagram),
            "what was understood is said again"
        );
        let header = datagram.header;
        let is_stray = header.cluster != CLUSTER || header.to != node || header.from == node;
        voter.has_strays |= is_stray;
        voter.votes.note_heard(&datagram);
        let input = if is_stray && strays == Strays::Lost {
            // The end of a write that never began: only the time is new.
            let op = OpId(u64::MAX);
            Input::Persisted { op, ok: true }
        } else {
            Input::Received { path: 0, datagram }
        };
        voter.now = voter.now.plus(Duration::from_millis(40));
        voter.settle(input, head);
        voter.settle(Input::Tick, head);
    }
    // A write that failed is tried again.
    voter.now = voter.now.plus(Duration::from_secs(1));
    voter.settle(Input::Tick, 0);
    voter
}

/// A controller with its disk.
struct Voter {
    controller: Controller,
    node: NodeId,
    now: Instant,
    writing: VecDeque<(OpId, ResourceId, VoterRecord)>,
    votes: Votes,
    /// Everything that it did.
    actions: Vec<Action>,
    has_strays: bool,
}

impl Voter {
    /// Handles an input, and the ends of writes as far as the bits of `disk` allow.
    fn settle(&mut self, input: Input, disk: u16) {
        self.handle(input);
        while disk & SLOW == 0
            && let Some((op, resource, record)) = self.writing.pop_front()
        {
            let ok = disk & FAILING == 0;
            if ok {
                self.votes.note_durable(resource, &record);
            }
            self.handle(Input::Persisted { op, ok });
        }
    }

    fn handle(&mut self, input: Input) {
        let mut out = Vec::new();
        self.controller.handle(self.now, input, &mut out);
        self.votes.check(self.node, &out);
        for action in &out {
            match action {
                Action::Persist {
                    op,
                    resource,
                    record,
                } => self.writing.push_back((*op, *resource, *record)),
                Action::Send { datagram, .. } => {
                    assert_eq!(Datagram::decode(&datagram.encode()).as_ref(), Ok(datagram));
                }
                _ => {}
            }
        }
        self.actions.extend(out);
    }
}

/// Fuzzes what anybody can send to a node: one byte of choices, then a datagram. It passes only if a node of the
/// cluster has sealed it, and nobody has changed it since.
pub fn sealed(data: &[u8]) {
    if let Ok(probe) = Probe::decode(&[b"TBKP", data].concat()) {
        assert_eq!(Probe::decode(&probe.encode()), Ok(probe));
    }
    let Some((choice, datagram)) = data.split_first() else {
        return;
    };
    let [of_a, of_b] = &*KEYS;
    assert_eq!(of_b.open(datagram), None, "nobody guesses a seal");
    let mut sealed = datagram.to_vec();
    of_a.seal(NodeId::B, &mut sealed);
    let nodes = [NodeId::A.raw(), NodeId::B.raw()];
    let is_ours = datagram.get(NODES_AT) == Some(nodes.as_slice());
    assert_eq!(of_b.open(&sealed), is_ours.then_some(datagram));
    let at = usize::from(*choice) % sealed.len();
    sealed[at] ^= 1;
    assert_eq!(of_b.open(&sealed), None, "byte {at} was changed");
}

/// Fuzzes the record that a voter keeps of a resource on its disk. The store has checksums, so this only
/// matters if they fail.
pub fn record(data: &[u8]) {
    if let Ok(record) = VoterRecord::decode(data) {
        let again = VoterRecord::decode(&record.encode());
        assert_eq!(again, Ok(record));
    }
}

fn make_checksum_right(bytes: &mut [u8]) {
    if bytes.len() < HEADER_LEN {
        return;
    }
    let before = crc32c::crc32c(&bytes[..CRC_AT]);
    let crc = crc32c::crc32c_append(before, &bytes[HEADER_LEN..]);
    bytes[CRC_AT..HEADER_LEN].copy_from_slice(&crc.to_le_bytes());
}

fn controller(node: NodeId, now: Instant) -> Controller {
    Controller::new(settings(node), now).expect("the profile is consistent")
}

fn settings(node: NodeId) -> ControllerSettings {
    ControllerSettings {
        node,
        cluster: CLUSTER,
        voter: VoterId(u128::from(node.raw()) + 1),
        boot_id: 1,
        incarnation: 1,
        timing: Timing::FAST,
        answered: Timing::FAST,
        has_arbitrator: true,
        starting_until: Instant::ZERO,
        seed: 1,
        configured: match node.is_data() {
            true => vec![Configured::usual(RESOURCE)],
            false => Vec::new(),
        },
        stored: Vec::new(),
    }
}

/// What a node of a founded pair sends in its first second, in the form of this target's input.
#[cfg(test)]
pub(crate) fn example() -> Vec<u8> {
    let mut now = Instant::ZERO.plus(Duration::from_secs(1));
    let mut controller = controller(NodeId::B, now);
    let mut data = Vec::new();
    for _ in 0..10 {
        now = now.plus(Duration::from_millis(100));
        let mut out = Vec::new();
        controller.handle(now, Input::Tick, &mut out);
        for action in out {
            if let Action::Send { datagram, .. } = action {
                let bytes = datagram.encode();
                data.extend(u16::try_from(bytes.len()).expect("short").to_be_bytes());
                data.extend(bytes);
            }
        }
    }
    assert!(data.len() > 100, "it says something");
    data
}
