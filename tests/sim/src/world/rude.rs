//! NBD clients that misbehave beside the guests.
//!
//! Such a client does not count as a fault, so guests keep every deadline and every promise. Whatever its session
//! submits is a violation (`nbd`), except the reads of the one that reads no replies.

use nbd_frontend::proto::constants::command;
use nbd_frontend::proto::request::{HeaderFormat, RequestHeader};
use nbd_frontend::session::limits::{REQUEST_COUNT_MAX, UNSENT_BYTES_MAX};
use nbd_frontend::{ClientCommand, CloseReason};
use replicator::types::{NodeId, RequestId};

use crate::checkers::Violation;
use crate::disk::PAGE_LEN;
use crate::plan::{Op, OpKind, Rudeness};
use crate::socket::Socket;
use crate::stamp::{CELL_LEN, CELLS_PER_BLOCK};

use super::World;
use super::clients::Asked;
use super::nbd::Owner;
use super::node::Arrival;

/// Most blocks of a read whose reply nobody reads.
const READ_BLOCKS_MAX: u64 = 8;
/// More than the headers of a reply with this many blocks, even if every other one is a hole.
const HEADERS_LEN: usize = 1024;

impl World {
    /// A rude client connects to a node that serves, if one does, and hangs up after `length` or at the heal.
    pub(super) fn be_rude(&mut self, how: Rudeness, length: u64) {
        let mut nodes = [NodeId::A, NodeId::B].into_iter();
        let Some((node, nr)) = nodes.find_map(|it| Some((it, self.attach_to(it, Owner::Rude, 0)?)))
        else {
            return;
        };
        self.trace
            .say(self.now, || format!("{node:?} NBD {nr} is rude: {how:?}"));
        let attached = self.nbd.open.get_mut(&nr).expect("it was just made");
        let (socket, size) = (&mut attached.socket, attached.size);
        let is_repelled = match how {
            Rudeness::OutOfRange => is_out_of_range_refused(socket, size),
            Rudeness::Huge => is_huge_refused(socket),
            Rudeness::Garbage => is_garbage_refused(socket),
            Rudeness::TornWrite => {
                let bytes = torn_write(socket, size);
                self.send_bytes(nr, &bytes);
                true
            }
            Rudeness::Deaf => {
                self.ask_for_too_much(nr);
                true
            }
        };
        if !is_repelled {
            let detail = format!("{node:?} does not refuse a client that sends {how:?}");
            self.fail(Violation::new("bad requests have no effect", detail));
        }
        let stays = length.min(self.plan.options.safety.0.saturating_sub(self.now.0));
        self.send_to(node, stays, Arrival::NbdEnd { socket: nr });
    }

    /// Sends one read so often that the replies are more than the session may hold.
    fn ask_for_too_much(&mut self, nr: u64) {
        let attached = self.nbd.open.get_mut(&nr).expect("it was just made");
        let all = attached.size / PAGE_LEN as u64;
        // Blocks with data, since zeroes need not be sent.
        let writes = self.plan.ops.iter().rev().filter(|op| op.at < self.now);
        let writes = writes.filter(|op| matches!(op.kind, OpKind::Write { .. }));
        let mut blocks = writes.map(|op| op.first_cell / CELLS_PER_BLOCK);
        let first = blocks.find(|block| *block < all).unwrap_or(0);
        let blocks = first..all.min(first + READ_BLOCKS_MAX);
        let blocks = blocks.take_while(|it| !self.is_damaged(*it)).count();
        if blocks == 0 {
            return;
        }
        let attached = self.nbd.open.get_mut(&nr).expect("it was just made");
        attached.socket.unread = Some(0);
        attached.repeats = Some(Op {
            at: self.now,
            client: u64::MAX,
            follows: false,
            kind: OpKind::Read,
            first_cell: first * CELLS_PER_BLOCK,
            cells: blocks as u64 * CELLS_PER_BLOCK,
        });
        let len = blocks * PAGE_LEN;
        let (offset, socket) = (first * PAGE_LEN as u64, &attached.socket);
        let read = header(socket, command::READ, offset, len as u64);
        self.send_bytes(nr, &read.repeat(unread_max(len) / len + 16));
    }

    /// Notes a read that the session of a rude client has submitted. It is judged like that of a guest.
    pub(super) fn ask_as_stranger(&mut self, node: NodeId, op: Op) -> Option<RequestId> {
        let (request, asked) = (self.next_request(), Asked::of_stranger(op, self.now));
        self.node(node).engine_side()?.asked.insert(request, asked);
        Some(request)
    }

    /// The session of a client that is still there stays open, and holds no more than its limits allow.
    pub(super) fn watch_rude(&mut self, nr: u64) {
        let attached = &self.nbd.open[&nr];
        let cells = attached.repeats.map_or(0, |op| op.cells);
        let len = usize::try_from(cells).expect("a few") * CELL_LEN;
        let socket = &attached.socket;
        let (unread, count) = (socket.unread.unwrap_or(0), socket.session.in_flight_count());
        if let Some(reason) = socket.closed {
            let detail = format!("NBD {nr} is closed: {reason}");
            self.fail(Violation::new("reply fits", detail));
        } else if unread > unread_max(len) || count > REQUEST_COUNT_MAX {
            let detail = format!("NBD {nr} holds {unread} bytes of replies and {count} requests");
            self.fail(Violation::new("memory is bounded", detail));
        }
    }
}

/// Most bytes that wait for a client whose reads have `len` bytes: the limit, and the replies to all that was in flight
/// or was waiting for a place when the limit was reached.
fn unread_max(len: usize) -> usize {
    UNSENT_BYTES_MAX + (REQUEST_COUNT_MAX + 1) * (len + HEADERS_LEN)
}

/// Whether each kind of request gets an error if it does not end in the volume, and the connection stays.
fn is_out_of_range_refused(socket: &mut Socket, size: u64) -> bool {
    (0..8).all(|nr| {
        let len = socket.rng.pick(&[1_u16, 512, 4096, 8192]);
        let (data, len, fua) = (&vec![0xee; len.into()], u32::from(len), false);
        let (just_over, wraps) = (u64::from(len) - 1, u64::MAX - u64::from(len) + 1);
        let places = [
            size,
            size.saturating_sub(just_over),
            1 << 32,
            1 << 63,
            wraps,
        ];
        let offset = socket.rng.pick(&places);
        let long = socket.rng.pick(&[len, u32::MAX]);
        let command = match nr % 4 {
            0 => ClientCommand::Read { offset, len },
            1 => ClientCommand::Write { offset, data, fua },
            2 => ClientCommand::Trim {
                offset,
                len: long,
                fua,
            },
            _ => ClientCommand::WriteZeroes {
                offset,
                len: long,
                no_hole: false,
                fua,
            },
        };
        let cookie = socket.client.submit(command).ok();
        let bytes = socket.client.take_output();
        let is_idle = submits_nothing(socket, &bytes);
        let refused = socket.client.next_reply().filter(|it| it.result.is_err());
        is_idle && socket.closed.is_none() && refused.is_some_and(|it| Some(it.cookie) == cookie)
    })
}

/// Whether the session closes when a write is announced that is too long, before it takes memory for it.
fn is_huge_refused(socket: &mut Socket) -> bool {
    let format = format_of(socket);
    let longest = match format {
        HeaderFormat::Compact => u32::MAX.into(),
        HeaderFormat::Extended => u64::MAX,
    };
    let lengths = [u64::from(format.payload_len_max()) + 1, 1 << 31, longest];
    let len = socket.rng.pick(&lengths);
    let bytes = header(socket, command::WRITE, 0, len);
    submits_nothing(socket, &bytes) && socket.closed == Some(CloseReason::PayloadTooLong { len })
}

/// Whether the session closes when one bit of a request's magic is wrong, whatever follows.
fn is_garbage_refused(socket: &mut Socket) -> bool {
    let mut bytes = header(socket, command::WRITE_ZEROES, 0, PAGE_LEN as u64);
    bytes[socket.rng.pick(&[0, 1, 2, 3])] ^= 1 << socket.rng.below(8);
    for _ in 0..socket.rng.below(64) {
        bytes.extend(socket.rng.next_u64().to_le_bytes());
    }
    submits_nothing(socket, &bytes)
        && matches!(socket.closed, Some(CloseReason::BadRequestMagic { .. }))
}

/// A write of one block without the end of its payload, which may be a single byte.
fn torn_write(socket: &mut Socket, size: u64) -> Vec<u8> {
    let len = PAGE_LEN as u64;
    let offset = socket.rng.below(size / len) * len;
    let mut bytes = header(socket, command::WRITE, offset, len);
    let sent = len - socket.rng.log_between(1, len);
    bytes.extend((0..sent).map(|_| 0xee));
    bytes
}

/// Gives the bytes to the session at once, in pieces.
fn submits_nothing(socket: &mut Socket, bytes: &[u8]) -> bool {
    let mut ends = socket.send(bytes).into_iter();
    ends.all(|upto| socket.receive(upto).is_empty())
}

fn format_of(socket: &Socket) -> HeaderFormat {
    let export = socket.client.export().expect("it is attached");
    export.style.request_format()
}

/// The header of a request that the production client would not send, or would wait for the reply to.
fn header(socket: &Socket, command: u16, offset: u64, length: u64) -> Vec<u8> {
    let header = RequestHeader {
        flags: 0,
        command,
        cookie: 0,
        offset,
        length,
    };
    match format_of(socket) {
        HeaderFormat::Compact => header.encode_compact().expect("32 bits").to_vec(),
        HeaderFormat::Extended => header.encode_extended().to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use nbd_frontend::Pause;

    use super::*;
    use crate::clock::{SECS, SimTime};

    /// Several clients, since only simple replies are long even if the volume holds nothing but zeroes.
    #[test]
    fn a_client_that_reads_no_replies_is_stalled_and_leaves_nothing_behind() {
        let mut world = World::quiet(Vec::new());
        world.run_until(SimTime(5 * SECS));
        for _ in 0..6 {
            world.be_rude(Rudeness::Deaf, 2 * SECS);
        }
        world.run_until(SimTime(6 * SECS));
        let mut sessions = world.nbd.open.values().map(|it| &it.socket.session);
        assert!(sessions.any(|it| it.pause() == Some(Pause::Unsent)));
        world.run_until(SimTime(8 * SECS));
        assert!(world.nbd.open.is_empty());
        assert_eq!(world.violation, None);
    }
}
