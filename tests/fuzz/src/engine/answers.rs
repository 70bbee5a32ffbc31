//! When an engine may say that something is done.
//!
//! A peer may acknowledge what it has not written, and nobody can tell. But it cannot make this side answer before
//! its own disk has done its part, or do without an acknowledgement that the configured protocol needs. Since all
//! guests write the same blocks, one after the other, it is enough to count.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::collections::{BTreeMap, BTreeSet};

use replicator::engine::{GuestKind, GuestReply};
use replicator::protocol::Message;
use replicator::types::{ReplicationProtocol, RequestId};

use super::WRITTEN_BYTE;
use super::disks::Progress;

/// What was asked of an engine, and what it has answered.
#[derive(Default)]
pub(super) struct Answers {
    guests: BTreeMap<RequestId, Asked>,
    /// Writes of guests that were answered with success.
    written: usize,
    /// Writes that were sent to the peer, and those that it says it has as the protocol demands.
    sent: BTreeSet<u64>,
    confirmed: BTreeSet<u64>,
    /// How many writes were sent before the last barrier, and before one that the peer may have acknowledged.
    before_barrier: usize,
    flushed_by_peer: usize,
    has_asked_for_data: bool,
    /// The peer has said something after which blocks may count as equal.
    pub(super) peer_has_vouched: bool,
    /// Writes of the peer that were acknowledged.
    acknowledged: usize,
    /// Writes of the peer that came in this session, and acknowledged ones of earlier sessions.
    received: usize,
    /// What `received` was when each barrier of this session came first.
    barriers: BTreeMap<u64, usize>,
}

enum Asked {
    Write,
    Read,
    /// With the number of writes that were answered before.
    Flush(usize),
}

impl Answers {
    pub(super) fn begin_session(&mut self) {
        self.received = self.acknowledged;
        self.barriers.clear();
    }

    pub(super) fn note_request(&mut self, request: RequestId, kind: &GuestKind) {
        let asked = match kind {
            GuestKind::Write { .. } => Asked::Write,
            GuestKind::Flush => Asked::Flush(self.written),
            _ => Asked::Read,
        };
        self.guests.insert(request, asked);
    }

    pub(super) fn note_heard(&mut self, message: &Message, protocol: ReplicationProtocol) {
        match message {
            Message::ReceiveAck { .. } if protocol == ReplicationProtocol::C => {}
            Message::WriteAck { write, .. } | Message::ReceiveAck { write } => {
                self.confirmed.extend(self.sent.get(&write.0));
            }
            Message::BarrierAck { .. } => self.flushed_by_peer = self.before_barrier,
            Message::Data { .. } => self.received += 1,
            Message::Barrier { epoch } => {
                self.barriers.entry(epoch.0).or_insert(self.received);
            }
            _ => {}
        }
        self.peer_has_vouched |= matches!(
            message,
            Message::WriteAck { .. }
                | Message::BarrierAck { .. }
                | Message::ResyncRequest { .. }
                | Message::ResyncData { .. }
                | Message::ResyncAck { .. }
        );
    }

    /// Checks a message to the peer.
    pub(super) fn check_sent(&mut self, message: &Message, disk: Progress) {
        match message {
            Message::Data { write, .. } => _ = self.sent.insert(write.0),
            Message::Barrier { .. } => self.before_barrier = self.sent.len(),
            Message::ReadRequest { .. } => self.has_asked_for_data = true,
            Message::WriteAck { .. } => {
                self.acknowledged += 1;
                assert!(
                    self.acknowledged <= disk.written,
                    "a write is acknowledged before the disk has it"
                );
            }
            Message::BarrierAck { epoch } => {
                let before = self.barriers.get(&epoch.0);
                assert!(
                    before.is_some_and(|writes| *writes <= disk.flushed),
                    "a barrier is acknowledged before its writes are flushed"
                );
            }
            _ => {}
        }
    }

    /// Checks a successful answer to a guest. `protocol`: `None` once a resync may stand in for acknowledgements.
    pub(super) fn check_reply(
        &mut self,
        request: RequestId,
        reply: &GuestReply,
        disk: Progress,
        protocol: Option<ReplicationProtocol>,
    ) {
        match (&self.guests[&request], reply) {
            (Asked::Write, _) => {
                self.written += 1;
                assert!(
                    self.written <= disk.written,
                    "a guest is answered before this disk has its write"
                );
                let waits = protocol.is_some_and(|it| it != ReplicationProtocol::A);
                assert!(
                    !waits || self.written <= self.confirmed.len(),
                    "a guest is answered before the peer has confirmed its write"
                );
            }
            (Asked::Flush(writes), _) => {
                assert!(*writes <= disk.flushed, "this disk was not flushed");
                assert!(
                    protocol.is_none() || *writes <= self.flushed_by_peer,
                    "the peer's disk was not flushed"
                );
            }
            (Asked::Read, GuestReply::Data(bytes)) => {
                let is_own = bytes.iter().all(|byte| [0, WRITTEN_BYTE].contains(byte));
                assert!(
                    is_own || self.has_asked_for_data,
                    "a guest reads bytes that the peer was not asked for"
                );
            }
            (Asked::Read, GuestReply::Done) => panic!("a read without data"),
        }
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use replicator::protocol::WriteId;
    use replicator::types::{ByteLen, ByteOffset, WriteEpoch};

    use super::super::pair_tests::write_of_peer;
    use super::*;

    const WRITTEN: Progress = Progress {
        written: 1,
        flushed: 0,
    };
    const C: Option<ReplicationProtocol> = Some(ReplicationProtocol::C);
    const A: Option<ReplicationProtocol> = Some(ReplicationProtocol::A);

    /// A guest's write, the first request, was sent to the peer.
    fn writing() -> Answers {
        let mut answers = Answers::default();
        answers.guests.insert(RequestId(1), Asked::Write);
        answers.check_sent(&write_of_peer(), Progress::default());
        answers
    }

    fn flush(disk: Progress) {
        let mut answers = writing();
        answers.check_reply(RequestId(1), &GuestReply::Done, disk, A);
        answers.note_request(RequestId(2), &GuestKind::Flush);
        answers.check_reply(RequestId(2), &GuestReply::Done, disk, A);
    }

    #[test]
    #[should_panic(expected = "before this disk has its write")]
    fn an_answer_before_the_disk_would_be_noticed() {
        writing().check_reply(RequestId(1), &GuestReply::Done, Progress::default(), A);
    }

    #[test]
    #[should_panic(expected = "before the peer has confirmed")]
    fn a_peer_that_gets_protocol_b_instead_of_c_would_be_noticed() {
        let mut answers = writing();
        let received = Message::ReceiveAck { write: WriteId(1) };
        answers.note_heard(&received, ReplicationProtocol::C);
        answers.check_reply(RequestId(1), &GuestReply::Done, WRITTEN, C);
    }

    #[test]
    #[should_panic(expected = "this disk was not flushed")]
    fn a_flush_without_this_disk_would_be_noticed() {
        flush(WRITTEN);
    }

    #[test]
    #[should_panic(expected = "the peer's disk was not flushed")]
    fn a_flush_without_the_peer_would_be_noticed() {
        flush(Progress {
            flushed: 1,
            ..WRITTEN
        });
    }

    #[test]
    #[should_panic(expected = "the peer was not asked for")]
    fn a_forged_read_would_be_noticed() {
        let mut answers = Answers::default();
        let (offset, len) = (ByteOffset(0), ByteLen(512));
        answers.note_request(RequestId(1), &GuestKind::Read { offset, len });
        let forged = GuestReply::Data(vec![9; 512].into());
        answers.check_reply(RequestId(1), &forged, WRITTEN, C);
    }

    #[test]
    #[should_panic(expected = "acknowledged before the disk has it")]
    fn an_early_acknowledgement_would_be_noticed() {
        let (write, took) = (WriteId(1), Duration::ZERO);
        Answers::default().check_sent(&Message::WriteAck { write, took }, Progress::default());
    }

    #[test]
    #[should_panic(expected = "before its writes are flushed")]
    fn an_early_end_of_an_epoch_would_be_noticed() {
        let (mut answers, epoch) = (Answers::default(), WriteEpoch(1));
        for message in [write_of_peer(), Message::Barrier { epoch }] {
            answers.note_heard(&message, ReplicationProtocol::C);
        }
        answers.check_sent(&Message::BarrierAck { epoch }, WRITTEN);
    }
}
