//! Datagrams as bytes: garbled, replayed, and in other versions (`plan/mischief.rs`).
//!
//! Versions that do not exist yet are written like the present one, under their own number.

use std::collections::BTreeSet;

use replicator::types::{NodeId, VoterId};
use twinblk_quorum::controller::wire::header::HEADER_LEN;
use twinblk_quorum::controller::wire::message::Part;
use twinblk_quorum::controller::{DATAGRAM_LEN_MAX, Datagram, Header, Input, Versions};

use crate::checkers::Violation;
use crate::clock::{MILLIS, SECS};
use crate::draws::Whose;
use crate::net::Path;
use crate::plan::{FaultWhat, Mischief, Plan, Program};
use crate::rng::{Rng, Stream};

use super::bad_frames::within;
use super::node::Arrival;
use super::{Event, World};

/// Places of fields in a header.
const VERSION_AT: usize = 4;
const CRC_AT: usize = HEADER_LEN - 4;
/// Shortest and longest pause between two replays.
const REPLAY_PAUSE: [u64; 2] = [2 * MILLIS, SECS / 4];
/// Most datagrams of one replay, which are in their old order.
const REPLAYED_MAX: u64 = 12;
/// The voter store of a node of another cluster.
const STRANGER: VoterId = VoterId(0x5712_a26e);

#[derive(Debug, Default)]
pub(super) struct Datagrams {
    /// Everything that was sent to each node, also if it was lost; `None`: the plan replays nothing to it.
    recorded: [Option<Vec<Vec<u8>>>; 3],
    /// Number of faults that garble datagrams to each node.
    garbled: [u32; 3],
    /// The program with which each node was started last.
    running: [Program; 3],
    /// The one for its next start.
    installed: [Program; 3],
    /// What each process has got from each node, if something is replayed to it.
    got: [[Got; 3]; 3],
    /// Whether a beacon was answered since this was last cleared.
    has_answered: bool,
}

#[derive(Debug, Default)]
struct Got {
    stores: BTreeSet<u128>,
    /// Incarnation and sequence number of each datagram.
    numbers: BTreeSet<(u32, u64)>,
}

impl Got {
    /// Notes a datagram. Returns whether the process can know that it is old: it has got it before, or one of a later
    /// life. Of two voter stores it can only guess which is the present one.
    fn is_old(&mut self, header: &Header) -> bool {
        self.stores.insert(header.voter.0);
        let newest = self.numbers.last().map(|(incarnation, _)| *incarnation);
        let is_first = self.numbers.insert((header.incarnation, header.seq));
        self.stores.len() == 1 && (!is_first || newest > Some(header.incarnation))
    }
}

impl Datagrams {
    pub(super) fn of(plan: &Plan) -> Self {
        let mut datagrams = Self::default();
        for fault in &plan.faults {
            if let FaultWhat::Wire(Mischief::Replay(to)) = fault.what {
                datagrams.recorded[to.index()] = Some(Vec::new());
            }
        }
        datagrams
    }

    /// A node starts. Operators skip no release: it keeps its program if another node could not talk to the new one.
    pub(super) fn note_start(&mut self, node: NodeId) {
        self.got[node.index()] = Default::default();
        let next = self.installed[node.index()];
        let is_far = |other: Program| {
            let pair = [next, other];
            pair.contains(&Program::This) && pair.contains(&Program::AfterNext)
        };
        let mut others = NodeId::ALL.into_iter().filter(|other| *other != node);
        if !others.any(|other| is_far(self.running[other.index()])) {
            self.running[node.index()] = next;
        }
    }

    /// The versions of the node's program.
    pub(super) fn speaks(&self, node: NodeId) -> Versions {
        let now = Versions::OURS.newest;
        let (oldest, newest) = match self.running[node.index()] {
            Program::This => (Versions::OURS.oldest, now),
            Program::Next => (now, now + 1),
            Program::AfterNext => (now + 1, now + 2),
        };
        Versions { oldest, newest }
    }

    /// The bytes of a datagram that is sent.
    pub(super) fn write(&mut self, to: NodeId, datagram: &Datagram) -> Vec<u8> {
        let is_answer = |part: &Part| matches!(part, Part::BeaconAck { .. });
        self.has_answered |= datagram.parts.iter().any(is_answer);
        let version = datagram.header.version;
        let bytes = if Versions::OURS.contains(version) {
            datagram.encode()
        } else {
            let mut ours = datagram.clone();
            ours.header.version = Versions::OURS.newest;
            under(version, ours.encode())
        };
        if let Some(recorded) = &mut self.recorded[to.index()] {
            recorded.push(bytes.clone());
        }
        bytes
    }
}

impl World {
    pub(super) fn mischief_begins(&mut self, nr: usize, mischief: Mischief) {
        match mischief {
            Mischief::Frame { to, flaw } => self.bad_frames.waiting.push((nr, to, flaw)),
            Mischief::Garble(to) => self.datagrams.garbled[to.index()] += 1,
            Mischief::Replay(to) => self.schedule(MILLIS, Event::Replay { nr, to }),
            Mischief::Install { node, program } => self.datagrams.installed[node.index()] = program,
        }
    }

    pub(super) fn mischief_ends(&mut self, nr: usize, mischief: Mischief) {
        match mischief {
            Mischief::Frame { .. } => self.bad_frames.waiting.retain(|(other, ..)| *other != nr),
            Mischief::Garble(to) => self.datagrams.garbled[to.index()] -= 1,
            Mischief::Replay(_) | Mischief::Install { .. } => {}
        }
    }

    /// Sends a piece of the recording to whichever process listens now, whatever is cut.
    pub(super) fn replay(&mut self, nr: usize, to: NodeId) {
        if self.healed || !self.active_faults.contains(&nr) {
            return;
        }
        let mut rng = self.rng(Whose::Node(to), Stream::Datagram);
        let recorded = self.datagrams.recorded[to.index()].as_deref();
        let recorded = recorded.unwrap_or_default();
        let first = within(&mut rng, 0, recorded.len());
        let count = usize::try_from(rng.log_between(1, REPLAYED_MAX)).expect("few");
        let piece: Vec<_> = recorded[first..].iter().take(count).cloned().collect();
        self.trace.say(self.now, || {
            let header = piece.first().map(|bytes| Header::decode(bytes));
            format!("{to:?} gets {} again, from {header:?}", piece.len())
        });
        let path = rng.pick(&Path::ALL) as u8;
        for bytes in piece {
            self.send_to(to, 0, Arrival::Datagram { path, bytes });
        }
        let pause = rng.log_between(REPLAY_PAUSE[0], REPLAY_PAUSE[1]);
        self.schedule(pause, Event::Replay { nr, to });
    }

    pub(super) fn on_datagram(&mut self, node: NodeId, path: u8, bytes: &[u8]) {
        let speaks = self.datagrams.speaks(node);
        let version = bytes[VERSION_AT];
        let read = if !speaks.contains(version) {
            Header::decode(bytes).map(|header| Input::NotUnderstood { header })
        } else if Versions::OURS.contains(version) {
            Datagram::decode(bytes).map(|datagram| Input::Received { path, datagram })
        } else {
            let ours = under(Versions::OURS.newest, bytes.to_vec());
            Datagram::decode(&ours).map(|datagram| Input::Received { path, datagram })
        };
        let input = match read {
            Ok(input) => input,
            Err(error) => {
                let detail = format!("{node:?} cannot decode a datagram: {error}");
                return self.fail(Violation::new("codec", detail));
            }
        };
        let Input::Received { datagram, .. } = &input else {
            return self.step_controller(node, input);
        };
        if self.datagrams.garbled[node.index()] > 0 {
            self.garble(node, path, datagram.clone());
        }
        let header = datagram.header;
        self.patience.note_received(node, datagram, self.now);
        let is_old = self.datagrams.recorded[node.index()].is_some()
            && self.datagrams.got[node.index()][header.from.index()].is_old(&header);
        self.datagrams.has_answered = false;
        self.step_controller(node, input);
        if is_old && self.datagrams.has_answered {
            let detail = format!("{node:?} answers {header:?}");
            self.fail(Violation::new("a replayed datagram is dropped", detail));
        }
    }

    /// The node gets a copy of a datagram that it must drop.
    fn garble(&mut self, node: NodeId, path: u8, mut datagram: Datagram) {
        const PROMISE: &str = "no bad datagram is accepted";
        let mut rng = self.rng(Whose::Node(node), Stream::Datagram);
        if rng.chance(800) {
            let bytes = garbled(&mut rng, &datagram);
            if Datagram::decode(&bytes).is_ok() {
                self.fail(Violation::new(PROMISE, format!("{bytes:02x?}")));
            }
            return;
        }
        let header = &mut datagram.header;
        header.voter = STRANGER;
        match rng.chance(500) {
            true => header.cluster += 1,
            false => header.to = header.from,
        }
        let detail = format!("{node:?} listens to {header:?}");
        self.step_controller(node, Input::Received { path, datagram });
        let now = self.local_now(node);
        let process = self.nodes[node.index()].process.as_ref();
        if process.is_some_and(|it| it.controller.voters(now).ids.contains(&Some(STRANGER))) {
            self.fail(Violation::new(PROMISE, detail));
        }
    }
}

/// Bytes like those of a datagram that are none.
fn garbled(rng: &mut Rng, datagram: &Datagram) -> Vec<u8> {
    let mut bytes = datagram.encode();
    let (version, len) = (bytes[VERSION_AT], bytes.len());
    let at = within(rng, 0, len);
    match rng.below(5) {
        0 => bytes.truncate(at),
        1 => bytes[at] ^= 1 << rng.below(8),
        // The others have the right checksum. No part is as short as one byte.
        2 if len > HEADER_LEN => return under(version, bytes[..len - 1].to_vec()),
        3 => {
            bytes.resize(DATAGRAM_LEN_MAX + 1 + at, 0);
            return under(version, bytes);
        }
        _ => {
            bytes.push(rng.next_u64().to_le_bytes()[0]);
            return under(version, bytes);
        }
    }
    bytes
}

/// The datagram with this version in its header, and the right checksum.
fn under(version: u8, mut bytes: Vec<u8>) -> Vec<u8> {
    bytes[VERSION_AT] = version;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..CRC_AT]), &bytes[HEADER_LEN..]);
    bytes[CRC_AT..HEADER_LEN].copy_from_slice(&crc.to_le_bytes());
    bytes
}
